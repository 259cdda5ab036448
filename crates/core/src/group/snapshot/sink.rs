//! The receiving side of a snapshot: stores chunks in a new tablet and installs it atomically.

use super::chunk::{Chunk, IDEMPOTENCY, LANES, SnapshotHeader, SnapshotId, TRANSACTIONS, VALUES};
use crate::codec::{Decode, DecodeError};
use crate::codec_struct;
use crate::group::lanes::{self, Lanes};
use crate::group::layout::{self, Keyspace, corrupt, undecodable, unversioned, versioned};
use crate::group::limits::BufferLimits;
use crate::group::records::{ApplyState, ReplicaMeta, put_records, read_records};
use crate::group::release::release;
use crate::group::state_machine::StateMachine;
use crate::group::tablet_ids::put_highest_tablet;
use crate::group::txn::{TxnRecord, TxnTable};
use crate::group::value::ValueHeader;
use crate::group::{TabletMap, idempotency, kv, touches};
use crate::ops::OperationId;
use crate::planted::{Bug, OrBug};
use crate::ring::Position;
use crate::store::{Batch, BulkLoad, Store, StoreError};
use crate::types::{GroupId, ReplicaName, Slot, TabletId};
use bytes::{Buf, Bytes};
use std::sync::Arc;

/// The format byte of an incoming snapshot's progress record.
const FORMAT: u8 = 2;
/// An error from receiving or installing a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The store failed. The chunk was not added and may be retried.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The chunk cannot be decoded and was not added.
    #[error("cannot decode the chunk: {0}")]
    Chunk(#[from] DecodeError),
    /// The chunk belongs to a different snapshot and was not added.
    #[error("the chunk belongs to another snapshot")]
    WrongSnapshot,
    /// The chunk is out of order and was not added.
    #[error("the chunk is out of order")]
    OutOfOrder,
    /// Some chunks are still missing.
    #[error("the snapshot is not complete")]
    Incomplete,
    /// The received data does not match the counts in the header. The snapshot must be abandoned.
    #[error("the snapshot does not match its header")]
    Mismatch,
    /// The replica has already applied the snapshot's slot.
    #[error("the snapshot is stale: the replica has already applied slot {0}")]
    Stale(Slot),
}

/// The progress of an incoming snapshot, which is stored along with the received data.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Progress {
    name: ReplicaName,
    tablet: TabletId,
    header: Option<SnapshotHeader>,
    cursor: Option<Bytes>,
    lane_parts: u32,
    lanes: u64,
    keys: u64,
    bytes: u64,
    idempotency_records: u64,
    done: bool,
}

codec_struct!(Progress { name, tablet, header, cursor, lane_parts, lanes, keys, bytes, idempotency_records, done });

impl Progress {
    fn parse(record: Bytes) -> Result<Self, StoreError> {
        let what = "an incoming snapshot's progress";
        Self::from_all(unversioned(record, FORMAT, what)?).map_err(undecodable(what))
    }
}

/// A running bulk load, with the snapshot's progress record to save when the load finishes.
struct PendingLoad {
    runs: Vec<Run>,
    progress: Progress,
}

/// A run of values in ascending key order.
struct Run {
    pairs: Arc<[(Vec<u8>, Bytes)]>,
    /// The handle of the load, or `None` once it has been awaited.
    loading: Option<BulkLoad>,
}

/// Splits values into ascending runs. In a range that wraps around the ring, the lowest positions come last.
fn runs(buffered: &[(Vec<u8>, Bytes)]) -> impl Iterator<Item = &[(Vec<u8>, Bytes)]> {
    buffered.chunk_by(|(before, _), (after, _)| before < after)
}

/// Receives a snapshot into a new tablet. The replica's existing data is untouched until the installation.
pub struct SnapshotSink<S: Store> {
    store: S,
    progress: Progress,
    /// The received values that have not been passed to the store yet, each with its store key. `progress` already
    /// counts them.
    buffered: Vec<(Vec<u8>, Bytes)>,
    /// The size of the chunks whose values are buffered, in bytes.
    buffered_bytes: usize,
    /// The bulk load in progress.
    loading: Option<PendingLoad>,
    /// True if the record that allocates the new tablet's ID has been flushed to disk.
    durable: bool,
}

