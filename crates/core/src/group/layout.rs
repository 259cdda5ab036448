//! The layout of keys in the store.
//!
//! ```text
//! T tablet keyspace ...         a tablet's data, as one contiguous span
//!   1 position                                -> value record                          (kv.rs)
//!   2 deadline version position               -> empty: deadline of a key in queue 0   (expiry.rs)
//!   3 position' method key                    -> idempotency record                    (idempotency.rs)
//!   4 deadline version position' method key   -> empty: deadline index of idempotency records
//!   5 position' kind attempt                  -> intent or commit record               (txn/records.rs)
//!   5 position' kind [key]                    -> session or binding                    (txn/records.rs)
//!   6 queue deadline version position         -> empty: deadline of any other key      (expiry/queue.rs)
//! R group 0                     replica metadata: name, tablets, group state           (records.rs)
//! R group 1                     replica's apply state: applied slot, counters          (records.rs)
//! R group 2 slot part           replica's lane log                                     (lanes.rs)
//! M group                       marker of a replica that was merged into another group
//! S group 0                     incoming snapshot: name, new tablet, progress
//! S group 1 part                incoming snapshot: lanes
//! N                             the highest tablet ID ever allocated
//! Q                             the pieces that have failed a replica check            (quarantine.rs)
//! ```
//!
//! Numbers are big-endian, so they sort numerically. `position'` is escaped and terminated, so that positions keep
//! their order when more bytes follow. The part of a key after the keyspace byte is its *suffix*. Every record begins
//! with a format byte.

use super::txn::TxnRecord;
use super::{TabletMap, idempotency, value};
use crate::codec::{DecodeError, Encode};
use crate::ring::Position;
use crate::store::{Read, StoreError, Visit};
use crate::time::LogTime;
use crate::types::{GroupId, Slot, TabletId, Version};
use bytes::{BufMut, Bytes};

pub(super) const TABLET: u8 = b'T';
const REPLICA: u8 = b'R';
const INCOMING: u8 = b'S';
const MERGED: u8 = b'M';
const HIGHEST_TABLET: u8 = b'N';
pub(super) const QUARANTINE_KEY: [u8; 1] = *b"Q";

/// The length of a data key's prefix, in bytes: the tag byte `T`, the tablet ID and the keyspace byte.
pub(super) const KEYSPACE_PREFIX: usize = 10;

/// The keyspaces of a tablet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Keyspace {
    Values = 1,
    Deadlines = 2,
    Idempotency = 3,
    IdempotencyDeadlines = 4,
    Transactions = 5,
    QueuedDeadlines = 6,
}

impl Keyspace {
    /// The keyspaces of the deadline indexes.
    pub(super) const INDEXES: [Self; 3] = [Self::Deadlines, Self::IdempotencyDeadlines, Self::QueuedDeadlines];
}

/// The kinds of record that are stored for each replica, under a key prefix that contains its group ID.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ReplicaRecord {
    ReplicaMeta = 0,
    ApplyState = 1,
    Lanes = 2,
}

/// Resets `out` to the prefix of a tablet's keyspace. The caller appends the suffix.
pub(super) fn begin(out: &mut Vec<u8>, tablet: TabletId, space: Keyspace) {
    out.clear();
    out.push(TABLET);
    out.put_u64(tablet.0);
    out.push(space as u8);
}

/// Overwrites the tablet ID in a key that [`begin`] started.
pub(super) fn set_tablet(key: &mut [u8], tablet: TabletId) {
    key[1..9].copy_from_slice(&tablet.0.to_be_bytes());
}

