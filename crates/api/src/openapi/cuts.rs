//! The OpenAPI description of the routes for cuts, backup and restore.

use super::parts::{Reply, duration_schema, problem, replies, request_timeout, retryable_problem};
use super::scan::page_content;
use scatter_protocol::cut::{MAX_ACCOUNT_CUTS, MAX_CUTS};
use scatter_protocol::scan::MAX_PAGE_ROWS;
use serde_json::{Value, json};

const DONE: Reply = Reply {
    status: 204,
    description: "Every group has applied the request.",
    media_type: None,
    required_headers: &[],
    optional_headers: &[],
};

/// Returns the paths with their path items.
pub(super) fn paths() -> [(String, Value); 8] {
    let id = json!({ "name": "id", "in": "path", "required": true, "schema": { "type": "string" } });
    let cut = json!({
        "parameters": [id],
        "get": read(),
        "put": renew(),
        "delete": operation("freeCut", "Frees a cut", with_range(Vec::new()), DONE),
    });
    [
        ("/v1/cuts", json!({ "post": create() })),
        ("/v1/cuts/{id}", cut),
        ("/v1/marks", json!({ "post": take_mark() })),
        ("/v1/boots", json!({ "get": list_boots() })),
        ("/v1/continuity", json!({ "post": check_continuity() })),
        ("/v1/last-backup", json!({ "put": record_backup() })),
        ("/v1/last-restore-point", last_restore_point()),
        ("/v1/version-floor", json!({ "post": raise_floor() })),
    ]
    .map(|(path, item)| (path.to_owned(), item))
}

fn create() -> Value {
    let mark = optional("mark", "With true, the cut's version is a mark.", json!({ "type": "boolean" }));
    let headers = &["Cache-Control", "X-Content-Type-Options", "Location"];
    let created = Reply { status: 201, description: "The cut.", required_headers: headers, ..DONE };
    let parameters = with_range(vec![ttl(), hold(), mark]);
    let mut create =
        operation("createCut", "Takes a linearizable snapshot of all keys, or of a range", parameters, created);
    create["description"] = format!(
        "A cut of a range needs only permission to read that range. The request fails with 429 if {MAX_CUTS} cuts of \
         all keys are open, or for a range, if the user has {MAX_ACCOUNT_CUTS} open cuts."
    )
    .into();
    create["responses"]["201"]["content"] =
        json!({ "application/json": { "schema": { "$ref": "#/components/schemas/Cut" } } });
    create
}

fn take_mark() -> Value {
    let headers = &["Cache-Control", "X-Content-Type-Options"];
    let created = Reply { status: 201, description: "The mark.", required_headers: headers, ..DONE };
    let mut take = operation("takeMark", "Returns a version that divides the history", vec![hold()], created);
    take["responses"]["201"]["content"] =
        json!({ "application/json": { "schema": { "$ref": "#/components/schemas/Mark" } } });
    take
}

fn list_boots() -> Value {
    let headers = &["Cache-Control", "X-Content-Type-Options"];
    let listed = Reply { status: 200, description: "One ID for each process.", required_headers: headers, ..DONE };
    let mut list = operation("listBoots", "Identifies some running node processes", Vec::new(), listed);
    let boots = json!({ "type": "array", "items": { "type": "string" } });
    let schema = json!({ "type": "object", "required": ["boots"], "properties": { "boots": boots } });
    list["responses"]["200"]["content"] = json!({ "application/json": { "schema": schema } });
    list
}

fn check_continuity() -> Value {
    let parameters = vec![required("since", "A mark.", unsigned())];
    let mut check =
        operation("checkContinuity", "Checks that a rollback since a mark resets watches", parameters, DONE);
    check["responses"]["409"] = problem(409, "A group has been below feature level 10 since the mark.").document();
    check
}

fn read() -> Value {
    let limit = json!({ "type": "integer", "minimum": 1, "maximum": MAX_PAGE_ROWS, "default": MAX_PAGE_ROWS });
    let parameters = vec![
        required("cursor", "The cursor of a part, or the cursor from the previous page.", json!({ "type": "string" })),
        optional("limit", "The maximum number of keys in the page.", limit),
        optional("keys_only", "Omits the values.", json!({ "type": "boolean", "default": false })),
    ];
    let page = Reply {
        status: 200,
        description: "One page. It may be short or empty even if more pages follow.",
        media_type: None,
        required_headers: &["Cache-Control", "X-Content-Type-Options", "Scatter-Keys"],
        optional_headers: &["Scatter-Cursor", "Scatter-End"],
    };
    let mut read = operation("readCut", "Reads a page of a cut", with_range(parameters), page);
    read["responses"]["200"]["content"] = page_content("One Row per line. The cursor is only in Scatter-Cursor.");
    read["responses"]["410"] = problem(410, "No node has this part of the cut any more.").document();
    read
}

fn renew() -> Value {
    let mut renew = operation("renewCut", "Restarts the time to live of a cut", with_range(vec![ttl()]), DONE);
    renew["responses"]["410"] = problem(410, "No node has a part of the cut any more.").document();
    renew
}

