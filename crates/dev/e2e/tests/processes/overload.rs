//! Admission control: refusals and priorities while nodes are too slow for their clients.

use crate::consul::Consul;
use scatter_e2e::cluster::{Cluster, NO_POLICIES, get_with_retries, put_with_retries};
use scatter_e2e::http::{self, Request};
use scatter_e2e::sessions::Session;
use scatter_e2e::small_disk::random_bytes;
use scatter_e2e::wait;
use std::time::Duration;

/// Values of this size are bulk writes, which a node admits about one at a time.
const VALUE_BYTES: usize = 128 << 10;
const WRITES: usize = 100;

#[test]
fn refused_writes_are_never_applied_on_any_port() {
    let mut cluster = Cluster::prepare(3, &NO_POLICIES);
    let disks = cluster.slow_disks();
    cluster.prepare_gateway();
    cluster.start_all();
    let (gateway, leader) = (cluster.gateway.as_ref().expect("a gateway").http, cluster.nodes[cluster.leader()].http);
    let session = Session::create(gateway, "1h");
    put_with_retries(gateway, "first", b"value");
    disks.iter().for_each(|disk| disk.delay_fsyncs(Duration::from_millis(200)).unwrap());

    let send = |number| {
        let (path, value) = (format!("/v1/kv/key-{number}"), random_bytes(number, VALUE_BYTES));
        let request = Request::new("PUT", &path).with_headers(&["Request-Timeout: 2s"]).with_body(&value);
        request.send([gateway, leader][number % 2]).expect("a connection")
    };
    let pending: Vec<_> = (0..WRITES).map(send).collect();
    session.expect_status(200, "PUT");
    let replies: Vec<_> = pending.into_iter().map(|pending| pending.reply().expect("a reply")).collect();
    disks.iter().for_each(|disk| disk.delay_fsyncs(Duration::ZERO).unwrap());
    put_with_retries(gateway, "last", &random_bytes(0, VALUE_BYTES));

    let mut refused = [0, 0];
    for (number, reply) in replies.iter().enumerate() {
        let found = get_with_retries(gateway, &format!("key-{number}"));
        match reply.status {
            201 => assert_eq!(found, Some(random_bytes(number, VALUE_BYTES))),
            503 => {
                assert!(reply.is_not_applied() && reply.header("retry-after").is_some(), "{}", reply.text());
                assert!(found.is_none(), "the refused write {number} was applied");
                refused[number % 2] += 1;
            }
            status => assert_eq!(status, 504, "{}", reply.text()),
        }
    }
    assert!(refused.iter().all(|count| *count > 0), "{refused:?}");
    let shed =
        cluster.nodes.iter().flat_map(|node| http::metric(node.http, "scatter_admission_shed_total{queue=\"bulk\"}"));
    assert!(shed.sum::<u64>() > 0);
    cluster.gateway.as_mut().expect("a gateway").wait_for_log("anyone at 127.");
    let names_gateway = |line: &str| line.contains("peer") && line.contains("busiest_users") && line.contains("127.");
    wait::until_true("a node logs its busiest clients", || {
        cluster.nodes.iter().any(|node| node.output().lines().any(names_gateway))
    });
}

#[test]
fn consul_lock_is_released_while_its_user_fills_the_gateway() {
    const LIMIT: u64 = 256;
    let mut cluster = Cluster::prepare(1, &NO_POLICIES);
    let gateway = cluster.prepare_gateway();
    gateway.set("client.maximum_in_flight", &LIMIT.to_string());
    gateway.set("api.default_timeout_ms", "60000");
    let (consul, gateway) = (Consul::on(gateway), gateway.http);
    cluster.start_all();
    consul.wait_writable();
    let session = consul.session("");
    assert_eq!(consul.ok(&format!("PUT kv/lock?acquire={session}"), ""), true);

    let (in_flight, mut reads) = (|| http::metric(gateway, "scatter_client_in_flight").expect("a gauge"), Vec::new());
    cluster.nodes[0].process().pause();
    // The node can answer a few reads before the signal stops it.
    wait::until_true("the gateway is full", || {
        reads.extend((in_flight()..LIMIT).take(32).map(|_| consul.send("GET kv/lock", "")));
        in_flight() == LIMIT
    });
    assert!(consul.expect(500, "GET kv/lock", "").header("retry-after").is_some());
    let release = consul.send(&format!("PUT kv/lock?release={session}"), "");
    wait::until_true("the release is admitted", || in_flight() > LIMIT);
    cluster.nodes[0].process().resume();
    assert_eq!(release.reply().expect("a reply").text(), "true");
}
