//! The requests that clients send to a node.

use crate::trace::Traced;
use bytes::{Bytes, BytesMut};
use scatter_protocol::admission::Demand;
use scatter_protocol::codec::{Decode, DecodeError, Encode};
use scatter_protocol::command::Command;
use scatter_protocol::cut::{CutCommand, CutCursor, CutScope};
use scatter_protocol::ops::RecoveryOrder;
use scatter_protocol::ops::Side;
use scatter_protocol::ring::{Key, MAX_POSITION_BYTES, Position};
use scatter_protocol::scan::{PageLimits, Scan};
use scatter_protocol::session::{ListSessions, SessionId};
use scatter_protocol::txn::{TxnCommand, TxnRequest};
use scatter_protocol::types::{ConfigurationVersion, GroupId, NodeId, RangeVersion, RequestId};
use scatter_protocol::usage::{PartitionQuery, RecordQuery, UsageQuery};
use scatter_protocol::wait::Ask;
use scatter_protocol::watch::{HistoryRequest, Poll, Subscription};
use scatter_protocol::{codec_enum, codec_struct};

/// A client request. One frame may carry several requests.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientRequest {
    /// The ID that the reply echoes. Must be unique among the connection's requests in flight.
    pub id: RequestId,
    /// The time until the client's deadline, in milliseconds. The node may drop queued work for the request after
    /// this time.
    pub budget_ms: u32,
    /// The request's flow: a hash of the user for whom a gateway sends it. A busy node serves the flows of all
    /// connections equally.
    pub flow: u8,
    /// The content of the request.
    pub body: ClientBody,
}

codec_struct!(ClientRequest { id, budget_ms, flow, body });

/// The content of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClientBody {
    /// Reads the value of a key.
    Read {
        /// The key to read.
        key: Key,
        /// The consistency level of the read.
        consistency: Consistency,
    },
    /// Executes a put, delete or batch.
    Write {
        /// An encoded [`Command`]; the node decodes it once, to check it and find its group.
        command: Bytes,
    },
    /// Requests the node's [`crate::reply::Description`].
    Describe,
    /// Executes an admin operation or status query.
    Administer {
        /// The operation or query.
        request: AdminRequest,
    },
    /// Asks which group owns a ring position. The reply is [`crate::reply::ReplyBody::Located`].
    Locate {
        /// The position to locate.
        position: Boundary,
    },
    /// Wraps another request with a trace context.
    Traced {
        /// The wrapped request and its trace context.
        request: Box<Traced>,
    },
    /// Reads the first page of a scan.
    Scan {
        /// The keys that remain to be listed.
        scan: Scan,
        /// The size limits of the page.
        limits: PageLimits,
        /// The consistency level of the read.
        consistency: Consistency,
    },
    /// Waits at the leader (a long poll) until a condition on a key may have become true.
    Wait {
        /// The key, the condition and the timeout.
        ask: Ask,
    },
    /// Removes a long poll from its wait queue.
    Leave {
        /// The ID that was sent as [`Ask::waiter`].
        waiter: u64,
    },
    /// A linearizable read that any voter may serve. In contrast, only the leader serves a linearizable
    /// [`ClientBody::Read`].
    MemberRead {
        /// The key to read.
        key: Key,
    },
    /// Requests the first page of a linearizable scan. Any voter can serve this request.
    MemberScan {
        /// The keys that remain to be listed.
        scan: Scan,
        /// The size limits of the page.
        limits: PageLimits,
    },
    /// A request of the transaction protocol, for the leader.
    Txn {
        /// The request.
        request: TxnRequest,
    },
    /// A command of the cut protocol, for the leader.
    Cut {
        /// The command.
        command: Box<CutCommand>,
    },
    /// Reads a page of a cut from this node's view. The reply is a `Page` or `NoView`.
    CutPage {
        /// The start of the page.
        cursor: Box<CutCursor>,
        /// The size limits of the page.
        limits: PageLimits,
    },
    /// Like [`Self::CutPage`], for a range cut. It needs wire version 12.
    RangeCutPage {
        /// The scope with which the cut was taken.
        scope: Box<CutScope>,
        /// The start of the page.
        cursor: Box<CutCursor>,
        /// The size limits of the page.
        limits: PageLimits,
    },
    /// Waits at the leader (a long poll) for the changes of a key range.
    Watch {
        /// The range and the position in the group's history.
        poll: Box<Poll>,
    },
    /// Asks a member to record the changes of a key range, so that it can continue a watch as the next leader.
    Subscribe {
        /// The group and the range.
        subscription: Box<Subscription>,
    },
    /// Reads a page of a group's sessions at the leader.
    Sessions {
        /// The start, the filter and the size of the page.
        list: Box<ListSessions>,
    },
    /// Reads a page of a replica's watch history, for another replica of its group.
    WatchHistory {
        /// The group, and the changes that the sender lacks.
        request: Box<HistoryRequest>,
    },
    /// Reads the details of sessions at the leader of the first one.
    LookUpSessions {
        /// Up to [`scatter_protocol::session::MAX_LOOKUPS`] sessions.
        ids: Vec<SessionId>,
    },
    /// Asks a session's leader if a gateway's anonymous client, which may write some ranges, may use the session.
    CheckSession {
        /// The session.
        id: SessionId,
        /// The inclusive start and exclusive end of each range of keys, sorted by start.
        writable: Vec<(Bytes, Bytes)>,
    },
    /// Asks any voter for its group's share of a prefix.
    Usage {
        /// The prefix, and a position of the group.
        query: Box<UsageQuery>,
    },
    /// Asks any voter for the largest and the fastest-growing partitions of its group.
    Partitions {
        /// A position of the group, the filter and the limit.
        query: Box<PartitionQuery>,
    },
    /// Asks any voter whether a write has an idempotency record. The read is linearizable.
    FindRecord {
        /// The write's key and idempotency key.
        query: Box<RecordQuery>,
    },
}

