//! Replica placement: chooses the node for a new replica.
//!
//! Placement draws a few candidate nodes at random, and keeps those whose zones, and then whose hosts, contain the
//! fewest other members of the group. It then picks two of the remaining candidates at random and takes the better one
//! (*the power of two choices*, Mitzenmacher 2001). Always taking the best node would send every group's replica to
//! that node, because all leaders use the same slightly stale hints about the nodes.

use super::nodes::{NodeHint, random_below};
use super::roster::Roster;
use super::{Settings, Side, Situation, proximity};
use crate::rng::Rng;

/// If the loads of two candidate nodes differ by more than this, in thousandths, the less loaded node is chosen
/// regardless of replica counts.
const BUSIER_PERMILLE: u32 = 200;

/// The constraints for placing one replica.
#[derive(Clone, Default, Debug)]
pub(super) struct Placement<'a> {
    /// The group's other members.
    pub(super) others: Vec<&'a NodeHint>,
    /// The zone of the member being replaced.
    pub(super) zone: Option<&'a str>,
    /// True for a repair, false for an optional move.
    pub(super) needed: bool,
}

/// The numbers of other members in a node's failure domains. Less is better, and the zone counts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(super) struct Crowding {
    pub(super) zone: usize,
    pub(super) host: usize,
}

impl Placement<'_> {
    /// Counts the other members that would fail together with the node that `hint` describes.
    pub(super) fn crowding(&self, hint: &NodeHint) -> Crowding {
        Crowding {
            zone: self.others.iter().filter(|other| other.shares_zone(hint)).count(),
            host: self.others.iter().filter(|other| other.shares_host(hint)).count(),
        }
    }
}

/// Returns the number of new replicas that a node may receive at once. Optional moves (`needed` is false) get half of
/// the limit, so that they do not delay repairs. The receiving node enforces the limit too, because hints are stale.
#[must_use]
pub fn incoming_limit(settings: &Settings, needed: bool) -> u32 {
    if needed { settings.max_incoming_per_node } else { settings.max_incoming_per_node.div_ceil(2) }
}

/// Returns true if the node may receive a replica of the group.
pub(super) fn may_host(situation: &Situation<'_>, roster: &Roster<'_>, hint: &NodeHint, needed: bool) -> bool {
    hint.replicas < situation.settings.max_replicas_per_node && is_eligible(situation, roster, hint, needed)
}

/// Returns true if a node has capacity for another replica of `bytes` bytes.
pub(super) fn has_capacity(settings: &Settings, hint: &NodeHint, bytes: u64) -> bool {
    hint.replicas < settings.max_replicas_per_node && has_space(settings, hint, bytes)
}

fn has_space(settings: &Settings, hint: &NodeHint, bytes: u64) -> bool {
    hint.free_disk_bytes >= settings.reserved_disk_bytes.saturating_add(bytes)
}

/// Like [`may_host`], but without the limit on replicas.
fn is_eligible(situation: &Situation<'_>, roster: &Roster<'_>, hint: &NodeHint, needed: bool) -> bool {
    let Situation { group, settings, .. } = *situation;
    hint.usable()
        && !roster.has(hint.node)
        && hint.incoming < incoming_limit(settings, needed)
        && has_space(settings, hint, group.load.bytes)
}

