//! Connections between nodes, and of clients to this node: everything on the peer port.
//!
//! All of it runs as tasks of one thread, the thread of the driver that steps the core, so a message from or to a peer
//! crosses no thread boundary. Only what goes over bulk channels another thread reads and writes (the `mover`).
//! [`Transport::start`] must therefore be called where `tokio::task::spawn_local` works: in a [`tokio::runtime::LocalRuntime`]
//! or a [`tokio::task::LocalSet`].
//!
//! Between two nodes there are up to four connections: each side opens two for what it has to say, one for each
//! [`Channel`], and only listens on those the other side opened. A peer that restarts is thus noticed by both directions
//! on their own, and a snapshot on the bulk connection never stands in front of a heartbeat.
//!
//! Messages may be lost, whole ones only: when a queue overflows, when a peer is away, when a connection breaks. Those that
//! arrive on one connection arrive in order and unharmed. The consensus protocol asks for no more.

mod clients;
mod gatekeeper;
mod incoming;
mod intake;
mod link;
mod listen;
mod metrics;
mod mover;
mod queue;
mod referral;
mod repeats;
mod responder;
mod rights;
mod sources;
mod turns;

pub use clients::ClientService;
pub use gatekeeper::{Gatekeeper, check_introduction, check_target};
pub use intake::Pressure;
pub use link::Sent;
pub use metrics::{Counter, TransportMetrics};
pub use queue::QueueLimits;
pub use responder::{Incoming, Responder};
pub use rights::Asked;

use bytes::Bytes;
use intake::Intake;
use link::Link;
use mover::Mover;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use repeats::Repeats;
use scatter_core::message::HelloError;
use scatter_core::types::NodeId;
use scatter_tls::Stream;
use scatter_wire::handshake::{self, HandshakeError};
use scatter_wire::{
    Channel, ConnectError, DEFAULT_FRAME_LIMIT, Dialler, Frame, Hello, Identity, PeerHello, Refused, RefusedReason,
    socket,
};
use sources::Sources;
use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::AbortHandle;
use turns::Turns;

/// Limits and times of the transport.
#[derive(Clone, Debug)]
pub struct TransportConfig {
    /// Where to listen for peers and clients: all that are this machine's.
    pub listen: Vec<SocketAddr>,
    /// The most bytes of one frame, in either direction.
    pub frame_limit: usize,
    /// How long the other side may take to say who it is.
    pub handshake_timeout: Duration,
    /// Finds the way to peers that are known by name.
    pub dialler: Dialler,
    /// Shakes hands with those that connect, and judges clients.
    pub guard: scatter_service::Guard,
    /// How long connecting to one address of a peer may take, handshake included.
    pub connect_timeout: Duration,
    /// After how long without an acknowledgement the kernel gives a connection up.
    pub dead_after: Duration,
    /// How long a write may make no progress before the connection counts as dead.
    pub stall_timeout: Duration,
    /// The pause after a first failed connection attempt. It doubles with each failure, and each is shortened at random.
    pub first_pause: Duration,
    /// The longest pause between connection attempts.
    pub longest_pause: Duration,
    /// What may wait for one peer's control connection. The oldest is dropped for the newest.
    pub control_queue: QueueLimits,
    /// What may wait for one peer's bulk connection. When it is full, sending is refused.
    pub bulk_queue: QueueLimits,
    /// The most connections that others opened: peers, clients, and those that have not said who they are.
    pub max_connections: usize,
    /// The most of them that are clients.
    pub max_clients: usize,
    /// The most requests of one client connection that wait for a reply; then it is not read from.
    pub max_client_requests: usize,
    /// The most bytes of those requests.
    pub max_client_request_bytes: usize,
    /// The most bytes of replies that wait for one client to read them. Past it large replies are withheld and the
    /// client is told that the node is overloaded.
    pub max_client_reply_bytes: usize,
}

