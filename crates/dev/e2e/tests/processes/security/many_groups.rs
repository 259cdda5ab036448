//! A failover of a cluster as it is deployed: hundreds of groups, TLS, a token and a backup follower.

use super::gateway;
use super::peer_port::{dialler, tls};
use scatter_client::{Client, ClientConfig, Key, ReshapeOptions};
use scatter_e2e::cluster::{Cluster, Member, NO_POLICIES, put_with_retries, scan_with_retries, text};
use scatter_e2e::process::Process;
use scatter_e2e::secure::{ENFORCED, Security};
use scatter_e2e::{http, programs, wait};
use scatter_wire::{ClientBody, Connection, ConnectionOptions, Refusal, ReplyBody};
use serde_json::Value;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Instant;

const GROUPS: u64 = 256;
const WRITERS: u64 = 32;

/// These timeouts keep a busy host from causing further elections.
const TIMEOUTS: [(&str, &str); 4] = [
    ("consensus.heartbeat_ms", "400"),
    ("consensus.lease_ms", "1500"),
    ("consensus.election_min_ms", "2500"),
    ("consensus.election_max_ms", "3500"),
];

/// Returns the first key of a group. All keys are in one partition, and have 100 bytes.
fn key(group: u64) -> String {
    format!("users/{group:03}{}", "x".repeat(91))
}

fn metric(server: SocketAddr, name: &str) -> u64 {
    wait::until(name, || http::metric(server, name))
}

fn total(nodes: &[Member], name: &str) -> u64 {
    nodes.iter().filter(|node| node.is_running()).map(|node| metric(node.http, name)).sum()
}

/// Splits the ring at every key. Each round halves all groups.
async fn split(cluster: &Cluster, security: &Security) {
    let config = ClientConfig { seeds: cluster.peers().split(',').map(Into::into).collect(), ..Default::default() };
    let client = Client::start_with_tls(config, tls(security, "admin")).expect("a client");
    for step in (0..GROUPS.ilog2()).rev().map(|power| 1 << power) {
        let mut missing =
            Vec::from_iter((step..GROUPS).step_by(2 * step as usize).map(|it| Key::new(key(it)).expect("a key")));
        let begun = Instant::now();
        while !missing.is_empty() {
            assert!(begun.elapsed() < wait::TIMEOUT, "{} splits are missing", missing.len());
            client.survey(wait::TIMEOUT).await;
            let (ring, mut splits) = (client.ring(), tokio::task::JoinSet::new());
            missing.retain(|key| ring.owner(&key.position()).is_none_or(|it| it.range.start != key.position()));
            for (key, owner) in missing.iter().filter_map(|key| Some((key, ring.owner(&key.position())?))) {
                let (client, group, at) = (client.clone(), owner.group, key.position());
                splits.spawn(async move { client.split(group, Some(at), ReshapeOptions::default()).await });
            }
            splits.join_all().await;
        }
    }
}

/// Writes `value` to every group.
fn write_all(server: SocketAddr, value: &str) {
    std::thread::scope(|scope| {
        for writer in 0..WRITERS {
            let groups = (writer..GROUPS).step_by(WRITERS as usize);
            scope.spawn(move || groups.for_each(|group| drop(put_with_retries(server, &key(group), value.as_bytes()))));
        }
    });
}

/// Asks for a description once per group, as a client of release 0.3.0 does. Returns the number that the node sends.
async fn flood(node: &Member, security: &Security) -> usize {
    let (dialler, connect_timeout) = (dialler(security, "gateway"), wait::TIMEOUT);
    let options = ConnectionOptions { dialler, connect_timeout, ..ConnectionOptions::default() };
    let connection = Connection::connect(&node.peer.to_string(), options).await.expect("a connection");
    let mut descriptions = 0;
    for call in Vec::from_iter((0..GROUPS).map(|_| connection.call(ClientBody::Describe, 500, 0).expect("sent"))) {
        match call.await.expect("a reply") {
            ReplyBody::Description { .. } => descriptions += 1,
            reply => assert!(matches!(reply, ReplyBody::Refused { refusal: Refusal::Overloaded, .. }), "{reply:?}"),
        }
    }
    // The limit spares a client that asks once.
    let reply = connection.request(ClientBody::Describe, 60_000, 0).await.expect("a reply");
    assert!(matches!(reply, ReplyBody::Description { description } if description.descriptors.len() as u64 == GROUPS));
    descriptions
}

