//! The requests of the watch protocol, and their replies.

use super::{Change, Cursor, MAX_GROUPS, is_before};
use crate::attributes::{AttributeList, Attributes, decode_marked, encode_marked};
use crate::codec::{Decode, DecodeError, Encode};
use crate::ring::Position;
use crate::scan::Scan;
use crate::types::{GroupId, Version};
use crate::{codec_enum, codec_struct};
use bytes::{Bytes, BytesMut};
use std::time::Duration;

/// The maximum time that a leader holds a [`Poll`].
pub const MAX_POLL_WAIT: Duration = crate::wait::MAX_POLL_TIMEOUT;

/// The timeout of a poll that waits for something other than a change: the end of an intent, or a revision above the
/// floors of the members that have just subscribed.
pub const SHORT_WAIT: Duration = Duration::from_millis(200);

/// The reason why a watch cannot start or continue.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WatchError {
    /// The range is empty or reversed.
    #[error("the range of a watch must not be empty or reversed")]
    Range,
    /// The cursor is corrupt, or belongs to another range or cluster.
    #[error("the cursor is corrupt, or belongs to another range or another cluster")]
    Cursor,
    /// The range spans more than [`MAX_GROUPS`] groups.
    #[error("a watch may span at most {MAX_GROUPS} groups; watch the range in several parts or segments")]
    TooLarge,
}

/// The keys that a watch covers, and the form of its changes.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct WatchSpec {
    scan: Scan,
    keys_only: bool,
    is_whole: bool,
}

impl WatchSpec {
    /// Describes a watch of the keys of `scan`. With `keys_only`, changes carry no values.
    pub fn new(scan: Scan, keys_only: bool) -> Result<Self, WatchError> {
        let is_valid = !scan.is_empty() && !scan.is_reverse();
        is_valid.then_some(Self { scan, keys_only, is_whole: false }).ok_or(WatchError::Range)
    }

    /// Makes the watch *whole*: it holds changes back until their transactions have arrived completely, and reports
    /// each state without a partial transaction as `Live` or [`Whole`](super::EventKind::Whole). It keeps only the
    /// order per key, and can repeat changes after it was resumed.
    #[must_use]
    pub fn with_whole(self, is_whole: bool) -> Self {
        Self { is_whole, ..self }
    }

    /// Returns true if the watch is [whole](Self::with_whole).
    #[must_use]
    pub const fn is_whole(&self) -> bool {
        self.is_whole
    }

    /// Returns the watched keys.
    #[must_use]
    pub const fn scan(&self) -> &Scan {
        &self.scan
    }

    /// Returns true if changes carry no values.
    #[must_use]
    pub const fn keys_only(&self) -> bool {
        self.keys_only
    }

    /// Returns an upper bound from a reply, or `None` if it includes the rest of the watched range.
    pub(crate) fn inner_bound(&self, to: Option<Position>) -> Option<Position> {
        to.filter(|to| is_before(to, self.scan.span().1.as_ref())).map(|to| to.detached())
    }
}

/// The subject of a [`Poll`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Query {
    /// The current revision, as the starting point of a watch.
    Start,
    /// One page of the existing keys.
    List,
    /// The changes after a cursor.
    Changes {
        /// The cursor.
        after: Cursor,
    },
    /// A step of a [range read](crate::range). The replica subscribes only if that is cheap.
    Read {
        /// True for the reply to [`Self::List`], and false for the reply to [`Self::Start`].
        rows: bool,
    },
    /// Like [`Self::Read`], for a range of several groups. [`Batch::through`] is the lowest revision since which the
    /// keys are known to be unchanged, so the other groups need not follow this group's unrelated writes.
    ReadPart {
        /// As for [`Self::Read`].
        rows: bool,
    },
}

codec_enum!(Query { 1 => Start, 2 => List, 3 => Changes { after }, 4 => Read { rows }, 5 => ReadPart { rows } });

impl Query {
    /// Returns true if only range reads send the query.
    #[must_use]
    pub const fn is_read(&self) -> bool {
        matches!(self, Self::Read { .. } | Self::ReadPart { .. })
    }
}

