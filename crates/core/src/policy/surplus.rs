//! Estimates from gossip how far the nodes are from an even distribution of replicas, bytes and leaders.

use super::{NodeHint, Settings};
use std::collections::BTreeMap;

/// The replicas, bytes and leaderships that nodes hold beyond their even shares, summed over the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Surplus {
    /// The number of replicas.
    pub replicas: u64,
    /// The size of the user data.
    pub bytes: u64,
    /// The number of leaderships.
    pub leaderships: u64,
}

/// The even shares of the nodes that take work.
#[derive(Clone, Default, Debug)]
pub(super) struct Shares {
    /// The mean replica count by zone, and that of the remaining nodes under the empty name.
    replicas: BTreeMap<String, u64>,
    pub(super) surplus: Surplus,
}

impl Shares {
    pub(super) fn new(hints: &[NodeHint], settings: &Settings) -> Self {
        let all: Vec<&NodeHint> = hints.iter().filter(|hint| hint.takes_work()).collect();
        let mut shares = Self::default();
        let (inside, outside): (Vec<&NodeHint>, Vec<&NodeHint>) =
            all.iter().partition(|hint| settings.is_leader_zone(&hint.zone));
        let (leading, following) = if inside.is_empty() { (&outside, &inside) } else { (&inside, &outside) };
        shares.surplus.leaderships = surplus(leading, |hint| hint.leaders.into(), |from, to| from >= to + 2)
            + following.iter().map(|hint| u64::from(hint.leaders)).sum::<u64>();
        let mut zones: BTreeMap<&str, Vec<&NodeHint>> = BTreeMap::new();
        for hint in &all {
            zones.entry(&hint.zone).or_default().push(hint);
        }
        // Replicas stay in their zones if every group needs exactly one member in each.
        if !settings.switches.zones || zones.len() != settings.target_size || zones.contains_key("") {
            // The leader zone keeps a replica of every group, even if that is more than its even share.
            let replicas = |nodes: &[&NodeHint]| mean(nodes, |hint| hint.replicas.into());
            zones = if replicas(&inside) > replicas(&outside) {
                BTreeMap::from([(settings.leader_zone.as_str(), inside), ("", outside)])
            } else {
                BTreeMap::from([("", all)])
            };
        }
        for (zone, nodes) in zones {
            shares.replicas.insert(zone.to_owned(), mean(&nodes, |hint| hint.replicas.into()) as u64);
            shares.surplus.replicas += surplus(&nodes, |hint| hint.replicas.into(), is_fuller);
            let bytes = surplus(&nodes, |hint| hint.bytes, |from, to| is_heavier(from, to, settings));
            shares.surplus.bytes = shares.surplus.bytes.saturating_add(bytes);
        }
        shares
    }

    /// Returns the number of replicas that a node hosts beyond its even share.
    pub(super) fn extra_replicas(&self, hint: &NodeHint) -> u64 {
        let even = self.replicas.get(&hint.zone).or_else(|| self.replicas.get(""));
        even.map_or(0, |even| u64::from(hint.replicas).saturating_sub(*even))
    }
}

/// Returns true if the replica count `from` exceeds `to` by at least 2 and by at least a tenth of `from`. The relative
/// threshold keeps nodes with many replicas from reacting to insignificant differences.
pub(super) fn is_fuller<T: Into<u64>>(from: T, to: T) -> bool {
    let from = from.into();
    from.saturating_sub(to.into()) >= (from / 10).max(2)
}

/// Returns true if the data size `from` exceeds `to` by both a fifth of `from` and the size of a small group.
pub(super) fn is_heavier(from: u64, to: u64, settings: &Settings) -> bool {
    from.saturating_sub(to) > (from / 5).max(settings.merge_bytes)
}

fn mean(nodes: &[&NodeHint], of: fn(&NodeHint) -> u64) -> f64 {
    nodes.iter().map(|hint| of(hint) as f64).sum::<f64>() / nodes.len().max(1) as f64
}

/// Sums the excess over the mean of those nodes that `exceeds` finds clearly above the lowest one.
fn surplus(nodes: &[&NodeHint], of: fn(&NodeHint) -> u64, exceeds: impl Fn(u64, u64) -> bool) -> u64 {
    let (values, mean) = (nodes.iter().map(|hint| of(hint)), mean(nodes, of));
    let least = values.clone().min().unwrap_or(0);
    values.filter(|value| exceeds(*value, least)).map(|value| (value as f64 - mean).max(0.0)).sum::<f64>().round()
        as u64
}
