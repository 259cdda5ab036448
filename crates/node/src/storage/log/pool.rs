//! The pool of free segment files. It includes the *reserves*: files that are used only when the disk is full.

use super::directory::{Directory, SegmentFile};
use super::preallocation::Preallocation;
use super::{LogError, LogSettings, Space};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The delay before allocation is retried on a full disk.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The number of segment files kept in reserve for when the disk is full. The first file stores essential writes such
/// as truncations. The second file stores the next checkpoint, without which the truncated segments cannot be freed.
const RESERVES: usize = 2;

/// Reserve files are kept for when the disk is full. This type specifies which of them a new segment may use if no
/// other file is available.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ReserveAccess {
    /// No reserves.
    None,
    /// All reserves but the last.
    AllButLast,
    /// The new segment may use even the last reserve file, because its checkpoint frees other segments.
    All,
}

/// The free files of a log.
#[derive(Debug)]
pub(super) struct Pool {
    directory: Arc<Directory>,
    settings: LogSettings,
    free: Vec<Arc<SegmentFile>>,
    /// Free files that a reader still holds.
    pinned: Vec<Arc<SegmentFile>>,
    /// Files that are used only on a full disk.
    reserves: Vec<Arc<SegmentFile>>,
    /// The required size of each file in `reserves`. It is at least twice the size of a checkpoint.
    reserve_bytes: u64,
    preallocation: Option<Preallocation>,
    /// The threads that are deleting files. A deletion takes milliseconds.
    removing: Vec<JoinHandle<()>>,
    /// The time of the last failed allocation, and the size that was needed.
    last_failure: Option<(Instant, u64)>,
    /// The size of the next new file. It doubles up to `segment_bytes`, so an idle node uses little disk space.
    next_bytes: u64,
    /// The time of the last call to `take`, and the interval between the last two calls.
    last_take: Option<(Instant, Duration)>,
}

impl Pool {
    pub(super) fn new(directory: Arc<Directory>, settings: LogSettings, files: Vec<SegmentFile>) -> Self {
        let next_bytes = files.iter().map(|file| file.capacity * 2).max().unwrap_or(settings.first_segment_bytes);
        let mut pool = Self {
            directory,
            next_bytes: next_bytes.clamp(settings.first_segment_bytes, settings.segment_bytes),
            reserve_bytes: settings.reserve_bytes,
            settings,
            free: Vec::new(),
            pinned: Vec::new(),
            reserves: Vec::new(),
            preallocation: None,
            removing: Vec::new(),
            last_failure: None,
            last_take: None,
        };
        for file in files {
            pool.release(Arc::new(file));
        }
        pool
    }

    /// Puts a file that is no longer needed back into the pool. If the pool needs another reserve file and `file` is
    /// large enough, `file` becomes a reserve.
    pub(super) fn release(&mut self, file: Arc<SegmentFile>) {
        if Arc::strong_count(&file) > 1 {
            self.pinned.push(file);
        } else if file.is_copied {
            self.remove(file);
        } else if self.lacks_reserve() && file.capacity >= self.reserve_bytes {
            self.reserves.push(file);
            // A reserve file that has become too small is kept until a larger file replaces it. If the larger file has
            // just been added, release the smallest reserve file.
            if self.reserves.len() > RESERVES {
                let small = self.smallest_reserve(0).map(|smallest| self.reserves.swap_remove(smallest));
                small.into_iter().for_each(|small| self.release(small));
            }
        } else if self.free.len() < self.settings.spare_files {
            self.free.push(file);
        } else {
            self.remove_smallest(file);
        }
    }

    /// Sets the required reserve size to at least twice `checkpoint_bytes`.
    pub(super) fn fit_reserve(&mut self, checkpoint_bytes: usize) {
        self.reserve_bytes = self.settings.reserve_bytes.max(2 * checkpoint_bytes as u64);
    }

    fn lacks_reserve(&self) -> bool {
        self.reserves.iter().filter(|reserve| reserve.capacity >= self.reserve_bytes).count() < RESERVES
    }

