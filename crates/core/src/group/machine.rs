//! A replica's state machine: the group state, the data in its tablets, and the lanes.
//!
//! The state machine applies decided entries deterministically, so replicas at the same slot have the same state.
//! [`Machine::fingerprint`] checks this cheaply, and [`Machine::full_fingerprint`] by a full scan. The in-memory state
//! always matches the store, because the data, the applied slot and the lanes are written in one batch.

use super::apply::{Applying, Scratch};
use super::lanes::Lanes;
use super::layout::{self, ReplicaRecord, Space, damaged, undecodable, unversioned, versioned};
use super::release::release;
use super::reshape::{Beside, Change, Parted};
use super::snapshot::{Holding, note_number};
use super::{Configuration, GroupState, TabletMap, expiry, idempotency, kv};
use crate::codec::{Decode, Encode};
use crate::codec_struct;
use crate::command::Outcome;
use crate::durable::Merger;
use crate::entry::Entry;
use crate::ops::{OperationId, Pending};
use crate::store::{Batch, Read, Store, StoreError, Visit};
use crate::time::LogTime;
use crate::types::{GroupId, ReplicaName, Slot, TabletId, Version};
use bytes::{Bytes, BytesMut};
use std::sync::Arc;
use xxhash_rust::xxh3::{Xxh3, xxh3_64, xxh3_64_with_seed};

/// The format byte of the records in this module.
const FORMAT: u8 = 2;

/// The limits on a group's deduplication state and caches. Unless marked as local, a limit affects the replicated state
/// and must be equal on all replicas. Only tests and the simulator change the defaults.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The maximum number of lanes in a group.
    pub max_lanes: usize,
    /// The maximum memory size of the lanes, in bytes. Their smaller encoding must fit in one range transfer entry.
    pub max_lane_bytes: usize,
    /// The maximum lead of a client's revision over the group's, in microseconds.
    pub max_stamp_ahead_micros: u64,
    /// The lifetime of an idempotency record, in microseconds of log time.
    pub idempotency_life_micros: u64,
    /// The maximum number of idempotency records in a group. It can be exceeded after a merge or during a seal.
    pub max_idempotency_records: u64,
    /// The lane log is compacted when it has this many changes more than four per lane. This limit is local.
    pub lane_log_slack: usize,
    /// The number of recently written keys whose version and size are cached. This limit is local.
    pub recent_keys: usize,
    /// The buffer sizes for an incoming snapshot. These limits are local.
    pub holding: Holding,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_lanes: 1 << 16,
            max_lane_bytes: 12 << 20,
            max_stamp_ahead_micros: 3_600_000_000,
            idempotency_life_micros: 24 * 3_600_000_000,
            max_idempotency_records: 1 << 17,
            lane_log_slack: 4096,
            recent_keys: 1 << 14,
            holding: Holding { most: 8 << 20, least: 1 << 20 },
        }
    }
}

/// A replica's stored metadata, which changes rarely. The [`Mark`] overrides the fields of `state` that change with
/// every batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Frame {
    pub(super) name: ReplicaName,
    pub(super) tablets: TabletMap,
    /// Ranges that this group has transferred, but that the local replica of the target has not imported yet.
    pub(super) parted: Vec<Parted>,
    /// The operation whose sealed range the local target has already imported. The target may have changed that data.
    pub(super) taken: Option<OperationId>,
    pub(super) state: GroupState,
}

codec_struct!(Frame { name, tablets, parted, taken, state });

impl Frame {
    pub(super) fn parse(bytes: Bytes) -> Result<Self, StoreError> {
        Self::from_all(unversioned(bytes, FORMAT, "a replica's metadata")?).map_err(undecodable("a replica's metadata"))
    }

    /// Returns all tablet pieces that the replica references, including retained pieces, in no particular order.
    pub(super) fn pieces(&self) -> TabletMap {
        let parted = self.parted.iter().flat_map(|parted| &parted.tablets.0);
        TabletMap(self.tablets.0.iter().chain(parted).cloned().collect())
    }

    pub(super) fn record(&self) -> Bytes {
        versioned(FORMAT, self)
    }
}

/// The applied slot and the counters, which are written with every batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Mark {
    pub(super) applied: Slot,
    pub(super) stamp: Version,
    pub(super) forgotten: Version,
    pub(super) log_time: LogTime,
    pub(super) keys: u64,
    pub(super) bytes: u64,
    pub(super) idempotency_records: u64,
    pub(super) fingerprint: u64,
}

