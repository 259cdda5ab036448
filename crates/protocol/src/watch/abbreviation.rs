//! Shortens a large cursor to the size of an event ID, by replacing the boundaries of groups with their hashes.
//!
//! The result has the form of a cursor whose revisions no group reaches, and whose only boundary holds the data. A
//! server that does not expand it, as in release 0.3.0, therefore resumes with a reset instead of rejecting it.

use super::{Cursor, MAX_CURSOR_BYTES, WatchSpec};
use crate::codec::{Decode as _, Encode as _};
use crate::codec_enum;
use crate::ring::Position;
use crate::types::Version;
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

/// The revisions before and after the boundary that holds the data.
const UNREACHABLE: [Option<Version>; 2] = [Some(Version(u64::MAX)), Some(Version(u64::MAX - 1))];

#[derive(Clone, Debug)]
enum Boundary {
    Whole { at: Position },
    Hashed { hash: u64 },
}

codec_enum!(Boundary { 1 => Whole { at }, 2 => Hashed { hash } });

/// A cursor of which some boundaries are known only by their hashes.
#[derive(Clone, Debug)]
pub struct Abbreviation(Vec<(Boundary, Option<Version>)>);

impl Abbreviation {
    /// Returns the content of a cursor that [`Cursor::abbreviated`] has shortened, and `None` for any other cursor.
    #[must_use]
    pub fn of(cursor: &Cursor, spec: &WatchSpec) -> Option<Self> {
        let [(_, before), (at, after)] = &cursor.marks[..] else { return None };
        let data = at.0.strip_prefix(&prefix(spec)[..]).filter(|_| [*before, *after] == UNREACHABLE)?;
        Vec::from_all(at.0.slice_ref(data)).ok().map(Self)
    }

    /// Returns the original cursor, if `candidates` contains all its hashed boundaries.
    pub fn expand<'a>(&self, spec: &WatchSpec, candidates: impl Iterator<Item = &'a Position>) -> Option<Cursor> {
        let known: BTreeMap<u64, &Position> = candidates.map(|at| (xxh3_64(&at.0), at)).collect();
        let mark = |(boundary, revision): &(Boundary, Option<Version>)| match boundary {
            Boundary::Whole { at } => Some((at.clone(), *revision)),
            Boundary::Hashed { hash } => Some((Position::clone(known.get(hash)?), *revision)),
        };
        Cursor::from_marks(self.0.iter().map(mark).collect::<Option<_>>()?).filter(|cursor| cursor.fits(spec))
    }

    fn to_cursor(&self, spec: &WatchSpec) -> Cursor {
        let at = Position([&prefix(spec)[..], &self.0.to_bytes()].concat().into());
        Cursor { marks: [Position::first(), at].into_iter().zip(UNREACHABLE).collect() }
    }
}

impl Cursor {
    /// Returns a cursor whose encoding has at most [`MAX_CURSOR_BYTES`]: this one, its [`Abbreviation`], or as a last
    /// resort the default cursor.
    #[doc(hidden)]
    #[must_use]
    pub fn abbreviated(&self, spec: &WatchSpec) -> Self {
        if self.encoded_bytes() <= MAX_CURSOR_BYTES {
            return self.clone();
        }
        let hashed = self.marks.iter().map(|(at, revision)| (Boundary::Hashed { hash: xxh3_64(&at.0) }, *revision));
        let mut short = Abbreviation(hashed.collect());
        let Some(mut room) = MAX_CURSOR_BYTES.checked_sub(short.to_cursor(spec).encoded_bytes()) else {
            return Self::default();
        };
        // As many boundaries as possible stay whole, because a hash is useless once its boundary has moved.
        let mut order = Vec::from_iter(self.marks.iter().map(|(at, _)| at).enumerate());
        order.sort_by_key(|(index, at)| (!self.may_divide_group(*index), at.0.len()));
        for (index, at) in order {
            // A length and the bytes take the place of the hash.
            if let Some(rest) = (room + size_of::<u64>()).checked_sub(size_of::<u32>() + at.0.len()) {
                (short.0[index].0, room) = (Boundary::Whole { at: at.clone() }, rest);
            }
        }
        Some(short.to_cursor(spec)).filter(|cursor| cursor.fits(spec)).unwrap_or_default()
    }

