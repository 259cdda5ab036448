//! The OpenAPI description of watches.

use super::cuts::optional;
use super::parts::{Reply, problem, replies, request_timeout, retryable_problem};
use serde_json::{Value, json};

const DESCRIPTION: &str = "Streams each key's changes once and in order. The data of the event `changes` is \
    {\"changes\": […]}, with a Row for a put, and `key`, `version` and `deleted` (request, expired or session) for a \
    delete. After `reset`, the client must forget all keys: the current ones follow as changes. `live` means that the \
    watch has caught up, and `progress` only renews the event ID. `closed` ends the stream with a Problem. \
    With the parameter `whole`, the events `live` and `whole` mean that the changes so far contain only whole \
    transactions, and changes can repeat before a `live`. \
    A Row with `session` also has `on_end`: delete, keep or a duration such as 15000ms. \
    Request-Timeout limits only the wait for the first event.";

/// Returns the OpenAPI path item for watches.
#[must_use]
pub fn watch_path() -> Value {
    let text = |name, description| optional(name, description, json!({ "type": "string" }));
    let flag = |name, description| optional(name, description, json!({ "type": "boolean", "default": false }));
    let from = json!({ "type": "string", "enum": ["now", "state"], "default": "now" });
    let parameters = [
        text("key", "Watches one key."),
        text("prefix", "Watches the keys with this prefix. The default is all keys."),
        text("start", "The inclusive start of a range within one partition, as in a scan."),
        text("end", "The exclusive end of that range."),
        text("segment", "Watches one of several equal slices of the ring, such as 0/16 to 15/16."),
        text("span", "Watches the ring positions FROM-TO, in hexadecimal. An empty bound is an end of the ring."),
        flag("keys_only", "Omits the values."),
        flag("whole", "Holds changes back until their transactions are complete, and marks the whole states."),
        optional("from", "With `state`, the watch begins with `reset` and the current keys.", from),
        text("cursor", "Resumes after the event with this ID. Takes precedence over `from`."),
        json!({
            "name": "Last-Event-ID", "in": "header", "schema": { "type": "string" },
            "description": "Like `cursor`, and takes precedence over it.",
        }),
        request_timeout(),
    ];
    let responses = replies(&[
        Reply {
            status: 200,
            description: "The events. A request that resumes gets a retryable error as the event `closed`.",
            media_type: Some("text/event-stream"),
            required_headers: &["Cache-Control", "X-Accel-Buffering"],
            optional_headers: &["Scatter-Watch-Format"],
        },
        problem(400, "A parameter is malformed, or the event ID is corrupt or belongs to another range or cluster."),
        problem(413, "The range spans too many groups. Watch it in several parts."),
        problem(500, "The server failed."),
        retryable_problem(503, "The watch cannot start at the moment, or exceeds the limit named in the detail."),
    ]);
    json!({ "get": {
        "summary": "Watches keys", "description": DESCRIPTION, "operationId": "watch",
        "parameters": parameters, "responses": responses,
    } })
}
