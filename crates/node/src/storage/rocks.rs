//! The data store over RocksDB.
//!
//! RocksDB's own write-ahead log is off: the consensus log is synced before anything is applied, and what the store lost in
//! a crash is applied again from there. With one column family a flush keeps a prefix of the batches, which is the
//! contract of [`scatter_core::store`].
//!
//! # After an error
//!
//! The store goes on by itself once the cause has gone, whatever it was: see `background.rs`. Until then it takes writes
//! as long as memory for them is left, and then refuses them.

mod background;
mod browsing;
mod damage;
pub mod drops;
mod failed_reads;
#[cfg(test)]
pub(crate) mod faults;
mod format;
mod gate;
mod key_index;
mod memory;
mod opening;
mod removals;
mod row_cache;
mod shape;
mod trash;

use background::Background;
use browsing::RecentPages;
use bytes::Bytes;
use drops::Waiting;
use failed_reads::FailedReads;
pub use format::{is_unknown, refuse_newer, too_new};
use gate::{Gate, UNFLUSHED};
use key_index::{Change, KeyIndex};
pub use memory::InMemory;
use opening::LEVELS;
use parking_lot::Mutex;
use rocksdb::properties as property;
use rocksdb::statistics::Ticker;
use rocksdb::{
    Cache, DB, DBRawIterator, IngestExternalFileOptions, Options, ReadOptions, SnapshotWithThreadMode, SstFileWriter,
    WriteBatch, WriteOptions,
};
use row_cache::{RowCache, Written};
use scatter_core::group::StoreSpan;
use scatter_core::store::{Batch, Loading, Read, Store, StoreError, Summary, Visit};
pub(crate) use shape::LEAST_MEMTABLE_BYTES;
pub use shape::Memtables;
use shape::{Shape, Sizing};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use trash::Trash;
pub use trash::clear_trash;

/// Where a file is written that the store then takes, and its name there.
const LOAD_FOLDER: &str = "loading";
const LOADED: &str = "table";
/// Memtables in memory, the one in use included, beyond which writes are held back.
pub(crate) const MOST_MEMTABLES: usize = 3;
/// Bytes of a table after which they are synced, so that no sync of the log queues behind a whole one.
const SYNC_EVERY: usize = 1 << 20;
/// Which part of the cache keeps whole values.
const ROWS_SHARE: usize = 8;
/// How often a flush under way is looked at, though nothing is told of it.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a flush that failed is not repeated. RocksDB's own thread rests as long.
const FLUSH_PAUSE: Duration = Duration::from_secs(1);

/// Sizes and limits of the store. None of the memory is taken before it is used.
#[derive(Clone, Debug)]
pub struct RocksSettings {
    /// The most bytes of decompressed blocks, indexes, filters and values that are read often kept in memory.
    pub cache_bytes: usize,
    /// The most bytes of what is recalled of written values.
    pub index_bytes: usize,
    /// Bytes of one memtable: what is written before it is flushed. Up to three fill while flushes lag behind.
    pub memtables: Memtables,
    /// The most table files kept open.
    pub most_open_files: i32,
    /// Threads for flushes and compactions together.
    pub background_jobs: i32,
}

impl Default for RocksSettings {
    fn default() -> Self {
        Self {
            cache_bytes: 128 << 20,
            index_bytes: 64 << 20,
            memtables: Memtables::Fixed(LEAST_MEMTABLE_BYTES),
            most_open_files: 512,
            background_jobs: 2,
        }
    }
}

/// The store: a handle, clones of which share the same data.
#[derive(Clone)]
pub struct RocksStore {
    inner: Arc<Inner>,
}

struct Inner {
    db: DB,
    /// Kept for the counters that hang on it.
    options: Options,
    cache: Cache,
    recent_pages: RecentPages,
    rows: RowCache,
    /// Held while a batch is written, so that store and index take batches in one order.
    writing: Mutex<()>,
    index: Mutex<KeyIndex>,
    index_hits: AtomicU64,
    index_misses: AtomicU64,
    write_options: WriteOptions,
    read_options: ReadOptions,
    memory_options: ReadOptions,
    background: Arc<Background>,
    failed_reads: FailedReads,
    /// When and how the last flush failed, if it did. Held while flushing: others want the same.
    failed_flush: Mutex<Option<(Instant, StoreError)>>,
    gate: Mutex<Gate>,
    /// What was dropped and may still take space.
    waiting: Waiting,
    trash: Trash,
    /// Held while a table is loaded: one at a time.
    loading: Mutex<()>,
    /// The last load failed, but the manifest may name its table. Changed only while `loading` is held.
    is_load_in_doubt: AtomicBool,
    /// Called whenever something was loaded beside other things, or could not be.
    on_loaded: Mutex<Option<Box<dyn Fn() + Send>>>,
    /// Microseconds for which writes were held back.
    held_micros: AtomicU64,
    sizing: Mutex<Sizing>,
    #[cfg(test)]
    faults: faults::Faults,
}

