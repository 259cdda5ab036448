//! The key-value data: point reads, and the execution of puts, deletes and batches.

use super::apply::ApplyContext;
use super::date::{StoredDate, date_of_write};
use super::expiry::Queue;
use super::layout::{self, KEYSPACE_PREFIX, Keyspace, corrupt};
use super::limits::Limits;
use super::state_machine::StateMachine;
use super::tablets::{Location, MAX_DEADLINE, TabletMap};
use super::value::{Extras, HEADER_BYTES, ValueHeader, is_plain};
use crate::attributes::Attributes;
use crate::command::{Condition, Found, Operation, Outcome, Write};
use crate::planted::{Bug, OrBug};
use crate::ring::{HASH_BYTES, Key};
use crate::store::{Batch, Read, Store, StoreError, Summary};
use crate::time::{LogTime, Wall};
use crate::types::{TabletId, Version};
use crate::usage::Totals;
use crate::watch::{ChangeKind, DeleteCause, Record, ttl};
use bytes::Bytes;
use smallvec::SmallVec;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use xxhash_rust::xxh3::xxh3_64;

/// The assumed average key length, which sets the byte limit of the cache of recent writes. If keys are longer, the
/// cache holds fewer keys.
const RECENT_KEY_BYTES: usize = 64;

/// The metadata of an existing key, as needed to apply a write to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct KeyMeta {
    pub(super) version: Version,
    /// The expiry time, in the group's log time.
    pub(super) deadline: Option<LogTime>,
    pub(super) queue: Queue,
    /// The size of the key plus its payload, in bytes.
    pub(super) bytes: u32,
    pub(super) meta_bytes: u8,
    /// True if the key is bound to a session.
    pub(super) is_bound: bool,
    /// True if the record's [`Extras`] differ from the default.
    pub(super) has_extras: bool,
}

impl KeyMeta {
    fn new(version: Version, deadline: Option<LogTime>, queue: Queue, bytes: u64, extras: Extras) -> Self {
        let (is_bound, has_extras) = (extras.session.is_some(), extras != Extras::default());
        Self { version, deadline, queue, bytes: bytes as u32, meta_bytes: extras.meta_bytes, is_bound, has_extras }
    }

    /// Builds the metadata from the store's summary of a value record (its first bytes and its length). Returns `None`
    /// if the record has a deadline or [`Extras`], which a summary does not include.
    fn from_summary(key: &Key, summary: Summary) -> Option<Self> {
        let [format, version @ ..] = summary.head;
        if (!is_plain(format)).or_bug(Bug::SummaryDropsDeadline, || false) {
            return None;
        }
        let bytes = entry_bytes(key, summary.length.checked_sub(HEADER_BYTES)?);
        Some(Self::new(Version(u64::from_le_bytes(version)), None, Queue::default(), bytes, Extras::default()))
    }
}

/// A cache of the metadata of recently used keys. It lets a batch see its own earlier writes, and saves a store
/// lookup when a key is written again.
///
/// The cache is coherent because only this state machine writes its range, and because a failed batch discards the
/// cache. When the younger half is full, the older half is dropped. This happens only between batches.
#[derive(Default, Debug)]
pub(super) struct RecentWrites {
    younger: KeyMetaMap,
    older: KeyMetaMap,
    /// Bytes of the keys in `younger`.
    bytes: usize,
}

/// One half of the cache. It is never iterated, so its order cannot affect determinism.
type KeyMetaMap = HashMap<SmallVec<u8, 48>, Option<KeyMeta>, BuildHasherDefault<KeyHasher>>;

impl RecentWrites {
    /// Returns the cached metadata of `key`. `Some(None)` means that the key is known to be absent.
    fn get(&self, key: &[u8]) -> Option<Option<KeyMeta>> {
        self.younger.get(key).or_else(|| self.older.get(key)).copied()
    }

    pub(super) fn set(&mut self, key: &[u8], current: Option<KeyMeta>) {
        if let Some(known) = self.younger.get_mut(key) {
            *known = current;
        } else {
            self.bytes += key.len();
            self.younger.insert(key.into(), current);
        }
    }

