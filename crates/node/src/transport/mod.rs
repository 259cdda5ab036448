//! The peer port: connections between nodes, and from native clients to this node.
//!
//! The transport runs as tasks on the consensus thread, so peer messages cross no thread boundary. After their
//! handshakes, bulk connections move to a separate thread, and clients to the [`ClientThreads`]. [`Transport::start`]
//! must be called inside a [`tokio::runtime::LocalRuntime`] or a [`tokio::task::LocalSet`].
//!
//! Two nodes share up to six one-way connections: each node opens one per [`Channel`] when it first sends on that
//! channel. Each direction therefore detects a peer's restart independently, and no heartbeat is queued behind a
//! snapshot or a large entry.
//!
//! Whole messages may be lost when a queue overflows, a peer is down or a connection breaks. Messages on one connection
//! arrive intact and in order. The consensus protocol needs no stronger guarantee.

mod acks;
mod bulk_io;
mod clients;
mod gatekeeper;
mod health;
mod incoming;
mod intake;
mod link;
mod listen;
mod metrics;
mod permissions;
mod queue;
mod referral;
mod relay;
mod responder;
mod sources;
mod traffic;

pub use clients::ClientService;
pub use gatekeeper::{Gatekeeper, check_introduction, check_target};
pub use health::Presence;
pub use intake::Pressure;
pub use link::SendResult;
pub use metrics::{Counter, TransportMetrics};
pub use permissions::PeerPortRequest;
pub use queue::QueueLimits;
pub use responder::{IncomingRequest, Responder};

use crate::threads::client_threads::ClientThreads;
use acks::Acks;
use bulk_io::BulkThread;
use bytes::Bytes;
use clients::Clients;
use link::Link;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use scatter_core::message::HelloError;
use scatter_core::rate::LogThrottle;
use scatter_core::types::{NodeId, Version};
use scatter_tls::Stream;
use scatter_wire::handshake::{self, Established, HandshakeError};
use scatter_wire::socket::RoundTrip;
use scatter_wire::{
    Channel, ConnectError, DEFAULT_FRAME_LIMIT, Dialler, Frame, FrameError, Hello, Identity, PeerHello, Refused,
    RefusedReason, socket,
};
use sources::Sources;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;
use tokio_util::task::AbortOnDropHandle;

/// The minimum interval between repeats of a log line. A rejected peer reconnects several times per second.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// The maximum number of addresses of nodes to which this node sends nothing. Most such nodes have left the cluster. A
/// new address replaces the oldest of these, which gossip or a handshake can supply again.
pub const MAX_UNUSED_ADDRESSES: usize = 1024;

/// Clients are told a new revision once it has risen by this much, which is far less than the lifetime of a lane.
const REVISION_STEP_MICROS: u64 = 10_000_000;

/// The transport's limits and timeouts.
#[derive(Clone, Debug)]
pub struct TransportConfig {
    /// The listen addresses. Addresses that do not belong to this host are skipped.
    pub listen: Vec<SocketAddr>,
    /// The maximum size of a frame in bytes, in either direction.
    pub frame_limit: usize,
    /// The timeout for an incoming handshake, which grows with the round trip.
    pub handshake_timeout: Duration,
    /// Resolves host names and opens outgoing connections.
    pub dialler: Dialler,
    /// The threads that serve client connections.
    pub client_threads: ClientThreads,
    /// Performs incoming TLS handshakes and authorizes clients.
    pub guard: scatter_service::SecurityContext,
    /// The minimum timeout for each step of connecting to one address of a peer.
    pub connect_timeout: Duration,
    /// The time without an acknowledgement, from TCP or from the peer itself, after which a connection is closed.
    pub dead_after: Duration,
    /// How long a write may make no progress before the connection counts as dead.
    pub stall_timeout: Duration,
    /// The initial reconnect backoff. It doubles with each failure, and jitter shortens each delay.
    pub min_backoff: Duration,
    /// The maximum reconnect backoff.
    pub max_backoff: Duration,
    /// How long after the last frame for an unreachable peer connection attempts continue. A new frame resumes them.
    pub reconnect_for: Duration,
    /// How long after the last frame a failed link is removed, if its peer is [gone](Presence::Gone).
    pub unused_timeout: Duration,
    /// The limits of each peer's control queue, and of its data queue. On overflow, the oldest frames are dropped.
    pub control_queue: QueueLimits,
    /// The limits of each peer's bulk queue. On overflow, the new frame is dropped.
    pub bulk_queue: QueueLimits,
    /// The maximum number of incoming connections: peers, clients and unfinished handshakes.
    pub max_connections: usize,
    /// The maximum number of client connections.
    pub max_clients: usize,
    /// The maximum number of in-flight requests per client connection. At the limit, the node stops reading from the
    /// connection. The default exceeds a gateway's own limit, because admission control can neither reorder nor refuse
    /// the requests that wait in a socket.
    pub max_client_requests: usize,
    /// The maximum size of the in-flight requests per client connection, in bytes.
    pub max_client_request_bytes: usize,
    /// The maximum size of the unsent replies per client connection, in bytes. Above it, large replies are replaced by
    /// `Overloaded`.
    pub max_client_reply_bytes: usize,
}

