//! The in-flight requests and unsent replies of one client connection, shared with the threads that reply.
//!
//! A gateway multiplexes all its users over one connection, so one user's large values could delay all other replies. A
//! flow control *window* therefore limits the total size of the unsent values. If the window is full, a read releases
//! its value from memory and waits until earlier values have been sent. Small replies bypass the window.

use super::clients::Clients;
use super::permissions::{bind_cut_scope, limit_purpose};
use super::{PeerPortRequest, TransportConfig, TransportMetrics};
use crate::driver::events::plain_lock_wait;
use crate::requests::admission::Origin;
use crate::requests::{poll_weight, read_bytes};
use parking_lot::Mutex;
use scatter_auth::{Authorized, Caller};
use scatter_core::codec::Encode as _;
use scatter_core::txn::{Step, TxnRequest};
use scatter_core::types::RequestId;
use scatter_service::http::BusiestUsers;
use scatter_wire::{ClientBody, ClientReply, ClientRequest, FORBIDDEN, Refusal, ReplyBody, ReplyQueue, WriteBuffers};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, TryAcquireError};

/// Values up to this size are exempt from flow control.
const SMALL_VALUE_BYTES: usize = 4 << 10;

/// Values up to this size use a separate flow control window, so that they do not queue behind larger values.
const MEDIUM_VALUE_BYTES: usize = 64 << 10;

/// The size of one flow control window, which limits the total size of the unsent values in that window.
const WINDOW_BYTES: usize = 2 << 20;

/// The maximum number of reads that wait for the window of large values.
const MAX_LARGE_WAITERS: usize = 2048;

/// The maximum number of requests for a description that one connection has in flight. They may wait, and must not use
/// up the connection's limit on all requests.
const MAX_DESCRIPTIONS: usize = 2048;

/// The node stops reading a client's requests once the unsent replies to that client exceed this many bytes. The limit
/// is larger than the flow control windows for medium and large values together, so such values alone never reach it.
const REPLY_BYTES_PAUSE: usize = 2 * WINDOW_BYTES + (1 << 20);

/// The fixed overhead in bytes that a request counts towards `max_client_request_bytes`, in addition to the size of its
/// key or command.
const REQUEST_WEIGHT: usize = 64;

/// A request and its responder.
#[derive(Debug)]
pub struct IncomingRequest {
    /// The authorized request. Its ID is meaningful only to its client.
    pub request: Authorized<PeerPortRequest>,
    /// The handle for sending the reply.
    pub responder: Responder,
}

/// Sends the reply to one request. A responder that is dropped without having replied sends [`Refusal::Unknown`].
#[derive(Debug)]
pub struct Responder {
    client: Option<Arc<Client>>,
    id: RequestId,
    weight: usize,
    pub(crate) origin: Origin,
    /// The time until which the request may wait for locked keys.
    pub(crate) lock_deadline: Instant,
    /// The capacity that this request holds until its reply is written: either bytes in a flow control window, or one
    /// unit of the connection's quota for scans or long polls.
    reserved: Option<OwnedSemaphorePermit>,
    poll: Option<Box<AdmittedPoll>>,
    /// The sender of a request that can name a session, or find the pointer to an anchor.
    pub(crate) caller: Option<Caller>,
}

/// The state that the poll of a watch keeps until it is answered.
#[derive(Debug)]
struct AdmittedPoll {
    /// The poll's share of the connection's quota.
    _permit: OwnedSemaphorePermit,
    /// The client's permissions when the poll arrived.
    caller: Caller,
}

impl Responder {
    /// Returns true if the request's deadline has passed or its connection has closed.
    #[must_use]
    pub fn is_expired(&self) -> bool {
        self.origin.deadline <= Instant::now() || self.client.as_ref().is_none_or(|client| client.is_closed())
    }

    /// Tries to reserve `bytes` for a value in the connection's flow control window, without waiting. Returns true if
    /// the value may be sent.
    pub fn try_reserve(&mut self, bytes: usize) -> bool {
        let Some(client) = self.client.as_ref().filter(|_| bytes > SMALL_VALUE_BYTES) else { return true };
        let bytes = bytes.min(WINDOW_BYTES);
        // Release an earlier reservation that is too small for the value. Reads that kept their reservations while
        // waiting for more space could deadlock.
        let held = self.reserved.take().filter(|reserved| reserved.num_permits() >= bytes);
        self.reserved = held.or_else(|| client.window(bytes).try_acquire_many_owned(bytes as u32).ok());
        self.reserved.is_some()
    }

