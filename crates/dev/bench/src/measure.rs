//! Statistics of a load run: latency histograms, errors by kind and request timings.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::response::Malformed;
use crate::workload::Op;

/// Upper bound of the histograms. Longer latencies are clamped.
const MAX_LATENCY_NS: u64 = 120_000_000_000;
/// Maximum number of recorded request timings. The limit suffices for several minutes at the highest request rates.
const MAX_TIMINGS: usize = 20_000_000;

/// The reason why a request failed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Failure {
    /// An HTTP error status.
    Status(u16),
    /// A gRPC error status.
    Grpc(i32),
    /// An error from the client library.
    Client,
    /// The connection could not be established.
    Connect,
    /// The connection closed before the response.
    Closed,
    /// The request timed out.
    Deadline,
    /// The response could not be parsed.
    Malformed,
    /// A read returned no value, or a value of the wrong size.
    WrongValue,
}

impl From<Malformed> for Failure {
    fn from(_: Malformed) -> Self {
        Self::Malformed
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Status(status) => write!(out, "status {status}"),
            Self::Grpc(code) => write!(out, "grpc code {code}"),
            Self::Client => out.write_str("client error"),
            Self::Connect => out.write_str("not connected"),
            Self::Closed => out.write_str("connection closed"),
            Self::Deadline => out.write_str("deadline"),
            Self::Malformed => out.write_str("malformed answer"),
            Self::WrongValue => out.write_str("wrong value"),
        }
    }
}

/// Start and end time of a successful request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Timing {
    /// Time at which the response was complete.
    pub done: Instant,
    /// Time at which the request was sent.
    pub sent_at: Instant,
}

/// The measured period. An operation counts if it completes within this period.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    /// The end of the warm-up.
    pub from: Instant,
    /// The end of the run.
    pub until: Instant,
}

/// Accumulated results of a run, or of one of its threads.
pub struct Tally {
    window: Window,
    puts: Histogram<u64>,
    gets: Histogram<u64>,
    errors: BTreeMap<Failure, u64>,
    timings: Option<Vec<Timing>>,
}

fn histogram() -> Histogram<u64> {
    // The histogram keeps three significant digits for latencies from 1 µs to 2 minutes. These constant bounds are
    // always valid.
    match Histogram::new_with_bounds(1_000, MAX_LATENCY_NS, 3) {
        Ok(histogram) => histogram,
        Err(error) => unreachable!("constant bounds: {error}"),
    }
}

impl Tally {
    /// Creates an empty tally. If `keep_timings` is true, it also records the timing of each successful request.
    pub fn new(window: Window, keep_timings: bool) -> Self {
        Self {
            window,
            puts: histogram(),
            gets: histogram(),
            errors: BTreeMap::new(),
            timings: keep_timings.then(Vec::new),
        }
    }

    /// Records a successful request that was sent at `sent_at` and completed at `done`.
    pub fn success(&mut self, op: Op, sent_at: Instant, done: Instant) {
        if done < self.window.from || done >= self.window.until {
            return;
        }
        let nanos = done.duration_since(sent_at).as_nanos().min(u128::from(MAX_LATENCY_NS)) as u64;
        match op {
            Op::Put => self.puts.saturating_record(nanos),
            Op::Get => self.gets.saturating_record(nanos),
        }
        if let Some(timings) = &mut self.timings
            && timings.len() < MAX_TIMINGS
        {
            timings.push(Timing { done, sent_at });
        }
    }

    /// Counts an attempt that failed at `done`.
    pub fn failure(&mut self, reason: Failure, done: Instant) {
        if done >= self.window.from && done < self.window.until {
            *self.errors.entry(reason).or_default() += 1;
        }
    }

    /// Adds another thread's tally of the same run.
    pub fn merge(&mut self, other: Self) {
        // The histograms have equal bounds, so adding them cannot fail.
        let added = self.puts.add(&other.puts).and_then(|()| self.gets.add(&other.gets));
        debug_assert!(added.is_ok());
        for (reason, count) in other.errors {
            *self.errors.entry(reason).or_default() += count;
        }
        if let (Some(mine), Some(theirs)) = (&mut self.timings, other.timings) {
            mine.extend(theirs);
            mine.sort_unstable();
        }
    }

