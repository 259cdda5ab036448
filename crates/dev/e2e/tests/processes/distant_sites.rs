//! Three distant sites on thin links, with TLS, tokens and the default timeouts.

use scatter_e2e::cluster::{Cluster, Member, NO_POLICIES, put_with_retries};
use scatter_e2e::http::{self, Reply, Request};
use scatter_e2e::secure::{ENFORCED, Security};
use scatter_e2e::wait;
use scatter_sim::random::Random;
use scatter_testbed::sites::{COUNT, Link, Sites, Traffic};
use std::net::SocketAddr;
use std::time::Duration;

/// A large value occupies this link for longer than an election timeout. The distance lengthens the election timeouts,
/// so that a stall of a busy host causes no election.
const LINK: Link = Link { mbit: Some(8), ..Link::new(Duration::from_millis(300)) };
const VALUE_BYTES: usize = 1 << 20;
/// The number of large values that are written before the failover, and again after it.
const VALUES: usize = 2;
/// Each of the two survivors may promise three ballots, which allows for two split votes.
const MAX_FAILOVER_BALLOTS: u64 = 6;

#[test]
fn large_values_cause_no_election_and_cross_each_link_once() {
    if let Err(error) = Sites::with_links([LINK; 3], fail_over) {
        scatter_e2e::skip("distant_sites", &format!("of an error in {error}"));
    }
}

/// Node `i` and gateway `i` run at site `i`.
fn fail_over(sites: &Sites) {
    let (mut cluster, gateways) = start(sites);
    let values = Vec::from_iter((0..2 * VALUES).map(|number| (format!("large/{number}"), random_value(number))));
    let (earlier, later) = values.split_at(VALUES);
    // The client always uses the gateway of the site that follows the leader's among the running nodes.
    let route = |cluster: &Cluster| {
        let leader = cluster.leader();
        let client = (1..COUNT).map(|step| (leader + step) % COUNT).find(|site| cluster.nodes[*site].is_running());
        client.map(|client| Route { leader, client, gateway: gateways[client].http }).expect("a follower")
    };

    let first = route(&cluster);
    write(sites, &cluster, first, earlier);

    let before = ballots(&cluster) - ballots_of(&cluster.nodes[first.leader]);
    cluster.nodes[first.leader].kill();
    put(first.gateway, "small/failover", b"small");
    let promised = ballots(&cluster) - before;
    assert!((1..=MAX_FAILOVER_BALLOTS).contains(&promised), "the failover took {promised} ballots");

    let second = route(&cluster);
    write(sites, &cluster, second, later);
    let (before, traffic) = (ballots(&cluster), sites.traffic());
    for (key, value) in &values {
        assert!(get(second.gateway, key) == *value, "{key} has a wrong value");
        assert_eq!(get(second.gateway, &format!("{key}/small")), key.as_bytes());
    }
    assert_eq!(get(second.gateway, "small/failover"), b"small");
    assert_eq!(ballots(&cluster) - before, 0, "ballots during the large reads");
    expect_one_copy(sites.traffic().since(traffic), values.len(), &[(second.leader, second.client)]);
}

/// The sites of the leader and the client, and the client's gateway.
#[derive(Clone, Copy)]
struct Route {
    leader: usize,
    client: usize,
    gateway: SocketAddr,
}

/// Starts a node and a gateway at each site, and waits until every gateway has written a key.
fn start(sites: &Sites) -> (Cluster, Vec<Member>) {
    let mut cluster = Cluster::prepare_at(sites.all(), COUNT, &NO_POLICIES);
    let security = Security::create_at(&cluster.dir().join("security"), sites.all());
    // The gateways have no zone, so their reads cross a link to the leader.
    let mut gateways = Vec::from_iter(sites.all().iter().map(|site| cluster.gateway_at(site)));
    for member in cluster.nodes.iter_mut().chain(&mut gateways) {
        security.configure(member, &ENFORCED);
        http::set_default_credentials(member.http, security.operator());
        member.start();
    }
    cluster.nodes.iter_mut().chain(&mut gateways).for_each(Member::wait_ready);
    std::thread::scope(|scope| {
        for (name, address) in gateways.iter().map(|gateway| (&gateway.name, gateway.http)) {
            scope.spawn(move || put_with_retries(address, name, b"small"));
        }
    });
    (cluster, gateways)
}

