//! The log's in-memory state: the metadata of the node and its replicas, and an index of the entries' file locations.

use super::LogError;
use super::directory::SegmentFile;
use bytes::{Bytes, BytesMut};
use scatter_core::codec::{Decode, DecodeError, Encode, Trailing};
use scatter_core::codec_struct;
use scatter_core::durable::{HardState, NodeRecord, PeerRecord, Tombstone, Tombstones, Write};
use scatter_core::lineage::{Ledger, VoteRecord};
use scatter_core::types::{GroupId, Incarnation, NodeId, ReplicaName, Slot};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The location of consecutive entries from one write. Each run uses 24 bytes of memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Run {
    /// The first slot of this run. The write on disk can start at a lower slot, if its first entries have since been
    /// truncated or overwritten.
    pub(super) first: u64,
    /// The number of live slots.
    pub(super) count: u32,
    /// The segment that contains the write's frame.
    pub(super) segment: u32,
    /// The frame's offset in the segment.
    pub(super) offset: u32,
    /// The frame's size in bytes.
    pub(super) length: u32,
}

impl Run {
    /// Returns the first slot after the run.
    pub(super) const fn end(&self) -> u64 {
        self.first.saturating_add(self.count as u64)
    }

    /// Returns the part of the run in `from..to`, if any.
    fn part(&self, from: u64, to: u64) -> Option<Self> {
        let (first, end) = (self.first.max(from), self.end().min(to));
        let count = u32::try_from(end.checked_sub(first)?).ok().filter(|count| *count > 0)?;
        Some(Self { first, count, ..*self })
    }
}

/// One live replica.
#[derive(Debug)]
pub(super) struct Replica {
    pub(super) name: ReplicaName,
    pub(super) inviter: Option<ReplicaName>,
    pub(super) hard: HardState,
    pub(super) truncated: Slot,
    /// The sequence number and file offset of the write that created the replica. Entries of this group that were
    /// written earlier belong to a previous replica of the group on this node.
    pub(super) created_at: (u64, u32),
    /// The file locations of the replica's entries, as runs of consecutive slots. The runs are in slot order and do not
    /// overlap.
    pub(super) runs: VecDeque<Run>,
}

impl Replica {
    /// Returns the file locations of the entries after slot `applied`. The entry at `applied` is included too if the
    /// log contains every slot from its truncation point through `applied`. If the result includes that entry, the log
    /// therefore has no gap before `applied`.
    pub(super) fn unapplied(&self, applied: Slot) -> impl Iterator<Item = Run> {
        let mut next = self.truncated.0.saturating_add(1);
        for run in self.runs.iter().take_while(|run| run.first <= applied.0) {
            next = if run.first == next { run.end() } else { break };
        }
        let from = if next > applied.0 { applied.0 } else { applied.0.saturating_add(1) };
        self.runs.iter().filter_map(move |run| run.part(from, u64::MAX))
    }

    /// Returns the last slot that must be truncated so that the remaining entries take at most `bytes`. Returns `None`
    /// if all entries already fit.
    pub(super) fn truncation_point(&self, bytes: u64) -> Option<Slot> {
        let mut left = bytes;
        for run in self.runs.iter().rev() {
            match left.checked_sub(run.length.into()) {
                Some(rest) => left = rest,
                None => return Some(Slot(run.end() - 1)),
            }
        }
        None
    }
}

/// A segment that the log still needs.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) file: Arc<SegmentFile>,
    pub(super) extent: Extent,
    /// The total size of this segment's writes that still contain live entries. An entry is live until it is truncated,
    /// overwritten or removed with its replica.
    pub(super) live_bytes: u64,
}

/// The expected contents of a closed segment, as recorded in later checkpoints.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Extent {
    pub(super) id: u32,
    pub(super) first_sequence: u64,
    pub(super) last_sequence: u64,
    /// Bytes from the start of the file to the end of the last record.
    pub(super) end: u32,
    /// The checksum of the last record.
    pub(super) chain: u32,
}

codec_struct!(Extent { id, first_sequence, last_sequence, end, chain });

