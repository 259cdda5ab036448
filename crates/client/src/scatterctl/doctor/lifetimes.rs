//! Warns if nodes depart so often that a group is likely to lose its majority before a repair ends.
//!
//! The warning does not change the exit code, because it lasts for days and the rollout that fixes it must not wait.

use super::Findings;
use super::loss_model::{Model, YEAR_SECONDS};
use crate::admin_api::list;
use serde::Deserialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const KIND: &str = "short_lifetimes";

/// Fewer departures than this say nothing about lifetimes.
const MIN_DEPARTURES: u32 = 3;

/// The wait before a repair that is assumed with `policy.short_lived_nodes`.
const SHORT_WAIT_SECONDS: f64 = 2.0;

/// The largest group size that is suggested.
const MAX_SUGGESTED_SIZE: usize = 15;

/// A node's `lifetimes` in `/v1/health`.
#[derive(Deserialize)]
struct Report {
    departures: u32,
    node_seconds: f64,
    wait_seconds: f64,
    copy_seconds: f64,
}

impl Model {
    /// Returns the smallest safe group size. Even sizes tolerate no more failures than the next smaller size.
    fn safe_size(self, sets: usize) -> Option<usize> {
        (3..=MAX_SUGGESTED_SIZE).step_by(2).find(|size| self.seconds_to_loss(*size, sets) >= YEAR_SECONDS)
    }
}

/// Returns the lower 90 % confidence limit for the mean of a Poisson count, by the Wilson-Hilferty approximation.
fn lower_limit(count: f64) -> f64 {
    count * (1.0 - 1.0 / (9.0 * count) - 1.2816 / (3.0 * count.sqrt())).powi(3)
}

/// Adds a note if the `groups` of `/v1/ring` are unsafe at the lifetimes that the `nodes` of `/v1/health` report.
pub(super) fn check(groups: &[Value], nodes: &[Value], notes: &mut Findings) {
    let reports: Vec<Report> = nodes.iter().filter_map(|node| Report::deserialize(&node["lifetimes"]).ok()).collect();
    // All nodes see the same departures, so a sum would overstate the evidence.
    let Some(longest) = reports.iter().max_by(|a, b| a.node_seconds.total_cmp(&b.node_seconds)) else { return };
    let Report { departures, node_seconds, .. } = *longest;
    if departures < MIN_DEPARTURES || node_seconds <= 0.0 {
        return;
    }
    let wait = reports.iter().map(|report| report.wait_seconds).fold(0.0, f64::max);
    let copy = reports.iter().map(|report| report.copy_seconds).fold(0.0, f64::max);
    let rate = f64::from(departures) / node_seconds;
    let likely = Model { nodes: nodes.len(), departures_per_node_second: rate, repair_seconds: wait + copy };
    let optimistic = Model { departures_per_node_second: lower_limit(departures.into()) / node_seconds, ..likely };
    let sets = voter_sets(groups);
    let Some(smallest) = sets.keys().next() else { return };
    let seconds_to_loss = |model: Model| {
        sets.iter().map(|(size, count)| model.seconds_to_loss(*size, *count).recip()).sum::<f64>().recip()
    };
    if seconds_to_loss(optimistic) >= YEAR_SECONDS {
        return;
    }
    let observed = format!(
        "{departures} nodes left without a drain, which suggests a median lifetime of {}",
        span(std::f64::consts::LN_2 / rate)
    );
    let risk = format!(
        "with a group size of {smallest} and repairs of {}, expect some group to lose its majority in about {}",
        span(wait + copy),
        span(seconds_to_loss(likely))
    );
    for text in [observed, risk, remedy(likely, sets.values().sum(), wait)] {
        notes.add(KIND, text, None, None);
    }
}

/// Counts the distinct sets of voters by their size. Groups with the same voters fail together.
fn voter_sets(groups: &[Value]) -> BTreeMap<usize, usize> {
    let (mut seen, mut counts) = (BTreeSet::new(), BTreeMap::new());
    for group in groups {
        let voters = list(group, "members").iter().filter(|member| member["role"] != "learner");
        let voters: BTreeSet<&str> = voters.filter_map(|member| member["node"].as_str()).collect();
        let size = voters.len();
        if size > 0 && seen.insert(voters) {
            *counts.entry(size).or_default() += 1;
        }
    }
    counts
}

