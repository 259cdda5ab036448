//! Why writes are held back here and not by RocksDB.
//!
//! RocksDB stops a writer inside its write queue when flushes or compactions lag too far. If they lag because a flush
//! failed, the next one has to go through that same queue, behind the stopped writer, and neither ever moves again. So
//! its own stops are set out of reach, and [`RocksStore`] holds writes back at lower limits before they enter the queue.
//!
//! Compactions give way to requests, so a writer that never pauses starves them. RocksDB would then cut it to a fixed rate from one moment to the next.
//! Instead the writer rests for a part of the time that it works, which grows with the first level, until compactions get what they need.

use super::{Inner, MOST_MEMTABLES, RocksStore};
use scatter_core::store::StoreError;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Memtables that wait to be flushed beyond which writes are held back, however small they are: each flush that fails may leave one.
const MOST_UNFLUSHED: u64 = if cfg!(test) { 5 } else { 100 };
/// Files of the first level beyond which writes are held back.
const MOST_FIRST_LEVEL_FILES: u64 = 36;
/// The same while nothing compacts them.
const MOST_FILES_UNCOMPACTED: u64 = 500;
/// Files of the first level beyond which the writer rests: with so many more, as long as it works.
const RESTING_FILES: (u64, u64) = (18, 8);
/// Work after which the writer looks whether it is to rest, and the most that counts: more is waiting.
const LEAST_WORK: Duration = Duration::from_millis(2);
const MOST_WORK: Duration = Duration::from_millis(50);
/// After this long without a compaction there will be none.
const COMPACTION_PATIENCE: Duration = Duration::from_secs(1);
/// How often a writer that is held back looks again.
const HOLD_INTERVAL: Duration = Duration::from_millis(2);
/// Figures of RocksDB's.
pub(super) const UNFLUSHED: &str = "rocksdb.num-immutable-mem-table";
const COMPACTING: &str = "rocksdb.num-running-compactions";
const FIRST_LEVEL_FILES: &str = "rocksdb.num-files-at-level0";

/// Holds writes back while flushes and compactions lag.
#[derive(Default)]
pub(super) struct Gate {
    /// Bytes written since the last look at RocksDB's figures.
    unseen_bytes: usize,
    /// Failed compactions that writers know of.
    failed_compactions: u64,
    /// Work since the writer last looked whether it is to rest.
    worked: Duration,
}

/// What writes wait for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Lag {
    Flushes,
    Compactions,
}

impl RocksStore {
    /// The time for which writes have waited for flushes and compactions since the store was opened.
    #[must_use]
    pub fn throttled(&self) -> Duration {
        Duration::from_micros(self.inner.held_micros.load(Ordering::Relaxed))
    }

    /// Waits until there is room for `bytes` more, or says why there will be none.
    pub(super) fn pass_gate(&self, bytes: usize) -> Result<(), StoreError> {
        let inner = &self.inner;
        let mut gate = inner.gate.lock();
        gate.unseen_bytes += bytes;
        if (gate.unseen_bytes as u64) < inner.shape().memtable_bytes / 8 && !inner.background.owes_flush() {
            return Ok(());
        }
        let mut compacted_at = Instant::now();
        loop {
            let told = inner.background.told();
            let lag = inner.lag();
            if inner.integer(COMPACTING) > 0 {
                compacted_at = Instant::now();
            }
            // Those that the disk has no room for are left out, and nobody is told. What removes must go on all the same.
            let is_left_out = lag == Some(Lag::Compactions) && compacted_at.elapsed() >= COMPACTION_PATIENCE;
            if lag.is_none() || is_left_out {
                (gate.unseen_bytes, gate.failed_compactions) = (0, told.failed_compactions);
                let has_room = inner.integer(FIRST_LEVEL_FILES) < MOST_FILES_UNCOMPACTED;
                return if has_room { Ok(()) } else { Err(StoreError::NoSpace) };
            }
            // One that failed beside another that did not may have been forgotten.
            let none_flushes = lag == Some(Lag::Flushes) && inner.integer("rocksdb.num-running-flushes") == 0;
            if told.is_flush_due || none_flushes {
                inner.flush()?;
                continue;
            }
            if told.failed_compactions > gate.failed_compactions
                && let Some(error) = told.last_error
            {
                // They are repeated by themselves, and whoever writes is to know why it waits.
                gate.failed_compactions = told.failed_compactions;
                return Err(error);
            }
            inner.hold(HOLD_INTERVAL);
        }
    }

    /// Leaves processor and disk to compactions that lag, after the writer has worked for so long.
    pub fn rest_after(&self, work: Duration) {
        let inner = &self.inner;
        let worked = {
            let mut gate = inner.gate.lock();
            gate.worked += work;
            if gate.worked < LEAST_WORK {
                return;
            }
            std::mem::take(&mut gate.worked)
        };
        let rest = rest(worked, inner.integer(FIRST_LEVEL_FILES));
        if !rest.is_zero() && inner.integer(COMPACTING) > 0 {
            inner.hold(rest);
        }
    }
}

/// How long the writer rests after so much work, with so many files in the first level.
fn rest(worked: Duration, files: u64) -> Duration {
    let (from, even) = RESTING_FILES;
    let over = files.min(MOST_FIRST_LEVEL_FILES).saturating_sub(from);
    worked.min(MOST_WORK) * over as u32 / even as u32
}

impl Inner {
    fn hold(&self, time: Duration) {
        let since = Instant::now();
        std::thread::sleep(time);
        self.held_micros.fetch_add(u64::try_from(since.elapsed().as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// What is so far behind that writes have to wait.
    fn lag(&self) -> Option<Lag> {
        // Without those that are flushed and still read.
        let is_full =
            self.integer("rocksdb.cur-size-all-mem-tables") >= MOST_MEMTABLES as u64 * self.shape().memtable_bytes;
        let unflushed = self.integer(UNFLUSHED);
        // If the memtable in use is all there is, the next write has it flushed, and nothing else would.
        if is_full && unflushed > 0 || unflushed >= MOST_UNFLUSHED {
            Some(Lag::Flushes)
        } else {
            (self.integer(FIRST_LEVEL_FILES) >= MOST_FIRST_LEVEL_FILES).then_some(Lag::Compactions)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_grows_with_the_first_level_and_is_bounded() {
        let millis = |worked, files| rest(Duration::from_millis(worked), files).as_millis();
        assert_eq!([0, 18, 19, 26, 34, 500].map(|files| millis(8, files)), [0, 0, 1, 8, 16, 18]);
        assert_eq!(millis(60_000, 26), 50);
    }
}
