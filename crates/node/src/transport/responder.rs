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
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// Values over this size pass through the window.
const LARGE_VALUE_BYTES: usize = 4 << 10;

/// The most bytes of large values that wait to be written to one connection.
const WINDOW_BYTES: usize = 2 << 20;

/// Past this many bytes of unread replies a client is not read from. A full window alone does not pause it.
const REPLY_BYTES_PAUSE: usize = WINDOW_BYTES + (1 << 20);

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
    /// The part of the window that the reply may use.
    reserved: Option<OwnedSemaphorePermit>,
}

impl Responder {
    /// Whether the request's deadline has passed or its connection has closed.
    #[must_use]
    pub fn is_expired(&self) -> bool {
        self.deadline <= Instant::now() || self.client.as_ref().is_none_or(|client| client.window.is_closed())
    }

    /// Reserves room for a value of `bytes` if that needs no waiting. Returns whether the value may be sent.
    pub fn try_reserve(&mut self, bytes: usize) -> bool {
        let Some(client) = self.client.as_ref().filter(|_| bytes > LARGE_VALUE_BYTES) else { return true };
        let bytes = bytes.min(WINDOW_BYTES);
        // A reservation that has become too small is released, so that no read waits while it holds one.
        let held = self.reserved.take().filter(|reserved| reserved.num_permits() >= bytes);
        self.reserved = held.or_else(|| client.window.clone().try_acquire_many_owned(bytes as u32).ok());
        self.reserved.is_some()
    }

    /// Waits for the room that [`Self::try_reserve`] refused. Returns false if too many reads wait already, or if the
    /// connection closes.
    pub async fn reserve(&mut self, bytes: usize) -> bool {
        let Some(client) = &self.client else { return false };
        let Ok(_waiting) = client.window_waiters.try_acquire() else {
            client.metrics.client_values_withheld.add(1);
            return false;
        };
        self.reserved = client.window.clone().acquire_many_owned(bytes.min(WINDOW_BYTES) as u32).await.ok();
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
    /// One permit for each free byte of the window. It closes with the connection.
    window: Arc<Semaphore>,
    /// Reads that wait for the window may take only half of the connection's open requests.
    window_waiters: Semaphore,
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
            window: Arc::new(Semaphore::new(WINDOW_BYTES)),
            window_waiters: Semaphore::new(config.max_client_requests / 2),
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
        if self.window.is_closed() {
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
            ReplyBody::Value { ref found, .. } if found.iter().all(|it| it.value.len() <= LARGE_VALUE_BYTES) => body,
            ReplyBody::Page { ref page, .. } if page.rows.bytes() <= LARGE_VALUE_BYTES => body,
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
            let responder = Responder { client, id: request.id, weight, deadline, reserved: None };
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
        self.window.close();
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
