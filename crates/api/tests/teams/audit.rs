//! Tests the audit lines of writes.

use super::{Server, put};
use futures::FutureExt as _;
use scatter_api::testing::InjectedResult;
use scatter_api::{Failure, Reason};
use scatter_auth::Mode;
use serde_json::{Value, json};

const AUDITED: &str = "prefix.'c/'.audit = true";

fn summary(lines: &[Value]) -> Value {
    lines.iter().map(|it| json!([it["operation"], it["keys"], it["outcome"], it["version"]])).collect()
}

#[tokio::test]
async fn every_kind_of_write_is_audited_without_its_value() {
    for (mode, user) in [(Mode::On, "root"), (Mode::Off, "anyone")] {
        let server = Server::new(mode, AUDITED);
        server.put("c/a").await;
        server.put("other/a").await;
        server.send("GET /v1/kv/c/a").await;
        server.send("POST /v1/kv/c/n?add=1").await;
        let then = json!([put("c/b"), put("other/b"), { "op": "delete", "key": "c/n" }]);
        server.txn(json!({ "then": then, "else": [put("c/never")] })).await;
        server
            .txn(json!({ "if": [{ "key": "c/x", "exists": true }], "then": [put("c/x")], "else": [put("c/y")] }))
            .await;
        server.send("DELETE /v1/kv/c/a").await;
        server.send("DELETE /v1/kv/c/a").await;
        server.send("DELETE /v1/kv?prefix=c/").await;
        let lines = server.audited("write");
        let expected = json!([
            ["put", ["c/a"], "applied", 1],
            ["add", ["c/n"], "applied", 3],
            ["mixed", ["c/b", "c/n"], "applied", 4],
            ["put", ["c/x"], "condition_failed", null],
            ["put", ["c/y"], "applied", 5],
            ["delete", ["c/a"], "applied", 6],
            ["delete", ["c/a"], "unchanged", null],
            ["delete", ["c/b", "c/y"], "applied", 7],
        ]);
        assert_eq!(summary(&lines), expected);
        assert!(lines.iter().all(|line| line["caller"] == user && line["from"] == "127.0.0.1"));
        assert!(!json!(lines).to_string().contains("secret"));
    }
}

#[tokio::test(start_paused = true)]
async fn refused_unknown_and_abandoned_writes_are_audited() {
    let server = Server::new(Mode::On, "prefix.'c/' = { audit = true, keys = 1 }");
    server.put("c/a").await;
    server.memory.inject(InjectedResult::Failure(Failure::unknown(Reason::Deadline, "a test")));
    server.put("c/b").await;
    let wait = server.respond("root", "PUT /v1/kv/c/a?wait=1m", &[("if-none-match", "*")], "");
    assert!(wait.now_or_never().is_none());
    assert_eq!(server.respond("search", "PUT /v1/kv/c/a", &[], "").await.0, 403);
    assert_eq!(server.respond("stranger", "PUT /v1/kv/c/a", &[], "").await.0, 401);
    tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    assert_eq!(server.put("c/%ff").await, 507);
    let lines = server.audited("write");
    let outcomes = Value::from_iter(lines[1..].iter().map(|it| json!([it["caller"], it["outcome"], it["reason"]])));
    let expected = json!([
        ["root", "unknown", null],
        ["root", "abandoned", null],
        ["search", "refused", "forbidden"],
        ["root", "refused", "storage-quota"],
    ]);
    assert_eq!((outcomes, &lines[4]["keys_base64"]), (expected, &json!(["Yy//"])));
}

#[tokio::test]
async fn many_long_keys_take_several_lines() {
    let server = Server::new(Mode::On, AUDITED);
    let puts = Vec::from_iter((0..10).map(|number| put(&format!("c/{number:04000}"))));
    assert_eq!(server.txn(json!({ "then": puts })).await, 200);
    let lines = server.audited("write");
    assert_eq!(Vec::from_iter(lines.iter().map(|line| line["keys"].as_array().unwrap().len())), [3, 3, 3, 1]);
}

#[tokio::test(start_paused = true)]
async fn one_user_cannot_flood_the_log_with_refused_writes() {
    let server = Server::new(Mode::On, "prefix.'c/' = { audit = true, keys = 1 }");
    server.put("c/a").await;
    tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    for (user, status) in [("search", 403), ("root", 507)] {
        for _ in 0..25 {
            assert_eq!(server.respond(user, "PUT /v1/kv/c/b", &[], "").await.0, status);
        }
    }
    server.send("DELETE /v1/kv/c/a").await;
    server.auth.audit().log_summary();
    server.respond("search", "PUT /v1/kv/c/b", &[], "").await;
    let lines = server.audited("write");
    let count = |user, outcome| lines.iter().filter(|it| it["caller"] == user && it["outcome"] == outcome).count();
    assert_eq!([count("search", "refused"), count("root", "refused"), count("root", "applied")], [11, 10, 2]);
    let more = server.audited("more_refusals");
    assert_eq!(Vec::from_iter(more.iter().filter(|it| it["kind"] == "write").map(|it| &it["count"])), [15, 15]);
}
