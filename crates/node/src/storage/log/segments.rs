//! The log's write path: appends records to the active segment, fsyncs it and rotates segments.

use super::directory::{Directory, MarkFile, PAGE_BYTES, SegmentFile};
use super::format::{
    FRAME_HEADER_BYTES, MAX_RECORD_BYTES, RECORD_HEADER_BYTES, RecordHeader, RecordKind, SEGMENT_HEADER_BYTES,
    SegmentHeader, aligned, frame_crc,
};
use super::pool::{Pool, ReserveAccess};
use super::reader::{LogReader, Span, read_run};
use super::state::{Extent, FrameLocation, Run, Segment, State};
use super::{Log, LogError, LogSettings, Space, recovery};
use bytes::{BufMut, BytesMut};
use parking_lot::Mutex;
use scatter_core::codec::Encode;
use scatter_core::durable::{Recovered, Write};
use scatter_core::entry::Entry;
use scatter_core::types::{Ballot, GroupId, Slot};
use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

/// The write buffer is freed after use if it has grown beyond this size.
const KEEP_BUFFER_BYTES: usize = 1 << 20;

/// The segment being appended to.
#[derive(Debug)]
pub(super) struct ActiveSegment {
    pub(super) file: Arc<SegmentFile>,
    pub(super) header: SegmentHeader,
    /// The number of bytes written to the file. Later records are still in the pending buffer.
    pub(super) written: usize,
}

/// A run of live entries to be copied from an old segment to the end of the log.
#[derive(Clone, Copy, Debug)]
struct Rewrite {
    group: GroupId,
    /// The run when it was chosen. It may since have been truncated or overwritten.
    run: Run,
}

/// The consensus log, stored in preallocated segments. See the [module documentation](super).
#[derive(Debug)]
pub struct SegmentLog {
    pub(super) settings: LogSettings,
    /// The in-memory index, shared with readers.
    pub(super) state: Arc<Mutex<State>>,
    pub(super) pool: Pool,
    pub(super) mark: MarkFile,
    /// The active segment. It is `None` only until the first segment starts.
    pub(super) active: Option<ActiveSegment>,
    /// The highest segment id ever seen.
    pub(super) last_id: u32,
    /// The last record's sequence number and checksum.
    pub(super) sequence: u64,
    pub(super) chain: u32,
    /// All records through this sequence number are fsynced.
    pub(super) durable: u64,
    /// The sequence number of the last record that recovery found.
    pub(super) recovered: u64,
    /// Records that are not in the file yet.
    pub(super) pending: BytesMut,
    /// Offset and length of each frame of the record under construction.
    frames: Vec<(usize, usize)>,
    /// The segments that become free once the newest checkpoint is fsynced.
    freeing: Vec<Arc<SegmentFile>>,
    rewrites: VecDeque<Rewrite>,
    /// The bytes written since the last call of `maintain`.
    recent_bytes: u64,
    /// True after a fatal I/O error. All later appends and fsyncs fail.
    failed: bool,
    /// Declared last, so that the directory lock is released after all other fields are dropped.
    pub(super) directory: Arc<Directory>,
}

impl SegmentLog {
    /// Opens or creates the log in `path`, and returns its recovered state, all of which is durable. The returned state
    /// does not include the log entries; read those with [`LogReader::unapplied`].
    pub fn recover(path: &Path, settings: LogSettings) -> Result<(Self, Recovered), LogError> {
        Self::recover_with_progress(path, settings, |_, _| {})
    }

    /// Like [`Self::recover`], but calls `progress` with the number of files read so far and the total number of files.
    pub fn recover_with_progress(
        path: &Path,
        settings: LogSettings,
        progress: impl Fn(usize, usize),
    ) -> Result<(Self, Recovered), LogError> {
        recovery::recover(path, settings, &progress)
    }

    pub(super) fn new(
        settings: LogSettings,
        directory: Arc<Directory>,
        mark: MarkFile,
        pool: Pool,
        state: State,
    ) -> Self {
        Self {
            settings,
            state: Arc::new(Mutex::new(state)),
            pool,
            mark,
            active: None,
            last_id: 0,
            sequence: 0,
            chain: 0,
            durable: 0,
            recovered: 0,
            pending: BytesMut::new(),
            frames: Vec::new(),
            freeing: Vec::new(),
            rewrites: VecDeque::new(),
            recent_bytes: 0,
            failed: false,
            directory,
        }
    }

    /// Returns a reader that can be used from any thread.
    #[must_use]
    pub fn reader(&self) -> LogReader {
        LogReader { state: self.state.clone() }
    }