impl RocksStore {
    /// Opens the store in `path`, creating it if there is none.
    pub fn open(path: &Path, settings: &RocksSettings) -> Result<Self, StoreError> {
        let row_bytes = settings.cache_bytes / ROWS_SHARE;
        let cache = Cache::new_hyper_clock_cache(settings.cache_bytes - row_bytes, 0);
        let shape = settings.memtables.shape(shape::stored_bytes(path), disk_bytes(path).map(|(_, free)| free));
        let mut options = opening::options(settings, &shape, &cache);
        let background = Background::listen(&mut options, path);
        let trash = Trash::of(&mut options);
        let db = opening::open(&options, path)?;
        background.opened(&db);
        let mut write_options = WriteOptions::default();
        write_options.disable_wal(true);
        let inner = Inner {
            db,
            options,
            cache,
            recent_pages: RecentPages::default(),
            rows: RowCache::new(row_bytes),
            writing: Mutex::new(()),
            index: Mutex::new(KeyIndex::new(settings.index_bytes)),
            index_hits: AtomicU64::new(0),
            index_misses: AtomicU64::new(0),
            write_options,
            read_options: ReadOptions::default(),
            memory_options: memory::options(),
            background,
            failed_reads: FailedReads::default(),
            failed_flush: Mutex::new(None),
            gate: Mutex::new(Gate::default()),
            waiting: Waiting::default(),
            trash,
            loading: Mutex::new(()),
            is_load_in_doubt: AtomicBool::new(false),
            on_loaded: Mutex::new(None),
            held_micros: AtomicU64::new(0),
            sizing: Mutex::new(Sizing::new(settings.memtables, shape)),
            #[cfg(test)]
            faults: faults::Faults::default(),
        };
        let store = Self { inner: Arc::new(inner) };
        store.weigh_first_level();
        Ok(store)
    }

    /// Has `tell` called whenever a [`Store::load_beside`] has ended.
    pub fn on_loaded(&self, tell: impl Fn() + Send + 'static) {
        *self.inner.on_loaded.lock() = Some(Box::new(tell));
    }

    /// Bytes that must be free on the disk so that what is in memory, and what is decided and not applied yet, can still be
    /// written, and what was removed be compacted away.
    #[must_use]
    pub fn needed_bytes(&self) -> u64 {
        self.inner.sizing.lock().needed_bytes()
    }

    /// Room is wanted: tables that were replaced go at once, until [`Self::fit_shape`] finds much of it.
    pub fn hurry_trash(&self) {
        self.inner.trash.fit(0, 0);
    }

    /// Notes that a record does not read back, which the store itself may not see: it is not to be opened again.
    pub fn note_damage(&self, what: &str) {
        damage::note(self.inner.db.path(), what);
    }

    /// Gives back what removed keys took, level by level, in steps that need little room. Takes long where much is stored.
    pub fn compact_removed(&self) -> Result<(), StoreError> {
        self.flush()?;
        self.inner.db.compact_range(None::<&[u8]>, None::<&[u8]>);
        Ok(())
    }

    /// Ends compactions half-way, which changes nothing that is stored, and waits until none goes on: threads must not work on the store
    /// while the process ends. For the end of a process only.
    pub fn stop_background_work(&self) {
        // What is not flushed is applied again from the log.
        let _ = self.inner.flush();
        self.inner.db.cancel_all_background_work(true);
        self.inner.background.end();
        self.inner.trash.empty();
    }

    /// Why the store will never take another write, if so: it has to be opened again.
    #[must_use]
    pub fn final_error(&self) -> Option<StoreError> {
        self.inner.background.told().final_error
    }

