//! Concurrent reads of large values, and dropping of queued reads whose deadline has passed.

use scatter_core::ring::Key;
use scatter_core::scan::{PageLimits, Scan};
use scatter_e2e::cluster::{Cluster, put_with_retries, text};
use scatter_e2e::http::{self, Request};
use scatter_e2e::wait;
use scatter_wire::{ClientBody, Connection, ConnectionOptions, Consistency, Refusal, ReplyBody};
use std::time::Duration;

const MIB: usize = 1 << 20;

/// Starts one node with the keys `blob/0` to `blob/9`. Each value is 1 MiB, filled with the key's number.
fn node_with_blobs() -> Cluster {
    let cluster = Cluster::start(1);
    for number in 0..10 {
        put_with_retries(cluster.addresses()[0], &format!("blob/{number}"), &vec![number; MIB]);
    }
    cluster
}

fn read(number: usize, consistency: Consistency) -> ClientBody {
    ClientBody::Read { key: Key::new(format!("blob/{}", number % 10)).expect("a key"), consistency }
}

/// Sends all requests at once on one connection to the peer port, and checks each reply.
fn send_all(cluster: &Cluster, bodies: Vec<ClientBody>, budget_ms: u32, mut check: impl FnMut(usize, ReplyBody)) {
    let address = text(&cluster.nodes[0].status()["node"]["peer"]);
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(async {
        let options = ConnectionOptions { connect_timeout: Duration::from_secs(60), ..ConnectionOptions::default() };
        let connection = Connection::connect(&address, options).await.expect("a connection");
        let calls: Vec<_> = bodies.into_iter().map(|body| connection.call(body, budget_ms, 0).expect("sent")).collect();
        for (number, call) in calls.into_iter().enumerate() {
            check(number, call.await.expect("a reply"));
        }
    });
}

#[test]
fn burst_of_large_reads_on_one_connection_succeeds() {
    let cluster = node_with_blobs();
    for consistency in [Consistency::Linearizable, Consistency::Any] {
        send_all(&cluster, (0..400).map(|number| read(number, consistency)).collect(), 600_000, |number, reply| {
            let ReplyBody::Value { found: Some(found), .. } = reply else { panic!("read {number}: {reply:?}") };
            assert!(found.value == vec![(number % 10) as u8; MIB], "read {number} returned the wrong value");
        });
    }
}

#[test]
fn queued_reads_and_pages_are_dropped_after_their_deadline() {
    let cluster = node_with_blobs();
    let (limits, consistency) = (PageLimits { keys_only: true, ..PageLimits::default() }, Consistency::Linearizable);
    let mut dropped = 0;
    for body in [ClientBody::Scan { scan: Scan::all(), limits, consistency }, read(0, consistency)] {
        let before = dropped;
        send_all(&cluster, vec![body; 500], 0, |_, reply| {
            dropped += u64::from(matches!(reply, ReplyBody::Refused { refusal: Refusal::Deadline, .. }));
        });
        assert!(dropped > before, "no request was dropped");
    }
    assert_eq!(http::metric(cluster.addresses()[0], "scatter_reads_expired_total"), Some(dropped));
}

#[test]
fn long_polls_at_a_gateway_share_one_large_value() {
    const POLLS: u64 = 400;
    let mut cluster = Cluster::start(1);
    let (node, gateway) = (cluster.addresses()[0], cluster.start_gateway());
    let poll = || Request::new("GET", "/v1/kv/config?wait=60s").with_headers(&["If-Match: *"]).send(gateway);
    let polls: Vec<_> = (0..POLLS).map(|_| poll().expect("sent")).collect();
    wait::until_true("all polls wait", || http::metric(node, "scatter_key_waiters") == Some(POLLS));
    let value = vec![7; MIB];
    put_with_retries(node, "config", &value);
    for poll in polls {
        let reply = poll.reply().expect("a reply");
        assert!(reply.status == 200 && reply.body == value, "status {}", reply.status);
    }
    let sent = http::metric(node, "scatter_native_sent_bytes_total").expect("a metric") / MIB as u64;
    assert!(sent < POLLS / 2, "the node sent the value {sent} times");
}
