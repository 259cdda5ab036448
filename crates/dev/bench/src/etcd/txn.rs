//! The messages of etcd's `Txn` call.

use bytes::Bytes;

use super::{PutRequest, RangeRequest, RangeResponse, ResponseHeader};

/// `etcdserverpb.Compare.CompareTarget.MOD`.
const TARGET_MOD_REVISION: i32 = 2;

/// `etcdserverpb.TxnRequest`.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    pub compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    pub success: Vec<RequestOp>,
    #[prost(message, repeated, tag = "3")]
    pub failure: Vec<RequestOp>,
}

/// A subset of `etcdserverpb.Compare`. It tests for equality, because field 1 (`result`) is omitted.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Compare {
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(bytes = "bytes", tag = "3")]
    key: Bytes,
    #[prost(uint64, optional, tag = "6")]
    mod_revision: Option<u64>,
}

impl Compare {
    pub(crate) fn written_at(key: Bytes, revision: u64) -> Self {
        Self { target: TARGET_MOD_REVISION, key, mod_revision: Some(revision) }
    }
}

/// A subset of `etcdserverpb.RequestOp`.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct RequestOp {
    #[prost(message, optional, tag = "1")]
    request_range: Option<RangeRequest>,
    #[prost(message, optional, tag = "2")]
    request_put: Option<PutRequest>,
}

impl RequestOp {
    pub(crate) fn get(key: Bytes) -> Self {
        Self { request_range: Some(RangeRequest { key, range_end: Bytes::new() }), request_put: None }
    }

    pub(crate) fn put(key: Bytes, value: Bytes) -> Self {
        Self { request_range: None, request_put: Some(PutRequest { key, value, lease: 0 }) }
    }
}

/// `etcdserverpb.TxnResponse`.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct TxnResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    #[prost(bool, tag = "2")]
    pub succeeded: bool,
    #[prost(message, repeated, tag = "3")]
    pub responses: Vec<ResponseOp>,
}

/// `etcdserverpb.ResponseOp`, of which only reads are decoded.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ResponseOp {
    #[prost(message, optional, tag = "1")]
    pub response_range: Option<RangeResponse>,
}
