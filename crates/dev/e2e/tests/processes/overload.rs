//! Admission control: refusals and priorities while nodes are too slow for their clients.

use crate::consul::Consul;
use crate::scans::{expect_exit, scatterctl};
use scatter_e2e::cluster::{Cluster, NO_POLICIES, get_with_retries, put_with_retries};
use scatter_e2e::http::{self, Credentials, Request};
use scatter_e2e::sessions::Session;
use scatter_e2e::small_disk::random_bytes;
use scatter_e2e::wait;
use serde_json::json;
use std::net::SocketAddr;
use std::time::Duration;

/// A node admits only a few values of this size at first.
const VALUE_BYTES: usize = 512 << 10;
const WRITES: usize = 100;
const JOB: &str = "Scatter-Priority: bulk";

/// Makes the gateway require a token, and sends it with all requests to its HTTP port and to `other_ports`.
fn require_token(cluster: &mut Cluster, other_ports: &[SocketAddr]) {
    let ((token, line), file) = (scatter_auth::token::generate(2), cluster.dir().join("auth.toml"));
    let role = "role.all = { read = ['*'], write = ['*'], status = true }\nrole.look = { metrics = true }\n\
        who.anyone = { roles = ['look'] }";
    std::fs::write(&file, format!("{role}\nwho.tenant = {{ roles = ['all'], tokens = ['{line}'] }}")).expect("a file");
    let gateway = cluster.gateway.as_mut().expect("a gateway");
    gateway.set("auth.mode", "on");
    gateway.set("auth.file", &file.to_string_lossy());
    let credentials = Credentials { tls: None, header: Some(format!("Authorization: Bearer {token}")) };
    for port in other_ports.iter().chain([&gateway.http]) {
        http::set_default_credentials(*port, credentials.clone());
    }
}

fn refusals(server: SocketAddr, limiter: &str) -> u64 {
    http::metric(server, &format!("scatter_limited_total{{limiter=\"{limiter}\"}}")).expect("a counter")
}

fn queue_total(cluster: &Cluster, what: &str, queue: &str) -> u64 {
    let name = format!("scatter_admission_{what}_total{{queue=\"{queue}\"}}");
    cluster.nodes.iter().map(|node| http::metric(node.http, &name).expect("a counter")).sum()
}

#[test]
fn refused_writes_are_never_applied_on_any_port() {
    let mut cluster = Cluster::prepare(3, &NO_POLICIES);
    let disks = cluster.slow_disks();
    cluster.prepare_gateway();
    require_token(&mut cluster, &[]);
    cluster.start_all();
    let (gateway, leader) = (cluster.gateway.as_ref().expect("a gateway").http, cluster.nodes[cluster.leader()].http);
    let session = Session::create(gateway, "1h");
    put_with_retries(gateway, "first", b"value");
    disks.iter().for_each(|disk| disk.delay_fsyncs(Duration::from_millis(200)).unwrap());

    let send = |number| {
        let (path, value) = (format!("/v1/kv/key-{number}"), random_bytes(number, VALUE_BYTES));
        let headers = ["Request-Timeout: 2s", JOB];
        let request = Request::new("PUT", &path).with_headers(&headers[..=number / 2 % 2]).with_body(&value);
        request.send([gateway, leader][number % 2]).expect("a connection")
    };
    let pending: Vec<_> = (0..WRITES).map(send).collect();
    session.expect_status(200, "PUT");
    let replies: Vec<_> = pending.into_iter().map(|pending| pending.reply().expect("a reply")).collect();
    disks.iter().for_each(|disk| disk.delay_fsyncs(Duration::ZERO).unwrap());
    put_with_retries(gateway, "last", &random_bytes(0, VALUE_BYTES));

    let mut refused = [0, 0];
    for (number, reply) in replies.iter().enumerate() {
        let found = get_with_retries(gateway, &format!("key-{number}"));
        match reply.status {
            201 => assert_eq!(found, Some(random_bytes(number, VALUE_BYTES))),
            503 => {
                assert!(reply.is_not_applied() && reply.header("retry-after").is_some(), "{}", reply.text());
                assert!(found.is_none(), "the refused write {number} was applied");
                if reply.json()["type"] == "urn:scatter:problem:overloaded" {
                    let text = reply.text();
                    let (limiter, _) =
                        text.split_once("[limiter: ").and_then(|(_, rest)| rest.split_once(']')).expect(&text);
                    assert!(refusals([gateway, leader][number % 2], limiter) > 0, "{text}");
                    refused[number % 2] += 1;
                }
            }
            status => assert_eq!(status, 504, "{}", reply.text()),
        }
    }
    assert!(refused.iter().all(|count| *count > 0), "{refused:?}");
    assert!(queue_total(&cluster, "shed", "writes") > 0);
    assert_eq!(queue_total(&cluster, "shed", "bulk"), 0, "yielding refuses nothing");
    cluster.gateway.as_mut().expect("a gateway").wait_for_log("tenant");
    let names_gateway = |line: &str| line.contains("peer") && line.contains("busiest_users") && line.contains("127.");
    wait::until_true("a node logs its busiest clients", || {
        cluster.nodes.iter().any(|node| node.output().lines().any(names_gateway))
    });
}

