//! The applier: owns all state machines of a node, and applies decided entries and the core's other tasks to them.
//!
//! The I/O layer runs the applier on its own thread, in the order of the effects; the simulator runs the same code. The
//! applier produces inputs for the [`crate::Node`] and outcomes for clients.
//!
//! An entry that involves two local state machines is applied to both in one batch. In a range transfer, the target
//! group stalls until the local replica of the source group has applied the seal. Later entries queue here until the
//! source catches up or a snapshot replaces the target's state.
//!
//! After a store error the caller retries the same work until it succeeds, with the same result as without the error.
//! Each step changes the store first and memory second, and follow-up work is recorded before it starts.

mod counts;
mod output;
mod queue;
mod removal;
mod reshape;
mod sinks;
mod sources;
mod tasks;

pub use output::{AppliedEntry, ApplyOutput, RequestOutcome};
pub use sources::ChunkRead;

use crate::command::Found;
use crate::durable::MergeTarget;
use crate::group::read_gate::ReadGate;
use crate::group::{GroupState, Limits, StateMachine, TabletMap, highest_tablet, merged_replicas};
use crate::input::Input;
use crate::node::StateMachines;
use crate::planted::{Bug, OrBug};
use crate::ring::Key;
use crate::store::{Store, StoreError};
use crate::types::{GroupId, Incarnation, ReplicaName, Slot, TabletId};
use counts::Recounts;
use output::report;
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
    /// Groups that had a log but no state machine at startup, and still have none. A split's child that was not flushed
    /// before a crash is created again when its parent's log is replayed.
    awaiting_creation: BTreeSet<GroupId>,
    /// The groups whose local replica will import no more data from range transfers. Each waiver names the replica's
    /// incarnation, so that it does not apply to a later replica of the same group.
    imports_waived: BTreeMap<GroupId, Incarnation>,
    queues: BTreeMap<GroupId, Queue>,
    /// True if any state machine was stalled after the last apply.
    any_stalled: bool,
    /// The output produced before a store error, kept for the retry.
    unfinished: ApplyOutput,
    /// The group whose task has been executed, but whose follow-up work is still pending after a store error.
    pending_follow_up: Option<GroupId>,
    removals: Removals,
    /// The replicas that had been merged away at startup.
    merged: Vec<(ReplicaName, MergeTarget)>,
    sources: Sources<S::View>,
    sinks: Sinks<S>,
    counts: Recounts<S::View>,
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
        let mut machines = BTreeMap::new();
        for name in StateMachine::<S>::list(&store)? {
            if let Some(machine) = StateMachine::open(store.clone(), name.group)? {
                machines.insert(name.group, machine.with_limits(limits.clone()));
            }
        }
        let next_tablet = highest_tablet(&store)?.next();
        let merged = merged_replicas(&store)?;
        // A group that was merged away is never created again. It must not count as awaiting creation, or other groups
        // would retain data for it.
        let is_merged = |group: &GroupId| {
            merged.iter().any(|(name, _)| name.group == *group).or_bug(Bug::MergedAwaitsCreation, || false)
        };
        let awaits_creation = |group: &GroupId| !machines.contains_key(group) && !is_merged(group);
        let awaiting_creation = replicas.iter().copied().filter(awaits_creation).collect();
        let mut applier = Self {
            awaiting_creation,
            imports_waived: BTreeMap::new(),
            merged,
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
            next_tablet,
        };
        applier.mark_durable();
        // A replica may have been removed before its partial snapshot was deleted.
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

    /// Registers a replica's read gate, which the applier then keeps up to date.
    pub fn attach(&mut self, group: GroupId, gate: Arc<ReadGate>) {
        if let Some(machine) = self.machines.get(&group) {
            gate.set_applied(machine.state().applied);
        }
        let former = self.read_gates.insert(group, Arc::clone(&gate)).filter(|former| !Arc::ptr_eq(former, &gate));
        if let Some(former) = former {
            // Close the old gate, because no other code does. It belongs to an earlier incarnation of the replica,
            // whose data will be deleted.
            former.begin_move();
        }
    }

    /// Returns the applied state of a group.
    #[must_use]
    pub fn state(&self, group: GroupId) -> Option<&GroupState> {
        self.machines.get(&group).map(StateMachine::state)
    }

    /// Returns the tablets that hold a group's data.
    #[must_use]
    pub fn tablets(&self, group: GroupId) -> Option<&TabletMap> {
        self.machines.get(&group).map(StateMachine::tablets)
    }

    /// Returns the part of a group's tablet map that may be read, which excludes any sealed range.
    #[must_use]
    pub fn readable_tablets(&self, group: GroupId) -> Option<TabletMap> {
        self.machines.get(&group).map(StateMachine::readable_tablets)
    }

    /// Returns a group's state machine.
    #[must_use]
    pub fn machine(&self, group: GroupId) -> Option<&StateMachine<S>> {
        self.machines.get(&group)
    }

    /// Returns the applied slot of each state machine. A flush that starts after this call makes these slots durable.
    #[must_use]
    pub fn applied_slots(&self) -> Vec<(GroupId, Slot)> {
        self.machines.iter().map(|(group, machine)| (*group, machine.state().applied)).collect()
    }

    /// Reopens the read gate of a group in [`ApplyOutput::moved`], after the I/O layer has published its new tablet
    /// map.
    pub fn on_tablets_published(&self, group: GroupId) {
        if let Some(gate) = self.read_gates.get(&group) {
            if let Some(machine) = self.machines.get(&group) {
                gate.set_applied(machine.state().applied);
            }
            gate.end_move();
        }
    }

    /// Reads a key from the applied state.
    pub fn read(&self, group: GroupId, key: &Key) -> Result<Option<Found>, StoreError> {
        match self.machines.get(&group) {
            Some(machine) => crate::group::read(&self.store, machine.tablets(), key),
            None => Ok(None),
        }
    }

    /// Returns the output on success. After an error, keeps the output for the retry.
    fn finish_output(
        &mut self,
        output: ApplyOutput,
        result: Result<(), StoreError>,
    ) -> Result<ApplyOutput, StoreError> {
        match result {
            Ok(()) => Ok(output),
            Err(error) => {
                self.unfinished = output.or_bug(Bug::ResultsLostOnError, ApplyOutput::default);
                Err(error)
            }
        }
    }

    /// Closes a group's read gate until its new tablet map is published.
    fn begin_move(&self, group: GroupId) {
        if let Some(gate) = self.read_gates.get(&group) {
            gate.begin_move();
        }
    }
}

/// Returns the source replica and the merge target of an `Input::Merged`.
fn merger_of(input: &Input) -> Option<(ReplicaName, MergeTarget)> {
    match input {
        Input::Merged { source, into, at } => Some((*source, MergeTarget { into: *into, at: *at })),
        _ => None,
    }
}
