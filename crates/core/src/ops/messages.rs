//! The messages between groups.
//!
//! A request goes to all known members of the other group, but only that group's leader handles it. The reply goes to
//! the requester. Messages may be lost, duplicated and delayed, so each is self-contained and is checked against the
//! receiver's applied state.

use super::{OperationId, Prepare, SealedRange};
use crate::group::{Configuration, Descriptor, Link};
use crate::policy::GroupLoad;
use crate::types::{GroupId, NodeId, OperationCounter, RangeVersion, Slot};
use crate::{codec_enum, codec_struct};

/// A message with its sending and receiving groups.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupEnvelope {
    /// The sending group.
    pub from: GroupId,
    /// The receiving group.
    pub to: GroupId,
    /// The payload.
    pub message: GroupMessage,
}

codec_struct!(GroupEnvelope { from, to, message });

/// The source group's vote on a range transfer.
#[expect(clippy::large_enum_variant, reason = "there are few of them at any time")]
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Vote {
    /// The source has sealed the range.
    Yes {
        /// The metadata of the sealed range.
        sealed_range: SealedRange,
    },
    /// The source group rejects the transfer, because it is busy or its versions no longer match those in the vote
    /// request.
    No {
        /// A human-readable reason.
        reason: String,
    },
}

codec_enum!(Vote { 1 => Yes { sealed_range }, 2 => No { reason } });

/// The status of a range transfer at its coordinator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransferStatus {
    /// The outcome is not available yet.
    Undecided,
    /// The transfer was committed.
    Committed {
        /// The slot of the commit in the coordinator's log.
        at: Slot,
    },
    /// The transfer was aborted.
    Aborted,
}

codec_enum!(TransferStatus { 1 => Undecided, 2 => Committed { at }, 3 => Aborted });

/// A message between the leaders of two groups.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GroupMessage {
    /// Requests the group's current state before a range transfer.
    Inspect,
    /// The reply to `Inspect`, from the leader's applied state.
    Inspected {
        /// Range and members, with their versions.
        link: Link,
        /// The group's operation counter.
        operations: OperationCounter,
        /// The group's leader.
        leader: NodeId,
        /// True if a group operation or a membership change is in progress.
        busy: bool,
    },
    /// Asks the group to adopt the sender's members and leader.
    Align {
        /// The nodes, with their peer addresses.
        members: Vec<(NodeId, String)>,
        /// The node that must lead.
        leader: NodeId,
    },
    /// Phase 1 of the two-phase commit: requests the source's vote.
    Prepare {
        /// The proposed transfer.
        prepare: Prepare,
    },
    /// The reply to `Prepare`.
    Voted {
        /// The operation's id.
        operation: OperationId,
        /// The vote.
        vote: Vote,
    },
    /// Phase 2 of the two-phase commit: delivers the outcome.
    Resolve {
        /// The operation's id.
        operation: OperationId,
        /// The slot of the commit in the coordinator's log; `None` for an abort.
        committed: Option<Slot>,
    },
    /// Acknowledges that the outcome is applied.
    Resolved {
        /// The operation's id.
        operation: OperationId,
    },
    /// Asks the coordinator for the outcome of an operation.
    QueryOutcome {
        /// The operation's id.
        operation: OperationId,
    },
    /// The coordinator's reply to an outcome query.
    OutcomeReply {
        /// The operation's id.
        operation: OperationId,
        /// The operation's status.
        status: TransferStatus,
    },
    /// Asks a neighbouring group on the ring to update its `Link`, the record that it keeps about the sending group.
    Neighbour {
        /// The sender's current link.
        link: Link,
    },
    /// Redirects the sender of a request, because this node does not lead the group.
    Moved {
        /// The group's last known configuration.
        configuration: Configuration,
    },
    /// The reply to [`GroupMessage::Neighbour`].
    NeighbourAck {
        /// The link that was received.
        of: Link,
        /// True if the replying group has applied the link in `of` or a newer one; false if the link update must be
        /// sent again.
        known: bool,
        /// The replying group's own link.
        link: Link,
    },
    /// Requests a group's load and one of its far links, which are routing shortcuts to groups further along the ring
    /// ([`super::neighbour_probes`]).
    Probe {
        /// The level of the requested far link.
        level: u8,
        /// The sender's range version, which identifies the key range that `load` describes.
        range_version: RangeVersion,
        /// The sender's load, if known.
        load: Option<GroupLoad>,
    },
    /// The reply to a probe. All its fields are hints.
    ProbeReply {
        /// The requested level.
        level: u8,
        /// The replying group.
        own: Descriptor,
        /// The replying group's far link (routing shortcut) at `level`, if it has one.
        link: Option<Descriptor>,
        /// The group's load, if known.
        load: Option<GroupLoad>,
    },
}

codec_enum!(GroupMessage {
    1 => Inspect,
    2 => Inspected { link, operations, leader, busy },
    3 => Align { members, leader },
    4 => Prepare { prepare },
    5 => Voted { operation, vote },
    6 => Resolve { operation, committed },
    7 => Resolved { operation },
    8 => QueryOutcome { operation },
    9 => OutcomeReply { operation, status },
    10 => Neighbour { link },
    11 => NeighbourAck { of, known, link },
    12 => Moved { configuration },
    13 => Probe { level, range_version, load },
    14 => ProbeReply { level, own, link, load },
});

impl GroupMessage {
    /// Returns true for a request that a non-leader answers with `Moved`. Replies are never redirected, because two
    /// nodes could then redirect each other endlessly.
    #[must_use]
    pub fn is_redirectable(&self) -> bool {
        match self {
            Self::Inspect
            | Self::Align { .. }
            | Self::Prepare { .. }
            | Self::Resolve { .. }
            | Self::QueryOutcome { .. }
            | Self::Neighbour { .. } => true,
            Self::Inspected { .. }
            | Self::Voted { .. }
            | Self::Resolved { .. }
            | Self::OutcomeReply { .. }
            | Self::NeighbourAck { .. }
            | Self::Moved { .. }
            // A probe needs no redirect: if it gets no reply, its sender repeats it to all members.
            | Self::Probe { .. }
            | Self::ProbeReply { .. } => false,
        }
    }
}
