//! Clients' commands go to the log no faster than the data store takes them.
//!
//! A leader answers once it has applied, so its own store paces its clients. A follower's does not: it could fall behind until it refuses writes,
//! and would need seconds to catch up once it leads. So while much waits for the store, batches of commands wait in front of the log. To the
//! protocol that is a slow disk: the leader goes on with other members, or, if it needs this one, at the pace of its store.

use scatter_core::time::Instant;
use std::time::Duration;

/// Which part of a queue's bytes may wait for the store before the log waits too.
const UNAPPLIED_SHARE: usize = 8;
/// Which part of them may be held: with all of it the node would count as one without room.
const HELD_SHARE: usize = 2;
/// The longest that a batch is held: a hand-over may wait for it.
const LONGEST: Duration = Duration::from_millis(250);
/// And at most this part of `consensus.disk_stall_ms`, towards which the time counts.
const STALL_SHARE: u32 = 4;
/// A store that has taken nothing while batches were held for so long hangs: to wait for it helps nobody.
const PATIENCE: Duration = Duration::from_secs(1);
/// How often it is looked whether the store has caught up.
const LOOK_INTERVAL: Duration = Duration::from_millis(2);

/// What waits in front of the log and of the store.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waiting {
    /// When the oldest batch for the log was made, if there is one.
    pub(super) since: Option<Instant>,
    pub(super) log_bytes: usize,
    pub(super) store_bytes: usize,
}

/// Decides whether batches go to the log now.
#[derive(Debug, Default)]
pub(super) struct Brake {
    queue_bytes: usize,
    longest: Duration,
    /// When it was last found that batches are to wait, if they still are.
    held_at: Option<Instant>,
    /// What waited for the store at the last look.
    store_bytes: usize,
    /// For how long batches were held since that last fell.
    fruitless: Duration,
    total: Duration,
}

impl Brake {
    pub(super) fn new(queue_bytes: usize, disk_stall: Duration) -> Self {
        Self { queue_bytes, longest: LONGEST.min(disk_stall / STALL_SHARE), ..Self::default() }
    }

    /// Whether what waits for the log is to wait on. `is_urgent` tells whether something among it must not.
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

    /// When [`Self::holds`] is to be asked again.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.held_at.map(|at| at.after(LOOK_INTERVAL))
    }

    /// All the time for which batches were held.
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
    fn batches_go_once_the_store_has_caught_up_or_they_are_urgent_too_many_or_old() {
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
    fn a_store_that_hangs_is_not_waited_for_until_it_moves_again() {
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
