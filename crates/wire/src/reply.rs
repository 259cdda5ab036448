//! The replies that a node sends to clients.

use crate::trace::Timed;
use scatter_protocol::attributes::Attributes;
use scatter_protocol::command::{Found, Outcome};
use scatter_protocol::cut::{CutOutcome, MissingView};
use scatter_protocol::group::Descriptor;
use scatter_protocol::ops::OperationId;
use scatter_protocol::ring::KeyRange;
use scatter_protocol::scan::Page;
use scatter_protocol::session::{Lookup, SessionPage};
use scatter_protocol::txn::TxnOutcome;
use scatter_protocol::types::{
    Ballot, ClusterId, ConfigurationVersion, GroupId, Incarnation, NodeId, RangeVersion, RequestId, Slot, Version,
};
use scatter_protocol::usage::{GroupPartitions, GroupUsage, RecordQuery};
use scatter_protocol::wait::Wakeup;
use scatter_protocol::watch::{HistoryPage, PollReply};
use scatter_protocol::{codec_enum, codec_struct};
use std::fmt;

/// A reply to a client request. One frame may carry several replies, in any order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientReply {
    /// The ID of the request.
    pub id: RequestId,
    /// The content of the reply.
    pub body: ReplyBody,
}

codec_struct!(ClientReply { id, body });

/// A group's configuration version and range version at the time of a reply.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Epoch {
    /// The version of the group's membership.
    pub configuration: ConfigurationVersion,
    /// The version of the group's key range.
    pub range: RangeVersion,
}

codec_struct!(Epoch { configuration, range });

/// How a read was served.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ReadPath {
    /// The leader served the read under its lease.
    Lease,
    /// A voter served the read after a majority had confirmed the leader (ReadIndex).
    Quorum,
    /// A replica served the read from its local state, which may be stale.
    Stale,
}

codec_enum!(ReadPath { 1 => Lease, 2 => Quorum, 3 => Stale });

/// How a read was served, with hints about where to send the group's next reads. The first three variants are encoded
/// like those of [`ReadPath`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ReadSource {
    /// The leader served the read under its lease.
    Lease,
    /// The leader served the read after a ReadIndex round.
    Quorum,
    /// A replica served the read from its local state, which may be stale.
    Stale,
    /// Like [`ReadSource::Lease`], but the group is hot (receives many reads), so the client should spread the group's
    /// reads over all voters.
    HotLease,
    /// Like [`ReadSource::Quorum`], but the group is hot.
    HotQuorum,
    /// A follower served the read after a ReadIndex request to the leader.
    Member,
    /// Like [`ReadSource::Member`], but leases are enabled, so the leader could have served the read without contacting
    /// other nodes.
    MemberInLeaseMode,
}

codec_enum!(ReadSource {
    1 => Lease, 2 => Quorum, 3 => Stale, 4 => HotLease, 5 => HotQuorum, 6 => Member, 7 => MemberInLeaseMode,
});

impl ReadSource {
    /// Returns the read path without the routing hints.
    #[must_use]
    pub const fn path(self) -> ReadPath {
        match self {
            Self::Lease | Self::HotLease => ReadPath::Lease,
            Self::Quorum | Self::HotQuorum | Self::Member | Self::MemberInLeaseMode => ReadPath::Quorum,
            Self::Stale => ReadPath::Stale,
        }
    }

    /// Returns true if the leader marked the group as hot. The client should spread the reads of a hot group over all
    /// voters.
    #[must_use]
    pub const fn is_hot(self) -> bool {
        matches!(self, Self::HotLease | Self::HotQuorum)
    }

    /// Adds the hint that the client should spread the group's reads over all voters, if `hot` is true and the leader
    /// served the read.
    #[must_use]
    pub const fn marked(self, hot: bool) -> Self {
        match self {
            Self::Lease if hot => Self::HotLease,
            Self::Quorum if hot => Self::HotQuorum,
            other => other,
        }
    }
}

impl From<ReadPath> for ReadSource {
    fn from(path: ReadPath) -> Self {
        match path {
            ReadPath::Lease => Self::Lease,
            ReadPath::Quorum => Self::Quorum,
            ReadPath::Stale => Self::Stale,
        }
    }
}

