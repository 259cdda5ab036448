//! Tests of the transport over real loopback sockets.

mod nodes;

use bytes::Bytes;
use futures::future::join_all;
use nodes::{Node, bytes, client_options, config, identity, local, payload, raw_peer, read_frames, until};
use scatter_core::ring::Key;
use scatter_core::types::{ClusterId, NodeId};
use scatter_core::wait::{Ask, Until};
use scatter_node::transport::{Pressure, QueueLimits, SendResult, TransportConfig};
use scatter_wire::frame::{MAGIC, PREAMBLE_BYTES, Versions, decode_batch};
use scatter_wire::handshake::{self, HandshakeError};
use scatter_wire::{
    CallError, Channel, ClientBody, ClientReply, ConnectError, Connection, ConnectionOptions, Dialler, Frame,
    FrameBatch, Hello, LookUp, PeerHello, ReadSource, Refusal, RefusedReason, ReplyBody, Resolver,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

const ALICE: NodeId = NodeId(0xa);
const BOB: NodeId = NodeId(0xb);

fn write(text: impl Into<String>) -> ClientBody {
    ClientBody::Write { command: Bytes::from(text.into()) }
}

fn answered(text: impl Into<String>) -> Result<ReplyBody, CallError> {
    Ok(ReplyBody::Administered { json: text.into() })
}

/// Reads until the other side closes or resets the connection.
async fn closed(stream: &mut TcpStream) -> Vec<u8> {
    let mut read = Vec::new();
    drop(stream.read_to_end(&mut read).await);
    read
}

#[test]
fn frames_arrive_in_order_in_both_directions() {
    local(async {
        let (alice, bob) = (Node::start(ALICE, config()), Node::start(BOB, config()));
        alice.knows(&bob);
        for number in 0..500_u32 {
            assert_eq!(alice.transport.send(BOB, Channel::Control, payload(number, 100)), SendResult::Accepted);
            alice.transport.queue(BOB, Channel::Bulk, payload(number, 1000));
            if number % 10 == 9 {
                alice.transport.flush();
                tokio::task::yield_now().await;
            }
        }
        bob.sink.count(Channel::Bulk, 50).await;
        bob.sink.count(Channel::Control, 500).await;
        assert_eq!(bob.sink.numbers(ALICE, Channel::Control), (0..500).collect::<Vec<_>>());
        // Bob learned Alice's address from her hello.
        assert_eq!(bob.transport.send(ALICE, Channel::Control, payload(7, 10)), SendResult::Accepted);
        alice.sink.count(Channel::Control, 1).await;
        assert_eq!(alice.sink.numbers(BOB, Channel::Control), [7]);
        assert!(alice.transport.is_connected(BOB, Channel::Control));
        assert!(alice.transport.round_trip(BOB).is_some());
        let metrics = alice.transport.metrics();
        assert!(metrics.writes.get() < metrics.frames_sent.get(), "nothing was batched");
        assert_eq!(metrics.dropped_disconnected.get(), 0);
        alice.transport.forget(BOB);
        assert!(!alice.transport.is_connected(BOB, Channel::Control));
        assert_eq!(alice.transport.send(BOB, Channel::Control, payload(1, 1)), SendResult::Dropped);
        assert_eq!(metrics.dropped_unaddressed.get(), 1);
    });
}

#[test]
fn garbage_closes_connection() {
    local(async {
        let node = Node::start(ALICE, config());
        for garbage in [&b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"[..], &[0xff; 100][..], &[0; 3][..]] {
            let mut stream = TcpStream::connect(node.address()).await.expect("connected");
            stream.write_all(garbage).await.expect("written");
            let answer = closed(&mut stream).await;
            assert!(if garbage.starts_with(b"GET") { answer.starts_with(b"HTTP/1.1 400") } else { answer.is_empty() });
        }
        until(|| node.transport.metrics().handshake_failures.get() == 3).await;
        node.still_serves().await;
    });
}

#[test]
fn invalid_hello_gets_error_reply() {
    local(async {
        let node = Node::start(ALICE, config());
        // An oversized hello frame, and a frame that is not a hello.
        for first in [(1_u32 << 20).to_le_bytes().to_vec(), vec![3, 0, 0, 0, 99, 1, 2]] {
            let mut stream = TcpStream::connect(node.address()).await.expect("connected");
            stream.write_all(&Versions::OURS.preamble()).await.expect("written");
            stream.write_all(&first).await.expect("written");
            stream.shutdown().await.expect("shut down");
            let answer = String::from_utf8_lossy(&closed(&mut stream).await).into_owned();
            assert!(answer.contains("over the limit") || answer.contains("malformed"), "{answer}");
        }
        node.still_serves().await;
    });
}

#[test]
fn an_oversized_frame_ends_its_connection() {
    local(async {
        let node = Node::start(ALICE, TransportConfig { frame_limit: 1000, ..config() });
        let mut peer = raw_peer(&node, BOB, Channel::Control).await;
        peer.write_all(&payload(1, 900).to_bytes()).await.expect("written");
        peer.write_all(&1001_u32.to_le_bytes()).await.expect("written");
        assert_eq!(closed(&mut peer).await, b"");
        node.sink.count(Channel::Control, 1).await;
        until(|| node.transport.metrics().protocol_errors.get() == 1).await;
        // The node does not send oversized frames either.
        node.transport.set_address(NodeId(0xc), "127.0.0.1:1");
        assert_eq!(node.transport.send(NodeId(0xc), Channel::Control, payload(1, 1001)), SendResult::Dropped);
        assert_eq!(node.transport.metrics().dropped_oversized.get(), 1);
        node.still_serves().await;
    });
}

#[test]
fn newer_wire_version_is_rejected() {
    local(async {
        let node = Node::start(ALICE, config());
        let mut stream = TcpStream::connect(node.address()).await.expect("connected");
        let newer = Versions { lowest: Versions::OURS.highest + 1, highest: Versions::OURS.highest + 1 };
        stream.write_all(&newer.preamble()).await.expect("written");
        stream.shutdown().await.expect("shut down");
        let answer = closed(&mut stream).await;
        assert!(answer.starts_with(&MAGIC));
        assert!(String::from_utf8_lossy(&answer).contains("no version in common: theirs are 5 to 5, ours 1 to 4"));
        node.still_serves().await;
    });
}

#[test]
fn peer_and_client_of_other_cluster_are_rejected() {
    local(async {
        let node = Node::start(ALICE, config());
        let mut foreign = identity(BOB);
        foreign.cluster = Some(ClusterId(2));
        let stranger = Node::start_as(foreign, config());
        stranger.knows(&node);
        stranger.transport.send(ALICE, Channel::Control, payload(1, 1));
        let refused = stranger.gatekeeper.first_rejection().await;
        assert_eq!(refused.reason, RefusedReason::OtherCluster);
        assert!(!refused.reason.gives_up_id());
        assert!(node.sink.numbers(BOB, Channel::Control).is_empty());
        let named_otherwise = ConnectionOptions { cluster_name: "other".into(), ..client_options() };
        let error = Connection::connect(&node.address(), named_otherwise).await.expect_err("another cluster");
        assert!(error.to_string().contains("the cluster here is named \"test\", not \"other\""), "{error}");
        node.still_serves().await;
    });
}

#[test]
fn reused_address_delivers_nothing_to_wrong_node() {
    local(async {
        let (alice, bob) = (Node::start(ALICE, config()), Node::start(BOB, config()));
        let gone = NodeId(0xdead);
        alice.transport.set_address(gone, bob.address());
        alice.transport.send(gone, Channel::Control, payload(1, 1));
        let refused = alice.gatekeeper.first_rejection().await;
        assert_eq!(refused.reason, RefusedReason::OtherNode);
        assert!(refused.text.contains(&BOB.to_string()), "{refused}");
        until(|| alice.transport.metrics().dropped_disconnected.get() == 1).await;
        assert!(bob.sink.numbers(ALICE, Channel::Control).is_empty());
    });
}

#[test]
fn reply_from_wrong_node_is_rejected() {
    local(async {
        let alice = Node::start(ALICE, config());
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        alice.transport.set_address(BOB, listener.local_addr().expect("bound").to_string());
        alice.transport.send(BOB, Channel::Control, payload(1, 1));
        let (mut stream, _) = listener.accept().await.expect("a connection");
        handshake::accept(&mut stream).await.expect("a hello");
        handshake::welcome(&mut stream, identity(NodeId(0xbad))).await.expect("written");
        assert_eq!(closed(&mut stream).await, b"");
        assert_eq!(alice.transport.metrics().refused_here.get(), 1);
    });
}

#[test]
fn rolled_back_or_cloned_disk_is_rejected_with_reason() {
    local(async {
        let alice = Node::start(ALICE, config());
        let mut bob = identity(BOB);
        (bob.boot, bob.nonce) = (5, 1);
        drop(raw_peer_as(&alice, bob.clone()).await.expect("welcome"));
        drop(raw_peer_as(&alice, bob.clone()).await.expect("a reconnect with the same boot is accepted"));
        for (boot, nonce, reason) in [(4, 9, RefusedReason::OldBoot), (5, 2, RefusedReason::ClonedDisk)] {
            (bob.boot, bob.nonce) = (boot, nonce);
            let error = raw_peer_as(&alice, bob.clone()).await.expect_err("refused");
            assert!(
                matches!(&error, HandshakeError::Refused(refused) if refused.reason == reason && reason.gives_up_id()),
                "{error}"
            );
        }
    });
}

async fn raw_peer_as(node: &Node, from: scatter_wire::Identity) -> Result<TcpStream, HandshakeError> {
    let mut stream = TcpStream::connect(node.address()).await?;
    let hello = PeerHello { from, to: Some(node.id), channel: Channel::Control };
    handshake::connect(&mut stream, &Hello::Peer { hello }).await?;
    Ok(stream)
}

#[test]
fn silent_or_slow_handshake_times_out() {
    local(async {
        let node = Node::start(ALICE, TransportConfig { handshake_timeout: Duration::from_millis(50), ..config() });
        let mut silent = TcpStream::connect(node.address()).await.expect("connected");
        let mut dripping = TcpStream::connect(node.address()).await.expect("connected");
        dripping.write_all(&MAGIC[..3]).await.expect("written");
        assert_eq!(closed(&mut silent).await, b"");
        assert_eq!(closed(&mut dripping).await, b"");
        until(|| node.transport.metrics().handshake_failures.get() == 2).await;
        until(|| node.transport.metrics().accepted_open.get() == 0).await;
    });
}

#[test]
fn unresponsive_peer_is_retried() {
    local(async {
        let quick = TransportConfig { connect_timeout: Duration::from_millis(50), ..config() };
        let alice = Node::start(ALICE, quick);
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        alice.transport.set_address(BOB, listener.local_addr().expect("bound").to_string());
        alice.transport.send(BOB, Channel::Control, payload(1, 1));
        let (_silent, _) = listener.accept().await.expect("a connection");
        // Keep accepting, so that one attempt succeeds even on a slow host.
        let peer = async {
            let mut connections = Vec::new();
            loop {
                let (mut stream, _) = listener.accept().await.expect("a connection");
                handshake::accept(&mut stream).await.expect("a hello");
                drop(handshake::welcome(&mut stream, identity(BOB)).await);
                connections.push(stream);
            }
        };
        tokio::select! {
            () = peer => {}
            () = until(|| alice.transport.is_connected(BOB, Channel::Control)) => {}
        }
        assert!(alice.transport.metrics().connect_failures.get() > 0);
        assert_eq!(alice.transport.metrics().dropped_disconnected.get(), 1);
    });
}

/// A resolver whose lookups never complete. It records that a lookup was started.
#[derive(Default, Debug)]
struct NoNames(AtomicBool);

impl Resolver for NoNames {
    fn look_up(&self, _: String) -> LookUp {
        self.0.store(true, Ordering::Relaxed);
        Box::pin(std::future::pending())
    }
}

#[test]
fn new_address_cancels_attempt_at_old_address() {
    local(async {
        let names = Arc::<NoNames>::default();
        let dialler = Dialler::new(Arc::clone(&names) as Arc<dyn Resolver>);
        let alice = Node::start(ALICE, TransportConfig { dialler, ..config() });
        let bob = Node::start(BOB, config());
        alice.transport.set_address(BOB, "bob.example:7000");
        alice.transport.send(BOB, Channel::Control, payload(1, 1));
        until(|| names.0.load(Ordering::Relaxed)).await;
        alice.knows(&bob);
        until(|| alice.transport.is_connected(BOB, Channel::Control)).await;
        assert_eq!(alice.transport.metrics().connect_failures.get(), 0);
    });
}

/// Connects to `to` as Bob, advertising a host name with the port of `listener`. Returns the advertised address.
async fn introduce_bob(to: &Node, listener: &Node) -> String {
    let name = format!("bob.example:{}", listener.transport.local_address().port());
    let from = scatter_wire::Identity { peer_address: name.clone(), ..identity(BOB) };
    let _stream = raw_peer_as(to, from).await.expect("welcome");
    until(|| to.transport.address(BOB).is_some()).await;
    name
}

#[test]
fn a_peer_whose_name_does_not_resolve_is_reached_at_its_source_address() {
    local(async {
        let dialler = Dialler::new(Arc::<NoNames>::default());
        let (alice, bob) = (Node::start(ALICE, TransportConfig { dialler, ..config() }), Node::start(BOB, config()));
        let name = introduce_bob(&alice, &bob).await;
        for channel in [Channel::Control, Channel::Bulk] {
            alice.transport.send(BOB, channel, payload(1, 1));
            bob.sink.count(channel, 1).await;
        }
        assert_eq!(alice.transport.remote_address(BOB), Some(bob.transport.local_address()));
        assert_eq!(alice.transport.probe(&name).await.expect("an answer").node, BOB);
    });
}

/// Resolves every name to one address.
#[derive(Debug)]
struct Fixed(std::net::SocketAddr);

impl Resolver for Fixed {
    fn look_up(&self, _: String) -> LookUp {
        Box::pin(std::future::ready(Ok(vec![self.0])))
    }
}

#[test]
fn wrong_source_address_falls_back_to_host_name() {
    local(async {
        let (bob, other) = (Node::start(BOB, config()), Node::start(NodeId(77), config()));
        for probes in [true, false] {
            let dialler = Dialler::new(Arc::new(Fixed(bob.transport.local_address())));
            let alice = Node::start(ALICE, TransportConfig { dialler, ..config() });
            let name = introduce_bob(&alice, &other).await;
            if probes {
                assert_eq!(alice.transport.probe(&name).await.expect("an answer").node, BOB);
            } else {
                alice.transport.send(BOB, Channel::Control, payload(1, 1));
                bob.sink.count(Channel::Control, 1).await;
            }
        }
    });
}

#[test]
fn failed_bulk_link_accepts_new_address_while_control_is_open() {
    local(async {
        let (alice, bob) = (Node::start(ALICE, config()), Node::start(BOB, config()));
        alice.knows(&bob);
        alice.transport.send(BOB, Channel::Control, payload(1, 1));
        until(|| alice.transport.is_connected(BOB, Channel::Control)).await;
        // Bob's known address now leads to a different node.
        let other = Node::start(NodeId(77), config());
        alice.transport.set_address(BOB, other.address());
        alice.transport.send(BOB, Channel::Bulk, payload(2, 1));
        until(|| {
            alice.transport.suggest_address(BOB, bob.address());
            alice.transport.address(BOB) == Some(bob.address())
        })
        .await;
        alice.transport.send(BOB, Channel::Bulk, payload(3, 1));
        until(|| alice.transport.is_connected(BOB, Channel::Bulk)).await;
    });
}

#[test]
fn wildcard_address_is_replaced_by_source_address() {
    local(async {
        let node = Node::start(ALICE, config());
        let from = scatter_wire::Identity { peer_address: "0.0.0.0:7000".into(), ..identity(BOB) };
        let _stream = raw_peer_as(&node, from).await.expect("welcome");
        until(|| node.transport.address(BOB).is_some()).await;
        assert_eq!(node.transport.address(BOB).as_deref(), Some("127.0.0.1:7000"));
    });
}

#[test]
fn probe_of_own_address_fails() {
    local(async {
        let (alice, bob) = (Node::start(ALICE, config()), Node::start(BOB, config()));
        assert_eq!(alice.transport.probe(&bob.address()).await.expect("bob").node, BOB);
        let error = alice.transport.probe(&alice.address()).await.expect_err("a self-probe fails").to_string();
        assert!(error.contains("itself"), "{error}");
    });
}

#[test]
fn restarted_peer_is_reconnected() {
    local(async {
        let alice = Node::start(ALICE, config());
        let bob = Node::start(BOB, config());
        alice.knows(&bob);
        alice.transport.send(BOB, Channel::Control, payload(1, 10));
        bob.sink.count(Channel::Control, 1).await;
        let listen = bob.transport.local_address();
        drop(bob);
        until(|| !alice.transport.is_connected(BOB, Channel::Control)).await;
        let mut again = identity(BOB);
        again.boot += 1;
        let bob = Node::start_when_free(again, TransportConfig { listen: vec![listen], ..config() }).await;
        let mut number = 1;
        while bob.sink.numbers(ALICE, Channel::Control).is_empty() {
            number += 1;
            alice.transport.send(BOB, Channel::Control, payload(number, 10));
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(alice.transport.is_connected(BOB, Channel::Control));
        assert_eq!(alice.transport.metrics().connected.get(), 2);
    });
}

#[test]
fn peer_with_new_address_is_reconnected() {
    local(async {
        let slow = TransportConfig {
            min_backoff: Duration::from_secs(3600),
            max_backoff: Duration::from_secs(3600),
            ..config()
        };
        let alice = Node::start(ALICE, slow);
        alice.transport.set_address(BOB, "127.0.0.1:1");
        alice.transport.send(BOB, Channel::Control, payload(1, 10));
        until(|| alice.transport.metrics().connect_failures.get() == 1).await;
        // Bob's hello carries his new address and ends Alice's backoff.
        let bob = Node::start(BOB, config());
        bob.knows(&alice);
        alice.transport.send(BOB, Channel::Control, payload(2, 10));
        bob.transport.send(ALICE, Channel::Control, payload(3, 10));
        bob.sink.count(Channel::Control, 1).await;
        assert_eq!(bob.sink.numbers(ALICE, Channel::Control), [2]);
        assert_eq!(alice.transport.address(BOB), Some(bob.address()));
    });
}

/// Acts as the peer Bob and accepts the node's control and bulk connections. Each carries a first frame numbered 0.
async fn two_channels(node: &Node) -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    node.transport.set_address(BOB, listener.local_addr().expect("bound").to_string());
    node.transport.send(BOB, Channel::Control, payload(0, 10));
    node.transport.send(BOB, Channel::Bulk, payload(0, 10));
    let (mut control, mut bulk) = (None, None);
    while control.is_none() || bulk.is_none() {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        let introduced = handshake::accept(&mut stream).await.expect("a hello");
        handshake::welcome(&mut stream, identity(BOB)).await.expect("written");
        match introduced.hello {
            Hello::Peer { hello } if hello.channel == Channel::Bulk => bulk = Some(stream),
            Hello::Peer { .. } => control = Some(stream),
            Hello::Client { .. } => panic!("not a client"),
        }
    }
    (control.expect("connected"), bulk.expect("connected"))
}

/// Sends 1 MiB frames on the unread bulk channel until one is dropped. Returns the number of accepted frames, including
/// frame 0.
async fn fill_bulk(node: &Node) -> u32 {
    let mut taken = 1;
    while node.transport.send(BOB, Channel::Bulk, payload(taken, 1 << 20)) == SendResult::Accepted {
        taken += 1;
        tokio::task::yield_now().await;
    }
    taken
}

#[test]
fn bulk_never_blocks_control() {
    local(async {
        let alice = Node::start(ALICE, config());
        let (mut control, mut bulk) = two_channels(&alice).await;
        assert_eq!(read_frames(&mut control, 1).await, [0]);
        let taken = fill_bulk(&alice).await;
        assert!(taken > 4);
        for number in 1..100 {
            assert_eq!(alice.transport.send(BOB, Channel::Control, payload(number, 10)), SendResult::Accepted);
        }
        assert_eq!(read_frames(&mut control, 99).await, (1..100).collect::<Vec<_>>());
        // Every accepted frame arrives intact and in order once the peer reads.
        assert_eq!(read_frames(&mut bulk, taken as usize).await, (0..taken).collect::<Vec<_>>());
        assert_eq!(alice.transport.metrics().dropped_overflow.get(), 1);
    });
}

#[test]
fn a_full_control_queue_drops_the_oldest() {
    local(async {
        let small = TransportConfig { control_queue: QueueLimits { frames: 8, bytes: 64 << 20 }, ..config() };
        let alice = Node::start(ALICE, small);
        let (mut control, _bulk) = two_channels(&alice).await;
        let metrics = alice.transport.metrics();
        let mut sent = 1;
        while metrics.dropped_overflow.get() < 20 {
            assert_eq!(alice.transport.send(BOB, Channel::Control, payload(sent, 256 << 10)), SendResult::Accepted);
            sent += 1;
            tokio::task::yield_now().await;
        }
        let dropped = metrics.dropped_overflow.get() as u32;
        let received = read_frames(&mut control, (sent - dropped) as usize).await;
        assert!(received.is_sorted());
        // The newest frames were all kept in the queue.
        assert!(received.ends_with(&(sent - 7..sent).collect::<Vec<_>>()), "{received:?} of {sent}");
    });
}

#[test]
fn stalled_peer_is_disconnected() {
    local(async {
        let short_timeout = TransportConfig { stall_timeout: Duration::from_millis(50), ..config() };
        let alice = Node::start(ALICE, short_timeout);
        let (_control, _bulk) = two_channels(&alice).await;
        fill_bulk(&alice).await;
        until(|| alice.transport.metrics().disconnected.get() == 1).await;
        assert!(alice.transport.is_connected(BOB, Channel::Control));
    });
}

#[test]
fn forgetting_peer_drops_queued_frames() {
    local(async {
        let alice = Node::start(ALICE, config());
        let (_control, mut bulk) = two_channels(&alice).await;
        let taken = fill_bulk(&alice).await as usize;
        alice.transport.forget(BOB);
        // Only the bytes already in the kernel's buffers arrive. A partly written frame is not completed.
        let mut received = Vec::new();
        let _ = bulk.read_to_end(&mut received).await;
        assert!(received.len() < (taken - 1) << 20, "{} of {taken} MiB", received.len());
    });
}

#[test]
fn partial_frame_is_discarded() {
    local(async {
        let node = Node::start(ALICE, config());
        let mut peer = raw_peer(&node, BOB, Channel::Control).await;
        peer.write_all(&payload(1, 50).to_bytes()).await.expect("written");
        let cut = payload(2, 50);
        peer.write_all(&cut.to_bytes()[..20]).await.expect("written");
        drop(peer);
        until(|| node.transport.metrics().accepted_open.get() == 0).await;
        assert_eq!(node.sink.numbers(BOB, Channel::Control), [1]);
        let mut peer = raw_peer(&node, BOB, Channel::Control).await;
        peer.write_all(&payload(3, 50).to_bytes()).await.expect("written");
        node.sink.count(Channel::Control, 2).await;
        assert_eq!(node.sink.numbers(BOB, Channel::Control), [1, 3]);
    });
}

#[test]
fn newer_connection_replaces_older_one() {
    local(async {
        let node = Node::start(ALICE, config());
        let mut older = raw_peer(&node, BOB, Channel::Control).await;
        let mut bulk = raw_peer(&node, BOB, Channel::Bulk).await;
        let mut newer = raw_peer(&node, BOB, Channel::Control).await;
        assert_eq!(closed(&mut older).await, b"");
        newer.write_all(&payload(1, 50).to_bytes()).await.expect("written");
        bulk.write_all(&payload(2, 50).to_bytes()).await.expect("written");
        node.sink.count(Channel::Control, 1).await;
        node.sink.count(Channel::Bulk, 1).await;
    });
}

#[test]
fn probe_returns_identity_and_keeps_connections() {
    local(async {
        let (alice, bob) = (Node::start(ALICE, config()), Node::start(BOB, config()));
        alice.knows(&bob);
        alice.transport.send(BOB, Channel::Control, payload(1, 10));
        bob.sink.count(Channel::Control, 1).await;
        let there = alice.transport.probe(&bob.address()).await.expect("Bob replies");
        assert_eq!(there, bob.gatekeeper.identity());
        alice.transport.send(BOB, Channel::Control, payload(2, 10));
        bob.sink.count(Channel::Control, 2).await;
        assert_eq!(alice.transport.metrics().disconnected.get(), 0);
        assert!(matches!(alice.transport.probe("127.0.0.1:1").await, Err(ConnectError::Io { .. })));
    });
}

#[test]
fn thousands_of_requests_share_a_connection() {
    local(async {
        let node = Node::start(ALICE, config());
        let connection = Connection::connect(&node.address(), client_options()).await.expect("connected");
        let calls = (0..5000).map(|number| {
            let connection = &connection;
            async move {
                let text = format!("{number}/{}", "x".repeat(number % 400));
                assert_eq!(connection.request(write(text.as_str()), 1000, 0).await, answered(text));
            }
        });
        join_all(calls).await;
        let metrics = node.transport.metrics();
        assert_eq!(metrics.client_requests.get(), 5000);
        until(|| metrics.client_replies.get() == 5000).await;
        assert!(metrics.client_writes.get() < 1000, "{} writes", metrics.client_writes.get());
        drop(connection);
        until(|| metrics.clients_connected.get() == 0).await;
    });
}

#[test]
fn replies_come_from_any_thread() {
    local(async {
        let node = Node::start(ALICE, config());
        node.service.hold();
        let connection = Connection::connect(&node.address(), client_options()).await.expect("connected");
        let calls: Vec<_> =
            (0..100).map(|number| connection.call(write(number.to_string()), 1000, 0).expect("sent")).collect();
        until(|| node.service.held() == 100).await;
        let mut held = node.service.release();
        held.reverse();
        let thread = std::thread::spawn(move || held.into_iter().for_each(nodes::echo));
        for (number, result) in join_all(calls).await.into_iter().enumerate() {
            assert_eq!(result, answered(number.to_string()));
        }
        thread.join().expect("no panic");
    });
}

#[test]
fn dropped_responder_replies_unknown() {
    local(async {
        let node = Node::start(ALICE, config());
        node.service.hold();
        let connection = Connection::connect(&node.address(), client_options()).await.expect("connected");
        let call = connection.call(write("lost"), 1000, 0).expect("sent");
        until(|| node.service.held() == 1).await;
        drop(node.service.release());
        assert_eq!(call.await, Ok(ReplyBody::refused(Refusal::Unknown)));
        // A reply to a disconnected client is harmless.
        let call = connection.call(write("gone"), 1000, 0).expect("sent");
        until(|| node.service.held() == 1).await;
        drop((call, connection));
        until(|| node.transport.metrics().clients_connected.get() == 0).await;
        node.service.release().into_iter().for_each(nodes::echo);
        node.service.answer_at_once();
        node.still_serves().await;
    });
}

#[test]
fn in_flight_requests_per_client_are_bounded() {
    local(async {
        let node = Node::start(ALICE, TransportConfig { max_client_requests: 10, ..config() });
        node.service.hold();
        let connection = Connection::connect(&node.address(), client_options()).await.expect("connected");
        let mut calls = Vec::new();
        for number in 0..50 {
            // Yield after each request, so that each frame contains only a few requests.
            calls.push(connection.call(write(number.to_string()), 1000, 0).expect("sent"));
            tokio::task::yield_now().await;
        }
        let metrics = node.transport.metrics();
        until(|| metrics.client_pauses.get() > 0).await;
        assert!(metrics.client_requests.get() < 50, "{}", metrics.client_requests.get());
        while metrics.client_requests.get() < 50 {
            node.service.release().into_iter().for_each(nodes::echo);
            tokio::task::yield_now().await;
        }
        node.service.release().into_iter().for_each(nodes::echo);
        for (number, result) in join_all(calls).await.into_iter().enumerate() {
            assert_eq!(result, answered(number.to_string()));
        }
    });
}

#[test]
fn a_busy_node_answers_all_requests_that_it_holds() {
    local(async {
        let node = Node::start(ALICE, TransportConfig { max_client_requests: 40, ..config() });
        let full = Pressure { cpu_permille: 1000, cpu_millicores: 100, peak_requests: 100, ..Pressure::default() };
        node.transport.adapt_intake(full, Duration::from_millis(1));
        let client = async |length: usize| {
            let connection = Connection::connect(&node.address(), client_options()).await.expect("connected");
            let mut calls = Vec::new();
            for number in 0..100 {
                let text = format!("{number}{}", "x".repeat(length * (number % 3)));
                calls.push((connection.call(write(text.clone()), 1000, 0).expect("sent"), text));
                tokio::task::yield_now().await;
            }
            for (call, text) in calls {
                assert!(call.await == answered(text));
            }
        };
        // The large frames span several socket reads.
        join_all([0, 100, 300 << 10].map(client)).await;

        // The interval is 20 ms. Of two requests in a row at least one waits for a tick, or a whole interval passes.
        let connection = Connection::connect(&node.address(), client_options()).await.expect("connected");
        let begun = std::time::Instant::now();
        for _ in 0..10 {
            assert_eq!(connection.request(write("one"), 1000, 0).await, answered("one"));
        }
        assert!(begun.elapsed() >= Duration::from_millis(80), "requests are held");
        drop(connection);
        until(|| node.transport.metrics().clients_connected.get() == 0).await;
    });
}

#[test]
fn long_polls_do_not_block_other_requests() {
    local(async {
        let node = Node::start(ALICE, TransportConfig { max_client_requests: 10, ..config() });
        node.service.hold();
        let connection = Connection::connect(&node.address(), client_options()).await.expect("connected");
        let mut calls = Vec::new();
        for waiter in 0..50 {
            let key = Key::new("a").expect("a key");
            let ask = Ask { waiter, key, until: Until::Differs { seen: None }, ticket: None, patience_ms: 1 };
            calls.push(connection.call(ClientBody::Wait { ask }, 1000, 0).expect("sent"));
            until(|| node.service.held() == calls.len()).await;
        }
        node.service.answer_at_once();
        assert_eq!(connection.request(write("other"), 1000, 0).await, answered("other"));
    });
}

#[test]
fn only_a_client_of_wire_version_4_gets_the_hot_mark() {
    local(async {
        let node = Node::start(ALICE, config());
        node.service.hold();
        let value = |path| {
            let (group, epoch, stamp) = Default::default();
            ReplyBody::Value { found: None, group, epoch, path, staleness_ms: Some(0), stamp }
        };
        for (highest, expected) in [(3, ReadSource::Quorum), (4, ReadSource::HotQuorum)] {
            let mut stream = TcpStream::connect(node.address()).await.expect("connected");
            let hello = Frame::encode(&Hello::Client { cluster_name: "test".into(), agent: "test".into() }).to_bytes();
            let request = Frame::encode(&bytes(1, 1)).to_bytes();
            let preamble = Versions { lowest: 1, highest }.preamble();
            stream.write_all(&[&preamble[..], &hello, &request].concat()).await.expect("written");
            until(|| node.service.held() == 1).await;
            node.service.release().remove(0).responder.send(value(ReadSource::HotQuorum));
            stream.read_exact(&mut [0; PREAMBLE_BYTES]).await.expect("a preamble");
            // The first frame is the welcome.
            let mut frame = Vec::new();
            for _ in 0..2 {
                frame = vec![0; stream.read_u32_le().await.expect("a length") as usize];
                stream.read_exact(&mut frame).await.expect("a frame");
            }
            let replies: Vec<ClientReply> = decode_batch(frame.into()).expect("replies");
            assert_eq!(replies[0].body, value(expected));
        }
    });
}

#[test]
fn stalled_client_is_disconnected() {
    local(async {
        let short_timeout = TransportConfig { stall_timeout: Duration::from_millis(50), ..config() };
        let node = Node::start(ALICE, short_timeout);
        let mut stream = TcpStream::connect(node.address()).await.expect("connected");
        let hello = Hello::Client { cluster_name: "test".into(), agent: "glutton".into() };
        handshake::connect(&mut stream, &hello).await.expect("welcome");
        let metrics = node.transport.metrics();
        until(|| metrics.clients_connected.get() == 1).await;
        let mut batch = FrameBatch::new(32 << 20);
        for id in 0..64 {
            batch.push(&bytes(id, 1 << 20)).expect("fits");
        }
        // The node may hang up before it has read everything.
        drop(stream.write_all(&batch.take()).await);
        until(|| metrics.clients_connected.get() == 0).await;
        assert!(metrics.client_pauses.get() > 0, "the node never paused reading");
        node.still_serves().await;
    });
}

#[test]
fn client_limit_reserves_connections_for_peers() {
    local(async {
        let node = Node::start(ALICE, TransportConfig { max_clients: 2, max_connections: 3, ..config() });
        let clients = [
            Connection::connect(&node.address(), client_options()).await.expect("connected"),
            Connection::connect(&node.address(), client_options()).await.expect("connected"),
        ];
        let error = Connection::connect(&node.address(), client_options()).await.expect_err("full");
        assert!(
            matches!(&error, ConnectError::Handshake { error: HandshakeError::Refused(refused), .. }
                if refused.reason == RefusedReason::Busy),
            "{error}"
        );
        until(|| node.transport.metrics().accepted_open.get() == 2).await;
        let peer = raw_peer(&node, BOB, Channel::Control).await;
        let mut too_many = TcpStream::connect(node.address()).await.expect("connected");
        assert_eq!(closed(&mut too_many).await, b"");
        assert_eq!(node.transport.metrics().accept_overflow.get(), 1);
        drop((peer, clients));
        until(|| node.transport.metrics().accepted_open.get() == 0).await;
        node.still_serves().await;
    });
}

#[test]
fn invalid_request_closes_only_its_connection() {
    local(async {
        let node = Node::start(ALICE, config());
        let well_behaved = Connection::connect(&node.address(), client_options()).await.expect("connected");
        let mut stream = TcpStream::connect(node.address()).await.expect("connected");
        let hello = Hello::Client { cluster_name: "test".into(), agent: "nonsense".into() };
        handshake::connect(&mut stream, &hello).await.expect("welcome");
        stream.write_all(&Frame::encode(&"what?".to_owned()).to_bytes()).await.expect("written");
        assert_eq!(closed(&mut stream).await, b"");
        assert_eq!(node.transport.metrics().protocol_errors.get(), 1);
        assert_eq!(well_behaved.request(write("fine"), 1000, 0).await, answered("fine"));
    });
}

#[test]
fn port_in_use_is_named_in_error() {
    local(async {
        let node = Node::start(ALICE, config());
        let listen = node.transport.local_address();
        let error =
            Node::try_start(identity(BOB), TransportConfig { listen: vec![listen], ..config() }).err().expect("in use");
        assert!(error.to_string().contains(&listen.to_string()), "{error}");
    });
}
