//! Accepts connections on the peer port, performs the handshake, and then serves the peer or client.

use super::acks::Acks;
use super::relay::Relay;
use super::{Inner, Link, busy, check_target, is_routine, listen, scaled};
use bytes::Bytes;
use scatter_auth::Permission;
use scatter_core::codec::Decode as _;
use scatter_core::types::NodeId;
use scatter_tls::{Mode, Port, Program, Stream};
use scatter_wire::handshake::{self, HandshakeError, IncomingHandshake};
use scatter_wire::path::HelloExtension;
use scatter_wire::{Channel, FrameBuffer, Hello, HelloReply, PeerHello, Refused, RefusedReason, socket};
use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;

/// The pause after `accept` fails, which happens when file descriptors are exhausted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The maximum number of bytes read from an HTTP request that was sent to the peer port by mistake.
const MAX_HTTP_DRAIN_BYTES: u64 = 64 << 10;

/// Maps each peer and channel to the signal that closes its newest incoming connection. A new connection uses the
/// signal to close the connection that it replaces.
type Readers = RefCell<HashMap<(NodeId, Channel), Rc<Notify>>>;

/// The incoming connections that are still in the handshake, oldest first. Notifying an entry closes its connection.
type Handshakes = RefCell<BTreeMap<u64, Rc<Notify>>>;