    /// Returns true for the start of the ring, the bounds of a listing's last page, the bounds of a single key, and the
    /// step by one revision that [`super::Parts`] leaves inside a command.
    fn may_divide_group(&self, index: usize) -> bool {
        let revision = |index: usize| self.marks[index].1.map(|revision| revision.0);
        let is_key = |index: usize| match &self.marks[index..] {
            [(from, _), (to, _), ..] => to.0.split_last() == Some((&0, &from.0[..])),
            _ => false,
        };
        index == 0
            || is_key(index - 1)
            || is_key(index)
            || self.unlisted().is_some() && index + 2 >= self.marks.len()
            || revision(index - 1) == revision(index).map(|revision| revision.saturating_add(1))
    }
}

/// Returns the bytes that keep the data's position inside the watched range.
fn prefix(spec: &WatchSpec) -> Vec<u8> {
    [&spec.scan().edge().0[..], &[0]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::Key;
    use crate::scan::Scan;
    use crate::types::ClusterId;
    use crate::watch::MAX_GROUPS;

    fn position(prefix: &str, index: usize, length: usize) -> Position {
        Key::new(format!("{:x<length$}", format!("{prefix}{index:04}"))).unwrap().position()
    }

    #[test]
    fn cursor_of_the_widest_watch_survives_as_an_event_id() {
        let long = format!("p/{}", "x".repeat(90));
        for (prefix, length) in [("p/", 42), ("p/", 100), (&long[..], 100), ("p/", 4096)] {
            let spec = WatchSpec::new(Scan::prefix(prefix.to_owned()).unwrap(), false).unwrap();
            let groups = Vec::from_iter((1..MAX_GROUPS).map(|index| position(prefix, 2 * index, length)));
            let starts = [Position::first()].into_iter().chain(groups.clone());
            let mut marks = Vec::from_iter(starts.zip((0..).map(|index| Some(Version(10 * index)))));
            // A divided command, and the last page of a listing.
            marks.insert(101, (position(prefix, 201, 100), Some(Version(999))));
            marks.extend([(position(prefix, 900, 100), Some(Version(5000))), (position(prefix, 901, 100), None)]);
            let cursor = Cursor::from_marks(marks).unwrap();
            let decode = |bytes: &[u8]| Cursor::decode(bytes, ClusterId(1), &spec).unwrap();
            assert_eq!(decode(&cursor.encode_in_full(ClusterId(1), &spec)), cursor);
            assert_eq!(decode(&cursor.encode(ClusterId(1), &spec)), Cursor::default());

            let id = cursor.abbreviated(&spec).encode_in_full(ClusterId(1), &spec);
            assert!(id.len() <= MAX_CURSOR_BYTES, "{} bytes", id.len());
            let short = Abbreviation::of(&decode(&id), &spec).unwrap();
            assert_eq!(short.expand(&spec, groups.iter()), Some(cursor));
            assert_eq!(short.expand(&spec, groups[..groups.len() - 1].iter()), None);
        }
    }

    #[test]
    fn forged_hash_reveals_no_boundary_outside_the_range() {
        let (spec, secret) = (WatchSpec::new(Scan::prefix("p/").unwrap(), false).unwrap(), position("q/", 1, 9));
        let boundaries = [Boundary::Whole { at: Position::first() }, Boundary::Hashed { hash: xxh3_64(&secret.0) }];
        let forged = Abbreviation(boundaries.into_iter().zip([Some(Version(1)), Some(Version(2))]).collect());
        assert_eq!(forged.expand(&spec, [&secret].into_iter()), None);
    }
}
