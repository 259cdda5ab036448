//! Reads entries from the segment files, for recovery and for lagging peers that need entries no longer in memory.

use super::LogError;
use super::directory::SegmentFile;
use super::format::frame_body;
use super::state::{Run, State};
use bytes::Bytes;
use parking_lot::Mutex;
use scatter_core::codec::Decode;
use scatter_core::durable::{RecoveredReplica, Write};
use scatter_core::entry::Entry;
use scatter_core::types::{Ballot, GroupId, Slot};
use std::sync::Arc;

/// The maximum number of runs in one read. A run is a sequence of consecutive entries from one write.
const MAX_RUNS: usize = 4096;

/// The maximum size of a disk read that covers several runs.
const MAX_SPAN_BYTES: u64 = 256 << 10;

/// Reads log entries from any thread, concurrently with appends.
#[derive(Clone, Debug)]
pub struct LogReader {
    pub(super) state: Arc<Mutex<State>>,
}

impl LogReader {
    /// Reads consecutive entries of `group` from slot `first`, each with the ballot in which it was last accepted.
    ///
    /// Stops at a gap or at about `max_bytes`, but returns at least one entry if the log contains `first`. Blocks on
    /// disk I/O.
    pub fn read(&self, group: GroupId, first: Slot, max_bytes: usize) -> Result<Vec<(Slot, Ballot, Entry)>, LogError> {
        let mut found = Vec::new();
        let mut bytes = 0;
        for entries in read_runs(&self.runs(group, first, max_bytes)) {
            for (slot, ballot, entry) in entries? {
                if slot < first {
                    continue;
                }
                if bytes > 0 && bytes + entry.weight() > max_bytes {
                    return Ok(found);
                }
                bytes += entry.weight();
                found.push((slot, ballot, entry));
            }
        }
        Ok(found)
    }

    /// Reads the entries that `group` needs at startup, given that `applied` is its last applied slot. See
    /// [`RecoveredReplica::entries`].
    pub fn unapplied(&self, group: GroupId, applied: Slot) -> Result<Vec<(Slot, Ballot, Entry)>, LogError> {
        let mut found = Vec::new();
        for entries in read_runs(&self.unapplied_runs(group, applied)) {
            found.extend(entries?);
        }
        Ok(found)
    }

    /// Like [`Self::unapplied`], but streams the entries into [`RecoveredReplica::load_entries`].
    pub fn load(&self, replica: &mut RecoveredReplica, applied: Slot, budget: &mut usize) -> Result<(), LogError> {
        let (runs, mut result) = (self.unapplied_runs(replica.replica.group, applied), Ok(()));
        let entries = read_runs(&runs).map_while(|entries| entries.map_err(|error| result = Err(error)).ok());
        replica.load_entries(entries.flatten(), applied, budget);
        result
    }

    fn unapplied_runs(&self, group: GroupId, applied: Slot) -> Vec<(Run, Arc<SegmentFile>)> {
        let state = self.state.lock();
        let Some(replica) = state.replicas.get(&group) else { return Vec::new() };
        let file = |run: Run| Some((run, state.segments.get(&run.segment)?.file.clone()));
        replica.unapplied(applied).filter_map(file).collect()
    }

    /// Returns the slot through which `group` must be truncated to keep at most `bytes`, or `None` if it already fits.
    #[must_use]
    pub fn truncation_point(&self, group: GroupId, bytes: u64) -> Option<Slot> {
        self.state.lock().replicas.get(&group)?.truncation_point(bytes)
    }

    /// Returns the runs of consecutive entries to read, each with its segment file. A file is not reused for another
    /// segment while the caller holds its `Arc`.
    fn runs(&self, group: GroupId, first: Slot, max_bytes: usize) -> Vec<(Run, Arc<SegmentFile>)> {
        let state = self.state.lock();
        let mut found = Vec::new();
        let (mut next, mut bytes) = (first.0, 0);
        while let Some(run) = state.run_at(group, next) {
            let Some(segment) = state.segments.get(&run.segment) else { break };
            if !state.is_written(&run) || bytes > max_bytes || found.len() == MAX_RUNS {
                break;
            }
            // The first run of entries does not count towards `max_bytes`, because an unknown share of its bytes
            // belongs to slots before `first`.
            bytes += if found.is_empty() { 0 } else { run.length as usize };
            next = run.end();
            found.push((run, segment.file.clone()));
        }
        found
    }
}

/// The bytes of one disk read, which cover the frames of several runs. A read per run would take seconds per megabyte
/// on a network disk.
#[derive(Default)]
pub(super) struct Span {
    segment: u32,
    offset: u32,
    bytes: Vec<u8>,
}

impl Span {
    /// Reads the first of `runs` from `file`, and those that follow it within `max_bytes`. The span is empty if only
    /// one run qualifies or the read fails. Each run is then read separately, and reports its own error.
    pub(super) fn read(file: &SegmentFile, mut runs: impl Iterator<Item = Run>, max_bytes: u64) -> Self {
        let Some(first @ Run { segment, offset, .. }) = runs.next() else { return Self::default() };
        let end = |run: &Run| u64::from(run.offset) + u64::from(run.length) - u64::from(offset);
        let nearby = runs.take_while(|run| run.segment == segment && run.offset >= offset && end(run) <= max_bytes);
        let length = nearby.map(|run| end(&run).max(end(&first))).max();
        let bytes = length.and_then(|length| file.read_at(offset.into(), length as usize).ok());
        Self { segment, offset, bytes: bytes.unwrap_or_default() }
    }

    /// Returns the frame of `run`, if the span contains it.
    pub(super) fn frame(&self, run: &Run) -> Option<&[u8]> {
        let start = run.offset.checked_sub(self.offset).filter(|_| run.segment == self.segment)? as usize;
        self.bytes.get(start..start + run.length as usize)
    }
}

/// Reads the entries of each run.
fn read_runs(runs: &[(Run, Arc<SegmentFile>)]) -> impl Iterator<Item = Result<Vec<(Slot, Ballot, Entry)>, LogError>> {
    let mut span = Span::default();
    runs.iter().enumerate().map(move |(index, (run, file))| {
        if span.frame(run).is_none() {
            span = Span::read(file, runs[index..].iter().map(|(run, _)| *run), MAX_SPAN_BYTES);
        }
        read_run(run, file, &span)
    })
}

/// Reads the entries of one run, from `span` if possible.
pub(super) fn read_run(run: &Run, file: &SegmentFile, span: &Span) -> Result<Vec<(Slot, Ballot, Entry)>, LogError> {
    let corrupt = || LogError::Corrupt(format!("{} at {}: invalid entry", file.path.display(), run.offset));
    let frame = match span.frame(run) {
        // The copy keeps an entry from pinning the whole span.
        Some(frame) => frame.to_vec(),
        None => file.read_at(u64::from(run.offset), run.length as usize)?,
    };
    let body = frame_body(&frame).ok_or_else(corrupt)?;
    let (start, length) = (frame.len() - body.len(), body.len());
    let body = Bytes::from(frame).slice(start..start + length);
    let Ok(Write::Accept { ballot, first, entries, .. }) = Write::from_all(body) else { return Err(corrupt()) };
    let skip = run.first.checked_sub(first.0).and_then(|skip| usize::try_from(skip).ok()).ok_or_else(corrupt)?;
    if entries.len() < skip.saturating_add(run.count as usize) {
        return Err(corrupt());
    }
    let live = entries.into_iter().skip(skip).take(run.count as usize);
    Ok(live.zip(run.first..).map(|(entry, slot)| (Slot(slot), ballot, entry)).collect())
}
