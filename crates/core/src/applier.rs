//! The applier: owns all state machines of a node, applies decided entries to them, and runs the core's other tasks on
//! them.
//!
//! The I/O layer runs the applier on a dedicated thread, and hands over work in the order in which the node emitted it.
//! The simulator runs the same code. The applier produces inputs for the [`crate::Node`] and outcomes for clients.
//!
//! An entry that involves two local state machines is applied to both in one batch. A range transfer moves a key range
//! from a source group to a target group. The source stops serving the range at an entry called the seal. The target
//! stalls (stops applying entries) until the source's replica on this node has applied the seal. The applier queues the
//! target's later entries until the source catches up or a snapshot replaces the target's state.
//!
//! After a store error, the I/O layer retries the same work until it succeeds. Two rules make the result the same as
//! without the error. First, the applier makes each change in the store before it makes the change in memory. Second,
//! it records follow-up work before starting that work.

mod checks;
mod counts;
mod cuts;
mod output;
mod quarantines;
mod queue;
mod removal;
mod reshape;
mod sinks;
mod sole_member;
mod sources;
mod tasks;

pub use checks::CheckWork;
pub use output::{AppliedEntry, ApplyOutput, RequestOutcome};
pub use sources::ChunkRead;

use crate::command::Found;
use crate::durable::MergeTarget;
use crate::group::read_gate::ReadGate;
use crate::group::txn::TxnTable;
use crate::group::{
    GroupState, Limits, StateMachine, TabletMap, ValueRead, highest_tablet, merged_replicas, read_served,
};
use crate::input::Input;
use crate::node::StateMachines;
use crate::planted::{Bug, OrBug};
use crate::ring::Key;
use crate::store::{Store, StoreError};
use crate::types::{GroupId, Incarnation, ReplicaName, Slot, TabletId};
use checks::Checks;
use counts::Recounts;
use cuts::Cuts;
use output::report;
use quarantines::Quarantines;
use queue::Queue;
use removal::Removals;
use sinks::Sinks;
use sources::Sources;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// All state machines of one node, which share one store.
pub struct Applier<S: Store> {
    store: S,
    limits: Limits,
    machines: BTreeMap<GroupId, StateMachine<S>>,
    read_gates: BTreeMap<GroupId, Arc<ReadGate>>,
    /// Groups that had a log but no state machine at startup, and still have no state machine. This happens if a split
    /// created the group and the node crashed before flushing the group's state. Replaying the parent group's log then
    /// creates the state machine again.
    awaiting_creation: BTreeSet<GroupId>,
    /// The groups whose local replica will not import (take over) any more data from the source groups of range
    /// transfers. Each entry holds the replica's incarnation, so that the entry does not apply to a later replica of
    /// the same group.
    imports_waived: BTreeMap<GroupId, Incarnation>,
    queues: BTreeMap<GroupId, Queue>,
    /// True if, after the last apply, any state machine was stalled: its next entry had to wait for another group's
    /// state machine on this node.
    any_stalled: bool,
    /// The output produced before a store error, kept for the retry.
    unfinished: ApplyOutput,
    /// The group whose task succeeded, if a store error then interrupted the follow-up work. The follow-up work removes
    /// state machines that are no longer needed, and applies queued entries. The retry skips the task and repeats only
    /// that work.
    pending_follow_up: Option<GroupId>,
    removals: Removals,
    /// The replicas of groups that have been merged into another group. The list is read from the store at startup.
    merged: Vec<(ReplicaName, MergeTarget)>,
    sources: Sources<S::View>,
    sinks: Sinks<S>,
    counts: Recounts<S::View>,
    cuts: Cuts<S::View>,
    checks: Checks<S::View>,
    quarantines: Quarantines,
    next_tablet: TabletId,
}

