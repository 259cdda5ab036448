//! Consul's key-value API.

mod clients;
mod errors;
mod full_disk;

use crate::scans::split_at;
use crate::waiting::{reply, wait_for_waiters};
use scatter_e2e::cluster::{Cluster, Member, NO_POLICIES, get_with_retries, put_with_retries, text};
use scatter_e2e::http::{self, PendingReply, Reply, Request};
use scatter_e2e::operator::Operator;
use scatter_e2e::ports::{self, Port};
use scatter_e2e::wait;
use serde_json::{Value, json};
use std::io::{Read as _, Write as _};
use std::time::{Duration, Instant};

/// The Consul port of a server.
pub(crate) struct Consul(pub(crate) Port);

impl Consul {
    pub(crate) fn on(server: &mut Member) -> Self {
        let port = ports::reserve().expect("a port");
        server.set("consul.listen", &port.address.to_string());
        Self(port)
    }

    /// Sends a request such as `GET kv/a`.
    pub(crate) fn send(&self, request: &str, body: &str) -> PendingReply {
        let (method, path) = request.split_once(' ').expect("a method and a path");
        Request::new(method, &format!("/v1/{path}")).with_body(body.as_bytes()).send(self.0.address).expect("a server")
    }

    #[track_caller]
    pub(crate) fn expect(&self, status: u16, request: &str, body: &str) -> Reply {
        let reply = reply(self.send(request, body));
        assert_eq!(reply.status, status, "{request:.200} {body:.200}: {:.500}", reply.text());
        reply
    }

    #[track_caller]
    pub(crate) fn ok(&self, request: &str, body: &str) -> Value {
        self.expect(200, request, body).json()
    }

    /// Waits until the cluster has raised its feature level.
    pub(crate) fn wait_writable(&self) {
        wait::until_true("Consul keys can be written", || reply(self.send("PUT kv/ready", "")).status == 200);
    }