impl Default for TransportConfig {
    fn default() -> Self {
        Self {
            listen: vec![SocketAddr::from(([127, 0, 0, 1], 7000))],
            frame_limit: DEFAULT_FRAME_LIMIT,
            handshake_timeout: Duration::from_secs(3),
            dialler: Dialler::default(),
            client_threads: ClientThreads::default(),
            guard: scatter_service::SecurityContext::default(),
            connect_timeout: Duration::from_secs(1),
            dead_after: Duration::from_secs(5),
            stall_timeout: Duration::from_secs(5),
            min_backoff: Duration::from_millis(20),
            max_backoff: Duration::from_secs(1),
            reconnect_for: Duration::from_secs(5),
            unused_timeout: Duration::from_secs(300),
            // After a failure, each of thousands of groups sends several messages at once.
            control_queue: QueueLimits { frames: 32_768, bytes: 64 << 20 },
            // One snapshot's window, and a chunk of each other pinned snapshot.
            bulk_queue: QueueLimits { frames: 4096, bytes: 12 << 20 },
            max_connections: 4096,
            max_clients: 3072,
            max_client_requests: 10_240,
            max_client_request_bytes: 64 << 20,
            max_client_reply_bytes: 64 << 20,
        }
    }
}

/// Receives frames from peers. It is called on the transport's thread and must not block.
pub trait PeerSink {
    /// Handles one frame, in connection order. `frame` shares the receive buffer, so copy any data that is kept for
    /// long. Returns false to close the connection without handling its later frames.
    fn frame(&self, from: NodeId, channel: Channel, frame: Bytes) -> bool;

    /// Called after all frames of one socket read, so that they can be processed together. Returns false to close the
    /// connection.
    fn batch_end(&self, from: NodeId) -> bool;
}

/// A handle to the transport. The transport stops when the last clone is dropped.
#[derive(Clone)]
pub struct Transport {
    inner: Rc<Inner>,
    guard: Rc<StopOnDrop>,
}

/// The state shared by all transport tasks.
struct Inner {
    config: TransportConfig,
    gatekeeper: Rc<dyn Gatekeeper>,
    sink: Rc<dyn PeerSink>,
    clients: Arc<Clients>,
    metrics: Arc<TransportMetrics>,
    bulk_io: BulkThread,
    relays: Arc<Semaphore>,
    /// The address of each node, and the time when it was last set.
    addresses: RefCell<HashMap<NodeId, (String, Instant)>>,
    sources: RefCell<Sources>,
    links: RefCell<HashMap<(NodeId, Channel), Rc<Link>>>,
    traffic: RefCell<traffic::Records>,
    /// See [`Transport::longest_handshake_round_trip`].
    handshake_round_trip: Cell<Duration>,
    /// See [`Transport::set_compared_peers`].
    compared_peers: RefCell<Vec<NodeId>>,
    random: RefCell<SmallRng>,
    log_throttle: RefCell<LogThrottle<String>>,
}

