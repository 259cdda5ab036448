//! Remembers across restarts when the replicas of each local group last agreed, and whether they are in dispute.

use crate::serving::ReplicaTable;
use crate::storage::directories;
use parking_lot::Mutex;
use scatter_core::check::{Check, CheckResult};
use scatter_core::ring::{KeyRange, Position};
use scatter_core::types::GroupId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

/// The name of the file in the data directory. It holds a JSON list of group IDs with their records.
const NAME: &str = "replica-checks";

/// A check is overdue after this many intervals without an agreement. One missed check, as in a restart, is normal.
const OVERDUE_INTERVALS: u32 = 3;

/// The stored results of one group's replica checks.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct CheckRecord {
    /// The Unix time at which this node first saw the group.
    first_seen_ms: u64,
    /// The Unix time at which all voters last agreed.
    pub(crate) agreed_ms: Option<u64>,
    /// The slot of the last check with a majority. A restart can apply that check and earlier ones again.
    settled_slot: u64,
    /// The last disputed check, unless a majority has agreed since.
    pub(crate) dispute: Option<scatter_status::Check>,
    /// The start and end of the group's range at the last update.
    range: Option<[Vec<u8>; 2]>,
}

impl CheckRecord {
    fn range(&self) -> Option<KeyRange> {
        let [start, end] = self.range.clone()?.map(|bytes| Position(bytes.into()));
        Some(KeyRange { start, end })
    }

    fn update(&mut self, group: GroupId, check: Option<&Check>, now_ms: u64) {
        // A time from a clock that was ahead must not hide that checks have stopped.
        self.first_seen_ms = self.first_seen_ms.min(now_ms);
        self.agreed_ms = self.agreed_ms.min(Some(now_ms));
        let Some(check) = check.filter(|check| check.slot.0 > self.settled_slot) else { return };
        match check.result() {
            CheckResult::Incomplete => {}
            CheckResult::Disputed => self.dispute = Some(super::describe(group, check)),
            CheckResult::Diverged => (self.settled_slot, self.dispute) = (check.slot.0, None),
            CheckResult::Agreed => {
                (self.settled_slot, self.dispute, self.agreed_ms) = (check.slot.0, None, Some(now_ms))
            }
        }
    }

    pub(crate) fn is_overdue(&self, interval: Duration) -> bool {
        let age = Duration::from_millis(now_ms().saturating_sub(self.agreed_ms.unwrap_or(self.first_seen_ms)));
        !interval.is_zero() && age > interval * OVERDUE_INTERVALS
    }
}

/// One record for each local replica.
#[derive(Default)]
pub struct CheckHistory(Mutex<BTreeMap<GroupId, CheckRecord>>);

impl CheckHistory {
    /// Loads the records from a data directory. A missing or corrupt file counts as empty.
    pub fn load(&self, directory: &Path) {
        let read = || -> io::Result<Vec<(u64, CheckRecord)>> {
            Ok(serde_json::from_slice(&std::fs::read(directory.join(NAME))?)?)
        };
        match read() {
            Ok(records) => self.0.lock().extend(records.into_iter().map(|(group, record)| (GroupId(group), record))),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(%error, "cannot load the results of replica checks; ignoring them"),
        }
    }

    /// Records the latest checks of `replicas`, and forgets all other groups.
    pub(crate) fn update(&self, replicas: &ReplicaTable) {
        self.update_groups(replicas.iter().map(|replica| (replica.group, &replica.range, replica.check.as_ref())));
    }

    /// A group that has gained keys in a split, merge or repartition inherits the dispute of their previous owner.
    fn update_groups<'a>(&self, groups: impl Iterator<Item = (GroupId, &'a KeyRange, Option<&'a Check>)>) {
        let (mut records, now_ms) = (self.0.lock(), now_ms());
        let mut earlier = std::mem::take(&mut *records);
        let disputes = Vec::from_iter(earlier.values().filter_map(|it| Some((it.dispute.clone()?, it.range()?))));
        for (group, range, check) in groups {
            let new = CheckRecord { first_seen_ms: now_ms, ..CheckRecord::default() };
            let mut record = earlier.remove(&group).unwrap_or(new);
            let old_range = record.range();
            if old_range.as_ref().is_none_or(|old| !old.encloses(range))
                && let Some((dispute, _)) = disputes.iter().find(|(_, disputed)| disputed.overlaps(range))
            {
                record.dispute = Some(scatter_status::Check { group: group.to_string(), ..dispute.clone() });
                // A check that began before the group grew does not cover the disputed keys.
                if let Some(check) = check.filter(|_| old_range.is_some()) {
                    record.settled_slot = record.settled_slot.max(check.slot.0);
                }
            }
            record.range = Some([&range.start, &range.end].map(|position| position.0.to_vec()));
            record.update(group, check, now_ms);
            records.insert(group, record);
        }
    }

    pub(crate) fn get(&self, group: GroupId) -> Option<CheckRecord> {
        self.0.lock().get(&group).cloned()
    }

    pub(crate) fn all(&self) -> BTreeMap<GroupId, CheckRecord> {
        self.0.lock().clone()
    }
}

