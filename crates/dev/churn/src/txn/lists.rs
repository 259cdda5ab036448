//! The list-append workload. A client reads a few lists, then extends some of them with conditional puts.
//!
//! The workload runs in rounds. Each round has its own keys and history, which bounds the lists and the memory usage.

use super::gateway::{Failure, Gateway};
use super::history::{History, TxnId};
use super::lock;
use super::results::WorkloadResults;
use scatter_sim::random::Random;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};

const KEYS_PER_ROUND: usize = 8;
const MAX_KEYS_PER_TXN: usize = 4;
/// Number of reads in a round. At most one append follows each read, so this is also the maximum length of a list.
pub(super) const READS_PER_ROUND: usize = 200;

#[derive(Default)]
pub(super) struct Lists {
    rounds: Mutex<Rounds>,
    results: Mutex<WorkloadResults>,
}

#[derive(Default)]
struct Rounds {
    current: Arc<Round>,
    /// Number of reads started in the current round.
    reads: usize,
    /// Rounds that have ended but are not checked yet. Clients check these before they use the current round, so the
    /// list holds at most one round per client.
    ended: Vec<Arc<Round>>,
}

#[derive(Default)]
struct Round {
    number: u64,
    history: Mutex<History>,
}

/// The result of reading one key.
struct List {
    key: String,
    /// `None` if the key is absent.
    version: Option<u64>,
    elements: Vec<TxnId>,
}

/// The lists that a client has read. Their round is not checked while the snapshot exists.
pub(super) struct Snapshot {
    round: Arc<Round>,
    lists: Vec<List>,
}

impl Lists {
    /// Reads a few lists. Returns `None` if the read failed, or if the client had to check an ended round instead.
    pub(super) fn read(&self, gateway: &mut Gateway<'_>, random: &mut Random) -> Option<Snapshot> {
        if !matches!(self.check_ended_round(gateway), Ok(false)) {
            return None;
        }
        let round = lock(&self.rounds).join();
        let mut keys = round.keys();
        random.shuffle(&mut keys);
        keys.truncate(1 + random.index(MAX_KEYS_PER_TXN));
        let lists = round.read(gateway, &keys);
        lock(&self.results).count_read(&lists);
        Some(Snapshot { round, lists: lists.ok()? })
    }

    /// Appends to some lists of the snapshot, if they are unchanged. The transaction depends on each of the other lists
    /// through either a condition or a get.
    pub(super) fn append(&self, gateway: &mut Gateway<'_>, random: &mut Random, snapshot: Snapshot) {
        let Snapshot { round, mut lists } = snapshot;
        let written = 1 + random.index(lists.len());
        let guarded = written + random.index(lists.len() - written + 1);
        let fetched: Vec<String> = lists.drain(guarded..).map(|list| list.key).collect();
        let id = lock(&round.history).invoke(lists[..written].iter().map(|list| list.key.clone()).collect());
        let conditions: Vec<Value> = lists.iter().map(List::unchanged).collect();
        let mut operations: Vec<Value> = lists[..written].iter().map(|list| list.put_with(id)).collect();
        operations.extend(fetched.iter().map(|key| json!({ "op": "get", "key": key })));
        let outcome = gateway.write(&conditions, &operations).and_then(|results| {
            lists.extend(parse_rows(&fetched, &results[written..])?);
            Ok(lists)
        });
        round.complete(id, &outcome);
        lock(&self.results).count_write(&outcome);
    }

    /// Reads, checks and deletes the lists of an ended round that no client uses. Returns false if there is none.
    fn check_ended_round(&self, gateway: &mut Gateway<'_>) -> Result<bool, Failure> {
        let Some(round) = lock(&self.rounds).take_unused() else { return Ok(false) };
        let keys = round.keys();
        if let Err(failure) = round.read(gateway, &keys) {
            // Retries during an outage must not grow the history.
            lock(&round.history).forget_failed_read();
            lock(&self.results).report_unexpected(&failure);
            lock(&self.rounds).ended.push(round);
            return Err(failure);
        }
        if self.check(&round) {
            let deletes: Vec<Value> = keys.iter().map(|key| json!({ "op": "delete", "key": key })).collect();
            // The keys are never read again, so the deletion may fail.
            if let Err(failure) = gateway.write(&[], &deletes) {
                lock(&self.results).report_unexpected(&failure);
            }
        }
        Ok(true)
    }

