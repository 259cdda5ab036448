//! An outgoing connection to a peer, with its send queue and reconnect loop.
//!
//! The code that sends a frame writes directly to the socket, as long as the socket accepts data. The link's background
//! task takes over only when the socket blocks or fails. Bulk frames are handled in the same way, but go to the [bulk
//! thread](super::bulk_io) instead of a socket.

use super::Inner;
use super::acks::Acks;
use super::bulk_io::BulkWriter;
use super::health::Health;
use super::queue::FrameQueue;
use super::traffic::Meter;
use scatter_core::lineage::Progress;
use scatter_core::message::PeerMessage;
use scatter_core::types::NodeId;
use scatter_tls::Stream;
use scatter_wire::handshake::Established;
use scatter_wire::{Channel, ConnectError, Frame, socket};
use socket2::SockRef;
use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, oneshot};
use tokio::task::AbortHandle;

/// The limit on the unsent bytes in the socket of a data connection. The backlog of a slow link thus stays in the send
/// queue, where the core sees it.
const MAX_UNSENT_DATA_BYTES: u32 = 256 << 10;

/// The wire version that introduces [`PeerMessage::Ledger`].
const FIRST_VERSION_WITH_LEDGER: u16 = 12;

/// The result of passing a frame to the transport.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SendResult {
    /// The frame was written or queued. It may still be lost.
    Accepted,
    /// The frame was dropped because the bulk queue is full, the address is unknown or the frame is too large.
    Dropped,
}

pub(super) struct Link {
    inner: Rc<Inner>,
    node: NodeId,
    channel: Channel,
    queue: RefCell<FrameQueue>,
    meter: Meter,
    writer: RefCell<Option<Rc<Writer>>>,
    remote_address: Cell<Option<SocketAddr>>,
    /// The progress that this connection has last sent, or `None` if it sends none.
    sent_progress: Cell<Option<Progress>>,
    /// The version of the ledger that this connection has sent, or `None` if the peer's release has no ledger.
    sent_ledger: Cell<Option<u64>>,
    /// True while the socket or the bulk thread accepts no more data. Senders then only queue their frames, and this
    /// connection's background task writes them later.
    blocked: Cell<bool>,
    /// Notifies the connection's background task that the socket is blocked or broken.
    wake: Notify,
    /// True if the last connection attempt failed or reached the wrong node.
    failed: Cell<bool>,
    /// The time of the first refused connection attempt since the last handshake in either direction.
    refused_at: Cell<Option<Instant>>,
    /// The time of the last attempt to send a frame.
    last_send: Cell<Instant>,
    /// Resumes the connection attempts when a frame is queued for an unreachable peer.
    has_frame: Notify,
    /// Cuts the backoff short, so that the next connection attempt starts immediately.
    skip_backoff: Notify,
    /// Cancels a connection attempt to an outdated address.
    address_changed: Notify,
    task: RefCell<Option<AbortHandle>>,
    /// The boot counter of the peer at the other end of the connection.
    boot: Cell<u64>,
    /// Closes a connection that leads to an earlier process of the peer.
    restarted: Notify,
    pub(super) health: RefCell<Health>,
    /// True if the peer belongs to the cluster. The link then outlasts any outage, because it holds the report.
    pub(super) is_kept: Cell<bool>,
}

/// The destination of a connection's frames.
enum Writer {
    Socket(Rc<Stream>, Rc<Acks>),
    /// The [bulk thread](super::bulk_io) writes the frames.
    Bulk(BulkWriter),
}

/// Detects that a connection has closed or gets no answers.
enum CloseWatcher {
    Socket(Rc<Stream>, Rc<Acks>),
    Bulk(oneshot::Receiver<io::Error>),
}

impl Link {
    pub(super) fn start(inner: Rc<Inner>, node: NodeId, channel: Channel) -> Rc<Self> {
        let limits = match channel {
            Channel::Control | Channel::Data => inner.config.control_queue,
            Channel::Bulk => inner.config.bulk_queue,
        };
        let link = Rc::new(Self {
            meter: inner.meter(node, channel),
            inner,
            node,
            channel,
            queue: RefCell::new(FrameQueue::new(limits)),
            writer: RefCell::new(None),
            remote_address: Cell::new(None),
            sent_progress: Cell::new(None),
            sent_ledger: Cell::new(None),
            blocked: Cell::new(false),
            wake: Notify::new(),
            failed: Cell::new(false),
            refused_at: Cell::new(None),
            last_send: Cell::new(Instant::now()),
            has_frame: Notify::new(),
            skip_backoff: Notify::new(),
            address_changed: Notify::new(),
            task: RefCell::new(None),
            boot: Cell::new(0),
            restarted: Notify::new(),
            health: RefCell::default(),
            is_kept: Cell::new(false),
        });
        let task = tokio::task::spawn_local(Rc::clone(&link).run());
        *link.task.borrow_mut() = Some(task.abort_handle());
        link
    }

