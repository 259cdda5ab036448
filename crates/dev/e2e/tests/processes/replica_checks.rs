//! Replicas whose data was altered or damaged, and that no client reads.

use crate::scans::expect_exit;
use scatter_e2e::cluster::{Cluster, Member, RESILIENCE_ONLY, get_with_retries, put_with_retries};
use scatter_e2e::operator::Operator;
use scatter_e2e::{http, small_disk, wait};

const ORIGINAL: &[u8] = b"original";

fn start() -> (Cluster, Operator) {
    let settings = [("storage.flush_interval_ms", "100"), ("storage.check_interval_ms", "0")];
    let mut cluster = Cluster::start_with(3, &[&RESILIENCE_ONLY[..], &settings].concat());
    let operator = Operator { admin: cluster.start_admin() };
    put_with_retries(cluster.nodes[0].http, "key", ORIGINAL);
    operator.wait_for_agreement();
    (cluster, operator)
}

fn replica(node: &Member) -> serde_json::Value {
    node.status()["replicas"][0].clone()
}

/// Stops the node, replaces the value in its store, and starts it again.
fn alter(node: &mut Member, value: &[u8; 8]) {
    let checked = replica(node)["check"]["slot"].as_u64();
    wait::until_true("the value is flushed", || replica(node)["flushed"].as_u64() >= checked);
    assert!(node.terminate().success());
    let store = rocksdb::DB::open_default(node.data.join("store")).expect("the store opens");
    let found = store.iterator(rocksdb::IteratorMode::Start).flatten().find(|(_, record)| record.ends_with(ORIGINAL));
    let (key, record) = found.expect("the value's record");
    store.put(key, [&record[..record.len() - ORIGINAL.len()], value].concat()).expect("written");
    store.flush().expect("flushed");
    drop(store);
    node.start();
    node.wait_ready();
    assert_eq!(local_value(node).as_deref(), Some(&value[..]));
}

fn local_value(node: &Member) -> Option<Vec<u8>> {
    get_with_retries(node.http, "key?consistency=any")
}

fn doctor(operator: &Operator) -> String {
    String::from_utf8_lossy(&operator.scatterctl(&["doctor"]).stdout).into_owned()
}

#[test]
fn an_altered_leader_stops_serving_and_is_rebuilt() {
    let (mut cluster, operator) = start();
    alter(&mut cluster.nodes[0], b"tampered");
    let (victim, id) = (&cluster.nodes[0], cluster.nodes[0].id());
    operator.run_operation(&cluster.group().0, "transfer-leader", &format!(r#"{{"to":"{id}"}}"#));

    assert!(expect_exit(operator.scatterctl(&["check"]), 1).contains("replicas differ in 1 of 1 groups"));
    wait::until_true("the verdict", || replica(victim)["quarantined"] == true || replica(victim)["incarnation"] != 1);
    assert_eq!(local_value(victim).as_deref(), Some(ORIGINAL));
    assert_eq!(get_with_retries(victim.http, "key").as_deref(), Some(ORIGINAL));
    wait::until_true("doctor names the node", || doctor(&operator).contains(&format!("node {id} differed")));

    wait::until_true("a new replica votes", || {
        replica(victim)["incarnation"].as_u64() > Some(1) && operator.voters().concat().contains(&id)
    });
    assert_eq!(http::metric(cluster.nodes[1].http, r#"scatter_replica_checks{result="diverged"}"#), Some(1));
    operator.wait_for_agreement();
    wait::until_true("doctor is content", || doctor(&operator).starts_with("nothing is wrong"));
    let file = std::fs::read_dir(victim.data.join("evidence")).expect("evidence").flatten().next().expect("a file");
    let evidence = std::fs::read_to_string(file.path()).expect("text");
    assert!(evidence.contains(&id) && evidence.contains("tampered\n") && evidence.ends_with("end\n"), "{evidence}");
}

#[test]
fn background_checks_delete_nothing_without_a_majority() {
    let (mut cluster, operator) = start();
    let values = [b"tampered", b"modified", b"original"];
    cluster.nodes.iter_mut().zip(values).take(2).for_each(|(node, value)| alter(node, value));
    for node in &mut cluster.nodes {
        node.set("storage.check_interval_ms", "3000");
        node.restart();
        node.wait_ready();
    }
    wait::until_true("doctor reports the dispute", || doctor(&operator).contains("no majority agrees"));
    expect_exit(operator.scatterctl(&["check"]), 1);
    for (node, value) in cluster.nodes.iter().zip(values) {
        assert_eq!(local_value(node).as_deref(), Some(&value[..]));
        assert_eq!(replica(node)["quarantined"], false);
    }
}

#[test]
fn a_stopped_member_leaves_the_check_incomplete() {
    let (mut cluster, operator) = start();
    let id = cluster.nodes[2].id();
    assert!(cluster.nodes[2].terminate().success());
    let output = operator.scatterctl(&["check"]);
    assert!(String::from_utf8_lossy(&output.stdout).contains(&format!("no digest from node {id}")), "{output:?}");
    expect_exit(output, 6);
    expect_exit(operator.scatterctl(&["check", "77"]), 3);
}

#[test]
fn damaged_tables_on_a_majority_are_reported_and_stop_no_node() {
    // With frequent flushes, a compaction could meet the damage first.
    let mut cluster =
        Cluster::start_with(3, &[("storage.flush_interval_ms", "3600000"), ("storage.check_interval_ms", "0")]);
    let operator = Operator { admin: cluster.start_admin() };
    let values = [0, 1, 2].map(|seed| small_disk::random_bytes(seed, 70_000));
    (0..3).for_each(|index| drop(put_with_retries(cluster.nodes[0].http, &format!("k/{index}"), &values[index])));
    operator.wait_for_agreement();
    for node in &mut cluster.nodes[..2] {
        assert!(node.terminate().success());
        let mut damaged = 0;
        for file in std::fs::read_dir(node.data.join("store")).expect("a store").flatten() {
            let mut bytes = std::fs::read(file.path()).unwrap_or_default();
            if let Some(at) = bytes.windows(32).position(|part| part == &values[1][1000..1032]) {
                bytes[at] ^= 1;
                std::fs::write(file.path(), bytes).expect("written");
                damaged += 1;
            }
        }
        assert!(damaged > 0, "the value is flushed at shutdown");
        node.start();
        node.wait_ready();
    }
    let output = operator.scatterctl(&["check"]);
    assert!(String::from_utf8_lossy(&output.stdout).contains("no majority agrees"), "{output:?}");
    assert!(cluster.nodes.iter().all(|node| !node.data.join("store/DAMAGED").exists()));
    put_with_retries(cluster.nodes[0].http, "k/3", b"value");
}
