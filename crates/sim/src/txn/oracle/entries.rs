//! Feeds newly applied entries to the oracle, and compares the stored data with the reference.

use super::Oracle;
use crate::history::Time;
use crate::invariants::{CheckResult, is_recorded, require};
use crate::store::HostStore;
use crate::world::World;
use bytes::Bytes;
use scatter_core::applier::{AppliedEntry, ApplyOutput};
use scatter_core::attributes::OnEnd;
use scatter_core::codec::Decode;
use scatter_core::command::{Command, CommandOutcome};
use scatter_core::entry::EntryKind;
use scatter_core::group::Expiry;
use scatter_core::ring::Key;
use scatter_core::txn::{MAX_INLINE_BYTES, TxnCommand, TxnOutcome};
use scatter_core::types::GroupId;
use std::collections::BTreeSet;

/// The maximum size of a verdict's results: the inline rows, and the few other results of a generated transaction.
const MAX_VERDICT_BYTES: usize = MAX_INLINE_BYTES + 256;

/// The maximum number of `Expire` entries for a key while it stays locked. Each new leader may propose some.
const MAX_FUTILE_EXPIRIES: u32 = 50;

impl World {
    /// Processes the entries that no replica has applied before.
    pub(in crate::txn) fn observe_entries(&mut self, host: usize, output: &ApplyOutput) -> CheckResult {
        let mut advanced = BTreeSet::new();
        for AppliedEntry { group, slot, entry, outcomes } in &output.entries {
            let oracle = &mut self.txn.oracle;
            if oracle.is_suspended || oracle.seen.get(group) >= Some(slot) {
                continue;
            }
            oracle.seen.insert(*group, *slot);
            advanced.insert(*group);
            if entry.kind == EntryKind::Expire {
                let due = Vec::from_all(entry.body.clone()).unwrap_or_default();
                oracle.expire(due, self.now)?;
            } else if entry.kind == EntryKind::Commands {
                let commands = Vec::<Bytes>::from_all(entry.body.clone()).unwrap_or_default();
                for (command, outcome) in commands.into_iter().zip(outcomes) {
                    self.observe_command(host, *group, command, outcome)?;
                }
            }
        }
        advanced.into_iter().try_for_each(|group| self.compare_with_reference(host, group))
    }

    fn observe_command(&mut self, host: usize, group: GroupId, bytes: Bytes, outcome: &CommandOutcome) -> CheckResult {
        if let Ok(command) = TxnCommand::from_all(bytes.clone()) {
            self.note([50, group.0, 0], || format!("group {group} applies {command:?}: {outcome:?}"));
            if self.plan.has_spans()
                && let CommandOutcome::Txn(outcome) = outcome
            {
                self.txn.oracle.follow_spans_and_claims(&command, outcome, &self.txn.keys);
            }
            return self.txn.oracle.on_command(command, outcome, &self.hosts[host].disk.store, self.now);
        }
        if let (Ok(Command { lane: Some(id), operation, .. }), CommandOutcome::Write(outcome)) =
            (Command::from_all(bytes), outcome)
            && is_recorded(outcome)
        {
            if operation.keys().into_iter().any(|key| self.txn.keys.contains(key)) {
                self.note([50, group.0, 1], || format!("group {group} applies {operation:?}: {outcome:?}"));
                return self.txn.oracle.write(id, &operation, outcome, self.now);
            }
            if self.plan.has_cuts() || self.plan.coordination.is_some() {
                return self.txn.oracle.copy_write(id, &operation, outcome, self.now);
            }
        }
        Ok(())
    }

