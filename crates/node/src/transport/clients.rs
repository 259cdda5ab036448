//! Client connections: batches of requests in, batches of replies out.
//!
//! One task serves a connection. What one read brings goes to the service as one batch; replies given at once go out in
//! one write right after it, those given later in as few writes as the scheduling allows. A client that asks more than it
//! reads is not read from until it does.

use super::{Asked, Inner, TransportConfig, TransportMetrics};
use futures::FutureExt as _;
use parking_lot::Mutex;
use scatter_auth::{Allowed, Caller};
use scatter_core::types::RequestId;
use scatter_tls::Stream;
use scatter_wire::frame::decode_batch;
use scatter_wire::{
    ClientBody, ClientReply, ClientRequest, FORBIDDEN, FrameBuffer, Refusal, Replies, ReplyBody, Unsent,
};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Past this many bytes of unread replies a client is not read from.
const REPLY_BYTES_PAUSE: usize = 1 << 20;

/// The most socket reads at the end of a hold, so that one connection cannot occupy the thread.
const READS_AFTER_HOLD: usize = 8;

/// What a request weighs beside its key or command.
const REQUEST_WEIGHT: usize = 64;

/// What serves clients' requests. Called on the transport's thread: it must not block, but may answer from any thread.
pub trait ClientService {
    /// Takes what one read of a client's connection brought.
    fn serve(&self, batch: Vec<Incoming>);
}

/// A request with the way back to who asked.
#[derive(Debug)]
pub struct Incoming {
    /// The request. Its id means something to its client alone.
    pub request: Allowed<Asked>,
    /// Takes the reply.
    pub responder: Responder,
}

/// The way back to who asked. Dropped without a reply it answers [`Refusal::Unknown`].
#[derive(Debug)]
pub struct Responder {
    client: Option<Arc<Client>>,
    id: RequestId,
    weight: usize,
}

impl Responder {
    /// Answers. Wakes the connection's task if need be; never blocks for long.
    pub fn send(mut self, body: ReplyBody) {
        self.respond(body);
    }

