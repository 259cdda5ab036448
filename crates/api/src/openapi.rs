//! Builds the OpenAPI 3.1 document that a program serves at `/openapi.json`.

mod scan;

pub use scan::scan_path;

use bytes::Bytes;
use scatter_core::command::MAX_IDEMPOTENCY_KEY_BYTES;
use scatter_core::ring::MAX_KEY_BYTES;
use scatter_service::{Kind, Program};
use serde_json::{Map, Value, json};

/// Returns the JSON document for a program that serves the data API. `more` maps additional paths to their path items.
#[must_use]
pub fn openapi(program: &Program, more: &Value) -> Bytes {
    let mut paths = service_paths();
    paths.insert("/v1/kv".into(), scan_path());
    paths.insert("/v1/kv/{key}".into(), key_path());
    document(program, paths, more)
}

/// Returns the JSON document for a program without the data API. `more` maps additional paths to their path items.
#[must_use]
pub fn openapi_of_service(program: &Program, more: &Value) -> Bytes {
    document(program, service_paths(), more)
}

fn document(program: &Program, mut paths: Map<String, Value>, more: &Value) -> Bytes {
    for (path, item) in more.as_object().into_iter().flatten() {
        paths.insert(path.clone(), item.clone());
    }
    for (path, item) in &mut paths {
        let operations = item.as_object_mut().into_iter().flat_map(Map::values_mut);
        for operation in operations.filter(|operation| operation.get("responses").is_some()) {
            add_auth_responses(operation, OPEN.contains(&path.as_str()));
        }
    }
    let document = json!({
        "openapi": "3.1.0",
        "info": {
            "title": program.name,
            "summary": program.about,
            "version": program.version,
            "description": ANY_REQUEST,
        },
        "paths": paths,
        "components": { "schemas": {
            "Problem": problem_schema(), "Page": scan::page_schema(), "Row": scan::row_schema(),
        }, "securitySchemes": {
            "token": { "type": "http", "scheme": "bearer", "description": "A static token or a JWT, if `auth.mode` enables authentication." },
        } },
        "security": [{}, { "token": [] }],
    });
    // Serializing a `Value` cannot fail.
    serde_json::to_vec(&document).unwrap_or_default().into()
}

/// The paths that need no permission.
const OPEN: [&str; 3] = ["/livez", "/readyz", "/"];

/// Adds the 401, 403 and 429 responses to an operation, or marks a public operation as needing no credentials.
fn add_auth_responses(operation: &mut Value, is_open: bool) {
    if is_open {
        operation["security"] = json!([]);
        return;
    }
    let refusals = [
        Reply {
            always: &["Cache-Control", "WWW-Authenticate"],
            ..problem(401, "The credentials are missing or invalid.")
        },
        problem(403, "The user lacks the permission, or the request comes from an origin that is not allowed."),
        retryable_problem(429, "The user has exceeded the limit named in the detail."),
    ];
    for refusal in refusals {
        operation["responses"][refusal.status.to_string()] = refusal.document();
    }
}

/// The description of behaviour common to all routes.
const ANY_REQUEST: &str = "Any request can be rejected with 400 (missing or invalid `Host`), 417 (`Expect` other than `100-continue`), 431 (headers too large), 501 (`Transfer-Encoding` other than `chunked`) or 503 (connection limit reached). Every reply has an X-Request-Id header. It echoes the request's ID if that has 1 to 128 visible ASCII characters. Otherwise it holds the trace ID from `traceparent`, or a generated ID. Send `Scatter-Trace: times` to get a timing breakdown in `Server-Timing`.";

fn problem_schema() -> Value {
    let types: Vec<_> = Kind::ALL.iter().map(|kind| kind.uri()).collect();
    json!({
        "type": "object",
        "description": "An error in the problem details format (RFC 9457).",
        "required": ["type", "title", "status", "detail", "retryable"],
        "properties": {
            "type": { "type": "string", "enum": types },
            "title": { "type": "string" },
            "status": { "type": "integer" },
            "detail": { "type": "string" },
            "retryable": {
                "type": "boolean",
                "description": "True if an unchanged retry is safe and may succeed.",
            },
            "outcome": {
                "type": "string",
                "enum": ["not_applied", "unknown"],
                "description": "For writes. `not_applied`: the write had no effect. `unknown`: the write may have been applied, or may still be applied later.",
            },
            "cursor": { "type": "string", "description": "For scans: the cursor to resume from." },
            "request_id": { "type": "string", "description": "The value of the X-Request-Id header." },
        },
    })
}

