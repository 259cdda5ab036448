//! Schedules the rounds of a whole watch.
//!
//! A *round* polls every group of the range with a confirmed leader, and waits for the intents that exist at that time.
//! Every `Prepare` precedes its `Commit`. If one change of a transaction was applied before a round began, all its
//! changes have therefore arrived when the round ends.

use super::{Cursor, SHORT_WAIT};
use crate::time::Instant;
use std::sync::Arc;
use std::time::Duration;

/// The minimum time between the starts of two rounds.
const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// That time for each group, if the range has many. It bounds the load of a watch on the leaders.
const INTERVAL_PER_GROUP: Duration = Duration::from_micros(500);

/// The shortest wait of a poll for the end of an intent.
const MIN_INTENT_WAIT: Duration = Duration::from_millis(5);

/// The rounds of one watcher. They do not overlap.
#[derive(Default, Debug)]
pub(super) struct Rounds {
    /// The number of rounds that have begun.
    pub(super) count: u64,
    /// True if a further round must begin.
    pub(super) is_due: bool,
    /// The watcher's cursor at the beginning of the running round.
    pub(super) began: Option<Arc<Cursor>>,
    /// The time at which the last round sends its polls.
    start: Instant,
    next_start: Instant,
}

impl Rounds {
    /// Begins a round if one is due and none is running. Returns true if it has.
    pub(super) fn begin(&mut self, cursor: &Arc<Cursor>, groups: usize, now: Instant) -> bool {
        let begins = self.is_due && self.began.is_none();
        if begins {
            (self.count, self.is_due, self.began) = (self.count + 1, false, Some(cursor.clone()));
            self.start = now.max(self.next_start);
            self.next_start = self.start.after(MIN_INTERVAL.max(INTERVAL_PER_GROUP * groups as u32));
        }
        begins
    }

    /// Returns true if the running round needs a stripe that has finished only round number `finished`.
    pub(super) const fn needs(&self, finished: u64) -> bool {
        self.began.is_some() && finished < self.count
    }

    /// Returns how long a poll must wait, so that the rounds keep their distance.
    pub(super) fn delay(&self, now: Instant) -> Duration {
        self.start.since(now)
    }

    /// Returns true if a round is running and not overdue. The next one would probably supersede a long poll.
    pub(super) fn ends_soon(&self, now: Instant) -> bool {
        self.began.is_some() && now.since(self.start) < SHORT_WAIT
    }
}

/// Returns the wait of a poll for intents of this `age`. An intent that ends without a write wakes no poll.
pub(super) fn intent_wait(age: Duration) -> Duration {
    (age / 2).clamp(MIN_INTENT_WAIT, SHORT_WAIT)
}
