//! The rule for all timers that wait for the network: a configured timeout is a lower bound, which grows with the
//! measured round trip to the other side. `docs/internals/timeouts.md` lists the timers.

use std::future::Future;
use std::time::Duration;
use tokio::time::Instant;

/// The number of round trips that one exchange may take. TCP repeats a lost packet after about three.
const ROUND_TRIPS: u32 = 5;

/// A longer measurement counts as this much, because it shows a pause of the other side and not its distance.
pub const MAX_ROUND_TRIP: Duration = Duration::from_secs(1);

/// Returns the timeout for one exchange with a peer that is `round_trip` away.
#[must_use]
pub fn scaled(configured: Duration, round_trip: Duration) -> Duration {
    configured.max(round_trip.min(MAX_ROUND_TRIP) * ROUND_TRIPS)
}

/// Runs `work` for at most `limit()`, which may grow meanwhile. The error is the limit that has expired.
pub async fn within<T>(limit: impl Fn() -> Duration, work: impl Future<Output = T>) -> Result<T, Duration> {
    let (begun, mut allowed) = (Instant::now(), limit());
    tokio::pin!(work);
    loop {
        if let Ok(output) = tokio::time::timeout(allowed.saturating_sub(begun.elapsed()), &mut work).await {
            return Ok(output);
        }
        match limit() {
            longer if longer > allowed => allowed = longer,
            _ => return Err(allowed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn configured_timeout_is_a_lower_bound_and_a_pause_is_no_distance() {
        let timeouts = [0, 100, 300, 60_000].map(|ms| scaled(Duration::from_millis(500), Duration::from_millis(ms)));
        assert_eq!(timeouts, [500, 500, 1500, 5000].map(Duration::from_millis));
    }

    #[tokio::test(start_paused = true)]
    async fn limit_follows_a_measurement_that_arrives_during_the_wait() {
        let (limit, begun) = (Cell::new(Duration::from_secs(1)), Instant::now());
        let work = async {
            limit.set(Duration::from_secs(3));
            std::future::pending::<()>().await;
        };
        assert_eq!(within(|| limit.get(), work).await, Err(Duration::from_secs(3)));
        assert_eq!(begun.elapsed(), Duration::from_secs(3));
    }
}
