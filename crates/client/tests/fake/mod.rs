//! A fake cluster on real sockets. All nodes share the state of one group. Tests can kill or freeze nodes and inject
//! faults.

#![allow(dead_code, reason = "each of the tests that share this uses a part of it")]

mod cuts;
mod usage;
mod watches;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use scatter_protocol::codec::Decode as _;
use scatter_protocol::command::{Command, Condition, Found, LaneUse, Operation, Outcome};
use scatter_protocol::group::{Configuration, Descriptor, Member, Role};
use scatter_protocol::ops::OperationId;
use scatter_protocol::ring::{Key, KeyRange, Position};
use scatter_protocol::scan::{Page, RowsBuilder};
use scatter_protocol::time::LogTime;
use scatter_protocol::txn::{ReadPart, TxnOutcome, TxnRequest};
use scatter_protocol::types::{
    Ballot, ClientId, ClusterId, ConfigurationVersion, GroupId, Incarnation, NodeId, RangeVersion, RequestId, Slot,
    Version,
};
use scatter_protocol::usage::Purpose;
use scatter_wire::frame::decode_batch;
use scatter_wire::handshake;
use scatter_wire::{
    AdminRequest, ClientBody, ClientReply, ClientRequest, Consistency, DEFAULT_FRAME_LIMIT, Description, Epoch,
    FrameBatch, Hello, Identity, LocalNode, LocalReply, NodeInfo, NodeState, PendingInfo, ReadSource, Refusal,
    ReplicaInfo, ReplicaRole, ReplyBody, Timed, Times, Trace,
};
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

pub(crate) const GROUP: GroupId = GroupId(0xabc);
pub(crate) const CLUSTER: ClusterId = ClusterId(0xc1);

/// The timings that nodes report for traced requests.
pub(crate) const TIMES: Times = Times {
    queue: Duration::from_micros(1),
    sync: Duration::from_micros(20),
    agree: Duration::from_micros(300),
    apply: Duration::from_micros(4000),
};

/// A fault to inject into the next write that the leader receives.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    /// Applies the write, then closes the connection without a reply.
    ApplyThenDisconnect,
    /// Closes the connection without applying the write.
    Disconnect,
    /// Rejects the write without applying it.
    Reject(Refusal),
    /// Refuses the write as admission control does. It also refuses a transaction's request that has no scripted reply.
    Shed,
    /// Replies with this outcome without applying or recording the write.
    Answer(Outcome),
    /// Applies the write, but reports an unknown outcome.
    ApplyThenUnknown,
}

/// The state of the fake group.
#[derive(Default)]
pub(crate) struct Group {
    pub(crate) data: BTreeMap<Bytes, (Bytes, Version)>,
    pub(crate) lanes: HashMap<(ClientId, u32), (u64, Outcome)>,
    pub(crate) version: u64,
    /// Every applied command, with its deduplication ID.
    pub(crate) applied: Vec<(LaneUse, Operation)>,
    /// The deduplication ID of every write that reached the leader, including rejected writes.
    pub(crate) arrived: Vec<LaneUse>,
    pub(crate) faults: VecDeque<Fault>,
    pub(crate) leader: Option<NodeId>,
    pub(crate) round: u64,
    pub(crate) admin_requests: Vec<AdminRequest>,
    /// Rejections for the next admin operations, one per attempt.
    pub(crate) rejections: VecDeque<Refusal>,
    /// If set, then after the first admin operation arrives, nodes report that the fake group has been merged into the
    /// group with this ID.
    pub(crate) merge_target: Option<GroupId>,
    /// The nodes that have received a subscription.
    pub(crate) subscribed: BTreeSet<NodeId>,
    pub(crate) reads_by: Vec<NodeId>,
    /// True if followers also serve bounded-staleness reads.
    pub(crate) followers_serve_bounded: bool,
    /// How the leader serves linearizable reads. `None` means lease reads.
    pub(crate) leader_source: Option<ReadSource>,
    /// Nodes that behave as if partitioned from the leader: they know no leader and reject follower reads.
    pub(crate) partitioned: BTreeSet<NodeId>,
    /// The node that received each follower read.
    pub(crate) member_reads: Vec<NodeId>,
    /// While true, reads of the key `slow` get no reply.
    pub(crate) holds_slow: bool,
    /// Puts and reads of this key, including the reads of transactions, are rejected with `Sealed`.
    pub(crate) sealed_key: Option<Key>,
    /// Every request of the transaction protocol that reached the leader.
    pub(crate) txn_requests: Vec<TxnRequest>,
    /// The replies to the next such requests. `None` closes the connection. Further requests get `Unsupported`.
    pub(crate) txn_outcomes: VecDeque<Option<TxnOutcome>>,
}

