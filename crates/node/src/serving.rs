//! The state shared between the node's threads, and functions that use this state to read the store without involving
//! the driver.
//!
//! The apply thread publishes a new table of the local replicas whenever a replica's tablets (storage locations), range
//! or members change. The driver publishes each group's leader. A reading thread loads the current table and reads the
//! store. It then checks the replica's `ReadGate` to verify that the table was still valid during the read.

mod confirmed;
mod deferred;
mod hints;
mod hot_keys;
mod leaders;
mod stats;

pub(crate) use confirmed::Confirmation;
pub use hot_keys::{HotKeys, HotName};
pub use leaders::{Leaders, Leadership};
pub use stats::ReplicaStats;

use crate::cluster::policy_runner::DecisionLog;
use crate::data_dir::last_backup::Latest;
use crate::metrics::NodeCounts;
use crate::requests::admission::Admission;
use crate::storage::rocks::{CacheReader, DiskReader, RocksStore};
use crate::threads::client_threads::ClientThreads;
use crate::threads::disk_reads::DiskReads;
use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};
use scatter_core::cut::{BackupRecord, RestorePointRecord};
use scatter_core::group::read_gate::ReadGate;
use scatter_core::group::txn::LockedKeys;
use scatter_core::group::{Configuration, Descriptor, Links, TabletMap, ValueRead};
use scatter_core::node::ReplicaStatus;
use scatter_core::ops::neighbour_probes::ProbeCounts;
use scatter_core::ops::{OperationId, Pending, RecoveryRecord};
use scatter_core::ring::routing::{MAX_NODE_ROUTES, RoutingTable};
use scatter_core::ring::{Key, KeyRange, Position};
use scatter_core::serving::{ReadBasis, ReadContext, ReadRejection, ReplicaLookup, ReplicaRead};
use scatter_core::store::StoreError;
use scatter_core::types::{Ballot, ClusterId, FeatureLevel, GroupId, NodeId, RangeVersion, Version};
use scatter_gossip::Counters;
use scatter_service::SecurityContext;
use scatter_wire::{Epoch, NodeInfo, PendingInfo, ReadSource};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The result of a read: the stored value (`None` if the key does not exist), and an upper bound on its staleness
/// (`None` if unknown).
pub type KeyRead = (ValueRead, Option<Duration>);

/// Whether a read may block on disk I/O.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadDepth {
    /// Read only from memory, because the calling thread must not block.
    Memory,
    /// Read from disk if necessary.
    Disk,
}

/// The reason why a direct read of the store has no result.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReadError {
    /// The replica is not allowed to serve the read directly, or its data is being moved, or the key is locked, is
    /// frozen for a range transfer or lies outside the group's range. The caller must pass the read to the driver, the
    /// apply thread or another node.
    #[error("the replica cannot serve the read directly")]
    NotPermitted,
    /// The read needs disk I/O, which the caller did not allow.
    #[error("the value is not in memory")]
    NotInMemory,
    /// The store failed.
    #[error(transparent)]
    Failed(#[from] StoreError),
}

impl From<ReadRejection> for ReadError {
    fn from(_: ReadRejection) -> Self {
        Self::NotPermitted
    }
}

/// The published state of one local replica.
#[derive(Debug)]
pub struct ReplicaView {
    /// The group.
    pub group: GroupId,
    /// The group's key range.
    pub range: KeyRange,
    /// The range's version.
    pub range_version: RangeVersion,
    /// The group's members.
    pub configuration: Configuration,
    /// The group's neighbours on the ring.
    pub links: Links,
    /// The group's pending operation, if any.
    pub pending: Option<PendingOperation>,
    /// The groups most recently merged into this group.
    pub absorbed: Vec<GroupId>,
    /// The most recent unsafe recoveries in this group's history. An unsafe recovery replaces a group that has
    /// permanently lost its majority.
    pub recovered: Vec<RecoveryRecord>,
    /// The tablets (storage locations in the data store) that hold the part of the group's range that can currently be
    /// read.
    pub tablets: TabletMap,
    /// The group's feature level.
    pub level: FeatureLevel,
    /// The group's latest replica check.
    pub check: Option<scatter_core::check::Check>,
    /// True if the replica's data is wrong or damaged, and waits for a rebuild. The replica then owns no key.
    pub is_quarantined: bool,
    /// True if some of the replica's records cannot be read.
    pub is_damaged: bool,
    /// The keys whose stored values may be outdated, because a transaction has locked them for writing.
    pub locked: Arc<LockedKeys>,
    /// The gate that decides whether the replica may serve a read.
    pub gate: Arc<ReadGate>,
    /// The statistics that change with every applied batch.
    pub stats: Arc<ReplicaStats>,
}

