//! Compactions for the sake of what was removed: users who remove want their room back, and scans step over every record of a removal.
//!
//! RocksDB can judge file by file. But each flush holds the removals of old records of lanes, and to compact one file of the first level
//! is to write the whole level below it again. So removals are held against all that is stored.

use super::RocksStore;
use super::background::take_text;
use super::opening::LEVELS;
use librocksdb_sys as ffi;
use rocksdb::{AsRawPtr, LiveFile};
use std::ptr::{null, null_mut};

/// Levels are compacted once one record in so many is a removal.
const REMOVED_SHARE: f64 = 8.0;

/// RocksDB counts the records of at most twenty files at a time, the upper levels first. Those stand for the others: of their level, or else of
/// the deepest level that is known.
fn is_much_removed(files: &[LiveFile]) -> bool {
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
    removed * REMOVED_SHARE > records + removed
}

impl RocksStore {
    /// Has each level compacted into the next if much was removed. To be called now and then; it does not wait.
    pub fn heed_removals(&self) {
        if !self.inner.db.live_files().is_ok_and(|files| is_much_removed(&files)) {
            return;
        }
        let mut error = null_mut();
        // SAFETY: the database is open as long as it is borrowed. Without keys the range is everything.
        unsafe { ffi::rocksdb_suggest_compact_range(self.inner.db.as_raw_ptr(), null(), 0, null(), 0, &raw mut error) };
        // It has none to tell.
        drop(take_text(error));
    }
}
