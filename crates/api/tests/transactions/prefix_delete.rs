//! `DELETE /v1/kv?prefix=`.

use crate::transactions::{Server, assert_rejected};
use scatter_api::testing::InjectedResult;
use scatter_api::{Failure, Reason};
use scatter_protocol::command::Outcome;
use serde_json::{Value, json};
use std::time::Duration;

async fn delete(server: &Server, query: &str) -> (u16, Value) {
    server.send(&format!("DELETE /v1/kv{query}"), &[("request-timeout", "1m")], "").await
}

#[tokio::test]
async fn deletes_full_and_empty_pages_of_the_prefix_only() {
    let server = Server::new();
    server.fill(&format!("a/b {}", "x".repeat(4088)), 1001, "").await;
    server.fill("a/c", 2, "").await;
    server.memory.inject(InjectedResult::EmptyPage);
    for (query, deleted) in [("?prefix=a%2Fb+", 1001), ("?prefix=a/b", 0), ("?prefix=a/", 2)] {
        assert_eq!(delete(&server, query).await, (200, json!({ "deleted": deleted })));
    }
    assert_eq!(server.metric(r#"scatter_requests_total{operation="delete_prefix",status="200"}"#), 3);
}

#[tokio::test]
async fn invalid_or_forbidden_request_deletes_nothing() {
    let mut server = Server::new();
    server.fill("a/", 1, "").await;
    for query in ["", "?", "?prefix", "?prefix=", "?prefix=a", "?cursor="] {
        assert_rejected(&delete(&server, query).await, 400, "needs a `prefix` with a slash");
    }
    for (query, part) in
        [("?start=a/", "unknown"), ("?prefix=a/&limit=1", "unknown"), ("?prefix=a/&cursor=x", "corrupt")]
    {
        assert_rejected(&delete(&server, query).await, 400, part);
    }
    assert_rejected(&server.send("DELETE /v1/kv?prefix=a/", &[("idempotency-key", "i")], "").await, 400, "takes no");
    for role in ["read = ['*']", "write = ['*']", "read = ['*']\nwrite = ['a/0*']"] {
        server.log_in(role, "");
        assert_rejected(&delete(&server, "?prefix=a/").await, 403, "the keys from a/ up to a0");
    }
    assert_eq!(delete(&server, "?prefix=a/0").await, (200, json!({ "deleted": 1 })));
}

fn unknown() -> InjectedResult {
    InjectedResult::Failure(Failure::unknown(Reason::Deadline, "a test"))
}

#[tokio::test]
async fn page_of_1000_keys_is_deleted_wholly_or_not_at_all() {
    let server = Server::new();
    server.fill("a/", 1000, "").await;
    let refused = || InjectedResult::Failure(Failure::rejected(Reason::Overloaded, "a test"));
    // The scan runs normally.
    for result in [InjectedResult::Outcome(Outcome::Unknown), refused()] {
        server.memory.inject(result);
    }
    let (_, problem) = delete(&server, "?prefix=a/").await;
    assert_eq!((&problem["deleted"], &problem["outcome"]), (&json!(0), &json!("not_applied")));
    let rest = format!("?prefix=a/&cursor={}", problem["cursor"].as_str().unwrap());
    assert_eq!(delete(&server, &rest).await, (200, json!({ "deleted": 1000 })));
}

#[tokio::test(start_paused = true)]
async fn interrupted_delete_resumes_from_its_cursor() {
    for cause in ["outcome-unknown", "not-ready", "quota", "deadline-exceeded"] {
        let mut server = Server::new();
        server.fill("a/", 1500, "").await;
        match cause {
            "outcome-unknown" => {
                // Two scans and the transaction of the first page run normally.
                (0..3).for_each(|_| server.memory.inject(InjectedResult::Outcome(Outcome::Unknown)));
                server.memory.inject(unknown());
            }
            "not-ready" => server.shutdown.request(),
            "quota" => server.log_in("read = ['*']\nwrite = ['*']", "requests_per_second = 1"),
            // Deadlines come from the real clock, so this makes all later ones expire.
            _ => tokio::time::advance(Duration::from_secs(3600)).await,
        }
        let (_, problem) = delete(&server, "?prefix=a/").await;
        assert_eq!(problem["type"], format!("urn:scatter:problem:{cause}"));
        assert_eq!((&problem["deleted"], &problem["retryable"]), (&json!(1000), &json!(true)));
        assert_eq!(problem["outcome"].as_str(), (cause == "outcome-unknown").then_some("unknown"));
        // A new key before the cursor is not deleted.
        server.fill("a/", 1, "").await;
        let cursor = problem["cursor"].as_str().unwrap();
        assert_rejected(&delete(&server, &format!("?prefix=b/&cursor={cursor}")).await, 400, "belongs to another");
        assert_eq!(delete(&server, &format!("?prefix=a/&cursor={cursor}")).await, (200, json!({ "deleted": 500 })));
    }
}
