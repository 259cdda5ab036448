//! A simulated host: its disk, clocks and address, and the node process that runs on it.

use crate::clock::Clock;
use crate::disk::{Disk, DiskCopy};
use crate::history::Time;
use crate::invariants::replay::Replay;
use crate::invariants::snapshot_queue::SnapshotRequests;
use crate::policies::Policies;
use crate::scan_clients::serving::{ReplyTo, ScanService, WaitWork};
use crate::store::HostStore;
use crate::txn::{TxnService, TxnWork};
use scatter_core::applier::Applier as Machines;
use scatter_core::config::Config;
use scatter_core::effects::{ApplierTask, Apply};
use scatter_core::entry::DiskSpace;
use scatter_core::group::TabletMap;
use scatter_core::group::read_gate::ReadGate;
use scatter_core::group::txn::LockedKeys;
use scatter_core::input::Input;
use scatter_core::message::PeerMessage;
use scatter_core::network::Channel;
use scatter_core::node::Node;
use scatter_core::readiness::CatchUpTracker;
use scatter_core::ring::{Key, KeyRange, Position};
use scatter_core::serving::{Fetch, ReadBasis, ReadContext, ReplicaLookup, ReplicaRead, Services};
use scatter_core::store::map::MapView;
use scatter_core::time::Instant;
use scatter_core::types::{Ballot, ConfigurationVersion, GroupId, NodeId, RangeVersion, RequestId, Slot};
use scatter_core::watch::HistoryPage;
use scatter_gossip::Gossip;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// A work item for the applier.
#[derive(Debug)]
pub enum Work {
    /// Apply decided entries.
    Apply(Apply),
    /// Execute a command from the core, such as storing a snapshot.
    Command(ApplierTask),
    /// Start updating this replica's read gate.
    Attach(GroupId, Arc<ReadGate>),
    /// Read the key for the `Reader` with this ID. The event loop has already confirmed that this replica may serve the
    /// read.
    Read(u64),
    /// Register or cancel a long poll.
    Wait(WaitWork),
    /// Run the lock queues or the resolver.
    Txn(TxnWork),
    /// Handle a message from the watch server of this host.
    Backfill(usize, Box<BackfillMessage>),
    /// Tell readers which tablets now hold the data of these groups, and then send these inputs to the event loop.
    Publish(Vec<GroupId>, Vec<Input>),
    /// Tell the applier that the store has lost a span.
    Damaged,
}

/// A message between two watch servers. The number is the epoch of the process that asks.
#[derive(Clone, Debug)]
pub enum BackfillMessage {
    /// A request for history.
    Request(u64, Fetch),
    /// The reply to that request.
    Reply(u64, Fetch, Option<HistoryPage>),
}

/// The view of a replica that is published to readers outside the event loop.
#[derive(Clone, Debug)]
pub struct ReplicaView {
    /// The location of the readable data.
    pub tablets: TabletMap,
    /// The group's key range.
    pub range: KeyRange,
    /// The version of the key range.
    pub range_version: RangeVersion,
    /// The gate that admits reads.
    pub gate: Arc<ReadGate>,
    /// The keys that have an exclusive intent.
    pub locked: Arc<LockedKeys>,
}

impl ReplicaView {
    /// Returns the context for a step of a read. `published` is the group's latest view.
    pub(crate) fn context<'a>(&'a self, published: Option<&'a Self>, now: Instant) -> impl ReadContext {
        LoadedView { view: self, published, now }
    }
}

struct LoadedView<'a> {
    view: &'a ReplicaView,
    published: Option<&'a ReplicaView>,
    now: Instant,
}

impl ReadContext for LoadedView<'_> {
    fn gate(&self) -> &ReadGate {
        &self.view.gate
    }

    fn locked_keys(&self) -> &LockedKeys {
        &self.view.locked
    }

    fn is_current(&self) -> bool {
        self.published.is_some_and(|published| published.tablets == self.view.tablets)
    }

    fn now(&self) -> Instant {
        self.now
    }
}