/// A merge or repartition that is pending in a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PendingOperation {
    /// The operation's ID.
    pub operation: OperationId,
    /// True if this group is the target of the range transfer.
    pub is_target: bool,
    /// The other group in the operation.
    pub other: GroupId,
    /// True for a merge, false for a repartition.
    pub merge: bool,
    /// The key range being transferred.
    pub moving: KeyRange,
    /// The time at which this replica first saw the operation.
    pub since: std::time::Instant,
}

impl PendingOperation {
    /// Describes `pending`, which this replica first saw at `since`.
    #[must_use]
    pub fn new(pending: &Pending, since: std::time::Instant) -> Self {
        let (transfer, operation) = (pending.transfer(), pending.operation());
        let (is_target, other) = match pending {
            Pending::Target { .. } => (true, transfer.source),
            Pending::Source { .. } => (false, operation.coordinator),
        };
        Self { operation, is_target, other, merge: transfer.merge, moving: transfer.moving.clone(), since }
    }

    /// Returns the wire representation.
    #[must_use]
    pub fn info(&self) -> PendingInfo {
        PendingInfo {
            operation: self.operation,
            gains: self.is_target,
            other: self.other,
            merge: self.merge,
            moving: self.moving.clone(),
            age_ms: u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX),
        }
    }
}

/// All local replicas, indexed by key range and by group ID.
#[derive(Debug, Default)]
pub struct ReplicaTable {
    /// The replicas sorted by range start, and then by range version.
    by_start: Vec<Arc<ReplicaView>>,
    /// True if two ranges overlap, which happens while a local replica lags behind a range change.
    overlaps: bool,
    by_id: BTreeMap<GroupId, Arc<ReplicaView>>,
}

impl ReplicaTable {
    /// Builds a table from the given replicas.
    #[must_use]
    pub fn new(mut groups: Vec<Arc<ReplicaView>>) -> Self {
        groups.sort_by(|a, b| (&a.range.start, a.range_version).cmp(&(&b.range.start, b.range_version)));
        let covers = |index: usize| {
            let (claim, next) = (&groups[index], &groups[(index + 1) % groups.len()]);
            groups.len() > 1 && (claim.range.contains(&next.range.start) || claim.range.start == next.range.start)
        };
        let overlaps = (0..groups.len()).any(covers);
        let by_id = groups.iter().map(|replica| (replica.group, replica.clone())).collect();
        Self { by_start: groups, overlaps, by_id }
    }

    /// Returns the replica that owns `key`. If ranges overlap, the highest range version wins.
    #[must_use]
    pub fn owner(&self, key: &Key) -> Option<&Arc<ReplicaView>> {
        if let [only] = &self.by_start[..]
            && only.range.is_whole()
        {
            return Some(only).filter(|only| !only.is_quarantined);
        }
        self.owner_at_bytes(&key.position_bytes())
    }

    /// Like [`Self::owner`], but for a ring position.
    #[must_use]
    pub fn owner_at(&self, position: &Position) -> Option<&Arc<ReplicaView>> {
        self.owner_at_bytes(&position.0)
    }

    fn owner_at_bytes(&self, position: &[u8]) -> Option<&Arc<ReplicaView>> {
        if self.overlaps {
            let claims = self.by_start.iter().filter(|replica| replica.range.contains_bytes(position));
            return claims.max_by_key(|replica| (replica.range_version, replica.group)).filter(|it| !it.is_quarantined);
        }
        let after = self.by_start.partition_point(|replica| *replica.range.start.0 <= *position);
        let claim = if after == 0 { self.by_start.last() } else { self.by_start.get(after - 1) };
        claim.filter(|replica| replica.range.contains_bytes(position) && !replica.is_quarantined)
    }

    /// Returns the local replica of `group`.
    #[must_use]
    pub fn group(&self, group: GroupId) -> Option<&Arc<ReplicaView>> {
        self.by_id.get(&group)
    }

    /// Iterates over the replicas in order of range start.
    pub fn iter(&self) -> std::slice::Iter<'_, Arc<ReplicaView>> {
        self.by_start.iter()
    }
}