impl<S: Store> SnapshotSink<S> {
    /// Starts receiving a snapshot for the replica `name` into the unused `tablet`. Abandons any earlier incoming
    /// snapshot of the same group.
    pub fn begin(store: S, name: ReplicaName, tablet: TabletId) -> Result<Self, StoreError> {
        let mut batch = S::Batch::default();
        clear(&store, &mut batch, name.group)?;
        let progress = Progress {
            name,
            tablet,
            header: None,
            cursor: None,
            lane_parts: 0,
            lanes: 0,
            keys: 0,
            bytes: 0,
            idempotency_records: 0,
            done: false,
        };
        batch.put(&layout::incoming_record(name.group), &versioned(FORMAT, &progress));
        put_highest_tablet(&mut batch, tablet);
        store.write(batch)?;
        Ok(Self { store, progress, buffered: Vec::new(), buffered_bytes: 0, loading: None, durable: false })
    }

    /// Resumes from the progress in the store. Returns `None` if the group has no incoming snapshot.
    pub fn resume(store: S, group: GroupId) -> Result<Option<Self>, StoreError> {
        let Some(record) = store.get(&layout::incoming_record(group))? else { return Ok(None) };
        let progress = Progress::parse(record)?;
        Ok(Some(Self { store, progress, buffered: Vec::new(), buffered_bytes: 0, loading: None, durable: false }))
    }

    /// Returns the replicas that have an incoming snapshot in the store.
    pub fn list(store: &S) -> Result<Vec<ReplicaName>, StoreError> {
        let mut names = Vec::new();
        layout::each_incoming(store, |_, record| {
            names.push(Progress::parse(Bytes::copy_from_slice(record))?.name);
            Ok(())
        })?;
        Ok(names)
    }

    /// Returns the receiving replica.
    pub fn name(&self) -> ReplicaName {
        self.progress.name
    }

    /// Returns the pending range transfer if the snapshot omits the range that is being transferred. Always returns
    /// `None` before the first chunk.
    pub fn omitted_operation(&self) -> Option<OperationId> {
        self.progress.header.as_ref().and_then(SnapshotHeader::omitted_operation)
    }

    /// Returns the snapshot's ID, or `None` before the first chunk.
    pub fn id(&self) -> Option<SnapshotId> {
        self.progress.header.as_ref().map(SnapshotHeader::id)
    }

    /// Returns the cursor of the next chunk to request, or `None` for the first chunk.
    pub fn cursor(&self) -> Option<&Bytes> {
        self.progress.cursor.as_ref()
    }

    /// Returns true if all chunks have been received.
    pub fn is_done(&self) -> bool {
        self.progress.done
    }

    /// Returns the received and the total bytes of keys and values, once the header has arrived. The total can be an
    /// estimate.
    pub fn copied_bytes(&self) -> Option<(u64, u64)> {
        let Progress { header, bytes, .. } = &self.progress;
        header.as_ref().map(|header| (*bytes, header.state.estimated_bytes().max(*bytes)))
    }

    /// Returns true if some values are still buffered or being loaded.
    pub fn is_buffering(&self) -> bool {
        !self.buffered.is_empty() || self.loading.is_some()
    }

    /// Writes a chunk and the progress in one store batch. Returns true after the last chunk. An error leaves the sink
    /// unchanged.
    pub fn add(&mut self, chunk: &Chunk) -> Result<bool, SnapshotError> {
        self.add_buffered(chunk, BufferLimits { max_bytes: 0, min_load_bytes: usize::MAX })
    }

    /// Like [`Self::add`], but may buffer the values and the progress for a later bulk load.
    pub fn add_buffered(&mut self, chunk: &Chunk, limits: BufferLimits) -> Result<bool, SnapshotError> {
        let (buffered, buffered_bytes) = (self.buffered.len(), self.buffered_bytes);
        let added = self.try_add(chunk, limits);
        if added.is_err() {
            self.buffered.truncate(buffered);
            self.buffered_bytes = buffered_bytes;
        }
        added
    }

