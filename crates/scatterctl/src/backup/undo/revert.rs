//! Writes the earlier state of the checked keys, with one conditional request for each [set](super::links).

use super::links::SetId;
use super::{Action, Job, MAX_CONCURRENT_REQUESTS, of_key};
use crate::backup::moment::Moment;
use crate::backup::replay::BATCH_BYTES;
use crate::backup::sorter::{MAX_BUFFER_BYTES, Reader, Row, Run, Sorter};
use crate::backup::{error, temporary_error};
use crate::error::{Exit, Failure};
use crate::keys::{Write, conditional_txn, progress};
use crate::server::Effect;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use reqwest::header::{IF_MATCH, IF_NONE_MATCH};
use scatter_client::Key;
use scatter_protocol::txn::{MAX_STEPS, MAX_TRANSACTION_BYTES};
use std::io;

/// Each key of a transaction needs a condition and an operation.
const MAX_SET_KEYS: usize = MAX_STEPS / 2;

/// Sorts the writes by their set. A row's position starts with the set's ID, or with zeros if it has no set.
pub(super) struct SetsBuilder(Sorter);

impl SetsBuilder {
    pub(super) const fn new() -> Self {
        Self(Sorter::new(MAX_BUFFER_BYTES))
    }

    /// Adds the earlier state of a key, and the version that the write expects, which is 0 for an absent key.
    pub(super) fn push(&mut self, set: Option<SetId>, old: Row, version: u64) -> io::Result<()> {
        let position = [&set.map_or(0, SetId::get).to_be_bytes(), &old.position[..]].concat();
        self.0.push(Row { position, version, ..old })
    }

    pub(super) fn finish(self) -> io::Result<Sets> {
        self.0.finish().map(Sets)
    }
}

pub(super) struct Sets(Run);

impl Sets {
    /// Reads from the start. Only one reader may be in use.
    pub(super) fn reader(&self) -> io::Result<SetReader<'_>> {
        self.0.reader().map(SetReader)
    }
}

/// The keys of one request.
pub(super) struct Set {
    pub(super) id: Option<SetId>,
    /// Each row has the key's earlier state, and the version that the write expects.
    pub(super) rows: Vec<Row>,
    /// True if the set does not fit into a transaction. `rows` then has only its first keys.
    pub(super) is_too_large: bool,
}

pub(super) struct SetReader<'a>(Reader<'a>);

impl SetReader<'_> {
    pub(super) fn next(&mut self) -> io::Result<Option<Set>> {
        let id_of = |row: &Row| SetId::new(u64::from_be_bytes(*row.position.first_chunk()?));
        let Some(id) = self.0.head.as_ref().map(id_of) else { return Ok(None) };
        let (mut set, mut bytes) = (Set { id, rows: Vec::new(), is_too_large: false }, 0);
        while let Some(mut row) = self.0.pop()? {
            row.position.drain(..size_of::<SetId>());
            bytes += 2 * row.key().len() + row.value.as_ref().map_or(0, Vec::len) + row.meta.len();
            set.rows.push(row);
            set.is_too_large = set.rows.len() > MAX_SET_KEYS || (set.rows.len() > 1 && bytes > MAX_TRANSACTION_BYTES);
            if set.is_too_large || id.is_none() || self.0.head.as_ref().and_then(id_of) != id {
                break;
            }
        }
        Ok(Some(set))
    }
}

impl Job<'_> {
    pub(super) async fn revert_all(&self, sets: &Sets) -> Result<(), Failure> {
        let (mut reader, bar) = (sets.reader().map_err(temporary_error)?, progress("undoing", None));
        loop {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while bytes < BATCH_BYTES
                && let Some(Set { rows, .. }) = reader.next().map_err(temporary_error)?
            {
                bytes += rows.iter().map(Row::size).sum::<usize>();
                batch.push(rows);
            }
            if batch.is_empty() {
                return Ok(());
            }
            let revert = async |rows: Vec<Row>| (self.revert(&rows).await, rows);
            let mut results = stream::iter(batch).map(&revert).buffered(MAX_CONCURRENT_REQUESTS);
            while let Some((result, rows)) = results.next().await {
                if !result.map_err(of_key(rows[0].key()))? {
                    self.count(Action::Skip, rows.len() as u64);
                    bar.suspend(|| rows.iter().try_for_each(|row| self.list(Action::Skip, row.key())))?;
                }
                bar.inc(rows.len() as u64);
            }
        }
    }

    /// Writes all keys of a set. Returns false, and writes none, if one of them has changed since the check.
    async fn revert(&self, rows: &[Row]) -> Result<bool, Failure> {
        let (remote, Moment(now_ms), mut writes) = (self.pacer.remote, Moment::now(), Vec::new());
        for row in rows {
            let value = row.value.clone().filter(|_| row.exists_at(now_ms)).map(Bytes::from);
            // The earlier value of an absent key can expire after the check.
            if value.is_none() && row.version == 0 {
                self.count(Action::None, 1);
                continue;
            }
            let key = Key::new(row.key().to_vec()).map_err(|why| error(why.to_string()))?;
            let meta = if value.is_some() { row.meta.clone() } else { Vec::new() };
            let write = Write { key, value, meta, ttl_ms: row.ttl_at(now_ms) };
            writes.push((write, Some(row.version).filter(|version| *version > 0)));
        }
        if writes.is_empty() {
            return Ok(true);
        }
        let (idempotency_key, note) = (format!("\"{:032x}\"", rand::random::<u128>()), self.audit_note.take());
        let request = || {
            // Unlike a transaction, a single request takes values of any size.
            let request = match &writes[..] {
                [(write, None)] => write.request(remote).header(IF_NONE_MATCH, "*"),
                [(write, Some(version))] => write.request(remote).header(IF_MATCH, format!("\"{version}\"")),
                _ => remote.txn(conditional_txn(writes.iter().map(|(write, version)| (write, *version))).into()),
            };
            let request = request.header("Idempotency-Key", &idempotency_key);
            note.iter().fold(request, |request, note| request.header("Scatter-Audit", note))
        };
        match self.pacer.send(request, Effect::Write).await {
            Err(failure) if failure.exit == Exit::ConditionFailed => return Ok(false),
            Err(failure) if failure.exit == Exit::NotFound && writes.len() == 1 => return Ok(false),
            result => drop(result?),
        }
        for (write, _) in writes {
            self.count(if write.value.is_some() { Action::Restore } else { Action::Delete }, 1);
        }
        Ok(true)
    }
}