/// A replica in a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct CheckpointReplica {
    name: ReplicaName,
    inviter: Option<ReplicaName>,
    hard: HardState,
    truncated: Slot,
    created_at: (u64, u32),
}

codec_struct!(CheckpointReplica { name, inviter, hard, truncated, created_at });

/// A list that is exempt from the codec's length limit, because a node must be able to decode any checkpoint that it
/// wrote, however large.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct UnboundedList<T>(Vec<T>);

impl<T: Encode> Encode for UnboundedList<T> {
    fn encode(&self, out: &mut BytesMut) {
        self.0.encode(out);
    }
}

impl<T: Decode> Decode for UnboundedList<T> {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        let length = u32::decode(from)?;
        (0..length).map(|_| T::decode(from)).collect::<Result<_, _>>().map(Self)
    }
}

/// All log state except the entries. A checkpoint is the first record of each segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Checkpoint {
    node: Option<NodeRecord>,
    peers: UnboundedList<PeerRecord>,
    replicas: Vec<CheckpointReplica>,
    tombstones: UnboundedList<Tombstone>,
    /// The older segments that are still needed.
    pub(super) segments: Vec<Extent>,
    votes: Trailing<Vec<VoteRecord>>,
}

codec_struct!(Checkpoint { node, peers, replicas, tombstones, segments, votes });

/// The state of the whole log.
#[derive(Default, Debug)]
pub(super) struct State {
    pub(super) node: Option<NodeRecord>,
    pub(super) peers: BTreeMap<NodeId, PeerRecord>,
    pub(super) replicas: BTreeMap<GroupId, Replica>,
    pub(super) tombstones: Tombstones,
    pub(super) ledger: Ledger,
    pub(super) segments: BTreeMap<u32, Segment>,
    /// The segment ID and offset at which the written records end. Later records are still buffered and cannot be read.
    pub(super) written: (u32, u32),
}

/// The location of a write's frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct FrameLocation {
    pub(super) sequence: u64,
    pub(super) segment: u32,
    pub(super) offset: u32,
    pub(super) length: u32,
}

impl State {
    /// Restores the state from a checkpoint, without segments or entries.
    pub(super) fn from_checkpoint(checkpoint: Checkpoint) -> Self {
        let replica = |from: CheckpointReplica| Replica {
            name: from.name,
            inviter: from.inviter,
            hard: from.hard,
            truncated: from.truncated,
            created_at: from.created_at,
            runs: VecDeque::new(),
        };
        let mut state = Self {
            node: checkpoint.node,
            peers: checkpoint.peers.0.into_iter().map(|peer| (peer.node, peer)).collect(),
            replicas: checkpoint.replicas.into_iter().map(|from| (from.name.group, replica(from))).collect(),
            tombstones: checkpoint.tombstones.0.into_iter().collect(),
            segments: BTreeMap::new(),
            ledger: Ledger::default(),
            written: (0, 0),
        };
        state.add_votes(&checkpoint.votes.0);
        state
    }

    fn add_votes(&mut self, records: &[VoteRecord]) {
        let owner = self.node.as_ref().map(|record| record.node);
        records.iter().for_each(|record| self.ledger.insert(record.clone(), owner));
    }

    /// Encodes a checkpoint of the current state. It lists the segments that have live entries.
    pub(super) fn checkpoint(&self) -> Bytes {
        let checkpoint = Checkpoint {
            node: self.node.clone(),
            peers: UnboundedList(self.peers.values().copied().collect()),
            replicas: self
                .replicas
                .values()
                .map(|replica| CheckpointReplica {
                    name: replica.name,
                    inviter: replica.inviter,
                    hard: replica.hard,
                    truncated: replica.truncated,
                    created_at: replica.created_at,
                })
                .collect(),
            tombstones: UnboundedList(self.tombstones.iter().cloned().collect()),
            segments: self.segments.values().filter(|old| old.live_bytes > 0).map(|old| old.extent).collect(),
            votes: Trailing(self.ledger.records().cloned().collect()),
        };
        let mut out = BytesMut::new();
        checkpoint.encode(&mut out);
        out.freeze()
    }

