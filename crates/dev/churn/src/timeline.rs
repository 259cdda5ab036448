//! Records request statistics in time buckets, with marks for kills and admin operations.

use hdrhistogram::Histogram;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Maximum number of buckets. Buckets last one second, or longer if the run would exceed this number.
const MAX_BUCKETS: u64 = 1200;
/// Maximum number of recorded marks.
const MAX_MARKS: usize = 20_000;
/// Upper bound of the histograms. Longer latencies are clamped.
const MAX_LATENCY_US: u64 = 120_000_000;
/// Time after the end of a bucket's interval before its latency percentiles are computed. The delay lets the requests
/// that started in the interval complete.
const CLOSE_DELAY: Duration = Duration::from_secs(10);

/// The kind of an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Read,
    Write,
}

/// The outcome of an operation, as seen by its client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    /// A definite result arrived in time. This includes a failed condition and a missing key.
    Success,
    /// The write was definitely not applied.
    NotApplied,
    /// No reply arrived, or the reply does not say whether the operation took effect.
    Unknown,
}

/// An event on the timeline.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Mark {
    /// A node was killed.
    Kill,
    /// A new node was started.
    Start,
    /// An admin operation succeeded.
    AdminOp,
}

/// Statistics of one time interval.
#[derive(Clone, PartialEq, Default, Debug)]
pub(crate) struct Bucket {
    /// Operations that started in the interval.
    pub requests: u64,
    /// Operations that started in the interval and succeeded.
    pub answered: u64,
    /// Median latency of the successful operations.
    pub p50_us: u64,
    /// p99 latency of the successful operations.
    pub p99_us: u64,
    /// Maximum latency of the successful operations.
    pub max_us: u64,
    /// Number of live nodes at the last sample in the interval.
    pub nodes: Option<usize>,
    /// Number of groups at the last sample in the interval.
    pub groups: Option<usize>,
    /// Individual latencies in microseconds. They are kept only while the bucket is open; closing it reduces them to
    /// percentiles.
    pub open_us: Vec<u32>,
}

impl Bucket {
    fn close(&mut self) {
        let mut sorted = std::mem::take(&mut self.open_us);
        if sorted.is_empty() {
            return;
        }
        sorted.sort_unstable();
        let at = |permille: usize| u64::from(sorted[(sorted.len() - 1) * permille / 1000]);
        (self.p50_us, self.p99_us, self.max_us) = (at(500), at(990), at(1000));
    }

    /// Returns the percentage of successful operations, or `None` if the bucket is empty.
    pub(crate) fn percent(&self) -> Option<f64> {
        (self.requests > 0).then(|| self.answered as f64 * 100.0 / self.requests as f64)
    }
}

/// All statistics of a run.
#[derive(Clone, Debug)]
pub(crate) struct Statistics {
    /// Length of each bucket.
    pub bucket: Duration,
    pub buckets: Vec<Bucket>,
    /// Events, each with its time in seconds since the start.
    pub marks: Vec<(f64, Mark)>,
    pub reads: Tally,
    pub writes: Tally,
}

/// Totals for one kind of operation.
#[derive(Clone, Debug)]
pub(crate) struct Tally {
    pub answered: u64,
    pub rejected: u64,
    pub unknown: u64,
    /// Latencies of the successful operations, in microseconds.
    pub latency_us: Histogram<u64>,
}

impl Tally {
    fn new() -> Self {
        // The histogram keeps three significant digits for latencies from 1 µs to 2 minutes. These constant bounds are
        // always valid.
        let latency_us = Histogram::new_with_bounds(1, MAX_LATENCY_US, 3);
        let latency_us = latency_us.unwrap_or_else(|error| unreachable!("constant bounds: {error}"));
        Self { answered: 0, rejected: 0, unknown: 0, latency_us }
    }

    pub(crate) fn requests(&self) -> u64 {
        self.answered + self.rejected + self.unknown
    }
}

