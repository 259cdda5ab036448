//! Files ready for use: the next segment, prepared ahead on a thread of its own, and the reserves.

use super::directory::{Directory, SegmentFile};
use super::preparing::Preparing;
use super::{LogError, LogSettings, Space};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// How long to wait before asking a full disk again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Files kept back: one for writes that must go through on a full disk, and one for the checkpoint that frees what these have
/// emptied.
const RESERVES: usize = 2;

/// What a segment that is to begin may take if there is no other file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Claim {
    /// Nothing that is kept back.
    Usual,
    /// All reserves but the last.
    Reserve,
    /// The last one, too: by beginning, the segment frees others.
    Last,
}

/// The free files of a log.
#[derive(Debug)]
pub(super) struct Pool {
    directory: Arc<Directory>,
    settings: LogSettings,
    free: Vec<Arc<SegmentFile>>,
    /// No longer needed, but some reader still holds them.
    pinned: Vec<Arc<SegmentFile>>,
    /// Used only on a full disk.
    reserves: Vec<Arc<SegmentFile>>,
    /// What each of them has to measure: a checkpoint must fit, and then some.
    reserve_bytes: u64,
    preparing: Option<Preparing>,
    /// Files being unlinked, which takes milliseconds.
    removing: Vec<JoinHandle<()>>,
    /// When the disk last refused a file, and how large it would have had to be.
    refused: Option<(Instant, u64)>,
    /// What the next fresh file will measure: doubles up to the setting, so that a quiet node stays small.
    next_bytes: u64,
    /// When a file was last asked for, and how long the one before had lasted then.
    taken: Option<(Instant, Duration)>,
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
            preparing: None,
            removing: Vec::new(),
            refused: None,
            taken: None,
        };
        for file in files {
            pool.give_back(Arc::new(file));
        }
        pool
    }

    /// Takes a free file back; the reserves are filled first.
    pub(super) fn give_back(&mut self, file: Arc<SegmentFile>) {
        if Arc::strong_count(&file) > 1 {
            self.pinned.push(file);
        } else if file.is_copied {
            self.remove(file);
        } else if self.lacks_reserve() && file.capacity >= self.reserve_bytes {
            self.reserves.push(file);
            // One that has become too small is better than none until there is another.
            if self.reserves.len() > RESERVES {
                let small = self.smallest_reserve(0).map(|smallest| self.reserves.swap_remove(smallest));
                small.into_iter().for_each(|small| self.give_back(small));
            }
        } else if self.free.len() < self.settings.spare_files {
            self.free.push(file);
        } else {
            self.remove_smallest(file);
        }
    }

    /// Has each reserve hold a checkpoint of so many bytes, and as much again.
    pub(super) fn fit_reserve(&mut self, checkpoint_bytes: usize) {
        self.reserve_bytes = self.settings.reserve_bytes.max(2 * checkpoint_bytes as u64);
    }

    fn lacks_reserve(&self) -> bool {
        self.reserves.iter().filter(|reserve| reserve.capacity >= self.reserve_bytes).count() < RESERVES
    }

    /// Where the smallest reserve of at least `bytes` is.
    fn smallest_reserve(&self, bytes: u64) -> Option<usize> {
        let fitting = self.reserves.iter().enumerate().filter(|(_, reserve)| reserve.capacity >= bytes);
        fitting.min_by_key(|(_, reserve)| reserve.capacity).map(|(index, _)| index)
    }

    /// Keeps the larger files.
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
        // Without a thread the file stays, and is found and recycled after the next start.
        let work = move || directory.remove_segment(&file);
        self.removing.extend(std::thread::Builder::new().name("log-remove".to_owned()).spawn(work));
    }

    /// A file of at least `bytes`.
    pub(super) fn take(&mut self, bytes: u64, claim: Claim) -> Result<Arc<SegmentFile>, LogError> {
        self.taken = Some((Instant::now(), self.taken.map_or(Duration::ZERO, |(at, _)| at.elapsed())));
        self.collect();
        if !self.free.iter().any(|file| file.capacity >= bytes) {
            self.finish_preparing();
        }
        let fitting = self.free.iter().enumerate().filter(|(_, file)| file.capacity >= bytes);
        if let Some((index, _)) = fitting.max_by_key(|(_, file)| file.capacity) {
            return Ok(self.free.swap_remove(index));
        }
        if self.may_ask() {
            // A nearly full disk may still have room for a small one.
            for capacity in [self.next_bytes.max(bytes), self.settings.first_segment_bytes.max(bytes)] {
                match self.directory.create_segment(capacity) {
                    Ok(file) => {
                        self.grew(&file);
                        return Ok(Arc::new(file));
                    }
                    Err(error) if error.is_refusal() => self.refuse(&error, bytes),
                    Err(error) => return Err(error),
                }
            }
        }
        let kept = match claim {
            Claim::Usual => RESERVES,
            Claim::Reserve => 1,
            Claim::Last => 0,
        };
        if self.reserves.len() > kept
            && let Some(reserve) = self.smallest_reserve(bytes)
        {
            return Ok(self.reserves.swap_remove(reserve));
        }
        // What is emptied by it is worth more than a segment of the usual size.
        if claim == Claim::Last {
            match self.directory.create_segment(bytes) {
                Ok(file) => return Ok(Arc::new(file)),
                Err(error) if error.is_refusal() => {}
                Err(error) => return Err(error),
            }
        }
        // What is free, if anything, is too small: the room is less than it seems.
        self.refused = self.refused.map(|(at, _)| (at, bytes));
        Err(LogError::NoSpace)
    }

    /// Notes that there is no further file of so many bytes for now.
    fn refuse(&mut self, error: &LogError, bytes: u64) {
        if self.refused.is_none() {
            tracing::warn!(%error, "the log gets no further file; trying again until it does");
        }
        self.refused = Some((Instant::now(), bytes));
    }

    /// Starts to prepare what is missing, and takes in what has become ready. Cheap when there is nothing to do.
    pub(super) fn refill(&mut self) {
        self.collect();
        self.directory.kept.refill();
        if self.preparing.as_ref().is_some_and(Preparing::is_finished) {
            self.finish_preparing();
        }
        while self.lacks_reserve()
            && let Some(fitting) = self.free.iter().position(|file| file.capacity >= self.reserve_bytes)
        {
            let fitting = self.free.swap_remove(fitting);
            self.give_back(fitting);
        }
        // After a large record was refused, usual ones may have room.
        let lacking = self.lacks_reserve() || self.free.is_empty() || self.space() < Space::Enough;
        if !lacking || self.preparing.is_some() || !self.may_ask() {
            return;
        }
        let bytes = match self.refused {
            _ if self.lacks_reserve() => self.reserve_bytes,
            Some((_, bytes)) if !self.free.is_empty() => bytes,
            _ => self.next_bytes,
        };
        // The segment in use will last about as long as the one before. Where room is short, somebody waits to hear of more.
        let is_short = self.lacks_reserve() || self.refused.is_some();
        let leisure = self.taken.filter(|_| !is_short).map_or(Duration::ZERO, |(_, lasted)| lasted / 3);
        // Without a thread the file is made when it is needed.
        self.preparing = Preparing::begin(self.directory.clone(), bytes, leisure);
    }

    /// The next file will soon be wanted.
    pub(super) fn hurry(&mut self) {
        self.preparing.iter_mut().for_each(Preparing::hurry);
    }

    /// Makes sure, waiting for it, that the reserves are there.
    pub(super) fn fill_reserves(&mut self) -> Result<(), LogError> {
        while self.lacks_reserve() && self.may_ask() {
            match self.directory.create_segment(self.reserve_bytes) {
                Ok(file) => self.give_back(Arc::new(file)),
                Err(error) if error.is_refusal() => self.refuse(&error, 0),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// How much room is left beyond the segment in use.
    pub(super) fn space(&self) -> Space {
        match self.refused {
            _ if !self.has_reserves() => Space::Full,
            Some((_, bytes)) if !self.free.iter().any(|file| file.capacity >= bytes) => Space::Low,
            _ => Space::Enough,
        }
    }

    /// Whether all that is to be kept back is in hand.
    pub(super) const fn has_reserves(&self) -> bool {
        self.reserves.len() >= RESERVES
    }

    fn may_ask(&self) -> bool {
        self.refused.is_none_or(|(at, _)| at.elapsed() >= RETRY_AFTER)
    }

    fn finish_preparing(&mut self) {
        let Some(preparing) = self.preparing.take() else { return };
        match preparing.finish() {
            Some(Ok(file)) => {
                self.grew(&file);
                self.give_back(Arc::new(file));
            }
            // Whatever the reason, the file is not there; the next attempt says more if it is needed.
            Some(Err(error)) => self.refuse(&error, 0),
            None => self.refused = Some((Instant::now(), 0)),
        }
    }

    fn grew(&mut self, file: &SegmentFile) {
        self.refused = None;
        if file.capacity >= self.next_bytes {
            self.next_bytes = self.next_bytes.saturating_mul(2).min(self.settings.segment_bytes);
        }
    }

    fn collect(&mut self) {
        if !self.pinned.is_empty() {
            for file in std::mem::take(&mut self.pinned) {
                self.give_back(file);
            }
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        // The lock on the directory must not be released while a file is still being made or removed in it.
        drop(self.preparing.take().map(Preparing::finish));
        for removing in self.removing.drain(..) {
            let _ = removing.join();
        }
    }
}
