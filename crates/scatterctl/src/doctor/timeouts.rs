//! Reports consensus timeouts that are too short for the distance between members.
//!
//! Only nodes of release 0.4.0 report them. In later releases, the timeouts follow the round trip.

use super::Findings;
use crate::output::text_cell;
use scatter_status::NodeHealth;
use std::collections::BTreeMap;

/// Combines the suggestions of the nodes in `/v1/health` into one set of values that suits them all.
pub(super) fn check(nodes: &[NodeHealth], findings: &mut Findings) {
    let reports = || nodes.iter().filter_map(|node| Some((node, node.short_timeouts.as_ref()?)));
    let Some((node, worst)) = reports().max_by_key(|(_, report)| report.round_trip_ms) else { return };
    let mut settings: BTreeMap<&str, u64> = BTreeMap::new();
    for (key, value) in reports().flat_map(|(_, report)| &report.settings) {
        let highest = settings.entry(key).or_default();
        *highest = (*value).max(*highest);
    }
    let settings: Vec<String> = settings.iter().map(|(key, value)| format!("`{key}` to {value}")).collect();
    let (id, peer, round_trip) = (text_cell(&node.id), text_cell(&worst.peer), worst.round_trip_ms);
    let text =
        format!("a round trip from node {id} to node {peer} takes {round_trip} ms: raise {}", settings.join(", "));
    findings.add("short_timeouts", text, None, Some(&id));
}
