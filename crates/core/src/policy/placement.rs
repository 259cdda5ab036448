//! Replica placement: chooses the node for a new replica.
//!
//! [`Request::place`] finds the best placed nodes: among all nodes for a repair or a drain, and among a random sample
//! for an optional move. This module picks two of them at random and takes the better one (*the power of two choices*,
//! Mitzenmacher 2001). Always taking the best node would send every group's replica to that node, because all leaders
//! use the same slightly stale hints about the nodes.

use super::learners::work_left;
use super::nodes::{Health, NodeHint, Nodes, keep_random, random_below};
use super::roster::Roster;
use super::{Neighbour, Settings, Side, Situation, leader_zone, proximity};
use crate::planted::{Bug, OrBug};
use crate::rng::Rng;
use crate::types::NodeId;
use scatter_protocol::placement::{Candidate, Limits, Location, Request, weakened};
pub(super) use scatter_protocol::placement::{Crowding, Need, Obstacle};

/// If the loads of two candidate nodes differ by more than this, in thousandths, the less loaded node is chosen
/// regardless of replica counts.
const BUSIER_PERMILLE: u32 = 200;

/// The constraints for placing one replica.
#[derive(Clone, Debug)]
pub(super) struct Placement<'a> {
    /// The group's other members.
    pub(super) others: Vec<&'a NodeHint>,
    /// The member being replaced.
    pub(super) replaces: Option<&'a NodeHint>,
    pub(super) need: Need,
}

impl<'a> Placement<'a> {
    /// Returns the constraints for an optional replica beside `others`.
    pub(super) fn beside(others: Vec<&'a NodeHint>) -> Self {
        Self { others, replaces: None, need: Need::Optional }
    }

    /// Counts the other members that would fail together with the node that `hint` describes.
    pub(super) fn crowding(&self, hint: &NodeHint) -> Crowding {
        hint.location().crowding(self.others.iter().map(|other| other.location()))
    }

    pub(super) fn request(&self, settings: &Settings, nodes: &Nodes, bytes: u64) -> Request<'a> {
        let is_needed = self.need != Need::Optional;
        Request {
            others: locations(&self.others),
            replaces: self.replaces.map(NodeHint::location),
            bytes,
            need: self.need.or_bug(Bug::PlacementNeverWaits, || if is_needed { Need::Urgent } else { self.need }),
            limits: limits(settings, is_needed),
            labels: settings.switches.zones.then_some(nodes.labels()),
        }
    }
}

fn locations<'a>(hints: &[&'a NodeHint]) -> Vec<Location<'a>> {
    hints.iter().copied().map(NodeHint::location).collect()
}

/// Returns true if a range would depend more on one zone or host with the voters `after` than with `before`.
pub(super) fn weakens(settings: &Settings, before: &[&NodeHint], after: &[&NodeHint]) -> bool {
    settings.switches.zones && weakened(&locations(before), &locations(after)).is_some()
}

/// Returns the number of new replicas that a node may receive at once. Optional moves (`needed` is false) get half of
/// the limit, so that they do not delay repairs. The receiving node enforces the limit too, because hints are stale.
#[must_use]
pub fn incoming_limit(settings: &Settings, needed: bool) -> u32 {
    if needed { settings.max_incoming_per_node } else { settings.max_incoming_per_node.div_ceil(2) }
}

fn limits(settings: &Settings, needed: bool) -> Limits {
    Limits {
        reserved_bytes: settings.reserved_disk_bytes,
        max_replicas: settings.max_replicas_per_node,
        max_incoming: incoming_limit(settings, needed),
    }
}

/// Returns true if the node may receive a replica of the group, once its running copies have ended.
pub(super) fn may_host(situation: &Situation<'_>, roster: &Roster<'_>, hint: &NodeHint) -> bool {
    hint.usable() && !roster.has(hint.node) && has_capacity(situation.settings, hint, situation.group.load.bytes)
}

/// Returns true if a node has capacity for another replica of `bytes` bytes, once its running copies have ended.
pub(super) fn has_capacity(settings: &Settings, hint: &NodeHint, bytes: u64) -> bool {
    matches!(limits(settings, true).obstacle(&hint.candidate(), bytes), None | Some(Obstacle::Busy(_)))
}

/// Returns true if this group's nodes can receive the replicas of `source`, as a merge requires.
pub(super) fn may_align(situation: &Situation<'_>, roster: &Roster<'_>, source: &Neighbour<'_>) -> bool {
    // The merge frees the additional replicas again.
    let limits = Limits { reserved_bytes: situation.settings.reserved_disk_bytes, ..Limits::NONE };
    let bytes = source.load.map_or(0, |load| load.bytes);
    let mut receivers = roster.staying(&Vec::from_iter(source.voters())).into_iter();
    receivers.all(|to| to.usable() && limits.obstacle(&to.candidate(), bytes).is_none())
}

/// Returns true if a node can receive a replica, now or after a wait.
fn is_expected(situation: &Situation<'_>, hint: &NodeHint, need: Need) -> bool {
    match hint.health {
        Health::Alive | Health::Suspect => !hint.draining && !hint.stopping,
        // A drain outlasts a restart. Every stopping node reports a drain, but only an empty one has left for good.
        Health::Dead { since } => {
            let has_left = hint.draining && hint.replicas == 0;
            need == Need::Drain && !has_left && situation.now.since(since) < situation.settings.replace_dead_after
        }
    }
}