/// A second group on the same nodes, which owns the end of the ring.
pub(crate) struct Neighbour {
    /// After a range transfer is requested, this many replies to `Describe` still show the operation as pending.
    pub(crate) pending_polls: u32,
    /// True if every member is a voter in this neighbouring group, even a member that is only a learner in the fake
    /// cluster's main group.
    pub(crate) all_vote: bool,
}

pub(crate) const NEIGHBOUR: GroupId = GroupId(0xabd);

/// The start of the neighbour's range.
const NEIGHBOUR_START: u8 = 0xf0;

fn shed() -> ReplyBody {
    ReplyBody::Refused { refusal: Refusal::Overloaded, retry_after_ms: 1, descriptors: Vec::new(), stamp: Version(0) }
}

struct RunningNode {
    id: NodeId,
    address: String,
    stopped: watch::Sender<bool>,
    alive: watch::Sender<bool>,
    accepting: JoinHandle<()>,
}

pub(crate) struct Cluster {
    /// A loopback address unique to this cluster, so that no other test can take a node's port while that node
    /// restarts.
    pub(crate) host: String,
    pub(crate) group: Mutex<Group>,
    pub(crate) cuts: Mutex<cuts::Cuts>,
    nodes: Mutex<Vec<RunningNode>>,
    members: Mutex<Vec<Member>>,
    /// Nodes that appear in descriptions but are not members of the group.
    pub(crate) non_members: Mutex<Vec<(NodeId, String)>>,
    /// The reported state of each node. The default is `Alive`.
    states: Mutex<BTreeMap<NodeId, NodeState>>,
    /// The policy decisions in each node's status, as a JSON array.
    pub(crate) decisions: Mutex<BTreeMap<NodeId, String>>,
    /// Additional JSON fields for each node's status, each preceded by a comma.
    pub(crate) extra_status: Mutex<BTreeMap<NodeId, String>>,
    /// Adds the remaining fields to a status, for the tests that parse it.
    pub(crate) complete_status: OnceLock<fn(String) -> String>,
    /// The zones of nodes that are not in zone `a`.
    pub(crate) zones: Mutex<BTreeMap<NodeId, String>>,
    pub(crate) neighbour: Mutex<Option<Neighbour>>,
    /// The queries for usage that nodes have received.
    pub(crate) usage_queries: Mutex<Vec<(NodeId, Purpose)>>,
    /// The trace contexts that nodes have received.
    pub(crate) traces: Mutex<Vec<Trace>>,
}

impl Cluster {
    /// Starts nodes 1 to `count`, with node 1 as the leader.
    pub(crate) async fn start(count: u64) -> Arc<Self> {
        let group = Group { leader: Some(NodeId(1)), round: 1, version: 1000, ..Group::default() };
        let cluster = Arc::new(Self {
            host: host(),
            group: Mutex::new(group),
            cuts: Mutex::default(),
            nodes: Mutex::default(),
            members: Mutex::default(),
            non_members: Mutex::default(),
            states: Mutex::default(),
            decisions: Mutex::default(),
            extra_status: Mutex::default(),
            complete_status: OnceLock::new(),
            zones: Mutex::default(),
            neighbour: Mutex::default(),
            usage_queries: Mutex::default(),
            traces: Mutex::default(),
        });
        for id in 1..=count {
            let address = cluster.run_node(NodeId(id), &format!("{}:0", cluster.host)).await;
            cluster.members.lock().push(Member {
                node: NodeId(id),
                incarnation: Incarnation(1),
                role: Role::Voter,
                address,
            });
        }
        cluster
    }

