//! From an address as people write it to a connection that stands: the one way in which nodes and clients connect.
//!
//! ```text
//!   name ──► look-up, one for all who ask meanwhile ──► addresses ──► one after the other, each with a head start
//!              │ it takes long: what the last one found                  └─ the first that connects is greeted
//!              └────────────────────────────────────────► addresses
//! ```
//!
//! A system whose first name server is dead takes seconds for every look-up. So a limit on connecting covers none of it: it is
//! about one address, from the first packet to the end of the handshake.

mod names;

use crate::connection::ConnectError;
use names::{Name, Names};
use scatter_tls::{Stream, Tls};
use std::fmt;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

/// How long the first look-up of a name is waited for. A system with several name servers asks the next one after some seconds.
pub const LOOK_UP_LIMIT: Duration = Duration::from_secs(30);

/// How long a look-up may take before what the last one found is tried instead.
const LOOK_UP_HEAD_START: Duration = Duration::from_millis(50);

/// How long one address of a name is tried alone before the next is tried beside it (RFC 8305).
const HEAD_START: Duration = Duration::from_millis(250);

/// The look-up of one name, under way.
pub type LookUp = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>>;

/// Finds the addresses of names.
pub trait Resolver: fmt::Debug + Send + Sync + 'static {
    /// Looks `address` (host:port) up. Called inside a tokio runtime.
    fn look_up(&self, address: String) -> LookUp;
}

/// The system's own way, with its files and name servers.
#[derive(Debug)]
struct System;

impl Resolver for System {
    fn look_up(&self, address: String) -> LookUp {
        Box::pin(async move { Ok(tokio::net::lookup_host(address).await?.collect()) })
    }
}

/// Connects to addresses. Clones share what is known of names.
#[derive(Clone, Debug)]
pub struct Dialler {
    names: Arc<Names>,
    tls: Tls,
}

impl Default for Dialler {
    /// The one that this process shares: it asks the system for addresses.
    fn default() -> Self {
        static SHARED: LazyLock<Dialler> = LazyLock::new(|| Dialler::new(Arc::new(System)));
        SHARED.clone()
    }
}

/// A connection that nobody has greeted yet.
struct Reached {
    stream: TcpStream,
    socket: SocketAddr,
    /// When the limit of its address is over.
    until: Instant,
}

impl Dialler {
    /// One that asks `resolver` for addresses.
    #[must_use]
    pub fn new(resolver: Arc<dyn Resolver>) -> Self {
        Self { names: Arc::new(Names::new(resolver)), tls: Tls::default() }
    }

    /// The same one, dialling as `tls.peers` says.
    #[must_use]
    pub fn with_tls(self, tls: Tls) -> Self {
        Self { tls, ..self }
    }

    /// Connects to `address` (host:port) and has `greet` find out whether the right one answers. `limit` is what one address may
    /// take for both. An address that was not greeted well is the last to be tried the next time.
    pub async fn connect<T, F>(
        &self,
        address: &str,
        limit: Duration,
        greet: impl FnOnce(Stream) -> F,
    ) -> Result<T, ConnectError>
    where
        F: Future<Output = Result<T, ConnectError>>,
    {
        self.connect_with_hint(address, None, limit, greet).await
    }

    /// Like [`Self::connect`], but tries `hint` first, with a head start. Only one connection is greeted.
    pub async fn connect_with_hint<T, F>(
        &self,
        address: &str,
        hint: Option<SocketAddr>,
        limit: Duration,
        greet: impl FnOnce(Stream) -> F,
    ) -> Result<T, ConnectError>
    where
        F: Future<Output = Result<T, ConnectError>>,
    {
        let failed = |error| failure(address, limit, error);
        let by_address = self.reach_address(address, limit);
        let reached = match hint {
            Some(hint) => prefer(async { Ok((reach(hint, limit).await?, None)) }, by_address).await,
            None => by_address.await,
        };
        let (reached, name) = reached.map_err(failed)?;
        let greeted = async {
            let stream = match self.tls.connect(reached.stream).await.map_err(failed)? {
                Some(stream) => stream,
                None => TcpStream::connect(reached.socket).await.map_err(failed)?.into(),
            };
            greet(stream).await
        };
        let greeted = timeout_at(reached.until, greeted).await;
        let greeted = greeted.unwrap_or_else(|_| Err(failed(io::ErrorKind::TimedOut.into())))?;
        if let Some(name) = name {
            name.worked(reached.socket);
        }
        Ok(greeted)
    }