    /// Closes the connection and ends the task.
    pub(super) fn stop(&self) {
        if let Some(task) = self.task.borrow_mut().take() {
            task.abort();
        }
        self.disconnected();
    }

    /// Handles a connection from the peer, which is probably reachable again. Reconnects immediately if this link is
    /// down, or still leads to an earlier `boot` of the peer.
    pub(super) fn on_peer_connected(&self, boot: u64) {
        if boot > self.boot.get() {
            self.restarted.notify_waiters();
        }
        self.refused_at.set(None);
        self.skip_backoff.notify_waiters();
    }

    /// Reconnects immediately after an address change. This cancels the backoff and any attempt at the old address,
    /// whose DNS lookup may be slow.
    pub(super) fn readdress(&self) {
        self.failed.set(false);
        self.skip_backoff.notify_waiters();
        self.address_changed.notify_waiters();
    }

    /// Returns true if the node was not reachable at its known address.
    pub(super) fn has_failed(&self) -> bool {
        self.failed.get()
    }

    pub(super) fn refused_for(&self) -> Option<Duration> {
        self.refused_at.get().map(|at| at.elapsed())
    }

    pub(super) fn is_connected(&self) -> bool {
        self.writer.borrow().is_some()
    }

    pub(super) fn remote_address(&self) -> Option<SocketAddr> {
        self.remote_address.get().filter(|_| self.is_connected())
    }

    pub(super) fn round_trip(&self) -> Option<socket::RoundTrip> {
        match &**self.writer.borrow().as_ref()? {
            Writer::Socket(stream, _) => socket::round_trip(stream.socket()),
            Writer::Bulk(_) => None,
        }
    }

    /// Returns the number and total size of the queued frames.
    pub(super) fn waiting(&self) -> (usize, usize) {
        let queue = self.queue.borrow();
        (queue.len(), queue.bytes())
    }

    /// Marks the link as needed, which resumes the connection attempts.
    pub(super) fn keep_trying(&self) {
        self.last_send.set(Instant::now());
        if self.failed.get() {
            self.has_frame.notify_waiters();
        }
    }

    /// Queues a frame.
    pub(super) fn push(&self, frame: Frame) -> SendResult {
        self.keep_trying();
        let metrics = &self.inner.metrics;
        if frame.payload_len() > self.inner.config.frame_limit {
            metrics.dropped_oversized.add(1);
            return SendResult::Dropped;
        }
        let mut queue = self.queue.borrow_mut();
        match self.channel {
            Channel::Control | Channel::Data => {
                metrics.dropped_overflow.add(queue.push_newest(frame));
                SendResult::Accepted
            }
            Channel::Bulk if queue.push(frame) => SendResult::Accepted,
            Channel::Bulk => {
                metrics.dropped_overflow.add(1);
                SendResult::Dropped
            }
        }
    }

    /// Writes queued frames without blocking. The connection's background task writes the frames that do not fit now,
    /// and handles write errors.
    pub(super) fn flush(&self) {
        if self.queue.borrow().is_empty() {
            return;
        }
        self.queue_progress();
        if self.blocked.get() {
            return;
        }
        if let Some(writer) = &*self.writer.borrow()
            && self.write(writer).is_err()
        {
            self.blocked.set(true);
            self.wake.notify_one();
        }
    }

    fn queue_progress(&self) {
        if let (Some(sent), Some(progress)) = (self.sent_progress.get(), self.inner.gatekeeper.progress())
            && sent != progress
        {
            self.sent_progress.set(Some(progress));
            let dropped = self.queue.borrow_mut().push_newest(Frame::encode(&PeerMessage::Progress { progress }));
            self.inner.metrics.dropped_overflow.add(dropped);
        }
    }