    /// Demotes a member to a learner, as after an aborted membership change.
    pub(crate) fn demote_to_learner(&self, node: NodeId) {
        for member in self.members.lock().iter_mut().filter(|member| member.node == node) {
            member.role = Role::Learner;
        }
    }

    /// Runs a node at an address, which must be free.
    pub(crate) async fn run_node(self: &Arc<Self>, id: NodeId, address: &str) -> String {
        let listener = TcpListener::bind(address).await.expect("the address is free");
        let address = listener.local_addr().expect("the listener is bound").to_string();
        let (stop, live) = (watch::Sender::new(false), watch::Sender::new(true));
        let (stopped, mut alive) = (stop.subscribe(), live.subscribe());
        let cluster = Arc::clone(self);
        let own = address.clone();
        let accepting = tokio::spawn(async move {
            loop {
                let accepted = tokio::select! {
                    accepted = listener.accept() => accepted,
                    _ = alive.wait_for(|alive| !alive) => return,
                };
                let Ok((stream, _)) = accepted else { return };
                let served = Arc::clone(&cluster).serve(id, own.clone(), stream, stopped.clone(), alive.clone());
                tokio::spawn(served);
            }
        });
        self.nodes.lock().push(RunningNode { id, address: address.clone(), stopped: stop, alive: live, accepting });
        address
    }

    pub(crate) fn address(&self, id: u64) -> String {
        self.nodes.lock().iter().find(|node| node.id == NodeId(id)).expect("the node runs").address.clone()
    }

    /// Stops a node, closing its port and connections. Returns its address.
    pub(crate) async fn kill(&self, id: u64) -> String {
        let node = {
            let mut nodes = self.nodes.lock();
            let index = nodes.iter().position(|node| node.id == NodeId(id)).expect("the node runs");
            nodes.remove(index)
        };
        node.alive.send_replace(false);
        node.accepting.await.expect("the node ends");
        node.address
    }

    /// Freezes or unfreezes a node. A frozen node accepts connections and requests but does not reply.
    pub(crate) fn freeze(&self, id: u64, frozen: bool) {
        let nodes = self.nodes.lock();
        nodes.iter().find(|node| node.id == NodeId(id)).expect("the node runs").stopped.send_replace(frozen);
    }

    pub(crate) fn elect(&self, id: u64) {
        let mut group = self.group.lock();
        group.leader = Some(NodeId(id));
        group.round += 1;
    }

    /// Leaves the group without a leader.
    pub(crate) fn depose(&self) {
        self.group.lock().leader = None;
    }

    pub(crate) fn inject(&self, fault: Fault) {
        self.group.lock().faults.push_back(fault);
    }

    /// Changes the address that nodes report for a member.
    pub(crate) fn set_address(&self, id: u64, address: &str) {
        let mut members = self.members.lock();
        members.iter_mut().find(|member| member.node == NodeId(id)).expect("a member").address = address.to_owned();
    }

    /// Adds a non-member node to every reply to `Describe`.
    pub(crate) fn add_non_member(&self, id: u64, address: &str) {
        self.non_members.lock().push((NodeId(id), address.to_owned()));
    }

    /// Sets the state that all nodes report for node `id`.
    pub(crate) fn set_state(&self, id: u64, state: NodeState) {
        self.states.lock().insert(NodeId(id), state);
    }

    fn zone(&self, id: NodeId) -> Option<String> {
        self.zones.lock().get(&id).cloned()
    }

    fn state(&self, id: NodeId) -> NodeState {
        self.states.lock().get(&id).copied().unwrap_or(NodeState::Alive)
    }