/// Stops all tasks when the last [`Transport`] is dropped.
struct StopOnDrop {
    inner: Rc<Inner>,
    accepting: AbortHandle,
    checking: AbortHandle,
    local_address: SocketAddr,
}

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.accepting.abort();
        self.checking.abort();
        self.inner.stop_links();
    }
}

impl Transport {
    /// Binds the listeners and starts accepting connections.
    pub fn start(
        config: TransportConfig,
        gatekeeper: Rc<dyn Gatekeeper>,
        sink: Rc<dyn PeerSink>,
        service: Arc<dyn ClientService>,
    ) -> io::Result<Self> {
        let listeners = listen::listen(&config.listen)?;
        let local_address = listeners.first().ok_or(io::ErrorKind::AddrNotAvailable)?.local_addr()?;
        let metrics = Arc::<TransportMetrics>::default();
        let bulk_io = BulkThread::start(Arc::clone(&metrics), config.stall_timeout)?;
        let inner = Rc::new(Inner {
            clients: Arc::new(Clients::new(config.clone(), service, Arc::clone(&metrics))),
            config,
            gatekeeper,
            sink,
            metrics,
            bulk_io,
            relays: Arc::new(Semaphore::new(relay::MAX_RELAYS)),
            addresses: RefCell::default(),
            sources: RefCell::default(),
            links: RefCell::default(),
            traffic: RefCell::default(),
            handshake_round_trip: Cell::default(),
            compared_peers: RefCell::default(),
            random: RefCell::new(SmallRng::from_rng(&mut rand::rng())),
            log_throttle: RefCell::new(LogThrottle::new(LOG_INTERVAL)),
        });
        let accepting = tokio::task::spawn_local(incoming::accept(Rc::clone(&inner), listeners)).abort_handle();
        let checking = tokio::task::spawn_local(health::check_paths(Rc::clone(&inner))).abort_handle();
        Ok(Self { guard: Rc::new(StopOnDrop { inner: Rc::clone(&inner), accepting, checking, local_address }), inner })
    }

