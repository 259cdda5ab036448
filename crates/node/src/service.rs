//! Dispatches client requests that arrive on the peer port or from tasks in this process.
//!
//! Reads that the read gate permits are served on the calling thread. Writes, admin operations and ReadIndex
//! confirmations go to the driver. Requests are never forwarded to other nodes: the client gets routing hints instead.

mod drain_mark;
mod pages;
mod reads;

pub(crate) use pages::MOST_PAGES;
pub use reads::Here;

use crate::apply::{Asker, WaitJob};
use crate::courier::Courier;
use crate::events::{Event, Inbox, ReadAt, Reader, Waiter};
use crate::follow::Follower;
use crate::orders;
use crate::serving::{Depth, Held, Served, Serving};
use crate::transport::{ClientService, Incoming};
use bytes::Bytes;
use drain_mark::DrainMark;
use pages::PageReaders;
use scatter_core::codec::Decode;
use scatter_core::command::Command;
use scatter_core::ops::admin::{Order, Side};
use scatter_core::ops::claims::RecoveryOrder;
use scatter_core::ring::{Key, Position};
use scatter_core::store::StoreError;
use scatter_core::types::{GroupId, NodeId, RangeVersion};
use scatter_core::wait::{Ask, MAX_WAITERS};
use scatter_wire::{
    AdminRequest, Boundary, ClientBody, Consistency, Description, Identity, LocalNode, LocalReply, NodeInfo, NodeState,
    Refusal, ReplicaInfo, ReplicaRole, ReplyBody, Traced,
};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};

/// The maximum number of concurrent searches for a split point.
const MOST_LOOKS: usize = 2;

/// The node's request handler. It can be used from any thread.
#[derive(Clone)]
pub struct NodeService {
    serving: Arc<Serving>,
    inbox: Arc<Inbox>,
    /// Batches the reads and writes of local tasks into the inbox.
    courier: Arc<Courier<Event>>,
    identity: Arc<Identity>,
    /// Persists the draining state across restarts.
    drain_mark: Arc<DrainMark>,
    /// Limits concurrent searches for a split point, which read a lot of data.
    looks: Arc<Semaphore>,
    page_readers: Arc<PageReaders>,
    /// Limits concurrent long polls.
    waiters: Arc<Semaphore>,
}

/// The parameters of [`AdminRequest::Split`].
struct SplitOrder {
    group: GroupId,
    at: Option<Boundary>,
    range_version: Option<RangeVersion>,
    dry_run: bool,
}

/// The parameters of [`AdminRequest::TakeOver`].
struct TakeOverOrder {
    group: GroupId,
    from: Side,
    boundary: Option<Position>,
    range_version: Option<RangeVersion>,
    loser: Option<(GroupId, RangeVersion)>,
    dry_run: bool,
}

impl std::fmt::Debug for NodeService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeService").field("node", &self.identity.node).finish_non_exhaustive()
    }
}

impl NodeService {
    /// Creates the service and starts its scan threads.
    pub fn new(
        serving: Arc<Serving>,
        inbox: Arc<Inbox>,
        identity: Identity,
        drain_mark: PathBuf,
    ) -> std::io::Result<Self> {
        let (identity, drain_mark) = (Arc::new(identity), Arc::new(DrainMark::new(drain_mark)));
        let (looks, waiters) = (Arc::new(Semaphore::new(MOST_LOOKS)), Arc::new(Semaphore::new(MAX_WAITERS)));
        let courier = Courier::new({
            let inbox = inbox.clone();
            move |events| inbox.extend(events)
        });
        Ok(Self {
            serving,
            inbox,
            courier,
            identity,
            drain_mark,
            looks,
            page_readers: Arc::new(PageReaders::start()?),
            waiters,
        })
    }

