//! A node whose disk was wiped gets a new ID. A policy or an admin operation then makes it replace the old member.

use scatter_e2e::cluster::{Cluster, NO_POLICIES, get_with_retries, put_with_retries, text};
use scatter_e2e::http::{self, Request};
use scatter_e2e::operator::Operator;
use scatter_e2e::{programs, wait};
use serde_json::json;
use std::process::Command;

/// Kills a node, deletes its data and restarts it. Returns its old and new IDs.
fn wipe(cluster: &mut Cluster, index: usize) -> (String, String) {
    let before = cluster.nodes[index].id();
    let node = &mut cluster.nodes[index];
    node.kill();
    std::fs::remove_dir_all(&node.data).expect("data to wipe");
    node.start();
    node.wait_ready();
    let after = node.id();
    assert_ne!(before, after, "a wiped node must get a new ID");
    (before, after)
}

#[test]
fn wiped_node_does_not_vote_until_added() {
    let mut cluster = Cluster::start_with(3, &NO_POLICIES);
    let addresses = cluster.addresses();
    let admin = cluster.start_admin();
    for number in 0..20 {
        put_with_retries(addresses[number % 3], &format!("old/{number}"), number.to_string().as_bytes());
    }
    let (group, before) = cluster.group();

    let (old, new) = wipe(&mut cluster, 2);
    assert!(before.contains(&old));
    put_with_retries(addresses[2], "while", b"wiped");
    assert_eq!(cluster.group().1, before, "the membership must not change");
    expect_no_majority(&mut cluster, 1, 2);
    replace_through_the_api(&cluster, &group, &old, &new);
    expect_three_voters(&cluster, &old, &new);
    // With node 1 down, a majority needs the new node's vote.
    cluster.nodes[1].kill();
    put_with_retries(addresses[2], "while", b"two of three");
    cluster.nodes[1].start();
    cluster.nodes[1].wait_ready();

    let (old, new) = wipe(&mut cluster, 1);
    wait_until_listed(&cluster, &new);
    put_with_retries(addresses[2], "while", b"two of three");
    assert_eq!(Operator { admin }.wait_for_leaders(1), [group.as_str()]);
    let args = ["members", &group, "--add", &new, "--remove", &old, "--yes"];
    let run =
        Command::new(programs::path("scatterctl")).args(args).args(["--admin", &format!("http://{admin}")]).output();
    let run = run.expect("scatterctl");
    assert!(run.status.success(), "{}{}", String::from_utf8_lossy(&run.stdout), String::from_utf8_lossy(&run.stderr));
    expect_three_voters(&cluster, &old, &new);
    cluster.nodes[0].kill();
    for address in [addresses[1], addresses[2]] {
        for number in 0..20 {
            let found = get_with_retries(address, &format!("old/{number}"));
            assert_eq!(found, Some(number.to_string().into_bytes()), "through {address}");
        }
        assert_eq!(get_with_retries(address, "while").as_deref(), Some(&b"two of three"[..]));
    }
}

#[test]
fn wiped_node_replaces_old_member_without_delay() {
    let mut cluster = Cluster::start(3);
    put_with_retries(cluster.nodes[0].http, "a", b"1");
    let (old, new) = wipe(&mut cluster, 2);
    expect_three_voters(&cluster, &old, &new);
    assert_eq!(get_with_retries(cluster.nodes[2].http, "a").as_deref(), Some(&b"1"[..]));
}

