//! Machines that go: taken over by another beside them, gone on without, or removed.
//!
//! What follows from an entry or an order is several changes of the store, each of which may fail. A machine that is to go has
//! left memory by then. So what is still to be done is noted first, and [`Stage::settle`] does all of it, as often as it takes.

use super::{Done, Stage};
use crate::durable::Merger;
use crate::group::Machine;
use crate::input::Input;
use crate::planted::{self, Bug};
use crate::store::{Store, StoreError};
use crate::types::{GroupId, ReplicaName, Slot};
use std::collections::{BTreeMap, BTreeSet};

/// What is still to go.
#[derive(Default)]
pub(super) struct Endings {
    /// Machines that end here, and where their groups went.
    merged: BTreeMap<GroupId, Merger>,
    /// Machines that are to go once gainers here have taken over what they parted.
    leaving: BTreeSet<ReplicaName>,
    /// The store failed before all was done.
    is_interrupted: bool,
    /// After a crash some machine might keep a part for a gainer.
    may_owe: bool,
    /// A group has ended meanwhile.
    must_flush: bool,
}

impl<S: Store> Stage<S> {
    /// A machine ends where the next [`Stage::settle`] finds it.
    pub(super) fn end_later(&mut self, group: GroupId, merger: Merger) {
        self.endings.merged.insert(group, merger);
    }

    /// An entry ends a group, which it may only if that owes nothing. A replay might find otherwise, and stand still: it does not know which gainers
    /// were spent, and takes blank ones for unborn. So nobody hears of the entry before it is durable, unless no debt can come back.
    pub(super) fn note_ending(&mut self) {
        let is_careless = planted::on(Bug::EndedOwing) || planted::on(Bug::EndingUnflushed);
        self.endings.must_flush |= self.endings.may_owe && !is_careless;
    }

    /// A gainer that stood still may have been buried meanwhile. Its loser's log then goes at once, so children born of that must be durable.
    pub(super) fn note_merge_by(&mut self, gainer: GroupId) {
        let stood_still = self.queues.get(&gainer).is_some_and(|queue| queue.stalled.is_some());
        self.endings.must_flush |= stood_still && !planted::on(Bug::LateMergeUnflushed);
    }

    /// An outcome is applied, whose replay may keep a part for its gainer.
    pub(super) fn note_outcome(&mut self) {
        self.endings.may_owe = true;
    }

    /// The store holds durably what the machines hold.
    pub(super) fn note_durable(&mut self) {
        self.endings.must_flush = false;
        self.endings.may_owe = self.machines.values().any(|machine| machine.owes(|_| Some(Slot(0))));
    }

    /// Does what the store has refused before, if there is something.
    pub(super) fn settle_interrupted(&mut self, done: &mut Done) -> Result<(), StoreError> {
        if self.endings.is_interrupted { self.settle(done) } else { Ok(()) }
    }

    /// Ends machines that nobody needs any more, those included that were kept for what others had yet to take over.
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

    /// A group whose state came by a snapshot may have taken over groups that still have machines here.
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
                // Without an heir to wait for the log goes at once: children that were born of it must be durable.
                self.store.flush()?;
            }
            self.endings.merged.remove(&group);
        }
        Ok(())
    }

    /// A machine goes, as soon as nobody here needs it. After an error it is done again.
    pub(super) fn destroy(&mut self, replica: ReplicaName) -> Result<(), StoreError> {
        match self.machines.get(&replica.group) {
            // A later self lives here.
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

    /// Takes a machine out of memory that is to go from the store. If the store refused that before, only the store has it.
    fn take_out(&mut self, group: GroupId) -> Result<Option<Machine<S>>, StoreError> {
        let machine = self.machines.remove(&group);
        self.drop_machine(group);
        if machine.is_some() { Ok(machine) } else { Machine::open(self.store.clone(), group) }
    }

    /// A machine is no more: nothing of it is kept in memory.
    pub(super) fn drop_machine(&mut self, group: GroupId) {
        self.begin_move(group);
        self.machines.remove(&group);
        self.spent.remove(&group);
        self.queues.remove(&group);
        self.sources.forget(group);
        self.counts.forget(group);
    }

    /// Whether a group's machine need not take over anything any more. So it is with one that stays only for what it owes.
    #[must_use]
    pub fn is_spent(&self, group: GroupId) -> bool {
        match self.machines.get(&group).map(Machine::name) {
            Some(name) if self.endings.leaving.contains(&name) => !planted::on(Bug::BuriedGainerAwaited),
            Some(name) if !planted::on(Bug::SpentInherited) => self.spent.get(&group) == Some(&name.incarnation),
            Some(_) | None => self.spent.contains_key(&group),
        }
    }

    /// Whether a gainer here has yet to take over what a machine parted for it. After a crash its entry may come back later than
    /// what the machine's own log, or another gainer's, goes on with.
    pub(super) fn owes(&self, machine: &Machine<S>) -> bool {
        let is_needed = |gainer| !self.is_spent(gainer) || planted::on(Bug::SpentGainerOwed);
        machine.owes(|gainer| self.gainer_applied(gainer).filter(|_| is_needed(gainer)))
            && !planted::on(Bug::EndedOwing)
    }

    /// How far a gainer on this node is; nowhere yet, if it is still to be born again.
    pub(super) fn gainer_applied(&self, gainer: GroupId) -> Option<Slot> {
        let unborn = self.unborn.contains(&gainer).then_some(Slot(0));
        self.state(gainer).map(|state| state.applied).or(unborn)
    }

    /// A gainer is gone, or came by a snapshot: it does not need what losers here had kept for it.
    pub(super) fn discard_parted(&mut self, gainer: GroupId) -> Result<(), StoreError> {
        let applied = self.gainer_applied(gainer);
        self.machines.values_mut().try_for_each(|machine| machine.discard_parted(gainer, applied))
    }
}
