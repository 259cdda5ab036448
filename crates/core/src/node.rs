//! One node: its replicas, its durable record, and the entry point for all inputs.
//!
//! The I/O layer calls [`Node::step`] for each waiting input, then [`Node::flush`] once, and then carries out the
//! effects. The inputs of one batch share entries, messages and one fsync.

mod delivery;
mod index;
mod lifecycle;
mod log_writes;
mod peers;
mod standing;
mod start;
mod status;
mod votes;

pub use crate::paxos::catch_up::Shortage;
pub use crate::paxos::rebuild::RebuildStatus;
pub use standing::Conflict;
pub use status::ReplicaStatus;
pub(crate) use votes::Deed;

use crate::bootstrap::{Bootstrap, BootstrapConfig};
use crate::config::Config;
use crate::durable::{MergeTarget, NodeRecord, PeerRecord, Tombstones, Write};
use crate::effects::{Effects, Refused, Reply};
use crate::entry::DiskSpace;
use crate::heartbeats::Heartbeats;
use crate::input::{ApplyReport, Input};
use crate::lineage::Hold;
use crate::network::{Network, RoundTrips, Traffic};
use crate::ops::Pending;
use crate::ops::neighbour_probes::Probing;
use crate::paxos::catch_up::CopySpace;
use crate::paxos::leader::Leading;
use crate::planted::{Bug, OrBug};
use crate::policy::GroupLoad;
use crate::replica::{Context, Replica, Role};
use crate::rng::Rng;
use crate::time::{Instant, Now};
use crate::types::{ClusterId, FeatureLevel, GroupId, NodeId, ReplicaName, RequestId, Slot, WriteId};
use index::{Groups, Index, groups_up_to};
use standing::Witness;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use votes::Votes;

/// The reason why a node cannot start from its data directory.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecoverError {
    /// The node has abandoned its id, because peers rejected it as rolled back, cloned or fenced.
    #[error(
        "this node gave up its id {0}: its disk was rolled back or cloned, or a group was recovered without it; \
         start it on an empty directory"
    )]
    GivenUp(NodeId),
    /// A newer release has raised a group's feature level above the highest level that this release supports.
    #[error("group {group} is at feature level {level} and this program knows {known}: run the newer version")]
    TooNew {
        /// The affected group.
        group: GroupId,
        /// The group's feature level.
        level: FeatureLevel,
        /// The highest feature level that this release supports.
        known: FeatureLevel,
    },
    /// The data store has lost entries that the log has already truncated.
    #[error("the data of group {group} is older than its log: applied {applied}, log begins after {truncated}")]
    Corrupt {
        /// The affected group.
        group: GroupId,
        /// The last slot that the store has applied.
        applied: Slot,
        /// The last slot that the log has truncated.
        truncated: Slot,
    },
}

/// The values that the I/O layer supplies at every start.
#[derive(Clone, Debug)]
pub struct Boot {
    /// The node id to use if the data directory is empty.
    pub fresh_id: NodeId,
    /// A random number that identifies this start.
    pub nonce: u64,
    /// The seed of the core's random number generator.
    pub seed: u64,
    /// The settings for bootstrapping or joining a cluster.
    pub origin: BootstrapConfig,
}

/// A node-level action that waits for an fsync.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AfterSync {
    /// Start communicating: the new boot counter is durable.
    Boot,
    /// Allow lease grants up to this length, in nanoseconds.
    Lease(u64),
    /// Send this node's bootstrap binding (the cluster id and the founders' node ids) to the other initial members.
    Bind,
    /// Acknowledge another node's bootstrap binding.
    Bound(NodeId),
    /// Reply to an operator's request to fence nodes.
    Fenced(RequestId),
    /// Delete a replica's data, now that its tombstone is durable. If the data were deleted first, a crash could bring
    /// the replica back without its data.
    Destroy(ReplicaName),
}

