//! The linearizability checker.
//!
//! Keys are independent unless a batch connects them, so the checker partitions the history into connected components.
//! For each component it searches for an order of operations that respects real time and explains every response.
//!
//! Versions keep the search small. They increase with every change of a key, so all changes with an observed version
//! have only one possible order. Only unobserved changes (unknown outcomes and expiry) leave a choice.
//!
//! Cheaper checks run before the search:
//! - Each (key, version) has one value.
//! - Each value has one version. This detects a write that was applied twice.
//! - No read returns a value that was never written, whose write was rejected, or whose write was invoked later.

mod model;
mod search;

use crate::history::{Change, End, KeyIndex, Operation, Request, Response, Time, ValueId, VersionNumber};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of search states visited for one component, that is, one set of keys connected by batch writes.
const SEARCH_LIMIT: usize = 1_000_000;

/// The reason why a history is not linearizable. Operations are included as printable text.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Violation {
    /// One version of a key was seen with two values.
    #[error("key {key} version {version} has two values, {first} and {second}")]
    TwoValues {
        /// The key.
        key: KeyIndex,
        /// The version.
        version: VersionNumber,
        /// The first value observed.
        first: ValueId,
        /// The conflicting value.
        second: ValueId,
    },
    /// One write was observed with two versions, so it was applied twice.
    #[error("value {value} of key {key} was written twice, as versions {first} and {second}")]
    WrittenTwice {
        /// The key.
        key: KeyIndex,
        /// The value.
        value: ValueId,
        /// The first version observed.
        first: VersionNumber,
        /// The conflicting version.
        second: VersionNumber,
    },
    /// A read returned a value that was never written to that key.
    #[error("key {key} had value {value}, which was never written: {read}")]
    Phantom {
        /// The key.
        key: KeyIndex,
        /// The value.
        value: ValueId,
        /// The read that returned the value.
        read: String,
    },
    /// A write took effect although it was reported as not applied.
    #[error("a rejected write took effect: {write}; seen by: {read}")]
    RefusedButApplied {
        /// The write.
        write: String,
        /// The read that observed the write.
        read: String,
    },
    /// A read returned a value before its write was invoked.
    #[error("a value was read before its write was invoked: {write}; seen by: {read}")]
    Future {
        /// The write.
        write: String,
        /// The read that observed the write.
        read: String,
    },
    /// No order of the operations explains the responses.
    #[error("keys {keys:?} are not linearizable; after {done} operations, none of these can come next:\n{stuck}")]
    NoOrder {
        /// The keys of the component.
        keys: Vec<KeyIndex>,
        /// The length of the longest sequence of operations that could be linearized.
        done: usize,
        /// The state of the keys after the longest sequence that could be linearized. The following lines each show one
        /// operation whose version is close to the versions in that state.
        stuck: String,
    },
    /// The search exceeded its limit. This counts as a failure, because the search visits few states if the history is
    /// correct.
    #[error("the search over keys {keys:?} was aborted after {limit} states; last stuck at:\n{stuck}")]
    GivenUp {
        /// The keys of the component.
        keys: Vec<KeyIndex>,
        /// The maximum number of search states.
        limit: usize,
        /// As in [`Violation::NoOrder`].
        stuck: String,
    },
}

/// The key, version and value of an applied put.
pub type Applied = (KeyIndex, VersionNumber, ValueId);

/// Checks that a history is linearizable.
///
/// Timestamps must reflect the order of events. An operation that is invoked exactly when another returns counts as the
/// later one.
///
/// # Errors
/// The first violation found.
pub fn check(history: &[Operation]) -> Result<(), Violation> {
    search_all(history, &Facts::gather(history)?)
}

/// Like [`check`], but also uses `applied`, the list of all puts that the cluster applied.
///
/// An unanswered put takes its version from the list. If it is not listed, it never happened. The list can only make
/// the check stricter.
///
/// # Errors
/// The first violation found.
pub fn check_with_applied(history: &[Operation], applied: &[Applied]) -> Result<(), Violation> {
    let mut facts = Facts::gather(history)?;
    facts.complete = true;
    for (key, version, value) in applied {
        facts.note(*key, *version, *value)?;
    }
    search_all(history, &facts)
}

fn search_all(history: &[Operation], facts: &Facts) -> Result<(), Violation> {
    for component in components(history) {
        search::check(history, &component, facts, SEARCH_LIMIT)?;
    }
    Ok(())
}