    async fn reach_address(&self, address: &str, limit: Duration) -> io::Result<(Reached, Option<Arc<Name>>)> {
        if let Ok(socket) = address.parse() {
            return Ok((reach(socket, limit).await?, None));
        }
        let (name, candidates) = self.look_up(address).await?;
        Ok((race(&name, candidates, limit).await?, Some(name)))
    }

    /// The sockets that `address` (host:port) stands for, the most promising first; never none.
    pub async fn sockets(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        match address.parse() {
            Ok(socket) => Ok(vec![socket]),
            Err(_) => Ok(self.look_up(address).await?.1),
        }
    }

    /// The addresses of a name, the most promising first.
    async fn look_up(&self, address: &str) -> io::Result<(Arc<Name>, Vec<SocketAddr>)> {
        let (name, patience, in_time) = loop {
            let (name, mut look_up) = self.names.look_up(address);
            let patience = if name.addresses().is_empty() { LOOK_UP_LIMIT } else { LOOK_UP_HEAD_START };
            match timeout(patience, look_up.changed()).await {
                // It went with the runtime of whoever asked first: it is begun again on this one.
                Ok(Err(_)) => {}
                ended => break (name, patience, ended.is_ok()),
            }
        };
        let addresses = name.addresses();
        if !addresses.is_empty() {
            return Ok((name, addresses));
        }
        Err(match in_time {
            true => name.failure(),
            false => io::Error::other(format!("its name has not been found within {} s", patience.as_secs())),
        })
    }
}

/// Returns the first success of two attempts, or the error of `second`. `first` has a head start.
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
                Ok(reached) => Ok(reached),
                Err(error) => first.await.or(Err(error)),
            },
        },
    };
    if result.is_ok() { result } else { second.await }
}

/// Connects to the first of several addresses of a name that answers. Each has a head start before the next, so that one that
/// swallows all packets does not hide the others.
async fn race(name: &Name, candidates: Vec<SocketAddr>, limit: Duration) -> io::Result<Reached> {
    let mut candidates = candidates.into_iter();
    let mut attempts = JoinSet::new();
    let mut failure = io::Error::from(io::ErrorKind::AddrNotAvailable);
    loop {
        if let Some(socket) = candidates.next() {
            // Noted before anything else: whoever waits for this may give up at any moment.
            name.tries(socket);
            attempts.spawn(reach(socket, limit));
        }
        tokio::select! {
            Some(ended) = attempts.join_next() => match ended {
                Ok(Ok(reached)) => return Ok(reached),
                Ok(Err(error)) => failure = error,
                Err(error) => failure = error.into(),
            },
            () = tokio::time::sleep(HEAD_START), if candidates.len() > 0 => {}
            else => return Err(failure),
        }
    }
}

async fn reach(socket: SocketAddr, limit: Duration) -> io::Result<Reached> {
    let until = Instant::now() + limit;
    let stream = timeout_at(until, TcpStream::connect(socket)).await??;
    Ok(Reached { stream, socket, until })
}

fn failure(address: &str, limit: Duration, error: io::Error) -> ConnectError {
    let address = address.to_owned();
    if error.kind() == io::ErrorKind::TimedOut {
        return ConnectError::Timeout { address, timeout_ms: u64::try_from(limit.as_millis()).unwrap_or(u64::MAX) };
    }
    ConnectError::Io { address, error }
}
