mod corrupt_files;
mod damaged_blocks;
mod read_hints;

use super::*;

fn small() -> RocksSettings {
    RocksSettings { cache_bytes: 1 << 20, memtables: Memtables::Fixed(256 << 10), ..RocksSettings::default() }
}

fn open(path: &Path) -> RocksStore {
    RocksStore::open(path, &small()).expect("the store opens")
}

fn put(store: &RocksStore, pairs: &[(&str, &str)]) {
    let mut batch = RocksBatch::default();
    for (key, value) in pairs {
        batch.put(key.as_bytes(), value.as_bytes());
    }
    store.write(batch).unwrap();
}

fn get(from: &impl Read, key: &str) -> Option<String> {
    from.get(key.as_bytes()).unwrap().map(|value| String::from_utf8(value.to_vec()).unwrap())
}

fn keys(from: &impl Read, start: &str, end: &str) -> Vec<String> {
    let mut found = Vec::new();
    from.scan(start.as_bytes(), end.as_bytes(), &mut |key, _| {
        found.push(String::from_utf8(key.to_vec()).unwrap());
        Visit::Continue
    })
    .unwrap();
    found
}

/// Returns incompressible bytes, so that file sizes are predictable.
fn noise(seed: u64, length: usize) -> Vec<u8> {
    use rand::{Rng, SeedableRng, rngs::SmallRng};
    let mut bytes = vec![0; length];
    SmallRng::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes
}

fn fill(store: &RocksStore, prefix: &str, count: u64) {
    for number in 0..count {
        let mut batch = RocksBatch::default();
        batch.put(format!("{prefix}{number:06}").as_bytes(), &noise(number, 1000));
        store.write(batch).unwrap();
    }
}

fn files(path: &Path, suffix: &str) -> Vec<std::path::PathBuf> {
    let all = std::fs::read_dir(path).unwrap().map(|file| file.unwrap().path());
    all.filter(|path| path.to_string_lossy().ends_with(suffix)).collect()
}

#[test]
fn batches_read_back_and_scans_keep_their_bounds() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    put(&store, &[("a", "1"), ("b", "2"), ("c", "3"), ("d", "4")]);
    assert_eq!(get(&store, "b").as_deref(), Some("2"));
    assert_eq!(get(&store, "x"), None);
    assert_eq!(keys(&store, "b", "d"), ["b", "c"]);
    assert_eq!(keys(&store, "d", "b"), Vec::<String>::new());
    let mut seen = 0;
    store
        .scan(b"a", b"z", &mut |_, _| {
            seen += 1;
            if seen == 2 { Visit::Stop } else { Visit::Continue }
        })
        .unwrap();
    assert_eq!(seen, 2);

    let mut batch = RocksBatch::default();
    batch.delete_range(b"a", b"c");
    batch.delete_range(b"z", b"a");
    batch.put(b"b", b"again");
    batch.delete(b"d");
    store.write(batch).unwrap();
    assert_eq!(keys(&store, "a", "z"), ["b", "c"]);
}

#[test]
fn view_is_immutable_and_outlives_store() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    put(&store, &[("a", "1"), ("b", "2")]);
    let view = store.view();
    put(&store, &[("a", "9"), ("c", "3")]);
    let mut batch = RocksBatch::default();
    batch.delete_range(b"a", b"z");
    store.write(batch).unwrap();
    store.flush().unwrap();
    assert_eq!(get(&store, "a"), None);
    drop(store);
    let view = std::thread::spawn(move || {
        assert_eq!(get(&view, "a").as_deref(), Some("1"));
        assert_eq!(keys(&view, "a", "z"), ["a", "b"]);
        view
    })
    .join()
    .unwrap();
    // The view still holds the directory lock.
    assert!(RocksStore::open(directory.path(), &small()).is_err());
    drop(view);
    open(directory.path());
}

