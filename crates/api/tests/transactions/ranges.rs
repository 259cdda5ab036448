//! Conditions on ranges, and the tokens of scans.

use crate::transactions::{Server, assert_rejected, put};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use scatter_api::testing::InjectedResult;
use scatter_protocol::ring::Key;
use scatter_protocol::txn::{Contents, Seen, Span};
use serde_json::{Value, json};

impl Server {
    async fn page(&self, query: &str) -> Value {
        let (status, page) = self.send(&format!("GET /v1/kv?seen&{query}"), &[], "").await;
        assert_eq!(status, 200, "{page}");
        page
    }

    async fn status_of(&self, condition: &Value) -> u16 {
        self.txn(json!({ "if": [condition] })).await.0
    }
}

fn unchanged(page: &Value) -> Value {
    json!({ "unchanged": page["seen"].as_str().unwrap() })
}

/// Returns a condition with a token that no scan has produced.
fn made_up(start: &'static str, end: &'static str, keys: u32) -> Value {
    let span = Span { start: Key::new(start).unwrap(), end: Key::new(end).unwrap() };
    json!({ "unchanged": URL_SAFE_NO_PAD.encode(Seen { span, contents: Contents { keys, digest: 0 } }.token()) })
}

#[tokio::test]
async fn token_covers_only_the_span_of_its_page() {
    for (reverse, change, expected) in [
        (false, put("e/1", ""), [200, 200]),
        (false, put("d/", ""), [412, 200]),
        (false, put("d/0001", "v"), [412, 200]),
        (false, put("d/9", ""), [200, 412]),
        (true, put("d/9", ""), [412, 200]),
        (true, json!({ "op": "delete", "key": "d/0001" }), [200, 412]),
    ] {
        let server = Server::new();
        server.fill("d/", 4, "v").await;
        let query = format!("prefix=d/&limit=2&reverse={reverse}");
        let first = server.page(&query).await;
        let second = server.page(&format!("{query}&keys_only&cursor={}", first["cursor"].as_str().unwrap())).await;
        assert_eq!(server.txn(json!({ "then": [change] })).await.0, 200);
        let found = [server.status_of(&unchanged(&first)).await, server.status_of(&unchanged(&second)).await];
        assert_eq!(found, expected, "{query} {change}");
    }
}

#[tokio::test]
async fn empty_range_guards_the_writes() {
    let server = Server::new();
    server.fill("d/m", 1, "").await;
    for (mut range, is_empty) in [
        (json!({ "prefix": "d/" }), false),
        (json!({ "prefix": "d/n" }), true),
        (json!({ "prefix_base64": "ZC8=" }), false),
        (json!({ "start": "d/m0000" }), false),
        (json!({ "end": "d/m0000" }), true),
        (json!({ "start_base64": "ZC8=", "end_base64": "ZC//" }), false),
    ] {
        range["exists"] = false.into();
        let body = json!({ "if": [{ "key": "x", "exists": false }, range], "then": [put("y", "")] });
        let (status, reply) = server.txn(body).await;
        assert_eq!((status, reply["failed"].as_u64()), if is_empty { (200, None) } else { (412, Some(1)) }, "{range}");
    }
}

#[tokio::test]
async fn invalid_and_oversized_ranges_are_refused() {
    let server = Server::new();
    for (condition, part) in [
        (json!({ "prefix": "d/" }), "a condition on a range needs"),
        (json!({ "prefix": "d/", "exists": true }), "a condition on a range needs"),
        (json!({ "prefix": "d/", "exists": false, "key": "d/1" }), "a condition on a range needs"),
        (json!({ "prefix": "d", "exists": false }), "a range in a transaction must lie in one partition"),
        (json!({ "prefix": "", "exists": false }), "a range in a transaction must lie in one partition"),
        (json!({ "prefix": "d/", "start": "d/1", "exists": false }), "a range takes `prefix`, or"),
        (json!({ "start": "d/1", "end": "e/1", "exists": false }), "`start` and `end` must be equal up to"),
        (json!({ "start": "d/2", "end": "d/1", "exists": false }), "`start` must come before"),
        (json!({ "unchanged": "", "key": "d/1" }), "a condition with `unchanged` takes no other"),
        (json!({ "unchanged": 1 }), "`unchanged` must be a string"),
        (json!({ "unchanged": "!" }), "`unchanged` must be the `seen`"),
        (made_up("d/", "e/", 0), "`unchanged` must be the `seen`"),
    ] {
        assert_rejected(&server.txn(json!({ "if": [condition] })).await, 400, &format!("if[0]: {part}"));
    }
    for (allowed, keys) in [(100, 0), (2, 5_000)] {
        let body = |count: usize| json!({ "if": vec![made_up("d/", "d0", keys); count], "else": [] });
        assert_eq!(server.txn(body(allowed)).await.0, 200);
        assert_rejected(&server.txn(body(allowed + 1)).await, 413, "at most 100 ranges");
    }
    let lines = server.send("GET /v1/kv?prefix=d/&seen", &[("accept", "application/x-ndjson")], "").await;
    assert_eq!(lines.0, 400);
}

#[tokio::test]
async fn range_needs_the_permission_to_list_it_even_with_the_token_of_another_user() {
    let mut server = Server::new();
    let (own, other) = (server.page("prefix=d/a/").await, server.page("prefix=d/").await);
    server.log_in("read = ['d/']", "");
    assert_eq!(server.status_of(&unchanged(&other)).await, 200);
    server.log_in("read = ['d/a/']\nwrite = ['d/']", "");
    server.memory.inject(InjectedResult::EmptyPage);
    let without_progress = server.page("prefix=d/a/&reverse").await;
    for (condition, status) in [
        (unchanged(&own), 200),
        (unchanged(&without_progress), 200),
        (unchanged(&other), 403),
        (json!({ "prefix": "d/a/b/", "exists": false }), 200),
        (json!({ "prefix": "d/b/", "exists": false }), 403),
        (json!({ "start": "d/a/", "exists": false }), 403),
        (made_up("d/a/", "d/a/", 0), 200),
        (made_up("d/a0", "d/a0", 0), 403),
    ] {
        assert_eq!(server.status_of(&condition).await, status, "{condition}");
    }
}

#[tokio::test]
async fn expected_keys_count_against_the_bandwidth() {
    let mut server = Server::new();
    server.log_in("read = ['*']", "bytes_per_second = 1000");
    assert_eq!(server.status_of(&made_up("d/", "d0", 0)).await, 200);
    assert_eq!(server.caller.throttle_delay(), None);
    assert_eq!(server.status_of(&made_up("d/", "d0", 10_000)).await, 412);
    assert!(server.caller.throttle_delay().unwrap().as_secs() > 600);
}