impl ReplicaView {
    /// Returns the configuration and range versions that replies carry.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        Epoch { configuration: self.configuration.version, range: self.range_version }
    }

    /// Returns the number of neighbours (0 to 2) whose last known key range is not adjacent to this group's range.
    #[must_use]
    pub fn gaps(&self) -> usize {
        let Links { predecessor, successor, .. } = &self.links;
        usize::from(predecessor.range.end != self.range.start) + usize::from(successor.range.start != self.range.end)
    }

    /// Returns true if `node` is a voter of the group.
    #[must_use]
    pub fn has_voter(&self, node: NodeId) -> bool {
        self.configuration.voters().any(|voter| voter.node == node)
    }

    /// Returns `source`, which tells a client how its read was served. Sets the "hot" flag on it if this node leads the
    /// group and the group has a high read load. The flag tells clients to spread their reads over all voters.
    #[must_use]
    pub fn marked(&self, source: ReadSource) -> ReadSource {
        source.marked(self.stats.read_hot.load(Ordering::Relaxed))
    }

    /// Returns the group's revision: the version of its last applied operation.
    #[must_use]
    pub fn revision(&self) -> Version {
        Version(self.stats.revision.load(Ordering::Relaxed))
    }
}

/// The sizes of the log queue and the peer send queues.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Queues {
    /// The number of batches queued for the log.
    pub log_batches: usize,
    /// The size of the entries queued for the log, in bytes.
    pub log_bytes: usize,
    /// The number of frames queued for peers.
    pub peer_frames: usize,
    /// The size of the frames queued for peers, in bytes.
    pub peer_bytes: usize,
}

/// A periodic snapshot of the driver's state, for status pages and metrics.
#[derive(Clone, Debug, Default)]
pub struct NodeView {
    /// The cluster ID, once the node belongs to a cluster.
    pub cluster: Option<ClusterId>,
    /// The reason why the node is not ready, if any. It is meaningful only once the node belongs to a cluster.
    pub unready: Option<String>,
    /// True if a group below the newest feature level refuses the requests that need it. Otherwise the cluster may be
    /// new and about to raise its level, so clients are told to retry.
    pub refuses_newest_features: bool,
    /// The status of each local replica.
    pub replicas: Vec<ReplicaStatus>,
    /// The nodes known through gossip.
    pub nodes: Vec<NodeInfo>,
    /// The connected peers that advertise a host name, with the name replaced by their IP address.
    pub resolved: Vec<NodeInfo>,
    /// The nodes that were draining when they stopped.
    pub departed: Vec<NodeId>,
    /// The number of peers with which this node has completed a handshake.
    pub known_peers: usize,
    /// True if the node is draining.
    pub draining: bool,
    /// A description of the node's current problem, if any: it has no cluster, cannot reach its cluster, or has
    /// leaderless groups.
    pub problem: Option<String>,
    /// The number of client commands, batches of reads, and admin operations waiting for the core's reply.
    pub waiting: usize,
    /// The number of client commands waiting for the core's reply.
    pub proposals: usize,
    /// The sizes of the log and peer queues.
    pub queues: Queues,
    /// The round-trip time to each connected peer.
    pub round_trips: BTreeMap<NodeId, Duration>,
    /// The observed lifetimes of other nodes, once this node belongs to a cluster.
    pub lifetimes: Option<crate::cluster::lifetimes::LifetimeReport>,
    /// Set while the node is much slower than its peers.
    pub degraded: Option<scatter_core::degradation::Degraded>,
    /// True while client writes are rejected. The cause is either low disk space or, despite the field's name, a log or
    /// data store that cannot keep up.
    pub disk_full: bool,
    /// The number of leader changes since the process started.
    pub leader_changes: u64,
    /// The total time for which log writes were delayed to let the data store catch up.
    pub log_held: Duration,
    /// The number of far links (routes to distant groups) kept by the groups that this node leads.
    pub far_links: usize,
    /// The neighbour probe counters of local leaders.
    pub probes: ProbeCounts,
    /// The load of the node.
    pub load: crate::host::resources::NodeLoad,
    /// The voters that make no progress in a local group.
    pub stalled_voters: Vec<scatter_core::readiness::StalledVoter>,
    /// The gossip counters.
    pub gossip_counters: Counters,
    /// The peers to which the node cannot send, each with the reason.
    pub broken_links: BTreeMap<NodeId, String>,
    /// The node's founders and seeds, if none of them is another running node.
    pub lost_seeds: Vec<String>,
    /// The findings about rolled-back and copied disks.
    pub disk_findings: Vec<crate::driver::DiskFinding>,
}

