//! The interface to the ordered key-value store under the state machine: RocksDB on a node, a map in the simulator.
//!
//! A write batch is atomic but *not* durable; durability comes from the log. A crash keeps a prefix of the batches
//! written, and [`Store::flush`] makes all of them durable. The data and the applied slot are written in one batch, so
//! they always agree. The log is truncated only up to a flushed applied slot. Only [`Store::load`] may become durable
//! out of order.
//!
//! `group::layout` defines the keys: data is stored by tablet, and each replica's records by group.

pub mod map;
pub mod overlay;

use crate::group::StoreSpan;
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// An error from the store. A failed write is never partly visible, and the store can be read again after a restart.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StoreError {
    /// A read or write failed. The text is a human-readable description.
    #[error("the store failed: {0}")]
    Failed(String),
    /// A record is corrupt.
    #[error("the store is corrupt: {0}")]
    Corrupt(String),
    /// The read covers a [lost span](Store::lost_spans). A retry fails too, but other keys are unaffected.
    #[error("a damaged block has destroyed a part of this data")]
    Damaged,
    /// The disk has no space for the write.
    #[error("the store has no space left")]
    NoSpace,
}

/// Fails if one of the `lost` spans has a key from `first` to `end`. `end` is exclusive, unless `includes_end` is set.
pub fn check_lost<'a>(
    lost: impl IntoIterator<Item = &'a StoreSpan>,
    first: &[u8],
    end: &[u8],
    includes_end: bool,
) -> Result<(), StoreError> {
    let covers = |(from, to): &StoreSpan| first < &to[..] && (&from[..] < end || includes_end && from == end);
    if lost.into_iter().any(covers) { Err(StoreError::Damaged) } else { Ok(()) }
}

/// A visitor's decision whether a scan continues.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Visit {
    /// Visit the next pair.
    Continue,
    /// End the scan.
    Stop,
}

/// The number of leading bytes of a value that a [`Summary`] holds.
pub const SUMMARY_BYTES: usize = 9;

/// The prefix and length of a value, which a store may know without reading the value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Summary {
    /// The first bytes of the value.
    pub head: [u8; SUMMARY_BYTES],
    /// The length of the value, in bytes.
    pub length: usize,
}

/// A value, or the first part of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ValueHead {
    /// The first bytes of the value.
    pub bytes: Bytes,
    /// The length of the whole value, in bytes.
    pub length: usize,
}

impl ValueHead {
    /// Copies at most `max_bytes` of `value`.
    #[must_use]
    pub fn new(value: &[u8], max_bytes: usize) -> Self {
        Self { bytes: Bytes::copy_from_slice(&value[..value.len().min(max_bytes)]), length: value.len() }
    }

    /// Wraps a whole value.
    #[must_use]
    pub fn whole(bytes: Bytes) -> Self {
        Self { length: bytes.len(), bytes }
    }

    /// Returns true if no part of the value is missing.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.bytes.len() == self.length
    }
}

/// Read access to the live store or to a point-in-time view of it.
pub trait Read {
    /// Returns the value at `key`.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Calls `visit` with the value at `key`, if there is one. Implementations should avoid a copy, because the state
    /// machine reads only the header of a possibly large value before it overwrites the value.
    fn inspect(&self, key: &[u8], visit: &mut dyn FnMut(&[u8])) -> Result<(), StoreError> {
        if let Some(value) = self.get(key)? {
            visit(&value);
        }
        Ok(())
    }

    /// Returns at most `max_bytes` of the value at each key. Implementations may read the keys in parallel.
    fn get_heads(&self, keys: &[Vec<u8>], max_bytes: usize) -> Result<Vec<Option<ValueHead>>, StoreError> {
        keys.iter().map(|key| Ok(self.get(key)?.map(|value| ValueHead::new(&value, max_bytes)))).collect()
    }

    /// Returns the length and first bytes of the value at `key`, if the store has them in memory. Only the code that
    /// writes this key may call this method. `None` does not mean that the key is absent.
    fn cached_summary(&self, key: &[u8]) -> Option<Summary> {
        let _ = key;
        None
    }

    /// Returns true only if there is no key with `start <= key < end`. May return false if finding out is expensive.
    fn is_known_empty(&self, start: &[u8], end: &[u8]) -> bool {
        let _ = (start, end);
        false
    }

    /// Estimates the number of bytes between two keys. Returns `None` if this would need a scan.
    fn size_between(&self, start: &[u8], end: &[u8]) -> Option<u64> {
        let _ = (start, end);
        None
    }

    /// Visits the pairs with `start <= key < end` in ascending order until the visitor stops.
    fn scan(&self, start: &[u8], end: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> Visit) -> Result<(), StoreError>;
}

/// A point-in-time view of the store that serves client scans in either direction.
pub trait RangeScan {
    /// Visits the pairs with `start <= key < end` until the visitor stops, in descending order if `reverse` is set.
    fn scan_range(
        &self,
        start: &[u8],
        end: &[u8],
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Visit,
    ) -> Result<(), StoreError>;
}

