//! Metrics that are computed at scrape time from one snapshot of a component's state.

use super::proto::{describe, family, histogram, pairs};
use prometheus::core::{Collector, Desc};
use prometheus::proto::{Counter, Gauge, LabelPair, Metric, MetricFamily, MetricType};

/// A snapshot of a histogram that another component maintains.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct HistogramSnapshot {
    /// The upper bounds of the buckets, in ascending order.
    pub bounds: Vec<f64>,
    /// The non-cumulative count of each bucket, followed by the count of the `+Inf` bucket.
    pub counts: Vec<u64>,
    /// The sum of all observations.
    pub sum: f64,
}

/// A function that extracts a value from a snapshot `S`.
type Read<S, V> = Box<dyn Fn(&S) -> V + Send + Sync>;

enum Kind<S> {
    Gauge(Read<S, f64>),
    Counter(Read<S, f64>),
    /// One gauge for each value of a label.
    Gauges(&'static str, Read<S, Vec<(String, f64)>>),
    /// One counter for each value of a label.
    Counters(&'static str, Read<S, Vec<(String, f64)>>),
    /// One counter for each pair of values of two labels.
    CounterPairs([&'static str; 2], Read<S, Vec<([String; 2], f64)>>),
    HistogramSnapshot(Read<S, HistogramSnapshot>),
}

/// The definition of a metric: its name, its help text, and a function that reads it from a snapshot `S`.
pub struct SampledMetric<S> {
    name: String,
    help: &'static str,
    kind: Kind<S>,
}

impl<S> SampledMetric<S> {
    fn new(name: impl Into<String>, help: &'static str, kind: Kind<S>) -> Self {
        Self { name: name.into(), help, kind }
    }

    /// Defines a gauge.
    pub fn gauge(
        name: impl Into<String>,
        help: &'static str,
        read: impl Fn(&S) -> f64 + Send + Sync + 'static,
    ) -> Self {
        Self::new(name, help, Kind::Gauge(Box::new(read)))
    }

    /// Defines a counter. The value that `read` returns must never decrease while the process runs.
    pub fn counter(
        name: impl Into<String>,
        help: &'static str,
        read: impl Fn(&S) -> f64 + Send + Sync + 'static,
    ) -> Self {
        Self::new(name, help, Kind::Counter(Box::new(read)))
    }

    /// Defines a counter for each value of `label`.
    pub fn counters(
        name: impl Into<String>,
        help: &'static str,
        label: &'static str,
        read: impl Fn(&S) -> Vec<(String, f64)> + Send + Sync + 'static,
    ) -> Self {
        Self::new(name, help, Kind::Counters(label, Box::new(read)))
    }

    /// Defines a counter for each pair of values of two labels.
    pub fn counter_pairs(
        name: impl Into<String>,
        help: &'static str,
        labels: [&'static str; 2],
        read: impl Fn(&S) -> Vec<([String; 2], f64)> + Send + Sync + 'static,
    ) -> Self {
        Self::new(name, help, Kind::CounterPairs(labels, Box::new(read)))
    }

    /// Defines a gauge for each value of `label`.
    pub fn gauges(
        name: impl Into<String>,
        help: &'static str,
        label: &'static str,
        read: impl Fn(&S) -> Vec<(String, f64)> + Send + Sync + 'static,
    ) -> Self {
        Self::new(name, help, Kind::Gauges(label, Box::new(read)))
    }

    /// Defines a histogram.
    pub fn histogram(
        name: impl Into<String>,
        help: &'static str,
        read: impl Fn(&S) -> HistogramSnapshot + Send + Sync + 'static,
    ) -> Self {
        Self::new(name, help, Kind::HistogramSnapshot(Box::new(read)))
    }

    fn labels(&self) -> &[&'static str] {
        match &self.kind {
            Kind::Gauges(label, _) | Kind::Counters(label, _) => std::slice::from_ref(label),
            Kind::CounterPairs(labels, _) => labels,
            Kind::Gauge(_) | Kind::Counter(_) | Kind::HistogramSnapshot(_) => &[],
        }
    }
}

/// A collector that reads several metrics from one snapshot `S`.
pub struct SamplingCollector<S: 'static> {
    snapshot: Box<dyn Fn() -> S + Send + Sync>,
    readings: Vec<SampledMetric<S>>,
    descriptions: Vec<Desc>,
}

impl<S> SamplingCollector<S> {
    /// Registers `readings`. Each scrape calls `snapshot` once and reads all the metrics from its result.
    pub fn register(
        registry: &prometheus::Registry,
        readings: Vec<SampledMetric<S>>,
        snapshot: impl Fn() -> S + Send + Sync + 'static,
    ) -> prometheus::Result<()> {
        let describe = |reading: &SampledMetric<S>| describe(&reading.name, reading.help, reading.labels());
        let descriptions = readings.iter().map(describe).collect::<prometheus::Result<_>>()?;
        registry.register(Box::new(Self { snapshot: Box::new(snapshot), readings, descriptions }))
    }
}

impl<S> Collector for SamplingCollector<S> {
    fn desc(&self) -> Vec<&Desc> {
        self.descriptions.iter().collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let snapshot = (self.snapshot)();
        let of = |(reading, description): (&SampledMetric<S>, &Desc)| {
            let (kind, metrics) = match &reading.kind {
                Kind::Gauge(read) => (MetricType::GAUGE, vec![gauge(Vec::new(), read(&snapshot))]),
                Kind::Counter(read) => (MetricType::COUNTER, vec![counter(read(&snapshot))]),
                Kind::Gauges(name, read) => {
                    let series = read(&snapshot).into_iter().map(|(of, value)| gauge(pairs(&[name], &[&of]), value));
                    (MetricType::GAUGE, series.collect())
                }
                Kind::Counters(name, read) => {
                    let series = read(&snapshot).into_iter().map(|(of, value)| {
                        let mut metric = counter(value);
                        metric.set_label(pairs(&[name], &[&of]));
                        metric
                    });
                    (MetricType::COUNTER, series.collect())
                }
                Kind::CounterPairs(names, read) => {
                    let series = read(&snapshot).into_iter().map(|([first, second], value)| {
                        let mut metric = counter(value);
                        metric.set_label(pairs(names, &[&first, &second]));
                        metric
                    });
                    (MetricType::COUNTER, series.collect())
                }
                Kind::HistogramSnapshot(read) => {
                    let HistogramSnapshot { bounds, counts, sum } = read(&snapshot);
                    (MetricType::HISTOGRAM, vec![histogram(Vec::new(), &bounds, &counts, sum)])
                }
            };
            family(description, kind, metrics)
        };
        self.readings.iter().zip(&self.descriptions).map(of).collect()
    }
}

fn gauge(labels: Vec<LabelPair>, value: f64) -> Metric {
    let mut gauge = Gauge::default();
    gauge.set_value(value);
    let mut metric = Metric::default();
    metric.set_label(labels);
    metric.set_gauge(gauge);
    metric
}

pub(super) fn counter(value: f64) -> Metric {
    let mut counter = Counter::default();
    counter.set_value(value);
    let mut metric = Metric::default();
    metric.set_counter(counter);
    metric
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scrape_takes_one_snapshot() {
        let readings = vec![
            SampledMetric::gauge("scatter_test", "Test.", |snapshot: &u64| *snapshot as f64),
            SampledMetric::counter("scatter_test_total", "Test.", |snapshot| *snapshot as f64 * 2.0),
            SampledMetric::gauges("scatter_test_levels", "Test.", "level", |snapshot| {
                vec![("0".to_owned(), *snapshot as f64)]
            }),
            SampledMetric::histogram("scatter_test_hops", "Test.", |_| HistogramSnapshot {
                bounds: vec![1.0, 2.0],
                counts: vec![3, 2, 1],
                sum: 10.0,
            }),
        ];
        let registry = prometheus::Registry::new();
        let snapshots = std::sync::atomic::AtomicU64::new(0);
        let snapshot = move || snapshots.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        SamplingCollector::register(&registry, readings, snapshot).expect("registered");
        drop(registry.gather());
        let text = prometheus::TextEncoder::new().encode_to_string(&registry.gather()).expect("text");
        for line in [
            "scatter_test 1\n",
            "scatter_test_total 2\n",
            "scatter_test_levels{level=\"0\"} 1\n",
            "scatter_test_hops_bucket{le=\"1\"} 3\n",
            "scatter_test_hops_bucket{le=\"2\"} 5\n",
            "scatter_test_hops_bucket{le=\"+Inf\"} 6\n",
            "scatter_test_hops_sum 10\n",
        ] {
            assert!(text.contains(line), "`{line}` is missing in:\n{text}");
        }
    }
}
