//! The invariants that the simulator checks during a run. `docs/internals/invariants.md` describes each one under the
//! same number, such as I9.

mod far_links;
mod host;
mod readiness;
pub mod replay;
pub mod snapshot_queue;

use crate::disk::Log;
use crate::history::Time;
use crate::plan::SECOND;
use scatter_core::codec::{Decode, Encode};
use scatter_core::command::{Command, Outcome};
use scatter_core::durable::{Binding, Write};
use scatter_core::entry::{Entry, EntryKind};
use scatter_core::group::{Configuration, GroupState, Role};
use scatter_core::message::{Envelope, Message};
use scatter_core::ops::{Obligation, OperationId, Pending};
use scatter_core::ring::{KeyRange, Position};
use scatter_core::time::LogTime;
use scatter_core::types::{Ballot, ClientId, ClusterId, GroupId, NodeId, ReplicaName, Slot, Version};
use std::collections::{BTreeMap, BTreeSet};
use xxhash_rust::xxh3::xxh3_64;

/// A violated invariant.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("invariant I{number}: {text}")]
pub struct InvariantViolation {
    /// The invariant's number in `docs/internals/invariants.md`.
    pub number: u32,
    /// A description of the violation.
    pub text: String,
}

/// The result of an invariant check.
pub type CheckResult = Result<(), InvariantViolation>;

/// Asserts invariant `number`.
///
/// # Errors
/// Returns a violation described by `text` if `holds` is false.
pub fn require(number: u32, holds: bool, text: impl FnOnce() -> String) -> CheckResult {
    if holds { Ok(()) } else { Err(InvariantViolation { number, text: text() }) }
}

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
    /// The ballots in which a leader has sent an Accept.
    led: BTreeSet<Ballot>,
    /// The state at the highest slot that any replica has applied.
    state: Option<GroupState>,
    /// The history of the key range, as (start time, range, sealed part).
    range_history: Vec<(Time, KeyRange, Option<KeyRange>)>,
    /// True if the group was merged into another group.
    ended: bool,
    /// The surviving voters, if the group has permanently lost its majority.
    survivors: Vec<NodeId>,
    /// The highest slot that each node has applied.
    applied_by: BTreeMap<NodeId, Slot>,
    /// The decided membership changes that await the I45 check. Each has its slot and the applied slots of its voters
    /// at the time of the decision.
    unchecked_changes: Vec<(Slot, Vec<Slot>)>,
    /// The group operations that were pending in this group and have ended.
    finished_operations: BTreeSet<OperationId>,
    /// True if the survivor of a disaster has missed decided entries.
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
    /// The recorded outcome of each (client, lane, sequence), across all groups.
    lanes: BTreeMap<(ClientId, u32, u64), Outcome>,
    /// The nodes whose disk was wiped, rolled back or cloned. Durability checks do not hold the lost data against the
    /// protocol.
    lost_disks: BTreeSet<NodeId>,
    /// The ID of the bootstrapped cluster.
    cluster: Option<ClusterId>,
    /// The bootstrap binding of each initial member.
    bindings: BTreeMap<NodeId, Binding>,
    /// True if a group's range or pending operation has changed since the last ring check.
    reshaped: bool,
    /// The node on each host.
    nodes: BTreeMap<usize, NodeId>,
}