    /// Puts the ledger's changes ahead of the queued frames.
    fn queue_ledger(&self, queue: &mut FrameQueue) {
        if let (Some(sent), Some(ledger)) = (self.sent_ledger.get(), self.inner.gatekeeper.ledger())
            && let Some(changes) = ledger.changes_since(sent)
        {
            self.sent_ledger.set(Some(ledger.version()));
            queue.pin(Frame::encode(&PeerMessage::Ledger { changes }));
        }
    }

    /// Writes until the queue is empty. Fails with `WouldBlock` if the writer is full.
    fn write(&self, writer: &Writer) -> io::Result<()> {
        let mut queue = self.queue.borrow_mut();
        self.queue_ledger(&mut queue);
        while !queue.is_empty() {
            match writer {
                Writer::Socket(stream, acks) => {
                    let (slices, used) = queue.slices();
                    let written = stream.try_write_vectored(&slices[..used])?;
                    acks.on_traffic();
                    let metrics = &self.inner.metrics;
                    metrics.writes.add(1);
                    metrics.bytes_sent.add(written);
                    metrics.frames_sent.add(queue.advance(written));
                }
                Writer::Bulk(BulkWriter { frames, .. }) => {
                    let permit = frames.try_reserve().map_err(|error| match error {
                        TrySendError::Full(()) => io::ErrorKind::WouldBlock.into(),
                        TrySendError::Closed(()) => bulk_closed(),
                    })?;
                    if let Some(frame) = queue.pop() {
                        permit.send(frame);
                    }
                }
            }
        }
        match writer {
            // TLS may have buffered data that the socket has not accepted yet.
            Writer::Socket(stream, _) => stream.try_flush(),
            Writer::Bulk(_) => Ok(()),
        }
    }

    async fn run(self: Rc<Self>) {
        let (mut failures, mut has_timed_out) = (0_u32, false);
        loop {
            let connected = tokio::select! {
                connected = self.connect() => connected,
                () = self.address_changed.notified() => continue,
            };
            match connected {
                Ok((stream, peer)) => {
                    self.failed.set(false);
                    self.refused_at.set(None);
                    failures = 0;
                    self.boot.set(peer.identity.boot);
                    self.health.borrow_mut().on_handshake();
                    if has_timed_out {
                        // Only an acknowledged frame shows that the fault is over, and the link may have none to send.
                        self.queue_progress();
                    }
                    let error = tokio::select! {
                        error = self.serve(stream, self.inner.acks(self.channel)) => error,
                        () = self.restarted.notified() => io::Error::other("the peer has restarted"),
                    };
                    has_timed_out = error.kind() == io::ErrorKind::TimedOut;
                    if has_timed_out {
                        self.health.borrow_mut().on_timeout(Instant::now());
                        self.meter.on_timeout();
                    }
                    self.disconnected();
                    tracing::debug!(node = %self.node, channel = ?self.channel, %error, "connection to a peer ended");
                }
                Err(error) => {
                    self.failed.set(true);
                    self.health.borrow_mut().on_failure(&error, Instant::now());
                    if let ConnectError::Io { error, .. } = &error
                        && error.kind() == io::ErrorKind::ConnectionRefused
                    {
                        self.refused_at.update(|at| at.or_else(|| Some(Instant::now())));
                    }
                    self.inner.metrics.connect_failures.add(1);
                    self.drop_queue();
                    let what = format!("{} {:?} {error}", self.node, self.channel);
                    if failures == 0 && self.inner.log_throttle.borrow_mut().admit(what, std::time::Instant::now()) {
                        tracing::info!(node = %self.node, channel = ?self.channel, %error, "cannot connect to a peer");
                    }
                    failures = failures.saturating_add(1);
                    if !self.is_kept.get() && self.last_send.get().elapsed() > self.inner.config.unused_timeout {
                        // The peer may be gone permanently, so stop reconnecting. Sending another frame to it creates a
                        // new `Link`.
                        self.inner.links.borrow_mut().remove(&(self.node, self.channel));
                        return;
                    }
                }
            }
            let pause = async {
                // Ask another peer for the node's current address, after 1, 2, 4, 8, ... failed attempts.
                if self.channel == Channel::Control && failures.is_power_of_two() {
                    super::referral::find(&self.inner, self.node).await;
                }
                tokio::time::sleep(self.inner.backoff(failures)).await;
                let is_unused = self.last_send.get().elapsed() >= self.inner.config.reconnect_for;
                if self.failed.get() && is_unused && self.queue.borrow().is_empty() {
                    _ = tokio::time::timeout(self.inner.config.unused_timeout, self.has_frame.notified()).await;
                }
            };
            tokio::select! {
                () = pause => {}
                () = self.skip_backoff.notified() => {}
            }
        }
    }

