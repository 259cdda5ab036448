//! Invalid requests apply nothing. Their errors name the position of the mistake, or the exceeded limit.

use crate::transactions::{Server, TXN, add, assert_rejected, get, put};
use serde_json::json;

#[tokio::test]
async fn invalid_step_is_named() {
    let server = Server::new();
    server.memory.record_writes();
    let long = "x".repeat(100_000);
    for (step, part) in [
        (r#"{"op":"delete","key":"a"}"#, " writes the same key as else[0]"),
        (r#"{"key":"b"}"#, ": `op` is missing"),
        (r#"{"op":"get"}"#, ": `key` is missing"),
        (r#"{"op":"get","key":"b","key":"c"}"#, ": the field `key` is given twice"),
        (r#"{"op":"get","key":null,"key":"c"}"#, ": the field `key` is given twice"),
        (r#"{"op":"get","key":"b","key_base64":"Yg=="}"#, ": give `key` or `key_base64`"),
        (r#"{"op":"get","key_base64":"!"}"#, ": `key_base64` must be standard base64"),
        (r#"{"op":"get","key":"\ud800"}"#, ": invalid JSON"),
        (r#"{"op":"get","key":""}"#, ": a key"),
        (r#"{"op":"get","key":"b","ttl_ms":1}"#, ": a get takes only a key"),
        (r#"{"op":"delete","key":"b","value":""}"#, ": a delete takes only a key"),
        (r#"{"op":"put","key":"b","value":null}"#, ": a put needs `value`"),
        (r#"{"op":"put","key":"b","value":1}"#, ": `value` must be a string"),
        (r#"{"op":"put","key":"b","value":{}}"#, ": invalid type"),
        (r#"{"op":"put","key":"b","value":"","ttl":1}"#, ": unknown field `ttl`"),
        (r#"{"op":"put","key":"b","value":"","ttl_ms":0}"#, ": `ttl_ms` must be an integer from 1"),
        (r#"{"op":"add","key":"b","by":1,"ttl_ms":3153600000001}"#, ": `ttl_ms` must be"),
        (r#"{"op":"add","key":"b"}"#, ": an add needs `by`"),
        (r#"{"op":"add","key":"b","by":1.0}"#, ": `by` must be an integer"),
        (r#"{"op":"add","key":"b","by":"1"}"#, ": `by` must be an integer"),
        (r#"{"op":"add","key":"b","by":9223372036854775808}"#, ": `by` must be an integer"),
        (r#"{"then":[]}"#, ": unknown field `then`"),
        ("null", ": invalid type"),
        ("", ": invalid JSON"),
        (&"[".repeat(100_000), ": invalid type: array"),
        (&r#"{"key":"#.repeat(100_000), ": invalid type"),
        (&json!(long).to_string(), ": invalid type: string"),
        (&json!({ &long: 1 }).to_string(), ": unknown field"),
        (&json!({ "op": long, "key": "b" }).to_string(), ": `op` = `xxx"),
        (&get(&long).to_string(), ": a key"),
    ] {
        let body = format!(r#"{{"then":[{0}],"else":[{0},{step}]}}"#, put("a", ""));
        assert_rejected(&server.send(TXN, &[], body).await, 400, &format!("else[1]{part}"));
    }
    assert_eq!(server.memory.writes(), []);
}

#[tokio::test]
async fn invalid_document_is_rejected() {
    for (body, part) in [
        (&b""[..], "the body: invalid JSON"),
        (b"\xff\xfe{\0}\0", "not UTF-8"),
        (b"[]", "expected an object"),
        (b"{}", "at least one"),
        (br#"{"then":{}}"#, "then: invalid type: object, expected an array"),
        (br#"{"if":[],"if":[]}"#, "`if` is given twice"),
        (br#"{"compare":[]}"#, "expected one of: if, then, else"),
        (br#"{"if":[{"key":"a","exists":false}]} {}"#, "trailing characters"),
        (br#"{"if":[{"key":"a","version":null}]}"#, "if[0]: a condition needs exactly one"),
        (br#"{"if":[{"key":"a","at_least":1,"at_most":2}]}"#, "if[0]: a condition needs exactly one"),
        (br#"{"if":[{"key":"a","version":-1}]}"#, "if[0]: `version` must be an integer"),
        (br#"{"if":[{"key":"a","exists":1}]}"#, "if[0]: `exists` must be true or false"),
    ] {
        assert_rejected(&Server::new().send(TXN, &[], body).await, 400, part);
    }
}

#[tokio::test]
async fn parsing_stops_at_the_first_step_over_a_limit() {
    let server = Server::new();
    let large = "x".repeat((1 << 20) - 1);
    for (allowed, excess, part) in [
        (vec![get("a"); 1000], get("a"), "a transaction may have at most 1000 conditions"),
        ((0..128).map(|nth| add(&nth.to_string(), 1)).collect(), add("n", 1), "a transaction may have at most 128"),
        (["a", "b", "c", "d"].map(|key| put(key, &large)).into(), get("e"), "a transaction may have at most 4194304"),
        (vec![put("a", &format!("{large}x"))], put("b", &format!("{large}xx")), "the value has more than 1048576"),
    ] {
        assert_eq!(server.txn(json!({ "then": allowed })).await.0, 200, "{part}");
        let body = format!(r#"{{"then":{},"else":[{excess}, never parsed"#, json!(allowed));
        assert_rejected(&server.send(TXN, &[], body).await, 413, &format!("else[0]: {part}"));
    }
    assert_rejected(&server.send(TXN, &[], vec![b' '; (8 << 20) + 1]).await, 413, "8388608 bytes");
}

#[tokio::test]
async fn unsupported_parameters_and_headers_are_not_ignored() {
    let server = Server::new();
    for line in [TXN, "POST /v1/kv/n?add=1", "DELETE /v1/kv?prefix=a/"] {
        assert_rejected(&server.send(line, &[("if-match", "*")], "").await, 400, "takes no If-Match");
        assert_rejected(&server.send(line, &[("request-timeout", "1h")], "").await, 400, "api.maximum_timeout_ms");
    }
    for (line, body, part) in [
        ("POST /v1/txn?wait=1s", "", "`wait` is unknown"),
        ("POST /v1/kv/n", "", "needs the query parameter `add`"),
        ("POST /v1/kv/n?add=1.5", "", "not a signed 64-bit integer"),
        ("POST /v1/kv/n?add=1&ttl=0s", "", "more than zero"),
        ("POST /v1/kv/n?add=1", "5", "takes no body"),
    ] {
        assert_rejected(&server.send(line, &[], body).await, 400, part);
    }
    assert_eq!(server.respond("GET /v1/txn", &[], "").await.headers()["allow"], "POST");
}
