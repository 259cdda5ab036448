//! The tablet map: assigns each piece of a replica's key range to a tablet in the node's store, with a clock offset.
//!
//! ```text
//!   range      a ........... m ........... t ........ b
//!   pieces     [ tablet 4      ][ tablet 9  ][ tablet 4 ]
//!   offset       0                +1500        0
//! ```
//!
//! A piece imported from another group keeps that group's timestamps in its records and deadline indexes. Rewriting
//! them would take time proportional to the piece's size. Instead, the piece stores how far the owner's log time is
//! ahead of these timestamps.
//!
//! Several replicas on a node may share a tablet, each with its own pieces. This lets a group split without copying.

use crate::codec::{Decode, DecodeError, Encode};
use crate::codec_struct;
use crate::ring::{KeyRange, Position};
use crate::time::LogTime;
use crate::types::TabletId;
use bytes::{Bytes, BytesMut};

/// The cap on deadlines (the year 148,000). It keeps a clock offset from wrapping a distant deadline into the past.
pub(super) const MAX_DEADLINE: LogTime = LogTime(1 << 62);

/// The place where one part of a replica's range is stored: a tablet, and the offset that converts the tablet's stored
/// timestamps to the group's log time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(super) struct Location {
    pub(super) tablet: TabletId,
    pub(super) offset_micros: i64,
}

impl Location {
    /// Converts a stored timestamp to the group's log time.
    pub(super) fn group_time(self, stored: LogTime) -> LogTime {
        shifted(stored, self.offset_micros)
    }

    /// Converts the group's log time to a stored timestamp.
    pub(super) fn stored_time(self, group: LogTime) -> LogTime {
        shifted(group, self.offset_micros.wrapping_neg())
    }

    /// Converts `group`, a time on the group's log clock, to a stored timestamp that is a lower bound for all deadlines
    /// at or after that time. Unlike [`Location::stored_time`], this conversion saturates, so it is valid for any time,
    /// including zero.
    pub(super) fn stored_bound(self, group: LogTime) -> LogTime {
        LogTime(group.0.saturating_add_signed(self.offset_micros.saturating_neg()))
    }
}

/// Adds a clock offset to a time, with wrapping arithmetic.
pub(super) fn shifted(time: LogTime, offset_micros: i64) -> LogTime {
    LogTime(time.0.wrapping_add_signed(offset_micros))
}

/// A part of a replica's range, and the tablet that holds it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Piece {
    /// The key range of the piece.
    pub range: KeyRange,
    /// The tablet, which may also hold other pieces of this or other replicas.
    pub tablet: TabletId,
    /// The microseconds by which the group's log time is ahead of the piece's stored timestamps.
    pub offset_micros: i64,
}

codec_struct!(Piece { range, tablet, offset_micros });

impl Piece {
    pub(super) fn location(&self) -> Location {
        Location { tablet: self.tablet, offset_micros: self.offset_micros }
    }

    /// Splits the piece at both ends of `range`, and appends the parts to `parts` in ring order.
    fn split_at_bounds(&self, range: &KeyRange, parts: &mut Vec<Self>) {
        let mut cuts: Vec<&Position> = [&range.start, &range.end]
            .into_iter()
            .filter(|cut| !range.is_whole() && **cut != self.range.start && self.range.contains(cut))
            .collect();
        cuts.sort_by_key(|cut| (**cut < self.range.start, *cut));
        let mut start = &self.range.start;
        for end in cuts.into_iter().chain([&self.range.end]) {
            let range = KeyRange { start: start.clone(), end: end.clone() };
            parts.push(Self { range, ..self.clone() });
            start = end;
        }
    }
}

/// The tablet pieces that hold a replica's range, in ring order from the start of the range, without gaps or overlaps.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TabletMap(pub Vec<Piece>);

impl Encode for TabletMap {
    fn encode(&self, out: &mut BytesMut) {
        self.0.encode(out);
    }
}

impl Decode for TabletMap {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        Vec::decode(from).map(Self)
    }
}

impl TabletMap {
    /// Like [`super::GroupState::served_until`], for the positions that the pieces hold.
    pub(super) fn contiguous_until(&self, from: &Position) -> Option<Option<Position>> {
        let (mut piece, mut at) = (self.find(&from.0)?, from);
        while piece.range.end > *at {
            at = &piece.range.end;
            let Some(next) = self.find(&at.0) else { return Some(Some(at.clone())) };
            piece = next;
        }
        Some(None)
    }

    /// Maps a whole range to one tablet, without a clock offset.
    #[must_use]
    pub fn single(range: KeyRange, tablet: TabletId) -> Self {
        Self(vec![Piece { range, tablet, offset_micros: 0 }])
    }

