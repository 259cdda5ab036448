//! Tests of segment recycling, rewriting, full disks, concurrent readers and directory locking.

use super::super::Space;
use super::super::directory::SegmentFile;
use super::super::format::RecordKind;
use super::*;
use scatter_core::group::{Configuration, Member, Role};
use scatter_core::types::ConfigurationVersion;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

#[test]
fn segments_are_recycled_and_the_log_stays_small() {
    let directory = scratch();
    let (mut log, _) = open(directory.path());
    let mut model = Model::default();
    append_to_both(&mut log, &mut model, &[create(1, 1, 0), node(1)]);
    for slot in 1..2000_u64 {
        append_to_both(&mut log, &mut model, &[accept(1, 1, slot, 1, 200), truncate(1, slot.saturating_sub(10))]);
    }
    assert!(log.last_id > 40, "{} segments started", log.last_id);
    assert!(log.disk_bytes() <= 6 * small().segment_bytes, "{} bytes", log.disk_bytes());
    drop(log);
    assert_eq!(open(directory.path()).1, model.recovered());
}

#[test]
fn recovery_reads_unapplied_entries_and_keeps_older_ones_readable() {
    let directory = scratch();
    let (mut log, _) = open(directory.path());
    let mut model = Model::default();
    append_to_both(&mut log, &mut model, &[create(1, 1, 3), create(2, 1, 0)]);
    for first in (4..400).step_by(3) {
        append_to_both(&mut log, &mut model, &[accept(1, 1, first, 3, 100)]);
    }
    drop(log);
    let reports = std::cell::RefCell::new(Vec::new());
    let progress = |read, all| reports.borrow_mut().push((read, all));
    let (log, recovered) = SegmentLog::recover_with_progress(directory.path(), small(), progress).unwrap();
    let files = reports.borrow().len();
    assert!(files > 3, "{files} files");
    assert_eq!(reports.into_inner(), (0..files).map(|read| (read, files)).collect::<Vec<_>>(), "one report per file");
    assert!(recovered.replicas.iter().all(|replica| replica.entries.is_empty()));
    let reader = log.reader();
    let slots = |applied| -> Vec<u64> {
        let found = reader.unapplied(GroupId(1), Slot(applied)).unwrap();
        found.iter().map(|(slot, _, _)| slot.0).collect()
    };
    // The last applied entry is included to show that the log has no gap before it.
    assert_eq!(slots(395), (395..=399).collect::<Vec<_>>());
    assert_eq!(slots(399), [399]);
    assert_eq!(slots(3), (4..=399).collect::<Vec<_>>());
    // The store is ahead of the log.
    assert_eq!(slots(400), [0; 0]);
    assert_eq!(reader.unapplied(GroupId(2), Slot(7)).unwrap(), []);
    let all = &model.recovered().replicas[0].entries;
    assert_eq!(&reader.read(GroupId(1), Slot(4), usize::MAX).unwrap(), all);
}

#[test]
fn oldest_tombstones_lose_their_configuration() {
    let directory = scratch();
    let settings = LogSettings { segment_bytes: 1 << 20, first_segment_bytes: 1 << 20, ..small() };
    let (mut log, _) = recover(directory.path(), settings).unwrap();
    let member = Member { node: NodeId(2), incarnation: Incarnation(2), role: Role::Voter, address: String::new() };
    let configuration = Configuration { version: ConfigurationVersion(2), members: vec![member] };
    let gone = |group| {
        let (replica, configuration) = (name(group, 1), Some(configuration.clone()));
        Write::Tombstone { replica, removed_by: Incarnation(2), merged: None, configuration }
    };
    log.append(&(1..=10_000).map(gone).collect::<Vec<_>>()).unwrap();
    log.sync().unwrap();
    drop(log);
    let tombstones = open(directory.path()).1.tombstones;
    assert_eq!(tombstones.len(), 10_000);
    let first_full = tombstones.iter().position(|gone| gone.configuration.is_some());
    assert_eq!(first_full, Some(10_000 - 8192));
}

