//! The check of strict serializability.
//!
//! The *commit point* of a write is the moment at which any replica first applies its deciding entry. That moment lies
//! between the write's invocation and its response. The oracle executes each write on a reference map at its commit
//! point. A history is then strictly serializable if each write returns the reference's result, and each read matches
//! the reference at one moment between its invocation and its response.
//!
//! The oracle has no clock. When an entry may have expired a key, the oracle allows both states of that key until it
//! can look the key up in the replica's store.

mod entries;
mod journal;
mod ranges;
mod sessions;
mod spans;

use super::CoordinationCounts;
use super::specification::{
    Change, Ending, Rows, changes_of, comparable, in_cut, replayed, run_transaction, run_write,
};
use crate::history::Time;
use crate::invariants::{CheckResult, InvariantViolation, require};
use scatter_core::attributes::{Lifetime, OnEnd};
use scatter_core::command::{Operation, Outcome};
use scatter_core::ring::Key;
use scatter_core::scan::Scan;
use scatter_core::session::SessionId;
use scatter_core::txn::{Commit, KeyRow, OpErrorKind, Transaction, TxnFailure, TxnId, TxnResult, Verdict};
use scatter_core::types::{GroupId, Slot, Version};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// The reference map at one moment.
#[derive(Clone, Default, Debug)]
struct Reference {
    rows: Rows,
    maybe_expired: BTreeSet<Key>,
    /// The highest version of all writes so far.
    version: Version,
}

impl Reference {
    /// Returns the contents for each combination of expired keys.
    fn possibilities(&self) -> impl Iterator<Item = Rows> {
        (0..1_u32 << self.maybe_expired.len()).map(|choice| {
            let mut rows = self.rows.clone();
            for (_, key) in self.maybe_expired.iter().enumerate().filter(|(bit, _)| (choice >> bit) & 1 == 1) {
                rows.remove(key);
            }
            rows
        })
    }
}

/// One invocation of a transaction.
#[derive(Debug)]
pub(super) struct Invocation {
    pub(super) transaction: Transaction,
    /// The index of the first invocation with the same idempotency key, or `None` without such a key.
    pub(super) original: Option<usize>,
    since: Time,
    /// True if the client was told that the transaction was not applied.
    is_rejected: bool,
}

/// The execution of a transaction at its commit point.
#[derive(Debug)]
struct Execution {
    invocation: usize,
    attempt: TxnId,
    verdict: Verdict,
    /// The results that the client may receive. They differ only in keys that may have expired.
    endings: Vec<Ending>,
}

#[derive(Default, Debug)]
pub(super) struct Oracle {
    current: Reference,
    /// The earlier states, each with the time at which it ended.
    past: Vec<(Time, Reference)>,
    /// The version and attempt of each key's last write, even if that was a delete.
    last_writes: BTreeMap<Key, (Version, TxnId)>,
    pub(super) invocations: Vec<Invocation>,
    /// The invocation that each attempt belongs to.
    pub(super) attempts: BTreeMap<TxnId, usize>,
    /// The executions, by the first invocation with the same idempotency key.
    executions: BTreeMap<usize, Execution>,
    /// The outcomes of plain writes. `None` if the client was told that the write was not applied.
    writes: BTreeMap<TxnId, Option<Outcome>>,
    /// The intents that must exist, according to the outcomes of all commands.
    locks: BTreeSet<(Key, TxnId)>,
    spans: spans::SpanLocks,
    /// The first invocation that has claimed each idempotency key for a moved anchor, by the key's first invocation.
    claims: BTreeMap<usize, usize>,
    /// The number of `Expire` entries that have named each locked key since it was last prepared.
    futile_expiries: BTreeMap<Key, u32>,
    /// The last slot of each group that the oracle has processed.
    seen: BTreeMap<GroupId, Slot>,
    pub(super) journal: journal::Journal,
    pub(super) counts: CoordinationCounts,
    sessions: BTreeMap<SessionId, sessions::Life>,
    /// The highest version floor that was acknowledged.
    pub(super) floor: Version,
    /// The highest index that a read of each range has returned.
    indexes: Vec<(Scan, Version)>,
    /// The moment of each key's last change.
    changed_at: BTreeMap<Key, usize>,
    /// True once unsafe recovery may lose decided entries. The oracle then checks nothing.
    pub(super) is_suspended: bool,
}