    pub(crate) fn session(&self, fields: &str) -> String {
        text(&self.ok("PUT session/create", &format!(r#"{{"TTL":"10m"{fields}}}"#))["ID"])
    }

    pub(crate) fn row(&self, key: &str) -> Value {
        self.ok(&format!("GET kv/{key}"), "")[0].take()
    }
}

fn node(settings: &[(&str, &str)]) -> (Cluster, Consul) {
    let mut cluster = Cluster::prepare(1, &[&[("api.default_timeout_ms", "20000")], settings].concat());
    let consul = Consul::on(&mut cluster.nodes[0]);
    cluster.start_all();
    consul.wait_writable();
    (cluster, consul)
}

pub(crate) fn txn(ops: impl IntoIterator<Item = Value>) -> String {
    Value::from_iter(ops.into_iter().map(|op| json!({ "KV": op, "Node": null }))).to_string()
}

pub(crate) fn op(verb: &str, key: &str) -> Value {
    json!({ "Verb": verb, "Key": key, "Value": "dg==" })
}

fn index(reply: &Reply) -> u64 {
    reply.header("x-consul-index").expect("an index").parse().expect("a number")
}

#[test]
fn keys_and_transactions_have_the_rows_of_consul() {
    let (cluster, consul) = node(&[]);
    let put = format!("PUT kv/a%20b?flags={}", u64::MAX);
    assert_eq!([(); 2].map(|()| consul.ok(&format!("{put}&cas=0"), "")), [true, false]);
    let created = index(&consul.expect(200, "GET kv/a%20b?index=&wait=1h", ""));
    assert_eq!(consul.ok(&put, ""), true);
    let row = json!({
        "Key": "a b", "Value": null, "Flags": u64::MAX, "LockIndex": 0, "CreateIndex": created, "ModifyIndex": created,
    });
    assert_eq!(consul.row("a%20b"), row);
    let failed = consul.expect(409, "PUT txn", &txn([op("set", "a b"), op("get", "none")])).json();
    assert_eq!((&failed["Errors"][0]["OpIndex"], consul.row("a%20b")), (&json!(1), row));
    let results = consul.ok("PUT txn", &txn([op("delete", "none"), op("set", "a b"), op("get", "a b")]));
    assert_eq!(results["Results"][1]["KV"], consul.row("a%20b"));
    assert_eq!(consul.row("a%20b")["CreateIndex"], created);
    assert_eq!(consul.expect(200, "GET kv/a%20b?raw", "").text(), "v");
    assert_eq!(get_with_retries(cluster.nodes[0].http, "consul/a%20b"), Some(b"v".into()));
    assert_eq!(consul.ok(&format!("DELETE kv/a%20b?cas={created}"), ""), false);
    assert_eq!(consul.ok("DELETE kv/a%20b", ""), true);
    assert!(index(&consul.expect(404, "GET kv/a%20b", "")) > created);
    assert_eq!(http::metric(cluster.nodes[0].http, r#"scatter_requests_total{operation="txn",status="409"}"#), Some(1));
    assert_eq!(consul.ok("GET agent/self?dc=dc1&ns=default", "")["Config"]["Datacenter"], "dc1");
}

#[test]
fn listings_and_recursive_deletes_span_pages() {
    let (_cluster, consul) = node(&[]);
    for batch in 0..10 {
        consul.ok("PUT txn", &txn((0..128).map(|number| op("set", &format!("t/big/{batch}-{number}")))));
    }
    consul.ok("PUT txn", &txn(["t/a", "t/big0", "t/z/", "tail"].map(|key| op("set", key))));
    assert_eq!(consul.ok(&format!("PUT kv/t/a?acquire={}", consul.session("")), ""), true);
    assert_eq!(consul.ok("GET kv/t/?keys&separator=%2F", ""), json!(["t/a", "t/big/", "t/big0", "t/z/"]));
    let rows = consul.ok("GET kv/t?recurse=", "");
    assert_eq!((rows.as_array().map(Vec::len), &rows[0]), (Some(1284), &consul.row("t/a")));
    assert_eq!(consul.ok("GET kv/t?recurse=1&stale", ""), rows);
    assert_eq!(consul.ok("DELETE kv/t/?recurse", ""), true);
    assert_eq!(consul.ok("GET kv/?keys", ""), json!(["ready", "tail"]));
    consul.expect(404, "GET kv/t/?recurse", "");
    assert_eq!(consul.ok(&format!("PUT kv/t/a?acquire={}", consul.session("")), ""), true);
}

#[test]
fn large_old_values_can_be_checked_replaced_and_deleted() {
    let (_cluster, consul) = node(&[]);
    let keys = ["a", "b", "c", "d", "e"];
    for verb in ["set", "delete"] {
        for key in keys {
            consul.ok(&format!("PUT kv/{key}"), &"x".repeat(1 << 20));
        }
        consul.expect(413, "PUT txn", &txn(keys.map(|key| op("get", key))));
        consul.expect(413, "PUT txn", &txn(keys.map(|_| op("get", "a"))));
        consul.expect(409, "PUT txn", &txn(keys.map(|key| op("cas", key))));
        consul.ok("PUT txn", &txn(keys.map(|key| op(verb, key))));
        assert_eq!(reply(consul.send("GET kv/e?raw", "")).text(), if verb == "set" { "v" } else { "" });
    }
}

#[test]
fn locks_are_released_with_their_session_after_its_delay() {
    let (_cluster, consul) = node(&[]);
    let [first, second] = [r#","lockdelay":2"#, r#","Behavior":"delete""#].map(|fields| consul.session(fields));
    let lock = |verb: &str, id: &str| consul.ok(&format!("PUT kv/lock?{verb}={id}&flags=7"), "v") == true;
    assert!(lock("acquire", &second) && lock("release", &second) && lock("acquire", &first));
    assert!(!lock("acquire", &second) && !lock("release", &second));
    consul.ok("PUT kv/lock?flags=7", "w");
    let held = consul.row("lock");
    assert_eq!(json!([held["Session"], held["LockIndex"]]), json!([first, 2]));
    assert_eq!(consul.ok(&format!("PUT session/renew/{first}"), "")[0]["TTL"], "10m");
    let (monitor, begun) = (consul.send(&format!("GET kv/lock?index={}", held["ModifyIndex"]), ""), Instant::now());
    assert_eq!(consul.ok(&format!("PUT session/destroy/{first}"), ""), true);
    let free = reply(monitor).json()[0].take();
    assert_eq!(json!([free["Session"], free["Value"], free["Flags"]]), json!([null, "dw==", 7]));
    wait::until_true("the lock delay passes", || lock("acquire", &second));
    assert!(begun.elapsed() >= Duration::from_secs(2));

    assert!(consul.expect(500, &format!("PUT kv/lock?acquire={first}"), "").text().starts_with("invalid session"));
    consul.expect(404, &format!("PUT session/renew/{first}"), "");
    assert_eq!(consul.ok(&format!("GET session/info/{first}"), ""), json!([]));
    assert_eq!(consul.ok(&format!("PUT session/destroy/{first}"), ""), true);
    let listed = consul.expect(200, "GET session/list", "");
    assert_eq!(listed.json(), consul.ok(&format!("GET session/info/{second}"), ""));
    let monitor = consul.send(&format!("GET session/info/{second}?index={}", index(&listed)), "");
    consul.ok(&format!("PUT session/destroy/{second}"), "");
    assert_eq!(reply(monitor).json(), json!([]));
    consul.expect(404, "GET kv/lock", "");
}

#[test]
fn imported_marker_blocks_no_lock() {
    let (cluster, consul) = node(&[]);
    put_with_retries(cluster.nodes[0].http, "consul/lock%00", b"");
    let id = consul.session(r#","LockDelay":"60s""#);
    assert_eq!(consul.ok(&format!("PUT kv/lock?acquire={id}"), ""), true);
    consul.ok(&format!("PUT session/destroy/{id}"), "");
    consul.ok("DELETE kv/lock", "");
    assert_eq!(consul.ok(&format!("PUT kv/lock?acquire={}", consul.session("")), ""), false);
}

#[test]
fn native_writes_free_a_lock() {
    let (cluster, consul) = node(&[]);
    let acquire = || consul.ok(&format!("PUT kv/lock?acquire={}", consul.session("")), "") == true;
    assert!(acquire());
    for method in ["DELETE", "PUT"] {
        assert!(!acquire());
        Request::new(method, "/v1/kv/consul/lock").call(cluster.nodes[0].http).expect("a reply");
        assert!(acquire(), "{method}");
    }
}

#[test]
fn large_replies_take_turns_in_a_small_budget() {
    let (mut cluster, _node) = node(&[]);
    let gateway = cluster.prepare_gateway();
    let consul = &Consul::on(gateway);
    gateway.set("api.maximum_buffered_bytes", "1048576");
    gateway.set("api.default_timeout_ms", "60000");
    gateway.start();
    gateway.wait_ready();
    for key in ["a", "b", "c"] {
        consul.ok(&format!("PUT kv/{key}"), &"x".repeat(600_000));
    }
    std::thread::scope(|scope| {
        for request in ["GET kv/a", "GET kv/?recurse", "GET kv/?recurse&stale", "PUT txn"].repeat(3) {
            scope.spawn(move || assert!(consul.expect(200, request, &txn([op("get", "a")])).body.len() > 800_000));
        }
    });
}

#[test]
fn suspended_queries_keep_their_order_and_end_with_their_connection() {
    let (cluster, consul) = node(&[]);
    let large = "~".repeat(1 << 20);
    consul.ok("PUT kv/large", &large);
    let blocking = format!("ready?raw&index={}", consul.row("ready")["ModifyIndex"]);
    let abandoned = consul.send(&format!("GET kv/{blocking}"), "");
    wait_for_waiters(&cluster, 1);
    drop(abandoned);
    wait_for_waiters(&cluster, 0);

    let get = |path: &str, mode: &str| format!("GET /v1/kv/{path} HTTP/1.1\r\nHost: a\r\nConnection: {mode}\r\n\r\n");
    let socket = std::net::TcpStream::connect(consul.0.address).expect("a connection");
    let send = |text: String| (&socket).write_all(text.as_bytes()).expect("an open connection");
    send(["large?raw", &blocking, "large?raw"].map(|path| get(path, "keep-alive")).concat());
    let mut received = String::new();
    std::thread::scope(|scope| {
        scope.spawn(|| (&socket).read_to_string(&mut received).expect("replies"));
        wait_for_waiters(&cluster, 1);
        send(get(&blocking, "close"));
        consul.ok("PUT kv/ready", "new");
    });
    let replies = Vec::from_iter(received.split("HTTP/1.1 200").filter_map(|reply| reply.split_once("\r\n\r\n")));
    assert!(replies.iter().map(|(_, body)| *body).eq([&large, "new", &large, "new"]));
    assert!(replies[3].0.contains("connection: close"));
}

#[test]
fn session_lasts_twice_its_ttl() {
    let (cluster, consul) = node(&[]);
    let path = format!("/v1/sessions/{}", consul.session("").replace('-', ""));
    assert_eq!(http::get(cluster.nodes[0].http, &path).expect("a reply").json()["ttl_ms"], 1_200_000);
}

#[test]
fn contending_writers_all_succeed_and_one_wins_a_lock() {
    let (_cluster, consul) = node(&[]);
    let race = |client: &(dyn Fn(usize) -> bool + Sync)| {
        std::thread::scope(|scope| {
            let threads = Vec::from_iter((0..64).map(|number| scope.spawn(move || client(number))));
            threads.into_iter().map(|thread| usize::from(thread.join().expect("a client"))).sum::<usize>()
        })
    };
    let write = |number: usize, round: usize| match (number + round) % 4 {
        0 => consul.ok("DELETE kv/hot", "") == true,
        _ => consul.ok("PUT kv/hot", &format!("{number} {round}")) == true,
    };
    assert_eq!(race(&|number| (0..10).all(|round| write(number, round))), 64);
    assert_eq!(race(&|_| consul.ok("PUT kv/new?cas=0", "") == true), 1);
    assert_eq!(race(&|_| consul.ok(&format!("PUT kv/lock?acquire={}", consul.session("")), "") == true), 1);
    let creates = |number: usize| {
        let reply = consul.ok("PUT txn", &txn([json!({ "Verb": "set", "Key": "t", "Value": format!("{number:04}") })]));
        reply["Results"][0]["KV"]["CreateIndex"] == reply["Results"][0]["KV"]["ModifyIndex"]
    };
    assert_eq!(race(&creates), 1);
}

#[test]
fn blocking_queries_follow_changes_across_groups_and_servers() {
    let mut cluster = Cluster::prepare(3, &NO_POLICIES);
    let (node, gateway) = (Consul::on(&mut cluster.nodes[0]), Consul::on(cluster.prepare_gateway()));
    cluster.start_all();
    node.wait_writable();
    split_at(Operator { admin: cluster.start_admin() }, "consul/app/m");
    for read in ["GET kv/app/z?consistent", "GET kv/app?recurse", "GET kv/app/?keys"] {
        let mut known = index(&node.expect(404, read, ""));
        for (write, status) in [("PUT kv/app/z", 200), ("DELETE kv/app/z", 404)] {
            node.ok("PUT kv/unrelated", &known.to_string());
            assert_eq!(index(&reply(gateway.send(&format!("{read}&index={known}&wait=50ms"), ""))), known, "{read}");
            let blocking = format!("{read}&index={known}");
            let early = gateway.send(&blocking, "");
            node.ok(write, "v");
            let replies = [early, node.send(&blocking, "")].map(reply);
            assert!(replies.iter().all(|reply| reply.status == status && index(reply) > known), "{read} {write}");
            known = index(&replies[0]);
        }
        assert!(index(&node.expect(404, &format!("{read}&index={}&wait=50ms", u64::MAX), "")) < u64::MAX);
    }

    let from_future = gateway.send(&format!("GET kv/ready?raw&index={}", u64::MAX), "");
    wait_for_waiters(&cluster, 1);
    node.ok("PUT kv/ready", "changed");
    assert_eq!(reply(from_future).text(), "changed");
    wait_for_waiters(&cluster, 0);

    let row = node.row("ready");
    let blocked = gateway.send(&format!("GET kv/ready?index={}", row["ModifyIndex"]), "");
    wait_for_waiters(&cluster, 1);
    assert!(cluster.gateway.as_mut().expect("a gateway").terminate().success());
    assert_eq!(reply(blocked).json()[0], row);
}