/// An OpenAPI response object.
struct Reply {
    status: u16,
    description: &'static str,
    media_type: Option<&'static str>,
    /// The required response headers.
    always: &'static [&'static str],
    /// The optional response headers.
    sometimes: &'static [&'static str],
}

const PROBLEM: Option<&str> = Some("application/problem+json");

const fn problem(status: u16, description: &'static str) -> Reply {
    Reply { status, description, media_type: PROBLEM, always: &["Cache-Control"], sometimes: &[] }
}

const fn retryable_problem(status: u16, description: &'static str) -> Reply {
    Reply { status, description, media_type: PROBLEM, always: &["Cache-Control", "Retry-After"], sometimes: &[] }
}

impl Reply {
    fn document(&self) -> Value {
        let headers = |names: &[&str], required: bool| -> Vec<(String, Value)> {
            names.iter().map(|name| ((*name).to_owned(), header(name, required))).collect()
        };
        let headers: Map<_, _> =
            [headers(self.always, true), headers(self.sometimes, false)].concat().into_iter().collect();
        let mut reply = json!({ "description": self.description });
        if !headers.is_empty() {
            reply["headers"] = Value::Object(headers);
        }
        if let Some(media_type) = self.media_type {
            reply["content"] = json!({ media_type: { "schema": schema(media_type) } });
        }
        reply
    }
}

fn schema(media_type: &str) -> Value {
    match media_type {
        "application/problem+json" => json!({ "$ref": "#/components/schemas/Problem" }),
        "application/json" => json!({ "type": "object" }),
        // OpenAPI 3.1 needs no schema for raw bytes, but generators of clients do.
        "application/octet-stream" => json!({ "type": "string", "format": "binary" }),
        _ => json!({ "type": "string" }),
    }
}

fn header(name: &str, required: bool) -> Value {
    let description = match name {
        "ETag" => "The version of the key's last write, in double quotes.",
        "Last-Modified" => {
            "The time of the key's last write by its group's clock, at least one second in the past. Informational only: use the ETag to detect changes. Reads ignore date-based preconditions."
        }
        "WWW-Authenticate" => "The authentication scheme: Bearer.",
        "Accept-Encoding" => "The only supported content coding: identity.",
        "Cache-Control" => "Values may be cached, but must be revalidated on every use.",
        "X-Content-Type-Options" => "Always nosniff.",
        "Scatter-Consistency" => "The consistency level of the read: linearizable, bounded or any.",
        "Scatter-Group" => "The ID of the group that served the request, in hexadecimal.",
        "Scatter-Epoch" => "The group's membership version and key range version, separated by a dot.",
        "Scatter-Staleness" => "An upper bound on the staleness of the reply, such as 12ms.",
        "Retry-After" => "Seconds to wait before retrying.",
        "Allow" => "The methods that the path allows.",
        _ => "",
    };
    json!({ "description": description, "required": required, "schema": { "type": "string" } })
}

fn replies(replies: &[Reply]) -> Value {
    Value::Object(replies.iter().map(|reply| (reply.status.to_string(), reply.document())).collect())
}

/// Appends the error responses common to all single-key operations.
fn with_common_errors(more: Vec<Reply>) -> Vec<Reply> {
    let mut all = more;
    all.extend([
        problem(400, "The key, a parameter or a header is malformed; the detail names it."),
        problem(409, "The request conflicts with another operation."),
        problem(421, "Another node owns the key, and forwarding is disabled."),
        retryable_problem(429, "A quota is exceeded."),
        problem(500, "The server failed."),
        retryable_problem(
            503,
            "The key is unavailable, or the server is overloaded, out of disk space or shutting down.",
        ),
        problem(504, "The request timed out. For a write, `outcome` says whether it may have been applied."),
    ]);
    all
}

