//! A node whose disk fills up.

use scatter_e2e::cluster::{Cluster, get_with_retries, put_with_retries};
use scatter_e2e::http::{self, Credentials, Request};
use scatter_e2e::operator::Operator;
use scatter_e2e::sessions::Session;
use scatter_e2e::small_disk;
use scatter_e2e::wait;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

const DISK_MEBIBYTES: u32 = 64;
const VALUE_BYTES: usize = 32 << 10;

fn value(number: usize) -> Vec<u8> {
    small_disk::random_bytes(number, VALUE_BYTES)
}

/// Writes numbered keys until a write is rejected for lack of space. Returns the key number of each acknowledged write.
///
/// The write that fills the disk may have an unknown outcome: it is in the log, but the store cannot apply it yet.
fn fill(to: SocketAddr, from: usize) -> Vec<usize> {
    let (mut acknowledged, mut unknown) = (Vec::new(), 0);
    for number in from..from + 10_000 {
        let reply = http::put(to, &format!("fill/{number}"), &value(number)).expect("a reply");
        match reply.status {
            200 | 201 => acknowledged.push(number),
            503 => {
                assert_eq!(reply.json()["type"], "urn:scatter:problem:storage-full", "{}", reply.text());
                assert!(reply.is_not_applied(), "{}", reply.text());
                assert!(reply.header("retry-after").is_some());
                return acknowledged;
            }
            504 => {
                assert_eq!(reply.json()["outcome"], "unknown", "{}", reply.text());
                unknown += 1;
                assert!(unknown <= 2, "writes time out instead of being rejected");
            }
            other => panic!("write {number} returned {other}: {}", reply.text()),
        }
    }
    panic!("the disk never fills up");
}

fn expect_all(from: SocketAddr, numbers: &[usize]) {
    for number in numbers {
        assert_eq!(get_with_retries(from, &format!("fill/{number}")), Some(value(*number)), "write {number}");
    }
}

fn fill_remaining_space(disk: &Path) {
    let ballast = disk.join("ballast-2");
    let mut bytes = 8 << 20;
    while bytes >= 4096 {
        let mut file = std::fs::File::options().append(true).create(true).open(&ballast).expect("a file");
        if std::io::Write::write_all(&mut file, &vec![1; bytes]).is_err() {
            bytes /= 2;
        }
    }
}

/// Fills the last block of a log file, so that the next line needs more disk space.
fn fill_last_block(log: &Path) {
    let mut file = std::fs::File::options().append(true).open(log).expect("a log");
    while std::io::Write::write_all(&mut file, b"\n").is_ok() {}
}

#[test]
fn full_disk_rejects_writes_serves_reads_and_recovers() {
    let Some(disk) = small_disk::enter("full_disk::full_disk_rejects_writes_serves_reads_and_recovers", DISK_MEBIBYTES)
    else {
        return;
    };
    let ballast = disk.join("ballast");
    std::fs::write(&ballast, vec![1; 24 << 20]).expect("the disk is still empty");
    let small = [("storage.segment_bytes", "1048576"), ("storage.memtable_bytes", "1048576")];
    let mut cluster = Cluster::prepare(1, &small);
    let node = &mut cluster.nodes[0];
    node.set("node.data_dir", &disk.join("data").display().to_string());
    node.start();
    node.wait_ready();
    let (id, http) = (node.id(), node.http);

    let mut acknowledged = fill(http, 0);
    let last = *acknowledged.last().expect("at least one acknowledged write");
    fill_remaining_space(&disk);
    // Write until the node rejects writes again. A compaction might have freed space after the first rejection. The
    // test has just filled that space, but an idle node does not notice that its disk is full again.
    acknowledged.extend(fill(http, last + 1));
    let status = node.status();
    expect_all(http, &acknowledged);
    assert_eq!(http::put(http, "refused", b"").expect("a reply").status, 503);
    assert_eq!(get_with_retries(http, "refused"), None);
    wait::until_true("the node reports a full disk", || node.status()["disk_full"] == true);
    assert_eq!(status["node"]["id"].as_str(), Some(id.as_str()));

    // A restart on a full disk may fail, but the node must keep its ID and data.
    node.kill();
    node.start();
    wait::until_true("the node serves or exits", || {
        node.process().exit_status().is_some() || node.try_status().is_some()
    });
    assert!(!node.data.join("set-aside-1").exists() && !disk.join("data/set-aside-1").exists(), "{}", node.output());

    std::fs::remove_file(&ballast).expect("the ballast file is removed");
    std::fs::remove_file(disk.join("ballast-2")).expect("the ballast file is removed");
    if node.process().exit_status().is_some() {
        node.wait();
        node.start();
    }
    node.wait_ready();
    assert_eq!(node.id(), id);
    expect_all(http, &acknowledged);
    put_with_retries(http, "refused", b"no more");
    wait::until_true("the node reports free space", || node.status()["disk_full"] == false);
    assert!(!fill(http, 10_000 / 2).is_empty(), "the freed space must be usable");
}

