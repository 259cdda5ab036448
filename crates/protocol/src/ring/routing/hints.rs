//! The server side of a lookup: selects the descriptors that a node returns for a position.

use super::closeness;
use crate::group::Descriptor;
use crate::ring::Position;
use crate::types::{GroupId, RangeVersion};
use std::borrow::Borrow;
use std::collections::BTreeMap;

/// The maximum number of descriptors in a lookup reply.
pub const MAX_HINTS: usize = 8;

/// A node builds a lookup reply from this many of its own groups on each side of the requested position. It also
/// considers this many groups from its routing table that precede the position.
pub const HINTS_PER_SIDE: usize = 2;

/// Returns a node's lookup reply for `position`: at most [`MAX_HINTS`] descriptors, the likeliest owner first.
///
/// `hosted` yields the node's groups [`around`] the position, each with both neighbours. `routes` yields the node's
/// routes, including far links (routes to distant groups). The first route is the one whose range starts closest before
/// the position.
pub fn best_hints<T: Borrow<Descriptor>>(
    position: &Position,
    hosted: impl IntoIterator<Item = T>,
    routes: impl IntoIterator<Item = T>,
) -> Vec<T> {
    let mut hints = newest_per_group(hosted.into_iter().chain(routes.into_iter().take(HINTS_PER_SIDE)));
    hints.sort_by(|a, b| hint_rank(position, b.borrow()).cmp(&hint_rank(position, a.borrow())));
    hints.truncate(MAX_HINTS);
    hints
}

/// Returns a sort key that is greatest for the likeliest owner of `position`. Descriptors whose range contains the
/// position rank highest, ordered by range version. The others rank by how closely their range start precedes the
/// position.
#[must_use]
pub fn hint_rank<'a>(position: &Position, hint: &'a Descriptor) -> (Option<RangeVersion>, (bool, &'a Position)) {
    (hint.range.contains(position).then_some(hint.range_version), closeness(position, &hint.range.start))
}

/// Returns the [`HINTS_PER_SIDE`] nearest items on each side of `position`, from a list sorted by `start`.
pub fn around<'a, T>(by_start: &'a [T], position: &Position, start: impl Fn(&T) -> Position) -> Vec<&'a T> {
    let count = by_start.len();
    let after = by_start.partition_point(|item| start(item) <= *position);
    let first = after + count - HINTS_PER_SIDE.min(count);
    (first..first + (2 * HINTS_PER_SIDE).min(count)).map(|index| &by_start[index % count]).collect()
}

/// Returns the newest descriptor of each group, by group ID. At equal versions, a descriptor with a leader wins.
pub fn newest_per_group<T: Borrow<Descriptor>>(descriptors: impl IntoIterator<Item = T>) -> Vec<T> {
    let rank = |known: &Descriptor| (known.range_version, known.configuration.version, known.leader.is_some());
    let mut found: BTreeMap<GroupId, T> = BTreeMap::new();
    for descriptor in descriptors {
        let group = descriptor.borrow().group;
        if found.get(&group).is_none_or(|known| rank(known.borrow()) < rank(descriptor.borrow())) {
            found.insert(group, descriptor);
        }
    }
    found.into_values().collect()
}
