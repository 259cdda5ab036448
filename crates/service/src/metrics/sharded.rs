//! Counters and histograms that are sharded by thread to avoid cache line contention. All series are created up
//! front, so an update needs no label lookup.

use super::proto::{describe, family, histogram, pairs};
use prometheus::core::{Collector, Desc};
use prometheus::proto::{Counter, LabelPair, Metric, MetricFamily, MetricType};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

/// The number of shards per metric. With more threads than this, some threads share a shard.
const SHARDS: usize = 8;

/// The upper bounds of duration buckets in nanoseconds, from 50 µs to 10 s. Do not change them: dashboards compare
/// histograms across releases.
const DURATION_BOUNDS: [u64; 17] = [
    50_000,
    100_000,
    200_000,
    400_000,
    800_000,
    1_600_000,
    3_200_000,
    6_400_000,
    12_800_000,
    25_600_000,
    51_200_000,
    102_400_000,
    204_800_000,
    500_000_000,
    1_000_000_000,
    3_000_000_000,
    10_000_000_000,
];

/// The upper bounds of batch size buckets. Do not change them: dashboards compare histograms across releases.
const SIZE_BOUNDS: [u64; 13] = [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024, 2048, 4096];

/// Returns the calling thread's shard index.
fn shard() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        static INDEX: usize = NEXT.fetch_add(1, Ordering::Relaxed) % SHARDS;
    }
    // Use shard 0 if the thread-local has already been destroyed.
    INDEX.try_with(|index| *index).unwrap_or(0)
}

/// One shard of a metric's counters.
struct Shard(Box<[AtomicU64]>);

impl Shard {
    fn new(cells: usize) -> Self {
        // Pad this shard's allocation so that its counters do not share a cache line with another shard's counters.
        let cells = cells.next_multiple_of(16) + 16;
        Self(std::iter::repeat_with(AtomicU64::default).take(cells).collect())
    }
}

/// A family of counters with a fixed set of label values. Clones share the counters.
#[derive(Clone)]
pub struct Counters {
    description: Arc<Desc>,
    labels: Arc<[Vec<LabelPair>]>,
    shards: Arc<[Shard]>,
}

impl Counters {
    /// Creates one counter for each entry of `series`. An entry holds one value for each of `labels`.
    pub fn new(name: &str, help: &str, labels: &[&str], series: &[Vec<&str>]) -> prometheus::Result<Self> {
        Ok(Self {
            description: Arc::new(describe(name, help, labels)?),
            labels: series.iter().map(|values| pairs(labels, values)).collect(),
            shards: (0..SHARDS).map(|_| Shard::new(series.len())).collect(),
        })
    }

    /// Increments the counter of `series[index]`.
    pub fn increment(&self, index: usize) {
        self.add(index, 1);
    }

    /// Adds `amount` to the counter of `series[index]`.
    pub fn add(&self, index: usize, amount: u64) {
        self.shards[shard()].0[index].fetch_add(amount, Ordering::Relaxed);
    }

    /// Returns the value of `series[index]`, summed over all shards.
    #[must_use]
    pub fn value(&self, index: usize) -> u64 {
        self.shards.iter().map(|line| line.0[index].load(Ordering::Relaxed)).sum()
    }
}

impl Collector for Counters {
    fn desc(&self) -> Vec<&Desc> {
        vec![&self.description]
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let metrics = self.labels.iter().enumerate().map(|(index, labels)| {
            let mut counter = Counter::default();
            counter.set_value(self.value(index) as f64);
            let mut metric = Metric::default();
            metric.set_label(labels.clone());
            metric.set_counter(counter);
            metric
        });
        vec![family(&self.description, MetricType::COUNTER, metrics.collect())]
    }
}

/// A family of integer histograms with a fixed set of label values. Clones share the histograms.
#[derive(Clone)]
struct Histograms {
    description: Arc<Desc>,
    labels: Arc<[Vec<LabelPair>]>,
    shards: Arc<[Shard]>,
    bounds: &'static [u64],
    /// Recorded values are divided by this number when they are exported. For example, 1e9 converts nanoseconds to
    /// seconds.
    per_unit: f64,
}

impl Histograms {
    fn new(description: Desc, labels: Arc<[Vec<LabelPair>]>, bounds: &'static [u64], per_unit: f64) -> Self {
        let cells = labels.len() * (bounds.len() + 2);
        Self {
            description: Arc::new(description),
            labels,
            shards: (0..SHARDS).map(|_| Shard::new(cells)).collect(),
            bounds,
            per_unit,
        }
    }

    /// Returns the number of counters per series: one per bound, one for the `+Inf` bucket, and one for the sum.
    fn cells(&self) -> usize {
        self.bounds.len() + 2
    }

    fn observe(&self, index: usize, value: u64) {
        let bucket = self.bounds.iter().position(|bound| value <= *bound).unwrap_or(self.bounds.len());
        let cells = &self.shards[shard()].0[index * self.cells()..][..self.cells()];
        cells[bucket].fetch_add(1, Ordering::Relaxed);
        cells[self.bounds.len() + 1].fetch_add(value, Ordering::Relaxed);
    }