codec_struct!(Mark { applied, stamp, forgotten, log_time, keys, bytes, idempotency_records, fingerprint });

impl Mark {
    fn parse(bytes: Bytes) -> Result<Self, StoreError> {
        Self::from_all(unversioned(bytes, FORMAT, "a replica's apply state")?)
            .map_err(undecodable("a replica's apply state"))
    }

    pub(super) fn new(state: &GroupState, idempotency_records: u64, fingerprint: u64) -> Self {
        Self {
            applied: state.applied,
            stamp: state.stamp,
            forgotten: state.forgotten,
            log_time: state.log_time,
            keys: state.keys,
            bytes: state.bytes,
            idempotency_records,
            fingerprint,
        }
    }

    fn restore(&self, state: &mut GroupState) {
        state.applied = self.applied;
        state.stamp = self.stamp;
        state.forgotten = self.forgotten;
        state.log_time = self.log_time;
        state.keys = self.keys;
        state.bytes = self.bytes;
    }

    pub(super) fn record(&self) -> Bytes {
        versioned(FORMAT, self)
    }
}

/// Encodes the marker of a replica that was merged into another group.
pub(super) fn merged_record(name: ReplicaName, merger: Merger) -> Bytes {
    versioned(FORMAT, &(name, merger))
}

/// Returns every replica that has a merge marker in the store.
pub(crate) fn merged_replicas(store: &impl Read) -> Result<Vec<(ReplicaName, Merger)>, StoreError> {
    let mut merged = Vec::new();
    layout::each_merged(store, |record| {
        let record = unversioned(Bytes::copy_from_slice(record), FORMAT, "a merge marker")?;
        merged.push(<(ReplicaName, Merger)>::from_all(record).map_err(undecodable("a merge marker"))?);
        Ok(())
    })?;
    Ok(merged)
}

/// Returns true if the store has a merge marker for `group`.
pub(crate) fn was_merged(store: &impl Read, group: GroupId) -> Result<bool, StoreError> {
    Ok(store.get(&layout::merged_record(group))?.is_some())
}

/// Deletes a group's merge marker, once the replica has a tombstone.
pub(crate) fn forget_merged<S: Store>(store: &S, group: GroupId) -> Result<(), StoreError> {
    let mut batch = S::Batch::default();
    batch.delete(&layout::merged_record(group));
    store.write(batch)
}

/// The result of applying a batch of entries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Applied {
    /// The last slot applied.
    pub through: Slot,
    /// The slot of each entry, with one outcome per command in the entry.
    pub outcomes: Vec<(Slot, Vec<Outcome>)>,
    /// A lower bound on the earliest expiry deadline, or `None` if there is no deadline.
    pub next_expiry: Option<LogTime>,
    /// The group's log time after the last entry.
    pub log_time: LogTime,
    /// The group's revision after the last entry.
    pub stamp: Version,
    /// The new configuration, if one of the entries changed it.
    pub configuration: Option<Configuration>,
}

/// One replica's state machine.
#[derive(Debug)]
pub struct Machine<S: Store> {
    store: S,
    limits: Limits,
    name: ReplicaName,
    tablets: TabletMap,
    parted: Vec<Parted>,
    taken: Option<OperationId>,
    state: GroupState,
    /// The group state as of its last metadata change, for sharing with other threads.
    shape: Arc<GroupState>,
    idempotency_records: u64,
    /// A lower bound on the deadline and version of all idempotency records.
    idempotency_front: (LogTime, Version),
    fingerprint: u64,
    lanes: Lanes,
    next_expiry: Option<LogTime>,
    /// The earliest deadline that was skipped because its item is sealed.
    held_expiry: Option<LogTime>,
    /// Skipped deadline index entries that do not belong to this replica and may be orphaned.
    pub(super) passed: Vec<Vec<u8>>,
    pub(super) sweeps: expiry::Sweeps,
    scratch: Scratch,
    /// True after a store error, while memory may be ahead of the store.
    stale: bool,
}

impl<S: Store> Machine<S> {
    /// Creates a replica with `state` and no data in the store. `tablet` must never have been used.
    pub fn create(store: S, name: ReplicaName, state: GroupState, tablet: TabletId) -> Result<Self, StoreError> {
        assert_eq!(name.group, state.group, "the replica and its state must belong to the same group");
        if store.get(&layout::replica_record(name.group, ReplicaRecord::Frame))?.is_some() {
            return Err(StoreError::Failed(format!("this store already has a replica of group {}", name.group)));
        }
        let frame = Frame {
            name,
            tablets: TabletMap::single(state.range.clone(), tablet),
            parted: Vec::new(),
            taken: None,
            state,
        };
        let fingerprint = xxh3_64(&frame.state.to_bytes());
        let mark = Mark::new(&frame.state, 0, fingerprint);
        let mut batch = S::Batch::default();
        put_records(&mut batch, &frame, &mark);
        note_number(&mut batch, tablet);
        store.write(batch)?;
        Ok(Self::assembled(store, frame, &mark, Lanes::new()))
    }

