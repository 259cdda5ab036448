//! The report of `GET /v1/health`: the version, disk space and clock offset of each reachable node, and the last
//! backup and restore point.

use crate::history::now_ms;
use crate::node_status::{Disk, LastBackup, NodeStatus, POLL_CONCURRENCY, Release, RestorePoint, Waiting};
use futures::StreamExt as _;
use scatter_client::Client;
use scatter_protocol::types::NodeId;
use scatter_service::security::ServerReport;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// The response of `GET /v1/health`.
#[derive(Serialize)]
pub(crate) struct Health {
    /// The version of the admin server.
    version: &'static str,
    /// The commit of the admin server.
    commit: &'static str,
    /// The admin server's Unix time, in milliseconds.
    at_ms: u64,
    /// The newest backup that any reachable node knows of.
    last_backup: Option<LastBackup>,
    /// The newest restore point, unless an operator has ended the continuous backup since.
    last_restore_point: Option<RestorePoint>,
    /// The live nodes that the admin server cannot reach directly.
    broken_links: Vec<serde_json::Value>,
    /// The admin server's seeds, if none of them is a running node.
    lost_seeds: Vec<String>,
    /// The auth file of each server that reports it, including the gateways.
    auth_files: Vec<serde_json::Value>,
    /// The nodes, sorted by ID.
    nodes: Vec<Node>,
}

/// The health of one node. A field is null if the node did not reply or its release does not report the field.
#[derive(Serialize)]
struct Node {
    id: String,
    #[serde(flatten)]
    release: Release,
    /// The time since the node's process started.
    #[serde(skip_serializing_if = "Option::is_none")]
    up_ms: Option<u64>,
    disk: Option<Disk>,
    /// True if the node rejects writes for lack of disk space.
    disk_full: Option<bool>,
    /// The idempotency records of all replicas. They take disk space, but are not part of a group's size.
    #[serde(skip_serializing_if = "Option::is_none")]
    idempotency_records: Option<u64>,
    /// The offset of the node's clock from the admin server's clock, with an error bound.
    clock: Option<Clock>,
    /// The node's `policy.min_size`. Admin operations do not shrink a group below this number of voters.
    min_size: Option<u64>,
    /// The settings that should be equal on all nodes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    settings: BTreeMap<String, serde_json::Value>,
    /// The blocked repairs and drains of the groups that the node leads.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    waiting: Vec<Waiting>,
    /// True if the node is its only founder and seed, and has no `cluster.id`.
    sole_founder: Option<bool>,
    /// The node's founders and seeds, if none of them is another running node.
    lost_seeds: Vec<String>,
    /// The reason why the node has not joined a cluster, cannot reach its peers, or hosts leaderless groups.
    problem: Option<String>,
    /// The reason why the node is not ready.
    unready: Option<String>,
    /// The timeouts to raise for a distant member. Only nodes of release 0.4.0 report any.
    short_timeouts: Option<serde_json::Value>,
    /// The departures that the node has observed, and its estimate of the repair time.
    lifetimes: Option<serde_json::Value>,
    /// The latest checks of the node's groups whose replicas differed.
    failed_checks: Vec<serde_json::Value>,
    /// The node's groups whose replicas have not agreed in a check for three intervals.
    overdue_checks: Vec<String>,
    /// The feature level at which the node holds the cluster.
    held_level: Option<u16>,
    /// The highest feature level of the node's replicas.
    feature_level: Option<u16>,
    /// The peers to which the node cannot send.
    broken_links: Vec<serde_json::Value>,
    /// The nodes to which the node cannot forward requests directly.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    broken_forwarding: Vec<serde_json::Value>,
    /// The elections that the node has recently started, by group.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    elections: Vec<serde_json::Value>,
    /// The groups in which the node has known no leader for some time.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    leaderless: Vec<serde_json::Value>,
    /// The node's findings about rolled-back and copied disks.
    disk_findings: Vec<serde_json::Value>,
}

#[derive(Serialize)]
struct Clock {
    ahead_ms: i64,
    within_ms: u64,
}

