//! `GET /v1/health`: what each node that answers tells of its release, its disk and its clock.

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

/// The answer.
#[derive(Serialize)]
pub(crate) struct Health {
    /// The release of the admin program.
    version: &'static str,
    /// The admin program's clock, in milliseconds since 1970.
    at_ms: u64,
    /// By id.
    nodes: Vec<Node>,
}

/// One node. What it does not tell, being of an earlier release or silent, is null.
#[derive(Serialize)]
struct Node {
    id: String,
    /// Its release.
    version: Option<String>,
    disk: Option<Disk>,
    /// It refuses writes for lack of space.
    disk_full: Option<bool>,
    /// By how much its clock is ahead of the admin program's, and how far that may be from the truth.
    clock: Option<Clock>,
    /// The fewest voters that an order leaves a group.
    min_size: Option<u64>,
    /// Why it belongs to no cluster yet, finds nobody of it, or has groups that nobody leads.
    problem: Option<String>,
    /// The reason why it is not ready.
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

/// What is read of a node's status.
#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct Told {
    /// Its release. Earlier ones do not tell it.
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

/// What is of interest of a replica.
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
    /// The load of the node and its replicas, unless its release does not measure load.
    pub(crate) fn load(&self) -> Option<NodeLoad> {
        let replicas = self.replicas.iter().map(|replica| (replica.group.clone(), replica.load.clone()));
        Some(NodeLoad { node: self.load.clone()?, replicas: replicas.collect() })
    }

    /// What the node takes for the range of a group that it has a replica of.
    pub(crate) fn range(&self, group: GroupId) -> Option<(KeyRange, RangeVersion)> {
        let name = group.to_string();
        let replica = self.replicas.iter().find(|replica| replica.group == name)?;
        Some((replica.range()?, RangeVersion(replica.range_version?)))
    }

    /// What it takes for the ranges of all groups that it has replicas of.
    pub(crate) fn ranges(&self) -> Vec<KeyRange> {
        self.replicas.iter().filter_map(ToldReplica::range).collect()
    }
}

impl Admin {
    /// What a node tells of itself, if it answers in time.
    pub(crate) async fn told(&self, node: NodeId, limit: Duration) -> Option<Told> {
        let answer = self.client.node_status(node, Some(limit)).await.ok()?;
        serde_json::from_str(&answer).ok()
    }

    /// Whether a node tells its release. Those that do not are earlier than any that does, and end the connection at an order they do not know.
    pub(crate) async fn tells_release(&self, node: NodeId) -> Result<bool, Problem> {
        let told = self.told(node, self.survey).await;
        told.map(|told| told.version.is_some()).ok_or_else(|| conflict_for_now(format!("node {node} does not answer")))
    }
}

pub(crate) async fn health(State(admin): State<Arc<Admin>>, RawQuery(query): RawQuery) -> Result<Response, Problem> {
    parameters(query.as_deref(), &[])?;
    let mut last = admin.health.lock().await;
    if let Some((_, health)) = last.as_ref().filter(|(at, _)| at.elapsed() < admin.keep) {
        return Ok(document(health));
    }
    let nodes: Vec<NodeId> = admin.picture().await.answering().collect();
    // In the order of their ids.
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

/// A node's clock against the own, read before the question and after the answer: the node read its own somewhere between.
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
