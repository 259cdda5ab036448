//! Range scans: their bounds, pagination and cursors.
//!
//! A scan is a span of positions in byte order, so it never wraps around the ring. Each [`Page`] is one read from the
//! group that owns the scan's [edge](Scan::edge), and returns the remaining scan. A scan names no group, so it stays
//! valid across splits and merges. The pages cover the original span without gaps or overlaps, so no key is skipped or
//! returned twice.

mod folders;
mod rows;

pub use folders::{ListingBuilder, folder_of, skip_folder};
pub use rows::{Row, Rows, RowsBuilder};

use crate::codec::{Decode, DecodeError, Encode};
use crate::codec_struct;
use crate::planted::{Bug, OrBug};
use crate::ring::{HASH_BYTES, Key, MAX_KEY_BYTES, MAX_POSITION_BYTES, Position};
use bytes::{Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64;

/// The maximum number of rows in a page.
pub const MAX_PAGE_ROWS: u32 = 10_000;

/// The size limit of a page, in bytes of keys and values. The row that reaches the limit is still included.
pub const MAX_PAGE_BYTES: u32 = 1 << 20;

/// The maximum number of records examined for a page, including records that the prefix filter skips.
pub const MAX_PAGE_RECORDS: u32 = 20_000;

/// The limit on the bytes examined for a page, including values and records that are not returned.
pub const MAX_PAGE_EXAMINED_BYTES: usize = 8 << 20;

/// Version byte of a cursor.
const CURSOR_FORMAT: u8 = 1;

/// The reason why a scan request is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ScanError {
    /// A prefix or bound exceeds the maximum key length.
    #[error("`prefix`, `start` and `end` may have at most {MAX_KEY_BYTES} bytes")]
    TooLong,
    /// The bounds are not in the same partition.
    #[error(
        "`start` and `end` must be equal up to the first slash, as in start=users/a&end=users/m: keys are ordered \
         only within a partition"
    )]
    Partitions,
    /// The end is before the start.
    #[error("`start` must come before `end`, even in a reverse scan")]
    Order,
    /// The start of a listing is not below its prefix.
    #[error("with `delimiter`, `start` must begin with `prefix`")]
    Start,
    /// The cursor is corrupt or belongs to another scan.
    #[error("the `cursor` is corrupt, or belongs to another `prefix`, `start`, `end` or `reverse`")]
    Cursor,
}

/// The error for a segment whose index is not below the number of segments.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("segments are numbered from 0, so the index must be below the count, as in 0/16 to 15/16")]
pub struct InvalidSegment;

/// The keys that remain to be listed.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Scan {
    /// The inclusive lower bound.
    from: Position,
    /// The exclusive upper bound; `None` for the end of the ring.
    to: Option<Position>,
    /// A filter: keys without this prefix are skipped.
    prefix: Bytes,
    reverse: bool,
}

impl Scan {
    /// Creates a scan of all keys, in ring order.
    #[must_use]
    pub const fn all() -> Self {
        Self { from: Position::first(), to: None, prefix: Bytes::new(), reverse: false }
    }

    /// Creates a scan of the keys that begin with `prefix`.
    ///
    /// If the prefix contains a slash, the keys belong to one partition and are listed in key order. Otherwise the scan
    /// filters the whole ring and lists the keys in ring order.
    pub fn prefix(prefix: impl Into<Bytes>) -> Result<Self, ScanError> {
        let prefix = prefix.into();
        if prefix.len() > MAX_KEY_BYTES {
            return Err(ScanError::TooLong);
        }
        if !prefix.contains(&b'/') {
            return Ok(Self { prefix, ..Self::all() });
        }
        let from = position(&prefix)?;
        Ok(Self { to: Some(prefix_end(&from)), from, ..Self::all() })
    }

    /// Creates a scan of the keys in `[start, end)` within one partition, in key order. A missing bound defaults to the
    /// start or end of the partition.
    pub fn between(start: Option<&[u8]>, end: Option<&[u8]>) -> Result<Self, ScanError> {
        let partition_prefix = |bound: &[u8]| Some(bound[..=bound.iter().position(|byte| *byte == b'/')?].to_vec());
        let partition = start.or(end).and_then(partition_prefix).ok_or(ScanError::Partitions)?;
        if end.is_some_and(|end| !end.starts_with(&partition)) {
            return Err(ScanError::Partitions);
        }
        if start.zip(end).is_some_and(|(start, end)| start > end) {
            return Err(ScanError::Order);
        }
        let from = position(start.unwrap_or(&partition))?;
        let to = match end {
            Some(end) => position(end)?,
            None => prefix_end(&position(&partition)?),
        };
        Ok(Self { from, to: Some(to), ..Self::all() })
    }