    /// Loads a replica from the store. Returns `None` if the store has no replica of `group`.
    pub fn open(store: S, group: GroupId) -> Result<Option<Self>, StoreError> {
        let Some((frame, mark)) = read_records(&store, group)? else { return Ok(None) };
        let lanes = Lanes::load(&store, group)?;
        let mut machine = Self::assembled(store, frame, &mark, lanes);
        machine.find_next_expiry()?;
        Ok(Some(machine))
    }

    /// Returns all replicas in the store, in order of group ID.
    pub fn list(store: &S) -> Result<Vec<ReplicaName>, StoreError> {
        let mut names = Vec::new();
        layout::each_replica(store, |_, record| {
            names.push(Frame::parse(Bytes::copy_from_slice(record))?.name);
            Ok(())
        })?;
        Ok(names)
    }

    pub(super) fn assembled(store: S, frame: Frame, mark: &Mark, lanes: Lanes) -> Self {
        let Frame { name, tablets, parted, taken, mut state } = frame;
        mark.restore(&mut state);
        let shape = Arc::new(state.clone());
        Self {
            store,
            limits: Limits::default(),
            name,
            tablets,
            parted,
            taken,
            state,
            shape,
            idempotency_records: mark.idempotency_records,
            idempotency_front: (LogTime(0), Version(0)),
            fingerprint: mark.fingerprint,
            lanes,
            next_expiry: None,
            held_expiry: None,
            passed: Vec::new(),
            sweeps: expiry::Sweeps::default(),
            scratch: Scratch::default(),
            stale: false,
        }
    }

    /// Replaces the limits. All replicas must use the same limits from the same slot on.
    #[must_use]
    pub fn with_limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// Returns the group state as of the applied slot.
    pub fn state(&self) -> &GroupState {
        &self.state
    }

    /// Returns the tablet map, which readers pass to [`super::read`].
    pub fn tablets(&self) -> &TabletMap {
        &self.tablets
    }

    /// Returns the replica's name.
    pub fn name(&self) -> ReplicaName {
        self.name
    }

    /// Returns the underlying store.
    pub fn store(&self) -> &S {
        &self.store
    }

    /// Returns the number of lanes.
    pub fn lanes(&self) -> usize {
        self.lanes.len()
    }

    /// Returns the number of idempotency records. After a range change it is an estimate until the next recount.
    pub fn idempotency_records(&self) -> u64 {
        self.idempotency_records
    }

    /// Returns a lower bound on the earliest expiry deadline, or `None` if there is no deadline.
    pub fn next_expiry(&self) -> Option<LogTime> {
        self.next_expiry
    }

    pub(super) fn set_next_expiry(&mut self, next: Option<LogTime>) {
        self.next_expiry = next;
    }

    pub(super) fn hold_expiry(&mut self, held: Option<LogTime>) {
        self.held_expiry = self.held_expiry.into_iter().chain(held).min();
    }

    /// Like [`Self::next_expiry`], but includes the deadlines in a sealed range.
    pub(super) fn earliest_expiry(&self) -> Option<LogTime> {
        self.next_expiry.into_iter().chain(self.held_expiry).min()
    }

    /// Resumes expiry for a range that is no longer sealed.
    fn release_expiry(&mut self) {
        if self.state.pending.as_ref().and_then(Pending::sealed).is_none() {
            self.next_expiry = self.earliest_expiry();
            self.held_expiry = None;
        }
    }

    /// Returns a running hash of all applied entries and their results. Replicas at the same slot have the same hash.
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Applies decided entries in one store batch. The entries must directly follow the applied slot.
    ///
    /// After an error the state machine is reset to the state in the store. The caller reads the applied slot from
    /// [`Machine::state`] and retries the entries after it.
    pub fn apply(&mut self, entries: &[(Slot, Entry)]) -> Result<Applied, StoreError> {
        self.apply_with(entries, &mut Beside::nobody())
    }

