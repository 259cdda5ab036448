//! The observer's record of every group. Its submodules check global invariants against that record.

mod consensus;
mod rollback;
mod state;

use super::{CheckResult, require};
use crate::history::Time;
use scatter_core::command::Outcome;
use scatter_core::durable::{Binding, Write};
use scatter_core::group::{Configuration, GroupState};
use scatter_core::ops::OperationId;
use scatter_core::ring::KeyRange;
use scatter_core::time::LogTime;
use scatter_core::types::{Ballot, ClientId, ClusterId, GroupId, NodeId, ReplicaName, Slot, Version};
use std::collections::{BTreeMap, BTreeSet};

/// The observer's record of one slot of one group.
#[derive(Clone, Debug, Default)]
struct SlotRecord {
    /// The digest of the decided entry, or 0 until a host treats the slot as decided.
    decided: u64,
    /// The state machine's fingerprint at this slot, or 0 until a host reports it.
    fingerprint: u64,
    /// The durable accepts, as (replica, ballot, entry digest). Cleared once the slot is decided.
    accepted: Vec<(ReplicaName, Ballot, u64)>,
}

/// The observer's record of one group.
#[derive(Debug, Default)]
struct GroupRecord {
    slots: Vec<SlotRecord>,
    /// Each configuration with the slot that decided it, oldest first.
    configurations: Vec<(Slot, Configuration)>,
    /// The last slot whose outcomes were checked.
    checked: Slot,
    /// The highest version assigned so far.
    stamp: Version,
    /// The true time and the log time at which the group was first observed.
    clock: Option<(Time, LogTime)>,
    /// The highest slot acknowledged to a client. `acknowledgements` records the time of each increase.
    acknowledged: Slot,
    acknowledgements: Vec<(Time, Slot)>,
    /// The replicas that have a durable tombstone.
    tombstoned: BTreeSet<ReplicaName>,
    /// The slot of the last configuration proposed in each ballot.
    proposed: BTreeMap<Ballot, Slot>,
    /// The rounds of all durable promises.
    rounds: BTreeSet<u64>,
    /// The ballots in which a leader has sent an Accept.
    led: BTreeSet<Ballot>,
    /// The state at the highest slot that any replica has applied.
    state: Option<GroupState>,
    /// The history of the group's key range, as (start time, range, sealed part). The sealed part is the subrange that
    /// the group has stopped serving in order to transfer it to another group.
    range_history: Vec<(Time, KeyRange, Option<KeyRange>)>,
    /// True if the group was merged into another group.
    ended: bool,
    /// The surviving voters, if the group has permanently lost its majority.
    survivors: Vec<NodeId>,
    /// The highest slot that each node has applied.
    applied_by: BTreeMap<NodeId, Slot>,
    /// The decided membership changes that `check_imported` (I45) has not checked yet. Each item holds the change's
    /// slot, and the slot that each voter of the new configuration had applied when the change was decided.
    unchecked_changes: Vec<(Slot, Vec<Slot>)>,
    /// The group operations that were pending in this group and have ended.
    finished_operations: BTreeSet<OperationId>,
    /// True if the group has permanently lost its majority and its surviving replica lacks some decided entries.
    outdated: bool,
}

impl GroupRecord {
    fn slot(&mut self, slot: Slot) -> &mut SlotRecord {
        let index = slot.0 as usize;
        if self.slots.len() <= index {
            self.slots.resize(index + 1, SlotRecord::default());
        }
        &mut self.slots[index]
    }

    /// Returns the configuration whose majority decides `slot`.
    fn configuration_for(&self, slot: Slot) -> Option<&Configuration> {
        self.configurations.iter().rev().find(|(at, _)| *at < slot).map(|(_, configuration)| configuration)
    }
}

/// A global view of all hosts, used to check invariants that no single node can see.
#[derive(Debug, Default)]
pub struct Observer {
    groups: BTreeMap<GroupId, GroupRecord>,
    /// The outcome of each write, across all groups, by (client, lane, sequence number). A lane is one of a client's
    /// sequences of numbered writes, used to deduplicate retries.
    lanes: BTreeMap<(ClientId, u32, u64), Outcome>,
    /// The nodes whose disk was wiped, rolled back or cloned. Durability checks treat these nodes as if they still had
    /// their data, because the protocol did not cause the loss.
    lost_disks: BTreeSet<NodeId>,
    /// The ID of the bootstrapped cluster.
    cluster: Option<ClusterId>,
    /// The bootstrap binding of each initial member.
    bindings: BTreeMap<NodeId, Binding>,
    /// True if a group's range or pending operation has changed since the last ring check.
    reshaped: bool,
    /// The groups whose creating split has been applied by a node that is not among their members.
    split_by_non_member: BTreeSet<GroupId>,
    /// The node on each host.
    nodes: BTreeMap<usize, NodeId>,
    /// The number of decided configurations that demote voters.
    pub(crate) demotions: usize,
    /// The record of a rollback that may lose decided entries, if the run has one.
    rollback: Option<rollback::Rollback>,
}

impl Observer {
    fn group(&mut self, group: GroupId) -> &mut GroupRecord {
        self.groups.entry(group).or_default()
    }

