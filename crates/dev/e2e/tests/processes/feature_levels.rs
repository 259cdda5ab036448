//! A new cluster raises its feature level, unless an operator holds it.

use scatter_e2e::cluster::{Cluster, NO_POLICIES, put_with_retries};
use scatter_e2e::http::{self, Reply, Request};
use scatter_e2e::operator::Operator;
use scatter_e2e::{programs, wait};
use std::process::Command;

/// The first request to a new cluster must outlast the rise of the level even on a slow machine.
const LONG_TIMEOUT: [(&str, &str); 1] = [("api.default_timeout_ms", "20000")];

/// Sends a request that needs the newest feature level.
fn take_paged_snapshot(cluster: &Cluster) -> Reply {
    Request::new("POST", "/v1/cuts?prefix=a/&hold=1s").call(cluster.nodes[0].http).expect("a reply")
}

#[test]
fn a_new_cluster_serves_the_newest_requests_as_soon_as_it_is_ready() {
    let mut cluster = Cluster::prepare(3, &LONG_TIMEOUT);
    cluster.start_nodes();
    cluster.wait_ready();
    let reply = take_paged_snapshot(&cluster);
    assert_eq!(reply.status, 201, "{}", reply.text());
}

#[test]
fn a_new_cluster_with_a_held_level_refuses_the_newest_requests() {
    let mut cluster = Cluster::prepare(3, &LONG_TIMEOUT);
    cluster.nodes[2].set("cluster.max_feature_level", "9");
    cluster.start_nodes();
    cluster.wait_ready();
    let problem = take_paged_snapshot(&cluster).text();
    assert!(problem.contains("upgrade-incomplete"), "{problem}");
}

#[test]
fn a_level_below_the_floor_is_rejected_with_the_remedy() {
    for (level, is_valid) in [(0, true), (1, false), (8, false), (9, true)] {
        let mut node = Command::new(programs::path("scatter-node"));
        let run = node.args(["--print-config", "--set", &format!("cluster.max_feature_level={level}")]).output();
        let run = run.expect("scatter-node");
        let names_remedy = String::from_utf8_lossy(&run.stderr).contains("or remove the setting");
        assert_eq!((run.status.success(), names_remedy), (is_valid, !is_valid), "{run:?}");
    }
}

#[test]
fn one_follower_holds_the_level_even_while_it_is_down() {
    let mut cluster = Cluster::prepare(3, &NO_POLICIES);
    cluster.nodes[2].set("cluster.max_feature_level", "9");
    cluster.start_nodes();
    cluster.wait_ready();
    let operator = Operator { admin: cluster.start_admin() };
    let level = |cluster: &Cluster| cluster.nodes[0].status()["replicas"][0]["feature_level"].as_u64();
    let holder = cluster.nodes[2].id();
    operator.run_operation(&cluster.group().0, "transfer-leader", &format!(r#"{{"to":"{}"}}"#, cluster.nodes[0].id()));
    wait::until_true("the level rises", || level(&cluster) >= Some(9));
    wait::until_true("doctor shows the hold", || {
        let report = operator.scatterctl(&["doctor"]).stdout;
        String::from_utf8_lossy(&report).contains(&format!("Node {holder} holds the feature level at 9."))
    });
    let held = Vec::from_iter(cluster.nodes.iter().map(|node| http::metric(node.http, "scatter_feature_level_held")));
    assert_eq!(held, [Some(0), Some(0), Some(9)]);
    assert!(cluster.nodes[2].terminate().success());
    operator.wait_node_state(&holder, "dead");
    put_with_retries(cluster.nodes[0].http, "key", b"value");
    assert_eq!(level(&cluster), Some(9));
}
