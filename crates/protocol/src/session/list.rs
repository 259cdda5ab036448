//! Lists the live sessions of one group.

use super::SessionId;
use crate::codec_struct;
use crate::ring::Position;
use bytes::Bytes;

/// A description of a live session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SessionInfo {
    /// The session.
    pub id: SessionId,
    /// The creator's name.
    pub owner: Bytes,
    /// The time to live in milliseconds.
    pub ttl_ms: u32,
    /// The approximate milliseconds until the session expires, unless it is renewed.
    pub remaining_ms: u32,
    /// An upper bound on the number of bound keys. It includes recent bindings whose keys were deleted or rewritten.
    pub bindings: u32,
}

codec_struct!(SessionInfo { id, owner, ttl_ms, remaining_ms, bindings });

/// A linearizable read of one page of sessions, at the leader of the group that owns `from`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListSessions {
    /// The first position.
    pub from: Position,
    /// The user whose sessions are listed, or `None` for all users.
    pub owner: Option<Bytes>,
    /// The maximum number of sessions. It is clamped between 1 and [`super::MAX_BATCH`].
    pub limit: u32,
}

codec_struct!(ListSessions { from, owner, limit });

/// The result of [`ListSessions`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SessionPage {
    /// The sessions in ring order. A page can be empty even if more pages follow.
    pub sessions: Vec<SessionInfo>,
    /// The first position of the next page, or `None` after the last page.
    pub next: Option<Position>,
}

codec_struct!(SessionPage { sessions, next });
