//! From a directory to an open database: its tuning, and what is wrong with a directory that is none.

use super::shape::Shape;
use super::{LOAD_FOLDER, LOADED, RocksSettings, damage, format, store_error};
use crate::storage::folders;
use rocksdb::statistics::StatsLevel;
use rocksdb::{BlockBasedOptions, Cache, DB, DBCompressionType, DataBlockIndexType, LogLevel, Options};
use scatter_core::store::StoreError;
use std::path::{Path, PathBuf};

pub(super) const LEVELS: usize = 7;
/// The size of a memtable's filter beside its own: 16 bits for a record of 200 bytes.
const MEMTABLE_FILTER_SHARE: f64 = 0.01;
/// Out of reach of the limits at which writes are held back before they reach RocksDB.
const NEVER: i32 = 1000;
/// The lowest limit on open files that RocksDB accepts.
pub(super) const MIN_OPEN_FILES: i32 = 20;

/// Opens the database in `path`, or begins one there.
pub(super) fn open(options: &Options, path: &Path) -> Result<DB, StoreError> {
    folders::create(path).map_err(|error| StoreError::Failed(format!("cannot create {}: {error}", path.display())))?;
    format::claim(path)?;
    damage::refuse(path)?;
    refuse_headless(path)?;
    let attempt = || check_tables(path).and_then(|()| Ok(DB::open(options, path)?));
    let opened = attempt().or_else(|error| match put_back(path, &error) {
        // The file may be another table. Its size is checked now, and its unique id when RocksDB first reads it.
        Some(table) => attempt().inspect_err(|_| drop(std::fs::remove_file(table))),
        None => Err(error),
    });
    opened.map_err(|error| open_error(path, error))
}

/// Checks that every table in the manifest can be opened and has its recorded size. RocksDB checks at most 16 tables.
/// Errors are worded like RocksDB's, so that both are classified alike.
///
/// The manifest is opened read-only, because a compaction would race with the check and with [`put_back`]. That takes
/// no lock: the node already holds the lock of its log.
fn check_tables(path: &Path) -> Result<(), String> {
    if !path.join("CURRENT").exists() {
        return Ok(());
    }
    let mut options = Options::default();
    options.set_max_open_files(MIN_OPEN_FILES);
    options.set_skip_stats_update_on_db_open(true);
    let tables = DB::open_for_read_only(&options, path, false)?.live_files()?;
    for table in tables {
        let file = path.join(table.name.trim_start_matches('/'));
        let found = std::fs::File::open(&file).and_then(|file| file.metadata());
        let size = found.map_err(|error| format!("IO error: cannot open {}: {error}", file.display()))?.len();
        if size != table.size as u64 {
            return Err(format!("Corruption: {} has {size} bytes instead of {}", file.display(), table.size));
        }
    }
    Ok(())
}

/// Puts a table back that was being loaded when the manifest could not be synced: RocksDB has removed it, and the manifest may
/// tell of it all the same. `error` says what is missing. Returns where it is.
fn put_back(path: &Path, error: &str) -> Option<PathBuf> {
    let names = error.match_indices(".sst").filter_map(|(end, _)| error[..end].rsplit('/').next());
    let mut numbers = names.filter(|name| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_digit()));
    let missing =
        numbers.find_map(|number| Some(path.join(format!("{number}.sst"))).filter(|table| !table.exists()))?;
    std::fs::hard_link(path.join(LOAD_FOLDER).join(LOADED), &missing).ok()?;
    tracing::warn!(table = %missing.display(), "a table that was being loaded when the disk failed is put back");
    Some(missing)
}

/// The tuning: for two cores shared with everything else, one writer, point reads, small values, bounded memory.
pub(super) fn options(settings: &RocksSettings, shape: &Shape, cache: &Cache) -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_block_size(8 << 10);
    table.set_bloom_filter(10.0, false);
    table.set_data_block_index_type(DataBlockIndexType::BinaryAndHash);
    // In the cache, so that the setting bounds them too.
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table.set_format_version(6);

    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_block_based_table_factory(&table);
    shape.set(&mut options);
    // A read of a key that is not in a memtable does not search it.
    options.set_memtable_whole_key_filtering(true);
    options.set_memtable_prefix_bloom_ratio(MEMTABLE_FILTER_SHARE);
    options.set_max_write_buffer_number(NEVER);
    options.set_level_zero_slowdown_writes_trigger(NEVER);
    options.set_level_zero_stop_writes_trigger(NEVER);
    options.set_soft_pending_compaction_bytes_limit(0);
    options.set_hard_pending_compaction_bytes_limit(0);
    // One thread applies: the lock-free insert would cost it and help nobody.
    options.set_allow_concurrent_memtable_write(false);
    options.set_enable_write_thread_adaptive_yield(false);
    // One flush at a time: once the error of one is taken back, RocksDB would remove the table of another beside it, and count it as stored.
    #[expect(deprecated, reason = "nothing else bounds flushes alone")]
    {
        options.set_max_background_flushes(1);
        options.set_max_background_compactions(settings.background_jobs.saturating_sub(1).max(1));
    }
    options.set_max_open_files(settings.most_open_files);
    options.set_level_compaction_dynamic_level_bytes(true);
    // What is young is read and rewritten soon; what is deep stays.
    let levels: [DBCompressionType; LEVELS] =
        std::array::from_fn(|level| if level == 0 { DBCompressionType::None } else { DBCompressionType::Lz4 });
    options.set_compression_per_level(&levels);
    // Table files are handed to the disk as they grow, so that no sync of the log queues behind a whole one.
    options.set_bytes_per_sync(1 << 20);
    options.set_log_level(LogLevel::Warn);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(4 << 20);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options.enable_statistics();
    options.set_statistics_level(StatsLevel::ExceptHistogramOrTimers);
    options
}

/// RocksDB takes a directory without `CURRENT` for an empty one and would begin anew beside the files of the old store. Without
/// tables nothing was ever stored there: it was not begun to the end.
fn refuse_headless(path: &Path) -> Result<(), StoreError> {
    let failed = |error: std::io::Error| StoreError::Failed(format!("cannot list {}: {error}", path.display()));
    if path.join("CURRENT").exists() {
        return Ok(());
    }
    for entry in std::fs::read_dir(path).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        let name = name.to_string_lossy();
        if name.ends_with(".sst") {
            return Err(StoreError::Damaged(format!("{} holds {name} but no CURRENT", path.display())));
        }
    }
    Ok(())
}

fn open_error(path: &Path, text: String) -> StoreError {
    // Files that the store's own records name and that are not there.
    let is_missing = text.contains("No such file or directory");
    match store_error(text) {
        StoreError::Failed(text) if text.contains("lock") && text.contains("LOCK") => {
            StoreError::Failed(format!("{} is in use by another process: {text}", path.display()))
        }
        StoreError::Failed(text) if is_missing => StoreError::Damaged(format!("{}: {text}", path.display())),
        other => other,
    }
}