    /// Empties the cache. Call this when the group's range changes: another state machine writes the transferred keys,
    /// so their cached metadata would become stale.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Drops the older half of the cache if the younger half is full. Call this only after all cached writes have
    /// reached the store.
    pub(super) fn rotate(&mut self, limits: &Limits) {
        if self.younger.len() * 2 > limits.recent_keys || self.bytes * 2 > limits.recent_keys * RECENT_KEY_BYTES {
            std::mem::swap(&mut self.older, &mut self.younger);
            // Keep the memory for as many keys as the last generation had.
            self.younger.clear();
            self.younger.shrink_to(self.older.len());
            self.bytes = 0;
        }
    }
}

/// Hashes a byte string the same way in every process.
#[derive(Default, Debug)]
struct KeyHasher(u64);

impl Hasher for KeyHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 ^= xxh3_64(bytes);
    }

    /// Ignores the length prefix of a byte string, which would not improve the hash.
    fn write_usize(&mut self, _: usize) {}

    fn finish(&self) -> u64 {
        self.0
    }
}

/// Reads `key` without copying its value. Returns `None` if the key is absent or outside `tablets`.
///
/// A key past its deadline stays visible until its `Expire` entry is applied, so that it disappears at the same slot on
/// all replicas.
pub fn read(read: &impl Read, tablets: &TabletMap, key: &Key) -> Result<Option<Found>, StoreError> {
    Ok(read_served(read, tablets, key)?.and_then(|(found, _)| found))
}

/// A key's value, or `None` if the key is absent, and its attributes.
pub type ValueRead = (Option<Found>, Attributes);

/// Like [`read`], but includes the attributes, and returns `None` only for a key outside `tablets`.
pub fn read_served(read: &impl Read, tablets: &TabletMap, key: &Key) -> Result<Option<ValueRead>, StoreError> {
    let Some((at, location)) = store_key(tablets, key) else { return Ok(None) };
    let Some(record) = read.get(&at)? else { return Ok(Some(ValueRead::default())) };
    let (head, payload_at) = ValueHeader::parse(&record).ok_or_else(|| corrupt("a value record"))?;
    let (modified, value) =
        (head.modified.at_offset(location.offset_micros), record.slice(payload_at + head.meta_bytes()..));
    Ok(Some((Some(Found { version: head.version, modified, value }), head.attributes(&record[payload_at..]))))
}

/// Returns the store key of a key's value and the location of its tablet, or `None` for a key outside `tablets`.
pub(super) fn store_key(tablets: &TabletMap, key: &Key) -> Option<(Vec<u8>, Location)> {
    let mut at = Vec::with_capacity(KEYSPACE_PREFIX + 8 + key.bytes().len());
    layout::begin(&mut at, TabletId(0), Keyspace::Values);
    key.put_position(&mut at);
    let piece = tablets.find(&at[KEYSPACE_PREFIX..])?;
    layout::set_tablet(&mut at, piece.tablet);
    Some((at, piece.location()))
}

fn holds(condition: Condition, current: Option<&KeyMeta>) -> bool {
    condition.holds(current.map(|current| current.version))
}

impl<S: Store> StateMachine<S> {
    /// Returns a key's version, or `Some(None)` if the key is absent. Returns `None` if the key belongs to another
    /// group or is sealed (frozen) for a range transfer.
    pub fn version_of(&self, key: &Key) -> Result<Option<Option<Version>>, StoreError> {
        let (position, served) = (key.position(), self.readable_tablets());
        let Some(piece) = served.find(&position.0) else { return Ok(None) };
        let mut found = Ok(None);
        self.store().inspect(&layout::data_key(piece.tablet, Keyspace::Values, &position.0), &mut |record| {
            found =
                ValueHeader::parse(record).map(|(head, _)| Some(head.version)).ok_or_else(|| corrupt("a value record"));
        })?;
        found.map(Some)
    }
}

