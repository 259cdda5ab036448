//! The position of a watch in the history of its keys.

use super::{Span, WatchError, WatchSpec, is_before};
use crate::codec::{Decode, DecodeError, Encode};
use crate::ring::{MAX_POSITION_BYTES, Position};
use crate::types::{ClusterId, Version};
use bytes::{Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64;

/// The maximum size of [`Cursor::encode`]. Its Base64 form has 4 KiB, which proxies accept in a header.
pub const MAX_CURSOR_BYTES: usize = 3 << 10;

/// The maximum number of marks that a node accepts in a poll.
const MAX_MARKS: usize = 1_024;

/// The first byte of an encoded cursor.
const FORMAT: u8 = 1;

/// The size of an encoded cursor's format, number of marks and checksum.
const FRAME_BYTES: usize = 13;

/// The maximum size of an encoded mark, without the bytes of its position.
const MARK_BYTES: usize = 13;

/// For each position, the revision through which its changes have been delivered. A position that has not been listed
/// yet has no revision. The default cursor has none at all, and resumes with a reset.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cursor {
    /// Each revision applies from its position up to the next mark. The first mark is at the start of the ring.
    pub(super) marks: Vec<(Position, Option<Version>)>,
}

impl Default for Cursor {
    fn default() -> Self {
        Self { marks: vec![(Position::first(), None)] }
    }
}

impl Cursor {
    /// Returns the cursor that has `revision` at every position.
    #[must_use]
    pub fn uniform(revision: Version) -> Self {
        Self { marks: vec![(Position::first(), Some(revision))] }
    }

    /// Returns the revision through which the changes at `position` have been delivered.
    #[must_use]
    pub fn at(&self, position: &Position) -> Option<Version> {
        self.marks[self.marks.partition_point(|(from, _)| from <= position) - 1].1
    }

    /// Encodes the cursor with a checksum that ties it to the cluster and the range. If the result would exceed
    /// [`MAX_CURSOR_BYTES`], encodes the default cursor instead. [`Self::encode_in_full`] has no such limit.
    #[must_use]
    pub fn encode(&self, cluster: ClusterId, spec: &WatchSpec) -> Vec<u8> {
        let bytes = self.encode_in_full(cluster, spec);
        if bytes.len() > MAX_CURSOR_BYTES { Self::default().encode_in_full(cluster, spec) } else { bytes }
    }

    /// Like [`Self::encode`], but keeps the position of a watch over many groups. The size grows by up to one key and
    /// 21 bytes for each group in the range.
    #[must_use]
    pub fn encode_in_full(&self, cluster: ClusterId, spec: &WatchSpec) -> Vec<u8> {
        let mut bytes = Vec::from((FORMAT, self.marks.clone()).to_bytes());
        bytes.extend_from_slice(&checksum(&bytes, cluster, spec));
        if self.marks.len() > MAX_MARKS { Self::default().encode(cluster, spec) } else { bytes }
    }

    /// Decodes a cursor. Even a forged cursor cannot widen the watch.
    pub fn decode(bytes: &[u8], cluster: ClusterId, spec: &WatchSpec) -> Result<Self, WatchError> {
        let (checked, sum) = bytes.split_last_chunk().ok_or(WatchError::Cursor)?;
        if *sum != checksum(checked, cluster, spec) {
            return Err(WatchError::Cursor);
        }
        match <(u8, Self)>::from_all(Bytes::copy_from_slice(checked)) {
            Ok((FORMAT, cursor)) if cursor.fits(spec) => Ok(cursor),
            Ok(_) | Err(_) => Err(WatchError::Cursor),
        }
    }

    /// Returns an upper bound on the size of [`Self::encode_in_full`].
    #[doc(hidden)]
    pub fn encoded_bytes(&self) -> usize {
        FRAME_BYTES + self.marks.iter().map(|(at, _)| Self::boundary_bytes(at)).sum::<usize>()
    }

    /// Returns how much a boundary adds to [`Self::encoded_bytes`].
    #[doc(hidden)]
    pub fn boundary_bytes(at: &Position) -> usize {
        MARK_BYTES + at.0.len()
    }

    /// Returns the cursor that agrees with each piece within its span. The spans must cover the ring in order.
    #[doc(hidden)]
    pub fn concatenated(pieces: &[(Span, Self)]) -> Self {
        let mut marks = Vec::new();
        for (span, cursor) in pieces {
            marks.push((span.0.clone(), cursor.at(&span.0)));
            marks.extend(cursor.inside(span));
        }
        marks.dedup_by_key(|(_, revision)| *revision);
        Self { marks }
    }

