//! Test fixtures: nodes that consist of a transport and mock callbacks, and raw TCP peers.

use bytes::Bytes;
use parking_lot::Mutex;
use scatter_core::codec::Decode;
use scatter_core::lineage::{Ledger, Progress};
use scatter_core::types::{ClusterId, NodeId, RequestId};
use scatter_node::transport::{
    ClientService, Gatekeeper, IncomingRequest, PeerSink, Transport, TransportConfig, check_introduction, check_target,
};
use scatter_wire::handshake;
use scatter_wire::{
    Channel, ClientBody, ClientRequest, Connection, ConnectionOptions, Frame, FrameBuffer, Hello, Identity, PeerHello,
    Refused, RefusedReason, ReplyBody,
};
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::runtime::LocalOptions;
use tokio::sync::Notify;

/// Runs a test on a single-threaded runtime like the driver's, with a timeout of 60 s.
pub(crate) fn local(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build_local(LocalOptions::default())
        .expect("a runtime");
    let limited = async { tokio::time::timeout(Duration::from_secs(60), test).await };
    runtime.block_on(limited).expect("the test ends");
}

/// Polls until `condition` is true.
pub(crate) async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Returns a configuration whose timeouts never expire during a test.
pub(crate) fn config() -> TransportConfig {
    TransportConfig {
        listen: vec![SocketAddr::from(([127, 0, 0, 1], 0))],
        handshake_timeout: Duration::from_secs(60),
        connect_timeout: Duration::from_secs(60),
        dead_after: Duration::from_secs(60),
        stall_timeout: Duration::from_secs(60),
        min_backoff: Duration::from_millis(2),
        max_backoff: Duration::from_millis(50),
        reconnect_for: Duration::from_secs(60),
        ..TransportConfig::default()
    }
}

pub(crate) fn client_options() -> ConnectionOptions {
    ConnectionOptions {
        cluster_name: "test".into(),
        connect_timeout: Duration::from_secs(60),
        stall_timeout: Duration::from_secs(60),
        ..ConnectionOptions::default()
    }
}

pub(crate) fn identity(node: NodeId) -> Identity {
    Identity {
        cluster_name: "test".into(),
        cluster: Some(ClusterId(1)),
        node,
        boot: 1,
        nonce: 1,
        earlier: Vec::new(),
        peer_address: "127.0.0.1:1".into(),
        http_address: String::new(),
        zone: String::new(),
    }
}

/// Returns a frame that starts with `number`.
pub(crate) fn payload(number: u32, length: usize) -> Frame {
    let mut bytes = number.to_le_bytes().to_vec();
    bytes.resize(length.max(bytes.len()), 0xaa);
    Frame::build(|out| out.extend_from_slice(&bytes))
}

/// Returns a write of `length` bytes, which the mock service echoes.
pub(crate) fn bytes(id: u64, length: usize) -> ClientRequest {
    let command = Bytes::from(vec![b'y'; length]);
    ClientRequest { id: RequestId(id), budget_ms: 1000, flow: 0, body: ClientBody::Write { command } }
}

/// Replies to a write request with the command bytes from that request.
pub(crate) fn echo(incoming: IncomingRequest) {
    let ClientBody::Write { command } = incoming.request.into_inner().0.body else { panic!("tests only write") };
    let json = String::from_utf8(command.to_vec()).expect("text");
    incoming.responder.send(ReplyBody::Administered { json });
}

pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) transport: Transport,
    pub(crate) gatekeeper: Rc<MockGatekeeper>,
    pub(crate) sink: Rc<Sink>,
    pub(crate) service: Arc<Service>,
}

impl Node {
    pub(crate) fn start(id: NodeId, config: TransportConfig) -> Self {
        Self::start_as(identity(id), config)
    }

    pub(crate) fn start_as(identity: Identity, config: TransportConfig) -> Self {
        Self::try_start(identity, config).expect("started")
    }