impl Health {
    /// Builds the report from the current status of `nodes`.
    pub(crate) async fn poll(client: &Client, nodes: Vec<NodeId>, timeout: Duration) -> Self {
        // `buffered` keeps the nodes in ID order.
        let replies =
            futures::stream::iter(nodes).map(|node| node_health(client, node, timeout)).buffered(POLL_CONCURRENCY);
        let (nodes, backups, points): (Vec<_>, Vec<_>, Vec<_>) = replies.collect().await;
        let newest_point = points.into_iter().flatten().max_by_key(|point| point.time_ms);
        let last_backup = backups.into_iter().flatten().max_by_key(|backup| backup.time_ms);
        Self {
            version: env!("CARGO_PKG_VERSION"),
            commit: scatter_service::commit(),
            at_ms: now_ms(),
            broken_links: Vec::from_iter(
                client
                    .broken_links()
                    .iter()
                    .map(|(node, link)| serde_json::json!({ "node": node.to_string(), "text": link.to_string() })),
            ),
            lost_seeds: client.lost_seeds().to_vec(),
            last_backup,
            last_restore_point: newest_point.filter(|point| point.due_ms.is_some()),
            auth_files: Vec::new(),
            nodes,
        }
    }

    pub(crate) fn with_auth_files(self, reports: &[ServerReport]) -> Self {
        let file = |ServerReport { server, auth_file, auth_file_age_ms, .. }: &ServerReport| {
            let sha256 = auth_file.as_deref();
            serde_json::json!({ "server": server, "sha256": sha256, "age_ms": auth_file_age_ms })
        };
        Self { auth_files: reports.iter().map(file).collect(), ..self }
    }
}

async fn node_health(
    client: &Client,
    node: NodeId,
    timeout: Duration,
) -> (Node, Option<LastBackup>, Option<RestorePoint>) {
    let before = now_ms();
    let status = NodeStatus::fetch(client, node, timeout).await.unwrap_or_else(NodeStatus::unanswered);
    let clock = status.at_ms.map(|at| clock(before, at, now_ms()));
    let release = status.release();
    let (settings, waiting) = (status.settings(), status.waiting());
    let (failed_checks, idempotency_records) = (status.failed_checks(), status.idempotency_records());
    let (overdue_checks, feature_level) = (status.overdue_checks(), status.feature_level());
    let NodeStatus { disk, disk_full, min_size, problem, unready, short_timeouts, lifetimes, last_backup, .. } = status;
    let id = node.to_string();
    (
        Node {
            id,
            release,
            up_ms: status.up_ms,
            disk,
            disk_full,
            idempotency_records,
            clock,
            min_size,
            settings,
            waiting,
            sole_founder: status.sole_founder,
            lost_seeds: status.lost_seeds,
            problem,
            unready,
            short_timeouts,
            lifetimes,
            failed_checks,
            overdue_checks,
            held_level: status.held_level,
            feature_level,
            broken_links: status.broken_links,
            broken_forwarding: status.broken_forwarding,
            elections: status.elections,
            leaderless: status.leaderless,
            disk_findings: status.disk_findings,
        },
        last_backup,
        status.last_restore_point,
    )
}

/// Estimates a node's clock offset. The node's clock showed the time `at` at some point between the local times
/// `before` and `after`.
fn clock(before: u64, at: u64, after: u64) -> Clock {
    let within_ms = after.saturating_sub(before).div_ceil(2);
    Clock { ahead_ms: at.checked_signed_diff(before + within_ms).unwrap_or(i64::MAX), within_ms }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_offset_uses_round_trip_midpoint() {
        for (before, at, after, expected) in
            [(1000, 1005, 1010, (0, 5)), (1000, 4005, 1010, (3000, 5)), (9000, 5, 9001, (-8996, 1)), (7, 7, 5, (0, 0))]
        {
            let clock = clock(before, at, after);
            assert_eq!((clock.ahead_ms, clock.within_ms), expected);
        }
    }
}
