//! The pace at which tables go that compactions have replaced.
//!
//! A compaction of a large store ends with a gigabyte of files to remove. A disk that is told of freed blocks is busy with them for a second, and syncs of the log
//! queue behind that. So RocksDB renames them to `*.trash` and removes one after the other; those that a crash leaves, or that could not be removed, go at the next start.
//! Where room may be wanted they go at once.

use librocksdb_sys as ffi;
use parking_lot::Mutex;
use rocksdb::{AsRawPtr, Options};
use std::path::Path;
use std::ptr::NonNull;
use std::time::{Duration, Instant};

/// About what one compaction reads in a second while it gives way to requests.
const BYTES_PER_SECOND: i64 = 64 << 20;
/// With more trash than this share of all tables, its own included, further ones go at once.
const MOST_SHARE: f64 = 1.0 / 3.0;
/// A smaller store replaces too little at a time to be felt.
const LEAST_STORED_BYTES: u64 = 256 << 20;
/// How long the end of a process waits for the trash to go, and how often it looks.
const EMPTYING: Duration = Duration::from_millis(500);
const LOOK_INTERVAL: Duration = Duration::from_millis(5);

/// Removes what an earlier process has left in the store's folder. RocksDB would, but only once it has found room to open the store.
pub fn clear_trash(store: &Path) {
    let files = std::fs::read_dir(store).into_iter().flatten().flatten();
    for file in files.filter(|file| file.file_name().to_string_lossy().ends_with(".sst.trash")) {
        // RocksDB tries again.
        let _ = std::fs::remove_file(file.path());
    }
}

/// RocksDB's manager of table files. It begins without a pace.
pub(super) struct Trash {
    manager: NonNull<ffi::rocksdb_sst_file_manager_t>,
    /// The pace, zero for none. Held while RocksDB is told of another.
    rate: Mutex<i64>,
}

// SAFETY: the manager is made to be called by all of RocksDB's threads.
unsafe impl Send for Trash {}
// SAFETY: as above.
unsafe impl Sync for Trash {}

impl Trash {
    /// That of the store which is opened with `options`.
    pub(super) fn of(options: &mut Options) -> Self {
        // SAFETY: the default environment lives as long as the process, whatever becomes of this handle to it. The options take a share of
        // the manager, and so does the database.
        let manager = unsafe {
            let environment = ffi::rocksdb_create_default_env();
            let manager = ffi::rocksdb_sst_file_manager_create(environment);
            ffi::rocksdb_env_destroy(environment);
            ffi::rocksdb_sst_file_manager_set_max_trash_db_ratio(manager, MOST_SHARE);
            ffi::rocksdb_options_set_sst_file_manager(options.as_raw_ptr(), manager);
            manager
        };
        let trash = Self { manager: NonNull::new(manager).expect("RocksDB allocates or throws"), rate: Mutex::new(0) };
        // The first pace starts a thread, and the process ends if there is none to be had: better now than in service.
        trash.tell(BYTES_PER_SECOND);
        trash.tell(0);
        trash
    }

    /// Sets the pace for a store of so many bytes, with so many free beyond what it needs.
    pub(super) fn fit(&self, stored: u64, spare: u64) {
        let mut rate = self.rate.lock();
        *rate = if stored >= LEAST_STORED_BYTES && spare / 2 >= stored { BYTES_PER_SECOND } else { 0 };
        self.tell(*rate);
    }

    /// Has files go at once while `remove` runs: for those who keep a pace of their own.
    pub(super) fn bypass<T>(&self, remove: impl FnOnce() -> T) -> T {
        let rate = self.rate.lock();
        self.tell(0);
        let result = remove();
        self.tell(*rate);
        result
    }

    /// Has all of it go, and waits for that, but not for long. RocksDB's C interface tells nobody when it is done.
    pub(super) fn empty(&self) {
        let begun = Instant::now();
        self.bypass(|| {
            while self.bytes() > 0 && begun.elapsed() < EMPTYING {
                std::thread::sleep(LOOK_INTERVAL);
            }
        });
    }

    /// Bytes that wait to go.
    pub(super) fn bytes(&self) -> u64 {
        // SAFETY: the manager lives until this is dropped.
        unsafe { ffi::rocksdb_sst_file_manager_get_total_trash_size(self.manager.as_ptr()) }
    }

    /// The pace in force.
    #[cfg(test)]
    pub(super) fn told(&self) -> i64 {
        // SAFETY: as above.
        unsafe { ffi::rocksdb_sst_file_manager_get_delete_rate_bytes_per_second(self.manager.as_ptr()) }
    }

    /// Zero stands for no pace.
    pub(super) fn tell(&self, bytes_per_second: i64) {
        // SAFETY: as above.
        unsafe {
            ffi::rocksdb_sst_file_manager_set_delete_rate_bytes_per_second(self.manager.as_ptr(), bytes_per_second)
        };
    }
}

impl Drop for Trash {
    fn drop(&mut self) {
        // SAFETY: this gives up one share, which nobody else uses.
        unsafe { ffi::rocksdb_sst_file_manager_destroy(self.manager.as_ptr()) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trash_is_cleared_and_tables_stay() {
        let folder = tempfile::tempdir().unwrap();
        let files = ["000007.sst.trash", "000008.sst"].map(|name| folder.path().join(name));
        files.iter().for_each(|file| std::fs::write(file, "rows").unwrap());
        clear_trash(folder.path());
        assert_eq!(files.map(|file| file.exists()), [false, true]);
    }

    #[test]
    fn only_a_large_store_on_a_roomy_disk_has_a_pace_and_keeps_it_after_a_bypass() {
        let trash = Trash::of(&mut Options::default());
        let told = || trash.told();
        assert_eq!(told(), 0);
        for (stored, spare, rate) in
            [(1 << 20, 1 << 40, 0), (1 << 30, 1 << 31, BYTES_PER_SECOND), (1 << 30, 1 << 30, 0)]
        {
            trash.fit(stored, spare);
            assert_eq!((trash.bypass(told), told()), (0, rate), "{stored} stored, {spare} to spare");
        }
    }
}
