//! The readiness and the status of a node that has missed many writes.

use scatter_e2e::cluster::{Cluster, Member, NO_POLICIES, put_with_retries};
use scatter_e2e::http;
use scatter_e2e::small_disk::random_bytes;
use scatter_e2e::wait;

const WRITES: usize = 48;
const VALUE_BYTES: usize = 1 << 20;

/// Settings that truncate the log early and throttle snapshots, so that catching up takes several seconds.
const SLOW_CATCH_UP: [(&str, &str); 2] =
    [("consensus.log_retain_slots", "1"), ("storage.snapshot_bytes_per_second", "16777216")];

fn slot(node: &Member, field: &str) -> u64 {
    node.status()["replicas"][0][field].as_u64().unwrap_or_default()
}

#[test]
fn restarted_node_is_unready_until_caught_up() {
    let mut cluster = Cluster::start_with(3, &[&NO_POLICIES[..], &SLOW_CATCH_UP].concat());
    let leader = cluster.leader();
    let late = (leader + 1) % 3;
    cluster.nodes[late].kill();
    for number in 0..WRITES {
        put_with_retries(cluster.nodes[leader].http, &format!("key-{number}"), &random_bytes(number, VALUE_BYTES));
    }
    let missed = slot(&cluster.nodes[leader], "decided");
    cluster.nodes[late].start();
    let node = &cluster.nodes[late];
    let mut reported_catching_up = false;
    wait::until_true("the node is ready", || {
        let Ok(ready) = http::get(node.http, "/readyz") else { return false };
        reported_catching_up |= ready.text().contains("the node is catching up");
        ready.status == 200
    });
    let applied = slot(node, "applied");
    assert!(applied >= missed, "the node is ready with only {applied} of {missed} slots applied");
    assert!(reported_catching_up, "/readyz never reported that the node was catching up");

    // Once the node has caught up, falling behind again does not make it unready.
    cluster.nodes[late].process().pause();
    for number in 0..WRITES {
        put_with_retries(cluster.nodes[leader].http, &format!("key-{number}"), &random_bytes(number + 1, VALUE_BYTES));
    }
    cluster.nodes[late].process().resume();
    let node = &cluster.nodes[late];
    let missed = slot(&cluster.nodes[leader], "decided");
    while slot(node, "applied") < missed {
        let ready = http::get(node.http, "/readyz").expect("a reply");
        assert!(ready.status == 200 || !ready.text().contains("is catching up"), "{}", ready.text());
    }
}

#[test]
fn status_shows_the_progress_of_a_copy() {
    let mut cluster = Cluster::start_with(1, &SLOW_CATCH_UP);
    let keys = Vec::from_iter((0..WRITES).map(|number| format!("key-{number}")));
    keys.iter().for_each(|key| drop(put_with_retries(cluster.nodes[0].http, key, &vec![0; VALUE_BYTES])));
    let size: u64 = keys.iter().map(|key| (key.len() + VALUE_BYTES) as u64).sum();
    let added = cluster.push_node(&[]);
    cluster.nodes[added].start();
    let mut copies = Vec::new();
    wait::until_true("the copy has ended", || {
        let replica = cluster.nodes[added].status()["replicas"][0].clone();
        copies.extend(replica["copy"]["copied_bytes"].as_u64().zip(replica["copy"]["total_bytes"].as_u64()));
        replica["keys"] == WRITES && replica["copy"].is_null()
    });
    assert!(copies.iter().all(|(_, total)| *total == size), "{copies:?}");
    assert!(copies.iter().any(|(copied, _)| (1..size).contains(copied)), "{copies:?}");
}