    /// Like [`Machine::apply`], with access to the other state machines that the last entry may involve.
    pub(super) fn apply_with(
        &mut self,
        entries: &[(Slot, Entry)],
        beside: &mut Beside<'_, S>,
    ) -> Result<Applied, StoreError> {
        self.refresh()?;
        let mark = Mark::new(&self.state, self.idempotency_records, self.fingerprint);
        let mut before = None;
        let result = self.apply_batch(entries, beside, &mut before);
        let (mut applied, expired) = match result {
            Ok(done) => done,
            Err(error) => {
                if let Some(before) = before {
                    self.state = before;
                }
                mark.restore(&mut self.state);
                self.idempotency_records = mark.idempotency_records;
                self.fingerprint = mark.fingerprint;
                self.stale = true;
                // Lanes and caches can be rolled back only by reloading them. If that fails too, the next call retries.
                let _ = self.refresh();
                return Err(error);
            }
        };
        self.scratch.settle(&self.limits);
        self.release_expiry();
        if expired {
            // This lookup only avoids a needless wake-up. If it fails, the previous lower bound is still valid.
            let _ = self.find_next_expiry();
        }
        applied.next_expiry = self.next_expiry;
        Ok(applied)
    }

    fn apply_batch(
        &mut self,
        entries: &[(Slot, Entry)],
        beside: &mut Beside<'_, S>,
        before: &mut Option<GroupState>,
    ) -> Result<(Applied, bool), StoreError> {
        let mut work = Applying {
            store: &self.store,
            limits: &self.limits,
            tablets: &self.tablets,
            state: &mut self.state,
            idempotency_records: &mut self.idempotency_records,
            idempotency_front: &mut self.idempotency_front,
            fingerprint: &mut self.fingerprint,
            lanes: &mut self.lanes,
            scratch: &mut self.scratch,
            batch: S::Batch::default(),
            clock: Version(0),
            earliest: None,
            expired: false,
            before: None,
            configuration: None,
            reshaped: None,
        };
        let mut outcomes = Vec::with_capacity(entries.len());
        let mut failed = None;
        for (slot, entry) in entries {
            match work.entry(*slot, entry) {
                Ok(of_entry) => outcomes.push((*slot, of_entry)),
                Err(error) => {
                    failed = Some(error);
                    break;
                }
            }
        }
        let Applying { mut batch, earliest, expired, before: unchanged, configuration, reshaped, .. } = work;
        *before = unchanged;
        if let Some(error) = failed {
            return Err(error);
        }
        let change: Option<Change<S>> =
            reshaped.map(|reshaped| self.reshape(reshaped, beside, &mut batch)).transpose()?;
        if !entries.is_empty() {
            self.lanes.save(&mut batch, self.name.group, self.state.applied, &self.limits);
            let mark = Mark::new(&self.state, self.idempotency_records, self.fingerprint);
            batch.put(&layout::replica_record(self.name.group, ReplicaRecord::Mark), &mark.record());
            if before.is_some() {
                let tablets = change.as_ref().map_or(&self.tablets, |change| &change.tablets);
                let parted = self.parted.iter().chain(change.iter().filter_map(Change::parted)).cloned().collect();
                let (tablets, taken) = (tablets.clone(), self.taken_now());
                let frame = Frame { name: self.name, tablets, parted, taken, state: self.state.clone() };
                batch.put(&layout::replica_record(self.name.group, ReplicaRecord::Frame), &frame.record());
            }
            self.store.write(batch)?;
        }
        if before.is_some() {
            self.shape = Arc::new(self.state.clone());
        }
        if let Some(change) = change {
            self.reshaped(change, beside);
        }
        self.next_expiry = self.next_expiry.into_iter().chain(earliest).min();
        let applied = Applied {
            through: self.state.applied,
            outcomes,
            next_expiry: self.next_expiry,
            log_time: self.state.log_time,
            stamp: self.state.stamp,
            configuration,
        };
        Ok((applied, expired))
    }

    /// Reloads the state machine if memory may differ from the store.
    fn refresh(&mut self) -> Result<(), StoreError> {
        if !self.stale {
            return Ok(());
        }
        let again = Self::open(self.store.clone(), self.name.group)?;
        let again = again.ok_or_else(|| damaged("the replica's record is missing"))?;
        *self = again.with_limits(self.limits.clone());
        Ok(())
    }

