//! Watches: streams of the changes to a key, a range or a segment of the ring.
//!
//! [`Client::watch`] delivers each key's changes once and in order, through splits, merges and leader changes. If it
//! cannot continue, it says [`EventKind::Reset`] and lists the existing keys. A [`Mirror`] applies the events to a map.
//! It shows only whole transactions, because its watch is [whole](WatchSpec::with_whole).
//!
//! ```no_run
//! # async fn example(client: scatter_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use futures::TryStreamExt as _;
//! use scatter_client::Scan;
//! use scatter_client::watch::{EventKind, Start, WatchSpec};
//!
//! let mut events = client.watch(WatchSpec::new(Scan::prefix("config/")?, false)?, Start::State);
//! while let Some(event) = events.try_next().await? {
//!     if event.kind == EventKind::Reset {
//!         println!("forget all keys");
//!     }
//!     for change in &event.changes {
//!         println!("{:?} is now {:?}", change.key, change.value());
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! To resume in another process, store [`Event::cursor`] with [`Cursor::encode_in_full`], and pass it to
//! [`Start::After`].

mod driver;
mod entries;
mod hub;
mod mirror;
mod polls;
mod stream;

#[cfg(doc)]
use crate::Client;
use crate::error::Reason;
pub(crate) use driver::{Driver, Role};
pub use entries::Entries;
pub(crate) use hub::Hub;
pub use mirror::Mirror;
pub(crate) use mirror::found;
pub(crate) use polls::MAX_POLLS;
pub use scatter_protocol::watch::{
    Change, ChangeKind, Cursor, DeleteCause, Event, EventKind, Start, WatchError, WatchSpec,
};
pub use stream::Watch;

/// The reason why a watch has ended. An outage does not end a watch.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WatchFailure {
    /// The range is invalid, or spans too many groups.
    #[error(transparent)]
    Invalid(#[from] WatchError),
    /// The cluster has nodes of a release without watches, or has only just finished its upgrade.
    #[error("watches are unavailable until all nodes run a release that supports them")]
    Unsupported,
    /// The client cannot start a watch of a further range.
    #[error("a client may watch at most {limit} distinct ranges, where a range counts once for each of its groups")]
    TooMany {
        /// The limit.
        limit: usize,
    },
    /// A node rejected the watch (see [`Reason::forbidden`]).
    #[error("the watch cannot continue: {reason}")]
    Rejected {
        /// The cause of the failure.
        reason: Reason,
    },
}
