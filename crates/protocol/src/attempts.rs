//! The client's retry state machine for one write: decides whether to retry, and whether a failed write may have been
//! applied.
//!
//! ```text
//!   send ──► in flight ──┬─ not sent / rejected / not owner ──► no effect; retry
//!                        ├─ no reply ─────────────────────────► lost; may be applied, even much later
//!                        ├─ forgotten / stamp ahead ──────────► not applied; a retry needs a new stamp
//!                        └─ a recorded outcome ───────────────► done
//! ```
//!
//! All attempts of a write carry the same lane, sequence number and `stamp` (a revision of the group). The group
//! applies at most one attempt and answers the others with the recorded outcome. Two rules follow:
//!
//! - A write is reported as *not applied* only if every attempt was definitely rejected. The rejection of a retry
//!   proves nothing about an earlier attempt.
//! - A write gets a new stamp and sequence number only if no earlier attempt can still be applied. Otherwise its
//!   outcome is *unknown*.
//!
//! The state machine uses no clock and does no I/O. Both `scatter-client` and the simulator drive it.

use crate::command::Outcome;
use crate::planted::{Bug, OrBug};
use crate::types::Version;

/// The result of one attempt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// The attempt was never sent, because the connection failed or reached the wrong node.
    NotSent,
    /// The node rejected the attempt and will never apply it.
    Refused,
    /// The attempt was sent, but no reply will arrive or the node does not know the outcome.
    Lost,
    /// The outcome that the group's state machine returned.
    Outcome(Outcome),
}

/// Whether a failed write may have been applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Certainty {
    /// Every attempt was definitely rejected. The write was not applied and never will be.
    NotApplied,
    /// At least one attempt may have been applied, or may still be.
    Unknown,
}

/// The caller's next action.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Retry with an identical request.
    Again,
    /// No attempt was applied. Send the write as a new operation, with `stamp` and the next sequence number of the
    /// client's deduplication lane.
    Renew {
        /// The revision to send with the new operation. The group suggested this revision in its rejection of the
        /// previous attempt.
        stamp: Version,
    },
    /// Stop retrying, but wait: an attempt in flight may still return the outcome.
    Wait,
    /// The write completed with this outcome.
    Done(Outcome),
    /// The write failed, and a retry cannot help.
    Failed(Certainty),
}

/// The retry state of one write.
#[derive(Clone, Default, Debug)]
pub struct Attempts {
    /// The number of attempts in flight.
    open: u32,
    /// True if the outcome of some attempt is unknown. The group could have applied that attempt, or could still apply
    /// it.
    lost: bool,
    /// The replacement revision that the group suggested when it rejected the write's stamp (the revision sent with
    /// each attempt).
    fresh_stamp: Option<Version>,
    /// True if retries are useless, because the group cannot determine the outcome or cannot decode the command.
    retry_is_useless: bool,
}

impl Attempts {
    /// Records that an attempt was sent.
    pub fn sent(&mut self) {
        self.open = self.open.saturating_add(1);
    }

    /// Returns the number of attempts in flight.
    #[must_use]
    pub fn open(&self) -> u32 {
        self.open
    }

    /// Records the result of an attempt in flight and returns the next action.
    pub fn ended(&mut self, answer: Answer) -> Step {
        self.open = self.open.saturating_sub(1);
        match answer {
            Answer::NotSent | Answer::Refused | Answer::Outcome(Outcome::NotOwner) => {}
            Answer::Lost => self.lost = true,
            Answer::Outcome(Outcome::Unknown) => {
                self.lost = true;
                self.retry_is_useless = true;
            }
            Answer::Outcome(Outcome::Malformed) => self.retry_is_useless = true,
            Answer::Outcome(Outcome::Forgotten { stamp } | Outcome::StampAhead { stamp }) => {
                self.fresh_stamp = self.fresh_stamp.max(Some(stamp));
            }
            Answer::Outcome(
                outcome @ (Outcome::Written { .. }
                | Outcome::Deleted { .. }
                | Outcome::NotFound
                | Outcome::BatchWritten { .. }
                | Outcome::ConditionFailed { .. }
                | Outcome::IdempotencyMismatch),
            ) => return Step::Done(outcome),
        }
        self.next()
    }

    fn next(&self) -> Step {
        if !self.retry_is_useless && self.fresh_stamp.is_none() {
            return Step::Again;
        }
        if self.open > 0 {
            return Step::Wait;
        }
        match (self.lost, self.retry_is_useless, self.fresh_stamp) {
            (false, false, Some(stamp)) => Step::Renew { stamp },
            _ => Step::Failed(self.give_up()),
        }
    }