    /// Returns the [position](Log::position) that the log had when it was opened.
    #[must_use]
    pub fn recovered_position(&self) -> u64 {
        self.recovered
    }

    /// Returns the total size of all segment files.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        self.directory.total_bytes()
    }

    fn append_writes(&mut self, writes: &[Write], may_use_reserve: bool) -> Result<(), LogError> {
        if self.failed {
            return Err(LogError::Failed("an earlier I/O error was fatal".to_owned()));
        }
        // Reject ordinary batches while the log is using one of the files that it reserves for a full disk. The
        // remaining space is needed for batches that free segments.
        if !may_use_reserve && !self.pool.has_reserves() && self.freeing.is_empty() {
            self.pool.refill();
            self.restore_reserves()?;
            if !self.pool.has_reserves() {
                return Err(LogError::NoSpace);
            }
        }
        if writes.is_empty() {
            return Ok(());
        }
        self.state.lock().check(writes)?;
        let base = match self.place_writes(writes, may_use_reserve) {
            Err(LogError::NoSpace) if may_use_reserve && self.truncate_early(writes) => {
                self.place_writes(writes, true)?
            }
            placed => placed?,
        };
        let active = self.active.as_ref().map_or(0, |active| active.header.id);
        let mut state = self.state.lock();
        for (write, (offset, length)) in writes.iter().zip(&self.frames) {
            let place = FrameLocation {
                sequence: self.sequence,
                segment: active,
                offset: to_u32(base + offset),
                length: to_u32(*length),
            };
            state.apply(write, place);
        }
        Ok(())
    }

    fn place_writes(&mut self, writes: &[Write], may_use_reserve: bool) -> Result<usize, LogError> {
        let start = self.pending.len();
        self.encode_writes(writes);
        self.place(start, may_use_reserve)
    }

    /// Applies a batch of truncations only in memory, because the log has no space to append the batch. Returns true if
    /// a segment now has no live entries.
    ///
    /// The next checkpoint makes the truncations durable. That checkpoint frees the emptied segment, so it is allowed
    /// to use the last of the files reserved for a full disk. A crash before the checkpoint is harmless: recovery then
    /// only restores entries that are no longer needed.
    fn truncate_early(&mut self, writes: &[Write]) -> bool {
        let mut state = self.state.lock();
        let truncations: Option<Vec<_>> = writes
            .iter()
            .map(|write| if let Write::Truncate { group, through } = write { Some((*group, *through)) } else { None })
            .collect();
        for (group, through) in truncations.into_iter().flatten() {
            state.truncate(group, through);
        }
        state.segments.values().any(|segment| segment.live_bytes == 0)
    }

    /// Appends a record without frames.
    pub(super) fn append_plain(&mut self, kind: RecordKind, body: &[u8]) -> Result<(), LogError> {
        let start = self.pending.len();
        encode_plain(&mut self.pending, kind, body);
        self.place(start, true).map(drop)
    }

    fn encode_writes(&mut self, writes: &[Write]) {
        let start = self.pending.len();
        let buffer = &mut self.pending;
        buffer.put_bytes(0, RECORD_HEADER_BYTES);
        buffer.put_u8(RecordKind::Writes.tag());
        self.frames.clear();
        for write in writes {
            let frame = buffer.len();
            buffer.put_bytes(0, FRAME_HEADER_BYTES);
            write.encode(buffer);
            let body = frame + FRAME_HEADER_BYTES;
            let (length, crc) = (to_u32(buffer.len() - body), frame_crc(&buffer[body..]));
            buffer[frame..frame + 4].copy_from_slice(&length.to_le_bytes());
            buffer[frame + 4..frame + 8].copy_from_slice(&crc.to_le_bytes());
            self.frames.push((frame - start, buffer.len() - frame));
        }
    }

    /// Assigns a place in the log to the record that begins at offset `start` of the pending buffer, and writes the
    /// record's header. Starts a new segment if the record does not fit. Returns the record's offset in its segment.
    fn place(&mut self, start: usize, may_use_reserve: bool) -> Result<usize, LogError> {
        let payload = self.pending.len() - start - RECORD_HEADER_BYTES;
        let length = aligned(RECORD_HEADER_BYTES + payload);
        if length > MAX_RECORD_BYTES {
            self.pending.truncate(start);
            return Err(LogError::TooLarge(length));
        }
        self.pending.resize(start + length, 0);
        let fits = |active: &ActiveSegment| (active.written + start + length) as u64 <= active.file.capacity;
        let start = if self.active.as_ref().is_some_and(fits) {
            start
        } else {
            let record = self.pending.split_off(start);
            match self.begin_segment(record.len(), may_use_reserve) {
                Err(LogError::NoSpace) if self.recycle()? => self.begin_segment(record.len(), may_use_reserve)?,
                begun => begun?,
            }
            let start = self.pending.len();
            self.pending.unsplit(record);
            start
        };
        self.complete(start, payload);
        Ok(self.active.as_ref().map_or(0, |active| active.written) + start)
    }

    /// Writes the header of the record at offset `start` of the pending buffer. The payload must already be there.
    fn complete(&mut self, start: usize, payload: usize) {
        self.sequence += 1;
        let header = RecordHeader {
            length: to_u32(payload),
            chain: self.chain,
            tag: self.active.as_ref().map_or(0, |active| active.header.tag()),
            sequence: self.sequence,
            mark: self.durable,
        };
        self.chain = header.write(&mut self.pending[start..]);
    }

    /// Frees the segments that have no live entries. Returns false if there is no such segment.
    ///
    /// Only the checkpoint at the start of a segment can free older segments, so this call might start a new segment.
    /// The new segment is not guaranteed to have space for the caller's next record.
    fn recycle(&mut self) -> Result<bool, LogError> {
        if self.freeing.is_empty() {
            if self.state.lock().segments.values().all(|segment| segment.live_bytes > 0) {
                return Ok(false);
            }
            self.begin_segment(0, true)?;
        }
        self.sync()?;
        Ok(true)
    }

    /// Starts a new segment if disk space is low and the new segment's checkpoint would free older segments. The freed
    /// files refill the reserve that the log keeps for a full disk. Normally only an append starts a segment, but a
    /// full log receives no appends, so it would stay full without this step.
    fn restore_reserves(&mut self) -> Result<(), LogError> {
        let dead = || self.state.lock().segments.range(..self.last_id).filter(|(_, old)| old.live_bytes == 0).count();
        // Starting a new segment uses up one file, so the number of free files grows only if at least two old segments
        // have no live entries.
        let gains = match self.pool.space() {
            Space::Full => !self.freeing.is_empty() || dead() > 0,
            Space::Low => dead() > 1,
            Space::Enough => false,
        };
        if gains {
            self.recycle()?;
        }
        Ok(())
    }

    /// Fsyncs and closes the active segment, and starts a new one with space for `length` bytes after its checkpoint. A
    /// non-fatal error, such as `NoSpace`, leaves the log unchanged.
    pub(super) fn begin_segment(&mut self, length: usize, may_use_reserve: bool) -> Result<(), LogError> {
        let (mut record, some_are_dead) = {
            let state = self.state.lock();
            let mut record = BytesMut::new();
            encode_plain(&mut record, RecordKind::Checkpoint, &state.checkpoint());
            (record, state.segments.values().any(|segment| segment.live_bytes == 0))
        };
        let payload = record.len() - RECORD_HEADER_BYTES;
        self.pool.fit_reserve(record.len());
        record.resize(aligned(record.len()), 0);
        let bytes = (SEGMENT_HEADER_BYTES + record.len() + length) as u64;
        if bytes > u64::from(u32::MAX) {
            return Err(LogError::TooLarge(length));
        }
        let access = match may_use_reserve {
            // Even the last reserve file may be used, because a segment freed by this checkpoint will replace it.
            _ if some_are_dead => ReserveAccess::All,
            true => ReserveAccess::AllButLast,
            false => ReserveAccess::None,
        };
        let file = self.pool.take(bytes, access)?;
        if let Err(error) = self.close_active() {
            self.pool.release(file);
            return Err(error);
        }
        // Encode the checkpoint again. It records where the previous segment ends, which is final only now that the
        // segment is closed.
        record.truncate(RECORD_HEADER_BYTES + 1);
        let mut state = self.state.lock();
        record.put_slice(&state.checkpoint());
        record.resize(aligned(RECORD_HEADER_BYTES + payload), 0);
        self.last_id += 1;
        let header = SegmentHeader {
            log: self.mark.mark.log,
            id: self.last_id,
            first_sequence: self.sequence + 1,
            chain: self.chain,
        };
        let extent = Extent {
            id: header.id,
            first_sequence: header.first_sequence,
            last_sequence: self.sequence,
            end: to_u32(SEGMENT_HEADER_BYTES),
            chain: self.chain,
        };
        let dead = state.segments.extract_if(.., |_, old| old.live_bytes == 0);
        self.freeing.extend(dead.map(|(_, old)| old.file));
        state.segments.insert(header.id, Segment { file: file.clone(), extent, live_bytes: 0 });
        state.written = (header.id, 0);
        drop(state);
        self.pending.put_slice(&header.encode());
        self.pending.unsplit(record);
        self.active = Some(ActiveSegment { file, header, written: 0 });
        self.complete(SEGMENT_HEADER_BYTES, payload);
        self.choose_rewrites();
        Ok(())
    }

    /// Writes and fsyncs the active segment's buffered records. Also stores the segment's end position, which later
    /// checkpoints need.
    fn close_active(&mut self) -> Result<(), LogError> {
        self.write_pending()?;
        let Some(active) = &self.active else { return Ok(()) };
        if self.durable < self.sequence {
            active.file.fsync().map_err(|error| fatal(&mut self.failed, error))?;
            self.durable = self.sequence;
        }
        let mut state = self.state.lock();
        if let Some(segment) = state.segments.get_mut(&active.header.id) {
            segment.extent.last_sequence = self.sequence;
            segment.extent.end = to_u32(active.written);
            segment.extent.chain = self.chain;
        }
        Ok(())
    }

    /// Writes the pending buffer to the file. The bytes stay pending on `NoSpace`, which a copy-on-write file system
    /// can return even for a preallocated file.
    fn write_pending(&mut self) -> Result<(), LogError> {
        let Some(active) = &mut self.active else { return Ok(()) };
        if self.pending.is_empty() {
            return Ok(());
        }
        let end = active.written + self.pending.len();
        // Pad the write to the page boundary. To overwrite only part of an uncached page, the kernel would first have
        // to read the page from disk.
        let capacity = usize::try_from(active.file.capacity).unwrap_or(usize::MAX);
        self.pending.resize(end.next_multiple_of(PAGE_BYTES).min(capacity) - active.written, 0);
        match active.file.write_at(&self.pending, active.written as u64) {
            Ok(()) => {}
            Err(LogError::NoSpace) => {
                self.pending.truncate(end - active.written);
                return Err(LogError::NoSpace);
            }
            Err(error) => return Err(fatal(&mut self.failed, error)),
        }
        self.recent_bytes += (end - active.written) as u64;
        active.written = end;
        self.state.lock().written = (active.header.id, to_u32(active.written));
        self.pending.clear();
        if self.pending.capacity() > KEEP_BUFFER_BYTES {
            self.pending = BytesMut::new();
        }
        Ok(())
    }

    /// Queues the live entries of old, nearly empty segments to be copied to the end of the log, so that those segments
    /// can be freed.
    fn choose_rewrites(&mut self) {
        if !self.rewrites.is_empty() {
            return;
        }
        let state = self.state.lock();
        let LogSettings { segment_bytes, rewrite_after, rewrite_percent, .. } = self.settings;
        for (id, segment) in &state.segments {
            // Short segments follow each other quickly, and are often still needed as a whole.
            let min_age = u64::from(rewrite_after) * (segment_bytes / segment.file.capacity.max(1)).max(1);
            if u64::from(self.last_id - id) > min_age
                && segment.live_bytes.saturating_mul(100) <= segment_bytes.saturating_mul(rewrite_percent)
                && segment.live_bytes <= segment.file.capacity / 2
            {
                let runs = state.runs_in(*id).into_iter();
                self.rewrites.extend(runs.map(|(group, run)| Rewrite { group, run }));
            }
        }
    }

    /// Copies the queued runs that one disk read covers. The next fsync waits for this step.
    fn rewrite_step(&mut self) -> Result<(), LogError> {
        let mut span = None::<Span>;
        while let Some(rewrite) = self.rewrites.front().copied() {
            if span.as_ref().is_some_and(|span| span.frame(&rewrite.run).is_none()) {
                break;
            }
            if let Some((run, file)) = self.live_part(rewrite) {
                let queued = self.rewrites.iter().map(|rewrite| rewrite.run);
                let span = span.get_or_insert_with(|| Span::read(&file, queued, self.settings.rewrite_step_bytes));
                let entries = read_run(&run, &file, span);
                drop(file);
                match entries.and_then(|entries| self.append_copy(rewrite.group, entries)) {
                    Ok(()) => {}
                    // Skip these entries for now. `choose_rewrites` will queue them for copying again.
                    Err(error @ LogError::Transient(_)) => tracing::warn!(%error, "cannot rewrite old log entries"),
                    Err(error) if error.is_rejection() => break,
                    Err(error) => return Err(error),
                }
            }
            self.rewrites.pop_front();
        }
        Ok(())
    }

    /// Returns the run to copy and its file, or `None` if the old segment's copy is no longer needed.
    fn live_part(&self, Rewrite { group, run: old }: Rewrite) -> Option<(Run, Arc<SegmentFile>)> {
        let state = self.state.lock();
        let run = state.run_from(group, old.first).filter(|run| run.segment == old.segment)?;
        Some((run, state.segments.get(&run.segment)?.file.clone()))
    }

    /// Appends the entries of one run again.
    fn append_copy(&mut self, group: GroupId, entries: Vec<(Slot, Ballot, Entry)>) -> Result<(), LogError> {
        let Some((first, ballot)) = entries.first().map(|(slot, ballot, _)| (*slot, *ballot)) else { return Ok(()) };
        let entries = entries.into_iter().map(|(_, _, entry)| entry).collect();
        self.append_writes(&[Write::Accept { group, ballot, first, entries }], false)
    }
}