/// The contents of the data store when a node starts.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct StateMachines {
    /// The state machines, sorted by group.
    pub live: Vec<(ReplicaName, ApplyReport)>,
    /// The replicas whose state machine was merged into another group's.
    pub merged: Vec<(ReplicaName, MergeTarget)>,
}

/// The longest chain of merges that is followed to find the current owner of a group's range.
const MAX_MERGERS: usize = 64;

/// The maximum number of rounds in which one `flush` delivers messages between group leaders on this node. The limit is
/// high enough for any exchange of messages that does not have to wait for a log entry.
const MAX_LOOPS: usize = 8;

/// A write batch that waits for its fsync.
#[derive(Clone, Copy, Debug)]
struct Outstanding {
    write: WriteId,
    since: Instant,
    bytes: usize,
}

/// The protocol state of one node.
#[derive(Debug)]
pub struct Node {
    pub(crate) config: Config,
    pub(crate) record: NodeRecord,
    pub(crate) nonce: u64,
    peers: BTreeMap<NodeId, PeerRecord>,
    witness: Witness,
    votes: Votes,
    /// Replicas are boxed, because each is moved out of the map while it handles an input.
    pub(crate) replicas: BTreeMap<GroupId, Box<Replica>>,
    tombstones: Tombstones,
    pub(crate) rng: Rng,
    pub(crate) bootstrap: Bootstrap,
    pub(crate) after_sync: VecDeque<(WriteId, AfterSync)>,
    pub(crate) next_write: WriteId,
    /// The write batches that wait for their fsync, oldest first.
    outstanding: VecDeque<Outstanding>,
    disk_space: DiskSpace,
    /// True if disk space is low, so that logs retain few entries for lagging members.
    low_disk_space: bool,
    /// See [`Input::Congested`].
    congested: bool,
    copy_space: CopySpace,
    /// Bytes that replicas have written into the log's disk reserve.
    reserve_used: usize,
    /// True once the boot counter of the current boot is fsynced. The node sends nothing before that.
    booted: bool,
    /// The duration of the longest lease that this node has granted, in nanoseconds, as recorded on disk.
    pub(crate) lease_on_disk: u64,
    /// The highest feature level that all known nodes support.
    pub(crate) cluster_level: FeatureLevel,
    /// The nodes that gossip reports as degraded. The size of its node table bounds this set.
    degraded: BTreeSet<NodeId>,
    pub(crate) network: Network,
    pub(crate) touched: BTreeSet<GroupId>,
    /// The replicas to create once the current replica has finished handling its input. Each is paired with a peer that
    /// can supply the new replica's state.
    invitations: Vec<(ReplicaName, ReplicaName)>,
    probing: Probing,
    pub(crate) index: Index,
    pub(crate) heartbeats: Heartbeats,
    /// The groups that are waiting for entries to be applied, so their next `Input::Applied` must not be delayed.
    awaiting_apply: BTreeSet<GroupId>,
    /// The merged groups whose logs this node still keeps for lagging members.
    merged: BTreeSet<GroupId>,
    /// True once this process has received an [`Input::Recover`].
    was_asked_to_recover: bool,
    /// The clock readings of the current step.
    pub(crate) now: Now,
}

