//! Triggers compactions when many keys were deleted. Tombstones delay the release of disk space and slow down scans.
//!
//! RocksDB's own trigger counts the tombstones of each file. It would fire too often, because every flushed file
//! contains tombstones of old lane records, which deduplicate writes. Each compaction that RocksDB triggered would
//! rewrite the whole level below level 0. This module uses the share of tombstones in the whole store instead.

use super::RocksStore;
use super::background::take_text;
use super::opening::LEVELS;
use librocksdb_sys as ffi;
use rocksdb::{AsRawPtr, LiveFile};
use std::ptr::{null, null_mut};

/// A compaction is triggered once the share of tombstones among the records exceeds `1 / RECORDS_PER_TOMBSTONE`.
const RECORDS_PER_TOMBSTONE: f64 = 8.0;

/// Returns true if the estimated share of tombstones calls for a compaction.
///
/// RocksDB loads the record counts of at most 20 files at a time, upper levels first. The counts of the remaining files
/// are estimated from other files in the same level. A level without any counts uses the nearest level above it that
/// has them.
fn has_many_tombstones(files: &[LiveFile]) -> bool {
    let (mut records, mut removed, mut records_per_byte) = (0.0, 0.0, 0.0);
    for level in 0..LEVELS as i32 {
        let files = files.iter().filter(|file| file.level == level);
        let known = files.clone().filter(|file| file.num_entries > 0);
        let bytes = files.map(|file| file.size as f64).sum::<f64>();
        let known_bytes = known.clone().map(|file| file.size as f64).sum::<f64>();
        if known_bytes > 0.0 {
            let per_byte = |count: fn(&LiveFile) -> u64| known.clone().map(count).sum::<u64>() as f64 / known_bytes;
            let removed_per_byte = per_byte(|file| file.num_deletions);
            records_per_byte = per_byte(|file| file.num_entries) - removed_per_byte;
            removed += removed_per_byte * bytes;
        }
        records += records_per_byte * bytes;
    }
    removed * RECORDS_PER_TOMBSTONE > records + removed
}

impl RocksStore {
    /// Schedules a compaction of all levels if there are many tombstones. Call this periodically; it does not block.
    /// Returns true if it has scheduled one.
    ///
    /// A compaction keeps the tombstones that are newer than an open view, such as that of a cut. `last_view` records
    /// the oldest view at the last compaction. No further compaction is scheduled while that view is open.
    pub fn compact_if_many_tombstones(&self, last_view: &mut u64) -> bool {
        let oldest_view = self.int_property("rocksdb.oldest-snapshot-sequence");
        let is_futile = oldest_view != 0 && oldest_view == *last_view;
        if is_futile || !self.inner.db.live_files().is_ok_and(|files| has_many_tombstones(&files)) {
            return false;
        }
        *last_view = oldest_view;
        let mut error = null_mut();
        // SAFETY: the database stays open while it is borrowed. Null keys select the whole key space.
        unsafe { ffi::rocksdb_suggest_compact_range(self.inner.db.as_raw_ptr(), null(), 0, null(), 0, &raw mut error) };
        // `rocksdb_suggest_compact_range` is not expected to fail. If it does return an error string, this frees the
        // string.
        drop(take_text(error));
        true
    }
}