    /// Waits for window space after [`Self::try_reserve`] has failed. Returns false if too many reads are already
    /// waiting, or after three quarters of the remaining time. A later reply would use the link and arrive too late.
    pub async fn reserve(&mut self, bytes: usize) -> bool {
        let Some(client) = &self.client else { return false };
        let until = self.origin.deadline - self.origin.deadline.saturating_duration_since(Instant::now()) / 4;
        let turn = client.watch_turns[window_index(bytes)].acquire_many(self.poll.is_some().into());
        let Ok(_turn) = tokio::time::timeout_at(until.into(), turn).await else { return false };
        let Ok(_waiting) = client.large_waiters.try_acquire_many(u32::from(bytes > MEDIUM_VALUE_BYTES)) else {
            client.metrics.client_values_withheld.add(1);
            return false;
        };
        // Reserve extra space by rounding up. A write may replace the value with a larger one during the wait, and the
        // read would have to wait again if its reservation were too small.
        let reservation = client.window(bytes).acquire_many_owned(bytes.next_power_of_two().min(WINDOW_BYTES) as u32);
        self.reserved = tokio::time::timeout_at(until.into(), reservation).await.ok().and_then(Result::ok);
        self.reserved.is_some()
    }

    /// Returns the lock for which the connection's requests for large descriptions queue.
    pub(crate) fn description_turn(&self) -> Option<Arc<tokio::sync::Mutex<()>>> {
        self.client.as_ref().map(|client| client.description_turn.clone())
    }

    /// Releases the reservation, if any.
    pub fn release(&mut self) {
        self.reserved = None;
    }

    /// Stops counting the request towards the connection's limits on requests in flight. Another limit must apply.
    pub fn exempt_from_limits(&mut self) {
        let Some(client) = self.client.as_ref().filter(|_| self.weight > 0) else { return };
        let mut state = client.state.lock();
        state.requests -= 1;
        state.request_bytes -= std::mem::take(&mut self.weight);
        if state.is_paused {
            client.wake.notify_one();
        }
    }

    /// Queues the reply and wakes the connection's task if necessary. Does not wait for I/O.
    pub fn send(mut self, body: ReplyBody) {
        // A poll must not return changes that were made after its permission was withdrawn. `Sealed` makes the client
        // retry, and the retry is authorized again.
        let is_outdated = self.poll.as_ref().is_some_and(|poll| !poll.caller.is_current());
        self.respond(if is_outdated { ReplyBody::refused(Refusal::Sealed) } else { body });
    }

    fn respond(&mut self, body: ReplyBody) {
        if let Some(client) = self.client.take() {
            client.reply(self.id, self.weight, self.reserved.take(), body);
        }
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        self.respond(ReplyBody::refused(Refusal::Unknown));
    }
}

/// The connection state shared with its responders.
#[derive(Debug)]
pub(super) struct Client {
    state: Mutex<State>,
    pub(super) wake: Notify,
    /// The flow control windows for medium and for large values, with one permit for each free byte. The semaphores are
    /// closed when the connection closes.
    windows: [Arc<Semaphore>; 2],
    /// Limits how many reads may wait for space in the flow control window for large values.
    large_waiters: Semaphore,
    /// These semaphores limit how many scan pages (`pages`) and long polls (`waits`) this connection may have in
    /// flight. Each limit is half of the corresponding limit for the whole node.
    pages: Arc<Semaphore>,
    waits: Arc<Semaphore>,
    /// The same limit for the polls of watches.
    watches: Arc<Semaphore>,
    /// Lets only one poll at a time queue for each window. One change can wake thousands of polls, and reads must not
    /// wait behind all of them.
    watch_turns: [Semaphore; 2],
    /// See [`MAX_DESCRIPTIONS`].
    descriptions: Arc<Semaphore>,
    description_turn: Arc<tokio::sync::Mutex<()>>,
    /// The first of the connection's 256 flows.
    first_flow: u64,
    /// The wire version of the connection.
    version: u16,
    max_reply_bytes: usize,
    metrics: Arc<TransportMetrics>,
    busiest: Arc<BusiestUsers>,
}

