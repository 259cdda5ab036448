//! Detects an apply thread that is stuck on a failing or hanging data store.

use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// The node reports itself as not ready once the apply thread has spent this long on one step, such as a job or a store
/// operation with all its retries.
pub(super) const STALL_LIMIT: Duration = Duration::from_secs(5);

/// The start of the thread's current step, or `None` while it waits for work.
#[derive(Default)]
pub(super) struct Progress(Mutex<Option<Instant>>);

impl Progress {
    pub(super) fn begin_step(&self) {
        *self.0.lock() = Some(Instant::now());
    }

    pub(super) fn idle(&self) {
        *self.0.lock() = None;
    }

    /// Returns the duration of the current step if it has reached [`STALL_LIMIT`].
    pub(super) fn stalled_for(&self, now: Instant) -> Option<Duration> {
        self.0.lock().map(|since| now.duration_since(since)).filter(|time| *time >= STALL_LIMIT)
    }
}
