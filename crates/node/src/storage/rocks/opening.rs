//! Opens RocksDB: its tuning options, and the integrity checks at startup.

use super::damage::Damage;
use super::failed_reads::{UNREADABLE, is_unreadable_table};
use super::sizing::Shape;
use super::{INGEST_DIRECTORY, INGEST_FILE, RocksSettings, corruption, format, metadata_copies, store_error};
use crate::storage::bad_pages::BadPages;
use crate::storage::directories;
use rocksdb::statistics::StatsLevel;
use rocksdb::{
    AsRawPtr, BlockBasedOptions, Cache, DB, DBCompressionType, DataBlockIndexType, LiveFile, LogLevel, Options,
};
use scatter_core::store::StoreError;
use std::path::{Path, PathBuf};

pub(super) const LEVELS: usize = 7;
/// The size of a memtable's Bloom filter relative to the memtable: 16 bits per 200-byte record.
const MEMTABLE_FILTER_SHARE: f64 = 0.01;
/// A stall threshold that RocksDB never reaches, because the write throttle acts earlier.
const NEVER: i32 = 1000;
/// The size from which RocksDB rewrites a manifest that consists mostly of obsolete records. Every flush and compaction
/// adds a record, and RocksDB's default is 1 GiB.
pub(super) const MANIFEST_BYTES: usize = 1 << 20;
/// The lowest limit on open files that RocksDB accepts.
pub(super) const MIN_OPEN_FILES: i32 = 20;

/// Opens or creates the database in `path`.
pub(super) fn open(options: &Options, path: &Path) -> Result<(DB, Damage), StoreError> {
    directories::create(path)
        .map_err(|error| StoreError::Failed(format!("cannot create {}: {error}", path.display())))?;
    format::record_format(path)?;
    corruption::check(path)?;
    check_current_file(path)?;
    for name in metadata_copies::list(path) {
        // Opening reports an inaccessible file, unless that file is obsolete.
        drop(metadata_copies::restore(path, &name));
    }
    let damage = Damage::load(path)?;
    loop {
        match open_checked(options, path) {
            // Opening reads the indexes of some SST files.
            Err(StoreError::Corrupt(what)) => {
                if damage.confine(&what, &list_tables(path, false).unwrap_or_default())? == 0 {
                    return Err(StoreError::Corrupt(what));
                }
            }
            Err(StoreError::Failed(what)) if is_unreadable_table(&what) => {
                match damage.confine(&what, &list_tables(path, false).unwrap_or_default()) {
                    Ok(0) => return Err(StoreError::Failed(what)),
                    Ok(_) => {}
                    Err(error) => return Err(if damage.is_unconfined() { StoreError::Corrupt(what) } else { error }),
                }
            }
            Err(StoreError::Failed(what)) if what.contains(UNREADABLE) && has_bad_manifest(path) => {
                return Err(StoreError::Corrupt(what));
            }
            opened => return Ok((opened?, damage)),
        }
    }
}

/// Returns true if the manifest, or the file that names it, stays unreadable on a working device.
fn has_bad_manifest(path: &Path) -> bool {
    let name = std::fs::read_to_string(path.join("CURRENT")).unwrap_or_else(|_| "CURRENT".to_owned());
    BadPages::find(&path.join(name.trim())).is_ok_and(|bad| bad.count() > 0)
}

fn open_checked(options: &Options, path: &Path) -> Result<DB, StoreError> {
    let attempt = || check_tables(path).and_then(|()| Ok(DB::open(options, path)?));
    let opened = attempt().or_else(|error| match restore_table(path, &error) {
        // The missing SST file was restored from the hard link that an ingestion left behind, but that link may belong
        // to a different file. The second attempt to open the store checks the file's size, and RocksDB checks its
        // unique ID on the first read.
        Some(table) => attempt().inspect_err(|_| drop(std::fs::remove_file(table))),
        None => Err(error),
    });
    opened.map_err(|error| open_error(path, error))
}

/// Checks that every SST file in the manifest can be opened and has its recorded size. RocksDB itself checks at most 16
/// files. The error messages imitate RocksDB's, so that `open_error` can classify them.
fn check_tables(path: &Path) -> Result<(), String> {
    if !path.join("CURRENT").exists() {
        return Ok(());
    }
    for table in list_tables(path, true)? {
        let file = path.join(table.name.trim_start_matches('/'));
        let found = std::fs::File::open(&file).and_then(|file| file.metadata());
        let size = found.map_err(|error| format!("IO error: cannot open {}: {error}", file.display()))?.len();
        if size != table.size as u64 {
            return Err(format!("Corruption: {} has {size} bytes instead of {}", file.display(), table.size));
        }
    }
    Ok(())
}

/// Returns the SST files in the manifest. If `is_strict` is set, a file that RocksDB cannot open is an error.
///
/// The database is opened read-only, because a compaction would race with the caller's use of the files. Read-only mode
/// does not lock the store, but the lock on the log directory already keeps other processes out.
pub(super) fn list_tables(path: &Path, is_strict: bool) -> Result<Vec<LiveFile>, rocksdb::Error> {
    let mut options = Options::default();
    options.set_max_open_files(MIN_OPEN_FILES);
    options.set_skip_stats_update_on_db_open(true);
    options.set_paranoid_checks(is_strict);
    DB::open_for_read_only(&options, path, false)?.live_files()
}

