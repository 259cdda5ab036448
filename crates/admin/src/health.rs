//! The report of `GET /v1/health`: the version, disk space and clock offset of each reachable node.

use crate::history::now_ms;
use crate::load::{Load, NodeLoad, ReplicaLoad, or_unknown};
use crate::orders::digits;
use crate::picture::Range;
use crate::routes::{ASKED_AT_ONCE, Admin, conflict_for_now, document, parameters};
use axum::extract::{RawQuery, State};
use axum::response::Response;
use futures::StreamExt as _;
use scatter_core::ring::KeyRange;
use scatter_core::types::{GroupId, NodeId, RangeVersion};
use scatter_service::Problem;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The response of `GET /v1/health`.
#[derive(Serialize)]
pub(crate) struct Health {
    /// The version of the admin server.
    version: &'static str,
    /// The admin server's Unix time, in milliseconds.
    at_ms: u64,
    /// The nodes, sorted by ID.
    nodes: Vec<Node>,
}

/// The health of one node. A field is null if the node did not reply or its release does not report the field.
#[derive(Serialize)]
struct Node {
    id: String,
    /// The node's software version.
    version: Option<String>,
    disk: Option<Disk>,
    /// True if the node rejects writes for lack of disk space.
    disk_full: Option<bool>,
    /// The offset of the node's clock from the admin server's clock, with an error bound.
    clock: Option<Clock>,
    /// The node's `policy.min_size`. Admin operations do not shrink a group below this number of voters.
    min_size: Option<u64>,
    /// The reason why the node has not joined a cluster, cannot reach its peers, or hosts leaderless groups.
    problem: Option<String>,
    /// The reason why the node is not ready.
    unready: Option<String>,
}

/// The disk that holds a node's data.
#[derive(Serialize, Deserialize)]
struct Disk {
    bytes: u64,
    available_bytes: u64,
}

#[derive(Serialize)]
struct Clock {
    ahead_ms: i64,
    within_ms: u64,
}

/// The fields of a node's status document that the admin server uses.
#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct Told {
    /// The node's software version. Older releases do not report a version.
    pub(crate) version: Option<String>,
    at_ms: Option<u64>,
    pub(crate) up_ms: Option<u64>,
    disk: Option<Disk>,
    disk_full: Option<bool>,
    min_size: Option<u64>,
    problem: Option<String>,
    unready: Option<String>,
    pub(crate) departed: Vec<String>,
    #[serde(deserialize_with = "or_unknown")]
    load: Option<Load>,
    replicas: Vec<ToldReplica>,
    pub(crate) security: Vec<scatter_service::guard::SecurityProblem>,
}

/// A replica's entry in a node's status document.
#[derive(Deserialize)]
struct ToldReplica {
    group: String,
    range: Option<Range>,
    range_version: Option<u64>,
    #[serde(flatten)]
    load: ReplicaLoad,
}

impl ToldReplica {
    fn range(&self) -> Option<KeyRange> {
        let Range { start, end } = self.range.as_ref()?;
        Some(KeyRange { start: digits(start)?, end: digits(end)? })
    }
}

impl Told {
    /// Returns the load of the node and its replicas, or `None` if the node's release does not measure load.
    pub(crate) fn load(&self) -> Option<NodeLoad> {
        let replicas = self.replicas.iter().map(|replica| (replica.group.clone(), replica.load.clone()));
        Some(NodeLoad { node: self.load.clone()?, replicas: replicas.collect() })
    }

    /// Returns the range of `group` according to the node's replica.
    pub(crate) fn range(&self, group: GroupId) -> Option<(KeyRange, RangeVersion)> {
        let name = group.to_string();
        let replica = self.replicas.iter().find(|replica| replica.group == name)?;
        Some((replica.range()?, RangeVersion(replica.range_version?)))
    }

    /// Returns the ranges of all the node's replicas.
    pub(crate) fn ranges(&self) -> Vec<KeyRange> {
        self.replicas.iter().filter_map(ToldReplica::range).collect()
    }
}

impl Admin {
    /// Fetches a node's status. Returns `None` on an error or timeout.
    pub(crate) async fn told(&self, node: NodeId, limit: Duration) -> Option<Told> {
        let answer = self.client.node_status(node, Some(limit)).await.ok()?;
        serde_json::from_str(&answer).ok()
    }

    /// True if the node reports its version. A node that does not runs an older release, which closes the connection
    /// when it receives an unknown admin request.
    pub(crate) async fn tells_release(&self, node: NodeId) -> Result<bool, Problem> {
        let told = self.told(node, self.survey).await;
        told.map(|told| told.version.is_some()).ok_or_else(|| conflict_for_now(format!("node {node} is unreachable")))
    }
}

pub(crate) async fn health(State(admin): State<Arc<Admin>>, RawQuery(query): RawQuery) -> Result<Response, Problem> {
    parameters(query.as_deref(), &[])?;
    let mut last = admin.health.lock().await;
    if let Some((_, health)) = last.as_ref().filter(|(at, _)| at.elapsed() < admin.keep) {
        return Ok(document(health));
    }
    let nodes: Vec<NodeId> = admin.picture().await.answering().collect();
    // `buffered` keeps the nodes in ID order.
    let asked = futures::stream::iter(nodes).map(|node| ask(&admin, node)).buffered(ASKED_AT_ONCE);
    let health = Health { version: env!("CARGO_PKG_VERSION"), at_ms: now_ms(), nodes: asked.collect().await };
    let (_, health) = last.insert((Instant::now(), health));
    Ok(document(health))
}

async fn ask(admin: &Admin, node: NodeId) -> Node {
    let before = now_ms();
    let told = admin.told(node, admin.survey).await.unwrap_or_default();
    let clock = told.at_ms.map(|at| clock(before, at, now_ms()));
    let Told { version, disk, disk_full, min_size, problem, unready, .. } = told;
    Node { id: node.to_string(), version, disk, disk_full, clock, min_size, problem, unready }
}

/// Estimates a node's clock offset. The node's clock read `at` at some point between the local times `before` and
/// `after`.
fn clock(before: u64, at: u64, after: u64) -> Clock {
    let within_ms = after.saturating_sub(before).div_ceil(2);
    Clock { ahead_ms: at.checked_signed_diff(before + within_ms).unwrap_or(i64::MAX), within_ms }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_is_read_in_the_middle_of_the_exchange() {
        for (before, at, after, expected) in
            [(1000, 1005, 1010, (0, 5)), (1000, 4005, 1010, (3000, 5)), (9000, 5, 9001, (-8996, 1)), (7, 7, 5, (0, 0))]
        {
            let clock = clock(before, at, after);
            assert_eq!((clock.ahead_ms, clock.within_ms), expected);
        }
    }
}