    /// Rejects a batch that refers to a replica that is not in the log. If such a write were accepted, it would be
    /// acknowledged and then ignored by recovery.
    pub(super) fn check(&self, writes: &[Write]) -> Result<(), LogError> {
        // The replicas created (`Some`) or removed (`None`) earlier in this batch.
        let mut changed: Vec<(GroupId, Option<Incarnation>)> = Vec::new();
        let live = |changed: &[(GroupId, Option<Incarnation>)], group: &GroupId| match changed
            .iter()
            .rev()
            .find(|(other, _)| other == group)
        {
            Some((_, incarnation)) => *incarnation,
            None => self.replicas.get(group).map(|replica| replica.name.incarnation),
        };
        for write in writes {
            match write {
                Write::Node { .. } | Write::Peer { .. } | Write::Votes { .. } => {}
                Write::Create { replica, .. } => changed.push((replica.group, Some(replica.incarnation))),
                Write::Tombstone { replica, .. } => {
                    if live(&changed, &replica.group).is_some_and(|incarnation| incarnation <= replica.incarnation) {
                        changed.push((replica.group, None));
                    }
                }
                Write::HardState { group, .. } | Write::Accept { group, .. } | Write::Truncate { group, .. } => {
                    if live(&changed, group).is_none() {
                        return Err(LogError::NoReplica { group: *group });
                    }
                }
            }
        }
        Ok(())
    }

    /// Applies a write whose frame is at `place`.
    pub(super) fn apply(&mut self, write: &Write, place: FrameLocation) {
        match write {
            Write::Node { record } => self.node = Some(record.clone()),
            Write::Peer { record } => {
                self.peers.insert(record.node, *record);
            }
            Write::Votes { records } => self.add_votes(records),
            Write::Create { replica, after, inviter } => {
                self.drop_replica(replica.group);
                let created_at = Replica {
                    name: *replica,
                    inviter: *inviter,
                    hard: HardState::default(),
                    truncated: *after,
                    created_at: (place.sequence, place.offset),
                    runs: VecDeque::new(),
                };
                self.replicas.insert(replica.group, created_at);
            }
            Write::HardState { group, state } => {
                if let Some(replica) = self.replicas.get_mut(group) {
                    replica.hard = *state;
                }
            }
            Write::Accept { group, first, entries, .. } => self.accept(*group, *first, entries.len(), place),
            Write::Truncate { group, through } => self.truncate(*group, *through),
            Write::Tombstone { replica, removed_by, merged, configuration } => {
                if self.replicas.get(&replica.group).is_some_and(|live| live.name.incarnation <= replica.incarnation) {
                    self.drop_replica(replica.group);
                }
                let (replica, removed_by, merged) = (*replica, *removed_by, *merged);
                self.tombstones.insert(Tombstone { replica, removed_by, merged, configuration: configuration.clone() });
            }
        }
    }

    /// Indexes the entries of an `Accept` write that recovery found in a closed segment. Other kinds of write are
    /// ignored, because the newest checkpoint already includes their effects.
    pub(super) fn apply_old(&mut self, write: &Write, place: FrameLocation) {
        if let Write::Accept { group, first, entries, .. } = write
            && self.replicas.get(group).is_some_and(|replica| replica.created_at < (place.sequence, place.offset))
        {
            self.accept(*group, *first, entries.len(), place);
        }
    }

