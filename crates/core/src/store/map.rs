//! An in-memory store for the simulator and the tests.
//!
//! Each key keeps the versions that a pinned view may still read (MVCC), so taking a view copies nothing. The store
//! keeps an undo record for every batch since the last flush. [`MapStore::crash`] keeps a prefix of these batches, as a
//! real store does when its process dies.

use super::{Batch, Read, Store, StoreError, Summary, Visit};
use crate::group::StoreSpan;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The number of keys that a scan reads each time it takes the lock. The lock is not held while the visitor runs.
const SCAN_STEP: usize = 64;

/// An in-memory [`Store`]. Clones share the same data.
#[derive(Clone, Default, Debug)]
pub struct MapStore {
    shared: Arc<Mutex<Shared>>,
}

/// An injected fault, which lasts until it is cleared.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub enum Fault {
    /// No operation fails.
    #[default]
    None,
    /// Every write and flush fails.
    Writes(StoreError),
    /// This many writes and flushes succeed, and the next one fails. The fault then clears itself.
    OneWriteAfter(u32),
    /// Every read, write and flush fails.
    All(StoreError),
}

#[derive(Default, Debug)]
struct Shared {
    /// The versions of each key, oldest first, as batch number and value. `None` is a deletion.
    keys: BTreeMap<Bytes, Vec<(u64, Option<Bytes>)>>,
    /// The sequence number of the last batch written. If a simulated crash undoes a batch, its number is not reused.
    written: u64,
    /// Maps a batch number to the number of open views that see the store as of that batch.
    pins: BTreeMap<u64, usize>,
    /// An undo record for each batch since the last flush, oldest first.
    undo: VecDeque<Undo>,
    fault: Fault,
    /// The permanently dropped ranges, each with its batch number. A later write to such a range panics, because a real
    /// store would lose it.
    dropped: Vec<(u64, Bytes, Bytes)>,
    lost: Vec<StoreSpan>,
    has_unconfined_damage: bool,
}

/// The keys that one batch changed, each with its previous value.
#[derive(Debug)]
struct Undo {
    batch: u64,
    before: Vec<(Bytes, Option<Bytes>)>,
}

/// A write batch for a [`MapStore`].
#[derive(Default, Debug)]
pub struct MapBatch {
    changes: Vec<Change>,
}

#[derive(Debug)]
enum Change {
    Put { key: Bytes, value: Bytes },
    Delete { key: Bytes },
    DeleteRange { start: Bytes, end: Bytes },
    DropRange { start: Bytes, end: Bytes },
}

/// A pinned view of a [`MapStore`].
#[derive(Debug)]
pub struct MapView {
    shared: Arc<Mutex<Shared>>,
    written: u64,
}

impl MapStore {
    /// Creates an empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the number of batches that a crash could lose.
    #[must_use]
    pub fn unflushed(&self) -> usize {
        lock(&self.shared).undo.len()
    }

    /// Returns the number of the last batch, for use with [`MapStore::flush_through`].
    #[must_use]
    pub fn written(&self) -> u64 {
        lock(&self.shared).written
    }

    /// Makes the batches up to `mark` durable. This completes a flush that began when [`MapStore::written`] was `mark`.
    pub fn flush_through(&self, mark: u64) -> Result<(), StoreError> {
        let mut shared = lock(&self.shared);
        shared.check_write()?;
        while shared.undo.front().is_some_and(|undo| undo.batch <= mark) {
            shared.undo.pop_front();
        }
        Ok(())
    }

    /// Simulates a crash. The first `keep` unflushed batches become durable, and the others are lost. Existing views
    /// become invalid, and any injected fault is cleared.
    pub fn crash(&self, keep: usize) {
        let mut shared = lock(&self.shared);
        shared.fault = Fault::None;
        while shared.undo.len() > keep {
            let Some(undo) = shared.undo.pop_back() else { break };
            shared.dropped.retain(|(batch, ..)| *batch < undo.batch);
            shared.written += 1;
            let batch = shared.written;
            for (key, value) in undo.before.into_iter().rev() {
                shared.set(key, value, batch);
            }
        }
        shared.undo.clear();
    }

    /// Injects a fault, or clears it with [`Fault::None`].
    pub fn set_fault(&self, fault: Fault) {
        lock(&self.shared).fault = fault;
    }

