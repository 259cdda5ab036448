//! Builds and commits transactions.

use super::{Entry, InvalidTransaction, OpReply, TxnError, TxnReply};
use crate::attempts::Certainty;
use crate::client::Client;
use crate::requests::ttl_ms;
use crate::scan::PageReply;
use crate::work::unexpected_reply;
use bytes::Bytes;
use scatter_protocol::ring::Key;
use scatter_protocol::scan::{Page, Scan};
use scatter_protocol::session::SessionId;
use scatter_protocol::txn::{Action, Seen, Test, Transaction};
use scatter_protocol::types::Version;
use std::time::Duration;

/// A condition of a [`Txn`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub struct If(Key, Test);

impl If {
    /// The key exists.
    pub fn exists(key: &Key) -> Self {
        Self(key.clone(), Test::Exists { exists: true })
    }

    /// The key does not exist.
    pub fn absent(key: &Key) -> Self {
        Self(key.clone(), Test::Exists { exists: false })
    }

    /// The key exists with this version.
    pub fn version(key: &Key, version: Version) -> Self {
        Self(key.clone(), Test::Version { version })
    }

    /// The key exists with this value.
    pub fn value(key: &Key, value: impl Into<Bytes>) -> Self {
        Self(key.clone(), Test::Value { value: value.into() })
    }

    /// The key has this metadata. An absent key has empty metadata.
    pub fn meta(key: &Key, meta: impl Into<Bytes>) -> Self {
        Self(key.clone(), Test::Meta { meta: meta.into() })
    }

    /// The value is an integer that is not below `bound`. An absent key counts as 0.
    pub fn at_least(key: &Key, bound: i64) -> Self {
        Self(key.clone(), Test::AtLeast { bound })
    }

    /// The value is an integer that is not above `bound`. An absent key counts as 0.
    pub fn at_most(key: &Key, bound: i64) -> Self {
        Self(key.clone(), Test::AtMost { bound })
    }

    /// The range has no key. Fails unless the range lies in one partition.
    pub fn empty(range: &Scan) -> Result<Self, InvalidTransaction> {
        Seen::empty(range).map(Self::range).ok_or(InvalidTransaction::RangeOutsidePartition)
    }

    /// The part of `scan` that `page` has covered still has the same keys and versions. `page` is the result of
    /// [`Client::page`] for `scan`, so a later page needs the `rest` of the page before it. Fails like [`If::empty`].
    pub fn unchanged(scan: &Scan, page: &PageReply) -> Result<Self, InvalidTransaction> {
        let page = Page { rows: page.rows.clone(), rest: page.rest.clone() };
        Seen::of_page(scan, &page).map(Self::range).ok_or(InvalidTransaction::RangeOutsidePartition)
    }

    pub(super) fn range(seen: Seen) -> Self {
        let (start, test) = seen.condition();
        Self(start, test)
    }
}

/// An operation of a [`Txn`]. A [`Put`](super::Put) has more options, and converts to this type.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub struct Op(pub(super) Key, pub(crate) Action);

impl Op {
    /// Reads the key as it was before the transaction.
    pub fn get(key: &Key) -> Self {
        Self(key.clone(), Action::Get)
    }

    /// Sets the key to a value that does not expire.
    pub fn put(key: &Key, value: impl Into<Bytes>) -> Self {
        Self(key.clone(), Action::Put { value: value.into(), ttl_ms: None })
    }

    /// Sets the key to a value that expires after `ttl`.
    pub fn put_with_ttl(key: &Key, value: impl Into<Bytes>, ttl: Duration) -> Self {
        Self(key.clone(), Action::Put { value: value.into(), ttl_ms: Some(ttl_ms(ttl)) })
    }

    /// Sets the key to a value that is deleted when a [session](crate::session) ends. A transaction may name only one
    /// session.
    pub fn put_bound(key: &Key, value: impl Into<Bytes>, session: SessionId) -> Self {
        Self(key.clone(), Action::bound_put(value.into(), session))
    }