    fn try_add(&mut self, chunk: &Chunk, limits: BufferLimits) -> Result<bool, SnapshotError> {
        let header = self.progress.header.as_ref().or(chunk.header.as_ref()).ok_or(SnapshotError::OutOfOrder)?;
        if chunk.id != header.id() || chunk.id.group != self.progress.name.group {
            return Err(SnapshotError::WrongSnapshot);
        }
        let first = self.progress.header.is_none();
        if self.progress.done || chunk.from != self.progress.cursor || first != chunk.header.is_some() {
            return Err(SnapshotError::OutOfOrder);
        }
        if chunk.after.is_empty() && !chunk.done {
            return Err(SnapshotError::OutOfOrder);
        }
        let mut next = self.progress.clone();
        let mut batch = S::Batch::default();
        decode_items(&mut next, header, chunk.items.clone(), &mut batch, &mut self.buffered)?;
        self.buffered_bytes += chunk.items.len();
        next.header = Some(header.clone());
        next.cursor = Some(chunk.after.clone());
        next.done = chunk.done;
        let must_write = self.must_write(0, chunk.done, limits);
        let is_worth_a_load = self.buffered_bytes >= limits.min_load_bytes && !self.buffered.is_empty();
        // Bulk-load in the background, so that the next chunk can be received during the load. No chunk follows the
        // last one, so the last load is synchronous.
        let loads_in_background = is_worth_a_load && !chunk.done;
        if must_write {
            // Only one bulk load runs at a time, because each load ends by saving the progress, and these saves must
            // not be reordered.
            self.await_loaded()?;
            if is_worth_a_load {
                self.flush_tablet_id()?;
            }
            if is_worth_a_load && !loads_in_background {
                runs(&self.buffered).try_for_each(|run| self.store.load(run))?;
            } else if !is_worth_a_load {
                self.buffered.iter().for_each(|(key, value)| batch.put(key, value));
            }
            if !loads_in_background {
                batch.put(&layout::incoming_record(next.name.group), &versioned(FORMAT, &next));
            }
        }
        self.store.write(batch)?;
        if must_write {
            if loads_in_background {
                self.begin_load(next.clone());
            }
            self.buffered.clear();
            self.buffered_bytes = 0;
        }
        self.progress = next;
        Ok(chunk.done)
    }

    /// Returns true if the buffer must be written after adding `bytes` bytes. The last chunk always forces a write.
    fn must_write(&self, bytes: usize, done: bool, limits: BufferLimits) -> bool {
        done || self.buffered_bytes + bytes >= limits.max_bytes
    }

    /// Returns true if adding the chunk would block on the running bulk load.
    pub fn must_wait(&self, chunk: &Chunk, limits: BufferLimits) -> bool {
        let mut loading = self.loading.iter().flat_map(|pending| &pending.runs).filter_map(|run| run.loading.as_ref());
        loading.any(BulkLoad::is_running) && self.must_write(chunk.items.len(), chunk.done, limits)
    }

    /// Flushes the record that allocates the new tablet's ID. Without the flush, a crash could lose that record but
    /// keep the bulk-loaded data, and the ID would be reused.
    fn flush_tablet_id(&mut self) -> Result<(), StoreError> {
        if !self.durable {
            self.store.flush()?;
            self.durable = true;
        }
        Ok(())
    }

    /// Starts a bulk load of the buffered values. The load is idempotent.
    fn begin_load(&mut self, progress: Progress) {
        let runs = runs(&self.buffered).map(|run| {
            let pairs: Arc<[_]> = run.into();
            let loading = self.store.load_in_background(pairs.clone());
            Run { pairs, loading: Some(loading) }
        });
        self.loading = Some(PendingLoad { runs: runs.collect(), progress });
    }

    /// Waits for the running bulk load and saves the progress. After an error the next call retries the load.
    fn await_loaded(&mut self) -> Result<(), StoreError> {
        let Some(pending) = &mut self.loading else { return Ok(()) };
        for run in &mut pending.runs {
            match run.loading.take() {
                Some(loading) => loading.wait()?,
                None => self.store.load(&run.pairs)?,
            }
        }
        let mut batch = S::Batch::default();
        batch.put(&layout::incoming_record(pending.progress.name.group), &versioned(FORMAT, &pending.progress));
        self.store.write(batch)?;
        self.loading = None;
        Ok(())
    }

    /// Installs the snapshot in place of the replica's state, in one batch. The previous [`StateMachine`] and its
    /// tablets must not be used afterwards.
    pub fn finish(self) -> Result<StateMachine<S>, SnapshotError> {
        self.install(false)
    }

