//! Sends the writes of bulk commands: in batches if the server has transactions, and otherwise singly.
//!
//! A batch that the server rejects has changed nothing, so its writes are repeated singly. The single requests then
//! identify the key that is too large, forbidden or already present. After an attempt with an unknown outcome, a batch
//! is never split, because single writes would bypass its idempotency key.

use super::{MAX_CONCURRENT_WRITES, Pacer, Row, meta_of};
use crate::error::{Exit, Failure};
use crate::remote::{Remote, any_key_path};
use crate::response::HttpResponse;
use crate::server::Effect;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf as _, Bytes};
use futures::{StreamExt as _, stream};
use percent_encoding::percent_decode;
use reqwest::header::IF_NONE_MATCH;
use reqwest::{Method, RequestBuilder, StatusCode};
use scatter_client::Key;
use scatter_protocol::txn::MAX_STEPS;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use std::cell::Cell;
use tokio::sync::Semaphore;

/// The maximum size of a job's description in the audit log.
const MAX_NOTE_BYTES: usize = 1024;
/// The maximum number of keys in a batch with puts. Other clients' writes wait while a node applies a batch.
const MAX_BATCH_KEYS: usize = 256;
/// The maximum size of a batch's keys and values. The request stays below 1 MiB, a common limit of proxies.
const MAX_BATCH_BYTES: usize = 256 << 10;
/// The maximum number of partitions in a batch. Each partition can add a group to the transaction.
const MAX_BATCH_PARTITIONS: usize = 16;
/// A batch may have more partitions if their hashes differ by at most this, because such a range has few groups.
const NARROW_SPAN: u64 = u64::MAX / 128;
/// The maximum number of batches in flight.
const MAX_CONCURRENT_BATCHES: usize = 16;

/// A put, or a delete if `value` is `None`.
pub(crate) struct Write {
    pub(crate) key: Key,
    pub(crate) value: Option<Bytes>,
    pub(crate) meta: Vec<u8>,
    pub(crate) ttl_ms: Option<u64>,
}

impl Write {
    pub(super) const fn delete(key: Key) -> Self {
        Self { key, value: None, meta: Vec::new(), ttl_ms: None }
    }

    fn size(&self) -> usize {
        self.key.bytes().len() + self.value.as_ref().map_or(0, Bytes::len) + self.meta.len()
    }

