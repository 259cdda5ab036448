//! Collects the statistics of RocksDB and the store's caches for metrics.

use super::RocksStore;
use super::opening::LEVELS;
use rocksdb::properties as property;
use rocksdb::statistics::Ticker;
use std::sync::atomic::Ordering;

/// Store statistics for metrics. Counters start at zero when the store is opened.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub struct RocksStatistics {
    pub files_per_level: [u64; LEVELS],
    pub file_bytes: u64,
    pub live_data_bytes: u64,
    pub keys: u64,
    pub memtable_bytes: u64,
    pub table_reader_bytes: u64,
    pub cache_bytes: u64,
    pub cache_pinned_bytes: u64,
    pub cache_hits: u64,
    pub cache_misses: u64,
    pub row_cache_bytes: u64,
    pub row_cache_hits: u64,
    pub row_cache_misses: u64,
    pub index_bytes: u64,
    pub index_hits: u64,
    pub index_misses: u64,
    pub bloom_useful: u64,
    pub memtable_hits: u64,
    pub memtable_misses: u64,
    pub flushed_bytes: u64,
    pub compaction_read_bytes: u64,
    pub compaction_written_bytes: u64,
    pub pending_compaction_bytes: u64,
    pub running_compactions: u64,
    pub running_flushes: u64,
    pub views: u64,
    pub stall_micros: u64,
    /// Microseconds for which writes were held back before they reached RocksDB.
    pub held_micros: u64,
    /// The size of the files in dropped ranges that still await deletion, as of the last check.
    pub reclaimable_bytes: u64,
    /// The total size of the files deleted because their range was dropped.
    pub reclaimed_bytes: u64,
    /// The write rate limit that RocksDB currently imposes, in bytes per second, or zero if there is no limit.
    pub delayed_write_rate: u64,
    pub is_write_stopped: bool,
    /// Failed flushes and compactions so far.
    pub background_errors: u64,
}

impl RocksStore {
    /// Returns the current statistics of RocksDB and the caches.
    #[must_use]
    pub fn statistics(&self) -> RocksStatistics {
        let ticker = |ticker| self.inner.options.get_ticker_count(ticker);
        let level = |level| self.inner.db.property_int_value(property::num_files_at_level(level)).ok().flatten();
        RocksStatistics {
            files_per_level: std::array::from_fn(|number| level(number).unwrap_or(0)),
            file_bytes: self.int_property("rocksdb.live-sst-files-size"),
            live_data_bytes: self.int_property("rocksdb.estimate-live-data-size"),
            keys: self.int_property("rocksdb.estimate-num-keys"),
            memtable_bytes: self.int_property("rocksdb.size-all-mem-tables"),
            table_reader_bytes: self.int_property("rocksdb.estimate-table-readers-mem"),
            cache_bytes: self.inner.cache.get_usage() as u64,
            cache_pinned_bytes: self.inner.cache.get_pinned_usage() as u64,
            cache_hits: ticker(Ticker::BlockCacheHit),
            cache_misses: ticker(Ticker::BlockCacheMiss),
            row_cache_bytes: self.inner.rows.bytes(),
            row_cache_hits: self.inner.rows.hits(),
            row_cache_misses: self.inner.rows.misses(),
            index_bytes: self.inner.index.lock().bytes(),
            index_hits: self.inner.index_hits.load(Ordering::Relaxed),
            index_misses: self.inner.index_misses.load(Ordering::Relaxed),
            bloom_useful: ticker(Ticker::BloomFilterUseful),
            memtable_hits: ticker(Ticker::MemtableHit),
            memtable_misses: ticker(Ticker::MemtableMiss),
            flushed_bytes: ticker(Ticker::FlushWriteBytes),
            compaction_read_bytes: ticker(Ticker::CompactReadBytes),
            compaction_written_bytes: ticker(Ticker::CompactWriteBytes),
            pending_compaction_bytes: self.int_property("rocksdb.estimate-pending-compaction-bytes"),
            running_compactions: self.int_property("rocksdb.num-running-compactions"),
            running_flushes: self.int_property("rocksdb.num-running-flushes"),
            views: self.int_property("rocksdb.num-snapshots"),
            stall_micros: ticker(Ticker::StallMicros),
            held_micros: self.inner.held_micros.load(Ordering::Relaxed),
            reclaimable_bytes: self.inner.reclaim_queue.bytes(),
            reclaimed_bytes: self.inner.reclaim_queue.reclaimed_bytes(),
            delayed_write_rate: self.int_property("rocksdb.actual-delayed-write-rate"),
            is_write_stopped: self.int_property("rocksdb.is-write-stopped") != 0,
            background_errors: self.int_property("rocksdb.background-errors"),
        }
    }
}
