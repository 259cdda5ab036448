//! Estimates how much work each node can do, and how full it is.
//!
//! Measured load alone is a poor guide for dividing work. It stops at 100 %, and it is not proportional to the request
//! rate, because batches grow with load. So capacity is taken to be proportional to a node's CPU limit, at the cost per
//! unit of work that is typical for the cluster. A node whose measured load is clearly higher than that predicts, such
//! as one with a slow disk, gets the capacity that its measurement implies.
//!
//! The cost of leading is measured too. It is small behind a gateway, and several times a follower's whole cost where
//! clients use the leader's HTTP port.

use super::nodes::{NodeHint, Nodes, Usage};
use crate::types::NodeId;
use std::collections::BTreeMap;

/// Below this load a measurement says little about capacity: fixed costs dominate.
const TRUSTED_FROM_PERMILLE: u32 = 500;

/// A node's measured load may exceed the predicted one by this factor before it lowers the node's capacity.
const SLACK: f64 = 1.15;

/// The maximum factor by which measurements may raise the assumed cost of leading.
const MAX_LEADERSHIP_WEIGHT: f64 = 20.0;

/// The maximum number of member sets that are read to find out which nodes share groups.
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
    /// The other nodes that share a group with this node, sorted.
    pub(super) partners: Vec<NodeId>,
}

impl Estimate<'_> {
    pub(super) fn work(&self) -> f64 {
        self.usage.work as f64
    }

    /// Returns `placed_work` as a fraction of the capacity.
    pub(super) fn fill(&self) -> f64 {
        self.placed_work / self.capacity
    }
}

/// Returns the usable nodes that report their usage.
fn measured(nodes: &Nodes) -> impl Iterator<Item = (&NodeHint, Usage)> {
    nodes.hints().iter().filter(|hint| hint.usable()).filter_map(|hint| Some((hint, hint.usage?)))
}

/// Converts a node's load to millicores.
fn used_millicores(hint: &NodeHint, usage: Usage) -> f64 {
    f64::from(hint.load_permille.max(1)) / 1000.0 * f64::from(usage.cpu_millicores.max(1))
}

/// Returns the factor by which leadership costs more than its weights assume. The factor comes from a least-squares fit
/// of the nodes' loads to their follower work and leadership work. It is 1 if all nodes lead about equally, because the
/// fit then cannot separate the two.
pub(super) fn leadership_weight(nodes: &Nodes) -> f64 {
    let sum = |product: fn([f64; 3]) -> f64| -> f64 {
        let terms = measured(nodes).map(|(hint, usage)| {
            let following = usage.work.saturating_sub(usage.leadership_work);
            product([following as f64, usage.leadership_work as f64, used_millicores(hint, usage)])
        });
        terms.sum()
    };
    let (ff, fl, ll) = (sum(|[f, _, _]| f * f), sum(|[f, l, _]| f * l), sum(|[_, l, _]| l * l));
    let (fu, lu) = (sum(|[f, _, used]| f * used), sum(|[_, l, used]| l * used));
    let (following, leading) = (fu * ll - lu * fl, lu * ff - fu * fl);
    let is_determined = ff * ll - fl * fl > 0.1 * ff * ll && following > 0.0;
    if is_determined { (leading / following).clamp(1.0, MAX_LEADERSHIP_WEIGHT) } else { 1.0 }
}

/// Returns estimates for all usable nodes that report their usage, with their leadership work multiplied by `weight`.
/// The result is empty if no node has work.
pub(super) fn estimate<'a>(
    nodes: &'a Nodes,
    weight: f64,
    member_sets: &[Vec<NodeId>],
) -> BTreeMap<NodeId, Estimate<'a>> {
    let weigh = |usage: Usage| {
        let leadership_work = (usage.leadership_work as f64 * weight) as u64;
        let work = usage.work.saturating_sub(usage.leadership_work).saturating_add(leadership_work);
        Usage { work, leadership_work, ..usage }
    };
    let measured = || measured(nodes).map(|(hint, usage)| (hint, weigh(usage)));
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

/// Returns the millicores per unit of work, as a work-weighted median that neither idle nor slow nodes distort.
fn typical_cost<'a>(nodes: impl Iterator<Item = (&'a NodeHint, Usage)>) -> Option<f64> {
    let cost = |hint: &NodeHint, usage: Usage| used_millicores(hint, usage) / usage.work as f64;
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
