//! Tests the encodings and the bad input of metadata, `on_end` and retaining puts.

use super::User::{Ada, Reader};
use super::sessions::create;
use super::{Server, assert_problem, change, document};
use http_body_util::BodyExt as _;
use scatter_api::{ApiSettings, Failure, Reason};
use scatter_protocol::attributes::{Attributes, OnEnd};
use scatter_protocol::session::SessionId;
use scatter_protocol::time::LogTime;
use scatter_protocol::types::Version;
use scatter_protocol::watch::{ChangeKind, Cursor, Event, EventKind};
use serde_json::{Value, json};

#[tokio::test]
async fn header_can_be_sent_back_for_any_bytes() {
    let server = Server::new(ApiSettings::default());
    let all: String = (0..255).map(|byte| format!("%{byte:02x}")).collect();
    server.send(Ada, &format!("PUT /v1/kv/a/1?meta={all}")).await;
    let read = server.send(Reader, "HEAD /v1/kv/a/1").await;
    server.send(Ada, &format!("PUT /v1/kv/a/2?meta={}", read.headers()["scatter-meta"].to_str().unwrap())).await;
    let page = document(server.send(Reader, "GET /v1/kv?prefix=a/&keys_only").await).await;
    let meta = page["keys"][0]["meta_base64"].as_str().unwrap();
    let body = json!({ "if": [{ "key": "a/2", "meta_base64": meta }] }).to_string();
    assert!(meta.len() == 340 && server.respond(Reader, "POST /v1/txn", &[], &body).await.status() == 200);
    let forbidden = server.respond(Reader, "POST /v1/txn", &[], &body.replace("a/2", "b/2")).await;
    assert_problem(forbidden, 403, "may not read b/2").await;
}

#[tokio::test]
async fn divided_event_keeps_each_changes_attributes() {
    let (server, keys) = (Server::new(ApiSettings::default()), ["a/3", "a/1", "a/2"]);
    let put =
        ChangeKind::Put { value: Some("x".repeat(40_000).into()), bytes: 40_000, modified: LogTime(0), ttl_ms: None };
    let changes = keys.map(|key| change(key.as_bytes(), put.clone())).into();
    let attributes = keys.into_iter().map(|key| Attributes::new(None, key.into(), None)).collect();
    let event = Event::new(EventKind::Changes, changes, Cursor::uniform(Version(7)).into());
    server.memory.publish(Ok(event.with_attributes(attributes)));
    server.memory.publish(Err(Failure::rejected(Reason::TooLarge, "the end")));
    let text = server.send(Ada, "GET /v1/watch?prefix=a/").await.into_body().collect().await.unwrap().to_bytes();
    let events = str::from_utf8(&text).unwrap().lines().filter_map(|line| line.strip_prefix("data: "));
    let rows = events.map(|data| serde_json::from_str::<Value>(data).unwrap()["changes"][0].clone());
    assert_eq!(rows.filter(|row| row.is_object() && row["key"] == row["meta"]).count(), 3);
}

#[tokio::test]
async fn bad_input_is_named_and_writes_nothing() {
    let server = Server::new(ApiSettings::default());
    let (id, long) = (create(&server, Ada).await, "x".repeat(256));
    let txn = async |body: Value| server.respond(Ada, "POST /v1/txn", &[], &body.to_string()).await;
    for (query, status, part) in [
        (&*format!("meta={long}"), 413, "at most 255 bytes, not 256"),
        ("on_end=keep", 400, "needs a session ID"),
        ("session=retain&on_end=keep", 400, "needs a session ID"),
        (&format!("session={id}&on_end=release"), 400, "delete, keep or a duration"),
        (&format!("session={id}&on_end=0s"), 400, "more than zero"),
        (&format!("session={:032}&on_end=keep", 0), 404, "session-not-found"),
    ] {
        assert_problem(server.send(Ada, &format!("PUT /v1/kv/k?{query}")).await, status, part).await;
        let mut put = json!({ "op": "put", "key": "k", "value": "" });
        query.split('&').filter_map(|pair| pair.split_once('=')).for_each(|(name, value)| put[name] = value.into());
        assert_problem(txn(json!({ "then": [put] })).await, status, part).await;
    }
    for (body, status, part) in [
        (json!({ "then": [{ "op": "add", "key": "k", "by": 1, "meta": "m" }] }), 400, "only in a put"),
        (json!({ "then": [{ "op": "get", "key": "k", "on_end": "keep" }] }), 400, "only in a put"),
        (json!({ "then": [{ "op": "put", "key": "k", "value": "", "meta": 1 }] }), 400, "must be a string"),
        (json!({ "if": [{ "key": "k", "meta": "m", "exists": true }] }), 400, "exactly one"),
        (json!({ "if": [{ "key": "k", "meta": long }] }), 413, "if[0]: `meta`"),
    ] {
        assert_problem(txn(body).await, status, part).await;
    }
    assert_problem(server.send(Ada, "PUT /v1/kv/k?session=retain&ttl=1s").await, 400, "not both").await;
    assert_eq!(server.send(Ada, "GET /v1/kv/k").await.status(), 404);
}

#[tokio::test]
async fn watch_reports_on_end_and_announces_it() {
    let server = Server::new(ApiSettings::default());
    let put = ChangeKind::Put { value: Some("x".into()), bytes: 1, modified: LogTime(0), ttl_ms: None };
    let bound = Attributes::new(None, "".into(), Some(SessionId { nonce: 1, created: Version(2) }));
    let actions = [None, Some(OnEnd::Delete), Some(OnEnd::Keep), Some(OnEnd::Expire { ttl_ms: 1_500 })];
    let attributes = actions.into_iter().map(|on_end| bound.clone().with_on_end(on_end)).collect();
    let event = Event::new(EventKind::Changes, vec![change(b"a/1", put); 4], Cursor::uniform(Version(7)).into());
    server.memory.publish(Ok(event.with_attributes(attributes)));
    server.memory.publish(Err(Failure::rejected(Reason::TooLarge, "the end")));
    let response = server.send(Ada, "GET /v1/watch?prefix=a/").await;
    assert_eq!(response.headers()["scatter-watch-format"], "2");
    let text = response.into_body().collect().await.unwrap().to_bytes();
    let mut events = str::from_utf8(&text).unwrap().lines().filter_map(|line| line.strip_prefix("data: "));
    let data: Value = events.find(|data| data.contains("changes")).unwrap().parse().unwrap();
    let reported: Value = (0..4).map(|index: usize| data["changes"][index]["on_end"].clone()).collect();
    assert_eq!(reported, json!([null, "delete", "keep", "1500ms"]));
}
