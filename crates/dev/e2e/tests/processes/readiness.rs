//! Readiness of a node when some or all of its groups have lost their majority, or when its disk stops.

use scatter_e2e::cluster::{Cluster, NO_POLICIES, put_with_retries, text};
use scatter_e2e::http;
use scatter_e2e::operator::Operator;
use scatter_e2e::wait;
use std::time::Duration;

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
    for founder in &mut cluster.nodes[..2] {
        founder.kill();
    }
    let both = &cluster.nodes[2];
    wait::until_true("the node is unready and lists both groups", || {
        let ready = http::get(both.http, "/readyz").expect("a reply");
        ready.status == 503 && [&parent, &child].iter().all(|group| ready.text().contains(group.as_str()))
    });
}

#[test]
fn an_idle_node_is_stalled_while_its_test_writes_fail() {
    let mut cluster = Cluster::start_with(1, &NO_POLICIES);
    let operator = Operator { admin: cluster.start_admin() };
    let node = &mut cluster.nodes[0];
    let id = node.id();
    // Only the test writes fail, because a failed log write would end the process.
    let (link, probe) = (node.data.join("link"), node.data.join("write-probe"));
    std::os::unix::fs::symlink("missing/file", &link).expect("a link");
    std::fs::rename(link, &probe).expect("the file is replaced");
    wait::until_true("doctor names the node", || {
        let report = operator.scatterctl(&["doctor"]).stdout;
        String::from_utf8_lossy(&report).contains(&format!("Node {id} is stalled: no test write has succeeded"))
    });
    assert_eq!(http::get(node.http, "/readyz").expect("a reply").status, 503);
    std::fs::remove_file(probe).expect("the link is removed");
    node.wait_ready();
}

#[test]
fn a_follower_whose_fsyncs_hang_is_reported_by_itself_and_by_its_leader() {
    let mut cluster = Cluster::prepare(3, &NO_POLICIES);
    let disks = cluster.slow_disks();
    cluster.start_nodes();
    cluster.wait_ready();
    let operator = Operator { admin: cluster.start_admin() };
    let index = (cluster.leader() + 1) % 3;
    let (hung, others) = (&cluster.nodes[index], [1, 2].map(|step| &cluster.nodes[(index + step) % 3]));
    disks[index].delay_fsyncs(Duration::from_secs(1000)).expect("a delay");
    put_with_retries(others[0].http, "key", b"value");
    let id = hung.id();
    wait::until_true("the leader's report", || others.iter().any(|it| it.status()["stalls"].to_string().contains(&id)));
    wait::until_true("the node's report", || http::metric(hung.http, "scatter_node_stalled") == Some(1));
    assert_eq!(http::get(hung.http, "/readyz").expect("a reply").status, 503);
    for command in [&["doctor"][..], &["ring", "--check"]] {
        wait::until_true(&format!("{command:?} fails"), || operator.scatterctl(command).status.code() == Some(1));
    }
}
