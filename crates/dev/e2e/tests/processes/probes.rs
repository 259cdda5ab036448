//! Liveness and readiness probes, as container runtimes use them.

use scatter_e2e::cluster::{Cluster, Member, get_patiently, put_patiently};
use scatter_e2e::{http, wait};
use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{Command, Output};

/// Runs `--check` like the container image's health check. Returns whether it passed, and its single line of output.
fn check(member: &Member, probe: &str) -> (bool, String) {
    let Output { status, stdout, stderr } = member.command().args(["--check", probe]).output().expect("the program starts");
    let said = String::from_utf8(stdout).expect("UTF-8");
    assert_eq!((said.lines().count(), stderr.len()), (1, 0), "{said}");
    assert!(matches!(status.code(), Some(0 | 1)), "{status}: {said}");
    (status.success(), said)
}

#[track_caller]
fn expect_well(member: &Member, probe: &str) {
    let (is_well, said) = check(member, probe);
    assert!(is_well && said.contains(&format!("is {probe}")), "{said}");
}

#[track_caller]
fn expect_unwell(member: &Member, probe: &str, reason: &str) {
    let (is_well, said) = check(member, probe);
    assert!(!is_well && said.contains(reason), "{said}");
}

#[test]
fn each_program_tells_how_the_running_one_is() {
    let mut cluster = Cluster::prepare(2, &[]);
    let missing = cluster.nodes[1].peer.to_string();
    expect_unwell(&cluster.nodes[0], "live", "connection refused");
    expect_unwell(&cluster.nodes[0], "ready", "connection refused");
    cluster.nodes[0].start();
    wait::until_true("the node is live and waits for the other initial member", || {
        check(&cluster.nodes[0], "live").0 && check(&cluster.nodes[0], "ready").1.contains(&missing)
    });
    expect_unwell(&cluster.nodes[0], "ready", &missing);
    cluster.nodes[1].start();
    cluster.wait_ready();
    cluster.start_admin();
    // The check uses loopback if the server listens on the wildcard address.
    let gateway = cluster.prepare_gateway();
    gateway.set("http.listen", &format!("0.0.0.0:{}", gateway.http.port()));
    gateway.start();
    gateway.wait_ready();
    for member in cluster.nodes.iter().chain(&cluster.gateway).chain(&cluster.admin) {
        expect_well(member, "live");
        expect_well(member, "ready");
    }
}

#[test]
fn a_program_that_finds_no_cluster_names_its_seeds() {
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
            let said = check(member, "ready").1;
            said.contains("127.0.0.1:1,") && said.contains(&theirs)
        });
    }
}

/// Starts a request that stays in flight until the returned connection is dropped.
fn busy(member: &Member) -> TcpStream {
    // Retry, because the server may not have noticed yet that an earlier connection has closed.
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
fn a_program_that_has_no_connection_left_is_alive() {
    let few =
        [("http.maximum_connections", "2"), ("http.body_idle_ms", "600000"), ("api.maximum_timeout_ms", "600000")];
    let settings = [&few[..], &[("api.default_timeout_ms", "600000")]].concat();
    let mut cluster = Cluster::start_with(1, &settings);
    let node = &mut cluster.nodes[0];
    let all = [busy(node), busy(node)];
    let refused = http::get(node.http, "/v1/status").expect("a reply");
    assert!(refused.status == 503 && refused.text().contains("http.maximum_connections"), "{}", refused.text());
    // Open more idle connections than the server admits beyond its limit.
    let silent: Vec<TcpStream> = (0..100).map(|_| TcpStream::connect(node.http).expect("a connection")).collect();
    for _ in 0..10 {
        let live = http::get(node.http, "/livez").expect("a reply");
        assert_eq!((live.status, live.text().as_str()), (200, "ok\n"));
        expect_well(node, "live");
    }
    expect_unwell(node, "ready", "all connections are busy");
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
fn a_node_that_still_opens_its_data_is_alive_and_says_what_it_does() {
    let mut cluster = Cluster::start(1);
    let folder = cluster.folder().to_owned();
    let node = &mut cluster.nodes[0];
    put_patiently(node.http, "a", b"1");
    assert!(node.terminate().success());
    // Replace CURRENT with a FIFO, so that opening the store blocks until the test writes to it. RocksDB then creates a
    // new CURRENT file.
    let (file, pipe) = (node.data.join("store/CURRENT"), folder.join("pipe"));
    let bytes = std::fs::read(&file).expect("the file");
    assert!(Command::new("mkfifo").arg(&pipe).status().expect("mkfifo").success());
    std::fs::remove_file(&file).and_then(|()| std::fs::hard_link(&pipe, &file)).expect("the FIFO replaces the file");
    node.start();
    wait::until_true("the check reports the startup phase", || check(node, "ready").1.contains("opening the data store"));
    expect_well(node, "live");
    expect_unwell(node, "ready", "opening the data store");
    wait::until_true("the node is ready", || {
        feed(&pipe, &bytes);
        check(node, "ready").0
    });
    assert_eq!(get_patiently(node.http, "a").as_deref(), Some(&b"1"[..]));
}