#[test]
fn crash_keeps_flushed_batches_and_prefix_of_later_ones() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    for number in 0..10 {
        put(&store, &[(&format!("data{number}"), "x"), ("applied", &number.to_string())]);
    }
    store.flush().unwrap();
    fill(&store, "bulk", 2000);
    for number in 10..20 {
        put(&store, &[(&format!("data{number}"), "x"), ("applied", &number.to_string())]);
    }
    // Simulate a crash by copying the files. No compaction may delete files during the copy.
    store.inner.db.wait_for_compact(&rocksdb::WaitForCompactOptions::default()).unwrap();
    let crashed = tempfile::tempdir().unwrap();
    copy_files(directory.path(), crashed.path());
    let store = open(crashed.path());
    let applied: u64 = get(&store, "applied").expect("flushed").parse().unwrap();
    assert!(applied >= 9);
    assert_eq!(keys(&store, "data", "datb").len() as u64, applied + 1, "data and applied mark agree");
}

/// Copies the manifest and SST files of an open store.
fn copy_files(from: &Path, to: &Path) {
    // Copy CURRENT and the manifest first. SST files are added but not removed during the copy, so every file listed in
    // the copied manifest gets copied too.
    let mut paths: Vec<_> = std::fs::read_dir(from).unwrap().map(|file| file.unwrap().path()).collect();
    paths.sort_by_key(|path| path.extension().is_some_and(|extension| extension == "sst"));
    for path in paths {
        let name = path.file_name().unwrap();
        if name != "LOCK" {
            match std::fs::copy(&path, to.join(name)) {
                // RocksDB can delete an obsolete file during the copy, so a missing file is ignored. If the file was
                // still needed, the test fails when it opens the copy.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                copied => drop(copied.unwrap()),
            }
        }
    }
}

fn compact_all(store: &RocksStore) {
    store.flush().unwrap();
    // Move all files out of level 0, where they cannot be deleted by range.
    store.inner.db.compact_range(None::<&[u8]>, None::<&[u8]>);
}

/// Waits until all compactions have finished, because a file cannot be deleted while a compaction uses it.
fn wait_for_compactions(store: &RocksStore) {
    store.inner.db.wait_for_compact(&rocksdb::WaitForCompactOptions::default()).unwrap();
}

/// Disables automatic compactions, which would pin their input files.
fn disable_compactions(store: &RocksStore) {
    store.inner.db.set_options(&[("disable_auto_compactions", "true")]).unwrap();
    wait_for_compactions(store);
}

fn drop_all(store: &RocksStore, start: &str, end: &str) {
    let mut batch = RocksBatch::default();
    batch.drop_range(start.as_bytes(), end.as_bytes());
    store.write(batch).unwrap();
}

/// Fills one memtable inside each of `depth` nested scans. Each scan pins the memtable that it started with.
fn write_inside_of_scans(store: &RocksStore, depth: u64) {
    fill(store, &format!("depth{depth}/"), 300);
    store.flush().unwrap();
    if depth > 0 {
        put(store, &[("a", "1")]);
        let mut visit = |_: &[u8], _: &[u8]| {
            write_inside_of_scans(store, depth - 1);
            Visit::Stop
        };
        store.scan(b"a", b"b", &mut visit).unwrap();
    }
}

/// Fails if `write` blocks. Returns only after the store is closed, because closing it during RocksDB's exit handlers
/// aborts the process.
fn expect_unblocked(store: RocksStore, write: fn(&RocksStore)) {
    let (ended, end) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        write(&store);
        ended.send(store).unwrap();
    });
    end.recv_timeout(Duration::from_secs(60)).expect("writes are not blocked");
}

#[test]
fn pinned_memtables_do_not_block_writes() {
    let directory = tempfile::tempdir().unwrap();
    expect_unblocked(open(directory.path()), |store| write_inside_of_scans(store, 6));
}

#[test]
fn value_larger_than_memtable_does_not_block_writes() {
    let directory = tempfile::tempdir().unwrap();
    expect_unblocked(open(directory.path()), |store| {
        for (key, length) in [(b"a", 1 << 20), (b"b", 64 << 10), (b"c", 64 << 10)] {
            let mut batch = RocksBatch::default();
            batch.put(key, &noise(1, length));
            store.write(batch).unwrap();
        }
    });
}

