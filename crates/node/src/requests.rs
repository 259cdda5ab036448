//! Dispatches client requests that arrive on the peer port or from tasks in this process.
//!
//! Lease reads and stale reads are served on the calling thread if the replica's `ReadGate` permits them. Writes, admin
//! operations and ReadIndex confirmations go to the driver. Requests are never forwarded to other nodes: the client
//! gets routing hints instead.

mod admin;
pub mod admission;
pub mod backend;
mod cuts;
mod drain_marker;
mod gateway_reports;
mod pages;
mod partitions;
mod reads;
mod reports;
pub mod resolver_calls;
pub(crate) mod session_guard;
mod sessions;
pub mod trace;
mod transactions;
mod usage;
mod watches;

pub(crate) use pages::MAX_PAGES;
pub use reads::LocalRead;
pub(crate) use transactions::read_bytes;
pub(crate) use watches::{MAX_WATCH_POLLS, poll_weight};

use crate::apply::{LongPollJob, LongPollWaiter, WatchJob};
use crate::driver::events::{Event, Inbox, ReadAt, Reader, Waiter};
use crate::requests::trace::TracedWaiter;
use crate::serving::{ReplicaView, ServingState};
use crate::threads::batcher::Batcher;
use crate::threads::client_threads::ClientThreads;
use crate::transport::{ClientService, IncomingRequest};
use bytes::Bytes;
use drain_marker::DrainMarker;
use gateway_reports::GatewayReports;
use pages::PageReaders;
use partitions::Censuses;
use reports::Reports;
use scatter_core::admission::Demand;
use scatter_core::codec::Decode;
use scatter_core::command::Command;
use scatter_core::ring::{Key, Position};
use scatter_core::serving::MAX_WAITERS;
use scatter_core::types::{GroupId, NodeId};
use scatter_core::wait::Ask;
use scatter_wire::{ClientBody, Consistency, Identity, LocalNode, LocalReply, Refusal, ReplyBody, Traced};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};
use usage::UsageLimits;

/// The maximum number of concurrent searches for a split point.
const MAX_MIDPOINT_SEARCHES: usize = 2;

/// The node's request handler. It can be used from any thread.
#[derive(Clone)]
pub struct NodeService {
    serving: Arc<ServingState>,
    inbox: Arc<Inbox>,
    /// Collects the reads and writes from the Tokio workers, and passes them to the inbox in batches.
    batcher: Arc<Batcher<Event>>,
    identity: Arc<Identity>,
    /// Persists the draining state across restarts.
    drain_marker: Arc<DrainMarker>,
    /// Limits concurrent searches for a split point, which read a lot of data.
    midpoint_searches: Arc<Semaphore>,
    page_readers: Arc<PageReaders>,
    reports: Arc<Reports>,
    censuses: Arc<Censuses>,
    gateway_reports: Arc<parking_lot::Mutex<GatewayReports>>,
    usage_limits: Arc<UsageLimits>,
    /// See [`transactions::MAX_PART_READS`].
    part_reads: Arc<Semaphore>,
    /// Limits concurrent long polls.
    waiters: Arc<Semaphore>,
    /// See [`MAX_WATCH_POLLS`].
    watch_polls: Arc<Semaphore>,
    /// See [`watches::MAX_LISTINGS`].
    listings: Arc<Semaphore>,
    /// See [`session_guard::MAX_CHECKS`].
    session_checks: Arc<Semaphore>,
    /// The same limit for the checks of keep-alives, which must not wait behind other checks.
    keep_alive_checks: Arc<Semaphore>,
}

impl std::fmt::Debug for NodeService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeService").field("node", &self.identity.node).finish_non_exhaustive()
    }
}