    /// Whether the disk could not read something that was asked for in the last `time`.
    #[must_use]
    pub fn failed_to_read(&self, time: Duration) -> bool {
        self.inner.failed_reads.within(time, Instant::now())
    }

    /// Whether that has gone on for minutes: nothing but another disk helps.
    #[must_use]
    pub fn is_disk_worn(&self) -> bool {
        self.inner.failed_reads.are_lasting(Instant::now())
    }

    /// Bytes that are free on the disk; `None` if the system does not say.
    #[must_use]
    pub fn free_bytes(&self) -> Option<u64> {
        self.disk_bytes().map(|(_, free)| free)
    }

    /// How large the disk is, and how much of it is free; `None` if the system does not say.
    #[must_use]
    pub fn disk_bytes(&self) -> Option<(u64, u64)> {
        disk_bytes(self.inner.db.path())
    }

    /// What RocksDB counts about itself.
    #[must_use]
    pub fn statistics(&self) -> RocksStatistics {
        let ticker = |ticker| self.inner.options.get_ticker_count(ticker);
        let level = |level| self.inner.db.property_int_value(property::num_files_at_level(level)).ok().flatten();
        RocksStatistics {
            files_per_level: std::array::from_fn(|number| level(number).unwrap_or(0)),
            file_bytes: self.integer("rocksdb.live-sst-files-size"),
            live_data_bytes: self.integer("rocksdb.estimate-live-data-size"),
            keys: self.integer("rocksdb.estimate-num-keys"),
            memtable_bytes: self.integer("rocksdb.size-all-mem-tables"),
            table_reader_bytes: self.integer("rocksdb.estimate-table-readers-mem"),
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
            pending_compaction_bytes: self.integer("rocksdb.estimate-pending-compaction-bytes"),
            running_compactions: self.integer("rocksdb.num-running-compactions"),
            running_flushes: self.integer("rocksdb.num-running-flushes"),
            views: self.integer("rocksdb.num-snapshots"),
            stall_micros: ticker(Ticker::StallMicros),
            held_micros: self.inner.held_micros.load(Ordering::Relaxed),
            waiting_bytes: self.inner.waiting.bytes(),
            given_back_bytes: self.inner.waiting.given_back_bytes(),
            delayed_write_rate: self.integer("rocksdb.actual-delayed-write-rate"),
            is_write_stopped: self.integer("rocksdb.is-write-stopped") != 0,
            background_errors: self.integer("rocksdb.background-errors"),
        }
    }

    fn integer(&self, name: &str) -> u64 {
        self.inner.integer(name)
    }

    /// Replaces a manifest that may name the table of a failed load, then removes the table. Needs the `loading` lock.
    fn settle_failed_load(&self) -> Result<(), StoreError> {
        if !self.inner.is_load_in_doubt.load(Ordering::Relaxed) {
            return Ok(());
        }
        // A flush writes the manifest only if there is a change to flush. No record has the empty key.
        let mut batch = RocksBatch::default();
        batch.delete(b"");
        self.write(batch)?;
        self.inner.flush()?;
        self.inner.is_load_in_doubt.store(false, Ordering::Relaxed);
        // The next load tries again if this fails.
        let _ = std::fs::remove_file(self.inner.db.path().join(LOAD_FOLDER).join(LOADED));
        Ok(())
    }

    /// Which calls fail.
    #[cfg(test)]
    pub(crate) fn faults(&self) -> &faults::Faults {
        &self.inner.faults
    }

    /// Gives the trash the pace of a large store on a roomy disk. Returns what tells whether it still has one.
    #[cfg(test)]
    pub(crate) fn pace_trash(&self) -> impl Fn() -> bool + use<> {
        self.inner.trash.fit(1 << 30, u64::MAX);
        let inner = self.inner.clone();
        move || inner.trash.told() > 0
    }

    /// Stands before every call that may fail. Outside of tests they fail by themselves.
    fn call(&self) -> Result<(), StoreError> {
        #[cfg(test)]
        self.inner.faults.call()?;
        Ok(())
    }
}

impl Inner {
    fn shape(&self) -> Shape {
        self.sizing.lock().shape
    }

