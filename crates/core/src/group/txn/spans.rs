//! Shared locks on spans of keys, and the reads of their contents.
//!
//! A lock is stored at the position of its start, and moves with it. A group therefore divides its locks before it
//! creates a boundary, so that splits and range transfers neither lose a lock nor wait for one.

use super::{Intent, SpanLock, TxnRecord};
use crate::group::apply::ApplyContext;
use crate::group::layout::corrupt;
use crate::group::{TabletMap, read_page};
use crate::planted::{self, Bug, OrBug};
use crate::ring::{Key, Position};
use crate::scan::PageLimits;
use crate::store::{RangeScan, Store, StoreError};
use crate::time::LogTime;
use crate::txn::{Contents, MAX_RANGE_BYTES, Part, Span, TxnId, TxnOutcome};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// The number of locks on spans at which a group refuses more. Each write examines those of its partition.
const MAX_SPAN_LOCKS: usize = 2_048;

/// The maximum number of overdue keys that a replica remembers. One per span is enough to stop new locks.
const MAX_OVERDUE: usize = 4_096;

/// The locks on the spans of one group.
#[derive(Default, Debug)]
pub(super) struct SpanTable {
    /// The locks by their start.
    locks: BTreeMap<Key, BTreeMap<TxnId, SpanLock>>,
    len: usize,
    /// The keys that a lock on a span has kept beyond their end. A leader admits no new lock on them until they have
    /// changed, because overlapping locks could otherwise keep them forever.
    overdue: BTreeSet<Key>,
}

impl SpanTable {
    pub(super) fn iter(&self) -> impl Iterator<Item = &SpanLock> {
        self.locks.values().flat_map(BTreeMap::values)
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) fn covers(&self, key: &Key) -> bool {
        // In byte order, the keys of a partition with a slash are adjacent.
        let earlier = || self.locks.range(..=key).rev().take_while(|(start, _)| start.partition() == key.partition());
        self.len > 0 && earlier().flat_map(|(_, locks)| locks.values()).any(|lock| lock.span.contains(key))
    }

    pub(super) fn insert(&mut self, lock: SpanLock) {
        let replaced = self.locks.entry(lock.span.start.clone()).or_default().insert(lock.id, lock);
        self.len += usize::from(replaced.is_none());
    }

    pub(super) fn remove(&mut self, start: &Key, id: TxnId) -> Option<SpanLock> {
        let locks = self.locks.get_mut(start)?;
        let lock = locks.remove(&id)?;
        if locks.is_empty() {
            self.locks.remove(start);
        }
        self.len -= 1;
        Some(lock)
    }

    pub(super) fn note_overdue(&mut self, key: &Key) {
        if self.overdue.len() < MAX_OVERDUE && self.covers(key) {
            self.overdue.insert(key.detached());
        }
    }

    pub(super) fn forget_overdue(&mut self, key: &Key) -> bool {
        self.overdue.remove(key)
    }

    pub(super) fn first_overdue(&self, from: Bound<&Key>) -> Option<&Key> {
        self.overdue.range((from, Bound::Unbounded)).next()
    }
}

