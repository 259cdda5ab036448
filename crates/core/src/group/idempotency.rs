//! `Idempotency-Key` records, which store the outcome of a write so that a retry gets the same outcome.
//!
//! A record is stored at the position of the written key, so it follows the key through splits and merges. It is scoped
//! by method, and expires like a key with a TTL after [`Limits::idempotency_ttl_micros`] of log time. Beyond
//! [`Limits::max_idempotency_records`], the oldest record is evicted. Every replica evicts the same record at the same
//! slot, because the eviction order does not depend on tablets or their clock offsets.
//!
//! From feature level 8, a record is not evicted before [`Limits::idempotency_retention_micros`]. A group that has
//! reached [`Limits::max_retained_idempotency_records`] refuses new idempotency keys instead. From level 9, the
//! [`surplus`] of a burst also expires without further writes.
//!
//! [`Limits::idempotency_ttl_micros`]: super::Limits::idempotency_ttl_micros
//! [`Limits::max_idempotency_records`]: super::Limits::max_idempotency_records
//! [`Limits::idempotency_retention_micros`]: super::Limits::idempotency_retention_micros
//! [`Limits::max_retained_idempotency_records`]: super::Limits::max_retained_idempotency_records

mod surplus;

use super::Rule;
use super::apply::ApplyContext;
use super::count::non_negative;
use super::expiry::Queue;
use super::layout::{self, KEYSPACE_PREFIX, Keyspace, corrupt, undecodable, unversioned, versioned};
use super::tablets::{Location, MAX_DEADLINE, TabletMap, shifted};
use crate::codec::Decode;
use crate::codec_struct;
use crate::command::{Command, CommandOutcome, Idempotency, Outcome};
use crate::planted::{Bug, OrBug};
use crate::ring::{Key, Position};
use crate::store::{Batch, Read, Store, StoreError, Visit};
use crate::time::LogTime;
use crate::txn::{Action, Commit, TxnOutcome};
use crate::types::{FeatureLevel, TabletId, Version};
use crate::usage::RecordQuery;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The typical stored size of an idempotency record with its index entry.
pub const IDEMPOTENCY_RECORD_BYTES: u64 = 240;

/// Version byte of a record.
const FORMAT: u8 = 1;

/// The [`Idempotency::method`] of a put.
pub(super) const PUT: u8 = b'P';
/// The [`Idempotency::method`] of a transaction.
const TRANSACTION: u8 = b'T';

/// The maximum number of records evicted per new record. A merged group can be far over its limit, and evicting the
/// whole excess at once would make one command slow.
const MAX_EVICTED: usize = 16;

/// For each location, a lower bound on the deadline and version of its records.
///
/// Locations can share a tablet's deadline index. With one common bound, every eviction would scan that whole index for
/// a location that has no records.
pub(super) type Fronts = BTreeMap<Location, (LogTime, Version)>;

/// The bound of a location without records.
pub(super) const NO_RECORDS: (LogTime, Version) = (LogTime(u64::MAX), Version(u64::MAX));

/// The record of one idempotency key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Record {
    /// The version of the operation that created the record. It identifies the record in an [`super::Expiry`].
    pub(super) version: Version,
    /// The expiry time. The value in memory is in the group's log time. The value on disk is that time minus the
    /// tablet's clock offset.
    pub(super) deadline: LogTime,
    /// The digest of the request.
    pub(super) digest: u128,
    /// The outcome of the request.
    pub(super) outcome: CommandOutcome,
}

codec_struct!(Record { version, deadline, digest, outcome });

impl Record {
    pub(super) fn parse(bytes: Bytes) -> Result<Self, StoreError> {
        let bytes = unversioned(bytes, FORMAT, "an idempotency record")?;
        Self::from_all(bytes).map_err(undecodable("an idempotency record"))
    }
}