impl Node {
    /// Returns the node's id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.record.node
    }

    /// Returns the node's durable record.
    #[must_use]
    pub fn record(&self) -> &NodeRecord {
        &self.record
    }

    /// Returns the cluster id, once the node has bootstrapped or joined a cluster.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.record.cluster
    }

    /// Returns a message that explains why bootstrap cannot proceed, if it cannot.
    #[must_use]
    pub fn bootstrap_problem(&self) -> Option<&str> {
        self.bootstrap.problem()
    }

    /// Returns the protocol settings.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Records the load of a group that this node leads. The leader reports this load to the group's ring neighbours.
    pub fn note_load(&mut self, group: GroupId, load: GroupLoad) {
        if let Some(leading) = self.replicas.get_mut(&group).and_then(|replica| replica.leading()) {
            leading.leader.operations.probes.note_load(load);
        }
    }

    /// Enables or disables far links, which are routing shortcuts to distant groups on the ring. They are needed only
    /// if the ring is too large for gossip.
    pub fn seek_far_links(&mut self, on: bool) {
        self.probing.far = on;
    }

    /// Sets the highest feature level that all nodes support. No group raises its level beyond this one, because any
    /// node could later become a member of the group.
    pub fn note_cluster_level(&mut self, level: FeatureLevel) {
        self.cluster_level = level;
    }

    /// Sets the bound on clock drift for future leases. It must be at least the configured bound.
    pub fn note_clock_drift(&mut self, drift_ppm: u64) {
        self.config.drift_ppm = drift_ppm;
    }

    /// Sets the [degraded](crate::degradation) nodes, which may include this node. Reads avoid them.
    pub fn note_degraded(&mut self, nodes: BTreeSet<NodeId>) {
        self.degraded = nodes;
    }

    /// Sets the round trips that the timeouts follow.
    pub fn note_round_trips(&mut self, round_trips: RoundTrips) {
        self.network.round_trips = round_trips;
    }

    /// Reports the traffic with all connected peers. Call this shortly before each [`Input::Tick`], and while entries
    /// are being sent.
    pub fn note_traffic(&mut self, now: Instant, peers: BTreeMap<NodeId, Traffic>) {
        self.network.note_traffic(now, peers, &self.config);
    }

    /// Sets the disk space that incoming snapshots may use. Call this periodically, and before each
    /// [`Input::SnapshotStored`] and [`Input::Installed`]. If the space is unknown, every snapshot is fetched.
    pub fn note_spare_bytes(&mut self, bytes: Option<u64>) {
        self.copy_space.spare = bytes;
    }

    /// Returns true once the boot counter is fsynced. The node must not reveal the counter before that.
    #[must_use]
    pub fn is_recorded(&self) -> bool {
        self.booted
    }

    /// Returns the time at which the next [`Input::Tick`] is due.
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        if !self.booted || self.record.given_up {
            return None;
        }
        if !self.is_active() {
            return Some(self.standing_deadline());
        }
        let replicas = self.index.deadlines.first().map(|(at, _)| *at);
        replicas.into_iter().chain(self.bootstrap_deadline()).chain(self.heartbeats_deadline()).min()
    }

    /// Handles one input, and appends the resulting actions to `effects`.
    pub fn step(&mut self, now: Now, input: Input, effects: &mut Effects) {
        self.now = now;
        if self.record.given_up || !self.booted && from_outside(&input) {
            return refuse_request(&input, effects);
        }
        if !self.is_active() && from_outside(&input) {
            return match input {
                Input::Tick => self.tick_standing(now, effects),
                other => refuse_request(&other, effects),
            };
        }
        match input {
            Input::Tick => self.on_tick(now, effects),
            // Ignore a message from a fenced node. The message arrived on a connection that was opened before the node
            // was fenced. The I/O layer will close that connection.
            Input::Message { from, .. } if self.is_fenced(from) => {}
            Input::Message { from, message } => self.on_message(now, from, message, effects),
            Input::Synced { write } => self.on_synced(now, write, effects),
            Input::DiskSpace { disk_space } => {
                // The writes already in this batch were accepted before free space dropped, so they may use the space
                // reserved for a full disk.
                effects.uses_reserve |= disk_space < self.disk_space && !effects.writes.is_empty();
                if disk_space < self.disk_space && disk_space == DiskSpace::Reserve {
                    self.unblock_outstanding(effects);
                }
                self.disk_space = disk_space;
                self.reset_reserve();
            }
            Input::LowDiskSpace { is_low } => {
                self.low_disk_space = is_low;
                let groups: Vec<GroupId> = self.replicas.keys().copied().filter(|_| is_low).collect();
                for group in groups {
                    self.with_replica(now, group, effects, |replica, cx| replica.state.truncate(cx));
                }
            }
            Input::Congested { congested } => self.congested = congested,
            Input::Discovered { address, node, cluster } => self.on_discovered(address, node, cluster, now, effects),
            Input::Propose { request, group, command } => {
                self.leader_request(now, group, request, effects, |leading, cx| {
                    leading.on_propose(request, command, cx)
                });
            }
            Input::Withdraw { group, requests } => {
                self.with_replica(now, group, effects, |replica, cx| {
                    replica.if_leading(|leading| leading.on_withdraw(&requests, cx))
                });
            }
            Input::Read { request, group } => {
                self.leader_request(now, group, request, effects, |leading, cx| leading.on_read(request, cx));
            }
            Input::MemberRead { request, group, reads } => {
                self.request(now, group, request, effects, |replica, cx| replica.on_member_read(request, reads, cx));
            }
            Input::ChangeMembers { request, group, add, remove, version, is_repair } => {
                self.leader_request(now, group, request, effects, |leading, cx| {
                    leading.on_change_members(request, add, remove, version, is_repair, cx);
                });
            }
            Input::Demote { request, group, nodes, version } => {
                self.leader_request(now, group, request, effects, |it, cx| it.on_demote(request, nodes, version, cx));
            }
            Input::InterruptChange { group } => {
                self.with_replica(now, group, effects, |replica, cx| replica.if_leading(|it| it.interrupt_change(cx)));
            }
            Input::TransferLeader { request, group, to } => {
                self.leader_request(now, group, request, effects, |leading, cx| {
                    leading.on_transfer_request(request, to, cx)
                });
            }
            Input::Applied { group, report } | Input::Installed { group, report } if !self.is_own(group, &report) => {
                // The report comes from an earlier incarnation, whose state machine is about to be deleted.
                drop(report);
            }
            Input::Applied { group, report } => {
                self.check_level(group, report.feature_level, effects);
                self.wake_target(&report);
                self.fence_lost_voters(&report, effects);
                self.with_replica(now, group, effects, |replica, cx| replica.on_applied(report, cx));
                self.settle_merged(now, Some(group), effects);
            }
            Input::Installed { group, report } => {
                self.check_level(group, report.feature_level, effects);
                self.fence_lost_voters(&report, effects);
                self.with_replica(now, group, effects, |replica, cx| replica.on_installed(report, cx));
                self.settle_merged(now, Some(group), effects);
            }
            Input::Flushed { group, slot } => {
                self.with_replica(now, group, effects, |replica, cx| replica.state.on_flushed(slot, cx));
                self.settle_merged(now, Some(group), effects);
            }
            Input::Stalled { group, slot } => {
                self.with_replica(now, group, effects, |replica, cx| replica.state.on_stalled(slot, cx));
            }
            Input::Quarantined { replica: name, is_quarantined } => {
                self.with_replica(now, name.group, effects, |replica, cx| {
                    if replica.state.name == name {
                        replica.on_quarantined(is_quarantined, cx);
                    }
                });
            }
            Input::ChildCreated { child, leader, split, report } => {
                self.on_child_created(now, child, leader, split, report, effects);
            }
            Input::Merged { source, into, at } => self.on_merged(now, source, MergeTarget { into, at }, effects),
            Input::Reshape { request, group, operation: order, range_version, source } => {
                self.leader_request(now, group, request, effects, |leading, cx| {
                    leading.on_admin_operation(request, order, (range_version, source), cx);
                });
            }
            Input::Recover { request, group, order } => {
                self.was_asked_to_recover = true;
                let fenced = self.fenced_nodes();
                self.request(now, group, request, effects, |replica, cx| {
                    replica.on_recover(request, order, &fenced, cx);
                });
            }
            Input::RoutingHints { group, links } => {
                self.with_replica(now, group, effects, |replica, cx| {
                    replica.if_leading(|leading| leading.on_routing_hints(&links, cx))
                });
            }
            Input::PeerDown { node } => self.on_peer_down(now, node, effects),
            Input::Fence { request, nodes } => {
                self.fence(&nodes, effects);
                self.force_write(effects);
                self.after_sync.push_back((self.next_write, AfterSync::Fenced(request)));
            }
            Input::Expired { group, list, next_expiry } => {
                self.with_replica(now, group, effects, |replica, _| {
                    replica.if_leading(|leading| leading.on_expired(list, next_expiry, now))
                });
            }
            Input::Counted { group, count, correction } => {
                self.with_replica(now, group, effects, |replica, cx| {
                    replica.if_leading(|leading| leading.on_counted(count, correction, cx))
                });
            }
            Input::SnapshotRead { group, to, piece } => {
                self.with_replica(now, group, effects, |replica, cx| replica.on_snapshot_read(to, piece, cx));
            }
            Input::SnapshotStored { group, snapshot, cursor, awaits } => {
                self.with_replica(now, group, effects, |replica, cx| {
                    replica.state.on_snapshot_stored(snapshot, cursor, awaits, cx)
                });
            }
            Input::LogRead { group, to, first, entries } => {
                self.with_replica(now, group, effects, |replica, cx| replica.on_log_read(to, first, entries, cx));
            }
        }
    }

    /// Returns false if the report belongs to a different incarnation than the local replica.
    fn is_own(&self, group: GroupId, report: &ApplyReport) -> bool {
        self.replicas.get(&group).is_none_or(|replica| replica.state.name.incarnation == report.incarnation)
    }

    /// Stops the node if a group uses a feature level that this release does not support.
    fn check_level(&self, group: GroupId, level: FeatureLevel, effects: &mut Effects) {
        if level > self.config.feature_level {
            effects.too_new = Some((group, level));
        }
    }

    /// Persists the decided slots before the process exits, to speed up the next start. Call [`Self::flush`] and carry
    /// out the effects afterwards.
    pub fn prepare_shutdown(&mut self, now: Now, effects: &mut Effects) {
        self.now = now;
        let groups: Vec<GroupId> = self.groups().collect();
        for group in groups {
            self.with_replica(now, group, effects, |replica, cx| replica.state.persist_decided(cx));
        }
    }

    /// Ends a batch of inputs, and creates its entries, messages and writes. Call this before carrying out the effects.
    pub fn flush(&mut self, now: Now, effects: &mut Effects) {
        self.now = now;
        for _ in 0..MAX_LOOPS {
            self.flush_touched(now, effects);
            if !self.loop_back(now, effects) {
                break;
            }
        }
        self.flush_touched(now, effects);
        self.send_read_rounds(now, effects);
        // Drop any messages that this node has addressed to itself and not delivered within `MAX_LOOPS` iterations. The
        // senders will retry.
        let (own, is_active) = (self.record.node, self.is_active());
        effects.messages.retain(|outgoing| is_active && outgoing.to != own);
        let lineage = &self.witness.lineage;
        for outgoing in &mut effects.messages {
            outgoing.address.take_if(|address| lineage.is_former(address));
        }
        self.write_deed(effects);
        self.votes.order_store_after_log(effects);
        self.note_caught_up();
        if !effects.writes.is_empty() && effects.write.is_none() {
            let leases = effects.writes.iter().filter_map(|write| match write {
                Write::Node { record } => Some(record.longest_lease_nanos),
                _ => None,
            });
            if let Some(longest) = leases.max().filter(|longest| *longest > self.lease_on_disk) {
                self.after_sync.push_back((self.next_write, AfterSync::Lease(longest)));
            }
            effects.write = Some(self.next_write);
            let bytes = effects.writes.iter().map(Write::weight).sum();
            self.outstanding.push_back(Outstanding { write: self.next_write, since: now.instant, bytes });
            self.next_write = self.next_write.next();
        }
    }

    fn flush_touched(&mut self, now: Now, effects: &mut Effects) {
        // Unlike taking the set, emptying it keeps its memory for the next batch.
        for group in Groups::from_iter(std::iter::from_fn(|| self.touched.pop_first())) {
            self.with_replica(now, group, effects, |replica, cx| replica.flush(cx));
            self.touched.remove(&group);
            if self.replicas.get(&group).is_some_and(|replica| replica.waits_for_apply()) {
                self.awaiting_apply.insert(group);
            } else {
                self.awaiting_apply.remove(&group);
            }
            if self.replicas.get(&group).is_some_and(|replica| replica.state.tombstoned) {
                self.remove_replica(group, effects);
                self.settle_merged(now, None, effects);
            }
            self.reindex(group);
            self.note_service(group);
        }
    }

    /// Returns the groups that were added or removed, or changed their leader or ballot, since the last call.
    pub fn take_changed(&mut self) -> BTreeSet<GroupId> {
        std::mem::take(&mut self.index.changed)
    }

    /// Wakes the leader of a range transfer's target group on this node, if `report` shows that the source group has
    /// sealed (frozen) the range.
    fn wake_target(&mut self, report: &ApplyReport) {
        if let Some(Pending::Source { target, .. }) = &report.state.pending
            && let Some(replica) = self.replicas.get_mut(&target.group)
            && let Role::Leader(leader) = &mut replica.role
        {
            leader.operations.woken = true;
            self.touched.insert(target.group);
        }
    }

    pub(crate) fn context<'a>(&'a mut self, now: Now, effects: &'a mut Effects) -> Context<'a> {
        let stalled =
            self.outstanding.front().is_some_and(|batch| now.instant.since(batch.since) > self.config.disk_stall);
        Context {
            now,
            has_many_replicas: self.has_many_replicas(),
            config: &self.config,
            effects,
            rng: &mut self.rng,
            write: self.next_write,
            disk_stalled: stalled,
            disk_space: self.disk_space,
            low_disk_space: self.low_disk_space,
            reserve_used: &mut self.reserve_used,
            copy_space: &mut self.copy_space,
            record: &mut self.record,
            lease_on_disk: self.lease_on_disk,
            cluster_level: self.cluster_level,
            degraded: &self.degraded,
            network: &mut self.network,
            restored: &self.witness.restored,
            deed: &mut self.votes.deed,
            has_ledger: self.votes.is_in_use,
            local_replicas: &self.replicas,
            tombstones: &self.tombstones,
            invitations: &mut self.invitations,
            probing: &mut self.probing,
            heartbeats: &mut self.heartbeats,
            was_asked_to_recover: self.was_asked_to_recover,
        }
    }

    pub(crate) fn with_replica(
        &mut self,
        now: Now,
        group: GroupId,
        effects: &mut Effects,
        act: impl FnOnce(&mut Replica, &mut Context<'_>),
    ) -> bool {
        let Some(mut replica) = self.replicas.remove(&group) else { return false };
        self.touched.insert(group);
        if replica.state.tombstoned {
            // Do not run `act` on a tombstoned replica. `act` could write to the log, where the tombstone must remain
            // the replica's last record.
            self.replicas.insert(group, replica);
            return false;
        }
        let congested = self.congested;
        let mut cx = self.context(now, effects);
        let has_backpressure = if replica.state.backlog.is_some() {
            replica.state.backlog_exceeds(replica.state.backlog_limit(&mut cx))
        } else {
            congested && replica.state.stalled.is_some().or_bug(Bug::CongestionThrottlesAll, || true)
        };
        if has_backpressure {
            cx.disk_space = cx.disk_space.min(DiskSpace::Removals);
        }
        act(&mut replica, &mut cx);
        let has_diverged = std::mem::take(&mut replica.state.has_diverged);
        self.replicas.insert(group, replica);
        if has_diverged {
            self.hold(Hold::Diverged { group }, effects);
        }
        for (name, inviter) in std::mem::take(&mut self.invitations) {
            self.invite(now, name, inviter, effects);
        }
        true
    }

    fn request(
        &mut self,
        now: Now,
        group: GroupId,
        request: RequestId,
        effects: &mut Effects,
        act: impl FnOnce(&mut Replica, &mut Context<'_>),
    ) {
        if !self.with_replica(now, group, effects, act) {
            effects.replies.push((request, Reply::Refused(Refused::NoReplica)));
        }
    }

    fn leader_request(
        &mut self,
        now: Now,
        group: GroupId,
        request: RequestId,
        effects: &mut Effects,
        act: impl FnOnce(&mut Leading<'_>, &mut Context<'_>),
    ) {
        self.request(now, group, request, effects, |replica, cx| replica.serve_as_leader(request, cx, act));
    }

    fn on_peer_down(&mut self, now: Now, node: NodeId, effects: &mut Effects) {
        for fetch in self.replicas.values_mut().filter_map(|replica| replica.state.fetch.as_mut()) {
            fetch.on_peer_down(node);
        }
        let is_affected = |replica: &Replica| {
            replica.as_leader().is_some_and(|leader| leader.change.is_some() || leader.peers.contains_key(&node))
        };
        let groups: Vec<GroupId> =
            self.replicas.iter().filter(|(_, replica)| is_affected(replica)).map(|(group, _)| *group).collect();
        for group in groups {
            self.with_replica(now, group, effects, |replica, cx| {
                replica.if_leading(|leading| leading.on_peer_down(node, cx))
            });
        }
    }

    fn on_tick(&mut self, now: Now, effects: &mut Effects) {
        self.tick_bootstrap(now, effects);
        for group in groups_up_to(&self.index.deadlines, now.instant) {
            // A coalesced node heartbeat postpones a replica's timer without updating the node's index of deadlines.
            // Correct the index if the timer is not actually due.
            let deadline = self.replicas.get(&group).and_then(|replica| replica.deadline());
            if deadline.is_some_and(|at| at > now.instant) {
                self.index.set_deadline(group, deadline);
                continue;
            }
            self.with_replica(now, group, effects, |replica, cx| replica.on_tick(cx));
        }
        self.tick_heartbeats(now, effects);
    }
}

/// Returns true for an input from a peer, a client or a timer; false for one from the local disk or applier.
fn from_outside(input: &Input) -> bool {
    match input {
        Input::Tick
        | Input::Message { .. }
        | Input::Discovered { .. }
        | Input::Propose { .. }
        | Input::Withdraw { .. }
        | Input::Read { .. }
        | Input::MemberRead { .. }
        | Input::ChangeMembers { .. }
        | Input::Demote { .. }
        | Input::InterruptChange { .. }
        | Input::TransferLeader { .. }
        | Input::Reshape { .. }
        | Input::Recover { .. }
        | Input::RoutingHints { .. }
        | Input::PeerDown { .. }
        | Input::Fence { .. } => true,
        Input::Synced { .. }
        | Input::DiskSpace { .. }
        | Input::LowDiskSpace { .. }
        | Input::Congested { .. }
        | Input::Applied { .. }
        | Input::Installed { .. }
        | Input::Flushed { .. }
        | Input::Stalled { .. }
        | Input::Quarantined { .. }
        | Input::ChildCreated { .. }
        | Input::Merged { .. }
        | Input::Expired { .. }
        | Input::Counted { .. }
        | Input::SnapshotRead { .. }
        | Input::SnapshotStored { .. }
        | Input::LogRead { .. } => false,
    }
}

/// Rejects a client's request while the node is not processing inputs.
fn refuse_request(input: &Input, effects: &mut Effects) {
    if let Input::Propose { request, .. }
    | Input::Read { request, .. }
    | Input::MemberRead { request, .. }
    | Input::ChangeMembers { request, .. }
    | Input::Demote { request, .. }
    | Input::TransferLeader { request, .. }
    | Input::Reshape { request, .. }
    | Input::Recover { request, .. }
    | Input::Fence { request, .. } = input
    {
        effects.replies.push((*request, Reply::Refused(Refused::NoReplica)));
    }
}
