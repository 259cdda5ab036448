//! Tests with one flipped bit in an SST file that hides older versions of its keys.

use super::*;
use scatter_core::store::RangeScan;
use tempfile::TempDir;

const KEYS: u64 = 2000;
const VICTIM: u64 = 1001;

fn key(number: u64) -> Vec<u8> {
    format!("t{number:06}").into_bytes()
}

/// The upper file overwrites the odd keys, and deletes the even ones.
fn current(number: u64) -> Option<Bytes> {
    (number % 2 == 1).then(|| noise(KEYS + number, 1000).into())
}

/// Returns a closed store, in whose level 0 file the bit at `place` is flipped.
fn damaged(has_versions: bool, place: impl Fn(&[u8]) -> usize) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let store = RocksStore::open(directory.path(), &RocksSettings::default()).unwrap();
    store.load(&pairs(0..KEYS)).unwrap();
    // An open view keeps two versions of each key in the file, which changes the format of the index.
    let mut views = Vec::new();
    for _ in 0..=u8::from(has_versions) {
        let mut batch = RocksBatch::default();
        for number in 0..KEYS {
            match current(number) {
                Some(value) => batch.put(&key(number), &value),
                None => batch.delete(&key(number)),
            }
        }
        store.write(batch).unwrap();
        views.push(store.view());
    }
    store.flush().unwrap();
    drop((views, store));
    let table = files(directory.path(), ".sst").into_iter().max().unwrap();
    let mut bytes = std::fs::read(&table).unwrap();
    let at = place(&bytes);
    bytes[at] ^= 1;
    std::fs::write(table, bytes).unwrap();
    directory
}

fn value_of(number: u64) -> impl Fn(&[u8]) -> usize {
    move |table| table.windows(32).position(|part| part == &current(number).unwrap()[..32]).unwrap()
}

/// Returns the number of lost keys. Every other key must have its current value.
fn lost_keys(store: &RocksStore) -> usize {
    let view = store.view();
    let is_lost = |number: &u64| {
        let (key, end) = (key(*number), key(number + 1));
        let mut scanned = [None, None, None];
        let [forward, reverse, live] = &mut scanned;
        let keep = |found: &mut Option<Bytes>, value: &[u8]| {
            *found = Some(Bytes::copy_from_slice(value));
            Visit::Stop
        };
        let scans = [
            view.scan_range(&key, &end, false, &mut |_, value| keep(forward, value)),
            view.scan_range(&key, &end, true, &mut |_, value| keep(reverse, value)),
            store.scan(&key, &end, &mut |_, value| keep(live, value)),
        ];
        let scans = scans.into_iter().zip(scanned).map(|(result, found)| result.map(|()| found));
        let head = view.get_heads(std::slice::from_ref(&key), usize::MAX).map(|it| it[0].clone().map(|it| it.bytes));
        let results: Vec<_> =
            scans.chain([head, view.get(&key), store.get(&key), DiskReader(store).get(&key)]).collect();
        assert!(results.iter().all(|it| *it == Ok(current(*number)) || *it == Err(StoreError::Damaged)), "{number}");
        results.contains(&Err(StoreError::Damaged))
    };
    (0..KEYS).filter(is_lost).count()
}

fn compact(store: &RocksStore) {
    store.inner.db.compact_range(None::<&[u8]>, None::<&[u8]>);
}

/// Checks that the same keys stay lost through a compaction and a restart, and returns their number.
fn confined_keys(store: RocksStore, directory: &Path) -> usize {
    let lost = lost_keys(&store);
    assert_eq!(store.get(&key(VICTIM)), Err(StoreError::Damaged));
    compact(&store);
    assert_eq!((store.statistics().files_per_level[0], store.fatal_error()), (0, None));
    put(&store, &[("z", "1")]);
    drop(store);
    assert_eq!(check_format(directory), Ok(Some(5)));
    assert_eq!(lost_keys(&open(directory)), lost);
    lost
}

#[test]
fn a_damaged_block_costs_only_its_keys() {
    let accesses: [fn(&RocksStore); 4] = [
        |store| assert_eq!(store.get(&key(VICTIM)), Err(StoreError::Damaged)),
        |store| assert_eq!(store.view().scan(b"t", b"u", &mut |_, _| Visit::Continue), Err(StoreError::Damaged)),
        |store| assert_eq!(scrubbing(|| store.view().get(&key(VICTIM))), Err(StoreError::Damaged)),
        |store| {
            compact(store);
            store.await_damage();
        },
    ];
    for (index, access) in accesses.into_iter().enumerate() {
        let directory = damaged(index % 2 == 1, value_of(VICTIM));
        let store = open(directory.path());
        access(&store);
        assert!((1..25).contains(&confined_keys(store, directory.path())), "access {index}");
    }
}

#[test]
fn a_damaged_index_costs_the_keys_of_its_file() {
    // The index directly precedes the properties.
    let directory = damaged(false, |table| {
        let properties = table.windows(8).position(|part| part == b"rocksdb.").unwrap();
        properties - 100
    });
    let store = open(directory.path());
    drop(store.get(&key(VICTIM)));
    assert_eq!(confined_keys(store, directory.path()) as u64, KEYS);
}

#[test]
fn a_crash_before_the_block_is_cleared_changes_nothing() {
    let directory = damaged(false, value_of(VICTIM));
    let table = files(directory.path(), ".sst").into_iter().max().unwrap();
    let before = std::fs::read(&table).unwrap();
    assert_eq!(open(directory.path()).get(&key(VICTIM)), Err(StoreError::Damaged));
    std::fs::write(table, before).unwrap();
    let store = open(directory.path());
    compact(&store);
    store.await_damage();
    assert_eq!(store.lost_spans().len(), 1);
    confined_keys(store, directory.path());
}