/// Checks stale reads. They may return old values, but only values that were written.
///
/// # Errors
/// The first violation found.
pub fn check_stale(history: &[Operation], stale: &[Applied]) -> Result<(), Violation> {
    let reads: Vec<Operation> = stale
        .iter()
        .map(|(key, version, value)| Operation {
            client: 0,
            invoked: 0,
            request: Request::Read(*key),
            end: End::Answered(Time::MAX, Response::Value { version: *version, value: *value }),
        })
        .collect();
    let all: Vec<Operation> = history.iter().cloned().chain(reads).collect();
    Facts::gather(&all).map(|_| ())
}

/// The observed mapping between written values and versions.
#[derive(Default)]
struct Facts {
    /// The version under which a write of (key, value) was seen.
    versions: BTreeMap<(KeyIndex, ValueId), VersionNumber>,
    /// The value seen at (key, version).
    values: BTreeMap<(KeyIndex, VersionNumber), ValueId>,
    /// True if all applied puts are known, so a put without a version was never applied.
    complete: bool,
}

impl Facts {
    fn gather(history: &[Operation]) -> Result<Self, Violation> {
        let mut writers = BTreeMap::new();
        for operation in history {
            for (key, change) in operation.request.changes() {
                if let Change::Put { value, .. } = change {
                    writers.insert((key, value), operation);
                }
            }
        }
        let mut facts = Self::default();
        for operation in history {
            facts.learn(operation, &writers)?;
        }
        Ok(facts)
    }

    fn learn(
        &mut self,
        operation: &Operation,
        writers: &BTreeMap<(KeyIndex, ValueId), &Operation>,
    ) -> Result<(), Violation> {
        let Some(response) = operation.response() else { return Ok(()) };
        match (response, &operation.request) {
            (Response::Value { version, value }, Request::Read(key)) => {
                let Some(write) = writers.get(&(*key, *value)) else {
                    return Err(Violation::Phantom { key: *key, value: *value, read: operation.to_string() });
                };
                let (write, read) = (*write, operation);
                if write.end == End::NotApplied {
                    return Err(Violation::RefusedButApplied { write: write.to_string(), read: read.to_string() });
                }
                if write.invoked >= read.returned() {
                    return Err(Violation::Future { write: write.to_string(), read: read.to_string() });
                }
                self.note(*key, *version, *value)
            }
            (Response::Written { version, .. }, Request::Single(key, _, Change::Put { value, .. })) => {
                self.note(*key, *version, *value)
            }
            (Response::BatchWritten { versions }, Request::Batch { changes, .. }) => {
                changes.iter().zip(versions).try_for_each(|((key, change), version)| match change {
                    Change::Put { value, .. } => self.note(*key, *version, *value),
                    Change::Delete => Ok(()),
                })
            }
            _ => Ok(()),
        }
    }

    fn note(&mut self, key: KeyIndex, version: VersionNumber, value: ValueId) -> Result<(), Violation> {
        let first = *self.values.entry((key, version)).or_insert(value);
        if first != value {
            return Err(Violation::TwoValues { key, version, first, second: value });
        }
        let first = *self.versions.entry((key, value)).or_insert(version);
        if first != version {
            return Err(Violation::WrittenTwice { key, value, first, second: version });
        }
        Ok(())
    }
}

/// Partitions the keys into connected components, where two keys are connected if one batch accesses both. Each
/// component is sorted.
fn components(history: &[Operation]) -> Vec<Vec<KeyIndex>> {
    let mut root: BTreeMap<KeyIndex, KeyIndex> = BTreeMap::new();
    fn find(root: &mut BTreeMap<KeyIndex, KeyIndex>, key: KeyIndex) -> KeyIndex {
        let parent = *root.entry(key).or_insert(key);
        if parent == key {
            return key;
        }
        let top = find(root, parent);
        root.insert(key, top);
        top
    }
    for operation in history {
        let keys = operation.request.keys();
        for key in &keys {
            let (a, b) = (find(&mut root, keys[0]), find(&mut root, *key));
            root.insert(a.max(b), a.min(b));
        }
    }
    let mut groups: BTreeMap<KeyIndex, BTreeSet<KeyIndex>> = BTreeMap::new();
    for key in root.keys().copied().collect::<Vec<_>>() {
        groups.entry(find(&mut root, key)).or_default().insert(key);
    }
    groups.into_values().map(|keys| keys.into_iter().collect()).collect()
}

#[cfg(test)]
mod tests;