    /// Returns the index of the smallest file in `reserves` that can hold `bytes` bytes.
    fn smallest_reserve(&self, bytes: u64) -> Option<usize> {
        let fitting = self.reserves.iter().enumerate().filter(|(_, reserve)| reserve.capacity >= bytes);
        fitting.min_by_key(|(_, reserve)| reserve.capacity).map(|(index, _)| index)
    }

    /// Deletes one file: the smallest among `file` and the pool's free files. The other files are kept as free files.
    fn remove_smallest(&mut self, mut file: Arc<SegmentFile>) {
        if let Some(smallest) = self.free.iter_mut().min_by_key(|free| free.capacity)
            && smallest.capacity < file.capacity
        {
            std::mem::swap(smallest, &mut file);
        }
        self.remove(file);
    }

    fn remove(&mut self, file: Arc<SegmentFile>) {
        self.removing.retain(|removing| !removing.is_finished());
        let directory = self.directory.clone();
        // If the thread cannot be spawned, the file remains and is recycled after the next startup.
        let work = move || directory.remove_segment(&file);
        self.removing.extend(std::thread::Builder::new().name("log-remove".to_owned()).spawn(work));
    }

    /// Returns a file of at least `bytes`, allocating one if necessary.
    pub(super) fn take(&mut self, bytes: u64, access: ReserveAccess) -> Result<Arc<SegmentFile>, LogError> {
        self.last_take = Some((Instant::now(), self.last_take.map_or(Duration::ZERO, |(at, _)| at.elapsed())));
        self.release_unpinned();
        // All writes of the node wait here, and filling a whole segment can take a second.
        let enough = bytes.max(self.settings.first_segment_bytes).max(self.reserve_bytes);
        if !self.free.iter().any(|file| file.capacity >= bytes) {
            self.preallocation.iter().for_each(|preallocation| preallocation.settle_for(enough));
            self.finish_preallocation();
        }
        let fitting = self.free.iter().enumerate().filter(|(_, file)| file.capacity >= bytes);
        if let Some((index, _)) = fitting.max_by_key(|(_, file)| file.capacity) {
            return Ok(self.free.swap_remove(index));
        }
        if self.may_allocate() {
            // A nearly full disk may still have space for a small file.
            for capacity in [self.next_bytes.max(bytes).min(enough), self.settings.first_segment_bytes.max(bytes)] {
                match self.directory.create_segment(capacity) {
                    Ok(file) => {
                        self.on_allocated(&file);
                        return Ok(Arc::new(file));
                    }
                    Err(error) if error.is_rejection() => self.record_failure(&error, bytes),
                    Err(error) => return Err(error),
                }
            }
        }
        let kept = match access {
            ReserveAccess::None => RESERVES,
            ReserveAccess::AllButLast => 1,
            ReserveAccess::All => 0,
        };
        if self.reserves.len() > kept
            && let Some(reserve) = self.smallest_reserve(bytes)
        {
            return Ok(self.reserves.swap_remove(reserve));
        }
        // As a last resort, try a file of exactly the required size. The checkpoint written to it will free other
        // segments.
        if access == ReserveAccess::All {
            match self.directory.create_segment(bytes) {
                Ok(file) => return Ok(Arc::new(file)),
                Err(error) if error.is_rejection() => {}
                Err(error) => return Err(error),
            }
        }
        // No free file is large enough. Record the needed size, so that `space` reports the shortage.
        self.last_failure = self.last_failure.map(|(at, _)| (at, bytes));
        Err(LogError::NoSpace)
    }

    /// Records that a file of `bytes` could not be allocated.
    fn record_failure(&mut self, error: &LogError, bytes: u64) {
        if self.last_failure.is_none() {
            tracing::warn!(%error, "cannot allocate a log segment; retrying");
        }
        self.last_failure = Some((Instant::now(), bytes));
    }

