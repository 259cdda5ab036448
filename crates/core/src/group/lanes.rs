//! The deduplication table for exactly-once writes: the last sequence number and outcome of each client lane.
//!
//! A lane has one operation in flight at a time, with increasing sequence numbers. All lanes are kept in memory. On
//! disk they form a change log, with one record per store batch. An incremental *compaction* occasionally rewrites
//! every lane, a few per record, and then deletes the older records. The log thus stays within a small multiple of the
//! table's size, and no batch has to write all lanes.

use super::layout;
use super::limits::Limits;
use crate::codec::{Decode, DecodeError, Encode};
use crate::codec_struct;
use crate::command::{CommandOutcome, LaneUse, Outcome};
use crate::planted::{self, Bug};
use crate::store::{Batch, Read, StoreError, Visit};
use crate::txn::TxnOutcome;
use crate::types::{ClientId, FeatureLevel, GroupId, Slot, Version};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::collections::{BTreeMap, VecDeque};

/// The format byte of a record in the lane log.
const FORMAT: u8 = 1;
/// The approximate memory size of a lane in bytes, excluding its outcome's heap data.
const LANE_BYTES: usize = 128;
/// The base number of lanes that a running compaction copies into each new record of the lane log. If the record
/// already holds N lane changes, the compaction copies up to `COMPACTION_STEP + N` lanes.
const COMPACTION_STEP: usize = 32;
/// The maximum number of lane log records that one batch deletes after a compaction has superseded them.
const DELETE_STEP: usize = 64;
/// The maximum number of lanes that one operation expires. All replicas must use the same value.
const EXPIRY_STEP: usize = 8;
/// The null index in the LRU list.
const NONE: u32 = u32::MAX;

/// A client ID and a lane number.
pub(super) type LaneKey = (ClientId, u32);

/// The deduplication state of one lane.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Lane {
    pub(super) key: LaneKey,
    /// The sequence number of the last operation applied.
    pub(super) sequence: u64,
    /// The group's revision right after the last operation. It is higher than the revision that the client sent.
    pub(super) revision: Version,
    /// The outcome of the last operation.
    pub(super) outcome: CommandOutcome,
}

codec_struct!(Lane { key, sequence, revision, outcome });

impl Lane {
    fn weight(&self) -> usize {
        let heap = match &self.outcome {
            CommandOutcome::Write(Outcome::BatchWritten { versions }) => versions.len() * 8,
            CommandOutcome::Txn(TxnOutcome::Decided { verdict }) => verdict.results.len(),
            _ => 0,
        };
        LANE_BYTES + heap
    }
}

/// One change in the lane log.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Change {
    Set(Lane),
    Remove(LaneKey),
}

impl Decode for Change {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        match u8::decode(from)? {
            1 => Lane::decode(from).map(Self::Set),
            2 => LaneKey::decode(from).map(Self::Remove),
            tag => Err(DecodeError::Tag { what: "lane change", tag: u64::from(tag) }),
        }
    }
}

/// A node in the LRU list of lanes.
#[derive(Debug)]
struct Node {
    lane: Lane,
    older: u32,
    newer: u32,
    live: bool,
}

/// A compaction of the lane log in progress.
#[derive(Clone, Copy, Debug)]
struct Compaction {
    /// The slot of the compaction's first record.
    first: Slot,
    /// The index in `Lanes::nodes` of the next lane that the compaction will rewrite.
    next: usize,
    /// The number of changes in the log when the compaction started.
    before: usize,
}

/// All lanes of a group.
#[derive(Debug)]
pub(super) struct Lanes {
    index: BTreeMap<LaneKey, u32>,
    nodes: Vec<Node>,
    free: Vec<u32>,
    oldest: u32,
    newest: u32,
    bytes: usize,
    /// Changes since the last record, encoded.
    unsaved: BytesMut,
    unsaved_count: usize,
    /// The records on disk, oldest first.
    records: VecDeque<(Slot, u32)>,
    /// The number of changes in the records on disk.
    recorded: usize,
    /// The slot below which records are obsolete.
    obsolete_below: Slot,
    compaction: Option<Compaction>,
}