#[test]
fn a_failover_costs_few_messages_per_group_and_keeps_the_backup_chain() {
    let (mut cluster, security) = Cluster::prepare_secure(3);
    for node in &mut cluster.nodes {
        NO_POLICIES.iter().chain(&TIMEOUTS).for_each(|(setting, value)| node.set(setting, value));
    }
    cluster.admin = None;
    cluster.start_all();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(split(&cluster, &security));
    let idle = cluster.gateway.take().expect("a gateway");
    security.configure(cluster.prepare_gateway(), &ENFORCED);
    security.call_as_operator(&mut cluster);
    gateway(&mut cluster).start();
    let server = gateway(&mut cluster).http;
    write_all(server, "before");

    let (dir, target) = (cluster.dir().to_owned(), cluster.dir().join("backups"));
    let scatterctl = |line: &str| {
        let mut command = Command::new(programs::path("scatterctl"));
        command.args(line.split(' ')).arg(&target).args(["--timeout", "30s"]).env("XDG_STATE_HOME", &dir);
        command.env("SCATTER_GATEWAY", format!("https://{server}"));
        command.env("SCATTER_AUTHORITY", security.path("authority.pem"));
        command.env("SCATTER_TOKEN_FILE", security.path("operator.token"));
        command
    };
    let follower = Process::start("follower", scatterctl("backup follow"), &dir.join("follower.log"));
    wait::until_true("the follower has a restore point", || follower.output().contains("first restore point"));

    let victim = (0..3).max_by_key(|node| metric(cluster.nodes[*node].http, "scatter_groups_led")).unwrap();
    let mut victim = cluster.nodes.remove(victim);
    let counts = || {
        ["native_requests_total", "native_sent_bytes_total"].map(|it| total(&cluster.nodes, &format!("scatter_{it}")))
    };
    let (begun, before, searches) = (Instant::now(), counts(), metric(idle.http, "scatter_client_searches_total"));
    victim.kill();
    write_all(server, "after");
    let after = counts();
    let (requests, bytes) = (after[0] - before[0], after[1] - before[1]);
    // Searches have a rate limit and last as long as the elections, so a slow host only raises the allowance.
    let allowance = 16 * GROUPS + 2 * begun.elapsed().as_millis() as u64;
    eprintln!("{requests} of {allowance} requests, {bytes} bytes");
    assert!(requests <= allowance, "{requests} requests");
    // One description has about 100 kB.
    assert!(bytes <= 4_000 * allowance && bytes <= 10_000 * requests, "{bytes} bytes in {requests} replies");

    let begun = Instant::now();
    let descriptions = runtime.block_on(flood(&cluster.nodes[0], &security));
    assert!(descriptions < 64 && descriptions as u128 <= 1 + begun.elapsed().as_millis() / 50, "{descriptions}");

    put_with_retries(server, "last", b"after");
    let run = |line: &str| scatterctl(line).output().expect("scatterctl starts");
    wait::until_true("a point has the last write", || {
        run("restore --prefix last --overwrite --dry-run").status.success()
    });
    let list: Value = serde_json::from_slice(&run("backup list -o json").stdout).expect("JSON");
    assert_eq!(list["chains"].as_array().map(Vec::len), Some(1), "{}", follower.output());
    drop(follower);
    let time = |end: &str| text(&list["chains"][0][end]);
    let undo = run(&format!("backup undo --dry-run --from {} --to {}", time("from"), time("to")));
    assert!(undo.status.success(), "{undo:?}");
    let restored = run("restore --to-prefix copy/");
    assert!(restored.status.success(), "{restored:?}");
    let rows = scan_with_retries(server);
    assert!((0..GROUPS).all(|group| rows[&format!("copy/{}", key(group))] == "after"));
    assert_eq!(metric(idle.http, "scatter_client_searches_total"), searches, "a gateway without requests searched");
}
