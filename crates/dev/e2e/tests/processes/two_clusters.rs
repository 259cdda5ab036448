//! Gateways and the admin server stay with their cluster when another one has the same name.

use crate::disk_copies::start_until;
use scatter_e2e::cluster::{Cluster, Member, get_with_retries, put_with_retries, text};
use scatter_e2e::operator::Operator;
use scatter_e2e::{http, wait};

/// Starts a cluster whose key `owner` has the value `name`. Returns the cluster and its ID.
fn named(name: &str, nodes: usize) -> (Cluster, String) {
    let cluster = Cluster::start(nodes);
    put_with_retries(cluster.nodes[0].http, "owner", name.as_bytes());
    let id = text(&cluster.nodes[0].status()["cluster"]["id"]);
    (cluster, id)
}

fn owner(server: &mut Member) -> String {
    server.wait_ready();
    String::from_utf8(get_with_retries(server.http, "owner").expect("a value")).expect("text")
}

fn is_unready(server: &Member, reason: &str) -> bool {
    http::get(server.http, "/readyz").is_ok_and(|reply| reply.status == 503 && reply.text().contains(reason))
}

fn wait_unready(server: &Member, reason: &str) {
    wait::until_true(&format!("/readyz says `{reason}`"), || is_unready(server, reason));
}

fn doctor(operator: &Operator) -> String {
    String::from_utf8_lossy(&operator.scatterctl(&["doctor"]).stdout).into_owned()
}

#[test]
fn servers_refuse_a_cluster_that_replaces_theirs_until_they_restart() {
    let (mut cluster, first) = named("first", 1);
    cluster.start_gateway();
    let operator = Operator { admin: cluster.start_admin() };
    wait::until_true("doctor names the cluster", || doctor(&operator).contains(&format!("Cluster ID: {first}")));
    let node = &mut cluster.nodes[0];
    node.kill();
    std::fs::remove_dir_all(&node.data).expect("a data directory");
    node.start();
    node.wait_ready();
    put_with_retries(node.http, "owner", b"second");
    for server in cluster.gateway.iter().chain(&cluster.admin) {
        wait_unready(server, &format!("no node of cluster {first} responds"));
        wait_unready(server, "restart this program");
    }
    wait::until_true("doctor names the seed", || doctor(&operator).contains("belongs to another cluster"));
    let gateway = cluster.gateway.as_mut().expect("a gateway");
    assert_eq!(http::get(gateway.http, "/v1/kv/owner").expect("a reply").status, 503);
    gateway.restart();
    assert_eq!(owner(gateway), "second");
}

#[test]
fn a_starting_server_follows_its_pin_or_a_majority_of_its_seeds() {
    let (mut large, large_id) = named("large", 2);
    let (small, small_id) = named("small", 1);
    let all = format!("{},{},127.0.0.1:1", small.peers(), large.peers());
    let tie = format!("{},{}", small.peers(), large.nodes[0].peer);

    let operator = Operator { admin: large.start_admin_with(&[("cluster.seeds", &all), ("cluster.id", &large_id)]) };
    let finding = format!("{} belongs to another cluster, {small_id}", small.peers());
    wait::until_true("doctor names the seed", || doctor(&operator).contains(&finding));

    let gateway = large.prepare_gateway();
    gateway.set("cluster.seeds", &tie);
    start_until(gateway, |_| {}, |gateway| is_unready(gateway, "none has a majority"));

    gateway.set("cluster.seeds", &all);
    start_until(gateway, |_| {}, |it| http::get(it.http, "/v1/kv/owner").is_ok_and(|reply| reply.text() == "large"));
    gateway.wait_for_log("ignoring seeds that belong to another cluster");

    gateway.set("cluster.id", &small_id);
    gateway.restart();
    assert_eq!(owner(gateway), "small");
}

#[test]
fn doctor_warns_of_a_sole_founder_once_the_cluster_has_grown() {
    let (mut cluster, id) = named("first", 1);
    let operator = Operator { admin: cluster.start_admin() };
    let warns = || doctor(&operator).contains("only entry of its `cluster.founders`");
    assert!(!warns());
    let second = cluster.push_node(&[]);
    cluster.nodes[second].start();
    wait::until_true("doctor warns", warns);
    cluster.nodes[0].set("cluster.id", &id);
    cluster.nodes[0].restart();
    cluster.wait_ready();
    assert_eq!(cluster.nodes[0].status()["sole_founder"], false);
}
