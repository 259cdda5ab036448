//! All nodes lose power at once. Unlike a kill, this also loses what they wrote without an fsync.

use crate::transactions::put;
use scatter_e2e::cluster::{Cluster, Member, NO_POLICIES, scan_with_retries};
use scatter_e2e::http::{Connection, Request};
use scatter_e2e::operator::Operator;
use scatter_e2e::volume::Volume;
use scatter_e2e::wait;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::mpsc::{self, Sender};

const WRITERS: usize = 6;
/// The number of keys that are acknowledged in each round before its group operation is requested.
const PROGRESS: usize = 300;
/// Each round's group operation, and the number of keys that are acknowledged between its request and the power cut.
const ROUNDS: [(&str, usize); 4] = [("split", 20), ("merge", 60), ("split", 100), ("merge", 30)];

#[test]
fn no_acknowledged_write_is_lost() {
    // The power cuts also interrupt flushes, changes of the log segment and log truncations.
    let settings = [
        ("storage.flush_interval_ms", "400"),
        ("storage.segment_bytes", "1048576"),
        ("consensus.log_retain_slots", "100"),
    ];
    let Some(lost) = lost_keys(&settings, false) else { return };
    assert!(lost.is_empty(), "{} acknowledged keys are lost: {lost:?}", lost.len());
}

#[test]
fn writes_are_lost_without_fsyncs() {
    // A flush without fsyncs could damage the store, and a node that cannot start does not show which keys it has lost.
    let Some(lost) = lost_keys(&[("storage.flush_interval_ms", "3600000")], true) else { return };
    assert!(!lost.is_empty(), "the power cuts do not detect missing fsyncs");
}

/// Cuts the power in each round, until acknowledged keys are lost. Returns those, or `None` if the test is skipped.
fn lost_keys(settings: &[(&str, &str)], skip_fsyncs: bool) -> Option<Vec<String>> {
    // On a shared file system, one node's fsync would commit the journal for all nodes.
    let volumes: Result<Vec<_>, _> = (0..3).map(|_| Volume::create()).collect();
    let skip = |error| scatter_e2e::skip("power_cut", &format!("it needs root, mkfs.ext4 and loop devices: {error}"));
    let volumes = volumes.map_err(skip).ok()?;
    let mut cluster = Cluster::prepare(volumes.len(), &[&NO_POLICIES, settings].concat());
    for (node, volume) in cluster.nodes.iter_mut().zip(&volumes) {
        node.data = volume.root.join("data");
        node.set("node.data_dir", &node.data.display().to_string());
    }
    let disks = cluster.slow_disks();
    cluster.start_nodes();
    cluster.wait_ready();
    // Some transactions span two groups, even if the power cuts abort all later splits.
    Operator { admin: cluster.start_admin() }.run_operation(&cluster.group().0, "split", r#"{"at": "80"}"#);
    let mut acknowledged = Vec::new();
    for (round, (operation, further_keys)) in ROUNDS.into_iter().enumerate() {
        let admin = cluster.start_admin();
        let groups = Operator { admin }.settled();
        eprintln!("round {round}: {} groups, {} acknowledged keys", groups.len(), acknowledged.len());
        let path = format!("/v1/groups/{}/{operation}", groups[0].id);
        disks.iter().for_each(|disk| disk.skip_fsyncs(skip_fsyncs).expect("the control file"));
        let (sender, keys) = mpsc::channel();
        for (writer, node) in cluster.addresses().into_iter().cycle().take(WRITERS).enumerate() {
            let sender = sender.clone();
            std::thread::spawn(move || write(node, &format!("{round}-{writer}"), &sender));
        }
        drop(sender);
        let next_key = |_| keys.recv_timeout(wait::TIMEOUT).expect("an acknowledged write");
        acknowledged.extend((0..PROGRESS).map(next_key));
        let _pending = Request::new("POST", &path).with_body(b"{}").send(admin).expect("a connection");
        acknowledged.extend((0..further_keys).map(next_key));

        // The nodes are paused first, so that they cannot react to I/O errors.
        cluster.nodes.iter_mut().for_each(|node| node.process().pause());
        volumes.iter().for_each(Volume::cut_power);
        cluster.nodes.iter_mut().chain(&mut cluster.admin).for_each(Member::kill);
        acknowledged.extend(keys);
        volumes.iter().for_each(|volume| volume.restore_power().expect("a remount"));
        disks.iter().for_each(|disk| disk.skip_fsyncs(false).expect("the control file"));
        cluster.start_nodes();
        cluster.wait_ready();

        let stored = scan_with_retries(cluster.nodes[0].http);
        let lost: Vec<_> = acknowledged.iter().filter(|key| stored.get(*key) != Some(&value(key))).cloned().collect();
        if !lost.is_empty() {
            return Some(lost);
        }
        for file in cluster.nodes.iter().flat_map(|node| node.data.read_dir().expect("a directory")).flatten() {
            assert!(!file.file_name().to_string_lossy().starts_with("set-aside-"), "a store was damaged: {file:?}");
        }
    }
    Some(Vec::new())
}

/// Writes one or two new keys per transaction until the node dies, and reports the acknowledged keys.
fn write(node: SocketAddr, name: &str, acknowledged: &Sender<String>) {
    let mut connection = Connection::new(node);
    for number in 0.. {
        let keys: Vec<_> = (0..=number % 2).map(|part| format!("p{}/{name}-{number}", (number + part) % 50)).collect();
        let body = json!({"then": Value::from_iter(keys.iter().map(|key| put(key, &value(key))))}).to_string();
        let Ok(reply) = connection.call(Request::new("POST", "/v1/txn").with_body(body.as_bytes())) else { return };
        if reply.status == 200 && keys.into_iter().any(|key| acknowledged.send(key).is_err()) {
            return;
        }
    }
}

fn value(key: &str) -> String {
    key.repeat(200)
}