    /// I81: an up-to-date replica stores the reference's values, except for committed writes that are still intents.
    pub(in crate::txn) fn compare_with_reference(&mut self, host: usize, group: GroupId) -> CheckResult {
        let Some(process) = &self.hosts[host].process else { return Ok(()) };
        let is_live = !self.txn.oracle.is_suspended && self.groups().contains(&group);
        let Some(machine) = process.applier.machine(group).filter(|_| is_live) else { return Ok(()) };
        let oracle = &mut self.txn.oracle;
        let expiring = oracle.current.maybe_expired.clone();
        for key in self.txn.keys.iter().chain(&expiring).filter(|key| machine.state().serves(&key.position().0)) {
            if oracle.last_writes.get(key).is_some_and(|(_, id)| machine.transactions().writer(key) == Some(*id)) {
                continue;
            }
            let stored =
                self.hosts[host].disk.store.without_damage(|| process.applier.read_with_attributes(group, key));
            let stored = stored.map(|(found, attributes)| found.map(|it| (it.version, it.value, attributes)));
            if oracle.current.maybe_expired.contains(key) {
                if stored == Ok(None) {
                    oracle.end_state(self.now);
                    oracle.current.rows.remove(key);
                    oracle.changed_at.insert(key.clone(), oracle.moment());
                    oracle.journal.update(key, |put| put.gone_at = Some(self.now));
                } else {
                    oracle.journal.update(key, |put| put.may_have_vanished = false);
                }
                oracle.current.maybe_expired.remove(key);
            }
            let expected = oracle.rows().get(key).map(|row| (row.version, row.value.clone(), row.attributes.clone()));
            require(81, stored.as_ref() == Ok(&expected), || {
                format!("host {host} stores {key:?} in group {group} as {stored:?}, not {expected:?}")
            })?;
        }
        oracle.compare_spans(machine)?;
        oracle.compare_sessions(machine, self.now)
    }
}

impl Oracle {
    fn on_command(
        &mut self,
        command: TxnCommand,
        outcome: &CommandOutcome,
        store: &HostStore,
        now: Time,
    ) -> CheckResult {
        match (command, outcome) {
            (
                TxnCommand::Prepare { prepare } | TxnCommand::Claim { prepare, .. },
                CommandOutcome::Txn(TxnOutcome::Prepared { revision, .. }),
            ) => {
                for key in prepare.part.keys() {
                    self.allow_expiry(key, now);
                    self.release(key, Some(*revision), store, now)?;
                    self.locks.insert((key.clone(), prepare.id));
                    self.futile_expiries.remove(key);
                }
            }
            (TxnCommand::Prepare { prepare } | TxnCommand::Claim { prepare, .. }, CommandOutcome::Blocked(_)) => {
                let mut others = self.locks.iter().filter(|(_, id)| *id != prepare.id);
                let has_rival = others.any(|(locked, _)| prepare.part.keys().any(|key| key == locked));
                let has_rival = has_rival || self.has_span_conflict(&prepare);
                require(83, has_rival, || format!("{prepare:?} is blocked, but no other attempt holds its keys"))?;
            }
            (TxnCommand::Resolve { id, keys, .. }, CommandOutcome::Txn(TxnOutcome::Resolved { remaining })) => {
                self.locks.retain(|(key, holder)| *holder != id || !keys.contains(key) || remaining.contains(key));
            }
            (TxnCommand::Commit { commit }, CommandOutcome::Txn(TxnOutcome::Decided { verdict })) => {
                let bytes = verdict.results.len();
                require(85, bytes <= MAX_VERDICT_BYTES, || format!("a lane stores {bytes} bytes of results"))?;
                self.commit(&commit, verdict, now)?;
            }
            (TxnCommand::Session { command }, CommandOutcome::Txn(TxnOutcome::Session { outcome })) => {
                self.on_session_command(command, outcome, store, now)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn expire(&mut self, due: Vec<Expiry>, now: Time) -> CheckResult {
        for expiry in due {
            let Expiry::Key { key, .. } = expiry else { continue };
            if self.is_locked(&key) {
                let count = self.futile_expiries.entry(key.clone()).or_default();
                *count += 1;
                require(85, *count <= MAX_FUTILE_EXPIRIES, || format!("{key:?} is proposed for expiry without end"))?;
            } else {
                self.allow_expiry(&key, now);
            }
        }
        Ok(())
    }

    /// Lets a key disappear from now on, if it is not locked, and has a time-to-live or must end with its session.
    pub(super) fn allow_expiry(&mut self, key: &Key, now: Time) {
        let is_orphan = self.due_action(key) == Some(OnEnd::Delete);
        if !self.is_locked(key) && (is_orphan || self.rows().get(key).is_some_and(|row| row.ttl_ms.is_some())) {
            self.journal.update(key, |put| put.may_have_vanished = true);
            self.end_state(now);
            self.current.maybe_expired.insert(key.clone());
        }
    }

    pub(super) fn is_locked(&self, key: &Key) -> bool {
        self.locks.iter().any(|(locked, _)| locked == key)
    }
}
