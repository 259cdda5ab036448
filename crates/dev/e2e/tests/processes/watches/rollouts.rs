//! Rollouts and rebalancing reset neither connected nor absent watchers.

use super::{put_once, write_during};
use crate::scans::split_at;
use scatter_e2e::cluster::{Cluster, NO_POLICIES};
use scatter_e2e::http;
use scatter_e2e::operator::Operator;
use scatter_e2e::wait;
use scatter_e2e::watches::Watch;
use serde_json::json;

/// Runs `action` under writes of a busy key, and then restarts the gateway. One watcher stays connected during the
/// action. The others resume from before it.
fn expect_no_reset(action: impl FnOnce(&mut Cluster, Operator)) {
    let mut cluster = Cluster::start_with(3, &NO_POLICIES);
    let (gateway, operator) = (cluster.start_gateway(), Operator { admin: cluster.start_admin() });
    let [mut connected, mut busy] = [(); 2].map(|()| Watch::live(gateway, "key=k/busy"));
    // No feed of the gateway renews the subscriptions of these two.
    let [mut quiet, mut large] = ["key=k/quiet", "key=k/large"].map(|query| Watch::live(cluster.nodes[0].http, query));
    let pages = ["a", "b", "c"].map(|letter| letter.repeat(600 << 10));
    pages.iter().for_each(|value| put_once(gateway, "k/large", value));
    let mut values = Vec::new();
    let write = || {
        let value = values.len().to_string();
        put_once(gateway, "k/busy", &value);
        values.push(value);
    };
    write_during(write, || action(&mut cluster, operator));
    connected.read_change("k/busy", values.last().expect("a value"));
    assert!(cluster.gateway.take().expect("a gateway").terminate().success());
    let gateway = cluster.start_gateway();
    let resets = [&mut connected, &mut busy, &mut quiet, &mut large].map(|watch| {
        watch.resume(gateway);
        watch.resets
    });
    assert_eq!(resets, [0; 4]);
    assert_eq!([&connected.history["k/busy"], &busy.history["k/busy"]], [&values; 2]);
    assert!(quiet.history.is_empty() && large.history["k/large"] == pages);
}

#[test]
fn quick_rolling_restart_resets_no_watch() {
    expect_no_reset(|cluster, operator| {
        for (index, node) in cluster.nodes.iter_mut().enumerate() {
            assert!(node.terminate().success());
            node.start();
            node.wait_ready();
            if index == 0 {
                split_at(operator, "k/m");
            }
        }
    });
}

#[test]
fn replacing_every_member_resets_no_watch() {
    expect_no_reset(|cluster, operator| {
        let group = cluster.group().0;
        for old in 0..3 {
            let new = cluster.push_node(&NO_POLICIES);
            cluster.nodes[new].start();
            let [added, removed] = [new, old].map(|node| cluster.nodes[node].id());
            operator.wait_node_state(&added, "alive");
            operator.run_operation(&group, "members", &json!({"add": [added], "remove": [removed]}).to_string());
            wait::until_true("the new member has the large values", || {
                http::metric(cluster.nodes[new].http, "scatter_watch_history_bytes") > Some(1_800 << 10)
            });
        }
    });
}