codec_enum!(ClientBody {
    1 => Read { key, consistency },
    2 => Write { command },
    3 => Describe,
    4 => Administer { request },
    5 => Locate { position },
    6 => Traced { request },
    7 => Scan { scan, limits, consistency },
    8 => Wait { ask },
    9 => Leave { waiter },
    10 => MemberRead { key },
    11 => MemberScan { scan, limits },
    12 => Txn { request },
    13 => Cut { command },
    14 => CutPage { cursor, limits },
    15 => Watch { poll },
    16 => Subscribe { subscription },
    17 => Sessions { list },
    18 => WatchHistory { request },
    19 => CheckSession { id, writable },
    20 => LookUpSessions { ids },
    21 => Usage { query },
    22 => Partitions { query },
    23 => FindRecord { query },
    24 => RangeCutPage { scope, cursor, limits },
});

impl ClientBody {
    /// Creates a write request for `command`.
    #[must_use]
    pub fn write(command: &Command) -> Self {
        Self::Write { command: command.to_bytes() }
    }

    /// Decodes the command of a write. Returns `None` for other requests.
    pub fn command(&self) -> Option<Result<Command, scatter_protocol::codec::DecodeError>> {
        match self {
            Self::Write { command } => Some(Command::from_all(command.clone())),
            Self::Traced { request } => request.body.command(),
            Self::Read { .. }
            | Self::Describe
            | Self::Administer { .. }
            | Self::Locate { .. }
            | Self::Scan { .. }
            | Self::Wait { .. }
            | Self::Leave { .. }
            | Self::MemberRead { .. }
            | Self::MemberScan { .. }
            | Self::Txn { .. }
            | Self::Cut { .. }
            | Self::CutPage { .. }
            | Self::RangeCutPage { .. }
            | Self::Watch { .. }
            | Self::Subscribe { .. }
            | Self::WatchHistory { .. }
            | Self::CheckSession { .. }
            | Self::LookUpSessions { .. }
            | Self::Usage { .. }
            | Self::Partitions { .. }
            | Self::FindRecord { .. }
            | Self::Sessions { .. } => None,
        }
    }

