//! Fetches the cluster's state from the admin server, and waits out that server's caches.

use crate::admin_api::query;
use crate::error::{Exit, Failure};
use crate::remote::Remote;
use serde::Deserialize;
use serde::de::DeserializeOwned;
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
pub(super) struct NodeHealth {
    pub(super) id: String,
    /// Admin servers before 0.5.0 omit the uptime.
    pub(super) up_ms: Option<u64>,
    pub(super) unready: Option<String>,
    pub(super) disk_full: Option<bool>,
    pub(super) failed_checks: Vec<FailedCheck>,
    pub(super) broken_links: Vec<BrokenLink>,
    pub(super) disk_findings: Vec<Finding>,
}

#[derive(Deserialize)]
pub(super) struct FailedCheck {
    pub(super) group: String,
    pub(super) result: String,
    pub(super) diverged: Option<Vec<String>>,
}

#[derive(Deserialize)]
pub(super) struct BrokenLink {
    pub(super) node: String,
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
struct Health {
    at_ms: u64,
    nodes: Vec<NodeHealth>,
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
            let Health { at_ms, nodes: health } = get(remote, "/v1/health", "nodes").await?;
            if self.health_at_ms.replace(at_ms).is_some_and(|before| before != at_ms) {
                let Ring { groups, target_size, problems } = get(remote, "/v1/ring", "groups").await?;
                let Nodes { nodes } = get(remote, "/v1/nodes", "nodes").await?;
                return Ok(Report { health, groups, target_size, problems, nodes });
            }
        }
    }
}

async fn get<T: DeserializeOwned>(remote: &Remote, path: &str, field: &str) -> Result<T, Failure> {
    serde_json::from_value(query(remote, remote.get(path), field).await?).map_err(|error| {
        Failure::new(Exit::Error, format!("cannot read {path}: {error}; the admin server must run 0.3.0 or later"))
    })
}