/// The state shared by all threads of the node.
pub struct ServingState {
    /// The queues and windows that client requests pass.
    pub admission: Arc<Admission>,
    /// The threads that serve the peer port's clients.
    pub client_threads: ClientThreads,
    /// The data store.
    pub store: RocksStore,
    /// The thread pool for reads that need disk I/O.
    pub disk_reads: DiskReads,
    /// The local replicas.
    pub groups: ArcSwap<ReplicaTable>,
    /// The leader of each group with a local replica.
    pub leadership: Leaders,
    /// The latest snapshot of the driver's state.
    pub view: ArcSwap<NodeView>,
    /// See [`scatter_core::lineage::Lineage::former_addresses`].
    pub former_addresses: ArcSwap<Vec<String>>,
    /// The routing table. It is filled from gossip, and from the routes to distant groups that local leaders keep.
    routes: RwLock<RoutingTable>,
    /// The received and the total bytes of each replica that is being copied to this node.
    pub copies: Mutex<BTreeMap<GroupId, (u64, u64)>>,
    /// The recent policy decisions.
    pub policies: Mutex<DecisionLog>,
    /// The node's recent campaigns, and its replicas without a leader.
    pub elections: Mutex<crate::status::elections::Elections>,
    /// The live nodes to which the client that forwards requests cannot connect, each with the reason.
    pub broken_forwarding: ArcSwap<BTreeMap<NodeId, String>>,
    /// The node's metric counters.
    pub counts: NodeCounts,
    /// The cluster's last complete backup.
    pub last_backup: Latest<BackupRecord>,
    /// The last restore point of a continuous backup.
    pub last_restore_point: Latest<RestorePointRecord>,
    /// The pending work of replica checks.
    pub checks: crate::checks::CheckQueues,
    /// The stored results of replica checks.
    pub check_history: crate::checks::CheckHistory,
    /// The progress of the node's threads and disk.
    pub watchdog: crate::threads::watchdog::Watchdog,
    /// The settings that the status shows.
    pub settings: crate::status::ReportedSettings,
    /// The TLS and authentication state.
    pub guard: SecurityContext,
    /// When the process began to serve.
    pub since: std::time::Instant,
}

impl ServingState {
    /// Creates the shared state with no replicas.
    #[must_use]
    pub fn new(
        store: RocksStore,
        counts: NodeCounts,
        admission: Arc<Admission>,
        client_threads: ClientThreads,
        settings: crate::status::ReportedSettings,
        guard: SecurityContext,
    ) -> Self {
        Self {
            admission,
            client_threads,
            store,
            disk_reads: DiskReads::default(),
            groups: ArcSwap::default(),
            leadership: Leaders::default(),
            view: ArcSwap::default(),
            former_addresses: ArcSwap::default(),
            routes: RwLock::new(RoutingTable::new(MAX_NODE_ROUTES)),
            copies: Mutex::default(),
            policies: Mutex::default(),
            elections: Mutex::default(),
            broken_forwarding: ArcSwap::default(),
            counts,
            last_backup: Latest::default(),
            last_restore_point: Latest::default(),
            checks: Default::default(),
            check_history: Default::default(),
            watchdog: Default::default(),
            settings,
            guard,
            since: std::time::Instant::now(),
        }
    }

