//! The ledger: the structural votes of all nodes, as far as one node depends on them.
//!
//! Each node numbers its votes for structural entries. Before it first supports a leader in a boot, it declares a
//! *blank*: that it has cast no such vote between its last one and the present. Only a rolled-back node declares a
//! blank that contains a vote. `docs/internals/rollbacks.md` shows why that reveals each lost structural entry.

use crate::codec_struct;
use crate::durable::MAX_NONCES;
use crate::time::Wall;
use crate::types::NodeId;
use std::collections::BTreeMap;

/// The maximum number of nodes in a ledger. A new one replaces the node that has been idle for the longest time.
const MAX_RECORDS: usize = 4096;

/// The vote numbers that pass in a microsecond.
const NUMBERS_PER_MICROSECOND: u64 = 1 << 10;

/// The least length of a blank. It covers the votes that followed the previous blank, whatever the clock shows.
const MIN_BLANK: u64 = 1 << 24;

/// The structural votes of one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VoteRecord {
    /// The node.
    pub node: NodeId,
    /// The number of its last vote, or zero.
    pub last: u64,
    /// Its recent blanks, oldest first. Each excludes its start and includes its end.
    pub blanks: Vec<(u64, u64)>,
    /// The time of its last vote or blank.
    pub at: Wall,
}

codec_struct!(VoteRecord { node, last, blanks, at });

impl VoteRecord {
    pub(crate) const fn new(node: NodeId) -> Self {
        Self { node, last: 0, blanks: Vec::new(), at: Wall(0) }
    }

    /// Returns the highest number that the record covers. Of two records that do not conflict, the higher one is newer.
    pub(crate) fn end(&self) -> u64 {
        self.blanks.last().map_or(0, |(_, end)| *end).max(self.last)
    }

    /// Returns true if a blank contains a vote that `other` shows: its last one, or the start of one of its blanks.
    pub(crate) fn denies(&self, other: &Self) -> bool {
        let mut votes = other.blanks.iter().map(|(start, _)| *start).chain([other.last]);
        self != other && votes.any(|vote| self.blanks.iter().any(|(start, end)| *start < vote && vote <= *end))
    }

    pub(crate) fn add_vote(&mut self, wall: Wall) {
        (self.last, self.at) = (self.end().saturating_add(1), wall);
    }

    pub(crate) fn add_blank(&mut self, wall: Wall) {
        let blank = (self.last, self.present(wall));
        self.blanks.pop_if(|(start, _)| *start == blank.0);
        super::stored::push_bounded(&mut self.blanks, blank, MAX_NONCES);
        self.at = wall;
    }

    /// Claims every vote that the node may have forgotten.
    pub(crate) fn claim_votes(&mut self, wall: Wall) {
        (self.last, self.at) = (self.present(wall), wall);
    }

    fn present(&self, Wall(micros): Wall) -> u64 {
        micros.saturating_mul(NUMBERS_PER_MICROSECOND).min(u64::MAX / 2).max(self.end().saturating_add(MIN_BLANK))
    }
}

/// The part of a ledger that a connection has not sent yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LedgerChanges {
    /// The changed records.
    pub records: Vec<VoteRecord>,
    /// A node whose blank the sender has refused while it was serving. Each node that has accepted the blank must stop.
    pub overruled: Option<NodeId>,
}

codec_struct!(LedgerChanges { records, overruled });

/// The newest known record of each node.
#[derive(Clone, Default, Debug)]
pub struct Ledger {
    /// The records, each with the version that its last change has created.
    records: BTreeMap<NodeId, (VoteRecord, u64)>,
    overruled: Option<NodeId>,
    version: u64,
}

impl Ledger {
    /// Returns the number of changes since this process has loaded the ledger.
    #[must_use]
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Returns the changes after a version, if there are any. Version zero is the empty ledger.
    #[must_use]
    pub fn changes_since(&self, version: u64) -> Option<LedgerChanges> {
        (self.version > version).then(|| {
            let changed = self.records.values().filter(|(_, changed)| *changed > version);
            LedgerChanges { records: changed.map(|(record, _)| record.clone()).collect(), overruled: self.overruled }
        })
    }

    /// Returns all records, ordered by node.
    pub fn records(&self) -> impl Iterator<Item = &VoteRecord> {
        self.records.values().map(|(record, _)| record)
    }

    /// Stores a record if it is newer than the known one. The record of `owner` is never evicted.
    pub fn insert(&mut self, record: VoteRecord, owner: Option<NodeId>) {
        if !self.lacks(&record) {
            return;
        }
        self.version += 1;
        self.records.insert(record.node, (record, self.version));
        if self.records.len() > MAX_RECORDS {
            let idlest = self.records().filter(|it| Some(it.node) != owner).min_by_key(|it| it.at);
            idlest.map(|it| it.node).and_then(|node| self.records.remove(&node));
        }
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&VoteRecord> {
        self.records.get(&node).map(|(record, _)| record)
    }

    pub(crate) fn lacks(&self, record: &VoteRecord) -> bool {
        self.get(record.node).map_or(0, VoteRecord::end) < record.end()
    }

    pub(crate) fn overrule(&mut self, node: NodeId) {
        self.overruled = Some(node);
        self.version += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    /// Returns the record after a boot at `second` in which the node has cast `votes` votes.
    fn boot(record: &VoteRecord, second: u64, votes: usize) -> VoteRecord {
        let mut record = record.clone();
        record.add_blank(Wall(second * SECOND));
        (0..votes).for_each(|_| record.add_vote(record.at));
        record
    }

    #[test]
    fn the_records_of_one_history_agree_whatever_the_clock_shows() {
        let mut history = vec![VoteRecord::new(NodeId(1))];
        for (second, votes) in [(50, 2), (60, 0), (10, 0), (10, 3), (90, 1)] {
            history.push(boot(&history[history.len() - 1], second, votes));
        }
        assert!(history.is_sorted_by(|older, newer| older.end() < newer.end()));
        assert!(history.iter().all(|one| history.iter().all(|other| !one.denies(other))));
        assert_eq!(history[5].blanks.len(), 3, "blanks without a vote between them merge");
    }

    #[test]
    fn a_blank_denies_lost_votes_but_not_lost_promises() {
        let snapshot = boot(&VoteRecord::new(NodeId(1)), 10, 1);
        let mut same_boot = snapshot.clone();
        same_boot.add_vote(Wall(15 * SECOND));
        let restored = boot(&boot(&snapshot, 30, 5), 40, 5);
        assert!(restored.denies(&same_boot) && restored.denies(&boot(&snapshot, 20, 1)));
        assert!(boot(&snapshot, 1, 0).denies(&same_boot), "the clock matters only if a blank was lost");
        assert!(restored.denies(&boot(&same_boot, 50, 1)), "the lost disk can return, and vote again");
        let promised = boot(&snapshot, 20, 0);
        assert!(!restored.denies(&promised) && !promised.denies(&restored));
    }

    #[test]
    fn a_full_ledger_evicts_the_idlest_node_other_than_its_owner() {
        let mut ledger = Ledger::default();
        for node in 1..=MAX_RECORDS as u64 + 1 {
            ledger.insert(boot(&VoteRecord::new(NodeId(node)), node, 1), Some(NodeId(1)));
        }
        assert_eq!(Vec::from_iter(ledger.records().take(2).map(|it| it.node)), [NodeId(1), NodeId(3)]);
        assert_eq!(ledger.changes_since(ledger.version() - 1).map(|it| it.records.len()), Some(1));
        assert_eq!(ledger.changes_since(ledger.version()), None);
    }
}