fn digest(entry: &Entry) -> u64 {
    xxh3_64(&entry.to_bytes()) | 1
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

    /// Records the bootstrap bindings in writes that became durable.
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

    /// Checks a state machine after it was created, restored or advanced.
    ///
    /// # Errors
    /// I7: its fingerprint differs from another replica's at the same slot.
    pub fn check_machine(&mut self, host: usize, state: &GroupState, fingerprint: u64, now: Time) -> CheckResult {
        let group = state.group;
        if self.is_outdated(group) {
            return Ok(());
        }
        let record = self.group(group);
        if record.configurations.is_empty() {
            record.configurations.push((state.applied, state.configuration.clone()));
            record.checked = state.applied;
            record.stamp = state.stamp;
        }
        if let Some(node) = self.nodes.get(&host).copied() {
            let applied_by = self.group(group).applied_by.entry(node).or_default();
            *applied_by = state.applied.max(*applied_by);
        }
        self.check_fingerprint(host, group, state.applied, fingerprint)?;
        self.check_state(state, now)
    }

    /// Records a replica's fingerprint at `slot`.
    ///
    /// # Errors
    /// I7: another replica had a different fingerprint at that slot.
    pub fn check_fingerprint(&mut self, host: usize, group: GroupId, slot: Slot, fingerprint: u64) -> CheckResult {
        let known = &mut self.group(group).slot(slot).fingerprint;
        if *known == 0 {
            *known = fingerprint;
        }
        require(7, *known == fingerprint, || {
            format!("host {host} diverges from other replicas at slot {slot} of group {group}")
        })
    }

    /// Checks a group state, both alone and against the previous state (I15, I38, I39, I45, I46, I54).
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn check_state(&mut self, state: &GroupState, now: Time) -> CheckResult {
        self.check_members_frozen(state)?;
        self.check_versions(state)?;
        self.check_imported(state)?;
        self.check_pending_once(state)?;
        Self::check_evicted_transfers(state)?;
        self.keep(state, now);
        let record = self.group(state.group);
        let (since, shown) = *record.clock.get_or_insert((now, state.log_time));
        let elapsed_micros = (now - since) / 1_000;
        let most = shown.0 + elapsed_micros * 3 / 2 + 2 * (SECOND / 1_000);
        require(15, state.log_time.0 <= most, || {
            format!(
                "log time of group {} advanced {} us in {elapsed_micros} us",
                state.group,
                state.log_time.0 - shown.0
            )
        })
    }

    /// I38: the configuration does not change while a group operation is pending, except through unsafe recovery.
    fn check_members_frozen(&self, state: &GroupState) -> CheckResult {
        let Some(record) = self.groups.get(&state.group).filter(|record| record.survivors.is_empty()) else {
            return Ok(());
        };
        let Some(known) = &record.state else { return Ok(()) };
        let held = state.pending.as_ref().filter(|pending| known.pending.as_ref() == Some(pending));
        require(38, held.is_none() || known.configuration == state.configuration, || {
            let changed = (&known.configuration, &state.configuration);
            format!("the members of group {} changed during an operation: {changed:?}, {held:?}", state.group)
        })
    }

    /// I54: a group evicts the records of its own range transfers oldest first.
    fn check_evicted_transfers(state: &GroupState) -> CheckResult {
        let mut remembered = state.gained.iter().map(|gain| gain.operation);
        let wrong = remembered.find(|it| it.coordinator == state.group && it.slot <= state.forgotten_gains);
        require(54, wrong.is_none(), || {
            format!("group {} has evicted transfers through {} but keeps {wrong:?}", state.group, state.forgotten_gains)
        })
    }

    /// I39: a group's version counters never decrease.
    fn check_versions(&self, state: &GroupState) -> CheckResult {
        let Some(known) = self.newest(state.group).filter(|known| known.applied < state.applied) else { return Ok(()) };
        let numbers = |state: &GroupState| {
            (state.configuration.version, state.range_version, state.links.version, state.operations)
        };
        let (before, after) = (numbers(known), numbers(state));
        let risen = before.0 <= after.0 && before.1 <= after.1 && before.2 <= after.2 && before.3 <= after.3;
        require(39, risen, || format!("versions of group {} decreased from {before:?} to {after:?}", state.group))
    }

    /// I45: when a membership change is decided, a majority of the new voters has imported every range that the group
    /// gained.
    fn check_imported(&mut self, state: &GroupState) -> CheckResult {
        let record = self.group(state.group);
        let proven = record.unchecked_changes.extract_if(.., |(slot, _)| *slot <= state.applied);
        for (slot, mut applied_by) in proven.collect::<Vec<_>>() {
            applied_by.sort_unstable_by(|a, b| b.cmp(a));
            let majority = applied_by.get(applied_by.len() / 2).copied().unwrap_or_default();
            require(45, state.reshaped >= slot || majority >= state.reshaped, || {
                let (group, reshaped) = (state.group, state.reshaped);
                format!(
                    "group {group} changed members at {slot} with applied slots {applied_by:?}; its range changed at {reshaped}"
                )
            })?;
        }
        Ok(())
    }

    /// I46: a group operation that has ended in a group never becomes pending there again.
    fn check_pending_once(&mut self, state: &GroupState) -> CheckResult {
        let record = self.group(state.group);
        let Some(known) = record.state.as_ref().filter(|known| known.applied < state.applied) else { return Ok(()) };
        let now = state.pending.as_ref().map(Pending::operation);
        record
            .finished_operations
            .extend(known.pending.as_ref().map(Pending::operation).filter(|held| Some(*held) != now));
        require(46, now.is_none_or(|held| !record.finished_operations.contains(&held)), || {
            format!("finished operation {now:?} is pending in group {} again", state.group)
        })
    }

    /// Stores `state` if it is the newest state of its group.
    fn keep(&mut self, state: &GroupState, now: Time) {
        let record = self.groups.entry(state.group).or_default();
        let newer = record.state.as_ref().is_none_or(|known| known.applied < state.applied);
        if !newer {
            return;
        }
        let shape = |state: &GroupState| (state.range_version, state.pending.clone());
        if record.state.as_ref().map(shape) != Some(shape(state)) {
            self.reshaped = true;
            let sealed = state.pending.as_ref().and_then(Pending::sealed).cloned();
            record.range_history.push((now, state.range.clone(), sealed));
        }
        record.state = Some(state.clone());
        for obligation in &state.outbox {
            if let Obligation::Bury { loser, .. } = obligation {
                self.group(*loser).ended = true;
            }
        }
    }

    /// Records that a group's survivor has missed decided entries. From now on the observer keeps the group's earlier
    /// history and ignores its new decisions.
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

    /// Checks that the groups' ranges cover the ring.
    ///
    /// # Errors
    /// I16: a position has no owner, or an earlier owner still claims it without a seal.
    pub fn check_ring_coverage(&mut self) -> CheckResult {
        if !std::mem::take(&mut self.reshaped) {
            return Ok(());
        }
        let living = self.groups.values().filter(|record| !record.ended).filter_map(|record| record.state.as_ref());
        let living: Vec<&GroupState> = living.collect();
        for edge in living.iter().flat_map(|state| [&state.range.start, &state.range.end]) {
            let sealed = |state: &GroupState| {
                let sealed = state.pending.as_ref().and_then(Pending::sealed);
                sealed.is_some_and(|sealed| sealed.contains(edge))
            };
            let mut claims: Vec<&&GroupState> = living.iter().filter(|state| state.range.contains(edge)).collect();
            claims.sort_by_key(|state| std::cmp::Reverse(state.range_version));
            // A source group keeps its sealed claim until it learns of the commit. The target has a higher range
            // version.
            let latest = claims.len() < 2 || claims[0].range_version > claims[1].range_version;
            let whole = !claims.is_empty() && latest && claims.iter().skip(1).all(|state| sealed(state));
            require(16, whole, || {
                let names: Vec<String> = living.iter().map(|state| self.describe(state.group)).collect();
                format!("position {edge} is claimed by {} groups:\n{}", claims.len(), names.join("\n"))
            })?;
        }
        Ok(())
    }

    /// Checks a host that serves a request for `position`. The request arrived at time `since`.
    ///
    /// # Errors
    /// I32: the group had sealed or given away the position for the entire duration of the request.
    pub fn check_ownership(&self, host: usize, group: GroupId, position: &Position, since: Time) -> CheckResult {
        let Some(record) = self.groups.get(&group) else { return Ok(()) };
        // Consider the range in force when the request arrived, and all later ranges.
        let first = record.range_history.partition_point(|(from, ..)| *from < since).saturating_sub(1);
        let serves = |(_, range, sealed): &(Time, KeyRange, Option<KeyRange>)| {
            range.contains(position) && !sealed.as_ref().is_some_and(|sealed| sealed.contains(position))
        };
        let range_history = &record.range_history[first..];
        require(32, range_history.is_empty() || range_history.iter().any(serves), || {
            format!(
                "host {host} serves {position}, which group {group} has not served since {since} ns: {range_history:?}"
            )
        })
    }

    /// Records that `writes` have become durable in `log`.
    pub fn on_durable(&mut self, log: &Log, writes: &[Write]) {
        for write in writes {
            match write {
                Write::Accept { group, ballot, first, entries } => {
                    let Some(name) = log.replicas.get(group).map(|replica| replica.replica) else { continue };
                    let record = self.group(*group);
                    for (slot, entry) in (first.0..).zip(entries) {
                        let slot = record.slot(Slot(slot));
                        if slot.decided == 0 {
                            slot.accepted.push((name, *ballot, digest(entry)));
                        }
                    }
                }
                Write::Tombstone { replica, .. } => {
                    self.group(replica.group).tombstoned.insert(*replica);
                }
                Write::Node { .. }
                | Write::Peer { .. }
                | Write::Create { .. }
                | Write::Hard { .. }
                | Write::Truncate { .. } => {}
            }
        }
    }

    /// Records that a host treats `entry` as decided at `slot`.
    ///
    /// # Errors
    /// I1: a different entry was decided at that slot. I2: no majority has accepted the entry in one ballot. I11:
    /// configuration versions are not consecutive.
    pub fn on_decided(&mut self, host: usize, group: GroupId, slot: Slot, entry: &Entry) -> CheckResult {
        if self.is_outdated(group) {
            return Ok(());
        }
        let lost_disks = &self.lost_disks;
        let record = self.groups.entry(group).or_default();
        let found = digest(entry);
        let known = record.slot(slot).decided;
        if known != 0 {
            return require(1, known == found, || {
                format!("host {host} decided {entry:?} at slot {slot} of group {group}; another host disagrees")
            });
        }
        let accepted = std::mem::take(&mut record.slot(slot).accepted);
        record.slot(slot).decided = found;
        let next = if entry.kind == EntryKind::Configuration {
            Configuration::from_all(entry.body.clone()).ok()
        } else {
            None
        };
        let sets: Vec<&Configuration> = record.configuration_for(slot).into_iter().chain(&next).collect();
        let ballots: BTreeSet<Ballot> = accepted.iter().map(|(_, ballot, _)| *ballot).collect();
        let chosen = ballots.iter().any(|ballot| {
            sets.iter().all(|set| {
                let votes = set.voters().filter(|member| {
                    accepted.iter().any(|(name, in_ballot, what)| {
                        in_ballot == ballot
                            && *what == found
                            && name.node == member.node
                            && name.incarnation == member.incarnation
                    })
                });
                votes.count() >= set.majority()
            })
        });
        let survivors = &record.survivors;
        let left = !survivors.is_empty()
            && ballots.iter().any(|ballot| {
                survivors.iter().all(|node| {
                    let mut votes = accepted.iter();
                    votes.any(|(name, in_ballot, what)| in_ballot == ballot && *what == found && name.node == *node)
                })
            });
        require(2, chosen || left, || {
            format!("host {host} decided slot {slot} of group {group} without a quorum: {accepted:?} of {sets:?}")
        })?;
        if let Some(next) = next {
            if record.survivors.is_empty() {
                let applied_by = |node| {
                    if lost_disks.contains(&node) {
                        slot
                    } else {
                        record.applied_by.get(&node).copied().unwrap_or_default()
                    }
                };
                record.unchecked_changes.push((slot, next.voters().map(|member| applied_by(member.node)).collect()));
            }
            let last = record.configurations.last().map(|(_, last)| last.version).unwrap_or_default();
            require(11, next.version == last.next(), || format!("configuration {} follows {last}", next.version))?;
            record.configurations.push((slot, next));
        }
        Ok(())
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

    /// Records an Accept in `ballot`. For the ballot's first Accept, returns the configuration that must have elected
    /// the leader.
    pub fn on_accept_sent(&mut self, group: GroupId, ballot: Ballot, first: Slot) -> Option<Configuration> {
        let record = self.group(group);
        if !record.led.insert(ballot) || record.outdated {
            return None;
        }
        record.configuration_for(first).cloned()
    }

    /// Returns true if `node` has led `group` in ballot `since` or a later one.
    #[must_use]
    pub fn has_led(&self, group: GroupId, node: NodeId, since: Ballot) -> bool {
        let led = self.groups.get(&group).map(|record| &record.led);
        led.is_some_and(|led| led.range(since..).any(|ballot| ballot.node == node))
    }

    /// Records the entries that the leader of `ballot` proposes.
    ///
    /// # Errors
    /// I26: an entry follows an undecided configuration entry.
    pub fn on_proposal(
        &mut self,
        host: usize,
        group: GroupId,
        ballot: Ballot,
        first: Slot,
        entries: &[Entry],
    ) -> CheckResult {
        let record = self.group(group);
        for (slot, entry) in (first.0..).map(Slot).zip(entries) {
            if let Some(before) = record.proposed.get(&ballot).copied().filter(|before| *before < slot) {
                let decided = record.slot(before).decided != 0;
                require(26, decided, || {
                    format!("host {host} proposes slot {slot} of group {group} past the configuration at {before}")
                })?;
            }
            if entry.kind == EntryKind::Configuration {
                record.proposed.insert(ballot, slot);
            }
        }
        Ok(())
    }

    /// Checks a log entry that a host considers decided.
    ///
    /// # Errors
    /// I1: a different entry was decided at that slot.
    pub fn check_log_entry(&self, host: usize, group: GroupId, slot: Slot, entry: &Entry) -> CheckResult {
        let known = self.groups.get(&group).and_then(|record| record.slots.get(slot.0 as usize));
        let decided = known.map_or(0, |record| record.decided);
        require(1, decided == 0 || decided == digest(entry) || self.is_outdated(group), || {
            format!("host {host} has {entry:?} in its log, but slot {slot} of group {group} was decided differently")
        })
    }

    /// Checks the outcomes of an applied entry. Returns true the first time any host applies this entry's commands.
    ///
    /// # Errors
    /// I8: versions do not increase. I10: a request was applied twice.
    pub fn on_applied(
        &mut self,
        group: GroupId,
        slot: Slot,
        entry: &Entry,
        outcomes: &[Outcome],
    ) -> Result<bool, InvariantViolation> {
        let record = self.groups.entry(group).or_default();
        if slot <= record.checked || entry.kind != EntryKind::Commands || record.outdated {
            record.checked = record.checked.max(slot);
            return Ok(false);
        }
        record.checked = slot;
        let Ok(commands) = Vec::<bytes::Bytes>::from_all(entry.body.clone()) else { return Ok(false) };
        for (command, outcome) in commands.into_iter().zip(outcomes) {
            let Ok(command) = Command::from_all(command) else { continue };
            if let (Some(lane), true) = (&command.lane, is_recorded(outcome)) {
                let known =
                    self.lanes.entry((lane.session, lane.lane, lane.sequence)).or_insert_with(|| outcome.clone());
                require(10, known == outcome, || {
                    format!("slot {slot} of group {group}: {command:?} was {known:?} before, now {outcome:?}")
                })?;
            }
            for version in versions(outcome) {
                // A deduplicated retry returns the version of the original write.
                let repeat = version <= record.stamp && (command.lane.is_some() || command.idempotency.is_some());
                require(8, version > record.stamp || repeat, || {
                    format!("slot {slot} of group {group} assigned version {version} after {}", record.stamp)
                })?;
                record.stamp = record.stamp.max(version);
            }
        }
        Ok(true)
    }

    /// Records an acknowledged write. `held` reports whether a replica has a slot on disk.
    ///
    /// # Errors
    /// I9: the newest acknowledged slot is not durable on a majority of the current voters.
    pub fn on_acknowledged(
        &mut self,
        group: GroupId,
        slot: Slot,
        now: Time,
        held: &dyn Fn(ReplicaName, Slot) -> bool,
    ) -> CheckResult {
        let record = self.groups.entry(group).or_default();
        if slot > record.acknowledged {
            record.acknowledged = slot;
            record.acknowledgements.push((now, slot));
        }
        if record.ended || record.outdated {
            // Another group owns the range now. The final linearizability check covers these writes.
            return Ok(());
        }
        let slot = record.acknowledged;
        let Some((_, configuration)) = record.configurations.last() else { return Ok(()) };
        let holders = configuration
            .voters()
            .filter(|member| {
                let name = ReplicaName { group, node: member.node, incarnation: member.incarnation };
                self.lost_disks.contains(&member.node) || held(name, slot)
            })
            .count();
        require(9, holders >= configuration.majority(), || {
            format!("acknowledged slot {slot} of group {group} is durable on only {holders} of {configuration:?}")
        })
    }

    /// Returns the newest slot of a group that was acknowledged before `since`.
    #[must_use]
    pub fn acknowledged_before(&self, group: GroupId, since: Time) -> Slot {
        let Some(record) = self.groups.get(&group) else { return Slot(0) };
        let before = record.acknowledgements.partition_point(|(at, _)| *at < since);
        before.checked_sub(1).map_or(Slot(0), |index| record.acknowledgements[index].1)
    }

    /// Checks the claim that a replica at slot `applied` has every write acknowledged before `since`.
    ///
    /// # Errors
    /// I23: the replica lacks such a write.
    pub fn check_freshness(&self, group: GroupId, applied: Slot, since: Time) -> CheckResult {
        let newest = self.acknowledged_before(group, since);
        require(23, applied >= newest, || {
            format!("a replica of group {group} at slot {applied} claims to be fresh but lacks slot {newest}")
        })
    }

    /// Checks a replica's outgoing message against its disk. `flushed` is the last durable slot in its data store.
    ///
    /// # Errors
    /// I4: the message depends on state that is not yet durable. I13: the sender is tombstoned.
    pub fn check_message(&self, log: &Log, flushed: Slot, envelope: &Envelope) -> CheckResult {
        let name = envelope.from;
        let dead = log
            .tombstones
            .iter()
            .map(|tombstone| tombstone.replica)
            .any(|dead| dead.group == name.group && dead.node == name.node && dead.incarnation >= name.incarnation);
        let replica = log.replicas.get(&name.group).filter(|replica| replica.replica == name);
        let promised = replica.map(|replica| replica.hard.promised).unwrap_or_default();
        let needs = match &envelope.message {
            Message::Promise { ballot, .. } | Message::Accepted { ballot, .. } => Some(*ballot),
            Message::Prepare { ballot, .. } | Message::Accept { ballot, .. } => Some(*ballot),
            Message::PreVote { .. }
            | Message::PreVoted { .. }
            | Message::Refuse { .. }
            | Message::CatchUp { .. }
            | Message::Decided { .. }
            | Message::Truncated { .. }
            | Message::SnapshotPull { .. }
            | Message::SnapshotChunk { .. }
            | Message::HandOver { .. }
            | Message::AskMembership { .. }
            | Message::Membership { .. }
            | Message::ReadAsk { .. }
            | Message::ReadVouch { .. }
            | Message::Merged { .. } => None,
        };
        let Some(ballot) = needs else { return Ok(()) };
        require(13, !dead, || format!("{name} votes after its tombstone: {:?}", envelope.message))?;
        require(4, promised >= ballot, || {
            format!("{name} sends in ballot {ballot}, but its durable promise is {promised}: {:?}", envelope.message)
        })?;
        if let Message::Accepted { lease_nanos, .. } = &envelope.message {
            Self::check_lease_grant(log, *lease_nanos)?;
        }
        if let (Message::Accepted { through, .. }, Some(replica)) = (&envelope.message, replica) {
            // The data store covers all slots up to `floor`, so the log may have gaps there.
            let floor = replica.truncated.max(flushed);
            let count = replica.entries.range(floor.next()..).take_while(|(slot, _)| *slot <= through).count();
            let held = floor.0 + count as u64 >= through.0;
            require(4, held, || format!("{name} acknowledges slot {through}, which its disk does not hold"))?;
        }
        Ok(())
    }

    /// I4: a node grants a lease only after persisting its duration, so that a restart waits long enough.
    pub fn check_lease_grant(log: &Log, lease_nanos: u64) -> CheckResult {
        let known = log.node.as_ref().map_or(0, |record| record.longest_lease_nanos);
        require(4, lease_nanos <= known, || {
            format!("a lease of {lease_nanos} ns is granted, but the longest persisted lease is {known} ns")
        })
    }
}

/// Returns true if the group records this outcome in the client's lane, for deduplication.
#[must_use]
pub fn is_recorded(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Written { .. }
        | Outcome::Deleted { .. }
        | Outcome::NotFound
        | Outcome::BatchWritten { .. }
        | Outcome::ConditionFailed { .. }
        | Outcome::IdempotencyMismatch => true,
        Outcome::Unknown
        | Outcome::Forgotten { .. }
        | Outcome::StampAhead { .. }
        | Outcome::NotOwner
        | Outcome::Malformed => false,
    }
}

fn versions(outcome: &Outcome) -> Vec<Version> {
    match outcome {
        Outcome::Written { version, .. } | Outcome::Deleted { version } => vec![*version],
        Outcome::BatchWritten { versions } => versions.clone(),
        Outcome::NotFound
        | Outcome::ConditionFailed { .. }
        | Outcome::IdempotencyMismatch
        | Outcome::Unknown
        | Outcome::Forgotten { .. }
        | Outcome::StampAhead { .. }
        | Outcome::NotOwner
        | Outcome::Malformed => Vec::new(),
    }
}

/// Returns true if a live replica has `slot` on disk, either in its log or in the flushed part of its data store.
#[must_use]
pub fn holds(log: &Log, flushed: Slot, name: ReplicaName, slot: Slot) -> bool {
    log.replicas
        .get(&name.group)
        .filter(|replica| replica.replica == name)
        .is_some_and(|replica| slot <= replica.truncated.max(flushed) || replica.entries.contains_key(&slot))
}

/// Returns the node IDs of the voters in `configuration`.
#[must_use]
pub fn voters(configuration: &Configuration) -> Vec<NodeId> {
    configuration.members.iter().filter(|member| member.role == Role::Voter).map(|member| member.node).collect()
}
