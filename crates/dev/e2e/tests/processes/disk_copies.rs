//! Disks that are restored from snapshots, copied into a second cluster, or lost by a cluster's first node.

use scatter_e2e::cluster::{Cluster, Member, get_with_retries, put_with_retries, text};
use scatter_e2e::operator::Operator;
use scatter_e2e::workload::Workload;
use scatter_e2e::{http, programs, wait};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

/// Copies a node's data directory to `to`, as a snapshot of its volume would.
fn snapshot(node: &Member, to: &Path) -> PathBuf {
    let process = node.is_running().then(|| node.process_ref());
    process.inspect(|process| process.pause());
    // A file can vanish in the moment before the signal stops the process.
    wait::until_true("the disk is copied", || {
        drop(std::fs::remove_dir_all(to));
        Command::new("cp").arg("-a").args([&node.data, to]).status().expect("cp runs").success()
    });
    process.inspect(|process| process.resume());
    to.to_owned()
}

pub(crate) fn snapshot_of(cluster: &Cluster, index: usize) -> PathBuf {
    snapshot(&cluster.nodes[index], &cluster.dir().join(format!("snapshot-{index}")))
}

/// Replaces the disk of a stopped node.
pub(crate) fn restore(node: &Member, snapshot: &Path) {
    std::fs::remove_dir_all(&node.data).expect("the old disk is removed");
    std::fs::rename(snapshot, &node.data).expect("the snapshot is restored");
}

fn has_problem(node: &Member, words: &str) -> bool {
    node.try_status().is_some_and(|status| status["problem"].as_str().is_some_and(|text| text.contains(words)))
}

fn wait_for_problem(node: &Member, words: &str) {
    wait::until_true(&format!("{} reports \"{words}\"", node.name), || has_problem(node, words));
}

/// Prepares and starts a server until it has heard its peers. A starting server waits only a second or two for them,
/// and then decides without them, so a busy host can need several attempts.
pub(crate) fn start_until(server: &mut Member, prepare: impl Fn(&Member), has_heard: impl Fn(&Member) -> bool) {
    wait::until(&format!("{} hears its peers at its start", server.name), || {
        if server.is_running() {
            server.kill();
        }
        prepare(server);
        server.start();
        wait::within(Duration::from_secs(15), || has_heard(server).then_some(()))
    });
}

/// Runs a copy of the third node until it gives up its ID. The other two nodes are down until the copy has met its
/// original, because they could accept a copy whose probe has timed out.
fn run_copy_until_it_gives_up(cluster: &mut Cluster, clone: usize) {
    snapshot(&cluster.nodes[2], &cluster.nodes[clone].data);
    cluster.nodes[..2].iter_mut().for_each(Member::kill);
    start_until(&mut cluster.nodes[clone], |_| {}, |node| has_problem(node, "its disk is a copy"));
    cluster.nodes[..2].iter_mut().for_each(Member::start);
    assert_eq!(cluster.nodes[clone].wait().code(), Some(1));
}

fn wait_for_doctor(operator: &Operator, words: &str) {
    wait::until_true(&format!("doctor reports \"{words}\""), || {
        String::from_utf8_lossy(&operator.scatterctl(&["doctor"]).stdout).contains(words)
    });
}

fn value(node: &Member, key: &str) -> String {
    String::from_utf8(get_with_retries(node.http, key).expect("the key exists")).expect("text")
}

fn has_set_aside(node: &Member) -> bool {
    node.data.join("set-aside-1").exists()
}

fn revive(path: &Path, flags: &[&str]) -> Output {
    Command::new(programs::path("scatter-node")).arg("revive").arg(path).args(flags).output().expect("it runs")
}

/// Writes until `witness` has stored a later state of its peers twice. The second state is newer than this call.
fn write_until_witnessed(cluster: &Cluster, witness: usize) {
    let evidence = || std::fs::read(cluster.nodes[witness].data.join("lineage")).unwrap_or_default();
    for _ in 0..3 {
        let before = evidence();
        wait::until_true("the evidence changes", || {
            put_with_retries(cluster.nodes[witness].http, "traffic", b"x");
            evidence() != before
        });
    }
}

