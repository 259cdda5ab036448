//! The OpenAPI description of transactions, counters and prefix deletes.

use super::key::idempotency_key;
use super::parts::{
    META, ON_END, Reply, duration_schema, priority, problem, replies, request_timeout, retryable_problem,
};
use super::scan::row_schema;
use super::sessions::NO_SESSION;
use super::usage::OVER_QUOTA;
use crate::duration::MAX_MILLIS;
use crate::txn::MAX_BODY_BYTES;
use scatter_protocol::txn::{MAX_ADDS, MAX_RANGE_GROUPS, MAX_RANGE_KEYS, MAX_RANGES, MAX_STEPS, MAX_TRANSACTION_BYTES};
use serde_json::{Value, json};

const MISMATCH: Reply = problem(422, "The Idempotency-Key was used for another request.");

pub(super) const fn success(description: &'static str) -> Reply {
    let required_headers = &["Cache-Control", "X-Content-Type-Options"];
    Reply { status: 200, description, media_type: None, required_headers, optional_headers: &[] }
}

/// Returns the common errors and the replies in `own`, which take precedence. `schema` describes the 200 reply.
fn responses(schema: Value, own: impl IntoIterator<Item = Reply>) -> Value {
    let mut all = vec![
        problem(400, "The request is malformed; the detail says where."),
        problem(409, "Other transactions kept a key locked (retryable), or an add is impossible (not retryable)."),
        problem(500, "The server failed."),
        retryable_problem(503, "A key is unavailable, the server is overloaded, or an upgrade is incomplete."),
        problem(504, "The request may or may not have been applied."),
    ];
    all.extend(own);
    let mut responses = replies(&all);
    responses["200"]["content"] = json!({ "application/json": { "schema": schema } });
    responses
}

pub(super) fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

pub(super) fn txn_path() -> Value {
    let description = format!(
        "Checks conditions and runs one branch, atomically over any keys. A transaction has at most {MAX_STEPS} \
         conditions and operations, {MAX_ADDS} adds, and {MAX_TRANSACTION_BYTES} bytes of keys and values in \
         {MAX_BODY_BYTES} bytes of JSON. It has at most {MAX_RANGES} conditions on ranges, which expect at most \
         {MAX_RANGE_KEYS} keys. A range may cover {MAX_RANGE_GROUPS} groups."
    );
    let own = [
        success("One branch ran."),
        NO_SESSION,
        problem(408, "Reading the request body timed out."),
        problem(412, "The condition with the index `failed` does not hold, and there is no `else`."),
        problem(413, "The transaction exceeds a limit; the detail names the operation and the limit."),
        Reply {
            required_headers: &["Cache-Control", "Accept-Encoding"],
            ..problem(415, "Content-Encoding is not supported.")
        },
        MISMATCH,
        OVER_QUOTA,
    ];
    json!({ "post": {
        "summary": "Runs a transaction", "description": description, "operationId": "txn",
        "parameters": [idempotency_key(), request_timeout(), priority()],
        "requestBody": { "required": true, "content": { "application/json": { "schema": reference("Transaction") } } },
        "responses": responses(reference("TransactionResult"), own),
    } })
}

pub(super) fn add_operation() -> Value {
    let added = Reply { required_headers: &["ETag", "Cache-Control", "X-Content-Type-Options"], ..success("The sum.") };
    json!({
        "summary": "Adds to a counter",
        "description": "A counter is a signed 64-bit integer in decimal text. An absent key counts as 0.",
        "operationId": "add",
        "parameters": [
            { "name": "add", "in": "query", "required": true, "schema": integer("The amount, which may be negative.") },
            {
                "name": "ttl", "in": "query", "schema": duration_schema(),
                "description": "The time to live if the key is created. An existing key keeps its expiry.",
            },
            idempotency_key(),
        ],
        "responses": responses(integer("The new value."), [added, MISMATCH, OVER_QUOTA]),
    })
}

pub(super) fn delete_prefix_operation() -> Value {
    let own = [
        success("All keys with the prefix were deleted."),
        problem(409, "Other transactions kept a key locked."),
        Reply { optional_headers: &["Retry-After"], ..problem(503, "A page cannot be deleted at the moment.") },
        problem(504, "The time ran out. Repeat the request with the error's `cursor`."),
    ];
    json!({
        "summary": "Deletes all keys with a prefix",
        "description": "Only each page of up to 1,000 keys is deleted atomically. An error reports the progress in \
            `deleted` and `cursor`.",
        "operationId": "delete_prefix",
        "parameters": [
            { "name": "prefix", "in": "query", "required": true, "schema": text("Must contain a slash.") },
            { "name": "cursor", "in": "query", "schema": text("The cursor from an error for the same prefix.") },
            request_timeout(),
        ],
        "responses": responses(reference("DeleteResult"), own),
    })
}

