//! Records the distance of each address, as measured by earlier connection attempts.

use crate::dial::timeout::scaled;
use crate::socket;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

/// The maximum number of addresses. At the limit, all that no attempt uses are forgotten.
const MAX_ADDRESSES: usize = 4096;

/// The timeout up to which the steps after the TCP connection back off.
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// The records of the addresses that were dialled.
#[derive(Default)]
pub(super) struct History(Mutex<HashMap<String, Arc<Record>>>);

/// Omits the records, which belong to the whole process.
impl std::fmt::Debug for History {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("History").finish_non_exhaustive()
    }
}

impl History {
    pub(super) fn record(&self, address: &str) -> Arc<Record> {
        let mut records = self.0.lock();
        if records.len() >= MAX_ADDRESSES && !records.contains_key(address) {
            records.retain(|_, record| Arc::strong_count(record) > 1);
        }
        Arc::clone(records.entry(address.to_owned()).or_default())
    }
}

/// The measurements of one address.
#[derive(Default, Debug)]
pub(super) struct Record {
    round_trip: Mutex<Duration>,
    /// A local proxy accepts the TCP connection at once, and so hides the distance. The timeout of the later steps
    /// therefore doubles whenever it expires.
    backoff: Mutex<Duration>,
}

impl Record {
    /// Returns the round trip of the latest TCP connection, or zero.
    pub(super) fn round_trip(&self) -> Duration {
        *self.round_trip.lock()
    }

    /// Records a TCP connection that took `elapsed`. The kernel's value is preferred, because it excludes a lost SYN.
    pub(super) fn on_connected(&self, stream: &TcpStream, elapsed: Duration) {
        *self.round_trip.lock() = socket::round_trip(stream).map_or(elapsed, |measured| measured.minimum);
    }

    /// Returns the timeout of a step after the TCP connection.
    pub(super) fn handshake_timeout(&self, configured: Duration) -> Duration {
        scaled(configured, self.round_trip()).max(*self.backoff.lock())
    }

    pub(super) fn on_handshake_timeout(&self, expired: Duration) {
        *self.backoff.lock() = expired.saturating_mul(2).min(MAX_BACKOFF);
    }

    /// Records a success, so that the next attempt has twice the time that this one took.
    pub(super) fn on_established(&self, elapsed: Duration) {
        let mut backoff = self.backoff.lock();
        *backoff = elapsed.saturating_mul(2).min(*backoff);
    }
}
