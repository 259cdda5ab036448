//! What threads beside the loop may know: which groups live here, how to read them, who leads.
//!
//! The apply thread publishes the table of groups whenever tablets, range or members change; the driver publishes who
//! leads. Readers take whichever is current; the read word tells whether that was still true at the end of the read.

mod deferred;
mod figures;
mod hints;

pub use figures::Figures;

use crate::disk_reads::DiskReads;
use crate::metrics::NodeCounts;
use crate::organiser::Records;
use crate::storage::rocks::{InMemory, RocksStore};
use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};
use scatter_core::command::Found;
use scatter_core::group::read_gate::{Glance, ReadGate};
use scatter_core::group::{Configuration, Descriptor, Links, TabletMap};
use scatter_core::node::ReplicaStatus;
use scatter_core::ops::neighbour_probes::Looked;
use scatter_core::ops::{OperationId, Pending, Recovered};
use scatter_core::ring::routing::{MAX_NODE_ROUTES, RoutingTable};
use scatter_core::ring::{Key, KeyRange, Position};
use scatter_core::store::StoreError;
use scatter_core::types::{Ballot, ClusterId, GroupId, NodeId, RangeVersion, Version};
use scatter_gossip::Counters;
use scatter_service::Guard;
use scatter_wire::{Epoch, NodeInfo, PendingInfo, ReadSource};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// What a replica holds of a key, and how old that may be, if it can tell.
pub type Aged = (Option<Found>, Option<Duration>);

/// How far a reader may go for a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Depth {
    /// As far as memory: whoever reads has others to serve.
    Memory,
    /// To the disk.
    Disk,
}

/// Why a reader beside the loop has no answer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Unread {
    /// The replica may not answer, its data moves, or the key is sealed or elsewhere: the long way tells.
    #[error("it may not be read here and now")]
    Barred,
    /// It may be on the disk, which was not to be waited for.
    #[error("it is not in memory")]
    NotInMemory,
    /// The store failed.
    #[error(transparent)]
    Failed(#[from] StoreError),
}

/// One group with a replica here.
#[derive(Debug)]
pub struct Served {
    /// The group.
    pub group: GroupId,
    /// Its range.
    pub range: KeyRange,
    /// The range's version.
    pub range_version: RangeVersion,
    /// Its members.
    pub configuration: Configuration,
    /// Its ring neighbours.
    pub links: Links,
    /// The group operation that holds it.
    pub held: Option<Held>,
    /// The groups that were merged into it, the last ones.
    pub absorbed: Vec<GroupId>,
    /// The groups that it was recovered from, the last ones.
    pub recovered: Vec<Recovered>,
    /// Where its data lies, as far as it may be read.
    pub tablets: TabletMap,
    /// Whether it may be read.
    pub word: Arc<ReadGate>,
    /// What moves with every batch.
    pub figures: Arc<Figures>,
}

/// The group operation that holds a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Held {
    /// Which operation.
    pub operation: OperationId,
    /// Whether the group is the one that gains.
    pub gains: bool,
    /// The group on the other side.
    pub other: GroupId,
    /// Whether the loser ends.
    pub merge: bool,
    /// What moves.
    pub moving: KeyRange,
    /// Since when this replica knows of it.
    pub since: std::time::Instant,
}

impl Held {
    /// What a replica that knows of it since then shows.
    #[must_use]
    pub fn new(pending: &Pending, since: std::time::Instant) -> Self {
        let (takeover, operation) = (pending.takeover(), pending.operation());
        let (gains, other) = match pending {
            Pending::Gains { .. } => (true, takeover.loser),
            Pending::Loses { .. } => (false, operation.coordinator),
        };
        Self { operation, gains, other, merge: takeover.merge, moving: takeover.moving.clone(), since }
    }

    /// What others are told.
    #[must_use]
    pub fn info(&self) -> PendingInfo {
        PendingInfo {
            operation: self.operation,
            gains: self.gains,
            other: self.other,
            merge: self.merge,
            moving: self.moving.clone(),
            age_ms: u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX),
        }
    }
}

