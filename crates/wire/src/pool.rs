//! A pool of lazily opened connections, keyed by address.

use crate::connection::{ConnectError, Connection, ConnectionOptions};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The backoff after the first failed attempt. Each further failure doubles it, up to [`MAX_BACKOFF`].
const INITIAL_BACKOFF: Duration = Duration::from_millis(20);

/// The maximum backoff between connection attempts.
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// The maximum number of addresses. At the limit, all addresses without an open connection are evicted.
const MAX_ADDRESSES: usize = 4096;

/// A failure is reported for this long. An address that nobody needs gets no further attempts.
const FAILURE_EXPIRY: Duration = Duration::from_secs(10);

/// Holds one connection per address. Concurrent callers share a connection attempt, which continues if they stop
/// waiting. After a failed attempt, callers fail immediately until an exponential backoff has elapsed.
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
    dialling: Arc<tokio::sync::Mutex<()>>,
    outage: Mutex<Option<Outage>>,
}

/// The consecutive failed attempts at one address.
#[derive(Debug)]
struct Outage {
    failures: u32,
    first_at: Instant,
    last_at: Instant,
    not_before: Instant,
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
        let dialling = Arc::clone(&entry.dialling).lock_owned().await;
        if let Some(connection) = entry.open_connection() {
            return Ok(connection);
        }
        if let Some(outage) = entry.outage.lock().as_ref().filter(|outage| Instant::now() < outage.not_before) {
            return Err(ConnectError::BackingOff { address: address.to_owned(), last: outage.last.clone() });
        }
        let (target, options) = (address.to_owned(), self.inner.options.clone());
        let attempt = tokio::spawn(async move {
            let result = Connection::connect(&target, options).await;
            entry.record(&result);
            drop(dialling);
            result
        });
        attempt.await.map_err(|error| ConnectError::Io { address: address.to_owned(), error: error.into() })?
    }

    /// Returns how long to wait for [`Self::connection`]. See [`crate::Dialler::total_timeout`].
    #[must_use]
    pub fn total_timeout(&self, address: &str, configured: Duration) -> Duration {
        self.inner.options.dialler.total_timeout(address, configured)
    }

    /// Returns the last error of each address whose attempts have been failing for at least `minimum`, by address.
    #[must_use]
    pub fn failures(&self, minimum: Duration) -> BTreeMap<String, String> {
        let is_current = |it: &&Outage| it.last_at - it.first_at >= minimum && it.last_at.elapsed() < FAILURE_EXPIRY;
        let error = |entry: &Address| Some(entry.outage.lock().as_ref().filter(is_current)?.last.clone());
        let addresses = self.inner.addresses.lock();
        addresses.iter().filter_map(|(address, entry)| error(entry).map(|error| (address.clone(), error))).collect()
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

    fn record(&self, result: &Result<Connection, ConnectError>) {
        let (mut outage, now) = (self.outage.lock(), Instant::now());
        let (failures, first_at) = outage.take().map_or((0, now), |outage| (outage.failures, outage.first_at));
        match result {
            Ok(connection) => *self.current.lock() = Some(connection.clone()),
            Err(error) => {
                let backoff = INITIAL_BACKOFF.saturating_mul(1 << failures.min(10)).min(MAX_BACKOFF);
                // Add jitter, so that the clients of a restarted node do not all reconnect at once.
                let not_before = now + backoff.mul_f64(rand::random_range(0.5..1.0));
                let (failures, last) = (failures.saturating_add(1), error.to_string());
                *outage = Some(Outage { failures, first_at, last_at: now, not_before, last });
            }
        }
    }
}
