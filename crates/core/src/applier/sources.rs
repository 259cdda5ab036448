//! Outgoing snapshots. Each snapshot pins one point-in-time view of the store. The view is then read in chunks,
//! optionally outside the applier's thread.

use crate::group::snapshot::{MAX_WINDOW_CHUNKS, WindowRequest};
use crate::group::{Chunk, SnapshotSource};
use crate::input::Input;
use crate::message::SnapshotPiece;
use crate::planted::{Bug, OrBug};
use crate::store::{Read, StoreError};
use crate::time::Instant;
use crate::types::{GroupId, ReplicaName, Slot};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

/// The maximum number of pinned snapshots.
const MAX_PINNED: usize = 4;

/// The maximum number of receivers that wait in the FIFO queue for a snapshot to be pinned.
const MAX_WAITING: usize = 4096;

/// A pinned snapshot may be evicted once it has been unused for `idle_timeout / EVICTION_DIVISOR`. A receiver retries a
/// lost request after only a quarter of `idle_timeout`, so one lost request does not cause an eviction. Snapshots in
/// use are not evicted, because competing transfers could otherwise keep interrupting each other forever.
const EVICTION_DIVISOR: u32 = 2;

/// The maximum number of pending reads of a snapshot, and of the chunk boundaries that it remembers. It leaves space
/// for repeated requests.
const MAX_READS: usize = 2 * MAX_WINDOW_CHUNKS;

/// A pinned snapshot, shared with the threads that read it.
struct Shared<V: Read> {
    reader: Mutex<Reader<V>>,
    /// True if the receiver needs no further chunk, or cannot get one.
    is_fully_read: AtomicBool,
}

struct Reader<V: Read> {
    source: SnapshotSource<V>,
    /// The chunk that was read ahead, paired with the cursor that the receiver will send to request that chunk.
    prefetched: Option<(Bytes, Chunk)>,
    /// The start and end of the latest chunks. The last chunk has no end.
    boundaries: VecDeque<(Bytes, Option<Bytes>)>,
}

impl<V: Read> Reader<V> {
    /// Returns the chunk at `cursor`, or `None` if the cursor is invalid.
    fn chunk(&mut self, cursor: Option<&Bytes>, bytes: usize) -> Result<Option<Chunk>, StoreError> {
        let chunk = match self.prefetched.take_if(|(from, _)| Some(&*from) == cursor) {
            Some((_, chunk)) => Some(chunk),
            None => self.source.chunk(cursor, bytes)?,
        };
        if let (Some(cursor), Some(chunk)) = (cursor, &chunk) {
            self.boundaries.truncate(MAX_READS - 1);
            // The cursor may share a connection's receive buffer.
            self.boundaries.push_front((Bytes::copy_from_slice(cursor), (!chunk.done).then(|| chunk.after.clone())));
        }
        Ok(chunk)
    }

    /// Returns the chunk that starts `skip` chunks after `cursor`, if there is one. The skipped chunks are read only if
    /// requests were lost or reordered.
    fn chunk_ahead(&mut self, mut cursor: Bytes, skip: u8, bytes: usize) -> Result<Option<Chunk>, StoreError> {
        for _ in 0..skip {
            let end = match self.boundaries.iter().find(|(start, _)| *start == cursor) {
                Some((_, end)) => end.clone(),
                None => self.chunk(Some(&cursor), bytes)?.filter(|chunk| !chunk.done).map(|chunk| chunk.after),
            };
            let Some(end) = end else { return Ok(None) };
            cursor = end;
        }
        self.chunk(Some(&cursor), bytes)
    }

    /// Returns the requested chunk, and whether the snapshot can be unpinned.
    fn serve(&mut self, cursor: Option<&Bytes>, bytes: usize) -> Result<(Option<Chunk>, bool), StoreError> {
        let (chunk, lacks_earlier) = match cursor.and_then(WindowRequest::parse) {
            Some(WindowRequest::Keep { .. }) => return Ok((None, false)),
            Some(WindowRequest::Release) => return Ok((None, true)),
            Some(WindowRequest::Ahead { skip, base }) => (self.chunk_ahead(base, skip, bytes)?, true),
            None => (self.chunk(cursor, bytes)?, false),
        };
        let is_last = chunk.as_ref().is_none_or(|chunk| chunk.done);
        Ok((chunk, is_last && !lacks_earlier.or_bug(Bug::LastChunkUnpinsWindow, || false)))
    }
}

