//! Writes incoming snapshot data to SST files and ingests them into RocksDB.

use super::row_cache::WriteSet;
use super::{INGEST_DIRECTORY, INGEST_FILE, Inner, RocksBatch, RocksStore, store_error};
use bytes::Bytes;
use rocksdb::{IngestExternalFileOptions, SstFileWriter};
use scatter_core::store::{Batch, Store, StoreError};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::atomic::Ordering;

/// An SST file is written to disk in steps of this many bytes. An fsync of the log then never waits for the disk to
/// write a whole SST file.
const WRITEBACK_BYTES: usize = 1 << 20;

impl RocksStore {
    /// Deletes the leftover file of a failed ingestion. The manifest may still list that file, so RocksDB is first made
    /// to rewrite the manifest. The caller must hold the `loading` lock.
    pub(super) fn clean_up_failed_ingestion(&self) -> Result<(), StoreError> {
        if !self.inner.is_load_in_doubt.load(Ordering::Relaxed) {
            return Ok(());
        }
        // A flush writes the manifest only if there is a change to flush. Deleting the empty key is a harmless change,
        // because no record has that key.
        let mut batch = RocksBatch::default();
        batch.delete(b"");
        self.write(batch)?;
        self.inner.flush()?;
        self.inner.is_load_in_doubt.store(false, Ordering::Relaxed);
        // If the deletion fails, the next ingestion retries it.
        let _ = std::fs::remove_file(self.inner.db.path().join(INGEST_DIRECTORY).join(INGEST_FILE));
        Ok(())
    }
}

/// Writes `pairs` to an SST file and ingests it. RocksDB places the file on the deepest level at which it overlaps no
/// existing data, so the pairs need no memtable, flush or compaction.
pub(super) fn ingest_table(
    inner: &Inner,
    dir: &Path,
    path: &Path,
    pairs: &[(Vec<u8>, Bytes)],
) -> Result<(), StoreError> {
    let failed = |error: std::io::Error| match error.kind() {
        std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => StoreError::NoSpace,
        _ => StoreError::Failed(format!("cannot prepare {}: {error}", path.display())),
    };
    std::fs::create_dir_all(dir).map_err(failed)?;
    // After a crash, `path` may be a hard link to a live SST file. Unlink it instead of overwriting it.
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(failed(error)),
        Ok(()) | Err(_) => {}
    }
    let mut writer = SstFileWriter::create(&inner.options);
    writer.open(path).map_err(store_error)?;
    let file = std::fs::File::open(path).map_err(failed)?;
    let (mut written, mut due) = (0, WRITEBACK_BYTES);
    for (key, value) in pairs {
        writer.put(key, value).map_err(store_error)?;
        written += key.len() + value.len();
        if written >= due {
            await_writeback(&file, due - WRITEBACK_BYTES);
            due = written + WRITEBACK_BYTES;
        }
    }
    writer.finish().map_err(store_error)?;
    let mut how = IngestExternalFileOptions::default();
    how.set_move_files(true);
    // Do not let the ingestion flush memtables itself. If that flush failed, it would block all writes and all other
    // flushes.
    how.set_allow_blocking_flush(false);
    let ingest = || {
        let mut writing = inner.rows.begin(WriteSet { keys: Vec::new(), ranges: true });
        let result = inner.db.ingest_external_file_opts(&how, vec![path]);
        writing.sequence = inner.db.latest_sequence_number();
        result
    };
    let taken = match ingest() {
        // The file's key range overlaps a memtable.
        Err(error) if error.kind() == rocksdb::ErrorKind::InvalidArgument => {
            inner.flush()?;
            ingest()
        }
        result => result,
    };
    taken.map_err(|error| {
        // An error that names the file being ingested leaves the manifest intact. Any other I/O error may have come
        // from a manifest write, so the manifest's contents are then unknown.
        let is_own = error.as_ref().contains(&*path.to_string_lossy());
        if error.kind() == rocksdb::ErrorKind::IOError && !is_own {
            inner.is_load_in_doubt.store(true, Ordering::Relaxed);
            inner.background.load_failed(error.to_string());
        }
        // An ingestion reads the files that it could overlap.
        if error.kind() == rocksdb::ErrorKind::Corruption { inner.read_error(error) } else { store_error(error) }
    })
}

/// Waits for the writeback of the first `bytes` of a file. Errors are ignored: this call only paces the writes, and the
/// final fsync reports disk failures.
fn await_writeback(file: &std::fs::File, bytes: usize) {
    let how = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // A length of zero would mean the whole file.
    let bytes = libc::off64_t::try_from(bytes.max(1)).unwrap_or(libc::off64_t::MAX);
    // SAFETY: the descriptor stays open while `file` is borrowed, and no pointers are passed.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, bytes, how) };
}