/// A request that waits for a reply from the event loop.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PendingRequest {
    /// A client's write.
    Write {
        /// The client worker's index.
        worker: usize,
        /// The attempt's number.
        attempt: u64,
        /// The arrival time at this host.
        since: Time,
        /// The ring position of the write's first key.
        position: Option<Position>,
    },
    /// A read that went to the event loop because the replica's read gate did not allow a direct read.
    Read {
        /// The reader's number.
        reader: u64,
        /// The time of submission to the event loop.
        since: Time,
    },
    /// A request for a scan page. It went to the event loop because the replica's read gate did not allow a direct
    /// read.
    Page {
        /// The page's number.
        page: u64,
        /// The time of submission to the event loop.
        since: Time,
    },
    /// A read without a client, issued only to check invariants.
    Probe {
        /// The time of submission to the event loop.
        since: Time,
    },
    /// A write that tests for stale reads. Once the write is acknowledged, the simulator reads from every replica of
    /// the group and checks that no served read misses the write.
    ProbedWrite,
    /// A write that acquires a lock after a long poll.
    Lock(ReplyTo),
    /// The request of a transaction client or of a resolver, with its attempt number.
    Txn(u64),
    /// An admin operation, or a write issued by a scripted scenario. Its reply is only recorded in the run's trace.
    Admin,
    /// An operator's leadership transfer.
    TransferLeader {
        /// The group.
        group: GroupId,
        /// The transferee.
        to: NodeId,
        /// The promised ballot at the time of the request.
        since: Ballot,
    },
    /// A group split that the simulated operator requested and that does not race with another split.
    Split {
        /// The group.
        group: GroupId,
        /// The split position.
        at: Position,
    },
    /// An admin operation with an outdated range version, which must be rejected.
    Outdated,
    /// An operator's membership change.
    Members {
        /// The group.
        group: GroupId,
        /// The configuration version at the time of the request.
        since: ConfigurationVersion,
        /// The nodes to add.
        added: Vec<NodeId>,
        /// The nodes to remove.
        removed: Vec<NodeId>,
    },
    /// An operation started by the policy runner of this host.
    Policy {
        /// The group.
        group: GroupId,
        /// True if the operation is a membership change.
        change: bool,
    },
}

impl PendingRequest {
    /// Returns the submission time if the request is a read.
    #[must_use]
    pub fn read_since(&self) -> Option<Time> {
        match self {
            Self::Read { since, .. } | Self::Page { since, .. } | Self::Probe { since } => Some(*since),
            _ => None,
        }
    }
}

/// One read attempt, modelled as a thread outside the event loop.
#[derive(Debug)]
pub struct Reader {
    /// The client worker's index.
    pub worker: usize,
    /// The attempt's number.
    pub attempt: u64,
    /// The group to read from.
    pub group: GroupId,
    /// The key to read.
    pub key: Key,
    /// The arrival time at this host, or `None` for a stale read.
    pub since: Option<Time>,
    /// True if the event loop has confirmed that this replica may serve the read. If the key's data moves within the
    /// store afterwards, the applier performs the read instead of this reader.
    pub is_confirmed: bool,
    /// The last completed step.
    pub step: ReadStep,
}

/// The progress of a reader. The reader may be descheduled between any two steps.
#[derive(Debug)]
pub enum ReadStep {
    /// The read has not started.
    New(ReadBasis),
    /// The reader has looked up the replica's published view.
    Found(ReplicaView, ReadBasis),
    /// The reader is taking the steps that precede the read of the store.
    Checking(ReplicaView, ReplicaRead),
    /// The reader has taken a point-in-time view of the store. The flag is true if the replica's data had already moved
    /// to other tablets by then.
    Pinned(ReplicaView, ReplicaRead, MapView, bool),
    /// The reader is waiting for the event loop.
    AwaitingLoop,
    /// The event loop has confirmed the read.
    Confirmed,
}

/// A connection that this process dialled.
#[derive(Debug)]
pub enum Connection {
    /// The handshake is in progress.
    Dialling {
        /// The time at which the handshake's hello message was last sent.
        since: Time,
        /// The messages queued until the handshake completes.
        waiting: VecDeque<(Channel, PeerMessage)>,
    },
    /// The peer has accepted the connection.
    Up {
        /// The host at the other end.
        host: usize,
        /// The epoch of the peer's process.
        epoch: u64,
    },
}