/// All groups with a replica here, to be found by key and by id.
#[derive(Debug, Default)]
pub struct Table {
    /// By the starts of their ranges, of one start the latest claim last.
    by_start: Vec<Arc<Served>>,
    /// Two claims overlap: a replica here lags behind a change of ranges.
    overlaps: bool,
    by_id: BTreeMap<GroupId, Arc<Served>>,
}

impl Table {
    /// The table of these groups.
    #[must_use]
    pub fn new(mut groups: Vec<Arc<Served>>) -> Self {
        groups.sort_by(|a, b| (&a.range.start, a.range_version).cmp(&(&b.range.start, b.range_version)));
        let covers = |index: usize| {
            let (claim, next) = (&groups[index], &groups[(index + 1) % groups.len()]);
            groups.len() > 1 && (claim.range.contains(&next.range.start) || claim.range.start == next.range.start)
        };
        let overlaps = (0..groups.len()).any(covers);
        let by_id = groups.iter().map(|served| (served.group, served.clone())).collect();
        Self { by_start: groups, overlaps, by_id }
    }

    /// The group that owns a key: of several that claim it the one with the latest claim.
    #[must_use]
    pub fn owner(&self, key: &Key) -> Option<&Arc<Served>> {
        if let [only] = &self.by_start[..]
            && only.range.is_whole()
        {
            return Some(only);
        }
        self.owner_at(&key.position())
    }

    /// The same of a position.
    #[must_use]
    pub fn owner_at(&self, position: &Position) -> Option<&Arc<Served>> {
        if self.overlaps {
            let claims = self.by_start.iter().filter(|served| served.range.contains(position));
            return claims.max_by_key(|served| (served.range_version, served.group));
        }
        let after = self.by_start.partition_point(|served| served.range.start <= *position);
        let claim = if after == 0 { self.by_start.last() } else { self.by_start.get(after - 1) };
        claim.filter(|served| served.range.contains(position))
    }

    /// A group by its id.
    #[must_use]
    pub fn group(&self, group: GroupId) -> Option<&Arc<Served>> {
        self.by_id.get(&group)
    }

    /// All groups, by the starts of their ranges.
    pub fn iter(&self) -> std::slice::Iter<'_, Arc<Served>> {
        self.by_start.iter()
    }
}

impl Served {
    /// The versions that replies carry.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        Epoch { configuration: self.configuration.version, range: self.range_version }
    }

    /// At how many of its two ends no neighbour is known to lie next to it.
    #[must_use]
    pub fn gaps(&self) -> usize {
        let Links { predecessor, successor, .. } = &self.links;
        usize::from(predecessor.range.end != self.range.start) + usize::from(successor.range.start != self.range.end)
    }

    /// Whether a node is a voter of the group.
    #[must_use]
    pub fn has_voter(&self, node: NodeId) -> bool {
        self.configuration.voters().any(|voter| voter.node == node)
    }

    /// Adds the hot mark to the source of a leader's reply while the group is hot.
    #[must_use]
    pub fn marked(&self, source: ReadSource) -> ReadSource {
        source.marked(self.figures.read_hot.load(Ordering::Relaxed))
    }

    /// The group's last stamp.
    #[must_use]
    pub fn stamp(&self) -> Version {
        Version(self.figures.stamp.load(Ordering::Relaxed))
    }
}

/// What the driver knows of a group's leadership.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Leadership {
    /// Who leads, as far as is known here.
    pub leader: Option<NodeId>,
    /// In which ballot, or the highest promised.
    pub ballot: Ballot,
}

/// What waits for the log and for peers.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Queues {
    /// Batches for the log.
    pub log_batches: usize,
    /// Bytes of entries in them.
    pub log_bytes: usize,
    /// Frames for peers.
    pub peer_frames: usize,
    /// Bytes of them.
    pub peer_bytes: usize,
}

