//! Applies the entries of splits, recoveries and range transfers, which involve several local state machines.

use super::Stage;
use super::output::{Done, report};
use crate::codec::Decode;
use crate::durable::Merger;
use crate::entry::{Entry, EntryKind};
use crate::group::{Beside, GroupState, Machine, was_merged};
use crate::input::Input;
use crate::ops::{Decide, Pending, Recover, Split};
use crate::planted::{Bug, OrBug};
use crate::store::{Store, StoreError};
use crate::types::{GroupId, Incarnation, NodeId, Slot};

impl<S: Store> Stage<S> {
    /// Applies an entry that may involve other local state machines. Returns false if it has to wait for one of them.
    pub(super) fn apply_with_others(
        &mut self,
        group: GroupId,
        slot: Slot,
        entry: &Entry,
        done: &mut Done,
    ) -> Result<bool, StoreError> {
        let Some(state) = self.machines.get(&group).map(|machine| machine.shape().clone()) else { return Ok(true) };
        let mut beside = Beside::nobody();
        let mut loser = None;
        match entry.kind {
            EntryKind::Split => {
                let child = Split::from_all(entry.body.clone()).ok().map(|split| split.child);
                beside.bears = child.map_or(Ok(false), |child| self.may_bear(child))?;
            }
            EntryKind::Recover => {
                // Recovery removes this state machine, so local target groups must first import the ranges it retains.
                if self.machines.get(&group).is_some_and(|machine| self.owes(machine)) {
                    return Ok(false);
                }
                self.note_ending();
                let child = Recover::from_all(entry.body.clone()).ok().map(|recover| recover.child);
                beside.bears = child.map_or(Ok(false), |child| self.may_bear(child))?;
            }
            EntryKind::Decide => {
                if let Some(Gained { loser: group, seal, merge }) = gained_from(&state, entry) {
                    let ready = self.machines.get(&group).is_some_and(|loser| {
                        // A merge removes the source, so other target groups must first import the ranges it retains.
                        let owes = merge && self.owes(loser);
                        let surrenders = |pending: &Pending| loser.surrenders(pending.operation(), seal);
                        !owes && state.pending.as_ref().is_some_and(surrenders)
                    });
                    if !ready {
                        return Ok(false);
                    }
                    if merge {
                        self.note_ending();
                        self.note_merge_by(state.group);
                    }
                    loser = self.machines.remove(&group);
                }
            }
            EntryKind::Prepare => {}
            _ => {
                let gainer = state.pending.as_ref().map(|pending| pending.operation().coordinator);
                beside.gainer = gainer.and_then(|gainer| self.gainer_applied(gainer));
                self.note_outcome();
            }
        }
        beside.loser = loser.as_mut();
        // Close the read gate before the data moves.
        self.begin_move(group);
        let Some(machine) = self.machines.get_mut(&group) else { return Ok(true) };
        let result = machine.apply_beside(slot, entry, &mut beside);
        let Beside { born, ended, .. } = beside;
        self.place_others(group, slot, entry, loser, born, ended && result.is_ok(), done);
        self.answer(group, result?.outcomes, done);
        done.moved.push(group);
        if entry.kind == EntryKind::Recover {
            self.end_recovered(group, slot, entry);
        }
        self.settle(done)?;
        Ok(true)
    }

    /// Updates the applier after an entry: puts back or removes the source state machine, and registers a new child.
    #[expect(clippy::too_many_arguments, reason = "a single caller passes the results of one entry")]
    fn place_others(
        &mut self,
        group: GroupId,
        slot: Slot,
        entry: &Entry,
        loser: Option<Machine<S>>,
        born: Option<Machine<S>>,
        ended: bool,
        done: &mut Done,
    ) {
        if let Some(loser) = loser {
            let name = loser.name();
            if ended {
                self.drop_machine(name.group);
                done.moved.push(name.group);
                done.inputs.push(Input::Merged { loser: name, into: group, at: slot });
            } else {
                self.machines.insert(name.group, loser);
            }
        }
        if let Some(born) = born {
            let child = born.name();
            let leader = first_leader(entry);
            // A partial snapshot of the child is now obsolete.
            self.sinks.drop_sink(child.group);
            done.inputs.push(Input::Born { child, leader, report: report(&born) });
            done.moved.push(child.group);
            self.unborn.remove(&child.group);
            self.machines.insert(child.group, born);
        }
    }

    /// Schedules the removal of a group's state machine if a `Recover` entry has replaced the group.
    fn end_recovered(&mut self, group: GroupId, slot: Slot, entry: &Entry) {
        let Ok(recover) = Recover::from_all(entry.body.clone()) else { return };
        if self.state(group).is_some_and(|state| state.reshaped == slot) {
            self.end_later(group, Merger { into: recover.child, at: Slot(1) });
        }
    }

    /// Returns true if a split may create `child` on this node. It must not overwrite existing state of the child, or
    /// recreate a child that was merged away.
    fn may_bear(&self, child: GroupId) -> Result<bool, StoreError> {
        let awaited = self.sinks.name(child).is_none_or(|name| name.incarnation == Incarnation(1));
        let came = self.machines.contains_key(&child) || was_merged(&self.store, child)?;
        Ok((!came && awaited).or_bug(Bug::ChildOverwritten, || true))
    }
}

/// The source of the range transfer that a decision entry commits.
struct Gained {
    loser: GroupId,
    /// The slot of the seal, which the source must have applied.
    seal: Slot,
    /// True if the transfer is a merge, which removes the source.
    merge: bool,
}

/// Returns the source of a transfer decision, or `None` if the entry commits nothing in this state.
fn gained_from(state: &GroupState, entry: &Entry) -> Option<Gained> {
    let decide = Decide::from_all(entry.body.clone()).ok()?;
    match &state.pending {
        Some(Pending::Gains { operation, takeover, .. }) if *operation == decide.operation => {
            let (loser, merge) = (takeover.loser, takeover.merge);
            decide.commit.map(|surrender| Gained { loser, seal: surrender.seal, merge })
        }
        Some(Pending::Gains { .. } | Pending::Loses { .. }) | None => None,
    }
}

/// Returns the initial leader of the group that a `Split` or `Recover` entry creates.
fn first_leader(entry: &Entry) -> NodeId {
    let body = entry.body.clone();
    let leader = if entry.kind == EntryKind::Recover {
        Recover::from_all(body).map(|recover| recover.leader)
    } else {
        Split::from_all(body).map(|split| split.leader)
    };
    leader.unwrap_or_default()
}
