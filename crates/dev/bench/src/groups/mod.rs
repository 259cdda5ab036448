//! `scatter-bench groups`: measures the cost of groups, splits, merges and the replacement of a dead member.
//!
//! Each part starts its own three nodes and a gateway on this host.

pub mod cost;
pub mod moves;
pub mod replace;
pub mod report;
pub mod watch;

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use scatter_core::ring::Key;
use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, ClusterError, Extras, Programs};
use crate::interrupt::{self, Interrupted};
use crate::load::{self, Length, LoadError, Plan, Target};
use crate::operator::{Operator, OrderError};
use crate::probe;
use crate::workload::{KEYS_LIMIT, Workload, key_text};

/// Connections used to write the initial keys.
const FILL_CONNECTIONS: usize = 16;
/// Request timeout of the load.
const DEADLINE: Duration = Duration::from_secs(10);
const ASK_LIMIT: Duration = Duration::from_secs(5);

/// A part of the benchmark.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Part {
    /// CPU and memory usage of idle groups.
    Idle,
    /// CPU time per operation with many groups versus one, and the gateway's routing cache.
    Many,
    /// Splits and merges under writes.
    Moves,
    /// The replacement of a dead member under load.
    Replace,
    /// The admin program's look at many groups, and scrapes.
    Watch,
}

/// Parameters of the benchmark.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Parts to run.
    pub parts: Vec<Part>,
    /// Number of groups in the `idle` part.
    pub idle_groups: usize,
    /// Number of groups in the `many` part.
    pub many_groups: usize,
    /// Connection counts in the `many` part.
    pub connections: Vec<usize>,
    /// Additional node settings, each as `key=value`.
    pub set: Vec<String>,
    /// Number of rounds in the `many` part.
    pub rounds: usize,
    /// Measured duration of each run.
    pub duration: Duration,
    /// Number of split and merge cycles.
    pub trials: usize,
    /// Size of the group that is split, merged or copied, in bytes.
    pub data_bytes: u64,
    /// Time after which a dead member is replaced.
    pub replace_after: Duration,
}

impl Settings {
    /// Returns the setup of a cluster with an admin server, the node settings `own`, and `spare` spare nodes.
    fn extras(&self, own: impl IntoIterator<Item = String>, spare: usize) -> Extras {
        Extras {
            settings: own.into_iter().chain(self.set.iter().cloned()).collect(),
            admin: true,
            spare,
            ..Extras::default()
        }
    }
}

/// Returns settings that turn off the policies that change groups or move leaders.
fn as_ordered() -> impl Iterator<Item = String> {
    let policies = ["split", "merge", "repartition", "leaders", "latency", "migrate"];
    policies.into_iter().map(|policy| format!("policy.{policy}=false"))
}