#[test]
fn node_survives_logging_to_full_disk() {
    let Some(disk) = small_disk::enter("full_disk::node_survives_logging_to_full_disk", DISK_MEBIBYTES) else {
        return;
    };
    let small = [("storage.segment_bytes", "1048576"), ("storage.memtable_bytes", "1048576")];
    let mut cluster = Cluster::prepare(1, &small);
    let node = &mut cluster.nodes[0];
    node.set("node.data_dir", &disk.join("data").display().to_string());
    // Manually started servers often log to the disk that holds their data.
    let log = disk.join("node.log");
    node.log_to(log.clone());
    node.start();
    node.wait_ready();
    put_with_retries(node.http, "kept", b"here");
    // A running node could log its warnings before the last block is full.
    node.process().pause();
    fill_remaining_space(&disk);
    fill_last_block(&log);
    node.process().resume();
    // The node tries to log warnings about the full disk, but cannot write them.
    let mut number = 0;
    wait::until_true("the node reports a full disk", || {
        number += 1;
        http::put(node.http, &format!("fill/{number}"), &value(number)).expect("a reply");
        node.status()["disk_full"] == true
    });
    wait::until_true("a log line is lost", || http::metric(node.http, "scatter_log_lines_dropped_total") > Some(0));
    assert_eq!(get_with_retries(node.http, "kept").as_deref(), Some(&b"here"[..]));
    std::fs::remove_file(disk.join("ballast-2")).expect("the ballast file is removed");
    wait::until_true("the node has capacity again", || node.status()["disk_full"] == false);
    put_with_retries(node.http, "room", b"is there");
    node.wait_for_log("could not be written and are lost");
    assert_eq!(node.terminate().code(), Some(0));
}

#[test]
fn deleting_keys_frees_space() {
    let Some(disk) = small_disk::enter("full_disk::deleting_keys_frees_space", DISK_MEBIBYTES) else { return };
    let small = [
        ("storage.segment_bytes", "1048576"),
        ("storage.memtable_bytes", "1048576"),
        ("storage.flush_interval_ms", "500"),
    ];
    let mut cluster = Cluster::prepare(1, &small);
    let node = &mut cluster.nodes[0];
    node.set("node.data_dir", &disk.join("data").display().to_string());
    node.start();
    node.wait_ready();
    let http = node.http;
    let session = Session::create(http, "10m");
    session.put("bound");

    // Fill the disk repeatedly, because flushes keep freeing log segments for a while.
    let (mut acknowledged, mut tries) = (Vec::new(), 0);
    wait::until_true("the disk stays full", || {
        let more = fill(http, acknowledged.last().map_or(0, |last| last + 1));
        tries = if more.is_empty() { tries + 1 } else { 0 };
        acknowledged.extend(more);
        tries == 30
    });
    // Keep-alives and the cleanup of a session are accepted like deletes.
    session.expect_status(200, "PUT");
    session.expect_status(204, "DELETE");
    assert_eq!(get_with_retries(http, "bound"), None);
    let (removed, kept) = acknowledged.split_at(acknowledged.len() * 3 / 4);
    assert!(removed.len() > 100, "only {} writes fitted", acknowledged.len());
    for number in removed {
        let reply = http::delete(http, &format!("fill/{number}")).expect("a reply");
        assert_eq!(reply.status, 204, "{}", reply.text());
    }
    // The node reclaims the space automatically.
    wait::until_true("the node has capacity again", || node.status()["disk_full"] == false);
    put_with_retries(http, "room", b"is there");
    expect_all(http, kept);
    assert_eq!(get_with_retries(http, "fill/0"), None);
    assert!(!fill(http, 20_000).is_empty(), "the freed space must be usable");
}

