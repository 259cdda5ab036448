//! The interface through which the policies read the state of their node.

use super::facts::{Busy, GroupLoad, Replication};
use super::sampler::Sampler;
use crate::group::{Descriptor, Links};
use crate::ring::Position;
use crate::types::{GroupId, NodeId};

/// The applied state of a group that this node leads.
#[derive(Clone, Debug)]
pub struct LedGroup {
    /// The group's members and range.
    pub descriptor: Descriptor,
    /// The group's ring neighbours.
    pub links: Links,
    /// The number of user keys.
    pub keys: u64,
    /// Bytes of user keys and values.
    pub bytes: u64,
    /// The group's [`super::Measure::Sessions`].
    pub session_permille: u64,
    /// The number of idempotency records.
    pub idempotency_records: u64,
    /// The operation that the group is busy with, if any.
    pub busy: Option<Busy>,
    /// The state of the learners and of the membership change.
    pub replication: Replication,
    /// The voters that could not take over the leadership at once.
    pub lagging: Vec<NodeId>,
    /// The loads that the leaders of the predecessor and the successor reported.
    pub neighbour_loads: [Option<GroupLoad>; 2],
}

/// The runner's read-only view of its node.
pub trait Host {
    /// Returns the node's ID.
    fn id(&self) -> NodeId;
    /// Returns the groups that the node leads.
    fn led(&self) -> Vec<GroupId>;
    /// Returns the state of a group, if the node leads it.
    fn group(&self, group: GroupId) -> Option<LedGroup>;
    /// Returns the locally hosted group that owns a position.
    fn owner(&self, position: &Position) -> Option<GroupId>;
    /// Returns a sample of the positions of recent operations on a group.
    fn sample(&self, group: GroupId) -> Sampler;
    /// Returns up to [`super::MAX_MEMBER_SETS`] member sets. They can belong to any group in the cluster.
    fn member_sets(&self) -> Vec<Vec<NodeId>>;
}
