//! The messages with which a replica copies older changes from another replica.

use super::{Change, Span};
use crate::attributes::AttributeList;
use crate::codec_struct;
use crate::types::{GroupId, Version};

/// A request to another replica of a group for the changes that precede this replica's feed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HistoryRequest {
    /// The group.
    pub group: GroupId,
    /// Disjoint spans in ring order, each with the revision through which its changes are wanted.
    pub floors: Vec<(Span, Version)>,
}

codec_struct!(HistoryRequest { group, floors });

/// The reply to a [`HistoryRequest`]. The default page stands for a node that cannot send any history.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct HistoryPage {
    /// The spans and revisions that the page covers.
    pub pieces: Vec<Piece>,
    /// The changes in order of revision.
    pub changes: Vec<Change>,
    /// The attributes of the changes.
    pub attributes: AttributeList,
    /// The revision at which the next page begins, if there is one.
    pub rest: Option<Version>,
}

codec_struct!(HistoryPage { pieces, changes, attributes, rest });

/// The part of a requested span that lies in one of the sender's segments.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Piece {
    /// The positions.
    pub span: Span,
    /// The page has all changes of the span in `(floor, through]`.
    pub floor: Version,
    /// The last revision that the page covers.
    pub through: Version,
    /// The time that remains of the segment's subscription.
    pub subscribed_nanos: u64,
    /// The time for which the segment is still presumed to be watched.
    pub presumed_nanos: u64,
}

codec_struct!(Piece { span, floor, through, subscribed_nanos, presumed_nanos });
