//! A replica's state machine: the group state, the data in its tablets, and the lanes.
//!
//! The state machine applies decided entries deterministically, so replicas at the same slot have the same state.
//! [`Machine::fingerprint`] checks this cheaply, and [`Machine::full_fingerprint`] by a full scan. The in-memory state
//! always matches the store, because the data, the applied slot and the lanes are written in one batch.

mod audit;

use super::apply::{Applying, Scratch};
use super::lanes::Lanes;
use super::layout::{self, ReplicaRecord, damaged};
use super::limits::Limits;
use super::records::{Frame, Mark, Parted, merged_record, put_records, read_records};
use super::release::release;
use super::reshape::{Beside, Change};
use super::tablet_ids::note_number;
use super::{Configuration, GroupState, TabletMap, expiry};
use crate::codec::Encode;
use crate::command::Outcome;
use crate::durable::Merger;
use crate::entry::Entry;
use crate::ops::{OperationId, Pending};
use crate::store::{Batch, Store, StoreError};
use crate::time::LogTime;
use crate::types::{GroupId, ReplicaName, Slot, TabletId, Version};
use bytes::Bytes;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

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

#[cfg(test)]
mod tests;
