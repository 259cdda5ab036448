//! The in-memory copy of a group's intents and commit records.

use super::{CommitRecord, Intent, LockedKeys, SpanLock, SpanTable, TxnRecord};
use crate::group::Rule;
use crate::group::layout::{self, Keyspace};
use crate::group::session::SessionTable;
use crate::group::{GroupState, TabletMap};
use crate::planted::{self, Bug, OrBug};
use crate::ring::Key;
use crate::scan::Scan;
use crate::session::SessionId;
use crate::store::{Read, StoreError, Visit};
use crate::txn::{Action, TxnId};
use crate::types::Version;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// The transaction records of the range that a group serves. A range that is sealed for a transfer is left out, because
/// the target group may already have changed its records on some nodes.
#[derive(Default, Debug)]
pub struct TxnTable {
    /// Each locked key has one exclusive intent, or any number of shared intents sorted by ID.
    intents: BTreeMap<Key, Vec<Intent>>,
    spans: SpanTable,
    commit_records: BTreeMap<(TxnId, Key), CommitRecord>,
    intent_bytes: usize,
    commit_record_bytes: usize,
    changes: u64,
    /// The commit records that the latest batch created.
    latest: Vec<(TxnId, Key)>,
    /// The keys that gained or lost an exclusive intent in the current batch.
    unpublished: Vec<Key>,
    locked: Arc<LockedKeys>,
    pub(in crate::group) sessions: SessionTable,
}

