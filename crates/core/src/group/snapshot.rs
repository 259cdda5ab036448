//! Snapshots: transfer a replica's whole state in chunks to a replica that is too far behind for the log.
//!
//! ```text
//! receiver                                   sender
//! SnapshotSink::begin (new tablet)
//! cursor() = none            -------------->  SnapshotSource over a pinned view
//! add(chunk): one batch      <--------------  chunk(none): header, lanes ...
//! cursor() = after           -------------->  chunk(after): lanes, values, idempotency records
//!    ...  (values are buffered and bulk-loaded, then the cursor is saved; a restart resumes there)
//! finish(): one batch installs the tablet, replaces the records and lanes, and releases the old tablets
//! ```
//!
//! The receiver pulls the chunks, and the sender keeps only the pinned view. Cursors refer to positions, not tablets. A
//! snapshot's content depends only on its group, its slot, and whether a sealed range is omitted. The receiver rebuilds
//! the indexes. All times are sent in the group's log time ([`super::tablets`]).
//!
//! Values arrive sorted, and the new tablet has no other writer, so they can be bulk-loaded ([`Store::load`]). The
//! cursor is saved only after the load. Resuming from an older cursor is safe, because it rewrites the same pairs.

use super::lanes::{self, LaneKey, Lanes};
use super::layout::{self, Space, damaged, undecodable, unversioned, versioned};
use super::machine::{Frame, Machine, Mark, put_records, read_records};
use super::release::release;
use super::{GroupState, TabletMap, idempotency, kv};
use crate::codec::{Decode, DecodeError, Encode};
use crate::codec_struct;
use crate::ops::{OperationId, Pending};
use crate::planted::{self, Bug, OrBug};
use crate::ring::Position;
use crate::store::{Batch, Loading, Read, Store, StoreError, Visit};
use crate::time::LogTime;
use crate::types::{FeatureLevel, GroupId, ReplicaName, Slot, TabletId};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::sync::Arc;

/// The format byte of an incoming snapshot's progress record.
const FORMAT: u8 = 2;
/// The format byte of a chunk.
const CHUNK_FORMAT: u8 = 3;
/// The maximum capacity reserved up front for a chunk's items, in bytes.
const MOST_ROOM: usize = 1 << 20;
/// Extra capacity for the item that fills a chunk, in bytes.
const ROOM_FOR_LAST: usize = 64 << 10;
/// The capacity reserved for a chunk's metadata, in bytes. Usually only the first chunk needs more.
const ROOM_BESIDE_ITEMS: usize = 1 << 10;
/// The length of a chunk's trailer: the metadata length, the format byte and the checksum.
const END_BYTES: usize = 4 + 1 + 4;
/// The tags of a snapshot's sections, in the order in which they are sent. Every cursor starts with a tag.
const LANES: u8 = 1;
const VALUES: u8 = 2;
const IDEMPOTENCY: u8 = 3;

/// Identifies a snapshot. The ID does not show whether a sealed range is omitted, so a fetch must not continue from a
/// different pinned view.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotId {
    /// The group.
    pub group: GroupId,
    /// The last slot that the snapshot includes.
    pub applied: Slot,
    /// The state machine's fingerprint at `applied`.
    pub fingerprint: u64,
}

codec_struct!(SnapshotId { group, applied, fingerprint });

/// A snapshot's metadata, which is sent in the first chunk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotHeader {
    /// The group state, including the applied slot and the lane eviction watermark.
    pub state: GroupState,
    /// The number of lanes in the snapshot.
    pub lanes: u64,
    /// The group's counter of idempotency records.
    pub idempotency_records: u64,
    /// The fingerprint at the applied slot.
    pub fingerprint: u64,
    /// True if the sealed range is omitted, because the target replica on the sender's node has already imported it.
    pub taken: bool,
}

codec_struct!(SnapshotHeader { state, lanes, idempotency_records, fingerprint, taken });

