//! Conditions on ranges of keys.

use crate::codec::{Decode, Encode};
use crate::codec_struct;
use crate::ring::Key;
use crate::scan::{Page, Scan};
use crate::types::Version;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// The maximum number of range conditions in a transaction.
pub const MAX_RANGES: usize = 100;

/// The maximum number of keys that the range conditions of a transaction expect.
pub const MAX_RANGE_KEYS: u64 = 10_000;

/// The maximum number of groups that one range condition covers.
pub const MAX_RANGE_GROUPS: usize = 16;

/// The maximum size of the values in the ranges of a transaction, in one group. The store reads them with their keys.
pub const MAX_RANGE_BYTES: u64 = 64 << 20;

/// The format byte of a token.
const TOKEN_FORMAT: u8 = 1;

/// The keys from `start` up to `end`. A valid span lies in one partition, where byte order is ring order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Span {
    /// The inclusive lower bound.
    pub start: Key,
    /// The exclusive upper bound.
    pub end: Key,
}

codec_struct!(Span { start, end });

impl Span {
    /// Returns the span of a scan, or `None` if the scan is not limited to one partition.
    #[must_use]
    pub fn of(scan: &Scan) -> Option<Self> {
        let (start, end) = scan.bounds()?;
        let span = Self { start: Key::new(start.to_vec()).ok()?, end: Key::new(end.to_vec()).ok()? };
        span.is_valid().then_some(span)
    }

    /// Returns true if the bounds are in order, and all byte strings between them belong to one partition.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let partition = self.start.partition();
        let is_inside = match self.end.bytes().strip_prefix(partition) {
            Some([b'/', ..] | b"0") => self.start.bytes().len() > partition.len(),
            Some(_) | None => false,
        };
        is_inside && self.start <= self.end
    }

    /// Returns true if `key` is in the span.
    #[must_use]
    pub fn contains(&self, key: &Key) -> bool {
        self.start <= *key && *key < self.end
    }

    /// Returns a scan of a valid span.
    #[must_use]
    pub fn scan(&self) -> Scan {
        // The end of a partition is not one of its keys.
        let end = (self.end.partition() == self.start.partition()).then_some(&self.end.bytes()[..]);
        Scan::between(Some(self.start.bytes()), end).expect("the span is valid")
    }
}

/// The number of keys in a span, and a digest of their names and versions.
///
/// The highest version would not do, because versions do not order the writes of different groups. The digest is a sum,
/// so the groups of a span can compute their shares independently.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Contents {
    /// The number of keys.
    pub keys: u32,
    /// The digest.
    pub digest: u128,
}

codec_struct!(Contents { keys, digest });

impl Contents {
    /// Adds one key.
    pub fn include(&mut self, key: &[u8], version: Version) {
        self.merge(Self { keys: 1, digest: xxh3_128_with_seed(key, version.0) });
    }

    /// Adds the contents of a disjoint span.
    pub const fn merge(&mut self, other: Self) {
        self.keys = self.keys.saturating_add(other.keys);
        self.digest = self.digest.wrapping_add(other.digest);
    }
}

/// A span with the contents that a reader has seen. It becomes the condition that the span is unchanged.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Seen {
    /// The span.
    pub span: Span,
    /// Its contents.
    pub contents: Contents,
}

codec_struct!(Seen { span, contents });

impl Seen {
    /// Describes a range without keys. Returns `None` if the scan is not limited to one partition.
    #[must_use]
    pub fn empty(scan: &Scan) -> Option<Self> {
        Some(Self { span: Span::of(scan)?, contents: Contents::default() })
    }

    /// Describes the part of `scan` that `page` has covered. Returns `None` like [`Self::empty`].
    #[must_use]
    pub fn of_page(scan: &Scan, page: &Page) -> Option<Self> {
        if page.rest.as_ref() == Some(scan) {
            // The page covers nothing. The frontier of a reverse scan may be outside the partition, or unreadable.
            let start = Span::of(scan)?.start;
            return Some(Self { span: Span { end: start.clone(), start }, contents: Contents::default() });
        }
        let covered = page.rest.as_ref().map(|rest| scan.ending_at(rest.frontier()));
        let mut seen = Self::empty(covered.as_ref().unwrap_or(scan))?;
        page.rows.iter().for_each(|row| seen.contents.include(row.key, row.version));
        Some(seen)
    }

    /// Encodes the token that clients hold. It needs no signature, because its span is subject to permissions.
    #[must_use]
    pub fn token(&self) -> Bytes {
        (TOKEN_FORMAT, self.clone()).to_bytes()
    }

    /// Decodes a [token](Self::token).
    #[must_use]
    pub fn from_token(token: Bytes) -> Option<Self> {
        let (format, seen) = <(u8, Self)>::from_all(token).ok()?;
        (format == TOKEN_FORMAT && seen.span.is_valid()).then_some(seen)
    }

    /// Returns the condition that the span still has these contents.
    #[must_use]
    pub fn condition(self) -> (Key, super::Test) {
        (self.span.start, super::Test::Range { end: self.span.end, contents: self.contents })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(start: &'static str, end: &'static str) -> Span {
        Span { start: Key::new(start).unwrap(), end: Key::new(end).unwrap() }
    }

    #[test]
    fn a_valid_span_lies_in_one_partition() {
        for (start, end) in [("a/", "a0"), ("a/b", "a/c"), ("a/b", "a/b"), ("/", "0")] {
            assert_eq!(Span::of(&span(start, end).scan()), Some(span(start, end)));
        }
        for (start, end) in [("a", "a0"), ("a", "a/b"), ("a/", "a00"), ("a/", "b/"), ("a/c", "a/b"), ("a0", "a0")] {
            assert!(!span(start, end).is_valid(), "{start} {end}");
        }
        assert_eq!(Span::of(&Scan::prefix("a").unwrap()), None);
    }

    #[test]
    fn tokens_keep_their_span_and_contents() {
        let mut seen = Seen::empty(&Scan::prefix("a/b/").unwrap()).unwrap();
        seen.contents.include(b"a/b/c", Version(7));
        assert_eq!(Seen::from_token(seen.token()), Some(seen.clone()));
        assert_eq!(Seen::from_token(seen.token().slice(1..)), None);
        assert_eq!(Seen::from_token(Seen { span: span("a/", "b/"), ..seen }.token()), None);
    }
}