    /// Creates a scan of one key.
    #[must_use]
    pub fn key(key: &Key) -> Self {
        let (from, to) = Self::all().around(key);
        Self { from, to: Some(to), ..Self::all() }
    }

    /// Creates a scan of one of `count` equal slices of the ring. All keys of a partition are in the same slice.
    pub fn segment(index: u32, count: u32) -> Result<Self, InvalidSegment> {
        if index >= count {
            return Err(InvalidSegment);
        }
        let start = |index: u32| {
            let hash = u64::try_from((u128::from(index) << 64) / u128::from(count)).ok().filter(|hash| *hash > 0)?;
            Some(Position(Bytes::copy_from_slice(&hash.to_be_bytes())))
        };
        Ok(Self { from: start(index).unwrap_or_default(), to: start(index + 1), ..Self::all() })
    }

    /// Returns the key of a scan that [`Self::key`] has created.
    #[must_use]
    pub fn single_key(&self) -> Option<Key> {
        self.from.key().filter(|key| Self::key(key) == *self)
    }

    /// Returns the same scan in the opposite direction.
    #[must_use]
    pub fn reversed(self) -> Self {
        Self { reverse: !self.reverse, ..self }
    }

    /// Returns true if the scan lists keys in descending order.
    #[must_use]
    pub const fn is_reverse(&self) -> bool {
        self.reverse
    }

    /// Returns true if the scan covers `key`.
    #[must_use]
    pub fn contains(&self, key: &Key) -> bool {
        self.covers(&key.position())
    }

    /// Like [`Self::contains`], for the position of a key.
    #[doc(hidden)]
    pub fn covers(&self, position: &Position) -> bool {
        self.from <= *position
            && self.to.as_ref().is_none_or(|to| position < to)
            && self.admits(&position.0[HASH_BYTES..])
    }

    /// Returns the key bounds `[start, end)` of the scan, or `None` if the scan is not limited to one partition.
    #[must_use]
    pub fn bounds(&self) -> Option<(&[u8], &[u8])> {
        let Self { from, to, prefix: _, reverse: _ } = self;
        let (from, to) = (from.0.split_at_checked(HASH_BYTES)?, to.as_ref()?.0.split_at_checked(HASH_BYTES)?);
        (from.0 == to.0).then_some((from.1, to.1))
    }

    /// Returns the position whose owner serves the next page. For a reverse scan this is the last position *before* the
    /// upper bound, because the bound itself may belong to the next group.
    #[must_use]
    pub fn edge(&self) -> Position {
        if !self.reverse || self.is_empty() {
            return self.from.clone();
        }
        last_position_before(self.to.as_ref())
            .or_bug(Bug::ReverseScanMisrouted, || self.to.clone().unwrap_or_else(|| last_position_before(None)))
    }

    /// Encodes a cursor for `rest`, the remainder of this scan after a page. A cursor consists of a version byte, a
    /// position and a checksum. The checksum covers the version byte, the position and the parameters of this scan.
    #[must_use]
    pub fn cursor(&self, rest: &Self) -> Vec<u8> {
        let at = rest.frontier();
        let mut cursor = [&[CURSOR_FORMAT], &at.0[..]].concat();
        cursor.extend_from_slice(&self.checksum(&cursor));
        cursor
    }

    /// Decodes a [cursor](Self::cursor) into the remainder of this scan. Even a forged cursor cannot widen the scan.
    pub fn resume(&self, cursor: &[u8]) -> Result<Self, ScanError> {
        let (checked, checksum) = cursor.split_last_chunk().ok_or(ScanError::Cursor)?;
        let [CURSOR_FORMAT, at @ ..] = checked else { return Err(ScanError::Cursor) };
        if *checksum != self.checksum(checked) || at.len() > MAX_POSITION_BYTES {
            return Err(ScanError::Cursor);
        }
        let at = Position(Bytes::copy_from_slice(at));
        if self.reverse && self.to.is_none() && at == Position::first() {
            return Ok(self.clone());
        }
        let is_inside = self.from <= at && self.to.as_ref().is_none_or(|to| at <= *to);
        is_inside.then(|| self.cut_at(at)).ok_or(ScanError::Cursor)
    }

    fn checksum(&self, cursor: &[u8]) -> [u8; 8] {
        xxh3_64(&[&self.to_bytes(), cursor].concat()).to_be_bytes()
    }

