//! Tests of reconnects, address changes and probes.

use super::nodes::{Node, config, identity, local, payload, until};
use super::{ALICE, BOB, raw_peer_as};
use scatter_core::types::NodeId;
use scatter_node::transport::{MAX_UNUSED_ADDRESSES, TransportConfig};
use scatter_wire::handshake;
use scatter_wire::{Channel, ConnectError, Dialler, DnsLookup, Resolver};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::TcpListener;

/// A resolver whose lookups never complete. It records that a lookup was started.
#[derive(Default, Debug)]
struct NoNames(AtomicBool);

impl Resolver for NoNames {
    fn look_up(&self, _: String) -> DnsLookup {
        self.0.store(true, Ordering::Relaxed);
        Box::pin(std::future::pending())
    }
}

/// Resolves every name to one address.
#[derive(Debug)]
struct Fixed(std::net::SocketAddr);

impl Resolver for Fixed {
    fn look_up(&self, _: String) -> DnsLookup {
        Box::pin(std::future::ready(Ok(vec![self.0])))
    }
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
fn refusal_is_reported_until_a_connection_succeeds() {
    local(async {
        let (alice, bob) = (Node::start(ALICE, config()), Node::start(BOB, config()));
        let not_listening = tokio::net::TcpSocket::new_v4().expect("a socket");
        not_listening.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
        alice.transport.set_address(BOB, not_listening.local_addr().expect("bound").to_string());
        alice.transport.send(BOB, Channel::Control, payload(1, 1));
        until(|| alice.transport.refused_for(BOB).is_some()).await;
        alice.knows(&bob);
        until(|| alice.transport.is_connected(BOB, Channel::Control)).await;
        assert_eq!(alice.transport.refused_for(BOB), None);
    });
}

#[test]
fn timeout_is_no_refusal() {
    local(async {
        let alice = Node::start(ALICE, TransportConfig { connect_timeout: Duration::from_millis(50), ..config() });
        let silent = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        alice.transport.set_address(BOB, silent.local_addr().expect("bound").to_string());
        alice.transport.send(BOB, Channel::Control, payload(1, 1));
        until(|| alice.transport.metrics().connect_failures.get() > 0).await;
        assert_eq!(alice.transport.refused_for(BOB), None);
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
        // Keep accepting connections, so that one of Alice's connection attempts succeeds even on a slow host.
        let peer = async {
            let mut connections = Vec::new();
            loop {
                let (mut stream, _) = listener.accept().await.expect("a connection");
                if handshake::accept(&mut stream).await.is_ok() {
                    drop(handshake::welcome(&mut stream, identity(BOB)).await);
                }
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
fn port_in_use_is_named_in_error() {
    local(async {
        let node = Node::start(ALICE, config());
        let listen = node.transport.local_address();
        let error =
            Node::try_start(identity(BOB), TransportConfig { listen: vec![listen], ..config() }).err().expect("in use");
        assert!(error.to_string().contains(&listen.to_string()), "{error}");
    });
}

#[test]
fn a_dead_peer_is_dialled_only_while_frames_are_sent_to_it() {
    local(async {
        let refusing = tokio::net::TcpSocket::new_v4().expect("a socket");
        refusing.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
        let brief = Node::start(ALICE, TransportConfig { reconnect_for: Duration::ZERO, ..config() });
        let persistent = Node::start(ALICE, config());
        let failures = |node: &Node| node.transport.metrics().connect_failures.get();
        for frames in 1..=2 {
            for node in [&brief, &persistent] {
                node.transport.set_address(BOB, refusing.local_addr().expect("bound").to_string());
                node.transport.send(BOB, Channel::Control, payload(1, 1));
            }
            until(|| failures(&brief) >= frames && failures(&persistent) >= 5 * frames).await;
            assert_eq!(failures(&brief), frames);
        }
    });
}

#[test]
fn the_oldest_unused_addresses_are_evicted() {
    local(async {
        let (alice, bob) = (Node::start(ALICE, config()), Node::start(BOB, config()));
        alice.knows(&bob);
        alice.transport.send(BOB, Channel::Control, payload(1, 1));
        let others: Vec<NodeId> = (1 << 20..).take(MAX_UNUSED_ADDRESSES + 3).map(NodeId).collect();
        others.iter().for_each(|node| alice.transport.set_address(*node, bob.address()));
        let evicted: Vec<NodeId> =
            others.iter().copied().filter(|node| alice.transport.address(*node).is_none()).collect();
        assert_eq!(evicted, others[..3]);
        assert_eq!(alice.transport.address(BOB), Some(bob.address()));
    });
}
