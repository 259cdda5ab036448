//! Records client histories per key and checks them incrementally for linearizability, so that memory stays bounded.
//!
//! A key stays active for a fixed number of turns. A turn is one client operation, or a read followed by a conditional
//! write. After the last turn, a client reads the key, its history is checked, and a new key replaces it.
//!
//! A retired key keeps only its last value and its writes of unknown outcome. A later read is checked against this
//! remainder, which detects data loss on keys that are no longer used.

use scatter_sim::history::{Change, End, KeyIndex, Operation, Request, Response, Time, ValueId, VersionNumber};
use scatter_sim::linearizability;
use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// Maximum number of violations that are reported with their history.
const MAX_VIOLATIONS: usize = 20;

/// The histories of all active and retired keys. Clients operate on the active keys, while retired keys only await a
/// final read.
#[derive(Debug)]
pub(crate) struct Histories {
    began: Instant,
    slots: Vec<Mutex<ActiveKey>>,
    retired: Mutex<VecDeque<RetiredKey>>,
    max_retired: usize,
    turns: u32,
    next_value: AtomicU64,
    next_key: AtomicU32,
    checks: Mutex<CheckResults>,
}

/// An active key and its history.
#[derive(Debug)]
struct ActiveKey {
    key: KeyIndex,
    operations: Vec<Operation>,
    /// Turns that have not started yet.
    left: u32,
    /// Turns in progress.
    in_progress: u32,
    /// True while a client performs the read that retires the key. The key's history is checked after that read.
    closing: bool,
    /// Highest version that any client has observed.
    latest: Option<VersionNumber>,
}

/// A key that clients no longer write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RetiredKey {
    pub key: KeyIndex,
    /// The part of the key's history that later reads can still observe.
    pub operations: Vec<Operation>,
}

/// The action that a client must take on an active key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Turn {
    /// Operate on the key. The second field is the highest version of the key that any client has observed.
    Use(KeyIndex, Option<VersionNumber>),
    /// Read the key until a read succeeds, then retire the key: check its history and replace it with a new key.
    Close(KeyIndex),
    /// Skip the key, because other clients are finishing the last operations on it or retiring it.
    Wait,
}

/// Accumulated results of the linearizability checks.
#[derive(Clone, Default, Debug)]
pub(crate) struct CheckResults {
    /// Number of checked histories, each of which covers one key. A key that is checked twice counts twice.
    pub keys: u64,
    /// Number of operations in the checked histories.
    pub operations: u64,
    /// Number of checked writes with an unknown outcome.
    pub unknown: u64,
    /// Number of histories that are not linearizable.
    pub violated: u64,
    /// The first violations, each with its full history.
    pub violations: Vec<String>,
}

impl Histories {
    /// Creates `keys` active keys with `turns` turns each. A turn is one operation, or a read followed by a conditional
    /// write. At most `max_retired` retired keys are kept.
    pub(crate) fn new(keys: usize, turns: u32, max_retired: usize) -> Self {
        let histories = Self {
            began: Instant::now(),
            slots: Vec::new(),
            retired: Mutex::default(),
            max_retired,
            turns,
            next_value: AtomicU64::new(1),
            next_key: AtomicU32::new(0),
            checks: Mutex::default(),
        };
        let slots = (0..keys).map(|_| Mutex::new(histories.fresh())).collect();
        Self { slots, ..histories }
    }

    fn fresh(&self) -> ActiveKey {
        let key = self.next_key.fetch_add(1, Ordering::Relaxed);
        ActiveKey { key, operations: Vec::new(), left: self.turns, in_progress: 0, closing: false, latest: None }
    }

    /// Returns the nanoseconds since recording started.
    pub(crate) fn now(&self) -> Time {
        u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(Time::MAX)
    }

    /// Returns a unique value for a write.
    pub(crate) fn value(&self) -> ValueId {
        self.next_value.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the number of active keys.
    pub(crate) fn slots(&self) -> usize {
        self.slots.len()
    }

    fn slot(&self, slot: usize) -> MutexGuard<'_, ActiveKey> {
        locked(&self.slots[slot])
    }

    /// Starts a turn (one operation, or a read followed by a conditional write) on the active key at index `slot`, if
    /// that key has turns left.
    pub(crate) fn begin(&self, slot: usize) -> Turn {
        let mut slot = self.slot(slot);
        if slot.left > 0 {
            slot.left -= 1;
            slot.in_progress += 1;
            return Turn::Use(slot.key, slot.latest);
        }
        if slot.in_progress > 0 || slot.closing {
            return Turn::Wait;
        }
        slot.closing = true;
        Turn::Close(slot.key)
    }