    /// Returns the number of successful operations.
    pub fn operations(&self) -> u64 {
        self.puts.len() + self.gets.len()
    }

    /// Returns the number of failed requests.
    pub fn failures(&self) -> u64 {
        self.errors.values().sum()
    }

    /// Returns the recorded request timings, ordered by completion time.
    pub fn timings(&self) -> &[Timing] {
        self.timings.as_deref().unwrap_or_default()
    }

    /// Computes the statistics for a measured duration of `elapsed`.
    pub fn summary(&self, elapsed: Duration) -> Summary {
        Summary {
            seconds: elapsed.as_secs_f64(),
            put: Latency::of(&self.puts, elapsed),
            get: Latency::of(&self.gets, elapsed),
            errors: self.errors.iter().map(|(reason, count)| (reason.to_string(), *count)).collect(),
        }
    }
}

/// Statistics of one kind of operation. Latencies are in microseconds.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Latency {
    /// Number of successful operations.
    pub operations: u64,
    /// Throughput.
    pub operations_per_second: f64,
    /// The median.
    pub p50_us: f64,
    /// The 90th percentile.
    pub p90_us: f64,
    /// The 99th percentile.
    pub p99_us: f64,
    /// The 99.9th percentile.
    pub p999_us: f64,
    /// The maximum.
    pub max_us: f64,
}

impl Latency {
    fn of(histogram: &Histogram<u64>, elapsed: Duration) -> Option<Self> {
        let at = |quantile| histogram.value_at_quantile(quantile) as f64 / 1e3;
        (!histogram.is_empty()).then(|| Self {
            operations: histogram.len(),
            operations_per_second: histogram.len() as f64 / elapsed.as_secs_f64().max(1e-9),
            p50_us: at(0.5),
            p90_us: at(0.9),
            p99_us: at(0.99),
            p999_us: at(0.999),
            max_us: histogram.max() as f64 / 1e3,
        })
    }
}

/// Statistics of one run.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Summary {
    /// Measured duration, excluding the warm-up.
    pub seconds: f64,
    /// Writes, if any succeeded.
    pub put: Option<Latency>,
    /// Reads, if any succeeded.
    pub get: Option<Latency>,
    /// Failed requests by kind. They do not count as operations.
    pub errors: BTreeMap<String, u64>,
}

impl Summary {
    /// Returns the statistics of one kind of operation.
    pub fn of(&self, op: Op) -> Option<&Latency> {
        match op {
            Op::Put => self.put.as_ref(),
            Op::Get => self.get.as_ref(),
        }
    }

    /// Returns the number of successful operations.
    pub fn operations(&self) -> u64 {
        self.put.iter().chain(&self.get).map(|latency| latency.operations).sum()
    }

    /// Returns the number of failed requests.
    pub fn failures(&self) -> u64 {
        self.errors.values().sum()
    }
}

/// Returns the longest interval without a successful request, among the intervals that end after `event`.
///
/// The first interval starts at the last success before `event`, and the last interval ends at `end`. `timings` must be
/// sorted.
pub fn longest_gap(timings: &[Timing], event: Instant, end: Instant) -> Duration {
    let before = timings.partition_point(|moment| moment.done <= event);
    let mut last = if before > 0 { timings[before - 1].done } else { event };
    let mut longest = Duration::ZERO;
    for done in timings[before..].iter().map(|moment| moment.done).chain([end]) {
        longest = longest.max(done.duration_since(last));
        last = done;
    }
    longest
}

/// Returns a latency quantile of the requests that completed in `from..until`, or zero if there are none.
pub fn quantile(timings: &[Timing], from: Instant, until: Instant, quantile: f64) -> Duration {
    let answered = timings.iter().filter(|moment| moment.done >= from && moment.done < until);
    let mut latencies: Vec<Duration> = answered.map(|moment| moment.done.duration_since(moment.sent_at)).collect();
    latencies.sort_unstable();
    let rank = (latencies.len() as f64 * quantile).ceil() as usize;
    latencies.get(rank.saturating_sub(1)).copied().unwrap_or_default()
}

