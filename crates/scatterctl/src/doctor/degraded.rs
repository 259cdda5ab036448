//! Warns of nodes that are much slower than their peers.
//!
//! The warning does not change the exit code, because rollouts and health checks wait for `doctor` to succeed.

use super::Findings;
use crate::output::cell;
use serde_json::Value;

pub(super) const KIND: &str = "degraded_node";

/// Adds a note for each degraded node in `/v1/nodes`.
pub(super) fn check(nodes: &[Value], notes: &mut Findings) {
    for node in nodes {
        let (id, report) = (cell(&node["id"]), &node["degraded"]);
        let (resource, suspects) = match report["resource"].as_str() {
            Some("disk_reads") => ("disk reads", "its volume and its cache size"),
            Some("fsync") => ("fsync", "its volume"),
            Some("network") => ("network", "its link for packet loss"),
            Some("cpu") => ("CPU", "its CPU limit and its host's load"),
            Some(other) => (other, "its host"),
            None => continue,
        };
        let (own, peers) = (latency(&report["latency_ms"]), latency(&report["peers_latency_ms"]));
        let text = format!("node {id} is degraded: slow {resource} ({own}; its peers: {peers}). Check {suspects}");
        notes.add(KIND, text, None, Some(&id));
    }
}

fn latency(ms: &Value) -> String {
    ms.as_f64().map_or_else(|| "unknown".to_owned(), |ms| format!("{} ms", (ms * 100.0).round() / 100.0))
}