    /// Hashes all replicated state by a full scan of the store, for tests and simulation. Fails if an index or a
    /// counter does not match the data.
    pub fn full_fingerprint(&self) -> Result<u64, StoreError> {
        let mut hash = Xxh3::new();
        hash.update(&self.state.to_bytes());
        let mut out = BytesMut::new();
        for lane in self.lanes.iter() {
            lane.encode(&mut out);
        }
        hash.update(&out);
        let mut audit = Audit::default();
        // Skip the sealed range, because the target group may already have changed it on some nodes.
        let sealed = self.state.pending.as_ref().and_then(Pending::sealed);
        let tablets = sealed.map_or_else(|| self.tablets.clone(), |sealed| self.tablets.cut(sealed).1);
        for space in [Space::Values, Space::Idempotency] {
            layout::walk(&self.store, &tablets, space, None, &mut |rest, value| {
                hash.update(&(rest.len() as u64).to_le_bytes());
                hash.update(rest);
                hash.update(&(value.len() as u64).to_le_bytes());
                hash.update(value);
                audit.record(space, rest, value);
                Visit::Continue
            })?;
        }
        for place in tablets.places() {
            for space in [Space::Deadlines, Space::IdempotencyDeadlines] {
                let (start, end) = (layout::in_space(place.tablet, space, &[]), layout::space_end(place.tablet, space));
                self.store.scan(&start, &end, &mut |key, _| {
                    let rest = &key[layout::SPACE_PREFIX..];
                    match expiry::parse(space, rest).zip(layout::parse_deadline(rest)) {
                        Some(((stored, position, _), ((_, version), due))) => {
                            if tablets.find(&position.0).is_some_and(|piece| piece.place() == place) {
                                audit.index(space, (place.group_time(stored), version), due);
                            }
                        }
                        None => audit.bad = true,
                    }
                    Visit::Continue
                })?;
            }
        }
        audit.counted = self.state.counted && sealed.is_none();
        audit.check(&self.state, self.idempotency_records, self.earliest_expiry())?;
        Ok(hash.digest())
    }

    /// Deletes the state machine of a group that another group has replaced, and leaves only a merge marker.
    pub(crate) fn end(self, merger: Merger) -> Result<(), StoreError> {
        let mut batch = S::Batch::default();
        release(&self.store, &mut batch, &self.frame().pieces(), &[(self.name.group, None)])?;
        let (start, end) = layout::replica_span(self.name.group);
        batch.delete_range(&start, &end);
        batch.put(&layout::merged_record(self.name.group), &merged_record(self.name, merger));
        self.store.write(batch)
    }

    /// Deletes the replica's records, and all of its data that no other replica in the store references.
    pub fn destroy(self) -> Result<(), StoreError> {
        let mut batch = S::Batch::default();
        release(&self.store, &mut batch, &self.frame().pieces(), &[(self.name.group, None)])?;
        let (start, end) = layout::replica_span(self.name.group);
        batch.delete_range(&start, &end);
        self.store.write(batch)
    }

    /// Returns the group state as of its last metadata change. Its applied slot and counters may be outdated.
    pub fn shape(&self) -> &Arc<GroupState> {
        &self.shape
    }

    pub(super) fn frame(&self) -> Frame {
        let (tablets, parted, state) = (self.tablets.clone(), self.parted.clone(), self.state.clone());
        Frame { name: self.name, tablets, parted, taken: self.taken_now(), state }
    }

    /// Returns the pending operation if the local target has already imported its sealed range.
    pub(super) fn taken_now(&self) -> Option<OperationId> {
        self.taken.filter(|taken| self.state.pending.as_ref().is_some_and(|pending| pending.operation() == *taken))
    }

    /// See [`Frame::taken`].
    pub(super) fn taken(&self) -> Option<OperationId> {
        self.taken
    }

    pub(super) fn set_taken(&mut self, taken: OperationId) {
        self.taken = Some(taken);
    }

    pub(super) fn parted(&self) -> &[Parted] {
        &self.parted
    }

    pub(super) fn push_parted(&mut self, parted: Option<Parted>) {
        self.parted.extend(parted);
    }

    pub(super) fn keep_parted(&mut self, kept: impl Fn(&Parted) -> bool) {
        self.parted.retain(kept);
    }

    pub(super) fn limits(&self) -> Limits {
        self.limits.clone()
    }

    pub(super) fn lanes_ref(&self) -> &Lanes {
        &self.lanes
    }

    pub(super) fn lanes_mut(&mut self) -> &mut Lanes {
        &mut self.lanes
    }

    pub(super) fn raise_forgotten(&mut self, forgotten: Option<Version>) {
        self.state.forgotten = self.state.forgotten.max(forgotten.unwrap_or_default());
    }

