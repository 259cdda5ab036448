//! The client side of a lookup: decides which node to ask next, and when to stop.

use crate::group::{Descriptor, Role};
use crate::ring::Position;
use crate::types::NodeId;
use std::collections::BTreeSet;

/// The maximum number of nodes that one search asks.
pub const MAX_HOPS: usize = 64;

/// At each hop, a search picks a node from at most this many groups: those that most closely precede the position on
/// the ring.
pub const MAX_CANDIDATES: usize = 16;

/// The search for the owner of a position.
///
/// The caller maintains the routing cache and adds every answer to that cache. The search picks a member of the group
/// whose range start most closely precedes the position. If nodes do not reply, the search falls back to other members
/// and then to groups earlier on the ring. No node is asked twice, so a search ends regardless of the answers. Each
/// answer brings progress: if a member's group does not own the position, the member names the group's successor, whose
/// range starts closer to the position.
#[derive(Clone, Debug)]
pub struct Search {
    position: Position,
    asked: BTreeSet<NodeId>,
}

impl Search {
    /// Starts a search for the owner of `position`.
    #[must_use]
    pub const fn new(position: Position) -> Self {
        Self { position, asked: BTreeSet::new() }
    }

    /// Returns the position being looked up.
    #[must_use]
    pub const fn position(&self) -> &Position {
        &self.position
    }

    /// Returns the number of nodes asked so far.
    #[must_use]
    pub fn hops(&self) -> usize {
        self.asked.len()
    }

    /// Picks the next node and counts it as asked. Returns `None` when no candidate is left or [`MAX_HOPS`] is reached.
    ///
    /// `routes` are the descriptors that the caller currently routes by. They begin with the group whose range start
    /// most closely precedes the position.
    pub fn next_node<'a>(&mut self, routes: impl IntoIterator<Item = &'a Descriptor>) -> Option<NodeId> {
        if self.hops() >= MAX_HOPS {
            return None;
        }
        let node =
            routes.into_iter().take(MAX_CANDIDATES).flat_map(contacts).find(|node| !self.asked.contains(node))?;
        self.asked.insert(node);
        Some(node)
    }

    /// Returns true if the search is finished: `owner` contains the position, and `answer` names a leader for that
    /// group. `owner` is the likeliest owner in the caller's routing cache after `answer` was added to the cache.
    #[must_use]
    pub fn is_resolved_by(&self, answer: &[Descriptor], owner: &Descriptor) -> bool {
        owner.range.contains(&self.position)
            && answer.iter().any(|hint| hint.group == owner.group && hint.leader.is_some())
    }
}

/// Returns a group's nodes in the order to ask them: the leader, then voters, then learners. The leader comes first
/// because only it has the group's finger table (far links).
fn contacts(group: &Descriptor) -> impl Iterator<Item = NodeId> {
    let with_role = move |role| group.configuration.members.iter().filter(move |member| member.role == role);
    group.leader.into_iter().chain(with_role(Role::Voter).chain(with_role(Role::Learner)).map(|member| member.node))
}
