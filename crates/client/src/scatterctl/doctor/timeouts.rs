//! Reports consensus timeouts that are too short for the distance between members.
//!
//! Only nodes of release 0.4.0 report them. In later releases, the timeouts follow the round trip.

use super::Findings;
use crate::output::cell;
use serde_json::Value;
use std::collections::BTreeMap;

/// Combines the suggestions of the nodes in `/v1/health` into one set of values that suits them all.
pub(super) fn check(nodes: &[Value], findings: &mut Findings) {
    let reports = || nodes.iter().map(|node| (node, &node["short_timeouts"])).filter(|(_, report)| report.is_object());
    let Some((node, worst)) = reports().max_by_key(|(_, report)| report["round_trip_ms"].as_u64()) else { return };
    let mut settings: BTreeMap<&str, u64> = BTreeMap::new();
    for (key, value) in reports().filter_map(|(_, report)| report["settings"].as_object()).flatten() {
        let highest = settings.entry(key).or_default();
        *highest = value.as_u64().unwrap_or(0).max(*highest);
    }
    let settings: Vec<String> = settings.iter().map(|(key, value)| format!("`{key}` to {value}")).collect();
    let (id, peer, round_trip) = (cell(&node["id"]), cell(&worst["peer"]), cell(&worst["round_trip_ms"]));
    let text =
        format!("a round trip from node {id} to node {peer} takes {round_trip} ms: raise {}", settings.join(", "));
    findings.add("short_timeouts", text, None, Some(&id));
}
