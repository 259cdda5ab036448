//! Cluster bootstrap creates at most one cluster, even if `cluster.founders` is misconfigured.

use scatter_e2e::cluster::{Cluster, Member, get_with_retries, put_with_retries, text};
use scatter_e2e::http::{self, Request};
use scatter_e2e::wait;

/// Returns the ID of the cluster that the node belongs to, if any.
fn cluster_id(node: &Member) -> Option<String> {
    node.status()["cluster"]["id"].as_str().map(str::to_owned)
}

fn problem(node: &Member) -> String {
    node.status()["problem"].as_str().unwrap_or_default().to_owned()
}

#[test]
fn conflicting_member_lists_block_bootstrap() {
    let mut cluster = Cluster::prepare(3, &[]);
    let all = cluster.peers();
    // Each node gets a different `cluster.founders` list. The node with the smallest ID proposes its list, and the
    // others reject it.
    for (index, others) in [[0, 1], [1, 2], [2, 0]].into_iter().enumerate() {
        let list = others.map(|other| cluster.nodes[other].peer.to_string()).join(",");
        cluster.nodes[index].set("cluster.founders", &list);
        cluster.nodes[index].set("cluster.seeds", &all);
    }
    cluster.start_nodes();
    wait::until_true("a node reports the conflicting lists", || {
        cluster.nodes.iter().any(|node| problem(node).contains("founders"))
    });
    for node in &mut cluster.nodes {
        assert_eq!(cluster_id(node), None, "{}", node.output());
        let ready = http::get(node.http, "/readyz").expect("a reply");
        assert_eq!(ready.status, 503, "{}", ready.text());
        // A node cannot change its list of initial members once it has durably promised to bootstrap with that list, so
        // wipe its data. No cluster exists yet, so nothing is lost.
        node.kill();
        node.set("cluster.founders", &all);
        std::fs::remove_dir_all(&node.data).expect("data to wipe");
    }
    cluster.start_nodes();
    cluster.wait_ready();
    expect_one_cluster(&cluster);
    put_with_retries(cluster.nodes[0].http, "a", b"1");
    assert_eq!(get_with_retries(cluster.nodes[2].http, "a").as_deref(), Some(&b"1"[..]));
}

fn expect_one_cluster(cluster: &Cluster) {
    let ids: Vec<Option<String>> = cluster.nodes.iter().map(cluster_id).collect();
    assert!(ids[0].is_some() && ids.iter().all(|id| *id == ids[0]), "the nodes are not in one cluster: {ids:?}");
}

#[test]
fn joining_node_reports_unreachable_seeds() {
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.start_nodes();
    cluster.wait_ready();
    let seed = cluster.nodes[0].peer.to_string();
    let new_node = cluster.push_node(&[]);
    cluster.nodes[new_node].set("cluster.seeds", &seed);
    cluster.nodes[0].kill();
    cluster.nodes[new_node].start();
    let node = &cluster.nodes[new_node];
    wait::until_true("/readyz and /v1/status report the problem", || {
        let ready = http::get(node.http, "/readyz").map(|ready| (ready.status, ready.text().contains(&seed)));
        ready.is_ok_and(|ready| ready == (503, true)) && problem(node).contains(&seed)
    });
    wait::until_true("the node logs a warning", || {
        let output = node.output();
        output.lines().any(|line| line.contains("WARN") && line.contains("its seeds") && line.contains(&seed))
    });
    cluster.nodes[0].start();
    cluster.nodes[new_node].wait_ready();
    wait::until_true("the problem clears", || problem(&cluster.nodes[new_node]).is_empty());
}

#[test]
fn node_omitted_by_other_initial_members_joins() {
    let mut cluster = Cluster::prepare(3, &[]);
    let all = cluster.peers();
    let two = format!("{},{}", cluster.nodes[0].peer, cluster.nodes[1].peer);
    for node in &mut cluster.nodes[..2] {
        node.set("cluster.founders", &two);
        node.set("cluster.seeds", &all);
    }
    cluster.start_nodes();
    for node in &mut cluster.nodes[..2] {
        node.wait_ready();
    }
    put_with_retries(cluster.nodes[0].http, "a", b"1");
    // The third node normally discovers the cluster and joins. If that node's random ID is the smallest, the node might
    // already have promised to bootstrap with its own list of initial members. It can then join only after its data is
    // wiped.
    let third = &mut cluster.nodes[2];
    let needs_wipe = wait::until("the third node joins or reports that it must be wiped", || {
        let is_stuck = problem(third).contains("start this node on an empty data directory");
        (is_stuck || cluster_id(third).is_some()).then_some(is_stuck)
    });
    if needs_wipe {
        third.kill();
        std::fs::remove_dir_all(&third.data).expect("data to wipe");
        third.start();
    }
    third.wait_ready();
    assert_eq!(third.role(), "", "the node must join without a replica");
    expect_one_cluster(&cluster);
    assert_eq!(get_with_retries(cluster.nodes[2].http, "a").as_deref(), Some(&b"1"[..]));
}

#[test]
fn bootstrap_needs_all_initial_members() {
    let mut cluster = Cluster::prepare(3, &[]);
    cluster.nodes[0].start();
    let node = &cluster.nodes[0];
    assert_eq!(cluster_id(node), None);
    let ready = http::get(node.http, "/readyz").expect("a reply");
    assert_eq!(ready.status, 503, "{}", ready.text());
    let put = Request::new("PUT", "/v1/kv/a").with_headers(&["Request-Timeout: 1s"]).with_body(b"x");
    let reply = put.call(node.http).expect("a reply");
    assert!(matches!(reply.status, 503 | 504), "{}: {}", reply.status, reply.text());
    assert!(reply.is_not_applied(), "{}", reply.text());
    cluster.nodes[1].start();
    cluster.nodes[2].start();
    cluster.wait_ready();
    put_with_retries(cluster.nodes[0].http, "a", b"1");
}