    fn accept(&mut self, group: GroupId, first: Slot, count: usize, place: FrameLocation) {
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        let whole = Run {
            first: first.0,
            count: u32::try_from(count).unwrap_or(u32::MAX),
            segment: place.segment,
            offset: place.offset,
            length: place.length,
        };
        let Some(run) = whole.part(replica.truncated.0.saturating_add(1), u64::MAX) else { return };
        // Fast path: the run almost always goes at the end, and a binary search would touch cold memory.
        let follows = replica.runs.back().is_none_or(|last| last.end() <= run.first);
        let after =
            if follows { replica.runs.len() } else { replica.runs.partition_point(|old| old.end() <= run.first) };
        if let Some(old) = replica.runs.get_mut(after).filter(|old| (old.first, old.count) == (run.first, run.count)) {
            // The new run covers exactly the slots of an existing run, so replace that run and leave its neighbours
            // unchanged.
            discharge(&mut self.segments, old);
            charge(&mut self.segments, &run);
            *old = run;
        } else if after < replica.runs.len() {
            let covered = replica.runs.split_off(after);
            let mut above = Vec::new();
            for old in covered {
                discharge(&mut self.segments, &old);
                if let Some(left) = old.part(0, run.first) {
                    charge(&mut self.segments, &left);
                    replica.runs.push_back(left);
                }
                above.extend(old.part(run.end(), u64::MAX));
            }
            charge(&mut self.segments, &run);
            replica.runs.push_back(run);
            for right in above {
                charge(&mut self.segments, &right);
                replica.runs.push_back(right);
            }
        } else {
            charge(&mut self.segments, &run);
            replica.runs.push_back(run);
        }
    }

    pub(super) fn truncate(&mut self, group: GroupId, through: Slot) {
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        replica.truncated = replica.truncated.max(through);
        let keep_from = replica.truncated.0.saturating_add(1);
        while let Some(run) = replica.runs.front_mut() {
            if run.first >= keep_from {
                break;
            }
            if let Some(rest) = run.part(keep_from, u64::MAX) {
                *run = rest;
                break;
            }
            discharge(&mut self.segments, run);
            replica.runs.pop_front();
        }
    }

    fn drop_replica(&mut self, group: GroupId) {
        if let Some(replica) = self.replicas.remove(&group) {
            for run in &replica.runs {
                discharge(&mut self.segments, run);
            }
        }
    }

    /// Returns the live run that contains `slot`.
    pub(super) fn run_at(&self, group: GroupId, slot: u64) -> Option<Run> {
        self.run_from(group, slot).filter(|run| run.first <= slot)
    }

    /// Returns the first live run that contains or follows `slot`.
    pub(super) fn run_from(&self, group: GroupId, slot: u64) -> Option<Run> {
        let runs = &self.replicas.get(&group)?.runs;
        runs.get(runs.partition_point(|run| run.end() <= slot)).copied()
    }

    /// Returns the live runs in `segment` and their groups, in file order.
    pub(super) fn runs_in(&self, segment: u32) -> Vec<(GroupId, Run)> {
        let runs = self.replicas.iter().flat_map(|(group, replica)| replica.runs.iter().map(|run| (*group, *run)));
        let mut runs: Vec<_> = runs.filter(|(_, run)| run.segment == segment).collect();
        runs.sort_by_key(|(_, run)| run.offset);
        runs
    }

    /// Returns true if the entries of `run` have been written to their segment file.
    pub(super) fn is_written(&self, run: &Run) -> bool {
        run.segment < self.written.0 || (run.segment == self.written.0 && run.offset < self.written.1)
    }
}

fn charge(segments: &mut BTreeMap<u32, Segment>, run: &Run) {
    if let Some(segment) = segments.get_mut(&run.segment) {
        segment.live_bytes += u64::from(run.length);
    }
}

fn discharge(segments: &mut BTreeMap<u32, Segment>, run: &Run) {
    if let Some(segment) = segments.get_mut(&run.segment) {
        segment.live_bytes = segment.live_bytes.saturating_sub(u64::from(run.length));
    }
}

pub(super) fn decode_checkpoint(body: &[u8]) -> Option<Checkpoint> {
    Checkpoint::from_all(Bytes::copy_from_slice(body)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use scatter_core::codec::MAX_LIST;

    #[test]
    fn a_checkpoint_holds_more_peers_than_a_message_can() {
        let peer = |node| (node, PeerRecord { node, boot: 1, nonce: 1, fenced: false });
        let state = State { peers: (0..=MAX_LIST as u64).map(NodeId).map(peer).collect(), ..State::default() };
        let checkpoint = decode_checkpoint(&state.checkpoint()).expect("a valid checkpoint");
        assert_eq!(checkpoint.peers.0.len(), MAX_LIST + 1);
    }
}