#[test]
fn applied_slot_is_omitted_after_a_gap() {
    let directory = scratch();
    let (mut log, _) = open(directory.path());
    log.append(&[create(1, 1, 0), accept(1, 1, 1, 4, 10), accept(1, 1, 7, 4, 10)]).unwrap();
    log.sync().unwrap();
    let slots = |applied| -> Vec<u64> {
        let found = log.reader().unapplied(GroupId(1), Slot(applied)).unwrap();
        found.iter().map(|(slot, _, _)| slot.0).collect()
    };
    assert_eq!(slots(8), [9, 10]);
    assert_eq!(slots(5), [7, 8, 9, 10]);
    assert_eq!(slots(4), [4, 7, 8, 9, 10]);
}

#[test]
fn truncation_point_keeps_newest_bytes() {
    let directory = scratch();
    let (mut log, _) = open(directory.path());
    log.append(&[create(1, 1, 0)]).unwrap();
    for slot in 1..=50 {
        log.append(&[accept(1, 1, slot, 1, 1000)]).unwrap();
    }
    let reader = log.reader();
    assert_eq!(reader.truncation_point(GroupId(1), 60_000), None);
    assert_eq!(reader.truncation_point(GroupId(1), 10_900), Some(Slot(40)));
    assert_eq!(reader.truncation_point(GroupId(1), 0), Some(Slot(50)));
    assert_eq!(reader.truncation_point(GroupId(2), 0), None);
}

#[test]
fn idle_group_pins_no_segment() {
    let directory = scratch();
    let (mut log, _) = open(directory.path());
    let mut model = Model::default();
    append_to_both(&mut log, &mut model, &[create(1, 1, 0), create(2, 1, 0)]);
    append_to_both(&mut log, &mut model, &[accept(2, 3, 1, 4, 50)]);
    append_to_both(&mut log, &mut model, &[accept(2, 4, 3, 1, 50)]);
    for slot in 1..2000_u64 {
        append_to_both(&mut log, &mut model, &[accept(1, 1, slot, 1, 200), truncate(1, slot.saturating_sub(10))]);
    }
    let oldest = *log.state.lock().segments.keys().next().unwrap();
    assert!(oldest + 10 > log.last_id, "segment {oldest} of {} is still needed", log.last_id);
    let read = log.reader().read(GroupId(2), Slot(1), usize::MAX).unwrap();
    assert_eq!(read, model.recovered().replicas[1].entries);
    drop(log);
    assert_eq!(open(directory.path()).1, model.recovered());
}

/// Returns the number of read calls that this thread has made.
fn read_calls() -> u64 {
    let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    counters.lines().find_map(|line| line.strip_prefix("syscr: ")).unwrap().parse().unwrap()
}

#[test]
fn rewrites_and_replays_read_many_entries_at_once() {
    let directory = scratch();
    let settings = LogSettings { segment_bytes: 1 << 20, first_segment_bytes: 1 << 20, ..LogSettings::default() };
    let (mut log, _) = recover(directory.path(), settings).unwrap();
    let mut model = Model::default();
    append_to_both(&mut log, &mut model, &[create(1, 1, 0), create(2, 1, 0), create(3, 1, 0)]);
    for slot in 1..=500 {
        append_to_both(&mut log, &mut model, &[accept(2, 1, slot, 1, 50), accept(3, 1, slot, 1, 50)]);
    }
    let (before, first) = (read_calls(), log.last_id);
    for slot in 1..100_u64 {
        append_to_both(&mut log, &mut model, &[accept(1, 1, slot, 1, 100_000), truncate(1, slot - 1)]);
    }
    assert!(!log.state.lock().segments.contains_key(&first), "the idle groups' entries were not copied");
    assert_eq!(log.reader().unapplied(GroupId(2), Slot(0)).unwrap(), model.recovered().replicas[1].entries);
    let reads = read_calls() - before;
    assert!(reads < 50, "{reads} reads");
}