impl Oracle {
    pub(super) const fn rows(&self) -> &Rows {
        &self.current.rows
    }

    /// Records the start of a transaction, and returns the index of the invocation.
    pub(super) fn invoke(&mut self, transaction: Transaction, original: Option<usize>, since: Time) -> usize {
        self.invocations.push(Invocation { transaction, original, since, is_rejected: false });
        self.invocations.len() - 1
    }

    /// I79: a read matches the reference at one moment since `since`.
    pub(super) fn check_read(
        &self,
        since: Time,
        matches: impl Fn(&Rows) -> bool,
        read: impl FnOnce() -> String,
    ) -> CheckResult {
        let past = self.past.iter().rev().take_while(|(end, _)| *end >= since).map(|(_, state)| state);
        let mut states = [&self.current].into_iter().chain(past).flat_map(Reference::possibilities);
        require(79, self.is_suspended || states.any(|rows| matches(&rows)), || {
            format!("no state since {since} ns explains {}; the last is {:?}", read(), self.current)
        })
    }

    /// Returns the number of the current state.
    pub(super) const fn moment(&self) -> usize {
        self.past.len()
    }

    fn state(&self, moment: usize) -> &Reference {
        self.past.get(moment).map_or(&self.current, |(_, state)| state)
    }

    /// Returns the highest version of all writes so far.
    pub(super) const fn version(&self) -> Version {
        self.current.version
    }

    /// I86: a cut equals the reference at one of `moments`, without the keys that end with their session.
    /// I87: no earlier write has a version above the cut's.
    pub(super) fn check_cut(&self, moments: RangeInclusive<usize>, rows: &Rows, version: Version) -> CheckResult {
        let state = |moment| self.state(moment);
        let expected = |(key, row): (Key, KeyRow)| {
            let on_end = self.journal.on_end(&key, row.version);
            (on_end != Some(OnEnd::Delete)).then(|| (key, in_cut(row, on_end)))
        };
        let is_equal = |all: Rows| all.into_iter().filter_map(expected).eq(rows.clone());
        let Some(matching) = moments.clone().map(state).find(|it| it.possibilities().any(is_equal)) else {
            let first = state(*moments.start());
            return require(86, false, || format!("no state in {moments:?} equals {rows:?}; the first is {first:?}"));
        };
        require(87, matching.version <= version, || format!("a cut has version {version} after {}", matching.version))
    }

    /// I86: a range cut equals the reference's keys in `scan` at one of `moments`.
    pub(super) fn check_range_cut(&self, moments: RangeInclusive<usize>, rows: &Rows, scan: &Scan) -> CheckResult {
        let bare = |(key, row): (Key, KeyRow)| (key, KeyRow { attributes: row.attributes.with_on_end(None), ..row });
        let is_equal = |all: Rows| {
            all.into_iter().filter(|(key, _)| scan.contains(key)).map(bare).eq(rows.clone().into_iter().map(bare))
        };
        let is_found = moments.clone().any(|moment| self.state(moment).possibilities().any(is_equal));
        require(86, is_found, || format!("no state in {moments:?} has {rows:?} in {scan:?}"))
    }