impl<S: Store> Applier<S> {
    /// Opens every state machine in the store.
    ///
    /// `replicas` are the groups that have a replica in the log. `nonce` makes snapshot IDs unique to this boot. A
    /// snapshot that is not read for `idle_timeout` is unpinned.
    pub fn open(
        store: S,
        limits: Limits,
        replicas: &BTreeSet<GroupId>,
        nonce: u64,
        idle_timeout: Duration,
    ) -> Result<Self, StoreError> {
        let (mut machines, mut quarantines) = (BTreeMap::new(), Quarantines::default());
        for name in StateMachine::<S>::list(&store)? {
            if let Some(machine) = StateMachine::open(store.clone(), name.group)? {
                if machine.is_stale() {
                    quarantines.halt(name.group);
                }
                machines.insert(name.group, machine.with_limits(limits.clone()));
            }
        }
        let next_tablet = highest_tablet(&store)?.next();
        let merged = merged_replicas(&store)?;
        // A group that was merged into another group also has no state machine, but will never get one again. Leave it
        // out of `awaiting_creation`. Otherwise, a group that once transferred a range to the merged group would keep
        // that range's data, waiting for an import that never happens.
        let is_merged = |group: &GroupId| {
            merged.iter().any(|(name, _)| name.group == *group).or_bug(Bug::MergedAwaitsCreation, || false)
        };
        let awaits_creation = |group: &GroupId| !machines.contains_key(group) && !is_merged(group);
        let awaiting_creation = replicas.iter().copied().filter(awaits_creation).collect();
        let mut applier = Self {
            awaiting_creation,
            imports_waived: BTreeMap::new(),
            merged,
            checks: Checks::open(&store)?,
            quarantines,
            sinks: Sinks::open(&store, limits.snapshot_buffer)?,
            store,
            limits,
            machines,
            read_gates: BTreeMap::new(),
            queues: BTreeMap::new(),
            any_stalled: false,
            unfinished: ApplyOutput::default(),
            pending_follow_up: None,
            removals: Removals::default(),
            sources: Sources::new(nonce, idle_timeout),
            counts: Recounts::new(nonce, idle_timeout),
            cuts: Cuts::new(),
            next_tablet,
        };
        applier.mark_durable();
        // The previous process could have removed a replica, and then stopped before deleting the replica's partly
        // received snapshot. Abandon such snapshots now.
        applier.sinks.abandon_orphans(replicas);
        let targets: BTreeSet<GroupId> = applier.machines.values().flat_map(StateMachine::retained_for).collect();
        for target in targets {
            applier.discard_retained(target)?;
        }
        let mut output = ApplyOutput::default();
        applier.run_removals(&mut output)?;
        applier.merged.extend(output.inputs.iter().filter_map(merger_of));
        Ok(applier)
    }

    /// Returns the states of all state machines, for [`crate::Node::recover`].
    #[must_use]
    pub fn reports(&self) -> StateMachines {
        let live = self.machines.values().map(|machine| (machine.name(), report(machine))).collect();
        StateMachines { live, merged: self.merged.clone() }
    }

    /// Returns the read gate that was last attached for `group`.
    #[must_use]
    pub fn read_gate(&self, group: GroupId) -> Option<&Arc<ReadGate>> {
        self.read_gates.get(&group)
    }

    /// Registers a replica's read gate, the shared state that tells reader threads whether they may serve reads. The
    /// applier then keeps the gate up to date.
    pub fn attach(&mut self, group: GroupId, gate: Arc<ReadGate>) {
        if let Some(machine) = self.machines.get(&group) {
            gate.set_applied(machine.state().applied);
        }
        // The gate of a removed replica is dropped once no other thread holds it.
        if self.read_gates.len() >= self.machines.len() {
            self.read_gates.retain(|group, gate| Arc::strong_count(gate) > 1 || self.machines.contains_key(group));
        }
        let former = self.read_gates.insert(group, Arc::clone(&gate)).filter(|former| !Arc::ptr_eq(former, &gate));
        if let Some(former) = former {
            // Close the read gate that was just replaced, so that it admits no more reads. That gate belongs to an
            // earlier incarnation of the replica, whose data will be deleted, and no other code closes it.
            former.begin_move();
        }
    }

    /// Returns the applied state of a group.
    #[must_use]
    pub fn state(&self, group: GroupId) -> Option<&GroupState> {
        self.machines.get(&group).map(StateMachine::state)
    }

    /// Returns the tablets (numbered key spaces in the node's store) that hold a group's data.
    #[must_use]
    pub fn tablets(&self, group: GroupId) -> Option<&TabletMap> {
        self.machines.get(&group).map(StateMachine::tablets)
    }

    /// Returns the readable part of a group's tablet map, which locates the group's data in the store. The result
    /// excludes any range that the group has stopped serving because the range is sealed for a transfer to another
    /// group.
    #[must_use]
    pub fn readable_tablets(&self, group: GroupId) -> Option<TabletMap> {
        self.machines.get(&group).map(StateMachine::readable_tablets)
    }

