//! Reports the nodes whose disks are rolled back, copied or failing.

use super::Findings;
use crate::admin_api::list;
use crate::output::cell;
use serde_json::Value;
use std::collections::BTreeSet;

/// Adds each finding that a node in `/v1/health` reports. Several nodes often report the same one.
pub(super) fn check(nodes: &[Value], findings: &mut Findings) {
    let reports = nodes.iter().flat_map(|node| list(node, "disk_findings"));
    for [kind, text, node] in BTreeSet::from_iter(reports.map(|it| ["kind", "text", "node"].map(|key| cell(&it[key]))))
    {
        findings.add(&kind, text, None, Some(&node));
    }
}