    #[doc(hidden)]
    pub fn is_empty(&self) -> bool {
        self.to.as_ref().is_some_and(|to| *to <= self.from)
    }

    /// Returns the prefix without which a key is skipped.
    #[doc(hidden)]
    pub const fn filter(&self) -> &Bytes {
        &self.prefix
    }

    #[doc(hidden)]
    pub fn admits(&self, key: &[u8]) -> bool {
        self.prefix.is_empty() || key.starts_with(&self.prefix)
    }

    /// Returns the remainder of the scan after all keys up to `at` (in reverse, down to `at`) have been listed.
    #[must_use]
    pub fn cut_at(&self, at: Position) -> Self {
        if self.reverse { Self { to: Some(at), ..self.clone() } } else { Self { from: at, ..self.clone() } }
    }

    /// Returns the bound at which the scan begins.
    #[doc(hidden)]
    pub fn frontier(&self) -> Position {
        if self.reverse { self.to.clone().unwrap_or_default() } else { self.from.clone() }
    }

    /// Returns the part of the scan that [`Self::cut_at`] removes.
    #[doc(hidden)]
    pub fn ending_at(&self, at: Position) -> Self {
        if self.reverse { Self { from: at, ..self.clone() } } else { Self { to: Some(at), ..self.clone() } }
    }

    /// Returns the bounds that the scan passes just before and just after it lists `key`.
    #[doc(hidden)]
    pub fn around(&self, key: &Key) -> (Position, Position) {
        let at = key.position();
        let is_longest = at.0.len() == MAX_POSITION_BYTES;
        let next = if is_longest { prefix_end(&at) } else { Position([&at.0[..], &[0]].concat().into()) };
        if self.reverse { (next, at) } else { (at, next) }
    }

    /// Returns the positions `[from, to)` of the scan.
    #[doc(hidden)]
    pub fn span(&self) -> (Position, Option<Position>) {
        (self.from.clone(), self.to.clone())
    }

    /// Returns the part of this scan within a span of positions.
    #[doc(hidden)]
    pub fn clipped(&self, span: (Position, Option<Position>)) -> Self {
        let (from, to) = self.within(span);
        Self { from, to, prefix: self.prefix.clone(), reverse: self.reverse }
    }

    /// Returns the intersection of a span of positions with this scan.
    #[doc(hidden)]
    pub fn within(&self, (from, to): (Position, Option<Position>)) -> (Position, Option<Position>) {
        (from.max(self.from.clone()), to.into_iter().chain(self.to.clone()).min())
    }
}

fn position(key: &[u8]) -> Result<Position, ScanError> {
    Ok(Key::new(key.to_vec()).map_err(|_| ScanError::TooLong)?.position())
}

/// Returns the first position after all positions with the prefix `position`, which must have a byte below 0xff.
fn prefix_end(position: &Position) -> Position {
    let mut bytes = position.0.to_vec();
    while bytes.pop_if(|last| *last == u8::MAX).is_some() {}
    if let Some(last) = bytes.last_mut() {
        *last += 1;
    }
    Position(bytes.into())
}

/// Returns the highest position below `to`, or the highest of all for `None`. Such a position exists because no
/// position is longer than [`MAX_POSITION_BYTES`].
fn last_position_before(to: Option<&Position>) -> Position {
    let mut bytes = to.map(|to| to.0.to_vec()).unwrap_or_default();
    match bytes.pop() {
        Some(0) => return Position(bytes.into()),
        Some(last) => bytes.push(last - 1),
        None => {}
    }
    bytes.resize(MAX_POSITION_BYTES, u8::MAX);
    Position(bytes.into())
}

impl Encode for Scan {
    fn encode(&self, out: &mut BytesMut) {
        self.from.encode(out);
        self.to.encode(out);
        self.prefix.encode(out);
        self.reverse.encode(out);
    }
}

impl Decode for Scan {
    fn decode(bytes: &mut Bytes) -> Result<Self, DecodeError> {
        let (from, to) = (Position::decode(bytes)?, Option::<Position>::decode(bytes)?);
        let (prefix, reverse) = (Bytes::decode(bytes)?, bool::decode(bytes)?);
        if to.iter().chain([&from]).any(|end| end.0.len() > MAX_POSITION_BYTES) || prefix.len() > MAX_KEY_BYTES {
            return Err(DecodeError::Invalid("a scan bound exceeds the maximum key length"));
        }
        Ok(Self { from, to, prefix, reverse })
    }
}

