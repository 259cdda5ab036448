//! Bad input, limits and failures on the Consul port.

use super::{Consul, node, op, txn};
use crate::waiting::{reply, wait_for_waiters};
use scatter_e2e::cluster::Cluster;
use scatter_e2e::http::Request;
use scatter_e2e::wait;
use serde_json::json;
use std::time::Duration;

#[test]
fn bad_input_is_refused_with_its_reason_and_changes_nothing() {
    let (_cluster, consul) = node(&[("api.maximum_value_bytes", "1000")]);
    let lock = |key| json!({ "Verb": "lock", "Key": key, "Session": consul.session("") });
    let (long_key, large) = (format!("PUT kv/{}", "k".repeat(4089)), "AAAA".repeat(400));
    for (request, body, status, reason) in [
        ("PUT kv/", "", 400, "empty"),
        ("DELETE kv/", "", 400, "empty"),
        ("PUT kv/a%00", "", 400, "zero byte"),
        ("PUT kv/a%ff", "", 400, "UTF-8"),
        (&long_key, "", 400, "4088"),
        ("PUT kv/a?cas=", "", 400, "`cas`"),
        ("PUT kv/a?flags=-1", "", 400, "`flags`"),
        ("PUT kv/a?acquire=", "", 400, "UUID"),
        ("PUT kv/a?cas=0&release=x", "", 400, "combined"),
        ("DELETE kv/?recurse&cas=1", "", 400, "combined"),
        ("GET kv/a?stale&consistent", "", 400, "combined"),
        ("GET kv/a?index=x", "", 400, "`index`"),
        ("GET kv/a?wait=5", "", 400, "`wait`"),
        ("DELETE kv//?recurse", "", 400, "segment"),
        ("PUT kv/a?ns=x", "", 400, "namespace"),
        ("PUT kv/a?partition=x", "", 400, "partition"),
        ("PUT kv/a?dc=x", "", 500, "consul.datacenter"),
        ("PUT kv/a", &large, 413, "is too large"),
        ("POST kv/a", "", 405, "PUT"),
        ("PUT session/renew/x", "", 404, "never existed"),
        ("PUT session/destroy/x", "", 400, "UUID"),
        ("GET session/create", "", 405, "PUT"),
        ("PUT session/create", r#"{"TTL":"25h"}"#, 400, "`TTL`"),
        ("PUT session/create", r#"{"TTL":"9s","Checks":["web"]}"#, 400, "health checks"),
        ("PUT session/create", r#"{"TTL":"9s","ServiceChecks":[{}]}"#, 400, "health checks"),
        ("PUT session/create", r#"{"TTL":"9s","Behavior":"x"}"#, 400, "`Behavior`"),
        ("PUT session/create", r#"{"TTL":"9s","LockDelay":"x"}"#, 400, "`LockDelay`"),
        ("PUT session/create", r#"{"TTL":"9s","Node":"x"}"#, 400, "`Node`"),
        ("PUT txn", "[{\"\\", 400, "invalid"),
        ("PUT txn", r#"[{"KV":null,"Node":{"Verb":"get"}}]"#, 400, "only `KV`"),
        ("PUT txn", &txn([op("set", "a"), op("delete-tree", "r")]), 400, "?recurse"),
        ("PUT txn", &txn([op("put", "a")]), 400, "unknown"),
        ("PUT txn", &txn([lock("a"), lock("b")]), 400, "same session"),
        ("PUT txn", &txn([json!({ "verb": "set", "key": "a", "value": "!" })]), 400, "Base64"),
        ("PUT txn", &txn([json!({ "verb": "set", "key": "a", "value": large })]), 413, "is too large"),
        ("PUT txn", &txn(vec![op("set", "a"); 200]), 413, "is too large"),
        ("PUT agent/service/register", "{}", 501, "services"),
        ("PUT catalog/register", r#"{"Node":"scatter","Address":"127.0.0.1","Service":{}}"#, 501, "services"),
        ("PUT catalog/register", r#"{"Node":"scatter","Address":"192.0.2.1"}"#, 501, "services"),
        ("PUT catalog/register", r#"{"Node":"other","Address":"127.0.0.1"}"#, 501, "services"),
        ("GET acl/tokens", "", 501, "ACLs"),
    ] {
        let text = consul.expect(status, request, body).text();
        assert!(text.contains(reason), "{request} {body}: {text}");
    }
    for (header, status) in [("Origin: http://other.example", 403), ("X-Consul-Namespace: x", 400)] {
        let refusal = Request::new("PUT", "/v1/kv/a").with_headers(&[header]).call(consul.0.address).expect("a reply");
        assert_eq!((refusal.status, refusal.header("content-type")), (status, Some("text/plain; charset=utf-8")));
    }
    assert_eq!(consul.ok("GET kv/?keys", ""), json!(["ready"]));
    assert_eq!(consul.ok(&format!("{long_key:.4095}?acquire={}", consul.session("")), ""), true);
}

#[test]
fn both_ports_share_their_limits() {
    let (mut cluster, _node) = node(&[]);
    for limit in ["api.maximum_waiting_requests", "http.maximum_connections"] {
        let gateway = cluster.prepare_gateway();
        let (consul, native) = (Consul::on(gateway), gateway.http);
        gateway.set(limit, "1");
        gateway.start();
        gateway.wait_ready();
        wait_for_waiters(&cluster, 0);
        let _waiting = wait::until("a native request waits", || {
            let sent = Request::new("GET", "/v1/kv/k?wait=5m").with_headers(&["If-Match: *"]).send(native).ok()?;
            let is_waiting = || scatter_e2e::http::metric(cluster.nodes[0].http, "scatter_key_waiters") == Some(1);
            wait::within(Duration::from_secs(5), || is_waiting().then_some(())).map(|()| sent)
        });
        assert!(consul.expect(500, "GET kv/ready?index=1", "").text().contains(limit));
    }
}

#[test]
fn unknown_outcome_is_neither_false_nor_a_rollback() {
    let mut cluster = Cluster::prepare(1, &[("api.default_timeout_ms", "500")]);
    let (consul, disk) = (Consul::on(&mut cluster.nodes[0]), cluster.slow_disks().remove(0));
    cluster.start_all();
    let mut keys = (0..).map(|number| format!("k{number}"));
    for is_txn in [false, true] {
        wait::until_true("a write with an unknown outcome is applied", || {
            let key = keys.next().expect("a key");
            let request = if is_txn { "PUT txn".to_owned() } else { format!("PUT kv/{key}?cas=0") };
            consul.wait_writable();
            disk.delay_fsyncs(Duration::from_secs(2)).expect("a disk");
            let answer = reply(consul.send(&request, &txn([op("cas", &key)])));
            disk.delay_fsyncs(Duration::ZERO).expect("a disk");
            assert!(answer.status != 409 && answer.text() != "false");
            wait::until_true("the disk is fast", || reply(consul.send("PUT kv/later", &key)).status == 200);
            let is_applied = answer.status == 500 && reply(consul.send(&format!("GET kv/{key}"), "")).status == 200;
            assert!(!is_applied || answer.text().starts_with("the outcome is unknown"), "{}", answer.text());
            is_applied
        });
    }
}
