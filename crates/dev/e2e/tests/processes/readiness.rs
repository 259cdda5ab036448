//! Readiness of a node when some or all of its groups have lost their majority.

use scatter_e2e::cluster::{BY_HAND, Cluster, text};
use scatter_e2e::http;
use scatter_e2e::operator::Operator;
use scatter_e2e::wait;

#[test]
fn a_group_without_a_majority_takes_no_node_from_the_others() {
    let mut cluster = Cluster::start_with(3, &BY_HAND);
    let newcomers = [cluster.push_node(&BY_HAND), cluster.push_node(&BY_HAND)];
    for newcomer in newcomers {
        cluster.nodes[newcomer].start();
        cluster.nodes[newcomer].wait_ready();
    }
    let operator = Operator { admin: cluster.start_admin() };
    let parent = operator.settled()[0].id.clone();
    let child = text(&operator.order(&parent, "split", r#"{"at":"80"}"#)["child"]);
    // Move two of the child's replicas to the new nodes. Only node 2 then hosts both groups.
    for (old, new) in newcomers.into_iter().enumerate() {
        let ids = [new, old].map(|index| cluster.nodes[index].id());
        operator.order(&child, "members", &format!(r#"{{"add":["{}"],"remove":["{}"]}}"#, ids[0], ids[1]));
        drop(operator.settled_with(2));
    }
    for newcomer in newcomers {
        cluster.nodes[newcomer].kill();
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
