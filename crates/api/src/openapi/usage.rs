//! The OpenAPI description of usage and storage quotas.

use super::cuts::optional;
use super::parts::{Reply, problem, replies, request_timeout, retryable_problem};
use super::txn::{base64, boolean, integer, reference, success, text};
use crate::usage::{DEFAULT_PARTITIONS, MAX_LISTED_QUOTAS};
use scatter_protocol::usage::MAX_LISTED;
use serde_json::{Value, json};

pub(super) const OVER_QUOTA: Reply = problem(507, "A prefix has reached its storage quota. Deletes still work.");

pub(super) fn path() -> Value {
    let mut responses = replies(&[
        success("With `prefix`: that prefix. Otherwise: the largest partitions, and the prefixes of the auth file."),
        problem(400, "A parameter or a header is malformed."),
        problem(500, "The server failed."),
        retryable_problem(503, "A group is unavailable, the server is overloaded, or an upgrade is incomplete."),
        problem(504, "The request timed out."),
    ]);
    responses["200"]["content"] = json!({ "application/json": { "schema": reference("Usage") } });
    let string = || json!({ "type": "string" });
    let limit = format!("The length of each ranking: {DEFAULT_PARTITIONS} by default, and at most {MAX_LISTED}.");
    json!({ "get": {
        "summary": "Counts the keys and bytes of prefixes", "operationId": "usage",
        "parameters": [
            optional("prefix", "A prefix that ends in a slash. Without it, the request needs `status`.", string()),
            optional("starts_with", "Without prefix: lists only the prefixes that begin with this text.", string()),
            optional("limit", &limit, json!({ "type": "integer", "minimum": 1 })),
            request_timeout(),
        ],
        "responses": responses,
    } })
}

/// Describes a number of keys and bytes. A limit is null if it is not set.
pub(super) fn amount(description: &str) -> Value {
    let number = json!({ "type": ["integer", "null"] });
    json!({ "type": "object", "description": description, "properties": { "keys": number, "bytes": number } })
}

pub(super) fn schemas() -> [(&'static str, Value); 3] {
    let list = |items, description: &str| json!({ "type": "array", "items": items, "description": description });
    let measured = json!({ "type": "object", "properties": {
        "prefix": text("The prefix, if it is UTF-8."),
        "prefix_base64": base64("prefix"),
        "keys": integer("The number of keys."),
        "bytes": integer("The size of the keys, values and metadata."),
    } });
    let (mut partition, mut prefix) = (measured.clone(), measured);
    partition["properties"]["bytes_per_second"] = integer("The recent growth.");
    prefix["properties"]["exact"] = boolean("False while a group is recounting its share.");
    prefix["properties"]["limit"] = amount("The quota of exactly this prefix. A limit that is not set is null.");
    prefix["properties"]["exceeded"] = boolean("True if the prefix has reached one of these limits.");
    // One object has the fields of both replies, because generated clients handle alternatives poorly.
    let mut usage = prefix.clone();
    let quotas = format!("Up to {MAX_LISTED_QUOTAS} prefixes with an entry in the auth file.");
    usage["properties"]["partitions"] =
        list(reference("PartitionUsage"), "The largest and fastest-growing partitions.");
    usage["properties"]["quotas"] = list(reference("PrefixUsage"), &quotas);
    usage["properties"]["unmeasured"] = list(text("A prefix."), "The prefixes that could not be measured in time.");
    usage["properties"]["complete"] = boolean("False if the auth file may cover further prefixes.");
    [("Usage", usage), ("PrefixUsage", prefix), ("PartitionUsage", partition)]
}