/// The in-memory state of a running node. A crash discards it.
pub struct Process {
    /// The measurements of prefixes.
    pub measurements: crate::invariants::usage::Measurements,
    /// The times at which damage was detected.
    pub detections: crate::damage::Detections,
    /// The admission control, if the plan uses it.
    pub admission: crate::overload::Admission,
    /// The consensus core.
    pub node: Node,
    /// The state of the readiness check.
    pub catching_up: CatchUpTracker,
    /// The applier, which owns the state machines.
    pub applier: Machines<HostStore>,
    /// The replica views published to readers.
    pub served: BTreeMap<GroupId, ReplicaView>,
    /// The read gates that the applier has received.
    pub read_gates: BTreeMap<GroupId, Arc<ReadGate>>,
    /// For each replica, the last freshness timestamp that the simulator has verified. A timestamp T asserts that every
    /// write acknowledged before T is applied.
    pub freshness: BTreeMap<GroupId, Instant>,
    /// The groups whose read gate has been sent to the applier.
    pub attached: BTreeSet<GroupId>,
    /// The inputs queued for the event loop.
    pub inbox: VecDeque<Input>,
    /// True if an event loop iteration is scheduled.
    pub loop_scheduled: bool,
    /// The time until which the event loop is stalled.
    pub loop_stalled_until: Time,
    /// The work queued for the applier.
    pub work: VecDeque<Work>,
    /// True if the applier is scheduled to run.
    pub work_scheduled: bool,
    /// The time until which the applier is stalled.
    pub work_stalled_until: Time,
    /// The free disk space that was last reported to the core.
    pub disk_space: DiskSpace,
    /// The time of the next tick, if one is scheduled.
    pub timer: Option<Time>,
    /// The number of consecutive ticks after which the core's deadline was still in the past.
    pub idle_ticks: u32,
    /// The requests that the event loop has not answered yet.
    pub requests: BTreeMap<RequestId, PendingRequest>,
    /// The next request's number.
    pub next_request: u64,
    /// The reads in progress.
    pub readers: BTreeMap<u64, Reader>,
    /// The next reader's number.
    pub next_reader: u64,
    /// The scan pages and long polls in progress.
    pub scans: ScanService,
    /// The services beside the applier. Lock waits and watches are identified by their attempt numbers.
    pub services: Services<u64, ReplyTo, u64, MapView>,
    /// The requests of transaction clients and resolvers.
    pub txn: TxnService,
    /// The replicas that are queued for a snapshot from this host, or are fetching one.
    pub snapshot_requests: SnapshotRequests,
    /// For each group, this node's latest ballot as leader and the slots most recently proposed in it.
    pub proposed: BTreeMap<GroupId, (Ballot, BTreeSet<Slot>)>,
    /// The version of the ledger that this process has admitted from each process of a peer.
    pub ledger_versions: BTreeMap<(NodeId, u64), u64>,
    /// The outgoing connections, by peer.
    pub connections: BTreeMap<NodeId, Connection>,
    /// The last known address of each peer.
    pub address_book: BTreeMap<NodeId, String>,
    /// The gossip engine, once the node has joined a cluster.
    pub gossip: Option<Gossip>,
    /// The time of the next gossip tick.
    pub gossip_timer: Option<Time>,
    /// The policy state, if the plan enables policies.
    pub policies: Option<Policies>,
}

/// A simulated computer. Its state survives process crashes.
pub struct Host {
    /// The current network address.
    pub address: String,
    /// The host's own, permanent address. It differs from `address` while an injected fault has swapped the addresses
    /// of two hosts.
    pub home: String,
    /// Counts the hosts that have occupied this position in the list of hosts. The count increases each time churn
    /// replaces a permanently failed host with a new one.
    pub generation: u64,
    /// True if the host is being drained.
    pub draining: bool,
    /// The log and the data store.
    pub disk: Disk,
    /// The boot clock and the wall clock.
    pub clock: Clock,
    /// The running process, or `None` if the host is down.
    pub process: Option<Process>,
    /// A counter that identifies the current process. It increases at every start and crash.
    pub epoch: u64,
    /// The time until which the whole process is paused.
    pub paused_until: Time,
    /// The settings for the next start.
    pub config: Config,
    /// The factor by which fsyncs are slowed down.
    pub disk_slowness: u64,
    /// The slowness and the measurements of the `degraded` profile.
    pub delays: crate::degraded::Delays,
    /// The time before which no fsync completes.
    pub disk_hangs_until: Time,
    /// True if the next fsync fails.
    pub sync_fails: bool,
    /// True if a few store calls fail during the applier's next multi-step operation.
    pub calls_fail: bool,
    /// The disk's free space.
    pub disk_space: DiskSpace,
    /// True if the host is an initial member of the cluster.
    pub founder: bool,
    /// The replicas on this host that were created and not yet deleted, each with its decided slot. The map reflects
    /// all writes submitted to the log, even those not yet durable.
    pub live: BTreeMap<GroupId, Slot>,
    /// The last slot of each group that is durable in the data store.
    pub flushed: BTreeMap<GroupId, Slot>,
    /// An earlier image of the disk, kept for a rollback fault.
    pub copy: Option<DiskCopy>,
    /// True while the driver executes effects.
    pub busy: bool,
    /// The slots that the state machines must reach again after a restart.
    pub replay: Replay,
}