impl Default for TransportConfig {
    fn default() -> Self {
        Self {
            listen: vec![SocketAddr::from(([127, 0, 0, 1], 7000))],
            frame_limit: DEFAULT_FRAME_LIMIT,
            handshake_timeout: Duration::from_secs(3),
            dialler: Dialler::default(),
            guard: scatter_service::Guard::default(),
            connect_timeout: Duration::from_secs(1),
            dead_after: Duration::from_secs(5),
            stall_timeout: Duration::from_secs(5),
            first_pause: Duration::from_millis(20),
            longest_pause: Duration::from_secs(1),
            control_queue: QueueLimits { frames: 4096, bytes: 64 << 20 },
            bulk_queue: QueueLimits { frames: 64, bytes: 8 << 20 },
            max_connections: 4096,
            max_clients: 3072,
            max_client_requests: 4096,
            max_client_request_bytes: 64 << 20,
            max_client_reply_bytes: 64 << 20,
        }
    }
}

/// Who hears what peers send. Called on the transport's thread, between two steps of nothing else: it must not block.
pub trait PeerSink {
    /// One frame, in the order of its connection. `frame` shares its buffer with its neighbours: what is to be kept for
    /// long is better copied.
    fn frame(&self, from: NodeId, channel: Channel, frame: Bytes);

    /// Everything that one read brought has been handed over: the moment to act on all of it together. Whether the peer is to be
    /// listened to any longer.
    fn batch_end(&self, from: NodeId) -> bool;
}

/// The handle of the driver. Clones share the transport; it stops when the last one is dropped.
#[derive(Clone)]
pub struct Transport {
    inner: Rc<Inner>,
    guard: Rc<Guard>,
}

/// What every task of the transport shares.
struct Inner {
    config: TransportConfig,
    gatekeeper: Rc<dyn Gatekeeper>,
    sink: Rc<dyn PeerSink>,
    service: Rc<dyn ClientService>,
    metrics: Arc<TransportMetrics>,
    mover: Mover,
    intake: Intake,
    turns: Turns,
    addresses: RefCell<HashMap<NodeId, String>>,
    sources: RefCell<Sources>,
    links: RefCell<HashMap<(NodeId, Channel), Rc<Link>>>,
    random: RefCell<SmallRng>,
    refusals: RefCell<Repeats>,
}

/// Stops every task when the last [`Transport`] goes.
struct Guard {
    inner: Rc<Inner>,
    accepting: AbortHandle,
    local_address: SocketAddr,
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.accepting.abort();
        let links = std::mem::take(&mut *self.inner.links.borrow_mut());
        links.values().for_each(|link| link.stop());
    }
}

impl Transport {
    /// Listens, and starts to accept connections.
    pub fn start(
        config: TransportConfig,
        gatekeeper: Rc<dyn Gatekeeper>,
        sink: Rc<dyn PeerSink>,
        service: Rc<dyn ClientService>,
    ) -> io::Result<Self> {
        let listeners = listen::listen(&config.listen)?;
        let local_address = listeners.first().ok_or(io::ErrorKind::AddrNotAvailable)?.local_addr()?;
        let metrics = Arc::<TransportMetrics>::default();
        let mover = Mover::start(Arc::clone(&metrics), config.stall_timeout)?;
        let inner = Rc::new(Inner {
            config,
            gatekeeper,
            sink,
            service,
            metrics,
            mover,
            intake: Intake::default(),
            turns: Turns::default(),
            addresses: RefCell::default(),
            sources: RefCell::default(),
            links: RefCell::default(),
            random: RefCell::new(SmallRng::from_rng(&mut rand::rng())),
            refusals: RefCell::default(),
        });
        let accepting = tokio::task::spawn_local(incoming::accept(Rc::clone(&inner), listeners)).abort_handle();
        Ok(Self { guard: Rc::new(Guard { inner: Rc::clone(&inner), accepting, local_address }), inner })
    }

