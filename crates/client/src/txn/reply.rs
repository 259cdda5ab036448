//! The results of transactions.

use bytes::Bytes;
use scatter_protocol::attributes::Attributes;
use scatter_protocol::txn::{KeyRow, OpResult, TxnResult};
use scatter_protocol::types::Version;
use std::time::{Duration, SystemTime};

/// The result of a transaction that ran one of its branches.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct TxnReply {
    /// The index of the first false condition, or `None` if all conditions held.
    pub failed: Option<usize>,
    /// The version of all writes, or `None` if the branch has no writing operation.
    pub version: Option<Version>,
    /// One result for each operation of the branch that ran, in order.
    pub results: Vec<OpReply>,
    /// True if this is the result of an earlier transaction with the same idempotency key.
    pub replayed: bool,
}

impl TxnReply {
    pub(super) fn new(TxnResult { failed, version, results, replayed }: TxnResult) -> Self {
        let results = results.into_iter().map(OpReply::new).collect();
        Self { failed: failed.map(usize::from), version, results, replayed }
    }

    /// Returns true if all conditions held, so that the `then` branch ran.
    #[must_use]
    pub const fn succeeded(&self) -> bool {
        self.failed.is_none()
    }
}

/// The result of one operation.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum OpReply {
    /// The result of a get.
    #[non_exhaustive]
    Get {
        /// The key's value and metadata, or `None` if the key was absent.
        entry: Option<Entry>,
    },
    /// The result of a get in a [replayed](TxnReply::replayed) transaction. The value is no longer known.
    Omitted,
    /// The result of a put.
    #[non_exhaustive]
    Put,
    /// The result of a delete.
    #[non_exhaustive]
    Delete {
        /// True if the key existed.
        existed: bool,
    },
    /// The result of an add.
    #[non_exhaustive]
    Add {
        /// The new value.
        number: i64,
    },
}

impl OpReply {
    fn new(result: OpResult) -> Self {
        match result {
            OpResult::Got { row } => Self::Get { entry: row.map(Entry::new) },
            OpResult::Omitted => Self::Omitted,
            OpResult::Put | OpResult::Bound { .. } => Self::Put,
            OpResult::Deleted { existed } => Self::Delete { existed },
            OpResult::Added { number } => Self::Add { number },
        }
    }

    /// Returns the entry that a get found. Returns `None` for an absent key and for all other results.
    #[must_use]
    pub const fn entry(&self) -> Option<&Entry> {
        if let Self::Get { entry } = self { entry.as_ref() } else { None }
    }

    /// Returns the sum of an add, or the integer that a get found.
    #[must_use]
    pub fn number(&self) -> Option<i64> {
        if let Self::Add { number } = self { Some(*number) } else { self.entry()?.number() }
    }
}

/// The value and metadata of an existing key.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Entry {
    /// The value.
    pub value: Bytes,
    /// The version of the key's last write.
    pub version: Version,
    /// The approximate time of the key's last write.
    pub modified: SystemTime,
    /// The remaining time to live, or `None` if the key does not expire.
    pub ttl: Option<Duration>,
    /// The metadata that was written with the value, and the key's session.
    pub attributes: Attributes,
}

impl Entry {
    fn new(KeyRow { version, modified, ttl_ms, value, attributes }: KeyRow) -> Self {
        let modified = SystemTime::UNIX_EPOCH + Duration::from_micros(modified.0);
        Self { value, version, modified, ttl: ttl_ms.map(Duration::from_millis), attributes }
    }

    /// Returns the value if it is a signed 64-bit integer in decimal text.
    #[must_use]
    pub fn number(&self) -> Option<i64> {
        str::from_utf8(&self.value).ok()?.parse().ok()
    }
}
