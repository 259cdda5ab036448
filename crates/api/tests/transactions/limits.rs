//! Permissions, rate limits and memory budgets.

use crate::transactions::{Server, TXN, add, assert_rejected, get, put};
use futures::poll;
use scatter_api::ApiSettings;
use serde_json::json;
use std::pin::pin;

#[tokio::test]
async fn every_step_needs_its_permission_even_in_the_branch_that_does_not_run() {
    let mut server = Server::new();
    server.log_in("read = ['r', 'rw']\nwrite = ['w', 'rw', 'own']", "");
    server.memory.record_writes();
    for (key, reads, writes) in [("r", true, false), ("w", false, true), ("rw", true, true), ("none", false, false)] {
        let conditions = [
            (json!({ "key": key, "version": 1 }), reads || writes),
            (json!({ "key": key, "exists": true }), reads || writes),
            (json!({ "key": key, "value": "" }), reads),
            (json!({ "key": key, "at_least": 0 }), reads),
            (json!({ "key": key, "at_most": 0 }), reads),
        ];
        let delete = json!({ "op": "delete", "key": key });
        let operations = [(get(key), reads), (put(key, "1"), writes), (delete, writes), (add(key, 1), reads && writes)];
        for (list, steps) in [("if", &conditions[..]), ("then", &operations), ("else", &operations)] {
            for (step, is_allowed) in steps {
                let mut body = json!({ "if": [], "then": [put("own", "")], "else": [put("own", "")] });
                body[list].as_array_mut().unwrap().push(step.clone());
                let before = server.memory.writes().len();
                assert_eq!(server.txn(body).await.0, if *is_allowed { 200 } else { 403 }, "{list}: {step}");
                assert_eq!(server.memory.writes().len() > before, *is_allowed);
            }
        }
        let (status, _) = server.send(&format!("POST /v1/kv/{key}?add=1"), &[], "").await;
        assert_eq!(status, if reads && writes { 200 } else { 403 });
    }
    server.log_in("metrics = true", "");
    assert_rejected(&server.send(TXN, &[], "never parsed").await, 403, "read or write any key");
}

#[tokio::test]
async fn operations_count_against_the_rate_of_later_requests() {
    let mut server = Server::new();
    server.log_in("write = ['*']", "requests_per_second = 1");
    server.fill("a/", 1000, "").await;
    let wait = server.caller.admit(true).err().unwrap().retry_after.unwrap();
    assert!((900..1000).contains(&wait.as_secs()), "{wait:?}");
}

#[tokio::test(start_paused = true)]
async fn large_results_wait_for_the_reply_budget() {
    let settings = ApiSettings { maximum_value_bytes: 100_000, maximum_buffered_bytes: 150_000, ..Default::default() };
    let server = Server::with_settings(settings);
    server.fill("a/", 1, &"x".repeat(100_000)).await;
    for then in [vec![get("a/0000")], vec![get("a/0000"), add("n", 1)]] {
        let unread = server.respond(TXN, &[], json!({ "then": then }).to_string()).await;
        assert!(server.metric("scatter_reply_body_bytes") > 100_000);
        let mut queued = pin!(server.txn(json!({ "then": then })));
        assert!(poll!(&mut queued).is_pending());
        assert!(poll!(pin!(server.fill("b/", 1, ""))).is_ready());
        drop(unread);
        assert_eq!(queued.await.1["results"][0]["bytes"], 100_000);
    }
    assert_eq!(server.send("GET /v1/kv/n", &[], "").await.1, 2, "each write ran once");
    assert_eq!(["request", "reply"].map(|side| server.metric(&format!("scatter_{side}_body_bytes"))), [0, 0]);
}

#[tokio::test(start_paused = true)]
async fn dropped_result_of_a_write_is_not_reported_as_not_applied() {
    let settings = ApiSettings { maximum_value_bytes: 20_000, maximum_buffered_bytes: 150_000, ..Default::default() };
    let server = Server::with_settings(settings);
    // Escapes make the reply six times as large as the value.
    server.fill("a/", 1, &"\0".repeat(20_000)).await;
    let body = json!({ "then": [get("a/0000"), add("n", 1)] });
    let _unread = server.respond(TXN, &[], body.to_string()).await;
    let (status, problem) = server.txn(body).await;
    assert_eq!((status, &problem["outcome"], &problem["retryable"]), (504, &json!("unknown"), &json!(false)));
}
