//! The requests behind usage reports and quotas.

use super::{TxnRequest, WriteRequest};
use bytes::Bytes;
pub use scatter_protocol::usage::PartitionUsage;
use std::time::Instant;

/// A request for the size of a prefix.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UsageRequest {
    /// A valid [`scatter_protocol::usage::Prefix`], which ends with a slash.
    pub prefix: Bytes,
    /// True if the server measures a configured prefix repeatedly. No user may choose this, because nodes reserve
    /// memory and CPU time for such prefixes.
    pub is_for_quota: bool,
    /// The deadline for the reply.
    pub deadline: Instant,
}

/// The size of a prefix.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// The number of keys.
    pub keys: u64,
    /// The size of the keys, values and metadata in bytes.
    pub bytes: u64,
    /// False while a group is recounting its share after a range change. The numbers are then usually
    /// correct, but can be far too high or too low.
    pub is_exact: bool,
}

/// A request for the largest and the fastest-growing partitions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LargestRequest {
    /// The text with which the names of the listed partitions begin.
    pub starts_with: Bytes,
    /// The length of each of the two rankings. It is clamped between 1 and [`scatter_protocol::usage::MAX_LISTED`].
    pub limit: u32,
    /// The deadline for the reply.
    pub deadline: Instant,
}

/// A write whose idempotency record is looked up.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RecordRequest {
    /// A put or a delete.
    Write(WriteRequest),
    /// A transaction or an add.
    Txn(TxnRequest),
}