fn key_path() -> Value {
    json!({
        "parameters": [
            {
                "name": "key", "in": "path", "required": true,
                "description": format!(
                    "The rest of the path, percent-decoded: 1 to {MAX_KEY_BYTES} arbitrary bytes. Slashes need no encoding. Keys that are equal up to the first slash are stored together. Pass a key that clients would normalize, such as `..`, as /v1/kv/?key=… instead."
                ),
                "schema": { "type": "string" },
            },
            request_timeout(),
        ],
        "get": read_operation("Reads a key", false),
        "head": read_operation("Reads a key's metadata without its value", true),
        "put": put_operation(),
        "delete": delete_operation(),
    })
}

fn span_schema() -> Value {
    json!({ "type": "string", "pattern": "^[0-9]+(ms|s|m|h|d)$" })
}

/// Describes `Request-Timeout`. The schema has no default, because generated clients would send it and cut long polls
/// short.
fn request_timeout() -> Value {
    let description = "The timeout for the whole request, such as 2s or 500ms. The default is api.default_timeout_ms plus any `wait`.";
    json!({ "name": "Request-Timeout", "in": "header", "description": description, "schema": span_schema() })
}

fn wait(description: &str) -> Value {
    json!({ "name": "wait", "in": "query", "description": description, "schema": span_schema() })
}

fn consistency_parameters() -> [Value; 2] {
    [
        json!({
            "name": "consistency", "in": "query",
            "schema": { "type": "string", "enum": ["linearizable", "bounded", "any"], "default": "linearizable" },
        }),
        json!({
            "name": "max_staleness", "in": "query", "schema": span_schema(),
            "description": "The maximum staleness, such as 5s. Required with consistency=bounded, invalid otherwise.",
        }),
    ]
}

fn if_match(what: &str) -> Value {
    json!({ "name": "If-Match", "in": "header", "description": what, "schema": { "type": "string" } })
}

fn idempotency_key() -> Value {
    json!({
        "name": "Idempotency-Key", "in": "header",
        "description": format!(
            "1 to {MAX_IDEMPOTENCY_KEY_BYTES} bytes, optionally in double quotes. Makes the write safe to retry at any server: a retry gets the result of the first attempt. Use a random value, such as a UUID."
        ),
        "schema": { "type": "string" },
    })
}

const ORIGIN: &[&str] = &["Scatter-Group", "Scatter-Epoch"];

fn read_operation(summary: &str, is_head: bool) -> Value {
    const VALUE: &[&str] = &[
        "ETag",
        "Last-Modified",
        "Cache-Control",
        "X-Content-Type-Options",
        "Scatter-Consistency",
        "Scatter-Group",
        "Scatter-Epoch",
    ];
    const KNOWN: &[&str] =
        &["ETag", "Last-Modified", "Cache-Control", "Scatter-Consistency", "Scatter-Group", "Scatter-Epoch"];
    const ABSENT: &[&str] = &["Cache-Control", "Scatter-Consistency", "Scatter-Group", "Scatter-Epoch"];
    const FAILED: &[&str] = &["ETag", "Cache-Control", "Scatter-Consistency", "Scatter-Group", "Scatter-Epoch"];
    const STALE: &[&str] = &["Scatter-Staleness"];
    let reply =
        |status, description, media_type, always| Reply { status, description, media_type, always, sometimes: STALE };
    let all = with_common_errors(vec![
        reply(200, "The value, byte for byte.", Some("application/octet-stream"), VALUE),
        reply(304, "The value still has one of the versions in If-None-Match.", None, KNOWN),
        reply(404, "The key does not exist.", PROBLEM, ABSENT),
        reply(412, "The value has none of the versions in If-Match.", PROBLEM, FAILED),
    ]);
    let [consistency, max_staleness] = consistency_parameters();
    json!({
        "summary": summary,
        "operationId": if is_head { "head" } else { "get" },
        "parameters": [
            consistency,
            max_staleness,
            wait("Long poll: the maximum time to wait until If-None-Match or If-Match holds, for example until the key changes or is created. The read is linearizable."),
            {
                "name": "If-None-Match", "in": "header",
                "description": "Versions that the client has; if the value still has one of them, the reply is 304.",
                "schema": { "type": "string" },
            },
            if_match("The key must have one of these versions. `*` matches any version."),
        ],
        "responses": replies(&all),
    })
}

