//! RocksDB's own threads: what they tell, and which of their errors are kept from stopping the store.
//!
//! RocksDB takes nearly every error of its own threads for final: from then on it refuses writes until the store is
//! opened again, however soon the cause has gone (11.8, `db/error_handler.cc`):
//!
//! | error | of a flush, or of the manifest | of a compaction |
//! | --- | --- | --- |
//! | no space on the disk | writes stop until RocksDB has flushed by itself | tried again |
//! | a quota, descriptors or memory used up, bytes that cannot be read or written | **final** | **final** |
//! | corruption, a missing file | final | final |
//!
//! It can go on after more errors, but only on file systems that call an error passing, which the usual one never does.
//!
//! So errors of the first two rows are taken back when they are told, all but the one that stops nothing. That loses
//! nothing: a flush that failed leaves its memtables where they are, and a compaction its input. Compactions are repeated by
//! RocksDB, flushes by those who want them ([`super::RocksStore`]). After what stays final the process has to end:
//! opening the store tells what it is worth, or what was noted of it ([`super::damage`]).
//!
//! # The manifest
//!
//! It names the files that count, and a restart goes by it alone. After a sync of it that failed nobody knows whether it tells
//! of the last files, and RocksDB may remove them in the belief that it does not. So such an error is final, and from then on
//! no file is removed: whatever a restart finds in the manifest is there. Only a file that was being loaded RocksDB removes
//! before anybody can say so; another name of it is left, by which it is put back when the store is opened
//! ([`super::opening`]). A manifest write that fails for lack of space or descriptors is not final. Its first records
//! may be complete all the same, so a loaded table keeps its other name until a later manifest write has succeeded.

use super::{damage, store_error};
use librocksdb_sys as ffi;
use parking_lot::{Condvar, Mutex};
use rocksdb::{AsRawPtr, DB, Options};
use scatter_core::store::StoreError;
use std::ffi::{CStr, c_char, c_void};
use std::path::{Path, PathBuf};
use std::ptr::null_mut;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicPtr, Ordering};
use std::time::Duration;

/// What failed, in RocksDB's numbers (`BackgroundErrorReason`).
const FLUSH: u32 = 0;
const COMPACTION: u32 = 1;
const MANIFEST: u32 = 4;
const FLUSH_WITHOUT_LOG: u32 = 5;
const MANIFEST_WITHOUT_LOG: u32 = 6;

/// What RocksDB says of a failed sync, of a file or of a folder.
const SYNCS: [&str; 2] = ["While fdatasync", "While fsync"];
/// What there may be too little of for a while.
const WANTS: [&str; 4] =
    ["No space left on device", "Disk quota exceeded", "Too many open files", "Cannot allocate memory"];

/// What the threads have told so far.
#[derive(Clone, Debug, Default)]
pub(super) struct Told {
    /// Rises with everything that is told.
    turn: u64,
    /// A flush has made this change durable, and with it all before it.
    pub(super) flushed: u64,
    /// Flushes that failed, and writes of the manifest.
    pub(super) failed_flushes: u64,
    /// The last of them is to be repeated.
    pub(super) is_flush_due: bool,
    /// No flush has written the manifest since.
    pub(super) is_manifest_in_doubt: bool,
    /// How many had failed when the last flush began.
    failed_before_flush: u64,
    /// Compactions that failed.
    pub(super) failed_compactions: u64,
    /// The last error of any of them.
    pub(super) last_error: Option<StoreError>,
    /// The one after which the store takes no more writes.
    pub(super) final_error: Option<StoreError>,
}

/// Hears what RocksDB's own threads tell.
#[derive(Debug, Default)]
pub(super) struct Background {
    /// Where the store is.
    path: PathBuf,
    told: Mutex<Told>,
    changed: Condvar,
    /// [`Told::is_flush_due`], for those who ask often.
    owes_flush: AtomicBool,
    /// The database, once it is open.
    db: AtomicPtr<ffi::rocksdb_t>,
}

impl Background {
    /// Hears the threads of the store that is opened with `options` in `path`.
    pub(super) fn listen(options: &mut Options, path: &Path) -> Arc<Self> {
        let background = Arc::new(Self { path: path.to_owned(), ..Self::default() });
        let state = Arc::into_raw(background.clone()).cast_mut().cast::<c_void>();
        // SAFETY: `state` is a counted reference, given back by `forget` when the last copy of the listener goes, which
        // the options take over. RocksDB calls every function without asking whether it is there, so each is.
        unsafe {
            let listener = ffi::rocksdb_eventlistener_create(
                state,
                Some(forget),
                Some(on_flushing),
                Some(on_flushed),
                Some(on_compacting),
                Some(ignore),
                Some(ignore_part),
                Some(ignore_part),
                Some(ignore),
                Some(on_error),
                Some(ignore_part),
                Some(ignore_part),
            );
            ffi::rocksdb_options_add_eventlistener(options.as_raw_ptr(), listener);
            // It would wait until one succeeds.
            ffi::rocksdb_options_set_avoid_flush_during_shutdown(options.as_raw_ptr(), 1);
        }
        background
    }

