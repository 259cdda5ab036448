//! Reports a group's smallest write quorum after demotions, if that is below its usual one.
//!
//! The note changes neither the exit code nor the verdict, because it describes a setting and not a fault.

use super::lifetimes::voter_sets;
use super::loss_model::FEWEST_VOTERS;
use super::{Findings, switch};
use scatter_protocol::types::FeatureLevel;
use scatter_status::NodeHealth;
use serde_json::Value;

const KIND: &str = "write_floor";

/// Adds the note for the groups of `/v1/ring` and the `nodes` of `/v1/health`.
pub(super) fn check(ring: &Value, nodes: &[NodeHealth], notes: &mut Findings) {
    let values = |key: &str| Vec::from_iter(nodes.iter().filter_map(|node| switch(node, key)));
    let (short_lived, repairs) = (values("policy.short_lived_nodes"), values("policy.resilience"));
    let level = nodes.iter().filter_map(|node| node.feature_level).min();
    let is_pending = level.is_some_and(|level| level < FeatureLevel::GROWTH.0);
    // Release 0.3.0 does not report the setting, and its operators need the note before they upgrade.
    let demotes = match short_lived.len() {
        0 => is_pending,
        known => 2 * short_lived.iter().filter(|is_on| **is_on).count() >= known,
    };
    let Some(size) = voter_sets(ring, nodes.len()).into_keys().next_back() else { return };
    let min_sizes = nodes.iter().filter_map(|node| node.min_size);
    let floor = min_sizes.fold(FEWEST_VOTERS, usize::max);
    let (fewest, usual) = (floor / 2 + 1, size / 2 + 1);
    if demotes && fewest < usual && (repairs.is_empty() || repairs.contains(&true)) {
        let cause =
            if short_lived.is_empty() { "if `policy.short_lived_nodes` is set" } else { "with short-lived nodes" };
        let start = if is_pending { format!(" from feature level {}", FeatureLevel::GROWTH.0) } else { String::new() };
        let text = format!(
            "{cause}, a group can shrink to {floor} voters{start}, and then acknowledges writes on {fewest} disks \
             instead of {usual}"
        );
        notes.add(KIND, text, None, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::parsed;
    use serde_json::json;

    fn note(size: usize, is_on: Option<bool>, level: u16, min_size: usize) -> String {
        let members = Value::from_iter((0..size).map(|id| json!({ "node": id.to_string(), "role": "follower" })));
        let settings = json!({ "policy.short_lived_nodes": is_on });
        let node = parsed(json!({ "id": "1", "settings": settings, "feature_level": level, "min_size": min_size }));
        let mut notes = Findings::default();
        check(&json!({ "groups": [{ "members": members }] }), &vec![node; size], &mut notes);
        notes.0.get(KIND).map(|note| note.what.concat()).unwrap_or_default()
    }

    #[test]
    fn names_the_floor_before_and_after_the_level_rises() {
        assert!(note(5, Some(true), 9, 3).ends_with("3 voters, and then acknowledges writes on 2 disks instead of 3"));
        assert!(note(7, Some(true), 9, 5).ends_with("on 3 disks instead of 4"));
        assert!(note(5, Some(true), 8, 1).contains("3 voters from feature level 9"));
        assert!(note(5, None, 8, 3).starts_with("if `policy.short_lived_nodes` is set"));
    }

    #[test]
    fn is_silent_if_no_write_gets_fewer_copies() {
        for (size, is_on, level, min_size) in
            [(5, Some(false), 8, 3), (5, None, 9, 3), (3, Some(true), 9, 3), (5, Some(true), 9, 4), (3, None, 8, 3)]
        {
            assert_eq!(note(size, is_on, level, min_size), "", "{size} {is_on:?} {level} {min_size}");
        }
    }
}