/// Describes a node without the replica of this group that it may already have as a learner.
fn candidate<'a>(situation: &Situation<'_>, roster: &Roster<'_>, hint: &'a NodeHint) -> Candidate<'a> {
    let mut to = hint.candidate();
    if roster.learners.contains(&hint.node) {
        to.incoming = 0;
    }
    if situation.group.replication.learners.contains(&hint.node) && to.free_bytes > 0 {
        to.replicas = to.replicas.saturating_sub(1);
        to.free_bytes = to.free_bytes.saturating_add(situation.group.load.bytes);
    }
    to
}

/// Picks a node for one replica, or returns the reason to wait.
pub(super) fn pick<'a>(
    situation: &Situation<'a>,
    roster: &Roster<'_>,
    place: &Placement<'_>,
    rng: &mut Rng,
    fits: impl Fn(&NodeHint) -> bool,
) -> Result<&'a NodeHint, Obstacle> {
    let Situation { group, nodes, settings, .. } = *situation;
    let request = place.request(settings, nodes, group.load.bytes);
    let is_spare = |hint: &NodeHint| !roster.has(hint.node) && is_expected(situation, hint, place.need);
    let spare = if place.need == Need::Optional {
        let fits = |hint: &NodeHint| is_spare(hint) && request.admits(&hint.candidate()) && fits(hint);
        nodes.sample(settings.candidates, rng, fits)
    } else {
        nodes.hints().iter().filter(|hint| is_spare(hint) && fits(hint)).collect()
    };
    let best = request.place(spare.into_iter().map(|to| candidate(situation, roster, to)))?;
    let mut found: Vec<&NodeHint> = best.iter().filter_map(|to| nodes.get(to.node)).collect();
    let least = found.iter().map(|to| work_left(situation, to.node)).min();
    found.retain(|to| Some(work_left(situation, to.node)) == least);
    if found.iter().any(|to| leader_zone::is_wanted(situation, &place.others, to)) {
        found.retain(|to| leader_zone::is_wanted(situation, &place.others, to));
    }
    if settings.switches.proximity {
        keep_random(&mut found, settings.candidates, rng);
        proximity::keep_nearest(situation, &place.others, &mut found);
    }
    if found.iter().any(|to| request.prefers(to.location())) {
        found.retain(|to| request.prefers(to.location()));
    }
    let mut draw = || (!found.is_empty()).then(|| found.swap_remove(random_below(rng, found.len())));
    let one = draw().ok_or(Obstacle::NoNode)?;
    Ok(draw().map_or(one, |other| better(one, other)))
}

/// Picks a node for a replica that the group needs. `place.others` may include nodes that are not members yet.
pub(super) fn pick_needed<'a>(
    situation: &Situation<'a>,
    roster: &Roster<'_>,
    place: &Placement<'_>,
    rng: &mut Rng,
) -> Result<&'a NodeHint, Obstacle> {
    let fits = |hint: &NodeHint| place.others.iter().all(|other| other.node != hint.node);
    // With one group per node, a node that hosts a replica is not worth waiting for.
    let is_idle = |hint: &NodeHint| candidate(situation, roster, hint).replicas == 0;
    let is_spare = |hint: &NodeHint| fits(hint) && (is_idle(hint) || !situation.settings.one_group_per_node());
    pick(situation, roster, place, rng, is_spare).or_else(|why| borrow(situation, roster, place, rng, fits).ok_or(why))
}

/// Picks a learner of a group with demotions, even if another node is placed better. Its nodes are short-lived, so the
/// time of a copy is the greater risk.
fn pick_learner<'a>(situation: &Situation<'a>, roster: &Roster<'_>, place: &Placement<'_>) -> Option<&'a NodeHint> {
    let is_useful = |node: &&NodeId| roster.demotes && situation.group.replication.learners.contains(node);
    let learners = roster.learners.iter().filter(is_useful).filter_map(|node| situation.hint(*node));
    let able =
        learners.filter(|to| to.takes_work() && !to.is_full() && place.others.iter().all(|it| it.node != to.node));
    able.min_by_key(|to| (work_left(situation, to.node), place.crowding(to)))
}

/// Picks up to `wanted` nodes for new replicas, one at a time. Nodes that were already picked count as members of the
/// group when the next node is picked. If there are too few, the obstacle gives the reason.
pub(super) fn pick_many<'a>(
    situation: &Situation<'a>,
    roster: &Roster<'_>,
    mut place: Placement<'a>,
    wanted: usize,
    rng: &mut Rng,
) -> (Vec<&'a NodeHint>, Obstacle) {
    let mut picked: Vec<&'a NodeHint> = Vec::new();
    while picked.len() < wanted {
        let hint = match pick_learner(situation, roster, &place)
            .map_or_else(|| pick_needed(situation, roster, &place, rng), Ok)
        {
            Ok(hint) => hint,
            Err(obstacle) => return (picked, obstacle),
        };
        place.others.push(hint);
        place.replaces = None;
        picked.push(hint);
    }
    (picked, Obstacle::NoNode)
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
    let mut request = place.request(settings, nodes, group.load.bytes);
    request.limits.max_replicas += 1;
    let fits = |hint: &NodeHint| hint.replicas == 1 && hint.usable() && !roster.has(hint.node) && fits(hint);
    let best = request.place(nodes.hints().iter().filter(|hint| fits(hint)).map(NodeHint::candidate)).ok()?;
    let neighbours = [Side::Successor, Side::Predecessor].into_iter().filter_map(|side| group.neighbour(side));
    let large = neighbours.filter(|neighbour| neighbour.voters().count() > settings.min_size);
    let spare = large.flat_map(|neighbour| neighbour.voters()).find(|node| best.iter().any(|to| to.node == *node));
    nodes.get(spare.unwrap_or_else(|| best[random_below(rng, best.len())].node))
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