struct Source<V: Read> {
    group: GroupId,
    to: ReplicaName,
    pinned_at: Instant,
    last_used: Instant,
    /// True if the latest request was not for the first chunk.
    is_started: bool,
    /// The cursors of recent reads, each with a token that is alive while the read is queued or running.
    reads: Vec<(Option<Bytes>, Weak<()>)>,
    shared: Arc<Shared<V>>,
}

/// All outgoing snapshots.
pub(super) struct Sources<V: Read> {
    pinned: BTreeMap<u64, Source<V>>,
    /// The receivers that wait for a snapshot, each with the time of its last request.
    waiting: VecDeque<(ReplicaName, Instant)>,
    next: u64,
    idle_timeout: Duration,
}

impl<V: Read> Sources<V> {
    /// Creates an empty set of outgoing snapshots. Snapshot IDs are derived from `nonce`, so that they differ from the
    /// IDs used before a restart.
    pub(super) fn new(nonce: u64, idle_timeout: Duration) -> Self {
        Self { pinned: BTreeMap::new(), waiting: VecDeque::new(), next: (nonce << 16).max(1), idle_timeout }
    }

    /// Unpins snapshots that are idle or fully read, because a pinned view keeps overwritten data on disk.
    pub(super) fn release_idle_views(&mut self, now: Instant) {
        let (idle_timeout, pinned) = (self.idle_timeout, &mut self.pinned);
        pinned.retain(|_, source| {
            now.since(source.last_used) <= idle_timeout && !source.shared.is_fully_read.load(Ordering::Relaxed)
        });
    }

    pub(super) fn forget(&mut self, group: GroupId) {
        self.pinned.retain(|_, source| source.group != group);
    }

    /// Returns the snapshot for a repeated first request. An old snapshot is not sent again, because the receiver may
    /// have rejected it as stale.
    pub(super) fn unstarted(&self, to: ReplicaName, now: Instant) -> Option<u64> {
        let (number, source) = self.pinned.iter().rfind(|(_, source)| source.to == to)?;
        let is_reading = source.reads.iter().any(|(_, token)| token.strong_count() > 0);
        let is_current = is_reading || now.since(source.pinned_at) <= self.idle_timeout;
        (!source.is_started && is_current).then_some(*number)
    }

    /// Returns true if a snapshot may be pinned for `to`. Otherwise queues the receiver, which retries soon. The queue
    /// is FIFO, so that lagging replicas cannot starve a new learner that a group needs.
    pub(super) fn admits(&mut self, to: ReplicaName, now: Instant) -> bool {
        let idle_for = self.idle_timeout / EVICTION_DIVISOR;
        let is_idle = |at: Instant| now.since(at) > idle_for;
        let is_evictable = |at: Instant| is_idle(at).or_bug(Bug::ActiveSnapshotEvicted, || true);
        self.waiting.retain(|(_, requested_at)| !is_idle(*requested_at));
        let queue_index = self.waiting.iter().position(|(waiting, _)| *waiting == to).unwrap_or(self.waiting.len());
        let idle = self.pinned.values().filter(|source| is_evictable(source.last_used)).count();
        let before = queue_index.or_bug(Bug::SnapshotQueueIgnored, || 0);
        if before + self.pinned.len() < MAX_PINNED + idle {
            self.waiting.remove(queue_index);
            return true;
        }
        match self.waiting.get_mut(queue_index) {
            Some((_, requested_at)) => *requested_at = now,
            None if queue_index < MAX_WAITING => self.waiting.push_back((to, now)),
            None => {}
        }
        false
    }

