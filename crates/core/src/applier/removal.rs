//! Removes state machines after a merge, a recovery or the removal of their replica.
//!
//! A removal takes several store writes, each of which may fail after the state machine has left memory. The pending
//! work is therefore recorded first, and [`Stage::settle`] is retried until all of it is done.

use super::{Done, Stage};
use crate::durable::Merger;
use crate::group::Machine;
use crate::input::Input;
use crate::planted::{Bug, OrBug};
use crate::store::{Store, StoreError};
use crate::types::{GroupId, ReplicaName, Slot};
use std::collections::{BTreeMap, BTreeSet};

/// The pending removals.
#[derive(Default)]
pub(super) struct Endings {
    /// The state machines to remove, each with the group that replaced it.
    merged: BTreeMap<GroupId, Merger>,
    /// The state machines to remove once local target groups have imported the ranges that they retain.
    leaving: BTreeSet<ReplicaName>,
    /// True if a store error interrupted the removals.
    is_interrupted: bool,
    /// True if a state machine might retain a range for a target group after a crash and replay.
    may_owe: bool,
    /// True if the store must be flushed before a removal is reported.
    must_flush: bool,
}

impl<S: Store> Stage<S> {
    /// Schedules a state machine's removal for the next [`Stage::settle`].
    pub(super) fn end_later(&mut self, group: GroupId, merger: Merger) {
        self.endings.merged.insert(group, merger);
    }

    /// Requests a flush for an entry that removes a group, unless no retained range can reappear after a crash.
    ///
    /// Such an entry is applied only if the group retains no range for a target group. A replay could decide
    /// differently and stall: it does not know which targets needed no import, and it mistakes blank replicas for
    /// children that are still to be created. The entry's effects must therefore be durable before they are reported.
    pub(super) fn note_ending(&mut self) {
        self.endings.must_flush |=
            self.endings.may_owe.or_bug(Bug::EndedOwing, || false).or_bug(Bug::EndingUnflushed, || false);
    }

    /// Requests a flush for a merge whose target was stalled. The target may have been tombstoned in the meantime. The
    /// source's log is then deleted at once, so the children created from that log must be durable.
    pub(super) fn note_merge_by(&mut self, gainer: GroupId) {
        let stood_still = self.queues.get(&gainer).is_some_and(|queue| queue.stalled.is_some());
        self.endings.must_flush |= stood_still.or_bug(Bug::LateMergeUnflushed, || false);
    }

    /// Records that a transfer's outcome is being applied. A replay of that entry may retain a range for the target.
    pub(super) fn note_outcome(&mut self) {
        self.endings.may_owe = true;
    }

    /// Records that the current state of all state machines is durable.
    pub(super) fn note_durable(&mut self) {
        self.endings.must_flush = false;
        self.endings.may_owe = self.machines.values().any(|machine| machine.owes(|_| Some(Slot(0))));
    }

    /// Resumes the removals if a store error interrupted them.
    pub(super) fn settle_interrupted(&mut self, done: &mut Done) -> Result<(), StoreError> {
        if self.endings.is_interrupted { self.settle(done) } else { Ok(()) }
    }

    /// Removes the state machines that are no longer needed, including those kept only for their retained ranges.
    pub(super) fn settle(&mut self, done: &mut Done) -> Result<(), StoreError> {
        self.endings.is_interrupted = true;
        self.sinks.clear_useless(&self.store)?;
        self.end_noted(done)?;
        if self.endings.must_flush {
            self.store.flush()?;
            self.note_durable();
        }
        let absorbs = |machine: &&Machine<S>| {
            let mut absorbed = machine.state().absorbed.iter();
            absorbed.any(|(loser, _)| self.machines.contains_key(loser))
        };
        let gainers: Vec<GroupId> =
            self.machines.values().filter(absorbs).map(|machine| machine.name().group).collect();
        for gainer in gainers {
            self.end_absorbed(gainer, done)?;
        }
        for replica in self.endings.leaving.clone() {
            self.destroy(replica)?;
            done.moved.push(replica.group);
        }
        self.endings.is_interrupted = false;
        Ok(())
    }