    fn push_operation(&self, json: &mut String) {
        json.push_str(if self.value.is_some() { r#"{"op":"put""# } else { r#"{"op":"delete""# });
        push_field(json, "key", self.key.bytes());
        if let Some(value) = &self.value {
            push_field(json, "value", value);
        }
        if !self.meta.is_empty() {
            push_field(json, "meta", &self.meta);
        }
        json.extend(self.ttl_ms.map(|ttl_ms| format!(r#","ttl_ms":{ttl_ms}"#)));
        json.push('}');
    }

    /// Appends the condition that the key has this version, or is absent.
    fn push_condition(&self, version: Option<u64>, json: &mut String) {
        match version {
            Some(version) => json.push_str(&format!(r#"{{"version":{version}"#)),
            None => json.push_str(r#"{"exists":false"#),
        }
        push_field(json, "key", self.key.bytes());
        json.push('}');
    }

    /// Returns the unconditional request for this write alone.
    pub(crate) fn request(&self, remote: &Remote) -> RequestBuilder {
        let Some(value) = &self.value else { return remote.data_of(Method::DELETE, self.key.bytes()) };
        let meta = Some(&self.meta[..]).filter(|meta| !meta.is_empty());
        let ttl = self.ttl_ms.map(|ttl_ms| ("ttl", format!("{ttl_ms}ms")));
        remote.put(any_key_path(self.key.bytes()), meta).query(ttl.as_slice()).body(value.clone())
    }
}

/// Returns a transaction that applies the writes if each key has the given version, or is absent.
pub(crate) fn conditional_txn<'a>(writes: impl Iterator<Item = (&'a Write, Option<u64>)> + Clone) -> String {
    let operations = list(writes.clone(), |(write, _), json| write.push_operation(json));
    let conditions = list(writes, |(write, version), json| write.push_condition(version, json));
    format!(r#"{{"then":{operations},"if":{conditions}}}"#)
}

/// Returns a JSON array.
fn list<T>(items: impl Iterator<Item = T>, push: impl Fn(T, &mut String)) -> String {
    let mut json = "[".to_owned();
    for (nth, item) in items.enumerate() {
        json.push_str(if nth == 0 { "" } else { "," });
        push(item, &mut json);
    }
    json + "]"
}

/// Appends a field to a JSON object: as text if that needs no escapes, and otherwise in base64.
fn push_field(json: &mut String, name: &str, bytes: &[u8]) {
    // The compiler vectorizes `fold`, but not `any`.
    let needs_escapes =
        || bytes.iter().fold(false, |found, byte| found | (*byte < b' ') | (*byte == b'"') | (*byte == b'\\'));
    match std::str::from_utf8(bytes) {
        Ok(text) if !needs_escapes() => json.extend([",\"", name, "\":\"", text]),
        _ => {
            json.extend([",\"", name, "_base64\":\""]);
            STANDARD.encode_string(bytes, json);
        }
    }
    json.push('"');
}

/// The parts of a transaction's response that a batch needs.
#[derive(Deserialize)]
struct Reply<T> {
    #[serde(rename = "succeeded")]
    _succeeded: bool,
    results: Vec<T>,
}

#[derive(Deserialize)]
struct OperationResult {
    deleted: Option<bool>,
}

/// The behaviour of a put whose key exists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Existing {
    Replace,
    Skip,
    /// Like `Skip`, but the put counts as applied if the key has the same value and metadata.
    Compare,
}

pub(crate) struct Writer<'a> {
    pacer: &'a Pacer<'a>,
    pub(super) existing: Existing,
    /// Whether the server accepts transactions, or `None` before the first batch.
    has_transactions: Cell<Option<bool>>,
    /// Limits the batches in flight across concurrent calls of `write_all`.
    batch_permits: Semaphore,
    /// The description of the job, until the first write takes it to the server's audit log.
    audit_note: Cell<Option<String>>,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(pacer: &'a Pacer<'a>, existing: Existing, job: &[u8]) -> Self {
        Self {
            pacer,
            existing,
            has_transactions: Cell::new(None),
            batch_permits: Semaphore::const_new(MAX_CONCURRENT_BATCHES),
            audit_note: Cell::new(Some(job.escape_ascii().take(MAX_NOTE_BYTES).map(char::from).collect())),
        }
    }

    /// Applies writes to distinct keys, in any order. `on_done` receives the index of each finished write, and true if
    /// it counts as applied. An error has the index of the write that failed.
    pub(crate) async fn write_all(
        &self,
        writes: &[Write],
        mut on_done: impl FnMut(usize, bool),
    ) -> Result<(), (usize, Failure)> {
        // A page of a prefix delete stays in one transaction, within the limits on bytes and partitions.
        let max_keys = if writes.iter().any(|it| it.value.is_some()) { MAX_BATCH_KEYS } else { MAX_STEPS };
        // The batches have equal sizes. A node would take a small one for another client's, and slow down the rest.
        let batches = batches(writes, writes.len().div_ceil(writes.len().div_ceil(max_keys).max(1)));
        if self.has_transactions.get().is_none() && batches.len() < writes.len() {
            // Probe with a read. A server without the route may close the connection on a large body, which would leave
            // the outcome of a write unknown. The condition needs only the permission to write.
            let mut probe = r#"{"else":[],"if":["#.to_owned();
            writes[0].push_condition(None, &mut probe);
            self.has_transactions.set(Some(self.send_txn::<IgnoredAny>(probe + "]}", Effect::Read).await.is_ok()));
        }
        let send = async |batch: Vec<usize>| self.send_batch(writes, batch).await;
        let mut results = stream::iter(batches).map(&send).buffer_unordered(MAX_CONCURRENT_BATCHES);
        let mut singles = Vec::new();
        while let Some(result) = results.next().await {
            let (done, rest) = result?;
            done.into_iter().for_each(|(index, is_applied)| on_done(index, is_applied));
            singles.extend(rest);
        }
        singles.sort_unstable();
        let send = async |index: usize| (self.send_single(&writes[index]).await, index);
        let mut results = stream::iter(singles).map(&send).buffer_unordered(MAX_CONCURRENT_WRITES);
        while let Some((result, index)) = results.next().await {
            on_done(index, result.map_err(|failure| (index, failure))?);
        }
        Ok(())
    }

    /// Returns the outcomes of the finished writes, and the writes that must be sent singly.
    async fn send_batch(
        &self,
        writes: &[Write],
        mut batch: Vec<usize>,
    ) -> Result<(Vec<(usize, bool)>, Vec<usize>), (usize, Failure)> {
        let (_permit, mut done) = (self.batch_permits.acquire().await, Vec::new());
        while batch.len() > 1 && self.has_transactions.get() == Some(true) {
            let selected = batch.iter().map(|index| &writes[*index]);
            let txn = if self.existing == Existing::Replace {
                format!(r#"{{"then":{}}}"#, list(selected, Write::push_operation))
            } else {
                conditional_txn(selected.map(|write| (write, None)))
            };
            match self.send_txn::<OperationResult>(txn, Effect::Write).await {
                Ok(Reply { results, .. }) => {
                    let is_changed = |nth: usize| results.get(nth).and_then(|result| result.deleted) != Some(false);
                    done.extend(batch.drain(..).zip((0..).map(is_changed)));
                }
                Err(failure) if failure.exit == Exit::ConditionFailed && self.existing == Existing::Compare => {
                    let present = self.compare_batch(writes, &batch).await;
                    if present.is_empty() {
                        break;
                    }
                    batch.retain(|index| present.binary_search_by_key(index, |(index, _)| *index).is_err());
                    done.extend(present);
                }
                Err(failure) if failure.lacks_transactions() => self.has_transactions.set(Some(false)),
                Err(failure) if is_rejection(&failure) => break,
                Err(Failure { exit, text, .. }) => {
                    return Err((
                        batch[0],
                        Failure::new(exit, format!("a batch of {} keys failed: {text}", batch.len())),
                    ));
                }
            }
        }
        Ok((done, batch))
    }

    /// Returns the writes whose keys exist, each with true if the key has the same content. Returns none if the read
    /// fails, because single requests then find the cause.
    async fn compare_batch(&self, writes: &[Write], batch: &[usize]) -> Vec<(usize, bool)> {
        let gets = list(batch.iter(), |index, json| {
            json.push_str(r#"{"op":"get""#);
            push_field(json, "key", writes[*index].key.bytes());
            json.push('}');
        });
        let reply = self.send_txn::<Option<Row>>(format!(r#"{{"then":{gets}}}"#), Effect::Read).await;
        let is_same = |Write { value, meta, .. }: &Write, row: Row| {
            row.value().ok().as_deref() == value.as_deref() && meta_of(&row.meta, &row.meta_base64).as_ref() == Ok(meta)
        };
        let rows = batch.iter().zip(reply.map(|reply| reply.results).unwrap_or_default());
        rows.filter_map(|(index, row)| Some((*index, is_same(&writes[*index], row?)))).collect()
    }

    async fn send_txn<T: DeserializeOwned>(&self, txn: String, effect: Effect) -> Result<Reply<T>, Failure> {
        let (remote, body) = (self.pacer.remote, Bytes::from(txn));
        let response = self.send(|| remote.txn(body.clone()), effect).await?;
        serde_json::from_slice(&response.body).map_err(|_| remote.foreign(response.status, &response.headers, effect))
    }

    /// Sends a request. A write that the pacer may repeat gets an idempotency key, so that a delayed first attempt
    /// cannot overwrite a later write.
    async fn send(&self, request: impl Fn() -> RequestBuilder, effect: Effect) -> Result<HttpResponse, Failure> {
        let note = if effect == Effect::Read { None } else { self.audit_note.take() };
        let request = || note.iter().fold(request(), |request, note| request.header("Scatter-Audit", note));
        if effect == Effect::Read || !self.pacer.is_persistent {
            return self.pacer.send(request, effect).await;
        }
        let key = format!("\"{:032x}\"", rand::random::<u128>());
        self.pacer.send(|| request().header("Idempotency-Key", &key), effect).await
    }

    /// Returns true if the write counts as applied.
    async fn send_single(&self, write: &Write) -> Result<bool, Failure> {
        let request = || {
            let request = write.request(self.pacer.remote);
            if self.existing == Existing::Replace { request } else { request.header(IF_NONE_MATCH, "*") }
        };
        let unchanged = if write.value.is_some() { Exit::ConditionFailed } else { Exit::NotFound };
        match self.send(request, Effect::Write).await {
            Ok(_) => Ok(true),
            Err(failure) if failure.exit != unchanged => Err(failure),
            Err(_) if self.existing == Existing::Compare => self.compare(write).await,
            Err(_) => Ok(false),
        }
    }

    /// Returns true if the key is known to have the content of `write`. The user may lack the permission to read it.
    async fn compare(&self, Write { key, value, meta, .. }: &Write) -> Result<bool, Failure> {
        match self.send(|| self.pacer.remote.data_of(Method::GET, key.bytes()), Effect::Read).await {
            Err(failure) if matches!(failure.exit, Exit::NotFound | Exit::Denied) => Ok(false),
            current => Ok(has_content(&current?, value.as_deref(), meta)),
        }
    }
}

/// Returns true if the response to a key's `GET` has this value and metadata.
pub(crate) fn has_content(current: &HttpResponse, value: Option<&[u8]>, meta: &[u8]) -> bool {
    let header = current.headers.get("scatter-meta").map(|meta| meta.as_bytes()).unwrap_or_default();
    value == Some(&current.body[..]) && percent_decode(header).eq(meta.iter().copied())
}

/// Returns true if Scatter or a proxy refused a batch for a reason that need not apply to each of its writes.
fn is_rejection(failure: &Failure) -> bool {
    use StatusCode as S;
    let is_unknown = failure.exit == Exit::Unknown && failure.problem.is_some();
    !is_unknown
        && matches!(
            failure.status,
            Some(S::BAD_REQUEST | S::FORBIDDEN | S::CONFLICT | S::PRECONDITION_FAILED | S::PAYLOAD_TOO_LARGE)
        )
}

/// Groups the indexes of `writes` into batches. The keys of a batch are neighbours on the ring, so each boundary
/// between two groups falls into at most one batch. Batches with earlier writes come first.
fn batches(writes: &[Write], max_keys: usize) -> Vec<Vec<usize>> {
    let mut order: Vec<_> = writes.iter().map(|write| write.key.position()).zip(0..).collect();
    order.sort_unstable();
    let (mut batches, mut bytes, mut partitions) = (Vec::<Vec<usize>>::new(), 0, 0);
    let (mut first_hash, mut previous_hash) = (0, None);
    for (mut position, index) in order {
        let (hash, size) = (position.0.get_u64(), Write::size(&writes[index]));
        bytes += size;
        partitions += usize::from(previous_hash.replace(hash) != Some(hash));
        let fits = bytes <= MAX_BATCH_BYTES && (partitions <= MAX_BATCH_PARTITIONS || hash - first_hash <= NARROW_SPAN);
        if let Some(batch) = batches.last_mut().filter(|batch| fits && batch.len() < max_keys) {
            batch.push(index);
        } else {
            batches.push(vec![index]);
            (bytes, partitions, first_hash) = (size, 1, hash);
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
    fn neighbouring_partitions_fill_a_batch() {
        let keys = (0..20_000).map(|nth| Key::new(nth.to_string()).expect("a key"));
        let close = keys.filter(|key| key.position().0[0] == 7).take(50);
        let writes: Vec<_> = close.map(Write::delete).collect();
        assert_eq!(batches(&writes, 40).iter().map(Vec::len).max(), Some(40));
    }

    #[test]
    fn batches_respect_each_limit_and_cover_all_writes() {
        for (prefix, count, value_bytes, expected) in [
            ("a/", 300, 1, &[44, 128, 128][..]),
            ("a", 40, 1, &[8, 16, 16]),
            ("a/", 5, 100 << 10, &[1, 2, 2]),
            ("a/", 2, 300 << 10, &[1, 1]),
        ] {
            let key = |nth| Key::new(format!("{prefix}{nth}")).expect("a key");
            let write = |nth| Write { value: Some(vec![0; value_bytes].into()), ..Write::delete(key(nth)) };
            let batches = batches(&(0..count).map(write).collect::<Vec<_>>(), 128);
            let (mut sizes, mut all) = (batches.iter().map(Vec::len).collect::<Vec<_>>(), batches.concat());
            sizes.sort_unstable();
            all.sort_unstable();
            assert_eq!((&sizes[..], all), (expected, (0..count).collect()));
        }
    }
}
