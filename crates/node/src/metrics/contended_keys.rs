//! Counts the keys for which requests compete: those at which a condition was false, or a request waited for a lock.

use bytes::Bytes;
use parking_lot::Mutex;
use scatter_core::applier::AppliedEntry;
use scatter_core::codec::Decode as _;
use scatter_core::command::{Command, CommandOutcome, Condition, Operation, Outcome};
use scatter_core::ring::Key;
use scatter_core::txn::{Step, StepKind, Test, TxnCommand, TxnOutcome};
use scatter_core::types::GroupId;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The maximum number of keys in one period. A key with more than this fraction of the conflicts always has a place.
const MAX_KEYS: usize = 256;

/// The counts cover the current period and the one before it.
const PERIOD: Duration = Duration::from_secs(30);

/// A key, with its numbers of false conditions and of lock waits.
pub type ContendedKey = (Key, [u64; 2]);

#[derive(Clone, Copy)]
enum Conflict {
    FalseCondition,
    LockWait,
}

struct Tally {
    counts: [u64; 2],
    /// The key's conflicts, less one for each conflict that found the table full (the Misra-Gries summary).
    weight: u64,
}

struct Period {
    began: Instant,
    keys: BTreeMap<(GroupId, Key), Tally>,
}

/// The recently contended keys of the groups that this node leads.
#[derive(Default)]
pub struct ContendedKeys {
    /// At most two periods, the older one first.
    periods: Mutex<Vec<Period>>,
}

impl ContendedKeys {
    /// Counts the false conditions in the entries of the groups that `leads` accepts. Only an entry with a false
    /// condition is decoded.
    pub fn on_applied(&self, entries: &[AppliedEntry], leads: impl Fn(GroupId) -> bool) {
        for AppliedEntry { group, entry, outcomes, .. } in entries {
            if outcomes.iter().any(|outcome| false_condition(outcome).is_some()) && leads(*group) {
                let commands = Vec::<Bytes>::from_all(entry.body.clone()).unwrap_or_default();
                let tested = |(command, outcome)| tested_key(command, false_condition(outcome)?);
                for key in commands.into_iter().zip(outcomes).filter_map(tested) {
                    self.record(*group, key, Conflict::FalseCondition, Instant::now());
                }
            }
        }
    }

    /// Counts the keys at which requests have begun to wait for a lock.
    pub fn on_lock_waits(&self, keys: Vec<(GroupId, Key)>) {
        for (group, key) in keys {
            self.record(group, key, Conflict::LockWait, Instant::now());
        }
    }

    fn record(&self, group: GroupId, key: Key, conflict: Conflict, now: Instant) {
        let mut periods = self.periods.lock();
        if periods.last().is_none_or(|period| now.duration_since(period.began) >= PERIOD) {
            periods.retain(|period| period.is_recent(now));
            periods.push(Period { began: now, keys: BTreeMap::new() });
        }
        let Some(Period { keys, .. }) = periods.last_mut() else { return };
        let name = (group, key);
        if keys.len() < MAX_KEYS && !keys.contains_key(&name) {
            // The copy keeps the table from pinning the key's log entry.
            keys.insert((group, name.1.detached()), Tally { counts: [0; 2], weight: 0 });
        }
        if let Some(tally) = keys.get_mut(&name) {
            tally.counts[conflict as usize] += 1;
            tally.weight += 1;
        } else {
            keys.retain(|_, tally| {
                tally.weight -= 1;
                tally.weight > 0
            });
        }
    }

    /// Returns the contended keys of each group, the most contended first.
    #[must_use]
    pub fn by_group(&self, now: Instant) -> BTreeMap<GroupId, Vec<ContendedKey>> {
        let mut sums = BTreeMap::<(GroupId, Key), [u64; 2]>::new();
        for (name, tally) in self.periods.lock().iter().filter(|it| it.is_recent(now)).flat_map(|it| &it.keys) {
            let sum = sums.entry(name.clone()).or_default();
            *sum = [sum[0] + tally.counts[0], sum[1] + tally.counts[1]];
        }
        let mut ranked = Vec::from_iter(sums);
        ranked.sort_by_key(|(_, [conditions, waits])| Reverse(conditions + waits));
        let mut groups = BTreeMap::<GroupId, Vec<ContendedKey>>::new();
        for ((group, key), counts) in ranked {
            groups.entry(group).or_default().push((key, counts));
        }
        groups
    }
}