impl Lanes {
    pub(super) fn new() -> Self {
        Self {
            index: BTreeMap::new(),
            nodes: Vec::new(),
            free: Vec::new(),
            oldest: NONE,
            newest: NONE,
            bytes: 0,
            unsaved: BytesMut::new(),
            unsaved_count: 0,
            records: VecDeque::new(),
            recorded: 0,
            obsolete_below: Slot(0),
            compaction: None,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.index.len()
    }

    pub(super) fn get(&self, key: LaneKey) -> Option<&Lane> {
        self.index.get(&key).map(|at| &self.nodes[*at as usize].lane)
    }

    /// Iterates over all lanes in key order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Lane> {
        self.index.values().map(|at| &self.nodes[*at as usize].lane)
    }

    /// Iterates over the lanes after `cursor` in key order.
    pub(super) fn after(&self, cursor: Option<LaneKey>) -> impl Iterator<Item = &Lane> {
        let from = cursor.map_or(std::ops::Bound::Unbounded, std::ops::Bound::Excluded);
        self.index.range((from, std::ops::Bound::Unbounded)).map(|(_, at)| &self.nodes[*at as usize].lane)
    }

    /// Records an applied operation and makes its lane the most recently used. If lanes are evicted to make room,
    /// returns the highest revision among them.
    pub(super) fn record(
        &mut self,
        lane: &LaneUse,
        revision: Version,
        outcome: &CommandOutcome,
        limits: &Limits,
    ) -> Option<Version> {
        let lane =
            Lane { key: (lane.client_id, lane.lane), sequence: lane.sequence, revision, outcome: outcome.clone() };
        append(&lane, &mut self.unsaved);
        self.unsaved_count += 1;
        self.set(lane);
        self.evict(limits)
    }

    /// Evicts the least recently used lanes until the limits hold. Returns the highest evicted revision.
    fn evict(&mut self, limits: &Limits) -> Option<Version> {
        let mut evicted = None;
        while self.index.len() > limits.max_lanes.max(1) || self.bytes > limits.max_lane_bytes {
            // The newest lane is never evicted, because its client has not received the outcome yet.
            if self.oldest == self.newest {
                break;
            }
            evicted = evicted.max(Some(self.evict_oldest()));
        }
        evicted
    }

    /// Evicts a few lanes whose TTL has passed at `revision`. Returns the highest evicted revision.
    pub(super) fn expire(&mut self, revision: Version, level: FeatureLevel, limits: &Limits) -> Option<Version> {
        let cutoff = Version(revision.0.saturating_sub(limits.lane_ttl_micros));
        let candidates = self.len().saturating_sub(limits.min_lanes_at(level)).min(EXPIRY_STEP);
        let expired = self.lru_order().take(candidates).take_while(|lane| lane.revision < cutoff).count();
        (0..expired).map(|_| self.evict_oldest()).max()
    }

    /// Evicts the least recently used lane, which must exist, and returns its revision.
    fn evict_oldest(&mut self) -> Version {
        let Lane { key, revision, .. } = self.nodes[self.oldest as usize].lane;
        self.unsaved.put_u8(2);
        key.encode(&mut self.unsaved);
        self.unsaved_count += 1;
        self.remove(key);
        revision
    }