/// Why measuring ended early.
#[derive(Debug, thiserror::Error)]
pub enum GroupsError {
    /// A cluster does not run.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The generator does not run.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// An order was not carried out.
    #[error(transparent)]
    Order(#[from] OrderError),
    /// A process, a file or a page cannot be looked at.
    #[error("looking at a server: {0}")]
    Io(#[from] io::Error),
    /// Something that is waited for did not happen, or what was measured is of no use.
    #[error("{0}")]
    Failed(String),
    /// The user asked the program to end.
    #[error(transparent)]
    Interrupted(#[from] Interrupted),
}

/// Results of the benchmark. Parts that did not run are `None`.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct Findings {
    /// Idle groups.
    pub idle: Option<cost::Idle>,
    /// Many groups versus one.
    pub many: Option<cost::Many>,
    /// Splits and merges.
    pub moves: Option<moves::Moves>,
    /// Replacement of a dead member.
    pub replace: Option<replace::Replacement>,
    /// Looks and scrapes.
    pub watch: Option<watch::Watching>,
}

/// Runs the selected parts, each with its own clusters in `folder`.
pub fn measure(settings: &Settings, programs: &Programs, folder: &Path) -> Result<Findings, GroupsError> {
    let mut findings = Findings::default();
    for part in &settings.parts {
        let folder = folder.join(format!("{part:?}").to_lowercase());
        match part {
            Part::Idle => findings.idle = Some(cost::idle(settings, programs, &folder)?),
            Part::Many => findings.many = Some(cost::many(settings, programs, &folder)?),
            Part::Moves => findings.moves = Some(moves::moves(settings, programs, &folder)?),
            Part::Replace => findings.replace = Some(replace::replace(settings, programs, &folder)?),
            Part::Watch => findings.watch = Some(watch::watch(settings, programs, &folder)?),
        }
        // Free the disk space for the next part.
        std::fs::remove_dir_all(folder)?;
    }
    Ok(findings)
}

/// Returns the plan of an HTTP load on `endpoints`.
fn plan(endpoints: Vec<SocketAddr>, connections: usize, workload: Workload, length: Length) -> Plan {
    let target = Target::Http(endpoints);
    Plan { target, connections, threads: 1, workload, length, deadline: DEADLINE, moments: false, among: None }
}

/// Writes every key once, with the connections spread over all nodes.
fn fill(cluster: &Cluster, workload: Workload) -> Result<(), GroupsError> {
    let plan = plan(cluster.endpoints(), FILL_CONNECTIONS, workload, Length::EachOnce);
    let tally = load::start(plan)?.finish()?;
    interrupt::check()?;
    if tally.operations() < workload.keys {
        return Err(GroupsError::Failed(format!(
            "only {} of {} keys could be written",
            tally.operations(),
            workload.keys
        )));
    }
    Ok(())
}

/// Returns `count` key numbers that map to the upper half of the ring. They do not overlap the keys that [`fill`]
/// writes.
fn keys_in_upper_half(count: usize) -> Result<Arc<[u64]>, GroupsError> {
    let wrong = |_| GroupsError::Failed("a key that is none".to_owned());
    let mut keys = Vec::new();
    for number in KEYS_LIMIT / 2..KEYS_LIMIT {
        let key = Key::new(key_text(number).into_bytes()).map_err(wrong)?;
        if key.position().0.first().is_some_and(|byte| *byte >= 0x80) {
            keys.push(number);
        }
        if keys.len() == count {
            break;
        }
    }
    Ok(keys.into())
}

/// Returns a client for the cluster's admin server.
fn operator(cluster: &Cluster) -> Result<Operator, GroupsError> {
    let admin = cluster.admin.as_ref().ok_or_else(|| GroupsError::Failed("there is no admin program".to_owned()))?;
    Ok(Operator { admin: admin.endpoint })
}

/// Fetches a node's `/v1/status`.
fn status(endpoint: SocketAddr) -> Result<serde_json::Value, GroupsError> {
    let (status, body) = probe::get(endpoint, "/v1/status", ASK_LIMIT)?;
    let document = serde_json::from_slice(&body).ok().filter(|_| status == 200);
    document.ok_or_else(|| GroupsError::Failed(format!("{endpoint} does not say how it is: status {status}")))
}

/// Returns the IDs of the cluster's nodes.
fn node_ids(cluster: &Cluster) -> Result<Vec<String>, GroupsError> {
    let id = |endpoint| Ok(status(endpoint)?["node"]["id"].as_str().unwrap_or_default().to_owned());
    cluster.endpoints().into_iter().map(id).collect()
}

/// Fetches the value of one series from `/metrics`. `name` includes any labels.
pub(crate) fn metric(endpoint: SocketAddr, name: &str) -> Result<f64, GroupsError> {
    let (_, body) = probe::get(endpoint, "/metrics", ASK_LIMIT)?;
    let text = String::from_utf8_lossy(&body);
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok());
    value.ok_or_else(|| GroupsError::Failed(format!("{endpoint} has no metric {name}")))
}

/// Returns the disk usage of a directory, in bytes. Hard-linked files count once.
pub(crate) fn disk_bytes(folder: &Path) -> io::Result<u64> {
    fn walk(folder: &Path, seen: &mut std::collections::BTreeMap<u64, u64>) -> io::Result<()> {
        use std::os::unix::fs::MetadataExt;
        for entry in std::fs::read_dir(folder)? {
            let path = entry?.path();
            match std::fs::symlink_metadata(&path) {
                Ok(data) if data.is_dir() => walk(&path, seen)?,
                Ok(data) => _ = seen.insert(data.ino(), data.blocks() * 512),
                // A running server can delete files during the walk.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
    let mut seen = std::collections::BTreeMap::new();
    walk(folder, &mut seen)?;
    Ok(seen.values().sum())
}