/// A view of the node for status pages, made anew now and then.
#[derive(Clone, Debug, Default)]
pub struct NodeView {
    /// The cluster, once there is one.
    pub cluster: Option<ClusterId>,
    /// The reason why the node is not ready, once it belongs to a cluster.
    pub unready: Option<String>,
    /// How the replicas stand.
    pub replicas: Vec<ReplicaStatus>,
    /// What is known of the nodes.
    pub nodes: Vec<NodeInfo>,
    /// The connected peers that advertise a host name, with their IP addresses instead.
    pub resolved: Vec<NodeInfo>,
    /// The nodes that were draining when they stopped.
    pub departed: Vec<NodeId>,
    /// How many other nodes this one has spoken to.
    pub spoken_to: usize,
    /// This node is being emptied.
    pub draining: bool,
    /// Why there is no cluster yet, nobody of it is found, or a group here is not served.
    pub problem: Option<String>,
    /// Commands, reads and orders that wait for the protocol.
    pub waiting: usize,
    /// Commands among them.
    pub proposals: usize,
    /// What else waits.
    pub queues: Queues,
    /// Round trips to the peers that a connection to stands.
    pub round_trips: BTreeMap<NodeId, Duration>,
    /// The log has no room.
    pub disk_full: bool,
    /// Leaders that changed, elections, since the process started.
    pub leader_changes: u64,
    /// Time for which the log has waited for the data store.
    pub log_held: Duration,
    /// Links to groups ahead on the ring that leaders here hold.
    pub far_links: usize,
    /// How often they looked around.
    pub looked: Looked,
    /// The load of the node.
    pub load: crate::driver::NodeLoad,
    /// What gossip has counted.
    pub gossiped: Counters,
}

/// Everything that is shared.
pub struct Serving {
    /// The store.
    pub store: RocksStore,
    /// Reads of it that memory does not answer.
    pub disk_reads: DiskReads,
    /// Groups with replicas here.
    pub groups: ArcSwap<Table>,
    /// Who leads them.
    pub leadership: ArcSwap<BTreeMap<GroupId, Leadership>>,
    /// The rest.
    pub view: ArcSwap<NodeView>,
    /// What was heard of groups elsewhere.
    routes: RwLock<RoutingTable>,
    /// What the policies decided.
    pub policies: Mutex<Records>,
    /// What all threads count.
    pub counts: NodeCounts,
    /// The fewest voters that an order leaves a group, as set here.
    pub min_size: usize,
    /// The node's security.
    pub guard: Guard,
    /// When the process began to serve.
    pub since: std::time::Instant,
}

impl Serving {
    /// Nothing yet.
    #[must_use]
    pub fn new(store: RocksStore, counts: NodeCounts, min_size: usize, guard: Guard) -> Self {
        Self {
            store,
            disk_reads: DiskReads::default(),
            groups: ArcSwap::default(),
            leadership: ArcSwap::default(),
            view: ArcSwap::default(),
            routes: RwLock::new(RoutingTable::new(MAX_NODE_ROUTES)),
            policies: Mutex::default(),
            counts,
            min_size,
            guard,
            since: std::time::Instant::now(),
        }
    }