    /// Writes any lane changes since the last call into `batch`, as the record at `slot` in the lane log.
    pub(super) fn save(&mut self, batch: &mut impl Batch, group: GroupId, slot: Slot, limits: &Limits) {
        if self.unsaved_count == 0 {
            return;
        }
        if self.compaction.is_none() && self.recorded > self.len() * 4 + limits.lane_log_slack {
            self.compaction = Some(Compaction { first: slot, next: 0, before: self.recorded });
        }
        if let Some(compaction) = &mut self.compaction {
            let end = self.nodes.len().min(compaction.next + COMPACTION_STEP + self.unsaved_count);
            for node in self.nodes[compaction.next..end].iter().filter(|node| node.live) {
                append(&node.lane, &mut self.unsaved);
                self.unsaved_count += 1;
            }
            compaction.next = end;
        }
        let mut record = BytesMut::with_capacity(self.unsaved.len() + 1);
        record.put_u8(FORMAT);
        record.put_slice(&self.unsaved);
        if !planted::on(Bug::LanesNotCheckpointed) {
            batch.put(&layout::lanes_record(group, slot, 0), &record);
        }
        self.records.push_back((slot, 0));
        self.recorded += self.unsaved_count;
        self.unsaved.clear();
        self.unsaved_count = 0;
        if let Some(compaction) = self.compaction.take_if(|compaction| compaction.next == self.nodes.len()) {
            // The compaction has finished. Every lane has been rewritten or removed since the compaction started, so
            // all records before `compaction.first` are obsolete.
            self.obsolete_below = compaction.first;
            self.recorded -= compaction.before;
        }
        for _ in 0..DELETE_STEP {
            match self.records.front() {
                Some((slot, part)) if *slot < self.obsolete_below => {
                    batch.delete(&layout::lanes_record(group, *slot, *part));
                    self.records.pop_front();
                }
                Some(_) | None => break,
            }
        }
    }

    /// Loads the lanes by replaying their log.
    pub(super) fn load(read: &impl Read, group: GroupId) -> Result<Self, StoreError> {
        let mut lanes = Self::new();
        let mut failed = None;
        let (start, end) = layout::lanes_span(group);
        let mut states = BTreeMap::new();
        read.scan(&start, &end, &mut |key, value| {
            let taken = layout::parse_lanes_record(key)
                .ok_or(DecodeError::Invalid("invalid key in the lane log"))
                .and_then(|record| Ok((record, replay(&mut states, Bytes::copy_from_slice(value))?)));
            match taken {
                Ok((record, count)) => {
                    lanes.records.push_back(record);
                    lanes.recorded += count;
                    Visit::Continue
                }
                Err(error) => {
                    failed = Some(error);
                    Visit::Stop
                }
            }
        })?;
        match failed {
            Some(error) => Err(layout::undecodable("lanes")(error)),
            None => Ok(lanes.with_lanes(states)),
        }
    }

    /// Builds the lanes from the parts of a snapshot. Also writes each part into `batch`, as a record at `slot` in the
    /// lane log.
    pub(super) fn from_snapshot(
        parts: Vec<Bytes>,
        batch: &mut impl Batch,
        group: GroupId,
        slot: Slot,
    ) -> Result<Self, DecodeError> {
        let mut lanes = Self::new();
        let mut states = BTreeMap::new();
        for (part, bytes) in (0u32..).zip(parts) {
            batch.put(&layout::lanes_record(group, slot, part), &bytes);
            lanes.recorded += replay(&mut states, bytes)?;
            lanes.records.push_back((slot, part));
        }
        Ok(lanes.with_lanes(states))
    }

    /// Encodes all lanes in the form that [`Lanes::merge`] reads.
    pub(super) fn encode_all(&self) -> Bytes {
        let mut out = BytesMut::new();
        for lane in self.iter() {
            lane.encode(&mut out);
        }
        out.freeze()
    }

    /// Returns a copy of the lanes for `group`. Also writes the lanes into `batch`, as the record at `slot` in that
    /// group's lane log.
    pub(super) fn copy(&self, batch: &mut impl Batch, group: GroupId, slot: Slot) -> Self {
        let mut record = begin_record();
        let mut count = 0;
        let mut copy = Self::new();
        for lane in self.lru_order() {
            append(lane, &mut record);
            count += 1;
            copy.set(lane.clone());
        }
        if count > 0 {
            batch.put(&layout::lanes_record(group, slot, 0), &record);
            copy.records.push_back((slot, 0));
            copy.recorded = count;
        }
        copy
    }

