//! The meaning of transactions and plain writes on a single map. This code shares no logic with the core.

use bytes::Bytes;
use scatter_core::attributes::{Attributes, Lifetime, OnEnd};
use scatter_core::command::{Condition, Operation, Outcome, Write};
use scatter_core::ring::Key;
use scatter_core::scan;
use scatter_core::time::LogTime;
use scatter_core::txn::{
    Action, Branch, Contents, KeyRow, OpError, OpErrorKind, OpResult, Span, Test, Transaction, TxnFailure, TxnResult,
};
use scatter_core::types::Version;
use std::collections::BTreeMap;

/// The end of a transaction, as its client sees it.
pub(super) type Ending = Result<TxnResult, TxnFailure>;

/// The contents of the store.
pub(super) type Rows = BTreeMap<Key, KeyRow>;

/// A write: the key, the write's version, and the new row or `None` for a delete.
pub(super) type Change = (Key, Version, Option<KeyRow>);

/// Returns a row without clock readings. The specification knows only whether a key has a time-to-live.
/// [`super::deadlines`] checks the remaining time.
pub(super) fn row(version: Version, value: Bytes, ttl_ms: Option<u64>) -> KeyRow {
    KeyRow { version, modified: LogTime(0), ttl_ms: ttl_ms.map(|_| 1), value, attributes: Attributes::default() }
}

/// Returns the rows of a page or a snapshot, without clock readings. An omitted value is empty.
pub(super) fn listed_rows(rows: &scan::Rows) -> impl Iterator<Item = (Key, KeyRow)> {
    rows.with_attributes().map(|(it, attributes)| {
        let key = Key::new(it.key.to_vec()).expect("stored keys are valid");
        (key, KeyRow { attributes, ..row(it.version, it.value.unwrap_or_default().to_vec().into(), it.ttl_ms) })
    })
}

/// Removes the clock readings from a result.
pub(super) fn comparable(result: OpResult) -> OpResult {
    let OpResult::Got { row: Some(it) } = result else { return result };
    let it = KeyRow { attributes: it.attributes, ..row(it.version, it.value, it.ttl_ms) };
    OpResult::Got { row: Some(it) }
}

fn without_session(row: KeyRow) -> KeyRow {
    KeyRow { attributes: Attributes::new(row.attributes.created(), meta_of(Some(&row)), None), ..row }
}

/// Returns the row that a cut has for a key that outlives its session, or has none.
pub(super) fn in_cut(row: KeyRow, on_end: Option<OnEnd>) -> KeyRow {
    if on_end.and_then(OnEnd::ttl_ms).is_none() {
        return without_session(row);
    }
    KeyRow { ttl_ms: Some(1), attributes: row.attributes.with_on_end(on_end), ..row }
}

/// Returns the row of a key that has outlived its session.
pub(super) fn released(before: &KeyRow, on_end: OnEnd, version: Version) -> KeyRow {
    let attributes = Attributes::new(Some(created(before)), meta_of(Some(before)), None);
    KeyRow { attributes, ..row(version, before.value.clone(), (on_end != OnEnd::Keep).then_some(1)) }
}

fn created(row: &KeyRow) -> Version {
    row.attributes.created().unwrap_or(row.version)
}

pub(super) fn meta_of(row: Option<&KeyRow>) -> Bytes {
    row.map(|row| Bytes::copy_from_slice(row.attributes.meta())).unwrap_or_default()
}

pub(super) fn number(row: Option<&KeyRow>) -> Option<i64> {
    row.map_or(Some(0), |row| String::from_utf8_lossy(&row.value).parse().ok())
}

pub(super) fn contents_of(rows: &Rows, span: &Span) -> Contents {
    let mut contents = Contents::default();
    let inside = rows.iter().filter(|(key, _)| span.start <= **key && **key < span.end);
    inside.for_each(|(key, row)| contents.include(key.bytes(), row.version));
    contents
}

fn passes(rows: &Rows, key: &Key, test: &Test) -> bool {
    let row = rows.get(key);
    match test {
        Test::Range { end, contents } => contents_of(rows, &Span { start: key.clone(), end: end.clone() }) == *contents,
        Test::Version { version } => row.map(|row| row.version) == Some(*version),
        Test::Exists { exists } => row.is_some() == *exists,
        Test::Value { value } => row.map(|row| &row.value) == Some(value),
        Test::Meta { meta } => meta_of(row) == meta,
        Test::AtLeast { bound } => number(row).is_some_and(|number| number >= *bound),
        Test::AtMost { bound } => number(row).is_some_and(|number| number <= *bound),
    }
}