impl Period {
    fn is_recent(&self, now: Instant) -> bool {
        now.duration_since(self.began) < PERIOD * 2
    }
}

/// Returns the index of the condition that a command has found false.
fn false_condition(outcome: &CommandOutcome) -> Option<u32> {
    match outcome {
        CommandOutcome::Write(Outcome::ConditionFailed { index, .. }) => Some(*index),
        CommandOutcome::Txn(TxnOutcome::Prepared { vote, .. }) => vote.failed.map(u32::from),
        CommandOutcome::Txn(TxnOutcome::Decided { verdict }) if !verdict.replayed => verdict.failed.map(u32::from),
        _ => None,
    }
}

/// Returns the key of the condition `index` if the command has that condition, and it expects the key to be as its
/// client last saw it: with a version, with a value, or absent.
fn tested_key(command: Bytes, index: u32) -> Option<Key> {
    if TxnCommand::is_encoded_in(&command) {
        let command = TxnCommand::from_all(command).ok()?;
        let is_tested = |step: &&Step| {
            let StepKind::If { test } = &step.kind else { return false };
            u32::from(step.index) == index
                && matches!(test, Test::Version { .. } | Test::Value { .. } | Test::Exists { exists: false })
        };
        return command.part()?.steps.iter().find(is_tested).map(|step| step.key.clone());
    }
    let (key, condition) = match Command::from_all(command).ok()?.operation {
        Operation::Put { key, condition, .. } | Operation::Delete { key, condition } => (key, condition),
        Operation::Batch { conditions, .. } => conditions.into_iter().nth(index as usize)?,
    };
    matches!(condition, Condition::VersionIs { .. } | Condition::Absent).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use scatter_core::codec::Encode as _;
    use scatter_core::txn::{Action, Branch, Part, Prepare, TxnId};
    use scatter_core::types::{ClientId, Version};

    const GROUP: GroupId = GroupId(1);

    fn key(name: &str) -> Key {
        Key::new(name.to_owned()).unwrap()
    }

    #[test]
    fn a_false_condition_names_its_own_key() {
        let step = |name: &str, index: u16, kind: StepKind| Step { key: key(name), index, kind };
        let steps = vec![
            step("p/deleted", 1, StepKind::Do { branch: Branch::Then, action: Action::Delete }),
            step("p/quota", 0, StepKind::If { test: Test::AtMost { bound: 9 } }),
            step("p/read", 1, StepKind::If { test: Test::Version { version: Version(7) } }),
        ];
        let id = TxnId { client_id: ClientId(1), lane: 0, sequence: 1, revision: Version(0) };
        let prepare = Prepare { id, anchor: key("p/read"), timeout_ms: 0, part: Part { steps } };
        let command = TxnCommand::Prepare { prepare }.to_bytes();
        // Another group has the condition 2.
        assert_eq!([0, 1, 2].map(|index| tested_key(command.clone(), index)), [None, Some(key("p/read")), None]);

        let delete = |condition: Condition| {
            let operation = Operation::Delete { key: key("a"), condition };
            tested_key(Command { lane: None, idempotency: None, operation }.to_bytes(), 0)
        };
        assert_eq!(delete(Condition::VersionIs { version: Version(7) }), Some(key("a")));
        assert_eq!(delete(Condition::Exists), None);
    }

    #[test]
    fn a_frequent_key_outlasts_many_rare_ones_and_is_forgotten_after_two_periods() {
        let (table, start) = (ContendedKeys::default(), Instant::now());
        for number in 0..10 * MAX_KEYS {
            table.record(GROUP, key(&format!("rare/{number}")), Conflict::FalseCondition, start);
            if number > MAX_KEYS && number.is_multiple_of(10) {
                table.record(GROUP, key("z/frequent"), Conflict::FalseCondition, start);
            }
            assert!(table.periods.lock()[0].keys.len() <= MAX_KEYS);
        }
        table.record(GROUP, key("z/frequent"), Conflict::LockWait, start + PERIOD);
        let (first, [conditions, waits]) = table.by_group(start + PERIOD)[&GROUP][0].clone();
        assert!(first == key("z/frequent") && conditions > 200 && waits == 1, "{first:?}: {conditions}, {waits}");
        assert_eq!(table.by_group(start + PERIOD * 2)[&GROUP], [(key("z/frequent"), [0, 1])]);
        assert!(table.by_group(start + PERIOD * 3).is_empty());
    }
}