    /// Returns a group's state machine.
    #[must_use]
    pub fn machine(&self, group: GroupId) -> Option<&StateMachine<S>> {
        self.machines.get(&group)
    }

    pub(crate) fn machine_mut(&mut self, group: GroupId) -> Option<&mut StateMachine<S>> {
        self.machines.get_mut(&group)
    }

    pub(crate) fn machines_mut(&mut self) -> impl Iterator<Item = &mut StateMachine<S>> {
        self.machines.values_mut()
    }

    /// Iterates over the groups that have sessions.
    pub(crate) fn session_groups(&self) -> impl Iterator<Item = GroupId> {
        self.machines.iter().filter(|(_, it)| !it.transactions().sessions().is_empty()).map(|(group, _)| *group)
    }

    /// Iterates over the groups that have intents or commit records.
    pub fn transaction_tables(&self) -> impl Iterator<Item = (GroupId, &TxnTable)> {
        let tables = self.machines.iter().map(|(group, machine)| (*group, machine.transactions()));
        tables.filter(|(_, table)| !table.is_empty())
    }

    /// Returns the applied slot of each state machine. A flush that starts after this call makes these slots durable.
    #[must_use]
    pub fn applied_slots(&self) -> Vec<(GroupId, Slot)> {
        self.machines.iter().map(|(group, machine)| (*group, machine.state().applied)).collect()
    }

    /// Lets reader threads serve a group in [`ApplyOutput::moved`] again, by reopening its read gate. The I/O layer
    /// calls this after it has given those threads the group's new tablet map (the locations of its data in the store).
    pub fn on_tablets_published(&self, group: GroupId) {
        if let Some(gate) = self.read_gates.get(&group) {
            if let Some(machine) = self.machines.get(&group) {
                gate.set_applied(machine.state().applied);
            }
            gate.end_move();
        }
    }

    /// Reads a key from the applied state, even if a transaction has locked it.
    pub fn read(&self, group: GroupId, key: &Key) -> Result<Option<Found>, StoreError> {
        Ok(self.read_with_attributes(group, key)?.0)
    }

    /// Like [`Self::read`], but includes the attributes.
    pub fn read_with_attributes(&self, group: GroupId, key: &Key) -> Result<ValueRead, StoreError> {
        let Some(machine) = self.machines.get(&group) else { return Ok(ValueRead::default()) };
        Ok(read_served(&self.store, machine.tablets(), key)?.unwrap_or_default())
    }

    /// Returns the output on success. After an error, keeps the output for the retry.
    fn finish_output(
        &mut self,
        mut output: ApplyOutput,
        result: Result<(), StoreError>,
    ) -> Result<ApplyOutput, StoreError> {
        match result {
            Ok(()) => {
                self.track_quarantines(&mut output);
                Ok(output)
            }
            Err(error) => {
                self.unfinished = output.or_bug(Bug::ResultsLostOnError, ApplyOutput::default);
                Err(error)
            }
        }
    }

    /// Closes a group's read gate, because the location of its data in the store is about to change. Reader threads
    /// cannot serve the group until its new tablet map has been published to them.
    fn begin_move(&self, group: GroupId) {
        if let Some(gate) = self.read_gates.get(&group) {
            gate.begin_move();
        }
    }
}

/// For an `Input::Merged`, returns the replica of the absorbed group, and the group that absorbed it.
fn merger_of(input: &Input) -> Option<(ReplicaName, MergeTarget)> {
    match input {
        Input::Merged { source, into, at } => Some((*source, MergeTarget { into: *into, at: *at })),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::map::MapStore;

    #[test]
    fn drops_the_gates_of_removed_replicas() {
        let mut applier =
            Applier::open(MapStore::new(), Limits::default(), &BTreeSet::new(), 1, Duration::ZERO).expect("an applier");
        let joining = Arc::new(ReadGate::closed());
        applier.attach(GroupId(1), Arc::clone(&joining));
        (2..=9).for_each(|group| applier.attach(GroupId(group), Arc::new(ReadGate::closed())));
        assert_eq!(Vec::from_iter(applier.read_gates.keys().map(|group| group.0)), [1, 9]);
    }
}
