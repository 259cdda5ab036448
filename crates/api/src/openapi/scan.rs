//! The OpenAPI description of scans.

use super::key::wait;
use super::parts::{
    CREATED, META, Reply, SESSION, consistency_parameters, header, problem, replies, request_timeout, retryable_problem,
};
use super::txn::{base64, integer, text};
use crate::scan::{Format, SCHEMA};
use scatter_protocol::scan::{MAX_PAGE_BYTES, MAX_PAGE_RECORDS, MAX_PAGE_ROWS};
use serde_json::{Value, json};

/// Returns the OpenAPI path item for scans.
#[must_use]
pub fn scan_path() -> Value {
    let parameter = |name, description: &str, schema| {
        json!({
            "name": name, "in": "query", "description": description, "schema": schema,
        })
    };
    let text = |name, description| parameter(name, description, json!({ "type": "string" }));
    let flag = |name, description| parameter(name, description, json!({ "type": "boolean", "default": false }));
    let limit = json!({ "type": "integer", "minimum": 1, "maximum": MAX_PAGE_ROWS });
    let mut parameters = vec![
        text("prefix", "Lists keys with this prefix: in key order if it has a slash, otherwise in ring order."),
        text(
            "start",
            "The inclusive start of a range within one partition. Must contain a slash. Cannot be combined with \
             prefix, except with delimiter: it then begins with prefix, and omits the keys and folders before it.",
        ),
        text(
            "end",
            "The exclusive end of a range within one partition. Must equal start up to the first slash. Cannot be \
             combined with prefix.",
        ),
        parameter("limit", "The maximum number of keys in the page. The default is 1000.", limit),
        text("cursor", "The cursor from the previous page. Send it with the same prefix, start, end and reverse."),
        text(
            "delimiter",
            "`/` replaces the keys with a further slash after the prefix by their folders, which count towards limit. \
             Returns only JSON. Excludes end and snapshot.",
        ),
        flag(
            "seen",
            "Adds a token for the condition `unchanged` to each page. Needs a range in one partition. Returns only \
             JSON. Excludes delimiter, snapshot and weaker consistency.",
        ),
        flag("keys_only", "Omits the values."),
        flag("reverse", "Lists the keys in reverse order."),
        flag("end_marker", "With JSON lines: a complete listing ends with the line {\"end\":true}."),
        request_timeout(),
    ];
    parameters.extend(consistency_parameters());
    let mut responses = replies(&[
        Reply {
            status: 200,
            description: "One page, read from one group. It may be short or empty even if more pages follow.",
            media_type: None,
            required_headers: &[
                "Cache-Control",
                "X-Content-Type-Options",
                "Scatter-Consistency",
                "Scatter-Group",
                "Scatter-Epoch",
            ],
            optional_headers: &["Scatter-Staleness"],
        },
        problem(400, "A parameter or a header is malformed, or the cursor belongs to a different scan."),
        problem(500, "The server failed."),
        retryable_problem(503, "The page cannot be read at the moment; the error includes the cursor to resume from."),
    ]);
    let lines = "One Row per line. Without limit, all pages are streamed, and a failed page ends the stream with \
        a Problem. With limit, one page is returned, followed by a {\"cursor\"} line if more keys remain. A \
        server that shuts down also ends the stream with a Problem.";
    responses["200"]["content"] = page_content(lines);
    let description = format!(
        "A page ends at its limit, at {MAX_PAGE_BYTES} bytes of keys and values, after examining \
         {MAX_PAGE_RECORDS} records, or at the end of its group's key range. A key that exists throughout the \
         scan is returned exactly once."
    );
    json!({ "get": {
        "summary": "Lists keys", "description": description, "operationId": "scan",
        "parameters": parameters, "responses": responses,
    } })
}

/// Like [`scan_path`], with snapshots and long polls.
pub(super) fn snapshot_path() -> Value {
    let mut path = scan_path();
    path["get"]["parameters"].as_array_mut().expect("a list").extend([
        json!({
            "name": "snapshot", "in": "query", "schema": { "type": "boolean", "default": false },
            "description": "Returns all keys at one moment. Excludes limit, cursor, reverse and weaker consistency.",
        }),
        wait("Long poll: the maximum time to wait for a change after the snapshot in If-None-Match. Implies snapshot."),
        json!({ "name": "If-None-Match", "in": "header", "schema": text("The ETag of a snapshot of the same range.") }),
    ]);
    let responses = &mut path["get"]["responses"];
    let unchanged = Reply {
        media_type: None,
        required_headers: &["ETag", "Cache-Control", "Scatter-Consistency"],
        ..problem(304, "The range has not changed since the snapshot in If-None-Match.")
    };
    for reply in [
        unchanged,
        problem(409, "Constant writes prevented a snapshot."),
        problem(413, "The snapshot exceeds the limit that the detail names."),
    ] {
        responses[reply.status.to_string()] = reply.document();
    }
    responses["200"]["description"] =
        "A snapshot, or one page. A page may be short or empty even if more follow.".into();
    for name in ["ETag", "Scatter-Group", "Scatter-Epoch"] {
        responses["200"]["headers"][name] = header(name, false);
    }
    path
}

/// Describes the formats of a page. `lines` is the description of JSON lines.
pub(super) fn page_content(lines: &str) -> Value {
    let messages = format!("A Page message with this schema:\n\n```proto\n{SCHEMA}```");
    json!({
        Format::Json.media_type(): { "schema": { "$ref": "#/components/schemas/Page" } },
        Format::Lines.media_type(): { "schema": { "type": "string", "description": lines } },
        Format::Protobuf.media_type(): { "schema": { "type": "string", "format": "binary", "description": messages } },
    })
}

pub(super) fn page_schema() -> Value {
    json!({
        "type": "object",
        "required": ["keys"],
        "properties": {
            "keys": { "type": "array", "items": { "$ref": "#/components/schemas/Row" } },
            "prefixes": { "type": "array", "items": text("With delimiter: a folder, such as users/a/.") },
            "prefixes_base64": { "type": "array", "items": base64("folder") },
            "cursor": { "type": "string", "description": "The cursor for the next page. Absent on the last page." },
            "seen": text("With seen: a token for the keys and versions in the span that this page has covered."),
        },
    })
}

pub(super) fn row_schema() -> Value {
    json!({
        "type": "object",
        "required": ["version", "modified", "bytes", "ttl_ms"],
        "properties": {
            "key": { "type": "string", "description": "The key, if it is UTF-8." },
            "key_base64": {
                "type": "string",
                "contentEncoding": "base64",
                "description": "The key, if it is not UTF-8.",
            },
            "version": { "type": "integer", "description": "The key's version, as in its ETag." },
            "modified": {
                "type": "string",
                "format": "date-time",
                "description": "The time of the last write. Informational only.",
            },
            "bytes": { "type": "integer", "description": "The size of the value in bytes." },
            "ttl_ms": {
                "type": ["integer", "null"],
                "description": "The approximate remaining time to live, or null if the key does not expire.",
            },
            "created": integer(CREATED),
            "session": text(SESSION),
            "meta": text(META),
            "meta_base64": base64("meta"),
            "value": { "type": "string", "description": "The value, if it is UTF-8; missing with keys_only." },
            "value_base64": {
                "type": "string",
                "contentEncoding": "base64",
                "description": "The value, if it is not UTF-8.",
            },
        },
    })
}
