//! Metrics for open, parked and closed HTTP connections.

use crate::metrics::Counters;
use scatter_protocol::admission::Limiter;

/// The connection metrics of the HTTP server.
#[derive(Clone)]
pub struct ServerMetrics {
    pub(super) connections: prometheus::IntGauge,
    pub(super) parked: prometheus::IntGauge,
    pub(super) ended: Counters,
    pub(super) refusals: Counters,
}

/// The reason the server closed a connection. The discriminant is the index of its counter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CloseReason {
    IdleTimeout,
    HeaderTimeout,
    WriteTimeout,
    EvictedForSlot,
    Rejected,
    Drained,
    LeaseRevoked,
}

impl CloseReason {
    const NAMES: [&str; 7] = ["idle", "head_timeout", "write_timeout", "made_room", "no_room", "drained", "evicted"];
}

impl ServerMetrics {
    /// Creates the metrics and registers them.
    pub fn register(registry: &prometheus::Registry) -> prometheus::Result<Self> {
        let series: Vec<_> = CloseReason::NAMES.iter().map(|name| vec![*name]).collect();
        let metrics = Self {
            connections: prometheus::IntGauge::new("scatter_http_connections", "Open HTTP connections.")?,
            parked: prometheus::IntGauge::new(
                "scatter_http_connections_parked",
                "Idle HTTP connections whose buffers have been freed.",
            )?,
            ended: Counters::new(
                "scatter_http_connections_ended_total",
                "HTTP connections closed by the server, by reason.",
                &["reason"],
                &series,
            )?,
            refusals: Counters::new(
                "scatter_limited_total",
                "HTTP requests that a limit has refused, by limiter.",
                &["limiter"],
                &Vec::from_iter(Limiter::ALL.iter().map(|limiter| vec![limiter.name()])),
            )?,
        };
        registry.register(Box::new(metrics.connections.clone()))?;
        registry.register(Box::new(metrics.parked.clone()))?;
        registry.register(Box::new(metrics.ended.clone()))?;
        registry.register(Box::new(metrics.refusals.clone()))?;
        Ok(metrics)
    }
}
