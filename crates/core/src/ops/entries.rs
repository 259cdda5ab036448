//! The bodies of group operation entries, and the records that they leave in a group's replicated state.

pub use scatter_protocol::ops::OperationId;

use super::claims::{self, KeptRange};
use crate::codec::{Decode, DecodeError, Encode};
use crate::group::Link;
use crate::history::Gaps;
use crate::ring::{KeyRange, Position};
use crate::time::LogTime;
use crate::types::{
    ConfigurationVersion, FeatureLevel, GroupId, NodeId, OperationCounter, RangeVersion, Slot, Version,
};
use crate::{codec_enum, codec_struct};
use bytes::{Bytes, BytesMut};

/// The number of recent children that a group remembers.
pub const MAX_CHILDREN: usize = 16;

/// The number of recent incoming range transfers that a group remembers.
pub const MAX_TRANSFERS_IN: usize = 16;

/// The number of absorbed groups (sources of merges) that a group remembers.
pub const MAX_ABSORBED: usize = 64;

/// The number of recoveries that a group remembers.
pub const MAX_RECOVERED: usize = 8;

/// Body of a `Split` entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Split {
    /// The first position of the child.
    pub at: Position,
    /// The child's newly generated id.
    pub child: GroupId,
    /// The node that leads the child's first ballot.
    pub leader: NodeId,
    /// The range version that the parent must have.
    pub range_version: RangeVersion,
    /// True if an unsafe recovery splits the group that lost its majority. Both parts then keep the old range version,
    /// so that any group that has since acquired some of the range still counts as its newer owner. Older releases do
    /// not support this field.
    pub keeps_version: bool,
}

impl Encode for Split {
    fn encode(&self, out: &mut BytesMut) {
        self.at.encode(out);
        self.child.encode(out);
        self.leader.encode(out);
        self.range_version.encode(out);
        if self.keeps_version {
            self.keeps_version.encode(out);
        }
    }
}

impl Decode for Split {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        Ok(Self {
            at: Decode::decode(from)?,
            child: Decode::decode(from)?,
            leader: Decode::decode(from)?,
            range_version: Decode::decode(from)?,
            keeps_version: from.first() == Some(&1) && bool::decode(from)?,
        })
    }
}

/// Body of a `Recover` entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recover {
    /// The newly generated id of the recovered group.
    pub child: GroupId,
    /// The node that leads the new group's first ballot.
    pub leader: NodeId,
    /// The members of the new group.
    pub survivors: Vec<NodeId>,
    /// The range version that the lost group must have.
    pub range_version: RangeVersion,
    /// The part of the lost group's range that the new group keeps. With `None`, the new group keeps the whole range
    /// and increments the range version. Older releases support only `None`.
    pub kept: Option<KeptRange>,
    /// Voters that were removed before the group lost its majority. Unlike the lost voters, they are not fenced (banned
    /// from the cluster). Must be empty if `kept` is `None`.
    pub already_removed: Vec<NodeId>,
}

impl Encode for Recover {
    fn encode(&self, out: &mut BytesMut) {
        self.child.encode(out);
        self.leader.encode(out);
        self.survivors.encode(out);
        self.range_version.encode(out);
        claims::encode_kept(self.kept.as_ref(), out);
        if !self.already_removed.is_empty() {
            self.already_removed.encode(out);
        }
    }
}

impl Decode for Recover {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        Ok(Self {
            child: Decode::decode(from)?,
            leader: Decode::decode(from)?,
            survivors: Decode::decode(from)?,
            range_version: Decode::decode(from)?,
            kept: claims::decode_kept(from)?,
            already_removed: if from.is_empty() { Vec::new() } else { already_removed(from)? },
        })
    }
}

/// Decodes the optional last field of a `Recover` entry, which is omitted if empty.
fn already_removed(from: &mut Bytes) -> Result<Vec<NodeId>, DecodeError> {
    let already_removed = Vec::decode(from)?;
    if already_removed.is_empty() {
        Err(DecodeError::Invalid("an empty list that must be omitted"))
    } else {
        Ok(already_removed)
    }
}