/// Writes each value and a small one, and checks the ballots and the traffic.
fn write(sites: &Sites, cluster: &Cluster, route: Route, values: &[(String, Vec<u8>)]) {
    wait_for_followers(cluster, route.leader);
    let (before, traffic) = (ballots(cluster), sites.traffic());
    for (key, value) in values {
        put(route.gateway, key, value);
        put(route.gateway, &format!("{key}/small"), key.as_bytes());
    }
    wait_for_followers(cluster, route.leader);
    assert_eq!(ballots(cluster) - before, 0, "ballots during the large writes");
    let followers = (0..COUNT).filter(|site| *site != route.leader && cluster.nodes[*site].is_running());
    let path = Vec::from_iter(followers.map(|site| (route.leader, site)).chain([(route.client, route.leader)]));
    expect_one_copy(sites.traffic().since(traffic), values.len(), &path);
}

/// Checks that the directions in `path` have carried each of `count` large values once, and the others none. Headers,
/// acknowledgements, heartbeats and TCP's retransmissions may add half of the values' size to each direction.
fn expect_one_copy(traffic: Traffic, count: usize, path: &[(usize, usize)]) {
    let bytes = (count * VALUE_BYTES) as u64;
    eprintln!("{bytes} bytes on the path {path:?}: {traffic:?}");
    for (from, to) in (0..COUNT).flat_map(|from| (0..COUNT).map(move |to| (from, to))) {
        let (carried, necessary) = (traffic.0[from][to], if path.contains(&(from, to)) { bytes } else { 0 });
        let allowed = necessary..necessary + bytes / 2;
        assert!(allowed.contains(&carried), "site {from} sent {carried} bytes to site {to}, instead of {allowed:?}");
    }
}

fn wait_for_followers(cluster: &Cluster, leader: usize) {
    let applied = |node: &Member| node.status()["replicas"][0]["applied"].as_u64().expect("a slot");
    let slot = applied(&cluster.nodes[leader]);
    wait::until_true("the followers have caught up", || running(cluster).all(|node| applied(node) >= slot));
}

fn running(cluster: &Cluster) -> impl Iterator<Item = &Member> {
    cluster.nodes.iter().filter(|node| node.is_running())
}

fn ballots(cluster: &Cluster) -> u64 {
    running(cluster).map(ballots_of).sum()
}

fn ballots_of(node: &Member) -> u64 {
    http::metric(node.http, "scatter_ballots_total").expect("the metric")
}

/// Returns a value that cannot be compressed.
fn random_value(seed: usize) -> Vec<u8> {
    let mut random = Random::new(seed as u64);
    (0..VALUE_BYTES).map(|_| random.below(256) as u8).collect()
}

fn put(gateway: SocketAddr, key: &str, value: &[u8]) {
    let reply = call(gateway, "PUT", key, value);
    assert_eq!(reply.status, 201, "the write of {key}: {}", reply.text());
}

fn get(gateway: SocketAddr, key: &str) -> Vec<u8> {
    let reply = call(gateway, "GET", key, &[]);
    assert_eq!(reply.status, 200, "the read of {key}: {}", reply.text());
    reply.body
}

/// Sends a request once. Its deadline is so late that the host's speed does not decide the test.
fn call(gateway: SocketAddr, method: &str, key: &str, body: &[u8]) -> Reply {
    let path = format!("/v1/kv/{key}");
    let request = Request { timeout: wait::TIMEOUT, ..Request::new(method, &path) };
    request.with_headers(&["Request-Timeout: 45s"]).with_body(body).call(gateway).expect("a reply")
}