    pub(crate) fn descriptor(&self) -> Descriptor {
        let is_split = self.neighbour.lock().is_some();
        let group = self.group.lock();
        let heir = group.merge_target.filter(|_| !group.admin_requests.is_empty());
        Descriptor {
            group: heir.unwrap_or(GROUP),
            configuration: Configuration { version: ConfigurationVersion(1), members: self.members.lock().clone() },
            range_version: RangeVersion(1 + u64::from(is_split) + u64::from(heir.is_some()) + group.range_transfers()),
            range: if is_split {
                KeyRange { start: Position::first(), end: neighbour_start() }
            } else {
                KeyRange::whole()
            },
            leader: group.leader,
            ballot: Ballot { round: group.round, node: group.leader.unwrap_or(NodeId(1)), incarnation: Incarnation(1) },
        }
    }

    /// Returns the neighbour's descriptor, and whether the neighbour has a pending operation.
    fn described_neighbour(&self) -> Option<(Descriptor, bool)> {
        let mut own = self.descriptor();
        let range_transfers = self.group.lock().range_transfers();
        let mut neighbour = self.neighbour.lock();
        let neighbour = neighbour.as_mut()?;
        for member in own.configuration.members.iter_mut().filter(|_| neighbour.all_vote) {
            member.role = Role::Voter;
        }
        let held = range_transfers > 0 && neighbour.pending_polls > 0;
        neighbour.pending_polls -= u32::from(held);
        // The descriptor already shows the new range version while the operation is still pending.
        let range_version = RangeVersion(2 + range_transfers);
        let range = KeyRange { start: neighbour_start(), end: Position::first() };
        Some((Descriptor { group: NEIGHBOUR, range_version, range, ..own }, held))
    }

    async fn serve(
        self: Arc<Self>,
        id: NodeId,
        address: String,
        mut stream: TcpStream,
        mut stopped: watch::Receiver<bool>,
        mut alive: watch::Receiver<bool>,
    ) {
        if stopped.wait_for(|stopped| !stopped).await.is_err() {
            return;
        }
        let introduced = handshake::accept(&mut stream).await.expect("a valid handshake");
        let Hello::Client { cluster_name, .. } = introduced.hello else { panic!("expected a client hello") };
        assert_eq!(cluster_name, "fake");
        let identity = identity(cluster_name, id, address.clone());
        if handshake::welcome(&mut stream, identity).await.is_err() {
            return;
        }
        let mut buffer = introduced.buffer;
        buffer.set_limit(DEFAULT_FRAME_LIMIT);
        let (mut reader, mut writer) = stream.into_split();
        let (replies, mut outgoing) = mpsc::unbounded_channel::<ClientReply>();
        let write = async move {
            while let Some(reply) = outgoing.recv().await {
                let mut batch = FrameBatch::new(DEFAULT_FRAME_LIMIT);
                batch.push(&reply).expect("the reply fits");
                let bytes: BytesMut = batch.take();
                if writer.write_all(&bytes).await.is_err() {
                    return;
                }
            }
        };
        let read = async move {
            loop {
                while let Ok(Some(frame)) = buffer.next_frame() {
                    for request in decode_batch::<ClientRequest>(frame).expect("requests") {
                        if stopped.wait_for(|stopped| !stopped).await.is_err() {
                            return;
                        }
                        let Some(body) = self.answer(id, &address, &request) else { return };
                        if let ClientBody::Read { key, .. } | ClientBody::MemberRead { key } = &request.body
                            && key.bytes() == "slow"
                            && self.group.lock().holds_slow
                        {
                            continue;
                        }
                        if replies.send(ClientReply { id: request.id, body }).is_err() {
                            return;
                        }
                    }
                }
                match reader.read_buf(buffer.space()).await {
                    Ok(read) if read > 0 => buffer.filled(read),
                    _ => return,
                }
            }
        };
        tokio::select! {
            () = read => {}
            () = write => {}
            _ = alive.wait_for(|alive| !alive) => {}
        }
    }

