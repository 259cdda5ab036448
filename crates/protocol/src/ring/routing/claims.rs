//! Resolves conflicts between descriptors. A *claim* is a descriptor's statement that its group owns a key range.
//!
//! Each part of a descriptor is versioned separately: the members by configuration version, the range by range version,
//! and the leader by ballot. If two groups claim a position, the higher range version wins, because a group that
//! acquires positions takes a version above those of all previous owners. A winning claim is *active*, and a losing
//! claim is *shadowed*.

use crate::group::Descriptor;
use crate::ring::Position;
use crate::types::{Ballot, GroupId, RangeVersion};
use std::borrow::Borrow;
use std::collections::BTreeMap;

/// The priority of a group's descriptor. If the key ranges of two descriptors overlap, routing uses the one with the
/// greater rank.
pub(super) type Rank = (RangeVersion, GroupId);

pub(super) fn rank(descriptor: &Descriptor) -> Rank {
    (descriptor.range_version, descriptor.group)
}

/// Merges `received` into `known`, a descriptor of the same group. Returns `None` if `received` has nothing newer.
#[must_use]
pub fn merge_descriptors(known: &Descriptor, received: &Descriptor) -> Option<Descriptor> {
    let has_newer_members = received.configuration.version > known.configuration.version;
    let has_newer_range = received.range_version > known.range_version;
    // A removed leader that has not learned of its removal may still report itself as the leader.
    let configuration = if has_newer_members { &received.configuration } else { &known.configuration };
    let leader_is_member = |descriptor: &Descriptor| {
        descriptor
            .leader
            .is_none_or(|leader| configuration.member(leader).is_some() || configuration.members.is_empty())
    };
    // A ballot contains the ID of the only node that can lead in it. At equal ballots, prefer the descriptor that names
    // that node as the leader.
    let leader_owns_ballot = |descriptor: &Descriptor| descriptor.leader == Some(descriptor.ballot.node);
    let better = received.leader.is_some()
        && (known.leader.is_none() || (leader_owns_ballot(received) && !leader_owns_ballot(known)));
    let later = received.ballot > known.ballot || (received.ballot == known.ballot && better);
    let leader = leader_is_member(received) && (later || !leader_is_member(known));
    if !has_newer_members && !has_newer_range && !leader {
        return None;
    }
    let mut merged = known.clone();
    if has_newer_members {
        merged.configuration = received.configuration.clone();
    }
    if has_newer_range {
        merged.range_version = received.range_version;
        merged.range = received.range.clone();
    }
    if leader {
        merged.ballot = received.ballot;
        merged.leader = received.leader;
    } else if !leader_is_member(known) {
        (merged.ballot, merged.leader) = (Ballot::ZERO, None);
    }
    Some(merged)
}

/// Selects the descriptors to route by (the active claims), and returns them in ring order. Descriptors are considered
/// by descending range version. Each is selected unless its key range overlaps one that was already selected.
pub fn active_claims<T: Borrow<Descriptor>>(claims: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut claims: Vec<T> = claims.into_iter().collect();
    claims.sort_by_key(|claim| std::cmp::Reverse(rank(claim.borrow())));
    let mut active: BTreeMap<Position, T> = BTreeMap::new();
    for claim in claims {
        let range = &claim.borrow().range;
        let start = range.start.clone();
        let before = active.range(..=&start).next_back().or_else(|| active.last_key_value());
        let covered = before.is_some_and(|(_, route)| route.borrow().range.contains(&start));
        // The other way to overlap is that the next selected range on the ring starts inside `range`.
        let next = active.range(&start..).next().or_else(|| active.first_key_value());
        let covers = next.is_some_and(|(next, _)| range.contains(next));
        if !covered && !covers {
            active.insert(start, claim);
        }
    }
    active.into_values().collect()
}
