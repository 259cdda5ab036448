//! Opens connections for nodes and clients: DNS resolution, Happy Eyeballs (RFC 8305) and TLS.
//!
//! ```text
//!   host name ──► DNS lookup, shared by concurrent callers ──► addresses ──► staggered connection attempts
//!                   │                                              ▲           └─ handshake on the first to connect
//!                   └─ if slow: the previous lookup's result ──────┘
//! ```
//!
//! If the first name server is down, every lookup takes seconds. The connect timeout therefore excludes the lookup. The
//! timeout applies to each address and to each [`ConnectStep`], and follows the round trip by the rule in
//! [`mod@timeout`].

mod dns_cache;
mod history;
pub mod timeout;

use crate::connection::{ConnectError, ConnectStep};
use dns_cache::{DnsCache, DnsEntry};
use history::{History, Record};
use scatter_tls::{Stream, Tls};
use std::fmt;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use timeout::{MAX_ROUND_TRIP, scaled};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

/// The timeout for resolving a name that has no cached addresses. The timeout is long because the system resolver takes
/// several seconds to fail over to another name server.
pub const DNS_LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

/// How long to wait for a DNS lookup before using the cached addresses.
const CACHED_LOOKUP_TIMEOUT: Duration = Duration::from_millis(50);

/// The time that a connection attempt runs alone before the host name's next IP address is tried in parallel (RFC
/// 8305).
const HEAD_START: Duration = Duration::from_millis(250);

/// The number of [`ConnectStep`]s.
const STEPS: u32 = 3;

/// A pending DNS lookup.
pub type DnsLookup = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>>;

/// Resolves host names to socket addresses.
pub trait Resolver: fmt::Debug + Send + Sync + 'static {
    /// Resolves `address` (host:port). Called inside a tokio runtime.
    fn look_up(&self, address: String) -> DnsLookup;
}

/// The operating system's resolver.
#[derive(Debug)]
struct SystemResolver;

impl Resolver for SystemResolver {
    fn look_up(&self, address: String) -> DnsLookup {
        Box::pin(async move { Ok(tokio::net::lookup_host(address).await?.collect()) })
    }
}

/// Opens connections. Clones share a DNS cache and the measured round trips.
#[derive(Clone, Debug)]
pub struct Dialler {
    dns_cache: Arc<DnsCache>,
    history: Arc<History>,
    pub(crate) tls: Tls,
}

impl Default for Dialler {
    /// Returns the process-wide dialler, which uses the system resolver.
    fn default() -> Self {
        static SHARED: LazyLock<Dialler> = LazyLock::new(|| Dialler::new(Arc::new(SystemResolver)));
        SHARED.clone()
    }
}

/// A TCP connection before the handshake.
struct TcpConnection {
    stream: TcpStream,
    socket: SocketAddr,
}

impl Dialler {
    /// Creates a dialler that uses `resolver`.
    #[must_use]
    pub fn new(resolver: Arc<dyn Resolver>) -> Self {
        Self { dns_cache: Arc::new(DnsCache::new(resolver)), history: Arc::default(), tls: Tls::default() }
    }

    /// Makes the dialler use TLS according to the setting `tls.peers`.
    #[must_use]
    pub fn with_tls(self, tls: Tls) -> Self {
        Self { tls, ..self }
    }

    /// Returns a dialler whose timeouts neither depend on earlier attempts nor affect later ones.
    pub(crate) fn without_history(&self) -> Self {
        Self { history: Arc::default(), ..self.clone() }
    }

    /// Returns how long a caller should wait for all steps of a connection to `address`. The result grows once the TCP
    /// connection has shown the distance, so pass this function to [`timeout::within`].
    #[must_use]
    pub fn total_timeout(&self, address: &str, configured: Duration) -> Duration {
        configured.max(STEPS * scaled(Duration::ZERO, self.history.record(address).round_trip()))
    }

    /// Connects to `address` (host:port) and calls `handshake` on the stream. For each resolved IP address, each step
    /// may take `limit`, or longer if the address is distant. An IP address whose handshake fails is tried last on the
    /// next call.
    pub async fn connect<T, F>(
        &self,
        address: &str,
        limit: Duration,
        handshake: impl FnOnce(Stream) -> F,
    ) -> Result<T, ConnectError>
    where
        F: Future<Output = Result<T, ConnectError>>,
    {
        self.connect_with_hint(address, None, limit, handshake).await
    }

    /// Like [`Self::connect`], but starts connecting to `hint` shortly before trying the resolved addresses. The
    /// handshake runs on only one connection.
    pub async fn connect_with_hint<T, F>(
        &self,
        address: &str,
        hint: Option<SocketAddr>,
        limit: Duration,
        handshake: impl FnOnce(Stream) -> F,
    ) -> Result<T, ConnectError>
    where
        F: Future<Output = Result<T, ConnectError>>,
    {
        let record = self.history.record(address);
        let tcp_limit = scaled(limit, record.round_trip());
        let by_address = self.resolve_and_connect(address, tcp_limit, &record);
        let tcp = match hint {
            Some(hint) => {
                let by_hint = async { Ok((connect_socket(hint, tcp_limit, Arc::clone(&record)).await?, None)) };
                prefer(by_hint, by_address).await
            }
            None => by_address.await,
        };
        let (tcp, name) = tcp.map_err(|error| failure(address, ConnectStep::Tcp, tcp_limit, error))?;
        let (begun, limit) = (Instant::now(), record.handshake_timeout(limit));
        let expired = |step, limit| {
            record.on_handshake_timeout(limit);
            failure(address, step, limit, io::ErrorKind::TimedOut.into())
        };
        let secure = async {
            match self.tls.connect(tcp.stream).await? {
                Some(stream) => Ok(stream),
                None => Ok(TcpStream::connect(tcp.socket).await?.into()),
            }
        };
        let stream = timeout(limit, secure).await.map_err(|_| expired(ConnectStep::Tls, limit))?;
        let stream = stream.map_err(|error| failure(address, ConnectStep::Tls, limit, error))?;
        let limit = scaled(limit, begun.elapsed());
        let established = timeout(limit, handshake(stream)).await.map_err(|_| expired(ConnectStep::Hello, limit))??;
        record.on_established(begun.elapsed());
        if let Some(name) = name {
            name.record_success(tcp.socket);
        }
        Ok(established)
    }