    /// Adds a [lost span](Store::lost_spans), as a damaged block does.
    pub fn lose(&self, span: StoreSpan) {
        lock(&self.shared).lost.push(span);
    }

    /// Removes and returns the lost spans. Their records become readable again.
    #[must_use]
    pub fn take_lost_spans(&self) -> Vec<StoreSpan> {
        std::mem::take(&mut lock(&self.shared).lost)
    }

    /// Makes the store report [unconfined damage](Store::has_unconfined_damage).
    pub fn mark_unconfined(&self) {
        lock(&self.shared).has_unconfined_damage = true;
    }

    /// Returns the number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        let shared = lock(&self.shared);
        shared.keys.values().filter(|versions| versions.last().is_some_and(|(_, value)| value.is_some())).count()
    }

    /// Returns true if the store has no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl Shared {
    fn check_write(&mut self) -> Result<(), StoreError> {
        match &mut self.fault {
            Fault::None => Ok(()),
            Fault::OneWriteAfter(0) => {
                self.fault = Fault::None;
                Err(StoreError::NoSpace)
            }
            Fault::OneWriteAfter(writes) => {
                *writes -= 1;
                Ok(())
            }
            Fault::Writes(error) | Fault::All(error) => Err(error.clone()),
        }
    }

    fn check_read(&self) -> Result<(), StoreError> {
        match &self.fault {
            Fault::None | Fault::Writes(_) | Fault::OneWriteAfter(_) => Ok(()),
            Fault::All(error) => Err(error.clone()),
        }
    }

    /// Fails if a key from `first` to `end` is lost. `end` is exclusive, unless `includes_end` is set.
    fn check_lost(&self, first: &[u8], end: &[u8], includes_end: bool) -> Result<(), StoreError> {
        super::check_lost(&self.lost, first, end, includes_end)
    }

    /// Sets a key as of `batch` and drops the versions that no view can see. Returns the previous value.
    fn set(&mut self, key: Bytes, value: Option<Bytes>, batch: u64) -> Option<Bytes> {
        let oldest = self.pins.keys().next().copied().unwrap_or(batch);
        let versions = self.keys.entry(key.clone()).or_default();
        let before = versions.last().and_then(|(_, value)| value.clone());
        match versions.last_mut() {
            Some(last) if last.0 == batch => last.1 = value,
            _ => versions.push((batch, value)),
        }
        // Keep the version that the oldest open view sees, and all newer ones. No view can see an older version.
        let seen = versions.iter().rposition(|(written, _)| *written <= oldest).unwrap_or(0);
        versions.drain(..seen);
        if versions.len() == 1 && versions[0].1.is_none() {
            self.keys.remove(&key);
        }
        before
    }

    fn write(&mut self, batch: MapBatch) {
        self.written += 1;
        let number = self.written;
        let mut before = Vec::with_capacity(batch.changes.len());
        for change in batch.changes {
            match change {
                Change::Put { key, value } => {
                    self.check_not_dropped(&key);
                    let old = self.set(key.clone(), Some(value), number);
                    before.push((key, old));
                }
                Change::Delete { key } => {
                    let old = self.set(key.clone(), None, number);
                    before.push((key, old));
                }
                Change::DeleteRange { start, end } => self.delete_range(start, end, &mut before),
                Change::DropRange { start, end } => {
                    self.dropped.push((number, start.clone(), end.clone()));
                    self.delete_range(start, end, &mut before);
                }
            }
        }
        self.undo.push_back(Undo { batch: number, before });
    }

    fn delete_range(&mut self, start: Bytes, end: Bytes, before: &mut Vec<(Bytes, Option<Bytes>)>) {
        if start >= end {
            return;
        }
        let keys: Vec<Bytes> = self.keys.range(start..end).map(|(key, _)| key.clone()).collect();
        for key in keys {
            let old = self.set(key.clone(), None, self.written);
            before.push((key, old));
        }
    }

    fn check_not_dropped(&self, key: &[u8]) {
        let dropped = self.dropped.iter().any(|(_, start, end)| start <= key && key < end);
        assert!(!dropped, "write of {key:?} into a dropped range");
    }

    /// Writes pairs without an undo record, so they survive a crash.
    fn load(&mut self, pairs: &[(Vec<u8>, Bytes)]) {
        self.written += 1;
        let number = self.written;
        for (key, value) in pairs {
            self.check_not_dropped(key);
            self.set(Bytes::copy_from_slice(key), Some(Bytes::copy_from_slice(value)), number);
        }
    }

    fn get(&self, key: &[u8], written: u64) -> Option<Bytes> {
        value_as_of(self.keys.get(key)?, written)
    }

    /// Returns up to [`SCAN_STEP`] pairs, beginning at `start`. If there may be more pairs, also returns the last key
    /// examined, so that the scan can resume after that key.
    fn step(&self, start: Bound<&[u8]>, end: &[u8], written: u64) -> (Vec<(Bytes, Bytes)>, Option<Bytes>) {
        let mut pairs = Vec::new();
        for (examined, (key, versions)) in self.keys.range::<[u8], _>((start, Bound::Excluded(end))).enumerate() {
            if let Some(value) = value_as_of(versions, written) {
                pairs.push((key.clone(), value));
            }
            if examined + 1 == SCAN_STEP {
                return (pairs, Some(key.clone()));
            }
        }
        (pairs, None)
    }
}

