//! Liveness and readiness probes, as container runtimes use them.

use scatter_e2e::cluster::{Cluster, Member, get_with_retries, put_with_retries};
use scatter_e2e::{http, wait};
use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{Command, Output};

/// Runs `--check` like the container image's health check. Returns whether it passed, and its single line of output.
fn check(member: &Member, probe: &str) -> (bool, String) {
    let Output { status, stdout, stderr } =
        member.command().args(["--check", probe]).output().expect("the program starts");
    let output = String::from_utf8(stdout).expect("UTF-8");
    assert_eq!((output.lines().count(), stderr.len()), (1, 0), "{output}");
    assert!(matches!(status.code(), Some(0 | 1)), "{status}: {output}");
    (status.success(), output)
}

#[track_caller]
fn expect_pass(member: &Member, probe: &str) {
    let (passed, output) = check(member, probe);
    assert!(passed && output.contains(&format!("is {probe}")), "{output}");
}

#[track_caller]
fn expect_failure(member: &Member, probe: &str, reason: &str) {
    let (passed, output) = check(member, probe);
    assert!(!passed && output.contains(reason), "{output}");
}

#[test]
fn check_flag_reports_liveness_and_readiness() {
    let mut cluster = Cluster::prepare(2, &[]);
    let missing = cluster.nodes[1].peer.to_string();
    expect_failure(&cluster.nodes[0], "live", "connection refused");
    expect_failure(&cluster.nodes[0], "ready", "connection refused");
    cluster.nodes[0].start();
    wait::until_true("the node is live and waits for the other initial member", || {
        check(&cluster.nodes[0], "live").0 && check(&cluster.nodes[0], "ready").1.contains(&missing)
    });
    expect_failure(&cluster.nodes[0], "ready", &missing);
    cluster.nodes[1].start();
    cluster.wait_ready();
    cluster.start_admin();
    // The check uses loopback if the server listens on the wildcard address.
    let gateway = cluster.prepare_gateway();
    gateway.set("http.listen", &format!("0.0.0.0:{}", gateway.http.port()));
    gateway.turn_security_off();
    gateway.start();
    gateway.wait_ready();
    for member in cluster.nodes.iter().chain(&cluster.gateway).chain(&cluster.admin) {
        expect_pass(member, "live");
        expect_pass(member, "ready");
    }
}

#[test]
fn server_without_cluster_lists_its_seeds() {
    let other = Cluster::start(1);
    let theirs = other.nodes[0].peer.to_string();
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.prepare_gateway();
    cluster.prepare_admin();
    let node = &mut cluster.nodes[0];
    node.set("cluster.founders", "");
    for member in cluster.nodes.iter_mut().chain(&mut cluster.gateway).chain(&mut cluster.admin) {
        member.set("cluster.name", "another");
        // The seeds are a closed port and a node of another cluster.
        member.set("cluster.seeds", &format!("127.0.0.1:1,{theirs}"));
        member.start();
        wait::until_true("the check lists the seeds", || {
            let output = check(member, "ready").1;
            output.contains("127.0.0.1:1,") && output.contains(&theirs)
        });
    }
}

/// Starts a request that stays in flight until the returned connection is dropped.
fn start_slow_request(member: &Member) -> TcpStream {
    // Retry, because the server may still count an earlier, closed connection towards its connection limit.
    wait::until("the server asks for the body", || {
        let mut stream = TcpStream::connect(member.http).expect("a connection");
        let head = "PUT /v1/kv/slow HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n";
        stream.write_all(head.as_bytes()).expect("written");
        let mut start = [0; 12];
        stream.read_exact(&mut start).expect("a reply");
        (&start == b"HTTP/1.1 100").then_some(stream)
    })
}

#[test]
fn server_at_connection_limit_stays_live() {
    let few =
        [("http.maximum_connections", "2"), ("http.body_idle_ms", "600000"), ("api.maximum_timeout_ms", "600000")];
    let settings = [&few[..], &[("api.default_timeout_ms", "600000")]].concat();
    let mut cluster = Cluster::start_with(1, &settings);
    let node = &mut cluster.nodes[0];
    let all = [start_slow_request(node), start_slow_request(node)];
    let rejected = http::get(node.http, "/v1/status").expect("a reply");
    assert!(rejected.status == 503 && rejected.text().contains("http.maximum_connections"), "{}", rejected.text());
    // The server accepts a few connections beyond its connection limit, so that it can still reply to them. Open enough
    // idle connections to exceed this allowance too.
    let silent: Vec<TcpStream> = (0..100).map(|_| TcpStream::connect(node.http).expect("a connection")).collect();
    for _ in 0..10 {
        let live = http::get(node.http, "/livez").expect("a reply");
        assert_eq!((live.status, live.text().as_str()), (200, "ok\n"));
        expect_pass(node, "live");
    }
    expect_failure(node, "ready", "all connections are busy");
    drop((silent, all));
    wait::until_true("the node has capacity again", || check(node, "ready").0);
}

/// Writes `bytes` to the FIFO if it currently has a reader.
fn feed(pipe: &Path, bytes: &[u8]) {
    // A non-blocking open fails if the FIFO has no reader.
    if let Ok(mut pipe) = File::options().write(true).custom_flags(libc::O_NONBLOCK).open(pipe) {
        pipe.write_all(bytes).expect("written");
    }
}

#[test]
fn starting_node_is_live_and_reports_its_phase() {
    let mut cluster = Cluster::start(1);
    let dir = cluster.dir().to_owned();
    let node = &mut cluster.nodes[0];
    put_with_retries(node.http, "a", b"1");
    assert!(node.terminate().success());
    // Replace RocksDB's `CURRENT` file with a FIFO, so that opening the store blocks until the test writes to the FIFO.
    // RocksDB then creates a new `CURRENT` file.
    let (file, pipe) = (node.data.join("store/CURRENT"), dir.join("pipe"));
    let bytes = std::fs::read(&file).expect("the file");
    assert!(Command::new("mkfifo").arg(&pipe).status().expect("mkfifo").success());
    std::fs::remove_file(&file).and_then(|()| std::fs::hard_link(&pipe, &file)).expect("the FIFO replaces the file");
    node.start();
    wait::until_true("the check reports the startup phase", || {
        check(node, "ready").1.contains("opening the data store")
    });
    expect_pass(node, "live");
    expect_failure(node, "ready", "opening the data store");
    wait::until_true("the node is ready", || {
        feed(&pipe, &bytes);
        check(node, "ready").0
    });
    assert_eq!(get_with_retries(node.http, "a").as_deref(), Some(&b"1"[..]));
}
