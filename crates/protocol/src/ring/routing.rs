//! Routing: finds the group that owns a position.
//!
//! Each group reliably knows its successor, so following successors always reaches the owner. Two caches shorten the
//! path. A warm [`RoutingTable`] of descriptors gives the owner in one hop. On rings too large for such a table,
//! [`FarLinks`] to the groups about 1, 2, 4, 8 … groups ahead give the owner in O(log n) hops. Leaders learn far links
//! from each other (`ops/neighbour_probes.rs`), and their nodes add the links to the routing table.
//!
//! ```text
//! client                                  groups on the ring, in order
//!   | closest known group before p: A       A . . . . . . . B . . . C . D . p in E
//!   |-- look up p ------------------------> A   returns B, its closest far link before p, and its successor
//!   |-- look up p ------------------------> B   returns C, its closest far link before p, and its successor
//!   |-- look up p ------------------------> C   returns its successor D
//!   |-- look up p ------------------------> D   returns its successor E, whose range contains p
//!   |-- request --------------------------> E   checks ownership again when it applies the entry
//! ```
//!
//! The client library drives a [`Search`], and nodes answer with [`best_hints`]. Routes are only hints: a stale link
//! costs one hop and is corrected by the reply.

mod claims;
mod far_links;
mod hints;
mod search;
mod table;

pub use claims::{active_claims, merge_descriptors};
pub use far_links::{FarLinks, Hop, LinkQuery, MAX_LEVELS};
pub use hints::{HINTS_PER_SIDE, MAX_HINTS, around, best_hints, hint_rank, newest_per_group};
pub use search::{MAX_CANDIDATES, MAX_HOPS, Search};
pub use table::{MAX_SHADOWED, RoutingTable};

use super::Position;

/// The maximum number of groups in a node's routing table.
pub const MAX_NODE_ROUTES: usize = 1 << 14;

/// The maximum number of routes from a node's routing table in the node's description.
pub const MAX_DESCRIBED_ROUTES: usize = 4096;

/// The maximum number of groups in a client's ring cache.
pub const MAX_CLIENT_ROUTES: usize = 1 << 16;

/// Returns a sort key that orders positions by their forward distance from `origin` on the ring.
#[must_use]
pub fn distance_from<'a>(origin: &Position, position: &'a Position) -> (bool, &'a Position) {
    (position < origin, position)
}

/// Returns a sort key for a range's `start`. The key is greatest for the nearest start at or before `goal`, wrapping
/// around the ring if necessary. The range with that start contains `goal`.
#[must_use]
pub fn closeness<'a>(goal: &Position, start: &'a Position) -> (bool, &'a Position) {
    (start <= goal, start)
}

/// Returns true if a read that a follower could serve should go to the leader instead. `number` counts such reads, and
/// one in 128 is selected. The leader chooses split points, so it needs a sample of the keys that are read.
///
/// The selection uses multiples of the golden ratio instead of every 128th read. A client that cycles through its keys
/// is therefore sampled evenly.
#[must_use]
pub const fn is_leader_sample(number: u32) -> bool {
    number.wrapping_mul(0x9e37_79b9) < u32::MAX / 128
}

#[cfg(test)]
mod tests;
