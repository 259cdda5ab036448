//! The question whether a write would be answered from the record of its idempotency key, instead of being executed.

use crate::codec_struct;
use crate::command::Idempotency;
use crate::ring::Key;
use crate::txn::{Action, Transaction};
use bytes::Bytes;

/// A linearizable read of an idempotency record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecordQuery {
    /// The key at which the write is recorded.
    pub key: Key,
    /// The [`Idempotency::method`] with which the write is sent.
    pub method: u8,
    /// The user's idempotency key.
    pub idempotency_key: Bytes,
    /// True for a transaction that is one put with a session or metadata. It shares the records of plain puts.
    pub is_extended_put: bool,
}

codec_struct!(RecordQuery { key, method, idempotency_key, is_extended_put });

impl RecordQuery {
    /// The method of a transaction.
    const TRANSACTION: u8 = b'T';

    /// Describes a plain put or delete, or the `Commit` at a moved anchor.
    #[must_use]
    pub fn of_write(key: Key, idempotency: &Idempotency) -> Self {
        Self { key, method: idempotency.method, idempotency_key: idempotency.key.clone(), is_extended_put: false }
    }

    /// Describes a put with a session or metadata.
    #[must_use]
    pub const fn of_extended_put(key: Key, idempotency_key: Bytes) -> Self {
        Self { key, method: Self::TRANSACTION, idempotency_key, is_extended_put: true }
    }

    /// Describes a transaction. Returns `None` if it does not write, and is therefore never recorded.
    #[must_use]
    pub fn of_transaction(transaction: &Transaction, idempotency_key: Bytes) -> Option<Self> {
        let key = transaction.anchor().filter(|_| !transaction.is_read_only())?.clone();
        let mut actions = transaction.then.iter().chain(&transaction.otherwise);
        let is_put = |action: &Action| matches!(action, Action::BoundPut { .. } | Action::ExtendedPut { .. });
        let is_extended_put = actions.next().is_some_and(|(at, action)| *at == key && is_put(action))
            && actions.next().is_none()
            && transaction.conditions.iter().all(|(at, _)| *at == key);
        Some(Self { key, method: Self::TRANSACTION, idempotency_key, is_extended_put })
    }
}