#[test]
fn consul_lock_is_released_while_its_user_fills_the_gateway() {
    const LIMIT: u64 = 256;
    let mut cluster = Cluster::prepare(1, &NO_POLICIES);
    let gateway = cluster.prepare_gateway();
    gateway.set("client.maximum_in_flight", &LIMIT.to_string());
    gateway.set("api.default_timeout_ms", "60000");
    let (consul, gateway) = (Consul::on(gateway), gateway.http);
    cluster.start_all();
    consul.wait_writable();
    let session = consul.session("");
    assert_eq!(consul.ok(&format!("PUT kv/lock?acquire={session}"), ""), true);

    let (in_flight, mut reads) = (|| http::metric(gateway, "scatter_client_in_flight").expect("a gauge"), Vec::new());
    cluster.nodes[0].process().pause();
    // The node can answer a few reads before the signal stops it.
    wait::until_true("the gateway is full", || {
        reads.extend((in_flight()..LIMIT).take(32).map(|_| consul.send("GET kv/lock", "")));
        in_flight() == LIMIT
    });
    assert!(consul.expect(500, "GET kv/lock", "").header("retry-after").is_some());
    let release = consul.send(&format!("PUT kv/lock?release={session}"), "");
    wait::until_true("the release is admitted", || in_flight() > LIMIT);
    cluster.nodes[0].process().resume();
    assert_eq!(release.reply().expect("a reply").text(), "true");
}

#[test]
fn only_declared_jobs_pass_the_bulk_window() {
    let mut cluster = Cluster::prepare(1, &NO_POLICIES);
    let (disks, gateway) = (cluster.slow_disks(), cluster.prepare_gateway().http);
    cluster.start_all();
    put_with_retries(gateway, "first?meta=m", b"value");
    disks[0].delay_fsyncs(Duration::from_millis(50)).unwrap();
    let (value, delayed) = ("x".repeat(130 << 10), || queue_total(&cluster, "delayed", "bulk"));
    let txn = json!({ "then": [{ "op": "put", "key": "first", "value": value }] }).to_string();
    for server in [gateway, cluster.nodes[0].http] {
        for (method, path, body) in [("PUT", "/v1/kv/first", &value), ("POST", "/v1/txn", &txn)] {
            let is_delayed = |headers: &[&str]| {
                let (before, headers) = (delayed(), [headers, &["Request-Timeout: 30s"]].concat());
                let send =
                    |()| Request::new(method, path).with_headers(&headers).with_body(body.as_bytes()).send(server);
                for pending in [(); 16].map(send) {
                    assert_eq!(pending.unwrap().reply().unwrap().status, 200);
                }
                delayed() > before
            };
            assert!(!is_delayed(&[]), "an ordinary {method} was taken for a job");
            wait::until_true("a job waits in the bulk window", || is_delayed(&[JOB]));
        }
    }
    let unknown = Request::new("PUT", "/v1/kv/first").with_headers(&["Scatter-Priority: high"]);
    assert_eq!(unknown.call(gateway).unwrap().status, 400);
}

#[test]
fn large_writes_yield_to_another_user_but_not_to_their_own() {
    let mut cluster = Cluster::prepare(1, &NO_POLICIES);
    let (disks, gateway) = (cluster.slow_disks(), cluster.prepare_gateway().http);
    cluster.start_all();
    // The gateway's connection and the node's own port are different users.
    let (node, value) = (cluster.nodes[0].http, random_bytes(0, 130 << 10));
    for _ in 0..32 {
        put_with_retries(gateway, "small", b"value");
    }
    disks[0].delay_fsyncs(Duration::from_millis(50)).unwrap();
    let yields_to = |light| {
        let send = |server, body: &[u8]| {
            Request::new("PUT", "/v1/kv/small").with_headers(&["Request-Timeout: 30s"]).with_body(body).send(server)
        };
        for (server, body) in [(light, &b"value"[..]), (gateway, &value)] {
            for pending in [(); 16].map(|()| send(server, body)) {
                assert_eq!(pending.unwrap().reply().unwrap().status, 200);
            }
        }
        queue_total(&cluster, "delayed", "large") > 0
    };
    assert!(!yields_to(gateway), "a user has yielded to itself");
    wait::until_true("a large write yields", || yields_to(node));
    assert_eq!(queue_total(&cluster, "shed", "large"), 0, "yielding refuses nothing");
}

