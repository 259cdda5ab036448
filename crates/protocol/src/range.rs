//! Indexed range reads: a snapshot of a range with one number, the *index*, and long polls on that number.
//!
//! A snapshot contains exactly the changes whose revisions are at most its index, in all groups of the range. The index
//! is therefore a watch cursor. [`RangeRead`] takes a snapshot, and [`RangeWaits`] decides the long polls of one range.
//! Both `scatter-client` and the simulator drive them. `docs/internals/range-reads.md` gives the proofs.

mod read;
mod table;
mod waits;

pub use read::{RangeCall, RangeLimit, RangeRead};
pub use waits::{Check, CheckStep, RangeWaits, Verdict, Waiter};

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
    /// raise the index too, so different indexes do not imply different rows.
    pub index: Version,
    /// The rows, in the order of a scan.
    pub rows: Rows,
}

impl Snapshot {
    /// Creates a snapshot.
    #[must_use]
    pub const fn new(index: Version, rows: Rows) -> Self {
        Self { index, rows }
    }
}
