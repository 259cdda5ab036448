//! Leaders stay in the preferred zone, and `doctor` tells elections from leadership transfers.

use scatter_e2e::cluster::{Cluster, NO_POLICIES};
use scatter_e2e::operator::Operator;
use scatter_e2e::wait;
use serde_json::{Value, json};

fn notes(operator: &Operator, kind: &str) -> Vec<Value> {
    let report: Value = serde_json::from_slice(&operator.scatterctl(&["doctor", "-o", "json"]).stdout).expect("JSON");
    report["notes"].as_array().into_iter().flatten().filter(|note| note["kind"] == kind).cloned().collect()
}

#[test]
fn leaders_enter_the_preferred_zone_and_return_after_its_loss() {
    let settings = [
        ("policy.leader_zone", "East"),
        ("policy.damping_ms", "200"),
        ("policy.cool_down_ms", "200"),
        ("policy.retry_ms", "200"),
        ("policy.merge", "false"),
        // The policies run four times in this period. No spare node could replace a member.
        ("policy.replace_dead_after_ms", "1000"),
    ];
    let mut cluster = Cluster::prepare(3, &settings);
    for (node, zone) in cluster.nodes.iter_mut().zip(["west", "north", "east"]) {
        node.set("node.zone", zone);
    }
    cluster.start_all();
    let (operator, east) = (Operator { admin: cluster.start_admin() }, cluster.nodes[2].id());
    operator.run_operation(&operator.wait_for_leaders(1)[0], "split", r#"{"key":"d/m"}"#);
    let led_in_east = || operator.settled_with(2).iter().filter(|group| group.leader == east).count();
    wait::until_true("the zone leads both groups", || led_in_east() == 2);
    assert_eq!(notes(&operator, "leader_zone_unused"), [""; 0]);

    cluster.nodes[2].kill();
    _ = cluster.leader_without(&[2]);
    wait::until_true("doctor misses the zone", || !notes(&operator, "leader_zone_unused").is_empty());
    cluster.nodes[2].start();
    wait::until_true("the zone leads both groups again", || led_in_east() == 2);
}

#[test]
fn doctor_reports_repeated_elections_but_no_transfers() {
    // Leadership transfers must not time out on a busy host.
    let patient = [("consensus.election_min_ms", "1000"), ("consensus.election_max_ms", "1300")];
    let mut cluster = Cluster::start_with(3, &[&NO_POLICIES[..], &patient].concat());
    let operator = Operator { admin: cluster.start_admin() };
    let group = operator.wait_for_leaders(1).remove(0);
    for _ in 0..5 {
        let to = cluster.nodes[(cluster.leader() + 1) % 3].id();
        operator.run_operation(&group, "transfer-leader", &json!({ "to": to }).to_string());
    }
    // A pause keeps the node's record of its campaigns, which a restart would lose.
    let mut depose = || {
        let leader = cluster.leader();
        cluster.nodes[leader].process().pause();
        _ = cluster.leader_without(&[leader]);
        cluster.nodes[leader].process().resume();
        wait::until_true("the old leader follows", || cluster.nodes[leader].role() == "follower");
    };
    depose();
    assert_eq!(notes(&operator, "repeated_elections"), [""; 0]);
    (0..3).for_each(|_| depose());
    let note = wait::until("doctor reports the elections", || notes(&operator, "repeated_elections").pop());
    assert_eq!(note["groups"], json!([group]), "{note}");
}