    /// Merges in the lanes of another group. If both groups know a lane, the state with the higher sequence number
    /// wins. If the merged table exceeds `limits`, evicts the oldest lanes and returns the highest revision among them.
    /// The changes stay in memory until the next [`Lanes::save`].
    ///
    /// The two groups assigned revisions from independent clocks, so the winning state may have the lower revision.
    /// With `keep_max_revision`, the lane keeps the higher of the two revisions. Evicting the lane then raises the
    /// eviction watermark far enough to reject retries of both groups' operations.
    pub(super) fn merge(
        &mut self,
        mut encoded: Bytes,
        keep_max_revision: bool,
        limits: &Limits,
    ) -> Result<Option<Version>, DecodeError> {
        let mut all: BTreeMap<LaneKey, Lane> = self.iter().map(|lane| (lane.key, lane.clone())).collect();
        while encoded.has_remaining() {
            let theirs = Lane::decode(&mut encoded)?;
            let own = all.get(&theirs.key);
            let stamp = own.filter(|_| keep_max_revision).map(|own| own.revision.max(theirs.revision));
            let mut lane = match own {
                Some(own) if own.sequence >= theirs.sequence => own.clone(),
                Some(_) | None => theirs,
            };
            lane.revision = stamp.unwrap_or(lane.revision);
            if own != Some(&lane) {
                append(&lane, &mut self.unsaved);
                self.unsaved_count += 1;
                all.insert(lane.key, lane);
            }
        }
        // Rebuild the LRU order by sorting the lanes by revision. The revisions come from the clocks of two groups, so
        // the order is approximate, but every replica computes the same order.
        let (unsaved, unsaved_count) = (std::mem::take(&mut self.unsaved), self.unsaved_count);
        let (records, recorded, obsolete_below) =
            (std::mem::take(&mut self.records), self.recorded, self.obsolete_below);
        let with_lanes = Self::new().with_lanes(all);
        *self = Self { unsaved, unsaved_count, records, recorded, obsolete_below, compaction: None, ..with_lanes };
        Ok(self.evict(limits))
    }

    /// Iterates over the lanes from least to most recently used.
    fn lru_order(&self) -> impl Iterator<Item = &Lane> {
        let first = (self.oldest != NONE).then_some(self.oldest);
        let next = |at: &u32| {
            let newer = self.nodes[*at as usize].newer;
            (newer != NONE).then_some(newer)
        };
        std::iter::successors(first, next).map(|at| &self.nodes[at as usize].lane)
    }

    /// Inserts lanes in order of revision. Revisions increase with every operation, so this restores the LRU order.
    fn with_lanes(mut self, states: BTreeMap<LaneKey, Lane>) -> Self {
        let mut states: Vec<Lane> = states.into_values().collect();
        states.sort_by_key(|lane| lane.revision);
        for lane in states {
            self.set(lane);
        }
        self
    }

    /// Inserts or replaces a lane and makes it the most recently used.
    fn set(&mut self, mut lane: Lane) {
        if let CommandOutcome::Txn(TxnOutcome::Decided { verdict }) = &mut lane.outcome {
            // A slice would pin a whole merge entry or snapshot chunk.
            verdict.results = Bytes::copy_from_slice(&verdict.results);
        }
        self.bytes += lane.weight();
        let at = match self.index.get(&lane.key) {
            Some(at) => {
                let at = *at;
                self.unlink(at);
                let node = &mut self.nodes[at as usize];
                self.bytes -= node.lane.weight();
                node.lane = lane;
                at
            }
            None => self.insert(lane),
        };
        self.nodes[at as usize].older = self.newest;
        self.nodes[at as usize].newer = NONE;
        match self.newest {
            NONE => self.oldest = at,
            newest => self.nodes[newest as usize].newer = at,
        }
        self.newest = at;
    }

