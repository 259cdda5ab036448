//! Crash recovery of the log: finds the live segments and the end of the log, and distinguishes a torn tail from
//! corruption.

use super::directory::{Directory, MarkFile, SegmentFile};
use super::flipped_bit::{self, Expected, Finding};
use super::format::{
    ALIGNMENT, FRAME_HEADER_BYTES, FoundRecord, RECORD_HEADER_BYTES, RecordKind, SEGMENT_HEADER_BYTES, SegmentHeader,
    frame_body, looks_like_record, record_at,
};
use super::pool::Pool;
use super::segments::{ActiveSegment, SegmentLog};
use super::state::{Checkpoint, Extent, FrameLocation, Replica, Segment, State, decode_checkpoint};
use super::{Log, LogError, LogSettings};
use crate::storage::bad_pages::BadPages;
use bytes::Bytes;
use rand::Rng;
use scatter_core::codec::Decode;
use scatter_core::durable::{Recovered, RecoveredReplica, Write};
use scatter_core::types::Slot;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// A segment file with a valid header.
struct Candidate {
    header: SegmentHeader,
    file: SegmentFile,
}

/// The newest valid segment, loaded into memory.
struct Head {
    header: SegmentHeader,
    file: SegmentFile,
    bytes: Vec<u8>,
    bad: BadPages,
    checkpoint: Checkpoint,
}

/// Where a segment's records end.
struct End {
    offset: usize,
    sequence: u64,
    chain: u32,
}

/// The result of replaying all live segments.
struct Replayed {
    state: State,
    /// The head, its contents and the end of its records.
    active: ActiveSegment,
    bytes: Bytes,
    end: End,
    /// The offset of the first record that is not known to be durable.
    unproven: Option<usize>,
    /// The bad pages of each segment. They hold no needed record.
    bad: Vec<(Arc<SegmentFile>, BadPages)>,
}

/// A callback that receives the number of files read so far and the total.
type Progress<'a> = &'a dyn Fn(usize, usize);

pub(super) fn recover(
    path: &Path,
    settings: LogSettings,
    progress: Progress<'_>,
) -> Result<(SegmentLog, Recovered), LogError> {
    let directory = Directory::open(path, &settings)?;
    let mark = MarkFile::open(&directory)?;
    let (mut candidates, mut free) = sort_files(directory.segment_files()?, mark.as_ref())?;
    let mark = match mark {
        Some(mark) => mark,
        None if candidates.is_empty() => MarkFile::create(&directory, rand::rng().next_u64())?,
        None => return Err(LogError::Corrupt(format!("{} has segments but no mark file", path.display()))),
    };
    let last_id = candidates.keys().next_back().copied().unwrap_or(0);
    let (head, proven) = find_proven_head(&mut candidates, &mut free, &mark)?;
    let Some(head) = head else {
        free.extend(candidates.into_values().map(|candidate| candidate.file));
        return create_empty(settings, directory, mark, free, last_id);
    };
    reopen(settings, directory, mark, head, candidates, free, proven, last_id, progress)
}

/// Returns the state that [`recover`] would find, but changes no file.
pub(super) fn read(files: Vec<SegmentFile>, mark: &MarkFile) -> Result<State, LogError> {
    let (mut candidates, mut free) = sort_files(files, Some(mark))?;
    match find_proven_head(&mut candidates, &mut free, mark)? {
        (Some(head), proven) => Ok(replay_all(head, &mut candidates, proven, &|_, _| {})?.state),
        (None, _) => Ok(State::default()),
    }
}

/// Like [`find_head`], but the second result is the highest sequence number that is known to be durable.
fn find_proven_head(
    candidates: &mut BTreeMap<u32, Candidate>,
    free: &mut Vec<SegmentFile>,
    mark: &MarkFile,
) -> Result<(Option<Head>, u64), LogError> {
    let (head, begun_later) = find_head(candidates, free)?;
    let proven = mark.mark.durable.max(begun_later.map_or(0, |first_sequence| first_sequence - 1));
    if head.is_none() && proven > 0 {
        return Err(LogError::Corrupt(format!("all {proven} fsynced records are missing")));
    }
    Ok((head, proven))
}

