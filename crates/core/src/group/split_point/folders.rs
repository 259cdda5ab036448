//! The rule by which splits respect folders: among the points that divide a group well, the shallowest one wins.
//!
//! Keys that change together usually share a folder, and a transaction is fastest within one group.

use crate::ring::{HASH_BYTES, Position};

/// A point divides a group well if it misses the wanted share by at most this fraction of that share. A half may thus
/// have three to five eighths of the group, so that no folder with less than a quarter needs to be divided.
const MAX_ERROR: f64 = 0.25;

/// Returns the shallowest of the `points` that divide a group well, and among those the one with the least error.
/// Returns `best`, the caller's choice regardless of folders, unless such a point is shallower.
///
/// `sides` gives the different positions before and after a point, in ring order. `error` gives the distance of a
/// point from the wanted share, as a fraction of that share.
pub(crate) fn shallowest<'a, T>(
    best: T,
    points: impl Iterator<Item = T>,
    sides: impl Fn(&T) -> (&'a Position, &'a Position),
    error: impl Fn(&T) -> f64,
) -> T {
    let depth_at = |point: &T| {
        let (left, right) = sides(point);
        depth(left, right)
    };
    let limit = depth_at(&best);
    points
        .filter(|point| error(point) <= MAX_ERROR && depth_at(point) < limit)
        .min_by(|one, other| depth_at(one).cmp(&depth_at(other)).then(error(one).total_cmp(&error(other))))
        .unwrap_or(best)
}

/// Returns the number of folders that a boundary between two positions must divide. A partition counts as a folder.
fn depth(left: &Position, right: &Position) -> usize {
    let common = left.0.iter().zip(right.0.iter()).take_while(|(left, right)| left == right).count();
    // No partition spans the end of the ring.
    if left > right || common < HASH_BYTES {
        return 0;
    }
    // The key `a` is in the partition of `a/b`, although they share no slash.
    slashes(&right.0[..common]).count().max(1)
}

/// Returns the start of the largest folder that contains `right` but not `left`, or else `right` itself. A boundary
/// there also keeps the folder's future keys together.
pub(super) fn folder_start(left: &Position, right: &Position) -> Position {
    let depth = depth(left, right);
    // A partition begins with the key that has its name and no slash.
    let end = slashes(&right.0).nth(depth).map_or(right.0.len(), |slash| slash + usize::from(depth > 0));
    Position(right.0.slice(..end))
}

/// Returns the offsets of the slashes in the key of a position.
fn slashes(position: &[u8]) -> impl Iterator<Item = usize> {
    (HASH_BYTES..position.len()).filter(move |offset| position[*offset] == b'/')
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn position(text: &'static str) -> Position {
        Position(Bytes::from_static(text.as_bytes()))
    }

    #[test]
    fn a_boundary_divides_only_the_shared_folders() {
        for (left, right, expected_depth, expected_start) in [
            ("hash///1a/x", "hash///2b/y/z", 0, "hash///2b"),
            ("hash///1a", "hash///2b", 0, "hash///2b"),
            ("hash///1a/z", "hash///1a/b", 0, "hash///1a"),
            ("hash///1a", "hash///1a/b/c", 1, "hash///1a/b/"),
            ("hash///1a/b.txt", "hash///1a/b/c/d", 1, "hash///1a/b/"),
            ("hash///1a/b/c", "hash///1a/b/d", 2, "hash///1a/b/d"),
        ] {
            let (left, right) = (position(left), position(right));
            assert_eq!(depth(&left, &right), expected_depth, "{expected_start}");
            assert_eq!(folder_start(&left, &right), position(expected_start));
        }
    }
}