    /// Adds an operation to the history of the active key at index `slot`. The client must have started a turn on that
    /// key with `begin`.
    pub(crate) fn record(&self, slot: usize, operation: Operation) {
        // A failed read does not constrain the history.
        if operation.request.is_read() && operation.response().is_none() {
            return;
        }
        let mut slot = self.slot(slot);
        slot.latest = slot.latest.max(operation.response().and_then(version_seen));
        slot.operations.push(operation);
    }

    /// Ends a turn.
    pub(crate) fn end(&self, slot: usize) {
        self.slot(slot).in_progress -= 1;
    }

    /// Lets another client retire the key. Called when a client fails to make the final read that ends the key's
    /// history.
    pub(crate) fn give_up(&self, slot: usize) {
        self.slot(slot).closing = false;
    }

    /// Checks the history of an active key with `read` as its last operation, and replaces the key with a new key.
    pub(crate) fn close(&self, slot: usize, read: Operation) {
        let ActiveKey { key, mut operations, .. } = std::mem::replace(&mut *self.slot(slot), self.fresh());
        let rest = remaining(&operations, &read);
        operations.push(read);
        self.check(key, &operations);
        locked(&self.retired).push_back(RetiredKey { key, operations: rest });
    }

    /// Removes and returns the oldest retired key, if there are more retired keys than the limit allows.
    pub(crate) fn overdue(&self) -> Option<RetiredKey> {
        let mut retired = locked(&self.retired);
        if retired.len() > self.max_retired { retired.pop_front() } else { None }
    }

    /// Requeues a retired key whose final read failed.
    pub(crate) fn put_back(&self, retired: RetiredKey) {
        locked(&self.retired).push_front(retired);
    }

    /// Removes and returns all active and retired keys for a final read. All clients must have stopped.
    pub(crate) fn drain(&self) -> Vec<RetiredKey> {
        let mut all: Vec<RetiredKey> = locked(&self.retired).drain(..).collect();
        for slot in &self.slots {
            let ActiveKey { key, operations, .. } = std::mem::replace(&mut *locked(slot), self.fresh());
            all.push(RetiredKey { key, operations });
        }
        all
    }

    /// Checks the history of one key for linearizability.
    pub(crate) fn check(&self, key: KeyIndex, history: &[Operation]) {
        let verdict = linearizability::check(history);
        let unknown = history.iter().filter(|operation| operation.end == End::Unknown).count();
        let mut checks = locked(&self.checks);
        checks.keys += 1;
        checks.operations += history.len() as u64;
        checks.unknown += unknown as u64;
        if let Err(violation) = verdict {
            checks.violated += 1;
            if checks.violations.len() < MAX_VIOLATIONS {
                let lines: Vec<String> = history.iter().map(ToString::to_string).collect();
                checks.violations.push(format!("key {key}: {violation}\nits history:\n{}", lines.join("\n")));
            }
        }
    }

    /// Returns the results of all checks so far.
    pub(crate) fn checks(&self) -> CheckResults {
        locked(&self.checks).clone()
    }
}

/// Returns the part of a history that later reads can still observe: the value that the final `read` returned, and the
/// writes of unknown outcome that may yet take effect.
fn remaining(operations: &[Operation], read: &Operation) -> Vec<Operation> {
    let mut seen: BTreeSet<ValueId> = operations.iter().filter_map(value_seen).collect();
    seen.extend(value_seen(read));
    let is_open = |operation: &&Operation| {
        operation.end == End::Unknown
            && match operation.request {
                Request::Single(_, _, Change::Put { value, .. }) => !seen.contains(&value),
                _ => true,
            }
    };
    let mut rest = Vec::new();
    if let (End::Answered(at, Response::Value { version, value }), Request::Read(key)) = (&read.end, &read.request) {
        // The earlier history has been checked, so replace it with one write that creates the value that was read.
        rest.push(Operation {
            client: read.client,
            invoked: read.invoked,
            request: Request::Single(
                *key,
                scatter_sim::history::Guard::Always,
                Change::Put { value: *value, expires: false },
            ),
            end: End::Answered(*at, Response::Written { version: *version, created: true }),
        });
    }
    rest.extend(operations.iter().filter(is_open).cloned());
    rest
}

/// Returns the value that must have been written, given the operation's response.
fn value_seen(operation: &Operation) -> Option<ValueId> {
    match (operation.response()?, &operation.request) {
        (Response::Value { value, .. }, _) => Some(*value),
        (Response::Written { .. }, Request::Single(_, _, Change::Put { value, .. })) => Some(*value),
        _ => None,
    }
}

fn version_seen(response: &Response) -> Option<VersionNumber> {
    match response {
        Response::Value { version, .. } | Response::Written { version, .. } => Some(*version),
        Response::ConditionFailed { current, .. } => *current,
        Response::Absent | Response::Deleted { .. } | Response::BatchWritten { .. } => None,
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