/// Copies a record to `out` with its deadline shifted by `offset_micros`. A corrupt record is copied unchanged, so that
/// its reader reports the error.
pub(super) fn shift_record(record: &[u8], offset_micros: i64, out: &mut Vec<u8>) {
    out.clear();
    match Record::parse(Bytes::copy_from_slice(record)) {
        Ok(parsed) => {
            let deadline = shifted(parsed.deadline, offset_micros);
            out.extend_from_slice(&versioned(FORMAT, &Record { deadline, ..parsed }));
        }
        Err(_) => out.extend_from_slice(record),
    }
}

/// The eviction order of records: by deadline in log time, then version, then key suffix. The suffix breaks ties,
/// because two merged groups may have used the same version.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Age {
    deadline: LogTime,
    version: Version,
    suffix: Vec<u8>,
}

/// A record's store key, with its tablet and clock offset.
#[derive(Clone, Debug)]
struct RecordLocation {
    at: Vec<u8>,
    location: Location,
}

impl RecordLocation {
    /// Returns the store key without the tablet and keyspace prefix.
    fn suffix(&self) -> &[u8] {
        &self.at[KEYSPACE_PREFIX..]
    }

    /// Returns the store key of the record's deadline index entry.
    fn index_key(&self, deadline: LogTime, version: Version) -> Vec<u8> {
        index_key(self.location.tablet, (self.location.stored_time(deadline), version), self.suffix())
    }

    fn age(&self, deadline: LogTime, version: Version) -> Age {
        Age { deadline, version, suffix: self.suffix().to_vec() }
    }
}

/// The current batch's changes to records, which the store does not show yet.
#[derive(Default, Debug)]
pub(super) struct Changes {
    /// The changed records by store key. `None` is a deletion.
    records: BTreeMap<Vec<u8>, Option<Record>>,
    /// The records that this batch created and has not removed, oldest first.
    created: BTreeMap<Age, Location>,
    /// The bounds of the records that this batch created.
    fronts: Fronts,
    /// The records that this batch removed, including records that the store still shows.
    removed: BTreeSet<Age>,
}

impl Changes {
    pub(super) fn clear(&mut self) {
        self.records.clear();
        self.created.clear();
        self.fronts.clear();
        self.removed.clear();
    }
}

/// Builds the suffix of a record's store key.
pub(super) fn key_suffix(key: &Key, method: u8, idempotency_key: &[u8]) -> Vec<u8> {
    let mut suffix = Vec::with_capacity(key.bytes().len() + idempotency_key.len() + 16);
    let position =
        key.position().or_bug(Bug::IdempotencyNotScoped, || Key::new("scope").expect("a valid key").position());
    layout::put_ordered(&position.0, &mut suffix);
    suffix.push(method);
    suffix.extend_from_slice(idempotency_key);
    suffix
}

/// Parses the result of [`key_suffix`] into the key, the method and the idempotency key.
pub(super) fn parse_suffix(suffix: &[u8]) -> Option<(Key, u8, Bytes)> {
    let (position, suffix) = layout::take_ordered(suffix)?;
    let (method, idempotency_key) = suffix.split_first()?;
    Some((Position(position.into()).key()?, *method, Bytes::copy_from_slice(idempotency_key)))
}

/// Returns the deadline index key for the record with the key suffix `suffix`.
pub(super) fn index_key(tablet: TabletId, age: (LogTime, Version), suffix: &[u8]) -> Vec<u8> {
    Queue::IDEMPOTENCY.index_key(tablet, age, suffix)
}

/// The answer to a [`RecordQuery`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RecordStatus {
    /// The write would be executed.
    Absent,
    /// The write would not be executed. A different request's outcome also counts, because it makes the write fail.
    Recorded,
    /// The record is a pointer to a moved anchor, and its attempt may have failed. This query finds the outcome.
    Moved(RecordQuery),
}