/// Returns the result and the writes of a transaction that commits with `version`.
pub(super) fn run_transaction(rows: &Rows, transaction: &Transaction, version: Version) -> (Ending, Vec<Change>) {
    let failed = transaction.conditions.iter().position(|(key, test)| !passes(rows, key, test));
    let (branch, operations) =
        if failed.is_none() { (Branch::Then, &transaction.then) } else { (Branch::Else, &transaction.otherwise) };
    let (mut results, mut changes) = (Vec::new(), Vec::new());
    for (index, (key, action)) in (0..).zip(operations) {
        let before = rows.get(key);
        let fail = |kind| (Err(TxnFailure::Operation(branch, OpError { index, kind })), Vec::new());
        let put = |value: &Bytes, ttl_ms, attributes| {
            let after = KeyRow { attributes, ..row(version, value.clone(), ttl_ms) };
            (OpResult::Bound { created: before.is_none() }, Some(after))
        };
        let (result, after) = match action {
            Action::Get => {
                results.push(OpResult::Got { row: before.cloned() });
                continue;
            }
            Action::Put { value, ttl_ms } => (OpResult::Put, Some(row(version, value.clone(), *ttl_ms))),
            Action::BoundPut { value, session, .. } => {
                put(value, None, Attributes::new(None, Bytes::new(), Some(*session)))
            }
            Action::ExtendedPut { value, meta, lifetime } => {
                let (ttl_ms, session) = match *lifetime {
                    Lifetime::Unbound { ttl_ms } => (ttl_ms, None),
                    Lifetime::Bound { session, .. } => (None, Some(session)),
                    Lifetime::Retained => (None, before.and_then(|row| row.attributes.session())),
                };
                put(value, ttl_ms, Attributes::new(before.map(created), meta.clone(), session))
            }
            Action::Delete => (OpResult::Deleted { existed: before.is_some() }, None),
            Action::Add { by, ttl_ms } => {
                let Some(number) = number(before) else { return fail(OpErrorKind::NotANumber) };
                let Some(number) = number.checked_add(*by) else { return fail(OpErrorKind::Overflow) };
                let ttl_ms = before.map_or(*ttl_ms, |before| before.ttl_ms);
                (OpResult::Added { number }, Some(row(version, number.to_string().into(), ttl_ms)))
            }
        };
        results.push(result);
        changes.push((key.clone(), version, after));
    }
    let (failed, version) = (failed.map(|index| index as u16), (!changes.is_empty()).then_some(version));
    (Ok(TxnResult { failed, version, results, replayed: false }), changes)
}

/// Returns the result that a repeat under the same idempotency key receives.
pub(super) fn replayed(ending: Ending) -> Ending {
    let omit = |result| if matches!(result, OpResult::Got { .. }) { OpResult::Omitted } else { result };
    ending.map(|it| TxnResult { replayed: true, results: it.results.into_iter().map(omit).collect(), ..it })
}

/// Returns the writes of a put, delete or batch, or `None` if the operation cannot have this outcome.
pub(super) fn run_write(rows: &Rows, operation: &Operation, outcome: &Outcome) -> Option<Vec<Change>> {
    let conditions = match operation {
        Operation::Put { key, condition, .. } | Operation::Delete { key, condition } => vec![(key.clone(), *condition)],
        Operation::Batch { conditions, .. } => conditions.clone(),
    };
    for (index, (key, condition)) in (0..).zip(conditions) {
        let current = rows.get(&key).map(|row| row.version);
        let holds = match condition {
            Condition::Always => true,
            Condition::VersionIs { version } => current == Some(version),
            Condition::Exists => current.is_some(),
            Condition::Absent => current.is_none(),
        };
        if !holds {
            return (*outcome == Outcome::ConditionFailed { index, current }).then(Vec::new);
        }
    }
    let is_possible = match (operation, outcome) {
        (Operation::Put { key, .. }, Outcome::Written { created, .. }) => *created != rows.contains_key(key),
        (Operation::Delete { key, .. }, Outcome::Deleted { .. }) => rows.contains_key(key),
        (Operation::Delete { key, .. }, Outcome::NotFound) => !rows.contains_key(key),
        (Operation::Batch { writes, .. }, Outcome::BatchWritten { versions }) => writes.len() == versions.len(),
        _ => false,
    };
    is_possible.then(|| changes_of(operation, outcome))
}

/// Returns the writes that the outcome of a put, delete or batch reports.
pub(super) fn changes_of(operation: &Operation, outcome: &Outcome) -> Vec<Change> {
    let put = |key: &Key, version, value: &Bytes, ttl| (key.clone(), version, Some(row(version, value.clone(), ttl)));
    match (operation, outcome) {
        (Operation::Put { key, value, ttl_ms, .. }, Outcome::Written { version, .. }) => {
            vec![put(key, *version, value, *ttl_ms)]
        }
        (Operation::Delete { key, .. }, Outcome::Deleted { version }) => vec![(key.clone(), *version, None)],
        (Operation::Batch { writes, .. }, Outcome::BatchWritten { versions }) => {
            let changes = writes.iter().zip(versions).map(|(write, version)| match write {
                Write::Put { key, value, ttl_ms } => put(key, *version, value, *ttl_ms),
                Write::Delete { key } => (key.clone(), *version, None),
            });
            changes.collect()
        }
        _ => Vec::new(),
    }
}