    /// Adds a file whose preallocation has finished to the pool, and starts preallocating another file if the pool
    /// needs one. This is cheap if there is nothing to do.
    pub(super) fn refill(&mut self) {
        self.release_unpinned();
        self.directory.descriptors.refill();
        if self.preallocation.as_ref().is_some_and(Preallocation::is_finished) {
            self.finish_preallocation();
        }
        while self.lacks_reserve()
            && let Some(fitting) = self.free.iter().position(|file| file.capacity >= self.reserve_bytes)
        {
            let fitting = self.free.swap_remove(fitting);
            self.release(fitting);
        }
        // While space is reported as low, preallocate a file even if the pool has a free one. The failed allocation
        // might have been for one unusually large record, and a new attempt shows whether there is still space for
        // normal records.
        let lacking = self.lacks_reserve() || self.free.is_empty() || self.space() < Space::Enough;
        if !lacking || self.preallocation.is_some() || !self.may_allocate() {
            return;
        }
        let bytes = match self.last_failure {
            _ if self.lacks_reserve() => self.reserve_bytes,
            Some((_, bytes)) if !self.free.is_empty() => bytes,
            _ => self.next_bytes,
        };
        // Spread the zero-filling of the new file over a third of the time for which the previous segment was active.
        // If space is low, fill the file at full speed, because writes are waiting for it.
        let is_low = self.lacks_reserve() || self.last_failure.is_some();
        let throttle = self.last_take.filter(|_| !is_low).map_or(Duration::ZERO, |(_, lasted)| lasted / 3);
        // If the thread cannot be spawned, the file is created on demand.
        self.preallocation = Preallocation::begin(self.directory.clone(), bytes, throttle);
    }

    /// Speeds up preallocation, because the next file is needed soon.
    pub(super) fn unthrottle(&mut self) {
        self.preallocation.iter_mut().for_each(Preallocation::unthrottle);
    }

    /// Synchronously allocates any files that are missing from `reserves`, as far as disk space allows.
    pub(super) fn fill_reserves(&mut self) -> Result<(), LogError> {
        while self.lacks_reserve() && self.may_allocate() {
            match self.directory.create_segment(self.reserve_bytes) {
                Ok(file) => self.release(Arc::new(file)),
                Err(error) if error.is_rejection() => self.record_failure(&error, 0),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns the free space level, not counting the active segment.
    pub(super) fn space(&self) -> Space {
        match self.last_failure {
            _ if !self.has_reserves() => Space::Full,
            Some((_, bytes)) if !self.free.iter().any(|file| file.capacity >= bytes) => Space::Low,
            _ => Space::Enough,
        }
    }

    /// Returns true if all reserves are available.
    pub(super) const fn has_reserves(&self) -> bool {
        self.reserves.len() >= RESERVES
    }

    fn may_allocate(&self) -> bool {
        self.last_failure.is_none_or(|(at, _)| at.elapsed() >= RETRY_AFTER)
    }

    fn finish_preallocation(&mut self) {
        let Some(preallocation) = self.preallocation.take() else { return };
        match preallocation.finish() {
            Some(Ok(file)) => {
                self.on_allocated(&file);
                self.release(Arc::new(file));
            }
            // Treat any error as a failed allocation. A fatal error is reported later, when `take` needs a file.
            Some(Err(error)) => self.record_failure(&error, 0),
            None => self.last_failure = Some((Instant::now(), 0)),
        }
    }

    fn on_allocated(&mut self, file: &SegmentFile) {
        self.last_failure = None;
        if file.capacity >= self.next_bytes {
            self.next_bytes = self.next_bytes.saturating_mul(2).min(self.settings.segment_bytes);
        }
    }

    fn release_unpinned(&mut self) {
        if !self.pinned.is_empty() {
            for file in std::mem::take(&mut self.pinned) {
                self.release(file);
            }
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        // Wait for the background threads, because the log directory must stay locked while they create or delete
        // files.
        drop(self.preallocation.take().map(Preallocation::finish));
        for removing in self.removing.drain(..) {
            let _ = removing.join();
        }
    }
}