impl Statistics {
    pub(crate) fn requests(&self) -> u64 {
        self.reads.requests() + self.writes.requests()
    }

    pub(crate) fn answered(&self) -> u64 {
        self.reads.answered + self.writes.answered
    }

    /// Returns the percentage of successful operations.
    pub(crate) fn percent(&self) -> f64 {
        self.answered() as f64 * 100.0 / self.requests().max(1) as f64
    }

    /// Returns the number of non-empty buckets in which every operation failed.
    pub(crate) fn unavailable_buckets(&self) -> usize {
        self.buckets.iter().filter(|bucket| bucket.requests > 0 && bucket.answered == 0).count()
    }

    /// Returns the lowest percentage of successful operations in any bucket.
    pub(crate) fn worst(&self) -> f64 {
        self.buckets.iter().filter_map(Bucket::percent).fold(100.0, f64::min)
    }

    /// Returns the start time of a bucket, in seconds.
    pub(crate) fn seconds(&self, index: usize) -> f64 {
        self.bucket.as_secs_f64() * index as f64
    }
}

/// Operation counts by outcome.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct OutcomeCounts {
    /// Successful reads.
    pub reads: u64,
    /// Successful writes.
    pub writes: u64,
    pub rejected: u64,
    pub unknown: u64,
}

/// A thread-safe collector of statistics.
#[derive(Debug)]
pub(crate) struct Timeline {
    began: Instant,
    stats: Mutex<Statistics>,
}

impl Timeline {
    /// Creates a timeline that starts now, for a run of the given length.
    pub(crate) fn new(length: Duration) -> Self {
        let bucket = Duration::from_secs((length.as_secs() / MAX_BUCKETS + 1).max(1));
        let (buckets, marks) = (Vec::new(), Vec::new());
        let stats = Statistics { bucket, buckets, marks, reads: Tally::new(), writes: Tally::new() };
        Self { began: Instant::now(), stats: Mutex::new(stats) }
    }

    fn stats(&self) -> MutexGuard<'_, Statistics> {
        self.stats.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the seconds since the start.
    pub(crate) fn seconds(&self) -> f64 {
        self.began.elapsed().as_secs_f64()
    }

    /// Records an operation that started at `started` and has just ended.
    pub(crate) fn record(&self, kind: Kind, started: Instant, outcome: Outcome) {
        let took_us = u64::try_from(started.elapsed().as_micros()).unwrap_or(MAX_LATENCY_US).min(MAX_LATENCY_US);
        let at = started.saturating_duration_since(self.began);
        let mut stats = self.stats();
        let bucket = bucket(&mut stats, at);
        bucket.requests += 1;
        if outcome == Outcome::Success {
            bucket.answered += 1;
            bucket.open_us.push(u32::try_from(took_us).unwrap_or(u32::MAX));
        }
        let tally = match kind {
            Kind::Read => &mut stats.reads,
            Kind::Write => &mut stats.writes,
        };
        match outcome {
            Outcome::Success => {
                tally.answered += 1;
                tally.latency_us.saturating_record(took_us);
            }
            Outcome::NotApplied => tally.rejected += 1,
            Outcome::Unknown => tally.unknown += 1,
        }
    }

    /// Records the number of live nodes and, if known, of groups. Call this about once a second.
    pub(crate) fn sample(&self, nodes: usize, groups: Option<usize>) {
        let at = self.began.elapsed();
        let mut stats = self.stats();
        let now = bucket(&mut stats, at);
        now.nodes = Some(nodes);
        now.groups = groups.or(now.groups);
        let length = stats.bucket;
        let over = at.saturating_sub(CLOSE_DELAY).as_nanos() / length.as_nanos();
        let over = usize::try_from(over).unwrap_or(usize::MAX);
        for bucket in stats.buckets.iter_mut().take(over).rev().take_while(|bucket| !bucket.open_us.is_empty()) {
            bucket.close();
        }
    }

