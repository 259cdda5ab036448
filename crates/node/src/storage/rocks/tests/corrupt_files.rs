//! Tests with corrupt files. Each test runs on a tiny store and on a store with more than 16 SST files, because RocksDB
//! checks only 16 files when it opens.

use super::*;
use std::fs::File;
use std::path::PathBuf;
use tempfile::TempDir;

const KEYS_PER_TABLE: u64 = 20;

/// A closed store with ingested tables in the last level, and two level 0 tables that overlap all of them.
struct Sample {
    directory: TempDir,
    keys: u64,
}

fn samples() -> [Sample; 2] {
    [1, 20].map(|tables| {
        let directory = tempfile::tempdir().unwrap();
        let store = open(directory.path());
        for table in 0..tables {
            store.load(&pairs(table * KEYS_PER_TABLE..(table + 1) * KEYS_PER_TABLE)).unwrap();
        }
        for _ in 0..2 {
            fill(&store, "a", KEYS_PER_TABLE);
            put(&store, &[("z", "1")]);
            store.flush().unwrap();
        }
        assert_eq!(store.statistics().files_per_level, [2, 0, 0, 0, 0, 0, tables]);
        Sample { directory, keys: tables * KEYS_PER_TABLE }
    })
}

impl Sample {
    fn copy(&self) -> TempDir {
        let copy = tempfile::tempdir().unwrap();
        std::fs::create_dir(copy.path().join(INGEST_DIRECTORY)).unwrap();
        for file in files(self.directory.path(), "").iter().filter(|file| file.is_file()) {
            std::fs::copy(file, copy.path().join(file.file_name().unwrap())).unwrap();
        }
        copy
    }

    /// Calls `test` with a fresh copy of the store for each of its tables.
    fn for_each_table(&self, test: impl Fn(&Path, &Path)) {
        for table in files(self.directory.path(), ".sst") {
            let copy = self.copy();
            test(copy.path(), &copy.path().join(table.file_name().unwrap()));
        }
    }
}

fn remove(file: &Path) {
    std::fs::remove_file(file).unwrap();
}

fn truncate(file: &Path) {
    File::options().write(true).open(file).unwrap().set_len(1000).unwrap();
}

fn manifest(store: &Path) -> PathBuf {
    store.join(std::fs::read_to_string(store.join("CURRENT")).unwrap().trim())
}

#[track_caller]
fn assert_refused(store: &Path, reason: &str) {
    let opened = RocksStore::open(store, &small()).map(drop);
    assert!(matches!(&opened, Err(StoreError::Corrupt(text)) if text.contains(reason)), "{reason}: {opened:?}");
}

#[test]
fn missing_or_truncated_table_is_detected_on_open() {
    for sample in samples() {
        for damage in [remove, truncate] {
            sample.for_each_table(|store, table| {
                damage(table);
                assert_refused(store, table.to_str().unwrap());
            });
        }
    }
}

#[test]
fn missing_manifest_is_detected_on_open() {
    let damages: [(fn(&Path), _); 3] = [
        (|store| remove(&manifest(store)), "MANIFEST"),
        (|store| remove(&store.join("CURRENT")), "CURRENT"),
        (|store| std::fs::write(store.join("CURRENT"), "MANIFEST-99").unwrap(), "CURRENT"),
    ];
    for sample in samples() {
        for (damage, reason) in damages {
            let copy = sample.copy();
            damage(copy.path());
            assert_refused(copy.path(), reason);
        }
    }
}

#[test]
fn interrupted_ingestion_is_restored() {
    for sample in samples() {
        sample.for_each_table(|store, table| {
            // Simulate a failed manifest fsync during an ingestion. The manifest lists the SST file, but the file
            // exists only under its name in the ingest directory.
            let other_name = store.join(INGEST_DIRECTORY).join(INGEST_FILE);
            std::fs::rename(table, &other_name).unwrap();
            assert_eq!(keys(&open(store), "t", "u").len() as u64, sample.keys);
            remove(table);
            std::fs::write(&other_name, noise(1, 100_000)).unwrap();
            assert_refused(store, ".sst");
            assert!(!table.exists(), "a different file must not replace the table");
        });
    }
}

#[test]
fn runtime_loss_of_a_table_is_fatal_and_persisted() {
    type Access = fn(&RocksStore, u64) -> Result<(), StoreError>;
    let accesses: [Access; 4] = [
        |store, keys| pairs(0..keys).iter().try_for_each(|(key, _)| store.get(key).map(drop)),
        |store, keys| pairs(0..keys).iter().try_for_each(|(key, _)| store.view().get(key).map(drop)),
        |store, _| store.scan(b"t", b"u", &mut |_, _| Visit::Continue),
        |store, _| {
            store.inner.db.compact_range(None::<&[u8]>, None::<&[u8]>);
            if store.fatal_error().is_none() {
                store.await_damage();
            }
            store.flush()
        },
    ];
    let [tiny, large] = samples();
    // Deleting an SST file is not tested on the tiny store. RocksDB keeps all files of that store open, so a deleted
    // file would stay readable.
    let cases: [(_, fn(&Path)); 3] = [(&tiny, truncate), (&large, truncate), (&large, remove)];
    let settings = RocksSettings { max_open_files: opening::MIN_OPEN_FILES, ..small() };
    for (sample, damage) in cases {
        for access in accesses {
            let copy = sample.copy();
            let store = RocksStore::open(copy.path(), &settings).unwrap();
            files(copy.path(), ".sst").iter().for_each(|table| damage(table));
            assert_eq!(store.fatal_error(), None);
            let result = access(&store, sample.keys);
            assert!(matches!(result, Err(StoreError::Corrupt(_))), "{result:?}");
            assert_eq!(store.fatal_error(), result.err(), "the process must exit");
            drop(store);
            assert_refused(copy.path(), "DAMAGED");
        }
    }
}
