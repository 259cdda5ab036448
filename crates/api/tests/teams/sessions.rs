//! Tests the permission `sessions`.

use super::Server;
use scatter_api::testing::InjectedResult;
use scatter_api::{Failure, Reason};
use scatter_auth::Mode;
use serde_json::{Value, json};

async fn create(server: &Server, user: &str) -> String {
    format!("/v1/sessions/{}", server.respond(user, "POST /v1/sessions", &[], "").await.1["id"].as_str().unwrap())
}

async fn users(server: &Server, query: &str) -> Vec<Value> {
    let (mut users, mut cursor) = (Vec::new(), Some(String::new()));
    while let Some(next) = cursor {
        let page =
            server.respond("operator", &format!("GET /v1/sessions?{query}&limit=1&cursor={next}"), &[], "").await.1;
        users.extend(page["sessions"].as_array().unwrap().iter().map(|row| row["user"].clone()));
        cursor = page["cursor"].as_str().map(str::to_owned);
    }
    users.sort_by_key(Value::to_string);
    users
}

#[tokio::test]
async fn only_an_operator_lists_inspects_and_ends_the_sessions_of_others() {
    let server = Server::new(Mode::On, "");
    let (path, _) = (create(&server, "search").await, create(&server, "root").await);
    assert_eq!(users(&server, "all").await, ["root", "search"]);
    assert_eq!(users(&server, "user=search").await, ["search"]);
    assert_eq!(server.send("GET /v1/sessions").await.1["sessions"].as_array().map(Vec::len), Some(1));
    for (user, line, status) in [
        ("root", "GET /v1/sessions?all", 403),
        ("root", "GET /v1/sessions?user=search", 403),
        ("root", &format!("GET {path}"), 404),
        ("root", &format!("DELETE {path}"), 404),
        ("operator", &format!("PUT {path}"), 403),
        ("operator", "POST /v1/sessions", 403),
    ] {
        assert_eq!(server.respond(user, line, &[], "").await.0, status, "{user}: {line}");
    }
    assert_eq!(server.respond("operator", &format!("GET {path}"), &[], "").await.1["user"], "search");
    for status in [204, 404] {
        assert_eq!(server.respond("operator", &format!("DELETE {path}"), &[], "").await.0, status);
    }
    assert_eq!(users(&server, "all").await, ["root"]);
    for (event, status) in [("session_delete", None), ("session_delete_ended", Some(204))] {
        let lines =
            Value::from_iter(server.audited(event).iter().map(|it| json!([it["caller"], it["owner"], it["status"]])));
        assert_eq!(lines, json!([["operator", "search", status]]));
    }
}

#[tokio::test]
async fn a_session_of_a_user_looks_absent_unless_a_role_grants_the_permission() {
    let observing = Server::new(Mode::Observe, "");
    let path = create(&observing, "search").await;
    let open = Server::with_memory(Mode::Off, "", observing.memory.clone());
    for (server, method) in [(&observing, "DELETE"), (&open, "GET"), (&open, "DELETE")] {
        assert_eq!(server.send(&format!("{method} {path}")).await.0, 404, "{method}");
    }
    let anonymous = create(&open, "").await;
    assert_eq!(users(&open, "all").await, [json!("search"), Value::Null]);
    assert_eq!(open.send(&format!("DELETE {anonymous}")).await.0, 204);
}

#[tokio::test]
async fn an_end_with_an_unknown_outcome_is_audited() {
    let server = Server::new(Mode::On, "");
    let end = format!("DELETE {}", create(&server, "search").await);
    // The requests that find the owner ignore an empty page.
    (0..3).for_each(|_| server.memory.inject(InjectedResult::EmptyPage));
    server.memory.inject(InjectedResult::Failure(Failure::unknown(Reason::Deadline, "a test")));
    let (status, problem) = server.respond("operator", &end, &[], "").await;
    assert_eq!(problem["outcome"], "unknown");
    assert_eq!(Vec::from_iter(server.audited("session_delete_ended").iter().map(|it| &it["status"])), [status]);
}