    pub(crate) fn try_start(identity: Identity, config: TransportConfig) -> io::Result<Self> {
        let id = identity.node;
        let gatekeeper = Rc::new(MockGatekeeper {
            identity: RefCell::new(identity),
            boots: RefCell::default(),
            refusals: RefCell::default(),
            progress: Cell::new(None),
            ledger: RefCell::new(None),
            changed: Notify::new(),
        });
        let (sink, service) = (Rc::<Sink>::default(), Arc::<Service>::default());
        let transport = Transport::start(config, gatekeeper.clone(), sink.clone(), service.clone())?;
        gatekeeper.identity.borrow_mut().peer_address = transport.local_address().to_string();
        Ok(Self { id, transport, gatekeeper, sink, service })
    }

    /// Starts a node, retrying while its port is still in use.
    pub(crate) async fn start_when_free(identity: Identity, config: TransportConfig) -> Self {
        loop {
            match Self::try_start(identity.clone(), config.clone()) {
                Ok(node) => return node,
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => tokio::task::yield_now().await,
                Err(error) => panic!("{error}"),
            }
        }
    }

    pub(crate) fn address(&self) -> String {
        self.transport.local_address().to_string()
    }

    pub(crate) fn knows(&self, other: &Self) {
        self.transport.set_address(other.id, other.address());
    }

    /// Asserts that the node serves a new client.
    pub(crate) async fn still_serves(&self) {
        let connection = Connection::connect(&self.address(), client_options()).await.expect("connected");
        let body = ClientBody::Write { command: Bytes::from_static(b"well?") };
        let reply = connection.request(body, 1000, 0).await;
        assert_eq!(reply, Ok(ReplyBody::Administered { json: "well?".into() }));
    }
}

/// Admits nodes of the same cluster and keeps their boot counters in memory.
pub(crate) struct MockGatekeeper {
    identity: RefCell<Identity>,
    boots: RefCell<HashMap<NodeId, (u64, u64)>>,
    refusals: RefCell<Vec<Refused>>,
    pub(crate) progress: Cell<Option<Progress>>,
    pub(crate) ledger: RefCell<Option<Arc<Ledger>>>,
    changed: Notify,
}

impl MockGatekeeper {
    pub(crate) fn identity(&self) -> Identity {
        self.identity.borrow().clone()
    }

    pub(crate) fn advertise(&self, address: &str) {
        address.clone_into(&mut self.identity.borrow_mut().peer_address);
    }

    /// Waits for the first rejection from a peer and returns it.
    pub(crate) async fn first_rejection(&self) -> Refused {
        loop {
            if let Some(refused) = self.refusals.borrow().first() {
                return refused.clone();
            }
            self.changed.notified().await;
        }
    }

    fn check_boot(&self, theirs: &Identity) -> Result<(), Refused> {
        let mut boots = self.boots.borrow_mut();
        match boots.get(&theirs.node) {
            Some((boot, _)) if theirs.boot < *boot => Err(Refused::new(RefusedReason::RolledBackDisk, "an old boot")),
            Some((boot, nonce)) if theirs.boot == *boot && theirs.nonce != *nonce => {
                Err(Refused::new(RefusedReason::ClonedDisk, "a cloned disk"))
            }
            Some(_) | None => {
                boots.insert(theirs.node, (theirs.boot, theirs.nonce));
                Ok(())
            }
        }
    }
}

impl Gatekeeper for MockGatekeeper {
    fn identity(&self) -> Identity {
        MockGatekeeper::identity(self)
    }

    fn progress(&self) -> Option<Progress> {
        self.progress.get()
    }

    fn ledger(&self) -> Option<Arc<Ledger>> {
        self.ledger.borrow().clone()
    }

    fn check(&self, hello: &PeerHello, _: &Bytes) -> Result<(), Refused> {
        check_introduction(&self.identity(), &hello.from)?;
        self.check_boot(&hello.from)
    }

