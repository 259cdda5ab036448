//! Scans: which keys are asked for, and how far the listing has come.
//!
//! A scan is a stretch of positions in plain byte order, so it never goes round the ring's end. Each [`Page`] is one read of the group
//! that owns the scan's [edge](Scan::edge), and leaves a shorter scan. No group is named in it: it outlives splits and merges, and the
//! stretches of all pages tile the first one, so no key can come twice or be passed over.

mod rows;

pub use rows::{Row, Rows, RowsBuilder};

use crate::codec::{Decode, DecodeError, Encode};
use crate::codec_struct;
use crate::planted::{self, Bug};
use crate::ring::{HASH_BYTES, Key, MAX_KEY_BYTES, MAX_POSITION_BYTES, Position};
use bytes::{Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64;

/// The most rows of a page.
pub const MAX_PAGE_ROWS: u32 = 10_000;

/// A page ends with the row that brings its keys and values to so many bytes.
pub const MAX_PAGE_BYTES: u32 = 1 << 20;

/// The most records that are looked at for a page, those included that a prefix without a partition rules out.
pub const MAX_PAGE_RECORDS: u32 = 20_000;

/// A page ends once it has examined so many bytes, including the values and records that it does not return.
pub const MAX_PAGE_EXAMINED_BYTES: usize = 8 << 20;

/// Version byte of a cursor.
const CURSOR_FORMAT: u8 = 1;

/// Why keys cannot be listed as asked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ScanError {
    /// A prefix or bound is longer than any key.
    #[error("`prefix`, `start` and `end` have at most {MAX_KEY_BYTES} bytes")]
    TooLong,
    /// The bounds are not of one partition.
    #[error(
        "`start` and `end` must be alike up to a first slash, such as start=users/a&end=users/m: only the keys of one \
         partition are in order"
    )]
    Partitions,
    /// The end does not lie behind the start.
    #[error("`start` must come before `end`, in reverse too")]
    Order,
    /// The cursor does not go with the scan.
    #[error("the `cursor` is damaged, or belongs to another `prefix`, `start`, `end` or `reverse`")]
    Cursor,
}

/// Keys that are yet to be listed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Scan {
    /// The lowest position inside.
    from: Position,
    /// The lowest position above; `None` for the ring's end.
    to: Option<Position>,
    /// Keys that do not begin so are passed over.
    prefix: Bytes,
    reverse: bool,
}

impl Scan {
    /// All keys, in ring order.
    #[must_use]
    pub const fn all() -> Self {
        Self { from: Position::first(), to: None, prefix: Bytes::new(), reverse: false }
    }

    /// The keys that begin with `prefix`. With a slash in it they are of one partition and come in key order. Without, they may lie
    /// anywhere: the whole ring is looked through, in its order.
    pub fn prefix(prefix: impl Into<Bytes>) -> Result<Self, ScanError> {
        let prefix = prefix.into();
        if prefix.len() > MAX_KEY_BYTES {
            return Err(ScanError::TooLong);
        }
        if !prefix.contains(&b'/') {
            return Ok(Self { prefix, ..Self::all() });
        }
        let from = position(&prefix)?;
        Ok(Self { to: Some(behind_all_of(&from)), from, ..Self::all() })
    }

    /// The keys of one partition from `start` on and below `end`, in key order. A missing bound is the partition's own.
    pub fn between(start: Option<&[u8]>, end: Option<&[u8]>) -> Result<Self, ScanError> {
        let slashed = |bound: &[u8]| Some(bound[..=bound.iter().position(|byte| *byte == b'/')?].to_vec());
        let partition = start.or(end).and_then(slashed).ok_or(ScanError::Partitions)?;
        if end.is_some_and(|end| !end.starts_with(&partition)) {
            return Err(ScanError::Partitions);
        }
        if start.zip(end).is_some_and(|(start, end)| start > end) {
            return Err(ScanError::Order);
        }
        let from = position(start.unwrap_or(&partition))?;
        let to = match end {
            Some(end) => position(end)?,
            None => behind_all_of(&position(&partition)?),
        };
        Ok(Self { from, to: Some(to), ..Self::all() })
    }

    /// The same keys, the last one first.
    #[must_use]
    pub fn reversed(self) -> Self {
        Self { reverse: !self.reverse, ..self }
    }

    /// Whether the last key comes first.
    #[must_use]
    pub const fn is_reverse(&self) -> bool {
        self.reverse
    }

    /// Whether a key is among those that are asked for.
    #[must_use]
    pub fn contains(&self, key: &Key) -> bool {
        let position = key.position();
        self.from <= position && self.to.as_ref().is_none_or(|to| position < *to) && self.admits(key.bytes())
    }

    /// The bounds of the keys that it may look at, the upper one outside; `None` if those may be any.
    #[must_use]
    pub fn bounds(&self) -> Option<(&[u8], &[u8])> {
        let Self { from, to, prefix: _, reverse: _ } = self;
        let (from, to) = (from.0.split_at_checked(HASH_BYTES)?, to.as_ref()?.0.split_at_checked(HASH_BYTES)?);
        (from.0 == to.0).then_some((from.1, to.1))
    }

    /// The position whose owner has the next page. In reverse that is the last one *before* the upper end, which may be a boundary.
    #[must_use]
    pub fn edge(&self) -> Position {
        if !self.reverse || self.is_empty() {
            return self.from.clone();
        }
        match &self.to {
            Some(to) if planted::on(Bug::ReverseAsksCursorsOwner) => to.clone(),
            to => right_before(to.as_ref()),
        }
    }