    /// Checks marks that come from outside the process.
    pub(super) fn from_marks(marks: Vec<(Position, Option<Version>)>) -> Option<Self> {
        let is_valid = marks.len() <= MAX_MARKS
            && marks.first().is_some_and(|(at, _)| at.0.is_empty())
            && marks.is_sorted_by(|a, b| a.0 < b.0 && a.1 != b.1 && b.0.0.len() <= MAX_POSITION_BYTES);
        is_valid.then_some(Self { marks })
    }

    /// Returns true if all boundaries are inside the range, and only the end of the range is unlisted.
    pub(super) fn fits(&self, spec: &WatchSpec) -> bool {
        let (from, to) = spec.scan().span();
        self.marks.windows(2).all(|pair| pair[0].1.is_some() && from < pair[1].0 && is_before(&pair[1].0, to.as_ref()))
    }

    /// Returns the first position that has not been listed.
    pub(super) fn unlisted(&self) -> Option<&Position> {
        self.marks.last().filter(|(_, revision)| revision.is_none()).map(|(from, _)| from)
    }

    pub(super) fn is_uniform(&self) -> bool {
        self.marks.len() == 1
    }

    /// Returns a cursor that agrees with this one within `span`, and has no boundaries outside it.
    #[doc(hidden)]
    pub fn within(&self, span: &Span) -> Self {
        Self { marks: std::iter::once((Position::first(), self.at(&span.0))).chain(self.inside(span)).collect() }
    }

    fn inside(&self, (from, to): &Span) -> impl Iterator<Item = (Position, Option<Version>)> {
        let later = &self.marks[self.marks.partition_point(|(at, _)| at <= from)..];
        later.iter().take_while(|(at, _)| is_before(at, to.as_ref())).cloned()
    }

    /// Iterates over the spans that have one revision each.
    #[doc(hidden)]
    pub fn spans(&self) -> impl Iterator<Item = (Span, Option<Version>)> {
        let ends = self.marks[1..].iter().map(|(at, _)| Some(at.clone())).chain([None]);
        self.marks.iter().zip(ends).map(|((from, revision), to)| ((from.clone(), to), *revision))
    }

    /// Returns this cursor with at least `revision` in a non-empty span.
    pub(crate) fn raised(&self, (from, to): Span, revision: Version) -> Self {
        let marks = [(Position::first(), None), (from, Some(revision))].into_iter().chain(to.map(|to| (to, None)));
        self.joined(&Self { marks: marks.collect() })
    }

    /// Returns the cursor that has the higher of the two revisions at every position.
    pub(crate) fn joined(&self, other: &Self) -> Self {
        self.combined(other, &Position::first(), |_, own, other| own.max(other))
    }

    /// Computes a cursor from the revisions of two others, at each of their boundaries and at `extra`.
    pub(super) fn combined(
        &self,
        other: &Self,
        extra: &Position,
        revision: impl Fn(&Position, Option<Version>, Option<Version>) -> Option<Version>,
    ) -> Self {
        let mark = |at: &Position| (at.clone(), revision(at, self.at(at), other.at(at)));
        let mut marks: Vec<_> = self.boundaries(other).chain([extra]).map(mark).collect();
        marks.sort();
        marks.dedup_by_key(|(_, revision)| *revision);
        Self { marks }
    }

    /// Returns true if this cursor is at or past `other` at every position.
    pub(super) fn has_reached(&self, other: &Self) -> bool {
        self.boundaries(other).all(|at| self.at(at) >= other.at(at))
    }

    pub(super) fn weight(&self) -> usize {
        self.marks.iter().map(|mark| size_of_val(mark) + mark.0.0.len()).sum()
    }

    /// Returns the memory that this cursor adds to its predecessor, with which it shares all boundaries but one.
    pub(super) fn unshared_weight(&self) -> usize {
        let longest = self.marks.iter().map(|(at, _)| at.0.len()).max().unwrap_or(0);
        self.marks.capacity() * size_of::<(Position, Option<Version>)>() + longest
    }

    fn boundaries<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Position> {
        self.marks.iter().chain(&other.marks).map(|(at, _)| at)
    }
}

fn checksum(bytes: &[u8], cluster: ClusterId, spec: &WatchSpec) -> [u8; 8] {
    xxh3_64(&[&cluster.0.to_le_bytes()[..], &spec.scan().to_bytes(), bytes].concat()).to_be_bytes()
}

impl Encode for Cursor {
    fn encode(&self, out: &mut BytesMut) {
        self.marks.encode(out);
    }
}

impl Decode for Cursor {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        Self::from_marks(Vec::decode(from)?).ok_or(DecodeError::Invalid("a watch cursor"))
    }
}