    async fn connect(&self) -> Result<(Stream, Established), ConnectError> {
        let Some(address) = self.inner.address(self.node) else {
            let error = io::Error::new(io::ErrorKind::AddrNotAvailable, "no address is known");
            return Err(ConnectError::Io { address: self.node.to_string(), error });
        };
        let (stream, peer) = self.inner.connect(&address, Some(self.node), self.channel).await?;
        self.sent_progress.set((self.channel == Channel::Control).then(Progress::default));
        self.sent_ledger.set((peer.version >= FIRST_VERSION_WITH_LEDGER).then_some(0));
        Ok((stream, peer))
    }

    /// Serves a connection until it breaks, and returns the error.
    async fn serve(&self, stream: Stream, acks: Acks) -> io::Error {
        self.remote_address.set(stream.socket().peer_addr().ok());
        let (writer, other_end) = match self.split(stream, acks) {
            Ok(halves) => halves,
            Err(error) => return error,
        };
        *self.writer.borrow_mut() = Some(Rc::clone(&writer));
        self.blocked.set(false);
        self.inner.metrics.connected.add(1);
        self.inner.metrics.peers_connected.add(1);
        self.flush();
        let writes = async {
            loop {
                self.wake.notified().await;
                if self.blocked.get()
                    && let Err(error) = self.unblock(&writer).await
                {
                    return error;
                }
            }
        };
        tokio::select! {
            biased;
            error = other_end.broken() => error,
            error = writes => error,
        }
    }

    /// Splits a connection into a writer and a watcher that detects when the connection closes. A bulk connection moves
    /// to the bulk thread.
    fn split(&self, stream: Stream, acks: Acks) -> io::Result<(Rc<Writer>, CloseWatcher)> {
        Ok(match self.channel {
            Channel::Control | Channel::Data => {
                if self.channel == Channel::Data {
                    SockRef::from(stream.socket()).set_tcp_notsent_lowat(MAX_UNSENT_DATA_BYTES)?;
                }
                let (stream, acks) = (Rc::new(stream), Rc::new(acks));
                (Rc::new(Writer::Socket(Rc::clone(&stream), Rc::clone(&acks))), CloseWatcher::Socket(stream, acks))
            }
            Channel::Bulk => {
                if let Err(error) = scatter_wire::platform::widen_send_buffer(stream.socket()) {
                    tracing::debug!(%error, "cannot enlarge the send buffer of a bulk connection");
                }
                let (written, ended) = self.inner.bulk_io.write(stream, acks, self.meter.clone())?;
                (Rc::new(Writer::Bulk(written)), CloseWatcher::Bulk(ended))
            }
        })
    }

    /// Writes whenever the writer becomes ready, until the queue is empty.
    async fn unblock(&self, writer: &Writer) -> io::Result<()> {
        loop {
            match writer {
                Writer::Socket(stream, acks) => {
                    acks.writable(stream, self.inner.config.stall_timeout, &self.meter).await?
                }
                // No timeout is needed, because the bulk thread disconnects a stalled peer.
                Writer::Bulk(BulkWriter { frames, .. }) => drop(frames.reserve().await.map_err(|_| bulk_closed())?),
            }
            match self.write(writer) {
                Ok(()) => break,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        self.blocked.set(false);
        Ok(())
    }

    /// Drops the connection and its queued frames. The protocol retransmits any message that is still needed.
    fn disconnected(&self) {
        if self.writer.borrow_mut().take().is_some() {
            self.inner.metrics.disconnected.add(1);
            self.inner.metrics.peers_connected.subtract(1);
        }
        self.blocked.set(false);
        self.sent_progress.set(None);
        self.drop_queue();
    }

    fn drop_queue(&self) {
        self.inner.metrics.dropped_disconnected.add(self.queue.borrow_mut().clear());
    }
}

impl CloseWatcher {
    /// Waits until the connection ends.
    async fn broken(self) -> io::Error {
        match self {
            Self::Socket(stream, acks) => acks.broken(&stream).await,
            Self::Bulk(ended) => ended.await.unwrap_or_else(|_| bulk_closed()),
        }
    }
}

fn bulk_closed() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the bulk thread closed the connection")
}
