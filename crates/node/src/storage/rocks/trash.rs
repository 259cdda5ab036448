//! Limits the rate at which obsolete SST files are deleted.
//!
//! A compaction in a large store can leave a gigabyte of files to delete. Discarding (TRIM) that many blocks occupies
//! the disk for a second and delays log fsyncs. RocksDB therefore renames the files to `*.trash` and deletes them
//! gradually. Leftover files are deleted at the next startup. There is no limit when disk space may run low.

use librocksdb_sys as ffi;
use parking_lot::Mutex;
use rocksdb::{AsRawPtr, Options};
use std::path::Path;
use std::ptr::NonNull;
use std::time::{Duration, Instant};

/// The deletion rate, which roughly matches the read rate of one low-priority compaction.
const BYTES_PER_SECOND: i64 = 64 << 20;
/// The deletion rate limit is ignored once the files awaiting deletion exceed this share of the total size of all SST
/// files. That total includes the files awaiting deletion.
const MAX_SHARE: f64 = 1.0 / 3.0;
/// The minimum store size at which file deletions are rate-limited. A smaller store deletes too little at once to
/// affect latency.
const MIN_STORED_BYTES: u64 = 256 << 20;
/// How long shutdown waits for the trash to be deleted, and the polling interval.
const EMPTY_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Deletes the trash files of an earlier process. RocksDB would delete them only after opening the store, but opening
/// may need the space that they occupy.
pub fn clear_trash(store: &Path) {
    let files = std::fs::read_dir(store).into_iter().flatten().flatten();
    for file in files.filter(|file| file.file_name().to_string_lossy().ends_with(".sst.trash")) {
        // RocksDB retries a failed deletion.
        let _ = std::fs::remove_file(file.path());
    }
}

/// A handle to RocksDB's `SstFileManager`. Initially there is no rate limit.
pub(super) struct Trash {
    manager: NonNull<ffi::rocksdb_sst_file_manager_t>,
    /// The rate limit in bytes per second, or zero for none. The lock is held while RocksDB's rate is changed.
    rate: Mutex<i64>,
}

// SAFETY: `SstFileManager` is thread-safe.
unsafe impl Send for Trash {}
// SAFETY: `SstFileManager` is thread-safe.
unsafe impl Sync for Trash {}

impl Trash {
    /// Creates a manager and installs it in `options`.
    pub(super) fn install(options: &mut Options) -> Self {
        // SAFETY: the default environment lives as long as the process, even after this handle is destroyed. The
        // options and the database each hold their own reference to the manager.
        let manager = unsafe {
            let environment = ffi::rocksdb_create_default_env();
            let manager = ffi::rocksdb_sst_file_manager_create(environment);
            ffi::rocksdb_env_destroy(environment);
            ffi::rocksdb_sst_file_manager_set_max_trash_db_ratio(manager, MAX_SHARE);
            ffi::rocksdb_options_set_sst_file_manager(options.as_raw_ptr(), manager);
            manager
        };
        let trash = Self { manager: NonNull::new(manager).expect("RocksDB allocates or throws"), rate: Mutex::new(0) };
        // RocksDB spawns a thread when a rate limit is first set, and aborts the process if the thread cannot be
        // spawned. Set a limit briefly now, so that the abort can happen only at startup.
        trash.set_rate(BYTES_PER_SECOND);
        trash.set_rate(0);
        trash
    }

    /// Turns the deletion rate limit on or off. `stored` is the store's size, and `spare` is the free disk space beyond
    /// the store's needs. The limit applies only if `stored` is at least `MIN_STORED_BYTES` and `spare` is at least
    /// twice `stored`.
    pub(super) fn adapt_rate(&self, stored: u64, spare: u64) {
        let mut rate = self.rate.lock();
        *rate = if stored >= MIN_STORED_BYTES && spare / 2 >= stored { BYTES_PER_SECOND } else { 0 };
        self.set_rate(*rate);
    }

    /// Lifts the rate limit while `remove` runs. This is for callers with their own rate limit.
    pub(super) fn bypass<T>(&self, remove: impl FnOnce() -> T) -> T {
        let rate = self.rate.lock();
        self.set_rate(0);
        let result = remove();
        self.set_rate(*rate);
        result
    }

    /// Runs `compact` without the spare space of one memtable, which RocksDB demands after it has run out of space.
    pub(super) fn without_headroom(&self, compact: impl FnOnce()) {
        let set_headroom = |bytes| {
            // SAFETY: the manager lives until `self` is dropped.
            unsafe { ffi::rocksdb_sst_file_manager_set_compaction_buffer_size(self.manager.as_ptr(), bytes) };
        };
        set_headroom(1);
        compact();
        // Zero selects the default.
        set_headroom(0);
    }

    /// Deletes all trash, waiting at most [`EMPTY_TIMEOUT`]. Polls, because the C API does not signal completion.
    pub(super) fn empty(&self) {
        let begun = Instant::now();
        self.bypass(|| {
            while self.bytes() > 0 && begun.elapsed() < EMPTY_TIMEOUT {
                std::thread::sleep(POLL_INTERVAL);
            }
        });
    }

    /// Returns the size of the files awaiting deletion.
    pub(super) fn bytes(&self) -> u64 {
        // SAFETY: the manager lives until `self` is dropped.
        unsafe { ffi::rocksdb_sst_file_manager_get_total_trash_size(self.manager.as_ptr()) }
    }

    /// Returns RocksDB's current rate limit.
    #[cfg(test)]
    pub(super) fn current_rate(&self) -> i64 {
        // SAFETY: the manager lives until `self` is dropped.
        unsafe { ffi::rocksdb_sst_file_manager_get_delete_rate_bytes_per_second(self.manager.as_ptr()) }
    }

    /// Sets RocksDB's rate limit. Zero means no limit.
    pub(super) fn set_rate(&self, bytes_per_second: i64) {
        // SAFETY: the manager lives until `self` is dropped.
        unsafe {
            ffi::rocksdb_sst_file_manager_set_delete_rate_bytes_per_second(self.manager.as_ptr(), bytes_per_second)
        };
    }
}

impl Drop for Trash {
    fn drop(&mut self) {
        // SAFETY: this releases only the reference owned by `self`.
        unsafe { ffi::rocksdb_sst_file_manager_destroy(self.manager.as_ptr()) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trash_is_cleared_and_tables_stay() {
        let dir = tempfile::tempdir().unwrap();
        let files = ["000007.sst.trash", "000008.sst"].map(|name| dir.path().join(name));
        files.iter().for_each(|file| std::fs::write(file, "rows").unwrap());
        clear_trash(dir.path());
        assert_eq!(files.map(|file| file.exists()), [false, true]);
    }

    #[test]
    fn rate_limit_needs_large_store_and_free_space_and_survives_bypass() {
        let trash = Trash::install(&mut Options::default());
        let current_rate = || trash.current_rate();
        assert_eq!(current_rate(), 0);
        for (stored, spare, rate) in
            [(1 << 20, 1 << 40, 0), (1 << 30, 1 << 31, BYTES_PER_SECOND), (1 << 30, 1 << 30, 0)]
        {
            trash.adapt_rate(stored, spare);
            assert_eq!((trash.bypass(current_rate), current_rate()), (0, rate), "{stored} stored, {spare} to spare");
        }
    }
}