/// A request to the leader of the group that owns [`Poll::position`]. It also subscribes that replica to the keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Poll {
    /// The keys. The group answers for those that it serves, starting at the first.
    pub scan: Scan,
    /// True if values are omitted.
    pub keys_only: bool,
    /// The subject.
    pub query: Query,
    /// True if a lease or a ReadIndex round must confirm the leader first.
    pub confirm: bool,
    /// How long the leader may wait for a change. It is capped at [`MAX_POLL_WAIT`].
    pub wait_ms: u32,
}

codec_struct!(Poll { scan, keys_only, query, confirm, wait_ms });

impl Poll {
    /// Returns the position whose owner serves the poll.
    #[must_use]
    pub fn position(&self) -> Position {
        self.scan.span().0
    }
}

/// Changes or existing keys that bring the span from [`Poll::position`] up to `to` to one revision.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Batch {
    /// The exclusive end of the span, or `None` for the end of the ring.
    pub to: Option<Position>,
    /// The revision.
    pub through: Version,
    /// The changes or keys.
    pub changes: Vec<Change>,
    /// The attributes of the changes.
    pub attributes: AttributeList,
}

codec_struct!(Batch { attributes, to, through, changes });

impl Batch {
    /// Creates a batch of changes with their attributes.
    #[must_use]
    pub fn new(to: Option<Position>, through: Version, changes: Vec<(Change, Attributes)>) -> Self {
        let attributes = changes.iter().map(|(_, attributes)| attributes.clone()).collect();
        Self { to, through, changes: changes.into_iter().map(|(change, _)| change).collect(), attributes }
    }

    /// Returns the attributes of `changes[index]`. Those of a delete are empty.
    #[must_use]
    pub fn attributes(&self, index: usize) -> &Attributes {
        self.attributes.get(index)
    }
}

/// The reply to a [`Poll`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PollReply {
    /// The group that answered.
    pub group: GroupId,
    /// The first position after [`Poll::position`] that the group does not serve, or `None` for the end of the ring.
    /// For a cursor from before a merge, it can be the former boundary instead.
    pub group_end: Option<Position>,
    /// The group's revision.
    pub head: Version,
    /// The lowest revision of an exclusive intent on the keys. Its transaction may already have been acknowledged.
    /// Only polls with a short wait pay for the search. The others get the lower bound 0.
    pub oldest_intent: Option<Version>,
    /// The end of the last gap in the group's revisions. A rollback can have lost only lower ones.
    pub gap_end: Version,
    /// The result, or `None` if this replica cannot continue from the cursor.
    pub batch: Option<Batch>,
}

/// The byte before [`PollReply::gap_end`], which is omitted if it is 0. No `Option` begins with it.
const GAP_MARKER: u8 = 2;

impl Encode for PollReply {
    fn encode(&self, out: &mut BytesMut) {
        self.group.encode(out);
        self.group_end.encode(out);
        self.head.encode(out);
        self.oldest_intent.encode(out);
        encode_marked(GAP_MARKER, (self.gap_end != Version(0)).then_some(&self.gap_end), out);
        self.batch.encode(out);
    }
}

impl Decode for PollReply {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        let ((group, group_end), (head, oldest_intent)) = Decode::decode(from)?;
        let gap_end = match decode_marked(GAP_MARKER, from)? {
            Some(Version(0)) => return Err(DecodeError::Invalid("a gap ends at revision 0")),
            gap_end => gap_end.unwrap_or_default(),
        };
        Ok(Self { group, group_end, head, oldest_intent, gap_end, batch: Decode::decode(from)? })
    }
}

impl PollReply {
    /// The first wire version that carries [`Self::gap_end`].
    pub const GAPS_SINCE: u16 = 12;

    /// Returns the approximate size of the changes in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        let Some(batch) = &self.batch else { return 0 };
        batch.changes.iter().map(Change::weight).sum::<usize>() + batch.attributes.meta_bytes()
    }
}

/// A request to a member of a group to keep the changes of some keys, so that it can serve their watches as the leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Subscription {
    /// The group.
    pub group: GroupId,
    /// The keys.
    pub scan: Scan,
}

codec_struct!(Subscription { group, scan });
