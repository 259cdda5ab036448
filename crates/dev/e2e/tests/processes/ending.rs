//! Graceful shutdown of a node that has slow clients.

use scatter_e2e::cluster::{Cluster, Member, get_patiently, put_patiently};
use scatter_e2e::http::{self, Reply};
use scatter_e2e::wait;
use std::io::{Read, Write};
use std::net::TcpStream;

/// Timeouts so long that only the test itself ends a client's request.
const PATIENT: [(&str, &str); 3] =
    [("http.drain_ms", "600000"), ("http.header_read_ms", "600000"), ("http.body_idle_ms", "600000")];

/// Opens a connection and sends an incomplete request.
fn half(node: &Member, text: &str) -> TcpStream {
    let mut stream = TcpStream::connect(node.http).expect("a connection");
    stream.write_all(text.as_bytes()).expect("written");
    stream
}

/// Returns the number of open HTTP connections.
fn connections(node: &Member) -> u64 {
    http::metric(node.http, "scatter_http_connections").expect("a numeric value")
}

#[test]
fn others_lead_while_slow_clients_are_waited_for() {
    let mut cluster = Cluster::start_with(3, &PATIENT);
    put_patiently(cluster.nodes[0].http, "a", b"1");
    let old = cluster.leader();
    let half_a_head = half(&cluster.nodes[old], "GET /v1/kv/a HTTP/1.1\r\nHo");
    let mut half_a_body = half(
        &cluster.nodes[old],
        "PUT /v1/kv/b HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 2\r\n\r\nx",
    );
    // The metrics request itself uses a third connection.
    wait::until_true("both connections are accepted", || connections(&cluster.nodes[old]) >= 3);
    cluster.nodes[old].process().terminate();

    let new = cluster.leader_without(&[old]);
    put_patiently(cluster.nodes[new].http, "a", b"2");
    assert!(cluster.nodes[old].process().ended().is_none(), "the node must wait for its clients");
    // The stopping node forwards its remaining requests to the new leader.
    half_a_body.write_all(b"y").expect("written");
    let mut reply = Vec::new();
    half_a_body.read_to_end(&mut reply).expect("a reply");
    let reply = Reply::parse(&reply).expect("a complete reply");
    assert_eq!(reply.status, 201, "{}", reply.text());
    assert_eq!(get_patiently(cluster.nodes[new].http, "b").as_deref(), Some(&b"xy"[..]));

    drop(half_a_head);
    assert!(cluster.nodes[old].wait().success());
    let said = cluster.nodes[old].said();
    assert!(!said.contains("drain timed out"), "{said}");
    assert_eq!(cluster.leader_without(&[old]), new, "the leader must not change again");
}
