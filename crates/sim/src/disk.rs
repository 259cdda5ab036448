//! A host's disk: the durable log, the batches waiting for fsync, and the data store.
//!
//! A batch is atomic, because the real log discards a torn record by its checksum. A crash keeps a prefix of the
//! batches in the running fsync and loses all queued batches. The data store independently keeps a prefix of its own
//! writes.

use crate::history::Time;
use crate::store::{HostBatch, HostStore};
use bytes::Bytes;
use scatter_core::durable::{HardState, NodeRecord, PeerRecord, Recovered, RecoveredReplica, Tombstone, Write};
use scatter_core::entry::Entry;
use scatter_core::lineage::{Ledger, Lineage, Standing};
use scatter_core::policy::AbsenceRecords;
use scatter_core::store::{Batch, Read, Store, Visit};
use scatter_core::types::{Ballot, GroupId, NodeId, ReplicaName, Slot, WriteId};
use std::collections::{BTreeMap, VecDeque};

/// One replica's log.
#[derive(Clone, Debug)]
pub struct ReplicaLog {
    /// The replica's name.
    pub replica: ReplicaName,
    /// The replica that invited this replica to the group.
    pub inviter: Option<ReplicaName>,
    /// The promised ballot and the decided slot.
    pub hard: HardState,
    /// The last truncated slot.
    pub truncated: Slot,
    /// Accepted entries.
    pub entries: BTreeMap<Slot, (Ballot, Entry)>,
}

/// The contents of a host's log after replaying all its batches.
#[derive(Clone, Debug, Default)]
pub struct Log {
    /// The number of batches that the log has ever held.
    pub position: u64,
    /// The node's own record.
    pub node: Option<NodeRecord>,
    /// The records of other nodes.
    pub peers: BTreeMap<NodeId, PeerRecord>,
    /// The structural votes of all nodes.
    pub ledger: Ledger,
    /// Live replicas.
    pub replicas: BTreeMap<GroupId, ReplicaLog>,
    /// The tombstones of deleted replicas.
    pub tombstones: Vec<Tombstone>,
}

impl Log {
    /// Adds one record.
    pub fn add(&mut self, write: &Write) {
        match write {
            Write::Node { record } => self.node = Some(record.clone()),
            Write::Peer { record } => {
                self.peers.insert(record.node, *record);
            }
            Write::Votes { records } => records.iter().for_each(|it| self.ledger.insert(it.clone(), None)),
            Write::Create { replica, after, inviter } => {
                let log = ReplicaLog {
                    replica: *replica,
                    inviter: *inviter,
                    hard: HardState::default(),
                    truncated: *after,
                    entries: BTreeMap::new(),
                };
                self.replicas.insert(replica.group, log);
            }
            Write::HardState { group, state } => {
                if let Some(log) = self.replicas.get_mut(group) {
                    log.hard = *state;
                }
            }
            Write::Accept { group, ballot, first, entries } => {
                if let Some(log) = self.replicas.get_mut(group) {
                    for (slot, entry) in (first.0..).zip(entries) {
                        log.entries.insert(Slot(slot), (*ballot, entry.clone()));
                    }
                }
            }
            Write::Truncate { group, through } => {
                if let Some(log) = self.replicas.get_mut(group) {
                    log.truncated = log.truncated.max(*through);
                    log.entries = log.entries.split_off(&through.next());
                }
            }
            Write::Tombstone { replica, removed_by, merged, configuration } => {
                self.replicas.remove(&replica.group);
                self.tombstones.retain(|old| old.replica.group != replica.group);
                let (replica, removed_by, merged) = (*replica, *removed_by, *merged);
                let configuration = configuration.clone();
                self.tombstones.push(Tombstone { replica, removed_by, merged, configuration });
            }
        }
    }

    /// Returns the state that a restarting node reads from the log.
    #[must_use]
    pub fn recovered(&self) -> Recovered {
        Recovered {
            node: self.node.clone(),
            votes: self.ledger.records().cloned().collect(),
            peers: self.peers.values().copied().collect(),
            replicas: self
                .replicas
                .values()
                .map(|log| RecoveredReplica {
                    omitted_through: Slot(0),
                    omitted_bytes: 0,
                    replica: log.replica,
                    inviter: log.inviter,
                    hard_state: log.hard,
                    truncated: log.truncated,
                    entries: log
                        .entries
                        .iter()
                        .map(|(slot, (ballot, entry))| (*slot, *ballot, entry.clone()))
                        .collect(),
                })
                .collect(),
            tombstones: self.tombstones.clone(),
        }
    }

    /// Returns consecutive entries from `first` to at most `last`, limited to about `bytes`.
    #[must_use]
    pub fn read(&self, group: GroupId, first: Slot, last: Slot, bytes: usize) -> Vec<Entry> {
        let Some(log) = self.replicas.get(&group).filter(|_| first <= last) else { return Vec::new() };
        let mut found = Vec::new();
        let mut weight = 0;
        for (expected, (slot, (_, entry))) in (first.0..).zip(log.entries.range(first..=last)) {
            weight += entry.weight();
            if slot.0 != expected || (weight > bytes && !found.is_empty()) {
                break;
            }
            found.push(entry.clone());
        }
        found
    }
}

/// One batch of writes submitted to the log.
pub type LogBatch = (WriteId, Vec<Write>);

/// The log and the data store of one host.
#[derive(Debug, Default)]
pub struct Disk {
    /// The durable part of the log.
    pub log: Log,
    /// The log batches covered by the fsync in progress. Only a prefix of this list survives a crash.
    pub syncing: Vec<LogBatch>,
    /// The batches queued for the next fsync. A crash loses all of them.
    pub waiting: VecDeque<LogBatch>,
    /// The data store.
    pub store: HostStore,
    /// The persisted records of how long members have been absent.
    pub absences: AbsenceRecords,
    /// The persisted evidence about rollbacks.
    pub lineage: Lineage,
    /// The time at which the running process last stored `lineage`, and its standing at that time.
    pub lineage_stored: Option<(Time, Standing)>,
}

