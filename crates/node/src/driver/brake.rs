//! Backpressure from the data store to the log: client commands are logged no faster than they are applied.
//!
//! A leader replies after applying, so its store already paces its clients. A follower's store does not. It could fall
//! behind until the node rejects writes, and would need seconds to catch up after an election. Batches of commands are
//! therefore held in front of the log while the apply backlog is large. The protocol sees a slow disk: the leader
//! proceeds with other members, or at this store's pace if it needs this member.

use scatter_core::time::Instant;
use std::time::Duration;

/// Backpressure starts when the apply backlog exceeds `queue_bytes` divided by this value.
const UNAPPLIED_SHARE: usize = 8;
/// At most `queue_bytes` divided by this value is held. At the full `queue_bytes` the node would reject writes.
const HELD_SHARE: usize = 2;
/// The maximum time for which a batch is held. A leadership transfer may be waiting for the batch.
const LONGEST: Duration = Duration::from_millis(250);
/// The hold time is also limited to `consensus.disk_stall_ms` divided by this value, because it counts as stall time.
const STALL_SHARE: u32 = 4;
/// Backpressure is lifted if the store makes no progress during this much hold time. Waiting for a hung store is
/// useless.
const PATIENCE: Duration = Duration::from_secs(1);
/// The interval between checks of the apply backlog while batches are held.
const LOOK_INTERVAL: Duration = Duration::from_millis(2);

/// The backlogs of the log and the data store.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waiting {
    /// The creation time of the oldest batch waiting for the log.
    pub(super) since: Option<Instant>,
    pub(super) log_bytes: usize,
    pub(super) store_bytes: usize,
}

/// Decides whether batches go to the log now.
#[derive(Debug, Default)]
pub(super) struct Brake {
    queue_bytes: usize,
    longest: Duration,
    /// The time of the last check, if that check held the batches.
    held_at: Option<Instant>,
    /// The apply backlog at the last check.
    store_bytes: usize,
    /// The accumulated hold time since the apply backlog last shrank.
    fruitless: Duration,
    total: Duration,
}

impl Brake {
    pub(super) fn new(queue_bytes: usize, disk_stall: Duration) -> Self {
        Self { queue_bytes, longest: LONGEST.min(disk_stall / STALL_SHARE), ..Self::default() }
    }

    /// Returns true if the log backlog must be held. `is_urgent` reports whether any batch must not be delayed.
    pub(super) fn holds(&mut self, waiting: Waiting, is_urgent: impl FnOnce() -> bool, now: Instant) -> bool {
        let held = self.held_at.map_or(Duration::ZERO, |at| now.since(at));
        self.total += held;
        let has_fallen = waiting.store_bytes < std::mem::replace(&mut self.store_bytes, waiting.store_bytes);
        self.fruitless = if has_fallen { Duration::ZERO } else { self.fruitless + held };
        let holds = waiting.store_bytes > self.queue_bytes / UNAPPLIED_SHARE
            && self.fruitless < PATIENCE
            && waiting.log_bytes <= self.queue_bytes / HELD_SHARE
            && waiting.since.is_some_and(|since| now.since(since) < self.longest)
            && !is_urgent();
        self.held_at = holds.then_some(now);
        holds
    }

    /// Returns the time at which [`Self::holds`] must be called again.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.held_at.map(|at| at.after(LOOK_INTERVAL))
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

    fn behind(since: u64) -> Waiting {
        Waiting { since: Some(at(since)), log_bytes: 400, store_bytes: 102 }
    }

    #[test]
    fn batches_are_released_when_caught_up_urgent_too_large_or_old() {
        for (waiting, is_urgent, stall, now, holds) in [
            (behind(0), false, 1000, 249, true),
            (Waiting { store_bytes: 100, ..behind(0) }, false, 1000, 1, false),
            (behind(0), true, 1000, 1, false),
            (Waiting { log_bytes: 401, ..behind(0) }, false, 1000, 1, false),
            (Waiting { since: None, ..behind(0) }, false, 1000, 1, false),
            (behind(0), false, 60_000, 250, false),
            (behind(0), false, 100, 25, false),
        ] {
            let mut brake = Brake::new(800, Duration::from_millis(stall));
            assert!(brake.holds(behind(0), || false, at(0)));
            let found = (brake.holds(waiting, || is_urgent, at(now)), brake.deadline());
            assert_eq!(found, (holds, holds.then(|| at(now + 2))), "{waiting:?} at {now}");
        }
    }

    #[test]
    fn hung_store_lifts_backpressure_until_it_makes_progress() {
        let mut brake = Brake::new(800, Duration::from_secs(1));
        for since in [0, 300, 600, 900] {
            assert!(brake.holds(behind(since), || false, at(since)));
            assert!(!brake.holds(behind(since), || false, at(since + 250)));
        }
        assert!(!brake.holds(behind(2000), || false, at(2000)));
        assert!(brake.holds(Waiting { store_bytes: 101, ..behind(3000) }, || false, at(3000)));
        assert_eq!(brake.total(), PATIENCE);
    }
}
