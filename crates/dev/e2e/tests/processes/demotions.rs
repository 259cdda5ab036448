//! With `policy.short_lived_nodes`, dead and stopping voters lose their votes but keep their data.

use scatter_e2e::cluster::{Cluster, Member, get_with_retries, put_with_retries};
use scatter_e2e::operator::Operator;
use scatter_e2e::process::Process;
use scatter_e2e::{http, wait};
use serde_json::Value;
use std::time::Duration;

/// Only a refused connection counts as a death, and a stopping node waits as long as the test does.
const SETTINGS: [(&str, &str); 5] = [
    ("policy.short_lived_nodes", "true"),
    ("gossip.suspect_for_ms", "300000"),
    ("http.drain_ms", "60000"),
    ("policy.leaders", "false"),
    ("policy.migrate", "false"),
];

/// Starts a group of five that may demote, and writes a key. Node 0 leads.
fn start(settings: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::start_with(5, &[&SETTINGS[..], settings].concat());
    put_with_retries(cluster.nodes[0].http, "a", b"1");
    wait::until_true("all nodes know each other, and the feature level has risen", || {
        cluster.nodes.iter().map(Member::status).all(|status| {
            status["lifetimes"]["nodes"] == 4 && status["replicas"][0]["feature_level"].as_u64() >= Some(9)
        })
    });
    let leader = cluster.leader();
    cluster.nodes.swap(0, leader);
    cluster
}

/// Returns the members with this role, as `observer` sees them.
fn members(observer: &Member, role: &str) -> Vec<Value> {
    let all = observer.status()["replicas"][0]["configuration"]["members"].as_array().cloned().unwrap_or_default();
    all.iter().filter(|member| member["role"] == role).map(|member| member["node"].clone()).collect()
}

/// Waits until every running node sees exactly the running nodes as voters.
fn wait_until_all_vote(cluster: &Cluster) {
    let running = || cluster.nodes.iter().filter(|node| node.is_running());
    let ids = Vec::from_iter(running().map(|node| Value::from(node.id())));
    wait::until_true("exactly the running nodes vote", || {
        let mut views = running().map(|node| members(node, "voter"));
        views.all(|voters| voters.len() == ids.len() && ids.iter().all(|id| voters.contains(id)))
    });
}

fn expect_service(node: &Member) {
    put_with_retries(node.http, "b", b"2");
    assert_eq!(get_with_retries(node.http, "a").as_deref(), Some(&b"1"[..]));
}

/// Returns the incarnation of each node's replica, which changes if the replica is discarded.
fn incarnations(cluster: &Cluster) -> Vec<u64> {
    let of = |node: &Member| node.status()["replicas"][0]["incarnation"].as_u64().expect("a replica");
    cluster.nodes.iter().map(of).collect()
}

fn expect_nothing_discarded(cluster: &Cluster, before: &[u64]) {
    expect_service(&cluster.nodes[0]);
    wait_until_all_vote(cluster);
    assert_eq!(incarnations(cluster), before);
}

/// Sends SIGTERM to all `nodes` before any of them can react, and waits for their exits.
fn stop_together(nodes: &mut [Member]) {
    for step in [Process::pause, Process::terminate, Process::resume] {
        nodes.iter().map(Member::process_ref).for_each(step);
    }
    for node in nodes {
        assert!(node.wait().success(), "{}", node.log_tail());
    }
}

/// Adds a spare node whose fsyncs outlast the test, so that it finishes no copy. Returns its index.
fn add_stuck_node(cluster: &mut Cluster) -> usize {
    let (spare, dir) = (cluster.push_node(&SETTINGS), cluster.dir().to_owned());
    let disk = cluster.nodes[spare].attach_disk(&dir).expect("a slow disk");
    cluster.nodes[spare].start();
    cluster.wait_ready();
    disk.delay_fsyncs(Duration::from_secs(600)).expect("a delay");
    spare
}

#[test]
fn three_of_five_voters_die_in_turn_during_a_copy() {
    let mut cluster = start(&[("policy.damping_ms", "1000")]);
    let spare = add_stuck_node(&mut cluster);
    let spare_id = Value::from(cluster.nodes[spare].id());
    cluster.nodes[4].kill();
    wait::until_true("the copy starts", || members(&cluster.nodes[1], "learner").contains(&spare_id));
    cluster.nodes[3].kill();
    wait::until_true("both dead voters are demoted", || members(&cluster.nodes[1], "voter").len() == 3);
    cluster.nodes[0].kill();
    expect_service(&cluster.nodes[1]);
    assert!(!members(&cluster.nodes[1], "voter").contains(&spare_id));

    cluster.nodes[spare].disk().expect("a slow disk").delay_fsyncs(Duration::ZERO).expect("no delay");
    cluster.nodes[spare].restart();
    for _ in 0..2 {
        let new = cluster.push_node(&SETTINGS);
        cluster.nodes[new].start();
    }
    wait_until_all_vote(&cluster);
    wait::until_true("the dead members are removed", || members(&cluster.nodes[1], "learner").is_empty());
    expect_service(&cluster.nodes[spare]);
}

#[test]
fn three_of_five_voters_stop_together() {
    let mut cluster = start(&[]);
    let before = incarnations(&cluster);
    stop_together(&mut cluster.nodes[..3]);
    expect_service(&cluster.nodes[3]);
    cluster.nodes[..3].iter_mut().for_each(Member::start);
    expect_nothing_discarded(&cluster, &before);
}