/// Returns a closed store whose only table has metadata, a value and a range tombstone, and the path of that table.
fn with_metadata_copy(metadata: &str) -> (TempDir, std::path::PathBuf) {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    let mut batch = RocksBatch::default();
    batch.delete_range(b"S", b"T");
    store.write(batch).unwrap();
    put(&store, &[("R", metadata), ("t", "value")]);
    store.stop_background_work();
    let table = files(directory.path(), ".sst").remove(0);
    (directory, table)
}

fn flip_bit(file: &Path, at: usize) {
    let mut bytes = std::fs::read(file).unwrap();
    bytes[at] ^= 1;
    std::fs::write(file, bytes).unwrap();
}

#[track_caller]
fn assert_whole(store: &RocksStore, metadata: &'static str) {
    assert_eq!([b"R", b"t"].map(|key| store.get(key)), [Ok(Some(metadata.into())), Ok(Some("value".into()))]);
    assert_eq!((store.fatal_error(), store.is_disk_failing(), store.lost_spans()), (None, false, Vec::new()));
}

#[test]
fn a_table_with_metadata_opens_whole_wherever_it_is_damaged() {
    let (directory, table) = with_metadata_copy("metadata");
    let intact = std::fs::read(&table).unwrap();
    // Every block is longer than the step.
    for at in (0..intact.len()).step_by(17) {
        std::fs::write(&table, &intact).unwrap();
        flip_bit(&table, at);
        assert_whole(&open(directory.path()), "metadata");
    }
}

#[test]
fn metadata_is_restored_while_the_store_is_open() {
    let accesses: [fn(&RocksStore); 3] = [
        |store| assert!(matches!(store.get(b"R"), Err(StoreError::Failed(_)))),
        |store| assert!(matches!(scrubbing(|| store.view().get(b"t")), Err(StoreError::Failed(_)))),
        |store| {
            put(store, &[("R2", "overlaps")]);
            compact(store);
            store.await_damage();
        },
    ];
    for access in accesses {
        let (directory, table) = with_metadata_copy("metadata");
        let store = open(directory.path());
        flip_bit(&table, 10);
        access(&store);
        assert_whole(&store, "metadata");
        put(&store, &[("R3", "overlaps")]);
        compact(&store);
        store.copy_metadata();
        let live = store.inner.db.live_files().unwrap().into_iter().map(|table| table.name[1..].to_owned());
        assert_eq!(metadata_copies::list(directory.path()), live.collect());
    }
}

#[test]
fn a_damaged_or_foreign_copy_is_never_written_back() {
    let copy = |store: &Path| files(&store.join("metadata-copies"), "").remove(0);
    let (other, _) = with_metadata_copy("METADATA");
    let changes: [&dyn Fn(&Path); 3] =
        [&|file| flip_bit(file, 40), &|file| std::fs::write(file, []).unwrap(), &|file| {
            std::fs::rename(copy(other.path()), file).unwrap()
        }];
    for change in changes {
        let (directory, _) = with_metadata_copy("metadata");
        let file = copy(directory.path());
        let intact = std::fs::read(&file).unwrap();
        change(&file);
        let store = open(directory.path());
        assert_whole(&store, "metadata");
        store.copy_metadata();
        assert_eq!(std::fs::read(file).unwrap(), intact);
    }
}

#[test]
fn opening_deletes_the_copy_of_a_missing_table() {
    let (directory, _) = with_metadata_copy("metadata");
    let copy = files(&directory.path().join("metadata-copies"), "").remove(0);
    let stale = copy.with_file_name("000099.copy");
    std::fs::copy(&copy, &stale).unwrap();
    drop(open(directory.path()));
    assert!(copy.exists() && !stale.exists());
}

#[test]
fn an_unreadable_copy_does_not_prevent_confinement() {
    let directory = damaged(false, value_of(VICTIM));
    for table in files(directory.path(), ".sst") {
        let copy = directory.path().join("metadata-copies").join(table.file_name().unwrap());
        std::fs::create_dir_all(copy.with_extension("copy")).unwrap();
    }
    let store = open(directory.path());
    assert!(store.get(&key(VICTIM)).is_err());
    assert_eq!(store.lost_spans().len(), 1);
}

#[test]
fn damaged_metadata_without_a_copy_is_not_confined() {
    let directory = tempfile::tempdir().unwrap();
    put(&open(directory.path()), &[("R", "metadata"), ("t", "value")]);
    let table = files(directory.path(), ".sst").remove(0);
    let mut bytes = std::fs::read(&table).unwrap();
    bytes[10] ^= 1;
    std::fs::write(&table, &bytes).unwrap();
    let accesses: [fn(&RocksStore); 2] = [
        |store| assert!(matches!(scrubbing(|| store.view().get(b"t")), Err(StoreError::Corrupt(_)))),
        |store| {
            put(store, &[("S", "overlaps")]);
            compact(store);
            store.await_damage();
        },
    ];
    for access in accesses {
        let store = open(directory.path());
        assert!(!store.is_disk_failing());
        access(&store);
        assert!(store.has_unconfined_damage() && store.is_disk_failing(), "the node must drain");
        assert_eq!(store.fatal_error(), None);
    }
    let store = open(directory.path());
    assert!(matches!(store.get(b"t"), Err(StoreError::Corrupt(_))) && store.fatal_error().is_some());
    assert_eq!(std::fs::read(table).unwrap(), bytes, "the file is set aside as it is");
}