#[derive(Debug)]
struct State {
    replies: ReplyQueue,
    /// The number of replies in `replies`.
    count: usize,
    /// The bytes that the connection's task has taken but not yet written.
    writing: usize,
    /// The flow control and quota permits held by the queued replies (`reserved`) and by the replies being written to
    /// the socket (`reserved_writing`).
    reserved: Vec<OwnedSemaphorePermit>,
    reserved_writing: Vec<OwnedSemaphorePermit>,
    requests: usize,
    request_bytes: usize,
    /// True if the connection's task is running or has been notified.
    awake: bool,
    /// True if the connection's task has stopped reading requests because of a limit.
    is_paused: bool,
}

impl Client {
    pub(super) fn new(Clients { config, metrics, busiest, .. }: &Clients, version: u16) -> Self {
        Self {
            state: Mutex::new(State {
                replies: ReplyQueue::new(config.frame_limit),
                count: 0,
                writing: 0,
                reserved: Vec::new(),
                reserved_writing: Vec::new(),
                requests: 0,
                request_bytes: 0,
                awake: false,
                is_paused: false,
            }),
            wake: Notify::new(),
            windows: [WINDOW_BYTES; 2].map(Semaphore::new).map(Arc::new),
            large_waiters: Semaphore::new(MAX_LARGE_WAITERS.min(config.max_client_requests / 2)),
            pages: Arc::new(Semaphore::new(crate::requests::MAX_PAGES / 2)),
            waits: Arc::new(Semaphore::new(scatter_core::serving::MAX_WAITERS / 2)),
            watches: Arc::new(Semaphore::new(crate::requests::MAX_WATCH_POLLS / 2)),
            watch_turns: [1; 2].map(Semaphore::new),
            descriptions: Arc::new(Semaphore::new(MAX_DESCRIPTIONS)),
            description_turn: Arc::default(),
            first_flow: rand::random::<u64>() << u8::BITS,
            version,
            max_reply_bytes: config.max_client_reply_bytes,
            metrics: Arc::clone(metrics),
            busiest: Arc::clone(busiest),
        }
    }

    pub(super) fn reply(
        &self,
        id: RequestId,
        weight: usize,
        reserved: Option<OwnedSemaphorePermit>,
        mut body: ReplyBody,
    ) {
        body.downgrade(self.version);
        let mut state = self.state.lock();
        state.requests -= usize::from(weight > 0);
        state.request_bytes -= weight;
        if self.is_closed() {
            return;
        }
        state.reserved.extend(reserved);
        let body = self.withhold(&state, body);
        if matches!(body, ReplyBody::Refused { refusal: Refusal::Overloaded, .. }) {
            self.busiest.on_shed();
        }
        if let Err(error) = state.replies.push(ClientReply { id, body }) {
            let text = format!("the reply cannot be sent: {error}");
            // A rejection is small, so this push cannot fail.
            drop(state.replies.push(ClientReply { id, body: ReplyBody::refused(Refusal::Unavailable { text }) }));
        }
        state.count += 1;
        if !std::mem::replace(&mut state.awake, true) {
            self.wake.notify_one();
        }
    }