/// The content of a reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReplyBody {
    /// The result of a read.
    Value {
        /// The value and its metadata, or `None` if the key does not exist.
        found: Option<Found>,
        /// The value's attributes.
        attributes: Attributes,
        /// The group that served the read.
        group: GroupId,
        /// The group's configuration version and range version at the time of the read.
        epoch: Epoch,
        /// How the read was served.
        path: ReadSource,
        /// An upper bound on staleness in milliseconds: 0 for linearizable reads, `None` if unknown.
        staleness_ms: Option<u64>,
        /// The group's revision (the version of its latest operation). The client can attach it to its next write for
        /// deduplication.
        stamp: Version,
    },
    /// The result of a write whose log entry was decided. The write was either applied or recognised as a retry of an
    /// earlier write.
    Outcome {
        /// The outcome of the command.
        outcome: Outcome,
        /// The group that applied the command.
        group: GroupId,
        /// The group's configuration version and range version at the time of the write.
        epoch: Epoch,
        /// The group's revision (the version of its latest operation) at the time of the write.
        stamp: Version,
    },
    /// The node rejected the request or does not know its outcome.
    Refused {
        /// The reason for the rejection.
        refusal: Refusal,
        /// The delay before a retry in milliseconds. With 0, the client may try another node immediately.
        retry_after_ms: u32,
        /// The node's best routing hints: the range, members and leader of groups that might own the key.
        descriptors: Vec<Descriptor>,
        /// The highest group revision that the node knows, or 0 if it knows none.
        stamp: Version,
    },
    /// The reply to [`crate::request::ClientBody::Describe`].
    Description {
        /// The node's state and its view of the cluster.
        description: Description,
    },
    /// The reply to [`crate::request::ClientBody::Administer`]: the operation has completed or started.
    Administered {
        /// The result as a JSON document.
        json: String,
    },
    /// The reply to [`crate::request::ClientBody::Locate`].
    Located {
        /// Descriptors of a few groups that own the position or are close to it, the most likely owner first.
        descriptors: Vec<Descriptor>,
    },
    /// The reply to a [`crate::request::ClientBody::Traced`] that requested timings.
    Timed {
        /// The wrapped reply and its timings.
        reply: Box<Timed>,
    },
    /// The reply to [`crate::request::ClientBody::Scan`].
    Page {
        /// The rows of this page, and the part of the scan that remains to be requested.
        page: Page,
        /// The group that served the page.
        group: GroupId,
        /// The group's configuration version and range version at the time of the read.
        epoch: Epoch,
        /// How the page was served.
        path: ReadSource,
        /// An upper bound on staleness, as in [`ReplyBody::Value`].
        staleness_ms: Option<u64>,
    },
    /// The reply to [`crate::request::ClientBody::Wait`].
    Woken {
        /// Whether the awaited condition may now be true, and a ticket that records the request's position in the wait
        /// queue.
        woken: Wakeup,
    },
    /// The reply to [`crate::request::ClientBody::Leave`] and [`crate::request::ClientBody::Subscribe`].
    Left,
    /// The reply to [`crate::request::ClientBody::Txn`].
    Txn {
        /// The outcome of the request.
        outcome: TxnOutcome,
        /// The group that served the request.
        group: GroupId,
        /// The group's configuration version and range version.
        epoch: Epoch,
        /// The group's revision.
        stamp: Version,
    },
    /// The reply to [`crate::request::ClientBody::Cut`].
    Cut {
        /// The outcome of the command.
        outcome: Box<CutOutcome>,
    },
    /// The reply to [`crate::request::ClientBody::CutPage`] from a node that lacks the view.
    NoView {
        /// The reason.
        missing: MissingView,
    },
    /// The reply to [`crate::request::ClientBody::Watch`].
    Watched {
        /// The changes, and the position from which the watch continues.
        reply: Box<PollReply>,
    },
    /// The reply to [`crate::request::ClientBody::Sessions`].
    Sessions {
        /// The sessions, and the start of the next page.
        page: SessionPage,
    },
    /// The reply to [`crate::request::ClientBody::CheckSession`].
    SessionChecked {
        /// False if the session has a binding outside the ranges, and no anonymous client created it.
        is_writable: bool,
    },
    /// The reply to [`crate::request::ClientBody::LookUpSessions`].
    SessionsFound {
        /// The results in the order of the request. They end before the first session of another group.
        lookups: Vec<Lookup>,
    },
    /// The reply to [`crate::request::ClientBody::WatchHistory`].
    WatchHistory {
        /// The changes and subscriptions.
        page: Box<HistoryPage>,
    },
    /// The reply to [`crate::request::ClientBody::Usage`].
    Usage {
        /// The group's range and its share.
        usage: Box<GroupUsage>,
    },
    /// The reply to [`crate::request::ClientBody::Partitions`].
    Partitions {
        /// The group's range and its partitions.
        partitions: Box<GroupPartitions>,
    },
    /// The reply to [`crate::request::ClientBody::FindRecord`].
    Recorded {
        /// True if a retry of the write would not be executed.
        is_recorded: bool,
    },
    /// The reply to [`crate::request::ClientBody::FindRecord`] if the record is a pointer to a moved anchor.
    RecordMoved {
        /// The query for the outcome at that anchor.
        query: Box<RecordQuery>,
    },
}

