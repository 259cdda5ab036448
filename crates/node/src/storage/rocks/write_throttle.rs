//! Throttles writes while flushes or compactions lag, in place of RocksDB's write stalls.
//!
//! RocksDB stalls a writer inside its write queue. If a failed flush caused the stall, the retried flush queues behind
//! that writer and both deadlock. RocksDB's stall thresholds are therefore set out of reach, and [`RocksStore`] holds
//! writes back before they enter the queue.
//!
//! Compactions run at low priority, so a writer that never pauses starves them. RocksDB would then abruptly limit
//! writes to a fixed rate. Instead, the writer pauses for a fraction of its working time, and that fraction grows with
//! the number of level 0 files. Large values take little time to write but as long as others to compact, so the working
//! time has a minimum per byte. They would otherwise fill level 0, and all writes would wait for a whole compaction.

use super::{Inner, MAX_MEMTABLES, RocksStore};
use rocksdb::statistics::Ticker;
use scatter_core::store::StoreError;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The number of unflushed memtables at which writes are held back, however small the memtables are. Each failed flush
/// may leave one more unflushed memtable.
const MAX_UNFLUSHED: u64 = if cfg!(test) { 5 } else { 100 };
/// The number of level 0 files at which writes are held back.
const MAX_LEVEL0_FILES: u64 = 36;
/// The number of level 0 files at which writes are rejected while no compaction is running.
const MAX_FILES_UNCOMPACTED: u64 = 500;
/// The pair `(from, even)`, which sets the length of the writer's pauses. The writer starts to pause when level 0 has
/// more than `from` files. With `from + even` files, it spends as much time pausing as working.
const PAUSE_FILES: (u64, u64) = (18, 8);
/// The writer checks whether to pause each time it has worked for `MIN_WORK`. The pause is proportional to the measured
/// working time. That time is capped at `MAX_WORK`, because a writer that took longer was mostly waiting.
const MIN_WORK: Duration = Duration::from_millis(2);
const MAX_WORK: Duration = Duration::from_millis(50);
/// Each byte written counts as at least this much working time, which is about what compacting it takes.
const NANOS_PER_BYTE: u64 = 8;
/// If a writer waits for a compaction and none runs for this long, RocksDB is assumed to have skipped that compaction
/// for lack of disk space.
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(1);
/// The polling interval of a writer that is held back.
const HOLD_INTERVAL: Duration = Duration::from_millis(2);
/// RocksDB property names.
pub(super) const UNFLUSHED: &str = "rocksdb.num-immutable-mem-table";
const COMPACTING: &str = "rocksdb.num-running-compactions";
const LEVEL0_FILES: &str = "rocksdb.num-files-at-level0";

/// Holds writes back while flushes and compactions lag.
#[derive(Default)]
pub(super) struct WriteThrottle {
    /// The bytes written since RocksDB's properties were last checked.
    unseen_bytes: usize,
    /// The number of failed compactions that the writer has already seen.
    failed_compactions: u64,
    /// The time that the writer has spent working since `pause_after` last decided whether to pause.
    worked: Duration,
    /// The bytes written in that time.
    written: u64,
}

impl WriteThrottle {
    /// Adds `work` to the working time, and takes that time once it has reached [`MIN_WORK`].
    fn take_work(&mut self, work: Duration) -> Option<Duration> {
        self.worked += work;
        let worked = self.worked.max(Duration::from_nanos(self.written.saturating_mul(NANOS_PER_BYTE)));
        (worked >= MIN_WORK).then(|| {
            (self.worked, self.written) = (Duration::ZERO, 0);
            worked
        })
    }
}

/// The background work that writes are waiting for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Lag {
    Flushes,
    Compactions,
}

impl RocksStore {
    /// Returns the total time for which writes have waited for flushes and compactions.
    #[must_use]
    pub fn throttled(&self) -> Duration {
        Duration::from_micros(self.inner.held_micros.load(Ordering::Relaxed))
    }