/// Picks a node for one replica, or returns `None` if no node is eligible.
pub(super) fn pick<'a>(
    situation: &Situation<'a>,
    roster: &Roster<'_>,
    place: &Placement<'_>,
    rng: &mut Rng,
    fits: impl Fn(&NodeHint) -> bool,
) -> Option<&'a NodeHint> {
    let settings = situation.settings;
    let fits = |hint: &NodeHint| may_host(situation, roster, hint, place.needed) && fits(hint);
    let mut found = situation.nodes.sample(settings.candidates, place.needed, rng, |hint| !hint.degraded && fits(hint));
    // A slow replica is better than a missing one, or than two in one failure domain.
    if place.needed {
        found.extend(
            situation.nodes.hints().iter().filter(|hint| hint.degraded && fits(hint)).take(settings.candidates),
        );
    }
    if settings.switches.zones {
        let least = found.iter().map(|hint| place.crowding(hint)).min()?;
        found.retain(|hint| place.crowding(hint) == least);
    }
    if found.iter().any(|hint| !hint.degraded) {
        found.retain(|hint| !hint.degraded);
    }
    if settings.switches.proximity {
        proximity::keep_nearest(situation, &place.others, &mut found);
    }
    // Prefer the replaced member's zone, which keeps the zones evenly filled.
    if let Some(zone) = place.zone.filter(|zone| settings.switches.zones && found.iter().any(|to| to.zone == *zone)) {
        found.retain(|hint| hint.zone == zone);
    }
    if found.is_empty() {
        return None;
    }
    let one = found.swap_remove(random_below(rng, found.len()));
    if found.is_empty() {
        return Some(one);
    }
    let other = found.swap_remove(random_below(rng, found.len()));
    Some(better(one, other))
}

/// Picks up to `wanted` nodes for new replicas, one at a time. Nodes that were already picked count as members of the
/// group when the next node is picked.
pub(super) fn pick_many<'a>(
    situation: &Situation<'a>,
    roster: &Roster<'_>,
    mut place: Placement<'a>,
    wanted: usize,
    rng: &mut Rng,
) -> Vec<&'a NodeHint> {
    let mut picked: Vec<&'a NodeHint> = Vec::new();
    while picked.len() < wanted {
        let fits = |hint: &NodeHint| picked.iter().all(|other| other.node != hint.node);
        let idle = pick(situation, roster, &place, rng, fits);
        let Some(hint) = idle.or_else(|| borrow(situation, roster, &place, rng, fits)) else { break };
        place.others.push(hint);
        place.zone = None;
        picked.push(hint);
    }
    picked
}

/// Picks a member of another group to join a group that is below the minimum size. Borrowing happens only if the
/// settings limit each node to one group and no idle node is left. Members of a neighbour above the minimum size are
/// preferred, because that neighbour can then remove the borrowed member.
fn borrow<'a>(
    situation: &Situation<'a>,
    roster: &Roster<'_>,
    place: &Placement<'_>,
    rng: &mut Rng,
    fits: impl Fn(&NodeHint) -> bool,
) -> Option<&'a NodeHint> {
    let Situation { group, nodes, settings, .. } = *situation;
    if !settings.one_group_per_node() || place.others.len() >= settings.min_size {
        return None;
    }
    let fits = |hint: &NodeHint| hint.replicas == 1 && is_eligible(situation, roster, hint, true) && fits(hint);
    let neighbours = [Side::Successor, Side::Predecessor].into_iter().filter_map(|side| group.neighbour(side));
    let large = neighbours.filter(|neighbour| neighbour.voters().count() > settings.min_size);
    let spare = large.flat_map(|neighbour| neighbour.voters()).filter_map(|node| situation.hint(node));
    let mut found: Vec<&NodeHint> = spare.filter(|hint| fits(hint)).collect();
    if found.is_empty() {
        found = nodes.sample(settings.candidates, true, rng, fits);
    }
    found.into_iter().min_by_key(|hint| (place.crowding(hint), hint.degraded))
}

/// Returns the better candidate: the node with clearly less load, or else with clearly fewer replicas, or else the
/// older node. A node that has run for long is likely to keep running.
fn better<'a>(one: &'a NodeHint, other: &'a NodeHint) -> &'a NodeHint {
    let differ = |a: u32, b: u32, by: u32| a.abs_diff(b) > by;
    let ten_percent = one.replicas.max(other.replicas) / 10;
    let first = if differ(one.load_permille, other.load_permille, BUSIER_PERMILLE) {
        one.load_permille < other.load_permille
    } else if differ(one.replicas, other.replicas, ten_percent.max(1)) {
        one.replicas < other.replicas
    } else {
        (one.age, other.node) > (other.age, one.node)
    };
    if first { one } else { other }
}
