//! What clients ask of a node.

use crate::trace::Traced;
use bytes::{Bytes, BytesMut};
use scatter_core::codec::{Decode, DecodeError, Encode};
use scatter_core::command::Command;
use scatter_core::ops::admin::Side;
use scatter_core::ops::claims::RecoveryOrder;
use scatter_core::ring::{Key, MAX_POSITION_BYTES, Position};
use scatter_core::scan::{PageLimits, Scan};
use scatter_core::types::{ConfigurationVersion, GroupId, NodeId, RangeVersion, RequestId};
use scatter_core::wait::Ask;
use scatter_core::{codec_enum, codec_struct};

/// One request. Several travel in a frame.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientRequest {
    /// Pairs the reply with it; unique among the open requests of its connection.
    pub id: RequestId,
    /// What is left of the caller's deadline, in milliseconds. After it nobody waits for the reply.
    pub budget_ms: u32,
    /// How many nodes have forwarded it already. A node that is not to forward any further refuses instead.
    pub hops: u8,
    /// What is asked.
    pub body: ClientBody,
}

codec_struct!(ClientRequest { id, budget_ms, hops, body });

/// What is asked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClientBody {
    /// The value of a key.
    Read {
        /// The key.
        key: Key,
        /// How fresh the value must be.
        consistency: Consistency,
    },
    /// A change of data.
    Write {
        /// An encoded [`Command`]; the node decodes it once, to check it and find its group.
        command: Bytes,
    },
    /// What the node is, hosts and knows: see [`crate::reply::Description`].
    Describe,
    /// An operator's order or question.
    Administer {
        /// Which.
        request: AdminRequest,
    },
    /// Who owns a position, as far as the node knows: see [`crate::reply::ReplyBody::Located`].
    Locate {
        /// Where.
        position: Boundary,
    },
    /// One of the others that somebody follows. Only for nodes that speak wire version [`crate::trace::SINCE`].
    Traced {
        /// What is asked, and what it tells of itself.
        request: Box<Traced>,
    },
    /// The first page of a scan.
    Scan {
        /// The keys that are yet to be listed.
        scan: Scan,
        /// How many of them.
        limits: PageLimits,
        /// How fresh they must be.
        consistency: Consistency,
    },
    /// Asks the leader to say when a request that waits is worth making.
    Wait {
        /// For which key, and how long.
        ask: Ask,
    },
    /// A request waits no more.
    Leave {
        /// Its number, as in [`Ask::waiter`].
        waiter: u64,
    },
    /// A linearizable read that any voter may serve. A follower refuses a linearizable [`ClientBody::Read`].
    MemberRead {
        /// The key.
        key: Key,
    },
    /// The first page of a linearizable scan that any voter may serve.
    MemberScan {
        /// The keys that are yet to be listed.
        scan: Scan,
        /// How many of them.
        limits: PageLimits,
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
});

impl ClientBody {
    /// A write of `command`.
    #[must_use]
    pub fn write(command: &Command) -> Self {
        Self::Write { command: command.to_bytes() }
    }

    /// The command of a write, decoded; `None` for anything else.
    pub fn command(&self) -> Option<Result<Command, scatter_core::codec::DecodeError>> {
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
            | Self::MemberScan { .. } => None,
        }
    }

    /// The first wire version that has it. A node that speaks an earlier one would end the connection.
    #[must_use]
    pub fn since(&self) -> u16 {
        match self {
            Self::Read { .. } | Self::Write { .. } | Self::Describe | Self::Administer { .. } | Self::Locate { .. } => {
                1
            }
            Self::Traced { request } => request.body.since().max(crate::trace::SINCE),
            Self::Scan { .. } | Self::Wait { .. } | Self::Leave { .. } => 3,
            Self::MemberRead { .. } | Self::MemberScan { .. } => crate::ReadSource::HINTS_SINCE,
        }
    }
}

/// How fresh a read must be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Consistency {
    /// It sees every write acknowledged before it began.
    Linearizable,
    /// It sees every write acknowledged longer ago than this.
    Bounded {
        /// Milliseconds.
        max_staleness_ms: u64,
    },
    /// Whatever the node has.
    Any,
}

