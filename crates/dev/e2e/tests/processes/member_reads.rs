//! Follower reads: linearizable reads at voters other than the leader.

use scatter_e2e::cluster::{Cluster, NO_POLICIES, get_with_retries, put_with_retries};
use scatter_e2e::operator::Operator;
use scatter_e2e::workload::Workload;
use scatter_e2e::{http, wait};
use std::net::SocketAddr;

const PROGRESS: u64 = 100;
const MEMBER_READS: &str = "scatter_replica_reads_total{path=\"member\"}";
const MEMBER_PAGES: &str = "scatter_scan_pages_total{path=\"member\"}";
const LEADER_READS: &str = "scatter_replica_reads_total{path=\"quorum\"}";

fn count(at: SocketAddr, series: &str) -> u64 {
    http::metric(at, series).unwrap_or_else(|| panic!("{at} has no metric {series}"))
}

#[test]
fn followers_serve_linearizable_reads() {
    // Long election timeouts prevent leader changes on a busy host.
    let steady = [("consensus.election_min_ms", "3000"), ("consensus.election_max_ms", "4000")];
    let mut cluster = Cluster::prepare(3, &[&NO_POLICIES[..], &steady].concat());
    for (index, node) in cluster.nodes.iter_mut().enumerate() {
        node.set("node.zone", &format!("zone-{index}"));
    }
    cluster.start_nodes();
    cluster.wait_ready();
    put_with_retries(cluster.nodes[0].http, "a", b"1");
    let leader = cluster.leader();
    let followers = [1, 2].map(|step| (leader + step) % 3);
    for follower in followers.map(|index| cluster.nodes[index].http) {
        wait::until_true("the follower serves a read itself", || {
            assert_eq!(get_with_retries(follower, "a").as_deref(), Some(&b"1"[..]));
            count(follower, MEMBER_READS) > 0
        });
    }
    a_follower_serves_pages(cluster.nodes[followers[0]].http);
    a_gateway_reads_only_in_its_zone(&mut cluster, followers[0]);

    let gateway = cluster.gateway.as_mut().expect("the server was started");
    gateway.unset(&["client.patience_ms"]);
    gateway.restart();
    gateway.wait_ready();
    let gateway = gateway.http;
    let mut workload = Workload::start_with_long_timeout(4, &[gateway]);
    no_request_fails_while_a_member_is_stopped(&mut cluster, &workload, followers[0]);

    let addresses = [cluster.addresses(), vec![gateway]].concat();
    workload.switch_to(&addresses);
    followers_keep_serving_through_a_split_and_a_transfer(&mut cluster, &workload);
    workload.finish(&addresses);
}

fn a_follower_serves_pages(follower: SocketAddr) {
    wait::until_true("the follower serves a page itself", || {
        let page = http::get(follower, "/v1/kv?prefix=a").expect("a reply");
        assert_eq!((page.status, page.header("scatter-staleness")), (200, None), "{}", page.text());
        count(follower, MEMBER_PAGES) > 0
    });
}

fn a_gateway_reads_only_in_its_zone(cluster: &mut Cluster, near: usize) {
    let gateway = cluster.prepare_gateway();
    gateway.set("client.zone", &format!("zone-{near}"));
    gateway.set("client.patience_ms", "60000");
    gateway.start();
    gateway.wait_ready();
    let gateway = gateway.http;
    wait::until_true("the gateway knows the zones", || {
        get_with_retries(gateway, "a");
        count(gateway, "scatter_client_member_reads_total") > 0
    });
    let served =
        || [0, 1, 2].map(|index| cluster.nodes[index].http).map(|at| count(at, MEMBER_READS) + count(at, LEADER_READS));
    let before = served();
    for number in 0..PROGRESS {
        let value = number.to_string().into_bytes();
        put_with_retries(gateway, "a", &value);
        assert_eq!(get_with_retries(gateway, "a"), Some(value));
    }
    let after = served();
    assert_eq!(after.iter().sum::<u64>(), before.iter().sum::<u64>() + PROGRESS);
    assert!(
        after[near] - before[near] >= PROGRESS - 2,
        "the gateway may sample the leader at most twice: {before:?} {after:?}"
    );
}

fn no_request_fails_while_a_member_is_stopped(cluster: &mut Cluster, workload: &Workload, near: usize) {
    let (gateway, member) = (cluster.gateway.as_ref().expect("the server was started").http, cluster.nodes[near].http);
    let member_serves = || {
        let before = count(member, MEMBER_READS);
        wait::until_true("the member serves the gateway's reads", || count(member, MEMBER_READS) > before);
    };
    member_serves();
    let fallbacks = count(gateway, "scatter_client_member_fallbacks_total");
    cluster.nodes[near].process().pause();
    workload.wait_progress(PROGRESS);
    wait::until_true("a read falls back", || count(gateway, "scatter_client_member_fallbacks_total") > fallbacks);
    cluster.nodes[near].process().resume();
    member_serves();
    assert_eq!(workload.recorder.failed(), 0);
}

fn followers_keep_serving_through_a_split_and_a_transfer(cluster: &mut Cluster, workload: &Workload) {
    let operator = Operator { admin: cluster.start_admin() };
    let (group, _) = cluster.group();
    for (operation, body) in [("split", r#"{"at":"80"}"#), ("transfer-leader", "")] {
        operator.run_operation(&group, operation, body);
        let served = || cluster.addresses().into_iter().map(|at| count(at, MEMBER_READS)).sum::<u64>();
        let before = served();
        workload.wait_progress(PROGRESS);
        wait::until_true("followers serve reads", || served() >= before + PROGRESS / 4);
    }
    assert_eq!(workload.recorder.failed(), 0);
}
