//! Fetches and parses a node's JSON status document.

use crate::cluster_view::json::Range;
use crate::load::{Degraded, Load, NodeLoad, ReplicaLoad};
use crate::request::parse_position;
use scatter_client::Client;
use scatter_protocol::placement::FILLING_PERMILLE;
use scatter_protocol::ring::KeyRange;
use scatter_protocol::types::{GroupId, NodeId, RangeVersion};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of concurrent status requests in one poll.
pub(crate) const POLL_CONCURRENCY: usize = 16;

/// A blocked policy repeats its decision about every 5 s, so an older decision no longer applies.
const WAITING_MS: u64 = 15_000;

/// The fields of a node's status document that the admin server uses.
#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct NodeStatus {
    /// The node's software version. Older releases do not report a version.
    pub(crate) version: Option<String>,
    commit: Option<String>,
    pub(crate) at_ms: Option<u64>,
    pub(crate) up_ms: Option<u64>,
    pub(crate) disk: Option<Disk>,
    pub(crate) disk_full: Option<bool>,
    pub(crate) min_size: Option<u64>,
    pub(crate) target_size: Option<usize>,
    settings: BTreeMap<String, serde_json::Value>,
    incoming: u64,
    policy: Vec<Waiting>,
    pub(crate) sole_founder: Option<bool>,
    pub(crate) lost_seeds: Vec<String>,
    pub(crate) node: Place,
    pub(crate) problem: Option<String>,
    pub(crate) unready: Option<String>,
    pub(crate) short_timeouts: Option<serde_json::Value>,
    pub(crate) lifetimes: Option<serde_json::Value>,
    pub(crate) last_backup: Option<LastBackup>,
    pub(crate) last_restore_point: Option<RestorePoint>,
    pub(crate) disk_findings: Vec<serde_json::Value>,
    pub(crate) stalls: Vec<Stall>,
    pub(crate) held_level: Option<u16>,
    pub(crate) broken_links: Vec<serde_json::Value>,
    pub(crate) broken_forwarding: Vec<serde_json::Value>,
    pub(crate) elections: Vec<serde_json::Value>,
    pub(crate) leaderless: Vec<serde_json::Value>,
    pub(crate) departed: Vec<String>,
    #[serde(deserialize_with = "crate::load::or_unknown")]
    load: Option<Load>,
    #[serde(deserialize_with = "crate::load::or_unknown")]
    degraded: Option<Degraded>,
    replicas: Vec<ReplicaStatus>,
    pub(crate) security: Vec<scatter_service::security::SecurityProblem>,
}

impl NodeStatus {
    /// Fetches a node's status. Returns `None` on an error or timeout.
    pub(crate) async fn fetch(client: &Client, node: NodeId, timeout: Duration) -> Option<Self> {
        let answer = client.node_status(node, Some(timeout)).await.ok()?;
        serde_json::from_str(&answer).ok()
    }

    /// Like [`Self::fetch`], but the status may lack the replicas of other groups.
    pub(crate) async fn fetch_group(client: &Client, node: NodeId, group: GroupId, timeout: Duration) -> Option<Self> {
        serde_json::from_str(&client.group_status(node, group, timeout).await.ok()?).ok()
    }

    /// Returns the status of a node that has sent none, so that silence does not count as health.
    pub(crate) fn unanswered() -> Self {
        Self { unready: Some("it did not report its status".to_owned()), ..Self::default() }
    }

    /// Returns the settings that should be equal on all nodes. Release 0.3.0 reports only the group sizes.
    pub(crate) fn settings(&self) -> BTreeMap<String, serde_json::Value> {
        match self.target_size.zip(self.min_size).filter(|_| self.settings.is_empty()) {
            Some((target, min)) => {
                [("policy.target_size".to_owned(), target.into()), ("policy.min_size".to_owned(), min.into())].into()
            }
            None => self.settings.clone(),
        }
    }

    pub(crate) fn capacity(&self) -> Capacity {
        let number = |key: &str| self.settings.get(key)?.as_u64();
        let is_off = |key: &str| self.settings.get(key).is_some_and(|value| *value == false);
        let free_bytes = self.disk.as_ref().map(|disk| disk.available_bytes);
        // A node with a backlog of writes reports a full disk too.
        let has_space =
            |disk: &Disk| disk.available_bytes > disk.bytes.saturating_mul((1000 - FILLING_PERMILLE).into()) / 1000;
        let is_behind = self.disk_full == Some(true) && self.disk.as_ref().is_some_and(has_space);
        Capacity {
            free_bytes: if self.disk_full == Some(true) && !is_behind { Some(0) } else { free_bytes },
            is_busy: is_behind || number("policy.max_incoming_per_node").is_some_and(|limit| self.incoming >= limit),
            is_degraded: self.degraded.is_some(),
            ignores_zones: is_off("policy.zones"),
            ignores_drains: is_off("policy.resilience"),
            reserved_bytes: number("policy.reserved_disk_bytes"),
            max_replicas: number("policy.max_replicas_per_node").and_then(|limit| limit.try_into().ok()),
            min_size: self.min_size.and_then(|size| size.try_into().ok()),
        }
    }

    /// Returns the blocked repairs and drains of the groups that the node leads.
    pub(crate) fn waiting(&self) -> Vec<Waiting> {
        let latest: BTreeMap<_, _> = self.policy.iter().map(|decision| (&decision.group, decision)).collect();
        let since = self.at_ms.unwrap_or(0).saturating_sub(WAITING_MS);
        latest
            .into_values()
            .filter(|decision| decision.obstacle.is_some() && decision.at_ms >= since)
            .cloned()
            .collect()
    }