/// Starts a node that gives up its ID, and then starts it as a new node.
fn start_until_replaced(node: &mut Member) {
    node.start();
    assert_eq!(node.wait().code(), Some(1), "{}", node.log_tail());
    node.start();
    node.wait_ready();
    assert!(has_set_aside(node));
}

#[test]
fn restored_node_waits_for_a_majority_and_is_replaced() {
    let mut cluster = Cluster::start(3);
    let operator = Operator { admin: cluster.start_admin() };
    let leader = cluster.leader();
    let (restored, absent) = ((leader + 1) % 3, (leader + 2) % 3);
    put_with_retries(cluster.nodes[leader].http, "balance", b"old");
    let (copy, old_id) = (snapshot_of(&cluster, restored), cluster.nodes[restored].id());
    write_until_witnessed(&cluster, leader);
    cluster.nodes[absent].kill();
    put_with_retries(cluster.nodes[leader].http, "balance", b"acknowledged");
    cluster.nodes[restored].kill();
    assert!(cluster.nodes[leader].terminate().success());
    restore(&cluster.nodes[restored], &copy);

    // The only witness has restarted too, and the group has no majority without the restored node.
    cluster.nodes[leader].start();
    wait_for_problem(&cluster.nodes[leader], "no leader");
    cluster.nodes[restored].start();
    wait_for_problem(&cluster.nodes[restored], "its disk was rolled back");
    wait_for_doctor(&operator, "does not vote");
    assert_eq!(cluster.nodes[restored].id(), old_id);
    // Neither process has seen a leader, so neither shows a backup follower that the history has continued.
    assert_eq!(http::get(cluster.nodes[leader].http, "/v1/boots").expect("a reply").status, 503);

    cluster.nodes[absent].start();
    assert_eq!(cluster.nodes[restored].wait().code(), Some(1));
    cluster.nodes[restored].start();
    wait::until_true("the old ID is replaced", || !cluster.group().1.contains(&old_id));
    assert!(has_set_aside(&cluster.nodes[restored]));
    assert_eq!(value(&cluster.nodes[restored], "balance"), "acknowledged");
    operator.wait_for_agreement();
    wait::until_true("doctor finds nothing", || operator.scatterctl(&["doctor"]).status.success());
}

