//! Tests snapshots and the long polls on ranges, on a paused clock.

use super::User::{Ada, Reader};
use super::{Server, User, assert_problem, document};
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use http::Response;
use scatter_api::ApiSettings;
use scatter_service::http::Body;

/// Starts a long poll from the current index, and checks that it waits.
async fn waiting(server: &Server, user: User) -> LocalBoxFuture<'_, Response<Body>> {
    let snapshot = server.send(user, "GET /v1/kv?prefix=a/&snapshot").await;
    // A proxy that compresses responses makes their tags weak.
    let tag = format!("W/{}", snapshot.headers()["etag"].to_str().unwrap());
    let poll =
        async move { server.respond(user, "GET /v1/kv?prefix=a/&wait=1m", &[("if-none-match", &tag)], "").await };
    let mut poll = poll.boxed_local();
    assert!((&mut poll).now_or_never().is_none());
    poll
}

#[tokio::test(start_paused = true)]
async fn only_changes_in_the_range_end_a_long_poll() {
    let server = Server::new(ApiSettings::default());
    for (line, keys) in [("PUT /v1/kv/a/1", 1), ("PUT /v1/kv/a/2", 2), ("DELETE /v1/kv/a/1", 1)] {
        let poll = waiting(&server, Reader).await;
        server.send(Ada, line).await;
        assert_eq!(document(poll.await).await["keys"].as_array().unwrap().len(), keys);
    }
    let first = server.respond(Ada, "GET /v1/kv?prefix=a/&wait=1m", &[("if-none-match", "\"\"")], "").await;
    let poll = waiting(&server, Reader).await;
    server.send(Ada, "PUT /v1/kv/b/1").await;
    let unchanged = poll.await;
    assert!(first.status() == 200 && unchanged.status() == 304);
    assert_eq!(unchanged.headers()["etag"], first.headers()["etag"]);
    assert_eq!(server.metric(r#"scatter_requests_total{operation="wait",status="304"}"#), 1);
}

#[tokio::test(start_paused = true)]
async fn long_poll_ends_with_its_permission_or_the_server() {
    let server = Server::new(ApiSettings::default());
    let (kept, lost) = (waiting(&server, Ada).await, waiting(&server, Reader).await);
    let text = std::fs::read_to_string(&server.auth_file).unwrap();
    std::fs::write(&server.auth_file, text.replace("'a/', ", "")).unwrap();
    server.auth.reload().unwrap();
    assert_problem(lost.await, 403, "forbidden").await;
    server.shutdown.request();
    assert_problem(kept.await, 503, "not-ready").await;
}

#[tokio::test(start_paused = true)]
async fn long_polls_share_the_limits_of_keys_and_watches() {
    let server =
        Server::new(ApiSettings { maximum_waiting_requests: 2, maximum_watched_ranges: 1, ..ApiSettings::default() });
    let polls = (waiting(&server, Ada).await, waiting(&server, Ada).await);
    let of_key = server.respond(Ada, "GET /v1/kv/k?wait=1s", &[("if-match", "*")], "").await;
    assert_problem(of_key, 503, "api.maximum_waiting_requests").await;
    assert_problem(server.send(Ada, "GET /v1/watch?prefix=b/").await, 503, "api.maximum_watched_ranges").await;
    drop(polls);
    assert_eq!(server.send(Ada, "GET /v1/watch?prefix=b/").await.status(), 200);
}

#[tokio::test(start_paused = true)]
async fn large_snapshot_holds_reply_memory_until_it_is_sent() {
    let server = Server::new(ApiSettings { maximum_buffered_bytes: 150_000, ..ApiSettings::default() });
    server.respond(Ada, "PUT /v1/kv/a/1", &[], &"x".repeat(100_000)).await;
    let unsent = server.send(Ada, "GET /v1/kv?prefix=a/&snapshot").await;
    assert!(server.metric("scatter_reply_body_bytes") > 100_000);
    let mut queued = server.send(Ada, "GET /v1/kv?prefix=a/&snapshot").boxed_local();
    assert!((&mut queued).now_or_never().is_none());
    drop(unsent);
    assert_eq!(queued.await.status(), 200);
    assert_eq!(server.metric("scatter_reply_body_bytes"), 0);
}

#[tokio::test]
async fn bad_input_is_named() {
    let (server, known) = (Server::new(ApiSettings::default()), [("if-none-match", "\"1\"")]);
    for (query, headers, status, part) in [
        ("a/&snapshot&limit=1", &[][..], 400, "take no `limit`"),
        ("a/&snapshot&cursor=a", &[], 400, "take no `limit`"),
        ("a/&snapshot&reverse", &[], 400, "take no `limit`"),
        ("a/&wait=1s&consistency=any", &known, 400, "take no `limit`"),
        ("a/&snapshot=maybe", &[], 400, "not true or false"),
        ("a/&wait=1s", &[], 400, "requires a precondition"),
        ("a/&wait=9d", &known, 400, "api.maximum_wait_ms"),
        ("a/&wait=1s", &[("if-match", "*")], 400, "one entity tag"),
        ("a/&wait=1s", &[("if-none-match", "\"1\", \"2\"")], 400, "one entity tag"),
        ("b/&snapshot", &[], 403, "may not list"),
        ("a&wait=1s", &known, 403, "may not scan all keys"),
    ] {
        assert_problem(server.respond(Reader, &format!("GET /v1/kv?prefix={query}"), headers, "").await, status, part)
            .await;
    }
}
