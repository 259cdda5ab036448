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
    /// The state machines to remove once local target groups have imported the ranges that they retain.
    deferred: BTreeSet<ReplicaName>,
    /// True if a store error interrupted the removals.
    is_interrupted: bool,
    /// True if replaying the logs after a crash might leave a state machine with a range retained for a target group.
    may_retain: bool,
    /// True if the store must be flushed before a removal is reported.
    must_flush: bool,
}

impl<S: Store> Applier<S> {
    /// Schedules a state machine's removal for the next [`Applier::run_removals`].
    pub(super) fn schedule_removal(&mut self, group: GroupId, merger: MergeTarget) {
        self.removals.merged.insert(group, merger);
    }

    /// Requests a flush before a merge or recovery is reported, if replaying its entry after a crash could stall.
    ///
    /// Such an entry removes a group, so it waits while that group retains a range for a local target group. A replay
    /// can retain a range that the first run did not, for two reasons. The restarted node has forgotten which targets
    /// need no import. It also mistakes a replica without a state machine for a split's child that is about to be
    /// created. The flush makes the entry's effects durable, so the entry is never replayed.
    pub(super) fn flush_before_removal(&mut self) {
        self.removals.must_flush |= self
            .removals
            .may_retain
            .or_bug(Bug::SourceEndsBeforeImport, || false)
            .or_bug(Bug::MergeUnflushed, || false);
    }

    /// Requests a flush if the target of a merge was stalled. The target replica may have been tombstoned during the
    /// stall, and the source's log is then deleted at once. Groups that split off the source can no longer be recreated
    /// from that log, so they must be durable first.
    pub(super) fn flush_if_target_stalled(&mut self, target: GroupId) {
        let was_stalled = self.queues.get(&target).is_some_and(|queue| queue.stalled.is_some());
        self.removals.must_flush |= was_stalled.or_bug(Bug::LateMergeUnflushed, || false);
    }

    /// Records that a transfer's outcome is being applied. A replay of that entry may retain a range for the target.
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

    /// Removes the state machines that are no longer needed, including those kept only for their retained ranges.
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

    /// Removes the local state machines of groups that were merged into `target`. They are left over if the target
    /// learned of the merge from a snapshot.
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
                // If this node has no replica of the merge target, the removed group's log is deleted at once. Flush
                // first, because groups that split off it can then no longer be recreated from that log.
                self.store.flush()?;
            }
            self.removals.merged.remove(&group);
        }
        Ok(())
    }

    /// Destroys a state machine, or defers this while it retains a range for a local target group. Safe to retry.
    pub(super) fn destroy(&mut self, replica: ReplicaName) -> Result<(), StoreError> {
        match self.machines.get(&replica.group) {
            // The state machine belongs to a later incarnation.
            Some(machine) if machine.name() != replica => {}
            Some(machine) if self.has_unimported_range(machine) => {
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

    /// Takes a state machine out of memory in order to delete it. After a failed deletion, reopens it from the store.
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
    }

    /// Returns true if a group's state machine no longer needs to import transferred ranges. This is also true if its
    /// replica was removed, and it remains only so that other groups can import from it.
    #[must_use]
    pub fn needs_no_imports(&self, group: GroupId) -> bool {
        match self.machines.get(&group).map(StateMachine::name) {
            Some(name) if self.removals.deferred.contains(&name) => true.or_bug(Bug::TombstonedTargetAwaited, || false),
            Some(name) => (self.imports_waived.get(&group) == Some(&name.incarnation))
                .or_bug(Bug::ObsoleteMarkInherited, || self.imports_waived.contains_key(&group)),
            None => self.imports_waived.contains_key(&group),
        }
    }

    /// Returns true if `machine` retains a range that a local target group has not imported yet.
    ///
    /// After a crash each group replays its log independently. A target may therefore reach the entry that commits its
    /// transfer only after the source, or another target, has applied later entries.
    pub(super) fn has_unimported_range(&self, machine: &StateMachine<S>) -> bool {
        let is_needed = |target| !self.needs_no_imports(target).or_bug(Bug::ObsoleteTargetBlocksMerge, || false);
        machine
            .has_unimported_range(|target| self.target_applied(target).filter(|_| is_needed(target)))
            .or_bug(Bug::SourceEndsBeforeImport, || false)
    }

    /// Returns the applied slot of a local target group, or slot 0 if its state machine is still to be recreated.
    pub(super) fn target_applied(&self, target: GroupId) -> Option<Slot> {
        let awaiting_creation = self.awaiting_creation.contains(&target).then_some(Slot(0));
        self.state(target).map(|state| state.applied).or(awaiting_creation)
    }

    /// Discards the ranges retained for `target` that it no longer needs. Called when `target` has been removed or has
    /// installed a snapshot.
    pub(super) fn discard_retained(&mut self, target: GroupId) -> Result<(), StoreError> {
        let applied = self.target_applied(target);
        self.machines.values_mut().try_for_each(|machine| machine.discard_retained(target, applied))
    }
}