/// Looks up the record of a write. Returns `None` for a key outside `tablets`.
pub fn find_record(
    read: &impl Read,
    tablets: &TabletMap,
    level: FeatureLevel,
    query: &RecordQuery,
) -> Result<Option<RecordStatus>, StoreError> {
    let RecordQuery { key, method, idempotency_key, is_extended_put } = query;
    let Some(piece) = tablets.find(&key.position().0) else { return Ok(None) };
    let get = |method| {
        read.get(&layout::data_key(piece.tablet, Keyspace::Idempotency, &key_suffix(key, method, idempotency_key)))
    };
    if let Some(Record { digest, outcome, .. }) = get(*method)?.map(Record::parse).transpose()? {
        let CommandOutcome::Txn(TxnOutcome::Anchored { anchor }) = outcome else {
            return Ok(Some(RecordStatus::Recorded));
        };
        let claimed = Idempotency { key: idempotency_key.clone(), method: *method, digest };
        return Ok(Some(RecordStatus::Moved(RecordQuery::of_write(anchor, &claimed.at_moved_anchor()))));
    }
    if *method != TRANSACTION || !Rule::PutsShareRecords.holds_at(level) {
        return Ok(Some(RecordStatus::Absent));
    }
    // This is the rule of `replayed_commit`.
    let of_put = get(PUT)?.map(Record::parse).transpose()?;
    let is_shared = of_put.is_some_and(|record| *is_extended_put || matches!(record.outcome, CommandOutcome::Txn(_)));
    Ok(Some(if is_shared { RecordStatus::Recorded } else { RecordStatus::Absent }))
}

impl<S: Store> super::StateMachine<S> {
    /// Returns true if a write of `key` is recorded under this idempotency key. A retry of that write would not be
    /// executed. A pointer counts too: a write of one key never moves its anchor, so it would fail with a mismatch.
    pub fn has_idempotency_record(&self, key: &Key, idempotency: &Idempotency) -> Result<bool, StoreError> {
        let Some(piece) = self.tablets().find(&key.position().0) else { return Ok(false) };
        let has = |method| {
            let at = layout::data_key(piece.tablet, Keyspace::Idempotency, &key_suffix(key, method, &idempotency.key));
            self.store().get(&at).map(|record| record.is_some())
        };
        let may_be_put = idempotency.method == TRANSACTION && self.state().follows(Rule::PutsShareRecords);
        Ok(has(idempotency.method)? || may_be_put && has(PUT)?)
    }

    /// Estimates for how long the group remembers an idempotency key at its recent rate of writes.
    pub fn idempotency_horizon(&self) -> Duration {
        let (limits, state) = (self.limits(), self.state());
        let ttl = limits.idempotency_ttl_micros;
        let retention = if state.follows(Rule::YoungRecordsStay) { limits.idempotency_retention_micros } else { 0 };
        let age = match self.idempotency_fronts.values().min().filter(|front| **front != NO_RECORDS) {
            Some((deadline, _)) => state.log_time.after_micros(ttl).0.saturating_sub(deadline.0),
            None if non_negative(self.idempotency_records()) < limits.max_idempotency_records => ttl,
            // The oldest record is unknown until the next search for it.
            None => 0,
        };
        Duration::from_micros(age.max(retention).min(ttl))
    }
}

