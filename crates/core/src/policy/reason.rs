//! The reasons for policy proposals, as recorded and shown to operators.

use super::facts::{Measure, Side};
use super::loss::Loss;
use super::placement::Obstacle;
use crate::types::{GroupId, NodeId};
use std::fmt;
use std::time::Duration;

/// The reason for a proposal. [`Reason::name`] is for metrics and filters, and `Display` is for people.
#[derive(Clone, PartialEq, Debug)]
#[allow(missing_docs, reason = "the `Display` texts explain the fields")]
pub enum Reason {
    /// A member has been dead for the configured time.
    MemberLost { node: NodeId, silent_for: Duration, loss: Loss },
    /// A member is dead, and a node with an empty disk has taken its address.
    MemberSuperseded { node: NodeId, successor: NodeId },
    /// A voter's node is shutting down.
    MemberStopping { node: NodeId },
    /// A demoted member has returned after its replacement.
    MemberReturned { node: NodeId },
    /// The group has too few members.
    BelowTarget { size: usize, target: usize, loss: Loss },
    /// A member's node is draining.
    Draining { node: NodeId },
    /// The leader's node is draining.
    LeaderDraining { node: NodeId },
    /// The leader's node is much slower than its peers.
    LeaderDegraded { node: NodeId },
    /// A learner is left over from a failed membership change or a demotion.
    LeftoverLearner { node: NodeId },
    /// Several members share a zone, although one of them could move to a zone with fewer members.
    ZoneShared { zone: String },
    /// A member shares its host with another member, although it could move to a host with fewer members.
    HostShared { node: NodeId },
    /// The group has too many members.
    Surplus { size: usize, target: usize },
    /// The two groups that resulted from a split still share members, although each node should host only one group.
    /// Each group must remove the members that will stay in the other group.
    Twin { neighbour: GroupId },
    /// A member's node hosts more replicas than the limit allows.
    Shared { node: NodeId, replicas: u32, limit: u32 },
    /// The successor has too few members, and no node is available to join it.
    ThinSuccessor { size: usize, minimum: usize },
    /// The group has reached its maximum size.
    AtMaximum { size: usize, maximum: usize },
    /// A node hosts no replica.
    JoiningNode { node: NodeId },
    /// The group exceeds a split threshold.
    Hot { by: Measure, value: u64, threshold: u64 },
    /// The group and its successor together are below the merge thresholds.
    Cold { bytes: u64, operations_per_second: u64 },
    /// A neighbour has far more load. Both loads are in thousandths of the split threshold.
    Unequal { side: Side, own_permille: u64, neighbour_permille: u64 },
    /// A member's node hosts more replicas than another node.
    Fuller { from: NodeId, from_replicas: u32, to: NodeId, to_replicas: u32 },
    /// A member's node is busier than another node.
    Busier { from: NodeId, from_permille: u32, to: NodeId, to_permille: u32 },
    /// A member's node holds more data than another node.
    Heavier { from: NodeId, from_bytes: u64, to: NodeId, to_bytes: u64 },
    /// A member's disk is much fuller than another node's disk.
    DiskFilling { from: NodeId, from_permille: u32, to: NodeId, to_permille: u32 },
    /// This node leads more groups than another voter's node.
    TopHeavy { leaders_here: u32, leaders_there: u32 },
    /// The leader is outside the leader zone.
    OutsideZone { zone: String },
    /// The group has no voter in the leader zone.
    NoVoterInZone { zone: String },
    /// This node is busier than another voter's node.
    BusierLeader { here_permille: u32, there_permille: u32 },
    /// This node is busier than another voter's node, and the group has too much load to move as a whole.
    Share { here_permille: u32, there_permille: u32 },
    /// Blocked: no boundary divides the group's operations.
    Indivisible,
    /// Another member has a shorter round trip to a majority than the leader has.
    Nearer { here: Duration, there: Duration },
    /// Moving a replica shortens the round trip to a majority.
    DistantMajority { before: Duration, after: Duration },
    /// Blocked: no node is eligible, or a better placed node is worth waiting for.
    NoCandidate { wanted: usize, obstacle: Obstacle },
    /// Blocked: too few members would remain.
    TooSmall { left: usize, least: usize },
    /// Blocked: the remaining members would have no live majority.
    NoMajorityLeft,
    /// Blocked: the group would tolerate fewer failures, because a member that stays does not respond.
    LowersTolerance { before: usize, after: usize },
}