    /// Makes durable what was written so far. One that failed is repeated by nobody else.
    fn flush(&self) -> Result<(), StoreError> {
        if let Some(error) = self.background.told().final_error {
            return Err(error);
        }
        let mut failed = self.failed_flush.lock();
        if let Some((at, error)) = &*failed
            && at.elapsed() < FLUSH_PAUSE
            && self.background.told().is_flush_due
        {
            return Err(error.clone());
        }
        let result = self.flush_once();
        *failed = result.as_ref().err().map(|error| (Instant::now(), error.clone()));
        result
    }

    fn flush_once(&self) -> Result<(), StoreError> {
        let written = self.db.latest_sequence_number();
        let mut told = self.background.told();
        let failed_before = told.failed_flushes;
        background::request_flush(&self.db)?;
        loop {
            let waiting = self.db.property_int_value(UNFLUSHED);
            if told.flushed >= written || waiting == Ok(Some(0)) {
                self.background.flushed(&told, written);
                return Ok(());
            }
            let failed = if told.failed_flushes > failed_before { &told.last_error } else { &told.final_error };
            if let Some(error) = failed {
                return Err(error.clone());
            }
            self.background.wait(&told, LOOK_INTERVAL);
            told = self.background.told();
        }
    }

    fn integer(&self, name: &str) -> u64 {
        self.db.property_int_value(name).ok().flatten().unwrap_or(0)
    }

    fn walk(
        &self,
        mut pairs: DBRawIterator<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Visit,
    ) -> Result<(), StoreError> {
        pairs.seek_to_first();
        while let Some((key, value)) = pairs.item() {
            match visit(key, value) {
                Visit::Continue => pairs.next(),
                Visit::Stop => return Ok(()),
            }
        }
        pairs.status().map_err(|error| self.read_error(error))
    }

    /// What an error means that somebody met who reads. Damage is everybody's matter.
    fn read_error(&self, error: rocksdb::Error) -> StoreError {
        let error = store_error(error);
        self.background.met(&error);
        self.failed_reads.note(&error, Instant::now());
        error
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        // RocksDB does not do it: it would wait for one that fails.
        let _ = self.flush();
    }
}

/// RocksDB's own figures, for metrics. Counters rise from the opening of the store.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[expect(missing_docs, reason = "each name says it, unit included")]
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
    /// Bytes of files whose range was dropped and which are still there, as of the last look.
    pub waiting_bytes: u64,
    /// Bytes of files that went because their range was dropped.
    pub given_back_bytes: u64,
    /// Bytes per second to which writes are slowed; zero if they are not.
    pub delayed_write_rate: u64,
    pub is_write_stopped: bool,
    /// Failed flushes and compactions so far.
    pub background_errors: u64,
}

impl Read for RocksStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.call()?;
        let found = self
            .inner
            .db
            .get_pinned_opt(key, &self.inner.read_options)
            .map_err(|error| self.inner.read_error(error))?;
        Ok(found.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn recall(&self, key: &[u8]) -> Option<Summary> {
        let summary = self.inner.index.lock().get(key);
        if summary.is_some() { &self.inner.index_hits } else { &self.inner.index_misses }
            .fetch_add(1, Ordering::Relaxed);
        summary
    }

    fn scan(&self, start: &[u8], end: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> Visit) -> Result<(), StoreError> {
        self.call()?;
        self.inner.walk(self.inner.db.raw_iterator_opt(range(start, end)), visit)
    }
}

impl Store for RocksStore {
    type Batch = RocksBatch;
    type View = RocksView;

    fn write(&self, batch: RocksBatch) -> Result<(), StoreError> {
        self.call()?;
        let RocksBatch { changes, written, indexed, dropped } = batch;
        self.pass_gate(changes.size_in_bytes())?;
        let alone = self.inner.writing.lock();
        let writing = self.inner.rows.begin(written);
        let result = self.inner.db.write_opt(changes, &self.inner.write_options);
        self.inner.index.lock().note(indexed, result.is_ok());
        drop((writing, alone));
        result.map_err(store_error)?;
        self.give_back_later(dropped);
        Ok(())
    }

