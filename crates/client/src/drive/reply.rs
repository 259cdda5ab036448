//! Handles the result of an attempt: caches the hints in the reply and decides when to retry.

use super::{Aim, Drive, Pace, Place, Target};
use crate::error::Reason;
use crate::search::Suspect;
use crate::work::{Ended, Verdict, Work};
use scatter_core::command::Outcome;
use scatter_core::types::{GroupId, NodeId, Version};
use scatter_wire::{CallError, ReadSource, Refusal, ReplyBody};
use std::time::Duration;

/// The number of redirects that a request follows immediately. Further redirects wait for a backoff.
const MOST_REDIRECTS: u32 = 8;

/// The maximum number of retries after rejections for overload.
const MOST_OVERLOADED: u32 = 3;

/// The maximum number of times that a write is restarted with a new sequence number and revision.
const MOST_RENEWALS: u32 = 8;

impl<W: Work> Drive<'_, W> {
    pub(super) fn on_ended(&mut self, target: Target, result: Result<ReplyBody, CallError>) -> Verdict<W::Output> {
        let result = match self.trace {
            Some(trace) => result.map(|reply| trace.answered(target.node, reply)),
            None => result,
        };
        let (ended, pace) = match result {
            Ok(ReplyBody::Refused { descriptors, .. }) if target.is_member => {
                self.on_member_refused(target, descriptors);
                return Verdict::Again;
            }
            Err(_) if target.is_member => {
                self.shared.nodes.drop_closed(target.node);
                self.fall_back_to_leader(None);
                return Verdict::Again;
            }
            Ok(ReplyBody::Refused { refusal, retry_after_ms, descriptors, stamp }) => {
                self.shared.lanes.heard(stamp);
                self.shared.learn(&descriptors);
                let pace = self.pace_refused(target, &refusal, Duration::from_millis(retry_after_ms.into()));
                (Ended::Refused(refusal), pace)
            }
            Ok(reply) => {
                let pace = self.learn_reply(target, &reply);
                (Ended::Reply(reply), pace)
            }
            Err(error) => {
                self.shared.nodes.drop_closed(target.node);
                self.unreachable(target);
                let pace = if self.is_better_known() { Pace::Now } else { Pace::After(Duration::ZERO) };
                self.last = Some(Reason::Unreachable(error.to_string()));
                (if error.is_definite() { Ended::NotSent } else { Ended::Lost }, pace)
            }
        };
        match self.work.ended(ended) {
            Verdict::Again => {
                self.follow(pace);
                Verdict::Again
            }
            Verdict::Renewed => {
                self.renewals += 1;
                self.closed = None;
                if self.renewals > MOST_RENEWALS {
                    self.closed = Some(Reason::Forgotten)
                } else {
                    self.send()
                }
                Verdict::Renewed
            }
            Verdict::Wait(reason) => {
                self.closed = Some(reason);
                Verdict::Again
            }
            verdict @ (Verdict::Done(_) | Verdict::Failed(_)) => verdict,
        }
    }

    fn learn_reply(&mut self, target: Target, reply: &ReplyBody) -> Pace {
        match reply {
            ReplyBody::Value { group, epoch, stamp, path, .. } => {
                self.note_read(target.node, *group, *path);
                self.shared.learn_epoch(target.node, *group, *epoch, *stamp);
            }
            ReplyBody::Outcome { outcome, group, epoch, stamp } => {
                self.note_led(*group);
                self.shared.learn_epoch(target.node, *group, *epoch, *stamp);
                if *outcome == Outcome::NotOwner {
                    return self.pace_refused(target, &Refusal::NotOwner, Duration::ZERO);
                }
            }
            ReplyBody::Page { group, epoch, path, .. } => {
                self.note_read(target.node, *group, *path);
                self.shared.learn_epoch(target.node, *group, *epoch, Version(0));
            }
            ReplyBody::Refused { .. }
            | ReplyBody::Woken { .. }
            | ReplyBody::Left
            | ReplyBody::Description { .. }
            | ReplyBody::Administered { .. }
            | ReplyBody::Located { .. }
            | ReplyBody::Timed { .. } => {}
        }
        Pace::After(Duration::ZERO)
    }

    fn pace_refused(&mut self, target: Target, refusal: &Refusal, retry_after: Duration) -> Pace {
        match refusal {
            Refusal::NotLeader | Refusal::NoLeader => {
                // A follower that cannot bound its staleness rejects a bounded read, so try the leader.
                if self.aim == Aim::AnyMemberFirst {
                    self.aim = Aim::Leader;
                }
                self.last = Some(Reason::NoLeader);
                self.pace_redirected(target, retry_after)
            }
            Refusal::NotOwner => {
                self.last = Some(Reason::NoOwner);
                self.search_owner();
                let pace = self.pace_redirected(target, retry_after);
                // A request for a group ID has no position to search for, and the group may no longer exist.
                let gone = matches!(self.place, Place::Group(_)) && self.redirects > MOST_REDIRECTS;
                if gone { Pace::GiveUp(Reason::NoOwner) } else { pace }
            }
            Refusal::Draining | Refusal::Unavailable { .. } => {
                self.last = Some(match refusal {
                    Refusal::Unavailable { text } => Reason::Unavailable(text.clone()),
                    _ => Reason::Unavailable("the server is shutting down".into()),
                });
                self.pace_redirected(target, retry_after)
            }
            Refusal::Overloaded => self.pace_overloaded(retry_after),
            Refusal::Sealed => {
                self.shared.metrics.sealed.add();
                self.last = Some(Reason::Sealed { retry_after });
                Pace::After(retry_after)
            }
            Refusal::Deadline | Refusal::Unknown => Pace::After(retry_after),
            Refusal::DiskFull => Pace::GiveUp(Reason::DiskFull),
            Refusal::Malformed { text } => Pace::GiveUp(Reason::Malformed(text.clone())),
            Refusal::TooLarge { limit } => Pace::GiveUp(Reason::TooLarge { limit: *limit }),
            Refusal::Conflict { text } => Pace::GiveUp(Reason::Conflict(text.clone())),
        }
    }

    /// Handles a rejection by a node that cannot serve the request: follows a newer route, or starts a leader search.
    fn pace_redirected(&mut self, target: Target, retry_after: Duration) -> Pace {
        self.shared.metrics.redirects.add();
        self.shared.cache.distrust_leader(target.group, target.node, target.ballot);
        self.redirects += 1;
        if self.redirects <= MOST_REDIRECTS && self.is_better_known() {
            return Pace::Now;
        }
        self.shared.search_leader(target.group, Some(Suspect { node: target.node, ballot: target.ballot }));
        Pace::After(retry_after)
    }

    pub(super) fn pace_overloaded(&mut self, retry_after: Duration) -> Pace {
        self.overloaded += 1;
        let reason = Reason::Overloaded { retry_after: retry_after.max(Duration::from_millis(100)) };
        if self.overloaded > MOST_OVERLOADED || !self.shared.budget.spend() {
            self.shared.metrics.budget_exhausted.add();
            return Pace::GiveUp(reason);
        }
        self.last = Some(reason);
        Pace::After(retry_after)
    }

    fn note_read(&self, node: NodeId, group: GroupId, source: ReadSource) {
        self.shared.reads.on_reply(node, group, source);
        if matches!(source, ReadSource::Member | ReadSource::MemberInLeaseMode) {
            self.shared.metrics.member_reads.add();
        } else {
            self.note_led(group);
        }
    }

    fn note_led(&self, group: GroupId) {
        if self.aim == Aim::Leader {
            self.shared.leaderless.led(group);
        }
    }
}