/// Returns the tablet ID in a data key.
pub(super) fn tablet_of(key: &[u8]) -> TabletId {
    TabletId(key[1..9].iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

/// Builds a key in a tablet's keyspace.
pub(super) fn data_key(tablet: TabletId, space: Keyspace, rest: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(KEYSPACE_PREFIX + rest.len());
    begin(&mut key, tablet, space);
    key.extend_from_slice(rest);
    key
}

/// Returns the exclusive upper bound of a tablet's keyspace.
pub(super) fn keyspace_end(tablet: TabletId, space: Keyspace) -> Vec<u8> {
    let mut key = data_key(tablet, space, &[]);
    key[KEYSPACE_PREFIX - 1] += 1;
    key
}

/// Returns the span `[start, end)` of all store keys of a tablet.
pub(super) fn tablet_span(tablet: TabletId) -> (Vec<u8>, Vec<u8>) {
    (numbered(TABLET, tablet.0), after(TABLET, tablet.0))
}

/// Returns the span `[start, end)` of all store keys of the tablets `from..to`.
pub(super) fn tablets_between(from: TabletId, to: TabletId) -> (Vec<u8>, Vec<u8>) {
    (numbered(TABLET, from.0), numbered(TABLET, to.0))
}

/// Returns the key that stores the highest tablet ID ever allocated. Dropped tablets are deleted lazily, so an ID must
/// never be reused, even after a restart.
pub(super) fn highest_tablet_key() -> [u8; 1] {
    [HIGHEST_TABLET]
}

/// Returns the key of one of a replica's records.
pub(super) fn replica_record(group: GroupId, record: ReplicaRecord) -> Vec<u8> {
    let mut key = numbered(REPLICA, group.0);
    key.push(record as u8);
    key
}

/// Returns the key span of all records of a replica.
pub(super) fn replica_span(group: GroupId) -> (Vec<u8>, Vec<u8>) {
    (numbered(REPLICA, group.0), after(REPLICA, group.0))
}

/// Returns the key of one record in a replica's lane log, the on-disk change log of its deduplication table.
pub(super) fn lanes_record(group: GroupId, slot: Slot, part: u32) -> Vec<u8> {
    let mut key = replica_record(group, ReplicaRecord::Lanes);
    key.put_u64(slot.0);
    key.put_u32(part);
    key
}

/// Parses the slot and part from a key built by [`lanes_record`].
pub(super) fn parse_lanes_record(key: &[u8]) -> Option<(Slot, u32)> {
    let rest: &[u8; 12] = key.get(KEYSPACE_PREFIX..)?.try_into().ok()?;
    let (slot, part) = rest.split_at(8);
    Some((Slot(u64::from_be_bytes(slot.try_into().ok()?)), u32::from_be_bytes(part.try_into().ok()?)))
}

/// Returns the key span of a replica's lane log.
pub(super) fn lanes_span(group: GroupId) -> (Vec<u8>, Vec<u8>) {
    let start = replica_record(group, ReplicaRecord::Lanes);
    let mut end = start.clone();
    end[KEYSPACE_PREFIX - 1] += 1;
    (start, end)
}

/// Returns the key of a replica's merge marker, the record that remains after its group was merged into another group.
pub(super) fn merge_marker(group: GroupId) -> Vec<u8> {
    numbered(MERGED, group.0)
}

/// Visits every merge marker.
pub(super) fn each_merged(
    read: &impl Read,
    mut visit: impl FnMut(&[u8]) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let mut failed = Ok(());
    read.scan(&[MERGED], &[MERGED + 1], &mut |_, value| {
        failed = visit(value);
        if failed.is_ok() { Visit::Continue } else { Visit::Stop }
    })?;
    failed
}

/// Returns the key of an incoming snapshot's progress record.
pub(super) fn incoming_record(group: GroupId) -> Vec<u8> {
    let mut key = numbered(INCOMING, group.0);
    key.push(0);
    key
}

/// Returns the key of one part of an incoming snapshot's deduplication table (its lanes).
pub(super) fn incoming_lanes(group: GroupId, part: u32) -> Vec<u8> {
    let mut key = numbered(INCOMING, group.0);
    key.push(1);
    key.put_u32(part);
    key
}

/// Returns the key span of all records of an incoming snapshot.
pub(super) fn incoming_span(group: GroupId) -> (Vec<u8>, Vec<u8>) {
    (numbered(INCOMING, group.0), after(INCOMING, group.0))
}

fn numbered(letter: u8, number: u64) -> Vec<u8> {
    let mut key = Vec::with_capacity(32);
    key.push(letter);
    key.put_u64(number);
    key
}

/// Returns the first key after all keys that start with `letter` and `number`.
fn after(letter: u8, number: u64) -> Vec<u8> {
    number.checked_add(1).map_or_else(|| vec![letter + 1], |next| numbered(letter, next))
}

/// Visits the first record (record type 0) of every group under the prefix `letter`. Fails if a group has other records
/// but lacks the first.
fn each_first(
    read: &impl Read,
    letter: u8,
    mut visit: impl FnMut(u64, &[u8]) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let end = [letter + 1];
    let mut start = vec![letter];
    loop {
        let mut found = None;
        read.scan(&start, &end, &mut |key, value| {
            let number = key.get(1..9).and_then(|bytes| bytes.try_into().ok()).map(u64::from_be_bytes);
            found = Some((number, key.get(9..) == Some(&[0]), Bytes::copy_from_slice(value)));
            Visit::Stop
        })?;
        let Some((number, own, value)) = found else { return Ok(()) };
        let number = number.filter(|_| own).ok_or_else(|| corrupt("a group's first record is missing"))?;
        visit(number, &value)?;
        start = after(letter, number);
        if start.len() == 1 {
            return Ok(());
        }
    }
}

/// Visits the metadata record of every replica, in order of group ID.
pub(super) fn each_replica(
    read: &impl Read,
    mut visit: impl FnMut(GroupId, &[u8]) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    each_first(read, REPLICA, |number, value| visit(GroupId(number), value))
}

/// Visits the progress record of every incoming snapshot, in order of group ID.
pub(super) fn each_incoming(
    read: &impl Read,
    mut visit: impl FnMut(GroupId, &[u8]) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    each_first(read, INCOMING, |number, value| visit(GroupId(number), value))
}

/// Parses the end of a deadline index key into the deadline, the version and the suffix of the expiring item.
pub(super) fn parse_deadline(rest: &[u8]) -> Option<((LogTime, Version), &[u8])> {
    let (deadline, rest) = rest.split_first_chunk()?;
    let (version, due) = rest.split_first_chunk()?;
    Some(((LogTime(u64::from_be_bytes(*deadline)), Version(u64::from_be_bytes(*version))), due))
}

/// Appends a position in an encoding that preserves the order of positions even if more bytes are appended after it. A
/// zero byte becomes `00 ff`, and the terminator is `00 01`.
pub(super) fn put_ordered(position: &[u8], out: &mut Vec<u8>) {
    put_ordered_open(position, out);
    out.extend_from_slice(&[0, 1]);
}

/// Like [`put_ordered`], but omits the terminator. The result is a lower bound for all positions from `position` on.
pub(super) fn put_ordered_open(position: &[u8], out: &mut Vec<u8>) {
    for byte in position {
        out.push(*byte);
        if *byte == 0 {
            out.push(0xff);
        }
    }
}

/// Decodes a position written by [`put_ordered`]. Also returns the remaining bytes.
pub(super) fn take_ordered(bytes: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut position = Vec::with_capacity(bytes.len());
    let mut rest = bytes;
    loop {
        match rest {
            [0, 0xff, tail @ ..] => {
                position.push(0);
                rest = tail;
            }
            [0, 1, tail @ ..] => return Some((position, tail)),
            [byte, tail @ ..] if *byte != 0 => {
                position.push(*byte);
                rest = tail;
            }
            _ => return None,
        }
    }
}

/// Returns the key span of the positions `from..to` in a tablet's keyspace; `None` is the end of the ring. The
/// deadline indexes are not ordered by position.
pub(super) fn positions(
    tablet: TabletId,
    space: Keyspace,
    from: &Position,
    to: Option<&Position>,
) -> (Vec<u8>, Vec<u8>) {
    let bound = |position: &Position| {
        let mut key = data_key(tablet, space, &[]);
        match space {
            Keyspace::Idempotency | Keyspace::Transactions => put_ordered_open(&position.0, &mut key),
            Keyspace::Values | Keyspace::Deadlines | Keyspace::IdempotencyDeadlines | Keyspace::QueuedDeadlines => {
                key.extend_from_slice(&position.0)
            }
        }
        key
    };
    (bound(from), to.map_or_else(|| keyspace_end(tablet, space), bound))
}

/// Returns the key spans that hold a replica's range in a keyspace, in ring order. Each span comes with the offset, in
/// microseconds, that converts its stored timestamps to the group's log time.
pub(super) fn ring_spans(tablets: &TabletMap, space: Keyspace) -> Vec<(Vec<u8>, Vec<u8>, i64)> {
    let mut spans = Vec::new();
    for piece in &tablets.0 {
        for (from, to) in piece.range.spans() {
            let (start, end) = positions(piece.tablet, space, &from, to.as_ref());
            spans.push((start, end, piece.offset_micros));
        }
    }
    spans
}

/// Visits a replica's records in a keyspace in ring order, after `cursor` if given. The visitor gets each key's suffix,
/// and the value with its times converted to log time. The output is therefore independent of the tablet layout.
pub(super) fn walk(
    read: &impl Read,
    tablets: &TabletMap,
    space: Keyspace,
    cursor: Option<&[u8]>,
    visit: &mut dyn FnMut(&[u8], &[u8]) -> Visit,
) -> Result<(), StoreError> {
    let mut cursor = cursor;
    let mut stopped = false;
    let mut moved = Vec::new();
    for (mut start, end, offset_micros) in ring_spans(tablets, space) {
        if let Some(rest) = cursor {
            let inside =
                start[KEYSPACE_PREFIX..] <= *rest && (end.len() == KEYSPACE_PREFIX || *rest < end[KEYSPACE_PREFIX..]);
            if !inside {
                continue;
            }
            start.truncate(KEYSPACE_PREFIX);
            start.extend_from_slice(rest);
            start.push(0);
            cursor = None;
        }
        read.scan(&start, &end, &mut |key, value| {
            let value = match (offset_micros, space) {
                (0, _) => value,
                (_, Keyspace::Transactions) => {
                    TxnRecord::shift(value, offset_micros, &mut moved);
                    &moved
                }
                (_, Keyspace::Idempotency) => {
                    idempotency::shift_record(value, offset_micros, &mut moved);
                    &moved
                }
                (
                    _,
                    Keyspace::Values | Keyspace::Deadlines | Keyspace::IdempotencyDeadlines | Keyspace::QueuedDeadlines,
                ) => {
                    value::shift_record(value, offset_micros, &mut moved);
                    &moved
                }
            };
            let next = visit(&key[KEYSPACE_PREFIX..], value);
            stopped = next == Visit::Stop;
            next
        })?;
        if stopped {
            break;
        }
    }
    Ok(())
}

/// Returns the error for a corrupt record.
pub(super) fn corrupt(what: &str) -> StoreError {
    StoreError::Corrupt(what.to_owned())
}

/// Returns a function that converts a decoding error into the error for a corrupt record.
pub(super) fn undecodable(what: &'static str) -> impl Fn(DecodeError) -> StoreError {
    move |error| StoreError::Corrupt(format!("{what}: {error}"))
}

/// Checks and strips a record's format byte.
pub(super) fn unversioned(record: Bytes, version: u8, what: &'static str) -> Result<Bytes, StoreError> {
    match record.first() {
        Some(first) if *first == version => Ok(record.slice(1..)),
        _ => Err(StoreError::Corrupt(format!("{what}: unsupported format version"))),
    }
}

/// Encodes a record with its format byte.
pub(super) fn versioned(version: u8, value: &impl Encode) -> Bytes {
    crate::codec::build_bytes(|out| {
        out.put_u8(version);
        value.encode(out);
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::Piece;
    use crate::ring::KeyRange;
    use crate::store::map::{MapBatch, MapStore};
    use crate::store::{Batch, Store};
    use proptest::prelude::*;

    #[test]
    fn the_last_tablet_and_the_last_group_have_an_end() {
        let (start, end) = tablet_span(TabletId(u64::MAX));
        assert!(start < end && data_key(TabletId(u64::MAX), Keyspace::IdempotencyDeadlines, &[0xff; 40]) < end);
        let (start, end) = replica_span(GroupId(u64::MAX));
        assert!(start < end && lanes_record(GroupId(u64::MAX), Slot(u64::MAX), u32::MAX) < end);
    }

    proptest! {
        #[test]
        fn ordered_positions_sort_as_positions(
            a in proptest::collection::vec(0u8..3, 0..6),
            b in proptest::collection::vec(0u8..3, 0..6),
            tail in proptest::collection::vec(any::<u8>(), 0..4),
        ) {
            let ordered = |position: &[u8]| {
                let mut out = Vec::new();
                put_ordered(position, &mut out);
                out.extend_from_slice(&tail);
                out
            };
            let mut open = Vec::new();
            put_ordered_open(&b, &mut open);
            prop_assert_eq!(ordered(&a).cmp(&ordered(&b)), a.cmp(&b));
            prop_assert_eq!(ordered(&a) >= open, a >= b);
            let bytes = ordered(&a);
            let (position, rest) = take_ordered(&bytes).unwrap();
            prop_assert_eq!((position, rest), (a, &tail[..]));
        }

        #[test]
        fn a_walk_goes_round_the_ring_from_any_cursor(
            positions in proptest::collection::btree_set(proptest::collection::vec(0u8..4, 0..4), 0..30),
            cuts in proptest::collection::btree_set(proptest::collection::vec(0u8..4, 0..4), 1..4),
        ) {
            let cuts: Vec<Position> = cuts.into_iter().map(|cut| Position(cut.into())).collect();
            let tablets = TabletMap(
                (0..cuts.len())
                    .map(|index| {
                        let range =
                            KeyRange { start: cuts[index].clone(), end: cuts[(index + 1) % cuts.len()].clone() };
                        Piece { range, tablet: TabletId(index as u64 * 7), offset_micros: 0 }
                    })
                    .collect(),
            );
            for space in [Keyspace::Values, Keyspace::Idempotency] {
                let store = MapStore::new();
                let mut batch = MapBatch::default();
                let mut expected = Vec::new();
                for position in &positions {
                    let tablet = tablets.find(position).unwrap().tablet;
                    let mut rest = Vec::new();
                    if space == Keyspace::Idempotency {
                        put_ordered(position, &mut rest);
                    } else {
                        rest.clone_from(position);
                    }
                    batch.put(&data_key(tablet, space, &rest), b"");
                    expected.push((*position < cuts[0].0, position.clone(), rest));
                }
                store.write(batch).unwrap();
                expected.sort();
                for from in 0..=expected.len() {
                    let cursor = from.checked_sub(1).map(|last| &expected[last].2[..]);
                    let mut seen = Vec::new();
                    walk(&store, &tablets, space, cursor, &mut |rest, _| { seen.push(rest.to_vec()); Visit::Continue })
                        .unwrap();
                    let rests: Vec<_> = expected[from..].iter().map(|(_, _, rest)| rest.clone()).collect();
                    prop_assert_eq!(seen, rests);
                }
            }
        }
    }
}