/// An atomic write batch.
pub trait Batch {
    /// Sets `key`.
    fn put(&mut self, key: &[u8], value: &[u8]);
    /// Removes `key`.
    fn delete(&mut self, key: &[u8]);
    /// Removes every key with `start <= key < end`.
    fn delete_range(&mut self, start: &[u8], end: &[u8]);
    /// Permanently removes every key with `start <= key < end`. The range is never written again, so the store may
    /// reclaim its space lazily.
    fn drop_range(&mut self, start: &[u8], end: &[u8]) {
        self.delete_range(start, end);
    }
}

/// A handle to an asynchronous [`Store::load`].
pub enum BulkLoad {
    /// The bulk load runs in the background. Dropping the handle blocks until the load has finished, because a load
    /// that kept running could bring back keys that are deleted after the drop.
    Background(BackgroundLoad),
    /// The load runs only when the caller waits for it.
    Lazy(WaitForLoad),
}

/// A function that blocks until a bulk load has finished.
type WaitForLoad = Box<dyn FnOnce() -> Result<(), StoreError> + Send>;

/// A bulk load that runs in the background.
pub struct BackgroundLoad {
    wait: Option<WaitForLoad>,
    is_finished: Arc<AtomicBool>,
}

impl BulkLoad {
    /// Wraps a background load. `wait` blocks until the load has finished, and returns promptly once `is_finished` is
    /// set.
    pub fn background(
        is_finished: Arc<AtomicBool>,
        wait: impl FnOnce() -> Result<(), StoreError> + Send + 'static,
    ) -> Self {
        Self::Background(BackgroundLoad { wait: Some(Box::new(wait)), is_finished })
    }

    /// Creates a load that `store` performs when the caller waits for it.
    pub fn lazy(store: impl Store, pairs: Arc<[(Vec<u8>, Bytes)]>) -> Self {
        Self::Lazy(Box::new(move || store.load(&pairs)))
    }

    /// Returns true if the load is still running in the background.
    #[must_use]
    pub fn is_running(&self) -> bool {
        match self {
            Self::Background(load) => !load.is_finished.load(Ordering::Acquire),
            Self::Lazy(_) => false,
        }
    }

    /// Blocks until the load has finished.
    pub fn wait(self) -> Result<(), StoreError> {
        match self {
            Self::Background(mut load) => load.wait.take().map_or(Ok(()), |wait| wait()),
            Self::Lazy(load) => load(),
        }
    }
}

impl Drop for BackgroundLoad {
    fn drop(&mut self) {
        if let Some(wait) = self.wait.take() {
            // The caller dropped the handle, so it does not need the result.
            let _ = wait();
        }
    }
}

/// A handle to the store. Clones share the same data.
pub trait Store: Read + Clone + Send + 'static {
    /// The store's write batch.
    type Batch: Batch + Default + Send;
    /// An immutable point-in-time view of the store.
    type View: Read + Send + 'static;

    /// The number of lookups from which it pays to call [`Read::is_known_empty`] first.
    const MIN_BULK_LOOKUPS: usize = 2;

    /// Writes a batch atomically. The batch is visible to every later read, but durable only after [`Store::flush`].
    fn write(&self, batch: Self::Batch) -> Result<(), StoreError>;

    /// Bulk-loads key-value pairs in ascending key order, like an SST ingestion. The store must never have held other
    /// pairs between the first and the last of these keys. The load is atomic and visible to every later read. It may
    /// become durable before earlier batches do. Reads of its range are unreliable until the call has returned.
    fn load(&self, pairs: &[(Vec<u8>, Bytes)]) -> Result<(), StoreError>;

    /// Like [`Store::load`], but may run in the background. The caller must wait on the handle before it uses the data.
    fn load_in_background(&self, pairs: Arc<[(Vec<u8>, Bytes)]>) -> BulkLoad {
        BulkLoad::lazy(self.clone(), pairs)
    }

    /// Returns a point-in-time view of the store's current contents, which later writes do not change.
    fn view(&self) -> Self::View;

    /// Returns the spans of keys in which damaged blocks have destroyed records. The list is durable, and covers only
    /// tablets. A read or a view that covers such a span fails with [`StoreError::Damaged`], because it could miss keys
    /// or find overwritten ones. A scan can have visited such keys before it fails.
    fn lost_spans(&self) -> Vec<StoreSpan> {
        Vec::new()
    }

    /// Returns true if the store has damage that no lost span covers. A scan of the replicas' metadata may then fail
    /// with [`StoreError::Corrupt`]. This lasts until the process exits.
    fn has_unconfined_damage(&self) -> bool {
        false
    }

    /// Makes everything written so far durable. This can be slow.
    fn flush(&self) -> Result<(), StoreError>;
}
