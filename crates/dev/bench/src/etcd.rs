//! Load generator for etcd's gRPC API. The message types declare only the fields that the benchmarks use.

pub(crate) mod lease;
mod secure;
pub(crate) mod txn;

use std::cell::RefCell;
use std::net::SocketAddr;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use http::uri::PathAndQuery;
use tokio::task::LocalSet;
use tonic::client::Grpc;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use crate::batches::BATCH;
use crate::error::BoxError;
use crate::interrupt;
use crate::load::{LoadError, PAUSE_AFTER_FAILURE, Shared};
use crate::measure::{Failure, Tally};
use crate::socket::Credentials;
use crate::workload::{Op, OpSource, key_text};
use txn::{RequestOp, TxnRequest, TxnResponse};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum attempts for a batch, which can fail during an election.
const FILL_ATTEMPTS: u32 = 10;

/// `etcdserverpb.PutRequest`, without flags.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PutRequest {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The value.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
    /// The lease that the key is bound to, or zero.
    #[prost(int64, tag = "3")]
    pub lease: i64,
}

/// A subset of `etcdserverpb.ResponseHeader`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ResponseHeader {
    /// The member that answered.
    #[prost(uint64, tag = "2")]
    pub member_id: u64,
    /// The revision of the store after the request.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
}

/// `etcdserverpb.PutResponse`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PutResponse {
    /// Header with the ID of the responding member.
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
}

/// `etcdserverpb.RangeRequest` for one key or a range. The read is linearizable, because field 7 (`serializable`) is
/// omitted.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RangeRequest {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// Exclusive end of the range. Empty to read a single key.
    #[prost(bytes = "bytes", tag = "2")]
    pub range_end: Bytes,
}

/// A subset of `mvccpb.KeyValue`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct KeyValue {
    /// The revision of the last write.
    #[prost(uint64, tag = "3")]
    pub mod_revision: u64,
    /// The value.
    #[prost(bytes = "bytes", tag = "5")]
    pub value: Bytes,
}

/// A subset of `etcdserverpb.RangeResponse`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RangeResponse {
    /// The matching key-value pairs.
    #[prost(message, repeated, tag = "2")]
    pub kvs: Vec<KeyValue>,
}

/// `etcdserverpb.StatusRequest`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct StatusRequest {}

/// A subset of `etcdserverpb.StatusResponse`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct StatusResponse {
    /// Header with the ID of the responding member.
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    /// The version of the server.
    #[prost(string, tag = "2")]
    pub version: String,
    /// Member ID of the leader, or zero if unknown.
    #[prost(uint64, tag = "4")]
    pub leader: u64,
    /// The Raft term, which each election raises.
    #[prost(uint64, tag = "6")]
    pub raft_term: u64,
}

/// A gRPC channel to one node.
#[derive(Clone)]
pub(crate) struct Client {
    grpc: Grpc<Channel>,
    token: Option<AsciiMetadataValue>,
}

impl Client {
    /// Creates a client that connects on first use. Must be called inside a Tokio runtime.
    pub(crate) fn new(endpoint: SocketAddr) -> Result<Self, LoadError> {
        Self::with_credentials(endpoint, &Credentials::default())
    }

    /// Like [`Self::new`], but with optional TLS, and an optional token for unary requests.
    pub(crate) fn with_credentials(address: SocketAddr, credentials: &Credentials) -> Result<Self, LoadError> {
        let endpoint = Endpoint::from_shared(format!("{}://{address}", credentials.scheme()))
            .map_err(|_| LoadError::Plan("invalid endpoint address"))?;
        let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT).tcp_nodelay(true);
        let channel = match &credentials.tls {
            Some(tls) => secure::channel(&endpoint, address, tls),
            None => endpoint.connect_lazy(),
        };
        let token = credentials.token.as_deref().map(str::parse::<AsciiMetadataValue>).transpose();
        Ok(Self { grpc: Grpc::new(channel), token: token.map_err(|_| LoadError::Plan("invalid token"))? })
    }

    async fn call<Q, A>(&mut self, path: &'static str, request: Q) -> Result<A, Status>
    where
        Q: prost::Message + Send + Sync + 'static,
        A: prost::Message + Default + Send + Sync + 'static,
    {
        self.grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let codec = ProstCodec::<Q, A>::default();
        let mut request = Request::new(request);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        let response = self.grpc.unary(request, PathAndQuery::from_static(path), codec).await?;
        Ok(response.into_inner())
    }

    pub(crate) async fn txn(&mut self, request: TxnRequest) -> Result<TxnResponse, Status> {
        self.call("/etcdserverpb.KV/Txn", request).await
    }

    pub(crate) async fn put(&mut self, key: Bytes, value: Bytes) -> Result<(), Failure> {
        let response = self.call::<_, PutResponse>("/etcdserverpb.KV/Put", PutRequest { key, value, lease: 0 }).await;
        response.map(|_| ()).map_err(|status| Failure::Grpc(status.code() as i32))
    }

    pub(crate) async fn get(&mut self, key: Bytes, value_bytes: usize) -> Result<(), Failure> {
        let response = self
            .call::<_, RangeResponse>("/etcdserverpb.KV/Range", RangeRequest { key, range_end: Bytes::new() })
            .await;
        let response = response.map_err(|status| Failure::Grpc(status.code() as i32))?;
        match response.kvs.as_slice() {
            [found] if found.value.len() == value_bytes => Ok(()),
            _ => Err(Failure::WrongValue),
        }
    }
}