codec_enum!(ReplyBody {
    1 => Value { found, group, epoch, path, attributes, staleness_ms, stamp },
    2 => Outcome { outcome, group, epoch, stamp },
    3 => Refused { refusal, retry_after_ms, descriptors, stamp },
    4 => Description { description },
    5 => Administered { json },
    6 => Located { descriptors },
    7 => Timed { reply },
    8 => Page { page, group, epoch, path, staleness_ms },
    9 => Woken { woken },
    10 => Left,
    11 => Txn { outcome, group, epoch, stamp },
    12 => Cut { outcome },
    13 => NoView { missing },
    14 => Watched { reply },
    15 => Sessions { page },
    16 => WatchHistory { page },
    17 => SessionChecked { is_writable },
    18 => SessionsFound { lookups },
    19 => Usage { usage },
    20 => Partitions { partitions },
    21 => Recorded { is_recorded },
    22 => RecordMoved { query },
});

/// The text prefix that marks a [`Refusal::Malformed`] as an authorization failure: the client's certificate does not
/// permit the request. A variant of its own would need a new wire version.
pub const FORBIDDEN: &str = "forbidden: ";

impl ReplyBody {
    /// Creates a rejection without a retry delay or hints.
    #[must_use]
    pub const fn refused(refusal: Refusal) -> Self {
        Self::Refused { refusal, retry_after_ms: 0, descriptors: Vec::new(), stamp: Version(0) }
    }

    /// Removes the fields that a client of this wire version cannot decode.
    pub fn downgrade(&mut self, version: u16) {
        if let Self::Timed { reply } = self {
            reply.body.downgrade(version);
        } else if let Self::Watched { reply } = self
            && version < PollReply::GAPS_SINCE
        {
            reply.gap_end = Version(0);
        } else if let Self::Txn { outcome: outcome @ TxnOutcome::Anchored { .. }, .. } = self
            && version < TxnOutcome::ANCHORED_SINCE
        {
            *outcome = TxnOutcome::Unknown;
        } else if matches!(self, Self::RecordMoved { .. }) && version < TxnOutcome::ANCHORED_SINCE {
            // The client cannot follow the pointer, so its retry writes nothing and has an unknown outcome.
            *self = Self::Recorded { is_recorded: true };
        }
    }
}

/// The reason why a node rejected a request.
///
/// Every variant except [`Refusal::Unknown`] guarantees that *this attempt* was not applied and never will be. An
/// earlier attempt of the same request may still have been applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// This node hosts a replica of the group, but another node is the leader.
    NotLeader,
    /// This node hosts a replica of the group and knows no leader.
    NoLeader,
    /// No group on this node owns the key.
    NotOwner,
    /// The node has too much queued work.
    Overloaded,
    /// The key's range is temporarily not served (sealed) because of a group operation, such as a merge. A key that a
    /// transaction has locked for too long gets the same rejection, which clients of all releases retry.
    Sealed,
    /// There is no free disk space for writes.
    DiskFull,
    /// The node is about to stop.
    Draining,
    /// The request is invalid. A retry cannot succeed.
    Malformed {
        /// The error message.
        text: String,
    },
    /// The request exceeds a size limit. A retry cannot succeed.
    TooLarge {
        /// The limit in bytes.
        limit: u64,
    },
    /// The request timed out before it was proposed.
    Deadline,
    /// The node currently cannot serve requests.
    Unavailable {
        /// The error message.
        text: String,
    },
    /// The attempt was proposed and its outcome is unknown. It may have been applied, or may be applied later.
    Unknown,
    /// An admin operation conflicts with the state of the group.
    Conflict {
        /// A description of the conflict.
        text: String,
    },
    /// The group has no room for another idempotency key.
    IdempotencyFull,
}

codec_enum!(Refusal {
    1 => NotLeader,
    2 => NoLeader,
    3 => NotOwner,
    4 => Overloaded,
    5 => Sealed,
    6 => DiskFull,
    7 => Draining,
    8 => Malformed { text },
    9 => TooLarge { limit },
    10 => Deadline,
    11 => Unavailable { text },
    12 => Unknown,
    13 => Conflict { text },
    14 => IdempotencyFull,
});

