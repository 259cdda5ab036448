//! Measures how long reads wait for the disk. A read that misses RocksDB's cache is often served by the page cache,
//! which is faster than passing the read to another thread.

use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// The store is cold while cache misses wait at least this long on average. Waking a thread takes about as long.
const COLD_WAIT: Duration = Duration::from_micros(10);
/// The number of recent cache misses that the average covers.
const SMOOTHING: u32 = 64;
/// The store stops being cold if no read waits for this long.
const COLD_FOR: Duration = Duration::from_secs(10);
/// A read that takes less time than this has not waited for a disk.
const MIN_WAIT: Duration = Duration::from_micros(30);

/// Totals since the store was opened.
#[derive(Clone, Copy, Default, Debug)]
pub struct ReadWaits {
    /// The number of lookups that missed RocksDB's cache.
    pub misses: u64,
    /// The duration of those lookups that blocked their thread.
    pub waited: Duration,
    /// The time for which the apply thread waited for reads, including prefetches.
    pub apply_waited: Duration,
}

#[derive(Default)]
struct State {
    totals: ReadWaits,
    mean: Duration,
    last_wait: Option<Instant>,
}

impl State {
    fn observe(&mut self, waited: Duration) {
        self.mean = (self.mean * (SMOOTHING - 1) + waited) / SMOOTHING;
        if !waited.is_zero() {
            self.last_wait = Some(Instant::now());
        }
    }
}

#[derive(Default)]
pub(super) struct DiskWaits(Mutex<State>);

impl DiskWaits {
    /// Records a cache miss, and how long it blocked its thread.
    pub(super) fn on_miss(&self, waited: Duration) {
        let mut state = self.0.lock();
        state.totals.misses += 1;
        state.totals.waited += waited;
        state.observe(waited);
    }

    /// Records that a scan has blocked. Its time covers many reads, so it is not part of the totals.
    pub(super) fn on_scan_waited(&self, waited: Duration) {
        self.0.lock().observe(waited);
    }

    pub(super) fn on_apply_waited(&self, waited: Duration) {
        self.0.lock().totals.apply_waited += waited;
    }

    pub(super) fn is_cold(&self) -> bool {
        let state = self.0.lock();
        state.mean >= COLD_WAIT && state.last_wait.is_some_and(|at| at.elapsed() < COLD_FOR)
    }

    pub(super) fn totals(&self) -> ReadWaits {
        self.0.lock().totals
    }
}

/// Detects whether the calling thread blocks. Time alone cannot show that, because the thread may be preempted.
pub(super) struct WaitTimer {
    switches: libc::c_long,
    begun: Instant,
}

impl WaitTimer {
    pub(super) fn start() -> Self {
        Self { switches: voluntary_switches(), begun: Instant::now() }
    }

    /// Returns the time since the start if the thread has blocked meanwhile, and otherwise zero.
    pub(super) fn waited(&self) -> Duration {
        let elapsed = self.begun.elapsed();
        if elapsed >= MIN_WAIT && voluntary_switches() != self.switches { elapsed } else { Duration::ZERO }
    }
}

fn voluntary_switches() -> libc::c_long {
    crate::disk_reads::thread_usage().ru_nvcsw
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_read_makes_the_store_cold_and_page_cache_hits_warm_it() {
        let waits = DiskWaits::default();
        assert!(!waits.is_cold());
        waits.on_miss(Duration::from_millis(1));
        assert!(waits.is_cold());
        (0..SMOOTHING).for_each(|_| waits.on_miss(Duration::ZERO));
        assert!(!waits.is_cold());
    }
}