    /// Returns the node's ID.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.identity.node
    }

    /// Returns the state shared between the node's threads.
    #[must_use]
    pub fn serving(&self) -> &Arc<Serving> {
        &self.serving
    }

    /// Handles a request. `waiter` may receive the reply after this call returns.
    pub fn take(&self, body: ClientBody, waiter: Waiter) {
        match body {
            ClientBody::Read { key, consistency } => self.read(key, consistency, ReadAt::Leader, Depth::Memory, waiter),
            ClientBody::MemberRead { key } => {
                self.read(key, Consistency::Linearizable, ReadAt::Voter, Depth::Memory, waiter)
            }
            ClientBody::Write { command } => self.write(command, waiter),
            ClientBody::Describe => waiter.answer(ReplyBody::Description { description: self.describe() }),
            ClientBody::Administer { request } => self.administer(request, waiter),
            ClientBody::Locate { position } => {
                waiter.answer(ReplyBody::Located { descriptors: self.serving.hints(position.position()) });
            }
            ClientBody::Scan { scan, limits, consistency } => {
                self.scan(scan, limits, consistency, ReadAt::Leader, waiter)
            }
            ClientBody::MemberScan { scan, limits } => {
                self.scan(scan, limits, Consistency::Linearizable, ReadAt::Voter, waiter)
            }
            ClientBody::Wait { ask } => self.wait(ask, waiter),
            ClientBody::Leave { waiter: number } => {
                self.inbox.push(Event::Wait(Box::new(WaitJob::Leave(number, waiter))))
            }
            ClientBody::Traced { request } => {
                let Traced { trace, body } = *request;
                let follower = Follower::new(trace, &body, waiter);
                self.take(body, Waiter::Followed(Box::new(follower)));
            }
        }
    }

    fn wait(&self, ask: Ask, waiter: Waiter) {
        let Some(served) = self.serving.find(&ask.key) else { return waiter.answer(self.not_owner(Some(&ask.key))) };
        let Ok(place) = self.waiters.clone().try_acquire_owned() else {
            return waiter.answer(ReplyBody::refused(Refusal::Overloaded));
        };
        self.inbox.push(Event::Wait(Box::new(WaitJob::Ask(served.group, ask, Asker { waiter, place }))));
    }

    fn write(&self, bytes: Bytes, waiter: Waiter) {
        let command = match Command::from_all(bytes.clone()) {
            Ok(command) => command,
            Err(error) => {
                return waiter.answer(ReplyBody::refused(Refusal::Malformed { text: error.to_string() }));
            }
        };
        let keys = command.operation.keys();
        let Some(served) = keys.first().and_then(|key| self.serving.find(key)) else {
            return waiter.answer(self.not_owner(keys.first().copied()));
        };
        let leader = self.serving.leadership.load().get(&served.group).and_then(|leadership| leadership.leader);
        // Only an up-to-date leader can tell that a batch spans groups. Another replica may have an unapplied merge.
        let knows = leader == Some(self.identity.node) && served.word.settled();
        if knows && spans_groups(&served, &keys) {
            let service = self.clone();
            tokio::spawn(async move { service.write_spanning(served.group, bytes, waiter).await });
            return;
        }
        if let Some(key) = keys.first() {
            served.figures.on_write(key);
        }
        let is_local = matches!(waiter, Waiter::Task(_));
        let event = Event::Propose { group: served.group, command: bytes, waiter };
        if is_local { self.courier.send(event) } else { self.inbox.push(event) }
    }

    /// Handles a batch whose keys appear to span several groups. The batch is rejected as malformed only after a
    /// majority has confirmed the leader.
    async fn write_spanning(&self, group: GroupId, bytes: Bytes, waiter: Waiter) {
        let (reader, leave) = oneshot::channel();
        self.inbox.push(Event::Read { group, at: ReadAt::Leader, reader: Reader::Beside(reader) });
        let confirmed = leave.await.is_ok();
        let Ok(command) = Command::from_all(bytes.clone()) else { return };
        let keys = command.operation.keys();
        let served = keys.first().and_then(|key| self.serving.find(key));
        match served.filter(|served| confirmed && served.group == group) {
            // The neighbour may already own the sealed range, and with it all keys of the batch.
            Some(served) if keys.first().is_some_and(|key| is_sealed(&served, key)) => {
                waiter.answer(ReplyBody::refused(Refusal::Sealed));
            }
            Some(served) if spans_groups(&served, &keys) => {
                let text = "the keys of a batch must belong to one group".to_owned();
                waiter.answer(ReplyBody::refused(Refusal::Malformed { text }));
            }
            Some(_) => self.inbox.push(Event::Propose { group, command: bytes, waiter }),
            None => waiter.answer(self.not_owner(keys.first().copied())),
        }
    }

    fn administer(&self, request: AdminRequest, waiter: Waiter) {
        match request {
            AdminRequest::Status => {
                let json = crate::status::status(&self.serving, &self.identity).to_string();
                waiter.answer(ReplyBody::Administered { json });
            }
            AdminRequest::ChangeMembers { group, add, remove, version, dry_run } => {
                match orders::with_members(&self.serving, self.identity.node, group, version) {
                    Err(refused) => waiter.answer(refused),
                    Ok(served) if dry_run => {
                        waiter.answer(planned(crate::status::plan_members(&served, &add, &remove)));
                    }
                    Ok(_) => self.inbox.push(Event::ChangeMembers { group, add, remove, version, waiter }),
                }
            }
            AdminRequest::TransferLeader { group, to, dry_run: false } => {
                self.inbox.push(Event::HandOver { group, to, waiter });
            }
            AdminRequest::Split { group, at, range_version, dry_run } => {
                self.split(SplitOrder { group, at, range_version, dry_run }, waiter);
            }
            AdminRequest::TakeOver { group, from, boundary, range_version, dry_run } => {
                let boundary = boundary.map(Position::from);
                self.take_over(TakeOverOrder { group, from, boundary, range_version, loser: None, dry_run }, waiter);
            }
            AdminRequest::MergeWith { group, from, range_version, loser, loser_version } => {
                let (loser, boundary, dry_run) = (Some((loser, loser_version)), None, false);
                self.take_over(TakeOverOrder { group, from, boundary, range_version, loser, dry_run }, waiter);
            }
            AdminRequest::Drain { on } => self.drain(on, on, waiter),
            AdminRequest::DrainUntilRestart => self.drain(true, false, waiter),
            AdminRequest::Recover { group, survivors } => {
                let order = RecoveryOrder { survivors, ..RecoveryOrder::default() };
                self.inbox.push(Event::Recover { group, order, waiter });
            }
            AdminRequest::RecoverBeside { group, order } => {
                self.inbox.push(Event::Recover { group, order, waiter });
            }
            AdminRequest::Condemn { nodes } => self.inbox.push(Event::Condemn { nodes, waiter }),
            AdminRequest::TransferLeader { group, to, dry_run: true } => match (self.led(group), to) {
                (Err(refused), _) => waiter.answer(refused),
                (Ok(()), Some(_)) => waiter.answer(planned(crate::status::plan_transfer(&self.serving, group, to))),
                (Ok(()), None) => self.inbox.push(Event::NameHeir { group, waiter }),
            },
        }
    }

    /// Starts or cancels draining. `persist` sets whether the node is draining after its next restart.
    fn drain(&self, on: bool, for_good: bool, waiter: Waiter) {
        let (mark, inbox) = (self.drain_mark.clone(), self.inbox.clone());
        tokio::task::spawn_blocking(move || {
            mark.set(for_good, |marked| match marked {
                Ok(()) => inbox.push(Event::SetDraining { on, waiter }),
                Err(refusal) => waiter.answer(ReplyBody::refused(refusal)),
            });
        });
    }

    /// Handles a split request. Without a boundary, the group's midpoint is first found on a blocking thread.
    fn split(&self, order: SplitOrder, waiter: Waiter) {
        let group = order.group;
        let served = match orders::ready(&self.serving, self.identity.node, group, order.range_version) {
            Ok(served) => served,
            Err(refused) => return waiter.answer(refused),
        };
        if let Some(at) = order.at {
            return self.split_at(&served, at.into(), order.dry_run, waiter);
        }
        let Ok(look) = self.looks.clone().try_acquire_owned() else {
            return waiter.answer(ReplyBody::refused(Refusal::Overloaded));
        };
        let service = self.clone();
        tokio::task::spawn_blocking(move || {
            let middle = orders::middle(&service.serving, &served);
            drop(look);
            match middle {
                Ok(Some(at)) => service.split_at(&served, at, order.dry_run, waiter),
                Ok(None) => waiter.answer(orders::conflict("the group has fewer than two keys")),
                Err(error) => waiter.answer(failed(&error)),
            }
        });
    }

    fn split_at(&self, served: &Served, at: Position, dry_run: bool, waiter: Waiter) {
        match orders::plan_split(served, &at) {
            Ok(plan) if dry_run => waiter.answer(ReplyBody::Administered { json: plan.to_string() }),
            Ok(_) => {
                let (group, range_version) = (served.group, Some(served.range_version));
                self.inbox.push(Event::Reshape {
                    group,
                    order: Order::Split { at },
                    range_version,
                    loser: None,
                    waiter,
                });
            }
            Err(refused) => waiter.answer(refused),
        }
    }

    /// Handles a merge or repartition request.
    fn take_over(&self, order: TakeOverOrder, waiter: Waiter) {
        let TakeOverOrder { group, from, boundary, range_version, loser, dry_run } = order;
        let ready = orders::ready(&self.serving, self.identity.node, group, range_version);
        match ready.and_then(|served| orders::plan_takeover(&served, from, boundary.as_ref())) {
            Ok(plan) if dry_run => waiter.answer(ReplyBody::Administered { json: plan.to_string() }),
            Ok(_) => {
                let order = Order::TakeOver { from, boundary };
                self.inbox.push(Event::Reshape { group, order, range_version, loser, waiter });
            }
            Err(refused) => waiter.answer(refused),
        }
    }

    fn led(&self, group: GroupId) -> Result<(), ReplyBody> {
        orders::led(&self.serving, self.identity.node, group).map(drop)
    }

    fn not_owner(&self, key: Option<&Key>) -> ReplyBody {
        key.map_or(ReplyBody::refused(Refusal::NotOwner), |key| self.not_owner_of(&key.position()))
    }

    fn not_owner_of(&self, position: &Position) -> ReplyBody {
        let descriptors = self.serving.hints(position);
        ReplyBody::Refused { refusal: Refusal::NotOwner, retry_after_ms: 0, descriptors, stamp: Default::default() }
    }

    fn describe(&self) -> Description {
        let view = self.serving.view.load();
        let replicas = view.replicas.iter().map(|status| self.replica(status)).collect();
        let state = if view.cluster.is_none() {
            NodeState::Joining
        } else if view.draining {
            if view.replicas.is_empty() { NodeState::Drained } else { NodeState::Draining }
        } else {
            NodeState::Alive
        };
        let own = NodeInfo {
            node: self.identity.node,
            peer_address: self.identity.peer_address.clone(),
            http_address: self.identity.http_address.clone(),
            zone: self.identity.zone.clone(),
            state,
            replicas,
        };
        let others = view.nodes.iter().filter(|node| node.node != self.identity.node);
        Description {
            cluster_name: self.identity.cluster_name.clone(),
            cluster: view.cluster,
            node: own,
            descriptors: self.serving.known_descriptors(),
            nodes: others.chain(&view.resolved).cloned().collect(),
        }
    }

    fn replica(&self, status: &scatter_core::node::ReplicaStatus) -> ReplicaInfo {
        let served = self.serving.group(status.replica.group);
        let figure =
            |read: fn(&crate::serving::Figures) -> u64| served.as_ref().map_or(0, |served| read(&served.figures));
        ReplicaInfo {
            group: status.replica.group,
            incarnation: status.replica.incarnation,
            role: match status.role {
                "leader" => ReplicaRole::Leader,
                "learner" => ReplicaRole::Learner,
                "joining" => ReplicaRole::Joining,
                "merged" => ReplicaRole::Merged,
                _ => ReplicaRole::Follower,
            },
            ballot: status.ballot,
            decided: status.decided,
            applied: status.applied,
            keys: figure(|figures| figures.keys.load(Ordering::Relaxed)),
            bytes: figure(|figures| figures.bytes.load(Ordering::Relaxed)),
            operations_per_second: figure(|figures| figures.per_second.load(Ordering::Relaxed)),
            pending: served.as_ref().and_then(|served| served.held.as_ref()).map(Held::info),
            range_version: served.as_ref().map_or(RangeVersion(0), |served| served.range_version),
        }
    }
}

