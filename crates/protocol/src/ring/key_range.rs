//! Key ranges on the ring.

use super::Position;
use super::routing::distance_from;
use crate::codec_struct;
use std::fmt;

/// The half-open range `[start, end)` of positions, which may wrap around the end of the ring. `start == end` means the
/// whole ring; there is no empty range.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct KeyRange {
    /// The inclusive start.
    pub start: Position,
    /// The exclusive end.
    pub end: Position,
}

codec_struct!(KeyRange { start, end });

impl KeyRange {
    /// Returns the whole ring, starting at its first position.
    #[must_use]
    pub const fn whole() -> Self {
        Self { start: Position::first(), end: Position::first() }
    }

    /// Returns true if the range is the whole ring.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.start == self.end
    }

    /// Returns true if `position` is in the range.
    #[must_use]
    pub fn contains(&self, position: &Position) -> bool {
        self.contains_bytes(&position.0)
    }

    /// Like [`KeyRange::contains`], but takes the raw bytes of a position.
    #[must_use]
    pub fn contains_bytes(&self, position: &[u8]) -> bool {
        // Fast path for common ranges: a boundary that is the empty byte string is the point where the ring wraps, so
        // `position` need not be compared with it.
        if self.end.0.is_empty() {
            self.start.0.is_empty() || *self.start.0 <= *position
        } else if self.start < self.end {
            *self.start.0 <= *position && *position < *self.end.0
        } else {
            *self.start.0 <= *position || *position < *self.end.0
        }
    }

    /// Returns true if this range contains all of `other`.
    #[must_use]
    pub fn encloses(&self, other: &Self) -> bool {
        let steps = |position| distance_from(&self.start, position);
        let ends_inside = other.end == self.end || steps(&other.start) < steps(&other.end) && self.contains(&other.end);
        self.is_whole() || !other.is_whole() && self.contains(&other.start) && ends_inside
    }

    /// Returns true if the two ranges share a position.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        self.contains(&other.start) || other.contains(&self.start)
    }

    /// Returns the range as one or two non-wrapping spans `[from, to)`, in ring order. `None` is the end of the ring.
    #[must_use]
    pub fn spans(&self) -> Vec<(Position, Option<Position>)> {
        if self.start < self.end {
            return vec![(self.start.clone(), Some(self.end.clone()))];
        }
        let mut spans = vec![(self.start.clone(), None)];
        if self.end != Position::first() {
            spans.push((Position::first(), Some(self.end.clone())));
        }
        spans
    }
}

impl fmt::Debug for KeyRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}, {})", self.start, self.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use proptest::prelude::*;

    fn position(number: u8) -> Position {
        if number == 0 { Position::first() } else { Position(Bytes::copy_from_slice(&[number])) }
    }

    proptest! {
        #[test]
        fn ranges_overlap_if_they_share_a_position(ends in prop::array::uniform4(0u8..6)) {
            let [one, other] = [(ends[0], ends[1]), (ends[2], ends[3])]
                .map(|(start, end)| KeyRange { start: position(start), end: position(end) });
            let shared = (0u8..6).map(position).any(|at| one.contains(&at) && other.contains(&at));
            prop_assert_eq!(one.overlaps(&other), shared);
        }

        #[test]
        fn range_encloses_another_if_it_has_all_its_positions(ends in prop::array::uniform4(0u8..6)) {
            let [one, other] = [(ends[0], ends[1]), (ends[2], ends[3])]
                .map(|(start, end)| KeyRange { start: position(start), end: position(end) });
            let held = (0u8..6).map(position).filter(|at| other.contains(at)).all(|at| one.contains(&at));
            prop_assert_eq!(one.encloses(&other), held);
        }
    }
}
