//! An operator holds the feature level.

use scatter_e2e::cluster::Cluster;
use scatter_e2e::cuts::expect_status;
use scatter_e2e::http::Request;
use scatter_e2e::wait;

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
