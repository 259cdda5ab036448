//! Dependencies between the replicas of one node after a split, merge or repartition.
//!
//! Each of these operations passes a key range from one group (the parent or source) to another (the child or target).
//! The data store is flushed lazily, so a crash can undo the operation on this node. The receiving replica is then
//! rebuilt from the log and data of the local replica that gave up the range. The giving replica must therefore stay
//! until the result of the operation is durable.

use super::{Context, Replica, ReplicaState};
use crate::ops::{Import, MAX_TRANSFERS_IN, Pending};
use crate::planted::{self, Bug, OrBug};
use crate::types::{GroupId, Slot};

impl ReplicaState {
    /// Returns true if another replica on this node would need this replica's data after a crash. That is the case when
    /// the other replica takes a key range from this group by a split or transfer. Also returns true during the log
    /// replay after a restart, because such dependencies are unknown until the replay ends.
    pub(crate) fn is_needed_here(&self, cx: &Context<'_>) -> bool {
        let reshaped = self.report.as_ref().map(|report| report.state.range_changed_at).unwrap_or_default();
        let has_unflushed_child = (self.flushed < reshaped).or_bug(Bug::ParentDeletedUnflushed, || false);
        let imports =
            |target: &Replica| target.may_import_from(self.name.group, cx).or_bug(Bug::ImportNotDurable, || false);
        // Keep the replica while it applies entries, because one of those entries could split the group or transfer a
        // range to another group.
        let works = self.report.is_some() && self.stalled.is_none() && self.applied < self.decided;
        let works = works.or_bug(Bug::DeletedBeforeReplay, || false);
        has_unflushed_child
            || works
            || self.awaits_replay(cx)
            || cx.local_replicas.values().any(|target| imports(target))
    }

    /// Returns the last applied slot whose effects this node could restore after a crash without help from peers.
    ///
    /// An incoming range transfer that is not yet flushed can be restored only by repeating the transfer from the local
    /// replica of the source group. That replica must have recorded on disk that the seal is decided. The seal is the
    /// source group's entry that froze the range.
    pub(crate) fn durably_applied(&self, cx: &Context<'_>) -> Slot {
        let Some(report) = &self.report else { return Slot(0) };
        let gained = &report.state.transfers_in;
        if planted::on(Bug::ImportNotDurable) {
            return self.applied;
        }
        let forgotten = gained.len() >= MAX_TRANSFERS_IN && gained[0].at > self.flushed;
        let safe = |gain: &Import| {
            let marked = self.decided_on_disk >= gain.at;
            gain.at <= self.flushed
                || marked
                    && cx
                        .local_replicas
                        .get(&gain.source)
                        .is_some_and(|source| !source.state.tombstoned && source.state.decided_on_disk >= gain.seal)
        };
        // A configuration entry counts as applied only once it is persisted as decided. After a crash it could
        // otherwise be undecided again, and need votes from old voters that are gone.
        let known = self.is_configuration_durable().or_bug(Bug::ChangeDoneEarly, || true);
        let applied = if known { self.applied } else { self.applied.min(Slot(self.configuration_slot.0 - 1)) };
        // Do not report a split as applied until it would survive a crash, because later repartitions rely on the
        // split.
        let durable = self.decided_on_disk.max(self.flushed).max(Slot(1));
        let is_unsure = (report.state.range_changed_at > durable).or_bug(Bug::SplitReportedBeforeSync, || false);
        let applied = if is_unsure { applied.min(durable) } else { applied };
        match gained.iter().find(|gain| !safe(gain)) {
            _ if forgotten => applied.min(self.flushed),
            Some(gain) => applied.min(Slot(gain.at.0 - 1)),
            None => applied,
        }
    }

    /// Returns true while the state machine replays entries decided before the restart. Returns false if the state
    /// machine is stalled or missing, because this replica is then waiting for data from another replica.
    /// `awaits_replay` checks the node's other replicas separately.
    fn is_replaying(&self) -> bool {
        let moves = self.report.is_some() && self.stalled.is_none();
        moves && (self.applied < self.replays_through).or_bug(Bug::DeletedBeforeReplay, || false)
    }

    /// Returns true while any state machine on this node replays entries decided before the restart.
    pub(crate) fn awaits_replay(&self, cx: &Context<'_>) -> bool {
        self.is_replaying() || cx.local_replicas.values().any(|other| other.state.is_replaying())
    }
}

impl Replica {
    /// Returns true if this replica might still need the local data of group `source`, either to complete a range
    /// transfer or to repeat one after a crash.
    fn may_import_from(&self, source: GroupId, cx: &Context<'_>) -> bool {
        if let Some(merger) = self.merged_into().or_bug(Bug::SourceDeletedUnflushed, || None) {
            // This replica's group was merged into another, so the replica has no state machine that lists the groups
            // from which it received ranges. Assume that the replica needs `source` until the surviving group has
            // flushed the merge. Until then, a crash could require rebuilding this replica.
            return cx.local_replicas.get(&merger.into).is_some_and(|merge_target| {
                merge_target.state.report.is_some() && merge_target.state.flushed < merger.at
            });
        }
        let Some(state) = self.state.report.as_ref().map(|report| &report.state) else { return false };
        let is_in_memory = |gain: &Import| gain.at > self.state.flushed;
        let forgot =
            state.transfers_in.len() >= MAX_TRANSFERS_IN && state.transfers_in.first().is_some_and(is_in_memory);
        let took = state.transfers_in.iter().any(|gain| gain.source == source && is_in_memory(gain));
        let takes = matches!(&state.pending, Some(Pending::Target { source: link, .. }) if link.group == source);
        // Ignore a pending transfer if this replica is only waiting to be deleted. Otherwise two such replicas, each
        // with a pending transfer from the other, would block each other's deletion forever.
        let is_over = self.state.dismissed
            && (self.state.applied >= self.state.decided).or_bug(Bug::ObsoleteReplicasDeadlock, || false);
        forgot || took || takes && !is_over
    }
}
