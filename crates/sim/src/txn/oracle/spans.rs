//! Follows the locks on spans and the claims of moved anchors, and counts their uses.

use super::Oracle;
use crate::invariants::{CheckResult, require};
use crate::store::HostStore;
use scatter_core::group::StateMachine;
use scatter_core::ring::Key;
use scatter_core::txn::{Commit, Prepare, Step, Test, Transaction, TxnCommand, TxnId, TxnOutcome, Verdict};
use std::collections::BTreeSet;

/// The locks on spans. Outcomes do not show where a lock was divided, so each key is released once its replica shows
/// that its piece is gone.
#[derive(Default, Debug)]
pub(super) struct SpanLocks {
    /// The clients' keys that the spans of each attempt cover.
    covered: BTreeSet<(Key, TxnId)>,
    /// The attempts of which a `Resolve` was applied while they covered a key.
    resolved: BTreeSet<TxnId>,
}

/// Returns the invariant that a wrong result of this transaction violates.
pub(super) fn invariant_of(transaction: &Transaction) -> u32 {
    if has_ranges(transaction) { 155 } else { 79 }
}

fn has_ranges(transaction: &Transaction) -> bool {
    transaction.conditions.iter().any(|(_, test)| matches!(test, Test::Range { .. }))
}

impl Oracle {
    /// Notes an applied command. `keys` are those of the clients.
    pub(super) fn follow_spans_and_claims(&mut self, command: &TxnCommand, outcome: &TxnOutcome, keys: &[Key]) {
        match (command, outcome) {
            (TxnCommand::Prepare { prepare }, TxnOutcome::Prepared { .. }) => self.cover(prepare, keys),
            (TxnCommand::Claim { prepare, .. }, TxnOutcome::Prepared { .. }) => {
                let invocation = self.attempts[&prepare.id];
                self.claims.entry(self.invocations[invocation].original.unwrap_or(invocation)).or_insert(invocation);
                self.counts.count("claims", 1);
            }
            (TxnCommand::Resolve { id, keys, .. }, TxnOutcome::Resolved { remaining }) => {
                if self.spans.covered.iter().any(|(_, holder)| holder == id) {
                    self.spans.resolved.insert(*id);
                }
                self.counts.count("rests of divided locks", remaining.iter().filter(|it| !keys.contains(it)).count());
            }
            (TxnCommand::Commit { commit }, TxnOutcome::Decided { verdict }) => self.count_commit(commit, verdict),
            (_, TxnOutcome::Anchored { .. }) => self.counts.count("followed anchors", 1),
            (_, TxnOutcome::Divide { .. }) => self.counts.count("ranges divided by a group", 1),
            _ => {}
        }
    }

    /// Returns true if another attempt has a span over a key of `prepare`, or an intent in one of its spans.
    pub(super) fn has_span_conflict(&self, prepare: &Prepare) -> bool {
        let spans = || prepare.part.steps.iter().filter_map(Step::span);
        self.spans.covered.iter().any(|(key, id)| *id != prepare.id && prepare.part.keys().any(|own| own == key))
            || self.locks.iter().any(|(key, id)| *id != prepare.id && spans().any(|span| span.contains(key)))
    }

    /// Looks up the locks on spans in an up-to-date replica. I155: only a `Resolve` of its attempt ends such a lock.
    pub(super) fn compare_spans(&mut self, machine: &StateMachine<HostStore>) -> CheckResult {
        let table = machine.transactions();
        let is_gone = |(key, id): &(Key, TxnId)| {
            machine.state().serves(&key.position().0)
                && !table.span_locks().any(|lock| lock.id == *id && lock.span.contains(key))
        };
        for (key, id) in self.spans.covered.extract_if(.., is_gone) {
            require(155, self.spans.resolved.contains(&id), || format!("the span of {id:?} has lost {key:?}"))?;
            // A `Resolve` that follows a divided lock also removes an intent that it does not name.
            if !table.intents().any(|intent| intent.id == id && intent.key == key) {
                self.locks.remove(&(key, id));
            }
        }
        Ok(())
    }

    fn cover(&mut self, prepare: &Prepare, keys: &[Key]) {
        let conditions = &self.invocations[self.attempts[&prepare.id]].transaction.conditions;
        for (index, span) in prepare.part.steps.iter().filter_map(|step| Some((step.index, step.span()?))) {
            self.counts.count("pieces of divided ranges", usize::from(span.start != conditions[usize::from(index)].0));
            self.spans.covered.extend(keys.iter().filter(|key| span.contains(key)).map(|it| (it.clone(), prepare.id)));
        }
    }

    fn count_commit(&mut self, commit: &Commit, verdict: &Verdict) {
        let (transaction, counts) = (&self.invocations[self.attempts[&commit.id]].transaction, &mut self.counts);
        counts.count("commits at moved anchors", usize::from(transaction.anchor() != Some(&commit.anchor)));
        let is_scan = transaction.is_read_only() && has_ranges(transaction);
        counts.count("read-only transactions with ranges", usize::from(is_scan));
        for (index, (key, test)) in (0_u16..).zip(&transaction.conditions) {
            let Some((span, contents)) = test.range(key) else { continue };
            let name = match verdict.failed {
                Some(failed) if failed == index => "false range conditions",
                Some(_) => continue,
                None if contents.keys == 0 => "true conditions on empty ranges",
                None => "true conditions on unchanged ranges",
            };
            counts.count(name, 1);
            let inside = transaction.then.iter().filter(|(key, action)| action.writes() && span.contains(key));
            counts.count("writes inside own ranges", if verdict.failed.is_none() { inside.count() } else { 0 });
        }
    }
}