    /// Returns the demand of a read, write, transaction or scan, and `None` for other requests. Commands are decoded.
    #[must_use]
    pub fn demand(&self) -> Option<Demand> {
        Some(match self {
            Self::Read { .. } | Self::MemberRead { .. } => Demand::READ,
            Self::Write { .. } => Demand::of_operation(&self.command()?.ok()?.operation),
            Self::Scan { limits, .. } | Self::MemberScan { limits, .. } => Demand::of_page(limits.rows),
            Self::Txn { request: TxnRequest::Read { read } } => Demand::of_read(read),
            Self::Txn { request: TxnRequest::Command { command, .. } } => {
                Demand::of_command(&TxnCommand::from_all(command.clone()).ok()?, command)
            }
            _ => return None,
        })
    }
}

/// The consistency level of a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Consistency {
    /// The read sees every write that was acknowledged before the read began.
    Linearizable,
    /// The read sees every write that was acknowledged more than `max_staleness_ms` ago.
    Bounded {
        /// The maximum staleness in milliseconds.
        max_staleness_ms: u64,
    },
    /// The read returns a replica's local state, however stale.
    Any,
}

codec_enum!(Consistency { 1 => Linearizable, 2 => Bounded { max_staleness_ms }, 3 => Any });

/// The maximum length of a ring position in bytes: an 8-byte hash plus the longest key.
pub const MAX_BOUNDARY_BYTES: usize = MAX_POSITION_BYTES;

/// A ring position of validated length, used as a range boundary or as the target of a lookup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Boundary(Position);

impl Boundary {
    /// Returns `None` if `position` is longer than [`MAX_BOUNDARY_BYTES`].
    #[must_use]
    pub fn new(position: Position) -> Option<Self> {
        (position.0.len() <= MAX_BOUNDARY_BYTES).then_some(Self(position))
    }

    /// Returns the position of `key`, which is always within the length limit.
    #[must_use]
    pub fn of(key: &Key) -> Self {
        Self(key.position())
    }

    /// Returns the ring position.
    #[must_use]
    pub fn position(&self) -> &Position {
        &self.0
    }
}

impl From<Boundary> for Position {
    fn from(boundary: Boundary) -> Self {
        boundary.0
    }
}

impl Encode for Boundary {
    fn encode(&self, out: &mut BytesMut) {
        self.0.encode(out);
    }
}

impl Decode for Boundary {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        Self::new(Position::decode(from)?).ok_or(DecodeError::Invalid("a position longer than any key's"))
    }
}

/// A node to be added to a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewMember {
    /// The node's ID.
    pub node: NodeId,
    /// The address of the node's peer port.
    pub address: String,
}

codec_struct!(NewMember { node, address });