    /// Checks a round's history. Returns true if it has no anomaly.
    fn check(&self, round: &Round) -> bool {
        let verdict = lock(&round.history).check();
        let mut results = lock(&self.results);
        results.checks += u64::from(verdict != Ok(false));
        if let Err(anomalies) = &verdict {
            results.violation(format!("round {} is not strictly serializable:\n{anomalies}", round.number));
        }
        verdict.is_ok()
    }

    /// Reads and checks the remaining rounds, after the clients have stopped. A failed call may be repeated.
    pub(super) fn finish(&self, gateway: &mut Gateway<'_>) -> Result<(), Failure> {
        lock(&self.rounds).end_current();
        while self.check_ended_round(gateway)? {}
        Ok(())
    }

    pub(super) fn violations(&self) -> Vec<String> {
        lock(&self.results).details.clone()
    }

    /// Returns the results. Rounds whose lists were unreadable are first checked without a final read.
    pub(super) fn results(self) -> WorkloadResults {
        for round in &lock(&self.rounds).ended {
            self.check(round);
        }
        lock(&self.results).clone()
    }
}

impl Rounds {
    /// Returns the round for the next read.
    fn join(&mut self) -> Arc<Round> {
        if self.reads == READS_PER_ROUND {
            self.end_current();
        }
        self.reads += 1;
        self.current.clone()
    }

    fn end_current(&mut self) {
        if std::mem::take(&mut self.reads) > 0 {
            let next = Arc::new(Round { number: self.current.number + 1, ..Round::default() });
            self.ended.push(std::mem::replace(&mut self.current, next));
        }
    }

    fn take_unused(&mut self) -> Option<Arc<Round>> {
        let index = self.ended.iter().position(|round| Arc::strong_count(round) == 1)?;
        Some(self.ended.remove(index))
    }
}

impl Round {
    fn keys(&self) -> Vec<String> {
        (0..KEYS_PER_ROUND).map(|index| format!("list-{}-{index}", self.number)).collect()
    }

    /// Reads lists and records the read. A single list is read with a plain GET, which must also respect transactions.
    fn read(&self, gateway: &mut Gateway<'_>, keys: &[String]) -> Result<Vec<List>, Failure> {
        let id = lock(&self.history).invoke(Vec::new());
        let rows = match keys {
            [key] => gateway.get(key).map(|row| vec![row]),
            _ => gateway.read(keys),
        };
        let lists = rows.and_then(|rows| parse_rows(keys, &rows));
        self.complete(id, &lists);
        lists
    }

    fn complete(&self, id: TxnId, outcome: &Result<Vec<List>, Failure>) {
        match outcome {
            Ok(lists) => lock(&self.history).commit(id, lists.iter().map(|list| (&list.key, &list.elements[..]))),
            Err(failure) => lock(&self.history).fail(id, failure),
        }
    }
}

impl List {
    fn parse(key: &str, row: &Value) -> Option<Self> {
        let (version, elements) = match row {
            Value::Null => (None, Vec::new()),
            _ => (Some(row["version"].as_u64()?), serde_json::from_str(row["value"].as_str()?).ok()?),
        };
        Some(Self { key: key.to_owned(), version, elements })
    }

    /// Returns the condition that the key has not been written since this read.
    fn unchanged(&self) -> Value {
        match self.version {
            Some(version) => json!({ "key": self.key, "version": version }),
            None => json!({ "key": self.key, "exists": false }),
        }
    }

    /// Returns the operation that stores this list with one more element.
    fn put_with(&self, element: TxnId) -> Value {
        let elements = [&self.elements[..], &[element]].concat();
        json!({ "op": "put", "key": self.key, "value": json!(elements).to_string() })
    }
}

fn parse_rows(keys: &[String], rows: &[Value]) -> Result<Vec<List>, Failure> {
    keys.iter()
        .zip(rows)
        .map(|(key, row)| List::parse(key, row).ok_or_else(|| Failure::Unexpected(format!("{key} was read as {row}"))))
        .collect()
}