    /// Where the transport listens, or the first of several places; tells the port if the setting left it open.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.guard.local_address
    }

    /// Counts of everything that happened. May be read on any thread.
    #[must_use]
    pub fn metrics(&self) -> Arc<TransportMetrics> {
        Arc::clone(&self.inner.metrics)
    }

    /// Adapts the batching of client requests to the node's load. To be called about once a second.
    pub fn adapt_intake(&self, pressure: Pressure, linger: Duration) {
        self.inner.intake.adapt(pressure, linger);
    }

    /// Remembers where a node listens. A connection that stands is kept; the next attempt goes to the new address, at
    /// once if the old one did not answer.
    pub fn set_address(&self, node: NodeId, address: impl Into<String>) {
        self.inner.set_address(node, address.into());
    }

    /// Remembers where a node may listen, unless a better place is known: one at which it was not looked for in vain.
    pub fn suggest_address(&self, node: NodeId, address: impl Into<String>) {
        // A connection that stands says nothing of where the next one can be made.
        let has_failed =
            |channel| self.inner.links.borrow().get(&(node, channel)).is_some_and(|link| link.has_failed());
        if has_failed(Channel::Control) || has_failed(Channel::Bulk) || self.address(node).is_none() {
            self.set_address(node, address);
        }
    }

    /// Where a node listens, as far as is known: told by the driver or by the node itself.
    #[must_use]
    pub fn address(&self, node: NodeId) -> Option<String> {
        self.inner.addresses.borrow().get(&node).cloned()
    }

    /// Closes the connections to a node, drops what waits for it, and forgets its address.
    pub fn forget(&self, node: NodeId) {
        self.inner.addresses.borrow_mut().remove(&node);
        for channel in [Channel::Control, Channel::Bulk] {
            if let Some(link) = self.inner.links.borrow_mut().remove(&(node, channel)) {
                link.stop();
            }
        }
    }

    /// Sends a frame to a node: written at once if the connection takes it, else left in the queue.
    pub fn send(&self, to: NodeId, channel: Channel, frame: Frame) -> Sent {
        self.with_link(to, channel, |link| {
            let sent = link.push(frame);
            link.flush();
            sent
        })
    }

    /// Queues a frame that goes out with the next [`Transport::flush`] (or [`Transport::send`] to the same connection), for
    /// callers that have more to say to the same node.
    pub fn queue(&self, to: NodeId, channel: Channel, frame: Frame) -> Sent {
        self.with_link(to, channel, |link| link.push(frame))
    }

    /// Writes what [`Transport::queue`] left, one write for each connection.
    pub fn flush(&self) {
        for link in self.inner.links.borrow().values() {
            link.flush();
        }
    }

    /// Whether a connection to the node stands.
    #[must_use]
    pub fn is_connected(&self, node: NodeId, channel: Channel) -> bool {
        self.inner.links.borrow().get(&(node, channel)).is_some_and(|link| link.is_connected())
    }

    /// The remote address of the control connection, if it is open. The node has proved its identity there.
    #[must_use]
    pub fn remote_address(&self, node: NodeId) -> Option<SocketAddr> {
        self.inner.links.borrow().get(&(node, Channel::Control))?.remote_address()
    }

    /// The kernel's smoothed round-trip time on the control connection, if one stands.
    #[must_use]
    pub fn round_trip(&self, node: NodeId) -> Option<Duration> {
        self.inner.links.borrow().get(&(node, Channel::Control)).and_then(|link| link.round_trip())
    }

    /// Frames that wait for peers' connections, and their bytes.
    #[must_use]
    pub fn waiting(&self) -> (usize, usize) {
        let links = self.inner.links.borrow();
        links.values().map(|link| link.waiting()).fold((0, 0), |all, one| (all.0 + one.0, all.1 + one.1))
    }

    /// Asks who is at `address`, as a peer. No message can follow on this connection.
    pub async fn probe(&self, address: &str) -> Result<Identity, ConnectError> {
        self.inner.connect(address, None, Channel::Control).await.map(|(_, identity)| identity)
    }

    fn with_link(&self, to: NodeId, channel: Channel, act: impl FnOnce(&Link) -> Sent) -> Sent {
        if let Some(link) = self.inner.links.borrow().get(&(to, channel)) {
            return act(link);
        }
        if !self.inner.addresses.borrow().contains_key(&to) {
            self.inner.metrics.dropped_unaddressed.add(1);
            return Sent::Dropped;
        }
        let link = Link::start(Rc::clone(&self.inner), to, channel);
        let sent = act(&link);
        self.inner.links.borrow_mut().insert((to, channel), link);
        sent
    }
}