    /// Returns the reply to a request, or `None` to close the connection.
    fn answer(&self, id: NodeId, address: &str, request: &ClientRequest) -> Option<ReplyBody> {
        match &request.body {
            ClientBody::Read { key, .. }
            | ClientBody::Txn { request: TxnRequest::Read { read: ReadPart { key, .. } } }
                if self.is_sealed(key) =>
            {
                Some(self.reject(Refusal::Sealed))
            }
            ClientBody::Describe => Some(ReplyBody::Description { description: self.describe(id, address) }),
            ClientBody::MemberRead { .. } | ClientBody::MemberScan { .. } => Some(self.member_read(id, &request.body)),
            ClientBody::Scan { .. } | ClientBody::Wait { .. } | ClientBody::Leave { .. } => None,
            ClientBody::Sessions { .. }
            | ClientBody::CheckSession { .. }
            | ClientBody::LookUpSessions { .. }
            | ClientBody::Partitions { .. }
            | ClientBody::WatchHistory { .. } => None,
            ClientBody::Usage { query } => Some(self.usage(id, query)),
            ClientBody::FindRecord { .. } => Some(ReplyBody::Recorded { is_recorded: true }),
            ClientBody::Watch { poll } if self.leads(id) => Some(self.poll(poll)),
            ClientBody::Watch { .. } => Some(self.reject(Refusal::NotLeader)),
            ClientBody::Subscribe { .. } => {
                self.group.lock().subscribed.insert(id);
                Some(ReplyBody::Left)
            }
            ClientBody::Locate { .. } => Some(ReplyBody::Located { descriptors: vec![self.descriptor()] }),
            ClientBody::Traced { request: traced } => {
                self.traces.lock().push(traced.trace.clone());
                let body = self.answer(id, address, &ClientRequest { body: traced.body.clone(), ..request.clone() })?;
                Some(if traced.trace.times {
                    ReplyBody::Timed { reply: Box::new(Timed { times: TIMES, body }) }
                } else {
                    body
                })
            }
            ClientBody::Read { key, consistency } => {
                let stale = *consistency == Consistency::Any
                    || (matches!(consistency, Consistency::Bounded { .. })
                        && self.group.lock().followers_serve_bounded);
                if !stale && !self.leads(id) {
                    return Some(self.reject(Refusal::NotLeader));
                }
                let leader_source = self.group.lock().leader_source.unwrap_or(ReadSource::Lease);
                let path = if *consistency == Consistency::Linearizable { leader_source } else { ReadSource::Stale };
                Some(self.value(id, key, path))
            }
            ClientBody::CutPage { .. } | ClientBody::RangeCutPage { .. } => Some(self.cut_page(id)),
            ClientBody::Cut { command } if self.leads(id) => Some(self.cut_command(command)),
            ClientBody::Cut { .. } => Some(self.reject(Refusal::NotLeader)),
            ClientBody::Txn { .. } if !self.leads(id) => Some(self.reject(Refusal::NotLeader)),
            ClientBody::Txn { request } => {
                let mut group = self.group.lock();
                group.txn_requests.push(request.clone());
                if group.txn_outcomes.is_empty() && group.faults.pop_front_if(|fault| *fault == Fault::Shed).is_some() {
                    return Some(shed());
                }
                let outcome = group.txn_outcomes.pop_front().unwrap_or(Some(TxnOutcome::Unsupported))?;
                Some(ReplyBody::Txn { outcome, group: GROUP, epoch: epoch(), stamp: Version(group.version) })
            }
            ClientBody::Write { command } => {
                let command = Command::from_all(command.clone()).expect("a command");
                if !self.leads(id) {
                    return Some(self.reject(Refusal::NotLeader));
                }
                if matches!(&command.operation, Operation::Put { key, .. } if self.is_sealed(key)) {
                    return Some(self.reject(Refusal::Sealed));
                }
                self.write(command)
            }
            ClientBody::Administer { request: AdminRequest::Drain { on } } => {
                self.group.lock().admin_requests.push(AdminRequest::Drain { on: *on });
                self.states.lock().insert(id, if *on { NodeState::Draining } else { NodeState::Alive });
                Some(ReplyBody::Administered { json: format!("{{\"draining\":{on}}}") })
            }
            ClientBody::Administer { request: request @ AdminRequest::DrainUntilRestart } => {
                self.group.lock().admin_requests.push(request.clone());
                self.states.lock().insert(id, NodeState::Draining);
                Some(ReplyBody::Administered { json: r#"{"draining":true}"#.into() })
            }
            ClientBody::Administer { request: AdminRequest::Status | AdminRequest::GroupStatus { .. } } => {
                let decisions = self.decisions.lock().get(&id).cloned().unwrap_or_else(|| "[]".into());
                let told = self.extra_status.lock().get(&id).cloned().unwrap_or_default();
                let json = format!("{{\"min_size\":3,\"policy\":{decisions}{told}}}");
                Some(ReplyBody::Administered {
                    json: self.complete_status.get().into_iter().fold(json, |json, add| add(json)),
                })
            }
            ClientBody::Administer { request: AdminRequest::Reports | AdminRequest::LeaveReport { .. } } => {
                Some(ReplyBody::Administered { json: String::new() })
            }
            ClientBody::Administer { request } => {
                let held = self.neighbour.lock().as_ref().is_some_and(|neighbour| neighbour.pending_polls > 0);
                if group_of(request) == Some(NEIGHBOUR) && held {
                    return Some(self.reject(Refusal::Conflict { text: "another operation holds the group".into() }));
                }
                if !self.leads(id) {
                    return Some(self.reject(Refusal::NotLeader));
                }
                let refusal = self.group.lock().rejections.pop_front();
                if let Some(refusal) = refusal {
                    return Some(self.reject(refusal));
                }
                self.group.lock().admin_requests.push(request.clone());
                if let AdminRequest::TransferLeader { to, dry_run: true, .. } = request {
                    let to = to.unwrap_or(NodeId(2));
                    return Some(ReplyBody::Administered { json: format!("{{\"dry_run\":true,\"to\":\"{to}\"}}") });
                }
                if self.group.lock().merge_target.is_some() {
                    return Some(self.reject(Refusal::NoLeader));
                }
                Some(ReplyBody::Administered { json: "{\"done\":true}".into() })
            }
        }
    }

    fn value(&self, id: NodeId, key: &Key, path: ReadSource) -> ReplyBody {
        let mut group = self.group.lock();
        group.reads_by.push(id);
        let found = group.data.get(key.bytes()).map(|(value, version)| Found {
            version: *version,
            modified: LogTime(version.0),
            value: value.clone(),
        });
        let staleness_ms = Some(if path == ReadSource::Stale { 7 } else { 0 });
        ReplyBody::Value {
            found,
            attributes: Default::default(),
            group: GROUP,
            epoch: epoch(),
            path,
            staleness_ms,
            stamp: Version(group.version),
        }
    }

    fn member_read(&self, id: NodeId, body: &ClientBody) -> ReplyBody {
        self.group.lock().member_reads.push(id);
        if self.group.lock().partitioned.contains(&id) {
            let mut own = Descriptor { leader: None, ..self.descriptor() };
            own.ballot.round += 1;
            let (refusal, descriptors) = (Refusal::NoLeader, vec![own]);
            return ReplyBody::Refused { refusal, retry_after_ms: 0, descriptors, stamp: Version(0) };
        }
        let by_lease = self.group.lock().leader_source.is_none();
        let path = if by_lease { ReadSource::MemberInLeaseMode } else { ReadSource::Member };
        if let ClientBody::MemberRead { key } = body {
            self.value(id, key, path)
        } else {
            let page = Page { rows: RowsBuilder::new(false).finish(), rest: None };
            ReplyBody::Page { page, group: GROUP, epoch: epoch(), path, staleness_ms: Some(0) }
        }
    }

    fn write(&self, command: Command) -> Option<ReplyBody> {
        let lane = command.lane.expect("every write has a lane");
        let fault = {
            let mut group = self.group.lock();
            group.arrived.push(lane);
            group.faults.pop_front()
        };
        match fault {
            Some(Fault::Disconnect) => None,
            Some(Fault::Reject(refusal)) => Some(self.reject(refusal)),
            Some(Fault::Shed) => Some(shed()),
            Some(Fault::Answer(outcome)) => Some(self.outcome(outcome)),
            Some(Fault::ApplyThenDisconnect) => {
                self.apply(lane, command.operation);
                None
            }
            Some(Fault::ApplyThenUnknown) => {
                self.apply(lane, command.operation);
                Some(self.reject(Refusal::Unknown))
            }
            None => {
                let outcome = self.apply(lane, command.operation);
                Some(self.outcome(outcome))
            }
        }
    }

    fn apply(&self, lane: LaneUse, operation: Operation) -> Outcome {
        let mut group = self.group.lock();
        if let Some((sequence, outcome)) = group.lanes.get(&(lane.client_id, lane.lane)) {
            if *sequence == lane.sequence {
                return outcome.clone();
            }
            if *sequence > lane.sequence {
                return Outcome::Unknown;
            }
        }
        group.version += 1;
        let version = Version(group.version);
        let outcome = match &operation {
            Operation::Put { key, value, condition, .. } => {
                let current = group.data.get(key.bytes()).map(|(_, version)| *version);
                if *condition == Condition::Absent && current.is_some() {
                    Outcome::ConditionFailed { index: 0, current }
                } else {
                    group.data.insert(key.bytes().clone(), (value.clone(), version));
                    Outcome::Written { version, created: current.is_none() }
                }
            }
            Operation::Delete { key, .. } => match group.data.remove(key.bytes()) {
                Some(_) => Outcome::Deleted { version },
                None => Outcome::NotFound,
            },
            Operation::Batch { writes, .. } => Outcome::BatchWritten { versions: vec![version; writes.len()] },
        };
        group.applied.push((lane, operation));
        group.lanes.insert((lane.client_id, lane.lane), (lane.sequence, outcome.clone()));
        outcome
    }

    fn is_sealed(&self, key: &Key) -> bool {
        self.group.lock().sealed_key.as_ref() == Some(key)
    }

    fn leads(&self, id: NodeId) -> bool {
        self.group.lock().leader == Some(id)
    }

    fn outcome(&self, outcome: Outcome) -> ReplyBody {
        ReplyBody::Outcome { outcome, group: GROUP, epoch: epoch(), stamp: Version(self.group.lock().version) }
    }

    fn reject(&self, refusal: Refusal) -> ReplyBody {
        let stamp = Version(self.group.lock().version);
        ReplyBody::Refused { refusal, retry_after_ms: 0, descriptors: vec![self.descriptor()], stamp }
    }

    fn describe(&self, id: NodeId, address: &str) -> Description {
        let leads = self.leads(id);
        let descriptor = self.descriptor();
        let neighbour = self.described_neighbour();
        let replica = |descriptor: &Descriptor, held: bool| ReplicaInfo {
            group: descriptor.group,
            incarnation: Incarnation(1),
            role: if leads { ReplicaRole::Leader } else { ReplicaRole::Follower },
            ballot: descriptor.ballot,
            decided: Slot(9),
            applied: Slot(9),
            keys: 3,
            bytes: 33,
            operations_per_second: 0,
            pending: held.then(|| PendingInfo {
                operation: OperationId { coordinator: GROUP, slot: Slot(9) },
                gains: false,
                other: GROUP,
                merge: false,
                moving: descriptor.range.clone(),
                age_ms: 1,
            }),
            range_version: descriptor.range_version,
        };
        let members = descriptor.configuration.members.iter();
        Description {
            cluster_name: "fake".into(),
            cluster: Some(CLUSTER),
            node: NodeInfo {
                node: id,
                peer_address: address.to_owned(),
                http_address: String::new(),
                zone: self.zone(id).unwrap_or_else(|| "a".into()),
                state: self.state(id),
                replicas: if descriptor.configuration.member(id).is_none() {
                    Vec::new()
                } else {
                    let own = (&descriptor, false);
                    let theirs = neighbour.iter().map(|(descriptor, held)| (descriptor, *held));
                    std::iter::once(own).chain(theirs).map(|(descriptor, held)| replica(descriptor, held)).collect()
                },
            },
            nodes: members
                .map(|member| (member.node, member.address.clone()))
                .chain(self.non_members.lock().iter().cloned())
                .filter(|(node, _)| *node != id)
                .map(|(node, peer_address)| NodeInfo {
                    node,
                    peer_address,
                    http_address: String::new(),
                    zone: self.zone(node).unwrap_or_default(),
                    state: self.state(node),
                    replicas: Vec::new(),
                })
                .collect(),
            descriptors: neighbour.into_iter().map(|(neighbour, _)| neighbour).chain([descriptor]).collect(),
        }
    }
}

impl Group {
    /// Returns the number of executed range transfers.
    fn range_transfers(&self) -> u64 {
        let is_transfer = |order: &&AdminRequest| {
            matches!(order, AdminRequest::TakeOver { dry_run: false, .. } | AdminRequest::MergeWith { .. })
        };
        self.admin_requests.iter().filter(is_transfer).count() as u64
    }
}

pub(crate) fn identity(cluster_name: String, node: NodeId, peer_address: String) -> Identity {
    Identity {
        cluster_name,
        cluster: Some(CLUSTER),
        node,
        boot: 1,
        nonce: 1,
        earlier: Vec::new(),
        peer_address,
        http_address: String::new(),
        zone: "a".into(),
    }
}

/// A node of the fake cluster that is called in-process.
#[derive(Clone)]
pub(crate) struct InProcessNode {
    cluster: Arc<Cluster>,
    identity: Identity,
    writes: Arc<Mutex<usize>>,
}

impl InProcessNode {
    /// Creates a local node that advertises `address`, which need not be reachable.
    pub(crate) fn new(cluster: &Arc<Cluster>, id: u64, address: &str) -> Self {
        let identity = identity(String::new(), NodeId(id), address.to_owned());
        Self { cluster: Arc::clone(cluster), identity, writes: Arc::default() }
    }

    /// Returns the number of writes that the node has received.
    pub(crate) fn writes(&self) -> usize {
        *self.writes.lock()
    }
}

impl std::fmt::Debug for InProcessNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.identity.fmt(f)
    }
}

impl LocalNode for InProcessNode {
    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn serve(&self, body: ClientBody, budget_ms: u32, reply: LocalReply) {
        *self.writes.lock() += usize::from(matches!(body, ClientBody::Write { .. }));
        let request = ClientRequest { id: RequestId(1), budget_ms, flow: 0, body };
        if let Some(answer) = self.cluster.answer(self.identity.node, &self.identity.peer_address, &request) {
            drop(reply.send(Ok(answer)));
        }
    }
}

fn group_of(request: &AdminRequest) -> Option<GroupId> {
    match request {
        AdminRequest::Split { group, .. }
        | AdminRequest::TakeOver { group, .. }
        | AdminRequest::MergeWith { group, .. } => Some(*group),
        _ => None,
    }
}

fn neighbour_start() -> Position {
    Position(Bytes::from_static(&[NEIGHBOUR_START]))
}

fn epoch() -> Epoch {
    Epoch { configuration: ConfigurationVersion(1), range: RangeVersion(1) }
}

fn host() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let network = std::process::id() + number / 250;
    format!("127.{}.{}.{}", 1 + network % 250, network / 250 % 250, 1 + number % 250)
}