    pub(super) fn set_idempotency_records(&mut self, records: u64) {
        self.idempotency_records = records;
    }

    /// Replaces the tablet map, and resets the caches that depend on it.
    pub(super) fn moved_to(&mut self, tablets: TabletMap) {
        // The map is empty only if the state machine gave up its whole range and is about to be removed.
        let holds = tablets.covers(&self.state.range) || tablets.0.is_empty();
        assert!(holds, "the tablet map must cover exactly the group's range");
        self.tablets = tablets;
        self.scratch.recent.clear();
        self.idempotency_front = (LogTime(0), Version(0));
    }

    pub(super) fn mark(&self) -> Mark {
        Mark::new(&self.state, self.idempotency_records, self.fingerprint)
    }
}

/// Cross-checks data, indexes and counters. Sets are compared by sums of hashes, because their scan orders differ.
#[derive(Default, Debug)]
struct Audit {
    keys: u64,
    bytes: u64,
    idempotency_records: u64,
    wanted: u64,
    found: u64,
    earliest: Option<LogTime>,
    bad: bool,
    /// True if the counters must be exact.
    counted: bool,
}

impl Audit {
    fn record(&mut self, space: Space, rest: &[u8], value: &[u8]) {
        if space == Space::Values {
            let position = crate::ring::Position(Bytes::copy_from_slice(rest));
            match (position.key(), kv::Head::parse(value)) {
                (Some(key), Some((head, at))) => {
                    self.keys += 1;
                    self.bytes += kv::entry_bytes(&key, value.len() - at);
                    if let Some(deadline) = head.deadline {
                        self.want(Space::Deadlines, (deadline, head.version), rest);
                    }
                }
                _ => self.bad = true,
            }
        } else if let Ok(record) = idempotency::Record::parse(Bytes::copy_from_slice(value)) {
            self.idempotency_records += 1;
            self.want(Space::IdempotencyDeadlines, (record.deadline, record.version), rest);
        } else {
            self.bad = true;
        }
    }

    fn want(&mut self, space: Space, age: (LogTime, Version), due: &[u8]) {
        self.wanted = self.wanted.wrapping_add(audit_hash(space, age, due));
    }

    fn index(&mut self, space: Space, age: (LogTime, Version), due: &[u8]) {
        self.found = self.found.wrapping_add(audit_hash(space, age, due));
        self.earliest = self.earliest.into_iter().chain([age.0]).min();
    }

    fn check(&self, state: &GroupState, idempotency_records: u64, next: Option<LogTime>) -> Result<(), StoreError> {
        if self.bad {
            return Err(damaged("a record or an index entry cannot be decoded"));
        }
        if self.wanted != self.found {
            return Err(damaged("the deadline indexes do not match the data"));
        }
        let counters = (state.keys, state.bytes, idempotency_records);
        if self.counted && (self.keys, self.bytes, self.idempotency_records) != counters {
            return Err(damaged("the counters do not match the data"));
        }
        if self.earliest.is_some_and(|earliest| next.is_none_or(|next| next > earliest)) {
            return Err(damaged("a deadline is earlier than the cached lower bound"));
        }
        Ok(())
    }
}

fn audit_hash(space: Space, age: (LogTime, Version), due: &[u8]) -> u64 {
    let key = layout::deadline_key(TabletId(0), space, age, due);
    xxh3_64_with_seed(&key, 0)
}

/// Writes a replica's metadata and apply state into `batch`.
pub(super) fn put_records(batch: &mut impl Batch, frame: &Frame, mark: &Mark) {
    batch.put(&layout::replica_record(frame.name.group, ReplicaRecord::Frame), &frame.record());
    batch.put(&layout::replica_record(frame.name.group, ReplicaRecord::Mark), &mark.record());
}

/// Reads a replica's metadata and apply state. Returns `None` if the replica does not exist.
pub(super) fn read_records(read: &impl Read, group: GroupId) -> Result<Option<(Frame, Mark)>, StoreError> {
    let Some(frame) = read.get(&layout::replica_record(group, ReplicaRecord::Frame))? else { return Ok(None) };
    let mark = read.get(&layout::replica_record(group, ReplicaRecord::Mark))?;
    let mut frame = Frame::parse(frame)?;
    let mark = Mark::parse(mark.ok_or_else(|| damaged("a replica's apply state is missing"))?)?;
    mark.restore(&mut frame.state);
    Ok(Some((frame, mark)))
}

#[cfg(test)]
mod tests;