/// Returns the value as of batch number `written`.
fn value_as_of(versions: &[(u64, Option<Bytes>)], written: u64) -> Option<Bytes> {
    versions.iter().rev().find(|(batch, _)| *batch <= written).and_then(|(_, value)| value.clone())
}

/// Locks the map and ignores poisoning, because every change is complete before the lock is released.
fn lock(shared: &Mutex<Shared>) -> MutexGuard<'_, Shared> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

fn pin(shared: &Arc<Mutex<Shared>>) -> MapView {
    let mut guard = lock(shared);
    let written = guard.written;
    *guard.pins.entry(written).or_default() += 1;
    MapView { shared: Arc::clone(shared), written }
}

impl Drop for MapView {
    fn drop(&mut self) {
        let mut shared = lock(&self.shared);
        if let Some(count) = shared.pins.get_mut(&self.written) {
            *count -= 1;
            if *count == 0 {
                shared.pins.remove(&self.written);
            }
        }
    }
}

impl Read for MapView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let shared = lock(&self.shared);
        shared.check_read()?;
        shared.check_lost(key, key, true)?;
        Ok(shared.get(key, self.written))
    }

    fn scan(&self, start: &[u8], end: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> Visit) -> Result<(), StoreError> {
        if start >= end {
            return Ok(());
        }
        let mut from = None;
        loop {
            let bound = from.as_deref().map_or(Bound::Included(start), Bound::Excluded);
            let (pairs, more) = {
                let shared = lock(&self.shared);
                shared.check_read()?;
                shared.step(bound, end, self.written)
            };
            for (key, value) in &pairs {
                if visit(key, value) == Visit::Stop {
                    return lock(&self.shared).check_lost(start, key, true);
                }
            }
            if more.is_none() {
                return lock(&self.shared).check_lost(start, end, false);
            }
            from = more;
        }
    }
}

impl super::RangeScan for MapView {
    fn scan_range(
        &self,
        start: &[u8],
        end: &[u8],
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Visit,
    ) -> Result<(), StoreError> {
        if !reverse {
            return self.scan(start, end, visit);
        }
        let mut pairs = Vec::new();
        self.scan(start, end, &mut |key, value| {
            pairs.push((key.to_vec(), value.to_vec()));
            Visit::Continue
        })?;
        pairs.iter().rev().find(|(key, value)| visit(key, value) == Visit::Stop);
        Ok(())
    }
}

impl Read for MapStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let shared = lock(&self.shared);
        shared.check_read()?;
        shared.check_lost(key, key, true)?;
        Ok(shared.get(key, shared.written))
    }

    fn is_known_empty(&self, start: &[u8], end: &[u8]) -> bool {
        let mut is_empty = true;
        let scanned = self.scan(start, end, &mut |_, _| {
            is_empty = false;
            Visit::Stop
        });
        scanned.is_ok() && is_empty
    }

    /// Returns a summary only if the number of batches written is even, and `None` otherwise. This mimics the real
    /// store, which has summaries of only some values.
    fn cached_summary(&self, key: &[u8]) -> Option<Summary> {
        let shared = lock(&self.shared);
        shared.check_read().ok()?;
        let value = shared.get(key, shared.written).filter(|_| shared.written.is_multiple_of(2))?;
        Some(Summary { head: *value.first_chunk()?, length: value.len() })
    }

    fn scan(&self, start: &[u8], end: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> Visit) -> Result<(), StoreError> {
        pin(&self.shared).scan(start, end, visit)
    }
}