#[test]
fn refused_connection_starts_the_repair_of_a_short_lived_node() {
    // Gossip needs longer than the test's timeout to declare a node dead.
    let settings =
        [("policy.short_lived_nodes", "true"), ("policy.target_size", "3"), ("gossip.suspect_for_ms", "300000")];
    let mut cluster = Cluster::start_with(3, &settings);
    put_with_retries(cluster.nodes[0].http, "a", b"1");
    for is_leader in [false, true] {
        let victim = (cluster.leader() + usize::from(!is_leader)) % 3;
        let dead = cluster.nodes[victim].id();
        let _ports = cluster.remove_node(victim);
        let spare = cluster.push_node(&settings);
        cluster.nodes[spare].start();
        expect_three_voters(&cluster, &dead, &cluster.nodes[spare].id());
        put_with_retries(cluster.nodes[spare].http, "b", b"2");
        assert_eq!(get_with_retries(cluster.nodes[spare].http, "a").as_deref(), Some(&b"1"[..]));
    }
}

#[test]
fn absence_timer_survives_cluster_restart() {
    // A dead member is replaced only after a delay that is longer than the test's timeout. The test therefore fails if
    // a restart resets the record of how long the dead member has been absent.
    let limit = wait::TIMEOUT + std::time::Duration::from_secs(5);
    let mut cluster = Cluster::start_with(3, &[("policy.replace_dead_after_ms", &limit.as_millis().to_string())]);
    let dead = cluster.nodes[2].id();
    let _ports = cluster.remove_node(2);
    let files: Vec<_> = cluster.nodes.iter().map(|node| node.data.join("absent-members")).collect();
    wait::until_true("the leader and the follower have saved the absence", || {
        files.iter().all(|file| std::fs::read_to_string(file).is_ok_and(|text| text.contains(&dead)))
    });
    for (node, file) in cluster.nodes.iter_mut().zip(files) {
        node.kill();
        std::fs::write(file, format!("{dead} {}\n", wait::TIMEOUT.as_secs())).expect("the count is advanced");
    }
    let spare = cluster.push_node(&[]);
    cluster.start_nodes();
    expect_three_voters(&cluster, &dead, &cluster.nodes[spare].id());
}

/// Stops node `down` and checks that no write is acknowledged. Node `wiped` must not vote, so no majority remains.
fn expect_no_majority(cluster: &mut Cluster, down: usize, wiped: usize) {
    cluster.nodes[down].kill();
    for index in (0..3).filter(|index| *index != down) {
        let put = Request::new("PUT", "/v1/kv/minority").with_headers(&["Request-Timeout: 1500ms"]).with_body(b"x");
        let reply = put.call(cluster.nodes[index].http).expect("a reply");
        assert!(matches!(reply.status, 503 | 504), "{}: {}", reply.status, reply.text());
        assert_eq!(reply.header("content-type"), Some("application/problem+json"));
    }
    assert_eq!(cluster.nodes[wiped].role(), "", "a wiped node does not vote");
    cluster.nodes[down].start();
    cluster.wait_ready();
}

/// Waits until the admin server lists the new node as alive.
fn wait_until_listed(cluster: &Cluster, new: &str) {
    let admin = cluster.admin.as_ref().expect("the server was started").http;
    wait::until_true("the admin server lists the new node", || {
        let nodes = http::get(admin, "/v1/nodes").expect("a reply").json();
        nodes["nodes"]
            .as_array()
            .is_some_and(|nodes| nodes.iter().any(|node| text(&node["id"]) == new && node["state"] == "alive"))
    });
}

fn replace_through_the_api(cluster: &Cluster, group: &str, old: &str, new: &str) {
    let admin = cluster.admin.as_ref().expect("the server was started").http;
    wait_until_listed(cluster, new);
    let operator = Operator { admin };
    let body = json!({ "add": [new], "remove": [old] }).to_string();
    let plan = operator.run_operation(group, "members?dry_run=true", &body);
    assert_eq!(plan["members"].as_array().map(Vec::len), Some(3));
    operator.run_operation(group, "members", &body);
}

fn expect_three_voters(cluster: &Cluster, old: &str, new: &str) {
    wait::until_true("the new node is one of three voters", || {
        let voters = cluster.group().1;
        voters.len() == 3 && voters.iter().any(|voter| voter == new) && voters.iter().all(|voter| voter != old)
    });
}