/// Fetches a node's status within `limit`. Must not be called inside a Tokio runtime.
pub fn status(endpoint: SocketAddr, limit: Duration) -> Result<StatusResponse, LoadError> {
    status_as(&Credentials::default(), endpoint, limit)
}

/// Like [`status`], but with `credentials`.
pub fn status_as(
    credentials: &Credentials,
    endpoint: SocketAddr,
    limit: Duration,
) -> Result<StatusResponse, LoadError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut client = Client::with_credentials(endpoint, credentials)?;
        let call = client.call("/etcdserverpb.Maintenance/Status", StatusRequest {});
        match tokio::time::timeout(limit, call).await {
            Ok(Ok(status)) => Ok(status),
            Ok(Err(_)) | Err(_) => Err(LoadError::Plan("etcd's status request failed")),
        }
    })
}

/// Writes `pairs` in batches. Must not be called inside a Tokio runtime.
pub fn fill(endpoint: SocketAddr, pairs: impl Iterator<Item = (String, Bytes)>) -> Result<(), BoxError> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let client = Client::new(endpoint)?;
        let put = |(key, value): (String, Bytes)| RequestOp::put(key.into(), value);
        let write = async |success: Vec<RequestOp>| -> Result<(), BoxError> {
            let mut attempts = 1;
            loop {
                interrupt::check()?;
                let request = TxnRequest { success: success.clone(), ..TxnRequest::default() };
                match client.clone().txn(request).await {
                    Ok(_) => return Ok(()),
                    Err(reason) if attempts == FILL_ATTEMPTS => {
                        return Err(format!("writing to etcd failed: {reason}").into());
                    }
                    Err(_) => tokio::time::sleep(CONNECT_TIMEOUT).await,
                }
                attempts += 1;
            }
        };
        let batches = futures::stream::iter(pairs.map(put)).chunks(BATCH as usize);
        batches.map(&write).buffer_unordered(32).try_collect().await
    })
}

/// A blocking client for range reads, with its own connection and runtime.
pub struct RangeReader {
    client: Client,
    runtime: tokio::runtime::Runtime,
}

impl RangeReader {
    /// Creates a reader that connects on first use.
    pub fn new(endpoint: SocketAddr) -> Result<Self, LoadError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Self { client: runtime.block_on(async { Client::new(endpoint) })?, runtime })
    }

    /// Returns the length of each value in the key range `start..end`.
    pub fn read(&mut self, start: &str, end: &str) -> Result<Vec<usize>, BoxError> {
        let request = RangeRequest { key: start.to_owned().into(), range_end: end.to_owned().into() };
        let response: RangeResponse = self.runtime.block_on(self.client.call("/etcdserverpb.KV/Range", request))?;
        Ok(response.kvs.iter().map(|found| found.value.len()).collect())
    }
}