/// Replaces the file atomically.
pub(super) fn save(directory: &Path, records: &BTreeMap<GroupId, CheckRecord>) -> io::Result<()> {
    let bytes = serde_json::to_vec(&Vec::from_iter(records.iter().map(|(group, record)| (group.0, record))))?;
    directories::replace(&directory.join(NAME), &bytes, std::fs::File::sync_data)
}

fn now_ms() -> u64 {
    crate::host::clock::now().wall.0 / 1000
}

#[cfg(test)]
mod tests {
    use super::*;
    use scatter_core::types::{ConfigurationVersion, NodeId, Slot};

    #[test]
    fn only_a_new_majority_ends_a_dispute_and_only_unanimity_is_an_agreement() {
        let directory = tempfile::tempdir().unwrap();
        let (group, mut record) = (GroupId(u64::MAX), CheckRecord::default());
        // A digest of 0 stands for a missing report.
        for (now_ms, slot, digests, expected) in [
            (10, 1, [7, 7, 0], (None, false)),
            (20, 1, [7, 7, 7], (Some(20), false)),
            (30, 2, [7, 8, 9], (Some(20), true)),
            (40, 1, [7, 7, 7], (Some(20), true)),
            (50, 3, [7, 0, 0], (Some(20), true)),
            (60, 3, [7, 7, 9], (Some(20), false)),
            (15, 4, [0, 0, 0], (Some(15), false)),
        ] {
            let digests = (1..).map(NodeId).zip(digests.map(|digest| (digest != 0).then_some(digest))).collect();
            let check =
                Check { slot: Slot(slot), started: Duration::ZERO, configuration: ConfigurationVersion(1), digests };
            record.update(group, Some(&check), now_ms);
            save(directory.path(), &[(group, record)].into()).unwrap();
            let restarted = CheckHistory::default();
            restarted.load(directory.path());
            record = restarted.get(group).unwrap();
            assert_eq!((record.agreed_ms, record.dispute.is_some()), expected, "at {now_ms}");
        }
    }

    #[test]
    fn a_dispute_follows_its_keys_through_splits_merges_and_repartitions() {
        let check = |slot, digests: [u128; 3]| {
            let digests = (1..).map(NodeId).zip(digests.map(Some)).collect();
            Check { slot: Slot(slot), started: Duration::ZERO, configuration: ConfigurationVersion(1), digests }
        };
        let (disputed, agreed) = (Some(check(1, [7, 8, 9])), |slot| Some(check(slot, [7; 3])));
        let directory = tempfile::tempdir().unwrap();
        // Each group has its ID, the start and end of its range, and its latest check.
        for (step, groups, expected) in [
            ("check", vec![(1, 0, 4, disputed), (2, 4, 0, None)], &[1][..]),
            ("split", vec![(1, 0, 2, None), (3, 2, 4, None), (2, 4, 0, None)], &[1, 3]),
            ("agreement", vec![(1, 0, 2, agreed(2)), (3, 2, 4, None), (2, 4, 0, None)], &[3]),
            ("merge", vec![(1, 0, 4, agreed(3)), (2, 4, 0, None)], &[1]),
            ("earlier check", vec![(1, 0, 4, agreed(3)), (2, 4, 0, None)], &[1]),
            ("repartition", vec![(1, 0, 3, None), (2, 3, 0, None)], &[1, 2]),
            ("agreements", vec![(1, 0, 3, agreed(4)), (2, 3, 0, agreed(1))], &[]),
        ] {
            let position = |byte: u8| Position(vec![byte].into());
            let groups = Vec::from_iter(groups.into_iter().map(|(group, start, end, check)| {
                (GroupId(group), KeyRange { start: position(start), end: position(end) }, check)
            }));
            let history = CheckHistory::default();
            history.load(directory.path());
            history.update_groups(groups.iter().map(|(group, range, check)| (*group, range, check.as_ref())));
            save(directory.path(), &history.all()).unwrap();
            let found = Vec::from_iter(history.all().into_values().filter_map(|record| Some(record.dispute?.group)));
            assert_eq!(found, Vec::from_iter(expected.iter().map(|group| GroupId(*group).to_string())), "{step}");
        }
    }

    #[test]
    fn a_check_is_overdue_after_three_intervals_unless_checks_are_off() {
        let record = CheckRecord { first_seen_ms: now_ms() - 10_000_000, ..CheckRecord::default() };
        assert_eq!(
            [0, 3000, 4000].map(|seconds| record.is_overdue(Duration::from_secs(seconds))),
            [false, true, false]
        );
    }
}