    /// Adds group descriptors to the routing table.
    pub fn learn_routes<'a>(&self, descriptors: impl Iterator<Item = &'a Arc<Descriptor>>) {
        let mut routes = self.routes.write();
        for descriptor in descriptors {
            routes.learn(descriptor);
        }
    }

    /// Adds far links (routes to distant groups) to the routing table and marks them as recently used, which protects
    /// them from eviction.
    pub fn keep_routes<'a>(&self, links: impl Iterator<Item = &'a Arc<Descriptor>>) {
        let mut routes = self.routes.write();
        for link in links {
            routes.learn(link);
            routes.touch(link.group);
        }
    }

    /// Calls `read` with the routing table.
    pub fn with_routes<T>(&self, read: impl FnOnce(&RoutingTable) -> T) -> T {
        read(&self.routes.read())
    }

    /// Returns the local replica that owns `key`.
    #[must_use]
    pub fn find(&self, key: &Key) -> Option<Arc<ReplicaView>> {
        self.replica_for(key, None)
    }

    /// Returns the local replica of `group`.
    #[must_use]
    pub fn group(&self, group: GroupId) -> Option<Arc<ReplicaView>> {
        self.groups.load().group(group).cloned()
    }

    /// Returns the context in which a [`ReplicaRead`] takes its steps.
    pub(crate) fn context<'a>(&'a self, replica: &'a ReplicaView) -> impl ReadContext {
        LoadedView { serving: self, replica }
    }

    /// Performs a linearizable read that the core has confirmed.
    ///
    /// A majority confirmed the leader after the read arrived, and all writes acknowledged before the read arrived are
    /// applied. A delay after the confirmation is safe, because it can only make the read see newer data.
    pub fn read_confirmed(&self, replica: &ReplicaView, key: &Key, depth: ReadDepth) -> Result<ValueRead, ReadError> {
        self.read(replica, key, ReadBasis::Confirmed, depth).map(|(found, _)| found)
    }

    /// Reads `key` from the locally applied state, if `basis` permits it.
    pub fn read(
        &self,
        replica: &ReplicaView,
        key: &Key,
        basis: ReadBasis,
        depth: ReadDepth,
    ) -> Result<KeyRead, ReadError> {
        let read = ReplicaRead::begin(basis, &replica.gate)?.prepare(&self.context(replica), Some(key))?;
        let found = match depth {
            ReadDepth::Disk => scatter_core::group::read_served(&DiskReader(&self.store), &replica.tablets, key)?,
            ReadDepth::Memory => {
                let memory = CacheReader::of(&self.store);
                let found = scatter_core::group::read_served(&memory, &replica.tablets, key)?;
                if memory.has_missed() {
                    return Err(ReadError::NotInMemory);
                }
                found
            }
        };
        // Fail if the key is frozen for a range transfer, or if the replica's data was moved during the read.
        Ok((found.ok_or(ReadError::NotPermitted)?, read.finish(&replica.gate, crate::host::clock::instant)?))
    }

    /// Counts a served read.
    pub(crate) fn on_read(&self, replica: &ReplicaView, key: &Key, source: ReadSource) {
        replica.stats.on_read(key);
        self.counts.on_read(source.into());
    }

    /// Returns true if `node` is the last known leader of `group`.
    #[must_use]
    pub fn leads(&self, node: NodeId, group: GroupId) -> bool {
        self.leadership.leader(group) == Some(node)
    }

    /// Returns the descriptors of all groups with a local replica.
    #[must_use]
    pub fn descriptors(&self) -> Vec<Descriptor> {
        self.groups.load().iter().map(|replica| self.descriptor(replica)).collect()
    }

    /// Returns the descriptor of one local replica's group.
    #[must_use]
    pub fn descriptor(&self, replica: &ReplicaView) -> Descriptor {
        let leadership = self.leadership.get(replica.group);
        Descriptor {
            group: replica.group,
            configuration: replica.configuration.clone(),
            range_version: replica.range_version,
            range: replica.range.clone(),
            leader: leadership.and_then(|leadership| leadership.leader),
            ballot: leadership.map_or(Ballot::ZERO, |leadership| leadership.ballot),
        }
    }
}

impl ReplicaLookup for ServingState {
    type Replica = Arc<ReplicaView>;

    fn replica_of(&self, group: GroupId) -> Option<Self::Replica> {
        self.group(group)
    }

    fn owner_of(&self, key: &Key) -> Option<Self::Replica> {
        self.groups.load().owner(key).cloned()
    }
}

/// A view that a reader has loaded from the table of replicas.
struct LoadedView<'a> {
    serving: &'a ServingState,
    replica: &'a ReplicaView,
}

impl ReadContext for LoadedView<'_> {
    fn gate(&self) -> &ReadGate {
        &self.replica.gate
    }

    fn locked_keys(&self) -> &LockedKeys {
        &self.replica.locked
    }

    fn is_current(&self) -> bool {
        let Self { serving, replica } = *self;
        serving.groups.load().group(replica.group).is_some_and(|current| std::ptr::eq(&**current, replica))
            && !replica.is_quarantined
    }

    fn now(&self) -> scatter_core::time::Instant {
        crate::host::clock::instant()
    }
}