/// An admin operation or status query.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AdminRequest {
    /// Requests the node's status as JSON.
    Status,
    /// Changes a group's membership. New members catch up as learners, and then one entry switches the configuration.
    ChangeMembers {
        /// The group to change.
        group: GroupId,
        /// The nodes to add.
        add: Vec<NewMember>,
        /// The nodes to remove.
        remove: Vec<NodeId>,
        /// The expected configuration version, or `None` to skip the check.
        version: Option<ConfigurationVersion>,
        /// If true, only reports what would happen.
        dry_run: bool,
    },
    /// Transfers the leadership of a group.
    TransferLeader {
        /// The group whose leader changes.
        group: GroupId,
        /// The node that should become the leader, or `None` to let the leader choose.
        to: Option<NodeId>,
        /// If true, only reports what would happen.
        dry_run: bool,
    },
    /// Moves the upper part of a group's range to a new group.
    Split {
        /// The group to split.
        group: GroupId,
        /// The first position of the new group, or `None` to split in the middle of the data.
        at: Option<Boundary>,
        /// The expected range version, or `None` to skip the check.
        range_version: Option<RangeVersion>,
        /// If true, only reports what would happen.
        dry_run: bool,
    },
    /// Transfers a key range to a group from its neighbour. A repartition moves part of the neighbour's range, and a
    /// merge moves all of it.
    TakeOver {
        /// The target group.
        group: GroupId,
        /// The neighbour, predecessor or successor, that gives up the range.
        from: Side,
        /// The new boundary between the two groups, or `None` for a merge.
        boundary: Option<Boundary>,
        /// The expected range version of the group that receives the range, or `None` to skip the check.
        range_version: Option<RangeVersion>,
        /// If true, only reports what would happen.
        dry_run: bool,
    },
    /// Drains the node. The node transfers leadership of its groups immediately, and its replicas move when other nodes
    /// have capacity for them.
    Drain {
        /// True to start draining, false to cancel.
        on: bool,
    },
    /// Drains the node until its next restart.
    DrainUntilRestart,
    /// Recovers a group that has permanently lost its majority: the survivors continue as a new group. Acknowledged
    /// writes may be lost.
    Recover {
        /// The group to recover.
        group: GroupId,
        /// The surviving voters, including the node that receives this request.
        survivors: Vec<NodeId>,
    },
    /// Like [`AdminRequest::Recover`], but also carries other nodes' information on which group owns which key range.
    /// The recovered group does not take a range that another group has claimed with a newer range version.
    RecoverBeside {
        /// The group to recover.
        group: GroupId,
        /// The surviving voters, and the information that other nodes have on which group owns which key range.
        order: RecoveryOrder,
    },
    /// Merges a neighbour into a group, but only if the neighbour has the expected ID and range version.
    MergeWith {
        /// The target group.
        group: GroupId,
        /// Whether the group to be absorbed is the predecessor or the successor of the absorbing group.
        from: Side,
        /// The expected range version of the group that absorbs its neighbour, or `None` to skip the check.
        range_version: Option<RangeVersion>,
        /// The expected ID of the neighbour that loses its range. The merge removes this group.
        loser: GroupId,
        /// The expected range version of `loser`, the group that the merge removes.
        loser_version: RangeVersion,
    },
    /// Fences nodes that an unsafe recovery excludes: the receiver permanently ignores their messages.
    Condemn {
        /// The nodes to fence.
        nodes: Vec<NodeId>,
    },
    /// Like [`AdminRequest::Status`], but the document lists at most one replica.
    GroupStatus {
        /// The group of that replica.
        group: GroupId,
    },
    /// Leaves a gateway's report with the node for a few seconds.
    LeaveReport {
        /// The gateway's name. The report replaces an earlier one under this name.
        gateway: String,
        /// One line of JSON, with at most [`MAX_REPORT_BYTES`].
        report: String,
    },
    /// Returns the reports that gateways have left and the node's own, one in each line.
    Reports,
}

/// The maximum size of a server's report.
pub const MAX_REPORT_BYTES: usize = 64 << 10;

codec_enum!(AdminRequest {
    1 => Status,
    2 => ChangeMembers { group, add, remove, version, dry_run },
    3 => TransferLeader { group, to, dry_run },
    4 => Split { group, at, range_version, dry_run },
    5 => TakeOver { group, from, boundary, range_version, dry_run },
    6 => Drain { on },
    7 => Recover { group, survivors },
    8 => Condemn { nodes },
    9 => DrainUntilRestart,
    10 => RecoverBeside { group, order },
    11 => MergeWith { group, from, range_version, loser, loser_version },
    12 => GroupStatus { group },
    13 => LeaveReport { gateway, report },
    14 => Reports,
});
