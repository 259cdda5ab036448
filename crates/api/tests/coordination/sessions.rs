//! Tests the routes, owners and bad input of sessions.

use super::User::{Ada, Bob, Reader};
use super::{Server, User, assert_problem, document};
use scatter_api::ApiSettings;
use scatter_protocol::session::SessionId;
use serde_json::json;

pub(super) async fn create(server: &Server, user: User) -> String {
    let response = server.send(user, "POST /v1/sessions?ttl=1m").await;
    let (status, location) = (response.status(), response.headers()["location"].clone());
    let id = document(response).await["id"].as_str().unwrap().to_owned();
    assert!(status == 201 && location == format!("/v1/sessions/{id}"));
    id
}

#[tokio::test]
async fn session_exists_only_for_its_creator() {
    let server = Server::new(ApiSettings::default());
    let id = create(&server, Ada).await;
    let txn = json!({ "then": [{ "op": "put", "key": "c", "value": "", "session": id }] }).to_string();
    for (line, headers, body, status) in [
        (format!("PUT /v1/kv/a?session={id}"), &[][..], "", 201),
        (format!("PUT /v1/kv/b?session={id}&wait=1s"), &[("if-none-match", "*")], "", 201),
        ("POST /v1/txn".to_owned(), &[], &txn, 200),
        (format!("PUT /v1/sessions/{id}"), &[], "", 200),
        (format!("GET /v1/sessions/{id}"), &[], "", 200),
        (format!("DELETE /v1/sessions/{id}"), &[], "", 204),
    ] {
        assert_problem(server.respond(Reader, &line, headers, body).await, 403, "may not write").await;
        assert_problem(server.respond(Bob, &line, headers, body).await, 404, "session-not-found").await;
        assert_eq!(server.respond(Ada, &line, headers, body).await.status(), status, "{line}");
    }
    assert_problem(server.send(Ada, &format!("PUT /v1/sessions/{id}")).await, 404, "session-not-found").await;
    assert_problem(server.send(Reader, "POST /v1/sessions").await, 403, "required for sessions").await;
}

#[tokio::test]
async fn list_pages_through_the_users_own_sessions() {
    let server = Server::new(ApiSettings::default());
    let mut ids = [create(&server, Ada).await, create(&server, Ada).await];
    create(&server, Bob).await;
    ids.sort_by_key(|id| id.parse::<SessionId>().unwrap().key().position());
    let rows = ids.map(|id| json!([{ "id": id, "ttl_ms": 60_000, "remaining_ms": 60_000, "bindings": 0 }]));
    let first = document(server.send(Ada, "GET /v1/sessions?limit=1").await).await;
    assert_eq!(first["sessions"], rows[0]);
    let next = format!("GET /v1/sessions?cursor={}", first["cursor"].as_str().unwrap());
    assert_eq!(document(server.send(Ada, &next).await).await, json!({ "sessions": rows[1] }));
}

#[tokio::test]
async fn bad_input_is_named() {
    let server = Server::new(ApiSettings::default());
    let (id, other) = (create(&server, Ada).await, create(&server, Ada).await);
    for (line, status, part) in [
        ("POST /v1/sessions?ttl=1999ms", 400, "from 2s to 24h"),
        ("POST /v1/sessions?ttl=25h", 400, "from 2s to 24h"),
        ("POST /v1/sessions?ttl=15", 400, "`ttl`"),
        ("GET /v1/sessions?cursor=AAAA", 400, "`cursor`"),
        ("GET /v1/sessions?limit=0", 400, "`limit`"),
        ("PUT /v1/sessions/", 400, "32 hexadecimal digits"),
        ("PUT /v1/kv/a?session=", 400, "32 hexadecimal digits"),
        (&format!("PUT /v1/sessions/{id}?ttl=5s"), 400, "takes none"),
        (&format!("PUT /v1/kv/a?session={id}&ttl=5s"), 400, "not both"),
        (&format!("POST /v1/sessions/{id}"), 405, "GET, PUT, DELETE"),
        ("DELETE /v1/sessions", 405, "GET, POST"),
        ("GET /v1/sessionsx", 404, "unknown-path"),
    ] {
        assert_problem(server.send(Ada, line).await, status, part).await;
    }
    assert_problem(server.respond(Ada, "POST /v1/sessions", &[], r#"{"ttl":5}"#).await, 400, "no body").await;
    let put = |session: &str| json!({ "op": "put", "key": session, "value": "", "session": session });
    for (then, part) in [
        (json!([put("17")]), "32 hexadecimal digits"),
        (json!([put(&id), put(&other)]), "session"),
        (json!([{ "op": "delete", "key": "a", "session": id }]), "only in a put"),
        (json!([{ "op": "put", "key": "a", "value": "", "ttl_ms": 1, "session": id }]), "without `ttl_ms`"),
    ] {
        let body = json!({ "then": then }).to_string();
        assert_problem(server.respond(Ada, "POST /v1/txn", &[], &body).await, 400, part).await;
    }
}
