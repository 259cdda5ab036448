//! The backend's requests and replies for watches and sessions.

use super::Failure;
use bytes::Bytes;
use futures::stream::BoxStream;
use scatter_protocol::ring::Position;
use scatter_protocol::session::{Details, Lookup, SessionId, SessionInfo, SessionPage};
use scatter_protocol::watch::{Event, Start, WatchSpec};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A request to follow the changes of a range.
#[derive(Clone, Debug)]
pub struct WatchRequest {
    /// The range.
    pub spec: WatchSpec,
    /// The point after which changes are wanted.
    pub start: Start,
}

/// The events of a watch. The stream is silent during an outage, and ends only after an error.
pub type WatchEvents = BoxStream<'static, Result<Arc<Event>, Failure>>;

/// A request about the sessions of one owner.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SessionRequest {
    /// The operation.
    pub action: SessionAction,
    /// The user. The sessions of other users count as absent.
    pub owner: Bytes,
    /// The deadline for the reply.
    pub deadline: Instant,
}

/// An operation on sessions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SessionAction {
    /// Creates a session.
    Create {
        /// The time to live.
        ttl: Duration,
        /// The details. Below feature level 8 they are dropped, and a permanent session is refused.
        details: Details,
    },
    /// Restarts the time to live.
    KeepAlive(SessionId),
    /// Ends a session, and waits until its keys are deleted or the deadline passes.
    End(SessionId),
    /// Describes a session.
    Inspect(SessionId),
    /// Checks that an anonymous client created a session, or that it has no binding outside these sorted key ranges.
    Check(SessionId, Vec<(Bytes, Bytes)>),
    /// Reads the details of sessions, including those of other users.
    LookUp(Vec<SessionId>),
    /// Reads one page of sessions.
    List {
        /// The start of the page, or `None` for the first page.
        from: Option<Position>,
        /// The maximum number of sessions.
        limit: u32,
    },
    /// Like [`Self::List`], for the sessions of all users.
    ListAll {
        /// The start of the page, or `None` for the first page.
        from: Option<Position>,
        /// The maximum number of sessions.
        limit: u32,
    },
}

/// The result of a [`SessionAction`].
#[derive(Clone, Debug)]
pub enum SessionReply {
    /// The session was created or kept alive.
    Alive {
        /// The session.
        id: SessionId,
        /// The time to live.
        ttl: Duration,
    },
    /// The session has ended.
    Ended,
    /// Whether the session has passed a check.
    Checked(bool),
    /// One result for each session that was looked up.
    LookedUp(Vec<Lookup>),
    /// The description of a session.
    Found(SessionInfo),
    /// One page of sessions.
    Page(SessionPage),
}
