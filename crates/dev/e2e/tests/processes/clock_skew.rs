//! Nodes whose wall clocks are wrong by hours.

use scatter_e2e::clocks::Shim;
use scatter_e2e::cluster::{Cluster, NO_POLICIES, get_with_retries};
use scatter_e2e::http::{self, Request};
use scatter_e2e::operator::Operator;
use scatter_e2e::wait;
use scatter_e2e::watches::Watch;
use scatter_e2e::workload::Workload;
use std::net::SocketAddr;

/// The workload counts as making progress once this many more writes, and as many reads, have succeeded.
const PROGRESS: u64 = 40;

fn put_with_ttl(to: SocketAddr, key: &str, ttl: &str) {
    wait::until_true("a write with a time to live", || {
        let path = format!("/v1/kv/{key}?ttl={ttl}");
        let request = Request::new("PUT", &path).with_body(b"x");
        request.call(to).is_ok_and(|reply| matches!(reply.status, 200 | 201))
    });
}

#[test]
fn clock_skew_preserves_linearizability_and_ttls() {
    let mut cluster = Cluster::prepare(3, &NO_POLICIES);
    let Some(shim) = Shim::build(cluster.dir(), "clock skew") else { return };
    for (node, hours) in cluster.nodes.iter_mut().zip([5, 0, -7]) {
        shim.shift_wall(node, hours * 3600);
    }
    cluster.start_nodes();
    cluster.wait_ready();
    let operator = Operator { admin: cluster.start_admin() };
    let addresses = cluster.addresses();
    let date_of = |index: usize| {
        let reply = http::get(addresses[index], "/v1/status").expect("a reply");
        reply.header("date").map(str::to_owned)
    };
    assert_ne!(
        date_of(0).map(|date| date[..19].to_owned()),
        date_of(2).map(|date| date[..19].to_owned()),
        "the clock skew has no effect"
    );

    let workload = Workload::start(3, &addresses);
    put_with_ttl(addresses[1], "long", "1h");
    let group = operator.settled_with(1)[0].id.clone();
    // Move leadership between the nodes with the most skewed clocks. Split or merge under each leader.
    for (round, index) in [0, 2, 0, 1].into_iter().enumerate() {
        let id = cluster.nodes[index].id();
        wait::until_true("the node is the leader", || {
            let _ = operator.try_operation(&group, "transfer-leader", &format!(r#"{{"to":"{id}"}}"#));
            operator.groups().iter().any(|known| known.id == group && known.leader == id)
        });
        workload.wait_progress(PROGRESS);
        let operation = if round % 2 == 0 { ("split", r#"{"at":"80"}"#) } else { ("merge", "") };
        operator.run_operation(&group, operation.0, operation.1);
        let _ = operator.settled_with(2 - round % 2);
        // The key with a TTL of one hour survives, and a key with a TTL of one second expires.
        assert!(get_with_retries(addresses[index], "long").is_some(), "the key expired early under leader {index}");
        let short = format!("short/{round}");
        put_with_ttl(addresses[index], &short, "1s");
        wait::until_true("the short-lived key expires", || get_with_retries(addresses[index], &short).is_none());
    }
    cluster.nodes[0].kill();
    workload.wait_progress(PROGRESS);
    shim.shift_wall(&mut cluster.nodes[0], -36_000);
    cluster.nodes[0].start();
    cluster.nodes[0].wait_ready();
    workload.wait_progress(PROGRESS);
    assert!(get_with_retries(addresses[0], "long").is_some());
    workload.finish(&addresses);
}

/// Returns the year of a key's date. `Last-Modified` is never in the future, so only a scan shows the stored date.
fn year_of(address: SocketAddr, key: &str) -> u32 {
    wait::until("the date of a key", || {
        let reply = http::get(address, &format!("/v1/kv?prefix={key}")).ok().filter(|it| it.status == 200)?;
        reply.json()["keys"][0]["modified"].as_str()?[..4].parse().ok()
    })
}

#[test]
fn cluster_created_under_a_wrong_clock_dates_later_writes_correctly() {
    let mut cluster = Cluster::prepare(1, &[]);
    let Some(shim) = Shim::build(cluster.dir(), "wrong clock") else { return };
    let node = &mut cluster.nodes[0];
    shim.shift_wall(node, 10 * 365 * 86_400);
    node.start();
    put_with_ttl(node.http, "before", "1h");
    // A restart would delay the rise of the level.
    wait::until_true("level 8", || node.status()["replicas"][0]["feature_level"].as_u64() >= Some(8));
    shim.shift_wall(node, 0);
    node.restart();
    wait::until_true("a write is dated by the corrected clock", || {
        put_with_ttl(node.http, "after", "1h");
        (9..=10).contains(&year_of(node.http, "before").saturating_sub(year_of(node.http, "after")))
    });
    assert!(get_with_retries(node.http, "before").is_some());
    let mut watch = Watch::live(node.http, "prefix=k/");
    put_with_ttl(node.http, "k/1", "1h");
    let event = watch.read_until("changes");
    assert!(event["changes"][0]["ttl_ms"].as_u64().is_some_and(|ms| ms.abs_diff(3_600_000) < 600_000), "{event}");
}

#[test]
fn writes_after_a_long_outage_have_the_right_date_and_ttl() {
    let mut cluster = Cluster::prepare(1, &[]);
    let Some(shim) = Shim::build(cluster.dir(), "long outage") else { return };
    let node = &mut cluster.nodes[0];
    node.start();
    put_with_ttl(node.http, "before", "1h");
    wait::until_true("level 10", || node.status()["replicas"][0]["feature_level"].as_u64() >= Some(10));
    shim.shift_wall(node, 10 * 365 * 86_400);
    node.restart();
    assert!(get_with_retries(node.http, "before").is_some());
    let mut watch = Watch::live(node.http, "prefix=k/");
    put_with_ttl(node.http, "k/1", "1h");
    let event = watch.read_until("changes");
    assert!(event["changes"][0]["ttl_ms"].as_u64().is_some_and(|ms| ms.abs_diff(3_600_000) < 600_000), "{event}");
    assert!((9..=10).contains(&(year_of(node.http, "k/1") - year_of(node.http, "before"))));
}
