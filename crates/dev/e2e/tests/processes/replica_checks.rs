//! Replicas whose data was altered, and that no client reads.

use crate::scans::expect_exit;
use scatter_e2e::cluster::{Cluster, Member, RESILIENCE_ONLY, get_with_retries, put_with_retries};
use scatter_e2e::operator::Operator;
use scatter_e2e::{http, wait};

const ORIGINAL: &[u8] = b"original";
const REBUILT: &str = "the replica's quarantine has ended";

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
fn an_altered_leader_stops_serving_and_is_rebuilt_in_place() {
    let (mut cluster, operator) = start();
    alter(&mut cluster.nodes[0], b"tampered");
    let (victim, id) = (&cluster.nodes[0], cluster.nodes[0].id());
    operator.run_operation(&cluster.group().0, "transfer-leader", &format!(r#"{{"to":"{id}"}}"#));

    assert!(expect_exit(operator.scatterctl(&["check"]), 1).contains("replicas differ in 1 of 1 group"));
    wait::until_true("the verdict", || replica(victim)["quarantined"] == true || victim.output().contains(REBUILT));
    assert_eq!(local_value(victim).as_deref(), Some(ORIGINAL));
    assert_eq!(get_with_retries(victim.http, "key").as_deref(), Some(ORIGINAL));
    wait::until_true("doctor names the node", || doctor(&operator).contains(&format!("node {id} differed")));

    victim.wait_for_log(REBUILT);
    assert_eq!(replica(victim)["incarnation"], 1, "the replica has never left its group");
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
    wait::until_true("doctor misses an agreement", || doctor(&operator).contains("has passed no replica check"));
    let node = &mut cluster.nodes[2];
    wait::until_true("the metric", || http::metric(node.http, "scatter_replica_checks_overdue") == Some(1));

    // A node that restarts alone takes part in no new check.
    let saved = || std::fs::read_to_string(node.data.join("replica-checks")).unwrap_or_default();
    wait::until_true("the dispute is saved", || saved().contains("disputed"));
    let agreed = http::metric(node.http, "scatter_replica_agreement_timestamp_seconds");
    cluster.nodes.iter_mut().for_each(Member::kill);
    let node = &mut cluster.nodes[2];
    node.start();
    wait::until_true("the dispute is known", || {
        node.try_status().is_some_and(|status| status["replicas"][0]["dispute"]["result"] == "disputed")
    });
    wait::until_true("the dispute is counted", || {
        http::metric(node.http, r#"scatter_replica_checks{result="disputed"}"#) == Some(1)
    });
    assert_eq!(http::metric(node.http, "scatter_replica_agreement_timestamp_seconds"), agreed);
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
