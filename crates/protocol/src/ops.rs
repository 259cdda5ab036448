//! The types with which clients request and observe group operations: range transfers and unsafe recovery.

use crate::group::Link;
use crate::ring::KeyRange;
use crate::types::{ConfigurationVersion, GroupId, NodeId, RangeVersion, ReplicaName, Slot};
use crate::{codec_enum, codec_struct};
use std::fmt;

/// One of the two neighbours of a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Side {
    /// The group whose range ends where this group's range starts.
    Predecessor,
    /// The group whose range starts where this group's range ends.
    Successor,
}

codec_enum!(Side { 1 => Predecessor, 2 => Successor });

/// The id of a range transfer: the coordinating group and the slot of its `TransferBegin` entry. The id is unique,
/// because it is used only after that entry is decided.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct OperationId {
    /// The coordinating group.
    pub coordinator: GroupId,
    /// The slot of the `TransferBegin` entry.
    pub slot: Slot,
}

codec_struct!(OperationId { coordinator, slot });

impl fmt::Display for OperationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.coordinator, self.slot)
    }
}

/// The limit on claims in one recovery request.
pub const MAX_CLAIMS: usize = 4096;

/// A statement that a group owned a range at a given range version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Claim {
    /// The owner.
    pub group: GroupId,
    /// Version of `range`.
    pub range_version: RangeVersion,
    /// The claimed range.
    pub range: KeyRange,
    /// True if the group is believed to have a live majority. If false, this claim does not stop a recovery from taking
    /// the claimed range.
    pub lives: bool,
}

codec_struct!(Claim { group, range_version, range, lives });

impl Claim {
    /// Creates the claim that a link implies.
    #[must_use]
    pub fn of(Link { group, range_version, range, .. }: Link, lives: bool) -> Self {
        Self { group, range_version, range, lives }
    }
}

/// A request for the unsafe recovery of a group that has permanently lost its majority.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct RecoveryOrder {
    /// The nodes of the surviving voters, including the node that receives the request.
    pub survivors: Vec<NodeId>,
    /// The known statements of which group owned which range, at most [`MAX_CLAIMS`]. The recovery does not take a
    /// range from a live group whose claim is newer than the survivors' state.
    pub claims: Vec<Claim>,
    /// The version of the group's newest known configuration.
    pub configuration_version: ConfigurationVersion,
    /// The voters of the configuration with version `configuration_version`, except nodes that report having left the
    /// group. A former voter that is missing from this list counts as already removed, not as lost.
    pub voters: Vec<NodeId>,
    /// The reachable replica with the highest decided slot, and that slot. The replica can be a voter or a learner.
    pub ahead: Option<(ReplicaName, Slot)>,
    /// If set, the request is a dry run. It only asks whether the recovery could proceed if the listed nodes were
    /// fenced.
    pub asks_for: Option<Vec<NodeId>>,
}

codec_struct!(RecoveryOrder { survivors, claims, configuration_version, voters, ahead, asks_for });