impl Reason {
    /// Returns true if the group needs a new voter.
    pub(super) const fn needs_voter(&self) -> bool {
        matches!(
            self,
            Self::MemberLost { .. } | Self::MemberSuperseded { .. } | Self::BelowTarget { .. } | Self::Draining { .. }
        )
    }

    /// Returns the reason's stable name.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::MemberLost { .. } | Self::MemberSuperseded { .. } => "member_lost",
            Self::MemberStopping { .. } => "member_stopping",
            Self::MemberReturned { .. } => "member_returned",
            Self::BelowTarget { .. } => "below_target",
            Self::Draining { .. } => "draining",
            Self::LeaderDraining { .. } => "leader_draining",
            Self::LeaderDegraded { .. } => "leader_degraded",
            Self::LeftoverLearner { .. } => "leftover_learner",
            Self::ZoneShared { .. } => "zone_shared",
            Self::HostShared { .. } => "host_shared",
            Self::Surplus { .. } => "surplus",
            Self::Twin { .. } => "twin",
            Self::Shared { .. } => "shared",
            Self::ThinSuccessor { .. } => "thin_successor",
            Self::AtMaximum { .. } => "at_maximum",
            Self::JoiningNode { .. } => "joining_node",
            Self::Hot { .. } => "hot",
            Self::Cold { .. } => "cold",
            Self::Unequal { .. } => "unequal",
            Self::Fuller { .. } => "fuller",
            Self::Busier { .. } => "busier",
            Self::TopHeavy { .. } => "top_heavy",
            Self::OutsideZone { .. } => "outside_leader_zone",
            Self::NoVoterInZone { .. } => "no_voter_in_leader_zone",
            Self::BusierLeader { .. } => "busier_leader",
            Self::Heavier { .. } => "heavier",
            Self::DiskFilling { .. } => "disk_filling",
            Self::Share { .. } => "share",
            Self::Indivisible => "indivisible",
            Self::Nearer { .. } => "nearer",
            Self::DistantMajority { .. } => "distant_majority",
            Self::NoCandidate { .. } => "no_candidate",
            Self::TooSmall { .. } => "too_small",
            Self::NoMajorityLeft => "no_majority_left",
            Self::LowersTolerance { .. } => "lowers_tolerance",
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MemberLost { node, silent_for, loss } => {
                write!(f, "node {node} has been dead for {} s; {loss}", silent_for.as_secs())
            }
            Self::MemberSuperseded { node, successor } => {
                write!(f, "node {node} is dead, and node {successor} has started at its address with an empty disk")
            }
            Self::MemberStopping { node } => write!(f, "node {node} is shutting down"),
            Self::MemberReturned { node } => write!(f, "node {node} has returned with its data"),
            Self::BelowTarget { size, target, loss } => write!(f, "the group has {size} of {target} members; {loss}"),
            Self::Draining { node } => write!(f, "node {node} is draining"),
            Self::LeaderDraining { node } => write!(f, "the leader's node {node} is draining"),
            Self::LeaderDegraded { node } => write!(f, "the leader's node {node} is much slower than its peers"),
            Self::LeftoverLearner { node } => {
                write!(f, "node {node} is a learner, but no membership change is running")
            }
            Self::ZoneShared { zone } => write!(f, "several members share zone {zone}, and a better zone is available"),
            Self::HostShared { node } => {
                write!(f, "node {node} shares its host with another member, and a better host is available")
            }
            Self::Surplus { size, target } => write!(f, "{size} members exceed the target of {target}"),
            Self::Twin { neighbour } => {
                write!(f, "group {neighbour} came from the same split and has the same members")
            }
            Self::Shared { node, replicas, limit } => {
                write!(f, "node {node} hosts {replicas} replicas, more than {limit}")
            }
            Self::ThinSuccessor { size, minimum } => {
                write!(f, "the successor has {size} members, fewer than {minimum}, and no node can join it")
            }
            Self::AtMaximum { size, maximum } => write!(f, "the group has {size} members; the maximum is {maximum}"),
            Self::JoiningNode { node } => write!(f, "node {node} hosts no replica"),
            Self::Hot { by: Measure::Operations, value, threshold } => {
                write!(f, "{value} operations/s exceed the split threshold of {threshold}")
            }
            Self::Hot { by: Measure::Bytes, value, threshold } => {
                write!(f, "{value} bytes exceed the split threshold of {threshold}")
            }
            Self::Hot { by: Measure::Sessions, value, threshold } => {
                let (value, threshold) = (value / 10, threshold / 10);
                write!(f, "sessions use {value} % of their limit, and the split threshold is {threshold} %")
            }
            Self::Cold { bytes, operations_per_second } => {
                write!(f, "the group and its successor total {bytes} bytes and {operations_per_second} operations/s")
            }
            Self::Unequal { side, own_permille, neighbour_permille } => {
                let side = match side {
                    Side::Predecessor => "predecessor",
                    Side::Successor => "successor",
                };
                let (theirs, own) = (neighbour_permille / 10, own_permille / 10);
                write!(f, "the {side} is at {theirs} % of the split limit, this group at {own} %")
            }
            Self::Fuller { from, from_replicas, to, to_replicas } => {
                write!(f, "node {from} hosts {from_replicas} replicas, node {to} only {to_replicas}")
            }
            Self::Busier { from, from_permille, to, to_permille } => {
                write!(f, "node {from} is {} % busy, node {to} only {} %", from_permille / 10, to_permille / 10)
            }
            Self::TopHeavy { leaders_here, leaders_there } => {
                write!(f, "this node leads {leaders_here} groups, another voter only {leaders_there}")
            }
            Self::OutsideZone { zone } => write!(f, "zone {zone} is preferred for leaders"),
            Self::NoVoterInZone { zone } => write!(f, "zone {zone} is preferred for leaders, but has no voter"),
            Self::BusierLeader { here_permille, there_permille } => {
                write!(f, "this node is {} % busy, another voter only {} %", here_permille / 10, there_permille / 10)
            }
            Self::Heavier { from, from_bytes, to, to_bytes } => {
                write!(f, "node {from} holds {from_bytes} bytes, node {to} only {to_bytes}")
            }
            Self::DiskFilling { from, from_permille, to, to_permille } => {
                let (fuller, emptier) = (from_permille / 10, to_permille / 10);
                write!(f, "the disk of node {from} is {fuller} % full, that of node {to} only {emptier} %")
            }
            Self::Share { here_permille, there_permille } => {
                let (here, there) = (here_permille / 10, there_permille / 10);
                write!(f, "this node is {here} % busy, another voter {there} %, so they share the group")
            }
            Self::Indivisible => f.write_str("no boundary divides the operations, because one key takes most of them"),
            Self::Nearer { here, there } => {
                write!(f, "round trips of {} µs instead of {} µs", there.as_micros(), here.as_micros())
            }
            Self::DistantMajority { before, after } => {
                write!(f, "the round trip to a majority falls from {} to {} µs", before.as_micros(), after.as_micros())
            }
            Self::NoCandidate { wanted: 1, obstacle } => write!(f, "a node is needed, but {obstacle}"),
            Self::NoCandidate { wanted, obstacle } => write!(f, "{wanted} nodes are needed, but {obstacle}"),
            Self::TooSmall { left, least } => write!(f, "{left} members would be left, fewer than {least}"),
            Self::NoMajorityLeft => f.write_str("the remaining members would have no live majority"),
            Self::LowersTolerance { before, after } => {
                write!(f, "a member is down, so the group would tolerate {after} further failures instead of {before}")
            }
        }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { size, median_lifetime, repair_time, probability } = self;
        let (lifetime, repair) = (median_lifetime.as_secs(), repair_time.as_secs());
        write!(
            f,
            "at a median lifetime of {lifetime} s, {size} members lose their majority within one repair of \
             {repair} s with probability {probability:.1e}"
        )
    }
}
