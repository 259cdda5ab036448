//! A group's side of the [transaction protocol](crate::txn): its records, its commands, and reads that respect locks.

mod apply;
mod locked_keys;
mod read;
mod records;
mod spans;
mod table;

pub use locked_keys::LockedKeys;
pub use read::{PinnedPage, PinnedPart};
pub(super) use records::TxnRecord;
pub use records::{CommitRecord, Intent, SpanLock};
use spans::SpanTable;
pub use table::TxnTable;
