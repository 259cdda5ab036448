//! The OpenAPI description of the admin API.

use scatter_status::{Health, schema};
use serde_json::{Value, json};

/// Returns the admin server's OpenAPI paths, except the paths that all Scatter servers share.
pub(crate) fn paths() -> Value {
    let id = json!({
        "name": "id", "in": "path", "required": true, "description": "The group ID, in hexadecimal.",
        "schema": { "type": "string", "pattern": "^[0-9A-Fa-f]{1,16}$" },
    });
    let dry_run = json!({
        "name": "dry_run", "in": "query", "description": "Return the plan without executing it.",
        "schema": { "type": "boolean", "default": false },
    });
    let key = json!({
        "name": "key", "in": "query", "required": true, "description": "The key, percent-encoded.",
        "schema": { "type": "string" },
    });
    let operation_with = |parameters: Value, summary: &str, schema: Value| {
        json!({ "post": {
            "summary": summary,
            "parameters": parameters,
            "requestBody": { "content": { "application/json": { "schema": schema } } },
            "responses": {
                "200": reply("The result, or the plan if `dry_run` is set."), "400": problem(), "403": problem(),
                "404": problem(), "409": problem(), "503": problem(), "504": problem(),
            },
        } })
    };
    let node_id = json!({
        "name": "id", "in": "path", "required": true, "description": "The node ID, in hexadecimal.",
        "schema": { "type": "string", "pattern": "^[0-9A-Fa-f]{1,16}$" },
    });
    let operation = |summary: &str, schema: Value| operation_with(json!([id, dry_run]), summary, schema);
    let node_operation = |summary: &str| {
        let nothing = json!({ "type": "object", "additionalProperties": false });
        operation_with(json!([node_id, dry_run]), summary, nothing)
    };
    let query = |summary: &str, parameters: Value, more: &[&str]| {
        let mut responses = json!({ "200": reply(summary), "400": problem() });
        for status in more {
            responses[status] = problem();
        }
        json!({ "get": { "summary": summary, "parameters": parameters, "responses": responses } })
    };
    let side = json!({
        "type": "string", "enum": ["successor", "predecessor"], "default": "successor",
        "description": "Selects the neighbour, and therefore the boundary.",
    });
    let range_version = json!({
        "type": "integer", "minimum": 1, "description": "The expected range version of the group.",
    });
    let nodes = json!({ "type": "array", "items": { "type": "string", "description": "A node ID." } });
    let mut all_nodes = query("All known nodes, with their load.", json!([]), &[]);
    all_nodes["get"]["responses"]["200"]["content"]["application/json"]["schema"] = crate::load::nodes_schema();
    let mut health = query("Each node's version, disk space and clock offset, and the last backup.", json!([]), &[]);
    health["get"]["responses"]["200"]["content"]["application/json"]["schema"] = schema::<Health>();
    json!({
        "/": { "get": {
            "summary": "The admin page.",
            "responses": { "200": { "description": "The page.", "content": { "text/html": {} } } },
        } },
        "/v1/ring": query("All groups in ring order, and the detected problems.", json!([]), &[]),
        "/v1/nodes": all_nodes,
        "/v1/health": health,
        "/v1/teams": query("The usage, quota, requests and refusals of each team.", json!([]), &[]),
        "/v1/partitions": query("The largest and the fastest-growing partitions.", json!([]), &["503"]),
        "/v1/traffic": query("The rate, errors and p99 latency of the last hour's requests.", json!([]), &[]),
        "/v1/lookup": query("The position and owner of a key.", json!([key]), &[]),
        "/v1/keys": scatter_api::scan_path(),
        "/v1/watch": scatter_api::watch_path(),
        "/v1/groups/{id}": query("One group with its replicas, hot keys and contended keys.", json!([id]), &["404"]),
        "/v1/groups/{id}/check": operation("Starts a comparison of the group's replicas.", json!({
            "type": "object", "additionalProperties": false,
        })),
        "/v1/groups/{id}/digests": query("The latest comparison of the group's replicas.", json!([id]), &["404"]),
        "/v1/operations": query("Recent admin operations and policy decisions, newest first.", json!([]), &[]),
        "/v1/events": { "get": {
            "summary": "Streams cluster changes as server-sent events. Use `Last-Event-ID` to resume.",
            "parameters": [{
                "name": "recent", "in": "query",
                "description": "The number of past events to send first. Ignored if `Last-Event-ID` is set.",
                "schema": { "type": "integer", "minimum": 0, "default": 0 },
            }],
            "responses": {
                "200": {
                    "description": "The event stream. If too many streams are open, a client that accepts \
                                    `text/event-stream` gets the event `closed` with a retry delay. Other clients \
                                    get 503.",
                    "content": { "text/event-stream": {} },
                },
                "400": problem(), "503": problem(),
            },
        } },
        "/v1/groups/{id}/split": operation("Splits a group. A new group gets the upper part of the range.", json!({
            "type": "object", "additionalProperties": false,
            "properties": {
                "at": {
                    "type": "string", "pattern": "^([0-9A-Fa-f]{2}){0,4104}$",
                    "description": "The first position of the new group. Without `at` and `key`, the group's data is \
                                    split in half.",
                },
                "key": { "type": "string", "description": "The first key of the new group, instead of `at`." },
                "range_version": range_version,
            },
        })),
        "/v1/groups/{id}/merge": operation("Merges a neighbour into the group.", json!({
            "type": "object", "additionalProperties": false,
            "properties": {
                "side": side, "range_version": range_version,
                "loser": {
                    "type": "string",
                    "description": "The expected ID of the neighbour. A mismatch rejects the merge.",
                },
                "loser_version": {
                    "type": "integer", "minimum": 1,
                    "description": "The expected range version of the neighbour. `loser` and `loser_version` are \
                                    checked only if both are given.",
                },
            },
        })),
        "/v1/groups/{id}/repartition": operation("Moves a boundary between a group and a neighbour.", json!({
            "type": "object", "additionalProperties": false,
            "properties": {
                "boundary": {
                    "type": "string", "pattern": "^([0-9A-Fa-f]{2}){0,4104}$",
                    "description": "The new boundary. A position outside the group's range grows the group, and a \
                                    position inside the range grows the neighbour.",
                },
                "key": { "type": "string", "description": "The new boundary as a key, instead of `boundary`." },
                "side": side,
                "range_version": range_version,
            },
        })),
        "/v1/groups/{id}/members": operation("Adds and removes members.", json!({
            "type": "object", "additionalProperties": false,
            "properties": {
                "add": nodes,
                "remove": nodes,
                "configuration_version": {
                    "type": "integer", "minimum": 1, "description": "The expected configuration version of the group.",
                },
            },
        })),
        "/v1/nodes/{id}/drain": operation_with(
            json!([node_id, dry_run]),
            "Drains a node. Leadership moves immediately, and replicas move when other nodes have capacity.",
            json!({
                "type": "object", "additionalProperties": false,
                "properties": { "until_restart": {
                    "type": "boolean", "default": false, "description": "End the drain when the node restarts.",
                } },
            }),
        ),
        "/v1/nodes/{id}/undrain": node_operation("Cancels a drain."),
        "/v1/nodes/{id}/remove": node_operation("Removes a dead or drained node from all groups."),
        "/v1/recover": operation_with(
            json!([dry_run]),
            "Replaces a group that has permanently lost its majority with a new group of the survivors. Unsafe: \
             writes that no survivor has stored are lost, and transactions with keys in the group can be left partly \
             applied.",
            json!({
                "type": "object", "additionalProperties": false, "required": ["group"],
                "properties": {
                    "group": { "type": "string", "description": "The group ID." },
                    "survivors": nodes,
                    "unsafe": { "type": "boolean", "description": "Must be true, except in a dry run." },
                },
            }),
        ),
        "/v1/groups/{id}/transfer-leader": operation("Transfers the group's leadership.", json!({
            "type": "object", "additionalProperties": false,
            "properties": { "to": {
                "type": ["string", "null"],
                "description": "The node ID of a voter. By default the current leader chooses.",
            } },
        })),
    })
}

fn reply(description: &str) -> Value {
    json!({ "description": description, "content": { "application/json": { "schema": { "type": "object" } } } })
}

fn problem() -> Value {
    let schema = json!({ "$ref": "#/components/schemas/Problem" });
    json!({ "description": "An error.", "content": { "application/problem+json": { "schema": schema } } })
}