    /// Like [`Self::finish`]. If `is_rebuild` is set, the snapshot also replaces a state of the same slot.
    pub(crate) fn install(self, is_rebuild: bool) -> Result<StateMachine<S>, SnapshotError> {
        let Progress { name, tablet, header: Some(header), done, .. } = &self.progress else {
            return Err(SnapshotError::Incomplete);
        };
        if !(*done).or_bug(Bug::SnapshotNotAtomic, || true) {
            return Err(SnapshotError::Incomplete);
        }
        let (name, tablet) = (*name, *tablet);
        let progress = &self.progress;
        let expected = (header.state.keys, header.state.bytes, header.idempotency_records);
        // If the header's counters are estimates, they need not match the received data. This replica adopts the
        // estimates unchanged, because all replicas must have identical counters.
        let fits = !header.state.has_exact_counts
            || header.omits_sealed
            || (progress.keys, progress.bytes, progress.idempotency_records) == expected;
        if (progress.lanes != header.lanes || !fits).or_bug(Bug::SnapshotNotAtomic, || false) {
            return Err(SnapshotError::Mismatch);
        }
        let tablets = TabletMap::single(header.state.range.clone(), tablet);
        // A compaction can have lost received values, which the installation does not read.
        if self.store.lost_spans().iter().any(|span| touches(span, &tablets.0)) {
            return Err(StoreError::Damaged.into());
        }
        let mut batch = S::Batch::default();
        let mut retained = Vec::new();
        if let Some((old, _)) = read_records(&self.store, name.group)? {
            let oldest = if is_rebuild { old.state.applied } else { old.state.applied.next() };
            if old.name == name && header.state.applied < oldest {
                return Err(SnapshotError::Stale(old.state.applied));
            }
            // Keep the data of ranges that this group has already transferred away. The target groups' replicas on this
            // node still need to import that data after the snapshot is installed.
            let pieces = old.pieces();
            if old.name == name {
                retained = old.retained;
            }
            let kept = TabletMap(retained.iter().flat_map(|retained| &retained.tablets.0).cloned().collect());
            // This call cannot drop the new tablet, because the snapshot's progress record is still in the store and
            // references it.
            release(&self.store, &mut batch, &pieces, &[(name.group, Some(&kept))])?;
        }
        for (start, end) in [layout::replica_span(name.group), layout::incoming_span(name.group)] {
            batch.delete_range(&start, &end);
        }
        let mut parts = Vec::with_capacity(progress.lane_parts as usize);
        for part in 0..progress.lane_parts {
            let bytes = self.store.get(&layout::incoming_lanes(name.group, part))?;
            parts.push(bytes.ok_or_else(|| corrupt("lanes of a snapshot are missing"))?);
        }
        let lanes = Lanes::from_snapshot(parts, &mut batch, name.group, header.state.applied)?;
        if (lanes.len() as u64 != header.lanes).or_bug(Bug::SnapshotNotAtomic, || false) {
            return Err(SnapshotError::Mismatch);
        }
        let exported = header.omitted_operation();
        let state = header.state.clone();
        let apply_state = ApplyState::new(&state, header.idempotency_records, header.fingerprint);
        let meta = ReplicaMeta { name, tablets, retained, exported, state };
        let transactions = TxnTable::load(&self.store, &meta.state, &meta.tablets)?;
        put_records(&mut batch, &meta, &apply_state);
        self.store.write(batch)?;
        let mut machine = StateMachine::from_records(self.store, meta, &apply_state, lanes, transactions);
        // The snapshot is already installed, so return success even if the next expiry time cannot be read.
        let _ = machine.find_next_expiry();
        Ok(machine)
    }

    /// Abandons the snapshot and deletes all received data.
    pub fn abandon(mut self) -> Result<(), StoreError> {
        // Dropping `loading` waits for the background bulk load to finish. The load could otherwise write into the
        // tablet after the tablet is deleted.
        self.loading = None;
        let mut batch = S::Batch::default();
        clear(&self.store, &mut batch, self.progress.name.group)?;
        self.store.write(batch)
    }
}