#[test]
fn dropped_range_is_hidden_at_once_and_reclaimed_after_last_view() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    fill(&store, "t1/", 3000);
    fill(&store, "t2/", 100);
    compact_all(&store);
    disable_compactions(&store);
    let before = store.statistics().file_bytes;
    assert!(before > 3 << 20, "{before}");
    let view = store.view();
    drop_all(&store, "t1/", "t10");
    assert_eq!(keys(&store, "t1/", "t10"), Vec::<String>::new());
    store.reclaim(1 << 20, &mut |_| panic!("a view still pins the range")).unwrap();
    assert_eq!(keys(&view, "t1/", "t10").len(), 3000);
    drop(view);

    let mut slices = Vec::new();
    store.reclaim(1 << 20, &mut |bytes| slices.push(bytes)).unwrap();
    assert!(slices.len() > 2 && slices.iter().all(|bytes| *bytes <= 1 << 20), "{slices:?}");
    let statistics = store.statistics();
    assert_eq!((statistics.reclaimable_bytes, statistics.reclaimed_bytes), (0, slices.iter().sum()));
    assert!(statistics.file_bytes < before / 3, "{} of {before}", statistics.file_bytes);
    assert_eq!(keys(&store, "t1/", "t10"), Vec::<String>::new());
    assert_eq!(keys(&store, "t2/", "t20").len(), 100);
    store.reclaim(1 << 20, &mut |_| panic!("nothing is left to reclaim")).unwrap();
}

#[test]
fn dropped_keys_in_shared_files_are_compacted_only_if_space_is_short() {
    for is_in_last_level in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let store = RocksStore::open(directory.path(), &RocksSettings::default()).unwrap();
        disable_compactions(&store);
        fill(&store, "t1/", 1000);
        put(&store, &[("t0", "kept"), ("t2", "kept")]);
        store.flush().unwrap();
        if is_in_last_level {
            compact_all(&store);
        }
        drop_all(&store, "t1/", "t10");
        store.reclaim(1 << 20, &mut |_| panic!("the only file has live keys")).unwrap();
        store.compact_leftovers(2 << 20, &mut |_| panic!("the disk has enough space")).unwrap();
        assert!(store.statistics().file_bytes > 1_000_000);
        store.compact_leftovers(100_000, &mut |_| {}).unwrap();
        assert!(store.statistics().file_bytes < 100_000, "{:?}", store.statistics());
        assert_eq!(keys(&store, "t", "u"), ["t0", "t2"]);
        store.compact_leftovers(100_000, &mut |_| panic!("nothing is left")).unwrap();
    }
}

#[test]
fn reclamation_resumes_after_crash() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    fill(&store, "t1/", 3000);
    put(&store, &[("t10", "kept"), ("t0", "kept")]);
    compact_all(&store);
    let before = store.statistics().file_bytes;
    // Disable compactions, because they could delete files while the test copies the store.
    disable_compactions(&store);
    drop_all(&store, "t1/", "t10");
    // Simulate a crash after the first slice.
    let crashed = tempfile::tempdir().unwrap();
    let mut slices = 0;
    store
        .reclaim(512 << 10, &mut |_| {
            slices += 1;
            if slices == 1 {
                copy_files(directory.path(), crashed.path());
            }
        })
        .unwrap();
    assert!(slices > 3);
    drop(store);

    let store = open(crashed.path());
    assert_eq!(keys(&store, "t", "u"), ["t0", "t10"], "the tombstone was flushed before any file was deleted");
    let left = store.statistics().file_bytes;
    assert!(left > before / 2, "{left} of {before}");
    store.reclaim_later(vec![(b"t1/".to_vec(), b"t10".to_vec())]);
    wait_for_compactions(&store);
    store.reclaim(1 << 20, &mut |_| {}).unwrap();
    assert!(store.statistics().file_bytes < before / 3);
    assert_eq!(keys(&store, "t", "u"), ["t0", "t10"]);
}

#[test]
fn reclamation_respects_rate_limit() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    fill(&store, "t1/", 2000);
    compact_all(&store);
    drop_all(&store, "t1/", "t10");
    wait_for_compactions(&store);
    let begun = Instant::now();
    reclaim::start(store.clone(), 1 << 20).unwrap();
    let wanted = 1 << 20;
    while store.statistics().reclaimed_bytes <= wanted {
        assert!(begun.elapsed() < Duration::from_secs(60));
        std::thread::sleep(Duration::from_millis(10));
    }
    assert!(begun.elapsed() > Duration::from_millis(1500), "{:?}", begun.elapsed());
}