impl Batch for MapBatch {
    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.changes.push(Change::Put { key: Bytes::copy_from_slice(key), value: Bytes::copy_from_slice(value) });
    }

    fn delete(&mut self, key: &[u8]) {
        self.changes.push(Change::Delete { key: Bytes::copy_from_slice(key) });
    }

    fn delete_range(&mut self, start: &[u8], end: &[u8]) {
        self.changes
            .push(Change::DeleteRange { start: Bytes::copy_from_slice(start), end: Bytes::copy_from_slice(end) });
    }

    fn drop_range(&mut self, start: &[u8], end: &[u8]) {
        self.changes.push(Change::DropRange { start: Bytes::copy_from_slice(start), end: Bytes::copy_from_slice(end) });
    }
}

impl Store for MapStore {
    type Batch = MapBatch;
    type View = MapView;

    fn write(&self, batch: MapBatch) -> Result<(), StoreError> {
        let mut shared = lock(&self.shared);
        shared.check_write()?;
        shared.write(batch);
        Ok(())
    }

    fn load(&self, pairs: &[(Vec<u8>, Bytes)]) -> Result<(), StoreError> {
        let mut shared = lock(&self.shared);
        shared.check_write()?;
        shared.load(pairs);
        Ok(())
    }

    fn view(&self) -> MapView {
        pin(&self.shared)
    }

    fn has_unconfined_damage(&self) -> bool {
        lock(&self.shared).has_unconfined_damage
    }

    fn lost_spans(&self) -> Vec<StoreSpan> {
        lock(&self.shared).lost.clone()
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.flush_through(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn put(store: &MapStore, key: &[u8], value: &[u8]) {
        let mut batch = MapBatch::default();
        batch.put(key, value);
        store.write(batch).unwrap();
    }

    fn all(read: &impl Read) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut pairs = Vec::new();
        read.scan(&[], &[0xff; 9], &mut |key, value| {
            pairs.push((key.to_vec(), value.to_vec()));
            Visit::Continue
        })
        .unwrap();
        pairs
    }

    #[test]
    fn a_view_stays_as_it_was_pinned() {
        let store = MapStore::new();
        put(&store, b"a", b"1");
        let view = store.view();
        put(&store, b"a", b"2");
        put(&store, b"b", b"1");
        let mut batch = MapBatch::default();
        batch.delete(b"a");
        store.write(batch).unwrap();
        assert_eq!(view.get(b"a").unwrap().as_deref(), Some(&b"1"[..]));
        assert_eq!(all(&view), [(b"a".to_vec(), b"1".to_vec())]);
        assert_eq!(store.get(b"a").unwrap(), None);
        drop(view);
        assert_eq!(all(&store), [(b"b".to_vec(), b"1".to_vec())]);
    }

    #[test]
    fn a_crash_keeps_a_prefix_of_what_was_not_flushed() {
        let store = MapStore::new();
        put(&store, b"a", b"1");
        store.flush().unwrap();
        put(&store, b"a", b"2");
        put(&store, b"a", b"3");
        let mut batch = MapBatch::default();
        batch.delete_range(b"a", b"z");
        batch.put(b"b", b"1");
        store.write(batch).unwrap();
        assert_eq!(store.unflushed(), 3);
        store.crash(1);
        assert_eq!(all(&store), [(b"a".to_vec(), b"2".to_vec())]);
        assert_eq!(store.unflushed(), 0);
        store.crash(0);
        assert_eq!(all(&store), [(b"a".to_vec(), b"2".to_vec())]);
    }

    #[test]
    fn a_flush_covers_only_what_was_written_when_it_began() {
        let store = MapStore::new();
        put(&store, b"a", b"1");
        let mark = store.written();
        put(&store, b"a", b"2");
        store.flush_through(mark).unwrap();
        store.crash(0);
        assert_eq!(store.get(b"a").unwrap().as_deref(), Some(&b"1"[..]));
    }

    #[test]
    fn injected_faults_last_until_cleared() {
        let store = MapStore::new();
        put(&store, b"a", b"1");
        store.set_fault(Fault::Writes(StoreError::NoSpace));
        assert_eq!(store.write(MapBatch::default()), Err(StoreError::NoSpace));
        assert_eq!(store.flush(), Err(StoreError::NoSpace));
        assert!(store.get(b"a").unwrap().is_some());
        store.set_fault(Fault::All(StoreError::Failed("gone".into())));
        assert!(store.get(b"a").is_err());
        assert!(store.view().scan(b"a", b"b", &mut |_, _| Visit::Continue).is_err());
        store.set_fault(Fault::None);
        put(&store, b"b", b"1");
        assert_eq!(store.len(), 2);
    }

    fn drop_range(store: &MapStore, start: &[u8], end: &[u8]) {
        let mut batch = MapBatch::default();
        batch.drop_range(start, end);
        store.write(batch).unwrap();
    }

    #[test]
    fn crash_undoes_unflushed_drop() {
        let store = MapStore::new();
        put(&store, b"a", b"1");
        drop_range(&store, b"a", b"b");
        assert!(store.is_empty());
        store.crash(1);
        put(&store, b"a", b"2");
        assert_eq!(all(&store), [(b"a".to_vec(), b"2".to_vec())]);
    }

    #[test]
    #[should_panic(expected = "into a dropped range")]
    fn write_to_dropped_range_panics() {
        let store = MapStore::new();
        drop_range(&store, b"a", b"c");
        put(&store, b"b", b"1");
    }

    #[derive(Clone, Debug)]
    enum Step {
        Write(Vec<(u8, Option<u8>)>),
        DeleteRange(u8, u8),
        Pin,
        Unpin,
        Flush,
        Crash(usize),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => proptest::collection::vec((0u8..100, proptest::option::of(any::<u8>())), 0..5).prop_map(Step::Write),
            1 => (0u8..100, 0u8..100).prop_map(|(a, b)| Step::DeleteRange(a, b)),
            1 => Just(Step::Pin),
            1 => Just(Step::Unpin),
            1 => Just(Step::Flush),
            1 => (0usize..6).prop_map(Step::Crash),
        ]
    }

