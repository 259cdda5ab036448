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

/// The priority of a claim. The greater rank wins.
pub(super) type Rank = (RangeVersion, GroupId);

pub(super) fn rank(descriptor: &Descriptor) -> Rank {
    (descriptor.range_version, descriptor.group)
}

/// Merges `received` into `known`, a descriptor of the same group. Returns `None` if `received` has nothing newer.
#[must_use]
pub fn merged(known: &Descriptor, heard: &Descriptor) -> Option<Descriptor> {
    let members = heard.configuration.version > known.configuration.version;
    let arc = heard.range_version > known.range_version;
    // A removed leader that has not learned of its removal may still report itself as the leader.
    let configuration = if members { &heard.configuration } else { &known.configuration };
    let belongs = |descriptor: &Descriptor| {
        descriptor
            .leader
            .is_none_or(|leader| configuration.member(leader).is_some() || configuration.members.is_empty())
    };
    // Only the node that owns a ballot can lead in it, so a descriptor that names this node is preferred.
    let own = |descriptor: &Descriptor| descriptor.leader == Some(descriptor.ballot.node);
    let better = heard.leader.is_some() && (known.leader.is_none() || (own(heard) && !own(known)));
    let later = heard.ballot > known.ballot || (heard.ballot == known.ballot && better);
    let leader = belongs(heard) && (later || !belongs(known));
    if !members && !arc && !leader {
        return None;
    }
    let mut merged = known.clone();
    if members {
        merged.configuration = heard.configuration.clone();
    }
    if arc {
        merged.range_version = heard.range_version;
        merged.range = heard.range.clone();
    }
    if leader {
        merged.ballot = heard.ballot;
        merged.leader = heard.leader;
    } else if !belongs(known) {
        (merged.ballot, merged.leader) = (Ballot::ZERO, None);
    }
    Some(merged)
}

/// Returns the active claims in ring order. Claims are considered by descending range version, and a claim becomes
/// active unless it overlaps an active claim.
pub fn standing<T: Borrow<Descriptor>>(claims: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut claims: Vec<T> = claims.into_iter().collect();
    claims.sort_by_key(|claim| std::cmp::Reverse(rank(claim.borrow())));
    let mut standing: BTreeMap<Position, T> = BTreeMap::new();
    for claim in claims {
        let range = &claim.borrow().range;
        let start = range.start.clone();
        let before = standing.range(..=&start).next_back().or_else(|| standing.last_key_value());
        let covered = before.is_some_and(|(_, route)| route.borrow().range.contains(&start));
        // The next active range must not start inside the claim.
        let next = standing.range(&start..).next().or_else(|| standing.first_key_value());
        let covers = next.is_some_and(|(next, _)| range.contains(next));
        if !covered && !covers {
            standing.insert(start, claim);
        }
    }
    standing.into_values().collect()
}
