//! Fetches the cluster's state from the admin server, and waits out that server's caches.

use crate::admin_api::{get, unreadable};
use crate::error::Failure;
use crate::remote::Remote;
use scatter_status::{Health, NodeHealth};
use serde::Deserialize;
use std::time::Duration;

/// The interval between requests for a new health report.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The replies of `/v1/health`, `/v1/ring` and `/v1/nodes`.
#[derive(Deserialize)]
pub(super) struct Report {
    pub(super) health: Vec<NodeHealth>,
    pub(super) groups: Vec<Group>,
    pub(super) target_size: Option<usize>,
    pub(super) problems: Vec<Finding>,
    pub(super) nodes: Vec<Node>,
}

#[derive(Deserialize)]
pub(super) struct Finding {
    pub(super) kind: String,
    pub(super) text: String,
    pub(super) node: Option<String>,
}

#[derive(Deserialize)]
pub(super) struct Group {
    pub(super) id: String,
    pub(super) epoch: Epoch,
    pub(super) leader: Option<String>,
    pub(super) members: Vec<Member>,
    pub(super) pending: Option<String>,
}

#[derive(Deserialize)]
pub(super) struct Epoch {
    pub(super) range: u64,
}

#[derive(Deserialize)]
pub(super) struct Member {
    pub(super) node: String,
    pub(super) role: String,
}

#[derive(Deserialize)]
pub(super) struct Node {
    pub(super) id: String,
    pub(super) state: String,
    pub(super) host: Option<String>,
    pub(super) zone: String,
    pub(super) replicas: Vec<Replica>,
}

#[derive(Deserialize)]
pub(super) struct Replica {
    pub(super) group: String,
    pub(super) role: String,
    pub(super) decided: u64,
    pub(super) applied: u64,
    pub(super) range_version: u64,
}

#[derive(Deserialize)]
struct Ring {
    groups: Vec<Group>,
    target_size: Option<usize>,
    problems: Vec<Finding>,
}

#[derive(Deserialize)]
struct Nodes {
    nodes: Vec<Node>,
}

/// Fetches successive reports.
///
/// The admin server caches all three replies for equally long, but dates only the health. The ring that follows a new
/// health report is therefore newer than the previous health report. From the second report on, no part dates from
/// before the first request, except that a large cluster reuses hosts and stalls for ten cache periods.
#[derive(Default)]
pub(super) struct Poller {
    health_at_ms: Option<u64>,
}

impl Poller {
    pub(super) async fn fetch(&mut self, remote: &Remote) -> Result<Report, Failure> {
        loop {
            if self.health_at_ms.is_some() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            let (at_ms, health) = complete(get(remote, "/v1/health", "nodes").await?)?;
            if self.health_at_ms.replace(at_ms).is_some_and(|before| before != at_ms) {
                let Ring { groups, target_size, problems } = get(remote, "/v1/ring", "groups").await?;
                let Nodes { nodes } = get(remote, "/v1/nodes", "nodes").await?;
                return Ok(Report { health, groups, target_size, problems, nodes });
            }
        }
    }
}

/// Returns the time and the nodes of a health report. Fails if a list of faults is missing, which is not an empty list.
pub(super) fn complete(Health { at_ms, nodes, .. }: Health) -> Result<(u64, Vec<NodeHealth>), Failure> {
    let missing = |field| unreadable("/v1/health", format!("missing field `{field}`"));
    for node in &nodes {
        node.failed_checks.as_ref().ok_or_else(|| missing("failed_checks"))?;
        node.broken_links.as_ref().ok_or_else(|| missing("broken_links"))?;
        node.disk_findings.as_ref().ok_or_else(|| missing("disk_findings"))?;
    }
    Ok((at_ms.ok_or_else(|| missing("at_ms"))?, nodes))
}