    fn load(&self, pairs: &[(Vec<u8>, Bytes)]) -> Result<(), StoreError> {
        self.call()?;
        let _alone = self.inner.loading.lock();
        // The file that was loaded last may have to be put back when the store is opened again.
        self.final_error().map_or(Ok(()), Err)?;
        self.settle_failed_load()?;
        let bytes: usize = pairs.iter().map(|(key, value)| key.len() + value.len()).sum();
        // Copies must leave room for flushes, without which nothing that takes room would ever go.
        if self.free_bytes().is_some_and(|free| free < self.needed_bytes() + bytes as u64) {
            return Err(StoreError::NoSpace);
        }
        let folder = self.inner.db.path().join(LOAD_FOLDER);
        let path = folder.join(LOADED);
        let loaded = load_table(&self.inner, &folder, &path, pairs);
        if loaded.is_err() && self.final_error().is_none() && !self.inner.is_load_in_doubt.load(Ordering::Relaxed) {
            // On a full disk it would be in the way of what gets room again.
            let _ = std::fs::remove_file(&path);
        }
        loaded
    }

    fn load_beside(&self, pairs: Arc<[(Vec<u8>, Bytes)]>) -> Loading {
        let has_ended = Arc::new(AtomicBool::new(false));
        let end = LoadEnd { store: self.clone(), has_ended: has_ended.clone() };
        let shared = pairs.clone();
        let loads = move || {
            crate::priority::give_way();
            end.store.load(&shared)
        };
        match std::thread::Builder::new().name("load".to_owned()).spawn(loads) {
            Ok(thread) => Loading::begun(has_ended, move || {
                let panicked = |_| Err(StoreError::Failed("a thread that loads a table panicked".to_owned()));
                thread.join().unwrap_or_else(panicked)
            }),
            Err(_) => Loading::due(self.clone(), pairs),
        }
    }

    fn view(&self) -> RocksView {
        RocksView::pin(self.inner.clone())
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.call()?;
        if let Some(_alone) = self.inner.loading.try_lock() {
            self.settle_failed_load()?;
        }
        self.inner.flush()
    }
}

/// Tells that a load has ended, however it did.
struct LoadEnd {
    store: RocksStore,
    has_ended: Arc<AtomicBool>,
}

impl Drop for LoadEnd {
    fn drop(&mut self) {
        self.has_ended.store(true, Ordering::Release);
        if let Some(tell) = &*self.store.inner.on_loaded.lock() {
            tell();
        }
    }
}

/// Writes a table file of its own and gives it to RocksDB, which puts it on the lowest level where nothing is in its way:
/// what is loaded costs neither a memtable nor a flush nor a compaction.
fn load_table(inner: &Inner, folder: &Path, path: &Path, pairs: &[(Vec<u8>, Bytes)]) -> Result<(), StoreError> {
    let failed = |error: std::io::Error| match error.kind() {
        std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => StoreError::NoSpace,
        _ => StoreError::Failed(format!("cannot prepare {}: {error}", path.display())),
    };
    std::fs::create_dir_all(folder).map_err(failed)?;
    // After a crash it may be a second name of a file that the store has taken: never to be opened for writing.
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(failed(error)),
        Ok(()) | Err(_) => {}
    }
    let mut writer = SstFileWriter::create(&inner.options);
    writer.open(path).map_err(store_error)?;
    let file = std::fs::File::open(path).map_err(failed)?;
    let (mut written, mut due) = (0, SYNC_EVERY);
    for (key, value) in pairs {
        writer.put(key, value).map_err(store_error)?;
        written += key.len() + value.len();
        if written >= due {
            await_written(&file, due - SYNC_EVERY);
            due = written + SYNC_EVERY;
        }
    }
    writer.finish().map_err(store_error)?;
    let mut how = IngestExternalFileOptions::default();
    how.set_move_files(true);
    // A flush in there would hold up all writes, and every other flush, for as long as it fails.
    how.set_allow_blocking_flush(false);
    let ingest = || {
        let _writing = inner.rows.begin(Written { keys: Vec::new(), ranges: true });
        inner.db.ingest_external_file_opts(&how, vec![path])
    };
    let taken = match ingest() {
        // Something between these keys is still in memory.
        Err(error) if error.kind() == rocksdb::ErrorKind::InvalidArgument => {
            inner.flush()?;
            ingest()
        }
        result => result,
    };
    taken.map_err(|error| {
        // What is said of the file itself concerns nobody else.
        let is_own = error.as_ref().contains(&*path.to_string_lossy());
        if error.kind() == rocksdb::ErrorKind::IOError && !is_own {
            inner.is_load_in_doubt.store(true, Ordering::Relaxed);
            inner.background.load_failed(error.to_string());
        }
        store_error(error)
    })
}

