//! Preallocates the next segment file on a background thread.
//!
//! Zero-filling the file at full speed would delay log fsyncs for a large part of a second. The thread therefore fills
//! the file in steps and pauses between them. It stops pausing once the log is about to need the file. If the log is
//! already waiting, it takes the file at its current size.

use super::LogError;
use super::directory::{Directory, FILL_STEP_BYTES, SegmentFile};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

/// The maximum pause between two steps of zero-filling a file. With pauses this long, the load on the disk is
/// negligible.
const MAX_PAUSE: Duration = Duration::from_millis(40);

/// A preallocation in progress.
#[derive(Debug)]
pub(super) struct Preallocation {
    thread: JoinHandle<Result<SegmentFile, LogError>>,
    /// Dropping this sender makes the thread fill the rest of the file without pausing. Nothing is ever sent on it.
    throttle: Option<Sender<()>>,
    /// The size at which the thread stops early.
    enough: Arc<AtomicU64>,
}

impl Preallocation {
    /// Starts preallocating `bytes`, pausing for at most `throttle` in total. Returns `None` if the thread cannot be
    /// spawned.
    pub(super) fn begin(directory: Arc<Directory>, bytes: u64, throttle: Duration) -> Option<Self> {
        let steps = u32::try_from(bytes / FILL_STEP_BYTES).unwrap_or(u32::MAX);
        Self::pausing(directory, bytes, (throttle / steps.max(1)).min(MAX_PAUSE))
    }

    fn pausing(directory: Arc<Directory>, bytes: u64, pause: Duration) -> Option<Self> {
        let (throttle, ended) = channel();
        let enough = Arc::new(AtomicU64::new(bytes));
        let wanted = enough.clone();
        let work = move || {
            directory.create_segment_pausing(bytes, &|filled| {
                let _ = ended.recv_timeout(pause);
                filled < wanted.load(Ordering::Relaxed)
            })
        };
        let thread = std::thread::Builder::new().name("log-prepare".to_owned()).spawn(work).ok()?;
        Some(Self { thread, throttle: Some(throttle), enough })
    }

    pub(super) fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }

    /// Fills the rest of the file without pausing.
    pub(super) fn unthrottle(&mut self) {
        self.throttle = None;
    }

    /// Lets the file end as soon as it has `bytes`.
    pub(super) fn settle_for(&self, bytes: u64) {
        self.enough.store(bytes, Ordering::Relaxed);
    }

    /// Removes the throttle and waits until the file is filled. Returns `None` if the thread panicked.
    pub(super) fn finish(mut self) -> Option<Result<SegmentFile, LogError>> {
        self.unthrottle();
        self.thread.join().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::log::LogSettings;

    #[test]
    fn finish_interrupts_long_pauses() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Directory::open(dir.path(), &LogSettings::default()).unwrap();
        let preallocation =
            Preallocation::pausing(directory, 3 * FILL_STEP_BYTES, Duration::from_secs(36_000)).unwrap();
        let longest = || dir.path().read_dir().unwrap().map(|file| file.unwrap().metadata().unwrap().len()).max();
        while longest() < Some(FILL_STEP_BYTES) && !preallocation.is_finished() {
            std::thread::yield_now();
        }
        assert_eq!((longest(), preallocation.is_finished()), (Some(FILL_STEP_BYTES), false));
        let file = preallocation.finish().unwrap().unwrap();
        assert_eq!(file.path.metadata().unwrap().len(), 3 * FILL_STEP_BYTES);
    }

    #[test]
    fn waiting_log_takes_a_shorter_file() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Directory::open(dir.path(), &LogSettings::default()).unwrap();
        let preallocation =
            Preallocation::pausing(directory.clone(), 64 * FILL_STEP_BYTES, Duration::from_secs(36_000)).unwrap();
        preallocation.settle_for(FILL_STEP_BYTES + 1);
        let file = preallocation.finish().unwrap().unwrap();
        let sizes = [file.capacity, file.path.metadata().unwrap().len(), directory.total_bytes()];
        assert_eq!(sizes, [2 * FILL_STEP_BYTES; 3]);
    }
}
