//! Indexed range reads: a snapshot of a range with one number, the *index*, and long polls on that number.
//!
//! A snapshot contains exactly the changes whose versions are at most its index, in all groups of the range. A watch
//! from the index therefore misses nothing. [`RangeRead`] takes a snapshot, and [`RangeWaits`] decides the long polls
//! of one range. Both `scatter-client` and the simulator drive them. `docs/internals/range-reads.md` gives the proofs.

mod mark;
mod read;
mod table;
mod waits;
mod windows;

pub use read::{RangeCall, RangeLimit, RangeRead, RangeReply, RangeRequest};
pub use waits::{Check, CheckStep, RangeWaits, Verdict, Waiter};
pub use windows::{WINDOW_PERIOD_MICROS, mark_delay};

use crate::scan::Rows;
use crate::types::Version;

/// The maximum size of a snapshot. A row counts with its key, value and metadata, plus [`ROW_OVERHEAD_BYTES`].
pub const MAX_SNAPSHOT_BYTES: usize = 32 << 20;

/// The approximate memory size of a row of a snapshot in progress, excluding its key, value and metadata.
pub const ROW_OVERHEAD_BYTES: usize = 128;

/// All keys of a range at one moment.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Snapshot {
    /// No row has a higher version, and every later write or delete in the range has one. Writes outside the range
    /// can raise the index too, so different indexes do not imply different rows.
    pub index: Version,
    /// The rows, in the order of a scan.
    pub rows: Rows,
    /// False if full disks kept a group from reaching the index of the rows. `index` is then lower: a long poll on it
    /// misses no change, but rows can have higher versions, and equal indexes do not imply equal rows.
    pub is_index_exact: bool,
}

impl Snapshot {
    /// Creates a snapshot.
    #[must_use]
    pub const fn new(index: Version, rows: Rows) -> Self {
        Self { index, rows, is_index_exact: true }
    }
}