/// Waits until the first `bytes` of a file are written to the disk, if they have been handed to the system. A system that cannot do
/// that loses nothing but the pace, and a disk that fails says so to whoever syncs the whole file.
fn await_written(file: &std::fs::File, bytes: usize) {
    let how = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // Zero would stand for the whole file.
    let bytes = libc::off64_t::try_from(bytes.max(1)).unwrap_or(libc::off64_t::MAX);
    // SAFETY: the descriptor is open as long as the file is; no memory is passed.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, bytes, how) };
}

/// Changes under construction.
#[derive(Default)]
pub struct RocksBatch {
    changes: WriteBatch,
    written: Written,
    indexed: Vec<Change>,
    /// What it drops for good.
    dropped: Vec<StoreSpan>,
}

impl Batch for RocksBatch {
    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.changes.put(key, value);
        self.indexed.push(Change::put(key, value));
        self.written.keys.push(row_cache::hash(key));
    }

    fn delete(&mut self, key: &[u8]) {
        self.changes.delete(key);
        self.indexed.push(Change::delete(key));
        self.written.keys.push(row_cache::hash(key));
    }

    fn delete_range(&mut self, start: &[u8], end: &[u8]) {
        // RocksDB calls a range that ends before it starts corrupt; here it is an empty one.
        if start < end {
            self.changes.delete_range(start, end);
            self.written.ranges = true;
            self.indexed.push(Change::delete_range(start, end));
        }
    }

    fn drop_range(&mut self, start: &[u8], end: &[u8]) {
        self.delete_range(start, end);
        self.dropped.push((start.to_vec(), end.to_vec()));
    }
}

/// A pinned view that owns its share of the store, and so may go to any thread and outlive every other handle.
pub struct RocksView {
    /// Borrows from the database that `inner` keeps alive. Fields drop in order: this one first.
    snapshot: SnapshotWithThreadMode<'static, DB>,
    inner: Arc<Inner>,
}

impl RocksView {
    fn pin(inner: Arc<Inner>) -> Self {
        // SAFETY: the reference points into the allocation of `inner`, which never moves and which this view's own `Arc`
        // keeps alive. The lifetime is lengthened only here: `snapshot` is private, is dropped before `inner`, and
        // everything that `get` and `scan` borrow from it is bound to `&self` and gone when they return. `DB` is never
        // borrowed mutably, for it is reached through `Arc` alone.
        let db: &'static DB = unsafe { &*std::ptr::from_ref(&inner.db) };
        Self { snapshot: db.snapshot(), inner }
    }
}

impl Read for RocksView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let found = self.snapshot.get_pinned(key).map_err(|error| self.inner.read_error(error))?;
        Ok(found.map(|value| Bytes::copy_from_slice(&value)))
    }

    /// Of what is in table files, whatever the view shows.
    fn size_between(&self, start: &[u8], end: &[u8]) -> Option<u64> {
        self.inner.db.get_approximate_sizes(&[rocksdb::Range::new(start, end.max(start))]).first().copied()
    }

    fn scan(&self, start: &[u8], end: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> Visit) -> Result<(), StoreError> {
        let mut options = range(start, end);
        // All of a group is read once: it must not push out what users read.
        options.fill_cache(false);
        self.inner.walk(self.snapshot.raw_iterator_opt(options), visit)
    }
}

fn disk_bytes(path: &Path) -> Option<(u64, u64)> {
    let figures = rustix::fs::statvfs(path).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(figures.f_frsize);
    Some((bytes(figures.f_blocks), bytes(figures.f_bavail)))
}

fn range(start: &[u8], end: &[u8]) -> ReadOptions {
    let mut options = ReadOptions::default();
    // An upper bound below the lower one would be an error; an empty range is none.
    options.set_iterate_range(start.to_vec()..end.max(start).to_vec());
    options
}

/// What an error of RocksDB's means.
fn store_error(text: impl Into<String>) -> StoreError {
    let text = text.into();
    let is_table_missing = text.contains("for random read") && text.contains(".sst: No such file or directory");
    if text.contains("No space left on device") || text.contains("Disk quota exceeded") {
        StoreError::NoSpace
    } else if text.starts_with("Corruption") || is_table_missing {
        StoreError::Damaged(text)
    } else {
        StoreError::Failed(text)
    }
}

#[cfg(test)]
mod tests;
