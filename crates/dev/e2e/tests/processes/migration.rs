//! Replica migration: draining, removing and replacing nodes, and nodes that return after their groups have moved.

use scatter_e2e::cluster::{Cluster, NO_POLICIES, RESILIENCE_ONLY, get_with_retries, put_with_retries, text};
use scatter_e2e::http;
use scatter_e2e::operator::Operator;
use scatter_e2e::small_disk;
use scatter_e2e::wait;
use scatter_e2e::workload::Workload;

/// The workload counts as making progress once this many more writes, and as many reads, have succeeded.
const PROGRESS: u64 = 40;

fn start(nodes: usize, settings: &[(&str, &str)]) -> (Cluster, Operator) {
    let mut cluster = Cluster::start_with(nodes, settings);
    let admin = cluster.start_admin();
    (cluster, Operator { admin })
}

/// Splits the only group in two. Returns the parent's id.
fn split(operator: Operator) -> String {
    let groups = operator.settled_with(1);
    operator.run_operation(&groups[0].id, "split", r#"{"at":"80"}"#);
    let _ = operator.settled_with(2);
    groups[0].id.clone()
}

/// Starts another node and waits until it is listed as alive. Returns its index and ID.
fn join(cluster: &mut Cluster, operator: Operator, settings: &[(&str, &str)]) -> (usize, String) {
    let index = cluster.push_node(settings);
    cluster.nodes[index].start();
    let id = cluster.nodes[index].id();
    operator.wait_node_state(&id, "alive");
    (index, id)
}

fn expect_conflict(reply: &http::Reply) {
    assert_eq!(reply.status, 409, "{}", reply.text());
    assert_eq!(reply.json()["type"], "urn:scatter:problem:conflict", "{}", reply.text());
}

fn has_no_replicas(cluster: &Cluster, index: usize) -> bool {
    let status = cluster.nodes[index].try_status();
    status.is_some_and(|status| status["replicas"].as_array().is_some_and(Vec::is_empty))
}

#[test]
fn drain_moves_all_replicas_off_node() {
    let (mut cluster, operator) = start(3, &RESILIENCE_ONLY);
    split(operator);
    let workload = Workload::start(3, &cluster.addresses()[1..]);
    let id = cluster.nodes[0].id();

    // The drain is rejected, because no other node can take the replicas.
    let before = operator.voters();
    for operation in ["drain?dry_run=true", "drain"] {
        expect_conflict(&operator.try_node_operation(&id, operation));
        assert_eq!(cluster.nodes[0].status()["draining"], false);
    }
    assert_eq!(operator.try_node_operation("77", "drain").status, 404);

    let (_, new_node) = join(&mut cluster, operator, &RESILIENCE_ONLY);
    let plan = operator.try_node_operation(&id, "drain?dry_run=true");
    assert_eq!((plan.status, plan.json()["groups"].as_array().map(Vec::len)), (200, Some(2)), "{}", plan.text());
    assert_eq!(cluster.nodes[0].status()["draining"], false, "a dry run does nothing");
    assert_eq!(operator.voters(), before);

    // The drain must complete even if the node is killed and restarted.
    let reply = operator.try_node_operation(&id, "drain");
    assert_eq!(reply.status, 200, "{}", reply.text());
    // A drain of a second node is rejected: the first drain is already visible, and too few nodes would remain.
    expect_conflict(&operator.try_node_operation(&cluster.nodes[1].id(), "drain"));
    cluster.nodes[0].restart();
    cluster.nodes[0].wait_ready();
    assert_eq!(cluster.nodes[0].status()["draining"], true, "the drain must survive a restart");
    operator.wait_node_state(&id, "drained");
    assert!(has_no_replicas(&cluster, 0));
    assert!(operator.voters().iter().all(|voters| voters.len() == 3 && voters.contains(&new_node)));
    workload.wait_progress(PROGRESS);

    // Stopping the drained node does not affect clients. After a restart, the node is still drained.
    assert!(cluster.nodes[0].terminate().success());
    workload.wait_progress(PROGRESS);
    cluster.nodes[0].start();
    operator.wait_node_state(&id, "drained");
    let reply = operator.try_node_operation(&id, "undrain");
    assert_eq!(reply.status, 200, "{}", reply.text());
    operator.wait_node_state(&id, "alive");
    workload.wait_progress(PROGRESS);
    workload.finish(&cluster.addresses()[1..]);

    let operations = http::get(operator.admin, "/v1/operations").expect("a reply").json();
    let list = operations["operations"].as_array().cloned().unwrap_or_default();
    for kind in ["drain", "undrain"] {
        let recorded = list.iter().find(|entry| entry["kind"] == kind && entry["detail"]["node"] == id.as_str());
        assert_eq!(recorded.map(|entry| &entry["state"]), Some(&"done".into()), "{operations:#}");
    }
}

#[test]
fn removing_dead_node_replaces_its_replicas() {
    let (mut cluster, operator) = start(3, &NO_POLICIES);
    split(operator);
    let workload = Workload::start(3, &cluster.addresses()[1..]);
    let (_, new_node) = join(&mut cluster, operator, &NO_POLICIES);
    let dead = cluster.nodes[0].id();
    let before = operator.voters();
    for operation in ["remove?dry_run=true", "remove"] {
        expect_conflict(&operator.try_node_operation(&dead, operation));
    }
    assert_eq!(operator.voters(), before, "a live node with replicas must not be removed");
    assert_eq!(operator.try_node_operation("77", "remove").status, 404);

    cluster.nodes[0].kill();
    operator.wait_node_state(&dead, "dead");
    workload.wait_progress(PROGRESS);
    // A dead node cannot be drained, undrained or made leader.
    expect_conflict(&operator.try_node_operation(&dead, "drain"));
    expect_conflict(&operator.try_node_operation(&dead, "undrain"));
    let group = operator.groups()[0].id.clone();
    expect_conflict(&operator.try_operation(&group, "transfer-leader", &format!(r#"{{"to":"{dead}"}}"#)));

    let plan = operator.try_node_operation(&dead, "remove?dry_run=true");
    assert_eq!(plan.status, 200, "{}", plan.text());
    let changes = plan.json()["changes"].as_array().cloned().unwrap_or_default();
    assert!(changes.len() == 2 && changes.iter().all(|change| change["replaced_by"] == new_node.as_str()));
    assert_eq!(operator.voters(), before, "a dry run does nothing");
    let reply = operator.try_node_operation(&dead, "remove");
    assert_eq!(reply.status, 200, "{}", reply.text());
    let _ = operator.settled_with(2);
    for voters in operator.voters() {
        assert!(voters.len() == 3 && voters.contains(&new_node) && !voters.contains(&dead), "{voters:?}");
    }
    expect_conflict(&operator.try_operation(&group, "members", &format!(r#"{{"add":["{dead}"]}}"#)));
    // The new node is now a voter, so the groups tolerate the loss of another original node.
    cluster.nodes[1].kill();
    workload.wait_progress(PROGRESS);
    cluster.nodes[1].start();
    cluster.nodes[1].wait_ready();
    // If the removed node returns, it deletes its replicas.
    cluster.nodes[0].start();
    wait::until_true("the removed node has no replicas", || has_no_replicas(&cluster, 0));
    operator.wait_node_state(&dead, "alive");
    workload.finish(&cluster.addresses()[1..]);
}

#[test]
fn groups_replace_successive_dead_nodes() {
    let settings: Vec<(&str, &str)> = RESILIENCE_ONLY
        .iter()
        .map(|(key, value)| (*key, if *key == "policy.replace_dead_after_ms" { "3000" } else { *value }))
        .collect();
    let (mut cluster, operator) = start(3, &settings);
    split(operator);
    let gateway = cluster.start_gateway();
    put_with_retries(gateway, "from", b"the beginning");
    let workload = Workload::start(3, &[gateway]);
    // Kill the three initial members in turn, then the first replacement.
    for victim in 0..4 {
        let (index, new_node) = join(&mut cluster, operator, &settings);
        workload.wait_progress(PROGRESS);
        let dead = cluster.nodes[victim].id();
        cluster.nodes[victim].kill();
        wait::until_true("every group has replaced the dead voter", || {
            let voters = operator.voters();
            voters.len() == 2 && voters.iter().all(|voters| voters.len() == 3 && !voters.contains(&dead))
        });
        assert!(cluster.nodes[index].is_running() && operator.node_state(&new_node) == "alive");
        workload.wait_progress(PROGRESS);
    }
    let _ = operator.settled_with(2);
    assert_eq!(get_with_retries(gateway, "from").as_deref(), Some(&b"the beginning"[..]));
    workload.finish(&[gateway]);
}

#[test]
fn returning_node_drops_obsolete_replicas() {
    let (mut cluster, operator) = start(3, &NO_POLICIES);
    let (_, new_node) = join(&mut cluster, operator, &NO_POLICIES);
    let addresses = cluster.addresses();
    for number in 0..60 {
        put_with_retries(addresses[0], &format!("old/{number}"), number.to_string().as_bytes());
    }
    let lower = split(operator);
    let away = cluster.nodes[0].id();
    let workload = Workload::start(3, &addresses[1..]);
    workload.wait_progress(PROGRESS);
    cluster.nodes[0].kill();

    // While the node is down, split the group that owns the lower half of the ring, move all groups off the node, and
    // merge the group that owns the upper half into a neighbour.
    let groups = operator.groups();
    let upper = groups.iter().find(|group| group.id != lower).expect("the child").id.clone();
    wait::until_true("the lower group is split", || {
        operator.try_operation(&lower, "split", r#"{"at":"40"}"#).status == 200 || operator.groups().len() == 3
    });
    let move_away = format!(r#"{{"add":["{new_node}"],"remove":["{away}"]}}"#);
    for group in operator.groups() {
        wait::until_true("the group moves away", || {
            let reply = operator.try_operation(&group.id, "members", &move_away);
            assert!(matches!(reply.status, 200 | 409 | 503), "{}", reply.text());
            operator.voters().iter().filter(|voters| voters.contains(&new_node)).count() > 0 && reply.status == 200
        });
    }
    let middle = operator.groups().iter().find(|group| group.start == "40").expect("the middle group").id.clone();
    operator.run_operation(&middle, "merge", "");
    workload.wait_progress(PROGRESS);
    assert!(operator.groups().iter().all(|group| group.id != upper), "the upper group must have been merged");
    assert!(operator.voters().iter().all(|voters| voters.len() == 3 && !voters.contains(&away)));

    // The returning node deletes its obsolete replicas, and serves no stale data in the meantime.
    put_with_retries(addresses[1], "old/7", b"new");
    cluster.nodes[0].start();
    cluster.nodes[0].wait_ready();
    assert_eq!(cluster.nodes[0].id(), away, "the node must keep its ID");
    assert_eq!(get_with_retries(addresses[0], "old/7").as_deref(), Some(&b"new"[..]));
    wait::until_true("the node has no replicas", || has_no_replicas(&cluster, 0));
    let _ = operator.settled_with(2);
    workload.wait_progress(PROGRESS);

    // The node can rejoin the groups, and then counts towards their majorities.
    let one = cluster.nodes[1].id();
    for group in operator.settled_with(2) {
        operator.run_operation(&group.id, "members", &format!(r#"{{"add":["{away}"],"remove":["{one}"]}}"#));
    }
    assert!(operator.voters().iter().all(|voters| voters.contains(&away)));
    cluster.nodes[2].kill();
    for number in (0..60).filter(|number| *number != 7) {
        let found = get_with_retries(addresses[0], &format!("old/{number}"));
        assert_eq!(found, Some(number.to_string().into_bytes()), "old/{number}");
    }
    cluster.nodes[2].start();
    cluster.nodes[2].wait_ready();
    workload.finish(&addresses);
}

fn value(number: usize) -> Vec<u8> {
    small_disk::random_bytes(number, 64 << 10)
}

#[test]
fn migration_to_full_disk_fails_safely() {
    let name = "migration::migration_to_full_disk_fails_safely";
    let Some(disk) = small_disk::enter(name, 208) else { return };
    let ballast = disk.join("ballast");
    std::fs::write(&ballast, vec![1; 168 << 20]).expect("the disk is still empty");
    let mut cluster = Cluster::start_with(3, &NO_POLICIES);
    let admin = cluster.start_admin_with(&[("admin.order_ms", "15000")]);
    let operator = Operator { admin };
    let addresses = cluster.addresses();
    // Write more data than the new node has space for.
    for number in 0..500 {
        put_with_retries(addresses[number % 3], &format!("fill/{number}"), &value(number));
    }
    let index = cluster.push_node(&NO_POLICIES);
    let small = &mut cluster.nodes[index];
    small.set("storage.segment_bytes", "1048576");
    small.set("storage.memtable_bytes", "1048576");
    small.set("node.data_dir", &disk.join("data").display().to_string());
    small.start();
    let id = small.id();
    operator.wait_node_state(&id, "alive");

    let group = operator.settled_with(1)[0].id.clone();
    let before = operator.voters();
    let gone = cluster.nodes[0].id();
    let change = format!(r#"{{"add":["{id}"],"remove":["{gone}"]}}"#);
    let reply = operator.try_operation(&group, "members", &change);
    assert!(matches!(reply.status, 409 | 503 | 504), "the migration must fail: {} {}", reply.status, reply.text());
    // The node declines the snapshot to leave space for other groups.
    assert!(reply.text().contains("no disk space for a copy"), "{}", reply.text());
    assert!(cluster.nodes[index].process().exit_status().is_none(), "the node is running");
    let again = operator.try_operation(&group, "members", &change);
    assert!(matches!(again.status, 409 | 503 | 504), "the migration must fail: {} {}", again.status, again.text());
    let problem = reply.json();
    assert!(text(&problem["type"]).starts_with("urn:scatter:problem:"), "{problem}");
    assert_eq!(operator.voters(), before, "a node without the data must not become a voter");
    let operations = http::get(admin, "/v1/operations").expect("a reply").json();
    assert!(operations["operations"][0]["reason"].is_string(), "{operations:#}");
    // The group has lost no data and keeps serving.
    put_with_retries(addresses[1], "while", b"it is full");
    for number in (0..500).step_by(50) {
        assert_eq!(get_with_retries(addresses[2], &format!("fill/{number}")), Some(value(number)));
    }

    // With free space, the migration succeeds. Restart the node first if it has exited.
    std::fs::remove_file(&ballast).expect("the ballast file is removed");
    if cluster.nodes[index].process().exit_status().is_some() {
        cluster.nodes[index].wait();
        cluster.nodes[index].start();
    }
    assert_eq!(cluster.nodes[index].id(), id, "the node must keep its ID");
    wait::until_true("the new node replaces the old voter", || {
        let reply = operator.try_operation(&group, "members", &change);
        assert!(matches!(reply.status, 200 | 409 | 503 | 504), "{}", reply.text());
        operator.voters().iter().all(|voters| voters.contains(&id) && !voters.contains(&gone))
    });
    // With another voter down, a majority needs the new node. All data must still be readable.
    cluster.nodes[1].kill();
    for number in 0..500 {
        let found = get_with_retries(addresses[2], &format!("fill/{number}"));
        assert_eq!(found, Some(value(number)), "fill/{number}");
    }
    put_with_retries(addresses[2], "while", b"it counts");
}