    fn cell(&self, index: usize, cell: usize) -> u64 {
        self.shards.iter().map(|line| line.0[index * self.cells() + cell].load(Ordering::Relaxed)).sum()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let bounds: Vec<f64> = self.bounds.iter().map(|bound| *bound as f64 / self.per_unit).collect();
        let metrics = self.labels.iter().enumerate().map(|(index, labels)| {
            let counts: Vec<u64> = (0..=bounds.len()).map(|cell| self.cell(index, cell)).collect();
            let sum = self.cell(index, bounds.len() + 1) as f64 / self.per_unit;
            histogram(labels.clone(), &bounds, &counts, sum)
        });
        vec![family(&self.description, MetricType::HISTOGRAM, metrics.collect())]
    }
}

/// A family of duration histograms, in seconds, with a fixed set of label values. Clones share the histograms.
#[derive(Clone)]
pub struct Durations(Histograms);

impl Durations {
    /// Creates one histogram for each entry of `series`. An entry holds one value for each of `labels`.
    pub fn new(name: &str, help: &str, labels: &[&str], series: &[Vec<&str>]) -> prometheus::Result<Self> {
        let pairs = series.iter().map(|values| pairs(labels, values)).collect();
        Ok(Self(Histograms::new(describe(name, help, labels)?, pairs, &DURATION_BOUNDS, 1e9)))
    }

    /// Adds one observation to `series[index]`.
    pub fn observe(&self, index: usize, duration: Duration) {
        self.0.observe(index, u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX));
    }

    /// Returns the number of observations in each bucket, summed over the series with these indexes.
    #[must_use]
    pub fn buckets(&self, series: &[usize]) -> Vec<u64> {
        let sum = |bucket: usize| series.iter().map(|index| self.0.cell(*index, bucket)).sum::<u64>();
        (0..=DURATION_BOUNDS.len()).map(sum).collect()
    }

    /// Estimates a quantile of [`Self::buckets`] as Prometheus does. Returns `None` if they are empty.
    #[must_use]
    pub fn quantile(buckets: &[u64], fraction: f64) -> Option<Duration> {
        let total: f64 = buckets.iter().map(|count| *count as f64).sum();
        let (mut rank, mut lower) = (total * fraction, 0);
        for (&count, upper) in buckets.iter().zip(DURATION_BOUNDS) {
            if count > 0 && rank <= count as f64 {
                return Some(Duration::from_nanos(lower + ((upper - lower) as f64 * rank / count as f64) as u64));
            }
            (rank, lower) = (rank - count as f64, upper);
        }
        (total > 0.0).then_some(Duration::from_nanos(lower))
    }
}

impl Collector for Durations {
    fn desc(&self) -> Vec<&Desc> {
        vec![&self.0.description]
    }

    fn collect(&self) -> Vec<MetricFamily> {
        self.0.collect()
    }
}

/// A histogram of batch sizes. Clones share the histogram.
#[derive(Clone)]
pub struct Sizes(Histograms);

impl Sizes {
    /// Creates a histogram without labels.
    pub fn new(name: &str, help: &str) -> prometheus::Result<Self> {
        Ok(Self(Histograms::new(describe(name, help, &[])?, [Vec::new()].into(), &SIZE_BOUNDS, 1.0)))
    }

    /// Adds one observation.
    pub fn observe(&self, size: usize) {
        self.0.observe(0, size as u64);
    }
}

impl Collector for Sizes {
    fn desc(&self) -> Vec<&Desc> {
        vec![&self.0.description]
    }

    fn collect(&self) -> Vec<MetricFamily> {
        self.0.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_updates_are_all_counted() {
        let series = [vec!["get"], vec!["put"]];
        let counters = Counters::new("scatter_test_total", "Test.", &["operation"], &series).expect("counters");
        let durations = Durations::new("scatter_test_seconds", "Test.", &["operation"], &series).expect("durations");
        std::thread::scope(|scope| {
            for _ in 0..2 * SHARDS {
                scope.spawn(|| {
                    for micros in [50, 51, 20_000_000] {
                        counters.increment(1);
                        durations.observe(1, Duration::from_micros(micros));
                    }
                });
            }
        });
        assert_eq!((counters.value(0), counters.value(1)), (0, 48));
        let registry = crate::metrics::registry();
        registry.register(Box::new(counters)).expect("registered");
        registry.register(Box::new(durations)).expect("registered");
        let sizes = Sizes::new("scatter_test_entries", "Test.").expect("sizes");
        for size in [0, 1, 2, 5000] {
            sizes.observe(size);
        }
        registry.register(Box::new(sizes)).expect("registered");
        let text = prometheus::TextEncoder::new().encode_to_string(&registry.gather()).expect("text");
        for line in [
            "scatter_test_entries_bucket{le=\"1\"} 2",
            "scatter_test_entries_bucket{le=\"4096\"} 3",
            "scatter_test_entries_sum 5003",
            "scatter_test_entries_count 4",
            "scatter_test_total{operation=\"put\"} 48",
            "scatter_test_seconds_bucket{operation=\"put\",le=\"0.00005\"} 16",
            "scatter_test_seconds_bucket{operation=\"put\",le=\"0.0001\"} 32",
            "scatter_test_seconds_bucket{operation=\"put\",le=\"10\"} 32",
            "scatter_test_seconds_bucket{operation=\"put\",le=\"+Inf\"} 48",
            "scatter_test_seconds_count{operation=\"put\"} 48",
            "process_open_fds ",
            concat!("scatter_build_info{commit=\"unknown\",version=\"", env!("CARGO_PKG_VERSION"), "\"} 1"),
        ] {
            assert!(text.contains(line), "`{line}` is missing in:\n{text}");
        }
    }
}