/// Returns true if the group is transferring `key` to a neighbour.
fn is_sealed(served: &Served, key: &Key) -> bool {
    served.held.as_ref().is_some_and(|held| !held.gains && held.moving.contains(&key.position()))
}

/// Returns true if any key is outside the group's range.
fn spans_groups(served: &Served, keys: &[&Key]) -> bool {
    keys.iter().any(|key| !served.range.contains(&key.position()))
}

/// Rounds up to milliseconds, so that staleness is never understated.
fn whole_milliseconds(span: Duration) -> u64 {
    u64::try_from(span.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

pub(crate) fn planned(answer: Result<serde_json::Value, String>) -> ReplyBody {
    match answer {
        Ok(plan) => ReplyBody::Administered { json: plan.to_string() },
        Err(text) => ReplyBody::refused(Refusal::Conflict { text }),
    }
}

pub(crate) fn failed(error: &StoreError) -> ReplyBody {
    ReplyBody::refused(Refusal::Unavailable { text: error.to_string() })
}

impl ClientService for NodeService {
    fn serve(&self, batch: Vec<Incoming>) {
        for Incoming { request, responder } in batch {
            self.take(request.into_inner().0.body, Waiter::Client(responder));
        }
    }
}

impl LocalNode for NodeService {
    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn serve(&self, body: ClientBody, _budget_ms: u32, reply: LocalReply) {
        self.take(body, Waiter::Task(reply));
    }
}