fn write_replies(more: Vec<Reply>) -> Value {
    let mut all = with_common_errors(more);
    all.push(Reply {
        status: 412,
        description: "If-Match or If-None-Match does not hold; ETag is the key's version if it has one.",
        media_type: PROBLEM,
        always: &["Cache-Control"],
        sometimes: &["ETag", "Scatter-Group", "Scatter-Epoch"],
    });
    all.push(Reply {
        status: 422,
        description: "The Idempotency-Key was used for another request to this path.",
        media_type: PROBLEM,
        always: &["Cache-Control", "Scatter-Group", "Scatter-Epoch"],
        sometimes: &[],
    });
    for reply in &mut all {
        // An error for a decided write also names the group that decided it.
        if matches!(reply.status, 500 | 504) {
            reply.sometimes = ORIGIN;
        }
    }
    replies(&all)
}

const WRITE_IF_MATCH: &str = "The key must have one of these versions. `*` matches any version. With an `Idempotency-Key`, only one version or `*` is allowed.";

fn put_operation() -> Value {
    const WRITTEN: &[&str] = &["ETag", "Scatter-Group", "Scatter-Epoch"];
    let reply = |status, description| Reply { status, description, media_type: None, always: WRITTEN, sometimes: &[] };
    json!({
        "summary": "Writes a key",
        "operationId": "put",
        "parameters": [
            {
                "name": "ttl", "in": "query",
                "description": "The key's time to live, such as 30s, 500ms, 2m, 1h or 1d.",
                "schema": span_schema(),
            },
            wait("Long poll: the maximum time to wait until If-None-Match or If-Match holds. Waiting writes are served in order of arrival."),
            if_match(WRITE_IF_MATCH),
            {
                "name": "If-None-Match", "in": "header", "description": "`*`: the key must not exist.",
                "schema": { "type": "string", "pattern": "^\\*$" },
            },
            idempotency_key(),
        ],
        "requestBody": {
            "description": "The raw value. The setting api.maximum_value_bytes limits its size.",
            "content": { "application/octet-stream": { "schema": schema("application/octet-stream") } },
        },
        "responses": write_replies(vec![
            reply(200, "The existing value was replaced."),
            reply(201, "The key was created."),
            problem(408, "Reading the request body timed out."),
            problem(413, "The value is too large; the detail names the setting."),
            Reply { always: &["Cache-Control", "Accept-Encoding"], ..problem(415, "Content-Encoding is not supported.") },
        ]),
    })
}

fn delete_operation() -> Value {
    let reply =
        |status, description, media_type, always| Reply { status, description, media_type, always, sometimes: &[] };
    json!({
        "summary": "Deletes a key",
        "operationId": "delete",
        "parameters": [if_match(WRITE_IF_MATCH), idempotency_key()],
        "responses": write_replies(vec![
            reply(204, "Deleted.", None, ORIGIN),
            reply(
                404,
                "The key does not exist.",
                PROBLEM,
                &["Cache-Control", "Scatter-Group", "Scatter-Epoch"],
            ),
        ]),
    })
}

fn service_paths() -> Map<String, Value> {
    let path = |summary: &str, media_type, more: Option<Reply>| {
        let fine = Reply { status: 200, description: "OK.", media_type, always: &["Cache-Control"], sometimes: &[] };
        let all: Vec<_> = std::iter::once(fine).chain(more).collect();
        json!({ "get": { "summary": summary, "responses": replies(&all) } })
    };
    let (text, json) = (Some("text/plain"), Some("application/json"));
    let not_ready = problem(503, "The program cannot serve; the detail says why.");
    [
        ("/livez", path("Liveness check", text, None)),
        ("/readyz", path("Readiness check", text, Some(not_ready))),
        ("/metrics", path("Metrics in the Prometheus text format", text, None)),
        ("/version", path("The program's name and version", json, None)),
        ("/openapi.json", path("This document", json, None)),
        ("/v1/auth", path("The current user's roles, admin permissions and token expiry", json, None)),
    ]
    .into_iter()
    .map(|(path, item)| (path.to_owned(), item))
    .collect()
}