    async fn resolve_and_connect(
        &self,
        address: &str,
        limit: Duration,
        record: &Arc<Record>,
    ) -> io::Result<(TcpConnection, Option<Arc<DnsEntry>>)> {
        if let Ok(socket) = address.parse() {
            return Ok((connect_socket(socket, limit, Arc::clone(record)).await?, None));
        }
        let (name, candidates) = self.look_up(address).await?;
        Ok((race(&name, candidates, limit, record).await?, Some(name)))
    }

    /// Resolves `address` (host:port) to a non-empty list of socket addresses, in order of preference.
    pub async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        match address.parse() {
            Ok(socket) => Ok(vec![socket]),
            Err(_) => Ok(self.look_up(address).await?.1),
        }
    }

    /// Returns the cache entry of a host name and its addresses, in order of preference.
    async fn look_up(&self, address: &str) -> io::Result<(Arc<DnsEntry>, Vec<SocketAddr>)> {
        let (name, max_wait, in_time) = loop {
            let (name, mut look_up) = self.dns_cache.look_up(address);
            let max_wait = if name.addresses().is_empty() { DNS_LOOKUP_TIMEOUT } else { CACHED_LOOKUP_TIMEOUT };
            match timeout(max_wait, look_up.changed()).await {
                // The runtime that ran the shared lookup has shut down. Restart the lookup on this runtime.
                Ok(Err(_)) => {}
                ended => break (name, max_wait, ended.is_ok()),
            }
        };
        let addresses = name.addresses();
        if !addresses.is_empty() {
            return Ok((name, addresses));
        }
        Err(match in_time {
            true => name.failure(),
            false => io::Error::other(format!("the host name was not resolved within {} s", max_wait.as_secs())),
        })
    }
}

/// Runs two attempts and returns the result of whichever succeeds sooner. `second` starts after `HEAD_START`, or as
/// soon as `first` fails. If both fail, returns the error of `second`.
async fn prefer<T>(
    first: impl Future<Output = io::Result<T>>,
    second: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    tokio::pin!(first, second);
    let result = match timeout(HEAD_START, &mut first).await {
        Ok(result) => result,
        Err(_) => tokio::select! {
            result = &mut first => result,
            result = &mut second => return match result {
                Ok(tcp) => Ok(tcp),
                Err(error) => first.await.or(Err(error)),
            },
        },
    };
    if result.is_ok() { result } else { second.await }
}

/// Connects to the first of `candidates` that accepts. The attempts are staggered and overlap, so an address that drops
/// all packets does not block the others.
async fn race(
    name: &DnsEntry,
    candidates: Vec<SocketAddr>,
    limit: Duration,
    record: &Arc<Record>,
) -> io::Result<TcpConnection> {
    let mut candidates = candidates.into_iter();
    let mut attempts = JoinSet::new();
    let mut failure = io::Error::from(io::ErrorKind::AddrNotAvailable);
    loop {
        if let Some(socket) = candidates.next() {
            // Record the attempt first, because this future may be cancelled at any time.
            name.record_attempt(socket);
            attempts.spawn(connect_socket(socket, limit, Arc::clone(record)));
        }
        tokio::select! {
            Some(ended) = attempts.join_next() => match ended {
                Ok(Ok(tcp)) => return Ok(tcp),
                Ok(Err(error)) => failure = error,
                Err(error) => failure = error.into(),
            },
            () = tokio::time::sleep(HEAD_START), if candidates.len() > 0 => {}
            else => return Err(failure),
        }
    }
}

async fn connect_socket(socket: SocketAddr, limit: Duration, record: Arc<Record>) -> io::Result<TcpConnection> {
    let begun = Instant::now();
    let mut connect = Box::pin(async move {
        let stream = TcpStream::connect(socket).await?;
        record.on_connected(&stream, begun.elapsed());
        Ok(TcpConnection { stream, socket })
    });
    timeout(limit, &mut connect).await.unwrap_or_else(|elapsed| {
        // A late answer still measures the round trip for the next attempt.
        if let Some(rest) = MAX_ROUND_TRIP.checked_sub(limit).filter(|rest| !rest.is_zero()) {
            tokio::spawn(timeout(rest, connect));
        }
        Err(elapsed.into())
    })
}

pub(crate) fn failure(address: &str, step: ConnectStep, limit: Duration, error: io::Error) -> ConnectError {
    let address = address.to_owned();
    if error.kind() == io::ErrorKind::TimedOut {
        let timeout_ms = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        return ConnectError::Timeout { address, step, timeout_ms };
    }
    ConnectError::Io { address, error }
}