    /// Returns the first listener's address, with the actual port if port 0 was configured.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.guard.local_address
    }

    /// Returns the transport's counters, which any thread may read.
    #[must_use]
    pub fn metrics(&self) -> Arc<TransportMetrics> {
        Arc::clone(&self.inner.metrics)
    }

    /// Adapts the batching of client requests to the node's load. Call this about once per second.
    pub fn adapt_intake(&self, pressure: Pressure, linger: Duration) {
        self.inner.clients.intake.adapt(pressure, linger);
    }

    /// Tells all clients a recent revision, so that a group can deduplicate the next write of an idle client.
    pub fn announce_revision(&self, revision: Version) {
        if revision.0.saturating_sub(self.inner.clients.revision.borrow().0) >= REVISION_STEP_MICROS {
            self.inner.clients.revision.send_replace(revision);
        }
    }

    /// Logs the busiest clients while their requests are refused. Call this about once per second.
    pub fn report_busiest(&self) {
        self.inner.clients.busiest.report("peer");
    }

    /// Sets a node's address. Open connections to the node are kept. A channel that is waiting to reconnect tries the
    /// new address immediately.
    pub fn set_address(&self, node: NodeId, address: impl Into<String>) {
        self.inner.set_address(node, address.into());
    }

    /// Sets a node's address only if none is known or the known address has failed.
    pub fn suggest_address(&self, node: NodeId, address: impl Into<String>) {
        // The address counts as failed if a connection attempt has failed on any channel. An older connection that
        // is still open on another channel does not prove that the address is valid.
        let has_failed =
            |channel| self.inner.links.borrow().get(&(node, channel)).is_some_and(|link| link.has_failed());
        if Channel::ALL.into_iter().any(has_failed) || !self.inner.addresses.borrow().contains_key(&node) {
            self.set_address(node, address);
        }
    }

    /// Returns a peer's last known address, which either the driver set or the peer announced in its handshake.
    #[must_use]
    pub fn address(&self, node: NodeId) -> Option<String> {
        self.inner.address(node)
    }

    /// Closes the connections to a node, drops its queued frames and forgets its address.
    pub fn forget(&self, node: NodeId) {
        self.inner.addresses.borrow_mut().remove(&node);
        for channel in Channel::ALL {
            if let Some(link) = self.inner.links.borrow_mut().remove(&(node, channel)) {
                link.stop();
            }
        }
    }

    /// Closes all outgoing connections. The next frame for a node starts with a new handshake.
    pub fn disconnect(&self) {
        self.inner.stop_links();
    }

    /// Sends a frame to a node. The frame is queued if it cannot be written immediately.
    pub fn send(&self, to: NodeId, channel: Channel, frame: Frame) -> SendResult {
        self.with_link(to, channel, |link| {
            let sent = link.push(frame);
            link.flush();
            sent
        })
    }

    /// Opens the control link to a node without sending a frame, so that [`Self::review_links`] learns its state.
    pub fn open(&self, to: NodeId) {
        if self.inner.addresses.borrow().contains_key(&to) {
            self.with_link(to, Channel::Control, |_| SendResult::Accepted);
        }
    }

    /// Queues a frame until the next [`Transport::flush`], or the next [`Transport::send`] on the same connection. Use
    /// this to batch frames.
    pub fn queue(&self, to: NodeId, channel: Channel, frame: Frame) -> SendResult {
        self.with_link(to, channel, |link| link.push(frame))
    }

    /// Writes the queued frames, with one vectored write per connection.
    pub fn flush(&self) {
        for link in self.inner.links.borrow().values() {
            link.flush();
        }
    }

    /// Returns true if the outgoing connection to `node` on `channel` is open.
    #[must_use]
    pub fn is_connected(&self, node: NodeId, channel: Channel) -> bool {
        self.inner.links.borrow().get(&(node, channel)).is_some_and(|link| link.is_connected())
    }

    /// Returns the time since the host of `node` first refused a control connection. A handshake in either
    /// direction resets the time.
    #[must_use]
    pub fn refused_for(&self, node: NodeId) -> Option<Duration> {
        self.inner.links.borrow().get(&(node, Channel::Control))?.refused_for()
    }

    /// Returns the remote address of the open control connection. The handshake has verified the node's ID at that
    /// address.
    #[must_use]
    pub fn remote_address(&self, node: NodeId) -> Option<SocketAddr> {
        self.inner.links.borrow().get(&(node, Channel::Control))?.remote_address()
    }

    /// Returns the round-trip time of the control connection, if it is open.
    #[must_use]
    pub fn round_trip(&self, node: NodeId) -> Option<RoundTrip> {
        self.inner.links.borrow().get(&(node, Channel::Control)).and_then(|link| link.round_trip())
    }

    /// Returns the longest round trip that an outgoing handshake has seen, including the unfinished ones.
    #[must_use]
    pub fn longest_handshake_round_trip(&self) -> Duration {
        self.inner.handshake_round_trip.get()
    }

    /// Returns the number and total size of the frames queued for all peers.
    #[must_use]
    pub fn waiting(&self) -> (usize, usize) {
        let links = self.inner.links.borrow();
        links.values().map(|link| link.waiting()).fold((0, 0), |all, one| (all.0 + one.0, all.1 + one.1))
    }

    /// Performs a peer handshake with `address` and returns the remote identity. The connection carries no messages.
    pub async fn probe(&self, address: &str) -> Result<Identity, ConnectError> {
        self.inner.connect(address, None, Channel::Control).await.map(|(_, peer)| peer.identity)
    }

    /// Returns true if `node` may be sent frames on [`Channel::Data`]. They take the control connection instead if the
    /// node accepts no further connection.
    fn has_data_channel(&self, node: NodeId) -> bool {
        let links = self.inner.links.borrow();
        let failed = links.get(&(node, Channel::Data)).filter(|link| link.has_failed());
        failed.inspect(|link| link.keep_trying()).is_none()
    }

    fn with_link(&self, to: NodeId, channel: Channel, act: impl FnOnce(&Link) -> SendResult) -> SendResult {
        let channel = if channel == Channel::Data && !self.has_data_channel(to) { Channel::Control } else { channel };
        if let Some(link) = self.inner.links.borrow().get(&(to, channel)) {
            return act(link);
        }
        if !self.inner.addresses.borrow().contains_key(&to) {
            self.inner.metrics.dropped_unaddressed.add(1);
            return SendResult::Dropped;
        }
        let link = Link::start(Rc::clone(&self.inner), to, channel);
        let sent = act(&link);
        self.inner.links.borrow_mut().insert((to, channel), link);
        sent
    }
}