/// Accepts connections. Dropping the future closes all accepted connections.
pub(super) async fn accept(inner: Rc<Inner>, listeners: Vec<TcpListener>) {
    let readers = Rc::<Readers>::default();
    let (mut connections, handshakes) = (JoinSet::new(), Rc::<Handshakes>::default());
    for number in 0.. {
        let accepted = tokio::select! {
            accepted = listen::accept(&listeners) => accepted,
            Some(_) = connections.join_next() => continue,
        };
        match accepted {
            Ok((stream, from)) => {
                if connections.len() >= inner.config.max_connections {
                    inner.metrics.accept_overflow.add(1);
                    // Evict the oldest unfinished handshake, so that silent connections cannot lock peers out.
                    let Some((_, oldest)) = handshakes.borrow_mut().pop_first() else { continue };
                    oldest.notify_one();
                    tokio::task::yield_now().await;
                }
                inner.metrics.accepted.add(1);
                let place = (Rc::clone(&handshakes), number);
                connections.spawn_local(connection(Rc::clone(&inner), Rc::clone(&readers), place, stream, from));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn connection(
    inner: Rc<Inner>,
    readers: Rc<Readers>,
    (handshakes, number): (Rc<Handshakes>, u64),
    socket: TcpStream,
    from: SocketAddr,
) {
    inner.metrics.accepted_open.add(1);
    let limit = scaled(inner.config.handshake_timeout, socket::round_trip(&socket));
    let evicted = Rc::clone(handshakes.borrow_mut().entry(number).or_default());
    let result = tokio::select! {
        result = tokio::time::timeout(limit, accept_handshake(&inner, socket, from)) => result,
        () = evicted.notified() => Ok(Ok(None)),
    };
    handshakes.borrow_mut().remove(&number);
    match result {
        Ok(Ok(Some((stream, _, Some(relay))))) => {
            if let Err(error) = inner.serve_client(stream, |stream| relay.serve(stream)).await {
                tracing::debug!(%from, %error, "a relayed connection ended");
            }
        }
        Ok(Ok(Some((stream, introduced, None)))) => established(&inner, &readers, stream, introduced, from).await,
        Ok(Ok(None)) => {}
        Ok(Err(error)) => {
            inner.metrics.handshake_failures.add(1);
            tracing::debug!(%from, %error, "handshake failed");
            inner.warn_of_release(&from.ip().to_string(), &error);
        }
        Err(_) => {
            inner.metrics.handshake_failures.add(1);
            tracing::debug!(%from, "handshake timed out");
        }
    }
    inner.metrics.accepted_open.subtract(1);
}

/// Performs the server side of the handshake. Returns `None` if this node rejected the connection.
async fn accept_handshake(
    inner: &Inner,
    socket: TcpStream,
    from: SocketAddr,
) -> Result<Option<(Stream, IncomingHandshake, Option<Relay>)>, HandshakeError> {
    socket::configure(&socket, inner.config.dead_after)?;
    let guard = &inner.config.guard;
    let mut stream = guard.tls().accept(Port::Peer, socket).await.inspect_err(|error| {
        if error.kind() == io::ErrorKind::InvalidData {
            guard
                .auth()
                .record_rejected_connection(Some(from.ip()), &format!("no TLS handshake on the peer port: {error}"));
        }
    })?;
    reject_http(&mut stream).await?;
    let introduced = handshake::accept(&mut stream).await?;
    let identity = inner.gatekeeper.identity();
    let (mut extension, mut relay) = (Bytes::new(), None);
    let decision = check_certificate(inner, &stream, &introduced.hello, from).and_then(|()| match &introduced.hello {
        Hello::Peer { hello } => {
            // The extension is taken first, because accepting the hello replaces this node's record of the peer.
            extension = inner.gatekeeper.extension(Some(hello.from.node));
            check_target(hello.to, identity.node).and(inner.gatekeeper.check(hello, &introduced.extension))
        }
        Hello::Client { cluster_name, .. } => {
            check_client(inner, &identity.cluster_name, cluster_name)?;
            let HelloExtension { relay_to, padding } =
                HelloExtension::decode(&mut introduced.extension.clone()).unwrap_or_default();
            relay = relay_to.map(|node| Relay::accept(inner, node)).transpose()?;
            extension = padding;
            Ok(())
        }
    });
    match decision {
        Ok(()) => {
            handshake::reply(&mut stream, &HelloReply::Welcome { identity }, &extension).await?;
            Ok(Some((stream, introduced, relay)))
        }
        Err(refused) => {
            if !is_routine(&refused, &extension) {
                inner.metrics.refused_here.add(1);
                let (hello, reason) = (&introduced.hello, refused.reason);
                if inner.log_throttle.borrow_mut().admit(format!("{hello:?} {reason:?}"), Instant::now()) {
                    tracing::info!(?hello, ?reason, %refused, "rejected a connection");
                }
            }
            handshake::reply(&mut stream, &HelloReply::Refused { refused }, &extension).await?;
            Ok(None)
        }
    }
}

/// If the connection starts with an HTTP GET, sends an explanatory 400 response and returns an error.
async fn reject_http(stream: &mut Stream) -> io::Result<()> {
    const ANSWER: &[u8] = b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-type: text/plain\r\n\r\n\
        This is the peer port of a Scatter node (`peer.listen`). Send HTTP requests to `http.listen`.\n";
    let mut first = [0; 4];
    if stream.is_tls() || stream.socket().peek(&mut first).await? == 0 || first != *b"GET " {
        return Ok(());
    }
    stream.write_all(ANSWER).await?;
    stream.shutdown().await?;
    // Closing with unread data would reset the connection and discard the response.
    tokio::io::copy(&mut stream.take(MAX_HTTP_DRAIN_BYTES), &mut tokio::io::sink()).await?;
    Err(io::Error::other("received an HTTP request on the peer port"))
}

/// Checks the connection's certificate. A peer needs a node certificate, and a client needs a certificate with at least
/// one role. A plaintext connection is accepted unless TLS is required.
///
/// A rejection always has the reason `Malformed`. That reason is known to all releases, and never makes the rejected
/// node abandon its ID.
fn check_certificate(inner: &Inner, stream: &Stream, hello: &Hello, from: SocketAddr) -> Result<(), Refused> {
    let (guard, from) = (&inner.config.guard, Some(from.ip()));
    let refused = |text: &str| Refused::new(RefusedReason::Malformed, text);
    let why = match (stream.peer(), hello) {
        (None, _) if guard.tls().mode(Port::Peer) == Mode::Require => {
            "this node requires TLS and accepts no plain connections (`tls.peers`)"
        }
        (None, _) => return Ok(()),
        (Some(peer), Hello::Peer { .. }) if peer.program == Some(Program::Node) => return Ok(()),
        (Some(_), Hello::Peer { .. }) => "a peer's certificate must name a node of this cluster",
        (Some(peer), Hello::Client { .. }) => {
            return guard
                .auth()
                .peer(Some(peer), from)
                .authorize(Permission::Authenticated)
                .map(drop)
                .map_err(|refusal| refused(&refusal.text));
        }
    };
    guard.auth().record_rejected_connection(from, why);
    Err(refused(why))
}

fn check_client(inner: &Inner, ours: &str, theirs: &str) -> Result<(), Refused> {
    if ours != theirs {
        let text = format!("the cluster here is named \"{ours}\", not \"{theirs}\"");
        return Err(Refused::new(RefusedReason::OtherCluster, text));
    }
    if inner.metrics.clients_connected.get() >= inner.config.max_clients as u64 {
        return Err(busy(inner.config.max_clients));
    }
    Ok(())
}

async fn established(
    inner: &Rc<Inner>,
    readers: &Readers,
    stream: Stream,
    introduced: IncomingHandshake,
    from: SocketAddr,
) {
    let mut buffer = introduced.buffer;
    buffer.set_limit(inner.config.frame_limit);
    let result = match introduced.hello {
        Hello::Peer { hello } if hello.to.is_some() => serve_peer(inner, readers, stream, buffer, &hello, from).await,
        // A handshake without a target node ID is a probe, which only asks for this node's identity. No frames follow,
        // but the handshake reveals the sender's address.
        Hello::Peer { hello } => {
            record_address(inner, &hello, from);
            Ok(())
        }
        Hello::Client { .. } => {
            let open = inner.clients.open(introduced.version);
            inner.serve_client(stream, move |stream| open.serve(stream, buffer, from.ip())).await
        }
    };
    if let Err(error) = result {
        if error.kind() == io::ErrorKind::InvalidData {
            inner.metrics.protocol_errors.add(1);
            tracing::warn!(%from, %error, "closed a connection after a protocol error");
        } else {
            tracing::debug!(%from, %error, "a connection ended");
        }
    }
}

/// Records a peer's advertised address. A wildcard IP address is replaced by the connection's source address.
fn record_address(inner: &Inner, hello: &PeerHello, from: SocketAddr) {
    let advertised = &hello.from.peer_address;
    let wildcard = advertised.parse().ok().filter(|advertised: &SocketAddr| advertised.ip().is_unspecified());
    let address = match wildcard {
        Some(advertised) => SocketAddr::new(from.ip().to_canonical(), advertised.port()).to_string(),
        None => advertised.clone(),
    };
    if !address.is_empty() {
        inner.set_address(hello.from.node, address);
    }
    if inner.sources.borrow_mut().record(hello.from.node, advertised, from) {
        inner.for_links(hello.from.node, Link::readdress);
    }
}

/// Reads a peer's frames until the peer closes the connection or opens a newer one for the same channel.
async fn serve_peer(
    inner: &Inner,
    readers: &Readers,
    stream: Stream,
    buffer: FrameBuffer,
    hello: &PeerHello,
    from: SocketAddr,
) -> io::Result<()> {
    let key = (hello.from.node, hello.channel);
    let superseded = Rc::new(Notify::new());
    if let Some(older) = readers.borrow_mut().insert(key, Rc::clone(&superseded)) {
        older.notify_one();
    }
    record_address(inner, hello, from);
    inner.for_links(hello.from.node, |link| link.on_peer_connected(hello.from.boot));
    let acks = inner.acks(hello.channel);
    let reads = async {
        match hello.channel {
            Channel::Control | Channel::Data => {
                acks.send_during(&stream, read_peer(inner, &stream, &acks, buffer, key)).await
            }
            Channel::Bulk => read_bulk_peer(inner, stream, acks, buffer, hello.from.node).await,
        }
    };
    let result = tokio::select! {
        result = reads => result,
        () = superseded.notified() => Ok(()),
    };
    let mut readers = readers.borrow_mut();
    if readers.get(&key).is_some_and(|current| Rc::ptr_eq(current, &superseded)) {
        readers.remove(&key);
    }
    result
}

async fn read_peer(
    inner: &Inner,
    stream: &Stream,
    acks: &Acks,
    mut buffer: FrameBuffer,
    (from, channel): (NodeId, Channel),
) -> io::Result<()> {
    let mut meter = inner.meter(from, channel);
    loop {
        let mut frames = 0;
        while let Some(frame) = buffer.next_frame()? {
            if !inner.sink.frame(from, channel, frame) {
                inner.sink.batch_end(from);
                return Ok(());
            }
            frames += 1;
        }
        if frames > 0 {
            inner.metrics.frames_received.add(frames);
            if !inner.sink.batch_end(from) {
                return Ok(());
            }
        }
        let space = buffer.space();
        let capacity = space.capacity() - space.len();
        let read = stream.receive(space).await?;
        if read == 0 {
            return Ok(());
        }
        buffer.filled(read);
        meter.on_read(&buffer);
        acks.on_traffic();
        inner.metrics.bytes_received.add(read);
        if read == capacity {
            // The read filled the buffer, so more data is probably waiting. Let the consensus driver process the
            // received frames first, so that a fast sender cannot exhaust memory.
            tokio::task::yield_now().await;
        }
    }
}

/// Like [`read_peer`], but the bulk thread reads the socket.
async fn read_bulk_peer(
    inner: &Inner,
    stream: Stream,
    acks: Acks,
    buffer: FrameBuffer,
    from: NodeId,
) -> io::Result<()> {
    let mut frames = inner.bulk_io.read(stream, acks, inner.meter(from, Channel::Bulk), buffer)?;
    while let Some(frame) = frames.recv().await {
        let may_continue = inner.sink.frame(from, Channel::Bulk, frame?);
        inner.metrics.frames_received.add(1);
        if !inner.sink.batch_end(from) || !may_continue {
            break;
        }
    }
    Ok(())
}