/// Restores the missing SST file named in `error`, and returns its path. The contents come from the hard link that a
/// failed ingestion left in the ingest directory.
///
/// If the manifest fsync fails during an ingestion, RocksDB deletes the SST file although the manifest may list it.
fn restore_table(path: &Path, error: &str) -> Option<PathBuf> {
    let names = error.match_indices(".sst").filter_map(|(end, _)| error[..end].rsplit('/').next());
    let mut numbers = names.filter(|name| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_digit()));
    let missing =
        numbers.find_map(|number| Some(path.join(format!("{number}.sst"))).filter(|table| !table.exists()))?;
    std::fs::hard_link(path.join(INGEST_DIRECTORY).join(INGEST_FILE), &missing).ok()?;
    tracing::warn!(table = %missing.display(), "restored an SST file whose ingestion was interrupted");
    Some(missing)
}

/// Returns options tuned for one writer, point reads, small values and bounded memory.
pub(super) fn options(settings: &RocksSettings, shape: &Shape, cache: &Cache) -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_block_size(8 << 10);
    table.set_bloom_filter(10.0, false);
    table.set_data_block_index_type(DataBlockIndexType::BinaryAndHash);
    // Keep indexes and filters in the block cache, so that the cache size bounds them too.
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // `table_file.rs` reads this format.
    table.set_format_version(6);

    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_block_based_table_factory(&table);
    shape.set(&mut options);
    // A Bloom filter lets reads skip memtables that do not contain the key.
    options.set_memtable_whole_key_filtering(true);
    options.set_memtable_prefix_bloom_ratio(MEMTABLE_FILTER_SHARE);
    options.set_max_write_buffer_number(NEVER);
    options.set_level_zero_slowdown_writes_trigger(NEVER);
    options.set_level_zero_stop_writes_trigger(NEVER);
    options.set_soft_pending_compaction_bytes_limit(0);
    options.set_hard_pending_compaction_bytes_limit(0);
    // Only the apply thread writes, so concurrent memtable inserts would be pure overhead.
    options.set_allow_concurrent_memtable_write(false);
    options.set_enable_write_thread_adaptive_yield(false);
    // Allow only one flush at a time. If one of two concurrent flushes failed and the store's event listener cleared
    // the error, data would be lost. RocksDB would delete the other flush's file but still consider that file's data
    // stored.
    let compactions = settings.background_jobs.saturating_sub(1).max(1);
    #[expect(deprecated, reason = "no other option limits flushes separately")]
    {
        options.set_max_background_flushes(1);
        options.set_max_background_compactions(compactions);
    }
    // Only one compaction can take files from level 0, so that compaction is divided among the threads.
    options.set_max_subcompactions(compactions.unsigned_abs());
    // An SST file with a cleared block has fewer records than it states. Replica checks find lost records instead.
    // SAFETY: the options are valid while they are borrowed.
    unsafe { librocksdb_sys::rocksdb_options_set_compaction_verify_record_count(options.as_raw_ptr(), 0) };
    options.set_compaction_readahead_size(2 << 20);
    options.set_max_open_files(settings.max_open_files);
    options.set_level_compaction_dynamic_level_bytes(true);
    // Level 0 is not compressed, because its files are soon read and rewritten.
    let levels: [DBCompressionType; LEVELS] =
        std::array::from_fn(|level| if level == 0 { DBCompressionType::None } else { DBCompressionType::Lz4 });
    options.set_compression_per_level(&levels);
    // Write SST files to disk incrementally, so that an fsync of the log never waits for a whole SST file.
    options.set_bytes_per_sync(1 << 20);
    options.set_max_manifest_file_size(MANIFEST_BYTES);
    options.set_log_level(LogLevel::Warn);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(4 << 20);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options.enable_statistics();
    options.set_statistics_level(StatsLevel::ExceptHistogramOrTimers);
    options
}

/// Fails if the directory has SST files but no `CURRENT` file, because RocksDB would create an empty database there. If
/// the directory has no SST files, a missing `CURRENT` file only means that the store's creation did not finish.
fn check_current_file(path: &Path) -> Result<(), StoreError> {
    let failed = |error: std::io::Error| StoreError::Failed(format!("cannot list {}: {error}", path.display()));
    if path.join("CURRENT").exists() {
        return Ok(());
    }
    for entry in std::fs::read_dir(path).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        let name = name.to_string_lossy();
        if name.ends_with(".sst") {
            return Err(StoreError::Corrupt(format!("{} holds {name} but no CURRENT", path.display())));
        }
    }
    Ok(())
}

fn open_error(path: &Path, text: String) -> StoreError {
    // A file that the store's metadata refers to is missing.
    let is_missing = text.contains("No such file or directory");
    match store_error(text) {
        StoreError::Failed(text) if text.contains("lock") && text.contains("LOCK") => {
            StoreError::Failed(format!("{} is in use by another process: {text}", path.display()))
        }
        StoreError::Failed(text) if is_missing => StoreError::Corrupt(format!("{}: {text}", path.display())),
        other => other,
    }
}
