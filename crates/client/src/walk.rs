//! Ring walks: iterative lookups for the owner of a position.
//!
//! ```text
//! client (starts at the cached group closest before p)
//!   |-- locate p -->  member of A: successor B is closer to p
//!   |-- locate p -->  member of B: successor C owns p
//!   |-- locate p -->  member of C: C owns p, and this node is its leader
//! ```
//!
//! A walk is needed only if the cache has no owner or the cached owner rejects the request. The core's [`Search`]
//! decides which node to query and when to stop. This module adds the network and the timeout.

use crate::cache::RingView;
use crate::shared::{DESCRIBE_TIMEOUT, Shared};
use scatter_protocol::ring::routing::Search;
use scatter_protocol::types::{GroupId, NodeId};
use scatter_wire::Boundary;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The timeout of one ring walk, without its waits for the rate limit. If the key's owner is still unknown after this
/// time, the request starts another walk.
const WALK_TIMEOUT: Duration = Duration::from_secs(2);

/// Queries nodes until the owner of `goal` and its leader are known, no candidate remains, or the walk times out.
/// `suspect` is the cached owner that the walk is meant to verify.
pub(crate) async fn walk(shared: &Arc<Shared>, goal: &Boundary, suspect: Option<GroupId>) {
    let mut spent = Duration::ZERO;
    let mut search = Search::new(goal.position().clone());
    // Another walk may find the owner while this one waits for the rate limit.
    let is_needed = || {
        let view = shared.cache.view();
        view.owner(goal.position()).is_none_or(|owner| owner.leader.is_none() || Some(owner.group) == suspect)
    };
    while spent < WALK_TIMEOUT && shared.searches.admit_lookup(is_needed).await {
        let Some(node) = next(&mut search, &shared.cache.view()) else { return };
        shared.metrics.walk_steps.add();
        let begun = Instant::now();
        let answer = shared.locate(node, goal, DESCRIBE_TIMEOUT).await;
        spent += begun.elapsed();
        let answer = match answer {
            Ok(answer) => answer,
            Err(error) => {
                tracing::debug!(%node, %error, "locate request failed during a ring walk");
                continue;
            }
        };
        if shared.cache.view().owner(goal.position()).is_some_and(|owner| search.is_resolved_by(&answer, owner)) {
            return;
        }
    }
}

/// Returns the next node to query. Tries the cached routes in reverse ring order, starting at the position that
/// `search` is looking for.
fn next(search: &mut Search, view: &RingView) -> Option<NodeId> {
    let position = search.position().clone();
    search.next_node(view.closest_before(&position.0).map(Arc::as_ref))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::RingCache;
    use bytes::Bytes;
    use scatter_protocol::group::{Configuration, Descriptor, Member, Role};
    use scatter_protocol::ring::{KeyRange, Position};
    use scatter_protocol::types::{Ballot, ConfigurationVersion, Incarnation, RangeVersion};

    fn position(byte: u8) -> Position {
        if byte == 0 { Position::first() } else { Position(Bytes::copy_from_slice(&[byte])) }
    }

    /// Returns a group with a single member whose node ID equals the group ID.
    fn descriptor(group: u64, start: u8, end: u8) -> Descriptor {
        let member =
            Member { node: NodeId(group), incarnation: Incarnation(1), role: Role::Voter, address: String::new() };
        Descriptor {
            group: GroupId(group),
            configuration: Configuration { version: ConfigurationVersion(1), members: vec![member] },
            range_version: RangeVersion(1),
            range: KeyRange { start: position(start), end: position(end) },
            leader: None,
            ballot: Ballot::ZERO,
        }
    }

    #[test]
    fn queries_closest_preceding_group_first_and_each_node_once() {
        let cache = RingCache::default();
        // The owner of position 60 is not cached.
        cache.learn(&[descriptor(1, 0, 10), descriptor(2, 10, 20), descriptor(3, 30, 50), descriptor(5, 80, 0)]);
        let order = |cache: &RingCache, goal| -> Vec<u64> {
            let mut search = Search::new(position(goal));
            std::iter::from_fn(|| next(&mut search, &cache.view())).map(|node| node.0).collect()
        };
        assert_eq!(order(&cache, 60), [3, 2, 1, 5]);
        assert_eq!(order(&cache, 10), [2, 1, 5, 3]);
        assert!(order(&RingCache::default(), 60).is_empty());
    }

    #[tokio::test]
    async fn positions_of_one_cached_route_share_a_walk() {
        // The test never yields to the runtime, so the background lookups (ring walks) that it starts never run or
        // finish. The client therefore never connects to this seed.
        let config = crate::ClientConfig { seeds: vec!["127.0.0.1:1".to_owned()], ..crate::ClientConfig::default() };
        let client = crate::Client::start(config).expect("a client");
        client.shared.cache.learn(&[descriptor(1, 0, 10), descriptor(2, 10, 20)]);
        let walks = |positions: std::ops::Range<u8>| {
            positions.for_each(|byte| client.shared.search_owner(&position(byte)));
            client.metrics().value("walks")
        };
        assert_eq!(walks(1..20), Some(2));
        assert_eq!(walks(20..25), Some(3), "so do the positions of one gap");
    }
}
