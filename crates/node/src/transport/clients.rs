//! Client connections: batches of requests in, batches of replies out.
//!
//! One task serves a connection, in [turns](super::turns). Immediate replies go out in one write after their requests,
//! and later ones in as few writes as the scheduling allows. A client that does not read its replies is not read from.

use super::Inner;
use super::responder::{Client, Incoming};
use super::turns::Turn;
use futures::FutureExt as _;
use scatter_auth::Caller;
use scatter_tls::Stream;
use scatter_wire::frame::decode_batch;
use scatter_wire::{ClientRequest, FrameBuffer, Unsent};
use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::time::Instant;

/// The most requests that are served between two checks of the turn's time.
const REQUESTS_AT_ONCE: usize = 32;

/// Serves client requests. It is called on the transport's thread and must not block, but may answer from any thread.
pub trait ClientService {
    /// Takes the next requests of one connection.
    fn serve(&self, batch: Vec<Incoming>);
}

/// Serves a connection until it ends.
pub(super) async fn serve(
    inner: &Inner,
    stream: Stream,
    buffer: FrameBuffer,
    version: u16,
    from: IpAddr,
) -> io::Result<()> {
    let client = &Arc::new(Client::new(&inner.config, version, Arc::clone(&inner.metrics)));
    let _open = Open::new(client, inner);
    let caller = inner.config.guard.auth().peer(stream.peer(), Some(from));
    let (decoded, received_at) = (VecDeque::new(), Instant::now());
    Session { inner, client, stream, caller, buffer, decoded, received_at, writing: None, held_until: None }.run().await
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
    /// The rest of the last frame, which waits for a turn or for open requests to end.
    decoded: VecDeque<ClientRequest>,
    /// The time of the last socket read, from which the budgets of requests count.
    received_at: Instant,
    writing: Option<Unsent>,
    /// Requests wait in `buffer` and in the socket until then; see [`super::intake`].
    held_until: Option<Instant>,
}

impl Session<'_> {
    async fn run(&mut self) -> io::Result<()> {
        let stall_timeout = self.inner.config.stall_timeout;
        let mut stalled_at = Instant::now() + stall_timeout;
        loop {
            let turn = self.inner.turns.next().await;
            if self.held_until.take_if(|until| *until <= Instant::now()).is_some() {
                self.receive_rest(&turn)?;
            } else if self.held_until.is_none() {
                self.hand_over(&turn)?;
            }
            if self.write(&turn)? {
                stalled_at = Instant::now() + stall_timeout;
            }
            drop(turn);
            let left = self.left();
            let may_read = self.client.may_ask(left, &self.inner.config);
            if !may_read {
                self.inner.metrics.client_pauses.add(1);
            } else if self.held_until.is_none() && (self.buffer.has_frame() || !self.decoded.is_empty()) {
                // Requests are left over, and no event would wake the task for them.
                tokio::task::yield_now().await;
                continue;
            }
            tokio::select! {
                biased;
                () = end_of_hold(self.held_until) => {}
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
        self.received_at = Instant::now();
        self.buffer.filled(bytes);
        self.inner.metrics.client_bytes_received.add(bytes);
    }

    /// Reads and hands over the requests that have arrived during a hold.
    fn receive_rest(&mut self, turn: &Turn<'_>) -> io::Result<()> {
        loop {
            self.hand_over(turn)?;
            if turn.is_over() || !self.client.may_ask(self.left(), &self.inner.config) {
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
    fn hand_over(&mut self, turn: &Turn<'_>) -> io::Result<()> {
        let left = self.left();
        while self.client.may_ask(left, &self.inner.config) {
            if self.decoded.is_empty() {
                let Some(frame) = self.buffer.next_frame()? else { break };
                self.decoded = decode_batch(frame)?.into();
            }
            let requests: Vec<_> = match self.decoded.len() {
                0..=REQUESTS_AT_ONCE => std::mem::take(&mut self.decoded).into(),
                _ => self.decoded.drain(..REQUESTS_AT_ONCE).collect(),
            };
            self.inner.metrics.client_requests.add(requests.len());
            self.caller = self.caller.renewed();
            self.inner.service.serve(self.client.admit(requests, self.received_at.into_std(), &self.caller));
            if turn.is_over() {
                break;
            }
        }
        Ok(())
    }

    /// Writes what the socket takes. Returns whether it took anything or nothing was left.
    fn write(&mut self, turn: &Turn<'_>) -> io::Result<bool> {
        let mut progress = false;
        loop {
            if self.writing.is_none() {
                self.writing = self.client.take();
            }
            let Some(unsent) = &mut self.writing else { return Ok(true) };
            if progress && turn.is_over() {
                return Ok(true);
            }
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