/// Fills twelve segments with live entries. No file is preallocated, as if a burst had outrun the preallocation.
fn log_after_burst(path: &Path) -> SegmentLog {
    let (mut log, _) = open(path);
    log.append(&[create(1, 1, 0)]).unwrap();
    for slot in 1.. {
        log.append(&[accept(1, 1, slot, 1, 200)]).unwrap();
        if log.last_id > 12 {
            break;
        }
    }
    log.sync().unwrap();
    log
}

#[test]
fn append_never_waits_for_a_file_of_the_full_size() {
    let directory = scratch();
    let log = log_after_burst(directory.path());
    let largest = log.state.lock().segments.values().map(|segment| segment.file.capacity).max();
    assert_eq!(largest, Some(small().first_segment_bytes));
}

#[test]
fn short_segments_are_not_copied_while_most_of_them_is_live() {
    let directory = scratch();
    let mut log = log_after_burst(directory.path());
    let before = log.sequence;
    log.maintain().unwrap();
    assert_eq!(log.sequence, before);
}

#[test]
fn group_with_long_log_pins_only_its_own_segments() {
    let directory = scratch();
    let (mut log, _) = open(directory.path());
    let mut model = Model::default();
    append_to_both(&mut log, &mut model, &[create(1, 1, 0), create(2, 1, 0)]);
    for slot in 1..100 {
        append_to_both(&mut log, &mut model, &[accept(2, 3, slot, 1, 200)]);
    }
    for slot in 1..2000_u64 {
        append_to_both(&mut log, &mut model, &[accept(1, 1, slot, 1, 200), truncate(1, slot.saturating_sub(10))]);
    }
    assert!(log.disk_bytes() <= 12 * small().segment_bytes, "{} bytes", log.disk_bytes());
    drop(log);
    assert_eq!(open(directory.path()).1, model.recovered());
}

#[test]
fn new_incarnation_does_not_recover_old_entries() {
    let directory = scratch();
    let (mut log, _) = open(directory.path());
    let mut model = Model::default();
    // An entry of group 2 keeps the first segment from being freed, so group 1's old entries remain in that file.
    append_to_both(
        &mut log,
        &mut model,
        &[create(1, 1, 0), create(2, 1, 0), accept(2, 1, 1, 1, 900), accept(1, 1, 1, 5, 10)],
    );
    for slot in 1..400_u64 {
        append_to_both(&mut log, &mut model, &[accept(2, 1, slot + 1, 1, 200), truncate(1, 0)]);
        if slot == 200 {
            append_to_both(&mut log, &mut model, &[tombstone(1, 1)]);
            append_to_both(&mut log, &mut model, &[create(1, 2, 0), accept(1, 9, 3, 1, 10)]);
        }
    }
    drop(log);
    assert_eq!(open(directory.path()).1, model.recovered());
}

#[test]
fn oversized_batch_gets_its_own_segment() {
    let directory = scratch();
    let (mut log, _) = open(directory.path());
    let mut model = Model::default();
    append_to_both(&mut log, &mut model, &[create(1, 1, 0)]);
    append_to_both(&mut log, &mut model, &[accept(1, 1, 1, 2, 100_000)]);
    append_to_both(&mut log, &mut model, &[accept(1, 1, 3, 1, 10)]);
    drop(log);
    assert_eq!(open(directory.path()).1, model.recovered());
}

