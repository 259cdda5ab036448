//! Exports the transport's counters as Prometheus metrics.

use crate::transport::{Counter, TransportMetrics};
use prometheus::Registry;
use scatter_service::metrics::{SampledMetric, SamplingCollector};
use std::sync::Arc;

type Scrape = Arc<TransportMetrics>;

/// Registers all metrics of the peer port.
pub fn register(registry: &Registry, metrics: Scrape) -> prometheus::Result<()> {
    let mut readings = peers();
    readings.extend(accepted());
    readings.extend(clients());
    SamplingCollector::register(registry, readings, move || metrics.clone())
}

fn counter(name: &str, help: &'static str, pick: fn(&TransportMetrics) -> &Counter) -> SampledMetric<Scrape> {
    SampledMetric::counter(name, help, move |metrics: &Scrape| pick(metrics).get() as f64)
}

fn gauge(name: &str, help: &'static str, pick: fn(&TransportMetrics) -> &Counter) -> SampledMetric<Scrape> {
    SampledMetric::gauge(name, help, move |metrics: &Scrape| pick(metrics).get() as f64)
}

/// Returns the metrics for peer traffic and outgoing connections.
fn peers() -> Vec<SampledMetric<Scrape>> {
    vec![
        counter("scatter_peer_sent_frames_total", "Frames written to peers.", |of| &of.frames_sent),
        counter("scatter_peer_sent_bytes_total", "Bytes written to peers.", |of| &of.bytes_sent),
        counter("scatter_peer_writes_total", "Socket writes to peers; each carries a batch of frames.", |of| {
            &of.writes
        }),
        counter("scatter_peer_received_frames_total", "Frames read from peers.", |of| &of.frames_received),
        counter("scatter_peer_received_bytes_total", "Bytes read from peers.", |of| &of.bytes_received),
        counter("scatter_peer_dropped_overflow_total", "Frames dropped because a send queue was full.", |of| {
            &of.dropped_overflow
        }),
        counter(
            "scatter_peer_dropped_disconnected_total",
            "Frames dropped because a connection broke or could not be established.",
            |of| &of.dropped_disconnected,
        ),
        counter(
            "scatter_peer_dropped_unaddressed_total",
            "Frames dropped because the peer's address was unknown.",
            |of| &of.dropped_unaddressed,
        ),
        counter(
            "scatter_peer_dropped_oversized_total",
            "Frames dropped because they exceeded the frame size limit.",
            |of| &of.dropped_oversized,
        ),
        gauge("scatter_peer_connections", "Open outgoing peer connections.", |of| &of.peers_connected),
        counter("scatter_peer_connections_opened_total", "Outgoing peer connections established.", |of| &of.connected),
        counter("scatter_peer_connections_broken_total", "Outgoing peer connections that broke.", |of| {
            &of.disconnected
        }),
        counter("scatter_peer_connect_failures_total", "Failed attempts to connect to a peer.", |of| {
            &of.connect_failures
        }),
        counter("scatter_peer_refusals_heard_total", "Outgoing handshakes rejected by peers.", |of| {
            &of.refused_by_peers
        }),
    ]
}

/// Returns the metrics for incoming connections.
fn accepted() -> Vec<SampledMetric<Scrape>> {
    vec![
        gauge(
            "scatter_connections_accepted_open",
            "Open incoming connections on the peer port, including those in the handshake.",
            |of| &of.accepted_open,
        ),
        counter("scatter_connections_accepted_total", "Connections accepted on the peer port.", |of| &of.accepted),
        counter(
            "scatter_accept_overflow_total",
            "Connections closed at the connection limit: the oldest unfinished handshake, or else the new one.",
            |of| &of.accept_overflow,
        ),
        counter(
            "scatter_handshake_failures_total",
            "Incoming handshakes that failed because of invalid data, a timeout or a version mismatch.",
            |of| &of.handshake_failures,
        ),
        counter("scatter_refusals_total", "Peers and clients rejected by this node.", |of| &of.refused_here),
        counter(
            "scatter_protocol_errors_total",
            "Connections that ended with a protocol error after the handshake.",
            |of| &of.protocol_errors,
        ),
    ]
}

/// Returns the metrics for clients on the peer port: gateways, other nodes' embedded clients and `scatterctl`.
fn clients() -> Vec<SampledMetric<Scrape>> {
    vec![
        gauge("scatter_native_connections", "Open client connections on the peer port.", |of| &of.clients_connected),
        counter("scatter_native_requests_total", "Requests read from clients on the peer port.", |of| {
            &of.client_requests
        }),
        counter("scatter_native_replies_total", "Replies written to clients on the peer port.", |of| {
            &of.client_replies
        }),
        counter(
            "scatter_native_writes_total",
            "Socket writes to clients on the peer port; each carries a batch of replies.",
            |of| &of.client_writes,
        ),
        counter("scatter_native_received_bytes_total", "Bytes read from clients on the peer port.", |of| {
            &of.client_bytes_received
        }),
        counter("scatter_native_sent_bytes_total", "Bytes written to clients on the peer port.", |of| {
            &of.client_bytes_sent
        }),
        counter(
            "scatter_native_pauses_total",
            "Times reading from a client was paused because of too many in-flight requests or unsent replies.",
            |of| &of.client_pauses,
        ),
        counter(
            "scatter_native_values_withheld_total",
            "Values withheld because a client did not read its replies.",
            |of| &of.client_values_withheld,
        ),
    ]
}