    pub(crate) fn release(&self) -> Release {
        Release { version: self.version.clone(), commit: self.commit.clone() }
    }

    /// Returns the load of the node and its replicas, as far as the node's release reports it.
    pub(crate) fn load(&self) -> NodeLoad {
        let replicas = self.replicas.iter().map(|replica| (replica.group.clone(), replica.load.clone()));
        NodeLoad { node: self.load.clone(), degraded: self.degraded.clone(), replicas: replicas.collect() }
    }

    /// Returns the range of `group` according to the node's replica.
    pub(crate) fn range(&self, group: GroupId) -> Option<(KeyRange, RangeVersion)> {
        let replica = self.replica(group)?;
        Some((replica.range()?, RangeVersion(replica.range_version?)))
    }

    pub(crate) fn replica(&self, group: GroupId) -> Option<&ReplicaStatus> {
        let name = group.to_string();
        self.replicas.iter().find(|replica| replica.group == name)
    }

    /// Returns the latest checks of the groups whose replicas differed, and the replicas that wait for a rebuild.
    pub(crate) fn failed_checks(&self) -> Vec<serde_json::Value> {
        let failed = |replica: &ReplicaStatus| match replica.check["result"].as_str() {
            _ if replica.damaged => Some(serde_json::json!({ "group": replica.group, "result": "damaged" })),
            Some("diverged" | "disputed") => Some(replica.check.clone()),
            _ if !replica.dispute.is_null() => Some(replica.dispute.clone()),
            _ => replica.quarantined.then(|| serde_json::json!({ "group": replica.group, "result": "quarantined" })),
        };
        self.replicas.iter().filter_map(failed).collect()
    }

    /// Returns the groups whose replicas have not agreed in a check for too long.
    pub(crate) fn overdue_checks(&self) -> Vec<String> {
        self.replicas.iter().filter(|replica| replica.check_overdue).map(|replica| replica.group.clone()).collect()
    }

    /// Returns the number of idempotency records in the node's replicas, if it reports any count.
    pub(crate) fn idempotency_records(&self) -> Option<u64> {
        self.replicas.iter().filter_map(|replica| replica.load.idempotency_records).reduce(u64::saturating_add)
    }

    /// Returns the highest feature level of the node's replicas.
    pub(crate) fn feature_level(&self) -> Option<u16> {
        self.replicas.iter().filter_map(|replica| replica.feature_level).max()
    }

    /// Returns the ranges of all the node's replicas.
    pub(crate) fn ranges(&self) -> Vec<KeyRange> {
        self.replicas.iter().filter_map(ReplicaStatus::range).collect()
    }
}

/// The software that a node runs. A field is `None` if the node did not reply or is too old to report it.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize)]
pub struct Release {
    version: Option<String>,
    commit: Option<String>,
}

/// A node that makes no progress, in one group or at all.
#[derive(Deserialize)]
pub(crate) struct Stall {
    pub(crate) node: String,
    pub(crate) group: Option<String>,
    pub(crate) text: String,
}

/// The facts and settings of a node that affect placement. A field is `None` or false if the node does not report it.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Capacity {
    pub(crate) free_bytes: Option<u64>,
    /// True if the node would reject another incoming replica.
    pub(crate) is_busy: bool,
    pub(crate) is_degraded: bool,
    pub(crate) ignores_zones: bool,
    pub(crate) ignores_drains: bool,
    pub(crate) reserved_bytes: Option<u64>,
    pub(crate) max_replicas: Option<u32>,
    pub(crate) min_size: Option<usize>,
}

/// The part of a policy decision that tells whether and why a group waits.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Waiting {
    group: String,
    at_ms: u64,
    obstacle: Option<String>,
    text: String,
}

/// Where a node runs.
#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct Place {
    pub(crate) host: Option<String>,
}

/// The disk that holds a node's data.
#[derive(Serialize, Deserialize)]
pub(crate) struct Disk {
    bytes: u64,
    available_bytes: u64,
}

/// The newest complete backup that a node knows of.
#[derive(Serialize, Deserialize)]
pub(crate) struct LastBackup {
    /// The Unix time of the backup's snapshot, in milliseconds.
    pub(crate) time_ms: u64,
    keys: u64,
    bytes: u64,
}

/// The newest restore point that a node knows of. The times are Unix times in milliseconds.
#[derive(Serialize, Deserialize)]
pub(crate) struct RestorePoint {
    pub(crate) time_ms: u64,
    /// When the next restore point is overdue. `None` if an operator ended the continuous backup at `time_ms`.
    pub(crate) due_ms: Option<u64>,
}

/// A replica's entry in a node's status document.
#[derive(Deserialize)]
pub(crate) struct ReplicaStatus {
    #[serde(default)]
    pub(crate) check: serde_json::Value,
    #[serde(default)]
    pub(crate) checking: bool,
    #[serde(default)]
    quarantined: bool,
    #[serde(default)]
    damaged: bool,
    #[serde(default)]
    dispute: serde_json::Value,
    #[serde(default)]
    check_overdue: bool,
    feature_level: Option<u16>,
    group: String,
    range: Option<Range>,
    range_version: Option<u64>,
    #[serde(flatten)]
    load: ReplicaLoad,
}

impl ReplicaStatus {
    fn range(&self) -> Option<KeyRange> {
        let Range { start, end } = self.range.as_ref()?;
        Some(KeyRange { start: parse_position(start)?, end: parse_position(end)? })
    }
}