    fn insert(&mut self, lane: Lane) -> u32 {
        let key = lane.key;
        let node = Node { lane, older: NONE, newer: NONE, live: true };
        let at = match self.free.pop() {
            Some(at) => {
                self.nodes[at as usize] = node;
                at
            }
            None => {
                self.nodes.push(node);
                u32::try_from(self.nodes.len() - 1).expect("lanes are limited far below 2^32")
            }
        };
        self.index.insert(key, at);
        at
    }

    fn remove(&mut self, key: LaneKey) {
        let Some(at) = self.index.remove(&key) else { return };
        self.unlink(at);
        let node = &mut self.nodes[at as usize];
        node.live = false;
        self.bytes -= node.lane.weight();
        self.free.push(at);
    }

    fn unlink(&mut self, at: u32) {
        let Node { older, newer, .. } = self.nodes[at as usize];
        match older {
            NONE => self.oldest = newer,
            older => self.nodes[older as usize].newer = newer,
        }
        match newer {
            NONE => self.newest = older,
            newer => self.nodes[newer as usize].older = older,
        }
    }
}

/// Appends the state of `lane` to `out`, a record of the lane log. Replaying this change inserts or replaces the lane.
pub(super) fn append(lane: &Lane, out: &mut BytesMut) {
    out.put_u8(1);
    lane.encode(out);
}

/// Starts a record of the lane log. Use [`append`] to add lanes.
pub(super) fn begin_record() -> BytesMut {
    let mut out = BytesMut::with_capacity(4096);
    out.put_u8(FORMAT);
    out
}

/// Trims the [encoded lanes](Lanes::encode_all) to the newest that fit in `max_bytes`. Also returns the highest
/// revision of the omitted lanes.
pub(crate) fn newest_lanes(all: &Bytes, max_bytes: usize) -> Result<(Bytes, Option<Version>), DecodeError> {
    if all.len() <= max_bytes {
        return Ok((all.clone(), None));
    }
    let (mut rest, mut lanes) = (all.clone(), Vec::new());
    while rest.has_remaining() {
        let from = all.len() - rest.len();
        lanes.push((Lane::decode(&mut rest)?.revision, from..all.len() - rest.len()));
    }
    lanes.sort_by_key(|(stamp, _)| std::cmp::Reverse(*stamp));
    let mut kept = BytesMut::new();
    for (stamp, span) in lanes {
        if kept.len() + span.len() > max_bytes {
            return Ok((kept.freeze(), Some(stamp)));
        }
        kept.put_slice(&all[span]);
    }
    Ok((kept.freeze(), None))
}

