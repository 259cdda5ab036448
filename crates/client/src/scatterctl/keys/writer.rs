//! Sends the writes of `import` and `delete --prefix`: in batches if the server has transactions, and otherwise singly.
//!
//! A batch that the server rejects has changed nothing, so its writes are repeated singly. The single requests then
//! identify the key that is too large, forbidden or already present.

use super::{MAX_CONCURRENT_WRITES, Pacer};
use crate::error::{Exit, Failure};
use crate::server::Effect;
use crate::txn::parse_reply;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use reqwest::header::{CONTENT_TYPE, IF_NONE_MATCH};
use reqwest::{Method, StatusCode};
use scatter_client::Key;
use serde_json::{Value, json};
use std::cell::Cell;

/// The maximum number of keys in a batch.
const MAX_BATCH_KEYS: usize = 128;
/// The maximum size of a batch's keys and values. The request stays below 1 MiB, a common limit of proxies.
const MAX_BATCH_BYTES: usize = 256 << 10;
/// The maximum number of partitions in a batch. Each partition can add a group to the transaction.
const MAX_BATCH_PARTITIONS: usize = 16;
/// The maximum number of batches in flight.
const MAX_CONCURRENT_BATCHES: usize = 16;

/// A put, or a delete if `value` is `None`.
pub(super) struct Write {
    pub(super) key: Key,
    pub(super) value: Option<Bytes>,
    pub(super) ttl_ms: Option<u64>,
}

impl Write {
    fn operation(&self) -> Value {
        let key = STANDARD.encode(self.key.bytes());
        let Some(value) = &self.value else { return json!({ "op": "delete", "key_base64": key }) };
        let mut put = json!({ "op": "put", "key_base64": key, "value_base64": STANDARD.encode(value) });
        if let Some(ttl_ms) = self.ttl_ms {
            put["ttl_ms"] = ttl_ms.into();
        }
        put
    }

    fn if_absent(&self) -> Value {
        json!({ "key_base64": STANDARD.encode(self.key.bytes()), "exists": false })
    }
}

pub(super) struct Writer<'a> {
    pacer: &'a Pacer<'a>,
    /// True if puts skip keys that exist.
    pub(super) creates: bool,
    /// Whether the server accepts transactions, or `None` before the first batch.
    has_transactions: Cell<Option<bool>>,
}

impl<'a> Writer<'a> {
    pub(super) const fn new(pacer: &'a Pacer<'a>, creates: bool) -> Self {
        Self { pacer, creates, has_transactions: Cell::new(None) }
    }

    /// Applies writes to distinct keys, in any order. `on_done` receives the index of each finished write, and true if
    /// it changed its key. An error has the index of the write that failed.
    pub(super) async fn write_all(
        &self,
        writes: &[Write],
        mut on_done: impl FnMut(usize, bool),
    ) -> Result<(), (usize, Failure)> {
        let batches = batches(writes);
        if self.has_transactions.get().is_none() && batches.len() < writes.len() {
            // Probe with a read. A server without the route may close the connection on a large body, which would leave
            // the outcome of a write unknown. The condition needs only the permission to write.
            let probe = json!({ "if": [writes[0].if_absent()], "else": [] });
            self.has_transactions.set(Some(self.send_txn(&probe, Effect::Read).await.is_ok()));
        }
        let send = async |batch: Vec<usize>| (self.send_batch(writes, &batch).await, batch);
        let mut results = stream::iter(batches).map(&send).buffer_unordered(MAX_CONCURRENT_BATCHES);
        let mut singles = Vec::new();
        while let Some((result, batch)) = results.next().await {
            match result.map_err(|failure| (batch[0], failure))? {
                Some(changed) => batch.into_iter().zip(changed).for_each(|(index, changed)| on_done(index, changed)),
                None => singles.extend(batch),
            }
        }
        singles.sort_unstable();
        let send = async |index: usize| (self.send_single(&writes[index]).await, index);
        let mut results = stream::iter(singles).map(&send).buffer_unordered(MAX_CONCURRENT_WRITES);
        while let Some((result, index)) = results.next().await {
            on_done(index, result.map_err(|failure| (index, failure))?);
        }
        Ok(())
    }