/// Returns the files that have a valid header, keyed by segment ID, and the files that are free for reuse.
fn sort_files(
    files: Vec<SegmentFile>,
    mark: Option<&MarkFile>,
) -> Result<(BTreeMap<u32, Candidate>, Vec<SegmentFile>), LogError> {
    let (mut candidates, mut free) = (BTreeMap::new(), Vec::new());
    for file in files {
        match read_header(&file)?.0 {
            Some(header) if mark.is_some_and(|mark| mark.mark.log != header.log) => {
                return Err(LogError::Corrupt(format!("{} belongs to another log", file.path.display())));
            }
            Some(header) => {
                if let Some(other) = candidates.insert(header.id, Candidate { header, file }) {
                    let path = other.file.path.display();
                    return Err(LogError::Corrupt(format!("duplicate segment {}: {path}", header.id)));
                }
            }
            None => free.push(file),
        }
    }
    Ok((candidates, free))
}

/// Removes and returns the head: the newest segment with a valid checkpoint.
///
/// Any newer segments were started but never fsynced, and their files are added to `free`. The second result is the
/// first sequence number of the oldest such segment. All records before that number are durable, because a segment
/// starts only after its predecessor is fsynced.
fn find_head(
    candidates: &mut BTreeMap<u32, Candidate>,
    free: &mut Vec<SegmentFile>,
) -> Result<(Option<Head>, Option<u64>), LogError> {
    let mut begun_later = None;
    while let Some((_, Candidate { header, file })) = candidates.pop_last() {
        let capacity = usize::try_from(file.capacity.min(u64::from(u32::MAX))).unwrap_or(usize::MAX);
        let (bytes, bad) = file.read_start(capacity)?;
        let first = record_at(&bytes, SEGMENT_HEADER_BYTES, header.tag()).filter(|record| {
            record.kind == RecordKind::Checkpoint
                && record.header.sequence == header.first_sequence
                && record.header.chain == header.chain
        });
        if let Some(record) = first {
            let unknown = || LogError::UnknownRecord(format!("a checkpoint in {}", file.path.display()));
            let checkpoint = decode_checkpoint(record.body).ok_or_else(unknown)?;
            return Ok((Some(Head { header, file, bytes, bad, checkpoint }), begun_later));
        }
        begun_later = Some(header.first_sequence);
        free.push(file);
    }
    Ok((None, begun_later))
}

/// Creates an empty log.
fn create_empty(
    settings: LogSettings,
    directory: Arc<Directory>,
    mark: MarkFile,
    free: Vec<SegmentFile>,
    last_id: u32,
) -> Result<(SegmentLog, Recovered), LogError> {
    let pool = Pool::new(directory.clone(), settings.clone(), free);
    let mut log = SegmentLog::new(settings, directory, mark, pool, State::default());
    log.last_id = last_id;
    log.begin_segment(0, true)?;
    let recovered = open_for_appending(&mut log)?;
    Ok((log, recovered))
}

