//! Counts give way to clients.
//!
//! After a split a leader counts all that its group holds, slice after slice, on the thread that applies. Without pauses each entry would wait for a
//! slice. Only orders that go on with a count are put off: they read a view that is pinned already, so no later entry changes what they find.

use scatter_core::effects::MachineOrder;
use scatter_core::types::GroupId;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// How much longer than a slice the pause after it is.
const PAUSE_FACTOR: u32 = 3;
/// The longest pause: a count that nobody goes on with is given up.
const MOST_PAUSE: Duration = Duration::from_millis(50);
/// For how long after an entry further ones are expected.
const BUSY: Duration = Duration::from_millis(100);

/// Orders to count a further slice that wait for their turn: at most one for each group.
#[derive(Debug)]
pub(super) struct Slices {
    waiting: VecDeque<MachineOrder>,
    due: Instant,
    busy_until: Instant,
}

impl Slices {
    pub(super) const fn new(now: Instant) -> Self {
        Self { waiting: VecDeque::new(), due: now, busy_until: now }
    }

    /// Takes an order. Returns those that are to be carried out now: the orders of one group keep their sequence.
    pub(super) fn pass(&mut self, order: MachineOrder) -> impl Iterator<Item = MachineOrder> + use<> {
        // A count that begins replaces the one before. With two answers the leader would go on with both, and each end the other.
        let earlier = self.take_of(order.group()).filter(|_| !matches!(order, MachineOrder::Count { count: 0, .. }));
        if matches!(order, MachineOrder::Count { count: 1.., .. }) {
            self.waiting.push_back(order);
            return earlier.into_iter().chain(None);
        }
        earlier.into_iter().chain(Some(order))
    }

    fn take_of(&mut self, group: GroupId) -> Option<MachineOrder> {
        self.waiting.remove(self.waiting.iter().position(|order| order.group() == group)?)
    }

    /// How long it is until [`Self::take_due`] has something.
    pub(super) fn due_in(&self) -> Option<Duration> {
        (!self.waiting.is_empty()).then(|| self.due.saturating_duration_since(Instant::now()))
    }

    /// The order whose turn it is.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<MachineOrder> {
        self.waiting.pop_front_if(|_| self.due <= now)
    }

    /// Entries were applied.
    pub(super) fn on_applied(&mut self, now: Instant) {
        self.busy_until = now + BUSY;
    }

    /// A slice was counted between these two moments.
    pub(super) fn on_counted(&mut self, begun: Instant, now: Instant) {
        if begun < self.busy_until {
            self.due = now + ((now - begun) * PAUSE_FACTOR).min(MOST_PAUSE);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use scatter_core::time::LogTime;

    fn count(group: u64, count: u64) -> MachineOrder {
        MachineOrder::Count { group: GroupId(group), count }
    }

    #[test]
    fn slices_pause_while_entries_are_applied_and_not_otherwise() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut slices = Slices::new(start);
        slices.on_applied(start);
        for (begun, ended, due) in [(0, 2, 8), (10, 40, 90), (100, 110, 90)] {
            slices.on_counted(at(begun), at(ended));
            assert_eq!(slices.pass(count(1, 7)).count(), 0);
            assert_eq!(slices.take_due(at(due - 1)), None);
            assert_eq!((slices.take_due(at(due)), slices.due_in()), (Some(count(1, 7)), None));
        }
    }

    #[test]
    fn a_count_that_begins_replaces_its_group_s_former_one_and_other_orders_come_behind_it() {
        let mut slices = Slices::new(Instant::now());
        let mut pass = |order| slices.pass(order).collect::<Vec<_>>();
        assert_eq!(pass(count(1, 7)), []);
        assert_eq!(pass(count(2, 0)), [count(2, 0)]);
        assert_eq!(pass(count(1, 0)), [count(1, 0)]);
        assert_eq!(pass(count(1, 8)), []);
        let other = || MachineOrder::Expired { group: GroupId(1), due: LogTime(1) };
        assert_eq!(pass(other()), [count(1, 8), other()]);
    }
}