impl Refusal {
    /// Returns true if this attempt was not applied and never will be.
    #[must_use]
    pub const fn is_definite(&self) -> bool {
        !matches!(self, Self::Unknown)
    }
}

/// A node's state and its view of the cluster. All fields are hints and may be stale.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Description {
    /// The configured cluster name.
    pub cluster_name: String,
    /// The cluster ID, or `None` until the node belongs to a cluster.
    pub cluster: Option<ClusterId>,
    /// The reporting node.
    pub node: NodeInfo,
    /// The groups that the node hosts or knows.
    pub descriptors: Vec<Descriptor>,
    /// The other known nodes, each with an empty `replicas` list. A node that advertises a host name can appear again
    /// later in this list, with its current IP address.
    pub nodes: Vec<NodeInfo>,
}

codec_struct!(Description { cluster_name, cluster, node, descriptors, nodes });

/// The state of a node, as seen by the reporting node.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum NodeState {
    /// The node does not belong to a cluster yet.
    Joining,
    /// The node is serving requests.
    Alive,
    /// The node has not responded recently and is suspected to have failed.
    Suspect,
    /// The node has not responded for long enough to be considered failed.
    Dead,
    /// The node's replicas are moving to other nodes.
    Draining,
    /// The node hosts no replicas and can be stopped.
    Drained,
}

codec_enum!(NodeState { 1 => Joining, 2 => Alive, 3 => Suspect, 4 => Dead, 5 => Draining, 6 => Drained });

/// The addresses and state of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeInfo {
    /// The node's ID.
    pub node: NodeId,
    /// The address on which the node accepts peers and native clients.
    pub peer_address: String,
    /// The address of the node's HTTP port.
    pub http_address: String,
    /// The node's zone.
    pub zone: String,
    /// The node's state.
    pub state: NodeState,
    /// The node's replicas. Empty unless this is the reporting node.
    pub replicas: Vec<ReplicaInfo>,
}

codec_struct!(NodeInfo { node, peer_address, http_address, zone, state, replicas });

/// The role of a replica in its group.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ReplicaRole {
    /// The replica leads the group.
    Leader,
    /// The replica is a voter but not the leader.
    Follower,
    /// The replica receives the log but does not vote.
    Learner,
    /// The replica has no state yet.
    Joining,
    /// The group was merged into another. The replica is kept until all members of the absorbing group have taken over
    /// the merged group's data.
    Merged,
}

codec_enum!(ReplicaRole { 1 => Leader, 2 => Follower, 3 => Learner, 4 => Joining, 5 => Merged });

/// A group's pending merge or repartition, as seen by one replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PendingInfo {
    /// The ID of the operation.
    pub operation: OperationId,
    /// True if this group gains the range (it is the transfer's target). False if it gives up the range (it is the
    /// source).
    pub gains: bool,
    /// The other group in the operation.
    pub other: GroupId,
    /// True for a merge, which removes the source group.
    pub merge: bool,
    /// The key range that is being transferred.
    pub moving: KeyRange,
    /// The time since this replica learned of the operation, in milliseconds.
    pub age_ms: u64,
}

codec_struct!(PendingInfo { operation, gains, other, merge, moving, age_ms });

impl PendingInfo {
    /// Returns `"merge"` or `"repartition"`.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        if self.merge { "merge" } else { "repartition" }
    }
}

impl fmt::Display for PendingInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (side, kind) = (if self.gains { "gains from" } else { "loses to" }, self.kind());
        write!(f, "{kind} {}: {side} group {}", self.operation, self.other)
    }
}

/// The status of a replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaInfo {
    /// The replica's group.
    pub group: GroupId,
    /// The version of the configuration that added the replica.
    pub incarnation: Incarnation,
    /// The replica's role.
    pub role: ReplicaRole,
    /// The ballot that the replica has promised.
    pub ballot: Ballot,
    /// The slot through which the log is decided.
    pub decided: Slot,
    /// The slot through which the log is applied.
    pub applied: Slot,
    /// The number of user keys in the group.
    pub keys: u64,
    /// The size of the group's user keys and values in bytes.
    pub bytes: u64,
    /// The recent rate of client operations.
    pub operations_per_second: u64,
    /// The group's pending merge or repartition.
    pub pending: Option<PendingInfo>,
    /// The range version that the replica has applied, or 0 if the replica has no state.
    pub range_version: RangeVersion,
}

codec_struct!(ReplicaInfo {
    group,
    incarnation,
    role,
    ballot,
    decided,
    applied,
    keys,
    bytes,
    operations_per_second,
    pending,
    range_version,
});
