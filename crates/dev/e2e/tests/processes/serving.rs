//! Normal operation: reads, writes, clean restarts and stale reads.

use scatter_e2e::cluster::{Cluster, get_with_retries, put_with_retries};
use scatter_e2e::http::{self, Request};
use scatter_e2e::wait;

#[test]
fn all_servers_serve_data_across_restarts() {
    let mut cluster = Cluster::start(3);
    let mut addresses = cluster.addresses();
    addresses.push(cluster.start_gateway());
    for (number, address) in addresses.iter().enumerate() {
        let key = format!("from/{number}");
        let reply = http::put(*address, &key, &[number as u8, 0, 255]).expect("a reply");
        assert_eq!((reply.status, reply.version().is_some()), (201, true), "{}", reply.text());
    }
    let expect_data_at = |addresses: &[std::net::SocketAddr]| {
        for address in addresses {
            for number in 0..4 {
                let found = get_with_retries(*address, &format!("from/{number}"));
                assert_eq!(found.as_deref(), Some(&[number, 0, 255][..]), "through {address}");
            }
            assert_eq!(get_with_retries(*address, "nowhere"), None);
        }
    };
    expect_data_at(&addresses);

    let ids: Vec<String> = cluster.nodes.iter().map(|node| node.id()).collect();
    let boots: Vec<u64> = cluster.nodes.iter().map(|node| boot(&node.status())).collect();
    let group = cluster.group();
    assert_eq!(group.1.len(), 3);
    for node in &mut cluster.nodes {
        assert_eq!(node.terminate().code(), Some(0), "{} must exit cleanly", node.name);
        node.start();
        node.wait_ready();
    }
    expect_data_at(&addresses);
    for node in &mut cluster.nodes {
        node.terminate();
    }
    cluster.start_nodes();
    cluster.wait_ready();
    expect_data_at(&addresses);
    assert_eq!(cluster.nodes.iter().map(|node| node.id()).collect::<Vec<_>>(), ids, "IDs must survive restarts");
    assert_eq!(cluster.group(), group);
    for (node, before) in cluster.nodes.iter().zip(boots) {
        assert_eq!(boot(&node.status()), before + 2, "each start must increment the boot counter");
    }
    let deleted = Request::new("DELETE", "/v1/kv/from/0").call(addresses[3]).expect("a reply");
    assert_eq!(deleted.status, 204);
    assert_eq!(get_with_retries(addresses[0], "from/0"), None);
}

fn boot(status: &serde_json::Value) -> u64 {
    status["node"]["boot"].as_u64().expect("a boot counter")
}

#[test]
fn terminated_leader_transfers_leadership() {
    let mut cluster = Cluster::start(3);
    put_with_retries(cluster.addresses()[0], "a", b"1");
    // With these long election timeouts, the followers campaign only on a leadership transfer.
    let leader = cluster.leader();
    for index in (0..3).filter(|index| *index != leader) {
        let node = &mut cluster.nodes[index];
        node.set("consensus.election_max_ms", "120000");
        node.set("consensus.election_min_ms", "60000");
        node.terminate();
        node.start();
        node.wait_ready();
    }
    assert_eq!(cluster.leader(), leader, "the leader must not have changed");
    let caught_up = |cluster: &Cluster| {
        let decided: Vec<_> =
            cluster.nodes.iter().map(|node| node.status()["replicas"][0]["applied"].as_u64()).collect();
        decided.iter().all(|slot| slot.is_some() && *slot == decided[0])
    };
    wait::until_true("all nodes have applied the same slots", || caught_up(&cluster));
    assert_eq!(cluster.nodes[leader].terminate().code(), Some(0));
    let next = cluster.leader();
    assert_ne!(next, leader);
    put_with_retries(cluster.nodes[next].http, "a", b"2");
    for index in (0..3).filter(|index| *index != leader) {
        assert_eq!(get_with_retries(cluster.nodes[index].http, "a").as_deref(), Some(&b"2"[..]));
    }
}

#[test]
fn follower_serves_stale_reads_and_reports_staleness() {
    let mut cluster = Cluster::start(3);
    put_with_retries(cluster.addresses()[0], "a", b"1");
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let address = cluster.nodes[follower].http;
    let read = |query: &str| {
        let path = format!("/v1/kv/a?{query}");
        Request::new("GET", &path).with_headers(&["Request-Timeout: 1s"]).call(address).expect("a reply")
    };
    wait::until_true("the follower serves the read locally", || {
        let own = || http::metric(address, "scatter_replica_reads_total{path=\"stale\"}");
        let before = own();
        let reply = read("consistency=bounded&max_staleness=1m");
        let has_age = reply.header("scatter-staleness").is_some_and(|age| age != "0ms");
        reply.status == 200 && reply.body == b"1" && has_age && own() > before
    });
    for index in (0..3).filter(|index| *index != follower) {
        cluster.nodes[index].kill();
    }
    let old = read("consistency=bounded&max_staleness=1h");
    assert_eq!((old.status, old.body.as_slice()), (200, &b"1"[..]), "{}", old.text());
    assert_eq!(old.header("scatter-consistency"), Some("bounded"));
    let any = read("consistency=any");
    assert_eq!((any.status, any.header("scatter-staleness").is_some()), (200, true));
    // The follower's staleness grows, because no leader is left to confirm that the follower is up to date. No other
    // node can serve the read.
    wait::until_true("the replica exceeds the staleness bound", || {
        read("consistency=bounded&max_staleness=1ms").status >= 500
    });
    assert!(read("").status >= 500);
}