/// The record of a recovery, kept for auditing and for outcome queries about the lost group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecoveryRecord {
    /// The group that lost its majority.
    pub group: GroupId,
    /// The lost group's last slot.
    pub at: Slot,
    /// The log time of the recovery.
    pub log_time: LogTime,
    /// The surviving members.
    pub survivors: Vec<NodeId>,
    /// The lost voters, which are permanently fenced.
    pub fenced: Vec<NodeId>,
    /// The lost group's recent committed transfers, each with its commit slot.
    pub transfers_in: Vec<(OperationId, Slot)>,
    /// The outcome of an operation is no longer known if the operation began at or before this slot.
    pub transfers_pruned_through: Slot,
}

codec_struct!(RecoveryRecord { group, at, log_time, survivors, fenced, transfers_in, transfers_pruned_through });

/// A range transfer, with the versions that the source group must have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RangeTransfer {
    /// The source group.
    pub source: GroupId,
    /// The range that moves.
    pub moving: KeyRange,
    /// True if the whole range of the source moves, which ends that group.
    pub merge: bool,
    /// The source's range version at its inspection.
    pub range_version: RangeVersion,
    /// The source's configuration version at its inspection.
    pub configuration_version: ConfigurationVersion,
    /// The source group's operation counter, as reported in its reply to `Inspect`. The source rejects the vote request
    /// if its counter has increased since then, so a delayed request has no effect.
    pub operations: OperationCounter,
}

codec_struct!(RangeTransfer { source, moving, merge, range_version, configuration_version, operations });

/// Body of a `TransferBegin` entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Begin {
    /// The range version that the coordinator must have.
    pub range_version: RangeVersion,
    /// The configuration version that the coordinator must have.
    pub configuration_version: ConfigurationVersion,
    /// The description of the transfer.
    pub transfer: RangeTransfer,
    /// The source's link, for addressing messages.
    pub source: Link,
}

codec_struct!(Begin { range_version, configuration_version, transfer, source });

/// Body of a `TransferPrepare` entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Prepare {
    /// The operation's id.
    pub operation: OperationId,
    /// The description of the transfer.
    pub transfer: RangeTransfer,
    /// The range and members of the transfer's target group. They cannot change while the operation is pending.
    pub target: Link,
}

codec_struct!(Prepare { operation, transfer, target });

/// The content of a yes vote: the metadata of the moving range at the moment when the source group sealed it (stopped
/// serving it).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SealedRange {
    /// The slot of the seal.
    pub seal: Slot,
    /// The source's revision: the version of its last write.
    pub revision: Version,
    /// An upper bound on the revisions of writes whose deduplication records (lanes) the source group has evicted.
    pub evicted_revision: Version,
    /// The source's log time.
    pub log_time: LogTime,
    /// The source's feature level.
    pub feature_level: FeatureLevel,
    /// The number of moving keys, possibly estimated.
    pub keys: u64,
    /// The size of the moving keys and values, possibly estimated.
    pub bytes: u64,
    /// The number of moving idempotency records, possibly estimated.
    pub idempotency_records: u64,
    /// For a merge, the source's other neighbour.
    pub outer: Option<Link>,
    /// For a merge, the groups that were earlier merged into the source.
    pub absorbed: Vec<GroupId>,
    /// The source group's encoded lanes (clients' write deduplication records). Empty for a merge, where each member
    /// copies them from the source replica on its own node.
    pub lanes: Bytes,
    /// The revisions that the source's positions have skipped.
    pub gaps: Gaps,
}

codec_struct!(SealedRange {
    seal,
    revision,
    evicted_revision,
    log_time,
    feature_level,
    keys,
    bytes,
    idempotency_records,
    outer,
    absorbed,
    lanes,
} if feature_level >= FeatureLevel::HISTORY { gaps });

/// Body of a `TransferDecide` entry, at the coordinator.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Decide {
    /// The operation's id.
    pub operation: OperationId,
    /// The source group's yes vote if the transfer commits, or `None` if it aborts.
    pub commit: Option<SealedRange>,
}

codec_struct!(Decide { operation, commit });