/// Applies one record to `lanes`, and returns its number of changes.
fn replay(lanes: &mut BTreeMap<LaneKey, Lane>, mut record: Bytes) -> Result<usize, DecodeError> {
    match u8::decode(&mut record)? {
        FORMAT => {}
        tag => return Err(DecodeError::Tag { what: "lane log record", tag: u64::from(tag) }),
    }
    let mut count = 0;
    while record.has_remaining() {
        match Change::decode(&mut record)? {
            Change::Set(lane) => lanes.insert(lane.key, lane),
            Change::Remove(key) => lanes.remove(&key),
        };
        count += 1;
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::MAX_BATCH_OPERATIONS;
    use crate::entry::MAX_ENTRY_BYTES;
    use crate::store::Store;
    use crate::store::map::{MapBatch, MapStore};
    use proptest::prelude::*;

    const GROUP: GroupId = GroupId(9);

    fn attempt(client: u8, sequence: u64) -> LaneUse {
        LaneUse { client_id: ClientId(client.into()), lane: 0, sequence, revision: Version(0) }
    }

    fn limits(max_lanes: usize, lane_log_slack: usize) -> Limits {
        Limits { max_lanes, lane_log_slack, ..Limits::default() }
    }

    fn order(lanes: &Lanes) -> Vec<Lane> {
        let mut order = Vec::new();
        let mut at = lanes.oldest;
        while at != NONE {
            order.push(lanes.nodes[at as usize].lane.clone());
            at = lanes.nodes[at as usize].newer;
        }
        order
    }

    #[test]
    fn lane_does_not_pin_buffer_of_its_verdict() {
        let (mut lanes, buffer) = (Lanes::new(), Bytes::from(vec![7; 1024]));
        let results = buffer.slice(..8);
        let verdict = crate::txn::Verdict { version: Version(10), failed: None, error: None, replayed: false, results };
        lanes.record(&attempt(1, 1), Version(10), &CommandOutcome::Txn(TxnOutcome::Decided { verdict }), &limits(2, 0));
        assert!(buffer.is_unique());
        assert_eq!(lanes.bytes, LANE_BYTES + 8);
    }

    #[test]
    fn lru_eviction_returns_evicted_revision() {
        let mut lanes = Lanes::new();
        let limits = limits(2, 0);
        assert_eq!(lanes.record(&attempt(1, 1), Version(10), &Outcome::NotFound.into(), &limits), None);
        assert_eq!(lanes.record(&attempt(2, 1), Version(11), &Outcome::NotFound.into(), &limits), None);
        assert_eq!(lanes.record(&attempt(1, 2), Version(12), &Outcome::NotFound.into(), &limits), None);
        assert_eq!(lanes.record(&attempt(3, 1), Version(13), &Outcome::NotFound.into(), &limits), Some(Version(11)));
        assert!(lanes.get((ClientId(2), 0)).is_none());
        assert_eq!(lanes.get((ClientId(1), 0)).unwrap().sequence, 2);
    }

    /// When both groups know a lane, a merge keeps the higher sequence number and the higher revision, even if those
    /// come from different groups.
    #[test]
    fn merged_lane_keeps_higher_revision() {
        let (mut own, mut theirs, limits) = (Lanes::new(), Lanes::new(), limits(2, 0));
        own.record(&attempt(1, 8), Version(1000), &Outcome::NotFound.into(), &limits);
        own.record(&attempt(2, 1), Version(1001), &Outcome::NotFound.into(), &limits);
        theirs.record(&attempt(1, 9), Version(10), &Outcome::NotFound.into(), &limits);
        theirs.record(&attempt(2, 0), Version(2000), &Outcome::NotFound.into(), &limits);
        assert_eq!(own.merge(theirs.encode_all(), true, &limits).unwrap(), None);
        let lane = |client: u8| own.get((ClientId(client.into()), 0)).map(|lane| (lane.sequence, lane.revision));
        assert_eq!((lane(1), lane(2)), (Some((9, Version(1000))), Some((1, Version(2000)))));
        let evicted = own.record(&attempt(3, 1), Version(2001), &Outcome::NotFound.into(), &limits);
        assert_eq!(evicted, Some(Version(1000)), "a late retry of sequence 8 must not count as new");
    }

    #[test]
    fn trimming_keeps_newest_lanes() {
        let (mut theirs, mut own, limits) = (Lanes::new(), Lanes::new(), limits(9, 0));
        for (client, stamp) in [(2, 10), (4, 11), (1, 12), (3, 13)] {
            theirs.record(&attempt(client, 1), Version(stamp), &Outcome::NotFound.into(), &limits);
        }
        let all = theirs.encode_all();
        assert_eq!(newest_lanes(&all, all.len()), Ok((all.clone(), None)));
        let (kept, evicted) = newest_lanes(&all, all.len() / 2 + 1).unwrap();
        own.merge(kept, true, &limits).unwrap();
        assert_eq!((order(&own), evicted), (order(&theirs)[2..].to_vec(), Some(Version(11))));
    }

    /// The source group of a range transfer sends its whole deduplication table in its vote message. At feature level
    /// 1, the table must also fit in one log entry.
    #[test]
    fn maximum_lanes_fit_in_one_entry() {
        let limits = Limits::default();
        for versions in [0, 1, MAX_BATCH_OPERATIONS] {
            let outcome = Outcome::BatchWritten { versions: vec![Version(1); versions] }.into();
            let mut lanes = Lanes::new();
            let mut evicted = None;
            for number in 1.. {
                let lane = LaneUse { client_id: ClientId(7), lane: number, sequence: 1, revision: Version(1) };
                evicted = evicted.or(lanes.record(&lane, Version(number.into()), &outcome, &limits));
                if evicted.is_some() {
                    break;
                }
            }
            let bytes = lanes.encode_all().len();
            assert!(bytes < MAX_ENTRY_BYTES - (1 << 20), "{} lanes take {bytes} bytes", lanes.len());
        }
    }

    #[test]
    fn large_outcomes_count_against_the_limit_of_bytes() {
        let mut lanes = Lanes::new();
        let limits = Limits { max_lane_bytes: 3 * LANE_BYTES, ..Limits::default() };
        let large = Outcome::BatchWritten { versions: vec![Version(1); 128] }.into();
        lanes.record(&attempt(1, 1), Version(1), &Outcome::NotFound.into(), &limits);
        assert_eq!(lanes.record(&attempt(2, 1), Version(2), &large, &limits), Some(Version(1)));
        // The newest lane stays, although it exceeds the limit by itself.
        assert_eq!(lanes.len(), 1);
        assert_eq!(lanes.record(&attempt(3, 1), Version(3), &Outcome::NotFound.into(), &limits), Some(Version(2)));
        assert_eq!(lanes.bytes, LANE_BYTES);
    }

    #[test]
    fn the_log_stays_a_small_multiple_of_the_lanes() {
        let store = MapStore::new();
        let mut lanes = Lanes::new();
        let limits = limits(100, 50);
        let mut max_records = 0;
        for slot in 1..2000u64 {
            lanes.record(&attempt((slot % 100) as u8, slot), Version(slot), &Outcome::NotFound.into(), &limits);
            let mut batch = MapBatch::default();
            lanes.save(&mut batch, GROUP, Slot(slot), &limits);
            store.write(batch).unwrap();
            max_records = max_records.max(store.len());
            assert_eq!(store.len(), lanes.records.len());
            assert_eq!(order(&Lanes::load(&store, GROUP).unwrap()), order(&lanes));
        }
        assert!(max_records < 1000, "{max_records} records for 100 lanes");
    }

    #[test]
    fn corrupt_record_is_an_error() {
        let store = MapStore::new();
        let mut batch = MapBatch::default();
        batch.put(&layout::lanes_record(GROUP, Slot(1), 0), &[FORMAT, 1, 2, 3]);
        store.write(batch).unwrap();
        assert!(matches!(Lanes::load(&store, GROUP), Err(StoreError::Corrupt(_))));
    }

    proptest! {
        #[test]
        fn lanes_round_trip_through_store(
            uses in proptest::collection::vec((0u8..20, any::<bool>()), 1..300),
            max_lanes in 1usize..20,
            slack in 0usize..30,
        ) {
            let store = MapStore::new();
            let limits = limits(max_lanes, slack);
            let mut lanes = Lanes::new();
            for (slot, (client, save)) in (1u64..).zip(uses) {
                lanes.record(&attempt(client, slot), Version(slot), &Outcome::NotFound.into(), &limits);
                if save {
                    let mut batch = MapBatch::default();
                    lanes.save(&mut batch, GROUP, Slot(slot), &limits);
                    store.write(batch).unwrap();
                    let loaded = Lanes::load(&store, GROUP).unwrap();
                    prop_assert_eq!(order(&loaded), order(&lanes));
                    prop_assert_eq!(loaded.bytes, lanes.bytes);
                    prop_assert!(loaded.recorded >= lanes.len());
                    if slot % 7 == 0 { lanes = loaded; }
                }
            }
        }
    }
}
