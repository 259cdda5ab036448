//! Estimates how much work each node can do, and how full it is.
//!
//! Measured load alone is a poor guide for dividing work. It stops at 100 %, and it is not proportional to the request
//! rate, because batches grow with load. So capacity is taken to be proportional to a node's CPU limit, at the cost per
//! unit of work that is typical for the cluster. A node whose measured load is clearly higher than that predicts, such
//! as one with a slow disk, gets the capacity that its measurement implies.

use super::nodes::{NodeHint, Nodes, Usage};
use crate::types::NodeId;
use std::collections::BTreeMap;

/// Below this load a measurement says little about capacity: fixed costs dominate.
const TRUSTED_FROM_PERMILLE: u32 = 500;

/// A node's measured load may exceed the predicted one by this factor before it lowers the node's capacity.
const SLACK: f64 = 1.15;

/// The most member sets that are read to find out which nodes share groups.
pub const MAX_MEMBER_SETS: usize = 2048;

/// One node that can take work.
#[derive(Clone, Debug)]
pub(super) struct Estimate<'a> {
    pub(super) hint: &'a NodeHint,
    pub(super) usage: Usage,
    /// The work at which the node is fully loaded.
    pub(super) capacity: f64,
    /// The node's work if leadership were spread evenly over it and its partners. Replicas are placed by this, since a
    /// leadership transfer is the cheaper remedy for uneven leadership.
    pub(super) placed_work: f64,
    /// The other nodes with which it shares a group, sorted.
    pub(super) partners: Vec<NodeId>,
}

impl Estimate<'_> {
    pub(super) fn work(&self) -> f64 {
        self.usage.work as f64
    }

    /// `placed_work` as a fraction of the capacity.
    pub(super) fn fill(&self) -> f64 {
        self.placed_work / self.capacity
    }
}

/// Estimates for all usable nodes that report their usage. Empty if none of them has work.
pub(super) fn estimate<'a>(nodes: &'a Nodes, member_sets: &[Vec<NodeId>]) -> BTreeMap<NodeId, Estimate<'a>> {
    let measured = || nodes.hints().iter().filter(|hint| hint.usable()).filter_map(|hint| Some((hint, hint.usage?)));
    let Some(cost) = typical_cost(measured()) else { return BTreeMap::new() };
    let mut estimates: BTreeMap<NodeId, Estimate<'a>> = measured()
        .map(|(hint, usage)| {
            let predicted = f64::from(usage.cpu_millicores.max(1)) / cost;
            let implied = SLACK * usage.work.max(1) as f64 * 1000.0 / f64::from(hint.load_permille.max(1));
            let capacity = if hint.load_permille >= TRUSTED_FROM_PERMILLE { predicted.min(implied) } else { predicted };
            (hint.node, Estimate { hint, usage, capacity, placed_work: 0.0, partners: Vec::new() })
        })
        .collect();
    for members in member_sets {
        for node in members {
            if let Some(estimate) = estimates.get_mut(node) {
                estimate.partners.extend(members.iter().filter(|other| *other != node));
            }
        }
    }
    for estimate in estimates.values_mut() {
        estimate.partners.sort_unstable();
        estimate.partners.dedup();
    }
    let placed: Vec<f64> = estimates.values().map(|estimate| placed_work(estimate, &estimates)).collect();
    for (estimate, placed) in estimates.values_mut().zip(placed) {
        estimate.placed_work = placed;
    }
    estimates
}

fn placed_work(own: &Estimate<'_>, all: &BTreeMap<NodeId, Estimate<'_>>) -> f64 {
    let sharing = || own.partners.iter().filter_map(|node| all.get(node)).chain([own]);
    let leadership: f64 = sharing().map(|estimate| estimate.usage.leadership_work as f64).sum();
    let capacity: f64 = sharing().map(|estimate| estimate.capacity).sum();
    own.usage.work.saturating_sub(own.usage.leadership_work) as f64 + leadership * own.capacity / capacity
}

/// Millicores per unit of work: the median over all work in the cluster, which neither idle nor slow nodes distort.
fn typical_cost<'a>(nodes: impl Iterator<Item = (&'a NodeHint, Usage)>) -> Option<f64> {
    let cost = |hint: &NodeHint, usage: Usage| {
        f64::from(hint.load_permille.max(1)) / 1000.0 * f64::from(usage.cpu_millicores.max(1)) / usage.work as f64
    };
    let working = nodes.filter(|(_, usage)| usage.work > 0);
    let mut costs: Vec<(f64, f64)> = working.map(|(hint, usage)| (cost(hint, usage), usage.work as f64)).collect();
    costs.sort_by(|one, other| one.0.total_cmp(&other.0));
    let mut left = costs.iter().map(|(_, work)| work).sum::<f64>() / 2.0;
    let median = costs.into_iter().find(|(_, work)| {
        left -= work;
        left < 0.0
    });
    median.map(|(cost, _)| cost)
}
