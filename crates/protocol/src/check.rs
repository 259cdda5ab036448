//! The commands of replica checks, in which the voters of a group compare digests of their state.

use crate::codec_enum;
use crate::types::{GroupId, NodeId, Slot};

/// A logged step of a check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckStep {
    /// Begins a check at this entry's slot. It replaces the group's previous check.
    Start,
    /// Publishes a voter's digest.
    Report {
        /// The checked group. After a range change, the report can be in the log of a neighbour.
        group: GroupId,
        /// The slot of the `Start`.
        slot: Slot,
        /// The voter.
        node: NodeId,
        /// The digest of the voter's state at `slot`.
        digest: u128,
    },
}

codec_enum!(CheckStep { 1 => Start, 2 => Report { group, slot, node, digest } });