impl Log for SegmentLog {
    fn position(&self) -> u64 {
        self.durable
    }

    fn append(&mut self, writes: &[Write]) -> Result<(), LogError> {
        self.append_writes(writes, false)
    }

    fn append_reserved(&mut self, writes: &[Write]) -> Result<(), LogError> {
        self.append_writes(writes, true)
    }

    fn sync(&mut self) -> Result<(), LogError> {
        if self.failed {
            return Err(LogError::Failed("an earlier I/O error was fatal".to_owned()));
        }
        self.write_pending()?;
        let Some(active) = &self.active else { return Ok(()) };
        if self.durable < self.sequence {
            active.file.fsync().map_err(|error| fatal(&mut self.failed, error))?;
            self.durable = self.sequence;
        }
        // On a segment's first fsync, fsync the mark too. If the whole segment file is later lost, recovery can tell
        // from the mark that records are missing.
        if self.mark.mark.durable < active.header.first_sequence {
            advance_mark(&mut self.mark, self.durable, &mut self.failed)?;
        } else {
            // A full copy-on-write file system may reject the write, which must not block the records that free space.
            ignore_rejection(self.mark.write(self.durable).map(drop))
                .map_err(|error| fatal(&mut self.failed, error))?;
        }
        for file in self.freeing.drain(..) {
            self.pool.release(file);
        }
        Ok(())
    }

