//! The open requests and unsent replies of one client connection, shared with the threads that answer.
//!
//! A gateway carries all its users on one connection. Large values therefore pass through a window: a read waits,
//! without its value, until earlier ones have been written. Small replies bypass the window.

use super::{Asked, TransportConfig, TransportMetrics};
use parking_lot::Mutex;
use scatter_auth::{Allowed, Caller};
use scatter_core::types::RequestId;
use scatter_wire::{ClientBody, ClientReply, ClientRequest, FORBIDDEN, Refusal, Replies, ReplyBody, Unsent};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, TryAcquireError};

/// Values up to this size bypass the windows.
const SMALL_VALUE_BYTES: usize = 4 << 10;

/// Values up to this size have a window of their own, so that they do not queue behind the largest ones.
const MEDIUM_VALUE_BYTES: usize = 64 << 10;

/// The most bytes of values that wait in one window to be written.
const WINDOW_BYTES: usize = 2 << 20;

/// Past this many bytes of unread replies a client is not read from. Full windows alone do not pause it.
const REPLY_BYTES_PAUSE: usize = 2 * WINDOW_BYTES + (1 << 20);

/// The weight of a request beside its key or command.
const REQUEST_WEIGHT: usize = 64;

/// A request and its responder.
#[derive(Debug)]
pub struct Incoming {
    /// The request. Its id means something to its client alone.
    pub request: Allowed<Asked>,
    /// Takes the reply.
    pub responder: Responder,
}

/// Sends the reply to one request. If it is dropped first, it answers [`Refusal::Unknown`].
#[derive(Debug)]
pub struct Responder {
    client: Option<Arc<Client>>,
    id: RequestId,
    weight: usize,
    /// When the client stops waiting.
    deadline: Instant,
    /// Room in a window, or a place in a quota. It is held until the reply is written.
    reserved: Option<OwnedSemaphorePermit>,
}

impl Responder {
    /// Whether the request's deadline has passed or its connection has closed.
    #[must_use]
    pub fn is_expired(&self) -> bool {
        self.deadline <= Instant::now() || self.client.as_ref().is_none_or(|client| client.is_closed())
    }

    /// Reserves room for a value of `bytes` if that needs no waiting. Returns whether the value may be sent.
    pub fn try_reserve(&mut self, bytes: usize) -> bool {
        let Some(client) = self.client.as_ref().filter(|_| bytes > SMALL_VALUE_BYTES) else { return true };
        let bytes = bytes.min(WINDOW_BYTES);
        // A reservation that has become too small is released, so that no read waits while it holds one.
        let held = self.reserved.take().filter(|reserved| reserved.num_permits() >= bytes);
        self.reserved = held.or_else(|| client.window(bytes).try_acquire_many_owned(bytes as u32).ok());
        self.reserved.is_some()
    }

    /// Waits for the room that [`Self::try_reserve`] refused. Returns false if too many reads wait already, or if the
    /// request expires.
    pub async fn reserve(&mut self, bytes: usize) -> bool {
        let Some(client) = &self.client else { return false };
        let Ok(_waiting) = client.large_waiters.try_acquire_many(u32::from(bytes > MEDIUM_VALUE_BYTES)) else {
            client.metrics.client_values_withheld.add(1);
            return false;
        };
        // The rounding lets a value grow meanwhile, without sending its read to the end of the queue each time.
        let room = client.window(bytes).acquire_many_owned(bytes.next_power_of_two().min(WINDOW_BYTES) as u32);
        self.reserved = tokio::time::timeout_at(self.deadline.into(), room).await.ok().and_then(Result::ok);
        self.reserved.is_some()
    }

    /// Releases the reserved room, if any.
    pub fn release(&mut self) {
        self.reserved = None;
    }

