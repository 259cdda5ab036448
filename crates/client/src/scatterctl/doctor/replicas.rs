//! Reports the groups whose replicas differed in their latest check, the replicas that wait for a rebuild, and the
//! groups whose checks have stopped.

use super::Findings;
use crate::admin_api::list;
use crate::output::cell;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const OVERDUE_KIND: &str = "checks_overdue";

/// Adds a finding for each group that a node in `/v1/health` reports.
pub(super) fn check(groups: &[Value], nodes: &[Value], findings: &mut Findings) {
    let voters = |group: &Value| list(group, "members").iter().filter(|member| member["role"] != "learner").count();
    let alone = BTreeSet::from_iter(groups.iter().filter(|group| voters(group) == 1).map(|group| cell(&group["id"])));
    let failed = nodes.iter().flat_map(|node| list(node, "failed_checks"));
    let failed = failed.filter(|check| check["result"] != "damaged");
    for node in nodes {
        for check in list(node, "failed_checks").iter().filter(|check| check["result"] == "damaged") {
            let text = format!("{} on node {}", crate::check::describe(check), cell(&node["id"]));
            findings.add("replica_damaged", text, check["group"].as_str(), node["id"].as_str());
            if let Some(group) = alone.get(&cell(&check["group"])) {
                let text = format!("the only copy of group {group} has lost keys");
                findings.add("only_copy_damaged", text, Some(group), node["id"].as_str());
            }
        }
    }
    for (group, check) in failed.map(|check| (cell(&check["group"]), check)).collect::<BTreeMap<_, _>>() {
        let kind = if check["result"] == "disputed" { "replicas_disputed" } else { "replica_diverged" };
        findings.add(kind, crate::check::describe(check), Some(&group), check["diverged"][0].as_str());
    }
}

/// Adds a note for each group without a recent agreement.
pub(super) fn check_overdue(nodes: &[Value], notes: &mut Findings) {
    for group in BTreeSet::from_iter(nodes.iter().flat_map(|node| list(node, "overdue_checks")).map(cell)) {
        let text = format!("group {group} has passed no replica check for three intervals");
        notes.add(OVERDUE_KIND, text, Some(&group), None);
    }
}
