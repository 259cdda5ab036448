//! Thousands of HTTP connections that send no request.

use scatter_e2e::cluster::Cluster;
use scatter_e2e::http;
use scatter_e2e::wait;
use scatter_e2e::workload::Workload;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

const CONNECTIONS: u64 = 10_000;
/// File descriptors that the test needs in addition to the idle connections.
const OTHER_FILES: u64 = 500;
/// Upper bound on the node's memory use for a connection that has not sent a request.
const MAX_CONNECTION_BYTES: u64 = 8192;

fn open_connections(at: SocketAddr) -> u64 {
    http::metric(at, "scatter_http_connections").expect("a count")
}

#[test]
fn idle_connections_do_not_block_requests() {
    let limit = rlimit::increase_nofile_limit(u64::MAX).expect("the open file limit");
    let count = CONNECTIONS.min(limit.saturating_sub(OTHER_FILES));
    if count < CONNECTIONS {
        eprintln!("only {count} connections: the limit on open files is {limit}");
    }
    let mut cluster = Cluster::start(3);
    let addresses = cluster.addresses();
    let leader = cluster.leader();
    let before = cluster.nodes[leader].process().resident_bytes();
    let mut idle: Vec<TcpStream> =
        (0..count).map(|_| TcpStream::connect(addresses[leader]).expect("connected")).collect();
    wait::until_true("all connections are accepted", || open_connections(addresses[leader]) > count);
    let bytes_each = cluster.nodes[leader].process().resident_bytes().saturating_sub(before) / count;
    eprintln!("{bytes_each} bytes per idle connection");
    assert!(bytes_each < MAX_CONNECTION_BYTES, "{bytes_each} bytes per idle connection");

    let workload = Workload::start(3, &addresses);
    workload.wait_progress(40);
    workload.finish(&addresses);
    // The idle connections are still usable.
    for stream in idle.iter_mut().step_by(1000) {
        stream.set_read_timeout(Some(wait::TIMEOUT)).expect("the timeout is set");
        stream.write_all(b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n").expect("sent");
        let mut start = [0; 12];
        stream.read_exact(&mut start).expect("a reply");
        assert_eq!(&start, b"HTTP/1.1 200");
    }
}
