//! Prometheus metrics: sharded counters and histograms, metrics sampled at scrape time, and the common registry.

mod process;
mod proto;
mod reference;
mod sampled;
mod sharded;

pub use reference::check_reference;
pub use sampled::{HistogramSnapshot, SampledMetric, SamplingCollector};
pub use sharded::{Counters, Durations, Sizes};

use crate::trace::Counts;

/// Returns a registry with the metrics common to all programs: process resources, version, dropped log lines and
/// exported spans.
#[must_use]
pub fn registry() -> prometheus::Registry {
    let registry = prometheus::Registry::new();
    let lost = SampledMetric::counter(
        "scatter_log_lines_dropped_total",
        "Log lines that could not be written to standard error.",
        |dropped: &u64| *dropped as f64,
    );
    let registered = registry
        .register(Box::new(process::OwnProcess::new()))
        .and_then(|()| registry.register(Box::new(build_info()?)))
        .and_then(|()| SamplingCollector::register(&registry, vec![lost], crate::log::dropped))
        .and_then(|()| SamplingCollector::register(&registry, spans(), crate::trace::counts));
    if let Err(error) = registered {
        tracing::warn!(%error, "cannot register the process metrics");
    }
    registry
}

fn build_info() -> prometheus::Result<prometheus::IntGauge> {
    // This crate's version is also the program's version, because all crates in the workspace share one version number.
    let options = prometheus::Opts::new("scatter_build_info", "Always 1. The labels identify the running release.")
        .const_label("version", env!("CARGO_PKG_VERSION"))
        .const_label("commit", crate::commit());
    prometheus::IntGauge::with_opts(options).inspect(|gauge| gauge.set(1))
}

/// Returns the counters of sent and dropped spans.
fn spans() -> Vec<SampledMetric<Counts>> {
    vec![
        SampledMetric::counter(
            "scatter_trace_spans_sent_total",
            "Spans accepted by the collector at `trace.otlp`.",
            |counts: &Counts| counts.sent as f64,
        ),
        SampledMetric::counter(
            "scatter_trace_spans_dropped_total",
            "Spans dropped because the export failed or the queue was full.",
            |counts: &Counts| counts.dropped as f64,
        ),
    ]
}