    /// Returns whether the write must be reported as not applied or as unknown if the caller stops waiting now.
    #[must_use]
    pub fn give_up(&self) -> Certainty {
        let lost = self.lost.or_bug(Bug::NotAppliedAfterTimeout, || false);
        if lost || self.open > 0 { Certainty::Unknown } else { Certainty::NotApplied }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A model of a group that applies the write at most once, behind an adversarial network.
    #[derive(Clone, Default)]
    struct Model {
        attempts: Attempts,
        /// The attempts with the current sequence number that are in flight or lost.
        outstanding: Vec<SentAttempt>,
        applied: bool,
        lane_forgotten: bool,
        renewals: u32,
    }

    #[derive(Clone, Copy, PartialEq)]
    struct SentAttempt {
        answered: bool,
        arrived: bool,
    }

    const WRITTEN: Outcome = Outcome::Written { version: Version(7), created: true };
    const STAMP: Version = Version(9);

    /// Explores every interleaving of sends, arrivals, losses and replies up to `depth`. Uses the model to check each
    /// result of `Attempts`. A write counts as possibly applied as long as the group could still apply one of its
    /// attempts.
    fn explore(model: &Model, depth: u32, verdicts: &mut Verdicts) {
        verdicts.check_give_up(model);
        if depth == 0 {
            return;
        }
        if model.outstanding.len() < 3 {
            let mut next = model.clone();
            next.attempts.sent();
            next.outstanding.push(SentAttempt { answered: false, arrived: false });
            explore(&next, depth - 1, verdicts);
        }
        if !model.lane_forgotten {
            // The group can evict the client's deduplication lane at any time. The group then no longer knows whether
            // it applied the write.
            explore(&Model { lane_forgotten: true, ..model.clone() }, depth - 1, verdicts);
        }
        for (index, attempt) in model.outstanding.iter().enumerate() {
            for answer in possible_answers(model, *attempt) {
                let mut next = model.clone();
                let refused = matches!(answer, Answer::NotSent | Answer::Refused);
                let lost = answer == Answer::Lost;
                if let Answer::Outcome(outcome) = &answer {
                    next.applied |= *outcome == WRITTEN;
                }
                if lost {
                    next.outstanding[index].answered = true;
                } else {
                    next.outstanding.remove(index);
                }
                let step = next.attempts.ended(answer);
                assert!(!(refused && matches!(step, Step::Done(_))));
                verdicts.check(&next, &step);
                match step {
                    Step::Again | Step::Wait => explore(&next, depth - 1, verdicts),
                    Step::Renew { .. } if next.renewals < 1 => {
                        let renewed = Model { renewals: next.renewals + 1, ..Model::default() };
                        explore(&renewed, depth - 1, verdicts);
                    }
                    Step::Renew { .. } | Step::Done(_) | Step::Failed(_) => {}
                }
            }
            if attempt.answered && !attempt.arrived {
                // A lost attempt reaches the group late. It is applied unless the lane was evicted.
                let mut next = model.clone();
                next.outstanding[index].arrived = true;
                next.applied |= !model.lane_forgotten;
                explore(&next, depth - 1, verdicts);
            }
        }
    }

    /// Returns the results that a correct node and group can give for an attempt.
    fn possible_answers(model: &Model, attempt: SentAttempt) -> Vec<Answer> {
        if attempt.answered {
            return Vec::new();
        }
        let mut answers = vec![Answer::NotSent, Answer::Refused, Answer::Lost, Answer::Outcome(Outcome::NotOwner)];
        if model.lane_forgotten {
            answers.push(Answer::Outcome(Outcome::Forgotten { stamp: STAMP }));
        } else {
            answers.push(Answer::Outcome(WRITTEN));
            answers.push(Answer::Outcome(Outcome::Unknown));
            if !model.applied {
                answers.push(Answer::Outcome(Outcome::StampAhead { stamp: STAMP }));
                answers.push(Answer::Outcome(Outcome::Malformed));
            }
        }
        answers
    }

    #[derive(Default)]
    struct Verdicts {
        not_applied: u64,
        unknown: u64,
        renewed: u64,
        done: u64,
    }

    impl Verdicts {
        fn may_be_applied(model: &Model) -> bool {
            model.applied || !model.outstanding.is_empty()
        }

        fn check(&mut self, model: &Model, step: &Step) {
            match step {
                Step::Renew { stamp } => {
                    self.renewed += 1;
                    assert_eq!(*stamp, STAMP);
                    assert!(!Self::may_be_applied(model), "a renewed write could be applied twice");
                }
                Step::Done(_) => self.done += 1,
                Step::Failed(Certainty::NotApplied) => {
                    self.not_applied += 1;
                    assert!(!Self::may_be_applied(model), "reported as not applied, but the write may be applied");
                }
                Step::Failed(Certainty::Unknown) => self.unknown += 1,
                Step::Wait => assert!(model.attempts.open() > 0, "waiting with no attempt in flight"),
                Step::Again => {}
            }
        }

        fn check_give_up(&self, model: &Model) {
            if model.attempts.give_up() == Certainty::NotApplied {
                assert!(!Self::may_be_applied(model), "gave up as not applied, but the write may be applied");
            }
        }
    }

    #[test]
    fn no_interleaving_ends_in_a_false_verdict() {
        let mut verdicts = Verdicts::default();
        explore(&Model::default(), 8, &mut verdicts);
        // The exploration must reach every kind of verdict to be meaningful.
        assert!(verdicts.not_applied > 0 && verdicts.unknown > 0 && verdicts.renewed > 0 && verdicts.done > 0);
    }

    fn answered(answers: &[Answer]) -> Step {
        let mut attempts = Attempts::default();
        let mut step = Step::Again;
        for answer in answers {
            attempts.sent();
            step = attempts.ended(answer.clone());
        }
        step
    }

    #[test]
    fn rejection_after_lost_attempt_stays_unknown() {
        let mut attempts = Attempts::default();
        attempts.sent();
        assert_eq!(attempts.ended(Answer::Lost), Step::Again);
        attempts.sent();
        assert_eq!(attempts.ended(Answer::Refused), Step::Again);
        assert_eq!(attempts.give_up(), Certainty::Unknown);
    }

    #[test]
    fn rejections_alone_mean_not_applied() {
        let mut attempts = Attempts::default();
        assert_eq!(attempts.give_up(), Certainty::NotApplied);
        for answer in [Answer::NotSent, Answer::Refused, Answer::Outcome(Outcome::NotOwner)] {
            attempts.sent();
            assert_eq!(attempts.give_up(), Certainty::Unknown, "an attempt in flight may be applied");
            assert_eq!(attempts.ended(answer), Step::Again);
            assert_eq!(attempts.give_up(), Certainty::NotApplied);
        }
    }

    #[test]
    fn renews_only_if_no_attempt_was_lost() {
        let forgotten = Answer::Outcome(Outcome::Forgotten { stamp: STAMP });
        let ahead = Answer::Outcome(Outcome::StampAhead { stamp: STAMP });
        assert_eq!(answered(std::slice::from_ref(&forgotten)), Step::Renew { stamp: STAMP });
        assert_eq!(answered(&[Answer::NotSent, forgotten.clone()]), Step::Renew { stamp: STAMP });
        assert_eq!(answered(&[Answer::Refused, ahead.clone()]), Step::Renew { stamp: STAMP });
        assert_eq!(answered(&[Answer::Lost, forgotten]), Step::Failed(Certainty::Unknown));
        assert_eq!(answered(&[Answer::Lost, ahead]), Step::Failed(Certainty::Unknown));
    }

    #[test]
    fn evicted_lane_waits_for_attempt_in_flight() {
        let mut attempts = Attempts::default();
        attempts.sent();
        attempts.sent();
        assert_eq!(attempts.ended(Answer::Outcome(Outcome::Forgotten { stamp: STAMP })), Step::Wait);
        assert_eq!(attempts.clone().ended(Answer::Outcome(WRITTEN)), Step::Done(WRITTEN));
        assert_eq!(attempts.ended(Answer::Lost), Step::Failed(Certainty::Unknown));
    }

    #[test]
    fn malformed_and_unknown_are_not_retried() {
        assert_eq!(answered(&[Answer::Outcome(Outcome::Malformed)]), Step::Failed(Certainty::NotApplied));
        assert_eq!(answered(&[Answer::Lost, Answer::Outcome(Outcome::Malformed)]), Step::Failed(Certainty::Unknown));
        assert_eq!(answered(&[Answer::Outcome(Outcome::Unknown)]), Step::Failed(Certainty::Unknown));
    }

    #[test]
    fn recorded_outcomes_are_final() {
        for outcome in [
            WRITTEN,
            Outcome::Deleted { version: Version(1) },
            Outcome::NotFound,
            Outcome::BatchWritten { versions: vec![] },
            Outcome::ConditionFailed { index: 0, current: None },
            Outcome::IdempotencyMismatch,
        ] {
            assert_eq!(answered(&[Answer::Lost, Answer::Outcome(outcome.clone())]), Step::Done(outcome));
        }
    }
}