/// Replays an existing log and opens its newest valid segment (the head) for appending.
#[expect(clippy::too_many_arguments, reason = "called once; a struct would only repeat the names")]
fn reopen(
    settings: LogSettings,
    directory: Arc<Directory>,
    mark: MarkFile,
    head: Head,
    mut candidates: BTreeMap<u32, Candidate>,
    mut free: Vec<SegmentFile>,
    proven: u64,
    last_id: u32,
    progress: Progress<'_>,
) -> Result<(SegmentLog, Recovered), LogError> {
    let Replayed { state, active, bytes, end, unproven, bad } = replay_all(head, &mut candidates, proven, progress)?;
    free.extend(candidates.into_values().map(|candidate| candidate.file));
    bad.into_iter().try_for_each(|(file, pages)| file.erase(&pages))?;
    if let Some(from) = unproven {
        // Rewrite and fsync the records that are not known to be durable. An fsync alone is not enough: if an earlier
        // fsync failed, the kernel might treat unwritten pages as clean. These records can mark older segments as free,
        // so the records must be durable before those segments are reused.
        active.file.write_at(&bytes[from..end.offset], from as u64)?;
        active.file.fsync()?;
    }
    drop(bytes);
    free.iter().try_for_each(|file| erase_header_if_torn(file, active.header.id))?;

    let pool = Pool::new(directory.clone(), settings.clone(), free);
    let mut log = SegmentLog::new(settings, directory, mark, pool, state);
    log.last_id = last_id;
    log.sequence = end.sequence;
    log.chain = end.chain;
    log.durable = proven;
    log.active = Some(active);
    let recovered = open_for_appending(&mut log)?;
    Ok((log, recovered))
}

/// Replays the head and the segments that its checkpoint lists, which leave `candidates`. Changes no file.
fn replay_all(
    mut head: Head,
    candidates: &mut BTreeMap<u32, Candidate>,
    proven: u64,
    progress: Progress<'_>,
) -> Result<Replayed, LogError> {
    check_unproven_tail(&mut head, proven)?;
    let bytes = Bytes::from(head.bytes);
    let extents = head.checkpoint.segments.clone();
    let mut state = State::from_checkpoint(head.checkpoint);
    let (all, mut bad) = (extents.len() + 1, Vec::new());
    for (read, extent) in extents.into_iter().enumerate() {
        progress(read, all);
        let Some(Candidate { header, file }) = candidates.remove(&extent.id) else {
            return Err(LogError::Corrupt(format!("segment {} is missing", extent.id)));
        };
        bad.push(replay_closed(&mut state, extent, header, file)?);
    }

    progress(all - 1, all);
    let file = Arc::new(head.file);
    let extent = Extent {
        id: head.header.id,
        first_sequence: head.header.first_sequence,
        last_sequence: 0,
        end: 0,
        chain: head.header.chain,
    };
    state.segments.insert(head.header.id, Segment { file: file.clone(), extent, live_bytes: 0 });
    let mut unproven = None;
    let end = replay(&bytes, &head.header, bytes.len(), |record| {
        if record.header.sequence > proven && unproven.is_none() {
            unproven = Some(record.body_offset - 1 - RECORD_HEADER_BYTES);
        }
        apply_record(&mut state, &bytes, head.header.id, record, State::apply)
    })?;
    check_end(&bytes, &head.header, &end, proven)?;
    // The mark can lag, so an unreadable record at the end may have been acknowledged. It must not pass as torn.
    let may_continue = looks_like_record(&bytes, end.offset, head.header.tag())
        || (end.offset..end.offset + RECORD_HEADER_BYTES).any(|offset| head.bad.contains(offset));
    if head.bad.count() > 0 && may_continue {
        return Err(LogError::Corrupt(format!("{}: record {} is unreadable", file.path.display(), end.sequence + 1)));
    }
    state.written = (head.header.id, u32::try_from(end.offset).unwrap_or(u32::MAX));
    bad.push((file.clone(), head.bad));
    let active = ActiveSegment { file, header: head.header, written: end.offset };
    Ok(Replayed { state, active, bytes, end, unproven, bad })
}

