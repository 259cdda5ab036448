//! A host's clocks: a monotonic boot clock that drifts, and a wall clock with an arbitrary offset.

use crate::history::Time;
use scatter_core::time::{Instant, Now, Wall};

/// The true date at the start of a run, in microseconds since the Unix epoch.
pub const EPOCH_MICROS: u64 = 1_800_000_000_000_000;

const MILLION: i128 = 1_000_000;

/// The clocks of one host.
#[derive(Clone, Debug)]
pub struct Clock {
    /// The current segment of the boot clock.
    segment: Segment,
    /// The earlier segments, oldest first.
    former: Vec<Segment>,
    /// The error of the wall clock, in microseconds.
    wall_offset_micros: i64,
}

/// A period in which the boot clock runs at a constant rate. The clock shows `reading` until true time `since` and
/// advances from there.
#[derive(Clone, Copy, Debug)]
struct Segment {
    since: Time,
    reading: u64,
    /// The drift relative to true time, in parts per million.
    rate_ppm: i64,
}

impl Segment {
    fn at(&self, now: Time) -> u64 {
        let elapsed = i128::from(now.saturating_sub(self.since));
        let shown = elapsed * (MILLION + i128::from(self.rate_ppm)) / MILLION;
        self.reading.saturating_add(u64::try_from(shown).unwrap_or(0))
    }

    /// Returns a lower bound on the true time at which the clock shows `reading`.
    fn when(&self, reading: u64) -> Time {
        let ahead = i128::from(reading.saturating_sub(self.reading));
        let elapsed = ahead * MILLION / (MILLION + i128::from(self.rate_ppm));
        self.since.saturating_add(u64::try_from(elapsed).unwrap_or(u64::MAX))
    }
}

impl Clock {
    /// Creates a clock that shows `reading` at true time `now`.
    #[must_use]
    pub fn new(now: Time, reading: u64, rate_ppm: i64, wall_offset_micros: i64) -> Self {
        Self { segment: Segment { since: now, reading, rate_ppm }, former: Vec::new(), wall_offset_micros }
    }

    /// Returns the boot clock's reading at true time `now`.
    #[must_use]
    pub fn instant(&self, now: Time) -> Instant {
        Instant(self.segment.at(now))
    }

    /// Returns the readings of both clocks at true time `now`.
    #[must_use]
    pub fn now(&self, now: Time) -> Now {
        let wall = i128::from(EPOCH_MICROS) + i128::from(now / 1_000) + i128::from(self.wall_offset_micros);
        Now { instant: self.instant(now), wall: Wall(u64::try_from(wall.max(0)).unwrap_or(u64::MAX)) }
    }

    /// Returns the first true time, not before `now`, at which the boot clock shows at least `instant`.
    #[must_use]
    pub fn when(&self, instant: Instant, now: Time) -> Time {
        let mut at = self.segment.when(instant.0).max(now);
        while self.instant(at) < instant && at < u64::MAX {
            at += 1;
        }
        at
    }

    /// Returns the earliest true time at which the boot clock showed `instant`, which is a reading from the past.
    #[must_use]
    pub fn showed(&self, instant: Instant) -> Time {
        let later = self.former.iter().skip(1).chain([&self.segment]);
        let mut segments = self.former.iter().zip(later);
        let segment =
            segments.find(|(_, next)| instant.0 <= next.reading).map_or(&self.segment, |(segment, _)| segment);
        segment.when(instant.0)
    }

    /// Converts a replica's freshness timestamp to true time, after subtracting a margin of 1 µs. The timestamp is a
    /// clock reading T such that the replica has applied every write acknowledged before T.
    ///
    /// A leader that sends several times at the same clock reading records the send times one nanosecond apart, so a
    /// timestamp can be slightly ahead of the leader's clock. A clock that freezes at that moment reaches the timestamp
    /// only after the freeze. Without the margin, the result would then be too late by the whole duration of the
    /// freeze.
    #[must_use]
    pub fn freshness_time(&self, fresh: Instant) -> Time {
        const MAX_AHEAD_NANOS: u64 = 1_000;
        self.showed(Instant(fresh.0.saturating_sub(MAX_AHEAD_NANOS)))
    }

    /// Changes the boot clock's rate from `now` on, without a jump.
    pub fn set_rate(&mut self, now: Time, rate_ppm: i64) {
        self.change(now, now.max(self.segment.since), rate_ppm);
    }

    /// Freezes both clocks from `now` to `until`.
    pub fn freeze(&mut self, now: Time, until: Time) {
        let from = now.max(self.segment.since);
        if until > from {
            self.change(now, until, self.segment.rate_ppm);
            self.wall_offset_micros -= i64::try_from((until - from) / 1_000).unwrap_or(0);
        }
    }

    /// Resumes both clocks if they are frozen.
    pub fn resume(&mut self, now: Time) {
        if self.segment.since > now {
            self.wall_offset_micros += i64::try_from((self.segment.since - now) / 1_000).unwrap_or(0);
            self.segment.since = now;
        }
    }

    /// Returns the true time at which the frozen clocks resume, or 0 if they are running.
    #[must_use]
    pub fn frozen_until(&self, now: Time) -> Time {
        if self.segment.since > now { self.segment.since } else { 0 }
    }

    fn change(&mut self, now: Time, since: Time, rate_ppm: i64) {
        let reading = self.segment.at(now);
        self.former.push(self.segment);
        self.segment = Segment { since, reading, rate_ppm };
    }

    /// Sets the error of the wall clock.
    pub fn set_wall_offset(&mut self, micros: i64) {
        self.wall_offset_micros = micros;
    }

    /// Returns the error of the wall clock, in microseconds.
    #[must_use]
    pub fn wall_offset_micros(&self) -> i64 {
        self.wall_offset_micros
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn when_returns_earliest_time() {
        let mut random = Random::new(5);
        for _ in 0..2_000 {
            let rate = random.between(0, 40_000) as i64 - 20_000;
            let clock = Clock::new(random.below(1 << 40), random.below(1 << 50), rate, 0);
            let now = clock.segment.since + random.below(1 << 35);
            let wanted = Instant(clock.segment.reading + random.below(1 << 36));
            let at = clock.when(wanted, now);
            assert!(at >= now && clock.instant(at) >= wanted);
            assert!(at == now || clock.instant(at - 1) < wanted, "{clock:?} {wanted:?} {at}");
        }
    }

    #[test]
    fn rate_change_does_not_jump() {
        let mut clock = Clock::new(0, 100, 5_000, 0);
        let before = clock.instant(1_000_000);
        clock.set_rate(1_000_000, -5_000);
        assert_eq!(clock.instant(1_000_000), before);
    }

    #[test]
    fn frozen_clock_resumes_at_same_reading() {
        let mut clock = Clock::new(0, 100, 0, 0);
        clock.freeze(1_000, 5_000);
        assert_eq!(
            (clock.instant(1_000), clock.instant(5_000), clock.instant(5_010)),
            (Instant(1_100), Instant(1_100), Instant(1_110))
        );
        assert_eq!((clock.frozen_until(2_000), clock.frozen_until(5_000)), (5_000, 0));
        let past = [Instant(600), Instant(1_100), Instant(1_110)].map(|instant| clock.showed(instant));
        assert_eq!(past, [500, 1_000, 5_010]);
        clock.set_rate(6_000, 500_000);
        assert_eq!((clock.showed(Instant(2_000)), clock.showed(Instant(2_100 + 150))), (5_900, 6_100));
    }
}
