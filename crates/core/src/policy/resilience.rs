//! The resilience policy: keeps enough live members in each group, in distinct zones and on distinct hosts, and off
//! draining nodes.
//!
//! `repair` makes the urgent proposals, which come first and may use the node's whole operation budget. `improve` makes
//! the optional proposals, which are rate-limited (damped).
//!
//! | condition | action |
//! | --- | --- |
//! | a member has been dead for the configured time | replace it in one change, preferably from the same zone |
//! | a node with an empty disk has taken a dead member's address | replace the member within seconds |
//! | the group is below its target size | grow to the target, with its learners first |
//! | a node is draining | transfer leadership at once, and move the replica when a node is available |
//! | a demoted member returns after its replacement | promote it again |
//! | a dead member has had no replacement for much longer | remove it if that improves fault tolerance |
//! | one group per node: the group is below the minimum size and no node is idle | borrow a member of another group |
//! | a learner is left over | remove it, unless it belongs to a move of load that is worth finishing |
//! | two members share a zone or a host | move one of them to a zone or host with fewer members, if possible |
//! | the group is above its target size | remove the worst placed members |
//! | the successor is below the minimum size and cannot grow | merge it into this group |
//! | one group per node: the group has its maximum size | split; each half keeps half of the members |

use super::damping::{Condition, Damping};
use super::loss::{Loss, copy_time};
use super::nodes::{BUSY_PERMILLE, NodeHint};
use super::placement::{
    Crowding, Need, Obstacle, Placement, may_align, may_host, pick, pick_many, pick_needed, weakens,
};
use super::roster::{Roster, Voter, VoterState};
use super::{Action, Measure, Proposal, Reason, Side, Situation, demotion_floor, leader_zone, learners};
use crate::planted::{self, Bug, OrBug};
use crate::rng::Rng;
use crate::types::NodeId;
use std::cmp::Reverse;
use std::time::Duration;

/// The assumed speed at which a new replica catches up.
pub(super) const CATCH_UP_BYTES_PER_SECOND: u64 = 64 << 20;

/// An interrupted move is finished only if each learner's node has less than this share of the leader's work per core.
const MAX_LEARNER_WORK: f64 = 0.75;

/// Proposes an urgent repair: replacing dead members, growing to the target size, or draining a node.
pub(super) fn repair(situation: &Situation<'_>, roster: &Roster<'_>, rng: &mut Rng) -> Option<Proposal> {
    replace_lost(situation, roster, rng).or_else(|| match grow(situation, roster, rng) {
        Some(growth) if growth.action.is_actionable() => Some(growth),
        waiting => drain(situation, roster, rng).or(waiting),
    })
}

/// Returns true while a `repair` that could make a healthy group depend on one zone or host must wait for the damping
/// time. A better placed node may only seem to be leaving, because it reports a drain while it restarts.
pub(super) fn is_premature(
    situation: &Situation<'_>,
    roster: &Roster<'_>,
    repair: Option<&Proposal>,
    memory: &mut Damping,
    rng: &mut Rng,
) -> bool {
    let Situation { own, settings, now, .. } = *situation;
    let holds = match repair {
        Some(Proposal { action: Action::ChangeMembers { add, remove }, .. }) => {
            let mut after = roster.staying(remove);
            after.extend(add.iter().filter_map(|(node, _)| situation.hint(*node)));
            let is_healthy = roster.voters.iter().all(|voter| voter.is_alive() && !voter.is_failing());
            let may_weaken = !roster.knows_locations() || weakens(settings, &roster.staying(&[]), &after);
            is_healthy && !roster.is_shrunken() && roster.tolerance(0, &[]) > Some(0) && may_weaken
        }
        // Waiting for a turn does not restart the timer.
        Some(Proposal { reason: Reason::NoCandidate { obstacle: Obstacle::Busy(_), .. }, .. }) => return false,
        Some(_) | None => false,
    };
    !memory.has_held(Condition::Weakening(own.node), holds, settings.damping, now, rng) && holds
}

/// Proposes an optional improvement to the group's membership.
pub(super) fn improve(
    situation: &Situation<'_>,
    roster: &Roster<'_>,
    memory: &mut Damping,
    rng: &mut Rng,
) -> Option<Proposal> {
    finish_move(situation, roster, memory)
        .or_else(|| learners::remove_unused(situation, roster, memory, rng))
        .or_else(|| shed(situation, roster, memory, rng))
        .or_else(|| spread_domains(situation, roster, memory, rng))
        .or_else(|| split_at_maximum(situation, roster, memory, rng))
        .or_else(|| merge_thin(situation, roster, memory, rng))
}

