//! Graceful shutdown of a node that has slow clients.

use scatter_e2e::cluster::{Cluster, Member, get_with_retries, put_with_retries};
use scatter_e2e::http::{self, Reply};
use scatter_e2e::wait;
use std::io::{Read, Write};
use std::net::TcpStream;

/// Timeouts that outlast the test, so that only the test itself ends a request.
const LONG_TIMEOUTS: [(&str, &str); 3] =
    [("http.drain_ms", "600000"), ("http.header_read_ms", "600000"), ("http.body_idle_ms", "600000")];

/// Opens a connection and sends an incomplete request.
fn send_partial(node: &Member, text: &str) -> TcpStream {
    let mut stream = TcpStream::connect(node.http).expect("a connection");
    stream.write_all(text.as_bytes()).expect("written");
    stream
}

/// Returns the number of open HTTP connections.
fn connections(node: &Member) -> u64 {
    http::metric(node.http, "scatter_http_connections").expect("a numeric value")
}

#[test]
fn leader_transfers_leadership_before_waiting_for_slow_clients() {
    let mut cluster = Cluster::start_with(3, &LONG_TIMEOUTS);
    put_with_retries(cluster.nodes[0].http, "a", b"1");
    let old = cluster.leader();
    let partial_head = send_partial(&cluster.nodes[old], "GET /v1/kv/a HTTP/1.1\r\nHo");
    let mut partial_body = send_partial(
        &cluster.nodes[old],
        "PUT /v1/kv/b HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 2\r\n\r\nx",
    );
    // The metrics request itself uses a third connection.
    wait::until_true("both connections are accepted", || connections(&cluster.nodes[old]) >= 3);
    cluster.nodes[old].process().terminate();

    let new = cluster.leader_without(&[old]);
    put_with_retries(cluster.nodes[new].http, "a", b"2");
    assert!(cluster.nodes[old].process().exit_status().is_none(), "the node must wait for its clients");
    // The stopping node forwards its remaining requests to the new leader.
    partial_body.write_all(b"y").expect("written");
    let mut reply = Vec::new();
    partial_body.read_to_end(&mut reply).expect("a reply");
    let reply = Reply::parse(&reply).expect("a complete reply");
    assert_eq!(reply.status, 201, "{}", reply.text());
    assert_eq!(get_with_retries(cluster.nodes[new].http, "b").as_deref(), Some(&b"xy"[..]));

    drop(partial_head);
    assert!(cluster.nodes[old].wait().success());
    let output = cluster.nodes[old].output();
    assert!(!output.contains("drain timed out"), "{output}");
    assert_eq!(cluster.leader_without(&[old]), new, "the leader must not change again");
}
