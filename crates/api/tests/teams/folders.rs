//! Tests scans with a delimiter, and the hints for clients that expect folders elsewhere.

use super::{Server, put};
use scatter_api::testing::InjectedResult;
use scatter_api::{Failure, Reason};
use scatter_auth::Mode;
use scatter_protocol::command::Outcome;
use serde_json::json;

/// Follows the cursors, and returns the sorted keys and folders.
async fn list(server: &Server, query: &str, limit: usize) -> Vec<String> {
    let (mut names, mut cursor) = (Vec::new(), Some(String::new()));
    while let Some(next) = cursor {
        let page = server.send(&format!("GET /v1/kv?delimiter=/&{query}&limit={limit}&cursor={next}")).await.1;
        let keys = page["keys"].as_array().unwrap().iter().map(|row| &row["key"]);
        let folders = ["prefixes", "prefixes_base64"].into_iter().filter_map(|name| page[name].as_array()).flatten();
        let found = Vec::from_iter(keys.chain(folders).map(|name| name.as_str().unwrap().to_owned()));
        assert!(found.len() <= limit);
        names.extend(found);
        cursor = page["cursor"].as_str().map(str::to_owned);
    }
    names.sort();
    names
}

#[tokio::test]
async fn each_key_and_folder_appears_once_for_any_limit_and_direction() {
    let server = Server::new(Mode::On, "");
    for key in ["u", "u/", "u//1", "u/a", "u/a/", "u/a/1", "u/a/b/2", "u/a0", "u/b/1", "u/b/2", "u/%ff/1", "v/1", "w"] {
        server.put(key).await;
    }
    for (prefix, expected) in [
        ("u/", &["dS//Lw==", "u/", "u//", "u/a", "u/a/", "u/a0", "u/b/"][..]),
        ("u/a", &["u/a", "u/a/", "u/a0"]),
        ("", &["u", "u/", "v/", "w"]),
        ("u", &["u", "u/"]),
    ] {
        for (limit, reverse) in [1, 2, 3, 1000].into_iter().flat_map(|limit| [(limit, false), (limit, true)]) {
            let query = format!("prefix={prefix}&reverse={reverse}");
            assert_eq!(list(&server, &query, limit).await, expected, "{query} {limit}");
        }
    }
    assert_eq!(server.respond("search", "GET /v1/kv?delimiter=/", &[], "").await.0, 403);
    let empty = server.respond("search", "GET /v1/kv?delimiter=/&prefix=search/", &[], "").await;
    assert_eq!(empty, (200, json!({ "keys": [], "prefixes": [] })));
    for accept in ["application/x-ndjson", "application/x-protobuf"] {
        assert_eq!(server.respond("root", "GET /v1/kv?delimiter=/", &[("accept", accept)], "").await.0, 400);
    }
}

#[tokio::test]
async fn start_omits_the_keys_and_folders_before_it() {
    let server = Server::new(Mode::On, "");
    for key in ["u/a", "u/b/1", "u/b/2", "u/b0", "u/c/1", "v/1"] {
        server.put(key).await;
    }
    let all = ["u/a", "u/b/", "u/b0", "u/c/"];
    for (start, omitted) in [("u/", 0), ("u/a", 0), ("u/a%00", 1), ("u/b/", 1), ("u/b/%00", 2), ("u/c/1", 4)] {
        for (limit, reverse) in [(1, false), (1, true), (1000, false), (1000, true)] {
            let query = format!("prefix=u/&start={start}&reverse={reverse}");
            assert_eq!(list(&server, &query, limit).await, &all[omitted..], "{query} {limit}");
        }
    }
    for (query, status) in [("prefix=search/&start=search/a/1", 200), ("start=search/a", 403)] {
        assert_eq!(server.respond("search", &format!("GET /v1/kv?delimiter=/&{query}"), &[], "").await.0, status);
    }
}

#[tokio::test]
async fn a_large_folder_takes_one_read() {
    let server = Server::new(Mode::On, "");
    for folder in ["a", "b"] {
        let puts = Vec::from_iter((0..500).map(|number| put(&format!("u/{folder}/{number}"))));
        assert_eq!(server.txn(json!({ "then": puts })).await, 200);
    }
    server.put("u/c").await;
    // The fourth read would fail.
    (0..3).for_each(|_| server.memory.inject(InjectedResult::Outcome(Outcome::Unknown)));
    server.memory.inject(InjectedResult::Failure(Failure::rejected(Reason::Internal, "a test")));
    let page = server.send("GET /v1/kv?prefix=u/&delimiter=/").await.1;
    assert_eq!(
        json!([page["prefixes"], page["keys"][0]["value"], page["cursor"]]),
        json!([["u/a/", "u/b/"], "secret", null])
    );
}

#[tokio::test]
async fn absent_paths_point_to_scans_and_to_the_api_description() {
    let server = Server::new(Mode::On, "");
    for (line, kind, hint) in [
        ("GET /v1/kv/users/", "key-not-found", "GET /v1/kv?prefix=users/ "),
        ("GET /", "unknown-path", "/openapi.json"),
    ] {
        let (status, problem) = server.send(line).await;
        assert!(status == 404 && problem.to_string().contains(kind) && problem.to_string().contains(hint), "{problem}");
    }
}