#[test]
fn keep_alives_and_small_deletes_do_not_rewrite_a_store_on_a_low_disk() {
    let name = "full_disk::keep_alives_and_small_deletes_do_not_rewrite_a_store_on_a_low_disk";
    let Some(disk) = small_disk::enter(name, 2 * DISK_MEBIBYTES) else { return };
    let mut cluster =
        Cluster::prepare(1, &[("storage.memtable_bytes", "4194304"), ("storage.flush_interval_ms", "600000")]);
    let node = &mut cluster.nodes[0];
    node.set("node.data_dir", &disk.join("data").display().to_string());
    node.start();
    node.wait_ready();
    let session = Session::create(node.http, "10m");
    (0..10).for_each(|number| _ = put_with_retries(node.http, &number.to_string(), b"small"));
    let list_tables = || {
        let files = std::fs::read_dir(disk.join("data/store")).expect("a store").flatten().map(|file| file.path());
        files.filter(|path| path.extension().is_some_and(|extension| extension == "sst"))
    };
    let earlier = Vec::from_iter(list_tables());
    std::fs::write(disk.join("ballast"), vec![1; 80 << 20]).expect("the disk is still empty");
    fill(node.http, 0);
    // The shortage itself causes one flush and one compaction. Any further ones would come every 2 s.
    let (begun, mut tables) = (Instant::now(), BTreeSet::new());
    wait::until_true("four intervals have passed", || {
        session.expect_status(200, "PUT");
        http::delete(node.http, &begun.elapsed().as_secs().to_string()).expect("a reply");
        tables.extend(list_tables().filter(|table| !earlier.contains(table)));
        begun.elapsed() > Duration::from_secs(8)
    });
    assert!(tables.len() <= 3, "{tables:?}");
}

#[test]
fn full_member_catches_up_when_space_is_freed() {
    let Some(disk) = small_disk::enter("full_disk::full_member_catches_up_when_space_is_freed", DISK_MEBIBYTES) else {
        return;
    };
    let ballast = disk.join("ballast");
    std::fs::write(&ballast, vec![1; 24 << 20]).expect("the disk is still empty");
    let mut cluster = Cluster::prepare(3, &[]);
    let small = cluster.nodes.len() - 1;
    // Make the node with the small disk campaign first.
    for node in &mut cluster.nodes[..small] {
        node.set("consensus.election_max_ms", "3000");
        node.set("consensus.election_min_ms", "1500");
    }
    cluster.nodes[small].set("storage.segment_bytes", "1048576");
    cluster.nodes[small].set("storage.memtable_bytes", "1048576");
    cluster.nodes[small].set("node.data_dir", &disk.join("data").display().to_string());
    cluster.start_nodes();
    cluster.wait_ready();
    // The other two nodes have free space and form a majority, so the node with the full disk transfers leadership to
    // one of them.
    let to = cluster.nodes[small].http;
    let mut written = Vec::new();
    wait::until_true("the small disk is full", || {
        for _ in 0..20 {
            let number = written.len();
            put_with_retries(cluster.nodes[0].http, &format!("fill/{number}"), &value(number));
            written.push(number);
        }
        cluster.nodes[small].status()["disk_full"] == true
    });
    expect_all(to, &written);
    assert_ne!(cluster.leader_without(&[small]), small);
    put_with_retries(to, "through", b"the full one");
    put_with_retries(to, "a/small", b"prefix");
    let operator = Operator { admin: cluster.start_admin() };
    wait::until_true("doctor names the largest prefix", || {
        String::from_utf8_lossy(&operator.scatterctl(&["doctor"]).stdout).contains("The largest prefixes: fill/ (")
    });
    std::fs::remove_file(&ballast).expect("the ballast file is removed");
    wait::until_true("the node reports free space", || cluster.nodes[small].status()["disk_full"] == false);
    let leader = cluster.leader();
    wait::until_true("the node catches up", || {
        let applied = |index: usize| cluster.nodes[index].status()["replicas"][0]["applied"].as_u64();
        applied(small).is_some() && applied(small) >= applied(leader)
    });
    cluster.nodes[(small + 1) % 3].kill();
    expect_all(cluster.nodes[(small + 2) % 3].http, &written);
    put_with_retries(to, "through", b"a majority with it");
}

#[test]
fn authentication_works_on_full_disk() {
    let Some(disk) = small_disk::enter("full_disk::authentication_works_on_full_disk", DISK_MEBIBYTES) else {
        return;
    };
    let (mut cluster, security) = Cluster::prepare_secure(1);
    let node = &mut cluster.nodes[0];
    node.set("node.data_dir", &disk.join("data").display().to_string());
    node.set("storage.segment_bytes", "1048576");
    node.set("storage.memtable_bytes", "1048576");
    cluster.start_all();
    let (node, gateway) = (cluster.nodes[0].http, cluster.gateway.as_ref().expect("a gateway").http);
    put_with_retries(node, "kept", b"1");
    fill_remaining_space(&disk);
    fill(node, 0);
    let anonymous = Credentials { header: None, ..security.operator() };
    for (to, method) in [node, gateway].into_iter().flat_map(|to| ["GET", "PUT", "DELETE"].map(|method| (to, method))) {
        let reply = Request::new(method, "/v1/kv/kept").with_credentials(&anonymous).call(to).expect("a reply");
        assert_eq!(reply.status, 401, "{method} at {to}");
    }
    assert_eq!(get_with_retries(node, "kept").as_deref(), Some(&b"1"[..]));
}
