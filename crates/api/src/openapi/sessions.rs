//! The OpenAPI description of sessions.

use super::cuts::optional;
use super::parts::{Reply, duration_schema, problem, replies, request_timeout, retryable_problem};
use super::txn::{boolean, integer, reference, success, text};
use crate::sessions::MAX_PAGE_SESSIONS;
use scatter_protocol::scan::MAX_PAGE_ROWS;
use serde_json::{Value, json};

pub(super) const NO_SESSION: Reply = problem(404, "The session has ended, never existed, or belongs to another user.");

/// Returns the paths with their path items.
pub(super) fn paths() -> [(String, Value); 2] {
    let headers = &["Cache-Control", "X-Content-Type-Options", "Location"];
    let created = Reply { status: 201, required_headers: headers, ..success("The new session.") };
    let mut create = operation("createSession", "Creates a session", created, Some("Session"));
    let ttl = optional("ttl", "The time to live: 15s by default, from 2s to 24h.", duration_schema());
    create["parameters"] = json!([ttl]);
    let mut list = operation("listSessions", "Lists the user's sessions", success("One page."), Some("SessionPage"));
    let limit = json!({ "type": "integer", "minimum": 1, "maximum": MAX_PAGE_ROWS });
    list["parameters"] = json!([
        optional("limit", &format!("The size of the page, which never exceeds {MAX_PAGE_SESSIONS}."), limit),
        optional("cursor", "The cursor from the previous page.", json!({ "type": "string" })),
        optional(
            "all",
            "Lists the sessions of all users. Needs the permission `sessions`.",
            json!({ "type": "boolean" })
        ),
        optional("user", "Like all, but lists only the sessions of this user.", json!({ "type": "string" })),
    ]);
    let id = json!({ "name": "id", "in": "path", "required": true, "schema": { "type": "string" } });
    let ended = Reply { status: 204, required_headers: &[], ..success("The session has ended.") };
    let mut one = json!({
        "parameters": [id, request_timeout()],
        "get": operation("getSession", "Describes a session", success("The session."), Some("Session")),
        "put": operation("keepSessionAlive", "Restarts the time to live", success("The session."), Some("Session")),
        "delete": operation("endSession", "Ends a session and deletes its keys", ended, None),
    });
    for method in ["get", "put", "delete"] {
        one[method]["responses"]["404"] = NO_SESSION.document();
    }
    let all = json!({ "parameters": [request_timeout()], "post": create, "get": list });
    [("/v1/sessions".to_owned(), all), ("/v1/sessions/{id}".to_owned(), one)]
}

fn operation(id: &str, summary: &str, success: Reply, schema: Option<&str>) -> Value {
    let status = success.status.to_string();
    let mut responses = replies(&[
        success,
        problem(400, "The session ID, a parameter or a header is malformed."),
        problem(500, "The server failed."),
        retryable_problem(503, "The group is unavailable, a limit is reached, or an upgrade is incomplete."),
        problem(504, "The request timed out. It is safe to repeat."),
    ]);
    if let Some(schema) = schema {
        responses[status]["content"] = json!({ "application/json": { "schema": reference(schema) } });
    }
    json!({ "operationId": id, "summary": summary, "responses": responses })
}

pub(super) fn schemas() -> [(&'static str, Value); 2] {
    let session = json!({
        "type": "object",
        "required": ["id", "ttl_ms"],
        "properties": {
            "id": text("32 hexadecimal digits."),
            "ttl_ms": integer("The time to live."),
            "remaining_ms": integer("Only in replies to GET: the approximate time until the session expires."),
            "bindings": integer("Only in replies to GET: the number of keys that are recorded at the session."),
            "user": {
                "type": ["string", "null"],
                "description": "With the permission `sessions`: the owner, or null for an anonymous client.",
            },
            "name": text("With the permission `sessions`: the name of a session from the Consul port."),
            "consul": boolean("With the permission `sessions`: present and true if the Consul port created it."),
            "tenant": { "type": "string", "description": "With the permission `sessions`: the tenant of its JWT." },
            "permanent": boolean("With the permission `sessions`: present and true if the session never expires."),
        },
    });
    let page = json!({
        "type": "object",
        "required": ["sessions"],
        "properties": {
            "sessions": { "type": "array", "items": reference("Session") },
            "cursor": text("The cursor for the next page. Absent on the last page."),
        },
    });
    [("Session", session), ("SessionPage", page)]
}
