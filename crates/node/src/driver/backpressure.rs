//! Backpressure from the data store to the log: client commands are logged no faster than they are applied.
//!
//! A leader replies only after it has applied a command, so a slow store on the leader already slows the clients down.
//! No client waits for a follower's store. That store could fall behind until the node rejects writes, and would need
//! seconds to catch up if the follower became leader.
//!
//! Batches of commands are therefore held back from the log while many entries are waiting to be applied. To the
//! leader, this looks like a follower with a slow disk. The leader slows down only if it needs this follower for a
//! majority.

use scatter_core::time::Instant;
use std::time::Duration;

/// Backpressure starts when the apply backlog exceeds `queue_bytes` divided by this value.
const UNAPPLIED_DIVISOR: usize = 8;
/// The total size of the batches held back from the log is limited to `queue_bytes` divided by this value. Holding back
/// more than `queue_bytes` would make the node reject writes.
const HELD_DIVISOR: usize = 2;
/// The maximum time for which a batch is held back from the log. The time is limited because a leadership transfer
/// might be waiting for the batch to be written.
const MAX_HOLD: Duration = Duration::from_millis(250);
/// A batch is held back from the log for no longer than `consensus.disk_stall_ms` divided by this value. The core could
/// mistake a longer delay for a stalled disk.
const STALL_DIVISOR: u32 = 4;
/// Backpressure is lifted once batches have been held for this long in total while the apply backlog did not shrink.
/// The store is then probably hung, and waiting would not help.
const NO_PROGRESS_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval between checks of the apply backlog while batches are held.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The backlogs of the log and the data store.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backlogs {
    /// The creation time of the oldest batch waiting for the log.
    pub(super) since: Option<Instant>,
    pub(super) log_bytes: usize,
    pub(super) store_bytes: usize,
}

/// Decides whether batches go to the log now.
#[derive(Debug, Default)]
pub(super) struct Backpressure {
    queue_bytes: usize,
    max_hold: Duration,
    /// The time of the last call to `holds`, if that call decided to hold batches back from the log.
    held_at: Option<Instant>,
    /// The apply backlog at the last check.
    store_bytes: usize,
    /// The total time for which batches have been held back from the log since the apply backlog last shrank.
    held_without_progress: Duration,
    total: Duration,
}

impl Backpressure {
    pub(super) fn new(queue_bytes: usize, disk_stall: Duration) -> Self {
        Self { queue_bytes, max_hold: MAX_HOLD.min(disk_stall / STALL_DIVISOR), ..Self::default() }
    }

    /// Returns true if the waiting batches must be held back from the log. `is_urgent` returns true if one of them must
    /// be written immediately.
    pub(super) fn holds(&mut self, backlog: Backlogs, is_urgent: impl FnOnce() -> bool, now: Instant) -> bool {
        let held = self.held_at.map_or(Duration::ZERO, |at| now.since(at));
        self.total += held;
        let has_fallen = backlog.store_bytes < std::mem::replace(&mut self.store_bytes, backlog.store_bytes);
        self.held_without_progress = if has_fallen { Duration::ZERO } else { self.held_without_progress + held };
        let holds = backlog.store_bytes > self.queue_bytes / UNAPPLIED_DIVISOR
            && self.held_without_progress < NO_PROGRESS_TIMEOUT
            && backlog.log_bytes <= self.queue_bytes / HELD_DIVISOR
            && backlog.since.is_some_and(|since| now.since(since) < self.max_hold)
            && !is_urgent();
        self.held_at = holds.then_some(now);
        holds
    }

    /// Returns the time at which [`Self::holds`] must be called again.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.held_at.map(|at| at.after(POLL_INTERVAL))
    }

    /// Returns the total time for which batches have been held.
    pub(super) const fn total(&self) -> Duration {
        self.total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant(millis * 1_000_000)
    }

    fn backlogs(since: u64) -> Backlogs {
        Backlogs { since: Some(at(since)), log_bytes: 400, store_bytes: 102 }
    }

    #[test]
    fn batches_are_released_when_caught_up_urgent_too_large_or_old() {
        for (backlog, is_urgent, stall, now, holds) in [
            (backlogs(0), false, 1000, 249, true),
            (Backlogs { store_bytes: 100, ..backlogs(0) }, false, 1000, 1, false),
            (backlogs(0), true, 1000, 1, false),
            (Backlogs { log_bytes: 401, ..backlogs(0) }, false, 1000, 1, false),
            (Backlogs { since: None, ..backlogs(0) }, false, 1000, 1, false),
            (backlogs(0), false, 60_000, 250, false),
            (backlogs(0), false, 100, 25, false),
        ] {
            let mut backpressure = Backpressure::new(800, Duration::from_millis(stall));
            assert!(backpressure.holds(backlogs(0), || false, at(0)));
            let found = (backpressure.holds(backlog, || is_urgent, at(now)), backpressure.deadline());
            assert_eq!(found, (holds, holds.then(|| at(now + 2))), "{backlog:?} at {now}");
        }
    }

    #[test]
    fn hung_store_lifts_backpressure_until_it_makes_progress() {
        let mut backpressure = Backpressure::new(800, Duration::from_secs(1));
        for since in [0, 300, 600, 900] {
            assert!(backpressure.holds(backlogs(since), || false, at(since)));
            assert!(!backpressure.holds(backlogs(since), || false, at(since + 250)));
        }
        assert!(!backpressure.holds(backlogs(2000), || false, at(2000)));
        assert!(backpressure.holds(Backlogs { store_bytes: 101, ..backlogs(3000) }, || false, at(3000)));
        assert_eq!(backpressure.total(), NO_PROGRESS_TIMEOUT);
    }
}
