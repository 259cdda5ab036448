//! etcd's Lease and Lock services.

use std::time::Duration;

use bytes::Bytes;
use futures::channel::mpsc;
use http::uri::PathAndQuery;
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;

use super::{Client, PutRequest, PutResponse, ResponseHeader};
use crate::error::BoxError;

#[derive(Clone, PartialEq, prost::Message)]
struct GrantRequest {
    #[prost(uint64, tag = "1")]
    ttl_seconds: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct KeepAliveRequest {
    #[prost(int64, tag = "1")]
    id: i64,
}

/// The reply to a grant or a keep-alive.
#[derive(Clone, PartialEq, prost::Message)]
struct LeaseResponse {
    #[prost(int64, tag = "2")]
    id: i64,
    #[prost(int64, tag = "3")]
    ttl_seconds: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct LockRequest {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(int64, tag = "2")]
    lease: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct LockResponse {
    #[prost(message, required, tag = "1")]
    header: ResponseHeader,
    #[prost(string, tag = "2")]
    key: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct UnlockRequest {
    #[prost(string, tag = "1")]
    key: String,
}

/// An open `LeaseKeepAlive` call, which can renew any number of leases.
pub(crate) struct KeepAlives {
    requests: mpsc::Sender<KeepAliveRequest>,
    replies: Streaming<LeaseResponse>,
}

impl Client {
    /// Creates a lease and returns its ID.
    pub(crate) async fn grant(&mut self, ttl: Duration) -> Result<i64, Status> {
        let request = GrantRequest { ttl_seconds: ttl.as_secs() };
        Ok(self.call::<_, LeaseResponse>("/etcdserverpb.Lease/LeaseGrant", request).await?.id)
    }

    pub(crate) async fn put_leased(&mut self, key: Bytes, value: Bytes, lease: i64) -> Result<(), Status> {
        self.call::<_, PutResponse>("/etcdserverpb.KV/Put", PutRequest { key, value, lease }).await.map(drop)
    }

    /// Renews a lease on `stream`, which is opened on first use. Returns false if the lease has ended.
    pub(crate) async fn keep_alive(&mut self, stream: &mut Option<KeepAlives>, id: i64) -> Result<bool, BoxError> {
        let stream = if let Some(stream) = stream {
            stream.requests.try_send(KeepAliveRequest { id })?;
            stream
        } else {
            // etcd sends the response's headers only after the first request.
            let (mut requests, queued) = mpsc::channel(1);
            requests.try_send(KeepAliveRequest { id })?;
            self.grpc.ready().await?;
            let path = PathAndQuery::from_static("/etcdserverpb.Lease/LeaseKeepAlive");
            let replies = self.grpc.streaming(Request::new(queued), path, ProstCodec::default()).await?.into_inner();
            stream.insert(KeepAlives { requests, replies })
        };
        Ok(stream.replies.message().await?.ok_or("etcd ended the stream of keep-alives")?.ttl_seconds > 0)
    }

    /// Waits for a lock. Returns the key that holds it, and the revision at which it was granted.
    pub(crate) async fn lock(&mut self, name: String, lease: i64) -> Result<(String, u64), Status> {
        let reply: LockResponse = self.call("/v3lockpb.Lock/Lock", LockRequest { name, lease }).await?;
        Ok((reply.key, reply.header.revision))
    }

    pub(crate) async fn unlock(&mut self, key: String) -> Result<(), Status> {
        self.call("/v3lockpb.Lock/Unlock", UnlockRequest { key }).await
    }
}
