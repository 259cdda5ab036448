//! A full consistency check of a state machine's data, for tests and simulation.

use super::StateMachine;
use crate::codec::Encode;
use crate::group::expiry::{Fronts, IndexEntry, Queue};
use crate::group::layout::{self, Keyspace, corrupt};
use crate::group::txn::TxnTable;
use crate::group::value::ValueHeader;
use crate::group::{GroupState, idempotency, kv};
use crate::ops::Pending;
use crate::ring::HASH_BYTES;
use crate::store::{Store, StoreError, Visit};
use crate::time::LogTime;
use crate::types::{TabletId, Version};
use crate::usage::Totals;
use bytes::{Bytes, BytesMut};
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

impl<S: Store> StateMachine<S> {
    /// Counts the keys with a prefix by a scan of the whole range, as a reference for the tallies.
    pub fn scan_totals(&self, prefix: &[u8]) -> Result<Totals, StoreError> {
        let mut totals = Totals::default();
        layout::walk(&self.store, &self.tablets, Keyspace::Values, None, &mut |position, record| {
            let key = position.get(HASH_BYTES..).filter(|key| key.starts_with(prefix));
            if let Some((key, (_, payload_at))) = key.zip(ValueHeader::parse(record)) {
                totals = totals.plus(Totals { keys: 1, bytes: (key.len() + record.len() - payload_at) as u64 });
            }
            Visit::Continue
        })?;
        Ok(totals)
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
        let mut audit = Audit { fronts: self.fronts, ..Audit::default() };
        audit.fronts.merge(self.held_fronts);
        // Skip the range that is sealed (frozen) for a range transfer. On some nodes, the transfer's target group may
        // already have taken over that data and changed it.
        let sealed = self.state.pending.as_ref().and_then(Pending::sealed);
        let tablets = sealed.map_or_else(|| self.tablets.clone(), |sealed| self.tablets.cut(sealed).1);
        for space in [Keyspace::Values, Keyspace::Idempotency] {
            layout::walk(&self.store, &tablets, space, None, &mut |suffix, value| {
                hash.update(&(suffix.len() as u64).to_le_bytes());
                hash.update(suffix);
                hash.update(&(value.len() as u64).to_le_bytes());
                hash.update(value);
                audit.record(space, suffix, value);
                Visit::Continue
            })?;
        }
        let stored = TxnTable::load(&self.store, &self.state, &self.tablets)?;
        if stored.intents().ne(self.transactions.intents())
            || stored.span_locks().ne(self.transactions.span_locks())
            || stored.commit_records().ne(self.transactions.commit_records())
            || sessions(&stored).ne(sessions(&self.transactions))
        {
            return Err(corrupt("the transaction records in memory do not match the store"));
        }
        stored.intents().for_each(|intent| hash.update(&intent.to_bytes()));
        stored.span_locks().for_each(|lock| hash.update(&lock.to_bytes()));
        stored.commit_records().for_each(|record| hash.update(&record.to_bytes()));
        sessions(&stored).for_each(|session| hash.update(&session));
        for location in tablets.locations() {
            for space in Keyspace::INDEXES {
                let (start, end) =
                    (layout::data_key(location.tablet, space, &[]), layout::keyspace_end(location.tablet, space));
                self.store.scan(&start, &end, &mut |key, _| {
                    match IndexEntry::parse(key) {
                        Some(IndexEntry { queue, stored, version, due, position, .. }) => {
                            if tablets.find(&position.0).is_some_and(|piece| piece.location() == location) {
                                audit.index(queue, (location.group_time(stored), version), due);
                            }
                        }
                        None => audit.is_corrupt = true,
                    }
                    Visit::Continue
                })?;
            }
        }
        audit.counted = self.state.has_exact_counts && sealed.is_none();
        audit.check(&self.state, self.idempotency_records)?;
        Ok(hash.digest())
    }
}

/// Cross-checks data, indexes and counters. The data and its index are scanned in different orders, so they are
/// compared by the sums of their items' hashes.
#[derive(Default, Debug)]
struct Audit {
    keys: u64,
    bytes: u64,
    idempotency_records: u64,
    wanted: u64,
    found: u64,
    /// The cached lower bounds of the queues.
    fronts: Fronts,
    has_entry_before_front: bool,
    is_corrupt: bool,
    /// True if the counters must be exact.
    counted: bool,
}

impl Audit {
    fn record(&mut self, space: Keyspace, suffix: &[u8], value: &[u8]) {
        if space == Keyspace::Values {
            let position = crate::ring::Position(Bytes::copy_from_slice(suffix));
            match (position.key(), ValueHeader::parse(value)) {
                (Some(key), Some((head, at))) => {
                    self.keys += 1;
                    self.bytes += kv::entry_bytes(&key, value.len() - at);
                    if let Some(deadline) = head.deadline {
                        self.want(head.queue, (deadline, head.version), suffix);
                    }
                }
                _ => self.is_corrupt = true,
            }
        } else if let Ok(record) = idempotency::Record::parse(Bytes::copy_from_slice(value)) {
            self.idempotency_records += 1;
            self.want(Queue::IDEMPOTENCY, (record.deadline, record.version), suffix);
        } else {
            self.is_corrupt = true;
        }
    }

    fn want(&mut self, queue: Queue, age: (LogTime, Version), due: &[u8]) {
        self.wanted = self.wanted.wrapping_add(audit_hash(queue, age, due));
    }

    fn index(&mut self, queue: Queue, age: (LogTime, Version), due: &[u8]) {
        self.found = self.found.wrapping_add(audit_hash(queue, age, due));
        self.has_entry_before_front |= self.fronts.of(queue).is_none_or(|front| front > age.0);
    }

    fn check(&self, state: &GroupState, idempotency_records: u64) -> Result<(), StoreError> {
        if self.is_corrupt {
            return Err(corrupt("a record or an index entry cannot be decoded"));
        }
        if self.wanted != self.found {
            return Err(corrupt("the deadline indexes do not match the data"));
        }
        let counters = (state.keys, state.bytes, idempotency_records);
        if self.counted && (self.keys, self.bytes, self.idempotency_records) != counters {
            return Err(corrupt("the counters do not match the data"));
        }
        if self.has_entry_before_front {
            return Err(corrupt("a deadline is earlier than the cached lower bound"));
        }
        Ok(())
    }
}

fn audit_hash(queue: Queue, age: (LogTime, Version), due: &[u8]) -> u64 {
    let key = queue.index_key(TabletId(0), age, due);
    xxh3_64_with_seed(&key, 0)
}

/// Encodes the replicated part of each session.
fn sessions(table: &TxnTable) -> impl Iterator<Item = Bytes> {
    table.sessions().iter().flat_map(|it| {
        let details = it.details.as_ref().map(|details| details.to_bytes());
        std::iter::once((it.record.clone(), Vec::from_iter(it.bindings.clone())).to_bytes()).chain(details)
    })
}