    /// Blocks until `bytes` may be written, or returns the error that prevents it.
    pub(super) fn wait_for_capacity(&self, bytes: usize) -> Result<(), StoreError> {
        let inner = &self.inner;
        let mut throttle = inner.throttle.lock();
        throttle.unseen_bytes += bytes;
        throttle.written += bytes as u64;
        if (throttle.unseen_bytes as u64) < inner.shape().memtable_bytes / 8 && !inner.background.is_flush_due() {
            return Ok(());
        }
        let mut compacted_at = Instant::now();
        let refusals = || inner.options.get_ticker_count(Ticker::CompactionCancelled);
        let refused_before = refusals();
        loop {
            let status = inner.background.status();
            let lag = inner.lag();
            if inner.int_property(COMPACTING) > 0 {
                compacted_at = Instant::now();
            }
            // RocksDB silently skips compactions that do not fit on the disk. Do not wait for a skipped compaction,
            // because that would block the deletes that free space. It counts as running while it awaits its retry.
            let is_skipped = lag == Some(Lag::Compactions)
                && (compacted_at.elapsed() >= COMPACTION_TIMEOUT || refusals() > refused_before);
            if lag.is_none() || is_skipped {
                (throttle.unseen_bytes, throttle.failed_compactions) = (0, status.failed_compactions);
                let has_space = inner.int_property(LEVEL0_FILES) < MAX_FILES_UNCOMPACTED;
                return if has_space { Ok(()) } else { Err(StoreError::NoSpace) };
            }
            // Also flush if memtables are waiting but no flush is running. `is_flush_due` can miss a failed flush,
            // because a concurrent successful flush clears the flag.
            let none_flushes = lag == Some(Lag::Flushes) && inner.int_property("rocksdb.num-running-flushes") == 0;
            if status.is_flush_due || none_flushes {
                inner.flush()?;
                continue;
            }
            if status.failed_compactions > throttle.failed_compactions
                && let Some(error) = status.last_error
            {
                // A compaction has failed since the last check. RocksDB retries it automatically, but the error is
                // still returned so that the writer can report why it is blocked.
                throttle.failed_compactions = status.failed_compactions;
                return Err(error);
            }
            inner.hold(HOLD_INTERVAL);
        }
    }

    /// Adds `work` to the writer's working time, and pauses if lagging compactions need the CPU and disk.
    pub fn pause_after(&self, work: Duration) {
        let inner = &self.inner;
        let Some(worked) = inner.throttle.lock().take_work(work) else { return };
        let pause = pause_for(worked, inner.int_property(LEVEL0_FILES));
        if !pause.is_zero() && inner.int_property(COMPACTING) > 0 {
            inner.hold(pause);
        }
    }
}

/// Returns the pause after working for `worked` with `files` files in level 0.
fn pause_for(worked: Duration, files: u64) -> Duration {
    let (from, even) = PAUSE_FILES;
    let over = files.min(MAX_LEVEL0_FILES).saturating_sub(from);
    worked.min(MAX_WORK) * over as u32 / even as u32
}

impl Inner {
    fn hold(&self, time: Duration) {
        let since = Instant::now();
        std::thread::sleep(time);
        self.held_micros.fetch_add(u64::try_from(since.elapsed().as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Returns the background work that lags enough to block writes, if any.
    fn lag(&self) -> Option<Lag> {
        // This property excludes flushed memtables that readers still pin.
        let is_full =
            self.int_property("rocksdb.cur-size-all-mem-tables") >= MAX_MEMTABLES as u64 * self.shape().memtable_bytes;
        let unflushed = self.int_property(UNFLUSHED);
        // A full active memtable alone must not block writes. RocksDB starts flushing it only on the next write, so the
        // wait would never end.
        if is_full && unflushed > 0 || unflushed >= MAX_UNFLUSHED {
            Some(Lag::Flushes)
        } else {
            (self.int_property(LEVEL0_FILES) >= MAX_LEVEL0_FILES).then_some(Lag::Compactions)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_grows_with_level0_and_is_bounded() {
        let millis = |worked, files| pause_for(Duration::from_millis(worked), files).as_millis();
        assert_eq!([0, 18, 19, 26, 34, 500].map(|files| millis(8, files)), [0, 0, 1, 8, 16, 18]);
        assert_eq!(millis(60_000, 26), 50);
    }

    #[test]
    fn large_values_count_by_their_size_and_small_ones_by_their_time() {
        let mut throttle = WriteThrottle::default();
        let millis = [(1 << 20, 1), (100, 1), (100, 1), (1 << 20, 20)].map(|(bytes, work)| {
            throttle.written += bytes;
            throttle.take_work(Duration::from_millis(work)).map(|worked| worked.as_millis())
        });
        assert_eq!(millis, [Some(8), None, Some(2), Some(20)]);
    }
}