    /// Records an event at the current time.
    pub(crate) fn mark(&self, mark: Mark) {
        let at = self.seconds();
        let mut stats = self.stats();
        if stats.marks.len() < MAX_MARKS {
            stats.marks.push((at, mark));
        }
    }

    /// Returns the percentage of successful operations in the last `buckets` buckets.
    pub(crate) fn recent_percent(&self, buckets: usize) -> f64 {
        let stats = self.stats();
        let last = stats.buckets.iter().rev().take(buckets);
        let (answered, requests) = last.fold((0, 0), |(a, b), bucket| (a + bucket.answered, b + bucket.requests));
        answered as f64 * 100.0 / requests.max(1) as f64
    }

    /// Returns the p99 latency of the latest bucket whose requests have had time to complete, if any succeeded.
    pub(crate) fn recent_p99_us(&self) -> Option<u64> {
        let mut recent = bucket(&mut self.stats(), self.began.elapsed().saturating_sub(CLOSE_DELAY)).clone();
        recent.close();
        (recent.answered > 0).then_some(recent.p99_us)
    }

    /// Returns the operation counts so far.
    pub(crate) fn outcome_counts(&self) -> OutcomeCounts {
        let stats = self.stats();
        let (reads, writes) = (&stats.reads, &stats.writes);
        OutcomeCounts {
            reads: reads.answered,
            writes: writes.answered,
            rejected: reads.rejected + writes.rejected,
            unknown: reads.unknown + writes.unknown,
        }
    }

    /// Returns the statistics so far, with the latency percentiles of all buckets computed.
    pub(crate) fn finish(&self) -> Statistics {
        let mut stats = self.stats().clone();
        stats.buckets.iter_mut().for_each(Bucket::close);
        stats
    }
}

fn bucket(stats: &mut Statistics, at: Duration) -> &mut Bucket {
    let index = usize::try_from(at.as_nanos() / stats.bucket.as_nanos()).unwrap_or(0);
    if stats.buckets.len() <= index {
        stats.buckets.resize_with(index + 1, Bucket::default);
    }
    &mut stats.buckets[index]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_bucketed_by_start_time() {
        let timeline = Timeline::new(Duration::from_secs(10));
        for outcome in [Outcome::Success, Outcome::Success, Outcome::Success, Outcome::NotApplied] {
            timeline.record(Kind::Read, timeline.began, outcome);
        }
        timeline.record(Kind::Write, timeline.began + Duration::from_secs(2), Outcome::Unknown);
        timeline.sample(7, Some(4));
        timeline.sample(8, None);
        let stats = timeline.finish();
        assert_eq!(stats.buckets.len(), 3);
        assert_eq!(stats.buckets[0].percent(), Some(75.0));
        assert_eq!(stats.buckets[1].percent(), None);
        assert_eq!(stats.buckets[2].percent(), Some(0.0));
        assert_eq!((stats.buckets[0].nodes, stats.buckets[0].groups), (Some(8), Some(4)));
        assert_eq!((stats.requests(), stats.answered(), stats.unavailable_buckets()), (5, 3, 1));
        assert_eq!(stats.worst(), 0.0);
        assert_eq!((stats.reads.rejected, stats.writes.unknown), (1, 1));
    }

    #[test]
    fn percentiles_match_recorded_latencies() {
        let mut bucket = Bucket { open_us: (1..=1000).rev().collect(), ..Bucket::default() };
        bucket.close();
        assert_eq!((bucket.p50_us, bucket.p99_us, bucket.max_us), (500, 990, 1000));
        let before = bucket.clone();
        bucket.close();
        assert_eq!(bucket, before, "closing twice changes nothing");
    }

    #[test]
    fn a_long_run_has_longer_buckets() {
        assert_eq!(Timeline::new(Duration::from_secs(120)).finish().bucket, Duration::from_secs(1));
        assert_eq!(Timeline::new(Duration::from_secs(24 * 3600)).finish().bucket, Duration::from_secs(73));
    }
}