impl NodeService {
    /// Creates the service and starts its threads for scans and reports.
    pub fn new(
        serving: Arc<ServingState>,
        inbox: Arc<Inbox>,
        identity: Identity,
        drain_marker: PathBuf,
    ) -> std::io::Result<Self> {
        let (identity, drain_marker) = (Arc::new(identity), Arc::new(DrainMarker::new(drain_marker)));
        let (midpoint_searches, waiters) =
            (Arc::new(Semaphore::new(MAX_MIDPOINT_SEARCHES)), Arc::new(Semaphore::new(MAX_WAITERS)));
        let page_readers = Arc::new(PageReaders::start(serving.store.clone())?);
        let batcher = Batcher::new({
            let inbox = inbox.clone();
            move |events| inbox.extend(events)
        });
        Ok(Self {
            serving,
            inbox,
            batcher,
            identity,
            drain_marker,
            midpoint_searches,
            page_readers,
            reports: Arc::new(Reports::start()?),
            gateway_reports: Arc::default(),
            censuses: Arc::new(Censuses::start()?),
            usage_limits: Arc::new(UsageLimits::new()),
            part_reads: Arc::new(Semaphore::new(transactions::MAX_PART_READS)),
            waiters,
            watch_polls: Arc::new(Semaphore::new(MAX_WATCH_POLLS)),
            listings: Arc::new(Semaphore::new(watches::MAX_LISTINGS)),
            session_checks: Arc::new(Semaphore::new(session_guard::MAX_CHECKS)),
            keep_alive_checks: Arc::new(Semaphore::new(session_guard::MAX_CHECKS)),
        })
    }