    /// Returns whether each write changed its key, or `None` if the writes must be sent singly.
    async fn send_batch(&self, writes: &[Write], batch: &[usize]) -> Result<Option<Vec<bool>>, Failure> {
        if batch.len() == 1 || self.has_transactions.get() != Some(true) {
            return Ok(None);
        }
        let each = |step: fn(&Write) -> Value| batch.iter().map(|index| step(&writes[*index])).collect::<Value>();
        let mut txn = json!({ "then": each(Write::operation) });
        if self.creates {
            txn["if"] = each(Write::if_absent);
        }
        match self.send_txn(&txn, Effect::Write).await {
            Ok(reply) => Ok(Some((0..batch.len()).map(|nth| reply["results"][nth]["deleted"] != false).collect())),
            Err(failure) if failure.lacks_transactions() => {
                self.has_transactions.set(Some(false));
                Ok(None)
            }
            Err(failure) if is_rejection(&failure) => Ok(None),
            Err(Failure { exit, text, .. }) => {
                Err(Failure::new(exit, format!("a batch of {} keys failed: {text}", batch.len())))
            }
        }
    }

    async fn send_txn(&self, txn: &Value, effect: Effect) -> Result<Value, Failure> {
        let (remote, body) = (self.pacer.remote, Bytes::from(txn.to_string()));
        parse_reply(remote, &self.pacer.send(|| remote.txn(body.clone()), effect).await?, effect)
    }

    /// Returns true if the write changed its key.
    async fn send_single(&self, write: &Write) -> Result<bool, Failure> {
        let (remote, key) = (self.pacer.remote, write.key.bytes());
        let request = || {
            let Some(value) = &write.value else { return remote.data_of(Method::DELETE, key) };
            let ttl = write.ttl_ms.map(|ttl_ms| ("ttl", format!("{ttl_ms}ms")));
            let request = remote.data_of(Method::PUT, key).query(ttl.as_slice());
            let request = if self.creates { request.header(IF_NONE_MATCH, "*") } else { request };
            request.header(CONTENT_TYPE, "application/octet-stream").body(value.clone())
        };
        let unchanged = if write.value.is_some() { Exit::ConditionFailed } else { Exit::NotFound };
        match self.pacer.send(request, Effect::Write).await {
            Ok(_) => Ok(true),
            Err(failure) if failure.exit == unchanged => Ok(false),
            Err(failure) => Err(failure),
        }
    }
}

/// Returns true if Scatter or a proxy refused a batch for a reason that need not apply to each of its writes.
fn is_rejection(failure: &Failure) -> bool {
    use StatusCode as S;
    matches!(
        failure.status,
        Some(S::BAD_REQUEST | S::FORBIDDEN | S::CONFLICT | S::PRECONDITION_FAILED | S::PAYLOAD_TOO_LARGE)
    )
}

/// Groups the indexes of `writes` into batches. The keys of a batch are neighbours on the ring, so each boundary
/// between two groups falls into at most one batch. Batches with earlier writes come first.
fn batches(writes: &[Write]) -> Vec<Vec<usize>> {
    let mut order: Vec<usize> = (0..writes.len()).collect();
    order.sort_by_cached_key(|index| writes[*index].key.position());
    let (mut batches, mut bytes, mut partitions, mut previous) = (Vec::<Vec<usize>>::new(), 0, 0, None);
    for index in order {
        let Write { key, value, .. } = &writes[index];
        let size = key.bytes().len() + value.as_ref().map_or(0, Bytes::len);
        bytes += size;
        partitions += usize::from(previous.replace(key.partition()) != Some(key.partition()));
        let fits = bytes <= MAX_BATCH_BYTES && partitions <= MAX_BATCH_PARTITIONS;
        if let Some(batch) = batches.last_mut().filter(|batch| fits && batch.len() < MAX_BATCH_KEYS) {
            batch.push(index);
        } else {
            batches.push(vec![index]);
            (bytes, partitions) = (size, 1);
        }
    }
    batches.iter_mut().for_each(|batch| batch.sort_unstable());
    batches.sort_unstable();
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_respect_each_limit_and_cover_all_writes() {
        for (prefix, count, value_bytes, expected) in [
            ("a/", 300, 1, &[44, 128, 128][..]),
            ("a", 40, 1, &[8, 16, 16]),
            ("a/", 5, 100 << 10, &[1, 2, 2]),
            ("a/", 2, 300 << 10, &[1, 1]),
        ] {
            let key = |nth| Key::new(format!("{prefix}{nth}")).expect("a key");
            let write = |nth| Write { key: key(nth), value: Some(vec![0; value_bytes].into()), ttl_ms: None };
            let batches = batches(&(0..count).map(write).collect::<Vec<_>>());
            let (mut sizes, mut all) = (batches.iter().map(Vec::len).collect::<Vec<_>>(), batches.concat());
            sizes.sort_unstable();
            all.sort_unstable();
            assert_eq!((&sizes[..], all), (expected, (0..count).collect()));
        }
    }
}