impl<S: Store> ApplyContext<'_, S> {
    /// Returns true if a command needs a new record, and the group has no room for it.
    pub(super) fn lacks_room_for(&mut self, command: &Command) -> Result<bool, StoreError> {
        let Some(idempotency) = &command.idempotency else { return Ok(false) };
        Ok(self.is_idempotency_full()? && self.idempotent_outcome(command.operation.keys()[0], idempotency)?.is_none())
    }

    /// Returns true if the group has its maximum of records, and may evict none.
    pub(super) fn is_idempotency_full(&mut self) -> Result<bool, StoreError> {
        Ok(self.state.follows(Rule::YoungRecordsStay)
            && non_negative(*self.idempotency_records) >= self.limits.max_retained_idempotency_records
            && (self.state.sealed().is_some() || self.oldest_evictable()?.is_none()))
    }

    /// Returns the idempotency key under which a transaction is recorded.
    ///
    /// Gateways send a `PUT` with a session or metadata as a transaction, but it must share the scope of a plain `PUT`.
    /// The group assigns that scope, so that a retry finds its record through a gateway of any release.
    pub(super) fn scoped_idempotency(&self, commit: &Commit) -> Option<Idempotency> {
        let (idempotency, mut actions) = (commit.idempotency.clone()?, commit.part.actions());
        let is_put = self.state.follows(Rule::PutsShareRecords)
            && matches!(actions.next(), Some(Action::BoundPut { .. } | Action::ExtendedPut { .. }))
            && actions.next().is_none()
            && commit.prepared.is_empty()
            && commit.part.keys().all(|key| *key == commit.anchor);
        Some(if is_put { Idempotency { method: PUT, ..idempotency } } else { idempotency })
    }

    /// Returns the outcome that is recorded under a transaction's idempotency key.
    pub(super) fn replayed_commit(&mut self, commit: &Commit) -> Result<Option<TxnOutcome>, StoreError> {
        let Some(idempotency) = &commit.idempotency else { return Ok(None) };
        let is_put = self.scoped_idempotency(commit).is_some_and(|scoped| scoped.method == PUT);
        self.recorded_transaction(&commit.anchor, idempotency, is_put)
    }

    /// Returns the outcome that is recorded at `key` for a transaction. `is_put` is true if that only puts this key.
    pub(super) fn recorded_transaction(
        &mut self,
        key: &Key,
        idempotency: &Idempotency,
        is_put: bool,
    ) -> Result<Option<TxnOutcome>, StoreError> {
        let at = self.locate_record(key, idempotency.method, &idempotency.key)?;
        let mut record = self.record(&at)?;
        if record.is_none() && self.state.follows(Rule::PutsShareRecords) {
            let at = self.locate_record(key, PUT, &idempotency.key)?;
            record = self.record(&at)?.filter(|record| is_put || matches!(record.outcome, CommandOutcome::Txn(_)));
        }
        Ok(record.map(|record| match record.outcome {
            CommandOutcome::Txn(outcome) if record.digest == idempotency.digest => outcome,
            _ => TxnOutcome::IdempotencyMismatch,
        }))
    }

    /// Executes a command at most once per idempotency key. The group must own all keys of the command.
    pub(super) fn execute_idempotent(&mut self, command: &Command, version: Version) -> Result<Outcome, StoreError> {
        let Some(idempotency) = &command.idempotency else { return self.execute(&command.operation, version) };
        let keys = command.operation.keys();
        let Some(key) = keys.first() else { return Ok(Outcome::Malformed) };
        match self.idempotent_outcome(key, idempotency)? {
            Some(CommandOutcome::Write(outcome)) => return Ok(outcome),
            Some(_) => return Ok(Outcome::IdempotencyMismatch),
            None => {}
        }
        let outcome = self.execute(&command.operation, version)?;
        self.record_idempotent(key, idempotency, version, outcome.clone().into())?;
        Ok(outcome)
    }

    /// Returns the outcome that is recorded at `key` under an idempotency key, or `IdempotencyMismatch` if the record
    /// belongs to a different request.
    fn idempotent_outcome(
        &mut self,
        key: &Key,
        idempotency: &Idempotency,
    ) -> Result<Option<CommandOutcome>, StoreError> {
        let at = self.locate_record(key, idempotency.method, &idempotency.key)?;
        let mismatch = Outcome::IdempotencyMismatch.into();
        Ok(self.record(&at)?.map(|record| if record.digest == idempotency.digest { record.outcome } else { mismatch }))
    }

    /// Records an outcome at `key` under a new idempotency key, and evicts the oldest records beyond the limit.
    pub(super) fn record_idempotent(
        &mut self,
        key: &Key,
        idempotency: &Idempotency,
        version: Version,
        outcome: CommandOutcome,
    ) -> Result<(), StoreError> {
        let at = self.locate_record(key, idempotency.method, &idempotency.key)?;
        self.insert_record(at, idempotency, version, outcome);
        if self.state.sealed().is_some() {
            // Do not evict while a range is sealed (frozen) for a range transfer. The oldest record may be in that
            // range, which the transfer's target group must receive unchanged.
            return Ok(());
        }
        // While the record count is an estimate, evict at most one record, because the estimate may be far too high.
        let max_evicted = if self.state.has_exact_counts || !self.state.follows(Rule::EstimatesEvictOneRecord) {
            MAX_EVICTED
        } else {
            1
        };
        for _ in 0..max_evicted {
            if non_negative(*self.idempotency_records) <= self.limits.max_idempotency_records || !self.evict_oldest()? {
                break;
            }
        }
        Ok(())
    }

    /// Deletes the record of an idempotency key, if there is one.
    pub(super) fn forget_idempotent(&mut self, key: &Key, idempotency: &Idempotency) -> Result<(), StoreError> {
        let at = self.locate_record(key, idempotency.method, &idempotency.key)?;
        if let Some(record) = self.record(&at)? {
            self.delete_record(at, record.deadline, record.version);
        }
        Ok(())
    }

    /// Deletes a record if it still has the given version and its deadline has been reached.
    pub(super) fn expire_record(
        &mut self,
        key: &Key,
        method: u8,
        idempotency_key: &[u8],
        version: Version,
    ) -> Result<(), StoreError> {
        if !self.locate(key)? {
            return Ok(());
        }
        let at = self.locate_record(key, method, idempotency_key)?;
        if let Some(record) = self.record(&at)?
            && record.version == version
            && record.deadline <= self.state.log_time
        {
            self.delete_record(at, record.deadline, version);
        }
        Ok(())
    }

    /// Returns the location of a record in the store.
    fn locate_record(&mut self, key: &Key, method: u8, idempotency_key: &[u8]) -> Result<RecordLocation, StoreError> {
        self.locate(key)?;
        let location = self.scratch.location;
        let at = layout::data_key(location.tablet, Keyspace::Idempotency, &key_suffix(key, method, idempotency_key));
        Ok(RecordLocation { at, location })
    }

    fn record(&self, located: &RecordLocation) -> Result<Option<Record>, StoreError> {
        if let Some(changed) = self.scratch.idempotency.records.get(&located.at) {
            return Ok(changed.clone());
        }
        let Some(stored) = self.store.get(&located.at)? else { return Ok(None) };
        let stored = Record::parse(stored)?;
        Ok(Some(Record { deadline: located.location.group_time(stored.deadline), ..stored }))
    }

    fn insert_record(
        &mut self,
        located: RecordLocation,
        idempotency: &Idempotency,
        version: Version,
        outcome: CommandOutcome,
    ) {
        let deadline = self.state.log_time.after_micros(self.limits.idempotency_ttl_micros).min(MAX_DEADLINE);
        let stored = located.location.stored_time(deadline);
        let record = Record { version, deadline: stored, digest: idempotency.digest, outcome };
        self.batch.put(&located.at, &versioned(FORMAT, &record));
        self.batch.put(&located.index_key(deadline, version), &[]);
        *self.idempotency_records = self.idempotency_records.wrapping_add(1);
        self.earliest.lower(Queue::IDEMPOTENCY, deadline);
        // The new record can be its location's first, or precede records that were received from another group.
        let created = self.scratch.idempotency.fronts.entry(located.location).or_insert(NO_RECORDS);
        for front in self.idempotency_fronts.get_mut(&located.location).into_iter().chain([created]) {
            *front = (*front).min((deadline, version));
        }
        self.scratch.idempotency.created.insert(located.age(deadline, version), located.location);
        self.scratch.idempotency.records.insert(located.at, Some(Record { deadline, ..record }));
    }

    fn delete_record(&mut self, located: RecordLocation, deadline: LogTime, version: Version) {
        self.batch.delete(&located.at);
        self.batch.delete(&located.index_key(deadline, version));
        *self.idempotency_records = self.idempotency_records.wrapping_sub(1);
        let age = located.age(deadline, version);
        self.scratch.idempotency.created.remove(&age);
        self.scratch.idempotency.removed.insert(age);
        self.scratch.idempotency.records.insert(located.at, None);
    }

    /// Evicts the record with the earliest deadline. Returns false if that record is too young, or if no record exists,
    /// which happens when the record count is an overestimate.
    fn evict_oldest(&mut self) -> Result<bool, StoreError> {
        let Some((Age { deadline, version, suffix }, location)) = self.oldest_evictable()? else {
            let is_short = self.state.has_exact_counts && self.idempotency_fronts.values().all(|it| *it == NO_RECORDS);
            return if is_short { Err(corrupt("fewer idempotency records than counted")) } else { Ok(false) };
        };
        let at = layout::data_key(location.tablet, Keyspace::Idempotency, &suffix);
        self.delete_record(RecordLocation { at, location }, deadline, version);
        Ok(true)
    }

    /// Returns the oldest record, unless it is too young to be evicted (I133).
    fn oldest_evictable(&mut self) -> Result<Option<(Age, Location)>, StoreError> {
        let until = if self.state.follows(Rule::YoungRecordsStay).or_bug(Bug::YoungRecordEvicted, || false) {
            self.state.log_time.after_micros(self.limits.evictable_micros())
        } else {
            LogTime(u64::MAX)
        };
        let created = self.scratch.idempotency.created.first_key_value().filter(|(age, _)| age.deadline <= until);
        let created = created.map(|(age, location)| (age.clone(), *location));
        Ok(self.oldest_stored(until)?.into_iter().chain(created).min_by(|(age, _), (other, _)| age.cmp(other)))
    }

    /// Returns the oldest stored record that this batch has not removed, if its deadline is at most `until`. Advances
    /// the [`Fronts`], so that later searches skip the deleted and foreign index entries that this one has passed.
    fn oldest_stored(&mut self, until: LogTime) -> Result<Option<(Age, Location)>, StoreError> {
        let mut oldest: Option<(Age, Location)> = None;
        for location in self.tablets.locations() {
            let (deadline, version) = self.idempotency_fronts.get(&location).copied().unwrap_or_default();
            if deadline > until {
                continue;
            }
            let mut front = self.scratch.idempotency.fronts.get(&location).copied().unwrap_or(NO_RECORDS);
            let end = layout::keyspace_end(location.tablet, Keyspace::IdempotencyDeadlines);
            let start = index_key(location.tablet, (location.stored_bound(deadline), version), &[]);
            self.store.scan(&start, &end, &mut |key, _| {
                let Some(((stored, version), suffix)) = layout::parse_deadline(&key[KEYSPACE_PREFIX..]) else {
                    return Visit::Continue;
                };
                if location.group_time(stored) > until {
                    front = front.min((location.group_time(stored), version));
                    return Visit::Stop;
                }
                let position = layout::take_ordered(suffix).map(|(position, _)| position);
                let piece = position.and_then(|position| self.tablets.find(&position));
                let age = Age { deadline: location.group_time(stored), version, suffix: suffix.to_vec() };
                let ours = piece.is_some_and(|piece| piece.location() == location);
                if !ours || self.scratch.idempotency.removed.contains(&age) {
                    return Visit::Continue;
                }
                front = front.min((age.deadline, version));
                if oldest.as_ref().is_none_or(|(known, _)| age < *known) {
                    oldest = Some((age, location));
                }
                Visit::Stop
            })?;
            self.idempotency_fronts.insert(location, front);
        }
        Ok(oldest)
    }
}
