//! Batches client requests more, the scarcer the node's CPU is.
//!
//! Every batch has a fixed cost: socket calls, thread wake-ups, and a log entry with its fsync or a round that confirms
//! the leader. The clients of a single group stay in step, because they are answered together. With many groups their
//! requests trickle in, and a node can spend most of its CPU on that fixed cost. So a busy node takes the requests of
//! all client connections together, once per interval. Replies and the messages of peers are never delayed.

use std::cell::Cell;
use std::time::Duration;
use tokio::time::Instant;

/// With fewer open requests a delay would only slow down the clients, since batches cannot grow.
const MIN_OPEN_REQUESTS: usize = 16;

/// The interval grows linearly between these uses of the CPU limit. A node that is short of CPU settles in between.
const GROWS_FROM_PERMILLE: u32 = 700;
const LONGEST_AT_PERMILLE: u32 = 1000;

/// The longest interval of a node with one core, in lingers. It is inversely proportional to the CPU limit, which keeps
/// the fixed cost at the same share of every node.
const LINGERS_PER_CORE: u32 = 4;

/// The limit is well below the client's default patience, so that a held request is not retried.
const MAX_INTERVAL: Duration = Duration::from_millis(40);

/// Timers are no more precise than this.
const MIN_INTERVAL: Duration = Duration::from_millis(1);

/// A node that leads so many groups, on a host where its consensus thread waits so much for a core, uses at least one
/// linger. Its own CPU use does not show that the host is full.
const MANY_GROUPS: usize = 8;
const CONTENDED_PERMILLE: u32 = 50;

/// The measurements of about the last second that decide how long client requests are held.
#[derive(Clone, Copy, Default, Debug)]
pub struct Pressure {
    /// The use of the CPU limit, in thousandths.
    pub cpu_permille: u32,
    /// The CPU limit, in thousandths of a core.
    pub cpu_millicores: u32,
    /// The share of time in which the consensus thread was runnable but had no core, in thousandths.
    pub cpu_wait_permille: u32,
    /// The most reads and writes that were open at once.
    pub peak_requests: usize,
    /// The groups that the node leads.
    pub led_groups: usize,
}

impl Pressure {
    fn interval(self, linger: Duration) -> Duration {
        if self.peak_requests < MIN_OPEN_REQUESTS {
            return Duration::ZERO;
        }
        let longest = (linger * LINGERS_PER_CORE * 1000 / self.cpu_millicores.max(1)).min(MAX_INTERVAL);
        let above = self.cpu_permille.clamp(GROWS_FROM_PERMILLE, LONGEST_AT_PERMILLE) - GROWS_FROM_PERMILLE;
        let by_load = longest * above / (LONGEST_AT_PERMILLE - GROWS_FROM_PERMILLE);
        let is_crowded = self.led_groups >= MANY_GROUPS && self.cpu_wait_permille >= CONTENDED_PERMILLE;
        if is_crowded { by_load.max(linger.min(MAX_INTERVAL)) } else { by_load }
    }
}

/// The schedule on which client connections hand over their requests.
#[derive(Debug, Default)]
pub(super) struct Intake {
    interval: Cell<Duration>,
    /// The time of the next hand-over, or of the last one.
    tick: Cell<Option<Instant>>,
}

impl Intake {
    /// Moves the interval towards the one that `pressure` calls for. A `linger` of zero turns batching off.
    pub(super) fn adapt(&self, pressure: Pressure, linger: Duration) {
        let (current, wanted) = (self.interval.get(), pressure.interval(linger));
        // The CPU use depends on the interval, so full steps would oscillate.
        let is_off = pressure.peak_requests < MIN_OPEN_REQUESTS || linger.is_zero();
        let is_damped = !is_off && current.abs_diff(wanted) > MIN_INTERVAL;
        self.interval.set(if is_damped { (current + wanted) / 2 } else { wanted });
    }

    /// When a request that arrives now is handed over; `None` for at once.
    pub(super) fn hold_until(&self, now: impl FnOnce() -> Instant) -> Option<Instant> {
        let interval = self.interval.get();
        if interval < MIN_INTERVAL {
            return None;
        }
        let now = now();
        // After a whole interval without a request, the first one need not wait.
        let ticks = self.tick.get().into_iter().flat_map(|tick| [tick, tick + interval]);
        let next = ticks.filter(|tick| now < *tick).min();
        self.tick.set(next.or(Some(now)));
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINGER: Duration = Duration::from_millis(1);
    const FULL: Pressure =
        Pressure { cpu_permille: 1000, cpu_millicores: 1000, cpu_wait_permille: 0, peak_requests: 100, led_groups: 1 };

    #[test]
    fn the_interval_grows_with_the_load_and_shrinks_with_the_cpu_limit() {
        let millis = |pressure: Pressure| pressure.interval(LINGER).as_millis();
        assert_eq!([700, 850, 1000, 1300].map(|cpu_permille| millis(Pressure { cpu_permille, ..FULL })), [0, 2, 4, 4]);
        assert_eq!([10, 200, 8000].map(|cpu_millicores| millis(Pressure { cpu_millicores, ..FULL })), [40, 20, 0]);
        assert_eq!(FULL.interval(Duration::ZERO), Duration::ZERO);
    }

    #[test]
    fn many_groups_are_batched_only_on_a_contended_host() {
        let interval = |led_groups, cpu_wait_permille| {
            Pressure { cpu_permille: 200, led_groups, cpu_wait_permille, ..FULL }.interval(LINGER)
        };
        assert_eq!([interval(10, 200), interval(10, 0), interval(1, 200)], [LINGER, Duration::ZERO, Duration::ZERO]);
    }

    #[test]
    fn requests_share_a_tick_until_few_clients_remain() {
        let (intake, start) = (Intake::default(), Instant::now());
        let at = |millis| start + Duration::from_millis(millis);
        (0..10).for_each(|_| intake.adapt(FULL, LINGER));
        let held = [0, 1, 3, 5, 50, 51].map(|millis| intake.hold_until(|| at(millis)));
        assert_eq!(held, [None, Some(at(4)), Some(at(4)), Some(at(8)), None, Some(at(54))]);
        intake.adapt(Pressure { peak_requests: 3, ..FULL }, LINGER);
        assert_eq!(intake.hold_until(|| at(52)), None);
    }
}
