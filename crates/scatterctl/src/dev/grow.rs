//! `scatterctl dev --add`: adds nodes to a running local cluster.
//!
//! The command writes a request file into the cluster's directory. The original `scatterctl dev` process, which runs
//! the cluster, starts the nodes and writes a reply file. The new nodes therefore get that process's port offset,
//! security settings and environment, and stop when that process stops.

use super::cluster_dir::{ClusterDir, RUN_LOCK};
use super::layout::Member;
use super::process::{probe_readyz, running_pid};
use super::{POLL_INTERVAL, READY_TIMEOUT, admin_remote};
use crate::admin_api::get;
use crate::error::{Exit, Failure};
use crate::output::Output;
use scatter_status::admin::Nodes;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;
use tokio::time::Instant;

const REQUEST: &str = "add.request";
const REPLY: &str = "add.reply";

/// How long `scatterctl dev --add` waits for a reply from the process that runs the cluster.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Reply {
    Started { nodes: Vec<NewNode>, admin: Option<String> },
    Failed { error: String },
}

#[derive(Serialize, Deserialize)]
struct NewNode {
    name: String,
    http: String,
    port: u16,
    peer: Option<String>,
}

/// Asks the running cluster for `count` more nodes, and waits until they are ready.
pub(super) async fn add(dir: &ClusterDir, output: &Output, count: u16) -> Result<(), Failure> {
    if dir.try_lock(RUN_LOCK)?.is_some() {
        let text = format!("no cluster runs on {}; start one with `make run` or `scatterctl dev`", dir.shown());
        return Err(Failure::new(Exit::Unavailable, text));
    }
    let Some(_lock) = dir.try_lock("add.lock")? else {
        return Err(Failure::new(Exit::Error, "another command is adding nodes to this cluster"));
    };
    let reply = request(dir, count).await?;
    let (nodes, admin) = match &reply {
        Reply::Started { nodes, admin } => (nodes, admin),
        Reply::Failed { error } => return Err(Failure::new(Exit::Error, error)),
    };
    let deadline = Instant::now() + READY_TIMEOUT;
    for node in nodes {
        wait_ready(dir, node, deadline).await?;
    }
    if let Some(admin) = admin {
        wait_listed(dir, admin, nodes, deadline).await?;
    }
    let added: Vec<_> = nodes.iter().map(|node| format!("{} is ready: {}", node.name, node.http)).collect();
    if output.is_json() { output.json(&json!(reply)) } else { output.line(&added.join("\n")) }
}

async fn request(dir: &ClusterDir, count: u16) -> Result<Reply, Failure> {
    // Discard any reply that is left over from an interrupted command.
    take::<IgnoredAny>(dir, REPLY);
    put(dir, REQUEST, &count.into())?;
    let deadline = Instant::now() + REPLY_TIMEOUT;
    while Instant::now() < deadline {
        if let Some(reply) = take(dir, REPLY) {
            return Ok(reply);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    take::<IgnoredAny>(dir, REQUEST);
    let text = format!("the cluster on {} does not reply: it is not ready or runs an older release", dir.shown());
    Err(Failure::new(Exit::Unavailable, text))
}

async fn wait_ready(dir: &ClusterDir, NewNode { name, port, .. }: &NewNode, deadline: Instant) -> Result<(), Failure> {
    loop {
        let readiness = probe_readyz(*port).await;
        let text = match readiness {
            _ if running_pid(dir, name).is_none() => format!("{name} exited; its log:\n{}", dir.log_tail(name)),
            Ok(()) => return Ok(()),
            Err(why) if Instant::now() >= deadline => format!("{name} is not ready: {why}"),
            Err(_) => {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
        };
        return Err(Failure::new(Exit::Error, text));
    }
}

/// Waits until the admin server lists the nodes as alive, which takes a round of gossip and a new poll.
async fn wait_listed(dir: &ClusterDir, admin: &str, nodes: &[NewNode], deadline: Instant) -> Result<(), Failure> {
    let remote = admin_remote(dir, admin)?;
    // The nodes work without the admin server, so its failure only ends the wait.
    while let Ok(Nodes { nodes: known }) = get(&remote, "/v1/nodes").await {
        let is_alive =
            |node: &NewNode| known.iter().any(|it| Some(&it.peer) == node.peer.as_ref() && it.state == "alive");
        let Some(missing) = nodes.iter().find(|node| !is_alive(node)) else { break };
        if Instant::now() >= deadline {
            let text = format!("{} is ready, but the admin server does not list it", missing.name);
            return Err(Failure::new(Exit::Error, text));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Consumes a pending request and returns the number of nodes to add.
pub(super) fn requested(dir: &ClusterDir) -> Option<u16> {
    take(dir, REQUEST)
}

/// Replies to a request with the nodes that were started, and the admin server's URL.
pub(super) fn reply(
    dir: &ClusterDir,
    admin: Option<String>,
    started: Result<&[Member], Failure>,
) -> std::io::Result<()> {
    let shown =
        |node: &Member| NewNode { name: node.name.clone(), http: node.url(), port: node.port, peer: node.peer.clone() };
    let reply = match started {
        Ok(nodes) => Reply::Started { nodes: nodes.iter().map(shown).collect(), admin },
        Err(failure) => Reply::Failed { error: failure.text },
    };
    put(dir, REPLY, &json!(reply))
}

/// Writes a message file atomically, by renaming a temporary file.
fn put(dir: &ClusterDir, name: &str, message: &Value) -> std::io::Result<()> {
    let (path, mode) = (dir.path(name), Permissions::from_mode(0o666));
    let draft = tempfile::Builder::new().permissions(mode).tempfile_in(path.with_file_name("."))?;
    std::fs::write(&draft, message.to_string())?;
    Ok(draft.persist(path).map(drop)?)
}

/// Reads and removes a message.
fn take<T: DeserializeOwned>(dir: &ClusterDir, name: &str) -> Option<T> {
    let message = std::fs::read(dir.path(name)).ok()?;
    std::fs::remove_file(dir.path(name)).ok()?;
    serde_json::from_slice(&message).ok()
}