/// Fails if the first invalid record after the mark has a flipped bit, unless that bit can be corrected in memory.
/// [`reopen`] then writes the correction, as it rewrites all records after the mark.
fn check_unproven_tail(head: &mut Head, proven: u64) -> Result<(), LogError> {
    loop {
        let end = replay(&head.bytes, &head.header, head.bytes.len(), |_| Ok(()))?;
        if end.sequence < proven {
            return Ok(());
        }
        let (sequence, file) = (end.sequence + 1, head.file.path.display());
        let expected = Expected { chain: end.chain, tag: head.header.tag(), sequence };
        match flipped_bit::examine(&mut head.bytes, end.offset, expected) {
            Finding::Torn => {
                if looks_like_record(&head.bytes, end.offset, expected.tag) {
                    tracing::warn!(%file, sequence, "discarded the log's last record, which is incomplete or damaged");
                }
                return Ok(());
            }
            Finding::Corrected => tracing::warn!(%file, sequence, "corrected one bit at the end of a log record"),
            Finding::Flipped => {
                let why = format!("{file}: record {sequence} has a flipped bit, and may have been acknowledged");
                return Err(LogError::Corrupt(why));
            }
        }
    }
}

/// Erases the header of `file` if it holds a torn segment that is newer than `head`, the newest valid segment.
///
/// If the header stayed, a later partial write to this file could make its torn checkpoint valid. The next recovery
/// would then start from that outdated checkpoint, and lose the records appended to `head` in the meantime.
fn erase_header_if_torn(file: &SegmentFile, head: u32) -> Result<(), LogError> {
    let (header, bad) = read_header(file)?;
    file.erase(&bad)?;
    if header.is_none_or(|header| header.id <= head) {
        return Ok(());
    }
    match file.write_at(&[0; SEGMENT_HEADER_BYTES], 0) {
        // Leaving the header in place on `NoSpace` is safe. Only a full copy-on-write file system rejects an overwrite.
        // Such a file system also rejects new records, so there are none that a later recovery could lose.
        Err(LogError::NoSpace) => Ok(()),
        written => written.and_then(|()| file.fsync()),
    }
}

fn read_header(file: &SegmentFile) -> Result<(Option<SegmentHeader>, BadPages), LogError> {
    let length = SEGMENT_HEADER_BYTES.min(usize::try_from(file.capacity).unwrap_or(usize::MAX));
    let (bytes, bad) = file.read_start(length)?;
    Ok((SegmentHeader::decode(&bytes)?, bad))
}

/// Appends an opening record and fsyncs the recovered log. The opening record changes the checksum chain, so that
/// leftover records from before a crash cannot pass as successors of new records.
fn open_for_appending(log: &mut SegmentLog) -> Result<Recovered, LogError> {
    log.recovered = log.sequence;
    match log.append_plain(RecordKind::Opening, &rand::rng().next_u64().to_le_bytes()) {
        // Ignoring `NoSpace` is safe. The opening record is the smallest record, so if it does not fit, nothing else
        // can be appended to this segment.
        Ok(()) | Err(LogError::NoSpace) => {}
        Err(error) => return Err(error),
    }
    log.sync()?;
    log.on_idle()?;
    log.pool.fit_reserve(log.state.lock().checkpoint().len());
    log.pool.fill_reserves()?;
    Ok(collect(&log.state.lock()))
}

/// Replays a closed segment. It was fully fsynced before its successor started, so every record must be valid.
fn replay_closed(
    state: &mut State,
    extent: Extent,
    header: SegmentHeader,
    file: SegmentFile,
) -> Result<(Arc<SegmentFile>, BadPages), LogError> {
    let corrupt = |what: &str| LogError::Corrupt(format!("{}: {what}", file.path.display()));
    if u64::from(extent.end) > file.capacity || header.first_sequence != extent.first_sequence {
        return Err(corrupt("the segment does not match the checkpoint"));
    }
    let (bytes, bad) = file.read_start(extent.end as usize)?;
    let bytes = Bytes::from(bytes);
    let file = Arc::new(file);
    state.segments.insert(extent.id, Segment { file: file.clone(), extent, live_bytes: 0 });
    let end = replay(&bytes, &header, bytes.len(), |record| {
        apply_record(state, &bytes, extent.id, record, State::apply_old)
    })?;
    if end.sequence != extent.last_sequence || end.chain != extent.chain {
        return Err(LogError::Corrupt(format!("{}: record {} is invalid", file.path.display(), end.sequence + 1)));
    }
    Ok((file, bad))
}

