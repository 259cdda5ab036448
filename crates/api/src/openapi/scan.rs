//! The OpenAPI description of scans.

use super::{Reply, consistency_parameters, later, problem, replies, request_timeout};
use crate::scan::{Form, SCHEMA};
use scatter_core::scan::{MAX_PAGE_BYTES, MAX_PAGE_RECORDS, MAX_PAGE_ROWS};
use serde_json::{Value, json};

/// Returns the OpenAPI path item for scans.
#[must_use]
pub fn scan_path() -> Value {
    let parameter = |name, description: &str, schema| json!({ "name": name, "in": "query", "description": description, "schema": schema });
    let text = |name, description| parameter(name, description, json!({ "type": "string" }));
    let flag = |name, description| parameter(name, description, json!({ "type": "boolean", "default": false }));
    let limit = json!({ "type": "integer", "minimum": 1, "maximum": MAX_PAGE_ROWS });
    let mut parameters = vec![
        text("prefix", "Keys that begin so. With a slash in it they come in key order, else in the order of the ring."),
        text("start", "In place of prefix: keys of its partition from this one on. It has a slash."),
        text(
            "end",
            "In place of prefix: keys of its partition below this one. Up to the first slash it is like start.",
        ),
        parameter("limit", "The most keys of the page; 1000 without it.", limit),
        text("cursor", "From the page before, with the same prefix, start, end and reverse."),
        flag("keys_only", "Leaves values out."),
        flag("reverse", "The last key comes first."),
        flag("end_marker", "With JSON lines: a complete listing ends with the line {\"end\":true}."),
        request_timeout(),
    ];
    parameters.extend(consistency_parameters());
    let mut responses = replies(&[
        Reply {
            status: 200,
            description: "A page: one read of one group. It may be short or empty though it has a cursor.",
            media_type: None,
            always: &[
                "Cache-Control",
                "X-Content-Type-Options",
                "Scatter-Consistency",
                "Scatter-Group",
                "Scatter-Epoch",
            ],
            sometimes: &["Scatter-Staleness"],
        },
        problem(
            400,
            "A parameter or a header is malformed, or the cursor is of another question; the detail says which.",
        ),
        problem(500, "The server failed."),
        later(503, "The page cannot be read at the moment; the problem has the cursor to go on from."),
    ]);
    let lines = "A Row on each line. Without limit all pages follow one another, and one that fails ends the stream with \
        its Problem. With limit it is one page, and a last line {\"cursor\"} if more follow. \
        A server that shuts down also ends the stream with a Problem.";
    let messages = format!("A Page of these messages:\n\n```proto\n{SCHEMA}```");
    responses["200"]["content"] = json!({
        Form::Json.media_type(): { "schema": { "$ref": "#/components/schemas/Page" } },
        Form::Lines.media_type(): { "schema": { "type": "string", "description": lines } },
        Form::Protobuf.media_type(): { "schema": { "type": "string", "format": "binary", "description": messages } },
    });
    let description = format!(
        "A page ends at its limit, at {MAX_PAGE_BYTES} bytes of keys and values, after {MAX_PAGE_RECORDS} records were \
         looked at, or where its group does. Over all pages a key that is there all the time comes exactly once."
    );
    json!({ "get": {
        "summary": "Lists keys", "description": description, "operationId": "scan",
        "parameters": parameters, "responses": responses,
    } })
}

pub(super) fn page_schema() -> Value {
    json!({
        "type": "object",
        "required": ["keys"],
        "properties": {
            "keys": { "type": "array", "items": { "$ref": "#/components/schemas/Row" } },
            "cursor": { "type": "string", "description": "Asks for the next page; missing at the end." },
        },
    })
}

pub(super) fn row_schema() -> Value {
    json!({
        "type": "object",
        "required": ["version", "modified", "bytes", "ttl_ms"],
        "properties": {
            "key": { "type": "string", "description": "The key, if it is UTF-8." },
            "key_base64": { "type": "string", "contentEncoding": "base64", "description": "The key, if it is not." },
            "version": { "type": "integer", "format": "int64", "description": "As in the key's ETag." },
            "modified": { "type": "string", "format": "date-time", "description": "By its group's clock: for people." },
            "bytes": { "type": "integer", "description": "How long the value is." },
            "ttl_ms": { "type": ["integer", "null"], "description": "About how long it has yet to live; null if it stays." },
            "value": { "type": "string", "description": "The value, if it is UTF-8; missing with keys_only." },
            "value_base64": { "type": "string", "contentEncoding": "base64", "description": "The value, if it is not." },
        },
    })
}