    type Model = BTreeMap<Vec<u8>, Vec<u8>>;

    proptest! {
        #[test]
        fn matches_reference_model(steps in proptest::collection::vec(step(), 1..60)) {
            let store = MapStore::new();
            // The last flushed state, followed by the state after each later batch.
            let mut history: Vec<Model> = vec![Model::new()];
            let mut pins: Vec<(MapView, Model)> = Vec::new();
            for step in steps {
                let mut model = history.last().cloned().unwrap();
                match step {
                    Step::Write(writes) => {
                        let mut batch = MapBatch::default();
                        for (key, value) in writes {
                            match value {
                                Some(value) => { batch.put(&[key], &[value]); model.insert(vec![key], vec![value]); }
                                None => { batch.delete(&[key]); model.remove(&vec![key]); }
                            }
                        }
                        store.write(batch).unwrap();
                        history.push(model);
                    }
                    Step::DeleteRange(a, b) => {
                        let mut batch = MapBatch::default();
                        batch.delete_range(&[a], &[b]);
                        store.write(batch).unwrap();
                        model.retain(|key, _| !(key[0] >= a && key[0] < b));
                        history.push(model);
                    }
                    Step::Pin => pins.push((store.view(), model)),
                    Step::Unpin => { pins.pop(); }
                    Step::Flush => { store.flush().unwrap(); history = vec![model]; }
                    Step::Crash(keep) => {
                        pins.clear();
                        store.crash(keep);
                        history.truncate(keep.saturating_add(1));
                        history = vec![history.last().cloned().unwrap()];
                    }
                }
                let expected: Vec<_> = history.last().cloned().unwrap().into_iter().collect();
                prop_assert_eq!(all(&store), expected);
                prop_assert_eq!(store.unflushed(), history.len() - 1);
                for (view, model) in &pins {
                    prop_assert_eq!(all(view), model.clone().into_iter().collect::<Vec<_>>());
                }
            }
        }
    }
}
