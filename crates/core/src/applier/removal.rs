//! Removes state machines after a merge, a recovery or the removal of their replica.
//!
//! A removal takes several store writes, each of which may fail after the state machine has left memory. The pending
//! work is therefore recorded first, and [`Applier::run_removals`] is retried until all of it is done.

use super::{Applier, ApplyOutput};
use crate::durable::MergeTarget;
use crate::group::StateMachine;
use crate::input::Input;
use crate::planted::{Bug, OrBug};
use crate::store::{Store, StoreError};
use crate::types::{GroupId, ReplicaName, Slot};
use std::collections::{BTreeMap, BTreeSet};

/// The pending removals.
#[derive(Default)]
pub(super) struct Removals {
    /// The state machines to remove, each with the group that replaced it.
    merged: BTreeMap<GroupId, MergeTarget>,
    /// The state machines whose removal is postponed, because they still hold the data of a range that they transferred
    /// to another group. Each is removed once that group's replica on this node has imported the data.
    deferred: BTreeSet<ReplicaName>,
    /// True if a store error interrupted the removals.
    is_interrupted: bool,
    /// True if replaying the logs after a crash might leave a state machine with a retained range. A retained range is
    /// transferred data that the source group keeps until the target group's replica on this node has imported it.
    may_retain: bool,
    /// True if the store must be flushed before a removal is reported.
    must_flush: bool,
}

impl<S: Store> Applier<S> {
    /// Schedules a state machine's removal for the next [`Applier::run_removals`].
    pub(super) fn schedule_removal(&mut self, group: GroupId, merger: MergeTarget) {
        self.removals.merged.insert(group, merger);
    }

    /// Requests a flush of the store if the log entry of a merge or recovery could stall when replayed after a crash.
    /// The flush happens before the merge or recovery is reported to the node. It makes the entry's effects durable, so
    /// the entry is never replayed.
    ///
    /// Such an entry removes a group. The entry therefore waits as long as that group retains a range, that is, keeps
    /// transferred data for a target group on this node to import. During a replay, the group can retain a range that
    /// it did not retain before the crash, for two reasons. First, the restarted node has forgotten which target groups
    /// need no import. Second, if the target's replica has no state machine, the node expects a split to recreate it,
    /// and so retains the range.
    pub(super) fn flush_before_removal(&mut self) {
        self.removals.must_flush |= self
            .removals
            .may_retain
            .or_bug(Bug::SourceEndsBeforeImport, || false)
            .or_bug(Bug::MergeUnflushed, || false);
    }

    /// Requests a flush of the store if `target` had to wait before it could apply a merge. `target` is the group that
    /// absorbs the other group.
    ///
    /// The local replica of `target` could have been removed during that wait, in which case the absorbed group's log
    /// is deleted immediately. After a crash, log replay could then no longer recreate the child groups from earlier
    /// splits of the absorbed group. The children's state must therefore be durable first.
    pub(super) fn flush_if_target_stalled(&mut self, target: GroupId) {
        let was_stalled = self.queues.get(&target).is_some_and(|queue| queue.stalled.is_some());
        self.removals.must_flush |= was_stalled.or_bug(Bug::LateMergeUnflushed, || false);
    }

    /// Records that the entry with a range transfer's outcome is being applied. If that entry is replayed after a
    /// crash, the source group might keep the transferred data for the target group to import.
    pub(super) fn mark_may_retain(&mut self) {
        self.removals.may_retain = true;
    }

    /// Records that the current state of all state machines is durable.
    pub(super) fn mark_durable(&mut self) {
        self.removals.must_flush = false;
        self.removals.may_retain =
            self.machines.values().any(|machine| machine.has_unimported_range(|_| Some(Slot(0))));
    }

    /// Resumes the removals if a store error interrupted them.
    pub(super) fn resume_removals(&mut self, output: &mut ApplyOutput) -> Result<(), StoreError> {
        if self.removals.is_interrupted { self.run_removals(output) } else { Ok(()) }
    }

    /// Removes the state machines that are no longer needed. This includes state machines that were kept only until
    /// another group had imported a transferred range from them.
    pub(super) fn run_removals(&mut self, output: &mut ApplyOutput) -> Result<(), StoreError> {
        self.removals.is_interrupted = true;
        self.sinks.delete_abandoned(&self.store)?;
        self.remove_scheduled(output)?;
        if self.removals.must_flush {
            self.store.flush()?;
            self.mark_durable();
        }
        let absorbs = |machine: &&StateMachine<S>| {
            let mut absorbed = machine.state().absorbed.iter();
            absorbed.any(|(source, _)| self.machines.contains_key(source))
        };
        let targets: Vec<GroupId> =
            self.machines.values().filter(absorbs).map(|machine| machine.name().group).collect();
        for target in targets {
            self.remove_absorbed(target, output)?;
        }
        for replica in self.removals.deferred.clone() {
            self.destroy(replica)?;
            output.moved.push(replica.group);
        }
        self.removals.is_interrupted = false;
        Ok(())
    }

    /// Removes the local state machines of groups that were merged into `target`. Applying the merge entry normally
    /// removes them, so they are left over if `target` skipped that entry by installing a snapshot.
    fn remove_absorbed(&mut self, target: GroupId, output: &mut ApplyOutput) -> Result<(), StoreError> {
        let absorbed = self.state(target).map(|state| state.absorbed.clone()).unwrap_or_default();
        for (source, at) in absorbed {
            if self.machines.get(&source).is_some_and(|machine| !self.has_unimported_range(machine)) {
                self.schedule_removal(source, MergeTarget { into: target, at });
                self.remove_scheduled(output)?;
            }
        }
        Ok(())
    }

