//! Writes, sessions and locks of either system.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::Semaphore;

use super::changes::VALUE_BYTES;
use super::tasks::PATIENCE;
use crate::cluster::{Cluster, System};
use crate::connection::Connection;
use crate::error::BoxError;
use crate::etcd::{self, lease::KeepAlives};
use crate::measure::Failure;

const MAX_POOL_CONNECTIONS: usize = 1_000;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A server that clients connect to.
#[derive(Clone, Copy)]
pub(super) struct Target {
    pub(super) system: System,
    pub(super) endpoint: SocketAddr,
}

impl Target {
    /// Returns Scatter's gateway, or etcd's members with the leader first.
    pub(super) fn all(cluster: &Cluster) -> Result<Vec<Self>, BoxError> {
        let mut members = cluster.endpoints();
        members.rotate_left(cluster.leader()?);
        let endpoints = cluster.gateway.as_ref().map_or(members, |gateway| vec![gateway.http]);
        Ok(endpoints.into_iter().map(|endpoint| Self { system: cluster.system, endpoint }).collect())
    }

    pub(super) fn first(cluster: &Cluster) -> Result<Self, BoxError> {
        Ok(Self::all(cluster)?[0])
    }

    pub(super) async fn connect(self) -> Result<Client, BoxError> {
        Ok(match self.system {
            System::Etcd => Client::Etcd(etcd::Client::new(self.endpoint)?, None),
            _ => Client::Scatter(Connection::open(self.endpoint).await?),
        })
    }
}

/// A client with one request in flight.
pub(super) enum Client {
    Scatter(Connection),
    Etcd(etcd::Client, Option<KeepAlives>),
}

/// A lock that is held.
pub(super) struct Held {
    key: String,
    pub(super) token: u64,
}

impl Client {
    /// Returns another client. etcd's clients share the connection, because more connections make its writes slower.
    pub(super) async fn sibling(&self, target: Target) -> Result<Self, BoxError> {
        match self {
            Self::Scatter(_) => target.connect().await,
            Self::Etcd(grpc, _) => Ok(Self::Etcd(grpc.clone(), None)),
        }
    }

    pub(super) async fn put(&mut self, key: &str, value: Bytes, session: Option<&str>) -> Result<(), BoxError> {
        match self {
            Self::Scatter(http) => {
                let query = session.map(|id| format!("?session={id}")).unwrap_or_default();
                success(http.exchange(&format!("PUT /v1/kv/{key}{query}"), "", &value).await?).map(drop)
            }
            Self::Etcd(grpc, _) => {
                Ok(grpc.put_leased(key.to_owned().into(), value, session.map_or(Ok(0), str::parse)?).await?)
            }
        }
    }

    /// Looks for `key` with a linearizable read.
    pub(super) async fn exists(&mut self, key: &str) -> Result<bool, BoxError> {
        match self {
            Self::Scatter(http) => found(http.exchange(&format!("GET /v1/kv/{key}"), "", &[]).await?),
            Self::Etcd(grpc, _) => match grpc.get(key.to_owned().into(), VALUE_BYTES).await {
                Ok(()) => Ok(true),
                Err(Failure::WrongValue) => Ok(false),
                Err(failure) => Err(failure.to_string().into()),
            },
        }
    }

    /// Creates a session or lease, and returns its ID.
    pub(super) async fn create_session(&mut self, ttl: Duration) -> Result<String, BoxError> {
        match self {
            Self::Scatter(http) => {
                let reply = http.exchange(&format!("POST /v1/sessions?ttl={}s", ttl.as_secs()), "", &[]).await?;
                let session: serde_json::Value = serde_json::from_slice(success(reply)?)?;
                Ok(session["id"].as_str().ok_or("the session has no ID")?.to_owned())
            }
            Self::Etcd(grpc, _) => Ok(grpc.grant(ttl).await?.to_string()),
        }
    }

    /// Renews a session. Returns false if it has ended.
    pub(super) async fn keep_alive(&mut self, session: &str) -> Result<bool, BoxError> {
        match self {
            Self::Scatter(http) => found(http.exchange(&format!("PUT /v1/sessions/{session}"), "", &[]).await?),
            Self::Etcd(grpc, stream) => grpc.keep_alive(stream, session.parse()?).await,
        }
    }

    pub(super) async fn lock(&mut self, name: &str, session: &str) -> Result<Held, BoxError> {
        let (key, token) = match self {
            Self::Scatter(http) => {
                let line = format!("PUT /v1/kv/{name}?session={session}&wait=60s");
                (name.to_owned(), http.request(&line, "if-none-match: *\r\n", &[]).await?.trim_matches('"').parse()?)
            }
            Self::Etcd(grpc, _) => grpc.lock(name.to_owned(), session.parse()?).await?,
        };
        Ok(Held { key, token })
    }

    pub(super) async fn unlock(&mut self, Held { key, token }: Held) -> Result<(), BoxError> {
        match self {
            Self::Scatter(http) => {
                let condition = format!("if-match: \"{token}\"\r\n");
                success(http.exchange(&format!("DELETE /v1/kv/{key}"), &condition, &[]).await?).map(drop)
            }
            Self::Etcd(grpc, _) => Ok(grpc.unlock(key).await?),
        }
    }
}

fn success((status, body): (u16, &[u8])) -> Result<&[u8], BoxError> {
    if status < 300 { Ok(body) } else { Err(format!("status {status}: {}", String::from_utf8_lossy(body)).into()) }
}

fn found(reply: (u16, &[u8])) -> Result<bool, BoxError> {
    if reply.0 == 404 { Ok(false) } else { success(reply).map(|_| true) }
}

/// Connections that many sessions share while servers restart.
pub(super) struct Pool {
    targets: Vec<Target>,
    /// Index of the target of all idle and new connections.
    current: Cell<usize>,
    idle: RefCell<Vec<Client>>,
    slots: Semaphore,
}

impl Pool {
    pub(super) fn new(targets: Vec<Target>) -> Self {
        Self { targets, current: Cell::new(0), idle: RefCell::default(), slots: Semaphore::new(MAX_POOL_CONNECTIONS) }
    }

    /// Repeats `request` until it succeeds, for at most [`PATIENCE`]. A failure moves the pool to the next target.
    pub(super) async fn call<T>(
        &self,
        request: impl AsyncFn(&mut Client) -> Result<T, BoxError>,
    ) -> Result<T, BoxError> {
        let _slot = self.slots.acquire().await?;
        let begun = Instant::now();
        loop {
            let (target, idle) = (self.current.get(), self.idle.borrow_mut().pop());
            let attempt = async {
                let mut client = if let Some(client) = idle { client } else { self.targets[target].connect().await? };
                let reply = request(&mut client).await?;
                if self.current.get() == target {
                    self.idle.borrow_mut().push(client);
                }
                Ok(reply)
            };
            let outcome = tokio::time::timeout(ATTEMPT_TIMEOUT, attempt).await.unwrap_or_else(|late| Err(late.into()));
            if outcome.is_ok() || begun.elapsed() > PATIENCE {
                return outcome;
            }
            if self.targets.len() > 1 && self.current.get() == target {
                self.current.set((target + 1) % self.targets.len());
                self.idle.borrow_mut().clear();
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}