    /// Removes the local state machines of groups that were merged into `target`. They are left over if the target
    /// learned of the merge from a snapshot.
    fn end_absorbed(&mut self, gainer: GroupId, done: &mut Done) -> Result<(), StoreError> {
        let absorbed = self.state(gainer).map(|state| state.absorbed.clone()).unwrap_or_default();
        for (loser, at) in absorbed {
            if self.machines.get(&loser).is_some_and(|machine| !self.owes(machine)) {
                self.end_later(loser, Merger { into: gainer, at });
                self.end_noted(done)?;
            }
        }
        Ok(())
    }

    fn end_noted(&mut self, done: &mut Done) -> Result<(), StoreError> {
        while let Some((group, merger)) = self.endings.merged.first_key_value().map(|(group, at)| (*group, *at)) {
            if let Some(machine) = self.take_out(group)? {
                let loser = machine.name();
                machine.end(merger)?;
                done.moved.push(group);
                done.inputs.push(Input::Merged { loser, into: merger.into, at: merger.at });
            }
            if !self.machines.contains_key(&merger.into) {
                // Without a local merge target the log is deleted at once, so the children created from that log must
                // be durable.
                self.store.flush()?;
            }
            self.endings.merged.remove(&group);
        }
        Ok(())
    }

    /// Destroys a state machine, or defers this while it retains a range for a local target group. Safe to retry.
    pub(super) fn destroy(&mut self, replica: ReplicaName) -> Result<(), StoreError> {
        match self.machines.get(&replica.group) {
            // The state machine belongs to a later incarnation.
            Some(machine) if machine.name() != replica => {}
            Some(machine) if self.owes(machine) => {
                self.endings.leaving.insert(replica);
                return Ok(());
            }
            Some(_) | None => {
                if let Some(machine) = self.take_out(replica.group)? {
                    machine.destroy()?;
                }
                self.discard_parted(replica.group)?;
            }
        }
        self.endings.leaving.remove(&replica);
        Ok(())
    }

    /// Takes a state machine out of memory in order to delete it. After a failed deletion, reopens it from the store.
    fn take_out(&mut self, group: GroupId) -> Result<Option<Machine<S>>, StoreError> {
        let machine = self.machines.remove(&group);
        self.drop_machine(group);
        if machine.is_some() { Ok(machine) } else { Machine::open(self.store.clone(), group) }
    }

    /// Drops all in-memory state of a state machine and closes its read gate.
    pub(super) fn drop_machine(&mut self, group: GroupId) {
        self.begin_move(group);
        self.machines.remove(&group);
        self.spent.remove(&group);
        self.queues.remove(&group);
        self.sources.forget(group);
        self.counts.forget(group);
    }

    /// Returns true if a group's state machine no longer needs to import transferred ranges. This includes a state
    /// machine that is kept only for the ranges that it retains.
    #[must_use]
    pub fn is_spent(&self, group: GroupId) -> bool {
        match self.machines.get(&group).map(Machine::name) {
            Some(name) if self.endings.leaving.contains(&name) => true.or_bug(Bug::BuriedGainerAwaited, || false),
            Some(name) => (self.spent.get(&group) == Some(&name.incarnation))
                .or_bug(Bug::SpentInherited, || self.spent.contains_key(&group)),
            None => self.spent.contains_key(&group),
        }
    }

    /// Returns true if `machine` retains a range that a local target group has not imported yet. After a crash the logs
    /// replay independently, so the target's commit may come after later entries of the source or of another target.
    pub(super) fn owes(&self, machine: &Machine<S>) -> bool {
        let is_needed = |gainer| !self.is_spent(gainer).or_bug(Bug::SpentGainerOwed, || false);
        machine
            .owes(|gainer| self.gainer_applied(gainer).filter(|_| is_needed(gainer)))
            .or_bug(Bug::EndedOwing, || false)
    }

    /// Returns the applied slot of a local target group, or slot 0 if its state machine is still to be recreated.
    pub(super) fn gainer_applied(&self, gainer: GroupId) -> Option<Slot> {
        let unborn = self.unborn.contains(&gainer).then_some(Slot(0));
        self.state(gainer).map(|state| state.applied).or(unborn)
    }

    /// Discards the ranges retained for `target` that it no longer needs, after it was removed or installed a snapshot.
    pub(super) fn discard_parted(&mut self, gainer: GroupId) -> Result<(), StoreError> {
        let applied = self.gainer_applied(gainer);
        self.machines.values_mut().try_for_each(|machine| machine.discard_parted(gainer, applied))
    }
}