    /// I79: a client receives the reference's result. I80: a rejected transaction was not applied.
    pub(super) fn check_ending(&mut self, index: usize, ending: Ending) -> CheckResult {
        if self.is_suspended || ending == Err(TxnFailure::Unknown) {
            return Ok(());
        }
        let ending = comparable_ending(ending);
        let has_result = matches!(ending, Ok(_) | Err(TxnFailure::Operation(..)));
        self.invocations[index].is_rejected = !has_result;
        let Invocation { transaction, original, since, .. } = &self.invocations[index];
        let execution = self.executions.get(&original.unwrap_or(index));
        let text = || format!("the result {ending:?} of {transaction:?}, which was executed as {execution:?}");
        let is_same = |it: &Execution| self.invocations[it.invocation].transaction == *transaction;
        if ending == Err(TxnFailure::IdempotencyMismatch) {
            // A claim binds the idempotency key to its transaction, even if that never commits.
            let claim = self.claims.get(&original.unwrap_or(index));
            let owner = execution.map(|it| &it.invocation).or(claim);
            return require(80, owner.is_some_and(|it| self.invocations[*it].transaction != *transaction), text);
        }
        if ending == Err(TxnFailure::SessionNotFound) {
            require(97, transaction.session().is_some_and(|id| self.has_ended(id)), text)?;
        }
        if !has_result {
            return require(80, execution.is_none_or(|it| it.invocation != index), text);
        }
        if transaction.is_read_only() {
            let checked = self.check_read(*since, |rows| self.run(rows, transaction, Version(0)).0 == ending, text);
            return checked.map_err(|it| InvariantViolation { number: spans::invariant_of(transaction), ..it });
        }
        let explains = |it: &Execution| {
            let mut endings = it.endings.iter().cloned();
            is_same(it) && endings.any(|own| ending == if it.invocation == index { own } else { replayed(own) })
        };
        require(79, execution.is_some_and(explains), text)
    }

    /// I80: a plain write's client receives its outcome, or `None` only if the write was not applied.
    pub(super) fn check_write_ending(&mut self, id: TxnId, outcome: Option<&Outcome>) -> CheckResult {
        let known = self.writes.entry(id).or_default().as_ref();
        require(80, self.is_suspended || known == outcome, || format!("{id:?} was {known:?}, but returns {outcome:?}"))
    }

    fn run(&self, rows: &Rows, transaction: &Transaction, version: Version) -> (Ending, Vec<Change>) {
        let (ending, changes) = run_transaction(rows, transaction, version);
        (comparable_ending(ending), changes)
    }

    /// Executes a transaction at its commit point. I155: its range conditions are judged by the contents at that point.
    fn commit(&mut self, commit: &Commit, verdict: &Verdict, now: Time) -> CheckResult {
        let (attempt, invocation) = (commit.id, self.attempts[&commit.id]);
        let Invocation { transaction, original, is_rejected, since } = &self.invocations[invocation];
        let binds_again = verdict.error.is_some_and(|error| error.kind == OpErrorKind::PermitRevoked);
        if verdict.replayed || binds_again || transaction.is_read_only() {
            return Ok(());
        }
        let original = original.unwrap_or(invocation);
        if let Some(first) = self.executions.get(&original) {
            return require(80, first.attempt == attempt && first.verdict == *verdict, || {
                format!("{attempt:?} is decided as {verdict:?} after {first:?}")
            });
        }
        require(80, !is_rejected, || format!("{attempt:?} commits after it was reported as not applied"))?;
        let runs = self.current.possibilities().map(|rows| self.run(&rows, transaction, verdict.version));
        let (endings, mut changes): (Vec<_>, Vec<_>) = runs.filter(|(ending, _)| agrees(ending, verdict)).unzip();
        require(spans::invariant_of(transaction), !endings.is_empty(), || {
            format!("{attempt:?} decides {transaction:?} as {verdict:?} in the state {:?}", self.current)
        })?;
        self.executions.insert(original, Execution { invocation, attempt, verdict: verdict.clone(), endings });
        let branch = if verdict.failed.is_none() { &transaction.then } else { &transaction.otherwise };
        let mut bound = BTreeMap::new();
        for (key, action) in branch.iter().filter(|_| verdict.error.is_none()) {
            match action.lifetime() {
                Some(Lifetime::Bound { session, on_end, .. }) => {
                    self.check_bound_put(key, session, *since)?;
                    bound.insert(key.clone(), on_end);
                }
                Some(Lifetime::Retained) if let Some(on_end) = self.on_end_of(key) => {
                    self.counts.count("retained bindings", 1);
                    bound.insert(key.clone(), on_end);
                }
                _ => {}
            }
        }
        self.change(attempt, changes.swap_remove(0), &bound, &commit.prepared.concat(), now)
    }