    /// Takes in what was heard of groups.
    pub fn learn_routes<'a>(&self, heard: impl Iterator<Item = &'a Arc<Descriptor>>) {
        let mut routes = self.routes.write();
        for descriptor in heard {
            routes.learn(descriptor);
        }
    }

    /// Takes in links that requests may have to go along whatever else is heard, and keeps them from being forgotten for it.
    pub fn keep_routes<'a>(&self, links: impl Iterator<Item = &'a Arc<Descriptor>>) {
        let mut routes = self.routes.write();
        for link in links {
            routes.learn(link);
            routes.touch(link.group);
        }
    }

    /// Looks at what was heard of other groups.
    pub fn with_routes<T>(&self, look: impl FnOnce(&RoutingTable) -> T) -> T {
        look(&self.routes.read())
    }

    /// The group here that owns a key.
    #[must_use]
    pub fn find(&self, key: &Key) -> Option<Arc<Served>> {
        self.groups.load().owner(key).cloned()
    }

    /// A replica here, by group.
    #[must_use]
    pub fn group(&self, group: GroupId) -> Option<Arc<Served>> {
        self.groups.load().group(group).cloned()
    }

    /// Whether what a reader found is still what is published. Asked after the word has let it through: it may have slept
    /// since it found it, while the data moved.
    pub(crate) fn is_current(&self, served: &Served) -> bool {
        self.groups.load().group(served.group).is_some_and(|current| std::ptr::eq(&**current, served))
    }

    /// A linearizable read beside the loop, as far as the read word allows it.
    pub fn read(&self, served: &Served, key: &Key, depth: Depth) -> Result<Option<Found>, Unread> {
        let glance = served.word.admit(crate::clock::instant).ok_or(Unread::Barred)?;
        self.look_up(served, key, depth, glance)
    }

    /// A linearizable read that the core has let go: a majority has confirmed the leader after it came, and all that was
    /// acknowledged by then is applied. Whoever was let go may sleep before it reads: what it finds is then younger.
    pub fn read_confirmed(&self, served: &Served, key: &Key, depth: Depth) -> Result<Option<Found>, Unread> {
        let glance = served.word.glance_at_rest().ok_or(Unread::Barred)?;
        self.look_up(served, key, depth, glance)
    }

    /// A read of what this replica has applied, with how old that may be; `None` as the age says that nobody knows. Barred if that is
    /// more than `most`.
    pub fn read_aged(&self, served: &Served, key: &Key, most: Option<Duration>, depth: Depth) -> Result<Aged, Unread> {
        let glance = served.word.glance_at_rest().ok_or(Unread::Barred)?;
        let fresh = served.word.fresh();
        let found = self.look_up(served, key, depth, glance)?;
        let age = fresh.map(|at| crate::clock::instant().since(at));
        if most.is_some_and(|most| age.is_none_or(|age| age > most)) {
            return Err(Unread::Barred);
        }
        Ok((found, age))
    }

    /// Reads where the data lay when the glance was taken, and makes sure that it still does.
    fn look_up(&self, served: &Served, key: &Key, depth: Depth, glance: Glance) -> Result<Option<Found>, Unread> {
        if !self.is_current(served) {
            return Err(Unread::Barred);
        }
        let found = match depth {
            Depth::Disk => scatter_core::group::read_served(&self.store, &served.tablets, key)?,
            Depth::Memory => {
                let memory = InMemory::of(&self.store);
                let found = scatter_core::group::read_served(&memory, &served.tablets, key)?;
                if memory.has_missed() {
                    return Err(Unread::NotInMemory);
                }
                found
            }
        };
        // It moved meanwhile, or is sealed.
        found.filter(|_| served.word.confirms(glance)).ok_or(Unread::Barred)
    }

    /// Counts a read that is answered.
    pub(crate) fn on_read(&self, served: &Served, key: &Key, source: ReadSource) {
        served.figures.on_read(key);
        self.counts.on_read(source.into());
    }

    /// Whether a node leads a group, as far as is known here.
    #[must_use]
    pub fn leads(&self, node: NodeId, group: GroupId) -> bool {
        self.leadership.load().get(&group).is_some_and(|leadership| leadership.leader == Some(node))
    }

    /// What this node knows of the groups it has replicas of.
    #[must_use]
    pub fn descriptors(&self) -> Vec<Descriptor> {
        let leadership = self.leadership.load();
        self.groups.load().iter().map(|served| descriptor(served, leadership.get(&served.group))).collect()
    }

    /// What this node knows of one group.
    #[must_use]
    pub fn descriptor(&self, served: &Served) -> Descriptor {
        descriptor(served, self.leadership.load().get(&served.group))
    }
}

fn descriptor(served: &Served, leadership: Option<&Leadership>) -> Descriptor {
    Descriptor {
        group: served.group,
        configuration: served.configuration.clone(),
        range_version: served.range_version,
        range: served.range.clone(),
        leader: leadership.and_then(|leadership| leadership.leader),
        ballot: leadership.map_or(Ballot::ZERO, |leadership| leadership.ballot),
    }
}
