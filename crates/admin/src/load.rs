//! The load of nodes and replicas, as returned by `GET /v1/nodes`. The values come from each node's status.
//!
//! The `resource`, `reason` and `kind` fields are strings rather than enums, so that values added by a later release
//! pass through unchanged.

use serde::{Deserialize, Deserializer, Serialize, de::DeserializeOwned};
use serde_json::{Number, Value, json};
use std::collections::BTreeMap;

/// The load of a node. [`nodes_schema`] describes the fields.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Load {
    permille: u32,
    resource: String,
    cpu_permille: Option<u32>,
    disk_time_permille: Option<u32>,
    disk_space_permille: Option<u32>,
    cpu_millicores: Option<u64>,
    saturated: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    shed_per_second: Option<u32>,
    blocked: Option<Blocked>,
    #[serde(skip_serializing_if = "Option::is_none")]
    balancing: Option<Balancing>,
}

/// A node's estimate of what is left to move in the whole cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Balancing {
    replicas: u64,
    bytes: u64,
    leaderships: u64,
}

/// The reason why a busy node cannot shed load.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Blocked {
    reason: String,
    text: String,
}

/// The resource that makes a node much slower than the other voters. [`nodes_schema`] describes the fields.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Degraded {
    resource: String,
    latency_ms: Number,
    peers_latency_ms: Number,
}

/// The part of a node's load that one replica causes.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaLoad {
    #[serde(default, deserialize_with = "or_unknown")]
    load_permille: Option<u32>,
    #[serde(default, deserialize_with = "or_unknown")]
    hot_spot: Option<HotSpot>,
    #[serde(default, deserialize_with = "or_unknown")]
    pub(crate) idempotency_records: Option<u64>,
    #[serde(default, deserialize_with = "or_unknown")]
    session_permille: Option<u64>,
    #[serde(default, deserialize_with = "or_unknown")]
    copy: Option<CopyProgress>,
    /// Never serialized with the replica, because the keys depend on the user's permissions.
    #[serde(default, deserialize_with = "or_unknown", skip_serializing)]
    pub(crate) hot: Option<Hot>,
}

/// The progress of a replica that receives a copy of its group's data.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct CopyProgress {
    copied_bytes: u64,
    total_bytes: u64,
}

/// The hottest partitions and keys of a busy group.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Hot {
    partitions: Vec<HotName>,
    pub(crate) keys: Vec<HotName>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct HotName {
    pub(crate) name: String,
    read_permille: u32,
    write_permille: u32,
}

/// A key or partition that receives most of a group's operations.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct HotSpot {
    kind: String,
    share_permille: u32,
}

/// The load of a node and of its replicas.
#[derive(Debug)]
pub(crate) struct NodeLoad {
    pub(crate) node: Option<Load>,
    pub(crate) degraded: Option<Degraded>,
    /// The load of each replica, by group ID.
    pub(crate) replicas: BTreeMap<String, ReplicaLoad>,
}

/// Deserializes a malformed field as `None`, so that the rest of the status stays usable.
pub(crate) fn or_unknown<'de, D: Deserializer<'de>, T: DeserializeOwned>(field: D) -> Result<Option<T>, D::Error> {
    Ok(serde_json::from_value(Value::deserialize(field)?).ok())
}

/// Returns the OpenAPI schema of the load and release fields in `GET /v1/nodes`.
pub(crate) fn nodes_schema() -> Value {
    let number = |description: &str| json!({ "type": ["integer", "null"], "minimum": 0, "description": description });
    let text = |description: &str| json!({ "type": "string", "description": description });
    let balancing = json!({
        "type": "object",
        "description": "The node's estimate of what is left to move in the cluster. Absent unless it is balancing.",
        "properties": {
            "replicas": number("Replicas beyond the nodes' even shares."),
            "bytes": number("User data beyond the nodes' even shares."),
            "leaderships": number("Leaderships beyond the nodes' even shares."),
        },
    });
    let load = json!({
        "type": ["object", "null"],
        "description": "Null if the node is unreachable or its release does not measure load.",
        "required": ["permille", "resource", "saturated"],
        "properties": {
            "permille": {
                "type": "integer", "minimum": 0,
                "description": "Utilization of the busiest resource, smoothed over a few seconds. May exceed 1000.",
            },
            "resource": text(
                "The busiest resource: `cpu`, `cpu_wait`, `disk_time`, `disk_reads`, `admission` or `operations`.",
            ),
            "shed_per_second": number("Requests that the node refuses because of overload. Absent before 0.3.0."),
            "cpu_permille": number("Utilization of the CPU capacity available to the node."),
            "disk_time_permille": number("The share of time that the disk is busy."),
            "disk_space_permille": number("The share of disk space in use."),
            "cpu_millicores": number("The CPU capacity available to the node."),
            "saturated": { "type": "boolean", "description": "`permille` has been 850 or more for several seconds." },
            "balancing": balancing,
            "blocked": {
                "type": ["object", "null"],
                "description": "The reason why a busy node cannot shed load at the moment.",
                "properties": {
                    "reason": text("For example `hot_key`, `policy_off`, `no_idle_node` or `in_progress`."),
                    "text": text("The reason as a sentence."),
                },
            },
        },
    });
    let degraded = json!({
        "type": ["object", "null"],
        "description": "Set while the node is much slower than the other voters of its groups.",
        "required": ["resource", "latency_ms", "peers_latency_ms"],
        "properties": {
            "resource": text("The slow resource: `disk_reads`, `fsync`, `network` or `cpu`."),
            "latency_ms": { "type": "number", "description": "The node's latency." },
            "peers_latency_ms": { "type": "number", "description": "The latency of the other voters." },
        },
    });
    let replica = json!({ "type": "object", "properties": {
        "load_permille": number("The replica's share of the node's load, follower work included. Null if unknown."),
        "idempotency_records": number("The number of the replica's idempotency records. Null if unknown."),
        "session_permille": number("The use of the group's limits on sessions. Null if unknown."),
        "copy": {
            "type": ["object", "null"],
            "description": "Set while the node receives a copy of the group's data.",
            "properties": {
                "copied_bytes": number("The received bytes of keys and values."),
                "total_bytes": number("The group's size, which can be an estimate."),
            },
        },
        "hot_spot": {
            "type": ["object", "null"],
            "description": "Set on the leader if one key or partition receives most of the group's operations.",
            "properties": {
                "kind": text("`key` or `partition`."),
                "share_permille": number("The hot spot's share of the group's operations."),
            },
        },
    } });
    let replicas = json!({ "type": "array", "items": replica });
    let release = json!({ "type": ["string", "null"], "description": "Null if the node does not report it." });
    let node = json!({ "type": "object", "properties": {
        "version": release, "commit": release, "load": load, "degraded": degraded, "replicas": replicas,
    } });
    json!({ "type": "object", "properties": { "nodes": { "type": "array", "items": node } } })
}
