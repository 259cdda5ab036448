//! The options and results of reads and writes.

use crate::error::{Reason, WriteError};
use bytes::Bytes;
use scatter_protocol::command::{Condition, Found, Idempotency, Operation, Outcome};
use scatter_protocol::ring::Key;
use scatter_protocol::types::{GroupId, Version};
use scatter_wire::{Consistency, Epoch, ReadPath};
use std::time::Duration;

/// Options for a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadOptions {
    /// The consistency level.
    pub consistency: Consistency,
    /// The timeout including retries, or `None` for the client's default.
    pub timeout: Option<Duration>,
}

impl Default for ReadOptions {
    fn default() -> Self {
        Self { consistency: Consistency::Linearizable, timeout: None }
    }
}

/// Options for a put or delete.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteOptions {
    /// The precondition of the write.
    pub condition: Condition,
    /// The time to live of the value. Used only by puts.
    pub ttl: Option<Duration>,
    /// An idempotency key and request digest, for retries by the application. The client's own retries do not need
    /// this.
    pub idempotency: Option<Idempotency>,
    /// The timeout including retries, or `None` for the client's default.
    pub timeout: Option<Duration>,
}

impl Default for WriteOptions {
    fn default() -> Self {
        Self { condition: Condition::Always, ttl: None, idempotency: None, timeout: None }
    }
}

/// The group that served a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Served {
    /// The group's ID.
    pub group: GroupId,
    /// The versions of the group's membership and key range at the time of the request.
    pub epoch: Epoch,
}

/// The result of a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadReply {
    /// The value; `None` if the key does not exist.
    pub found: Option<Found>,
    /// The group that served the read.
    pub served: Served,
    /// How the read was served.
    pub path: ReadPath,
    /// An upper bound on staleness: zero for linearizable reads, `None` if unknown.
    pub staleness: Option<Duration>,
}

/// The result of a successful put.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Written {
    /// The key's new version.
    pub version: Version,
    /// True if the key did not exist before.
    pub created: bool,
    /// The group that applied the put.
    pub served: Served,
}

/// The result of a successful delete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Deleted {
    /// The version of the delete; `None` if there was no key to delete.
    pub version: Option<Version>,
    /// The group that applied the delete.
    pub served: Served,
}

/// The result of a successful batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BatchWritten {
    /// The version of each write, in order.
    pub versions: Vec<Version>,
    /// The group that applied the batch.
    pub served: Served,
}

/// The outcome that a group recorded for a write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteReply {
    /// The outcome: applied, key not found, condition failed or idempotency key mismatch.
    pub outcome: Outcome,
    /// The group that recorded the outcome.
    pub served: Served,
}

impl WriteReply {
    pub(crate) fn written(self) -> Result<Written, WriteError> {
        match self.outcome {
            Outcome::Written { version, created } => Ok(Written { version, created, served: self.served }),
            other => Err(outcome_error(other)),
        }
    }

    pub(crate) fn deleted(self) -> Result<Deleted, WriteError> {
        match self.outcome {
            Outcome::Deleted { version } => Ok(Deleted { version: Some(version), served: self.served }),
            Outcome::NotFound => Ok(Deleted { version: None, served: self.served }),
            other => Err(outcome_error(other)),
        }
    }

    pub(crate) fn batch_written(self) -> Result<BatchWritten, WriteError> {
        match self.outcome {
            Outcome::BatchWritten { versions } => Ok(BatchWritten { versions, served: self.served }),
            other => Err(outcome_error(other)),
        }
    }
}

/// Converts an unsuccessful outcome to an error.
fn outcome_error(outcome: Outcome) -> WriteError {
    match outcome {
        Outcome::ConditionFailed { index, current } => WriteError::ConditionFailed { index, current },
        Outcome::IdempotencyMismatch => WriteError::IdempotencyMismatch,
        // The outcome belongs to a different type of operation, so the effect of this write is unknown.
        other => WriteError::Unknown { reason: Reason::Unavailable(format!("unexpected outcome: {other:?}")) },
    }
}

/// Converts a time to live to milliseconds, rounding up.
pub(crate) fn ttl_ms(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_micros().div_ceil(1000)).unwrap_or(u64::MAX)
}

/// Builds a put operation.
pub(crate) fn put(key: Key, value: Bytes, options: &WriteOptions) -> Operation {
    Operation::Put { key, value, ttl_ms: options.ttl.map(ttl_ms), condition: options.condition }
}

/// Returns the key by which an operation is routed, or `None` for an empty batch.
pub(crate) fn first_key(operation: &Operation) -> Option<&Key> {
    match operation {
        Operation::Put { key, .. } | Operation::Delete { key, .. } => Some(key),
        Operation::Batch { conditions, writes } => {
            let written = writes.first().map(|write| match write {
                scatter_protocol::command::Write::Put { key, .. }
                | scatter_protocol::command::Write::Delete { key } => key,
            });
            conditions.first().map(|(key, _)| key).or(written)
        }
    }
}