#[test]
fn statistics_reflect_activity() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    fill(&store, "k", 1000);
    store.flush().unwrap();
    for _ in 0..2 {
        assert!(get_raw(&store, "k000500").is_some());
    }
    let view = store.view();
    let statistics = store.statistics();
    assert!(statistics.files_per_level.iter().sum::<u64>() > 0, "{statistics:?}");
    assert!(statistics.file_bytes > 500_000 && statistics.cache_hits > 0 && statistics.cache_misses > 0);
    assert!(statistics.flushed_bytes > 500_000 && statistics.views == 1 && !statistics.is_write_stopped);
    drop(view);
    assert_eq!(store.statistics().views, 0);
}

fn get_raw(store: &RocksStore, key: &str) -> Option<Bytes> {
    store.get(key.as_bytes()).unwrap()
}

#[test]
fn transient_and_format_errors_are_not_corruption() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    for text in
        ["IO error: While pread: 12.sst: Input/output error", "Corruption: Corrupt or unsupported format_version 99"]
    {
        store.inner.background.record_if_corrupt(&store_error(text));
    }
    drop(store);
    open(directory.path());
}

#[test]
fn locked_or_invalid_directory_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let _store = open(directory.path());
    match RocksStore::open(directory.path(), &small()).map(drop) {
        Err(StoreError::Failed(text)) => assert!(text.contains("in use"), "{text}"),
        other => panic!("{other:?}"),
    }
    let file = directory.path().join("file");
    std::fs::write(&file, "in the way").unwrap();
    match RocksStore::open(&file, &small()).map(drop) {
        Err(StoreError::Failed(text)) => assert!(text.contains("file"), "{text}"),
        other => panic!("{other:?}"),
    }
}

fn pairs(numbers: std::ops::Range<u64>) -> Vec<(Vec<u8>, Bytes)> {
    numbers.map(|number| (format!("t{number:06}").into_bytes(), noise(number, 1000).into())).collect()
}

#[test]
fn ingested_tables_survive_crash_and_need_no_compaction() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    put(&store, &[("s", "1"), ("u", "1")]);
    let view = store.view();
    for first in (0..2000).step_by(500) {
        store.load(&pairs(first..first + 500)).unwrap();
    }
    assert_eq!(keys(&store, "t", "u").len(), 2000);
    assert_eq!(store.get(b"t001234").unwrap().unwrap(), noise(1234, 1000));
    assert_eq!(keys(&view, "t", "u"), Vec::<String>::new());
    let statistics = store.statistics();
    assert_eq!((statistics.flushed_bytes, statistics.compaction_written_bytes), (0, 0));
    assert_eq!(statistics.files_per_level, [0, 0, 0, 0, 0, 0, 4]);
    drop(view);

    // Simulate a crash by copying the files. They are all on the last level, so no compaction deletes them.
    let copy = tempfile::tempdir().unwrap();
    for file in files(directory.path(), "") {
        if file.is_file() {
            std::fs::copy(&file, copy.path().join(file.file_name().unwrap())).unwrap();
        }
    }
    // Ingesting the same keys again, as happens after a crash, changes nothing.
    store.load(&pairs(250..750)).unwrap();
    assert_eq!(keys(&store, "t", "u").len(), 2000);
    drop(store);

    let store = open(copy.path());
    assert_eq!(keys(&store, "t", "u").len(), 2000);
    assert_eq!(get(&store, "s"), None, "a batch that was never flushed");
    disable_compactions(&store);
    let mut batch = RocksBatch::default();
    batch.drop_range(b"t", b"u");
    store.write(batch).unwrap();
    assert_eq!(keys(&store, "t", "u"), Vec::<String>::new());
    store.reclaim(1 << 20, &mut |_| {}).unwrap();
    assert!(store.statistics().file_bytes < 100 << 10);
}

