//! Computes the outcomes of cut commands. They change no replicated state except the revision and its gaps.

use crate::command::{CommandOutcome, Outcome};
use crate::cut::{CutAction, CutCommand, CutOutcome, GroupMark, MAX_CUT_TRANSACTIONS, MAX_FLOOR};
use crate::group::apply::ApplyContext;
use crate::planted::{Bug, OrBug};
use crate::ring::Position;
use crate::scan::Scan;
use crate::store::Store;
use crate::watch::is_before;
use std::collections::BTreeSet;

/// The maximum size of the anchors in the outcome of a `Pause`.
const MAX_ANCHOR_BYTES: usize = 256 << 10;

impl<S: Store> ApplyContext<'_, S> {
    pub(in crate::group) fn cut_command(&mut self, command: &CutCommand) -> CommandOutcome {
        if !self.state.knows_cut_action(&command.action) {
            return Outcome::Malformed.into();
        }
        let outcome = match (&command.action, self.mark(&command.at)) {
            (CutAction::Hold { .. }, Some(mark)) => self.held(mark),
            (CutAction::Pin { held, .. }, Some(mark)) if is_unchanged(held, &mark) => CutOutcome::Done { mark },
            // The other groups are paused, so the coordinator must not spend time on finding the position's new owner.
            (CutAction::Hold { .. } | CutAction::Pin { .. }, _) => CutOutcome::Changed,
            // As for transactions, the cap rises with the clock, so that groups can follow one that has reached it.
            (CutAction::RaiseRevision { to } | CutAction::Resume { to, .. } | CutAction::Mark { to, .. }, _)
                if to.0 > MAX_FLOOR.0 + self.clock.0 =>
            {
                return Outcome::Malformed.into();
            }
            // A repeated `Mark` fails after its own raise, because a write can lead to the same revision.
            (CutAction::Mark { held, to, .. }, Some(mark))
                if is_unchanged(held, &mark).or_bug(Bug::MarkMistakesWriteForRaise, || mark.revision <= *to) =>
            {
                self.state.revision = mark.revision.max(*to).or_bug(Bug::MarkKeepsRevision, || mark.revision);
                CutOutcome::Done { mark }
            }
            (CutAction::Mark { .. }, _) | (CutAction::Pause { .. } | CutAction::Resume { .. }, None) => {
                CutOutcome::Changed
            }
            (CutAction::Pause { scan, .. }, Some(mark)) => {
                CutOutcome::Paused { mark, anchors: self.anchors_outside(scan) }
            }
            (CutAction::Resume { to, .. }, Some(mark)) => {
                // Readers that share a pause must not mistake each other's raises for writes.
                let run = self.resumed.filter(|(_, after)| *after == mark.revision);
                let revision = run.map_or(mark.revision, |(before, _)| before);
                self.state.revision = mark.revision.max(*to);
                self.resumed = Some((revision, self.state.revision));
                CutOutcome::Done { mark: GroupMark { revision, ..mark } }
            }
            (_, None) => return Outcome::NotOwner.into(),
            (CutAction::RaiseFloor { above } | CutAction::RaiseRevision { to: above }, Some(mark)) => {
                let revision = mark.revision.max(*above).or_bug(Bug::FloorIgnored, || mark.revision);
                // A lost history may have had a lower floor, which no election's gap covers.
                if matches!(command.action, CutAction::RaiseFloor { .. }) && self.exceeds_ceiling(revision) {
                    self.skip_to(revision);
                }
                self.state.revision = revision;
                CutOutcome::Done { mark }
            }
            (CutAction::CheckContinuity { since }, _) if !self.state.history.gaps.reach_back_to(*since) => {
                CutOutcome::Changed
            }
            (_, Some(mark)) => CutOutcome::Done { mark },
        };
        CommandOutcome::Cut(Box::new(outcome))
    }

    /// Returns the group's mark if the group serves `at`.
    fn mark(&self, at: &Position) -> Option<GroupMark> {
        let state = &*self.state;
        let served = state.served().or_bug(Bug::CutIncludesSealedRange, || Some(state.range.clone()));
        // After a range change, the estimated counters can be negative.
        let [keys, bytes] = [state.keys, state.bytes].map(|estimate| estimate.cast_signed().max(0).cast_unsigned());
        Some(GroupMark {
            group: state.group,
            slot: state.applied.next(),
            served: served.filter(|served| served.contains(at))?,
            range_version: state.range_version,
            revision: state.revision,
            clock: self.clock,
            members: state.configuration.members.iter().map(|member| member.node).collect(),
            keys,
            bytes,
        })
    }

    fn anchors_outside(&self, scan: &Scan) -> Option<Vec<Position>> {
        let (from, to) = scan.span();
        let intents = self.transactions.intents().filter(|it| it.is_exclusive() && scan.contains(&it.key));
        let anchors = intents.map(|intent| intent.anchor.position());
        let outside: BTreeSet<_> = anchors.filter(|at| *at < from || !is_before(at, to.as_ref())).collect();
        (outside.iter().map(|at| at.0.len()).sum::<usize>() <= MAX_ANCHOR_BYTES).then(|| outside.into_iter().collect())
    }

    fn held(&self, mark: GroupMark) -> CutOutcome {
        let table = &*self.transactions;
        let committed: Vec<_> = table.commit_records().map(|record| (record.id, record.decision)).collect();
        let writers: BTreeSet<_> = table.intents().filter(|it| it.is_exclusive()).map(|intent| intent.id).collect();
        if committed.len() + writers.len() > MAX_CUT_TRANSACTIONS {
            return CutOutcome::Changed;
        }
        CutOutcome::Held { mark, committed, writers: writers.into_iter().collect() }
    }
}

/// Returns true if the group has had the same values, intents and commit records at all slots between the two marks.
fn is_unchanged(held: &GroupMark, now: &GroupMark) -> bool {
    let has_same_range = (held.group, held.range_version, &held.served) == (now.group, now.range_version, &now.served);
    has_same_range.or_bug(Bug::PinIgnoresRange, || true)
        && (held.revision == now.revision).or_bug(Bug::PinIgnoresRevision, || true)
}