/// Returns the named schemas. They are flat objects, because generated clients handle `oneOf` poorly.
pub(super) fn schemas() -> [(&'static str, Value); 7] {
    let deleted = json!({
        "type": "object",
        "required": ["deleted"],
        "properties": { "deleted": integer("The number of keys that this request deleted.") },
    });
    [
        ("Transaction", transaction()),
        ("Condition", condition()),
        ("Operation", operation()),
        ("Op", json!({ "type": "string", "enum": ["get", "put", "delete", "add"] })),
        ("TransactionResult", transaction_result()),
        ("OperationResult", operation_result()),
        ("DeleteResult", deleted),
    ]
}

fn transaction() -> Value {
    let list = |item, description: &str| {
        json!({
            "type": "array", "items": reference(item), "maxItems": MAX_STEPS, "description": description,
        })
    };
    json!({
        "type": "object",
        "additionalProperties": false,
        "properties": {
            "if": list("Condition", "The conditions."),
            "then": list("Operation", "Runs if all conditions hold."),
            "else": list("Operation", "Runs otherwise, even if empty. Without it, a false condition gives 412."),
        },
    })
}

fn condition() -> Value {
    json!({
        "type": "object",
        "description": "A key and exactly one test; or a range in one partition and `exists: false`; or `unchanged`.",
        "additionalProperties": false,
        "properties": {
            "key": text("The key."),
            "key_base64": base64("key"),
            "version": integer("The key exists with this version."),
            "exists": boolean("The key exists, or is absent. For a range, only false: it has no key."),
            "value": text("The key exists with this value."),
            "value_base64": base64("value"),
            "meta": text("The key has this metadata. An absent key has empty metadata."),
            "meta_base64": base64("meta"),
            "at_least": integer("The value is an integer that is not below this one. An absent key counts as 0."),
            "at_most": integer("The value is an integer that is not above this one. An absent key counts as 0."),
            "prefix": text("Instead of key: the range of the keys with this prefix, which must contain a slash."),
            "prefix_base64": base64("prefix"),
            "start": text("Instead of key: the inclusive start of a range. The default is the start of the partition."),
            "start_base64": base64("start"),
            "end": text("Instead of key: the exclusive end of a range. The default is the end of the partition."),
            "end_base64": base64("end"),
            "unchanged": text("The `seen` of a page of a scan. Its span still has the same keys and versions."),
        },
    })
}

fn operation() -> Value {
    json!({
        "type": "object",
        "description": "A branch may write a key only once. A get sees the state before the transaction.",
        "required": ["op"],
        "additionalProperties": false,
        "properties": {
            "op": reference("Op"),
            "key": text("The key."),
            "key_base64": base64("key"),
            "value": text("For put: the new value."),
            "value_base64": base64("value"),
            "session": text("For put, instead of ttl_ms: a session ID, or `retain` to keep the key's session. A \
                transaction names at most one session."),
            "on_end": text(ON_END),
            "meta": text(META),
            "meta_base64": base64("meta"),
            "by": integer("For add: the amount, which may be negative."),
            "ttl_ms": {
                "type": "integer", "minimum": 1, "maximum": MAX_MILLIS,
                "description": "For put, and for an add that creates its key: the time to live.",
            },
        },
    })
}

fn transaction_result() -> Value {
    json!({
        "type": "object",
        "required": ["succeeded", "results"],
        "properties": {
            "succeeded": boolean("True if `then` ran, false if `else` ran."),
            "failed": integer("The index of the first false condition."),
            "version": integer("The version of all writes. Absent if the branch has none."),
            "results": {
                "type": "array",
                "description": "One result for each operation of the branch. A get of an absent key gives null.",
                "items": { "anyOf": [reference("OperationResult"), { "type": "null" }] },
            },
            "replayed": boolean("True if this is the result of an earlier request with the same Idempotency-Key."),
        },
    })
}

fn operation_result() -> Value {
    let mut properties = row_schema()["properties"].take();
    properties["value"] = text("The value, if it is UTF-8.");
    properties["deleted"] = boolean("For delete: true if the key existed.");
    properties["number"] = integer("For add: the new value.");
    properties["omitted"] = boolean("For get in a replayed transaction: the row is not available.");
    let description = "A get has the fields of a Row. A put has no fields.";
    // Unless `additionalProperties` is explicit, OpenAPI Generator's Java client rejects a null in a list of these.
    json!({ "type": "object", "description": description, "properties": properties, "additionalProperties": true })
}

pub(super) fn text(description: &str) -> Value {
    json!({ "type": "string", "description": description })
}

pub(super) fn base64(name: &str) -> Value {
    json!({ "type": "string", "contentEncoding": "base64", "description": format!("Any bytes, instead of `{name}`.") })
}

pub(super) fn integer(description: &str) -> Value {
    json!({ "type": "integer", "description": description })
}

pub(super) fn boolean(description: &str) -> Value {
    json!({ "type": "boolean", "description": description })
}
