//! Unsafe recovery of groups that have permanently lost their majority.

use scatter_e2e::cluster::{Cluster, RESILIENCE_ONLY, get_with_retries, put_with_retries, text};
use scatter_e2e::http::{self, Reply, Request};
use scatter_e2e::operator::Operator;
use scatter_e2e::wait;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const KEYS: usize = 40;

fn recover(operator: Operator, query: &str, body: &str) -> Reply {
    let path = format!("/v1/recover{query}");
    let request = Request { timeout: wait::TIMEOUT, ..Request::new("POST", &path).with_body(body.as_bytes()) };
    request.call(operator.admin).expect("a reply")
}

fn names(value: &Value) -> Vec<String> {
    let list = value.as_array().cloned().unwrap_or_default();
    let mut names: Vec<String> = list.iter().filter_map(|name| name.as_str().map(str::to_owned)).collect();
    names.sort();
    names
}

fn value(key: usize) -> Vec<u8> {
    format!("value {key}").into_bytes()
}

/// Starts three nodes with two groups, writes keys, and waits until all nodes have applied the writes.
fn start() -> (Cluster, Operator, Vec<String>) {
    let mut cluster = Cluster::start_with(3, &RESILIENCE_ONLY);
    let operator = Operator { admin: cluster.start_admin() };
    let first = operator.settled_with(1)[0].id.clone();
    operator.run_operation(&first, "split", r#"{"at":"80"}"#);
    let groups = operator.settled_with(2).into_iter().map(|group| group.id).collect();
    for key in 0..KEYS {
        put_with_retries(cluster.addresses()[0], &format!("kept/{key}"), &value(key));
    }
    let applied = |status: &Value| {
        let replicas = status["replicas"].as_array().cloned().unwrap_or_default();
        replicas.iter().map(|replica| replica["applied"].as_u64().unwrap_or(0)).collect::<Vec<_>>()
    };
    wait::until_true("all nodes have applied the same slots", || {
        let all: Vec<_> = cluster.nodes.iter().map(|node| applied(&node.status())).collect();
        all.windows(2).all(|pair| pair[0] == pair[1])
    });
    (cluster, operator, groups)
}

#[test]
fn group_recovers_from_single_survivor() {
    let (mut cluster, operator, groups) = start();
    let ids: Vec<String> = cluster.nodes.iter().map(|node| node.id()).collect();
    let survivor = ids[2].clone();

    // Invalid or unnecessary recovery requests are rejected.
    let request_body = |group: &str, more: &str| format!(r#"{{"group":"{group}"{more}}}"#);
    for (query, body, status) in [
        ("?dry_run=true", request_body(&groups[0], ""), 409),
        ("", request_body(&groups[0], r#","unsafe":true"#), 409),
        ("", request_body(&groups[0], ""), 400),
        ("", "{}".to_owned(), 400),
        ("", request_body("77", r#","unsafe":true"#), 404),
        ("", request_body(&groups[0], r#","survivors":["nobody"],"unsafe":true"#), 400),
        ("", request_body(&groups[0], r#","survivors":["0000000000000001"],"unsafe":true"#), 409),
        ("", request_body(&groups[0], r#","force":true"#), 400),
    ] {
        let reply = recover(operator, query, &body);
        assert_eq!(reply.status, status, "{query} {body}: {}", reply.text());
    }

    cluster.nodes[0].kill();
    cluster.nodes[1].kill();
    // A dead node cannot be named as a survivor.
    let dead = format!(r#","survivors":["{}"],"unsafe":true"#, ids[0]);
    assert_eq!(recover(operator, "", &request_body(&groups[0], &dead)).status, 409);

    let mut children = Vec::new();
    for group in &groups {
        let plan = recover(operator, "?dry_run=true", &request_body(group, ""));
        assert_eq!(plan.status, 200, "{}", plan.text());
        let mut fenced = vec![ids[0].clone(), ids[1].clone()];
        fenced.sort();
        assert_eq!(names(&plan.json()["survivors"]), [survivor.as_str()]);
        assert_eq!(names(&plan.json()["condemned"]), fenced);
        assert!(plan.json()["may_be_lost"].as_str().is_some_and(|text| text.contains(&survivor)), "{}", plan.text());

        // Recovery is rejected until the failure of the two nodes has been detected.
        let reply = wait::until("the group is recovered", || {
            let reply = recover(operator, "", &request_body(group, r#","unsafe":true"#));
            let early = ["has a leader", "has not declared it dead"].iter().any(|why| reply.text().contains(why));
            assert!(early || reply.status == 200, "{}", reply.text());
            (!early).then_some(reply)
        });
        let child = reply.json()["child"].as_str().expect("the new group").to_owned();
        assert_ne!(child, *group);
        children.push(child);
    }
    let mut now: Vec<String> = operator.wait_for_leaders(2);
    now.sort();
    children.sort();
    assert_eq!(now, children);
    for key in 0..KEYS {
        assert_eq!(get_with_retries(cluster.addresses()[2], &format!("kept/{key}")), Some(value(key)));
    }
    put_with_retries(cluster.addresses()[2], "kept/new", b"1");

    // The recovery is recorded in the new groups and in the admin server's list of operations.
    let status = cluster.nodes[2].status();
    let replicas = status["replicas"].as_array().cloned().unwrap_or_default();
    for replica in
        replicas.iter().filter(|replica| children.contains(&replica["group"].as_str().unwrap_or("").to_owned()))
    {
        let record = &replica["recovered"][0];
        assert!(groups.iter().any(|group| record["from"] == group.as_str()), "{replica:#}");
        assert_eq!(names(&record["survivors"]), [survivor.as_str()]);
    }
    let operations = http::get(operator.admin, "/v1/operations").expect("a reply").json();
    let list = operations["operations"].as_array().cloned().unwrap_or_default();
    let recorded = list.iter().filter(|entry| entry["kind"] == "recover" && entry["state"] == "done");
    assert_eq!(recorded.count(), 2, "{operations:#}");

    // The recovery has fenced (permanently banned) the lost nodes. Such a node exits when it learns of the ban. On its
    // next start it has a new ID.
    cluster.nodes[0].start();
    assert!(!cluster.nodes[0].wait().success());
    cluster.nodes[0].start();
    cluster.nodes[0].wait_ready();
    assert_ne!(cluster.nodes[0].id(), ids[0]);
    // With the restarted node and one more, the groups automatically grow back to three voters.
    let index = cluster.push_node(&RESILIENCE_ONLY);
    cluster.nodes[index].start();
    wait::until_true("the groups have three voters", || operator.voters().iter().all(|voters| voters.len() == 3));
    for key in 0..KEYS {
        assert_eq!(get_with_retries(cluster.addresses()[index], &format!("kept/{key}")), Some(value(key)));
    }
}

#[test]
fn stale_survivor_does_not_reclaim_moved_range() {
    let mut cluster = Cluster::start(3);
    let operator = Operator { admin: cluster.start_admin() };
    let first = operator.settled_with(1)[0].id.clone();
    for key in 0..KEYS {
        put_with_retries(cluster.addresses()[0], &format!("key-{key}"), b"before");
    }
    let ids: Vec<String> = cluster.nodes.iter().map(|node| node.id()).collect();
    let leader = cluster.leader();
    let (outdated, lost) = ((leader + 1) % 3, [leader, (leader + 2) % 3]);

    // While one node is down, move the upper half of the ring to new nodes and overwrite its keys.
    cluster.nodes[outdated].kill();
    let mut added = Vec::new();
    for _ in 0..2 {
        let index = cluster.push_node(&[]);
        cluster.nodes[index].start();
        cluster.nodes[index].wait_ready();
        let id = cluster.nodes[index].id();
        operator.wait_node_state(&id, "alive");
        added.push(id);
    }
    operator.run_operation(&first, "split", r#"{"at":"80"}"#);
    let moved = operator.wait_for_leaders(2).into_iter().find(|group| *group != first).expect("a new group");
    let change = json!({ "add": added, "remove": [ids[outdated], ids[lost[1]]] });
    operator.run_operation(&moved, "members", &change.to_string());
    let is_above = |key: usize| {
        let lookup = http::get(operator.admin, &format!("/v1/lookup?key=key-{key}")).expect("a reply").json();
        text(&lookup["group"]) == moved
    };
    let above: BTreeSet<usize> = (0..KEYS).filter(|key| is_above(*key)).collect();
    assert!(!above.is_empty() && above.len() < KEYS, "{above:?}");
    for key in &above {
        put_with_retries(cluster.addresses()[3], &format!("key-{key}"), b"after");
    }

    // The other two original nodes then fail permanently. The first group's only survivor missed the split, so its
    // replica still believes that the group owns the whole ring.
    for index in lost {
        cluster.nodes[index].kill();
    }
    cluster.nodes[outdated].start();
    let request_body = format!(r#"{{"group":"{first}","unsafe":true}}"#);
    let plan = wait::until("the dry run succeeds", || {
        let plan = recover(operator, "?dry_run=true", &request_body);
        let early = plan.status == 409 && plan.json()["retryable"] == true;
        assert!(early || plan.status == 200, "{}", plan.text());
        (!early).then(|| plan.json())
    });
    assert!(plan["owned_since"].as_array().is_some_and(|owned| !owned.is_empty()), "{plan:#}");
    let reply = wait::until("the group is recovered", || {
        let reply = recover(operator, "", &request_body);
        let early = reply.status == 409 && reply.json()["retryable"] == true;
        assert!(early || reply.status == 200, "{}", reply.text());
        (!early).then_some(reply)
    });
    let child = text(&reply.json()["child"]);
    let mut now = operator.wait_for_leaders(2);
    now.sort();
    let mut expected = [child, moved.clone()];
    expected.sort();
    assert_eq!(now, expected);
    assert!(operator.groups().iter().all(|group| group.start != group.end), "no group may own the whole ring");
    for key in 0..KEYS {
        let expected = if above.contains(&key) { b"after".to_vec() } else { b"before".to_vec() };
        for address in [cluster.nodes[outdated].http, cluster.nodes[3].http] {
            assert_eq!(get_with_retries(address, &format!("key-{key}")).as_ref(), Some(&expected), "{key}");
        }
    }
}