/// Calls `visit` for each record of a segment. Stops at the first record that is invalid, is out of sequence, or does
/// not carry the previous record's checksum.
fn replay(
    bytes: &[u8],
    header: &SegmentHeader,
    limit: usize,
    mut visit: impl FnMut(&FoundRecord<'_>) -> Result<(), LogError>,
) -> Result<End, LogError> {
    let tag = header.tag();
    let mut end = End { offset: SEGMENT_HEADER_BYTES, sequence: header.first_sequence - 1, chain: header.chain };
    while let Some(record) = record_at(bytes, end.offset, tag) {
        if record.header.sequence != end.sequence + 1 || record.header.chain != end.chain || record.end > limit {
            break;
        }
        visit(&record)?;
        end = End { offset: record.end, sequence: record.header.sequence, chain: record.crc };
    }
    Ok(end)
}

/// Applies the writes of one record to `state`.
fn apply_record(
    state: &mut State,
    segment: &Bytes,
    id: u32,
    record: &FoundRecord<'_>,
    apply: fn(&mut State, &Write, FrameLocation),
) -> Result<(), LogError> {
    match record.kind {
        RecordKind::Checkpoint | RecordKind::Opening => return Ok(()),
        RecordKind::Writes => {}
    }
    let sequence = record.header.sequence;
    let corrupt = |why: String| LogError::Corrupt(format!("record {sequence}: {why}"));
    let (mut offset, end) = (record.body_offset, record.body_offset + record.body.len());
    while offset < end {
        let body = frame_body(&segment[offset..end]).ok_or_else(|| corrupt("invalid frame".to_owned()))?;
        let (start, length) = (offset + FRAME_HEADER_BYTES, body.len());
        let unknown = |why| LogError::UnknownRecord(format!("record {sequence}: {why}"));
        let write = Write::from_all(segment.slice(start..start + length)).map_err(unknown)?;
        let length = FRAME_HEADER_BYTES + length;
        let small = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        apply(state, &write, FrameLocation { sequence, segment: id, offset: small(offset), length: small(length) });
        offset += length;
    }
    Ok(())
}

/// Fails if the log ends before a record that is known to have been fsynced.
fn check_end(bytes: &[u8], header: &SegmentHeader, end: &End, proven: u64) -> Result<(), LogError> {
    let corrupt = |synced: u64| {
        Err(LogError::Corrupt(format!(
            "record {} is invalid, but records up to {synced} had been fsynced",
            end.sequence + 1
        )))
    };
    if end.sequence < proven {
        return corrupt(proven);
    }
    // Look for valid records after the first invalid record. Finding one does not by itself prove corruption, because
    // the records of one fsync can reach the disk out of order. However, each record stores the highest sequence number
    // that had been fsynced when the record was created. The log is corrupt only if that number covers the invalid
    // record.
    let tag = header.tag();
    for offset in (end.offset..bytes.len()).step_by(ALIGNMENT) {
        if looks_like_record(bytes, offset, tag)
            && let Some(later) = record_at(bytes, offset, tag)
            && later.header.sequence > end.sequence
            && later.header.mark > end.sequence
        {
            return corrupt(later.header.mark);
        }
    }
    Ok(())
}

/// Converts the log state to the core's recovery input, without entries.
pub(super) fn collect(state: &State) -> Recovered {
    let replica = |replica: &Replica| RecoveredReplica {
        omitted_through: Slot(0),
        omitted_bytes: 0,
        inviter: replica.inviter,
        replica: replica.name,
        hard_state: replica.hard,
        truncated: replica.truncated,
        entries: Vec::new(),
    };
    Recovered {
        node: state.node.clone(),
        votes: state.ledger.records().cloned().collect(),
        peers: state.peers.values().copied().collect(),
        replicas: state.replicas.values().map(replica).collect(),
        tombstones: state.tombstones.iter().cloned().collect(),
    }
}
