//! Computes the outcomes of cut commands. They change no replicated state except the revision and its gaps.

use crate::command::{CommandOutcome, Outcome};
use crate::cut::{CutAction, CutCommand, CutOutcome, CutScope, GroupMark, MAX_CUT_TRANSACTIONS, MAX_FLOOR};
use crate::group::apply::ApplyContext;
use crate::planted::{Bug, OrBug};
use crate::ring::Position;
use crate::scan::Scan;
use crate::store::Store;
use crate::txn::TxnId;
use crate::watch::is_before;
use std::collections::BTreeSet;

/// The maximum size of the anchors in the outcome of a `Pause` or a `Hold`.
const MAX_ANCHOR_BYTES: usize = 256 << 10;

impl<S: Store> ApplyContext<'_, S> {
    pub(in crate::group) fn cut_command(&mut self, command: &CutCommand) -> CommandOutcome {
        if !self.state.knows_cut_action(&command.action) {
            return Outcome::Malformed.into();
        }
        let scope = command.action.scope();
        let outcome = match (command.action.step(), self.mark(&command.at)) {
            (CutAction::Hold { .. }, Some(mark)) => self.held(mark, scope),
            (CutAction::PinAlone { .. }, Some(mark)) if !scope.is_some_and(|it| self.decides_alone(it, &mark)) => {
                CutOutcome::Changed
            }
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

    /// Returns the anchors of the range's intents outside both the range and this group, or `None` if too many exist.
    fn foreign_anchors(&self, scope: &CutScope, mark: &GroupMark) -> Option<Vec<Position>> {
        let mut anchors = self.anchors_outside(&scope.scan)?;
        anchors.retain(|at| (!mark.served.contains(at)).or_bug(Bug::RangeCutIgnoresAnchors, || false));
        Some(anchors)
    }

    /// Returns true if the group's own state determines all rows of the range.
    fn decides_alone(&self, scope: &CutScope, mark: &GroupMark) -> bool {
        scope.is_covered_by([&mark.served]) && self.foreign_anchors(scope, mark).is_some_and(|it| it.is_empty())
    }

    fn held(&self, mark: GroupMark, scope: Option<&CutScope>) -> CutOutcome {
        let table = &*self.transactions;
        let records = table.commit_records().filter(|record| {
            scope.is_none_or(|scope| record.prepared.iter().flatten().any(|key| scope.scan.contains(key)))
        });
        let committed: Vec<_> = records.map(|record| (record.id, record.decision)).collect();
        let intents =
            table.intents().filter(|it| it.is_exclusive() && scope.is_none_or(|of| of.scan.contains(&it.key)));
        let writers = Vec::from_iter(intents.map(|intent| intent.id).collect::<BTreeSet<TxnId>>());
        if committed.len() + writers.len() > MAX_CUT_TRANSACTIONS {
            return CutOutcome::Changed;
        }
        match scope.map(|scope| self.foreign_anchors(scope, &mark)) {
            None => CutOutcome::Held { mark, committed, writers },
            Some(Some(anchors)) => CutOutcome::HeldRange { mark, committed, writers, anchors },
            Some(None) => CutOutcome::Changed,
        }
    }
}

/// Returns true if the group has had the same values, intents and commit records at all slots between the two marks.
fn is_unchanged(held: &GroupMark, now: &GroupMark) -> bool {
    let has_same_range = (held.group, held.range_version, &held.served) == (now.group, now.range_version, &now.served);
    has_same_range.or_bug(Bug::PinIgnoresRange, || true)
        && (held.revision == now.revision).or_bug(Bug::PinIgnoresRevision, || true)
}