#[test]
fn scatterctl_deletes_a_page_in_one_transaction() {
    let mut cluster = Cluster::prepare(1, &NO_POLICIES);
    cluster.start_nodes();
    let node = cluster.nodes[0].http;
    put_with_retries(node, "first?meta=m", b"value");
    let puts = Vec::from_iter((0..1000).map(|nth| json!({ "op": "put", "key": format!("a/{nth}"), "value": "" })));
    let txn = json!({ "then": puts }).to_string();
    assert_eq!(Request::new("POST", "/v1/txn").with_body(txn.as_bytes()).call(node).unwrap().status, 200);
    expect_exit(scatterctl(node, cluster.dir(), &["delete", "--prefix", "a/", "--yes"]), 0);
    let transactions = http::metric(node, r#"scatter_requests_total{operation="txn",status="200"}"#);
    assert_eq!(transactions, Some(3), "the puts, a probe and the page");
}

#[test]
fn locks_are_released_and_sessions_ended_while_their_user_has_used_its_share() {
    const SHARE: usize = 64;
    let mut cluster = Cluster::prepare(1, &NO_POLICIES);
    let gateway = cluster.prepare_gateway();
    gateway.set("auth.maximum_in_flight", &(2 * SHARE).to_string());
    gateway.set("api.default_timeout_ms", "60000");
    let (consul, gateway) = (Consul::on(gateway), gateway.http);
    require_token(&mut cluster, &[consul.0.address]);
    cluster.start_all();
    consul.wait_writable();
    let (holder, other, native) = (consul.session(""), consul.session(""), Session::create(gateway, "1h"));
    for key in ["a", "b"] {
        assert_eq!(consul.ok(&format!("PUT kv/{key}?acquire={holder}"), ""), true);
    }
    let [first, second] = ["c", "d"].map(|key| http::put(gateway, key, b"").unwrap().version().unwrap());

    cluster.nodes[0].process().pause();
    let mut reads = Vec::new();
    // The anonymous user has its own share, so it can read the metrics meanwhile.
    let in_flight = || {
        let metrics =
            Request::new("GET", "/metrics").with_credentials(&Credentials::default()).call(gateway).unwrap().text();
        metrics.lines().find_map(|line| line.strip_prefix("scatter_client_in_flight ")?.parse::<usize>().ok()).unwrap()
    };
    wait::until_true("the share is used", || {
        reads.extend((in_flight()..SHARE).map(|_| consul.send("GET kv/a", "")));
        in_flight() == SHARE
    });
    assert!(consul.expect(429, "PUT kv/e", "").text().contains("[limiter: user_share]"));
    let txn = json!({ "if": [{ "key": "d", "version": second }], "then": [{ "op": "delete", "key": "d" }] });
    let unlock = crate::consul::txn([json!({ "Verb": "unlock", "Key": "b", "Session": holder })]);
    let releases = [
        consul.send(&format!("PUT kv/a?release={holder}"), ""),
        consul.send("PUT txn", &unlock),
        consul.send(&format!("PUT session/destroy/{other}"), ""),
        Request::new("DELETE", "/v1/kv/c").with_headers(&[&format!("If-Match: \"{first}\"")]).send(gateway).unwrap(),
        Request::new("POST", "/v1/txn").with_body(txn.to_string().as_bytes()).send(gateway).unwrap(),
        Request::new("DELETE", &format!("/v1/sessions/{}", native.id)).send(gateway).unwrap(),
    ];
    wait::until_true("the releases are admitted", || in_flight() >= SHARE + releases.len());
    cluster.nodes[0].process().resume();
    for reply in releases.map(|release| release.reply().unwrap()) {
        assert!(reply.status < 300, "{}", reply.text());
    }
    reads.into_iter().for_each(|read| drop(read.reply()));
    assert!(refusals(gateway, "user_share") > 0);
}