/// The limits of one page. Each number is clamped between 1 and its `MAX_PAGE_…` constant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageLimits {
    /// The maximum number of rows.
    pub rows: u32,
    /// The size limit in bytes of keys and values. The row that reaches the limit is still included.
    pub bytes: u32,
    /// The maximum number of records to examine.
    pub records: u32,
    /// True if values are omitted.
    pub keys_only: bool,
}

codec_struct!(PageLimits { rows, bytes, records, keys_only });

impl Default for PageLimits {
    fn default() -> Self {
        Self { rows: 1_000, bytes: MAX_PAGE_BYTES, records: MAX_PAGE_RECORDS, keys_only: false }
    }
}

/// One page of a scan: all matching keys in a span of positions, read at a single point in time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page {
    /// The rows, in scan order. A page can be empty even if more pages follow.
    pub rows: Rows,
    /// The remainder of the scan, or `None` if this is the last page.
    pub rest: Option<Scan>,
}

codec_struct!(Page { rows, rest });

impl Page {
    /// Returns a page that makes no progress.
    pub fn empty(rest: Scan, limits: PageLimits) -> Self {
        Self { rows: RowsBuilder::new(limits.keys_only).finish(), rest: Some(rest) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn key(text: &[u8]) -> Key {
        Key::new(text.to_vec()).expect("a key")
    }

    fn bytes(max_len: usize) -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop::sample::select(&[0, 1, b'/', b'0', 0xfe, 0xff][..]), 0..max_len)
    }

    #[test]
    fn bounds_must_be_ordered_and_in_one_partition() {
        let between = |start: &str, end: &str| {
            let [start, end] = [start, end].map(|bound| Some(bound.as_bytes()).filter(|bound| !bound.is_empty()));
            Scan::between(start, end).map(drop)
        };
        for (start, end) in [("a/1", "a/2"), ("a/1", "a/1"), ("a/1", ""), ("", "a/")] {
            assert_eq!(between(start, end), Ok(()), "{start} {end}");
        }
        for (start, end) in [("a/1", "b/1"), ("a", "c"), ("a", ""), ("", "a"), ("a/", "a0"), ("a", "a/1")] {
            assert_eq!(between(start, end), Err(ScanError::Partitions), "{start} {end}");
        }
        assert_eq!(between("a/2", "a/1"), Err(ScanError::Order));
        assert_eq!(between(&"a/".repeat(2049), ""), Err(ScanError::TooLong));
        assert_eq!(Scan::prefix(vec![b'a'; 4097]), Err(ScanError::TooLong));
    }

    #[test]
    fn cursor_is_valid_only_for_its_scan() {
        let users = Scan::prefix("users/").expect("a scan");
        for scan in [users.clone(), users.clone().reversed(), Scan::all(), Scan::all().reversed()] {
            let rest = scan.cut_at(key(b"users/7").position());
            let cursor = scan.cursor(&rest);
            assert_eq!(scan.resume(&cursor), Ok(rest));
            assert_eq!(scan.resume(&scan.cursor(&scan)).as_ref(), Ok(&scan));
            assert_eq!(scan.clone().reversed().resume(&cursor), Err(ScanError::Cursor));
            assert_eq!(Scan::prefix("users").and_then(|other| other.resume(&cursor)), Err(ScanError::Cursor));
            for at in 0..cursor.len() {
                let mut corrupt = cursor.clone();
                corrupt[at] ^= 4;
                assert_eq!(scan.resume(&corrupt), Err(ScanError::Cursor));
                assert_eq!(scan.resume(&cursor[..at]), Err(ScanError::Cursor));
            }
        }
        let beyond = users.cursor(&Scan::all());
        assert_eq!(users.resume(&beyond), Err(ScanError::Cursor), "a valid checksum must not widen the scan");
    }

    proptest! {
        #[test]
        fn prefix_scan_contains_exactly_matching_keys(prefix in bytes(4), other in bytes(5)) {
            prop_assume!(!other.is_empty());
            let scan = Scan::prefix(prefix.clone()).expect("a scan");
            prop_assert_eq!(scan.contains(&key(&other)), other.starts_with(&prefix));
        }

        #[test]
        fn last_position_before_leaves_no_gap(to in bytes(4), boundary in bytes(5)) {
            prop_assume!(!to.is_empty());
            let (to, boundary) = (Position(to.into()), Position(boundary.into()));
            prop_assert_eq!(boundary <= last_position_before(Some(&to)), boundary < to);
            prop_assert!(boundary <= last_position_before(None));
        }
    }
}