#[test]
fn full_log_rejects_cleanly_and_recovers_by_truncation() {
    let directory = scratch();
    let settings = LogSettings { max_bytes: 24 << 10, ..small() };
    let (mut log, _) = recover(directory.path(), settings.clone()).unwrap();
    let mut model = Model::default();
    append_to_both(&mut log, &mut model, &[create(1, 1, 0)]);
    let mut slot = 1;
    let refused = loop {
        let writes = [accept(1, 1, slot, 1, 200)];
        match log.append(&writes) {
            Ok(()) => model.apply(&writes),
            Err(error) => break error,
        }
        log.sync().unwrap();
        log.maintain().unwrap();
        slot += 1;
        assert!(slot < 1000, "never full");
    };
    assert!(matches!(refused, LogError::NoSpace), "{refused}");
    assert!(slot > 30, "rejected at {slot}");
    assert!(log.space() < Space::Enough);
    // The rejected batch must be absent after a restart on the full disk.
    drop(log);
    let (mut log, recovered) = recover(directory.path(), settings.clone()).unwrap();
    assert_eq!(recovered, model.recovered());
    // A truncation is accepted, and afterwards normal writes are accepted again.
    let writes = [truncate(1, slot - 3), hard(1, 5, 5)];
    log.append_reserved(&writes).unwrap();
    model.apply(&writes);
    log.sync().unwrap();
    log.maintain().unwrap();
    for slot in slot..slot + 500 {
        append_to_both(&mut log, &mut model, &[accept(1, 1, slot, 1, 200), truncate(1, slot.saturating_sub(10))]);
    }
    assert_eq!(log.space(), Space::Enough);
    drop(log);
    assert_eq!(recover(directory.path(), settings).unwrap().1, model.recovered());
}

/// Appends entries of one group until the log rejects them. Returns the first rejected slot.
fn fill(log: &mut SegmentLog) -> u64 {
    log.append(&[create(1, 1, 0)]).unwrap();
    let mut slot = 1;
    while log.append(&[accept(1, 1, slot, 1, 200)]).is_ok() {
        log.sync().unwrap();
        log.maintain().unwrap();
        slot += 1;
        assert!(slot < 1000, "never full");
    }
    slot
}

/// Calls `append_reserved` on a full log until a new segment starts.
fn write_into_reserve(log: &mut SegmentLog, write: impl Fn(u64) -> Write) {
    let last = log.last_id;
    for round in 1.. {
        log.append_reserved(&[write(round)]).unwrap();
        if log.last_id > last {
            break;
        }
    }
    log.sync().unwrap();
}

fn full() -> LogSettings {
    LogSettings { max_bytes: 24 << 10, ..small() }
}

#[test]
fn used_reserve_is_restored_after_truncation() {
    for restarts in [false, true] {
        let directory = scratch();
        let (mut log, _) = recover(directory.path(), full()).unwrap();
        let slot = fill(&mut log);
        write_into_reserve(&mut log, |round| hard(1, round, 0));
        assert_eq!(log.space(), Space::Full);
        log.append_reserved(&[truncate(1, slot - 1)]).unwrap();
        log.sync().unwrap();
        if restarts {
            drop(log);
            log = recover(directory.path(), full()).unwrap().0;
        }
        log.maintain().unwrap();
        assert_eq!(log.space(), Space::Enough, "space is recovered without another write");
        log.append(&[accept(1, 1, slot, 1, 200)]).unwrap();
    }
}

#[test]
fn truncation_succeeds_when_live_entries_fill_reserve() {
    for restarts in [false, true] {
        let directory = scratch();
        let (mut log, _) = recover(directory.path(), full()).unwrap();
        let mut slot = fill(&mut log);
        while log.append_reserved(&[accept(1, 1, slot, 1, 20)]).is_ok() {
            slot += 1;
            assert!(slot < 1000, "never full");
        }
        while log.append_reserved(&[hard(1, 7, 0)]).is_ok() {}
        log.sync().unwrap();
        if restarts {
            drop(log);
            log = recover(directory.path(), full()).unwrap().0;
        }
        log.append_reserved(&[truncate(1, slot - 1)]).unwrap();
        log.sync().unwrap();
        log.maintain().unwrap();
        log.append(&[accept(1, 1, slot, 1, 200)]).unwrap();
        log.sync().unwrap();
        drop(log);
        let (_, recovered) = recover(directory.path(), full()).unwrap();
        assert_eq!(recovered.replicas[0].entries, [(Slot(slot), ballot(1), entry(slot, 1, 200))]);
    }
}