/// Returns the probability that a group of `size` voters loses its majority before a repair finishes.
fn loss(situation: &Situation<'_>, size: usize) -> Loss {
    let Situation { group, settings, .. } = *situation;
    Loss::new(size, settings.median_lifetime, settings.replace_dead_after.saturating_add(copy_time(group.load.bytes)))
}

fn proposal(action: Result<Action, Reason>, reason: Reason) -> Proposal {
    match action {
        Ok(action) => Proposal { action, reason },
        Err(reason) => blocked(reason),
    }
}

fn blocked(reason: Reason) -> Proposal {
    Proposal { action: Action::Nothing, reason }
}

/// Replaces dead voters. The group keeps its size, or its target size if that is smaller, because a voter that returns
/// restores the group's fault tolerance at once. The only exception is [`shrink`].
pub(super) fn replace_lost(situation: &Situation<'_>, roster: &Roster<'_>, rng: &mut Rng) -> Option<Proposal> {
    let lost: Vec<(&Voter<'_>, Duration)> = roster
        .voters
        .iter()
        .filter_map(|voter| match voter.state {
            VoterState::Lost { silent_for, .. } => Some((voter, silent_for)),
            VoterState::Alive | VoterState::Stopping | VoterState::Unresponsive => None,
        })
        .collect();
    let (first, silent_for) = *lost.first()?;
    let mut nodes: Vec<NodeId> = lost.iter().map(|(voter, _)| voter.node()).collect();
    let wanted = roster.target.saturating_sub(roster.size() - nodes.len());
    let place = Placement { others: roster.staying(&nodes), replaces: first.hint, need: roster.repair_need };
    let (added, obstacle) = pick_many(situation, roster, place, wanted, rng);
    let added = learners::next_batch(situation, added);
    // If only some voters are replaced now, each new voter takes the place of one from its zone.
    nodes.sort_by_key(|node| !situation.hint(*node).is_some_and(|from| added.iter().any(|to| to.zone == from.zone)));
    // Below the target size, a dead voter is demoted instead of removed, if the group can do that.
    let kept = if roster.demotes { roster.target } else { roster.target.min(roster.size()) };
    let spare = (roster.size() + added.len()).saturating_sub(kept);
    // So is a voter that may return, once its replacement votes.
    let usual_sizes = demotion_floor(situation.settings)..=situation.settings.target_size;
    if roster.demotes && roster.may_be_managed && usual_sizes.contains(&roster.target) {
        nodes.retain(|node| !learners::may_return(situation, *node));
    }
    nodes.truncate(spare);
    let mut removed = if added.is_empty() && nodes.is_empty() { shrink(situation, roster) } else { nodes };
    if added.is_empty() && removed.is_empty() {
        return (wanted > 0).then(|| blocked(Reason::NoCandidate { wanted, obstacle }));
    }
    if !roster.demotes {
        // Also remove leftover learners. Under steady churn, the cool-down never ends and `improve` never runs. A live
        // learner stays, because a pending range transfer can forbid its removal, which would block the repair.
        removed.extend(learners::dead(situation, roster));
    }
    if planted::on(Bug::RepairDropsDraining) {
        removed.extend(roster.voters.iter().filter(|voter| voter.is_draining()).map(Voter::node));
    }
    Some(proposal(roster.change(situation, &added, removed), loss_reason(situation, roster, first.node(), silent_for)))
}

/// Explains why the voter on `node` counts as lost.
pub(super) fn loss_reason(
    situation: &Situation<'_>,
    roster: &Roster<'_>,
    node: NodeId,
    silent_for: Duration,
) -> Reason {
    match situation.nodes.lost(node).and_then(|absence| absence.successor) {
        Some(successor) => Reason::MemberSuperseded { node, successor },
        None => Reason::MemberLost { node, silent_for, loss: loss(situation, roster.size()) },
    }
}

/// Returns the dead voters to remove although no node can replace them: the fewest whose removal gives the highest
/// fault tolerance. Only voters that have been lost for [`super::Settings::shrink_after`] qualify.
fn shrink(situation: &Situation<'_>, roster: &Roster<'_>) -> Vec<NodeId> {
    let overdue = roster.voters.iter().filter(|voter| matches!(voter.state, VoterState::Lost { is_overdue: true, .. }));
    let allowed = roster.size().saturating_sub(situation.settings.min_size);
    let mut nodes: Vec<NodeId> = overdue.map(Voter::node).take(allowed).collect();
    let best = (0..=nodes.len()).min_by_key(|count| Reverse(roster.tolerance(0, &nodes[..*count])));
    nodes.truncate(best.unwrap_or(0));
    nodes
}

fn grow(situation: &Situation<'_>, roster: &Roster<'_>, rng: &mut Rng) -> Option<Proposal> {
    let (size, target) = (roster.size(), roster.target);
    let wanted = target.checked_sub(size).filter(|wanted| *wanted > 0)?;
    let voters = roster.staying(&[]);
    let place = |need| Placement { others: voters.clone(), replaces: None, need };
    let (mut added, mut obstacle) = pick_many(situation, roster, place(roster.repair_need), wanted, rng);
    // A fourth voter in three zones makes the group depend on one of them. A group that already tolerates a failure
    // therefore waits, as for a drain, until all well placed nodes are ready. A shrunken group has no time for that.
    let must_wait = |added: &[&NodeHint]| {
        roster.tolerance(0, &[]) > Some(0) && weakens(situation.settings, &voters, &[&voters[..], added].concat())
    };
    let ready = learners::with_data(situation, &added);
    if roster.is_shrunken() {
        added = learners::next_batch(situation, added);
    } else if !ready.is_empty() && !must_wait(&ready) {
        added = ready;
    } else if must_wait(&added) {
        (added, obstacle) = pick_many(situation, roster, place(Need::Drain), wanted, rng);
        added.retain(|_| obstacle == Obstacle::NoNode && roster.is_managed);
    }
    if planted::on(Bug::GrowthPrefersOwnZone) {
        let is_near = |to: &&NodeHint| to.zone == situation.own.zone && may_host(situation, roster, to);
        added = situation.nodes.hints().iter().find(is_near).map_or(added, |to| vec![to]);
    }
    if added.is_empty() {
        return Some(blocked(Reason::NoCandidate { wanted, obstacle }));
    }
    let reason = Reason::BelowTarget { size, target, loss: loss(situation, size) };
    // `roster.change` can reject the change while some members are unresponsive. In that case, try again with fewer new
    // members.
    loop {
        let action = roster.change(situation, &added, Vec::new());
        if action.is_ok() || added.len() == 1 {
            return Some(proposal(action, reason));
        }
        added.pop();
    }
}

fn drain(situation: &Situation<'_>, roster: &Roster<'_>, rng: &mut Rng) -> Option<Proposal> {
    let draining: Vec<&Voter<'_>> = roster.voters.iter().filter(|voter| voter.is_draining()).collect();
    let first = *draining.first()?;
    let leader = situation.own.node;
    if draining.iter().any(|voter| voter.node() == leader) {
        // Transfer leadership first, because a transfer is faster than an election after the node stops.
        let able = roster.voters.iter().filter(|voter| voter.node() != leader && voter.can_lead());
        let ready = leader_zone::ready_voters(situation, roster);
        let best = able.min_by_key(|voter| {
            let is_ready = ready.iter().any(|to| to.node == voter.node());
            (voter.is_degraded(), !is_ready, voter.hint.map(|hint| hint.leaders), voter.node())
        });
        if let Some(to) = best.map(Voter::node) {
            let reason = Reason::LeaderDraining { node: leader };
            return Some(Proposal { action: Action::TransferLeader { to }, reason });
        }
    }
    // Members above the target size need no replacement, but a lost voter replaces nobody. Each of the others gets its
    // own, so that a partial drain keeps the spread too.
    let kept = roster.voters.iter().filter(|voter| !matches!(voter.state, VoterState::Lost { .. })).count();
    let above = kept.or_bug(Bug::DeadVoterReplacesDrained, || roster.size()).saturating_sub(roster.target);
    let (surplus, replaced) = draining.split_at(above.min(draining.len()));
    let mut removed: Vec<NodeId> = surplus.iter().map(|voter| voter.node()).collect();
    let (mut added, mut obstacle) = (Vec::<&NodeHint>::new(), Obstacle::NoNode);
    for voter in replaced {
        let mut others = roster.staying(&[&removed[..], &[voter.node()]].concat());
        others = others.or_bug(Bug::DrainIgnoresZones, Vec::new);
        others.extend(&added);
        let need = if voter.is_failing() { roster.repair_need } else { Need::Drain };
        match pick_needed(situation, roster, &Placement { others, replaces: voter.hint, need }, rng) {
            Ok(to) => {
                added.push(to);
                removed.push(voter.node());
                if situation.group.load.bytes >= learners::SERIAL_COPY_BYTES {
                    break;
                }
            }
            Err(found) => obstacle = obstacle.min(found),
        }
    }
    if removed.is_empty() {
        return Some(blocked(Reason::NoCandidate { wanted: replaced.len(), obstacle }));
    }
    let reason = Reason::Draining { node: first.node() };
    Some(proposal(roster.change(situation, &added, removed), reason))
}

/// Proposes to finish a move to less busy nodes that a leader change has interrupted. A new leader tries this once.
///
/// A saturated leader can stall and be deposed while it sends snapshots. If its successors discarded the copies,
/// each of them would split its own group again.
fn finish_move(situation: &Situation<'_>, roster: &Roster<'_>, memory: &Damping) -> Option<Proposal> {
    let Situation { own, settings, .. } = *situation;
    let is_wanted =
        settings.switches.migrate && !settings.one_group_per_node() && own.load_permille >= BUSY_PERMILLE / 2;
    if !is_wanted || roster.learners.len() != roster.size() || roster.is_shrunken() || memory.has_operated() {
        return None;
    }
    let voters = roster.staying(&[]);
    let learners: Vec<&NodeHint> = roster.learners.iter().map(|node| situation.hint(*node)).collect::<Option<_>>()?;
    // Copying inflates a learner's measured load, so compare the work.
    let work = |hint: &NodeHint| hint.usage.map(|usage| usage.work as f64 / f64::from(usage.cpu_millicores.max(1)));
    let limit = work(own)? * MAX_LEARNER_WORK;
    let is_able =
        |to: &&NodeHint| to.takes_work() && to.free_disk_bytes > 0 && work(to).is_some_and(|work| work < limit);
    let crowding = |members: &[&NodeHint]| {
        let beside = |index: usize| Placement::beside(members[..index].to_vec());
        let each = members.iter().enumerate().map(|(index, member)| beside(index).crowding(member));
        each.fold((0, 0), |(zone, host), crowding| (zone + crowding.zone, host + crowding.host))
    };
    if !learners.iter().all(is_able) || settings.switches.zones && crowding(&learners) > crowding(&voters) {
        return None;
    }
    let to = learners.iter().min_by_key(|to| to.load_permille)?;
    let reason =
        Reason::Busier { from: own.node, from_permille: own.load_permille, to: to.node, to_permille: to.load_permille };
    let action = roster.change(situation, &learners, roster.voters.iter().map(Voter::node).collect()).ok()?;
    Some(Proposal { action, reason })
}

/// If several members share a zone or a host, proposes to move one of them to a less crowded place. Each move reduces
/// the pairs of members in one zone, or else the pairs on one host, so the moves end.
fn spread_domains(
    situation: &Situation<'_>,
    roster: &Roster<'_>,
    memory: &mut Damping,
    rng: &mut Rng,
) -> Option<Proposal> {
    let Situation { own, settings, now, .. } = *situation;
    let without = |hint: &NodeHint| Placement::beside(roster.staying(&[hint.node]));
    let members = roster.staying(&[]).into_iter().map(|hint| (without(hint).crowding(hint), hint));
    let mut crowded: Vec<_> = members.filter(|(crowding, _)| *crowding > Crowding::default()).collect();
    // While the settings of others are unknown, the switch is on only as a precaution, which justifies no copy.
    let is_wanted = roster.is_managed || own.settings.is_none_or(|shared| shared.zones);
    let holds = !crowded.is_empty() && settings.switches.zones && is_wanted;
    if !memory.has_held(Condition::DomainShared, holds, settings.damping, now, rng) {
        return None;
    }
    // Try the most crowded member first. Prefer a follower over the leader, and then the node with the most replicas.
    crowded.sort_by_key(|(crowding, hint)| Reverse((*crowding, hint.node != own.node, hint.replicas, hint.node)));
    // Equally crowded members of one zone have the same destinations.
    crowded.dedup_by(|(one, first), (other, second)| one == other && first.zone == second.zone);
    crowded.into_iter().find_map(|(crowding, leaves)| {
        let place = without(leaves);
        let comes = pick(situation, roster, &place, rng, |hint| place.crowding(hint) < crowding).ok()?;
        let action = roster.change(situation, &[comes], vec![leaves.node]).ok()?;
        let reason = if place.crowding(comes).zone < crowding.zone {
            Reason::ZoneShared { zone: leaves.zone.clone() }
        } else {
            Reason::HostShared { node: leaves.node }
        };
        Some(Proposal { action, reason })
    })
}

/// Proposes to remove surplus members.
fn shed(situation: &Situation<'_>, roster: &Roster<'_>, memory: &mut Damping, rng: &mut Rng) -> Option<Proposal> {
    let Situation { own, settings, now, .. } = *situation;
    let (size, target) = (roster.size(), roster.target);
    if settings.one_group_per_node() && roster.is_managed {
        if let Some((removed, neighbour)) = divide_split_members(situation, roster) {
            let action = roster.change(situation, &[], removed).ok()?;
            return Some(Proposal { action, reason: Reason::Twin { neighbour } });
        }
        return release(situation, roster, memory, rng);
    }
    if !memory.has_held(Condition::Surplus, size > target, settings.damping, now, rng) {
        return None;
    }
    let mut removed: Vec<NodeId> = Vec::new();
    while size - removed.len() > target {
        let place = Placement::beside(roster.staying(&removed));
        let staying = roster.voters.iter().filter(|voter| !removed.contains(&voter.node()));
        let worst = staying.max_by_key(|voter| {
            let crowding = voter.hint.map(|hint| place.crowding(hint)).unwrap_or_default();
            let fill = voter.hint.map(|hint| (hint.replicas, Reverse(hint.age)));
            // With demotions, the newest voters have only covered for the absence of others.
            let joined = roster.demotes.then_some(voter.member.incarnation);
            let is_follower = voter.node() != own.node;
            let is_spare = !voter.hint.is_some_and(|hint| leader_zone::is_sole_voter(settings, &place.others, hint));
            let is_down = !voter.is_alive();
            (is_follower || roster.demotes, is_down, crowding, is_spare, joined, is_follower, fill, voter.node())
        })?;
        removed.push(worst.node());
    }
    let action = roster.change(situation, &[], removed).ok()?;
    Some(Proposal { action, reason: Reason::Surplus { size, target } })
}

/// Proposes to remove a member whose node also hosts another group, if this group is above its minimum size. This
/// applies when each node should host only one group.
fn release(situation: &Situation<'_>, roster: &Roster<'_>, memory: &mut Damping, rng: &mut Rng) -> Option<Proposal> {
    let Situation { own, group, settings, now, .. } = *situation;
    let members = roster.voters.iter().filter_map(|voter| voter.hint);
    let limit = settings.max_replicas_per_node;
    // If two groups share a node, only one of them may remove it. If both did, the node would become idle and both
    // would add it again. The group with the lower ID removes the node, if that group has a member to spare.
    let neighbour_removes = |node: NodeId| {
        let neighbours = [Side::Successor, Side::Predecessor].into_iter().filter_map(|side| group.neighbour(side));
        let lower = neighbours.filter(|neighbour| neighbour.group < group.descriptor.group);
        lower
            .filter(|neighbour| neighbour.voters().count() > settings.min_size)
            .any(|neighbour| neighbour.voters().any(|voter| voter == node))
    };
    let shared = members
        .filter(|hint| hint.replicas > limit && !neighbour_removes(hint.node))
        .max_by_key(|hint| (hint.node != own.node, hint.replicas, hint.node));
    let spare = shared.filter(|_| roster.size() > settings.min_size);
    if !memory.has_held(Condition::Surplus, spare.is_some(), settings.damping, now, rng) {
        return None;
    }
    let spare = spare?;
    let action = roster.change(situation, &[], vec![spare.node]).ok()?;
    Some(Proposal { action, reason: Reason::Shared { node: spare.node, replicas: spare.replicas, limit } })
}

/// Divides the members between the two halves of a split. Returns the members that this group must remove, and the ID
/// of the other half. The half that comes first on the ring keeps the first of the [`halves`]. If the other half has
/// already shrunk, this group removes the members that the other half kept.
fn divide_split_members(
    situation: &Situation<'_>,
    roster: &Roster<'_>,
) -> Option<(Vec<NodeId>, crate::types::GroupId)> {
    let minimum = situation.settings.min_size;
    let mine: Vec<NodeId> = roster.voters.iter().map(Voter::node).collect();
    let half = mine.len() / 2;
    [Side::Successor, Side::Predecessor].into_iter().find_map(|side| {
        let neighbour = situation.group.neighbour(side)?;
        let theirs: Vec<NodeId> = neighbour.voters().collect();
        let removed = if theirs == mine && half >= minimum {
            let (first, second) = halves(situation, roster, &mine);
            if is_below(situation, side) { second } else { first }
        } else if theirs.iter().all(|node| mine.contains(node)) && mine.len() - theirs.len() >= minimum {
            theirs
        } else {
            return None;
        };
        Some((removed, neighbour.group))
    })
}

/// Divides the voters by node ID. If a half would then depend on one zone or host, divides each zone and host instead.
fn halves(situation: &Situation<'_>, roster: &Roster<'_>, voters: &[NodeId]) -> (Vec<NodeId>, Vec<NodeId>) {
    let ((lower, upper), mut all) = (voters.split_at(voters.len() / 2), roster.staying(&[]));
    let is_weak = [lower, upper].iter().any(|half| weakens(situation.settings, &all, &roster.staying(half)));
    if !is_weak || all.len() < voters.len() {
        return (lower.to_vec(), upper.to_vec());
    }
    all.sort_by(|one, other| one.location().cmp(&other.location()));
    let alternate = |first: usize| all.iter().skip(first).step_by(2).map(|hint| hint.node).collect();
    (alternate(1), alternate(0))
}

/// Returns true if this group precedes its neighbour on `side`. On a ring of two groups, the group with the lower ID
/// counts as the first.
fn is_below(situation: &Situation<'_>, side: Side) -> bool {
    let Situation { group, .. } = situation;
    if group.predecessor.group == group.successor.group {
        group.descriptor.group < group.successor.group
    } else {
        side == Side::Successor
    }
}

/// Proposes to add a node that hosts no replica, or to split the group if it already has the maximum number of members.
/// This applies only when each node should host one group.
fn split_at_maximum(
    situation: &Situation<'_>,
    roster: &Roster<'_>,
    memory: &mut Damping,
    rng: &mut Rng,
) -> Option<Proposal> {
    let Situation { group, nodes, settings, now, .. } = *situation;
    if !settings.one_group_per_node() {
        return None;
    }
    let idle = nodes.fewest_replicas() == Some(0);
    if !memory.has_held(Condition::Idle, idle || roster.size() > settings.full_size(), settings.damping, now, rng) {
        return None;
    }
    let (size, maximum) = (roster.size(), settings.full_size());
    if size < maximum {
        let place = Placement::beside(roster.staying(&[]));
        let joins = pick(situation, roster, &place, rng, |hint| hint.replicas == 0).ok()?;
        let action = roster.change(situation, &[joins], Vec::new()).ok()?;
        return Some(Proposal { action, reason: Reason::JoiningNode { node: joins.node } });
    }
    let can_split = roster.is_managed && size >= 2 * settings.min_size && group.load.keys > 1;
    let by = if group.load.operations_per_second > 0 { Measure::Operations } else { Measure::Bytes };
    can_split.then_some(Proposal { action: Action::Split { by }, reason: Reason::AtMaximum { size, maximum } })
}

/// Proposes a merge with the successor group if that group has stayed below the minimum number of voters because no
/// node could join it.
fn merge_thin(situation: &Situation<'_>, roster: &Roster<'_>, memory: &mut Damping, rng: &mut Rng) -> Option<Proposal> {
    let Situation { group, nodes, settings, now, .. } = *situation;
    let minimum = settings.min_size;
    let thin = group.neighbour(Side::Successor).filter(|successor| {
        let theirs: Vec<NodeId> = successor.voters().collect();
        // The merged group keeps this group's members. A merge therefore helps only if this group has at least the
        // minimum size, or if the merge frees nodes of the successor that can then join this group.
        let frees = theirs.iter().any(|node| !roster.has(*node) && situation.hint(*node).is_some_and(NodeHint::usable));
        theirs.len() < minimum
            && successor.has_live_majority(nodes)
            && (roster.size() >= minimum || (roster.size() >= theirs.len() && frees))
    });
    // Do not merge if a node could join the undersized successor instead.
    let fillable = thin.is_some() && nodes.hints().iter().any(|hint| may_host(situation, roster, hint));
    // A merge first moves the successor's replicas to this group's nodes, so all of these nodes must be alive.
    let alive = roster.voters.iter().all(Voter::is_alive);
    let holds = thin.is_some_and(|thin| may_align(situation, roster, thin)) && !fillable && alive;
    let held = memory.has_held(Condition::ThinSuccessor, holds, settings.merge_damping, now, rng);
    let successor = thin.filter(|_| held)?;
    let reason = Reason::ThinSuccessor { size: successor.voters().count(), minimum };
    Some(Proposal { action: Action::Merge { successor: successor.group }, reason })
}