    /// Answers. Wakes the connection's task if need be; never blocks for long.
    pub fn send(mut self, body: ReplyBody) {
        self.respond(body);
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

/// One connection, as its responders see it.
#[derive(Debug)]
pub(super) struct Client {
    state: Mutex<State>,
    pub(super) wake: Notify,
    /// The windows of medium and of large values, with one permit for each free byte. They close with the connection.
    windows: [Arc<Semaphore>; 2],
    /// Reads that wait with a large value may take only half of the connection's open requests.
    large_waiters: Semaphore,
    /// One connection may take only half of the node's places for pages, and for requests that wait for a key.
    pages: Arc<Semaphore>,
    waits: Arc<Semaphore>,
    /// The wire version of the connection.
    version: u16,
    max_reply_bytes: usize,
    metrics: Arc<TransportMetrics>,
}

#[derive(Debug)]
struct State {
    replies: Replies,
    /// Replies in `replies`.
    count: usize,
    /// Bytes the task took and has not written yet.
    writing: usize,
    /// The reservations of `replies`, and of the bytes that the task took.
    reserved: Vec<OwnedSemaphorePermit>,
    reserved_writing: Vec<OwnedSemaphorePermit>,
    requests: usize,
    request_bytes: usize,
    /// The task is awake or about to be.
    awake: bool,
}

impl Client {
    pub(super) fn new(config: &TransportConfig, version: u16, metrics: Arc<TransportMetrics>) -> Self {
        Self {
            state: Mutex::new(State {
                replies: Replies::new(config.frame_limit),
                count: 0,
                writing: 0,
                reserved: Vec::new(),
                reserved_writing: Vec::new(),
                requests: 0,
                request_bytes: 0,
                awake: false,
            }),
            wake: Notify::new(),
            windows: [WINDOW_BYTES; 2].map(Semaphore::new).map(Arc::new),
            large_waiters: Semaphore::new(config.max_client_requests / 2),
            pages: Arc::new(Semaphore::new(crate::service::MOST_PAGES / 2)),
            waits: Arc::new(Semaphore::new(scatter_core::wait::MAX_WAITERS / 2)),
            version,
            max_reply_bytes: config.max_client_reply_bytes,
            metrics,
        }
    }

    fn reply(&self, id: RequestId, weight: usize, reserved: Option<OwnedSemaphorePermit>, mut body: ReplyBody) {
        body.downgrade(self.version);
        let mut state = self.state.lock();
        state.requests -= usize::from(weight > 0);
        state.request_bytes -= weight;
        if self.is_closed() {
            return;
        }
        state.reserved.extend(reserved);
        let body = self.withhold(&state, body);
        if let Err(error) = state.replies.push(ClientReply { id, body }) {
            let text = format!("the reply cannot be sent: {error}");
            // A refusal is small: it cannot fail in turn.
            drop(state.replies.push(ClientReply { id, body: ReplyBody::refused(Refusal::Unavailable { text }) }));
        }
        state.count += 1;
        if !std::mem::replace(&mut state.awake, true) {
            self.wake.notify_one();
        }
    }

    /// Replaces data by a refusal if the client does not read its replies. The outcome of a write is always sent.
    fn withhold(&self, state: &State, body: ReplyBody) -> ReplyBody {
        if state.replies.bytes() + state.writing < self.max_reply_bytes {
            return body;
        }
        match body {
            ReplyBody::Timed { reply } => self.withhold(state, reply.body),
            // The limit on open requests bounds these.
            ReplyBody::Value { ref found, .. } if found.iter().all(|it| it.value.len() <= SMALL_VALUE_BYTES) => body,
            ReplyBody::Page { ref page, .. } if page.rows.bytes() <= SMALL_VALUE_BYTES => body,
            ReplyBody::Value { .. }
            | ReplyBody::Page { .. }
            | ReplyBody::Description { .. }
            | ReplyBody::Located { .. } => {
                self.metrics.client_values_withheld.add(1);
                ReplyBody::refused(Refusal::Overloaded)
            }
            ReplyBody::Outcome { .. }
            | ReplyBody::Refused { .. }
            | ReplyBody::Administered { .. }
            | ReplyBody::Woken { .. }
            | ReplyBody::Left => body,
        }
    }

    /// Returns the next bytes to write, once all earlier ones are written. Without any, the next reply wakes the task.
    pub(super) fn take(&self) -> Option<Unsent> {
        let mut state = self.state.lock();
        self.metrics.client_replies.add(std::mem::take(&mut state.count));
        let unsent = state.replies.take();
        state.reserved_writing = std::mem::take(&mut state.reserved);
        state.writing = unsent.bytes();
        state.awake = state.writing > 0;
        state.awake.then_some(unsent)
    }

    /// Whether the client may ask more, given that `left` bytes of the last write still wait.
    pub(super) fn may_ask(&self, left: usize, config: &TransportConfig) -> bool {
        let mut state = self.state.lock();
        state.writing = left;
        state.requests < config.max_client_requests
            && state.request_bytes < config.max_client_request_bytes
            && state.replies.bytes() + left < REPLY_BYTES_PAUSE
    }

    /// Counts requests as open and gives each its way back. Those that the caller may not make are answered at once.
    pub(super) fn admit(
        self: &Arc<Self>,
        requests: Vec<ClientRequest>,
        arrived: Instant,
        caller: &Caller,
    ) -> Vec<Incoming> {
        let mut state = self.state.lock();
        for weight in requests.iter().map(weight) {
            state.requests += usize::from(weight > 0);
            state.request_bytes += weight;
        }
        // Replies given at once need no waking: the task writes them right after.
        state.awake = true;
        drop(state);
        let mut batch = Vec::with_capacity(requests.len());
        for request in requests {
            // Clients round their budget down.
            let deadline = arrived + Duration::from_millis(u64::from(request.budget_ms) + 1);
            let (client, weight) = (Some(Arc::clone(self)), weight(&request));
            let mut responder = Responder { client, id: request.id, weight, deadline, reserved: None };
            let Ok(place) = self.take_place(&request.body) else {
                responder.send(ReplyBody::refused(Refusal::Overloaded));
                continue;
            };
            responder.reserved = place;
            match caller.allow(Asked(request)) {
                Ok(request) => batch.push(Incoming { request, responder }),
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
        self.windows[usize::from(value_bytes > MEDIUM_VALUE_BYTES)].clone()
    }

    /// Takes a place from the connection's quota, if the request needs one.
    fn take_place(&self, body: &ClientBody) -> Result<Option<OwnedSemaphorePermit>, TryAcquireError> {
        match body {
            ClientBody::Traced { request } => self.take_place(&request.body),
            ClientBody::Scan { .. } | ClientBody::MemberScan { .. } => self.pages.clone().try_acquire_owned().map(Some),
            ClientBody::Wait { .. } => self.waits.clone().try_acquire_owned().map(Some),
            _ => Ok(None),
        }
    }
}

/// Zero for a request that waits for a key, which must not block the client's other requests. The service bounds those.
fn weight(request: &ClientRequest) -> usize {
    let body = match &request.body {
        ClientBody::Traced { request } => &request.body,
        body => body,
    };
    REQUEST_WEIGHT
        + match body {
            ClientBody::Read { key, .. } | ClientBody::MemberRead { key } => key.bytes().len(),
            ClientBody::Write { command } => command.len(),
            ClientBody::Locate { position } => position.position().0.len(),
            ClientBody::Wait { .. } => return 0,
            ClientBody::Describe
            | ClientBody::Administer { .. }
            | ClientBody::Traced { .. }
            | ClientBody::Scan { .. }
            | ClientBody::MemberScan { .. }
            | ClientBody::Leave { .. } => 0,
        }
}