    /// Pins a snapshot and returns its ID. Call this after `admits` has returned true for the receiver.
    pub(super) fn pin(&mut self, (group, to): (GroupId, ReplicaName), source: SnapshotSource<V>, now: Instant) -> u64 {
        let oldest = self.pinned.iter().min_by_key(|(_, source)| source.last_used).map(|(number, _)| *number);
        if let Some(oldest) = oldest.filter(|_| self.pinned.len() >= MAX_PINNED) {
            self.pinned.remove(&oldest);
        }
        let number = self.next;
        self.next += 1;
        let reader = Mutex::new(Reader { source, prefetched: None, boundaries: VecDeque::new() });
        let shared = Arc::new(Shared { reader, is_fully_read: AtomicBool::new(false) });
        let source = Source { group, to, pinned_at: now, last_used: now, is_started: false, reads: Vec::new(), shared };
        self.pinned.insert(number, source);
        number
    }

    /// Prepares the read of one chunk of snapshot `number`.
    pub(super) fn prepare_read(
        &mut self,
        (group, to): (GroupId, ReplicaName),
        number: u64,
        cursor: Option<&Bytes>,
        bytes: usize,
        now: Instant,
    ) -> ChunkRead<V> {
        let source = self.pinned.get_mut(&number).filter(|source| source.group == group);
        let mut token = Some(Arc::new(()));
        let shared = source.map(|source| {
            (source.last_used, source.is_started) = (now, cursor.is_some());
            let reads = &mut source.reads;
            reads.retain(|(_, token)| token.strong_count() > 0);
            token.take_if(|_| reads.len() >= MAX_READS || reads.iter().any(|(read, _)| read.as_ref() == cursor));
            reads.extend(token.as_ref().map(|token| (cursor.cloned(), Arc::downgrade(token))));
            source.shared.clone()
        });
        ChunkRead { group, to, number, cursor: cursor.cloned(), bytes, shared, token }
    }
}

/// A pending read of one snapshot chunk, which any thread may execute.
pub struct ChunkRead<V: Read> {
    group: GroupId,
    to: ReplicaName,
    number: u64,
    cursor: Option<Bytes>,
    bytes: usize,
    shared: Option<Arc<Shared<V>>>,
    /// Shows the snapshot that this read is pending; `None` for a duplicate.
    token: Option<Arc<()>>,
}

impl<V: Read> ChunkRead<V> {
    /// Returns true if the same read or too many others are pending. The caller should then drop this one.
    #[must_use]
    pub fn is_duplicate(&self) -> bool {
        self.token.is_none()
    }

    /// Reads the chunk and returns it as an input for the node. The input has snapshot ID zero if the requested
    /// snapshot is not pinned, or if the request yields no chunk.
    pub fn read(&self) -> Result<Input, StoreError> {
        let cursor = self.cursor.clone();
        let mut piece =
            SnapshotPiece { snapshot: 0, slot: Slot(0), cursor: cursor.clone(), after: None, chunk: Bytes::new() };
        if let Some(shared) = &self.shared {
            let mut reader = shared.reader.lock().unwrap_or_else(PoisonError::into_inner);
            piece.slot = reader.source.header().state.applied;
            let (chunk, is_finished) = match reader.serve(cursor.as_ref(), self.bytes) {
                // The receiver must turn to another member.
                Err(StoreError::Damaged) => (None, true),
                served => served?,
            };
            shared.is_fully_read.fetch_or(is_finished, Ordering::Relaxed);
            if let Some(chunk) = chunk {
                piece.snapshot = self.number;
                piece.after = (!chunk.done).then(|| chunk.after.clone());
                piece.chunk = chunk.into_bytes();
            }
        }
        Ok(Input::SnapshotRead { group: self.group, to: self.to, piece })
    }

    /// Prefetches the chunk that follows the chunk in `input`.
    pub fn read_ahead(&self, input: &Input) -> Result<(), StoreError> {
        let Input::SnapshotRead { piece: SnapshotPiece { after: Some(after), .. }, .. } = input else { return Ok(()) };
        let Some(shared) = &self.shared else { return Ok(()) };
        let mut reader = shared.reader.lock().unwrap_or_else(PoisonError::into_inner);
        if reader.prefetched.as_ref().is_none_or(|(from, _)| from != after)
            && let Some(chunk) = reader.source.chunk(Some(after), self.bytes)?
        {
            reader.prefetched = Some((after.clone(), chunk));
        }
        Ok(())
    }
}
