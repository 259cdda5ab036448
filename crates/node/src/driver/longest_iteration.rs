//! Tracks the longest event loop iteration of the last minute.

use std::time::Duration;
use tokio::time::Instant;

const PERIOD: Duration = Duration::from_secs(10);
const PERIODS: usize = 6;

/// The longest iteration of each 10 s period, newest period first.
pub(super) struct LongestIteration {
    periods: [Duration; PERIODS],
    period_ends: Instant,
}

impl LongestIteration {
    pub(super) fn new(now: Instant) -> Self {
        Self { periods: [Duration::ZERO; PERIODS], period_ends: now + PERIOD }
    }

    /// Records an iteration and returns the longest one of the last minute.
    pub(super) fn record(&mut self, begun: Instant, ended: Instant) -> Duration {
        if ended >= self.period_ends {
            self.period_ends = ended + PERIOD;
            self.periods.rotate_right(1);
            self.periods[0] = Duration::ZERO;
        }
        self.periods[0] = self.periods[0].max(ended - begun);
        self.periods.into_iter().max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_iteration_is_reported_for_a_minute() {
        let (start, long, short) = (Instant::now(), Duration::from_millis(500), Duration::from_millis(1));
        let mut iterations = LongestIteration::new(start);
        assert_eq!(iterations.record(start, start + long), long);
        for second in 1..70 {
            let at = start + Duration::from_secs(second);
            assert_eq!(iterations.record(at, at + short), if second < 60 { long } else { short }, "{second}");
        }
    }
}