    fn respond(&mut self, body: ReplyBody) {
        if let Some(client) = self.client.take() {
            client.reply(self.id, self.weight, body);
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
struct Client {
    state: Mutex<State>,
    wake: Notify,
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
    requests: usize,
    request_bytes: usize,
    /// The task is awake or about to be.
    awake: bool,
    closed: bool,
}

impl Client {
    fn reply(&self, id: RequestId, weight: usize, mut body: ReplyBody) {
        body.downgrade(self.version);
        let mut state = self.state.lock();
        state.requests -= usize::from(weight > 0);
        state.request_bytes -= weight;
        if state.closed {
            return;
        }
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

    /// A client that does not read its replies gets no more values: they would pile up here. Outcomes are small, and of a
    /// write nothing less may be said.
    fn withhold(&self, state: &State, body: ReplyBody) -> ReplyBody {
        if state.replies.bytes() + state.writing < self.max_reply_bytes {
            return body;
        }
        match body {
            ReplyBody::Timed { reply } => self.withhold(state, reply.body),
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

    /// What is to be written next. When there is nothing, the next reply wakes the task.
    fn take(&self) -> Option<Unsent> {
        let mut state = self.state.lock();
        self.metrics.client_replies.add(std::mem::take(&mut state.count));
        let unsent = state.replies.take();
        state.writing = unsent.bytes();
        state.awake = state.writing > 0;
        state.awake.then_some(unsent)
    }

    /// Whether the client may ask more, given that `left` bytes of the last write still wait.
    fn may_ask(&self, left: usize, config: &TransportConfig) -> bool {
        let mut state = self.state.lock();
        state.writing = left;
        state.requests < config.max_client_requests
            && state.request_bytes < config.max_client_request_bytes
            && state.replies.bytes() + left < REPLY_BYTES_PAUSE
    }

    /// Counts requests as open and gives each its way back. Those that the caller may not make are answered at once.
    fn admit(self: &Arc<Self>, requests: Vec<ClientRequest>, caller: &Caller) -> Vec<Incoming> {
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
            let responder = Responder { client: Some(Arc::clone(self)), id: request.id, weight: weight(&request) };
            match caller.allow(Asked(request)) {
                Ok(request) => batch.push(Incoming { request, responder }),
                Err(refusal) => {
                    responder.send(ReplyBody::refused(Refusal::Malformed { text: format!("{FORBIDDEN}{refusal}") }))
                }
            }
        }
        batch
    }

    fn close(&self) {
        self.state.lock().closed = true;
    }
}

/// Serves a connection until it ends.
pub(super) async fn serve(
    inner: &Inner,
    stream: Stream,
    buffer: FrameBuffer,
    version: u16,
    from: IpAddr,
) -> io::Result<()> {
    let client = Arc::new(Client {
        state: Mutex::new(State {
            replies: Replies::new(inner.config.frame_limit),
            count: 0,
            writing: 0,
            requests: 0,
            request_bytes: 0,
            awake: false,
            closed: false,
        }),
        wake: Notify::new(),
        version,
        max_reply_bytes: inner.config.max_client_reply_bytes,
        metrics: Arc::clone(&inner.metrics),
    });
    let _open = Open::new(&client, inner);
    let caller = inner.config.guard.auth().peer(stream.peer(), Some(from));
    Session { inner, client: &client, stream, caller, buffer, writing: None, held_until: None }.run().await
}

/// Counts a connection while it stands, however it ends.
struct Open<'a> {
    client: &'a Client,
    inner: &'a Inner,
}

impl<'a> Open<'a> {
    fn new(client: &'a Client, inner: &'a Inner) -> Self {
        inner.metrics.clients_connected.add(1);
        Self { client, inner }
    }
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        self.client.close();
        self.inner.metrics.clients_connected.subtract(1);
    }
}

struct Session<'a> {
    inner: &'a Inner,
    client: &'a Arc<Client>,
    stream: Stream,
    caller: Caller,
    buffer: FrameBuffer,
    writing: Option<Unsent>,
    /// Requests wait in `buffer` and in the socket until then; see [`super::intake`].
    held_until: Option<Instant>,
}

impl Session<'_> {
    async fn run(&mut self) -> io::Result<()> {
        let stall_timeout = self.inner.config.stall_timeout;
        let mut stalled_at = Instant::now() + stall_timeout;
        loop {
            if self.held_until.is_none() {
                self.hand_over()?;
            }
            if self.write()? {
                stalled_at = Instant::now() + stall_timeout;
            }
            let left = self.left();
            let may_read = self.client.may_ask(left, &self.inner.config);
            if !may_read {
                self.inner.metrics.client_pauses.add(1);
            } else if self.held_until.is_none() && self.buffer.has_frame() {
                // It stopped before this one, and has written enough since. Nothing else would wake it.
                tokio::task::yield_now().await;
                continue;
            }
            tokio::select! {
                biased;
                () = end_of_hold(self.held_until) => {
                    self.held_until = None;
                    self.receive_rest()?;
                }
                () = self.client.wake.notified(), if left == 0 => {
                    // Whoever else is about to answer does so first.
                    tokio::task::yield_now().await;
                }
                read = self.stream.receive(self.buffer.space()), if may_read && self.held_until.is_none() => {
                    let read = read?;
                    if read == 0 {
                        return Ok(());
                    }
                    self.received(read);
                    if self.buffer.has_frame() {
                        self.held_until = self.inner.intake.hold_until(Instant::now);
                    }
                }
                writable = self.stream.socket().writable(), if left > 0 => writable?,
                () = tokio::time::sleep_until(stalled_at), if left > 0 => {
                    return Err(io::Error::new(io::ErrorKind::TimedOut, "the client does not read its replies"));
                }
            }
        }
    }

    fn received(&mut self, bytes: usize) {
        self.buffer.filled(bytes);
        self.inner.metrics.client_bytes_received.add(bytes);
    }

    /// Reads and hands over the requests that have arrived during a hold.
    fn receive_rest(&mut self) -> io::Result<()> {
        for _ in 0..READS_AFTER_HOLD {
            self.hand_over()?;
            if !self.client.may_ask(self.left(), &self.inner.config) {
                break;
            }
            match self.stream.receive(self.buffer.space()).now_or_never().transpose()? {
                None | Some(0) => break,
                Some(read) => self.received(read),
            }
        }
        Ok(())
    }

    /// Bytes of the last write that wait. Those that TLS has taken and the socket has not count as one.
    fn left(&self) -> usize {
        self.writing.as_ref().map_or(0, |unsent| unsent.bytes().max(1))
    }

    /// Hands requests that have arrived whole to the service, as many as the client may have open.
    fn hand_over(&mut self) -> io::Result<()> {
        let left = self.left();
        while self.client.may_ask(left, &self.inner.config) {
            let Some(frame) = self.buffer.next_frame()? else { break };
            let requests = decode_batch(frame)?;
            self.inner.metrics.client_requests.add(requests.len());
            self.caller = self.caller.renewed();
            self.inner.service.serve(self.client.admit(requests, &self.caller));
        }
        Ok(())
    }

    /// Writes what the socket takes. Returns whether it took anything or nothing was left.
    fn write(&mut self) -> io::Result<bool> {
        let mut progress = false;
        loop {
            if self.writing.is_none() {
                self.writing = self.client.take();
            }
            let Some(unsent) = &mut self.writing else { return Ok(true) };
            let written = unsent.write(|slices| match slices {
                [only] => self.stream.try_write(only),
                several => self.stream.try_write_vectored(several),
            });
            match written {
                Ok(written) => {
                    progress = true;
                    self.inner.metrics.client_writes.add(1);
                    self.inner.metrics.client_bytes_sent.add(written);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(progress),
                Err(error) => return Err(error),
            }
            if unsent.bytes() == 0 && !self.stream.has_unsent() {
                self.writing = None;
            }
        }
    }
}

async fn end_of_hold(held_until: Option<Instant>) {
    match held_until {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}

/// Nothing for a request that waits for a key, which does not count as open: it would keep its client's other requests from being read. The
/// service bounds those.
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