/// A disk image, used to simulate a rolled-back or cloned disk.
#[derive(Clone, Debug)]
pub struct DiskCopy {
    log: Log,
    lineage: Lineage,
    pairs: Vec<(Bytes, Bytes)>,
}

impl DiskCopy {
    /// Returns the groups that have a replica in the image.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> + '_ {
        self.log.replicas.keys().copied()
    }

    /// Returns the node record in the image.
    #[must_use]
    pub fn node(&self) -> Option<&NodeRecord> {
        self.log.node.as_ref()
    }
}

impl Disk {
    /// Starts an fsync of all queued batches and returns their number. Returns 0 if an fsync is already running.
    pub fn begin_sync(&mut self) -> usize {
        if self.syncing.is_empty() {
            self.syncing.extend(self.waiting.drain(..));
            self.syncing.len()
        } else {
            0
        }
    }

    /// Completes the running fsync and returns the batches that became durable.
    pub fn end_sync(&mut self) -> Vec<LogBatch> {
        let done = std::mem::take(&mut self.syncing);
        self.log.position += done.len() as u64;
        for (_, writes) in &done {
            writes.iter().for_each(|write| self.log.add(write));
        }
        done
    }

    /// Simulates a crash and returns the surviving batches. The first `kept_batches` of the running fsync survive, as
    /// do the first `kept_writes` unflushed store writes.
    pub fn crash(&mut self, kept_batches: usize, kept_writes: usize) -> Vec<LogBatch> {
        self.syncing.truncate(kept_batches);
        self.waiting.clear();
        self.lineage_stored = None;
        self.store.crash(kept_writes);
        self.end_sync()
    }

    /// Returns true if the store has had a damaged block.
    pub(crate) fn is_damaged(&self) -> bool {
        !self.store.lost_spans().is_empty()
    }

    /// Returns an image of the disk. The host must be down.
    ///
    /// # Panics
    /// If the store is set to fail.
    #[must_use]
    pub fn copy(&self) -> DiskCopy {
        let mut pairs = Vec::new();
        self.store
            .scan(&[], &[0xff; 16], &mut |key, value| {
                pairs.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                Visit::Continue
            })
            .expect("the store of a host that is down does not fail");
        DiskCopy { log: self.log.clone(), lineage: self.lineage.clone(), pairs }
    }

    /// Creates a disk from an image.
    ///
    /// # Panics
    /// Never: a fresh store does not fail.
    #[must_use]
    pub fn restore(copy: &DiskCopy) -> Self {
        let store = HostStore::default();
        let mut batch = HostBatch::default();
        for (key, value) in &copy.pairs {
            batch.put(key, value);
        }
        store.write(batch).and_then(|()| store.flush()).expect("a fresh store does not fail");
        Self { log: copy.log.clone(), lineage: copy.lineage.clone(), store, ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use scatter_core::entry::EntryClock;
    use scatter_core::types::Incarnation;

    const GROUP: GroupId = GroupId(1);

    fn create() -> Write {
        let replica = ReplicaName { group: GROUP, node: NodeId(1), incarnation: Incarnation(1) };
        Write::Create { replica, after: Slot(0), inviter: None }
    }

    fn accept(first: u64, count: usize) -> Write {
        let entries = vec![Entry::noop(EntryClock::default()); count];
        Write::Accept { group: GROUP, ballot: Ballot::ZERO, first: Slot(first), entries }
    }

    #[test]
    fn crash_keeps_prefix_of_running_fsync() {
        let mut disk = Disk::default();
        disk.waiting.push_back((WriteId(1), vec![create()]));
        assert_eq!(disk.begin_sync(), 1);
        disk.end_sync();
        disk.waiting.extend([(WriteId(2), vec![accept(1, 2)]), (WriteId(3), vec![accept(3, 1)])]);
        assert_eq!(disk.begin_sync(), 2);
        disk.waiting.push_back((WriteId(4), vec![accept(4, 1)]));
        assert_eq!(disk.begin_sync(), 0);
        disk.crash(1, 0);
        let slots: Vec<u64> = disk.log.replicas[&GROUP].entries.keys().map(|slot| slot.0).collect();
        assert_eq!(slots, [1, 2]);
        assert!(disk.waiting.is_empty() && disk.syncing.is_empty());
    }

    #[test]
    fn read_stops_at_truncation_and_gaps() {
        let mut log = Log::default();
        [create(), accept(1, 6), accept(8, 1)].iter().for_each(|write| log.add(write));
        log.add(&Write::Truncate { group: GROUP, through: Slot(2) });
        assert_eq!(log.read(GROUP, Slot(3), Slot(9), 1 << 20).len(), 4);
        assert_eq!(log.read(GROUP, Slot(3), Slot(9), 1).len(), 1);
        assert!(log.read(GROUP, Slot(1), Slot(9), 1 << 20).is_empty());
        assert_eq!(log.recovered().replicas[0].entries.len(), 5);
    }

    #[test]
    fn image_restores_log_and_store() {
        let mut disk = Disk::default();
        disk.log.add(&create());
        let mut batch = HostBatch::default();
        batch.put(b"a", b"1");
        disk.store.write(batch).unwrap();
        let copy = disk.copy();
        disk.log.add(&accept(1, 1));
        let restored = Disk::restore(&copy);
        assert!(restored.log.replicas[&GROUP].entries.is_empty());
        assert_eq!(restored.store.get(b"a").unwrap().as_deref(), Some(&b"1"[..]));
    }
}
