//! Estimates each node's capacity for work, and how much of that capacity is in use.
//!
//! *Work* is a weighted request rate (see `traffic.rs`). *Load* is the measured utilization of a node's CPU or disk.
//! Load alone does not show how much more work a node can take, for two reasons. Load cannot exceed 100 %, however
//! overloaded the node is. Load also grows more slowly than work, because a busier node forms larger batches.
//!
//! A node's capacity is therefore estimated as its CPU limit divided by the cluster's typical CPU cost per unit of
//! work. A node can have clearly more load than this estimate predicts, for example because its disk is slow. Its
//! capacity is then computed from its own work and load instead.
//!
//! The extra cost of being a leader is estimated from measurements too. This cost is small if clients connect through a
//! gateway. If they use the leader's HTTP port, it is several times the total cost of a follower.

use super::nodes::{NodeHint, Nodes, Usage};
use super::plan::Movable;
use crate::types::NodeId;
use std::collections::BTreeMap;

/// The lowest load at which a measurement is trusted. At lower loads, fixed costs dominate, so the measurement says
/// little about the node's capacity.
const TRUSTED_FROM_PERMILLE: u32 = 500;

/// The tolerated ratio of a node's measured load to the load predicted from its work. Above this ratio, the estimate of
/// the node's capacity is lowered.
const SLACK: f64 = 1.15;

/// The maximum factor by which measurements may raise the assumed cost of leading.
const MAX_LEADERSHIP_WEIGHT: f64 = 20.0;

/// The maximum number of member sets that the balancer reads to find out which nodes share groups. A member set is the
/// set of nodes that host one group.
pub const MAX_MEMBER_SETS: usize = 2048;

/// One node that can take work.
#[derive(Clone, Debug)]
pub(super) struct Estimate<'a> {
    pub(super) hint: &'a NodeHint,
    pub(super) usage: Usage,
    /// The amount of work (weighted requests per second) that would fully load the node.
    pub(super) capacity: f64,
    /// The work that the node would have if it and its `partners` shared the leadership work in proportion to their
    /// capacities. Replica placement uses this value, so that no replica is moved for an imbalance that a cheaper
    /// leadership transfer can fix.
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

/// Returns true if `other` is less busy than the busy node `own` by at least `gap` thousandths.
///
/// Small batches can keep a node with little work almost fully loaded. A measured difference of a quarter of `gap` is
/// therefore enough if the nodes' work per core implies the whole difference.
pub(super) fn is_less_busy(other: Usage, own: Usage, gap: u32) -> bool {
    let per_core = |usage: Usage| usage.work.max(1) as f64 / f64::from(usage.cpu_millicores.max(1));
    let implied_gap = f64::from(own.load_permille) * (1.0 - per_core(other) / per_core(own));
    let measured_gap = own.load_permille.saturating_sub(other.load_permille);
    measured_gap >= gap || (measured_gap >= gap / 4 && implied_gap >= f64::from(gap))
}

/// Returns the ratio of the measured cost of leadership to the cost that `traffic.rs` assumes. The ratio comes from a
/// least-squares fit of the nodes' loads to their follower work and leadership work. It is 1 if all nodes lead about
/// equally, because the fit then cannot separate the two kinds of work.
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

/// Returns the work that the groups led by `own` cause at each follower, but that gossip does not show yet. Gossip lags
/// behind a rising load, and a plan that compared the leader's current rates with old reports would move too little.
///
/// Only the followers' total is known, because one of them may serve all follower reads. The result is too
/// low if the followers' reports include the work of groups with other leaders.
pub(super) fn unreported_work(nodes: &Nodes, own: NodeId, led: &[Movable]) -> BTreeMap<NodeId, f64> {
    let mut missing: BTreeMap<NodeId, f64> = BTreeMap::new();
    for group in led {
        for node in group.voters.iter().filter(|node| **node != own) {
            let reported = nodes.get(*node).and_then(|hint| hint.usage).map_or(0, |usage| usage.work);
            *missing.entry(*node).or_insert(-(reported as f64)) += group.work.min_follower as f64;
        }
    }
    let total = missing.values().sum::<f64>().max(0.0);
    missing.retain(|_, work| *work > 0.0);
    let share = total / missing.values().sum::<f64>();
    missing.values_mut().for_each(|work| *work *= share);
    missing
}

/// Returns estimates for all usable nodes that report their usage, with their leadership work multiplied by `weight`.
/// The result is empty if no node has work.
pub(super) fn estimate<'a>(
    nodes: &'a Nodes,
    weight: f64,
    member_sets: &[Vec<NodeId>],
    unreported: &BTreeMap<NodeId, f64>,
) -> BTreeMap<NodeId, Estimate<'a>> {
    let weigh = |usage: Usage| {
        let leadership_work = (usage.leadership_work as f64 * weight) as u64;
        let work = usage.work.saturating_sub(usage.leadership_work).saturating_add(leadership_work);
        Usage { work, leadership_work, ..usage }
    };
    let measured = || measured(nodes).map(|(hint, usage)| (hint, weigh(usage)));
    let Some(cost) = typical_cost(measured()) else { return BTreeMap::new() };
    let mut estimates: BTreeMap<NodeId, Estimate<'a>> = measured()
        .map(|(hint, mut usage)| {
            let predicted = f64::from(usage.cpu_millicores.max(1)) / cost;
            let implied = SLACK * usage.work.max(1) as f64 * 1000.0 / f64::from(hint.load_permille.max(1));
            let capacity = if hint.load_permille >= TRUSTED_FROM_PERMILLE { predicted.min(implied) } else { predicted };
            // The cost and the capacity leave this work out, because the reported load does too.
            usage.work = usage.work.saturating_add(unreported.get(&hint.node).map_or(0, |work| *work as u64));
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

/// Returns the typical CPU cost of one unit of work, in millicores. This is the median over all nodes, weighted by
/// their work, so that idle or slow nodes do not distort it.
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