    fn remove_scheduled(&mut self, output: &mut ApplyOutput) -> Result<(), StoreError> {
        while let Some((group, merger)) = self.removals.merged.first_key_value().map(|(group, at)| (*group, *at)) {
            if let Some(machine) = self.take_for_removal(group)? {
                let source = machine.name();
                machine.destroy_merged(merger)?;
                output.moved.push(group);
                output.inputs.push(Input::Merged { source, into: merger.into, at: merger.at });
            }
            if !self.machines.contains_key(&merger.into) {
                // This node has no replica of the group that absorbed `group`, so the log of `group` is deleted
                // immediately. After a crash, log replay could then no longer recreate the child groups from earlier
                // splits of `group`. Flush the children's state first.
                self.store.flush()?;
            }
            self.removals.merged.remove(&group);
        }
        Ok(())
    }

    /// Destroys a state machine. The destruction is postponed while the state machine holds a transferred range that
    /// the receiving group's replica on this node has not imported yet. Safe to retry.
    ///
    /// Unconfined damage postpones it too. It scans the metadata, and could thereby cost the node its other replicas.
    pub(super) fn destroy(&mut self, replica: ReplicaName) -> Result<(), StoreError> {
        match self.machines.get(&replica.group) {
            // Keep the state machine, because it belongs to a newer replica of the same group on this node.
            Some(machine) if machine.name() != replica => {}
            Some(machine) if self.has_unimported_range(machine) || self.store.has_unconfined_damage() => {
                self.removals.deferred.insert(replica);
                return Ok(());
            }
            Some(_) | None => {
                if let Some(machine) = self.take_for_removal(replica.group)? {
                    machine.destroy()?;
                }
                self.discard_retained(replica.group)?;
            }
        }
        self.removals.deferred.remove(&replica);
        Ok(())
    }

    /// Returns true if a removed replica's state machine stays, because the store has unconfined damage.
    #[must_use]
    pub fn is_left_behind(&self, group: GroupId) -> bool {
        self.store.has_unconfined_damage()
            && self.machines.get(&group).is_some_and(|machine| self.removals.deferred.contains(&machine.name()))
    }

    /// Takes a state machine out of memory in order to delete it. If an earlier, failed deletion already took the state
    /// machine out, reopens it from the store.
    fn take_for_removal(&mut self, group: GroupId) -> Result<Option<StateMachine<S>>, StoreError> {
        let machine = self.machines.remove(&group);
        self.drop_machine(group);
        if machine.is_some() { Ok(machine) } else { StateMachine::open(self.store.clone(), group) }
    }

    /// Drops all in-memory state of a state machine and closes its read gate.
    pub(super) fn drop_machine(&mut self, group: GroupId) {
        self.begin_move(group);
        self.machines.remove(&group);
        self.imports_waived.remove(&group);
        self.queues.remove(&group);
        self.sources.forget(group);
        self.counts.forget(group);
        self.quarantines.forget(group);
    }

    /// Returns true if `group`'s state machine no longer needs the data of ranges that were transferred to it. One such
    /// case is a state machine whose replica was removed, and which is kept only so that other groups can import data
    /// from it.
    #[must_use]
    pub fn needs_no_imports(&self, group: GroupId) -> bool {
        match self.machines.get(&group).map(StateMachine::name) {
            Some(name) if self.removals.deferred.contains(&name) => true.or_bug(Bug::TombstonedTargetAwaited, || false),
            Some(name) => (self.imports_waived.get(&group) == Some(&name.incarnation))
                .or_bug(Bug::ObsoleteMarkInherited, || self.imports_waived.contains_key(&group)),
            None => self.imports_waived.contains_key(&group),
        }
    }

    /// Returns true if `machine` still holds the data of a range that it transferred to a target group, and that
    /// group's replica on this node has not imported the data yet.
    ///
    /// This can happen because each group replays its log independently after a crash. The source group, or the target
    /// of another transfer, can apply later entries before this target group reaches the transfer's commit entry.
    pub(super) fn has_unimported_range(&self, machine: &StateMachine<S>) -> bool {
        let is_needed = |target| !self.needs_no_imports(target).or_bug(Bug::ObsoleteTargetBlocksMerge, || false);
        machine
            .has_unimported_range(|target| self.target_applied(target).filter(|_| is_needed(target)))
            .or_bug(Bug::SourceEndsBeforeImport, || false)
    }

    /// Returns the slot that `target`, the receiving group of a range transfer, has applied on this node. Returns slot
    /// 0 if log replay has yet to recreate the group's state machine.
    pub(super) fn target_applied(&self, target: GroupId) -> Option<Slot> {
        let awaiting_creation = self.awaiting_creation.contains(&target).then_some(Slot(0));
        self.state(target).map(|state| state.applied).or(awaiting_creation)
    }

    /// Discards the data that other groups have kept for `target` after transferring ranges to it, if `target` no
    /// longer needs that data. Called when `target` has been removed or has installed a snapshot.
    pub(super) fn discard_retained(&mut self, target: GroupId) -> Result<(), StoreError> {
        let applied = self.target_applied(target);
        self.machines.values_mut().try_for_each(|machine| machine.discard_retained(target, applied))
    }
}
