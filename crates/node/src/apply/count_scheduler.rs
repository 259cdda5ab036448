//! Throttles the counting of a group's keys, so that it does not delay client writes.
//!
//! After a split, the leader counts its group's keys and bytes on the apply thread, in steps called slices. Without
//! pauses between slices, every entry would wait for a slice to finish. The first slice runs immediately and pins a
//! view of the store. The later slices can be deferred safely, because entries applied in the meantime do not change
//! that view.

use scatter_core::effects::ApplierTask;
use scatter_core::types::GroupId;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The pause after each step of counting a group's keys, as a multiple of that step's duration.
const PAUSE_FACTOR: u32 = 3;
/// The maximum pause between two steps of counting a group's keys. The pause must be short, because a count that makes
/// no progress for too long is abandoned.
const MAX_PAUSE: Duration = Duration::from_millis(50);
/// How long the apply thread is considered busy after it applied an entry.
const BUSY_PERIOD: Duration = Duration::from_millis(100);

/// Queues the deferred steps ("slices") of counting the keys of groups. Each group has at most one queued step.
#[derive(Debug)]
pub(super) struct CountScheduler {
    waiting: VecDeque<ApplierTask>,
    due: Instant,
    busy_until: Instant,
}

impl CountScheduler {
    pub(super) const fn new(now: Instant) -> Self {
        Self { waiting: VecDeque::new(), due: now, busy_until: now }
    }

    /// Accepts an instruction and returns the instructions to execute now. The order within each group is preserved.
    pub(super) fn schedule(&mut self, order: ApplierTask) -> impl Iterator<Item = ApplierTask> + use<> {
        // When a group starts a new key count, discard the queued step of its previous count. If both counts reported
        // progress, the leader would request further steps for both, and the two counts would keep cancelling each
        // other.
        let earlier =
            self.take_for_group(order.group()).filter(|_| !matches!(order, ApplierTask::Count { count: 0, .. }));
        if matches!(order, ApplierTask::Count { count: 1.., .. }) {
            self.waiting.push_back(order);
            return earlier.into_iter().chain(None);
        }
        earlier.into_iter().chain(Some(order))
    }

    fn take_for_group(&mut self, group: GroupId) -> Option<ApplierTask> {
        self.waiting.remove(self.waiting.iter().position(|order| order.group() == group)?)
    }

    /// Returns the time until the next key-counting step is due, or `None` if no step is queued.
    pub(super) fn due_in(&self) -> Option<Duration> {
        (!self.waiting.is_empty()).then(|| self.due.saturating_duration_since(Instant::now()))
    }

    /// Removes and returns the next key-counting step if it is due.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<ApplierTask> {
        self.waiting.pop_front_if(|_| self.due <= now)
    }

    /// Records that entries were applied.
    pub(super) fn on_applied(&mut self, now: Instant) {
        self.busy_until = now + BUSY_PERIOD;
    }

    /// Records that a key-counting step ran from `begun` until `now`. Delays the next step if the thread has recently
    /// applied entries.
    pub(super) fn on_counted(&mut self, begun: Instant, now: Instant) {
        if begun < self.busy_until {
            self.due = now + ((now - begun) * PAUSE_FACTOR).min(MAX_PAUSE);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use scatter_core::time::LogTime;

    fn count(group: u64, count: u64) -> ApplierTask {
        ApplierTask::Count { group: GroupId(group), count }
    }

    #[test]
    fn slices_pause_only_while_entries_are_applied() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut slices = CountScheduler::new(start);
        slices.on_applied(start);
        for (begun, ended, due) in [(0, 2, 8), (10, 40, 90), (100, 110, 90)] {
            slices.on_counted(at(begun), at(ended));
            assert_eq!(slices.schedule(count(1, 7)).count(), 0);
            assert_eq!(slices.take_due(at(due - 1)), None);
            assert_eq!((slices.take_due(at(due)), slices.due_in()), (Some(count(1, 7)), None));
        }
    }

    #[test]
    fn new_count_replaces_previous_one_and_group_order_is_kept() {
        let mut slices = CountScheduler::new(Instant::now());
        let mut pass = |order| slices.schedule(order).collect::<Vec<_>>();
        assert_eq!(pass(count(1, 7)), []);
        assert_eq!(pass(count(2, 0)), [count(2, 0)]);
        assert_eq!(pass(count(1, 0)), [count(1, 0)]);
        assert_eq!(pass(count(1, 8)), []);
        let other = || ApplierTask::Expired { group: GroupId(1), due: LogTime(1) };
        assert_eq!(pass(other()), [count(1, 8), other()]);
    }
}
