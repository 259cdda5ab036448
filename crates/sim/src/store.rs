//! A host's data store: one in memory, some of whose calls may be refused while the apply stage is in the middle of something.

use bytes::Bytes;
use scatter_core::store::map::{MapBatch, MapStore, MapView};
use scatter_core::store::{Read, Store, StoreError, Summary, Visit};
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The store of one host.
#[derive(Clone, Default, Debug)]
pub struct HostStore {
    store: MapStore,
    trouble: Arc<Mutex<Trouble>>,
}

/// Which calls are refused.
#[derive(Clone, Copy, Default, Debug)]
struct Trouble {
    /// So many go through first,
    good: u64,
    /// and so many after them do not.
    bad: u64,
    /// Whether the apply stage is at work. What others do goes through.
    at_work: bool,
}

impl HostStore {
    /// Of the next calls so many go through, and so many after them are refused.
    pub fn fail(&self, good: u64, bad: u64) {
        let mut trouble = self.trouble();
        (trouble.good, trouble.bad) = (good, bad);
    }

    /// The apply stage does something.
    pub fn at_work<T>(&self, work: impl FnOnce() -> T) -> T {
        self.trouble().at_work = true;
        let done = work();
        self.trouble().at_work = false;
        done
    }

    fn trouble(&self) -> MutexGuard<'_, Trouble> {
        self.trouble.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn admit(&self) -> Result<(), StoreError> {
        let mut trouble = self.trouble();
        match *trouble {
            Trouble { at_work: false, .. } | Trouble { bad: 0, .. } => Ok(()),
            Trouble { good: 0, .. } => {
                trouble.bad -= 1;
                Err(StoreError::NoSpace)
            }
            Trouble { .. } => {
                trouble.good -= 1;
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

    /// Nothing while calls are to be refused: the read that follows may be one of them.
    fn recall(&self, key: &[u8]) -> Option<Summary> {
        self.store.recall(key).filter(|_| self.trouble().bad == 0)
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
    fn only_the_apply_stage_is_refused_and_only_for_so_many_calls() {
        let store = HostStore::default();
        store.fail(1, 2);
        assert_eq!(store.flush(), Ok(()));
        let calls: Vec<bool> = (0..5).map(|_| store.at_work(|| store.flush()).is_ok()).collect();
        assert_eq!(calls, [true, false, false, true, true]);
    }
}
