//! An in-memory data store that can inject errors into the applier's calls, and that remembers written versions.

use bytes::{Buf, Bytes};
use scatter_core::ring::Key;
use scatter_core::store::map::{MapBatch, MapStore, MapView};
use scatter_core::store::{Batch, Read, Store, StoreError, Summary, Visit};
use scatter_core::types::Version;
use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The store of one host.
#[derive(Clone, Default, Debug)]
pub struct HostStore {
    store: MapStore,
    failures: Arc<Mutex<Failures>>,
    versions: Arc<Mutex<Versions>>,
}

/// The positions and versions of written values that have the extended record format.
type Versions = BTreeSet<(Bytes, Version)>;

/// A batch of writes to a [`HostStore`].
#[derive(Default, Debug)]
pub struct HostBatch {
    batch: MapBatch,
    versions: Versions,
}

impl Batch for HostBatch {
    fn put(&mut self, key: &[u8], value: &[u8]) {
        // The core's `layout.rs` and `value.rs` define these formats.
        const VALUES: u8 = 1;
        const EXTENDED: u8 = 4;
        const FORMAT_MASK: u8 = 7;
        if let Some(([b'T', .., VALUES], position)) = key.split_first_chunk::<10>()
            && value.first().is_some_and(|format| format & FORMAT_MASK == EXTENDED)
        {
            self.versions.insert((Bytes::copy_from_slice(position), Version((&value[1..]).get_u64_le())));
        }
        self.batch.put(key, value);
    }

    fn delete(&mut self, key: &[u8]) {
        self.batch.delete(key);
    }

    fn delete_range(&mut self, start: &[u8], end: &[u8]) {
        self.batch.delete_range(start, end);
    }

    fn drop_range(&mut self, start: &[u8], end: &[u8]) {
        self.batch.drop_range(start, end);
    }
}

/// The schedule of injected errors.
#[derive(Clone, Copy, Default, Debug)]
struct Failures {
    /// The number of calls that succeed before the first error.
    good: u64,
    /// The number of calls that then fail.
    bad: u64,
    /// True while the applier is running. Calls from other components never fail.
    in_applier: bool,
}

impl HostStore {
    /// Lets the applier's next `good` calls succeed and the following `bad` calls fail.
    pub fn fail(&self, good: u64, bad: u64) {
        let mut failures = self.failures();
        (failures.good, failures.bad) = (good, bad);
    }

    /// Runs `work` with error injection enabled.
    pub fn in_applier<T>(&self, work: impl FnOnce() -> T) -> T {
        self.failures().in_applier = true;
        let done = work();
        self.failures().in_applier = false;
        done
    }

    /// Lets a check read the records that damaged blocks hide from the node.
    pub(crate) fn without_damage<T>(&self, read: impl FnOnce() -> T) -> T {
        let spans = self.store.take_lost_spans();
        let result = read();
        spans.into_iter().for_each(|span| self.store.lose(span));
        result
    }

    /// Returns the first version above `version` under which the key was written with attributes. No outcome reports
    /// the version of a released key, and the same batch may overwrite it.
    pub(crate) fn version_after(&self, key: &Key, version: Version) -> Option<Version> {
        let later = (key.position().0, Version(version.0 + 1))..=(key.position().0, Version(u64::MAX));
        self.versions().range(later).next().map(|(_, version)| *version)
    }

    fn versions(&self) -> MutexGuard<'_, Versions> {
        self.versions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn failures(&self) -> MutexGuard<'_, Failures> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn admit(&self) -> Result<(), StoreError> {
        let mut failures = self.failures();
        match *failures {
            Failures { in_applier: false, .. } | Failures { bad: 0, .. } => Ok(()),
            Failures { good: 0, .. } => {
                failures.bad -= 1;
                Err(StoreError::NoSpace)
            }
            Failures { .. } => {
                failures.good -= 1;
                Ok(())
            }
        }
    }
}

impl Deref for HostStore {
    type Target = MapStore;

    fn deref(&self) -> &MapStore {
        &self.store
    }
}

impl Read for HostStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.admit()?;
        self.store.get(key)
    }

    /// Reports a cache miss as long as injected errors are pending, so that the applier falls back to a store read,
    /// which can fail.
    fn cached_summary(&self, key: &[u8]) -> Option<Summary> {
        self.store.cached_summary(key).filter(|_| self.failures().bad == 0)
    }

    fn is_known_empty(&self, start: &[u8], end: &[u8]) -> bool {
        self.failures().bad == 0 && self.store.is_known_empty(start, end)
    }

    fn scan(&self, start: &[u8], end: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> Visit) -> Result<(), StoreError> {
        self.admit()?;
        self.store.scan(start, end, visit)
    }
}

impl Store for HostStore {
    type Batch = HostBatch;
    type View = MapView;

    fn write(&self, HostBatch { batch, versions }: HostBatch) -> Result<(), StoreError> {
        self.admit()?;
        self.versions().extend(versions);
        self.store.write(batch)
    }

    fn load(&self, pairs: &[(Vec<u8>, Bytes)]) -> Result<(), StoreError> {
        self.admit()?;
        self.store.load(pairs)
    }

    fn view(&self) -> MapView {
        self.store.view()
    }

    fn lost_spans(&self) -> Vec<scatter_core::group::StoreSpan> {
        self.store.lost_spans()
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.admit()?;
        self.store.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_scheduled_applier_calls_fail() {
        let store = HostStore::default();
        store.fail(1, 2);
        assert_eq!(store.flush(), Ok(()));
        let calls: Vec<bool> = (0..5).map(|_| store.in_applier(|| store.flush()).is_ok()).collect();
        assert_eq!(calls, [true, false, false, true, true]);
    }
}