impl SnapshotHeader {
    /// Returns the operation whose sealed range the snapshot omits, if any.
    #[must_use]
    pub fn left_out(&self) -> Option<OperationId> {
        self.state.pending.as_ref().map(Pending::operation).filter(|_| self.taken)
    }

    /// Returns the snapshot's ID.
    #[must_use]
    pub fn id(&self) -> SnapshotId {
        SnapshotId { group: self.state.group, applied: self.state.applied, fingerprint: self.fingerprint }
    }
}

/// One chunk of a snapshot.
///
/// The encoding starts with the items, so that their buffer can be reused without a copy. The metadata follows. The
/// trailer holds the metadata length, a format byte, and a checksum of all preceding bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Chunk {
    /// The snapshot that the chunk belongs to.
    pub id: SnapshotId,
    /// The header, in the first chunk only.
    pub header: Option<SnapshotHeader>,
    /// The cursor that requested this chunk; `None` for the first chunk.
    pub from: Option<Bytes>,
    /// The cursor for the next chunk.
    pub after: Bytes,
    /// Lanes, keys and idempotency records, each preceded by its section tag.
    items: Bytes,
    /// True if this is the last chunk.
    pub done: bool,
}

impl Chunk {
    /// Encodes the chunk. A large chunk reuses its item buffer without a copy, unless the buffer is shared.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        let mut out = match self.items.try_into_mut() {
            Ok(own) if own.len() * 2 >= own.capacity() => own,
            // Copy a small chunk, so that it does not keep a large allocation alive.
            Ok(own) => BytesMut::from(&own[..]),
            Err(shared) => BytesMut::from(&shared[..]),
        };
        let start = out.len();
        self.id.encode(&mut out);
        self.header.encode(&mut out);
        self.from.encode(&mut out);
        self.after.encode(&mut out);
        self.done.encode(&mut out);
        out.put_u32_le(u32::try_from(out.len() - start).expect("a chunk is far under 4 GiB"));
        out.put_u8(CHUNK_FORMAT);
        let checksum = crc32fast::hash(&out);
        out.put_u32_le(checksum);
        out.freeze()
    }

    /// Returns the group's feature level if `bytes` encode the first chunk of a snapshot.
    pub(crate) fn feature_level(bytes: &Bytes) -> Option<FeatureLevel> {
        Self::from_bytes(bytes).ok()?.header.map(|header| header.state.feature_level)
    }

    /// Verifies the checksum and then decodes the chunk. The result shares the buffer of `bytes`.
    pub fn from_bytes(bytes: &Bytes) -> Result<Self, DecodeError> {
        let Some(end) = bytes.len().checked_sub(END_BYTES) else { return Err(DecodeError::Short("snapshot chunk")) };
        let covered = &bytes[..bytes.len() - 4];
        let mut last = bytes.slice(end..);
        let length = u32::decode(&mut last)? as usize;
        let format = u8::decode(&mut last)?;
        if u32::decode(&mut last)? != crc32fast::hash(covered) {
            return Err(DecodeError::Checksum("snapshot chunk"));
        }
        if format != CHUNK_FORMAT {
            return Err(DecodeError::Tag { what: "snapshot chunk", tag: u64::from(format) });
        }
        let start = end.checked_sub(length).ok_or(DecodeError::Short("snapshot chunk"))?;
        let mut about = bytes.slice(start..end);
        let chunk = Self {
            id: Decode::decode(&mut about)?,
            header: Decode::decode(&mut about)?,
            from: Decode::decode(&mut about)?,
            after: Decode::decode(&mut about)?,
            done: Decode::decode(&mut about)?,
            items: bytes.slice(..start),
        };
        if about.is_empty() { Ok(chunk) } else { Err(DecodeError::Trailing(about.len())) }
    }
}

/// Reads the chunks of a snapshot from a pinned view.
pub struct SnapshotSource<V: Read> {
    view: V,
    header: SnapshotHeader,
    tablets: TabletMap,
    /// The lanes, loaded from the view for the first chunk so that pinning does not block the applier.
    lanes: Option<Lanes>,
}