    /// Says where `rest`, which a page of this scan has left, begins: a version byte, a position, and a checksum of both and of this scan.
    #[must_use]
    pub fn cursor(&self, rest: &Self) -> Vec<u8> {
        let at = if self.reverse { rest.to.clone().unwrap_or_default() } else { rest.from.clone() };
        let mut cursor = [&[CURSOR_FORMAT], &at.0[..]].concat();
        cursor.extend_from_slice(&self.checksum(&cursor));
        cursor
    }

    /// The rest that a [cursor](Self::cursor) of this scan stands for. It never reaches beyond this scan, whoever made the cursor.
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

    pub(crate) fn is_empty(&self) -> bool {
        self.to.as_ref().is_some_and(|to| *to <= self.from)
    }

    pub(crate) fn admits(&self, key: &[u8]) -> bool {
        self.prefix.is_empty() || key.starts_with(&self.prefix)
    }

    /// The rest once everything up to `at` is listed, or in reverse down to it.
    #[must_use]
    pub fn cut_at(&self, at: Position) -> Self {
        if self.reverse { Self { to: Some(at), ..self.clone() } } else { Self { from: at, ..self.clone() } }
    }

    /// The part of a span of positions that lies inside.
    pub(crate) fn within(&self, (from, to): (Position, Option<Position>)) -> (Position, Option<Position>) {
        (from.max(self.from.clone()), to.into_iter().chain(self.to.clone()).min())
    }
}

fn position(key: &[u8]) -> Result<Position, ScanError> {
    Ok(Key::new(key.to_vec()).map_err(|_| ScanError::TooLong)?.position())
}

/// The first position above all that begin with this one, which has a slash in it.
fn behind_all_of(position: &Position) -> Position {
    let mut bytes = position.0.to_vec();
    while bytes.pop_if(|last| *last == u8::MAX).is_some() {}
    if let Some(last) = bytes.last_mut() {
        *last += 1;
    }
    Position(bytes.into())
}

/// The highest position below `to`, or of all: there is one, since no key or boundary is longer than [`MAX_POSITION_BYTES`].
fn right_before(to: Option<&Position>) -> Position {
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
            return Err(DecodeError::Invalid("a scan between positions longer than any key's"));
        }
        Ok(Self { from, to, prefix, reverse })
    }
}

/// How much of a scan one page takes. Numbers count as at least 1 and at most their `MAX_PAGE_…`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageLimits {
    /// The most rows.
    pub rows: u32,
    /// The page ends with the row that brings it to so many bytes.
    pub bytes: u32,
    /// The most records that are looked at.
    pub records: u32,
    /// Values are left out.
    pub keys_only: bool,
}

codec_struct!(PageLimits { rows, bytes, records, keys_only });

impl Default for PageLimits {
    fn default() -> Self {
        Self { rows: 1_000, bytes: MAX_PAGE_BYTES, records: MAX_PAGE_RECORDS, keys_only: false }
    }
}

/// All keys of one stretch, as they were at one moment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page {
    /// The keys, in the scan's order. There may be none though more follow.
    pub rows: Rows,
    /// The scan without this stretch; `None` at its end.
    pub rest: Option<Scan>,
}

codec_struct!(Page { rows, rest });

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn key(text: &[u8]) -> Key {
        Key::new(text.to_vec()).expect("a key")
    }

    fn bytes(most: usize) -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop::sample::select(&[0, 1, b'/', b'0', 0xfe, 0xff][..]), 0..most)
    }

    #[test]
    fn bounds_are_of_one_partition_and_in_order() {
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
    fn a_cursor_goes_with_its_own_scan_alone() {
        let users = Scan::prefix("users/").expect("a scan");
        for scan in [users.clone(), users.clone().reversed(), Scan::all(), Scan::all().reversed()] {
            let rest = scan.cut_at(key(b"users/7").position());
            let cursor = scan.cursor(&rest);
            assert_eq!(scan.resume(&cursor), Ok(rest));
            assert_eq!(scan.resume(&scan.cursor(&scan)).as_ref(), Ok(&scan));
            assert_eq!(scan.clone().reversed().resume(&cursor), Err(ScanError::Cursor));
            assert_eq!(Scan::prefix("users").and_then(|other| other.resume(&cursor)), Err(ScanError::Cursor));
            for at in 0..cursor.len() {
                let mut damaged = cursor.clone();
                damaged[at] ^= 4;
                assert_eq!(scan.resume(&damaged), Err(ScanError::Cursor));
                assert_eq!(scan.resume(&cursor[..at]), Err(ScanError::Cursor));
            }
        }
        let beyond = users.cursor(&Scan::all());
        assert_eq!(users.resume(&beyond), Err(ScanError::Cursor), "though its checksum is right");
    }

    proptest! {
        #[test]
        fn a_prefix_asks_for_the_keys_that_begin_with_it(prefix in bytes(4), other in bytes(5)) {
            prop_assume!(!other.is_empty());
            let scan = Scan::prefix(prefix.clone()).expect("a scan");
            prop_assert_eq!(scan.contains(&key(&other)), other.starts_with(&prefix));
        }

        #[test]
        fn no_boundary_lies_between_an_end_and_the_position_before_it(to in bytes(4), boundary in bytes(5)) {
            prop_assume!(!to.is_empty());
            let (to, boundary) = (Position(to.into()), Position(boundary.into()));
            prop_assert_eq!(boundary <= right_before(Some(&to)), boundary < to);
            prop_assert!(boundary <= right_before(None));
        }
    }
}
