//! Adaptive batching of client requests: the higher the node's CPU use, the larger the batches.
//!
//! Every batch has a fixed cost: socket calls, thread wake-ups, and an fsync or a ReadIndex round. With a single group,
//! batches form naturally: clients get their replies together, and so send their next requests together. With many
//! groups, requests arrive one by one and the fixed cost can use most of the CPU. A busy node therefore dispatches the
//! requests of all client connections together, once per interval. Replies and peer messages are never delayed.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// Below this many in-flight requests, batches cannot grow and a delay would only slow clients down.
const MIN_OPEN_REQUESTS: usize = 16;

/// The batching interval grows linearly from zero to its maximum between these two CPU utilisations. Batching saves
/// CPU, so the utilisation of a CPU-bound node settles within this range.
const GROWS_FROM_PERMILLE: u32 = 700;
const LONGEST_AT_PERMILLE: u32 = 1000;

/// The maximum batching interval of a one-core node, as a multiple of `consensus.batch_linger_us`. The interval is
/// divided by the number of cores, so that the fixed cost of batches takes the same share of the CPU on every node.
const LINGERS_PER_CORE: u32 = 4;

/// The CPU limit counts up to this value. All batches pass through the event loop, so further cores do
/// not help with the fixed cost of batches.
const MAX_USABLE_MILLICORES: u32 = 2000;

/// The upper limit of the batching interval. It is well below the client's default attempt timeout, so the delay causes
/// no retries.
const MAX_INTERVAL: Duration = Duration::from_millis(40);

/// The shortest batching interval, which is the resolution of Tokio's timers.
const MIN_INTERVAL: Duration = Duration::from_millis(1);

/// These thresholds turn batching on when other processes keep the host's cores busy, because the node's own CPU use
/// does not reveal such load. The batching interval is at least `consensus.batch_linger_us` if two conditions hold: the
/// node leads at least `MANY_GROUPS` groups, and its consensus thread waits for a core for at least
/// `CONTENDED_PERMILLE` thousandths of the time.
const MANY_GROUPS: usize = 8;
const CONTENDED_PERMILLE: u32 = 50;

/// The load measurements that determine how long client requests are delayed. They cover about the last second.
#[derive(Clone, Copy, Default, Debug)]
pub struct Pressure {
    /// The node's CPU use, in thousandths of its CPU limit.
    pub cpu_permille: u32,
    /// The CPU limit, in thousandths of a core.
    pub cpu_millicores: u32,
    /// The share of time in which the consensus thread was runnable but waited for a CPU core, in thousandths.
    pub cpu_wait_permille: u32,
    /// The peak number of in-flight reads and writes.
    pub peak_requests: usize,
    /// The number of groups that the node leads.
    pub led_groups: usize,
}

impl Pressure {
    fn interval(self, linger: Duration) -> Duration {
        if self.peak_requests < MIN_OPEN_REQUESTS {
            return Duration::ZERO;
        }
        let longest =
            (linger * LINGERS_PER_CORE * 1000 / self.cpu_millicores.clamp(1, MAX_USABLE_MILLICORES)).min(MAX_INTERVAL);
        let above = self.cpu_permille.clamp(GROWS_FROM_PERMILLE, LONGEST_AT_PERMILLE) - GROWS_FROM_PERMILLE;
        let by_load = longest * above / (LONGEST_AT_PERMILLE - GROWS_FROM_PERMILLE);
        let is_crowded = self.led_groups >= MANY_GROUPS && self.cpu_wait_permille >= CONTENDED_PERMILLE;
        if is_crowded { by_load.max(linger.min(MAX_INTERVAL)) } else { by_load }
    }
}

/// The schedule on which client connections dispatch their requests.
#[derive(Debug, Default)]
pub(super) struct Intake(Mutex<Schedule>);

#[derive(Debug, Default)]
struct Schedule {
    interval: Duration,
    /// The time of the next dispatch, or of the last one if none is scheduled.
    tick: Option<Instant>,
}

impl Intake {
    /// Moves the batching interval towards the length that suits the load in `pressure`. `linger` is the setting
    /// `consensus.batch_linger_us`; zero turns batching off.
    pub(super) fn adapt(&self, pressure: Pressure, linger: Duration) {
        let mut schedule = self.0.lock();
        let (current, wanted) = (schedule.interval, pressure.interval(linger));
        // Changing the batching interval changes the CPU use, which in turn determines the wanted interval. Move only
        // halfway to the wanted interval, so that this feedback does not oscillate.
        let is_off = pressure.peak_requests < MIN_OPEN_REQUESTS || linger.is_zero();
        let is_damped = !is_off && current.abs_diff(wanted) > MIN_INTERVAL;
        schedule.interval = if is_damped { (current + wanted) / 2 } else { wanted };
    }

    /// Returns the time at which to dispatch a request that arrives now, or `None` to dispatch it immediately.
    pub(super) fn hold_until(&self, now: impl FnOnce() -> Instant) -> Option<Instant> {
        let mut schedule = self.0.lock();
        let interval = schedule.interval;
        if interval < MIN_INTERVAL {
            return None;
        }
        let now = now();
        // If no request has arrived for a whole batching interval, this request is dispatched immediately.
        let ticks = schedule.tick.into_iter().flat_map(|tick| [tick, tick + interval]);
        let next = ticks.filter(|tick| now < *tick).min();
        schedule.tick = next.or(Some(now));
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
        assert_eq!([10, 200, 8000].map(|cpu_millicores| millis(Pressure { cpu_millicores, ..FULL })), [40, 20, 2]);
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
