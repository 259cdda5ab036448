//! Each server exports exactly the metrics that `docs/reference/metrics.md` lists for it.

use scatter_e2e::cluster::{Cluster, NO_POLICIES, get_with_retries, put_with_retries, text};
use scatter_e2e::operator::Operator;
use scatter_e2e::{http, wait};
use scatter_service::metrics::check_reference;
use std::net::SocketAddr;
use std::path::Path;

const DOCUMENT: &str = "docs/reference/metrics.md";

fn scrape(address: SocketAddr) -> String {
    let reply = http::get(address, "/metrics").expect("a reply");
    assert_eq!(reply.status, 200);
    reply.text()
}

/// Returns the value of one series.
fn value(metrics: &str, series: &str) -> f64 {
    let found = metrics.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok());
    found.unwrap_or_else(|| panic!("{series} is missing in:\n{metrics}"))
}

#[test]
fn reference_lists_every_metric() {
    let mut cluster = Cluster::start(2);
    let gateway = cluster.start_gateway();
    let admin = cluster.start_admin();
    for number in 0..20 {
        put_with_retries(gateway, &format!("users/{number}"), b"value");
        assert!(get_with_retries(gateway, &format!("users/{number}")).is_some());
    }
    let document = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(DOCUMENT);
    let document = std::fs::read_to_string(document).expect("the document");
    // A node refreshes its peer metrics four times per second.
    let node = cluster.nodes[0].http;
    wait::until_true("the round trip to the other node is known", || {
        scrape(node).contains("scatter_peer_round_trip_seconds{")
    });
    let programs = [("node", node), ("gateway", gateway), ("admin", admin)];
    let differences = programs.map(|(program, address)| check_reference(&document, program, &scrape(address)));
    let differences: Vec<String> = differences.into_iter().filter_map(Result::err).collect();
    assert!(differences.is_empty(), "{DOCUMENT} is out of date:{}", differences.concat());
}

#[test]
fn metrics_reflect_activity() {
    // The lease metrics need lease reads to be enabled.
    let mut cluster = Cluster::start_with(2, &[("consensus.read_mode", "lease")]);
    let gateway = cluster.start_gateway();
    let admin = cluster.start_admin();
    for number in 0..20 {
        put_with_retries(gateway, &format!("users/{number}"), b"value");
        assert!(get_with_retries(gateway, &format!("users/{number}")).is_some());
    }
    let sum_over_nodes =
        |series: &str| -> f64 { cluster.nodes.iter().map(|node| value(&scrape(node.http), series)).sum() };
    let paths = ["lease", "quorum"].map(|path| format!("scatter_replica_reads_total{{path=\"{path}\"}}"));
    assert!(paths.iter().map(|series| sum_over_nodes(series)).sum::<f64>() >= 20.0);
    for (series, minimum) in [
        ("scatter_proposals_decided_total", 20.0),
        ("scatter_entry_commands_sum", 20.0),
        ("scatter_apply_entries_count", 2.0),
        ("scatter_log_sync_seconds_count", 2.0),
        ("scatter_log_append_seconds_count", 2.0),
        ("scatter_native_requests_total", 40.0),
        ("scatter_peer_sent_frames_total", 2.0),
    ] {
        let found = sum_over_nodes(series);
        assert!(found >= minimum, "{series} is {found}");
    }
    let at_gateway = scrape(gateway);
    assert!(value(&at_gateway, "scatter_client_hops_count") >= 40.0);
    assert!(value(&at_gateway, "scatter_requests_total{operation=\"put\",status=\"201\"}") >= 20.0);
    for (series, sum) in [
        ("scatter_has_leader", 2.0),
        ("scatter_groups_led", 1.0),
        ("scatter_replicas", 2.0),
        ("scatter_keys", 40.0),
        ("scatter_fewest_group_voters", 4.0),
        ("scatter_proposals_pending", 0.0),
    ] {
        wait::until_true(&format!("{series} of both nodes is {sum}"), || sum_over_nodes(series) == sum);
    }
    // Each node has a control connection. A node also has a bulk connection (for large messages) if it helped the other
    // node to catch up during bootstrap.
    wait::until_true("each node has one or two peer connections", || {
        cluster.nodes.iter().all(|node| (1.0..=2.0).contains(&value(&scrape(node.http), "scatter_peer_connections")))
    });
    wait::until_true("the group's request rate is reported", || {
        put_with_retries(gateway, "users/1", b"again");
        let ring = http::get(admin, "/v1/ring").expect("a reply").json();
        ring["groups"][0]["ops_per_second"].as_u64().is_some_and(|rate| rate > 0)
    });
    let lanes = sum_over_nodes("scatter_lanes");
    assert!(lanes >= 2.0, "both replicas must record the gateway's lane, but the total is {lanes}");
    // A leader that holds a lease exports the remaining lease time.
    wait::until_true("a lease is held", || sum_over_nodes("scatter_lease_margin_seconds") > 0.0);
}

#[test]
fn series_do_not_grow_with_groups() {
    const SPLITS: usize = 30;
    let mut cluster = Cluster::start_with(3, &NO_POLICIES);
    let operator = Operator { admin: cluster.start_admin() };
    let programs = [cluster.nodes[cluster.leader()].http, cluster.start_gateway(), operator.admin];
    let count = || {
        (0..100).for_each(|key| drop(put_with_retries(programs[1], &format!("key-{key}"), b"value")));
        programs.map(|program| scrape(program).lines().filter(|line| !line.starts_with('#')).count())
    };
    let split = |group: String, at: usize| {
        text(&operator.run_operation(&group, "split", &format!(r#"{{"at":"{:02x}"}}"#, at * 8))["child"])
    };
    let second = split(operator.settled()[0].id.clone(), 1);
    let few = count();
    (2..SPLITS + 2).fold(second, split);
    assert_eq!(operator.settled_with(SPLITS + 2).len(), SPLITS + 2);
    let many = count();
    // Allow the number of metric series to grow slightly: the series for a status code appears only after the first
    // reply with that code.
    assert!(few.iter().zip(many).all(|(few, many)| many < few + SPLITS / 2), "{few:?}, then {many:?}");
}

#[test]
fn idempotency_records_are_counted() {
    let mut cluster = Cluster::start_with(1, &NO_POLICIES);
    let (node, admin) = (cluster.nodes[0].http, cluster.start_admin());
    for path in ["/v1/kv/a", "/v1/kv/b"] {
        wait::until_true("the key is written", || {
            let put = http::Request::new("PUT", path).with_headers(&["Idempotency-Key: once"]).with_body(b"v");
            put.call(node).is_ok_and(|reply| reply.status == 201)
        });
    }
    wait::until_true("the metric has both records", || value(&scrape(node), "scatter_idempotency_records") == 2.0);
    for (server, path, owner) in [
        (node, "/v1/status", "/replicas/0"),
        (admin, "/v1/nodes", "/nodes/0/replicas/0"),
        (admin, "/v1/health", "/nodes/0"),
    ] {
        wait::until_true(&format!("{path} has both records"), || {
            let reply = http::get(server, path).expect("a reply").json();
            reply.pointer(owner).is_some_and(|owner| owner["idempotency_records"] == 2)
        });
    }
}
