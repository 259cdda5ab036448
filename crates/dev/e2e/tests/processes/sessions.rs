//! Sessions and locks over REST.

mod consul;
mod library;

use crate::scans::split_at;
use crate::waiting::{reply, wait_for_waiters};
use scatter_core::session::MAX_BINDINGS;
use scatter_e2e::cluster::{Cluster, NO_POLICIES, get_with_retries, put_with_retries, text};
use scatter_e2e::cuts::{Cut, expect_status};
use scatter_e2e::http::{self, Request};
use scatter_e2e::operator::Operator;
use scatter_e2e::sessions::Session;
use scatter_e2e::wait;
use scatter_e2e::watches::Watch;
use serde_json::json;
use std::collections::BTreeSet;
use std::net::SocketAddr;

const NOT_FOUND: &str = "urn:scatter:problem:session-not-found";

fn list(server: SocketAddr) -> BTreeSet<String> {
    let (mut ids, mut path) = (BTreeSet::new(), "/v1/sessions?limit=3".to_owned());
    loop {
        let page = expect_status(200, server, "GET", &path).json();
        assert!(page["sessions"].as_array().expect("a list").iter().all(|session| ids.insert(text(&session["id"]))));
        let Some(cursor) = page["cursor"].as_str() else { return ids };
        path = format!("/v1/sessions?limit=3&cursor={cursor}");
    }
}

fn wait_for_gauges(cluster: &Cluster, expected: u64) {
    for name in ["scatter_sessions", "scatter_session_bindings"] {
        let sum = || cluster.nodes.iter().filter_map(|node| http::metric(node.http, name)).sum::<u64>();
        wait::until_true(&format!("{name} is {expected}"), || sum() == expected);
    }
}

#[test]
fn sessions_and_their_keys_survive_reshaping_and_failover() {
    let mut cluster = Cluster::start_with(3, &NO_POLICIES);
    let (gateway, operator) = (cluster.start_gateway(), Operator { admin: cluster.start_admin() });
    let sessions = Vec::from_iter((0..10).map(|number| (format!("k/{number}"), Session::create(gateway, "10m"))));
    sessions.iter().for_each(|(key, session)| session.put(key));
    operator.run_operation(&cluster.group().0, "split", r#"{"at":"80"}"#);
    split_at(operator, "k/5");
    operator.run_operation(&operator.settled()[0].id, "merge", "");
    let _ = operator.settled_with(2);
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    wait_for_gauges(&cluster, 10);
    assert_eq!(list(gateway), sessions.iter().map(|(_, session)| session.id.clone()).collect());
    for (key, session) in &sessions {
        assert_eq!(session.expect_status(200, "PUT").json()["ttl_ms"], 600_000);
        assert_eq!(session.expect_status(200, "GET").json()["bindings"], 1);
        assert!(get_with_retries(gateway, key).is_some());
        session.expect_status(204, "DELETE");
        assert_eq!(get_with_retries(gateway, key), None);
    }
    assert!(list(gateway).is_empty());
    wait_for_gauges(&cluster, 0);
}

#[test]
fn silent_holder_loses_its_lock_and_its_session() {
    let cluster = Cluster::start(1);
    let node = cluster.nodes[0].http;
    let (mut watch, next) = (Watch::live(node, "key=lock"), Session::create(node, "10m"));
    let (holder, token) = wait::until("a brief session gets the lock", || {
        let holder = Session::create(node, "2s");
        reply(holder.lock("lock", &[])).version().map(|token| (holder, token))
    });
    assert!(reply(next.lock("lock", &[])).version() > Some(token));
    watch.read_change("lock", &next.id);
    assert_eq!(watch.history["lock"], [&holder.id, "session", &next.id]);
    assert_eq!(holder.expect_status(404, "PUT").json()["type"], NOT_FOUND);
    assert_eq!(reply(holder.lock("other", &[])).json()["type"], NOT_FOUND);
    let release = Request::new("DELETE", "/v1/kv/lock").with_headers(&[&format!("If-Match: \"{token}\"")]).call(node);
    assert_eq!(release.expect("a reply").status, 412);
}

#[test]
fn lock_is_fifo_and_skips_a_waiter_whose_session_has_ended() {
    let mut cluster = Cluster::start(1);
    let servers = [cluster.nodes[0].http, cluster.start_gateway()];
    let mut holder = Session::create(servers[0], "10m");
    let (mut token, mut waiters) = (reply(holder.lock("lock", &[])).version(), Vec::new());
    for number in 0..6 {
        let session = Session::create(servers[number % 2], "10m");
        waiters.push((session.lock("lock", &[]), session));
        wait_for_waiters(&cluster, waiters.len() as u64);
    }
    let (abandoned, ended) = waiters.remove(2);
    ended.expect_status(204, "DELETE");
    for (request, session) in waiters {
        holder.expect_status(204, "DELETE");
        let granted = reply(request);
        assert!(granted.status == 201 && granted.version() > token, "{}", granted.text());
        assert_eq!(get_with_retries(servers[0], "lock").as_deref(), Some(session.id.as_bytes()));
        (holder, token) = (session, granted.version());
    }
    assert_eq!(reply(abandoned).json()["type"], NOT_FOUND);
}

#[test]
fn repeated_lock_request_returns_the_same_token() {
    let cluster = Cluster::start(1);
    let session = Session::create(cluster.nodes[0].http, "10m");
    let [first, second] = [(); 2].map(|()| reply(session.lock("lock", &["Idempotency-Key: once"])));
    assert_eq!((first.status, second.status, second.version()), (201, 201, first.version()));
}

#[test]
fn key_belongs_to_its_last_writer_and_cuts_leave_out_bound_keys() {
    let cluster = Cluster::start(1);
    let node = cluster.nodes[0].http;
    let [first, second] = [(); 2].map(|()| Session::create(node, "10m"));
    let keys = ["bound", "plain", "taken"];
    keys.iter().for_each(|key| first.put(key));
    put_with_retries(node, "plain", b"value");
    put_with_retries(node, &format!("taken?session={}", second.id), b"value");
    assert_eq!(Vec::from_iter(Cut::take(node, "1h").rows(node).into_keys()), ["plain"]);
    first.expect_status(204, "DELETE");
    assert_eq!(keys.map(|key| get_with_retries(node, key).is_some()), [false, true, true]);
}

#[test]
fn binding_beyond_the_limit_is_rejected_with_the_limit() {
    let cluster = Cluster::start(1);
    let node = cluster.nodes[0].http;
    let session = Session::create(node, "10m");
    let bind = |batch: usize| {
        let put =
            |number| json!({ "op": "put", "key": format!("{batch}/{number}"), "value": "", "session": session.id });
        let body = json!({ "then": Vec::from_iter((0..100).map(put)) }).to_string();
        let request = Request::new("POST", "/v1/txn").with_headers(&["Content-Type: application/json"]);
        request.with_body(body.as_bytes()).call(node).expect("a reply")
    };
    let batches = MAX_BINDINGS / 100;
    (0..batches).map(bind).for_each(|reply| assert_eq!(reply.status, 200, "{}", reply.text()));
    let rejected = bind(batches);
    assert!(rejected.status == 429 && rejected.text().contains(&MAX_BINDINGS.to_string()), "{}", rejected.text());
    session.expect_status(204, "DELETE");
    wait::until_true("all keys are gone", || {
        expect_status(200, node, "GET", "/v1/kv?prefix=").json()["keys"] == json!([])
    });
}
