//! Readiness of a node when some or all of its groups have lost their majority.

use scatter_e2e::cluster::{Cluster, NO_POLICIES, text};
use scatter_e2e::http;
use scatter_e2e::operator::Operator;
use scatter_e2e::wait;

#[test]
fn node_stays_ready_while_one_group_is_available() {
    let mut cluster = Cluster::start_with(3, &NO_POLICIES);
    let new_nodes = [cluster.push_node(&NO_POLICIES), cluster.push_node(&NO_POLICIES)];
    for new_node in new_nodes {
        cluster.nodes[new_node].start();
        cluster.nodes[new_node].wait_ready();
    }
    let operator = Operator { admin: cluster.start_admin() };
    let parent = operator.settled()[0].id.clone();
    let child = text(&operator.run_operation(&parent, "split", r#"{"at":"80"}"#)["child"]);
    // Move two of the child's replicas to the new nodes. Only node 2 then hosts both groups.
    for (old, new) in new_nodes.into_iter().enumerate() {
        let ids = [new, old].map(|index| cluster.nodes[index].id());
        operator.run_operation(&child, "members", &format!(r#"{{"add":["{}"],"remove":["{}"]}}"#, ids[0], ids[1]));
        drop(operator.settled_with(2));
    }
    for new_node in new_nodes {
        cluster.nodes[new_node].kill();
    }
    let both = &cluster.nodes[2];
    wait::until_true("the node reports the unavailable group", || {
        both.status()["problem"].as_str().is_some_and(|problem| problem.contains(&child))
    });
    let ready = http::get(both.http, "/readyz").expect("a reply");
    assert_eq!(ready.status, 200, "{}", ready.text());

    // When all of its groups are unavailable, the node becomes unready and lists them.
    for founder in 0..2 {
        cluster.nodes[founder].kill();
    }
    let both = &cluster.nodes[2];
    wait::until_true("the node is unready and lists both groups", || {
        let ready = http::get(both.http, "/readyz").expect("a reply");
        ready.status == 503 && [&parent, &child].iter().all(|group| ready.text().contains(group.as_str()))
    });
}
