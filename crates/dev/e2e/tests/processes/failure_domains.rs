//! Placement keeps the number of voters and their spread over hosts and zones, and `doctor` warns of risks to them.

use scatter_e2e::cluster::{Cluster, NO_POLICIES};
use scatter_e2e::operator::Operator;
use scatter_e2e::wait;
use serde_json::json;

/// Starts another node, and returns its ID.
fn join(cluster: &mut Cluster, settings: &[(&str, &str)]) -> String {
    let index = cluster.push_node(settings);
    cluster.nodes[index].start();
    cluster.nodes[index].wait_ready();
    cluster.nodes[index].id()
}

#[test]
fn a_voter_leaves_a_shared_host_once_a_third_host_exists() {
    let settings = [("policy.damping_ms", "200"), ("policy.cool_down_ms", "200"), ("policy.migrate", "false")];
    let mut cluster = Cluster::prepare(3, &settings);
    for (node, host) in cluster.nodes.iter_mut().zip(["host-x", "host-X", "host-y"]) {
        node.set_env("SCATTER_HOST_NAME", host);
    }
    cluster.start_nodes();
    cluster.wait_ready();
    let operator = Operator { admin: cluster.start_admin() };
    let stdout = |command| String::from_utf8_lossy(&operator.scatterctl(&[command]).stdout).into_owned();
    wait::until_true("doctor warns, but succeeds", || {
        let run = operator.scatterctl(&["doctor"]);
        String::from_utf8_lossy(&run.stdout).contains("majority if host host-x fails") && run.status.success()
    });
    wait::until_true("the hosts are listed", || stdout("nodes").matches("host-").count() == 3);

    let added = ["host-y", "host-z"].map(|host| {
        let index = cluster.push_node(&settings);
        cluster.nodes[index].set_env("SCATTER_HOST_NAME", "overridden");
        cluster.nodes[index].set("node.host", host);
        cluster.nodes[index].start();
        cluster.nodes[index].wait_ready();
        cluster.nodes[index].id()
    });
    wait::until_true("the third host has a voter", || cluster.group().1.contains(&added[1]));
    wait::until_true("doctor is content", || stdout("doctor").starts_with("nothing is wrong"));
}

#[test]
fn remove_node_replaces_a_voter_within_its_zone() {
    let settings = |zone| [&NO_POLICIES[..], &[("policy.zones", "true"), ("node.zone", zone)]].concat();
    let mut cluster = Cluster::prepare(3, &settings("a"));
    cluster.nodes[1].set("node.zone", "b");
    cluster.nodes[2].set("node.zone", "c");
    cluster.start_all();
    let operator = Operator { admin: cluster.start_admin() };
    // A choice by the number of replicas would give each spare node one of the two groups.
    operator.run_operation(&operator.wait_for_leaders(1)[0], "split", r#"{"key":"d/m"}"#);
    drop(operator.settled_with(2));
    let spare = ["a", "c"].map(|zone| join(&mut cluster, &settings(zone)));
    spare.iter().for_each(|node| operator.wait_node_state(node, "alive"));

    let dead = cluster.nodes[2].id();
    cluster.nodes[2].kill();
    wait::until_true("the node is removed", || operator.scatterctl(&["remove-node", &dead, "--yes"]).status.success());
    let voters = wait::until("the ring shows the new voters", || {
        Some(operator.voters()).filter(|groups| groups.len() == 2 && !groups.concat().contains(&dead))
    });
    assert!(voters.iter().all(|voters| voters.contains(&spare[1])), "{voters:?}, spare: {spare:?}");
}

#[test]
fn a_leader_without_the_target_size_keeps_five_voters_and_is_named() {
    let settings = [&NO_POLICIES[..], &[("policy.resilience", "true"), ("policy.target_size", "5")]].concat();
    let mut cluster = Cluster::prepare(5, &settings);
    cluster.nodes[0].unset(&["policy.target_size"]);
    cluster.start_all();
    let operator = Operator { admin: cluster.start_admin() };
    let [leader, drained] = [0, 1].map(|index| cluster.nodes[index].id());
    operator.wait_node_state(&join(&mut cluster, &settings), "alive");
    let (group, transfer) = (cluster.group().0, json!({ "to": leader }).to_string());
    wait::until_true("the node leads", || {
        cluster.leader() == 0 || operator.try_operation(&group, "transfer-leader", &transfer).status == 200
    });

    // The drain makes the leader decide how many voters the group needs.
    wait::until_true("the drain starts", || operator.try_node_operation(&drained, "drain").status == 200);
    let voters = wait::until("the voter leaves", || Some(cluster.group().1).filter(|it| !it.contains(&drained)));
    assert_eq!(voters.len(), 5, "{voters:?}");
    wait::until_true("doctor names the node", || {
        let report = operator.scatterctl(&["doctor"]).stdout;
        String::from_utf8_lossy(&report).contains(&format!("{leader} has `policy.target_size = 3`"))
    });
}
