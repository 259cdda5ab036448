//! Confines a damaged block to the keys that it held, so that the rest of the store stays in use.
//!
//! ```text
//! 1. save the block and its span of keys in `damaged-blocks/`   the span is now lost, also after a restart
//! 2. let every read that covers the span fail                    older versions of its keys must stay hidden
//! 3. replace the block with an empty one                         compactions can read the file again
//! ```
//!
//! After a crash between two steps, the block is still damaged, and its next reader repeats them. A read tests for lost
//! spans when it has finished. A read that has seen the empty block therefore also sees the span.
//!
//! A block with metadata is instead restored from its [copy](super::metadata_copies).
//!
//! After an I/O error, the file's [bad pages](crate::storage::bad_pages) are first erased. Their blocks then have wrong
//! checksums.

use super::failed_reads::is_unreadable_table;
use super::metadata_copies::{self, checked, with_checksum};
use super::row_cache::WriteSet;
use super::table_file::{TableFile, key_span};
use super::{Inner, RocksStore, format, store_error};
use crate::storage::bad_pages::{BadPages, is_io_error};
use crate::storage::directories;
use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rocksdb::LiveFile;
use scatter_core::codec::{Decode, Encode};
use scatter_core::group::{StoreSpan, is_referenced, is_tablet_data};
use scatter_core::store::{StoreError, check_lost};
use std::collections::BTreeMap;
use std::io::{Error, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The subdirectory with one file per damaged block. A file has the span, the block's bytes and a checksum.
const DIRECTORY: &str = "damaged-blocks";
/// A store with more lost spans than this counts as corrupt as a whole.
const MAX_LOST_SPANS: usize = 1024;
/// The pause after a failed attempt to erase bad pages. An attempt is slow, and readers wait for it.
const ERASE_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The lost spans of a store.
pub(super) struct Damage {
    store: PathBuf,
    /// The spans, by the names of their files.
    spans: ArcSwap<BTreeMap<String, StoreSpan>>,
    /// Held while `spans` or an SST file is changed.
    changing: Mutex<()>,
    /// The time of the last failed attempt to erase bad pages.
    erase_failed_at: Mutex<Option<Instant>>,
    /// True if a damaged block has to stay in its file.
    is_unconfined: AtomicBool,
}

impl Damage {
    pub(super) fn load(store: &Path) -> Result<Self, StoreError> {
        let directory = store.join(DIRECTORY);
        let failed = |error| StoreError::Failed(format!("cannot read {}: {error}", directory.display()));
        let files = match std::fs::read_dir(&directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            files => files.and_then(Iterator::collect).map_err(failed)?,
        };
        let mut spans = BTreeMap::new();
        for file in files.iter().filter(|file| file.path().extension().is_some_and(|it| it == "block")) {
            let span = parse(&std::fs::read(file.path()).map_err(failed)?);
            let span = span.ok_or_else(|| StoreError::Corrupt(format!("{} is damaged", file.path().display())))?;
            spans.insert(file.file_name().to_string_lossy().into_owned(), span);
        }
        let (spans, is_unconfined) = (ArcSwap::from_pointee(spans), AtomicBool::new(false));
        Ok(Self {
            store: store.to_owned(),
            spans,
            changing: Mutex::new(()),
            erase_failed_at: Mutex::new(None),
            is_unconfined,
        })
    }

    pub(super) fn is_unconfined(&self) -> bool {
        self.is_unconfined.load(Ordering::Relaxed)
    }

    pub(super) fn mark_unconfined(&self) {
        self.is_unconfined.store(true, Ordering::Relaxed);
    }

    pub(super) fn spans(&self) -> Vec<StoreSpan> {
        self.spans.load().values().cloned().collect()
    }

    /// Fails if a key from `first` to `end` is lost. `end` is exclusive, unless `includes_end` is set.
    pub(super) fn check(&self, first: &[u8], end: &[u8], includes_end: bool) -> Result<(), StoreError> {
        check_lost(self.spans.load().values(), first, end, includes_end)
    }

    /// Confines the damage that RocksDB has reported as `what`. Returns the number of damaged blocks and pages, or
    /// [`StoreError::Corrupt`] if the store as a whole is affected.
    pub(super) fn confine(&self, what: &str, tables: &[LiveFile]) -> Result<usize, StoreError> {
        let name = table_name(what).ok_or_else(|| StoreError::Corrupt(what.to_owned()))?;
        // A compaction can have replaced the file.
        let Some(table) = tables.iter().find(|table| table.name.trim_start_matches('/') == name) else { return Ok(0) };
        self.repair(name, table, is_unreadable_table(what)).map_err(|error| match error.kind() {
            ErrorKind::InvalidData | ErrorKind::NotFound => StoreError::Corrupt(format!("{what}; {error}")),
            _ => StoreError::Failed(format!("cannot confine the damage in {name}: {error}")),
        })
    }

    fn repair(&self, name: &str, table: &LiveFile, is_unreadable: bool) -> std::io::Result<usize> {
        let _guard = self.changing.lock();
        if !is_unreadable {
            match self.clear_blocks(name, table) {
                // The file has both kinds of damage.
                Err(error) if is_io_error(&error) => {}
                cleared => return cleared,
            }
        }
        let mut failed_at = self.erase_failed_at.lock();
        if failed_at.is_some_and(|at| at.elapsed() < ERASE_RETRY_DELAY) {
            return Err(Error::from_raw_os_error(libc::EIO));
        }
        let erased = self.erase_bad_pages(name, table).inspect_err(|_| *failed_at = Some(Instant::now()))?;
        Ok(erased + self.clear_blocks(name, table)?)
    }

    /// Returns the number of erased pages. Leaves the file as it is if its metadata could not be restored afterwards.
    fn erase_bad_pages(&self, name: &str, table: &LiveFile) -> std::io::Result<usize> {
        let path = self.store.join(name);
        let bad = BadPages::find(&path)?;
        if bad.count() > 0 {
            let copied = metadata_copies::ensure(&self.store, name, table);
            if copied.as_ref().is_err_and(is_io_error) {
                self.mark_unconfined();
            }
            copied.and_then(|()| bad.erase(&path))?;
        }
        Ok(bad.count())
    }

    fn clear_blocks(&self, name: &str, table: &LiveFile) -> std::io::Result<usize> {
        metadata_copies::restore(&self.store, name)?;
        let file = TableFile::open(&self.store.join(name), table.size as u64)?;
        let damaged = file.damaged_blocks(&key_span(table))?;
        if !damaged.iter().all(|(_, span)| is_tablet_data(span)) {
            self.mark_unconfined();
            return Err(Error::new(ErrorKind::InvalidData, "the damage covers the metadata of the replicas"));
        }
        if self.spans.load().len() + damaged.len() > MAX_LOST_SPANS {
            return Err(Error::new(ErrorKind::InvalidData, "too many blocks are damaged"));
        }
        let directory = self.store.join(DIRECTORY);
        for (block, span) in &damaged {
            format::record_lost_spans(&self.store)?;
            directories::create(&directory)?;
            let saved = format!("{name}-{}.block", block.offset);
            let record = Vec::from([span.0.clone(), span.1.clone(), file.read(*block)?].map(Bytes::from)).to_bytes();
            directories::write(&directory, &saved, &with_checksum(&record))?;
            let mut spans = BTreeMap::clone(&self.spans.load());
            spans.insert(saved.clone(), span.clone());
            self.spans.store(Arc::new(spans));
            file.clear(*block)?;
            tracing::error!(file = %directory.join(saved).display(), "took a damaged block out of the data store");
        }
        Ok(damaged.len())
    }
}

fn parse(file: &[u8]) -> Option<StoreSpan> {
    let [start, end, _]: [Bytes; 3] = Vec::from_all(checked(file)?).ok()?.try_into().ok()?;
    Some((start.to_vec(), end.to_vec()))
}

/// Returns the name of the SST file that an error message mentions.
pub(super) fn table_name(text: &str) -> Option<&str> {
    let end = text.rfind(".sst")?;
    let start = text[..end].trim_end_matches(|it: char| it.is_ascii_digit()).len();
    (start < end).then(|| &text[start..end + ".sst".len()])
}

impl Inner {
    /// Confines the damage behind a corruption or I/O error. Returns the error with which the operation fails.
    pub(super) fn confine(&self, what: &str) -> StoreError {
        let attempt = || self.damage.confine(what, &self.db.live_files().map_err(store_error)?);
        // Once another thread has repaired the file, a compaction can delete it during the attempt. It then looks lost.
        let confined = attempt().or_else(|_| attempt());
        if !self.damage.spans.load().is_empty() {
            // A group's only member skips the writes of lost keys, so their cached values could become stale.
            let mut clearing = self.rows.begin(WriteSet { keys: Vec::new(), ranges: true });
            clearing.sequence = self.db.latest_sequence_number();
            drop(clearing);
            self.background.announce_damage();
        }
        confined.err().unwrap_or_else(|| StoreError::Failed(what.to_owned()))
    }
}

impl RocksStore {
    /// Returns true if the store has a lost span.
    #[must_use]
    pub fn has_lost_spans(&self) -> bool {
        !self.inner.damage.spans.load().is_empty()
    }

    /// Copies the metadata of new SST files, and deletes the copies of obsolete files. The next call retries failures.
    pub fn copy_metadata(&self) {
        let damage = &self.inner.damage;
        // The copies are listed first, so that one that a concurrent call adds does not look obsolete.
        let mut obsolete = metadata_copies::list(&damage.store);
        let Ok(tables) = self.inner.db.live_files() else { return };
        for table in &tables {
            let (name, guard) = (table.name.trim_start_matches('/'), damage.changing.lock());
            if !obsolete.remove(name)
                && let Err(error) = metadata_copies::create(&damage.store, name, table)
            {
                tracing::debug!(name, %error, "cannot copy the metadata of an SST file");
            }
            // A waiting repair goes before the next file.
            MutexGuard::unlock_fair(guard);
        }
        obsolete.iter().for_each(|name| metadata_copies::remove(&damage.store, name));
    }

    /// Blocks until the store may have lost a span. Confines the damage that a compaction has met, because RocksDB's
    /// own threads cannot do that.
    pub fn await_damage(&self) {
        if let Some(what) = self.inner.background.await_damage() {
            let error = self.inner.confine(&what);
            tracing::warn!(%error, "a compaction has met a damaged block");
            // Otherwise the node drains, which adds voters before it removes any. RocksDB retries the compaction.
            if !self.inner.damage.is_unconfined() {
                self.inner.background.record_if_corrupt(&error);
            }
        }
    }

    /// Deletes the saved blocks whose replicas have been rebuilt or removed. Call this only at startup: later, a view
    /// could still read the old data, or a crash could bring it back.
    pub fn forget_repaired_damage(&self) -> Result<(), StoreError> {
        let damage = &self.inner.damage;
        for (name, span) in damage.spans.load_full().iter() {
            if !is_referenced(self, span)? && std::fs::remove_file(damage.store.join(DIRECTORY).join(name)).is_ok() {
                let _guard = damage.changing.lock();
                let mut spans = BTreeMap::clone(&damage.spans.load());
                spans.remove(name);
                damage.spans.store(Arc::new(spans));
            }
        }
        Ok(())
    }
}