/// Creates a full log that has only one reserve file instead of two, as older releases did. The returned settings leave
/// space for little more than a checkpoint.
fn full_log_of_older_release(directory: &Path, uses_reserve: bool) -> (LogSettings, u64) {
    let (mut log, _) = recover(directory, full()).unwrap();
    let slot = fill(&mut log);
    if uses_reserve {
        write_into_reserve(&mut log, |round| hard(1, round, 0));
        log.append_reserved(&[truncate(1, slot - 1)]).unwrap();
        log.sync().unwrap();
    }
    drop(log);
    let unused = |path: &Path| {
        let bytes = std::fs::read(path).unwrap();
        path.extension().is_some_and(|extension| extension == "segment") && bytes.iter().all(|byte| *byte == 0)
    };
    let mut files = std::fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
    let removed = files.find(|path| unused(path)).expect("a file that was never used");
    std::fs::remove_file(removed).unwrap();
    let files = std::fs::read_dir(directory).unwrap().map(|file| file.unwrap());
    let segments = files.filter(|file| file.path().extension().is_some_and(|extension| extension == "segment"));
    let taken: u64 = segments.map(|file| file.metadata().unwrap().len()).sum();
    (LogSettings { max_bytes: taken + 1000, ..small() }, slot)
}

#[test]
fn full_log_of_older_release_recovers() {
    for uses_reserve in [false, true] {
        let directory = scratch();
        let (settings, slot) = full_log_of_older_release(directory.path(), uses_reserve);
        let (mut log, _) = recover(directory.path(), settings).unwrap();
        log.append_reserved(&[truncate(1, slot - 1)]).unwrap();
        log.sync().unwrap();
        log.maintain().unwrap();
        log.append(&[accept(1, 1, slot, 1, 200)]).unwrap();
    }
}

#[test]
fn normal_records_fit_after_large_one_was_rejected() {
    let directory = scratch();
    let (mut log, _) = recover(directory.path(), LogSettings { max_bytes: 64 << 10, ..small() }).unwrap();
    log.append(&[create(1, 1, 0)]).unwrap();
    log.sync().unwrap();
    let without_spare = log.disk_bytes();
    while log.disk_bytes() == without_spare {
        log.maintain().unwrap();
    }
    assert!(matches!(log.append(&[accept(1, 1, 1, 1, 100_000)]), Err(LogError::NoSpace)));
    assert_eq!(log.space(), Space::Low);
    let until = std::time::Instant::now() + std::time::Duration::from_secs(10);
    while log.space() < Space::Enough {
        assert!(std::time::Instant::now() < until, "normal records must fit again");
        std::thread::sleep(std::time::Duration::from_millis(20));
        log.maintain().unwrap();
    }
}

#[test]
fn reserve_grows_with_number_of_tombstones() {
    let directory = scratch();
    let settings = LogSettings { max_bytes: 64 << 10, ..small() };
    let (mut log, _) = recover(directory.path(), settings.clone()).unwrap();
    let mut model = Model::default();
    append_to_both(&mut log, &mut model, &[create(1, 1, 0)]);
    let mut group = 100;
    while (log.state.lock().checkpoint().len() as u64) < settings.reserve_bytes * 3 / 2 {
        append_to_both(&mut log, &mut model, &[create(group, 1, 0), tombstone(group, 1)]);
        group += 1;
    }
    drop(log);
    let (mut log, _) = recover(directory.path(), settings).unwrap();
    let mut slot = 1;
    while log.append(&[accept(1, 1, slot, 1, 200)]).is_ok() {
        log.sync().unwrap();
        log.maintain().unwrap();
        slot += 1;
        assert!(slot < 1000, "never full");
    }
    // Write more than fits in the active segment.
    for round in 0..8 {
        log.append_reserved(&[hard(1, round, 0)]).unwrap();
    }
    log.append_reserved(&[truncate(1, slot - 1)]).unwrap();
    log.sync().unwrap();
}

