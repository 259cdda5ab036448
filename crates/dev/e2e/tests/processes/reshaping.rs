//! Splits, merges and repartitions (boundary moves) under client load.

use scatter_e2e::cluster::{Cluster, NO_POLICIES, text};
use scatter_e2e::http;
use scatter_e2e::operator::Operator;
use scatter_e2e::wait;
use scatter_e2e::workload::Workload;
use scatter_testbed::ring::Group;
use std::net::SocketAddr;
use std::time::Duration;

/// The workload counts as making progress once this many more writes, and as many reads, have succeeded.
const PROGRESS: u64 = 40;

/// Starts nodes, a gateway and an admin server. The returned addresses are those of the nodes, then the gateway's.
fn start(nodes: usize) -> (Cluster, Vec<SocketAddr>, Operator) {
    let mut cluster = Cluster::start_with(nodes, &NO_POLICIES);
    let mut addresses = cluster.addresses();
    addresses.push(cluster.start_gateway());
    let admin = cluster.start_admin();
    (cluster, addresses, Operator { admin })
}

fn only(groups: &[Group]) -> &Group {
    let [only] = groups else { panic!("expected one group: {groups:?}") };
    only
}

#[test]
fn no_request_fails_during_reshaping() {
    let (mut cluster, addresses, operator) = start(3);
    let gateway = addresses[3];
    let new_nodes: Vec<String> = (0..2)
        .map(|_| {
            let index = cluster.push_node(&NO_POLICIES);
            cluster.nodes[index].start();
            let id = cluster.nodes[index].id();
            operator.wait_node_state(&id, "alive");
            id
        })
        .collect();
    let workload = Workload::start_with_long_timeout(5, &[gateway, addresses[0], gateway, addresses[1]]);
    workload.wait_progress(PROGRESS);
    let parent = only(&operator.settled()).clone();
    let done = operator.run_operation(&parent.id, "split", "");
    let child = text(&done["child"]);
    workload.wait_progress(PROGRESS);
    let groups = operator.settled_with(2);
    assert!(groups.iter().any(|group| group.id == child), "{groups:?}");
    assert!(groups.iter().all(|group| group.range_version == parent.range_version + 1));

    // Split the upper group at an explicit position and transfer its leadership. The later operations must then first
    // move the two groups' leaders back to the same node.
    let upper = groups.iter().find(|group| group.id == child).expect("the group exists");
    operator.run_operation(&child, "split", r#"{"at":"f0"}"#);
    workload.wait_progress(PROGRESS);
    operator.run_operation(&child, "transfer-leader", "");
    let groups = operator.settled_with(3);
    assert!(groups.iter().any(|group| group.start == "f0"));

    // Ask the lower group to move the boundary down and then up. Then ask the upper group to move it down again.
    for (group, body, boundary) in [
        (&parent.id, r#"{"boundary":"60"}"#, "60"),
        (&parent.id, r#"{"boundary":"a0"}"#, "a0"),
        (&child, r#"{"boundary":"70","side":"predecessor"}"#, "70"),
    ] {
        operator.run_operation(group, "repartition", body);
        workload.wait_progress(PROGRESS);
        let groups = operator.settled_with(3);
        assert!(groups.iter().any(|group| group.id == child && group.start == boundary), "{body}: {groups:?}");
    }
    assert_ne!(upper.start, "70");

    // Move one replica of each group to a different new node. The merges must then first move the two groups onto the
    // same nodes.
    for (group, new_node) in [&parent.id, &child].into_iter().zip(&new_nodes) {
        let leader = operator.groups().into_iter().find(|known| known.id == *group).expect("the group exists").leader;
        operator.run_operation(group, "members", &format!(r#"{{"add":["{new_node}"],"remove":["{leader}"]}}"#));
        workload.wait_progress(PROGRESS);
        let voters = operator.voters();
        assert!(voters.iter().any(|voters| voters.contains(new_node) && !voters.contains(&leader)), "{voters:?}");
    }

    // Merge back into a single group.
    for count in [2, 1] {
        operator.run_operation(&parent.id, "merge", "");
        workload.wait_progress(PROGRESS);
        let groups = operator.settled_with(count);
        assert!(groups.iter().any(|group| group.id == parent.id), "{groups:?}");
    }
    assert_eq!(workload.recorder.failed(), 0, "no request fails");
    let operations = http::get(operator.admin, "/v1/operations").expect("a reply").json();
    let list = operations["operations"].as_array().expect("a list");
    let done = list.iter().filter(|entry| entry["origin"] == "ordered" && entry["state"] == "done").count();
    assert_eq!(done, 10, "{operations:#}");
    workload.finish(&addresses);
}

#[test]
fn leader_crash_during_merge_leaves_ring_intact() {
    let (mut cluster, addresses, operator) = start(3);
    let workload = Workload::start(3, &addresses[3..]);
    workload.wait_progress(PROGRESS);
    let parent = only(&operator.settled()).id.clone();
    // These delays, in milliseconds, kill the leader at different steps of the merge. The absorbing group requests the
    // other group's vote on the merge one tick (100 ms) after the merge starts. The remaining steps take milliseconds.
    for delay in [0, 15, 102, 105, 110, 130] {
        if operator.settled().len() == 1 {
            operator.run_operation(&parent, "split", r#"{"at":"80"}"#);
        }
        let groups = operator.settled_with(2);
        workload.wait_progress(PROGRESS);
        let leader = groups.iter().find(|group| group.id == parent).expect("the group exists").leader.clone();
        let victim = cluster.nodes.iter().position(|node| node.id() == leader).expect("the leader is a known node");
        let group = parent.clone();
        let merge = std::thread::spawn(move || operator.try_operation(&group, "merge", ""));
        std::thread::sleep(Duration::from_millis(delay));
        cluster.nodes[victim].kill();
        let reply = merge.join().expect("a reply");
        eprintln!("after {delay} ms: {} {}", reply.status, reply.text());
        assert!(matches!(reply.status, 200 | 409 | 503 | 504), "{}", reply.text());
        workload.wait_progress(PROGRESS);
        cluster.nodes[victim].start();
        cluster.nodes[victim].wait_ready();
        let groups = operator.settled();
        assert!(groups.len() <= 2, "{groups:?}");
        if reply.status == 200 {
            assert_eq!(groups.len(), 1, "an acknowledged merge must be durable: {groups:?}");
        }
        workload.wait_progress(PROGRESS);
    }
    workload.finish(&addresses);
}

#[test]
fn restarted_node_catches_up_on_merges_and_splits() {
    let (mut cluster, addresses, operator) = start(3);
    let workload = Workload::start(3, &addresses[3..]);
    workload.wait_progress(PROGRESS);
    let parent = only(&operator.settled()).clone();
    operator.run_operation(&parent.id, "split", r#"{"at":"80"}"#);
    let upper = operator.settled_with(2).into_iter().find(|group| group.id != parent.id).expect("the child");
    let away = cluster.nodes.iter().position(|node| node.id() != parent.leader && node.id() != upper.leader);
    let away = away.expect("two leaders at most");
    cluster.nodes[away].kill();
    // While the node is down, its two groups merge, and the result splits twice.
    operator.run_operation(&parent.id, "merge", "");
    operator.run_operation(&parent.id, "split", r#"{"at":"40"}"#);
    operator.run_operation(&parent.id, "split", r#"{"at":"20"}"#);
    workload.wait_progress(PROGRESS);
    cluster.nodes[away].start();
    cluster.nodes[away].wait_ready();
    let groups = operator.settled_with(3);
    let wanted: Vec<(String, u64)> = groups.into_iter().map(|group| (group.id, group.range_version)).collect();
    wait::until_true("the node hosts the current groups", || {
        let Some(status) = cluster.nodes[away].try_status() else { return false };
        let replicas = status["replicas"].as_array().cloned().unwrap_or_default();
        let mut held: Vec<(String, u64)> = replicas
            .iter()
            .filter_map(|replica| Some((text(&replica["group"]), replica["range_version"].as_u64()?)))
            .collect();
        let mut wanted = wanted.clone();
        held.sort();
        wanted.sort();
        held == wanted
    });
    // With another node down, a majority needs the restarted node.
    let other = (away + 1) % 3;
    cluster.nodes[other].kill();
    workload.wait_progress(PROGRESS);
    cluster.nodes[other].start();
    cluster.nodes[other].wait_ready();
    workload.finish(&addresses);
}

#[test]
fn groups_on_different_nodes_route_requests_and_merge() {
    let (mut cluster, mut addresses, operator) = start(3);
    let new_node = cluster.push_node(&NO_POLICIES);
    cluster.nodes[new_node].start();
    let id = cluster.nodes[new_node].id();
    wait::until_true("the new node is listed", || {
        let nodes = http::get(operator.admin, "/v1/nodes").expect("a reply").json();
        nodes["nodes"].as_array().is_some_and(|nodes| nodes.iter().any(|node| node["id"] == id.as_str()))
    });
    let gateway = addresses.pop().expect("the gateway's address");
    let parent = only(&operator.settled()).id.clone();
    operator.run_operation(&parent, "split", r#"{"at":"80"}"#);
    let upper = operator.settled_with(2).into_iter().find(|group| group.id != parent).expect("the child");
    let gone = cluster.nodes[0].id();
    addresses.push(cluster.nodes[new_node].http);
    let workload = Workload::start_with_long_timeout(4, &[addresses[0], addresses[3], gateway]);
    workload.wait_progress(PROGRESS);
    operator.run_operation(&upper.id, "members", &format!(r#"{{"add":["{id}"],"remove":["{gone}"]}}"#));
    // The first node now hosts only the lower group, and the new node only the upper group.
    workload.wait_progress(PROGRESS);
    assert_eq!(workload.recorder.failed(), 0, "no request fails while a replica moves");
    operator.run_operation(&parent, "repartition", r#"{"boundary":"a0"}"#);
    workload.wait_progress(PROGRESS);
    operator.run_operation(&parent, "merge", "");
    workload.wait_progress(PROGRESS);
    assert_eq!(only(&operator.settled_with(1)).id, parent);
    assert_eq!(workload.recorder.failed(), 0, "no request fails");
    workload.finish(&addresses);
}

#[test]
fn invalid_operations_are_rejected_without_effect() {
    let (cluster, addresses, operator) = start(3);
    scatter_e2e::cluster::put_with_retries(addresses[3], "a", b"1");
    let group = only(&operator.settled()).clone();
    let members = format!(r#"{{"add":["{}"]}}"#, cluster.nodes[0].id());
    for (group, operation, body, expected) in [
        (group.id.as_str(), "merge", "", 409),
        (&group.id, "repartition", r#"{"boundary":"80"}"#, 409),
        (&group.id, "repartition", "", 400),
        // A group with a single key has no automatic split point.
        (&group.id, "split", "", 409),
        (&group.id, "split", r#"{"at":""}"#, 409),
        (&group.id, "split", r#"{"at":"8"}"#, 400),
        (&group.id, "split", r#"{"at":"zz"}"#, 400),
        (&group.id, "split", r#"{"at":"80","key":"a"}"#, 400),
        (&group.id, "split", r#"{"at":"80","range_version":9}"#, 409),
        (&group.id, "split", r#"{"where":"80"}"#, 400),
        (&group.id, "merge", r#"{"side":"left"}"#, 400),
        ("77", "split", "", 404),
        ("77", "merge", "", 404),
        (&group.id, "members", &members, 409),
        (&group.id, "members", r#"{"add":["99"]}"#, 404),
        (&group.id, "members", r#"{"remove":["99"]}"#, 409),
    ] {
        let reply = operator.try_operation(group, operation, body);
        assert_eq!(reply.status, expected, "{operation} {body}: {}", reply.text());
    }
    assert_eq!(only(&operator.settled()), &group, "nothing has changed");

    operator.run_operation(&group.id, "split", r#"{"at":"80"}"#);
    let groups = operator.settled_with(2);
    let upper = groups.iter().find(|other| other.id != group.id).expect("the child");
    for (group, operation, body) in [
        (&group.id, "split", r#"{"at":"80"}"#),
        (&group.id, "split", r#"{"at":"90"}"#),
        (&group.id, "split", r#"{"at":""}"#),
        (&group.id, "repartition", r#"{"boundary":"80"}"#),
        (&group.id, "repartition", r#"{"boundary":""}"#),
        (&upper.id, "repartition", r#"{"boundary":"80"}"#),
    ] {
        let reply = operator.try_operation(group, operation, body);
        assert_eq!(reply.status, 409, "{operation} {body}: {}", reply.text());
    }
    assert_eq!(operator.settled_with(2), groups, "nothing has changed");

    operator.run_operation(&group.id, "merge", "");
    let _ = operator.settled_with(1);
    for operation in ["split", "merge"] {
        assert_eq!(operator.try_operation(&upper.id, operation, "").status, 404, "the group is gone");
    }
}

#[test]
fn back_to_back_operations_succeed() {
    let (_cluster, _, operator) = start(3);
    let parent = only(&operator.settled()).id.clone();
    let done = operator.run_operation(&parent, "split", r#"{"at":"80"}"#);
    let child = text(&done["child"]);
    // Each operation starts as soon as the previous one returns, and involves the group that has just lost a range.
    let _ = operator.settled_with(2);
    for _ in 0..5 {
        // The child took no part in the preceding merge, and learns of its new neighbour asynchronously.
        wait::until_true("the child accepts the repartition", || {
            let reply = operator.try_operation(&parent, "repartition", r#"{"boundary":"60"}"#);
            let has_old_link = reply.status == 409 && reply.text().contains("another group has become the neighbour");
            let is_retryable = (has_old_link || reply.status == 503) && reply.json()["outcome"] == "not_applied";
            assert!(reply.status == 200 || is_retryable, "{}", reply.text());
            reply.status == 200
        });
        operator.run_operation(&parent, "repartition", r#"{"boundary":"a0"}"#);
        operator.run_operation(&child, "repartition", r#"{"boundary":"80","side":"predecessor"}"#);
        operator.run_operation(&parent, "split", r#"{"at":"40"}"#);
        operator.run_operation(&parent, "merge", "");
    }
    assert_eq!(operator.settled_with(2).len(), 2);
}

#[test]
fn only_one_of_two_conflicting_operations_succeeds() {
    let (_cluster, addresses, operator) = start(3);
    for number in 0..20 {
        scatter_e2e::cluster::put_with_retries(addresses[3], &format!("key-{number}"), b"1");
    }
    let seen = only(&operator.settled()).clone();
    let group = seen.id;
    let run_concurrently = |requests: [(String, &'static str, String); 2]| -> Vec<u16> {
        let threads = requests.map(|(group, operation, body)| {
            std::thread::spawn(move || operator.try_operation(&group, operation, &body).status)
        });
        threads.into_iter().map(|thread| thread.join().expect("a reply")).collect()
    };
    // Both requests specify the range version that they expect the group to have. Otherwise the slower request could
    // validly split the group a second time.
    let version = format!(r#"{{"range_version":{}}}"#, seen.range_version);
    let mut statuses = run_concurrently([(group.clone(), "split", version.clone()), (group.clone(), "split", version)]);
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 409]);
    let groups = operator.settled_with(2);
    let other = groups.iter().find(|other| other.id != group).expect("the child").id.clone();
    // Each group tries to absorb the other.
    let mut statuses = run_concurrently([(group, "merge", String::new()), (other, "merge", String::new())]);
    statuses.sort_unstable();
    // One of the two requests fails, because its group has been absorbed by the other group or is no longer
    // known.
    assert!(matches!(statuses[..], [200, 404 | 409]), "{statuses:?}");
    let _ = operator.settled_with(1);
    for number in 0..20 {
        let found = scatter_e2e::cluster::get_with_retries(addresses[3], &format!("key-{number}"));
        assert_eq!(found.as_deref(), Some(&b"1"[..]));
    }
}
