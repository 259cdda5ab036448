//! Tests of the operation history and the event stream.

use crate::harness::{Admin, GROUP, id};
use reqwest::StatusCode;
use scatter_protocol::types::NodeId;
use scatter_wire::NodeState;
use serde_json::{Value, json};

#[tokio::test]
async fn history_includes_policy_decisions() {
    let admin = Admin::start().await;
    let decision = |outcome: &str| {
        format!(
            r#"[{{"group":"{GROUP}","at_ms":5,"action":"change_members","detail":{{"add":["4"],"remove":["2"]}},
                "reason":"draining","text":"node 2 is draining","outcome":{outcome}}}]"#
        )
    };
    for (outcome, state, reason) in [
        ("null", "running", "node 2 is draining"),
        (r#""done""#, "done", "node 2 is draining"),
        (r#""too many transfers""#, "refused", "node 2 is draining; failed: too many transfers"),
    ] {
        admin.cluster.decisions.lock().insert(NodeId(1), decision(outcome));
        let (_, operations) = admin.get("/v1/operations").await;
        let list = operations["operations"].as_array().expect("a list");
        assert_eq!(list.len(), 1, "a repeated report updates the existing entry: {operations}");
        let entry = &list[0];
        let shown = (&entry["kind"], &entry["by"], &entry["state"], &entry["group"], &entry["reason"]);
        let expected = (&json!("members"), &json!("policy"), &json!(state), &json!(GROUP), &json!(reason));
        assert_eq!(shown, expected);
        assert_eq!(entry["detail"]["action"]["remove"], json!(["2"]));
    }
    // The request must succeed even if a node reports a malformed policy decision.
    admin.cluster.decisions.lock().insert(NodeId(2), r#"[{"group":7}]"#.into());
    assert_eq!(admin.get("/v1/operations").await.0, StatusCode::OK);
    // Admin operations are attributed to the operator.
    assert_eq!(admin.post(&format!("/v1/groups/{GROUP}/split"), r#"{"key":"a"}"#).await.0, StatusCode::OK);
    assert_eq!(admin.get("/v1/operations").await.1["operations"][0]["by"], "operator");
}

/// An open event stream with a buffer of unparsed text.
struct EventStream {
    response: reqwest::Response,
    text: String,
}

impl EventStream {
    /// Reads up to the next event of the given kind. Returns that event's ID and data.
    async fn until(&mut self, kind: &str) -> (u64, Value) {
        loop {
            while let Some(end) = self.text.find("\n\n") {
                let event: String = self.text.drain(..end + 2).collect();
                let field = |name: &str| event.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
                if field("event:") == Some(kind) {
                    let id = field("id:").and_then(|id| id.parse().ok()).expect("an id");
                    return (id, serde_json::from_str(field("data:").expect("data")).expect("JSON"));
                }
            }
            let chunk = self.response.chunk().await.expect("a chunk").expect("the stream stays open");
            self.text.push_str(std::str::from_utf8(&chunk).expect("text"));
        }
    }
}

#[tokio::test]
async fn streams_changes_and_resumes_after_reconnect() {
    let admin = Admin::start().await;
    let listen = |last: Option<u64>| {
        let request = admin.http.get(format!("{}/v1/events", admin.base));
        match last {
            Some(id) => request.header("Last-Event-ID", id).send(),
            None => request.send(),
        }
    };
    let stream = |response| EventStream { response, text: String::new() };
    let mut events = stream(listen(None).await.expect("a reply"));
    assert_eq!(events.response.headers()["content-type"], "text/event-stream; charset=utf-8");
    assert_eq!(events.response.headers()["x-accel-buffering"], "no");
    admin.cluster.elect(2);
    let (first, event) = events.until("leader_changed").await;
    assert_eq!((&event["group"], &event["from"], &event["to"]), (&json!(GROUP), &json!(id(1)), &json!(id(2))));
    admin.cluster.set_state(3, NodeState::Draining);
    let (second, event) = events.until("node_state_changed").await;
    assert_eq!((&event["node"], &event["to"]), (&json!(id(3)), &json!("draining")));
    assert!(second > first);
    admin.cluster.depose();
    let (_, event) = events.until("problem_began").await;
    assert_eq!((&event["problem"], &event["group"]), (&json!("no_leader"), &json!(GROUP)));
    admin.cluster.elect(1);
    let (_, event) = events.until("problem_ended").await;
    assert_eq!(event["problem"], "no_leader");
    assert_eq!(admin.post(&format!("/v1/groups/{GROUP}/split"), r#"{"key":"a"}"#).await.0, StatusCode::OK);
    let (_, event) = events.until("operation_ended").await;
    assert_eq!((&event["kind"], &event["by"], &event["state"]), (&json!("split"), &json!("operator"), &json!("done")));
    drop(events);

    let mut again = stream(listen(Some(first)).await.expect("a reply"));
    assert_eq!(again.until("node_state_changed").await.0, second);
    let mut stale = stream(listen(Some(7)).await.expect("a reply"));
    let (reset, _) = stale.until("reset").await;
    assert!(reset > second);
    let bad = admin.http.get(format!("{}/v1/events", admin.base)).header("Last-Event-ID", "x").send().await;
    assert_eq!(bad.expect("a reply").status(), StatusCode::BAD_REQUEST);

    // The number of streams is limited, and closing a stream frees its permit.
    let mut listeners = Vec::new();
    let rejected = loop {
        let reply = listen(None).await.expect("a reply");
        if reply.status() != StatusCode::OK {
            break reply;
        }
        listeners.push(reply);
        assert!(listeners.len() <= 64, "the stream limit is not enforced");
    };
    assert_eq!(rejected.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert!(rejected.headers().contains_key("retry-after"));
    // At the stream limit, a browser must get the event `closed` instead of a 503, because `EventSource` does not
    // reconnect after an error status.
    let browser = admin.http.get(format!("{}/v1/events", admin.base)).header("Accept", "text/event-stream");
    let later = browser.header("Last-Event-ID", 7).send().await.expect("a reply");
    assert_eq!(
        (later.status(), &later.headers()["content-type"]),
        (StatusCode::OK, &"text/event-stream; charset=utf-8".parse().expect("a value"))
    );
    assert!(later.text().await.expect("the stream ends").starts_with("retry: 5000\nevent: closed\nid: 7\n"));
    drop(listeners);
    while listen(None).await.expect("a reply").status() != StatusCode::OK {
        tokio::task::yield_now().await;
    }

    admin.shutdown.request();
    let rest = stale.response.text().await.expect("the stream ends");
    assert!(rest.contains("event: closed\nid: ") && rest.contains("urn:scatter:problem:not-ready"), "{rest}");
}