#[test]
fn batch_for_missing_replica_changes_nothing() {
    let directory = scratch();
    let (mut log, _) = open(directory.path());
    let mut model = Model::default();
    append_to_both(&mut log, &mut model, &[create(1, 1, 0), accept(1, 1, 1, 1, 10)]);
    for wrong in [hard(2, 1, 1), accept(2, 1, 1, 1, 10), truncate(2, 1)] {
        assert!(matches!(log.append(&[node(4), wrong]), Err(LogError::NoReplica { group: GroupId(2) })));
    }
    let gone = [tombstone(1, 1), hard(1, 1, 1)];
    assert!(matches!(log.append(&gone), Err(LogError::NoReplica { group: GroupId(1) })));
    // A tombstone of an earlier incarnation does not affect the current replica.
    append_to_both(&mut log, &mut model, &[create(1, 5, 7), tombstone(1, 3), hard(1, 1, 1)]);
    drop(log);
    assert_eq!(open(directory.path()).1, model.recovered());
}

#[test]
fn log_directory_is_locked() {
    let directory = scratch();
    let (log, _) = open(directory.path());
    let second = recover(directory.path(), small());
    assert!(matches!(second, Err(LogError::Locked { .. })), "{second:?}");
    drop(log);
    open(directory.path());
}

#[test]
fn unusable_directory_is_named_in_error() {
    let directory = scratch();
    let file = directory.path().join("file");
    std::fs::write(&file, "in the way").unwrap();
    for path in [file.clone(), file.join("log")] {
        let error = recover(&path, small()).expect_err("a file is in the way");
        assert!(matches!(error, LogError::Unwritable { .. }), "{error:?}");
        assert!(error.to_string().contains("file"), "{error}");
    }
}

#[test]
fn reading_ends_at_the_limit_at_gaps_and_at_the_end() {
    let directory = scratch();
    let (mut log, _) = open(directory.path());
    let mut model = Model::default();
    append_to_both(&mut log, &mut model, &[create(1, 1, 5), accept(1, 1, 6, 4, 100), accept(1, 2, 8, 4, 100)]);
    append_to_both(&mut log, &mut model, &[accept(1, 3, 20, 2, 100)]);
    let reader = log.reader();
    let read = |first, bytes| -> Vec<(u64, u64)> {
        let found = reader.read(GroupId(1), Slot(first), bytes).unwrap();
        found.iter().map(|(slot, ballot, _)| (slot.0, ballot.round)).collect()
    };
    assert_eq!(read(6, usize::MAX), [(6, 1), (7, 1), (8, 2), (9, 2), (10, 2), (11, 2)]);
    assert_eq!(read(7, 300), [(7, 1), (8, 2)]);
    assert_eq!(read(7, 0), [(7, 1)]);
    assert_eq!(read(5, usize::MAX), []);
    assert_eq!(read(12, usize::MAX), []);
    assert_eq!(read(21, usize::MAX), [(21, 3)]);
    assert_eq!(reader.read(GroupId(2), Slot(1), 100).unwrap(), []);
}