    /// Replaces a large reply by a rejection if the client is not reading its replies. Write outcomes are always sent.
    fn withhold(&self, state: &State, body: ReplyBody) -> ReplyBody {
        if state.replies.bytes() + state.writing < self.max_reply_bytes {
            return body;
        }
        match body {
            ReplyBody::Timed { reply } => self.withhold(state, reply.body),
            // Small replies are always sent, because the limit on in-flight requests already bounds their total memory.
            ReplyBody::Value { ref found, .. } if found.iter().all(|it| it.value.len() <= SMALL_VALUE_BYTES) => body,
            ReplyBody::Page { ref page, .. } if page.rows.bytes() <= SMALL_VALUE_BYTES => body,
            ReplyBody::Txn { ref outcome, .. } if read_bytes(outcome) <= SMALL_VALUE_BYTES => body,
            ReplyBody::Value { .. }
            | ReplyBody::Txn { .. }
            | ReplyBody::Cut { .. }
            | ReplyBody::Page { .. }
            | ReplyBody::Watched { .. }
            | ReplyBody::WatchHistory { .. }
            | ReplyBody::Sessions { .. }
            | ReplyBody::SessionsFound { .. }
            | ReplyBody::Partitions { .. }
            | ReplyBody::SessionChecked { .. }
            | ReplyBody::Description { .. }
            | ReplyBody::Located { .. } => {
                self.metrics.client_values_withheld.add(1);
                ReplyBody::refused(Refusal::Overloaded)
            }
            ReplyBody::Outcome { .. }
            | ReplyBody::Refused { .. }
            | ReplyBody::Administered { .. }
            | ReplyBody::Woken { .. }
            | ReplyBody::NoView { .. }
            | ReplyBody::Usage { .. }
            | ReplyBody::Recorded { .. }
            | ReplyBody::RecordMoved { .. }
            | ReplyBody::Left => body,
        }
    }

    /// Takes the queued replies for writing. Call this only after the previously taken bytes have been written. Returns
    /// `None` if nothing is queued; the next reply then wakes the connection's task.
    pub(super) fn take(&self) -> Option<WriteBuffers> {
        let mut state = self.state.lock();
        self.metrics.client_replies.add(std::mem::take(&mut state.count));
        let unsent = state.replies.take();
        state.reserved_writing = std::mem::take(&mut state.reserved);
        state.writing = unsent.bytes();
        state.awake = state.writing > 0;
        state.awake.then_some(unsent)
    }

    /// Returns true if more requests may be read from the socket. `left` is the number of reply bytes that the current
    /// socket write has not sent yet.
    pub(super) fn may_read(&self, left: usize, config: &TransportConfig) -> bool {
        let mut state = self.state.lock();
        state.writing = left;
        state.is_paused = state.requests >= config.max_client_requests
            || state.request_bytes >= config.max_client_request_bytes
            || state.replies.bytes() + left >= REPLY_BYTES_PAUSE;
        !state.is_paused
    }

    /// Counts requests as in flight and creates their responders. Unauthorized and over-quota requests are rejected
    /// immediately.
    pub(super) fn admit(
        self: &Arc<Self>,
        requests: Vec<ClientRequest>,
        arrived: Instant,
        caller: &Caller,
    ) -> Vec<IncomingRequest> {
        let mut state = self.state.lock();
        for weight in requests.iter().map(weight) {
            state.requests += usize::from(weight > 0);
            state.request_bytes += weight;
        }
        // Replies produced during this dispatch need not wake the connection's task, because that task writes to the
        // socket right after dispatching.
        state.awake = true;
        drop(state);
        let mut batch = Vec::with_capacity(requests.len());
        for mut request in requests {
            self.busiest.on_request(caller);
            // Add 1 ms, because clients round their remaining time down.
            let timeout = Duration::from_millis(u64::from(request.budget_ms) + 1);
            let (deadline, lock_deadline) = (arrived + timeout, arrived + plain_lock_wait(timeout));
            let (client, weight) = (Some(Arc::clone(self)), weight(&request));
            let mut responder = Responder {
                client,
                id: request.id,
                weight,
                origin: Origin {
                    flow: self.first_flow + u64::from(request.flow),
                    is_job: scatter_wire::flow::is_job(request.flow),
                    deadline,
                    rounds: 1,
                },
                lock_deadline,
                reserved: None,
                poll: None,
                caller: None,
            };
            if self.acquire_quota(&request.body, caller, &mut responder).is_err() {
                responder.send(ReplyBody::refused(Refusal::Overloaded));
                continue;
            }
            limit_purpose(&mut request.body, caller);
            bind_cut_scope(&mut request.body, caller);
            match caller.authorize(PeerPortRequest(request)) {
                Ok(request) => batch.push(IncomingRequest { request, responder }),
                Err(refusal) => {
                    responder.send(ReplyBody::refused(Refusal::Malformed { text: format!("{FORBIDDEN}{refusal}") }))
                }
            }
        }
        batch
    }