    /// Returns the node's ID.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.identity.node
    }

    /// Returns the state shared between the node's threads.
    #[must_use]
    pub fn serving(&self) -> &Arc<ServingState> {
        &self.serving
    }

    /// Handles a request. `waiter` may receive the reply after this call returns.
    pub fn handle(&self, body: ClientBody, waiter: Waiter) {
        match body {
            ClientBody::Read { key, consistency } => self.admit_read(key, consistency, ReadAt::Leader, waiter),
            ClientBody::MemberRead { key } => self.admit_read(key, Consistency::Linearizable, ReadAt::Voter, waiter),
            ClientBody::Write { command } => self.write(command, waiter),
            ClientBody::Txn { request } => self.txn(request, waiter),
            ClientBody::Cut { command } => self.cut_command(&command, waiter),
            ClientBody::CutPage { cursor, limits } => self.cut_page(None, *cursor, limits, waiter),
            ClientBody::RangeCutPage { scope, cursor, limits } => self.cut_page(Some(*scope), *cursor, limits, waiter),
            ClientBody::Describe => self.describe(waiter),
            ClientBody::Administer { request } => self.administer(request, waiter),
            ClientBody::Locate { position } => waiter.answer(self.locate(position.position())),
            ClientBody::Scan { scan, limits, consistency } => {
                self.scan(scan, limits, consistency, ReadAt::Leader, waiter)
            }
            ClientBody::MemberScan { scan, limits } => {
                self.scan(scan, limits, Consistency::Linearizable, ReadAt::Voter, waiter)
            }
            ClientBody::Wait { ask } => self.long_poll(ask, waiter),
            ClientBody::Leave { waiter: number } => {
                self.inbox.push(Event::LongPoll(Box::new(LongPollJob::Cancel(number, waiter))))
            }
            ClientBody::Watch { poll } => self.watch(&poll, waiter),
            ClientBody::Subscribe { subscription } => {
                self.inbox.push(Event::Watch(Box::new(WatchJob::Subscribe(*subscription, waiter))))
            }
            ClientBody::WatchHistory { request } => {
                self.inbox.push(Event::Watch(Box::new(WatchJob::History(*request, waiter))))
            }
            ClientBody::LookUpSessions { ids } => self.look_up_sessions(ids, waiter),
            ClientBody::CheckSession { id, writable } => self.check_session(id, writable, waiter),
            ClientBody::Sessions { list } => self.list_sessions(*list, waiter),
            ClientBody::Usage { query } => self.usage(*query, waiter),
            ClientBody::Partitions { query } => self.partitions(*query, waiter),
            ClientBody::FindRecord { query } => self.find_record(*query, waiter),
            ClientBody::Traced { request } => {
                let Traced { trace, body } = *request;
                let traced = TracedWaiter::new(trace, &body, waiter);
                self.handle(body, Waiter::Traced(Box::new(traced)));
            }
        }
    }

    fn long_poll(&self, ask: Ask, waiter: Waiter) {
        let Some(replica) = self.serving.find(&ask.key) else { return waiter.answer(self.not_owner(Some(&ask.key))) };
        let Ok(permit) = self.waiters.clone().try_acquire_owned() else {
            return waiter.answer(ReplyBody::refused(Refusal::Overloaded));
        };
        self.inbox.push(Event::LongPoll(Box::new(LongPollJob::Register(
            replica.group,
            ask,
            LongPollWaiter { waiter, permit },
        ))));
    }

    fn write(&self, bytes: Bytes, waiter: Waiter) {
        let command = match Command::from_all(bytes.clone()) {
            Ok(command) => command,
            Err(error) => {
                return waiter.answer(ReplyBody::refused(Refusal::Malformed { text: error.to_string() }));
            }
        };
        let keys = command.operation.keys();
        let Some(replica) = keys.first().and_then(|key| self.serving.find(key)) else {
            return waiter.answer(self.not_owner(keys.first().copied()));
        };
        let leader = self.serving.leadership.leader(replica.group);
        // Only an up-to-date leader can tell that a batch spans groups. Another replica may not yet have applied a
        // merge that put all the keys into one group.
        let is_current_leader = leader == Some(self.identity.node) && replica.gate.has_applied_floor();
        if is_current_leader && spans_groups(&replica, &keys) {
            let service = self.clone();
            tokio::spawn(async move { service.write_spanning(replica.group, bytes, waiter).await });
            return;
        }
        if let Some(key) = keys.first() {
            replica.stats.on_write(key);
        }
        let group = replica.group;
        self.submit(group, Demand::of_operation(&command.operation), waiter, move |_, waiter| Event::Propose {
            group,
            command: bytes,
            waiter,
        });
    }

    /// Sends the event of a write to the driver, once the write is admitted.
    fn submit(
        &self,
        group: GroupId,
        demand: Demand,
        waiter: Waiter,
        event: impl FnOnce(&Self, Waiter) -> Event + Send + 'static,
    ) {
        let is_local = matches!(waiter, Waiter::Task(..));
        self.admit(group, demand, waiter, move |service, waiter| {
            let event = event(service, waiter);
            service.send(event, is_local);
        });
    }

    /// Sends the event of a read or write to the driver. `is_local` is true if the request comes from this process.
    fn send(&self, event: Event, is_local: bool) {
        match self.serving.client_threads {
            // The driver runs after the calling task, so the inbox collects the batch.
            ClientThreads::EventLoop(_) if !is_local => self.inbox.push(event),
            ClientThreads::EventLoop(_) | ClientThreads::Workers(_) => self.batcher.send(event),
        }
    }

    /// Handles a batch whose keys appear to span several groups. First confirms this node's leadership with a ReadIndex
    /// round, because a deposed leader may have an outdated key range. Rejects the batch as malformed if it still spans
    /// groups.
    async fn write_spanning(&self, group: GroupId, bytes: Bytes, waiter: Waiter) {
        let (reader, grant) = oneshot::channel();
        self.inbox.push(Event::Read { group, at: ReadAt::Leader, reader: Reader::Task(reader) });
        let confirmed = grant.await.is_ok();
        let Ok(command) = Command::from_all(bytes.clone()) else { return };
        let keys = command.operation.keys();
        let replica = keys.first().and_then(|key| self.serving.find(key));
        match replica.filter(|replica| confirmed && replica.group == group) {
            // The batch's first key is being transferred to a neighbouring group. That group might already own all keys
            // of the batch, so return a retryable error instead of rejecting the batch as malformed.
            Some(replica) if keys.first().is_some_and(|key| is_sealed(&replica, key)) => {
                waiter.answer(ReplyBody::refused(Refusal::Sealed));
            }
            Some(replica) if spans_groups(&replica, &keys) => {
                let text = "the keys of a batch must belong to one group".to_owned();
                waiter.answer(ReplyBody::refused(Refusal::Malformed { text }));
            }
            Some(_) => self.inbox.push(Event::Propose { group, command: bytes, waiter }),
            None => waiter.answer(self.not_owner(keys.first().copied())),
        }
    }

    /// Returns the latest view of a replica. Fails if the replica no longer owns `position`, or if it was removed and
    /// re-added and may therefore hold older data.
    fn refreshed(&self, replica: &ReplicaView, position: &Position) -> Result<Arc<ReplicaView>, ReplyBody> {
        let is_same = |now: &Arc<ReplicaView>| Arc::ptr_eq(&now.gate, &replica.gate) && now.range.contains(position);
        self.serving
            .group(replica.group)
            .filter(|now| is_same(now) && !now.is_quarantined)
            .ok_or_else(|| self.not_owner_of(position))
    }

    /// Returns the reply to a request that needs a higher feature level. It is `unsupported`, unless the cluster is new
    /// and about to raise its level.
    fn below_level(&self, unsupported: impl FnOnce() -> ReplyBody) -> ReplyBody {
        if self.serving.view.load().refuses_newest_features {
            return unsupported();
        }
        ReplyBody::refused(Refusal::Unavailable { text: "the new cluster is still raising its feature level".into() })
    }

    fn owner_at(&self, position: &Position) -> Result<Arc<ReplicaView>, ReplyBody> {
        self.serving.groups.load().owner_at(position).cloned().ok_or_else(|| self.not_owner_of(position))
    }

    fn not_owner(&self, key: Option<&Key>) -> ReplyBody {
        key.map_or(ReplyBody::refused(Refusal::NotOwner), |key| self.not_owner_of(&key.position()))
    }

    fn not_owner_of(&self, position: &Position) -> ReplyBody {
        let descriptors = self.serving.hints(position);
        ReplyBody::Refused { refusal: Refusal::NotOwner, retry_after_ms: 0, descriptors, stamp: Default::default() }
    }
}

