//! Lists the live sessions of the ring, one group at a time.

use super::{MAX_BATCH, SessionId};
use crate::codec_struct;
use crate::group::StateMachine;
use crate::ring::Position;
use crate::store::Store;
use bytes::Bytes;
use std::time::Duration;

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
    /// The maximum number of sessions. It is clamped between 1 and [`MAX_BATCH`].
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

impl ListSessions {
    /// Reads the page. `elapsed` is the time since the group's last entry. Returns `None` if `from` is not served.
    #[must_use]
    pub fn read<S: Store>(&self, machine: &StateMachine<S>, elapsed: Duration) -> Option<SessionPage> {
        let end = machine.state().served_until(&self.from)?;
        let now = machine.state().log_time.after_micros(crate::time::nanos(elapsed) / 1_000);
        let mut listed = machine.transactions().sessions().within(&self.from, end.as_ref()).filter(|(_, session)| {
            !session.record.has_ended && self.owner.as_ref().is_none_or(|owner| *owner == session.record.owner)
        });
        let page = listed.by_ref().take((self.limit as usize).clamp(1, MAX_BATCH));
        let sessions = page.map(|(_, session)| session.info(now)).collect();
        Some(SessionPage { sessions, next: listed.next().map(|(position, _)| position.clone()).or(end.clone()) })
    }
}
