//! Applies the entries of splits, recoveries and range transfers, which involve several local state machines.

use super::Applier;
use super::output::{ApplyOutput, report};
use crate::codec::Decode;
use crate::durable::MergeTarget;
use crate::entry::{Entry, EntryKind};
use crate::group::{Colocated, GroupState, StateMachine, has_merge_marker};
use crate::input::Input;
use crate::ops::{Decide, Pending, Recover, Split};
use crate::planted::{Bug, OrBug};
use crate::store::{Store, StoreError};
use crate::types::{GroupId, Incarnation, NodeId, Slot};

impl<S: Store> Applier<S> {
    /// Applies an entry that may involve other local state machines. Returns false if it has to wait for one of them.
    pub(super) fn apply_range_change(
        &mut self,
        group: GroupId,
        slot: Slot,
        entry: &Entry,
        output: &mut ApplyOutput,
    ) -> Result<bool, StoreError> {
        let Some(state) = self.machines.get(&group).map(|machine| machine.shared_state().clone()) else {
            return Ok(true);
        };
        let mut colocated = Colocated::none();
        let mut source = None;
        match entry.kind {
            EntryKind::Split => {
                let child = Split::from_all(entry.body.clone()).ok().map(|split| split.child);
                colocated.may_create_child = child.map_or(Ok(false), |child| self.may_create_child(child))?;
            }
            EntryKind::Recover => {
                // A recovery removes this state machine. If the state machine still holds ranges that it transferred to
                // other groups, wait until the local replicas of those groups have imported the data.
                if self.machines.get(&group).is_some_and(|machine| self.has_unimported_range(machine)) {
                    return Ok(false);
                }
                self.flush_before_removal();
                let child = Recover::from_all(entry.body.clone()).ok().map(|recover| recover.child);
                colocated.may_create_child = child.map_or(Ok(false), |child| self.may_create_child(child))?;
            }
            EntryKind::TransferDecide => {
                if let Some(TransferSource { source: group, seal, merge }) = transfer_source(&state, entry) {
                    let ready = self.machines.get(&group).is_some_and(|source| {
                        // A merge removes the source group's state machine. If that state machine still holds ranges
                        // that it transferred to other groups earlier, the local replicas of those groups must import
                        // the data first.
                        let has_unimported_range = merge && self.has_unimported_range(source);
                        let can_export = |pending: &Pending| source.can_export(pending.operation(), seal);
                        !has_unimported_range && state.pending.as_ref().is_some_and(can_export)
                    });
                    // The tables that a halted source has in memory can be incomplete.
                    if !ready || self.quarantines.is_halted(group) {
                        return Ok(false);
                    }
                    if merge {
                        self.flush_before_removal();
                        self.flush_if_target_stalled(state.group);
                    }
                    source = self.machines.remove(&group);
                }
            }
            EntryKind::TransferPrepare => {}
            _ => {
                let target = state.pending.as_ref().map(|pending| pending.operation().coordinator);
                colocated.target = target.and_then(|target| self.target_applied(target));
                self.mark_may_retain();
            }
        }
        colocated.source = source.as_mut();
        // Stop reader threads from serving this group before the entry changes where the group's data is stored.
        self.begin_move(group);
        let Some(machine) = self.machines.get_mut(&group) else { return Ok(true) };
        let result = machine.apply_colocated(slot, entry, &mut colocated);
        let Colocated { created, source_removed, .. } = colocated;
        self.update_colocated(group, slot, entry, source, created, source_removed && result.is_ok(), output);
        self.report_outcomes(group, result?.outcomes, output);
        output.moved.push(group);
        if entry.kind == EntryKind::Recover {
            self.remove_recovered(group, slot, entry);
        }
        self.run_removals(output)?;
        Ok(true)
    }

    /// Updates the applier's set of state machines after an entry that changed key ranges. `source` is the state
    /// machine of a transfer's source group, which was taken out of the set to apply the entry. It is put back unless a
    /// merge removed it. `created`, the state machine of a new group, is added to the set.
    #[expect(clippy::too_many_arguments, reason = "a single caller passes the results of one entry")]
    fn update_colocated(
        &mut self,
        group: GroupId,
        slot: Slot,
        entry: &Entry,
        source: Option<StateMachine<S>>,
        created: Option<StateMachine<S>>,
        source_removed: bool,
        output: &mut ApplyOutput,
    ) {
        if let Some(source) = source {
            let name = source.name();
            if source_removed {
                self.drop_machine(name.group);
                output.moved.push(name.group);
                output.inputs.push(Input::Merged { source: name, into: group, at: slot });
            } else {
                self.machines.insert(name.group, source);
            }
        }
        if let Some(created) = created {
            let child = created.name();
            let leader = first_leader(entry);
            // The entry has created the new group's state locally, so abandon any snapshot of that group that is still
            // being received.
            self.sinks.drop_sink(child.group);
            let split = (entry.kind == EntryKind::Split && created.state().has_history()).then_some((group, slot));
            output.inputs.push(Input::ChildCreated { child, leader, split, report: report(&created) });
            output.moved.push(child.group);
            self.awaiting_creation.remove(&child.group);
            self.machines.insert(child.group, created);
        }
    }

    /// Schedules the removal of a group's state machine if a `Recover` entry has replaced the group.
    fn remove_recovered(&mut self, group: GroupId, slot: Slot, entry: &Entry) {
        let Ok(recover) = Recover::from_all(entry.body.clone()) else { return };
        if self.state(group).is_some_and(|state| state.range_changed_at == slot) {
            self.schedule_removal(group, MergeTarget { into: recover.child, at: Slot(1) });
        }
    }

    /// Returns true if a split may create the state machine of its new group, `child`, on this node. The split must not
    /// overwrite existing state of `child`, or recreate `child` after it has been merged into another group.
    fn may_create_child(&self, child: GroupId) -> Result<bool, StoreError> {
        let awaited = self.sinks.name(child).is_none_or(|name| name.incarnation == Incarnation(1));
        let has_existed = self.machines.contains_key(&child) || has_merge_marker(&self.store, child)?;
        Ok((!has_existed && awaited).or_bug(Bug::ChildOverwritten, || true))
    }
}

/// The group that gives up a key range in the range transfer that a `TransferDecide` entry commits.
struct TransferSource {
    source: GroupId,
    /// The slot of the seal. The seal is the log entry that made the source group stop serving the range. The source
    /// group's local replica must apply this slot before the data can move.
    seal: Slot,
    /// True if the transfer is a merge, which removes the group that gives up its range.
    merge: bool,
}

/// Returns the source group of the range transfer that a `TransferDecide` entry commits. Returns `None` if the entry
/// aborts the transfer or does not match the pending operation in `state`.
fn transfer_source(state: &GroupState, entry: &Entry) -> Option<TransferSource> {
    let decide = Decide::from_all(entry.body.clone()).ok()?;
    match &state.pending {
        Some(Pending::Target { operation, transfer, .. }) if *operation == decide.operation => {
            let (source, merge) = (transfer.source, transfer.merge);
            decide.commit.map(|sealed_range| TransferSource { source, seal: sealed_range.seal, merge })
        }
        Some(Pending::Target { .. } | Pending::Source { .. }) | None => None,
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
