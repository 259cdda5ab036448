//! Compactions for the sake of what was removed: users who remove want their room back, and scans step over every record of a removal.
//!
//! RocksDB can judge file by file. But each flush holds the removals of old records of lanes, and to compact one file of the first level
//! is to write the whole level below it again. So removals are held against all that is stored.

use super::RocksStore;
use super::background::take_text;
use librocksdb_sys as ffi;
use rocksdb::{AsRawPtr, LiveFile};
use std::ptr::{null, null_mut};

/// Levels are compacted once one record in so many is a removal.
const REMOVED_SHARE: u64 = 8;
/// Taken for the size of a record in files that RocksDB has not looked into yet.
const USUAL_RECORD_BYTES: u64 = 256;

fn is_much_removed(files: &[LiveFile]) -> bool {
    let records = |file: &LiveFile| match file.num_entries {
        0 => file.size as u64 / USUAL_RECORD_BYTES,
        known => known,
    };
    let removed: u64 = files.iter().map(|file| file.num_deletions).sum();
    removed * REMOVED_SHARE > files.iter().map(records).sum()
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