#[test]
fn voters_that_stop_during_a_drain_are_demoted() {
    let mut cluster = start(&[]);
    let operator = Operator { admin: cluster.start_admin() };
    let spare = add_stuck_node(&mut cluster);
    let (drained, spare_id) = (cluster.nodes[4].id(), Value::from(cluster.nodes[spare].id()));
    wait::until_true("the drain starts", || operator.try_node_operation(&drained, "drain").status == 200);
    wait::until_true("the copy starts", || members(&cluster.nodes[1], "learner").contains(&spare_id));
    stop_together(&mut cluster.nodes[2..5]);
    expect_service(&cluster.nodes[1]);
}

#[test]
fn paused_voters_get_their_votes_back() {
    let cluster = start(&[("gossip.suspect_for_ms", "1000")]);
    let before = incarnations(&cluster);
    cluster.nodes[3..].iter().map(Member::process_ref).for_each(Process::pause);
    wait::until_true("both paused voters are demoted", || members(&cluster.nodes[0], "learner").len() == 2);
    expect_service(&cluster.nodes[0]);
    cluster.nodes[3..].iter().map(Member::process_ref).for_each(Process::resume);
    expect_nothing_discarded(&cluster, &before);
}

#[test]
fn a_restarted_zone_votes_once_it_is_ready() {
    // A charged promotion would wait for longer than the test does.
    let mut cluster = start(&[("policy.operations_per_node", "1"), ("policy.budget_window_ms", "3600000")]);
    for _ in 0..2 {
        stop_together(&mut cluster.nodes[3..]);
        wait_until_all_vote(&cluster);
        cluster.nodes[3..].iter_mut().for_each(Member::start);
        for node in &cluster.nodes[3..] {
            wait::until_true("the node is ready", || http::get(node.http, "/readyz").is_ok_and(|it| it.status == 200));
            assert!(members(node, "voter").contains(&Value::from(node.id())));
        }
    }
    cluster.nodes[1..3].iter_mut().for_each(Member::kill);
    expect_service(&cluster.nodes[3]);
}

#[test]
fn a_rolling_restart_discards_nothing() {
    let mut cluster = start(&[]);
    let before = incarnations(&cluster);
    for index in 0..5 {
        assert!(cluster.nodes[index].terminate().success());
        expect_service(&cluster.nodes[(index + 1) % 5]);
        cluster.nodes[index].start();
        cluster.wait_ready();
    }
    expect_nothing_discarded(&cluster, &before);
}

#[test]
fn a_rolling_restart_beside_a_spare_node_copies_once_and_discards_nothing() {
    let patient = [("policy.damping_ms", "300000")];
    let mut cluster = start(&patient);
    let spare = cluster.push_node(&[&SETTINGS[..], &patient].concat());
    cluster.nodes[spare].start();
    let mut first_copy = None;
    for index in [4, 3, 2] {
        assert!(cluster.nodes[index].terminate().success());
        wait_until_all_vote(&cluster);
        cluster.nodes[index].start();
        wait_until_all_vote(&cluster);
        let now = incarnations(&cluster);
        assert_eq!(now[..spare], [now[0]; 5]);
        assert_eq!(now[spare], *first_copy.get_or_insert(now[spare]));
    }
    expect_service(&cluster.nodes[spare]);
}

#[test]
fn a_restart_of_all_nodes_discards_nothing() {
    let mut cluster = start(&[("http.drain_ms", "5000")]);
    let before = incarnations(&cluster);
    stop_together(&mut cluster.nodes);
    cluster.start_nodes();
    expect_nothing_discarded(&cluster, &before);
}

#[test]
fn a_recovery_keeps_the_demoted_members() {
    // A recovery needs gossip to declare the lost voters dead.
    let mut cluster = start(&[("gossip.suspect_for_ms", "4000")]);
    let (operator, group) = (Operator { admin: cluster.start_admin() }, cluster.group().0);
    let demoted = [3, 4].map(|index| cluster.nodes[index].id());
    cluster.nodes[3..].iter_mut().for_each(Member::kill);
    wait_until_all_vote(&cluster);
    cluster.nodes[..2].iter_mut().for_each(Member::kill);
    cluster.nodes[3..].iter_mut().for_each(Member::start);
    wait::until_true("the plan has all three survivors", || {
        let plan = operator.scatterctl(&["recover", &group, "--dry-run", "-o", "json"]).stdout;
        let plan: Value = serde_json::from_slice(&plan).unwrap_or_default();
        demoted.iter().all(|id| plan["survivors"].to_string().contains(id))
    });
    wait::until_true("the recovery succeeds", || {
        operator.scatterctl(&["recover", &group, "--unsafe", "--yes"]).status.success()
    });
    expect_service(&cluster.nodes[3]);
    wait::until_true("all three vote", || operator.voters().concat().len() == 3);
}

#[test]
fn operators_see_a_shrunken_group() {
    let mut cluster = start(&[]);
    cluster.nodes[3..].iter_mut().for_each(Member::kill);
    wait_until_all_vote(&cluster);
    let operator = Operator { admin: cluster.start_admin() };
    for (command, code, words) in [
        (&["doctor"][..], 1, "only 3 of 5 voters, and no node is spare"),
        (&["ring", "--check"][..], 1, "(learner) (unreachable)"),
        (&["ok-to-stop", "--any"][..], 4, "only 2 of its 5 copies"),
    ] {
        wait::until_true(words, || {
            let run = operator.scatterctl(command);
            run.status.code() == Some(code) && String::from_utf8_lossy(&run.stdout).contains(words)
        });
    }
    wait::until_true("two copies are missing", || {
        http::metric(operator.admin, "scatter_ring_missing_copies") == Some(2)
    });
}