/// Deletes the incoming snapshot of `group`, if there is one.
fn clear<S: Store>(store: &S, batch: &mut S::Batch, group: GroupId) -> Result<(), StoreError> {
    if let Some(record) = store.get(&layout::incoming_record(group))? {
        let (start, end) = layout::tablet_span(Progress::parse(record)?.tablet);
        batch.drop_range(&start, &end);
        let (start, end) = layout::incoming_span(group);
        batch.delete_range(&start, &end);
    }
    Ok(())
}

/// Decodes and counts a chunk's items. Values go into `values`, and everything else into `batch`.
fn decode_items(
    progress: &mut Progress,
    header: &SnapshotHeader,
    mut items: Bytes,
    batch: &mut impl Batch,
    values: &mut Vec<(Vec<u8>, Bytes)>,
) -> Result<(), DecodeError> {
    let mut received_lanes = lanes::begin_record();
    let lanes_before = progress.lanes;
    while items.has_remaining() {
        match u8::decode(&mut items)? {
            LANES => {
                let lane = lanes::Lane::from_all(Bytes::decode(&mut items)?)?;
                lanes::append(&lane, &mut received_lanes);
                progress.lanes += 1;
            }
            VALUES => values.push(decode_value(progress, header, &mut items, batch)?),
            IDEMPOTENCY => decode_record(progress, header, &mut items, batch)?,
            TRANSACTIONS => decode_txn_record(progress.tablet, header, &mut items, batch)?,
            tag => return Err(DecodeError::Tag { what: "snapshot item", tag: u64::from(tag) }),
        }
    }
    if progress.lanes > lanes_before {
        batch.put(&layout::incoming_lanes(progress.name.group, progress.lane_parts), &received_lanes);
        progress.lane_parts += 1;
    }
    Ok(())
}

fn decode_value(
    progress: &mut Progress,
    header: &SnapshotHeader,
    items: &mut Bytes,
    batch: &mut impl Batch,
) -> Result<(Vec<u8>, Bytes), DecodeError> {
    let position = Position(Bytes::decode(items)?);
    let record = Bytes::decode(items)?;
    let key = position.key().filter(|_| header.state.range.contains(&position));
    let key = key.ok_or(DecodeError::Invalid("a key outside the snapshot's range"))?;
    let (head, payload_at) = ValueHeader::parse(&record).ok_or(DecodeError::Invalid("a value record"))?;
    if let Some(deadline) = head.deadline {
        let at = (deadline, head.version);
        batch.put(&head.queue.index_key(progress.tablet, at, &position.0), &[]);
    }
    progress.keys += 1;
    progress.bytes += kv::entry_bytes(&key, record.len() - payload_at);
    Ok((layout::data_key(progress.tablet, Keyspace::Values, &position.0), record))
}

fn decode_record(
    progress: &mut Progress,
    header: &SnapshotHeader,
    items: &mut Bytes,
    batch: &mut impl Batch,
) -> Result<(), DecodeError> {
    let rest = Bytes::decode(items)?;
    let bytes = Bytes::decode(items)?;
    let key = idempotency::parse_suffix(&rest).map(|(key, ..)| key);
    key.filter(|key| header.state.range.contains(&key.position()))
        .ok_or(DecodeError::Invalid("an idempotency key outside the snapshot's range"))?;
    let record =
        idempotency::Record::parse(bytes.clone()).map_err(|_| DecodeError::Invalid("an idempotency record"))?;
    batch.put(&layout::data_key(progress.tablet, Keyspace::Idempotency, &rest), &bytes);
    batch.put(&idempotency::index_key(progress.tablet, (record.deadline, record.version), &rest), &[]);
    progress.idempotency_records += 1;
    Ok(())
}

fn decode_txn_record(
    tablet: TabletId,
    header: &SnapshotHeader,
    items: &mut Bytes,
    batch: &mut impl Batch,
) -> Result<(), DecodeError> {
    let (_suffix, stored) = <(Bytes, Bytes)>::decode(items)?;
    let record = TxnRecord::parse(stored.clone()).ok().filter(|it| header.state.range.contains(&it.key().position()));
    batch.put(&record.ok_or(DecodeError::Invalid("a transaction record"))?.store_key(tablet), &stored);
    Ok(())
}

/// Returns the tablet named in an incoming snapshot's progress record.
pub(in crate::group) fn incoming_tablet(record: &[u8]) -> Result<TabletId, StoreError> {
    Ok(Progress::parse(Bytes::copy_from_slice(record))?.tablet)
}