impl<S: Store> Machine<S> {
    /// Pins the current state as a snapshot.
    pub fn snapshot(&self) -> SnapshotSource<S::View> {
        let mark = self.mark();
        let taken = self.taken_now().is_some().or_bug(Bug::TakenInSnapshot, || false);
        SnapshotSource {
            view: self.store().view(),
            header: SnapshotHeader {
                state: self.state().clone(),
                lanes: (self.lanes() as u64).or_bug(Bug::LanesNotInSnapshot, || 0),
                idempotency_records: mark.idempotency_records,
                fingerprint: mark.fingerprint,
                taken,
            },
            tablets: if taken { self.served() } else { self.tablets().clone() },
            lanes: None,
        }
    }
}

/// A chunk under construction.
struct Filling {
    items: BytesMut,
    after: BytesMut,
    max_bytes: usize,
}

impl Filling {
    /// Adds an item, or returns false if it does not fit. The first item always fits.
    fn add(&mut self, section: u8, cursor: &[u8], item: &[&[u8]]) -> bool {
        let bytes = 1 + item.iter().map(|part| part.len() + 4).sum::<usize>();
        if !self.items.is_empty() && self.items.len() + bytes > self.max_bytes {
            return false;
        }
        self.items.put_u8(section);
        for part in item {
            crate::codec::encode_bytes(part, &mut self.items);
        }
        self.after.clear();
        self.after.put_u8(section);
        self.after.put_slice(cursor);
        true
    }
}

impl<V: Read> SnapshotSource<V> {
    /// Returns the snapshot's header.
    pub fn header(&self) -> &SnapshotHeader {
        &self.header
    }

    /// Returns the snapshot's ID.
    pub fn id(&self) -> SnapshotId {
        self.header.id()
    }

    /// Reads the chunk after `cursor`. Its items exceed `max_bytes` only if a single item is larger. Returns `None` if
    /// the cursor is invalid.
    pub fn chunk(&mut self, cursor: Option<&Bytes>, max_bytes: usize) -> Result<Option<Chunk>, StoreError> {
        let (section, within) = match cursor {
            None => (LANES, None),
            Some(cursor) => match cursor.split_first() {
                Some((section @ LANES..=IDEMPOTENCY, within)) => (*section, Some(within)),
                _ => return Ok(None),
            },
        };
        let mut filling = Filling {
            items: BytesMut::with_capacity(max_bytes.min(MOST_ROOM) + ROOM_FOR_LAST + ROOM_BESIDE_ITEMS),
            after: BytesMut::from(cursor.map_or(&[][..], |cursor| &cursor[..])),
            max_bytes,
        };
        let mut full = false;
        if section == LANES {
            let Ok(after) = within.filter(|within| !within.is_empty()).map(parse_lane_cursor).transpose() else {
                return Ok(None);
            };
            full = self.fill_lanes(after, &mut filling)?;
        }
        for (kind, space) in [(VALUES, Space::Values), (IDEMPOTENCY, Space::Idempotency)] {
            if full || section > kind {
                continue;
            }
            let within = if section == kind { within } else { None };
            layout::walk(&self.view, &self.tablets, space, within, &mut |rest, value| {
                full = !filling.add(kind, rest, &[rest, value]);
                if full { Visit::Stop } else { Visit::Continue }
            })?;
        }
        Ok(Some(Chunk {
            id: self.id(),
            header: cursor.is_none().then(|| self.header.clone()),
            from: cursor.cloned(),
            after: filling.after.freeze(),
            items: filling.items.freeze(),
            done: !full,
        }))
    }