fn remedy(mut model: Model, sets: usize, wait_seconds: f64) -> String {
    let mut steps = Vec::new();
    if wait_seconds > SHORT_WAIT_SECONDS {
        steps.push("set `policy.short_lived_nodes` without overriding its timeouts".to_owned());
        model.repair_seconds -= wait_seconds - SHORT_WAIT_SECONDS;
    }
    steps.push(match model.safe_size(sets) {
        Some(size) => {
            format!("run more than {size} nodes, with `policy.target_size` and `policy.max_size` of at least {size}")
        }
        None => format!("use nodes that live longer or hold less data, since {MAX_SUGGESTED_SIZE} voters are too few"),
    });
    format!("to extend that to a year, {}", steps.join(", and "))
}

fn span(seconds: f64) -> String {
    let units = [(86_400.0, "days"), (3600.0, "hours"), (60.0, "minutes")];
    let (length, unit) = units.into_iter().find(|(length, _)| seconds >= 2.0 * length).unwrap_or((1.0, "s"));
    format!("{:.0} {unit}", seconds / length)
}

#[cfg(test)]
mod tests {
    use super::*;
    use scatter_core::rng::Rng;
    use serde_json::json;

    /// Returns the warning for two groups on the same nodes. One node is new, and one runs an earlier release.
    fn warning(size: usize, departures: u32, node_hours: f64, wait: f64, copy: f64) -> String {
        let node = |departures: u32, hours: f64| {
            json!({ "lifetimes": {
                "departures": departures, "node_seconds": hours * 3600.0, "wait_seconds": wait, "copy_seconds": copy,
            } })
        };
        let mut members: Vec<Value> = (0..size).map(|node| json!({ "node": node.to_string() })).collect();
        members.push(json!({ "node": "new", "role": "learner" }));
        let nodes = [node(0, 0.0), node(departures, node_hours), node(departures, node_hours), json!({})];
        let (group, mut notes) = (json!({ "members": members }), Findings::default());
        check(&[group.clone(), group], &nodes, &mut notes);
        notes.0.remove(KIND).unwrap_or_default().what.join("\n")
    }

    #[test]
    fn slow_repairs_on_spot_instances_need_the_setting() {
        let text = warning(3, 10, 100.0, 306.0, 1.0);
        for part in ["lifetime of 7 hours", "size of 3", "repairs of 5 minutes", "about 8 days", "short_lived_nodes"] {
            assert!(text.contains(part), "{text}");
        }
        assert_eq!(warning(5, 10, 100.0, 1.0, 1.0), "");
        assert_ne!(warning(5, 10, 100.0, 1.0, 3600.0), "", "copying is part of a repair");
    }

    #[test]
    fn suggested_size_ends_the_warning() {
        let text = warning(5, 600, 100.0, 1.0, 1.0);
        assert!(text.ends_with("at least 7") && !text.contains("short_lived_nodes"), "{text}");
        assert_eq!(warning(7, 600, 100.0, 1.0, 1.0), "");
        assert!(warning(5, 600, 1.0, 1.0, 1.0).contains("live longer"));
    }

    #[test]
    fn weak_evidence_raises_no_warning() {
        assert_eq!(warning(3, 2, 0.1, 306.0, 1.0), "");
        assert_eq!(warning(3, 3, 120.0, 306.0, 1.0), "");
        assert_ne!(warning(3, 30, 1200.0, 306.0, 1.0), "", "the same rate with more evidence");
    }

    #[test]
    fn model_agrees_with_simulated_departures() {
        let (seconds, mut rng) = (2_000_000, Rng::new(1));
        let (mut repaired_at, mut losses) = ([0; 5], 0);
        for now in 0..seconds {
            for at in repaired_at.iter_mut().filter(|at| **at <= now && rng.next() < u64::MAX / 300) {
                *at = now + 10;
            }
            if repaired_at.iter().filter(|at| **at > now).count() >= 3 {
                (repaired_at, losses) = ([0; 5], losses + 1);
            }
        }
        let model = Model { nodes: 5, departures_per_node_second: 1.0 / 300.0, repair_seconds: 10.0 };
        let ratio = f64::from(seconds) / f64::from(losses) / model.seconds_to_loss(5, 1);
        assert!((0.9..1.6).contains(&ratio), "{ratio}");
    }
}
