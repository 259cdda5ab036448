//! Moves leadership off a [degraded](crate::degradation) node.

use super::nodes::random_below;
use super::roster::{Roster, Voter};
use super::{Action, Proposal, Reason, Situation, latency, leader_zone};
use crate::rng::Rng;
use crate::types::NodeId;

/// Proposes to transfer leadership to a healthy voter, preferably one that the other policies would keep. The choice is
/// random, which spreads the node's groups and lets a retry avoid a voter that cannot catch up.
pub(super) fn propose(situation: &Situation<'_>, roster: &Roster<'_>, rng: &mut Rng) -> Option<Proposal> {
    let node = situation.own.node;
    let able = roster.voters.iter().filter(|voter| voter.node() != node && voter.may_lead()).map(Voter::node);
    let (near, far): (Vec<NodeId>, Vec<NodeId>) = able.partition(|to| latency::is_near(situation, roster, *to));
    let ready = leader_zone::ready_voters(situation, roster).into_iter().map(|to| to.node).collect();
    let candidates = [ready, near, far].into_iter().find(|nodes| !nodes.is_empty()).unwrap_or_default();
    let to = *candidates.get(random_below(rng, candidates.len()))?;
    Some(Proposal { action: Action::TransferLeader { to }, reason: Reason::LeaderDegraded { node } })
}
