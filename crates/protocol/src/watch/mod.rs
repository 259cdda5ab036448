//! Watches: streams of the changes to a range of keys. Watching writes nothing and is not replicated.
//!
//! A key's changes are applied at rising revisions, whichever group owns the key. A [`Cursor`] therefore needs only one
//! revision for each span of the ring. It names no group and no node, so it survives splits, merges and leader changes.
//!
//! | role | type | runs in |
//! | --- | --- | --- |
//! | keeps the recent changes of watched spans | `Feed` | every replica |
//! | answers [`Poll`]s, and bounds the feeds | `serving::WatchServer` | every node |
//! | copies older changes from the other voters | `Backfills` | every node |
//! | polls the leaders, and produces [`Event`]s | [`Watcher`] | the client library |
//! | passes one watcher's events to many readers | [`SharedFeed`] | the client library |
//! | holds changes back until their transactions are whole | [`Holdback`] | the client library |
//!
//! `docs/internals/watches.md` gives the reasons and the proofs.

mod abbreviation;
mod budget;
mod cursor;
mod event;
mod history;
mod holdback;
mod limits;
mod messages;
mod parts;
mod rounds;
mod shared;
mod watcher;

pub use abbreviation::Abbreviation;
pub use budget::HeldBudget;
pub use cursor::{Cursor, MAX_CURSOR_BYTES};
pub use event::{Change, ChangeKind, DeleteCause, Event, EventKind};
pub use history::{HistoryPage, HistoryRequest, Piece};
pub use holdback::{Holdback, MAX_HELD_BYTES};
pub use limits::{FETCH_TIMEOUT, MIN_RETENTION, WatchLimits};
pub use messages::{Batch, MAX_POLL_WAIT, Poll, PollReply, Query, SHORT_WAIT, Subscription, WatchError, WatchSpec};
pub use parts::Parts;
pub use shared::{Follower, Next, SharedFeed};
pub use watcher::{MAX_GROUPS, PROGRESS_INTERVAL, Start, WatchCall, Watcher};

use crate::ring::Position;

/// The positions `[from, to)`. `None` is the end of the ring.
pub type Span = (Position, Option<Position>);

/// Returns true if `position` is below the exclusive upper bound `to`.
pub fn is_before(position: &Position, to: Option<&Position>) -> bool {
    to.is_none_or(|to| position < to)
}
