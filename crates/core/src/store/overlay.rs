//! A store that keeps its writes in memory, on top of data that it never changes.

use super::{Batch, Read, Store, StoreError, Visit, check_lost};
use crate::group::StoreSpan;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, Mutex, PoisonError};

/// A [`Store`] over read-only data. Clones share their writes. The caller must limit the amount that it writes.
#[derive(Clone)]
pub struct Overlay(Arc<Mutex<OverlayView>>);

/// A point-in-time view of an [`Overlay`].
#[derive(Clone)]
pub struct OverlayView {
    base: Arc<dyn Read + Send + Sync>,
    lost: Arc<[StoreSpan]>,
    /// A write copies the changes only while a view shares them.
    changes: Arc<OverlayBatch>,
}

/// A set of changes. Its values are newer than its deleted spans.
#[derive(Clone, Default, Debug)]
pub struct OverlayBatch {
    deleted: BTreeSet<StoreSpan>,
    /// `None` is a deletion.
    values: BTreeMap<Bytes, Option<Bytes>>,
}

impl Overlay {
    /// Creates a store with the contents of `base`, which must not change. `lost` are its [`Store::lost_spans`].
    pub fn new(base: impl Read + Send + Sync + 'static, lost: Vec<StoreSpan>) -> Self {
        Self(Arc::new(Mutex::new(OverlayView { base: Arc::new(base), lost: lost.into(), changes: Arc::default() })))
    }
}

impl Store for Overlay {
    type Batch = OverlayBatch;
    type View = OverlayView;

    fn write(&self, batch: OverlayBatch) -> Result<(), StoreError> {
        let mut current = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let changes = Arc::make_mut(&mut current.changes);
        batch.deleted.iter().for_each(|(start, end)| changes.delete_range(start, end));
        changes.values.extend(batch.values);
        Ok(())
    }

    fn load(&self, pairs: &[(Vec<u8>, Bytes)]) -> Result<(), StoreError> {
        let mut batch = OverlayBatch::default();
        pairs.iter().for_each(|(key, value)| batch.put(key, value));
        self.write(batch)
    }

    fn view(&self) -> OverlayView {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn lost_spans(&self) -> Vec<StoreSpan> {
        self.view().lost.to_vec()
    }

    /// Does nothing, because an overlay does not outlive its process.
    fn flush(&self) -> Result<(), StoreError> {
        Ok(())
    }
}

impl Read for Overlay {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.view().get(key)
    }

    fn scan(&self, start: &[u8], end: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> Visit) -> Result<(), StoreError> {
        self.view().scan(start, end, visit)
    }
}

impl Read for OverlayView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        check_lost(&*self.lost, key, key, true)?;
        match self.changes.values.get(key) {
            Some(value) => Ok(value.clone()),
            None if self.changes.deleted.iter().any(|span| contains(span, key)) => Ok(None),
            None => self.base.get(key),
        }
    }

    fn scan(&self, start: &[u8], end: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> Visit) -> Result<(), StoreError> {
        if start >= end {
            return Ok(());
        }
        let OverlayBatch { deleted, values } = &*self.changes;
        let deleted = Vec::from_iter(deleted.iter().filter(|(from, to)| &from[..] < end && start < &to[..]));
        let written = values.range::<[u8], _>(bounds(start, end));
        let mut written = written.filter_map(|(key, value)| Some((&key[..], &value.as_ref()?[..]))).peekable();
        let mut stop = None;
        let mut pass = |key: &[u8], value: &[u8]| {
            if stop.is_none() && visit(key, value) == Visit::Stop {
                stop = Some(key.to_vec());
            }
            if stop.is_some() { Visit::Stop } else { Visit::Continue }
        };
        self.base.scan(start, end, &mut |key, value| {
            while let Some((earlier, value)) = written.next_if(|(earlier, _)| *earlier <= key) {
                if pass(earlier, value) == Visit::Stop {
                    return Visit::Stop;
                }
            }
            let is_hidden = values.contains_key(key) || deleted.iter().any(|span| contains(span, key));
            if is_hidden { Visit::Continue } else { pass(key, value) }
        })?;
        written.find(|(key, value)| pass(key, value) == Visit::Stop);
        check_lost(&*self.lost, start, stop.as_deref().unwrap_or(end), stop.is_some())
    }
}

impl Batch for OverlayBatch {
    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.values.insert(Bytes::copy_from_slice(key), Some(Bytes::copy_from_slice(value)));
    }

    fn delete(&mut self, key: &[u8]) {
        self.values.insert(Bytes::copy_from_slice(key), None);
    }

    fn delete_range(&mut self, start: &[u8], end: &[u8]) {
        if start < end {
            let inside = Vec::from_iter(self.values.range::<[u8], _>(bounds(start, end)).map(|(key, _)| key.clone()));
            inside.iter().for_each(|key| drop(self.values.remove(key)));
            self.deleted.insert((start.to_vec(), end.to_vec()));
        }
    }
}

fn bounds<'a>(start: &'a [u8], end: &'a [u8]) -> (Bound<&'a [u8]>, Bound<&'a [u8]>) {
    (Bound::Included(start), Bound::Excluded(end))
}

fn contains((start, end): &StoreSpan, key: &[u8]) -> bool {
    &start[..] <= key && key < &end[..]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::map::MapStore;
    use proptest::collection::vec;
    use proptest::prelude::*;

    const KEYS: u8 = 12;

    /// Each change is a kind, a key, and a value or the end of a span.
    fn write<S: Store>(store: &S, changes: &[(u8, u8, u8)]) {
        let mut batch = S::Batch::default();
        for &(kind, key, other) in changes {
            match kind {
                0 => batch.delete_range(&[key], &[other]),
                1 => batch.delete(&[key]),
                _ => batch.put(&[key], &[other]),
            }
        }
        store.write(batch).unwrap();
    }

    fn observe(read: &impl Read, (start, end, limit): (u8, u8, usize)) -> String {
        let mut pairs = Vec::new();
        let scanned = read.scan(&[start], &[end], &mut |key, value| {
            pairs.push((key[0], value[0]));
            if pairs.len() < limit { Visit::Continue } else { Visit::Stop }
        });
        format!("{scanned:?} {pairs:?} {:?}", Vec::from_iter((0..KEYS).map(|key| read.get(&[key]))))
    }

    proptest! {
        #[test]
        fn an_overlay_and_its_views_behave_like_a_store(
            batches in vec(vec((0..5_u8, 0..KEYS, 0..KEYS), 0..10), 1..5),
            scan in (0..KEYS, 0..KEYS, 1..8_usize),
            lost in proptest::option::of(0..KEYS),
        ) {
            let (base, model) = (MapStore::new(), MapStore::new());
            [&base, &model].into_iter().for_each(|store| write(store, &batches[0]));
            lost.into_iter().for_each(|key| model.lose((vec![key], vec![key + 1])));
            let (overlay, mut views) = (Overlay::new(base.clone(), model.lost_spans()), Vec::new());
            for changes in &batches[1..] {
                views.push((overlay.view(), model.view()));
                write(&overlay, changes);
                write(&model, changes);
            }
            views.push((overlay.view(), model.view()));
            for (view, expected) in &views {
                prop_assert_eq!(observe(view, scan), observe(expected, scan));
            }
            prop_assert_eq!(base.written(), 1);
        }
    }
}
