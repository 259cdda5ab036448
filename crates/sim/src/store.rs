//! An in-memory data store that can inject errors into the applier's calls.

use bytes::Bytes;
use scatter_core::store::map::{MapBatch, MapStore, MapView};
use scatter_core::store::{Read, Store, StoreError, Summary, Visit};
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The store of one host.
#[derive(Clone, Default, Debug)]
pub struct HostStore {
    store: MapStore,
    failures: Arc<Mutex<Failures>>,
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
    type Batch = MapBatch;
    type View = MapView;

    fn write(&self, batch: MapBatch) -> Result<(), StoreError> {
        self.admit()?;
        self.store.write(batch)
    }

    fn load(&self, pairs: &[(Vec<u8>, Bytes)]) -> Result<(), StoreError> {
        self.admit()?;
        self.store.load(pairs)
    }

    fn view(&self) -> MapView {
        self.store.view()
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
