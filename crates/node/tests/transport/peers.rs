//! Tests of frame delivery between peers: ordering, size limits and queue overflow.

use super::nodes::{Node, config, identity, local, payload, raw_peer, read_frames, until};
use super::{ALICE, BOB, closed};
use scatter_core::codec::Decode;
use scatter_core::lineage::{Ledger, VoteRecord};
use scatter_core::message::PeerMessage;
use scatter_core::time::Wall;
use scatter_core::types::NodeId;
use scatter_node::transport::{QueueLimits, SendResult, TransportConfig};
use scatter_wire::handshake;
use scatter_wire::{Channel, FrameBuffer, Hello};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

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
    until(|| [Channel::Control, Channel::Bulk].iter().all(|it| node.transport.is_connected(BOB, *it))).await;
    (control.expect("connected"), bulk.expect("connected"))
}

/// Sends 1 MiB frames on the bulk channel, which the peer is not reading, until the transport drops one. Returns the
/// number of accepted frames, including the frame numbered 0 that opened the connection.
async fn fill_bulk(node: &Node) -> u32 {
    let mut taken = 1;
    while node.transport.send(BOB, Channel::Bulk, payload(taken, 1 << 20)) == SendResult::Accepted {
        taken += 1;
        tokio::task::yield_now().await;
    }
    taken
}

/// Reads `count` frames. Describes a ledger by its nodes, and any other frame by its number.
async fn describe_frames(stream: &mut TcpStream, buffer: &mut FrameBuffer, count: usize) -> Vec<String> {
    let mut described = Vec::new();
    while described.len() < count {
        let Some(mut frame) = buffer.next_frame().expect("a frame") else {
            assert_ne!(stream.read_buf(buffer.space()).await.expect("read"), 0, "closed after {described:?}");
            continue;
        };
        described.push(match PeerMessage::from_all(frame.clone()) {
            Ok(PeerMessage::Ledger { changes }) => {
                format!("{:?}", Vec::from_iter(changes.records.iter().map(|it| it.node.0)))
            }
            _ => u32::decode(&mut frame).expect("a number").to_string(),
        });
    }
    described
}

#[test]
fn changes_of_the_ledger_precede_the_frames_of_each_connection() {
    local(async {
        let (alice, mut ledger) = (Node::start(ALICE, config()), Ledger::default());
        let mut learn = |node| {
            ledger.insert(VoteRecord { node: NodeId(node), last: 1, blanks: Vec::new(), at: Wall(0) }, None);
            alice.gatekeeper.ledger.replace(Some(Arc::new(ledger.clone())));
        };
        learn(7);
        let (control, bulk) = two_channels(&alice).await;
        for (channel, node, mut stream) in [(Channel::Control, 8, control), (Channel::Bulk, 9, bulk)] {
            let buffer = &mut FrameBuffer::new(1 << 20);
            assert_eq!(describe_frames(&mut stream, buffer, 2).await, ["[7]", "0"]);
            alice.transport.queue(BOB, channel, payload(1, 10));
            learn(node);
            alice.transport.flush();
            alice.transport.send(BOB, channel, payload(2, 10));
            let changes = format!("{:?}", Vec::from_iter(8..=node));
            assert_eq!(describe_frames(&mut stream, buffer, 3).await, [&changes, "1", "2"]);
        }
    });
}

#[test]
fn refused_frame_is_the_last_of_its_connection() {
    local(async {
        let bob = Node::start(BOB, config());
        bob.sink.refused.set(Some(1));
        for channel in [Channel::Control, Channel::Bulk] {
            let mut stream = raw_peer(&bob, ALICE, channel).await;
            let frames = Vec::from_iter((0..3).flat_map(|number| payload(number, 10).to_bytes()));
            stream.write_all(&frames).await.expect("written");
            closed(&mut stream).await;
            assert_eq!(bob.sink.numbers(ALICE, channel), [0, 1]);
        }
    });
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
fn an_oversized_frame_ends_its_connection() {
    local(async {
        let node = Node::start(ALICE, TransportConfig { frame_limit: 1000, ..config() });
        let mut peer = raw_peer(&node, BOB, Channel::Control).await;
        peer.write_all(&payload(1, 900).to_bytes()).await.expect("written");
        peer.write_all(&1001_u32.to_le_bytes()).await.expect("written");
        assert_eq!(closed(&mut peer).await, b"");
        node.sink.count(Channel::Control, 1).await;
        until(|| node.transport.metrics().protocol_errors.get() == 1).await;
        // The frame size limit also applies to outgoing frames.
        node.transport.set_address(NodeId(0xc), "127.0.0.1:1");
        assert_eq!(node.transport.send(NodeId(0xc), Channel::Control, payload(1, 1001)), SendResult::Dropped);
        assert_eq!(node.transport.metrics().dropped_oversized.get(), 1);
        node.still_serves().await;
    });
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
        let [data, bulk] = alice.transport.transfer_round_trips(BOB);
        assert!(data.is_none() && bulk.is_some_and(|trip| trip.packets > 0), "{data:?}, {bulk:?}");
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
        // The timeout may expire before the queue is full, so a dropped frame cannot end this loop.
        while alice.transport.metrics().disconnected.get() == 0 {
            alice.transport.send(BOB, Channel::Bulk, payload(1, 1 << 20));
            tokio::task::yield_now().await;
        }
        assert_eq!(alice.transport.metrics().disconnected.get(), 1);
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
