//! Optimistic transactions: a closure reads without locks, and its writes commit only if those reads are still current.

use super::accesses::Accesses;
use super::turns::Turn;
use super::{InvalidTransaction, Op, Put, TxnError};
use crate::client::Client;
use crate::error::{ReadError, Reason};
use crate::limits::backoff;
use crate::requests::{ReadOptions, ttl_ms};
use crate::scan::ScanOptions;
use bytes::Bytes;
use parking_lot::Mutex;
use scatter_protocol::ring::Key;
use scatter_protocol::scan::{MAX_PAGE_ROWS, Page, Scan};
use scatter_protocol::txn::Span;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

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
        let needs_read = self.accesses.lock().needs_read(key);
        if needs_read {
            let options = ReadOptions { timeout: Some(self.deadline - Instant::now()), ..ReadOptions::default() };
            let read = self.client.get(key, options).await.map_err(failed_read)?;
            self.accesses.lock().note_read(key, read.found)?;
        }
        self.accesses.lock().get(key)
    }

    /// Returns the first `limit` keys of a range in one partition, or all of them, with their values. The run sees its
    /// own writes. It commits only if the range is unchanged, up to the last row if the limit was reached.
    ///
    /// The scans of a run may read [`MAX_RANGES`](super::MAX_RANGES) pages with
    /// [`MAX_RANGE_KEYS`](super::MAX_RANGE_KEYS) keys.
    pub async fn scan(&self, scan: &Scan, limit: Option<usize>) -> Result<Vec<(Key, Bytes)>, TxnError> {
        self.rows(scan, limit.unwrap_or(usize::MAX), false).await
    }

    /// Like [`Self::scan`], without the values.
    pub async fn scan_keys(&self, scan: &Scan, limit: Option<usize>) -> Result<Vec<Key>, TxnError> {
        Ok(self.rows(scan, limit.unwrap_or(usize::MAX), true).await?.into_iter().map(|(key, _)| key).collect())
    }

    /// Adds to a counter at commit, like [`Op::add`]. This conflicts with nothing, unless the run also reads the key.
    /// Fails only if the run's own writes make the sum impossible.
    pub fn add(&self, key: &Key, by: i64) -> Result<(), TxnError> {
        self.accesses.lock().add(key, by, None)
    }

    /// Like [`Self::add`], but if this add creates the key, it expires after `ttl`.
    pub fn add_with_ttl(&self, key: &Key, by: i64, ttl: Duration) -> Result<(), TxnError> {
        self.accesses.lock().add(key, by, Some(ttl_ms(ttl)))
    }

    /// Sets a key at commit. The last write of a key wins.
    pub fn put(&self, key: &Key, value: impl Into<Bytes>) {
        self.write(Op::put(key, value));
    }

    /// Like [`Self::put`], but the value expires after `ttl`.
    pub fn put_with_ttl(&self, key: &Key, value: impl Into<Bytes>, ttl: Duration) {
        self.write(Op::put_with_ttl(key, value, ttl));
    }

    /// Like [`Self::put`], with metadata or a session.
    pub fn put_with(&self, put: Put) {
        self.write(put.into());
    }

    /// Deletes a key at commit.
    pub fn delete(&self, key: &Key) {
        self.write(Op::delete(key));
    }

    fn write(&self, Op(key, action): Op) {
        self.accesses.lock().write(key, action);
    }

    async fn rows(&self, scan: &Scan, limit: usize, keys_only: bool) -> Result<Vec<(Key, Bytes)>, TxnError> {
        let (mut rows, mut rest) = (Vec::new(), Some(scan.clone()));
        while let Some(scan) = rest.take().filter(|_| rows.len() < limit) {
            let span = Span::of(&scan).ok_or(InvalidTransaction::RangeOutsidePartition)?;
            let wanted = limit - rows.len();
            // Each of the run's deletes can hide a row.
            let fetched = wanted.saturating_add(self.accesses.lock().deletes_in(&span)).min(MAX_PAGE_ROWS as usize);
            let timeout = Some(self.deadline - Instant::now());
            let options = ScanOptions { limit: fetched as u32, keys_only, timeout, ..ScanOptions::default() };
            let reply = self.client.page(&scan, options).await.map_err(failed_read)?;
            let page = Page { rows: reply.rows, rest: reply.rest };
            rows.extend(self.accesses.lock().note_page(&scan, &page, wanted, keys_only)?);
            rest = page.rest;
        }
        Ok(rows)
    }
}

fn failed_read(error: ReadError) -> TxnError {
    TxnError::NotApplied { reason: error.reason }
}

impl Client {
    /// Runs `body` as a transaction, and runs it again if a key or range that it read changes before the commit.
    ///
    /// - If `body` returns an error, its writes are discarded.
    /// - A run can see values from different moments. Its result, even an error, is then discarded. `body` should
    ///   therefore have no side effects, and should not panic on inconsistent values.
    /// - Conflicts are retried for most of the timeout, and then reported as [`TxnError::Conflict`]. No other error is
    ///   retried, so at most one run commits, even after [`TxnError::Unknown`].
    /// - The calls of one client that compete to update a key take turns, in the order of their arrival.
    /// - Each read key, written key and page of a scan counts towards [`MAX_STEPS`](super::MAX_STEPS).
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
        let turns = &self.shared.txn_turns;
        let mut turn: Option<Turn<'_>> = None;
        loop {
            let accesses: Arc<Mutex<Accesses>> = Arc::default();
            let result = body(TxnHandle { client: self.clone(), deadline, accesses: Arc::clone(&accesses) }).await;
            let accesses = std::mem::take(&mut *accesses.lock());
            let Some((txn, updated)) = accesses.into_txn(result.is_ok()) else { return result };
            if Instant::now() >= last_commit {
                return Err(TxnError::NotApplied { reason: Reason::Deadline }.into());
            }
            // A call with a turn always commits. Two calls could otherwise give way to each other forever.
            let gives_way = turn.is_none() && Instant::now() < last_run;
            let mut contended = updated.iter().flatten().find(|key| gives_way && turns.has_queue(key));
            if contended.is_none() {
                let reply = self.commit(txn.timeout(deadline - Instant::now())).await?;
                let Some(failed) = reply.failed else { return result };
                contended = updated.get(failed).and_then(Option::as_ref);
            }
            // The discarded result may own resources, which must not be held during the wait.
            drop(result);
            drop(turn.take_if(|turn| !contended.is_some_and(|key| turn.is_current_for(key))));
            match contended.filter(|_| turn.is_none()) {
                Some(key) => turn = tokio::time::timeout_at(last_run, turns.take(key)).await.ok(),
                // The pause does not grow, or else the calls that have lost most often would try least often.
                None => tokio::time::sleep_until(last_run.min(Instant::now() + backoff(0))).await,
            }
            if Instant::now() >= last_run {
                return Err(TxnError::Conflict.into());
            }
        }
    }
}
