//! `scatterctl nodes --load`: the load of each node as a table.

use crate::admin_api::list;
use crate::error::Failure;
use crate::output::{Output, cell};
use serde_json::Value;

const UNKNOWN: &str = "unknown";

const HEAD: [&str; 11] =
    ["node", "peer", "load", "resource", "cpu", "disk time", "disk space", "cores", "replicas", "leads", "note"];

/// Prints the nodes of `GET /v1/nodes`.
pub(crate) fn table(output: &Output, nodes: &[Value]) -> Result<(), Failure> {
    output.table(&HEAD, &nodes.iter().map(row).collect::<Vec<_>>())
}

/// Formats a value in permille as a percentage.
pub(crate) fn percent(permille: &Value) -> String {
    permille.as_u64().map_or_else(|| UNKNOWN.to_owned(), |permille| format!("{}%", permille.saturating_add(5) / 10))
}

fn row(node: &Value) -> Vec<String> {
    let (load, replicas) = (&node["load"], list(node, "replicas"));
    let cores = load["cpu_millicores"].as_f64().map(|millicores| (millicores / 1000.0).to_string());
    let note = match load["blocked"]["text"].as_str() {
        Some(text) if load["saturated"] == true => format!("saturated: {text}"),
        Some(text) => format!("busy: {text}"),
        None if load["saturated"] == true => "saturated".to_owned(),
        None if node["state"] == "alive" => "-".to_owned(),
        None => cell(&node["state"]),
    };
    vec![
        cell(&node["id"]),
        cell(&node["peer"]),
        percent(&load["permille"]),
        cell(&load["resource"]),
        percent(&load["cpu_permille"]),
        percent(&load["disk_time_permille"]),
        percent(&load["disk_space_permille"]),
        cores.unwrap_or_else(|| UNKNOWN.to_owned()),
        replicas.len().to_string(),
        replicas.iter().filter(|replica| replica["role"] == "leader").count().to_string(),
        note,
    ]
}
