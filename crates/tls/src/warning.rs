//! A rate-limited warning for failed TLS connections to nodes. Connections are retried silently, so a gateway would
//! otherwise never log the cause.

use parking_lot::Mutex;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The minimum interval between two warnings, across all connections of the process.
const INTERVAL: Duration = Duration::from_secs(60);

pub(crate) fn dial_failed(address: Option<SocketAddr>, error: &io::Error) {
    static LAST: Mutex<Option<Instant>> = Mutex::new(None);
    let mut last = LAST.lock();
    if last.is_none_or(|at| at.elapsed() >= INTERVAL) {
        *last = Some(Instant::now());
        tracing::warn!(address = address.map(tracing::field::display), "TLS to a node failed: {error}");
    }
}