    fn maintain(&mut self) -> Result<(), LogError> {
        self.pool.refill();
        if self.active.as_ref().is_some_and(|active| active.written as u64 > active.file.capacity / 2) {
            self.pool.unthrottle();
        }
        ignore_rejection(self.restore_reserves())?;
        // Old segments must be read as fast as new ones are filled, or the log would grow.
        (0..=self.recent_bytes / self.settings.rewrite_step_bytes.max(1)).try_for_each(|_| self.rewrite_step())?;
        // Write the copied entries from the buffer to the file, so that readers can read them. They need no fsync yet.
        let written = ignore_rejection(self.write_pending());
        self.recent_bytes = 0;
        written
    }

    fn on_idle(&mut self) -> Result<(), LogError> {
        ignore_rejection(advance_mark(&mut self.mark, self.durable, &mut self.failed))
    }

    fn space(&self) -> Space {
        self.pool.space()
    }
}

/// Records in the mark file that the log is fsynced through sequence number `durable`. An error that leaves the log
/// usable, such as a full disk, is not fatal.
fn advance_mark(mark: &mut MarkFile, durable: u64, failed: &mut bool) -> Result<(), LogError> {
    mark.advance(durable).map_err(|error| if error.is_rejection() { error } else { fatal(failed, error) })
}

/// Turns an error that leaves the log unchanged and usable into `Ok`. Use this for operations that can be retried
/// later.
fn ignore_rejection(result: Result<(), LogError>) -> Result<(), LogError> {
    result.or_else(|error| if error.is_rejection() { Ok(()) } else { Err(error) })
}

/// Marks the log as failed, and converts `NoSpace` and `Transient` to the fatal `Failed`. Call this when a failed write
/// or fsync has left the file's contents unknown.
fn fatal(failed: &mut bool, error: LogError) -> LogError {
    *failed = true;
    match error {
        LogError::NoSpace => LogError::Failed("the disk has no space for a preallocated file".to_owned()),
        LogError::Transient(why) => LogError::Failed(why),
        other => other,
    }
}

fn encode_plain(buffer: &mut BytesMut, kind: RecordKind, body: &[u8]) {
    buffer.put_bytes(0, RECORD_HEADER_BYTES);
    buffer.put_u8(kind.tag());
    buffer.put_slice(body);
}

/// Converts an offset or length within a segment to `u32`. The value fits, because segments are smaller than 4 GiB.
fn to_u32(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
