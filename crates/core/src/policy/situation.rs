//! The combined inputs of one policy decision.

use super::budget::Budget;
use super::facts::GroupFacts;
use super::nodes::{NodeHint, Nodes};
use super::settings::Settings;
use crate::time::Instant;
use crate::types::NodeId;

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
    /// The current time on the node's boot clock. The times in the node hints use the same clock.
    pub now: Instant,
}

impl<'a> Situation<'a> {
    pub(super) fn hint(&self, node: NodeId) -> Option<&'a NodeHint> {
        if node == self.own.node { Some(self.own) } else { self.nodes.get(node) }
    }
}