impl<S: Store> ApplyContext<'_, S> {
    /// Puts the store key and tablet of `key` into `scratch`. Later calls such as `put` and `delete` act on this
    /// *located key*. Returns false if the key is outside the group's range or is sealed (frozen) for a range transfer.
    pub(super) fn locate(&mut self, key: &Key) -> Result<bool, StoreError> {
        let at = &mut self.scratch.key;
        layout::begin(at, TabletId(0), Keyspace::Values);
        key.put_position(at);
        let position = &at[KEYSPACE_PREFIX..];
        let sealed = self.state.pending.as_ref().and_then(|pending| pending.sealed()).or_bug(Bug::SealIgnored, || None);
        if !self.state.range.contains_bytes(position) || sealed.is_some_and(|sealed| sealed.contains_bytes(position)) {
            return Ok(false);
        }
        let piece = self.tablets.find(position).ok_or_else(|| corrupt("no tablet holds an owned position"))?;
        let location = piece.location();
        layout::set_tablet(at, location.tablet);
        self.scratch.location = location;
        Ok(true)
    }

    /// Returns true if the group owns all keys of an operation. Calls [`Self::locate`] for each key in order.
    pub(super) fn owns(&mut self, operation: &Operation) -> Result<bool, StoreError> {
        match operation {
            Operation::Put { key, .. } | Operation::Delete { key, .. } => self.locate(key),
            Operation::Batch { .. } => {
                for key in operation.keys() {
                    if !self.locate(key)? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
        }
    }

    /// Executes an operation. [`Self::owns`] must have just returned true for it.
    pub(super) fn execute(&mut self, operation: &Operation, version: Version) -> Result<Outcome, StoreError> {
        let is_single = !matches!(operation, Operation::Batch { .. });
        let is_alone = self.state.has_one_member() && self.state.applied >= self.limits.exact_through;
        match self.try_execute(operation, version) {
            // The write concerns only a key that nobody can read, and takes one version whatever its result. A sole
            // member can therefore leave it out, even if it was acknowledged before a restart. Its watches are reset.
            Err(StoreError::Damaged) if is_single && is_alone => {
                self.scratch.skipped_writes.extend(operation.keys().iter().map(|key| (key.position(), version)));
                Ok(Outcome::Unknown)
            }
            result => result,
        }
    }

    fn try_execute(&mut self, operation: &Operation, version: Version) -> Result<Outcome, StoreError> {
        match operation {
            Operation::Put { key, value, ttl_ms, condition } => {
                let current = self.current(key)?;
                if !holds(*condition, current.as_ref()) {
                    return Ok(condition_failed(0, current));
                }
                self.put(key, value, self.deadline_after(*ttl_ms), Extras::default(), version, current);
                Ok(Outcome::Written { version, created: current.is_none() })
            }
            Operation::Delete { key, condition } => {
                let current = self.current(key)?;
                if !holds(*condition, current.as_ref()) {
                    return Ok(condition_failed(0, current));
                }
                let Some(current) = current else { return Ok(Outcome::NotFound) };
                self.delete(key, current, version, DeleteCause::Request);
                Ok(Outcome::Deleted { version })
            }
            Operation::Batch { conditions, writes } => self.execute_batch(conditions, writes, version),
        }
    }

    fn execute_batch(
        &mut self,
        conditions: &[(Key, Condition)],
        writes: &[Write],
        version: Version,
    ) -> Result<Outcome, StoreError> {
        for (index, (key, condition)) in (0u32..).zip(conditions) {
            let current = self.locate_current(key)?;
            if !holds(*condition, current.as_ref()) {
                return Ok(condition_failed(index, current));
            }
        }
        self.command_keys = writes.len();
        let (mut versions, first_change) = (Vec::with_capacity(writes.len()), self.changes.len());
        for (index, write) in writes.iter().enumerate() {
            // The first write uses the operation's version, and each later write allocates a new version.
            let version = if index == 0 { version } else { self.next_version() };
            match write {
                Write::Put { key, value, ttl_ms } => {
                    let current = self.locate_current(key)?;
                    self.put(key, value, self.deadline_after(*ttl_ms), Extras::default(), version, current);
                }
                Write::Delete { key } => {
                    if let Some(current) = self.locate_current(key)? {
                        self.delete(key, current, version, DeleteCause::Request);
                    }
                }
            }
            versions.push(version);
        }
        let first_change = first_change.or_bug(Bug::BatchSpansEvents, || self.changes.len());
        // A shared revision keeps the changes together in one event.
        self.changes[first_change..].iter_mut().for_each(|record| record.change.revision = self.state.revision);
        Ok(Outcome::BatchWritten { versions })
    }

    /// Checks whether the store has any value from `first` through `last`. If it has none, as during a restore, this
    /// batch needs no lookups for the keys in between.
    pub(super) fn find_empty_range(&mut self, first: &Key, last: &Key) -> Result<(), StoreError> {
        self.locate(first)?;
        let start = self.scratch.key.clone();
        self.locate(last)?;
        let end = [&self.scratch.key[..], &[0]].concat();
        if start < end && self.store.is_known_empty(&start, &end) {
            self.scratch.empty = start..end;
        }
        Ok(())
    }

    /// Locates a key that the group serves, and returns its metadata.
    pub(super) fn locate_current(&mut self, key: &Key) -> Result<Option<KeyMeta>, StoreError> {
        self.locate(key)?;
        self.current(key)
    }

    /// Returns the metadata of `key`, including this batch's writes. Call [`Self::locate`] first.
    pub(super) fn current(&mut self, key: &Key) -> Result<Option<KeyMeta>, StoreError> {
        if let Some(current) = self.scratch.recent.get(key.bytes()) {
            return Ok(current);
        }
        if self.scratch.empty.contains(&self.scratch.key) {
            return Ok(None);
        }
        if let Some(current) =
            self.store.cached_summary(&self.scratch.key).and_then(|summary| KeyMeta::from_summary(key, summary))
        {
            return Ok(Some(current));
        }
        let location = self.scratch.location;
        let mut found = Ok(None);
        self.store.inspect(&self.scratch.key, &mut |record| {
            found = ValueHeader::parse(record).ok_or_else(|| corrupt("a value record")).map(|(head, payload_at)| {
                let bytes = entry_bytes(key, record.len() - payload_at);
                let deadline = head.deadline.map(|deadline| location.group_time(deadline));
                Some(KeyMeta::new(head.version, deadline, head.queue, bytes, head.extras))
            });
        })?;
        found
    }

    /// Returns the deadline of a key that is written now with this TTL.
    pub(super) fn deadline_after(&self, ttl_ms: Option<u64>) -> Option<LogTime> {
        ttl_ms.map(|ttl_ms| self.state.log_time.after_micros(ttl_ms.saturating_mul(1000)).min(MAX_DEADLINE))
    }

    /// Writes `key`, whose previous metadata is `before`. Call [`Self::locate`] first.
    pub(super) fn put(
        &mut self,
        key: &Key,
        payload: &Bytes,
        deadline: Option<LogTime>,
        extras: Extras,
        version: Version,
        before: Option<KeyMeta>,
    ) {
        self.transactions.note_written(key);
        let level = self.state.feature_level;
        let modified = date_of_write(level, self.state.log_time, Wall(self.clock.0));
        let location = self.scratch.location;
        let stored = deadline.map(|deadline| location.stored_time(deadline));
        let queue = deadline.map_or_default(|deadline| {
            Queue::of_write(level, self.command_keys, deadline.0.saturating_sub(self.state.log_time.0))
        });
        let head = ValueHeader {
            version,
            modified: StoredDate::new(modified, level, location),
            deadline: stored,
            queue,
            extras,
        };
        let record = &mut self.scratch.record;
        record.clear();
        head.put_record(payload, record);
        self.batch.put(&self.scratch.key, record);
        self.scratch.values.push(key, head, payload);
        if let Some(before) = before {
            self.uncount(before);
        }
        if let Some((deadline, stored)) = deadline.zip(stored) {
            let position = &self.scratch.key[KEYSPACE_PREFIX..];
            self.batch.put(&queue.index_key(location.tablet, (stored, version), position), &[]);
            self.earliest.lower(queue, deadline);
        }
        let bytes = entry_bytes(key, payload.len());
        self.count(Totals { keys: 1, bytes });
        self.scratch.recent.set(key.bytes(), Some(KeyMeta::new(version, deadline, queue, bytes, extras)));
        self.record_change(version, || {
            let value = payload.slice(head.meta_bytes()..);
            let ttl_ms = deadline.map(|deadline| ttl::from_date(deadline, modified, level));
            let kind = ChangeKind::Put { bytes: value.len() as u32, value: Some(value), modified, ttl_ms };
            (kind, head.attributes(payload).with_on_end(Some(extras.on_end)))
        });
    }

    /// Deletes `key`, whose metadata is `current`. Call [`Self::locate`] first.
    pub(super) fn delete(&mut self, key: &Key, current: KeyMeta, version: Version, cause: DeleteCause) {
        self.transactions.note_written(key);
        self.batch.delete(&self.scratch.key);
        self.uncount(current);
        self.scratch.recent.set(key.bytes(), None);
        self.record_change(version, || (ChangeKind::Deleted { cause }, Attributes::default()));
    }

    /// Adds a change of the located key to this batch's changes, if the key is watched.
    fn record_change(&mut self, version: Version, change: impl FnOnce() -> (ChangeKind, Attributes)) {
        let position = &self.scratch.key[KEYSPACE_PREFIX..];
        if self.feed.wants(position) {
            let revision = self.state.revision.or_bug(Bug::VersionServesAsCursor, || version);
            let (kind, attributes) = change();
            self.changes.push(Record::new(position, version, revision, kind, attributes));
        }
    }

    /// Adds a change of the located key to the group's counters, and to the tallies of its prefixes.
    fn count(&mut self, change: Totals) {
        self.state.keys = self.state.keys.wrapping_add(change.keys);
        self.state.bytes = self.state.bytes.wrapping_add(change.bytes);
        self.tallies.add(&self.scratch.key[KEYSPACE_PREFIX + HASH_BYTES..], change);
    }

    /// Subtracts a key's old value from the counters and removes its deadline index entry.
    fn uncount(&mut self, before: KeyMeta) {
        self.count(Totals::default().minus(Totals { keys: 1, bytes: before.bytes.into() }));
        if let Some(deadline) = before.deadline {
            let position = &self.scratch.key[KEYSPACE_PREFIX..];
            let location = self.scratch.location;
            let at = (location.stored_time(deadline), before.version);
            self.batch.delete(&before.queue.index_key(location.tablet, at, position));
        }
    }
}

fn condition_failed(index: u32, current: Option<KeyMeta>) -> Outcome {
    Outcome::ConditionFailed { index, current: current.map(|current| current.version) }
}

/// Returns the size that a key and its payload add to [`super::GroupState::bytes`].
pub(super) fn entry_bytes(key: &Key, payload_bytes: usize) -> u64 {
    (key.bytes().len() + payload_bytes) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn summary_matches_record_unless_it_has_deadline(version: u64, deadline: Option<u64>, value: Vec<u8>) {
            let (deadline, extras) = (deadline.map(LogTime), Extras::default());
            let modified = StoredDate::Absolute(LogTime(7));
            let head = ValueHeader { version: Version(version), modified, deadline, queue: Queue::default(), extras };
            let (key, mut record) = (Key::new("key").unwrap(), Vec::new());
            head.put_record(&value, &mut record);
            let summary = Summary { head: *record.first_chunk().unwrap(), length: record.len() };
            let bytes = entry_bytes(&key, value.len());
            let whole = KeyMeta::new(head.version, None, head.queue, bytes, extras);
            prop_assert_eq!(KeyMeta::from_summary(&key, summary), deadline.is_none().then_some(whole));
        }
    }
}