impl<S: Store> ApplyContext<'_, S> {
    /// Returns the outcome of a `Prepare` that cannot lock these spans now.
    pub(super) fn refuse_spans(&self, spans: &[Span], id: TxnId) -> Option<TxnOutcome> {
        let table = &*self.transactions;
        let is_written = |span: &Span| {
            let first = table.first_written(Bound::Included(&span.start), &span.end);
            let mut written = std::iter::successors(first, |key| table.first_written(Bound::Excluded(key), &span.end));
            written.any(|key| !table.holds(key, id))
        };
        if spans.iter().any(is_written).or_bug(Bug::SpanIgnoresIntent, || false) {
            return Some(TxnOutcome::Blocked);
        }
        (!spans.is_empty() && table.span_count() >= MAX_SPAN_LOCKS).then_some(TxnOutcome::Full)
    }

    pub(super) fn lock_spans(&mut self, spans: Vec<Span>, id: TxnId) -> Result<(), StoreError> {
        let mut locks = spans.into_iter().map(|span| SpanLock { span, id, continues: false });
        locks.try_for_each(|lock| self.insert_txn_record(&TxnRecord::Span { lock }))
    }

    /// Removes the attempt's lock that begins at `start`. Returns the start of its rest, if it was divided.
    pub(super) fn unlock_span(&mut self, start: &Key, id: TxnId) -> Result<Option<Key>, StoreError> {
        let Some(lock) = self.transactions.remove_span_lock(start, id) else { return Ok(None) };
        let rest = lock.continues.then(|| lock.span.end.clone());
        self.delete_txn_record(&TxnRecord::Span { lock })?;
        Ok(rest)
    }

    /// Divides the locks that reach across a position, before it becomes the end of the served range.
    pub(in crate::group) fn divide_spans(&mut self, boundary: &Position) -> Result<(), StoreError> {
        // Every position inside a span is a key.
        let Some(at) = boundary.key().filter(|_| !planted::on(Bug::SpanNotDivided)) else { return Ok(()) };
        let across = self.transactions.span_locks().filter(|lock| lock.span.start < at && at < lock.span.end);
        for SpanLock { span: Span { start, end }, id, continues } in across.cloned().collect::<Vec<_>>() {
            // The table keeps sealed records until the end of the batch.
            let Some(intent) = self.transactions.intent(&start, id).cloned().filter(|_| self.serves(&start)) else {
                continue;
            };
            self.unlock_span(&start, id)?;
            let first = SpanLock { span: Span { start, end: at.clone() }, id, continues: true };
            self.insert_txn_record(&TxnRecord::Span { lock: first })?;
            if !self.transactions.holds(&at, id) {
                let intent = Intent { key: at.clone(), then: None, otherwise: None, ..intent };
                self.insert_txn_record(&TxnRecord::Intent { intent })?;
            }
            self.unlock_span(&at, id)?;
            let rest = SpanLock { span: Span { start: at.clone(), end }, id, continues };
            self.insert_txn_record(&TxnRecord::Span { lock: rest })?;
        }
        Ok(())
    }
}

/// Returns the first key of a part, or within its ranges, that a group does not serve. `served_until` is like
/// [`crate::group::GroupState::served_until`].
pub(super) fn first_unserved(part: &Part, served_until: impl Fn(&Position) -> Option<Option<Position>>) -> Option<Key> {
    let unserved = part.steps.iter().filter_map(|step| match served_until(&step.key.position()) {
        Some(end) => end?.key().filter(|end| step.span().is_some_and(|span| span.contains(end))),
        None => Some(step.key.clone()),
    });
    unserved.min_by(Key::ring_cmp)
}

/// Returns the contents of a part's ranges, or `None` if they exceed [`MAX_RANGE_BYTES`]. `tablets` must hold them.
pub(super) fn read_ranges(
    view: &impl RangeScan,
    tablets: &TabletMap,
    part: &Part,
) -> Result<Option<Vec<(u16, Contents)>>, StoreError> {
    let (mut found, mut bytes) = (BTreeMap::<u16, Contents>::new(), 0);
    for (index, (span, expected)) in part.steps.iter().filter_map(|step| Some((step.index, step.range()?))) {
        let (contents, mut rest) = (found.entry(index).or_default(), Some(span.scan()));
        while let Some(scan) = rest.filter(|scan| !scan.is_empty() && contents.keys <= expected.keys) {
            if bytes > MAX_RANGE_BYTES {
                return Ok(None);
            }
            let limits = PageLimits { rows: expected.keys - contents.keys + 1, keys_only: true, ..Default::default() };
            let page = read_page(view, tablets, &scan, limits, LogTime(0))?;
            let page = page.ok_or_else(|| corrupt("no tablet holds a locked span"))?;
            for row in page.rows.iter() {
                contents.include(row.key, row.version);
                bytes += u64::from(row.bytes);
            }
            rest = page.rest;
        }
    }
    Ok(Some(found.into_iter().collect()))
}