impl Inner {
    fn set_address(&self, node: NodeId, address: String) {
        let old = self.addresses.borrow_mut().insert(node, address.clone());
        if old.as_ref() != Some(&address) {
            self.for_links(node, Link::readdress);
        }
    }

    /// Ends the pauses between connection attempts to a node: there is news of it.
    fn hurry(&self, node: NodeId) {
        self.for_links(node, Link::hurry);
    }

    fn for_links(&self, node: NodeId, tell: impl Fn(&Link)) {
        for channel in [Channel::Control, Channel::Bulk] {
            if let Some(link) = self.links.borrow().get(&(node, channel)) {
                tell(link);
            }
        }
    }

    /// Connects to `address` as a peer and checks who answers.
    async fn connect(
        &self,
        address: &str,
        to: Option<NodeId>,
        channel: Channel,
    ) -> Result<(Stream, Identity), ConnectError> {
        let greet = |stream| self.greet(stream, address, to, channel);
        let (dialler, limit) = (&self.config.dialler, self.config.connect_timeout);
        let hint = self.sources.borrow().hint(to, address);
        if let Some((node, socket)) = hint {
            match dialler.connect_with_hint(address, Some(socket), limit, greet).await {
                Ok((stream, identity)) if identity.node == node => {
                    // The name has won the race, so the hint would only delay later attempts.
                    if stream.socket().peer_addr().is_ok_and(|reached| reached != socket) {
                        self.sources.borrow_mut().discard(node, socket);
                    }
                    return Ok((stream, identity));
                }
                Ok(_) | Err(_) => self.sources.borrow_mut().discard(node, socket),
            }
        }
        dialler.connect(address, limit, greet).await
    }

    async fn greet(
        &self,
        mut stream: Stream,
        address: &str,
        to: Option<NodeId>,
        channel: Channel,
    ) -> Result<(Stream, Identity), ConnectError> {
        let io_error = |error| ConnectError::Io { address: address.to_owned(), error };
        let refuse = |error| ConnectError::Handshake { address: address.to_owned(), error };
        socket::prepare(stream.socket(), self.config.dead_after).map_err(io_error)?;
        if !self.gatekeeper.may_introduce_itself() {
            let refused = Refused::new(RefusedReason::Busy, HelloError::Unrecorded.to_string());
            return Err(refuse(HandshakeError::Refused(refused)));
        }
        let from = self.gatekeeper.identity();
        let own = from.node;
        let hello = Hello::Peer { hello: PeerHello { from, to, channel } };
        let welcomed = handshake::connect(&mut stream, &hello).await.map_err(|error| {
            if let HandshakeError::Refused(refused) = &error {
                self.metrics.refused_by_peers.add(1);
                if self.refusals.borrow_mut().is_news(format!("{address} {refused}"), std::time::Instant::now()) {
                    tracing::warn!(address, reason = %refused, "a node refused this one");
                }
                self.gatekeeper.refused(address, refused);
            }
            refuse(error)
        })?;
        // A name may stand for all nodes, and this one is often the first of them.
        if to.is_none() && welcomed.identity.node == own {
            let refused = Refused::new(RefusedReason::OtherNode, "this node itself answers there");
            return Err(refuse(HandshakeError::Refused(refused)));
        }
        self.gatekeeper.check_answer(to, &welcomed.identity).map_err(|refused| {
            self.metrics.refused_here.add(1);
            refuse(HandshakeError::Refused(refused))
        })?;
        Ok((stream, welcomed.identity))
    }

    /// How long to wait before connection attempt number `failures + 1`: doubling, bounded, and somewhere in the upper
    /// half, so that peers of a node that comes back do not come all at once.
    fn pause(&self, failures: u32) -> Duration {
        let pause = self.config.first_pause.saturating_mul(1 << failures.min(16)).min(self.config.longest_pause);
        pause.mul_f64(self.random.borrow_mut().random_range(0.5..1.0))
    }
}

/// A refusal because the limit on connections is reached.
fn busy(limit: usize) -> Refused {
    Refused::new(RefusedReason::Busy, format!("all {limit} connections are in use"))
}
