//! A snapshot carries a replica's whole state, in chunks, to a replica that is too far behind to catch up from the log.
//!
//! ```text
//! receiver                                   sender
//! SnapshotSink::begin (new tablet)
//! cursor() = none            -------------->  SnapshotSource over a pinned view
//! add(chunk): one batch      <--------------  chunk(none): header, lanes ...
//! cursor() = after           -------------->  chunk(after): lanes, values, idempotency and transaction records
//!    ...  (values are buffered and bulk-loaded, then the cursor is saved; a restart resumes there)
//! finish(): one batch installs the tablet, replaces the records and lanes, and releases the old tablets
//! ```
//!
//! The receiver pulls the chunks, and the sender keeps only the pinned view. Cursors refer to ring positions, not
//! tablets. A snapshot's content depends only on its group, its slot, and whether a sealed range is omitted. The
//! receiver rebuilds the indexes. All times are sent in the group's log time ([`super::tablets`]).
//!
//! Values arrive sorted, and the new tablet has no other writer, so the values can be bulk-loaded
//! ([`crate::store::Store::load`]). The cursor is saved only after the load. Resuming from an older cursor is safe,
//! because it rewrites the same pairs.

mod chunk;
mod request;
mod sink;
mod source;

pub use chunk::{Chunk, SnapshotHeader, SnapshotId};
pub(crate) use request::MAX_WINDOW_CHUNKS;
pub use request::WindowRequest;
pub(super) use sink::incoming_tablet;
pub use sink::{SnapshotError, SnapshotSink};
pub use source::SnapshotSource;
