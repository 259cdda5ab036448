//! The replies to valid transactions and adds.

use crate::transactions::{Server, TXN, add, assert_rejected, get, put};
use scatter_protocol::command::Operation;
use serde_json::json;

#[tokio::test]
async fn results_follow_the_order_of_operations() {
    let server = Server::new();
    let binary = json!({ "op": "put", "key_base64": "YS//", "value_base64": "AP8=" });
    server.txn(json!({ "then": [put("a/\"é", "1\n2"), binary] })).await;
    let rows = server.send("GET /v1/kv?prefix=a/", &[], "").await.1["keys"].take();
    assert_eq!((&rows[0]["value"], &rows[1]["value_base64"]), (&json!("1\n2"), &json!("AP8=")));
    let then = json!([
        get("none"), { "op": "delete", "key": "a/\"é" }, get("a/\"é"), add("n", i64::MIN), put("b", ""),
        { "op": "get", "key_base64": "YS//" }, { "op": "delete", "key": "none" },
    ]);
    let results =
        json!([null, { "deleted": true }, rows[0], { "number": i64::MIN }, {}, rows[1], { "deleted": false }]);
    let expected = json!({ "succeeded": true, "version": 2, "results": results });
    assert_eq!(server.txn(json!({ "then": then })).await, (200, expected));
    assert_eq!(server.metric(r#"scatter_requests_total{operation="txn",status="200"}"#), 2);
}

#[tokio::test]
async fn false_condition_gives_412_unless_there_is_an_else() {
    let server = Server::new();
    server.txn(json!({ "then": [put("n", "5")] })).await;
    for (field, holds, fails) in [
        ("version", json!(1), json!(2)),
        ("exists", json!(true), json!(false)),
        ("value", json!("5"), json!("")),
        ("value_base64", json!("NQ=="), json!("Ng==")),
        ("at_least", json!(5), json!(6)),
        ("at_most", json!(5), json!(-4)),
    ] {
        let conditions = json!([{ "key": "n", field: holds }, { "key": "n", field: fails }]);
        let reply = server.txn(json!({ "if": conditions, "then": [put("n", "")] })).await;
        assert_rejected(&reply, 412, "if[1]");
        assert_eq!(reply.1["failed"], 1);
        let expected = json!({ "succeeded": false, "failed": 1, "results": [] });
        assert_eq!(server.txn(json!({ "if": conditions, "else": [] })).await, (200, expected));
        let (_, reply) = server.txn(json!({ "if": conditions, "then": [get("other")], "else": [get("n")] })).await;
        assert_eq!(reply["results"][0]["key"], "n");
    }
}

#[tokio::test]
async fn byte_order_mark_nulls_and_escaped_names_are_accepted() {
    let body = concat!("\u{feff}", r#"{"if":null,"th\u0065n":[{"key":"a","ttl_ms":null,"op":"get"}]}"#, "\r\n");
    assert_eq!(Server::new().send(TXN, &[], body).await, (200, json!({ "succeeded": true, "results": [null] })));
}

#[tokio::test]
async fn put_shares_the_memory_of_the_body_and_keeps_its_ttl() {
    let (server, body) = (Server::new(), r#"{"then":[{"op":"put","key":"a","value":"é","ttl_ms":9000}]}"#);
    server.memory.record_writes();
    server.send(TXN, &[], body).await;
    let Operation::Put { value, ttl_ms, .. } = server.memory.writes().remove(0).operation else { panic!("no put") };
    assert!(body.as_bytes().as_ptr_range().contains(&value.as_ptr()));
    assert_eq!(ttl_ms, Some(9000));
}

#[tokio::test]
async fn replay_omits_rows() {
    let server = Server::new();
    let send =
        |by| server.send(TXN, &[("idempotency-key", "i")], json!({ "then": [get("n"), add("n", by)] }).to_string());
    send(1).await;
    let results = json!([{ "omitted": true }, { "number": 1 }]);
    assert_eq!(send(1).await.1, json!({ "succeeded": true, "version": 1, "results": results, "replayed": true }));
    assert_eq!(send(2).await.0, 422);
}

#[tokio::test]
async fn add_returns_the_sum_and_its_version() {
    let server = Server::new();
    server.memory.record_writes();
    assert_eq!(server.respond("POST /v1/kv/n?add=+5&ttl=1h", &[], "").await.headers()["etag"], "\"1\"");
    assert!(matches!(server.memory.writes()[0].operation, Operation::Put { ttl_ms: Some(3_600_000), .. }));
    for _ in 0..2 {
        assert_eq!(server.send("POST /v1/kv/?key=n&add=-7", &[("idempotency-key", "i")], "").await, (200, json!(-2)));
    }
    let (status, problem) = server.send(&format!("POST /v1/kv/n?add={}", i64::MIN), &[], "").await;
    assert_eq!((status, &problem["retryable"], &problem["detail"]), (409, &json!(false), &json!("no sum")));
    assert_eq!(server.metric(r#"scatter_requests_total{operation="add",status="200"}"#), 3);
}

#[tokio::test]
async fn a_false_condition_is_counted_with_and_without_else() {
    let server = Server::new();
    let exists = |exists: bool| json!([{ "key": "a", "exists": exists }]);
    assert_eq!(server.txn(json!({ "if": exists(true), "then": [put("a", "1")] })).await.0, 412);
    assert_eq!(server.txn(json!({ "if": exists(true), "then": [put("a", "1")], "else": [] })).await.0, 200);
    assert_eq!(server.txn(json!({ "if": exists(false), "then": [put("a", "1")] })).await.0, 200);
    assert_eq!(server.metric("scatter_txn_false_conditions_total "), 2);
}
