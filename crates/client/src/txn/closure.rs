//! Optimistic transactions: a closure reads without locks, and its writes commit only if those reads are still current.

use super::{If, InvalidTransaction, MAX_STEPS, Op, Txn, TxnError};
use crate::client::Client;
use crate::error::Reason;
use crate::limits::backoff;
use crate::requests::ReadOptions;
use bytes::Bytes;
use parking_lot::Mutex;
use scatter_protocol::command::Found;
use scatter_protocol::ring::Key;
use scatter_protocol::txn::Action;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The reads and buffered writes of one run of a closure.
#[derive(Default, Debug)]
struct Accesses {
    reads: BTreeMap<Key, Option<Found>>,
    writes: BTreeMap<Key, Action>,
}

impl Accesses {
    /// Returns the key's value as this run sees it, or `None` if the run has not used the key.
    fn known(&self, key: &Key) -> Option<Option<Bytes>> {
        match self.writes.get(key) {
            Some(Action::Put { value, .. }) => Some(Some(value.clone())),
            Some(_) => Some(None),
            None => Some(self.reads.get(key)?.as_ref().map(|found| found.value.clone())),
        }
    }

    /// Returns the transaction that validates the reads and applies the writes. A single read needs none.
    fn into_txn(self) -> Option<Txn> {
        if self.writes.is_empty() && self.reads.len() <= 1 {
            return None;
        }
        let unchanged = self.reads.iter().map(|(key, found)| match found {
            Some(found) => If::version(key, found.version),
            None => If::absent(key),
        });
        Some(Txn::new().when(unchanged).then(self.writes.into_iter().map(|(key, action)| Op(key, action))))
    }
}

/// Reads and writes keys for one run of the closure of [`Client::transact`]. Writes after the end of that run are
/// ignored.
#[derive(Debug)]
pub struct TxnHandle {
    client: Client,
    deadline: Instant,
    accesses: Arc<Mutex<Accesses>>,
}

impl TxnHandle {
    /// Reads a key. The run sees its own writes, and a repeated read returns the same value. Reads may be concurrent.
    pub async fn get(&self, key: &Key) -> Result<Option<Bytes>, TxnError> {
        if let Some(value) = self.accesses.lock().known(key) {
            return Ok(value);
        }
        let options = ReadOptions { timeout: Some(self.deadline - Instant::now()), ..ReadOptions::default() };
        let read =
            self.client.get(key, options).await.map_err(|error| TxnError::NotApplied { reason: error.reason })?;
        let mut accesses = self.accesses.lock();
        if accesses.reads.len() >= MAX_STEPS && !accesses.reads.contains_key(key) {
            return Err(InvalidTransaction::TooManySteps(MAX_STEPS + 1).into());
        }
        // A concurrent read of the same key may have finished first. Both must return the value that is validated.
        accesses.reads.entry(key.clone()).or_insert(read.found);
        Ok(accesses.known(key).flatten())
    }

    /// Sets a key at commit. The last write of a key wins.
    pub fn put(&self, key: &Key, value: impl Into<Bytes>) {
        self.write(Op::put(key, value));
    }

    /// Like [`Self::put`], but the value expires after `ttl`.
    pub fn put_with_ttl(&self, key: &Key, value: impl Into<Bytes>, ttl: Duration) {
        self.write(Op::put_with_ttl(key, value, ttl));
    }

    /// Deletes a key at commit.
    pub fn delete(&self, key: &Key) {
        self.write(Op::delete(key));
    }

    fn write(&self, Op(key, action): Op) {
        self.accesses.lock().writes.insert(key, action);
    }
}

impl Client {
    /// Runs `body` as a transaction, and runs it again if a key that it read has changed before the commit.
    ///
    /// - If `body` returns an error, its writes are discarded.
    /// - A run can see values from different moments. Its result, even an error, is then discarded. `body` should
    ///   therefore have no side effects, and should not panic on inconsistent values.
    /// - Conflicts are retried with backoff for most of the timeout, and then reported as [`TxnError::Conflict`]. No
    ///   other error is retried, so at most one run commits, even after [`TxnError::Unknown`].
    /// - Each key that is read and each key that is written counts towards [`MAX_STEPS`].
    pub async fn transact<T, E, F>(&self, body: impl FnMut(TxnHandle) -> F) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<TxnError>,
    {
        self.transact_within(self.shared.config.timeout, body).await
    }

    /// Like [`Self::transact`], with a timeout for all runs together. The timeout does not interrupt `body`.
    pub async fn transact_within<T, E, F>(
        &self,
        timeout: Duration,
        mut body: impl FnMut(TxnHandle) -> F,
    ) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<TxnError>,
    {
        // A commit that is sent just before the deadline would end with an unknown outcome.
        let deadline = self.deadline(Some(timeout));
        let (last_run, last_commit) = (deadline - timeout / 5, deadline - timeout / 10);
        for conflicts in 0.. {
            let accesses = Arc::default();
            let result = body(TxnHandle { client: self.clone(), deadline, accesses: Arc::clone(&accesses) }).await;
            let mut accesses = std::mem::take(&mut *accesses.lock());
            if result.is_err() {
                accesses.writes.clear();
            }
            let Some(txn) = accesses.into_txn() else { return result };
            if Instant::now() >= last_commit {
                return Err(TxnError::NotApplied { reason: Reason::Deadline }.into());
            }
            if self.commit(txn.timeout(deadline - Instant::now())).await?.succeeded() {
                return result;
            }
            // The discarded result may own resources, which must not be held during the backoff.
            drop(result);
            let next_run = Instant::now() + backoff(conflicts);
            if next_run >= last_run {
                break;
            }
            tokio::time::sleep_until(next_run).await;
        }
        Err(TxnError::Conflict.into())
    }
}