/// Returns true if `key` is sealed, which means that the group has stopped serving it in order to transfer it to a
/// neighbouring group.
fn is_sealed(replica: &ReplicaView, key: &Key) -> bool {
    replica.pending.as_ref().is_some_and(|held| !held.is_target && held.moving.contains(&key.position()))
}

fn malformed(text: &str) -> ReplyBody {
    ReplyBody::refused(Refusal::Malformed { text: text.to_owned() })
}

/// Returns true if any key is outside the group's range.
fn spans_groups(replica: &ReplicaView, keys: &[&Key]) -> bool {
    keys.iter().any(|key| !replica.range.contains_bytes(&key.position_bytes()))
}

/// Rounds up to milliseconds, so that staleness is never understated.
fn whole_milliseconds(span: Duration) -> u64 {
    u64::try_from(span.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

impl ClientService for NodeService {
    fn serve(&self, batch: Vec<IncomingRequest>) {
        for IncomingRequest { request, responder } in batch {
            self.handle(request.into_inner().0.body, Waiter::Client(responder));
        }
    }

    fn is_stalled(&self) -> bool {
        self.serving.watchdog.is_event_loop_stalled()
    }
}

impl LocalNode for NodeService {
    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn serve(&self, body: ClientBody, budget_ms: u32, reply: LocalReply) {
        self.serve_flow(body, budget_ms, 0, reply);
    }

    fn serve_flow(&self, body: ClientBody, budget_ms: u32, flow: u8, reply: LocalReply) {
        self.handle(body, Waiter::task_of_flow(reply, Duration::from_millis(budget_ms.into()), flow));
    }
}