impl Process {
    /// Returns the local group that owns `key` according to the published views. If several do, the highest range
    /// version wins.
    #[must_use]
    pub fn find(&self, key: &Key) -> Option<GroupId> {
        self.replica_for(key, None)
    }

    /// Like [`Self::find`], for a ring position.
    #[must_use]
    pub fn find_at(&self, position: &Position) -> Option<GroupId> {
        let owners = self.served.iter().filter(|(_, served)| served.range.contains(position));
        owners.max_by_key(|(group, served)| (served.range_version, **group)).map(|(group, _)| *group)
    }

    /// Begins a read of a group, and checks its lease if it relies on one.
    pub(crate) fn admit_read(
        &self,
        group: GroupId,
        basis: ReadBasis,
        now: Instant,
    ) -> Option<(ReplicaView, ReplicaRead)> {
        let served = self.served.get(&group)?;
        let read = match basis {
            ReadBasis::Lease => ReplicaRead::with_lease(&served.gate, || now),
            _ => ReplicaRead::begin(basis, &served.gate).ok(),
        };
        read.map(|read| (served.clone(), read))
    }

    /// Publishes the current view of every local replica to readers, unless the replica is quarantined.
    pub fn publish(&mut self) {
        let groups = self.applier.applied_slots().into_iter().map(|(group, _)| group);
        let served = groups.filter_map(|group| {
            let tablets = self.applier.readable_tablets(group).filter(|_| !self.applier.is_quarantined(group))?;
            let state = self.applier.state(group)?;
            let (range, range_version) = (state.range.clone(), state.range_version);
            let gate = self.read_gates.get(&group).cloned().unwrap_or_else(|| Arc::new(ReadGate::closed()));
            let locked = self.applier.machine(group)?.transactions().locked_keys().clone();
            Some((group, ReplicaView { tablets, range, range_version, gate, locked }))
        });
        self.served = served.collect();
    }
}

impl ReplicaLookup for Process {
    type Replica = GroupId;

    fn replica_of(&self, group: GroupId) -> Option<GroupId> {
        self.served.contains_key(&group).then_some(group)
    }

    fn owner_of(&self, key: &Key) -> Option<GroupId> {
        self.find_at(&key.position())
    }
}

/// Returns true if `node` considers itself the leader of `group`, and may serve its clients.
pub(crate) fn leads(node: &Node, applier: &Machines<HostStore>, group: GroupId) -> bool {
    node.leadership(group).is_some_and(|(leader, _)| leader == Some(node.id())) && !applier.is_quarantined(group)
}

impl Host {
    /// Returns the ID of the host's node, or `None` if the host is down and its disk is empty.
    #[must_use]
    pub fn node_id(&self) -> Option<NodeId> {
        match &self.process {
            Some(process) => Some(process.node.id()),
            None => self.disk.log.node.as_ref().map(|record| record.node),
        }
    }

    /// Returns true if the process may communicate: its boot record is durable and it has not given up its ID.
    #[must_use]
    pub fn is_online(&self) -> bool {
        let durable = self.disk.log.node.as_ref().map(|record| (record.node, record.boot));
        self.process.as_ref().is_some_and(|process| {
            let record = process.node.record();
            durable == Some((record.node, record.boot)) && !record.given_up
        })
    }
}