#[test]
fn ingested_value_overrides_memtable() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    put(&store, &[("t000003", "earlier")]);
    store.load(&pairs(0..10)).unwrap();
    assert_eq!(store.get(b"t000003").unwrap().unwrap(), noise(3, 1000));
    assert_eq!(keys(&store, "t", "u").len(), 10);
}

#[test]
fn leftover_hard_link_does_not_corrupt_ingested_table() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    store.load(&pairs(0..500)).unwrap();
    let table = files(directory.path(), ".sst").pop().unwrap();
    std::fs::hard_link(table, directory.path().join(INGEST_DIRECTORY).join(INGEST_FILE)).unwrap();
    store.load(&pairs(500..1000)).unwrap();
    drop(store);
    let store = open(directory.path());
    assert_eq!(keys(&store, "t", "u").len(), 1000);
    assert_eq!(store.get(b"t000123").unwrap().unwrap(), noise(123, 1000));
}

/// Creates directories with the names of the next SST files, so that flushes fail until the directories are removed.
fn block_table_names(path: &Path, numbers: std::ops::Range<u32>) -> Vec<std::path::PathBuf> {
    let names = numbers.map(|number| path.join(format!("{number:06}.sst"))).filter(|table| !table.exists());
    names.inspect(|table| std::fs::create_dir(table).unwrap()).collect()
}

#[test]
fn writes_are_rejected_before_failed_flushes_deadlock_store() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    let in_the_way = block_table_names(directory.path(), 1..1000);
    let write = |number: u32| {
        let mut batch = RocksBatch::default();
        batch.put(format!("k{number:04}").as_bytes(), b"1");
        store.write(batch)
    };
    // Bypass the retry delay after a failed flush.
    let flush = || store.inner.flush_once();
    let taken = (0..400).take_while(|number| write(*number).is_ok() && flush().is_err()).count();
    assert!((3..10).contains(&taken), "{taken} writes were accepted");
    assert!(matches!(write(1000), Err(StoreError::Failed(_))));
    assert_eq!(store.fatal_error(), None);
    in_the_way.iter().for_each(|table| std::fs::remove_dir(table).unwrap());
    flush().unwrap();
    write(1000).unwrap();
    assert!(keys(&store, "k", "l").len() > taken);
}

#[test]
fn writes_continue_when_compactions_are_skipped() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    // Simulate a disk that has no space for compactions.
    disable_compactions(&store);
    for number in 0..40 {
        put(&store, &[("k", &number.to_string())]);
        store.flush().unwrap();
    }
    expect_unblocked(store, |store| fill(store, "t", 100));
}

#[test]
fn interrupted_store_creation_is_retried() {
    let directory = tempfile::tempdir().unwrap();
    // RocksDB creates `CURRENT` from a temporary file. Put a directory at that file's path, so that the creation fails.
    let in_the_way = directory.path().join("000001.dbtmp");
    std::fs::create_dir(&in_the_way).unwrap();
    RocksStore::open(directory.path(), &small()).map(drop).unwrap_err();
    assert!(directory.path().join("MANIFEST-000001").exists() && !directory.path().join("CURRENT").exists());
    std::fs::remove_dir(in_the_way).unwrap();
    put(&open(directory.path()), &[("a", "1")]);
    assert_eq!(get(&open(directory.path()), "a").as_deref(), Some("1"));
}

#[test]
fn cache_miss_differs_from_missing_key() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    put(&store, &[("there", "1")]);
    let look = |store: &RocksStore, key: &str| {
        let memory = CacheReader::of(store);
        (get(&memory, key), memory.has_missed())
    };
    assert_eq!(look(&store, "there"), (Some("1".to_owned()), false));
    store.flush().unwrap();
    drop(store);
    let store = open(directory.path());
    assert_eq!(look(&store, "there"), (None, true));
    assert_eq!(get(&store, "there").as_deref(), Some("1"));
    assert_eq!(look(&store, "there"), (Some("1".to_owned()), false), "the previous read cached the block");
    assert_eq!(look(&store, "thereabouts"), (None, false));
}

