//! A pool of lazily opened connections, keyed by address.

use crate::connection::{ConnectError, Connection, ConnectionOptions};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The backoff after the first failed attempt. Each further failure doubles it, up to [`MAX_BACKOFF`].
const INITIAL_BACKOFF: Duration = Duration::from_millis(20);

/// The maximum backoff between connection attempts.
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// The maximum number of addresses. At the limit, all addresses without an open connection are evicted.
const MAX_ADDRESSES: usize = 4096;

/// Holds one connection per address. Concurrent callers share a connection attempt. After a failed attempt, callers
/// fail immediately until an exponential backoff has elapsed.
#[derive(Clone, Debug)]
pub struct Pool {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    options: ConnectionOptions,
    addresses: Mutex<HashMap<String, Arc<Address>>>,
}

#[derive(Default, Debug)]
struct Address {
    current: Mutex<Option<Connection>>,
    /// Locked for the duration of a connection attempt.
    attempt: tokio::sync::Mutex<Attempts>,
}

#[derive(Default, Debug)]
struct Attempts {
    failures: u32,
    not_before: Option<Instant>,
    last: String,
}

impl Pool {
    /// Creates an empty pool.
    #[must_use]
    pub fn new(options: ConnectionOptions) -> Self {
        Self { inner: Arc::new(Inner { options, addresses: Mutex::default() }) }
    }

    /// Returns the open connection to `address`, if there is one. Never waits.
    #[must_use]
    pub fn existing(&self, address: &str) -> Option<Connection> {
        let entry = self.inner.addresses.lock().get(address).map(Arc::clone)?;
        entry.open_connection()
    }

    /// Returns the connection to `address`, and connects first if necessary.
    pub async fn connection(&self, address: &str) -> Result<Connection, ConnectError> {
        let entry = self.entry(address);
        if let Some(connection) = entry.open_connection() {
            return Ok(connection);
        }
        let mut attempts = entry.attempt.lock().await;
        if let Some(connection) = entry.open_connection() {
            return Ok(connection);
        }
        if attempts.not_before.is_some_and(|moment| Instant::now() < moment) {
            return Err(ConnectError::BackingOff { address: address.to_owned(), last: attempts.last.clone() });
        }
        match Connection::connect(address, self.inner.options.clone()).await {
            Ok(connection) => {
                *attempts = Attempts::default();
                *entry.current.lock() = Some(connection.clone());
                Ok(connection)
            }
            Err(error) => {
                attempts.record_failure(&error);
                Err(error)
            }
        }
    }

    /// Removes the connection to `address` from the pool. Once the last clone of the connection is dropped, the
    /// connection closes and its pending calls fail.
    pub fn forget(&self, address: &str) {
        self.inner.addresses.lock().remove(address);
    }

    /// Drops the closed connections, each of which holds a file descriptor.
    pub fn release_closed(&self) {
        self.inner.addresses.lock().values().for_each(|entry| drop(entry.open_connection()));
    }

    fn entry(&self, address: &str) -> Arc<Address> {
        let mut addresses = self.inner.addresses.lock();
        if let Some(entry) = addresses.get(address) {
            return Arc::clone(entry);
        }
        if addresses.len() >= MAX_ADDRESSES {
            addresses.retain(|_, entry| entry.open_connection().is_some());
        }
        let entry = Arc::<Address>::default();
        addresses.insert(address.to_owned(), Arc::clone(&entry));
        entry
    }
}

impl Address {
    fn open_connection(&self) -> Option<Connection> {
        let mut current = self.current.lock();
        if current.as_ref().is_some_and(Connection::is_closed) {
            *current = None;
        }
        current.clone()
    }
}

impl Attempts {
    fn record_failure(&mut self, error: &ConnectError) {
        let backoff = INITIAL_BACKOFF.saturating_mul(1 << self.failures.min(10)).min(MAX_BACKOFF);
        self.failures += 1;
        // Add jitter, so that the clients of a restarted node do not all reconnect at once.
        self.not_before = Some(Instant::now() + backoff.mul_f64(rand::random_range(0.5..1.0)));
        self.last = error.to_string();
    }
}
