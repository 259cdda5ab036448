//! Policy outputs: the proposed actions.

use super::facts::{Measure, Side};
use super::reason::Reason;
use crate::types::{GroupId, NodeId};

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
    /// Turn voters into learners.
    Demote {
        /// The voters.
        nodes: Vec<NodeId>,
    },
    /// Transfer leadership to another voter.
    TransferLeader {
        /// The new leader.
        to: NodeId,
    },
    /// Split the group into halves of equal load. The runner chooses the boundary.
    Split {
        /// The quantity that the split divides evenly: request rate or stored bytes.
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
    pub fn is_actionable(&self) -> bool {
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
