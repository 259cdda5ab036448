//! The latency policy: moves leadership to the member with the shortest round trip to a majority.
//!
//! Apart from disk time, this round trip determines the write latency. The policy compares the round trips of all
//! members that could lead. Round-trip times from this node are measured locally. For other pairs of nodes, the policy
//! uses the gossiped times between their zones. Leadership moves only if the gain reaches a configured margin.
//! [`super::load`] never moves leadership to a member that is slower by that margin, so the two policies do not undo
//! each other's moves.
//!
//! If there is a leader zone, the policy only chooses among the voters outside it, while no voter inside is ready.

use super::damping::{Condition, Damping};
use super::roster::{Roster, Voter};
use super::{Action, Proposal, Reason, Settings, Situation, leader_zone};
use crate::rng::Rng;
use crate::types::NodeId;
use std::time::Duration;

/// Returns the round-trip time between two members.
fn round_trip(situation: &Situation<'_>, one: &Voter<'_>, other: &Voter<'_>) -> Option<Duration> {
    let measured = situation.group.round_trips.between(one.node(), other.node());
    measured.or_else(|| one.hint?.round_trip(other.hint?))
}

/// Returns the time that `leader` needs for a round trip to a majority of the voters. Returns `None` if too few
/// round-trip times are known.
fn cost(situation: &Situation<'_>, roster: &Roster<'_>, leader: NodeId) -> Option<Duration> {
    let leader = roster.voters.iter().find(|voter| voter.node() == leader)?;
    let alive = roster.voters.iter().filter(|voter| voter.is_alive());
    let mut to_others: Vec<Duration> = alive.filter_map(|voter| round_trip(situation, leader, voter)).collect();
    to_others.sort_unstable();
    to_others.get(roster.size() / 2).copied()
}

/// Returns true if the improvement from `from` to `to` reaches both the absolute and the relative threshold.
pub(super) fn is_gain(settings: &Settings, from: Duration, to: Duration) -> bool {
    let part = from.saturating_mul(settings.latency_gain_permille) / 1000;
    let gain = from.saturating_sub(to);
    !gain.is_zero() && gain >= settings.latency_gain.max(part)
}

fn is_in_leader_zone(situation: &Situation<'_>, node: NodeId) -> bool {
    situation.hint(node).is_some_and(|hint| situation.settings.is_leader_zone(&hint.zone))
}

/// Returns true if this policy would not move leadership away from `node`.
pub(super) fn is_near(situation: &Situation<'_>, roster: &Roster<'_>, node: NodeId) -> bool {
    let able = roster.voters.iter().filter(|voter| voter.may_lead()).map(Voter::node).chain([situation.own.node]);
    let outside = able.filter(|node| !is_in_leader_zone(situation, *node));
    let least = outside.filter_map(|node| cost(situation, roster, node)).min();
    is_in_leader_zone(situation, node)
        || least
            .zip(cost(situation, roster, node))
            .is_none_or(|(least, there)| !is_gain(situation.settings, there, least))
}

pub(super) fn propose(
    situation: &Situation<'_>,
    roster: &Roster<'_>,
    memory: &mut Damping,
    rng: &mut Rng,
) -> Option<Proposal> {
    let Situation { own, settings, now, .. } = *situation;
    let applies = !settings.is_leader_zone(&own.zone) && leader_zone::ready_voters(situation, roster).is_empty();
    let here = cost(situation, roster, own.node).filter(|_| applies);
    let able = roster.voters.iter().filter(|voter| voter.may_lead()).map(Voter::node);
    let outside = able.filter(|node| !is_in_leader_zone(situation, *node));
    let costs = outside.filter_map(|node| Some((cost(situation, roster, node)?, node)));
    let best = here.zip(costs.min()).filter(|(here, (there, _))| is_gain(situation.settings, *here, *there));
    if !memory.has_held(Condition::DistantLeader, best.is_some(), settings.damping, now, rng) {
        return None;
    }
    let (here, (there, to)) = best?;
    Some(Proposal { action: Action::TransferLeader { to }, reason: Reason::Nearer { here, there } })
}