    fn check_answer(&self, asked: Option<NodeId>, answer: &Identity, _: &Bytes) -> Result<(), Refused> {
        check_introduction(&self.identity(), answer)?;
        check_target(asked, answer.node)?;
        self.check_boot(answer)
    }

    fn refused(&self, _: &str, refused: &Refused, _: &Bytes) {
        self.refusals.borrow_mut().push(refused.clone());
        self.changed.notify_one();
    }
}

/// Records the number of every received frame.
#[derive(Default)]
pub(crate) struct Sink {
    frames: RefCell<Vec<(NodeId, Channel, u32)>>,
    /// The number of a frame that closes its connection.
    pub(crate) refused: Cell<Option<u32>>,
    changed: Notify,
}

impl Sink {
    pub(crate) fn numbers(&self, from: NodeId, channel: Channel) -> Vec<u32> {
        let frames = self.frames.borrow();
        frames.iter().filter(|frame| (frame.0, frame.1) == (from, channel)).map(|frame| frame.2).collect()
    }

    /// Waits until `count` frames have arrived on `channel`.
    pub(crate) async fn count(&self, channel: Channel, count: usize) {
        while self.frames.borrow().iter().filter(|frame| frame.1 == channel).count() < count {
            self.changed.notified().await;
        }
    }
}

impl PeerSink for Sink {
    fn frame(&self, from: NodeId, channel: Channel, mut frame: Bytes) -> bool {
        let number = u32::decode(&mut frame).expect("a number");
        assert!(frame.iter().all(|byte| *byte == 0xaa), "a corrupt frame");
        self.frames.borrow_mut().push((from, channel, number));
        self.refused.get() != Some(number)
    }

    fn batch_end(&self, _from: NodeId) -> bool {
        self.changed.notify_one();
        true
    }
}

/// Echoes requests immediately, or holds them until the test releases them.
#[derive(Default)]
pub(crate) struct Service {
    pub(crate) is_stalled: AtomicBool,
    holding: AtomicBool,
    held: Mutex<Vec<IncomingRequest>>,
}

impl Service {
    pub(crate) fn hold(&self) {
        self.holding.store(true, Ordering::SeqCst);
    }

    pub(crate) fn answer_at_once(&self) {
        self.holding.store(false, Ordering::SeqCst);
    }

    pub(crate) fn held(&self) -> usize {
        self.held.lock().len()
    }

    pub(crate) fn release(&self) -> Vec<IncomingRequest> {
        std::mem::take(&mut self.held.lock())
    }
}

impl ClientService for Service {
    fn serve(&self, batch: Vec<IncomingRequest>) {
        if self.holding.load(Ordering::SeqCst) {
            self.held.lock().extend(batch);
        } else {
            batch.into_iter().for_each(echo);
        }
    }

    fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::SeqCst)
    }
}

/// Opens a raw TCP connection to `node` and completes a peer handshake.
pub(crate) async fn raw_peer(node: &Node, from: NodeId, channel: Channel) -> TcpStream {
    let mut stream = TcpStream::connect(node.address()).await.expect("connected");
    let hello = PeerHello { from: identity(from), to: Some(node.id), channel };
    handshake::connect(&mut stream, &Hello::Peer { hello }).await.expect("welcome");
    stream
}

/// Reads `count` frames and returns their numbers.
pub(crate) async fn read_frames(stream: &mut TcpStream, count: usize) -> Vec<u32> {
    let mut buffer = FrameBuffer::new(32 << 20);
    let mut numbers = Vec::new();
    while numbers.len() < count {
        assert_ne!(stream.read_buf(buffer.space()).await.expect("read"), 0, "closed after {numbers:?}");
        while let Some(mut frame) = buffer.next_frame().expect("a frame") {
            numbers.push(u32::decode(&mut frame).expect("a number"));
            assert!(frame.iter().all(|byte| *byte == 0xaa), "a corrupt frame");
        }
    }
    numbers
}
