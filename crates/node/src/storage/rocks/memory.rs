//! Cache-only reads, for threads that must not block on disk I/O.

use super::{RocksStore, store_error};
use bytes::Bytes;
use rocksdb::{ErrorKind, ReadOptions, ReadTier};
use scatter_core::store::{Read, StoreError, Visit};
use std::cell::Cell;

/// Looks up keys in memory only. A `None` result means that the key either does not exist or is not cached.
/// [`Self::has_missed`] tells whether a lookup would have needed the disk.
pub struct CacheReader<'a> {
    store: &'a RocksStore,
    missed: Cell<bool>,
}

/// Returns the read options that forbid disk I/O.
pub(super) fn options() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_read_tier(ReadTier::BlockCache);
    options
}

impl<'a> CacheReader<'a> {
    /// Creates a cache-only reader for `store`.
    #[must_use]
    pub fn of(store: &'a RocksStore) -> Self {
        Self { store, missed: Cell::new(false) }
    }

    /// Returns true if a lookup missed the caches, so the key may still exist on disk.
    #[must_use]
    pub fn has_missed(&self) -> bool {
        self.missed.get()
    }
}

impl Read for CacheReader<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.store.inject_fault()?;
        let inner = &self.store.inner;
        let ticket = match inner.rows.get(key) {
            Ok(value) => return Ok(Some(value)),
            Err(ticket) => ticket,
        };
        match inner.db.get_pinned_opt(key, &inner.memory_options) {
            Ok(found) => Ok(found.map(|value| inner.rows.insert(&ticket, key, &value))),
            Err(error) if error.kind() == ErrorKind::Incomplete => {
                self.missed.set(true);
                Ok(None)
            }
            Err(error) => Err(store_error(error)),
        }
    }

    /// Scans the underlying store, which may read from disk. Do not call this on a thread that must not block.
    fn scan(&self, start: &[u8], end: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> Visit) -> Result<(), StoreError> {
        self.store.scan(start, end, visit)
    }
}
