//! The load of nodes and replicas, as returned by `GET /v1/nodes`. The values come from each node's status.

use scatter_status::{Degraded, Hot, Load, ReplicaLoad, schema};
use serde::{Serialize as _, Serializer};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The load of a node and of its replicas.
#[derive(Debug)]
pub(crate) struct NodeLoad {
    pub(crate) node: Option<Load>,
    pub(crate) degraded: Option<Degraded>,
    /// The load and the hot keys of each replica, by group ID.
    pub(crate) replicas: BTreeMap<String, (ReplicaLoad, Option<Hot>)>,
}

/// Serializes a node's load for `GET /v1/nodes`, which omits two fields where a node's status has null.
pub(crate) fn serialize<S: Serializer>(load: &Option<Load>, serializer: S) -> Result<S::Ok, S::Error> {
    let mut load = json!(load);
    if let Some(fields) = load.as_object_mut() {
        fields.retain(|name, value| !value.is_null() || !matches!(name.as_str(), "shed_per_second" | "balancing"));
    }
    load.serialize(serializer)
}

/// Returns the OpenAPI schema of the load and release fields in `GET /v1/nodes`.
pub(crate) fn nodes_schema() -> Value {
    let mut load = schema::<Option<Load>>();
    load["description"] = "Null if the node is unreachable or its release does not measure load.".into();
    let mut degraded = schema::<Option<Degraded>>();
    degraded["description"] = "Set while the node is much slower than the other voters of its groups.".into();
    let release = json!({ "type": ["string", "null"], "description": "Null if the node does not report it." });
    let replicas = schema::<Vec<ReplicaLoad>>();
    let node = json!({ "type": "object", "properties": {
        "version": release, "commit": release, "load": load, "degraded": degraded, "replicas": replicas,
    } });
    json!({ "type": "object", "properties": { "nodes": { "type": "array", "items": node } } })
}