/// Body of a `TransferResolve` entry, in the source group's log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Resolve {
    /// The operation's id.
    pub operation: OperationId,
    /// The slot of the commit in the coordinator's log; `None` for an abort.
    pub committed: Option<Slot>,
}

codec_struct!(Resolve { operation, committed });

/// A group's pending range transfer. Until it ends, the group cannot start another operation or a membership change.
#[expect(clippy::large_enum_variant, reason = "there are few of them at any time")]
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Pending {
    /// The group is the target, and coordinates the transfer.
    Target {
        /// The operation's id.
        operation: OperationId,
        /// The description of the transfer.
        transfer: RangeTransfer,
        /// The source's link, for addressing messages.
        source: Link,
    },
    /// The group is the source. It has sealed the range and voted yes.
    Source {
        /// The operation's id.
        operation: OperationId,
        /// The description of the transfer.
        transfer: RangeTransfer,
        /// The target's link.
        target: Link,
        /// The content of the yes vote.
        sealed_range: SealedRange,
    },
}

codec_enum!(Pending {
    1 => Target { operation, transfer, source },
    2 => Source { operation, transfer, target, sealed_range },
});

impl Pending {
    /// Returns the operation's id.
    #[must_use]
    pub fn operation(&self) -> OperationId {
        match self {
            Self::Target { operation, .. } | Self::Source { operation, .. } => *operation,
        }
    }

    /// Returns the description of the transfer.
    #[must_use]
    pub fn transfer(&self) -> &RangeTransfer {
        match self {
            Self::Target { transfer, .. } | Self::Source { transfer, .. } => transfer,
        }
    }

    /// Returns the slot of the seal, if this group is the source.
    #[must_use]
    pub fn seal(&self) -> Option<Slot> {
        match self {
            Self::Target { .. } => None,
            Self::Source { sealed_range, .. } => Some(sealed_range.seal),
        }
    }

    /// Returns the range that this group must not serve until it learns the outcome.
    #[must_use]
    pub fn sealed(&self) -> Option<&KeyRange> {
        match self {
            Self::Target { .. } => None,
            Self::Source { transfer, .. } => Some(&transfer.moving),
        }
    }
}

/// The record of an applied range transfer into this group. A node that crashes before flushing its data store must
/// import the data again from its replica of the source group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Import {
    /// The operation's id.
    pub operation: OperationId,
    /// The slot of the commit.
    pub at: Slot,
    /// The source group.
    pub source: GroupId,
    /// The slot of the `TransferPrepare` entry that sealed (froze) the range, in the source group's log.
    pub seal: Slot,
}

codec_struct!(Import { operation, at, source, seal });

/// An item in the outbox, the replicated list of work that a coordinator still has to do after it commits or aborts a
/// range transfer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OutboxItem {
    /// The outcome must be delivered to the source group.
    Deliver {
        /// The operation's id.
        operation: OperationId,
        /// The source group's range and members at the start of the transfer.
        source: Link,
        /// The slot of the range transfer's commit entry; `None` if the transfer was aborted.
        committed: Option<Slot>,
    },
    /// The source group of a merge must be tombstoned once every voter has imported that group's data.
    Tombstone {
        /// The operation's id.
        operation: OperationId,
        /// The group that was merged.
        source: GroupId,
        /// The slot of the merge.
        at: Slot,
    },
}

codec_enum!(OutboxItem {
    1 => Deliver { operation, source, committed },
    2 => Tombstone { operation, source, at },
});

impl OutboxItem {
    /// Returns the operation's id.
    #[must_use]
    pub fn operation(&self) -> OperationId {
        match self {
            Self::Deliver { operation, .. } | Self::Tombstone { operation, .. } => *operation,
        }
    }

    /// Returns true if a recovered group inherits this item from the lost group. A `Tombstone` item is not inherited:
    /// it only waits for imports, and the recovered group's members start with all the data.
    #[must_use]
    pub const fn is_inherited(&self) -> bool {
        match self {
            Self::Deliver { .. } => true,
            Self::Tombstone { .. } => false,
        }
    }
}
