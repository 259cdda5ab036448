//! An operator holds the feature level.

use scatter_e2e::cluster::{Cluster, NO_POLICIES, put_with_retries};
use scatter_e2e::cuts::expect_status;
use scatter_e2e::http::{self, Request};
use scatter_e2e::operator::Operator;
use scatter_e2e::{ports, wait};

#[test]
fn features_above_a_held_level_are_rejected_with_the_reason() {
    let mut cluster = Cluster::start_with(1, &[("cluster.max_feature_level", "3")]);
    let gateway = cluster.start_gateway();
    wait::until_true("level 3", || cluster.nodes[0].status()["replicas"][0]["feature_level"] == 3);
    expect_status(201, gateway, "PUT", "/v1/kv/key");
    for server in [gateway, cluster.nodes[0].http] {
        for (method, path) in [
            ("POST", "/v1/kv/counter?add=1"),
            ("POST", "/v1/cuts"),
            ("POST", "/v1/marks"),
            ("PUT", "/v1/last-restore-point?age=1s&every=1s"),
            ("POST", "/v1/version-floor?above=1"),
            ("POST", "/v1/sessions?ttl=10m"),
            ("GET", "/v1/watch?key=key"),
        ] {
            wait::until_true(&format!("{path} is rejected with the reason"), || {
                let reply = Request::new(method, path).call(server).expect("a reply");
                assert!(reply.status >= 500, "{path}: {}", reply.text());
                reply.status == 503 && reply.text().contains("upgrade-incomplete")
            });
        }
    }
}

#[test]
fn a_consul_session_without_a_ttl_is_rejected_below_level_8() {
    let consul = ports::reserve().expect("a port");
    let settings = [("cluster.max_feature_level", "7"), ("consul.listen", &consul.address.to_string())];
    let _cluster = Cluster::start_with(1, &settings);
    let create = |body: &str| {
        Request::new("PUT", "/v1/session/create").with_body(body.as_bytes()).call(consul.address).expect("a reply")
    };
    wait::until_true("a session with a TTL", || create(r#"{"TTL":"10s"}"#).status == 200);
    wait::until_true("a session without a TTL is rejected with the reason", || {
        let reply = create("{}");
        assert!(reply.status >= 500, "{}", reply.text());
        reply.text().contains("all nodes")
    });
}

#[test]
fn one_follower_holds_the_level_even_while_it_is_down() {
    let mut cluster = Cluster::prepare(3, &NO_POLICIES);
    cluster.nodes[2].set("cluster.max_feature_level", "6");
    cluster.start_nodes();
    cluster.wait_ready();
    let operator = Operator { admin: cluster.start_admin() };
    let level = |cluster: &Cluster| cluster.nodes[0].status()["replicas"][0]["feature_level"].as_u64();
    let holder = cluster.nodes[2].id();
    operator.run_operation(&cluster.group().0, "transfer-leader", &format!(r#"{{"to":"{}"}}"#, cluster.nodes[0].id()));
    wait::until_true("the level rises", || level(&cluster) >= Some(6));
    wait::until_true("doctor shows the hold", || {
        let report = operator.scatterctl(&["doctor"]).stdout;
        String::from_utf8_lossy(&report).contains(&format!("Node {holder} holds the feature level at 6."))
    });
    let held = Vec::from_iter(cluster.nodes.iter().map(|node| http::metric(node.http, "scatter_feature_level_held")));
    assert_eq!(held, [Some(0), Some(0), Some(6)]);
    assert!(cluster.nodes[2].terminate().success());
    operator.wait_node_state(&holder, "dead");
    put_with_retries(cluster.nodes[0].http, "key", b"value");
    assert_eq!(level(&cluster), Some(6));
}
