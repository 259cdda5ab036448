//! The load of a node and of its replicas. The admin server's `/v1/nodes` has these types too.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Number;

/// The load of a node. Shares are in thousandths.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Load {
    /// The utilisation of the busiest resource, smoothed over a few seconds. It may exceed 1000.
    pub permille: u32,
    /// The busiest resource: `cpu`, `cpu_wait`, `disk_time`, `disk_reads`, `admission` or `operations`.
    pub resource: String,
    /// The utilisation of the CPU capacity available to the node.
    pub cpu_permille: Option<u32>,
    /// The share of time that the disk is busy.
    pub disk_time_permille: Option<u32>,
    /// The share of disk space in use.
    pub disk_space_permille: Option<u32>,
    /// The CPU capacity available to the node.
    pub cpu_millicores: Option<u64>,
    /// True if `permille` has been 850 or more for several seconds.
    pub saturated: bool,
    /// The requests that the node refuses because of overload.
    pub shed_per_second: Option<u32>,
    /// The reason why a busy node cannot shed load at the moment.
    pub blocked: Option<Blocked>,
    /// The node's estimate of what is left to move in the cluster. Set only while it is balancing.
    pub balancing: Option<Balancing>,
}

/// The reason why a busy node cannot shed load.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Blocked {
    /// For example `hot_key`, `policy_off`, `no_idle_node` or `in_progress`.
    pub reason: String,
    /// The reason as a sentence.
    pub text: String,
}

/// A node's estimate of what is left to move in the whole cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Balancing {
    /// The replicas beyond the nodes' even shares.
    pub replicas: Option<u64>,
    /// The user data beyond the nodes' even shares.
    pub bytes: Option<u64>,
    /// The leaderships beyond the nodes' even shares.
    pub leaderships: Option<u64>,
}

/// The report of a node that is much slower than the other voters of its groups.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Degraded {
    /// The likely cause: `disk_reads`, `fsync`, `network` or `cpu`.
    pub resource: String,
    /// The node's latency when it was last slow.
    pub latency_ms: Number,
    /// The latency of the other voters at that time.
    pub peers_latency_ms: Number,
}

/// The part of a node's load that one replica causes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaLoad {
    /// The replica's share of the node's load, follower work included. Null if unknown.
    #[serde(default, deserialize_with = "crate::or_unknown")]
    pub load_permille: Option<u64>,
    /// Set on the leader if one key or partition receives most of the group's operations.
    #[serde(default, deserialize_with = "crate::or_unknown")]
    pub hot_spot: Option<HotSpot>,
    /// The number of the replica's idempotency records. Null if unknown.
    #[serde(default, deserialize_with = "crate::or_unknown")]
    pub idempotency_records: Option<u64>,
    /// The use of the group's limits on sessions, in thousandths. Null if unknown.
    #[serde(default, deserialize_with = "crate::or_unknown")]
    pub session_permille: Option<u64>,
    /// Set while the node receives a copy of the group's data.
    #[serde(default, deserialize_with = "crate::or_unknown")]
    pub copy: Option<CopyProgress>,
}

/// A key or partition that receives most of a group's operations.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct HotSpot {
    /// `key` or `partition`.
    pub kind: String,
    /// The hot spot's share of the group's operations, in thousandths.
    pub share_permille: Option<u32>,
}

/// The progress of a replica that receives a copy of its group's data.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CopyProgress {
    /// The received bytes of keys and values.
    pub copied_bytes: u64,
    /// The group's size, which can be an estimate.
    pub total_bytes: u64,
}

/// The hottest partitions and keys of a busy group, and its contended keys.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Hot {
    /// The partitions with at least 5 % of the reads or writes, the hottest first.
    #[schemars(length(max = crate::MAX_HOT))]
    pub partitions: Vec<HotName>,
    /// The same for the keys that the user may read.
    #[schemars(length(max = crate::MAX_HOT))]
    pub keys: Vec<HotName>,
    /// The keys that the user may read and that had the most conflicts within the last minute. Absent if there is none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = crate::MAX_HOT))]
    pub contended: Vec<ContendedKey>,
}

/// A key for which requests compete. The counts are lower bounds.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ContendedKey {
    /// The name, with escapes if it is not UTF-8.
    pub name: String,
    /// The writes whose condition on the key's version, value or absence was false.
    pub false_conditions: u64,
    /// The times that a request has waited for a transaction's lock on the key.
    pub lock_waits: u64,
}

/// A hot partition or key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct HotName {
    /// The name, with escapes if it is not UTF-8.
    pub name: String,
    /// The share of the group's sampled reads, in thousandths.
    pub read_permille: u32,
    /// The share of the group's sampled writes, in thousandths.
    pub write_permille: u32,
}
