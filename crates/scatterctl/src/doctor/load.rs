//! The informational notes that `scatterctl doctor` prints about load: shedding, saturated nodes, the reasons why idle
//! nodes cannot take over their load, hot keys, and the progress of balancing.
//!
//! A saturated cluster still works, so these notes do not change the exit code.

use super::Findings;
use crate::admin_api::list;
use crate::load::percent;
use crate::output::{cell, counted};
use scatter_status::NodeHealth;
use serde_json::Value;

/// A node above this load is busy and has no capacity to spare.
const BUSY_PERMILLE: u64 = 700;

/// Returns the notes about load, given the node lists from `/v1/nodes` and `/v1/health`.
pub(super) fn notes(nodes: &[Value], health: &[NodeHealth]) -> Findings {
    let mut notes = Findings::default();
    let running = nodes.iter().filter(|node| node["state"] != "dead" && node["state"] != "unreachable");
    running.clone().for_each(|node| note_shedding(node, &mut notes));
    note_balancing(running.clone(), &mut notes);
    let (saturated, others): (Vec<&Value>, Vec<&Value>) = running.partition(|node| node["load"]["saturated"] == true);
    // Do not count a node as overloaded if its bottleneck is a single hot key or partition. Spare capacity on other
    // nodes cannot relieve such a node.
    let mut overloaded = Vec::new();
    for node in saturated {
        note_waiting(node, &mut notes);
        if !note_hot_spot(node, &mut notes) {
            overloaded.push(node);
        }
    }
    if overloaded.is_empty() {
        return notes;
    }
    let mut has_spare_capacity = false;
    for node in others {
        let (id, permille) = (cell(&node["id"]), &node["load"]["permille"]);
        if permille.as_u64().is_some_and(|permille| permille > BUSY_PERMILLE) {
            continue;
        }
        let obstacle = obstacle(node, health.iter().find(|health| node["id"] == health.id));
        has_spare_capacity |= obstacle.is_none();
        let (kind, text) = match obstacle {
            Some(obstacle) => ("unusable_node", format!("node {id} takes no load from others: {obstacle}")),
            None => {
                let replicas = list(node, "replicas").len();
                let replicas = counted(replicas, "replica");
                ("spare_node", format!("node {id} has spare capacity: load {}, {replicas}", percent(permille)))
            }
        };
        notes.add(kind, text, None, Some(&id));
    }
    let kind = if has_spare_capacity { "saturated" } else { "all_saturated" };
    for node in overloaded {
        notes.add(kind, saturation(node), None, Some(&cell(&node["id"])));
    }
    notes
}

fn saturation(node: &Value) -> String {
    let load = &node["load"];
    let resource = match load["resource"].as_str() {
        Some("cpu") => "its CPU".to_owned(),
        Some("disk_time") => "its disk I/O time".to_owned(),
        Some("cpu_wait") => "its limit for CPU waits".to_owned(),
        Some("disk_reads") => "its capacity for disk reads".to_owned(),
        Some("admission") => "its capacity for requests in progress".to_owned(),
        Some("operations") => "`policy.node_operations_per_second`".to_owned(),
        _ => cell(&load["resource"]),
    };
    let text = format!("node {} is saturated, at {} of {resource}", cell(&node["id"]), percent(&load["permille"]));
    load["blocked"]["text"].as_str().map_or_else(|| text.clone(), |blocked| format!("{text}: {blocked}"))
}

/// Adds a note while nodes even out the cluster. Each of them estimates the whole remainder, so the highest one counts.
fn note_balancing<'a>(nodes: impl Iterator<Item = &'a Value> + Clone, notes: &mut Findings) {
    let left = |field: &str| {
        nodes.clone().filter_map(|node| node["load"]["balancing"][field].as_u64()).max().filter(|left| *left > 0)
    };
    let parts = [
        left("replicas").map(|count| counted(count, "replica")),
        left("bytes").map(super::size),
        left("leaderships").map(|count| counted(count, "leadership")),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    if !parts.is_empty() {
        notes.add("balancing", format!("balancing is under way; left to move: about {}", parts.join(", ")), None, None);
    }
}

fn note_shedding(node: &Value, notes: &mut Findings) {
    if let Some(rate @ 1..) = node["load"]["shed_per_second"].as_u64() {
        let id = cell(&node["id"]);
        notes.add(
            "shedding",
            format!("node {id} is overloaded, and refuses {rate} requests per second"),
            None,
            Some(&id),
        );
    }
}

/// Adds a note if a node is saturated by waiting, which has its own remedies.
fn note_waiting(node: &Value, notes: &mut Findings) {
    let id = cell(&node["id"]);
    let (kind, text) = match node["load"]["resource"].as_str() {
        Some(kind @ "cpu_wait") => (kind, format!("the threads of node {id} wait for a core")),
        Some(kind @ "disk_reads") => (kind, format!("writes at node {id} wait for disk reads")),
        _ => return,
    };
    notes.add(kind, text, None, Some(&id));
}

/// Adds a note and returns true if a single key or partition is the bottleneck of a saturated node.
fn note_hot_spot(node: &Value, notes: &mut Findings) -> bool {
    let (id, load) = (cell(&node["id"]), &node["load"]);
    let is_blocked = load["blocked"]["reason"] == "hot_key";
    let share = |replica: &Value| replica["load_permille"].as_u64().unwrap_or(0);
    let hot = list(node, "replicas").iter().filter(|replica| replica["hot_spot"].is_object());
    // A hot spot is the bottleneck only if its group causes at least half of the node's load.
    let dominates = |replica: &&Value| share(replica) >= load["permille"].as_u64().unwrap_or(0) / 2;
    match hot.max_by_key(|replica| share(replica)).filter(|replica| is_blocked || dominates(replica)) {
        Some(replica) => {
            let (group, spot) = (cell(&replica["group"]), &replica["hot_spot"]);
            let (what, share) = (cell(&spot["kind"]), percent(&spot["share_permille"]));
            let text =
                format!("a single {what} takes {share} of the operations of group {group}; {}", saturation(node));
            notes.add(if what == "partition" { "hot_partition" } else { "hot_key" }, text, Some(&group), Some(&id));
        }
        None if is_blocked => notes.add("hot_key", saturation(node), None, Some(&id)),
        None => return false,
    }
    true
}

/// Returns the reason why a node with spare capacity cannot take load, if there is one.
fn obstacle(node: &Value, health: Option<&NodeHealth>) -> Option<String> {
    if node["state"] != "alive" {
        Some(format!("it is {}", cell(&node["state"])))
    } else if health.is_some_and(|health| health.disk_full == Some(true)) {
        Some("its disk is full".to_owned())
    } else if node["degraded"].is_object() {
        Some("it is degraded".to_owned())
    } else if node["load"].is_null() {
        Some("its load is unknown, probably because it runs an earlier release".to_owned())
    } else {
        None
    }
}