impl TxnTable {
    /// Returns true if the group has no intents and no commit records.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.intents.is_empty() && self.commit_records.is_empty()
    }

    /// Returns the sessions, which are stored and moved like the records of transactions.
    #[must_use]
    pub const fn sessions(&self) -> &SessionTable {
        &self.sessions
    }

    /// Iterates over all intents.
    pub fn intents(&self) -> impl Iterator<Item = &Intent> {
        self.intents.values().flatten()
    }

    /// Iterates over all locks on spans.
    pub fn span_locks(&self) -> impl Iterator<Item = &SpanLock> {
        self.spans.iter()
    }

    /// Iterates over all commit records.
    pub fn commit_records(&self) -> impl Iterator<Item = &CommitRecord> {
        self.commit_records.values()
    }

    /// Returns the exclusively locked keys, for reader threads. Publish this handle together with the tablet map.
    #[must_use]
    pub const fn locked_keys(&self) -> &Arc<LockedKeys> {
        &self.locked
    }

    /// Returns the attempt that has an exclusive intent on `key`.
    #[must_use]
    pub fn writer(&self, key: &Key) -> Option<TxnId> {
        self.intents.get(key)?.first().filter(|intent| intent.is_exclusive()).map(|intent| intent.id)
    }

    /// Returns the lowest revision of an exclusive intent on the keys of `scan`.
    pub(crate) fn oldest_exclusive_intent(&self, scan: &Scan) -> Option<Version> {
        let ((from, to), locked) = (scan.span(), self.locked.hold());
        let inside = locked.range(from..).take_while(|position| to.as_ref().is_none_or(|to| *position < to));
        let intents = inside.filter(|position| scan.covers(position)).filter_map(|it| self.intents.get(&it.key()?));
        intents.flatten().map(|intent| intent.revision).min()
    }

    /// Returns true if an intent may bind `key` to the session.
    pub(in crate::group) fn may_bind(&self, key: &Key, session: SessionId) -> bool {
        let writes = self.intents.get(key).into_iter().flatten().flat_map(|it| it.then.iter().chain(&it.otherwise));
        writes.filter_map(Action::session).any(|bound| bound == session)
    }

    pub(crate) fn has_intents(&self) -> bool {
        !self.intents.is_empty()
    }

    /// Returns true if an intent prevents an exclusive or shared use of `key`.
    pub(crate) fn conflicts(&self, key: &Key, is_exclusive: bool) -> bool {
        if !is_exclusive {
            return self.writer(key).is_some();
        }
        self.intents.contains_key(key) || self.spans.covers(key).or_bug(Bug::WriteIgnoresSpan, || false)
    }

    /// Returns the first key from `from` up to `end` that has an exclusive intent.
    pub(crate) fn first_written(&self, from: Bound<&Key>, end: &Key) -> Option<&Key> {
        let mut inside = self.intents.range((from, Bound::Unbounded)).take_while(|(key, _)| *key < end);
        inside.find(|(_, intents)| intents[0].is_exclusive()).map(|(key, _)| key)
    }

    /// Returns the first key from `from` up to `end` that spans have kept alive. Replicas differ in these keys, so the
    /// result must not affect the state machine.
    pub(crate) fn first_overdue(&self, from: Bound<&Key>, end: &Key) -> Option<&Key> {
        self.spans.first_overdue(from).filter(|key| *key < end).or_bug(Bug::SpansExtendTtl, || None)
    }

    /// Notes that a lock has kept a key from expiring, or from ending with its session.
    pub(in crate::group) fn note_overdue(&mut self, key: &Key) {
        self.spans.note_overdue(key);
    }

    /// Notes a write or a delete of `key`.
    pub(in crate::group) fn note_written(&mut self, key: &Key) {
        self.changes += u64::from(self.spans.forget_overdue(key));
    }

    pub(super) fn intent(&self, key: &Key, id: TxnId) -> Option<&Intent> {
        self.intents.get(key)?.iter().find(|intent| intent.id == id)
    }

    pub(super) fn span_count(&self) -> usize {
        self.spans.len()
    }

    pub(super) fn remove_span_lock(&mut self, start: &Key, id: TxnId) -> Option<SpanLock> {
        let lock = self.spans.remove(start, id)?;
        self.intent_bytes -= lock.weight();
        Some(lock)
    }

    pub(crate) fn holds(&self, key: &Key, id: TxnId) -> bool {
        self.intents.get(key).is_some_and(|intents| intents.binary_search_by_key(&id, |intent| intent.id).is_ok())
    }

    /// Returns a number that rises whenever the intents change.
    pub(crate) const fn changes(&self) -> u64 {
        self.changes
    }

    pub(crate) fn latest_commit_records(&self) -> impl Iterator<Item = &CommitRecord> {
        self.latest.iter().filter_map(|id| self.commit_records.get(id))
    }

    pub(super) fn commit_record(&self, anchor: &Key, id: TxnId) -> Option<&CommitRecord> {
        self.commit_records.get(&(id, anchor.clone()))
    }

    pub(super) const fn intent_bytes(&self) -> usize {
        self.intent_bytes
    }

    pub(super) const fn commit_record_bytes(&self) -> usize {
        self.commit_record_bytes
    }

    /// Adds a record that is not in the table yet.
    pub(super) fn insert(&mut self, record: TxnRecord) {
        match record {
            TxnRecord::Intent { intent } => {
                self.intent_bytes += intent.weight();
                self.note_change(&intent);
                let intents = self.intents.entry(intent.key.clone()).or_insert_with(|| Vec::with_capacity(1));
                intents.insert(intents.partition_point(|other| other.id < intent.id), intent);
            }
            TxnRecord::Commit { record } => {
                self.commit_record_bytes += record.weight();
                self.latest.push((record.id, record.anchor.clone()));
                self.commit_records.insert((record.id, record.anchor.clone()), record);
            }
            TxnRecord::Span { lock } => {
                self.intent_bytes += lock.weight();
                self.spans.insert(lock);
            }
            TxnRecord::Session { session } => self.sessions.put(&session),
            TxnRecord::Binding { binding } => self.sessions.bind(&binding),
            TxnRecord::Details { id, details } => self.sessions.set_details(id, &details),
        }
    }

    pub(super) fn remove_intent(&mut self, key: &Key, id: TxnId) -> Option<Intent> {
        let intents = self.intents.get_mut(key)?;
        let intent = intents.remove(intents.binary_search_by_key(&id, |intent| intent.id).ok()?);
        if intents.is_empty() {
            self.intents.remove(key);
        }
        self.intent_bytes -= intent.weight();
        self.note_change(&intent);
        Some(intent)
    }

    pub(super) fn remove_commit_record(&mut self, anchor: Key, id: TxnId) -> Option<CommitRecord> {
        let record = self.commit_records.remove(&(id, anchor))?;
        self.commit_record_bytes -= record.weight();
        Some(record)
    }

    fn note_change(&mut self, intent: &Intent) {
        self.changes += 1;
        if intent.is_exclusive() {
            self.unpublished.push(intent.key.clone());
        }
    }

    pub(in crate::group) fn begin_batch(&mut self) {
        self.latest.clear();
        self.sessions.begin_batch();
    }

    /// Calls `write`, which stores the current batch. Readers see new locks before the write, and see released locks
    /// until after it.
    pub(in crate::group) fn publish_around(
        &mut self,
        write: impl FnOnce() -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        if self.unpublished.is_empty() {
            return write();
        }
        let changed = std::mem::take(&mut self.unpublished);
        let (locked, released): (Vec<Key>, Vec<Key>) = changed.into_iter().partition(|key| self.writer(key).is_some());
        self.locked.update(|positions| positions.extend(locked.iter().map(Key::position)));
        write()?;
        self.locked.update(|positions| released.iter().for_each(|key| _ = positions.remove(&key.position())));
        Ok(())
    }

    /// Loads the records of the range that a group serves.
    pub(in crate::group) fn load(
        read: &impl Read,
        state: &GroupState,
        tablets: &TabletMap,
    ) -> Result<Self, StoreError> {
        let mut table = Self::default();
        table.read_records(read, state, &state.served_tablets(tablets))?;
        Ok(table.published())
    }

    /// Returns the table for a group that has taken over, given up, sealed or unsealed a range. `self` must be the
    /// table of a group in the state `before`. Only newly served positions are read from the store.
    pub(in crate::group) fn moved(
        &self,
        read: &impl Read,
        before: &GroupState,
        after: &GroupState,
        tablets: &TabletMap,
    ) -> Result<Self, StoreError> {
        let mut table = Self::default();
        if !after.follows(Rule::TransactionRecords) {
            return Ok(table);
        }
        let served = after.served_tablets(tablets);
        table.sessions = self.sessions.filtered(|position| served.find(&position.0).is_some());
        let intents = self.intents().map(|intent| TxnRecord::Intent { intent: intent.clone() });
        let records = intents.chain(self.commit_records().map(|record| TxnRecord::Commit { record: record.clone() }));
        let records = records.chain(self.span_locks().map(|lock| TxnRecord::Span { lock: lock.clone() }));
        records.filter(|record| served.find(&record.key().position().0).is_some()).for_each(|it| table.insert(it));
        if !planted::on(Bug::IntentsNotImported) {
            table.read_records(read, after, &served.cut(&before.range).1)?;
        }
        if let Some(sealed) = before.sealed() {
            table.read_records(read, after, &served.cut(sealed).0)?;
        }
        Ok(table.published())
    }

    /// Replaces all records, but keeps the handle that readers have.
    pub(in crate::group) fn replace(&mut self, other: Self) {
        if planted::on(Bug::ImportedLocksUnpublished) {
            *self = Self { locked: self.locked.clone(), changes: self.changes + 1, ..other };
            return;
        }
        *self = Self { locked: self.locked.clone(), changes: self.changes + 1, ..other }.published();
    }

    fn read_records(&mut self, read: &impl Read, state: &GroupState, tablets: &TabletMap) -> Result<(), StoreError> {
        let mut result = Ok(());
        if state.follows(Rule::TransactionRecords) {
            layout::walk(read, tablets, Keyspace::Transactions, None, &mut |_, stored| {
                result = TxnRecord::parse(Bytes::copy_from_slice(stored)).map(|record| self.insert(record));
                if result.is_ok() { Visit::Continue } else { Visit::Stop }
            })?;
        }
        result
    }

    fn published(mut self) -> Self {
        self.unpublished.clear();
        let locked =
            self.intents().filter(|intent| intent.is_exclusive()).map(|intent| intent.key.position()).collect();
        self.locked.update(|positions| *positions = locked);
        self
    }
}