#[test]
fn wiped_sole_member_does_not_bootstrap_again() {
    let mut cluster = Cluster::start(1);
    put_with_retries(cluster.nodes[0].http, "a", b"1");
    let second = cluster.push_node(&[]);
    cluster.nodes[second].start();
    cluster.nodes[second].wait_ready();
    let ring = cluster_id(&cluster.nodes[0]);
    assert!(ring.is_some());
    assert_eq!(cluster_id(&cluster.nodes[second]), ring, "the second node found the cluster");

    let seeds = cluster.peers();
    let founder = &mut cluster.nodes[0];
    let before = founder.id();
    founder.kill();
    std::fs::remove_dir_all(&founder.data).expect("data to wipe");
    founder.set("cluster.seeds", &seeds);
    founder.start();
    founder.wait_ready();
    assert_ne!(founder.id(), before);
    assert_eq!(cluster_id(founder), ring, "the node bootstrapped a second cluster");
    assert_eq!(founder.role(), "", "the wiped node must not create an empty replica");
    let reply = Request::new("GET", "/v1/kv/a").with_headers(&["Request-Timeout: 1s"]).call(founder.http);
    let reply = reply.expect("a reply");
    assert!(matches!(reply.status, 503 | 504), "{}: {}", reply.status, reply.text());
}

#[test]
fn node_with_other_cluster_name_is_rejected() {
    let mut cluster = Cluster::start(1);
    put_with_retries(cluster.nodes[0].http, "a", b"1");
    let mut others = Cluster::prepare(1, &[]);
    let seeds = format!("{},{}", cluster.peers(), others.peers());
    let foreign_node = &mut others.nodes[0];
    foreign_node.set("cluster.name", "another");
    foreign_node.set("cluster.founders", "");
    foreign_node.set("cluster.seeds", &seeds);
    foreign_node.start();
    wait::until_true("either node logs the rejection", || {
        cluster.nodes[0].output().contains("another") || foreign_node.output().contains("rejected")
    });
    assert_eq!(cluster_id(foreign_node), None, "{}", foreign_node.output());
    let nodes = cluster.start_admin();
    let nodes = http::get(nodes, "/v1/nodes").expect("a reply").json();
    let ids: Vec<String> = nodes["nodes"].as_array().expect("nodes").iter().map(|node| text(&node["id"])).collect();
    assert_eq!(ids, [cluster.nodes[0].id()]);
}

#[test]
fn node_with_other_cluster_id_is_rejected() {
    let mut cluster = Cluster::start(1);
    put_with_retries(cluster.nodes[0].http, "a", b"ours");
    let mut others = Cluster::start(1);
    let foreign_node = &mut others.nodes[0];
    put_with_retries(foreign_node.http, "a", b"theirs");
    let rings = [cluster_id(&cluster.nodes[0]), cluster_id(foreign_node)];
    assert_ne!(rings[0], rings[1]);
    foreign_node.kill();
    foreign_node.set("cluster.seeds", &cluster.peers());
    foreign_node.start();
    foreign_node.wait_ready();
    wait::until_true("either node logs the rejection", || {
        [&cluster.nodes[0], foreign_node].iter().any(|node| node.output().contains("the cluster here is "))
    });
    assert_eq!([cluster_id(&cluster.nodes[0]), cluster_id(foreign_node)], rings);
    assert_eq!(get_with_retries(cluster.nodes[0].http, "a").as_deref(), Some(&b"ours"[..]));
    assert_eq!(get_with_retries(foreign_node.http, "a").as_deref(), Some(&b"theirs"[..]));
    let admin = cluster.start_admin();
    let nodes = http::get(admin, "/v1/nodes").expect("a reply").json();
    let ids: Vec<String> = nodes["nodes"].as_array().expect("nodes").iter().map(|node| text(&node["id"])).collect();
    assert_eq!(ids, [cluster.nodes[0].id()]);
}

#[test]
fn node_reports_that_it_is_not_an_initial_member() {
    let mut cluster = Cluster::prepare(2, &[]);
    let other = cluster.nodes[1].peer.to_string();
    let node = &mut cluster.nodes[0];
    node.set("cluster.founders", &other);
    node.set("cluster.seeds", &other);
    node.start();
    wait::until_true("/readyz and /v1/status report the problem", || {
        let ready = http::get(node.http, "/readyz");
        let has_message = |text: &str| text.contains("`cluster.founders` does not list this node");
        ready.is_ok_and(|ready| ready.status == 503 && has_message(&ready.text())) && has_message(&problem(node))
    });
    node.wait_for_log("`cluster.founders` does not list this node");
}

#[test]
fn bootstrap_without_seeds_reports_missing_members() {
    let mut cluster = Cluster::prepare(3, &[]);
    for node in &mut cluster.nodes {
        // This address is the default of `cluster.seeds`, so the node behaves as if no seeds were configured.
        node.set("cluster.seeds", "127.0.0.1:7001");
    }
    for node in &mut cluster.nodes[..2] {
        node.start();
    }
    let third = cluster.nodes[2].peer.to_string();
    wait::until_true("two nodes report that they are waiting for the third", || {
        cluster.nodes[..2].iter().all(|node| problem(node).ends_with(&format!(" {third}")))
    });
    cluster.nodes[2].start();
    cluster.wait_ready();
    assert_eq!(problem(&cluster.nodes[0]), "");
}