/// Runs the given workers until the measured window ends and all their requests have completed.
pub fn run(
    shared: &Arc<Shared>,
    endpoints: &[SocketAddr],
    channels: usize,
    credentials: &Credentials,
    workers: Range<usize>,
) -> Result<Tally, LoadError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let tally = Rc::new(RefCell::new(Tally::new(shared.window, shared.plan.keep_timings)));
    let local = LocalSet::new();
    local.block_on(&runtime, async {
        let mut sets = Vec::new();
        for _ in 0..channels.max(1) {
            let clients = endpoints.iter().map(|endpoint| Client::with_credentials(*endpoint, credentials));
            sets.push(clients.collect::<Result<Vec<_>, _>>()?);
        }
        let mut tasks = Vec::new();
        for number in workers {
            let worker = Worker {
                shared: Arc::clone(shared),
                endpoint: number % endpoints.len(),
                clients: sets[number / endpoints.len() % sets.len()].clone(),
                source: OpSource::new(shared.plan.workload),
            };
            tasks.push(tokio::task::spawn_local(worker.work(Rc::clone(&tally))));
        }
        for task in tasks {
            task.await.map_err(|_| LoadError::Panicked)?;
        }
        Ok::<_, LoadError>(())
    })?;
    Ok(tally.replace(Tally::new(shared.window, false)))
}

struct Worker {
    shared: Arc<Shared>,
    endpoint: usize,
    clients: Vec<Client>,
    source: OpSource,
}

impl Worker {
    async fn work(mut self, tally: Rc<RefCell<Tally>>) {
        let mut value = self.source.value();
        let deadline = self.shared.plan.deadline;
        let mut retry = None;
        while self.shared.is_open(Instant::now()) {
            let Some((op, key)) = retry.take().or_else(|| self.source.next(&self.shared.order)) else { return };
            self.source.vary(&mut value);
            let started = Instant::now();
            let attempt = self.attempt(op, key, &value);
            let outcome = tokio::time::timeout(deadline, attempt).await.unwrap_or(Err(Failure::Deadline));
            let now = Instant::now();
            match outcome {
                Ok(()) => {
                    tally.borrow_mut().success(op, started, now);
                    self.shared.progress.fetch_add(1, Ordering::Relaxed);
                }
                Err(reason) => {
                    tally.borrow_mut().failure(reason, now);
                    self.shared.failed.fetch_add(1, Ordering::Relaxed);
                    retry = self.shared.must_retry().then_some((op, key));
                    if !matches!(reason, Failure::WrongValue) {
                        self.endpoint = (self.endpoint + 1) % self.clients.len();
                    }
                    tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
                }
            }
        }
    }

    async fn attempt(&mut self, op: Op, key: u64, value: &[u8]) -> Result<(), Failure> {
        let client = &mut self.clients[self.endpoint];
        let key = Bytes::from(key_text(key).into_bytes());
        match op {
            Op::Put => client.put(key, Bytes::copy_from_slice(value)).await,
            Op::Get => client.get(key, value.len()).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;

    #[test]
    fn requests_match_etcd_wire_format() {
        let put = PutRequest { key: Bytes::from_static(b"k"), value: Bytes::from_static(b"vv"), lease: 0 };
        assert_eq!(put.encode_to_vec(), b"\x0a\x01k\x12\x02vv");
        assert_eq!(
            RangeRequest { key: Bytes::from_static(b"k"), range_end: Bytes::new() }.encode_to_vec(),
            b"\x0a\x01k"
        );
    }

    #[test]
    fn unknown_response_fields_are_skipped() {
        // The encoded response has a header (cluster 1, member 5, revision 9, term 2), one key-value pair with a create
        // revision and a version, and a count of 1.
        let bytes = b"\x0a\x08\x08\x01\x10\x05\x18\x09\x20\x02\x12\x0a\x0a\x01k\x10\x03\x20\x01\x2a\x01v\x20\x01";
        let response = RangeResponse::decode(bytes.as_slice()).unwrap();
        assert_eq!(response.kvs, [KeyValue { mod_revision: 0, value: Bytes::from_static(b"v") }]);
        let status = StatusResponse::decode(b"\x0a\x02\x10\x05\x12\x053.4.0\x18\x63\x20\x05".as_slice()).unwrap();
        assert_eq!((status.version.as_str(), status.leader), ("3.4.0", 5));
        assert_eq!(status.header, Some(ResponseHeader { member_id: 5, revision: 0 }));
    }

    #[test]
    fn malformed_responses_are_rejected() {
        for bytes in [b"\xff\xff\xff".as_slice(), b"\x12\x7f", b"\x12\x03\x2a\x09v"] {
            assert!(RangeResponse::decode(bytes).is_err());
        }
    }
}