    /// Deletes the key. An absent key is not an error.
    pub fn delete(key: &Key) -> Self {
        Self(key.clone(), Action::Delete)
    }

    /// Adds to a signed 64-bit integer that is stored as decimal text. An absent key counts as 0.
    pub fn add(key: &Key, by: i64) -> Self {
        Self(key.clone(), Action::Add { by, ttl_ms: None })
    }

    /// Like [`Op::add`], but a key that this operation creates expires after `ttl`. An existing key keeps its deadline.
    pub fn add_with_ttl(key: &Key, by: i64, ttl: Duration) -> Self {
        Self(key.clone(), Action::Add { by, ttl_ms: Some(ttl_ms(ttl)) })
    }
}

/// Conditions and two branches of operations. A branch may write each key only once.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[must_use = "a transaction does nothing until it is passed to `Client::commit`"]
pub struct Txn {
    transaction: Transaction,
    idempotency_key: Option<Bytes>,
    timeout: Option<Duration>,
}

impl Txn {
    /// Creates an empty transaction.
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends conditions.
    pub fn when(mut self, conditions: impl IntoIterator<Item = If>) -> Self {
        self.transaction.conditions.extend(conditions.into_iter().map(|If(key, test)| (key, test)));
        self
    }

    /// Appends operations that run if all conditions hold.
    pub fn then(mut self, operations: impl IntoIterator<Item = Op>) -> Self {
        self.transaction.then.extend(operations.into_iter().map(|Op(key, action)| (key, action)));
        self
    }

    /// Appends operations that run if a condition does not hold.
    pub fn otherwise(mut self, operations: impl IntoIterator<Item = Op>) -> Self {
        self.transaction.otherwise.extend(operations.into_iter().map(|Op(key, action)| (key, action)));
        self
    }

    /// Makes the transaction safe to repeat from any client, for example after [`TxnError::Unknown`]. A repeat returns
    /// the first result, without the values that were read. The client's own retries do not need this.
    pub fn idempotency_key(self, key: impl Into<Bytes>) -> Self {
        Self { idempotency_key: Some(key.into()), ..self }
    }

    /// Replaces the client's default timeout, which includes retries and waiting for locked keys.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }
}

impl Client {
    /// Runs a transaction. A false condition is not an error: see [`TxnReply::succeeded`].
    pub async fn commit(&self, txn: Txn) -> Result<TxnReply, TxnError> {
        self.run_transaction(txn.transaction, txn.idempotency_key, txn.timeout).await.map(TxnReply::new)
    }

    /// Adds to a counter and returns its new value. See [`Op::add`].
    pub async fn add(&self, key: &Key, by: i64) -> Result<i64, TxnError> {
        let reply = self.commit(Txn::new().then([Op::add(key, by)])).await?;
        let number = reply.results.first().and_then(OpReply::number);
        number.ok_or_else(|| TxnError::Unknown { reason: unexpected_reply(Certainty::Unknown).reason })
    }

    /// Reads keys at a single moment. The result has the order of `keys`, with `None` for an absent key.
    pub async fn get_many(&self, keys: &[Key]) -> Result<Vec<Option<Entry>>, TxnError> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let reply = self.commit(Txn::new().then(keys.iter().map(Op::get))).await?;
        Ok(reply.results.iter().map(|result| result.entry().cloned()).collect())
    }

    /// Sets distinct keys atomically. Returns their common version, or `None` if `pairs` is empty.
    pub async fn put_many(&self, pairs: &[(Key, Bytes)]) -> Result<Option<Version>, TxnError> {
        if pairs.is_empty() {
            return Ok(None);
        }
        let txn = Txn::new().then(pairs.iter().map(|(key, value)| Op::put(key, value.clone())));
        Ok(self.commit(txn).await?.version)
    }
}