    /// Adds lanes to the chunk. Returns true if the chunk is full.
    fn fill_lanes(&mut self, after: Option<LaneKey>, filling: &mut Filling) -> Result<bool, StoreError> {
        if planted::on(Bug::LanesNotInSnapshot) {
            return Ok(false);
        }
        if self.lanes.is_none() {
            self.lanes = Some(Lanes::load(&self.view, self.header.state.group)?);
        }
        let mut encoded = BytesMut::new();
        for lane in self.lanes.iter().flat_map(|lanes| lanes.after(after)) {
            encoded.clear();
            lane.encode(&mut encoded);
            if !filling.add(LANES, &lane_cursor(lane.key), &[&encoded]) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn lane_cursor(key: LaneKey) -> [u8; 20] {
    let mut cursor = [0; 20];
    cursor[..16].copy_from_slice(&key.0.0.to_be_bytes());
    cursor[16..].copy_from_slice(&key.1.to_be_bytes());
    cursor
}

fn parse_lane_cursor(mut cursor: &[u8]) -> Result<LaneKey, DecodeError> {
    let session = cursor.try_get_u128().map_err(|_| DecodeError::Short("lane cursor"))?;
    let lane = cursor.try_get_u32().map_err(|_| DecodeError::Short("lane cursor"))?;
    if cursor.is_empty() {
        Ok((crate::types::ClientId(session), lane))
    } else {
        Err(DecodeError::Trailing(cursor.len()))
    }
}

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
    Other,
    /// The chunk is out of order and was not added.
    #[error("the chunk is out of order")]
    Order,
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

/// The limits for buffering a snapshot's values before a bulk load, in bytes of chunks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Holding {
    /// The size at which the buffer is written to the store. Zero disables buffering.
    pub most: usize,
    /// The minimum size for a bulk load. A smaller buffer is not worth an SST file and is written as a batch.
    pub least: usize,
}

/// A bulk load in progress, with the progress to save when it finishes.
struct Batched {
    runs: Vec<Run>,
    progress: Progress,
}

/// A run of values in ascending key order.
struct Run {
    pairs: Arc<[(Vec<u8>, Bytes)]>,
    /// The handle of the load, or `None` once it has been awaited.
    loading: Option<Loading>,
}

/// Splits values into ascending runs. In a range that wraps around the ring, the lowest positions come last.
fn runs(held: &[(Vec<u8>, Bytes)]) -> impl Iterator<Item = &[(Vec<u8>, Bytes)]> {
    held.chunk_by(|(before, _), (after, _)| before < after)
}

/// Receives a snapshot into a new tablet. The replica's existing data is untouched until the installation.
pub struct SnapshotSink<S: Store> {
    store: S,
    progress: Progress,
    /// The values, with their store keys, that `progress` counts but the store does not have yet.
    held: Vec<(Vec<u8>, Bytes)>,
    /// The size of the chunks whose values are buffered, in bytes.
    held_bytes: usize,
    /// The bulk load in progress.
    loading: Option<Batched>,
    /// True if the allocation of the tablet ID has been flushed.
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
        note_number(&mut batch, tablet);
        store.write(batch)?;
        Ok(Self { store, progress, held: Vec::new(), held_bytes: 0, loading: None, durable: false })
    }

    /// Resumes from the progress in the store. Returns `None` if the group has no incoming snapshot.
    pub fn resume(store: S, group: GroupId) -> Result<Option<Self>, StoreError> {
        let Some(record) = store.get(&layout::incoming_record(group))? else { return Ok(None) };
        let progress = Progress::parse(record)?;
        Ok(Some(Self { store, progress, held: Vec::new(), held_bytes: 0, loading: None, durable: false }))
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

    /// Returns the operation whose sealed range the snapshot omits. Always `None` before the first chunk.
    pub fn left_out(&self) -> Option<OperationId> {
        self.progress.header.as_ref().and_then(SnapshotHeader::left_out)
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

    /// Returns true if some values are still buffered or being loaded.
    pub fn holds(&self) -> bool {
        !self.held.is_empty() || self.loading.is_some()
    }

    /// Writes a chunk and the progress in one store batch. Returns true after the last chunk. An error leaves the sink
    /// unchanged.
    pub fn add(&mut self, chunk: &Chunk) -> Result<bool, SnapshotError> {
        self.add_holding(chunk, Holding { most: 0, least: usize::MAX })
    }

    /// Like [`Self::add`], but may buffer the values and the progress for a later bulk load.
    pub fn add_holding(&mut self, chunk: &Chunk, holding: Holding) -> Result<bool, SnapshotError> {
        let (held, held_bytes) = (self.held.len(), self.held_bytes);
        let added = self.take(chunk, holding);
        if added.is_err() {
            self.held.truncate(held);
            self.held_bytes = held_bytes;
        }
        added
    }

    fn take(&mut self, chunk: &Chunk, holding: Holding) -> Result<bool, SnapshotError> {
        let header = self.progress.header.as_ref().or(chunk.header.as_ref()).ok_or(SnapshotError::Order)?;
        if chunk.id != header.id() || chunk.id.group != self.progress.name.group {
            return Err(SnapshotError::Other);
        }
        let first = self.progress.header.is_none();
        if self.progress.done || chunk.from != self.progress.cursor || first != chunk.header.is_some() {
            return Err(SnapshotError::Order);
        }
        if chunk.after.is_empty() && !chunk.done {
            return Err(SnapshotError::Order);
        }
        let mut next = self.progress.clone();
        let mut batch = S::Batch::default();
        take_items(&mut next, header, chunk.items.clone(), &mut batch, &mut self.held)?;
        self.held_bytes += chunk.items.len();
        next.header = Some(header.clone());
        next.cursor = Some(chunk.after.clone());
        next.done = chunk.done;
        let settles = self.settles(0, chunk.done, holding);
        let is_worth_a_load = self.held_bytes >= holding.least && !self.held.is_empty();
        // The last chunk is loaded synchronously, because no further chunk could overlap with its load.
        let loads_beside = is_worth_a_load && !chunk.done;
        if settles {
            // Only one load runs at a time, because the progress must be saved in order after each load.
            self.await_loaded()?;
            if is_worth_a_load {
                self.take_number_for_good()?;
            }
            if is_worth_a_load && !loads_beside {
                runs(&self.held).try_for_each(|run| self.store.load(run))?;
            } else if !is_worth_a_load {
                self.held.iter().for_each(|(key, value)| batch.put(key, value));
            }
            if !loads_beside {
                batch.put(&layout::incoming_record(next.name.group), &versioned(FORMAT, &next));
            }
        }
        self.store.write(batch)?;
        if settles {
            if loads_beside {
                self.begin_load(next.clone());
            }
            self.held.clear();
            self.held_bytes = 0;
        }
        self.progress = next;
        Ok(chunk.done)
    }

    /// Returns true if the buffer must be written after adding `bytes` bytes. The last chunk always forces a write.
    fn settles(&self, bytes: usize, done: bool, holding: Holding) -> bool {
        done || self.held_bytes + bytes >= holding.most
    }

    /// Returns true if adding the chunk would block on the running bulk load.
    pub fn must_wait(&self, chunk: &Chunk, holding: Holding) -> bool {
        let mut loading = self.loading.iter().flat_map(|batched| &batched.runs).filter_map(|run| run.loading.as_ref());
        loading.any(Loading::goes_on) && self.settles(chunk.items.len(), chunk.done, holding)
    }

    /// Flushes the allocation of the tablet ID. Otherwise a crash could keep bulk-loaded data but lose the allocation,
    /// and the ID would be reused.
    fn take_number_for_good(&mut self) -> Result<(), StoreError> {
        if !self.durable {
            self.store.flush()?;
            self.durable = true;
        }
        Ok(())
    }

    /// Starts a bulk load of the buffered values. The load is idempotent.
    fn begin_load(&mut self, progress: Progress) {
        let runs = runs(&self.held).map(|run| {
            let pairs: Arc<[_]> = run.into();
            let loading = self.store.load_beside(pairs.clone());
            Run { pairs, loading: Some(loading) }
        });
        self.loading = Some(Batched { runs: runs.collect(), progress });
    }

    /// Waits for the running bulk load and saves the progress. After an error the next call retries the load.
    fn await_loaded(&mut self) -> Result<(), StoreError> {
        let Some(batched) = &mut self.loading else { return Ok(()) };
        for run in &mut batched.runs {
            match run.loading.take() {
                Some(loading) => loading.wait()?,
                None => self.store.load(&run.pairs)?,
            }
        }
        let mut batch = S::Batch::default();
        batch.put(&layout::incoming_record(batched.progress.name.group), &versioned(FORMAT, &batched.progress));
        self.store.write(batch)?;
        self.loading = None;
        Ok(())
    }

    /// Installs the snapshot in place of the replica's state, in one batch. The previous [`Machine`] and its tablets
    /// must not be used afterwards.
    pub fn finish(self) -> Result<Machine<S>, SnapshotError> {
        let Progress { name, tablet, header: Some(header), done, .. } = &self.progress else {
            return Err(SnapshotError::Incomplete);
        };
        if !(*done).or_bug(Bug::SnapshotNotAtomic, || true) {
            return Err(SnapshotError::Incomplete);
        }
        let (name, tablet) = (*name, *tablet);
        let progress = &self.progress;
        let expected = (header.state.keys, header.state.bytes, header.idempotency_records);
        // Estimated counters are adopted unchecked, because all replicas must continue from the same values.
        let fits = !header.state.counted
            || header.taken
            || (progress.keys, progress.bytes, progress.idempotency_records) == expected;
        if (progress.lanes != header.lanes || !fits).or_bug(Bug::SnapshotNotAtomic, || false) {
            return Err(SnapshotError::Mismatch);
        }
        let mut batch = S::Batch::default();
        let mut parted = Vec::new();
        if let Some((old, _)) = read_records(&self.store, name.group)? {
            if old.name == name && old.state.applied >= header.state.applied {
                return Err(SnapshotError::Stale(old.state.applied));
            }
            // Keep the retained ranges, because local target groups still need them after this snapshot.
            let pieces = old.pieces();
            if old.name == name {
                parted = old.parted;
            }
            let kept = TabletMap(parted.iter().flat_map(|parted| &parted.tablets.0).cloned().collect());
            // The progress record is still in the store, so the new tablet counts as referenced.
            release(&self.store, &mut batch, &pieces, &[(name.group, Some(&kept))])?;
        }
        for (start, end) in [layout::replica_span(name.group), layout::incoming_span(name.group)] {
            batch.delete_range(&start, &end);
        }
        let mut parts = Vec::with_capacity(progress.lane_parts as usize);
        for part in 0..progress.lane_parts {
            let bytes = self.store.get(&layout::incoming_lanes(name.group, part))?;
            parts.push(bytes.ok_or_else(|| damaged("lanes of a snapshot are missing"))?);
        }
        let lanes = Lanes::adopt(parts, &mut batch, name.group, header.state.applied)?;
        if (lanes.len() as u64 != header.lanes).or_bug(Bug::SnapshotNotAtomic, || false) {
            return Err(SnapshotError::Mismatch);
        }
        let taken = header.left_out();
        let state = header.state.clone();
        let mark = Mark::new(&state, header.idempotency_records, header.fingerprint);
        let frame = Frame { name, tablets: TabletMap::single(state.range.clone(), tablet), parted, taken, state };
        put_records(&mut batch, &frame, &mark);
        self.store.write(batch)?;
        let mut machine = Machine::assembled(self.store, frame, &mark, lanes);
        if machine.find_next_expiry().is_err() {
            // The snapshot is already installed, so this error must not fail the call. Zero is a safe lower bound.
            machine.set_next_expiry(Some(LogTime(0)));
        }
        Ok(machine)
    }

    /// Abandons the snapshot and deletes all received data.
    pub fn abandon(mut self) -> Result<(), StoreError> {
        // Dropping the handle waits for the load, which must not write after the deletion.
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
fn take_items(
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
            VALUES => values.push(take_value(progress, header, &mut items, batch)?),
            IDEMPOTENCY => take_record(progress, header, &mut items, batch)?,
            tag => return Err(DecodeError::Tag { what: "snapshot item", tag: u64::from(tag) }),
        }
    }
    if progress.lanes > lanes_before {
        batch.put(&layout::incoming_lanes(progress.name.group, progress.lane_parts), &received_lanes);
        progress.lane_parts += 1;
    }
    Ok(())
}

fn take_value(
    progress: &mut Progress,
    header: &SnapshotHeader,
    items: &mut Bytes,
    batch: &mut impl Batch,
) -> Result<(Vec<u8>, Bytes), DecodeError> {
    let position = Position(Bytes::decode(items)?);
    let record = Bytes::decode(items)?;
    let key = position.key().filter(|_| header.state.range.contains(&position));
    let key = key.ok_or(DecodeError::Invalid("a key outside the snapshot's range"))?;
    let (head, value_at) = kv::Head::parse(&record).ok_or(DecodeError::Invalid("a value record"))?;
    if let Some(deadline) = head.deadline {
        let at = (deadline, head.version);
        batch.put(&layout::deadline_key(progress.tablet, Space::Deadlines, at, &position.0), &[]);
    }
    progress.keys += 1;
    progress.bytes += kv::entry_bytes(&key, record.len() - value_at);
    Ok((layout::in_space(progress.tablet, Space::Values, &position.0), record))
}

fn take_record(
    progress: &mut Progress,
    header: &SnapshotHeader,
    items: &mut Bytes,
    batch: &mut impl Batch,
) -> Result<(), DecodeError> {
    let rest = Bytes::decode(items)?;
    let bytes = Bytes::decode(items)?;
    let key = idempotency::parse_rest(&rest).map(|(key, ..)| key);
    key.filter(|key| header.state.range.contains(&key.position()))
        .ok_or(DecodeError::Invalid("an idempotency key outside the snapshot's range"))?;
    let record =
        idempotency::Record::parse(bytes.clone()).map_err(|_| DecodeError::Invalid("an idempotency record"))?;
    batch.put(&layout::in_space(progress.tablet, Space::Idempotency, &rest), &bytes);
    batch.put(&idempotency::index_key(progress.tablet, (record.deadline, record.version), &rest), &[]);
    progress.idempotency_records += 1;
    Ok(())
}

/// Returns the tablet named in an incoming snapshot's progress record.
pub(super) fn incoming_tablet(record: &[u8]) -> Result<TabletId, StoreError> {
    Ok(Progress::parse(Bytes::copy_from_slice(record))?.tablet)
}

/// Records the allocation of a tablet ID. Must be part of the first batch that references the tablet.
pub(super) fn note_number(batch: &mut impl Batch, tablet: TabletId) {
    batch.put(&layout::numbers_record(), &versioned(FORMAT, &tablet));
}

/// Returns the highest tablet ID ever allocated. The node allocates new IDs above it.
pub fn highest_tablet(read: &impl Read) -> Result<TabletId, StoreError> {
    let what = "the highest tablet ID";
    let mut highest = match read.get(&layout::numbers_record())?.or_bug(Bug::TabletNumberReused, || None) {
        Some(record) => TabletId::from_all(unversioned(record, FORMAT, what)?).map_err(undecodable(what))?,
        None => TabletId(0),
    };
    layout::each_replica(read, |_, record| {
        let frame = Frame::parse(Bytes::copy_from_slice(record))?;
        highest = frame.pieces().0.iter().map(|piece| piece.tablet).fold(highest, TabletId::max);
        Ok(())
    })?;
    layout::each_incoming(read, |_, record| {
        highest = highest.max(incoming_tablet(record)?);
        Ok(())
    })?;
    Ok(highest)
}