    /// The store is open.
    pub(super) fn opened(&self, db: &DB) {
        // SAFETY: whoever uses the pointer is called by the database itself, while it is open.
        self.db.store(unsafe { db.as_raw_ptr() }, Ordering::Release);
    }

    /// Whether a flush that failed is to be repeated.
    pub(super) fn owes_flush(&self) -> bool {
        self.owes_flush.load(Ordering::Relaxed)
    }

    /// What was told so far.
    pub(super) fn told(&self) -> Told {
        self.told.lock().clone()
    }

    /// Waits until more was told than `told`, but not for long.
    pub(super) fn wait(&self, told: &Told, patience: Duration) {
        let mut now = self.told.lock();
        if now.turn == told.turn {
            self.changed.wait_for(&mut now, patience);
        }
    }

    /// Everything up to this change is durable, as of what was `told`.
    pub(super) fn flushed(&self, told: &Told, sequence: u64) {
        let failed_flushes = told.failed_flushes;
        self.tell(|told| {
            told.flushed = told.flushed.max(sequence);
            told.is_flush_due &= told.failed_flushes > failed_flushes;
        });
    }

    /// Somebody has met this. If it is damage it stays, so that the process has to end.
    pub(super) fn met(&self, error: &StoreError) {
        if let StoreError::Damaged(what) = error {
            damage::note(&self.path, what);
            self.tell(|told| {
                told.final_error.get_or_insert_with(|| error.clone());
            });
        }
    }

    /// From here on nothing is done any more.
    pub(super) fn end(&self) {
        self.tell(|told| {
            told.final_error.get_or_insert_with(|| StoreError::Failed("its threads have ended".to_owned()));
        });
    }

    fn tell(&self, tell: impl FnOnce(&mut Told)) {
        let mut told = self.told.lock();
        told.turn += 1;
        tell(&mut told);
        self.owes_flush.store(told.is_flush_due, Ordering::Relaxed);
        self.changed.notify_all();
    }

    /// A table could not be taken in, which RocksDB may have told by itself.
    pub(super) fn load_failed(&self, text: String) {
        self.failed(MANIFEST, text);
    }

    /// Returns whether the store shall go on as if nothing had been.
    fn failed(&self, reason: u32, text: String) -> bool {
        let fate = Fate::of(reason, &text);
        if fate == Fate::Final {
            self.keep_files();
        }
        let error = store_error(text);
        self.met(&error);
        self.tell(|told| {
            if reason == COMPACTION {
                told.failed_compactions += 1;
            } else {
                told.failed_flushes += 1;
                (told.is_flush_due, told.is_manifest_in_doubt) = (true, true);
            }
            told.last_error = Some(error.clone());
            if fate == Fate::Final {
                told.final_error.get_or_insert(error);
            }
        });
        fate == Fate::TakenBack
    }

    /// From here on no file is removed.
    fn keep_files(&self) {
        let db = self.db.load(Ordering::Acquire);
        if !db.is_null() {
            let mut error = null_mut();
            // SAFETY: only threads of the database call this, which end before it does. None of them holds its lock here.
            unsafe { ffi::rocksdb_disable_file_deletions(db, &raw mut error) };
            // It has none to tell.
            drop(take_text(error));
        }
    }
}

/// What becomes of the store after an error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fate {
    /// It goes on, and the work is done again.
    TakenBack,
    /// RocksDB handles it well by itself.
    LeftAlone,
    /// It takes no more writes.
    Final,
}

impl Fate {
    fn of(reason: u32, text: &str) -> Self {
        let is_known = [FLUSH, COMPACTION, MANIFEST, FLUSH_WITHOUT_LOG, MANIFEST_WITHOUT_LOG].contains(&reason);
        let is_missing = text.contains("No such file or directory");
        if !is_known || !text.starts_with("IO error") || is_missing || unsettles_manifest(text) {
            Self::Final
        } else if reason == COMPACTION && text.contains("No space left on device") {
            // It then looks for room before it begins another.
            Self::LeftAlone
        } else {
            Self::TakenBack
        }
    }
}

/// Whether the manifest may tell of something that the store takes for undone.
fn unsettles_manifest(text: &str) -> bool {
    let says = |signs: &[&str]| signs.iter().any(|sign| text.contains(sign));
    // RocksDB's reasons do not tell them apart; what is said of no table is said of the manifest, or of its folder.
    let is_of_manifest = !says(&[".sst"]);
    is_of_manifest && (says(&SYNCS) || !says(&WANTS))
}

/// Has everything written so far flushed, without waiting for it.
pub(super) fn request_flush(db: &DB) -> Result<(), StoreError> {
    let mut error = null_mut();
    // SAFETY: the database is open as long as it is borrowed, and the options live until they are destroyed here.
    unsafe {
        let how = ffi::rocksdb_flushoptions_create();
        ffi::rocksdb_flushoptions_set_wait(how, 0);
        // It would wait for compactions, which may fail for ever.
        ffi::rocksdb_flushoptions_set_allow_write_stall(how, 1);
        ffi::rocksdb_flush(db.as_raw_ptr(), how, &raw mut error);
        ffi::rocksdb_flushoptions_destroy(how);
    }
    take_text(error).map_or(Ok(()), |text| Err(store_error(text)))
}