    /// Returns the piece that holds a position.
    #[must_use]
    pub fn find(&self, position: &[u8]) -> Option<&Piece> {
        let piece = match &self.0[..] {
            [only] => only,
            pieces => {
                // The pieces are in ring order, so positions below the first piece's start sort last.
                let first = &pieces.first()?.range.start.0;
                let wanted = (*position < **first, position);
                let after = pieces.partition_point(|piece| {
                    let start = &piece.range.start.0;
                    (*start < *first, &start[..]) <= wanted
                });
                pieces.get(after.checked_sub(1)?)?
            }
        };
        piece.range.contains_bytes(position).then_some(piece)
    }

    /// Returns the distinct pairs of tablet and clock offset.
    pub(super) fn locations(&self) -> impl Iterator<Item = Location> {
        let earlier = |index: usize, location| self.0[..index].iter().any(|piece| piece.location() == location);
        self.0
            .iter()
            .enumerate()
            .map(|(index, piece)| (index, piece.location()))
            .filter_map(move |(index, location)| if earlier(index, location) { None } else { Some(location) })
    }

    /// Returns true if the pieces cover exactly `range`.
    #[must_use]
    pub fn covers(&self, range: &KeyRange) -> bool {
        let ends = self.0.first().zip(self.0.last());
        ends.is_some_and(|(first, last)| first.range.start == range.start && last.range.end == range.end)
            && self.0.windows(2).all(|pair| pair[0].range.end == pair[1].range.start)
            && self.0.iter().filter(|piece| piece.range.contains(&range.start)).count() == 1
    }

    /// Returns the pieces inside `range` and the pieces outside it. A piece that crosses a boundary is split.
    #[must_use]
    pub fn cut(&self, range: &KeyRange) -> (Self, Self) {
        let mut parts = Vec::with_capacity(self.0.len() + 2);
        for piece in &self.0 {
            piece.split_at_bounds(range, &mut parts);
        }
        let (inside, outside) = parts.into_iter().partition(|part| range.contains(&part.range.start));
        (arranged(inside), arranged(outside))
    }

    /// Joins the pieces of two adjacent ranges. If the two ranges together cover the whole ring, the pieces of `other`
    /// come last.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        let (Some(ours), Some(theirs)) = (self.0.last(), other.0.first()) else {
            return if self.0.is_empty() { other } else { self };
        };
        let after = ours.range.end == theirs.range.start;
        let before = || other.0.last().map(|piece| &piece.range.end) == self.0.first().map(|piece| &piece.range.start);
        assert!(after || before(), "only adjacent pieces can be joined");
        let (mut pieces, rest) = if after { (self.0, other.0) } else { (other.0, self.0) };
        pieces.extend(rest);
        Self(coalesced(pieces))
    }

    /// Adds `offset_micros` to the clock offset of every piece.
    #[must_use]
    pub fn shifted(mut self, offset_micros: i64) -> Self {
        for piece in &mut self.0 {
            piece.offset_micros = piece.offset_micros.wrapping_add(offset_micros);
        }
        self
    }
}

/// Builds a map from pieces in ring order. If the pieces leave a gap on the ring, the map starts after that gap.
/// Adjacent pieces are merged where possible.
fn arranged(mut pieces: Vec<Piece>) -> TabletMap {
    let ends = pieces.iter().map(|piece| &piece.range.end);
    let begins = pieces.last().map(|last| &last.range.end).into_iter().chain(ends);
    let first = begins.zip(&pieces).position(|(before, piece)| *before != piece.range.start);
    pieces.rotate_left(first.unwrap_or(0));
    TabletMap(coalesced(pieces))
}