    /// Records that a host has joined `cluster`.
    ///
    /// # Errors
    /// I18: another host belongs to a different cluster.
    pub fn check_cluster(&mut self, host: usize, cluster: ClusterId) -> CheckResult {
        let first = *self.cluster.get_or_insert(cluster);
        require(18, first == cluster, || format!("host {host} belongs to cluster {cluster}, others to {first}"))
    }

    /// Records each `Binding` in writes that became durable. A binding is the initial members' agreement on the new
    /// cluster.
    ///
    /// # Errors
    /// I18: an initial member has changed its binding.
    pub fn on_bindings(&mut self, writes: &[Write]) -> CheckResult {
        for write in writes {
            if let Write::Node { record } = write
                && let Some(binding) = record.binding.as_ref().filter(|_| !self.lost_disks.contains(&record.node))
            {
                let first = self.bindings.entry(record.node).or_insert_with(|| binding.clone());
                require(18, first == binding, || {
                    format!("initial member {} changed its binding from {first:?} to {binding:?}", record.node)
                })?;
            }
        }
        Ok(())
    }

    /// Records that `node` runs on `host`.
    pub fn on_start(&mut self, host: usize, node: NodeId) {
        self.nodes.insert(host, node);
    }

    /// Records that a node's disk was lost or rolled back.
    pub fn mark_disk_lost(&mut self, node: NodeId) {
        self.lost_disks.insert(node);
    }

    /// Returns all configurations of a group with their slots, oldest first.
    #[must_use]
    pub fn configurations(&self, group: GroupId) -> &[(Slot, Configuration)] {
        self.groups.get(&group).map_or(&[], |record| &record.configurations)
    }

    /// Returns the time at which a group was first observed.
    #[must_use]
    pub fn first_seen(&self, group: GroupId) -> Option<Time> {
        Some(self.groups.get(&group)?.clock?.0)
    }

    /// Returns the newest decided configuration of a group.
    #[must_use]
    pub fn configuration(&self, group: GroupId) -> Option<&Configuration> {
        self.configurations(group).last().map(|(_, configuration)| configuration)
    }

    /// Records that a group has lost its majority and that its surviving replica lacks some decided entries. From now
    /// on the observer keeps the group's earlier history and ignores its new decisions.
    pub fn mark_outdated(&mut self, group: GroupId) {
        self.group(group).outdated = true;
    }

    fn is_outdated(&self, group: GroupId) -> bool {
        self.groups.get(&group).is_some_and(|record| record.outdated)
    }

    /// Records that a group has permanently lost its majority, and which voters survive.
    pub fn on_majority_lost(&mut self, group: GroupId, survivors: &[NodeId]) {
        self.group(group).survivors = survivors.to_vec();
    }

    /// Returns the highest slot that any host has treated as decided.
    #[must_use]
    pub fn last_decided(&self, group: GroupId) -> Slot {
        let slots = self.groups.get(&group).map(|record| &record.slots);
        let last = slots.and_then(|slots| slots.iter().rposition(|slot| slot.decided != 0));
        Slot(last.map_or(0, |last| last as u64))
    }

    /// Returns true if the group has lost its majority and every survivor satisfies `counted`.
    #[must_use]
    pub fn all_survivors(&self, group: GroupId, counted: impl Fn(NodeId) -> bool) -> bool {
        let survivors = self.groups.get(&group).map(|record| &record.survivors);
        survivors.is_some_and(|survivors| !survivors.is_empty() && survivors.iter().all(|node| counted(*node)))
    }

    /// Returns the groups that currently exist.
    #[must_use]
    pub fn live_groups(&self) -> Vec<GroupId> {
        let living = self.groups.iter().filter(|(_, record)| record.state.is_some() && !record.ended);
        living.map(|(group, _)| *group).collect()
    }

    /// Returns the newest state of a group that any replica has applied.
    #[must_use]
    pub fn newest(&self, group: GroupId) -> Option<&GroupState> {
        self.groups.get(&group)?.state.as_ref()
    }

    /// Describes a group's range, links and pending operation, for failure reports.
    #[must_use]
    pub fn describe(&self, group: GroupId) -> String {
        let Some(state) = self.newest(group) else { return String::new() };
        let (before, after) = (&state.links.predecessor, &state.links.successor);
        format!(
            "    {group}: range {:?} version {} applied {} links {} v{} {:?}, {} v{} {:?} pending {:?} outbox {:?}",
            state.range,
            state.range_version,
            state.applied,
            before.group,
            before.range_version,
            before.range,
            after.group,
            after.range_version,
            after.range,
            state.pending,
            state.outbox,
        )
    }

    /// Returns true if `node` has tombstoned a replica of `group`.
    #[must_use]
    pub fn has_tombstoned(&self, group: GroupId, node: NodeId) -> bool {
        self.groups.get(&group).is_some_and(|record| record.tombstoned.iter().any(|gone| gone.node == node))
    }

    /// Returns true if the node's disk was lost or rolled back.
    #[must_use]
    pub fn has_lost_disk(&self, node: NodeId) -> bool {
        self.lost_disks.contains(&node)
    }
}