impl Inner {
    /// Moves a connection to the client threads, and serves it there. Dropping the future closes the connection.
    async fn serve_client<F>(&self, stream: Stream, serve: impl FnOnce(Stream) -> F + Send + 'static) -> io::Result<()>
    where
        F: Future<Output = io::Result<()>> + Send,
    {
        let task = self.config.client_threads.spawn(async move {
            let mut stream = stream;
            // Without a spare file descriptor, the consensus thread keeps polling the socket for this task.
            if let Err(error) = stream.move_to_current_runtime() {
                tracing::debug!(%error, "cannot move a client's socket to its thread");
            }
            serve(stream).await
        });
        AbortOnDropHandle::new(task).await?
    }

    fn acks(&self, channel: Channel) -> Acks {
        // The bulk thread has a low priority, so a busy node is slower to acknowledge its frames.
        Acks::new(self.config.dead_after * if channel == Channel::Bulk { 2 } else { 1 })
    }

    /// Warns if the handshake with `peer` failed because the releases are too far apart. Only an operator can fix that.
    fn warn_of_release(&self, peer: &str, error: &HandshakeError) {
        if matches!(error, HandshakeError::Frame(FrameError::Version { .. }))
            && self.log_throttle.borrow_mut().admit(format!("{peer} {error}"), Instant::now())
        {
            tracing::warn!(peer, %error, "the other end of a connection runs an incompatible release");
        }
    }

    fn stop_links(&self) {
        let links = std::mem::take(&mut *self.links.borrow_mut());
        links.values().for_each(|link| link.stop());
    }

    fn address(&self, node: NodeId) -> Option<String> {
        self.addresses.borrow().get(&node).map(|(address, _)| address.clone())
    }

    fn set_address(&self, node: NodeId, address: String) {
        let old = self.addresses.borrow_mut().insert(node, (address.clone(), Instant::now()));
        if old.is_none() {
            self.evict_unused_addresses();
        }
        if old.is_none_or(|(old, _)| old != address) {
            self.for_links(node, Link::readdress);
        }
    }

    fn evict_unused_addresses(&self) {
        let (mut addresses, links) = (self.addresses.borrow_mut(), self.links.borrow());
        if addresses.len() <= MAX_UNUSED_ADDRESSES {
            return;
        }
        let is_used = |node| Channel::ALL.iter().any(|channel| links.contains_key(&(node, *channel)));
        let mut unused: Vec<_> =
            addresses.iter().map(|(node, (_, set_at))| (*set_at, *node)).filter(|(_, node)| !is_used(*node)).collect();
        unused.sort_unstable();
        for (_, node) in unused.iter().rev().skip(MAX_UNUSED_ADDRESSES) {
            addresses.remove(node);
        }
    }

    fn for_links(&self, node: NodeId, action: impl Fn(&Link)) {
        for channel in Channel::ALL {
            if let Some(link) = self.links.borrow().get(&(node, channel)) {
                action(link);
            }
        }
    }

    /// Connects to `address` as a peer and verifies the remote identity.
    async fn connect(
        &self,
        address: &str,
        to: Option<NodeId>,
        channel: Channel,
    ) -> Result<(Stream, Established), ConnectError> {
        let greet = |stream| self.start_handshake(stream, address, to, channel);
        let (dialler, limit) = (&self.config.dialler, self.config.connect_timeout);
        let hint = self.sources.borrow().hint(to, address);
        if let Some((node, socket)) = hint {
            match dialler.connect_with_hint(address, Some(socket), limit, greet).await {
                Ok((stream, peer)) if peer.identity.node == node => {
                    // `socket` is a hint: the address at which the peer was last seen. Discard the hint if the peer was
                    // reached at an address from DNS instead. Trying the hint again would only delay later connection
                    // attempts.
                    if stream.socket().peer_addr().is_ok_and(|reached| reached != socket) {
                        self.sources.borrow_mut().discard(node, socket);
                    }
                    return Ok((stream, peer));
                }
                Ok(_) | Err(_) => self.sources.borrow_mut().discard(node, socket),
            }
        }
        dialler.connect(address, limit, greet).await
    }

    async fn start_handshake(
        &self,
        mut stream: Stream,
        address: &str,
        to: Option<NodeId>,
        channel: Channel,
    ) -> Result<(Stream, Established), ConnectError> {
        let io_error = |error| ConnectError::Io { address: address.to_owned(), error };
        let refuse = |error| ConnectError::Handshake { address: address.to_owned(), error };
        socket::configure(stream.socket(), self.config.dead_after).map_err(io_error)?;
        let round_trip = socket::round_trip(stream.socket()).map_or(Duration::ZERO, |time| time.minimum);
        self.handshake_round_trip.update(|longest| longest.max(round_trip));
        if !self.gatekeeper.may_introduce_itself() {
            let refused = Refused::new(RefusedReason::Busy, HelloError::Unrecorded.to_string());
            return Err(refuse(HandshakeError::Refused(refused)));
        }
        let from = self.gatekeeper.identity();
        let own = (from.node, from.nonce);
        let hello = Hello::Peer { hello: PeerHello { from, to, channel } };
        let reply = handshake::connect_with(&mut stream, &hello, &self.gatekeeper.extension(to)).await;
        let handshake::Reply { extension, result } =
            reply.inspect_err(|error| self.warn_of_release(address, error)).map_err(refuse)?;
        let welcomed = result.map_err(|refused| {
            if !is_routine(&refused, &extension) {
                self.metrics.refused_by_peers.add(1);
                if self.log_throttle.borrow_mut().admit(format!("{address} {refused}"), Instant::now()) {
                    tracing::warn!(address, reason = %refused, "a peer rejected this node's handshake");
                }
            }
            self.gatekeeper.refused(address, &refused, &extension);
            refuse(HandshakeError::Refused(refused))
        })?;
        // Reject the connection if it expected no particular peer and reached this node itself. That happens when one
        // host name resolves to the addresses of all nodes, often with this node's address first.
        if to.is_none() && (welcomed.identity.node, welcomed.identity.nonce) == own {
            let refused = Refused::new(RefusedReason::OtherNode, "the address leads to this node itself");
            return Err(refuse(HandshakeError::Refused(refused)));
        }
        self.gatekeeper.check_answer(to, &welcomed.identity, &extension).map_err(|refused| {
            self.metrics.refused_here.add(1);
            refuse(HandshakeError::Refused(refused))
        })?;
        Ok((stream, welcomed))
    }

    /// Returns the delay after `failures` failed attempts: a capped exponential backoff, multiplied by a random factor
    /// between 0.5 and 1. This jitter keeps peers from reconnecting to a restarted node all at once.
    fn backoff(&self, failures: u32) -> Duration {
        let pause = self.config.min_backoff.saturating_mul(1 << failures.min(16)).min(self.config.max_backoff);
        pause.mul_f64(self.random.borrow_mut().random_range(0.5..1.0))
    }
}

/// Returns true if a rejection is the gatekeepers' way to exchange their extensions without connecting. That happens at
/// every restart, and the gatekeeper reports any lasting cause itself.
fn is_routine(refused: &Refused, extension: &Bytes) -> bool {
    refused.reason == RefusedReason::Busy && !extension.is_empty()
}

/// Returns the timeout for connecting to, or shaking hands with, a peer at this distance.
fn scaled(configured: Duration, round_trip: Option<RoundTrip>) -> Duration {
    scatter_wire::dial::timeout::scaled(configured, round_trip.map_or(Duration::ZERO, |time| time.smoothed))
}

/// Returns the rejection for an exceeded connection limit.
fn busy(limit: usize) -> Refused {
    Refused::new(RefusedReason::Busy, format!("all {limit} connections are in use"))
}