#[test]
fn late_witness_keeps_the_lost_write_and_doctor_reports_it() {
    let mut cluster = Cluster::start(3);
    let operator = Operator { admin: cluster.start_admin() };
    put_with_retries(cluster.nodes[0].http, "balance", b"old");
    cluster.nodes[1].kill();
    let copy = snapshot_of(&cluster, 2);
    put_with_retries(cluster.nodes[0].http, "balance", b"acknowledged");
    write_until_witnessed(&cluster, 0);
    cluster.nodes[2].kill();
    assert!(cluster.nodes[0].terminate().success());
    restore(&cluster.nodes[2], &copy);
    cluster.nodes[1..].iter_mut().for_each(Member::start);
    assert_eq!(value(&cluster.nodes[1], "balance"), "old");
    // Until a write is acknowledged, only the leader may know that its mark is decided.
    put_with_retries(cluster.nodes[1].http, "other", b"new");

    // Only the restored node can tell the witness which disk was rolled back.
    cluster.nodes[1].process_ref().pause();
    cluster.nodes[0].start();
    wait_for_problem(&cluster.nodes[0], "lost when");
    cluster.nodes[1].process_ref().resume();
    wait_for_doctor(&operator, "acknowledged writes may have been lost");
    assert_eq!(value(&cluster.nodes[0], "balance?consistency=any"), "acknowledged");
    wait::until_true("a working node exports the finding", || {
        http::metric(cluster.nodes[2].http, r#"scatter_disk_findings{kind="possibly_lost_writes"}"#) == Some(1)
    });
    put_with_retries(cluster.nodes[1].http, "balance", b"new");
}

/// Splits the group without the second node, stops all nodes, and restores the third node's disk from before the split.
fn lose_a_split(cluster: &mut Cluster, operator: &Operator) {
    put_with_retries(cluster.nodes[0].http, "balance", b"old");
    let (group, _) = cluster.group();
    cluster.nodes[1].kill();
    let copy = snapshot_of(cluster, 2);
    put_with_retries(cluster.nodes[0].http, "balance", b"acknowledged");
    operator.run_operation(&group, "split", r#"{"at":"01"}"#);
    put_with_retries(cluster.nodes[0].http, "balance", b"in the child");
    wait::until_true("the witness has the write", || {
        value(&cluster.nodes[0], "balance?consistency=any") == "in the child"
    });
    cluster.nodes[2].kill();
    assert!(cluster.nodes[0].terminate().success());
    restore(&cluster.nodes[2], &copy);
}

#[test]
fn witness_of_a_lost_split_is_held_and_changes_nothing() {
    let mut cluster = Cluster::start(3);
    let operator = Operator { admin: cluster.start_admin() };
    lose_a_split(&mut cluster, &operator);
    cluster.nodes[1..].iter_mut().for_each(Member::start);
    put_with_retries(cluster.nodes[1].http, "balance", b"new");

    cluster.nodes[0].start();
    wait_for_problem(&cluster.nodes[0], "it may hold writes that the cluster lost");
    assert_eq!(value(&cluster.nodes[0], "balance?consistency=any"), "in the child");
    for node in &cluster.nodes[1..] {
        assert_eq!(value(node, "balance"), "new");
        assert_eq!(node.status()["replicas"].as_array().map(Vec::len), Some(1));
    }
}

#[test]
fn node_that_has_lost_a_split_resumes_once_it_is_revived() {
    let mut cluster = Cluster::start(3);
    let operator = Operator { admin: cluster.start_admin() };
    lose_a_split(&mut cluster, &operator);
    cluster.nodes[0].start();
    wait_for_problem(&cluster.nodes[0], "no leader");
    cluster.nodes[2].start();
    wait_for_problem(&cluster.nodes[2], "a split, merge or change of members that the disk lacks");

    cluster.nodes.iter_mut().filter(|node| node.is_running()).for_each(|node| assert!(node.terminate().success()));
    assert!(revive(&cluster.nodes[2].data, &["--unsafe"]).status.success());
    cluster.nodes.iter_mut().for_each(Member::start);
    assert_eq!(value(&cluster.nodes[0], "balance"), "in the child");
    put_with_retries(cluster.nodes[2].http, "balance", b"new");
}

/// Follows "Restore all volumes from snapshots" in `docs/how-to/disk-copies.md`.
#[test]
fn cluster_starts_from_snapshots_of_different_moments() {
    let mut cluster = Cluster::start(3);
    put_with_retries(cluster.nodes[0].http, "before", b"the snapshots");
    let ids = Vec::from_iter(cluster.nodes.iter().map(Member::id));
    let leader = cluster.leader();
    // The last snapshot has seen later states of both other nodes.
    let order = [(leader + 1) % 3, (leader + 2) % 3, leader];
    let mut copies = vec![snapshot_of(&cluster, order[0]), snapshot_of(&cluster, order[1])];
    for paused in &order[..2] {
        // These writes need the node that is not paused.
        cluster.nodes[*paused].process_ref().pause();
        write_until_witnessed(&cluster, leader);
        cluster.nodes[*paused].process_ref().resume();
    }
    copies.push(snapshot_of(&cluster, leader));
    cluster.nodes.iter_mut().for_each(Member::kill);
    for (index, copy) in order.into_iter().zip(&copies).rev() {
        restore(&cluster.nodes[index], copy);
        cluster.nodes[index].start();
        if index == leader {
            wait_for_problem(&cluster.nodes[leader], "");
        } else if index == order[1] {
            wait_for_problem(&cluster.nodes[index], "its disk was rolled back");
        }
    }
    cluster.wait_ready();
    assert_eq!(Vec::from_iter(cluster.nodes.iter().map(Member::id)), ids);
    assert_eq!(value(&cluster.nodes[0], "before"), "the snapshots");
    let operator = Operator { admin: cluster.start_admin() };
    operator.wait_for_agreement();
    wait_for_doctor(&operator, "acknowledged writes may have been lost");
    // The restored nodes are ordinary voters again.
    cluster.nodes[leader].kill();
    put_with_retries(cluster.nodes[order[0]].http, "after", b"the restore");
}

/// Follows "Make a staging cluster" in `docs/how-to/disk-copies.md`, but without a cluster name of its own.
#[test]
fn staging_cluster_from_copied_disks_leaves_production_alone() {
    let mut production = Cluster::start(3);
    put_with_retries(production.nodes[0].http, "owner", b"snapshot");
    let ids = Vec::from_iter(production.nodes.iter().map(Member::id));
    let mut staging = Cluster::prepare(3, &[]);
    // Each node stays paused until its disk is copied, so that all copies show the same moment.
    production.nodes.iter().for_each(|node| node.process_ref().pause());
    for (node, copy) in production.nodes.iter().zip(&staging.nodes) {
        snapshot(node, &copy.data);
    }
    // A copy looks most like a moved node while its original is down.
    production.nodes[2].kill();
    put_with_retries(production.nodes[0].http, "owner", b"production");
    let workload = Workload::start(2, &production.addresses()[..2]);
    staging.start_nodes();
    let gateway = staging.start_gateway();
    assert_eq!(get_with_retries(gateway, "owner").as_deref(), Some(&b"snapshot"[..]));
    for to in staging.addresses().into_iter().chain([gateway]) {
        put_with_retries(to, "owner", b"staging");
    }
    // A node that joins staging receives a configuration with production's addresses.
    let (joiner, operator) = (staging.push_node(&[]), Operator { admin: staging.start_admin() });
    staging.nodes[joiner].start();
    staging.nodes[joiner].wait_ready();
    wait::until_true("the new node has a replica", || {
        drop(operator.scatterctl(&["members", "--yes", &staging.group().0, "--add", &staging.nodes[joiner].id()]));
        staging.group().1.contains(&staging.nodes[joiner].id())
    });
    let mut fresh = staging.gateway.take().expect("a gateway");
    fresh.set("cluster.seeds", &staging.nodes[joiner].peer.to_string());
    fresh.restart();
    assert_eq!(value(&fresh, "owner"), "staging");
    production.nodes[2].start();
    production.wait_ready();
    workload.finish(&production.addresses());
    for index in 0..3 {
        staging.nodes[index].restart();
        production.nodes[index].restart();
        production.wait_ready();
        assert_eq!(value(&production.nodes[index], "owner"), "production");
    }
    assert_eq!(get_with_retries(gateway, "owner").as_deref(), Some(&b"staging"[..]));
    assert_eq!(Vec::from_iter(production.nodes.iter().map(Member::id)), ids);
}

#[test]
fn copy_that_advertises_its_originals_address_gives_up_its_id() {
    let mut cluster = Cluster::start(3);
    let (id, address, clone) = (cluster.nodes[2].id(), cluster.nodes[2].peer.to_string(), cluster.push_node(&[]));
    cluster.nodes[clone].set("peer.advertise", &address);
    run_copy_until_it_gives_up(&mut cluster, clone);
    // The restart makes the original shake hands again.
    cluster.nodes[1].restart();
    cluster.nodes[0].kill();
    put_with_retries(cluster.nodes[2].http, "owner", b"production");
    assert_eq!(cluster.nodes[2].id(), id);
}

#[test]
fn copy_of_a_running_node_gives_up_its_id() {
    let mut cluster = Cluster::start(3);
    put_with_retries(cluster.nodes[0].http, "owner", b"production");
    let (id, clone) = (cluster.nodes[2].id(), cluster.push_node(&[]));
    run_copy_until_it_gives_up(&mut cluster, clone);
    cluster.nodes[clone].start();
    cluster.nodes[clone].wait_ready();
    assert!(has_set_aside(&cluster.nodes[clone]));
    assert_ne!(cluster.nodes[clone].id(), id);
    // The original still votes.
    cluster.nodes[0].kill();
    put_with_retries(cluster.nodes[2].http, "owner", b"still production");
    assert_eq!(cluster.nodes[2].id(), id);
}

#[test]
fn node_with_set_aside_data_founds_nothing_until_revived() {
    let mut cluster = Cluster::start(1);
    let node = &mut cluster.nodes[0];
    put_with_retries(node.http, "only", b"copy");
    let (id, aside) = (node.id(), node.data.join("set-aside-1"));
    assert!(node.terminate().success());
    std::fs::create_dir(&aside).expect("created");
    for part in ["log", "store"] {
        std::fs::rename(node.data.join(part), aside.join(part)).expect("moved");
    }
    node.start();
    wait_for_problem(node, "it has set-aside data");
    assert_eq!(revive(&aside, &["--unsafe"]).status.code(), Some(1), "the node is running");
    node.kill();
    let refused = revive(&aside, &[]);
    assert!(refused.status.code() == Some(2) && String::from_utf8_lossy(&refused.stderr).contains("RISK"));
    assert!(revive(&aside, &["--unsafe"]).status.success());
    node.start();
    assert_eq!((value(node, "only"), node.id()), ("copy".to_owned(), id));
}

#[test]
fn node_that_gave_up_its_id_is_revived() {
    let mut cluster = Cluster::start_with(3, &scatter_e2e::cluster::NO_POLICIES);
    put_with_retries(cluster.nodes[0].http, "key", b"value");
    let (id, copy) = (cluster.nodes[2].id(), snapshot_of(&cluster, 2));
    cluster.nodes[2].restart();
    cluster.wait_ready();
    cluster.nodes[2].kill();
    restore(&cluster.nodes[2], &copy);
    start_until_replaced(&mut cluster.nodes[2]);
    cluster.nodes.iter_mut().for_each(Member::kill);
    assert!(revive(&cluster.nodes[2].data.join("set-aside-1"), &["--unsafe"]).status.success());
    cluster.start_nodes();
    cluster.wait_ready();
    assert_eq!((value(&cluster.nodes[2], "key"), cluster.nodes[2].id()), ("value".to_owned(), id));
}

#[test]
fn first_node_founds_no_second_cluster_after_losing_its_disk() {
    let mut cluster = Cluster::start(1);
    put_with_retries(cluster.nodes[0].http, "lock", b"held");
    let (old, cluster_id) = (cluster.nodes[0].id(), text(&cluster.nodes[0].status()["cluster"]["id"]));
    for _ in 0..3 {
        let index = cluster.push_node(&[]);
        cluster.nodes[index].start();
    }
    wait::until_true("the group has three voters", || cluster.group().1.len() == 3);
    let operator = Operator { admin: cluster.start_admin() };
    // The new voters must know of their votes before the first node is lost.
    cluster.wait_ready();
    operator.wait_for_agreement();
    cluster.nodes[0].kill();
    // No group expects the node any more when it returns.
    wait::until_true("the node is removed", || {
        drop(operator.scatterctl(&["remove-node", &old, "--yes"]));
        !cluster.group().1.contains(&old)
    });
    let first = &mut cluster.nodes[0];
    let lose_disk = |node: &Member| std::fs::remove_dir_all(&node.data).expect("the disk is lost");
    start_until(first, lose_disk, |node| has_problem(node, &format!("expects a member of cluster {cluster_id}")));

    first.set("cluster.id", &cluster_id);
    first.restart();
    assert_eq!(value(first, "lock"), "held");
    first.set("cluster.id", &format!("{:032x}", 7));
    assert!(first.terminate().success());
    first.start();
    assert_eq!(first.wait().code(), Some(1));
    assert!(first.output().contains("`cluster.id`") && !has_set_aside(first));
}