fn record_backup() -> Value {
    let parameters = vec![
        required("age", "The time since the backup's cut was taken.", duration_schema()),
        required("keys", "The number of keys in the backup.", unsigned()),
        required("bytes", "The size of the backup's files.", unsigned()),
    ];
    operation("recordBackup", "Records a complete backup for monitoring", parameters, DONE)
}

fn last_restore_point() -> Value {
    let parameters = vec![
        required("age", "The time since the restore point.", duration_schema()),
        required("every", "The time between restore points.", duration_schema()),
    ];
    json!({
        "put": operation("recordRestorePoint", "Records a restore point for monitoring", parameters, DONE),
        "delete": operation("unfollow", "Records that no more restore points are expected", Vec::new(), DONE),
    })
}

fn raise_floor() -> Value {
    let flag = json!({ "type": "boolean", "default": false });
    let parameters = vec![
        required("above", "The floor. It cannot be lowered again.", unsigned()),
        optional("force", "Allows a floor that is more than a year ahead of the server's clock.", flag),
    ];
    operation("raiseVersionFloor", "Makes all later versions higher than a floor", parameters, DONE)
}

fn operation(id: &str, summary: &str, mut parameters: Vec<Value>, success: Reply) -> Value {
    parameters.push(request_timeout());
    let responses = replies(&[
        success,
        problem(400, "A parameter or a header is malformed."),
        problem(500, "The server failed."),
        retryable_problem(503, "The request cannot be served at the moment. The field `group` names a failed group."),
    ]);
    json!({ "operationId": id, "summary": summary, "parameters": parameters, "responses": responses })
}

pub(super) fn optional(name: &str, description: &str, schema: Value) -> Value {
    json!({ "name": name, "in": "query", "description": description, "schema": schema })
}

fn required(name: &str, description: &str, schema: Value) -> Value {
    json!({ "name": name, "in": "query", "required": true, "description": description, "schema": schema })
}

/// Adds the parameters that name the range of a cut.
fn with_range(mut parameters: Vec<Value>) -> Vec<Value> {
    let range = [
        ("prefix", "Limits the cut to the keys with this prefix, which may be empty. Repeat it in every request."),
        ("start", "The inclusive start of the cut's range, as in a scan. Repeat it in every request."),
        ("end", "The exclusive end of the cut's range, as in a scan. Repeat it in every request."),
    ];
    parameters.extend(range.map(|(name, description)| optional(name, description, json!({ "type": "string" }))));
    parameters
}

fn hold() -> Value {
    optional(
        "hold",
        "The longest pause of writes: at most 2s, or 1s for a range. The default is 250ms, or more across sites.",
        duration_schema(),
    )
}

fn ttl() -> Value {
    optional(
        "ttl",
        "How long the nodes keep the cut: 1h by default and at most 24h, or 5m and 1h for a range.",
        duration_schema(),
    )
}

fn unsigned() -> Value {
    json!({ "type": "integer", "format": "int64", "minimum": 0 })
}

pub(super) fn schemas() -> [(&'static str, Value); 3] {
    let text = |description| json!({ "type": "string", "description": description });
    let number = |description| json!({ "type": "integer", "format": "int64", "description": description });
    let cut = json!({
        "type": "object",
        "required": ["id", "version", "time", "ttl_ms", "cluster", "parts"],
        "properties": {
            "id": text("The ID of the cut."),
            "version": number("An upper bound on all versions that its groups assigned before the cut."),
            "time": { "type": "string", "format": "date-time", "description": "The time by the server's clock." },
            "mark": {
                "type": "boolean",
                "description": "True if `version` is a mark: all later changes have higher versions.",
            },
            "ttl_ms": number("The time to live."),
            "cluster": text("The ID of the cluster."),
            "cluster_name": text("The setting `cluster.name`, which tells a cluster from a copy of its disks."),
            "parts": { "type": "array", "items": { "$ref": "#/components/schemas/CutPart" } },
        },
    });
    let part = json!({
        "type": "object",
        "required": ["cursor", "start", "end"],
        "properties": {
            "cursor": text("The cursor of the first page."),
            "start": text("The inclusive start on the ring, in hexadecimal."),
            "end": { "type": ["string", "null"], "description": "The exclusive end, or null for the end of the ring." },
            "keys": number("The estimated number of keys. Absent in a cut of a range."),
            "bytes": number("The estimated size of the keys and values. Absent in a cut of a range."),
        },
    });
    let shared = ["version", "mark", "time", "cluster"];
    let mut properties: Value = shared.into_iter().map(|name| (name, cut["properties"][name].clone())).collect();
    properties["cluster_name"] = cut["properties"]["cluster_name"].clone();
    let start = text("A ring position in hexadecimal at which the ring or a group starts.");
    properties["starts"] = json!({ "type": "array", "items": start });
    let mark = json!({ "type": "object", "required": shared, "properties": properties });
    [("Cut", cut), ("CutPart", part), ("Mark", mark)]
}