/// The text that RocksDB gave away, if it did.
pub(super) fn take_text(text: *mut c_char) -> Option<String> {
    if text.is_null() {
        return None;
    }
    // SAFETY: RocksDB hands over a terminated text of its own allocation, which nobody else has.
    unsafe {
        let copy = CStr::from_ptr(text).to_string_lossy().into_owned();
        ffi::rocksdb_free(text.cast());
        Some(copy)
    }
}

/// The listener's state.
///
/// # Safety
/// `state` is what [`Background::listen`] made, and not forgotten.
unsafe fn background<'a>(state: *mut c_void) -> &'a Background {
    // SAFETY: as the caller promises.
    unsafe { &*state.cast::<Background>() }
}

unsafe extern "C" fn forget(state: *mut c_void) {
    // SAFETY: called once, when no other function can be called any more.
    drop(unsafe { Arc::from_raw(state.cast::<Background>()) });
}

unsafe extern "C" fn on_flushing(state: *mut c_void, _: *mut ffi::rocksdb_t, _: *const ffi::rocksdb_flushjobinfo_t) {
    // SAFETY: the pointer is good for the time of the call.
    unsafe { background(state) }.tell(|told| told.failed_before_flush = told.failed_flushes);
}

unsafe extern "C" fn on_flushed(state: *mut c_void, _: *mut ffi::rocksdb_t, info: *const ffi::rocksdb_flushjobinfo_t) {
    // SAFETY: both pointers are good for the time of the call.
    let (background, flushed) = unsafe { (background(state), ffi::rocksdb_flushjobinfo_largest_seqno(info)) };
    background.flushed(&background.told(), flushed);
    background.tell(|told| told.is_manifest_in_doubt = told.failed_flushes > told.failed_before_flush);
}

/// Called on the thread that is about to compact. Requests go first: it has as long as the first level takes to fill.
unsafe extern "C" fn on_compacting(_: *mut c_void, _: *mut ffi::rocksdb_t, _: *const ffi::rocksdb_compactionjobinfo_t) {
    crate::priority::give_way();
}

unsafe extern "C" fn on_error(state: *mut c_void, reason: u32, status: *mut ffi::rocksdb_status_ptr_t) {
    let mut text = null_mut();
    // SAFETY: both pointers are good for the time of the call.
    let background = unsafe {
        ffi::rocksdb_status_ptr_get_error(status, &raw mut text);
        background(state)
    };
    if let Some(text) = take_text(text)
        && background.failed(reason, text)
    {
        // SAFETY: as above.
        unsafe { ffi::rocksdb_reset_status(status) };
    }
}

unsafe extern "C" fn ignore<T>(_: *mut c_void, _: *mut ffi::rocksdb_t, _: *const T) {}

unsafe extern "C" fn ignore_part<T>(_: *mut c_void, _: *const T) {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_that_pass_are_taken_back_and_what_is_lost_is_final() {
        let flush = |text| Fate::of(FLUSH_WITHOUT_LOG, text);
        for cause in ["Too many open files", "Input/output error", "Disk quota exceeded", "Cannot allocate memory"] {
            let text = format!("IO error: While open a file for appending: 12.sst: {cause}");
            for reason in [FLUSH, COMPACTION, MANIFEST, FLUSH_WITHOUT_LOG, MANIFEST_WITHOUT_LOG] {
                assert_eq!(Fate::of(reason, &text), Fate::TakenBack, "{reason}: {text}");
            }
            // A batch that is half in memory must not be built upon.
            assert_eq!(Fate::of(3, &text), Fate::Final);
        }
        let full = "IO error: No space left on device: While appending to file: 12.sst";
        assert_eq!((flush(full), Fate::of(COMPACTION, full)), (Fate::TakenBack, Fate::LeftAlone));
        assert_eq!(flush("Corruption: block checksum mismatch"), Fate::Final);
        assert_eq!(flush("IO error: No such file or directory: While open a file: 12.sst"), Fate::Final);
    }
    #[test]
    fn a_manifest_that_may_tell_of_what_failed_is_final() {
        for reason in [MANIFEST, MANIFEST_WITHOUT_LOG] {
            for (text, fate) in [
                ("While fdatasync: /data/MANIFEST-000005: Input/output error", Fate::Final),
                ("No space left on device: While fdatasync: /data/MANIFEST-000005", Fate::Final),
                ("While fsync: a directory: Input/output error", Fate::Final),
                ("While appending to file: /data/MANIFEST-000005: Input/output error", Fate::Final),
                ("No space left on device: While appending to file: /data/MANIFEST-000005", Fate::TakenBack),
                ("While open a file for appending: /data/MANIFEST-000007: Too many open files", Fate::TakenBack),
                ("While fdatasync: /data/000012.sst: Input/output error", Fate::TakenBack),
            ] {
                assert_eq!(Fate::of(reason, &format!("IO error: {text}")), fate, "{text}");
            }
        }
    }
}