    /// Executes a plain write at its commit point.
    fn write(&mut self, id: TxnId, operation: &Operation, outcome: &Outcome, now: Time) -> CheckResult {
        if let Some(known) = self.writes.insert(id, Some(outcome.clone())) {
            return require(80, known.as_ref() == Some(outcome), || format!("{id:?} was {known:?}, now {outcome:?}"));
        }
        let changes = self.current.possibilities().find_map(|rows| run_write(&rows, operation, outcome));
        require(79, changes.is_some(), || format!("{operation:?} is {outcome:?} in the state {:?}", self.current))?;
        self.change(id, changes.unwrap_or_default(), &BTreeMap::new(), &[], now)
    }

    /// Copies a write of the [workload](crate::workload) to the reference, because a cut contains those keys too. The
    /// linearizability checker checks the outcome. A repeated write reports its old versions and changes nothing.
    fn copy_write(&mut self, id: TxnId, operation: &Operation, outcome: &Outcome, now: Time) -> CheckResult {
        let mut changes = changes_of(operation, outcome);
        changes.retain(|(key, version, _)| self.last_writes.get(key).is_none_or(|(last, _)| last < version));
        self.change(id, changes, &BTreeMap::new(), &[], now)
    }

    /// Applies writes to the reference. Later commands store the writes of the `prepared` keys.
    /// I8: the versions of a key rise. I87: they are above the floor. I106: they are above the indexes of their ranges.
    fn change(
        &mut self,
        id: TxnId,
        changes: Vec<Change>,
        bound: &BTreeMap<Key, OnEnd>,
        prepared: &[Key],
        now: Time,
    ) -> CheckResult {
        self.end_state(now);
        let writes = Vec::from_iter(changes.iter().map(|(key, version, _)| (key.clone(), *version)));
        let direct = changes.iter().filter(|(key, ..)| !prepared.contains(key));
        let direct = direct.map(|(key, version, _)| (key.clone(), *version)).collect();
        for (key, version, row) in changes {
            let last = self.last_writes.insert(key.clone(), (version, id)).map(|(last, _)| last);
            require(8, last < Some(version), || format!("{key:?} gets version {version} after {last:?}"))?;
            require(87, self.floor < version, || format!("{key:?} gets version {version}, below {}", self.floor))?;
            let index = self.indexes.iter().find(|(scan, index)| version <= *index && scan.contains(&key));
            require(106, index.is_none(), || format!("{key:?} gets version {version} after the index {index:?}"))?;
            if row.is_some() || self.rows().contains_key(&key) {
                self.changed_at.insert(key.clone(), self.moment());
            }
            self.current.version = self.current.version.max(version);
            self.current.maybe_expired.remove(&key);
            if let Some(row) = row {
                self.journal.put(&key, row.clone(), bound.get(&key).copied(), now);
                self.current.rows.insert(key, row);
            } else {
                self.journal.delete(&key, version, now);
                self.current.rows.remove(&key);
            }
        }
        self.journal.tie(direct);
        self.journal.note_transaction(&writes);
        Ok(())
    }

    fn end_state(&mut self, now: Time) {
        self.past.push((now, self.current.clone()));
    }
}

fn comparable_ending(ending: Ending) -> Ending {
    ending.map(|it| TxnResult { results: it.results.into_iter().map(comparable).collect(), ..it })
}

/// Returns true if a verdict says nothing that contradicts `ending`.
fn agrees(ending: &Ending, verdict: &Verdict) -> bool {
    match (ending, verdict.decode_results()) {
        (Ok(TxnResult { failed, results, .. }), Ok(known)) => {
            (verdict.failed, verdict.error) == (*failed, None)
                && known.into_iter().all(|(at, result)| results.get(usize::from(at)) == Some(&comparable(result)))
        }
        (Err(TxnFailure::Operation(_, error)), _) => verdict.error == Some(*error),
        _ => false,
    }
}