#[test]
fn concurrent_reader_never_sees_recycled_bytes() {
    let directory = scratch();
    let (mut log, _) = open(directory.path());
    log.append(&[create(1, 1, 0)]).unwrap();
    let (reader, stop) = (log.reader(), AtomicBool::new(false));
    let (newest, seen) = (AtomicU64::new(0), AtomicU64::new(0));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                let from = newest.load(Ordering::Relaxed).saturating_sub(30).max(1);
                for (slot, ballot, entry) in reader.read(GroupId(1), Slot(from), 5000).unwrap() {
                    assert_eq!(entry, super::entry(slot.0, ballot.round, 150));
                    seen.fetch_add(1, Ordering::Relaxed);
                }
            }
        });
        let mut slot = 1;
        while slot < 3000 || seen.load(Ordering::Relaxed) < 100 {
            log.append(&[accept(1, slot % 7, slot, 1, 150), truncate(1, slot.saturating_sub(40))]).unwrap();
            log.sync().unwrap();
            log.maintain().unwrap();
            newest.store(slot, Ordering::Relaxed);
            slot += 1;
        }
        stop.store(true, Ordering::Relaxed);
    });
}

/// Redirects writes to the active segment into `file`.
fn redirect(log: &mut SegmentLog, file: std::fs::File) {
    let active = log.active.as_mut().unwrap();
    let SegmentFile { path, capacity, is_copied, .. } = &*active.file;
    active.file = Arc::new(SegmentFile { file, path: path.clone(), capacity: *capacity, is_copied: *is_copied });
}

#[test]
fn enospc_in_preallocated_file_is_retried() {
    let directory = scratch();
    let (mut log, _) = open(directory.path());
    let mut model = Model::default();
    append_to_both(&mut log, &mut model, &[create(1, 1, 0), accept(1, 1, 1, 1, 100)]);
    // Simulate a full copy-on-write file system.
    let path = log.active.as_ref().unwrap().file.path.clone();
    let writable = |path: &Path| std::fs::OpenOptions::new().read(true).write(true).open(path).unwrap();
    redirect(&mut log, writable(Path::new("/dev/full")));
    let writes = [accept(1, 1, 2, 1, 100)];
    log.append(&writes).unwrap();
    model.apply(&writes);
    for _ in 0..3 {
        assert!(matches!(log.sync(), Err(LogError::NoSpace)));
        log.maintain().unwrap();
    }
    // A batch that needs a new segment is rejected entirely.
    assert!(matches!(log.append(&[accept(1, 1, 3, 1, 10_000)]), Err(LogError::NoSpace)));
    redirect(&mut log, writable(&path));
    log.sync().unwrap();
    append_to_both(&mut log, &mut model, &[accept(1, 1, 3, 1, 10_000)]);
    drop(log);
    assert_eq!(open(directory.path()).1, model.recovered());
}

#[test]
fn valid_undecodable_record_means_newer_release() {
    let directory = scratch();
    let (mut log, _) = open(directory.path());
    let mut model = Model::default();
    append_to_both(&mut log, &mut model, &[create(1, 1, 0), accept(1, 1, 1, 1, 100)]);
    let write = [0xee; 5];
    let mut frame = (write.len() as u32).to_le_bytes().to_vec();
    frame.extend(crc32fast::hash(&write).to_le_bytes());
    frame.extend(write);
    log.append_plain(RecordKind::Writes, &frame).unwrap();
    log.sync().unwrap();
    drop(log);
    let error = recover(directory.path(), small()).expect_err("the record cannot be decoded");
    assert!(matches!(error, LogError::UnknownRecord(_)), "{error}");
}

#[test]
fn read_error_is_not_corruption() {
    let directory = scratch();
    // Reading a directory as a file causes an ordinary I/O error. Reading past the end of a file counts as corruption,
    // because it means that data was lost.
    let segment = |path: &Path| SegmentFile {
        file: std::fs::File::open(path).unwrap(),
        path: path.to_owned(),
        capacity: 10,
        is_copied: false,
    };
    assert!(matches!(segment(directory.path()).read_at(0, 10), Err(LogError::Transient(_))));
    let file = directory.path().join("file");
    std::fs::write(&file, "short").unwrap();
    assert!(matches!(segment(&file).read_at(0, 10), Err(LogError::Corrupt(_))));
}