/// Merges adjacent pieces that have the same tablet and clock offset.
fn coalesced(pieces: Vec<Piece>) -> Vec<Piece> {
    let mut joined: Vec<Piece> = Vec::with_capacity(pieces.len());
    for piece in pieces {
        match joined.last_mut() {
            Some(last) if last.location() == piece.location() && last.range.end == piece.range.start => {
                last.range.end = piece.range.end;
            }
            Some(_) | None => joined.push(piece),
        }
    }
    joined
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Maps an index to a ring position for tests: the start of the ring, a one-byte position, or a two-byte position
    /// that lies between two one-byte positions.
    fn position(index: u8) -> Position {
        match index {
            0 => Position::first(),
            _ if index.is_multiple_of(2) => Position(Bytes::copy_from_slice(&[index])),
            _ => Position(Bytes::copy_from_slice(&[index - 1, 7])),
        }
    }

    const POSITIONS: u8 = 24;

    fn range(start: u8, end: u8) -> KeyRange {
        KeyRange { start: position(start), end: position(end) }
    }

    /// Generates a range of up to six pieces, some of which share a tablet and clock offset.
    fn map() -> impl Strategy<Value = (KeyRange, TabletMap)> {
        let cuts = proptest::collection::btree_set(0..POSITIONS, 1..7);
        (cuts, any::<proptest::sample::Index>(), any::<bool>(), proptest::collection::vec((0..3u64, 0..2i64), 7))
            .prop_map(|(cuts, first, whole, locations)| {
                let mut cuts: Vec<u8> = cuts.into_iter().collect();
                let first = first.index(cuts.len());
                cuts.rotate_left(first);
                if whole || cuts.len() == 1 {
                    cuts.push(cuts[0]);
                }
                let piece = |(ends, (tablet, offset_micros)): (&[u8], &(u64, i64))| Piece {
                    range: range(ends[0], ends[1]),
                    tablet: TabletId(*tablet),
                    offset_micros: *offset_micros,
                };
                let pieces = cuts.windows(2).zip(&locations).map(piece).collect();
                (range(cuts[0], cuts[cuts.len() - 1]), TabletMap(pieces))
            })
    }

    fn any_range() -> impl Strategy<Value = KeyRange> {
        (0..POSITIONS, 0..POSITIONS).prop_map(|(start, end)| range(start, end))
    }

    fn naive(map: &TabletMap, position: &Position) -> Option<Location> {
        map.0.iter().find(|piece| piece.range.contains(position)).map(Piece::location)
    }

    fn found(map: &TabletMap, position: &Position) -> Option<Location> {
        map.find(&position.0).map(Piece::location)
    }

    fn is_coalesced(map: &TabletMap) -> bool {
        map.0
            .windows(2)
            .all(|pair| pair[0].location() != pair[1].location() || pair[0].range.end != pair[1].range.start)
    }

    proptest! {
        #[test]
        fn find_matches_linear_search((range, map) in map()) {
            prop_assert!(map.covers(&range));
            for index in 0..POSITIONS {
                let position = position(index);
                prop_assert_eq!(found(&map, &position), naive(&map, &position));
                prop_assert_eq!(found(&map, &position).is_some(), range.contains(&position));
            }
            let again = TabletMap::from_all(map.to_bytes()).unwrap();
            prop_assert_eq!(again, map);
        }

        #[test]
        fn a_cut_leaves_every_position_where_it_was((_, map) in map(), cut_range in any_range()) {
            let (inside, outside) = map.cut(&cut_range);
            prop_assert!(is_coalesced(&inside) && is_coalesced(&outside));
            for index in 0..POSITIONS {
                let position = position(index);
                let (within, without) = (found(&inside, &position), found(&outside, &position));
                prop_assert_eq!(within.or(without), found(&map, &position));
                prop_assert!(within.is_none() || cut_range.contains(&position));
                prop_assert!(without.is_none() || !cut_range.contains(&position));
            }
        }

        #[test]
        fn a_part_at_either_end_is_cut_off_and_joined_again((whole, map) in map(), at in 0..POSITIONS, upper: bool) {
            let at = position(at);
            prop_assume!(whole.contains(&at) && at != whole.start);
            let lower_part = KeyRange { start: whole.start.clone(), end: at.clone() };
            let upper_part = KeyRange { start: at, end: whole.end.clone() };
            let (moving, staying) = if upper { (&upper_part, &lower_part) } else { (&lower_part, &upper_part) };
            let (inside, outside) = map.cut(moving);
            prop_assert!(inside.covers(moving) && outside.covers(staying));
            // When two halves form the whole ring, `join` puts its argument last. The upper half must therefore be the
            // argument.
            let joined = if whole.is_whole() && !upper { inside.join(outside) } else { outside.join(inside) };
            prop_assert!(joined.covers(&whole));
            prop_assert_eq!(joined.0, coalesced(map.0));
        }

        #[test]
        fn offsets_add_up_and_times_round_trip(time: u64, there: i64, back: i64, from: u64) {
            let map = TabletMap::single(KeyRange::whole(), TabletId(1)).shifted(there).shifted(back);
            let location = map.0[0].location();
            prop_assert_eq!(location.offset_micros, there.wrapping_add(back));
            prop_assert_eq!(location.group_time(location.stored_time(LogTime(time))), LogTime(time));
            // A scan that starts at `stored_bound(from)` misses no deadline at or after `from`, unless adding the clock
            // offset overflows.
            let stored = LogTime(time);
            if let Some(shown) = time.checked_add_signed(location.offset_micros) && shown >= from {
                prop_assert!(location.stored_bound(LogTime(from)) <= stored);
            }
        }
    }

    #[test]
    fn empty_map_finds_nothing_and_joins_as_identity() {
        let none = TabletMap::default();
        assert_eq!(none.find(b"x"), None);
        assert!(!none.covers(&KeyRange::whole()));
        let some = TabletMap::single(range(4, 8), TabletId(3));
        assert_eq!(none.clone().join(some.clone()), some);
        assert_eq!(some.clone().join(none), some);
    }

    #[test]
    fn locations_are_distinct() {
        let piece = |start, end, tablet, offset_micros| Piece {
            range: range(start, end),
            tablet: TabletId(tablet),
            offset_micros,
        };
        let map = TabletMap(vec![piece(2, 4, 1, 0), piece(4, 6, 2, 0), piece(6, 8, 1, 0), piece(8, 2, 1, 5)]);
        let locations: Vec<(u64, i64)> =
            map.locations().map(|location| (location.tablet.0, location.offset_micros)).collect();
        assert_eq!(locations, [(1, 0), (2, 0), (1, 5)]);
    }
}