/// Returns the maximum latency of the requests that were in flight at any time in `from..=until`.
pub fn longest_wait(timings: &[Timing], from: Instant, until: Instant) -> Duration {
    let awaited = timings.iter().filter(|moment| moment.done >= from && moment.sent_at <= until);
    awaited.map(|moment| moment.done.duration_since(moment.sent_at)).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window() -> (Instant, Window) {
        let zero = Instant::now();
        (zero, Window { from: zero + Duration::from_secs(1), until: zero + Duration::from_secs(2) })
    }

    #[test]
    fn only_requests_completed_in_the_window_count() {
        let (zero, window) = window();
        let mut tally = Tally::new(window, true);
        for tenth in 0..30 {
            let done = zero + Duration::from_millis(tenth * 100);
            tally.success(Op::Put, done, done);
            tally.failure(Failure::Deadline, done);
        }
        assert_eq!((tally.operations(), tally.failures(), tally.timings().len()), (10, 10, 10));
    }

    #[test]
    fn merged_tallies_equal_a_single_tally() {
        let (_, window) = window();
        let mut one = Tally::new(window, true);
        let (mut left, mut right) = (Tally::new(window, true), Tally::new(window, true));
        for index in 0..1_000u64 {
            let sent_at = window.from;
            let done = window.from + Duration::from_micros(index * 7 + 3);
            let op = if index % 3 == 0 { Op::Get } else { Op::Put };
            one.success(op, sent_at, done);
            if index % 2 == 0 { &mut left } else { &mut right }.success(op, sent_at, done);
        }
        right.failure(Failure::Status(503), window.from);
        one.failure(Failure::Status(503), window.from);
        left.merge(right);
        let second = Duration::from_secs(1);
        assert_eq!(left.summary(second), one.summary(second));
        assert_eq!(left.timings(), one.timings());
        assert_eq!(left.summary(second).errors["status 503"], 1);
        assert_eq!(left.summary(second).operations(), 1_000);
    }

    #[test]
    fn percentiles_match_recorded_latencies() {
        let (_, window) = window();
        let mut tally = Tally::new(window, false);
        for micros in 1..=1_000u64 {
            tally.success(Op::Put, window.from, window.from + Duration::from_micros(micros));
        }
        let put = tally.summary(Duration::from_secs(2)).put.unwrap();
        assert_eq!(put.operations_per_second, 500.0);
        for (found, wanted) in [(put.p50_us, 500.0), (put.p90_us, 900.0), (put.p99_us, 990.0), (put.max_us, 1_000.0)] {
            assert!((found / wanted - 1.0f64).abs() < 0.002, "{found} for {wanted}");
        }
        assert!(tally.summary(Duration::from_secs(2)).get.is_none());
    }

    #[test]
    fn the_gap_spans_the_event_and_the_end() {
        let zero = Instant::now();
        let at = |millis: u64| zero + Duration::from_millis(millis);
        let gap = |timings: &[u64], event, end| {
            let moment = |&millis: &u64| Timing { done: at(millis), sent_at: at(millis) };
            longest_gap(&timings.iter().map(moment).collect::<Vec<_>>(), at(event), at(end)).as_millis()
        };
        assert_eq!(gap(&[10, 20, 900, 910, 1_000], 500, 1_010), 880, "the gap starts before the event");
        assert_eq!(gap(&[0, 700, 710, 720], 705, 730), 10, "a gap that ends before the event is ignored");
        assert_eq!(gap(&[10, 20], 500, 2_000), 1_980, "never resumed");
        assert_eq!(gap(&[], 500, 2_000), 1_500);
        assert_eq!(gap(&[600, 800], 500, 810), 200);
    }

    #[test]
    fn longest_wait_covers_only_overlapping_requests() {
        let zero = Instant::now();
        let at = |millis: u64| zero + Duration::from_millis(millis);
        let timings: Vec<Timing> = [(0, 90), (90, 100), (95, 130), (300, 900)]
            .map(|(sent_at, done)| Timing { sent_at: at(sent_at), done: at(done) })
            .into();
        assert_eq!(longest_wait(&timings, at(100), at(200)), Duration::from_millis(35));
        assert_eq!(longest_wait(&timings, at(140), at(200)), Duration::ZERO);
    }
}