    pub(super) fn close(&self) {
        self.windows.iter().for_each(|window| window.close());
    }

    fn is_closed(&self) -> bool {
        self.windows[0].is_closed()
    }

    fn window(&self, value_bytes: usize) -> Arc<Semaphore> {
        self.windows[window_index(value_bytes)].clone()
    }

    /// Acquires a permit from the connection's quota if the request is a scan, a long poll or `Describe`. Keeps the
    /// caller if the request needs a later check.
    fn acquire_quota(
        &self,
        body: &ClientBody,
        caller: &Caller,
        responder: &mut Responder,
    ) -> Result<(), TryAcquireError> {
        match body {
            ClientBody::Traced { request } => self.acquire_quota(&request.body, caller, responder)?,
            ClientBody::Scan { .. }
            | ClientBody::MemberScan { .. }
            | ClientBody::CutPage { .. }
            | ClientBody::RangeCutPage { .. }
            | ClientBody::Partitions { .. }
            | ClientBody::Sessions { .. } => responder.reserved = Some(self.pages.clone().try_acquire_owned()?),
            ClientBody::Txn { .. }
            | ClientBody::CheckSession { .. }
            | ClientBody::LookUpSessions { .. }
            | ClientBody::FindRecord { .. } => {
                responder.caller = Some(caller.clone());
            }
            ClientBody::Describe => responder.reserved = Some(self.descriptions.clone().try_acquire_owned()?),
            ClientBody::Wait { .. } => responder.reserved = Some(self.waits.clone().try_acquire_owned()?),
            ClientBody::Watch { poll } => {
                let permit = self.watches.clone().try_acquire_many_owned(poll_weight(poll))?;
                responder.poll = Some(Box::new(AdmittedPoll { _permit: permit, caller: caller.clone() }));
            }
            _ => {}
        }
        Ok(())
    }
}

fn window_index(value_bytes: usize) -> usize {
    usize::from(value_bytes > MEDIUM_VALUE_BYTES)
}

/// Returns the bytes that a request counts towards the connection's limit. Long polls count as zero, so that they
/// cannot block other requests; the service limits them separately.
fn weight(request: &ClientRequest) -> usize {
    let body = match &request.body {
        ClientBody::Traced { request } => &request.body,
        body => body,
    };
    REQUEST_WEIGHT
        + match body {
            ClientBody::Read { key, .. } | ClientBody::MemberRead { key } => key.bytes().len(),
            ClientBody::Write { command } | ClientBody::Txn { request: TxnRequest::Command { command, .. } } => {
                command.len()
            }
            ClientBody::Txn { request: TxnRequest::Read { read } } => {
                read.key.bytes().len()
                    + read.part.steps.iter().map(|step| size_of::<Step>() + step.bytes()).sum::<usize>()
            }
            ClientBody::Locate { position } => position.position().0.len(),
            ClientBody::Cut { command } => command.to_bytes().len(),
            ClientBody::Administer { request: scatter_wire::AdminRequest::LeaveReport { gateway, report } } => {
                gateway.len() + report.len()
            }
            ClientBody::LookUpSessions { ids } => size_of_val(&ids[..]),
            ClientBody::CheckSession { writable, .. } => size_of_val(&writable[..]) + writable.to_bytes().len(),
            ClientBody::WatchHistory { request } => request.to_bytes().len(),
            ClientBody::Usage { query } => query.prefix.bytes().len() + query.at.0.len(),
            ClientBody::Partitions { query } => query.starts_with.len() + query.at.0.len(),
            ClientBody::FindRecord { query } => query.key.bytes().len() + query.idempotency_key.len(),
            ClientBody::Wait { .. } | ClientBody::Watch { .. } => return 0,
            ClientBody::Describe
            | ClientBody::Administer { .. }
            | ClientBody::Traced { .. }
            | ClientBody::Scan { .. }
            | ClientBody::MemberScan { .. }
            | ClientBody::CutPage { .. }
            | ClientBody::RangeCutPage { .. }
            | ClientBody::Subscribe { .. }
            | ClientBody::Sessions { .. }
            | ClientBody::Leave { .. } => 0,
        }
}
