//! Placement policies: decide from replicated state and gossip hints when a group repairs, splits, merges or moves.
//!
//! ```text
//!  replicated state        gossip hints             settings     damping state
//!  (own group, links)      (alive, zone, load …)                 and budget
//!          \                     |                     |               /
//!           `------------------- decide(now, rng) --------------------´
//!                                   |
//!               proposals, most urgent first, each with its reason
//! ```
//!
//! Each leader periodically calls [`decide`] for its own group and executes the first actionable proposal. Safety does
//! not depend on the policies: a proposal runs as an ordinary admin operation, which is validated again and may fail. A
//! stale or wrong hint costs at most a needless move.
//!
//! Three policies make proposals, in this order:
//!
//! 1. [`resilience`] keeps enough live members, in distinct zones and off draining nodes.
//! 2. [`load`] splits large and hot groups, merges cold groups, and spreads replicas, bytes and leaders evenly.
//! 3. [`latency`] moves leadership to a member with short round trips.
//!
//! Measured load is balanced per node, not per group: `plan.rs` divides the node's groups among less busy nodes, and
//! `balancer.rs` decides when to do so. [`Runner`] drives both kinds of policy, in the node and in the simulator.
//!
//! Four mechanisms prevent flapping and conflicts between groups:
//!
//! - *Damping*: a condition must hold for some time, with jitter so that leaders do not all act at once.
//! - *Hysteresis*: an action leaves its measure far from the threshold of the opposite action.
//! - *Cool-down*: a group pauses after each operation.
//! - *Budget*: the leaders on one node share a [`Budget`], half of which is reserved for repairs.

mod absence;
mod balancer;
mod capacity;
mod facts;
pub mod latency;
pub mod load;
pub mod loss;
mod median;
mod memory;
mod nodes;
mod place;
mod plan;
mod reason;
pub mod resilience;
mod roster;
mod runner;
mod settings;
mod spread;
mod traffic;

pub use absence::{Absence, AbsenceRecords, Absences};
pub use balancer::Blocked;
pub use capacity::MAX_MEMBER_SETS;
pub use facts::{Busy, GroupFacts, GroupLoad, Measure, Neighbour, RoundTrips, Side};
pub use median::{HotSpot, SAMPLES, Sampler, is_leader_sample};
pub use memory::{Budget, Condition, Memory, Outcome};
pub use nodes::{BUSY_PERMILLE, Health, NodeHint, Nodes, Usage};
pub use place::incoming_limit;
pub use reason::Reason;
pub use runner::{Boundary, Command, Decision, Host, LedGroup, POLL_INTERVAL, Runner};
pub use settings::{Settings, SettingsError, Switches};
pub use traffic::{Meter, ReplicaCounters, Traffic};

use crate::rng::Rng;
use crate::time::Instant;
use crate::types::{GroupId, NodeId};
use roster::Roster;

/// An action that a policy can propose for a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Change the members in one step.
    ChangeMembers {
        /// Nodes that become voters, with their peer addresses.
        add: Vec<(NodeId, String)>,
        /// The members to remove.
        remove: Vec<NodeId>,
    },
    /// Transfer leadership to another voter.
    TransferLeader {
        /// The new leader.
        to: NodeId,
    },
    /// Split the group into halves of equal load. The runner chooses the boundary.
    Split {
        /// The measure to halve.
        by: Measure,
    },
    /// Merge the successor into this group.
    Merge {
        /// The group that is merged away.
        successor: GroupId,
    },
    /// Transfer the adjacent part of a neighbour's range to this group. The runner chooses the boundary.
    Repartition {
        /// The side on which this group's range grows.
        toward: Side,
        /// The measure to balance.
        by: Measure,
        /// The share of the neighbour's load to transfer, in thousandths.
        take_permille: u16,
    },
    /// An action is needed but blocked. The proposal's reason explains why.
    Nothing,
}

impl Action {
    /// Returns true unless the action is [`Action::Nothing`].
    #[must_use]
    pub fn is_order(&self) -> bool {
        *self != Self::Nothing
    }
}

/// An action that a policy proposes, with its reason.
#[derive(Clone, PartialEq, Debug)]
pub struct Proposal {
    /// The proposed action.
    pub action: Action,
    /// The reason, which is recorded and shown to operators.
    pub reason: Reason,
}

/// The inputs of a policy decision.
#[derive(Clone, Copy, Debug)]
pub struct Situation<'a> {
    /// The group to decide about.
    pub group: &'a GroupFacts<'a>,
    /// The current state of this node, which leads the group.
    pub own: &'a NodeHint,
    /// The gossip hints about the cluster's nodes.
    pub nodes: &'a Nodes,
    /// The policy settings.
    pub settings: &'a Settings,
    /// This node's operation budget.
    pub budget: &'a Budget,
    /// The current time on the node's boot clock, which the times in the hints also use.
    pub now: Instant,
}

impl<'a> Situation<'a> {
    fn hint(&self, node: NodeId) -> Option<&'a NodeHint> {
        if node == self.own.node { Some(self.own) } else { self.nodes.get(node) }
    }
}

/// Returns the proposals for a group, most urgent first. The caller executes at most one, and reports it with
/// [`Memory::started`], [`Memory::ended`] and [`Budget::take`].
///
/// A busy group proposes nothing, and its damping timers are reset because the operation will change its load. As an
/// exception, dead members are replaced during the alignment for a range transfer, which might otherwise never finish.
#[must_use]
pub fn decide(situation: &Situation<'_>, memory: &mut Memory, rng: &mut Rng) -> Vec<Proposal> {
    let Situation { group, settings, budget, now, .. } = *situation;
    if group.busy.is_some() {
        memory.forget_conditions();
    }
    if group.busy.is_some_and(|busy| busy != Busy::Aligning) {
        return Vec::new();
    }
    let roster = Roster::new(situation, memory, rng);
    if !memory.may_repair(now) || !budget.allows(settings, now, true) || !roster.has_majority() {
        return Vec::new();
    }
    if group.busy.is_some() {
        let lost = settings.switches.resilience.then(|| resilience::replace_lost(situation, &roster, rng));
        return lost.flatten().filter(|proposal| proposal.action.is_order()).into_iter().collect();
    }
    let mut proposals = Vec::new();
    if settings.switches.resilience {
        proposals.extend(resilience::repair(situation, &roster, rng));
    }
    // A repair excludes all other proposals, because it changes their inputs.
    let repairing = proposals.iter().any(|proposal| proposal.action.is_order());
    // A new member, or a node of release 53e02bc, would count the absence of an unknown member from zero.
    let stays = roster.waits_for_news();
    if repairing || stays || !memory.may_try(now) || memory.rests(settings, now) || !budget.allows(settings, now, false)
    {
        return proposals;
    }
    if settings.switches.resilience {
        proposals.extend(resilience::tidy(situation, &roster, memory, rng));
    }
    proposals.extend(load::propose(situation, &roster, memory, rng));
    if settings.switches.latency {
        proposals.extend(latency::propose(situation, &roster, memory, rng));
    }
    // Actionable proposals come before proposals that only report a blocked action.
    proposals.sort_by_key(|proposal| !proposal.action.is_order());
    proposals
}

#[cfg(test)]
mod tests;