#[test]
fn cached_reads_are_monotonic_during_writes() {
    use std::sync::atomic::AtomicU64;
    const WRITES: u64 = 20_000;
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    let written = AtomicU64::new(0);
    let write = |number: u64| {
        let mut batch = RocksBatch::default();
        batch.put(b"key", &number.to_be_bytes());
        store.write(batch).unwrap();
        written.store(number, Ordering::SeqCst);
    };
    write(0);
    let seen = AtomicU64::new(0);
    let read = || {
        loop {
            // Once a value has been read or acknowledged, no reader may see an older one.
            let min = seen.load(Ordering::SeqCst).max(written.load(Ordering::SeqCst));
            let memory = CacheReader::of(&store);
            let Some(found) = memory.get(b"key").unwrap() else {
                // Right after a flush, the value is only on disk.
                assert!(memory.has_missed(), "the key exists");
                store.get(b"key").unwrap().expect("the key exists");
                continue;
            };
            let number = u64::from_be_bytes(found[..].try_into().unwrap());
            assert!(number >= min, "{number} after {min}");
            seen.fetch_max(number, Ordering::SeqCst);
            if number == WRITES {
                return;
            }
        }
    };
    std::thread::scope(|threads| {
        for _ in 0..3 {
            threads.spawn(read);
        }
        (1..=WRITES).for_each(write);
    });
    assert!(store.statistics().row_cache_hits > 0);
}

#[test]
fn written_key_is_indexed_until_deleted() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    let recalled = |key: &str| store.cached_summary(key.as_bytes()).map(|summary| (summary.head, summary.length));
    put(&store, &[("a", "the first value"), ("b", "another value"), ("c", "yet another"), ("d", "the last of them")]);
    put(&store, &[("a", "a later value of it"), ("b", "short")]);
    store.faults().plan(&(0..1));
    let mut refused = RocksBatch::default();
    refused.put(b"a", b"never in the store");
    assert!(store.write(refused).is_err());
    let mut batch = RocksBatch::default();
    batch.delete(b"c");
    store.write(batch).unwrap();
    assert_eq!(["a", "b", "c", "d"].map(recalled), [Some((*b"a later v", 19)), None, None, Some((*b"the last ", 16))]);
    drop_all(&store, "b", "e");
    assert_eq!(["a", "d"].map(recalled), [Some((*b"a later v", 19)), None]);
}

#[test]
fn memtables_grow_while_the_store_is_open_but_not_after_a_failed_manifest() {
    let directory = tempfile::tempdir().unwrap();
    let store =
        RocksStore::open(directory.path(), &RocksSettings { memtables: Memtables::UpTo(32 << 20), ..small() }).unwrap();
    let min = store.needed_bytes();
    store
        .inner
        .background
        .load_failed("IO error: No space left on device: While appending to file: MANIFEST-000005".into());
    store.adapt_sizing_to(1 << 30, 1 << 40);
    assert_eq!(store.needed_bytes(), min);
    put(&store, &[("a", "1")]);
    store.flush().unwrap();
    while store.needed_bytes() == min {
        store.adapt_sizing_to(1 << 30, 1 << 40);
        std::thread::yield_now();
    }
    // The current memtable keeps its old size. Flush it to get a memtable of the new size.
    put(&store, &[("a", "2")]);
    store.flush().unwrap();
    let flushed = store.statistics().flushed_bytes;
    fill(&store, "k", 20_000);
    let statistics = store.statistics();
    assert!(statistics.memtable_bytes > 20_000_000 && statistics.flushed_bytes == flushed, "{statistics:?}");
}

#[test]
fn only_many_deletes_trigger_compaction() {
    let directory = tempfile::tempdir().unwrap();
    // The memtable is large enough that RocksDB does not compact by itself.
    let settings = RocksSettings { memtables: Memtables::Fixed(16 << 20), ..small() };
    let store = RocksStore::open(directory.path(), &settings).unwrap();
    fill(&store, "k", 8000);
    compact_all(&store);
    wait_for_compactions(&store);
    let remove = |numbers: std::ops::Range<u64>| {
        let mut batch = RocksBatch::default();
        numbers.for_each(|number| batch.delete(format!("k{number:06}").as_bytes()));
        store.write(batch).unwrap();
        store.flush().unwrap();
    };
    let before = store.statistics();
    remove(0..600);
    store.compact_if_many_tombstones(&mut 0);
    wait_for_compactions(&store);
    assert_eq!(store.statistics().compaction_written_bytes, before.compaction_written_bytes);
    remove(600..8000);
    drop(store);
    let store = RocksStore::open(directory.path(), &settings).unwrap();
    let deadline = Instant::now() + Duration::from_secs(120);
    while store.statistics().file_bytes > before.file_bytes / 2 {
        assert!(Instant::now() < deadline, "{:?}", store.statistics());
        store.compact_if_many_tombstones(&mut 0);
        wait_for_compactions(&store);
    }
}