codec_enum!(Consistency { 1 => Linearizable, 2 => Bounded { max_staleness_ms }, 3 => Any });

/// The longest position of which anybody speaks: 8 bytes of hash and the longest key.
pub const MAX_BOUNDARY_BYTES: usize = MAX_POSITION_BYTES;

/// A position of bounded length: where an arc begins or ends, or what is looked for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Boundary(Position);

impl Boundary {
    /// Checks the length; `None` if it is over [`MAX_BOUNDARY_BYTES`].
    #[must_use]
    pub fn new(position: Position) -> Option<Self> {
        (position.0.len() <= MAX_BOUNDARY_BYTES).then_some(Self(position))
    }

    /// Where a key lies: never too long.
    #[must_use]
    pub fn of(key: &Key) -> Self {
        Self(key.position())
    }

    /// The position.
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
    /// Its id.
    pub node: NodeId,
    /// Where it listens for peers.
    pub address: String,
}

codec_struct!(NewMember { node, address });

/// An operator's order or question.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AdminRequest {
    /// The node's status as JSON.
    Status,
    /// Changes a group's members: newcomers learn first, then one entry changes the set.
    ChangeMembers {
        /// The group.
        group: GroupId,
        /// Who comes.
        add: Vec<NewMember>,
        /// Who goes.
        remove: Vec<NodeId>,
        /// The version that the group's configuration must have; `None` for whatever it is.
        version: Option<ConfigurationVersion>,
        /// Only says what would happen.
        dry_run: bool,
    },
    /// Hands a group's leadership over.
    TransferLeader {
        /// The group.
        group: GroupId,
        /// To whom; `None` lets the leader choose.
        to: Option<NodeId>,
        /// Only says what would happen.
        dry_run: bool,
    },
    /// Gives the upper part of a group's range to a new group.
    Split {
        /// The group.
        group: GroupId,
        /// The first position of the new group; `None` for the middle of what the group holds.
        at: Option<Boundary>,
        /// The version that the group's range must have; `None` for whatever it is.
        range_version: Option<RangeVersion>,
        /// Only says what would happen.
        dry_run: bool,
    },
    /// Has a group take over positions of a neighbour.
    TakeOver {
        /// The group that gains.
        group: GroupId,
        /// Which neighbour loses.
        from: Side,
        /// The new boundary between the two; `None` for all that the neighbour has: a merge.
        boundary: Option<Boundary>,
        /// The version that the gaining group's range must have; `None` for whatever it is.
        range_version: Option<RangeVersion>,
        /// Only says what would happen.
        dry_run: bool,
    },
    /// Has the node emptied: what it leads goes to others at once, its replicas as there is room elsewhere.
    Drain {
        /// Whether; `false` takes it back.
        on: bool,
    },
    /// The same until the node is started again. Earlier releases do not know it: a node that tells no `version` in its status must not be
    /// asked, for it would end the connection.
    DrainUntilRestart,
    /// Has a group that has lost its majority for good go on with these members alone, as another group. Unsafe.
    Recover {
        /// The group.
        group: GroupId,
        /// The nodes of the voters that are left, the one that is asked among them.
        survivors: Vec<NodeId>,
    },
    /// The same where others may know more of the ring than the survivors: what groups own, or owned, by a later word than theirs stays
    /// with them. Like [`AdminRequest::DrainUntilRestart`] it is not known to earlier releases.
    RecoverBeside {
        /// The group.
        group: GroupId,
        /// With whom, and what others know.
        order: RecoveryOrder,
    },
    /// Has a group take over all that a neighbour has, if that is the one that was shown. Like [`AdminRequest::DrainUntilRestart`] it is not known to
    /// earlier releases.
    MergeWith {
        /// The group that gains.
        group: GroupId,
        /// On which side the other one lies.
        from: Side,
        /// As for [`AdminRequest::TakeOver`].
        range_version: Option<RangeVersion>,
        /// The group that ends.
        loser: GroupId,
        /// The version that its range must have.
        loser_version: RangeVersion,
    },
    /// Has the node listen to these nodes no more, for groups go on without them.
    Condemn {
        /// The nodes.
        nodes: Vec<NodeId>,
    },
}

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
});