#[test]
fn open_view_allows_only_one_compaction_of_tombstones() {
    let directory = tempfile::tempdir().unwrap();
    let store = RocksStore::open(directory.path(), &small()).unwrap();
    fill(&store, "k", 100);
    let (_view, mut batch, mut last_view) = (store.view(), RocksBatch::default(), 0);
    (0..100).for_each(|number| batch.delete(format!("k{number:06}").as_bytes()));
    store.write(batch).unwrap();
    store.flush().unwrap();
    assert!(store.compact_if_many_tombstones(&mut last_view));
    wait_for_compactions(&store);
    assert!(!store.compact_if_many_tombstones(&mut last_view));
    assert!(store.compact_if_many_tombstones(&mut 0), "the view has kept the tombstones");
}

#[test]
fn range_is_known_empty_unless_it_has_a_key_or_many_tombstones() {
    let directory = tempfile::tempdir().unwrap();
    let store = RocksStore::open(directory.path(), &small()).unwrap();
    fill(&store, "k", 1000);
    store.flush().unwrap();
    let (_keeps_tombstones, mut batch) = (store.view(), RocksBatch::default());
    (0..999).for_each(|number| batch.delete(format!("k{number:06}").as_bytes()));
    store.write(batch).unwrap();
    for (start, end, expected) in [
        ("l", "m", true),
        ("k000990", "k000999", true),
        ("k000990", "l", false),
        ("k", "k000999", false),
        ("k", "l", false),
    ] {
        assert_eq!(store.is_known_empty(start.as_bytes(), end.as_bytes()), expected, "{start}..{end}");
    }
}

#[test]
fn only_one_flush_runs_at_a_time() {
    let directory = tempfile::tempdir().unwrap();
    let _store = RocksStore::open(directory.path(), &RocksSettings { background_jobs: 16, ..small() }).unwrap();
    let mut paths = std::fs::read_dir(directory.path()).unwrap().map(|file| file.unwrap().path());
    let in_force = paths.find(|path| path.to_string_lossy().contains("OPTIONS-")).unwrap();
    let in_force = std::fs::read_to_string(in_force).unwrap();
    for line in ["max_background_flushes=1\n", "max_background_compactions=15\n"] {
        assert!(in_force.contains(line), "{line}");
    }
}

#[test]
fn obsolete_tables_stay_in_trash_until_reopen() {
    let directory = tempfile::tempdir().unwrap();
    let trashed = || files(directory.path(), ".sst.trash").len();
    let store = open(directory.path());
    fill(&store, "k", 8000);
    compact_all(&store);
    wait_for_compactions(&store);
    assert_eq!(trashed(), 0);
    // At 1 byte per second, deletion pauses for days after the first file.
    store.inner.trash.set_rate(1);
    fill(&store, "k", 8000);
    compact_all(&store);
    wait_for_compactions(&store);
    assert!(store.inner.trash.bytes() > 0);
    drop(store);
    assert!(trashed() > 0);
    let store = open(directory.path());
    assert_eq!((trashed(), keys(&store, "k", "l").len()), (0, 8000));
}

#[test]
fn a_large_manifest_is_rewritten() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    let manifest = || std::fs::read_to_string(directory.path().join("CURRENT")).unwrap();
    // The manifest records the first and the last key of each SST file.
    let (first, key) = (manifest(), "k".repeat(opening::MANIFEST_BYTES / 20));
    for round in 1..=15 {
        put(&store, &[(&key, &round.to_string())]);
        store.flush().unwrap();
    }
    assert_ne!(manifest(), first);
    drop(store);
    assert_eq!(get(&open(directory.path()), &key).as_deref(), Some("15"));
}
