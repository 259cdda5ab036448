//! The routing table: the descriptor cache of a node or gateway.

use super::claims::{Rank, merge_descriptors, rank};
use crate::group::Descriptor;
use crate::ring::{KeyRange, Position};
use crate::types::{Ballot, GroupId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

/// The maximum number of shadowed descriptors. A descriptor is shadowed if one of higher rank overlaps its key range. A
/// shadowed descriptor is kept because the members that it lists may still help to find the range's owner. It is also
/// used for routing again if the overlapping descriptor is removed.
pub const MAX_SHADOWED: usize = 256;

#[derive(Clone, Debug)]
struct Entry {
    descriptor: Arc<Descriptor>,
    /// The tick of the entry's last use.
    last_used: u64,
}

/// A bounded LRU cache of descriptors, indexed by group and by range start.
///
/// The table always routes by the descriptors that [`super::active_claims`] would select from the cache. It maintains
/// that selection incrementally, so each update costs only a few lookups.
#[derive(Clone, Debug)]
pub struct RoutingTable {
    limit: usize,
    tick: u64,
    groups: BTreeMap<GroupId, Entry>,
    /// The descriptors that are used for routing (the active claims), by range start. Their key ranges never overlap.
    routes: BTreeMap<Position, Arc<Descriptor>>,
    /// The descriptors that are not used for routing, because a descriptor of higher rank in `routes` overlaps their
    /// key range.
    shadowed: BTreeSet<Rank>,
    lru: BTreeMap<u64, GroupId>,
}

impl RoutingTable {
    /// Creates an empty table for at most `limit` groups. A limit of 0 counts as 1.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        Self {
            limit: limit.max(1),
            tick: 0,
            groups: BTreeMap::new(),
            routes: BTreeMap::new(),
            shadowed: BTreeSet::new(),
            lru: BTreeMap::new(),
        }
    }

    /// Returns the number of cached groups.
    #[must_use]
    pub fn len(&self) -> usize {
        self.groups.len()
    }

    /// Returns true if no group is cached.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Returns the cached owner of `position`.
    #[must_use]
    pub fn owner(&self, position: &Position) -> Option<&Arc<Descriptor>> {
        self.closest_before(position).next().filter(|route| route.range.contains(position))
    }

    /// Iterates backward around the ring over the active routes, from the route that starts closest before `position`.
    pub fn closest_before(&self, position: &Position) -> impl Iterator<Item = &Arc<Descriptor>> {
        let behind = (Bound::Excluded(position), Bound::Unbounded);
        let wrapped = self.routes.range::<Position, _>(behind).rev();
        self.routes.range(..=position).rev().chain(wrapped).map(|(_, route)| route)
    }

    /// Returns the active routes that end at the start of `range` or start at its end.
    pub fn adjacent(&self, range: &KeyRange) -> impl Iterator<Item = &Arc<Descriptor>> {
        let before = self.closest_before(&range.start).take(2).find(|route| route.range.end == range.start);
        let after = self.owner(&range.end).filter(|route| route.range.start == range.end);
        before.into_iter().chain(after)
    }

    /// Returns the cached descriptor of a group.
    #[must_use]
    pub fn group(&self, group: GroupId) -> Option<&Arc<Descriptor>> {
        self.groups.get(&group).map(|entry| &entry.descriptor)
    }

    /// Returns all cached descriptors, including those that are not used for routing because another descriptor
    /// overlaps them.
    pub fn groups(&self) -> impl Iterator<Item = &Arc<Descriptor>> {
        self.groups.values().map(|entry| &entry.descriptor)
    }

    /// Returns the active routes in ring order.
    pub fn routes(&self) -> impl Iterator<Item = &Arc<Descriptor>> {
        self.routes.values()
    }

    /// Merges a descriptor into the table. Returns true if the descriptor had newer information.
    pub fn learn(&mut self, received: &Descriptor) -> bool {
        let updated = match self.group(received.group) {
            None => Some(received.clone()),
            Some(known) => merge_descriptors(known, received),
        };
        let Some(updated) = updated else { return false };
        let group = updated.group;
        self.put(updated);
        self.touch(group);
        self.evict(group);
        true
    }

    /// Marks a group's descriptor as recently used, which delays its eviction.
    pub fn touch(&mut self, group: GroupId) {
        let Some(entry) = self.groups.get_mut(&group) else { return };
        self.tick += 1;
        self.lru.remove(&entry.last_used);
        entry.last_used = self.tick;
        self.lru.insert(self.tick, group);
    }

    /// Removes a group, for example after all its members have reported that they host no replica.
    pub fn forget(&mut self, group: GroupId) {
        if self.remove(group) {
            self.activate_shadowed();
        }
    }

    /// Caches `node` as the leader of `group`, unless a leader is already cached. Called when the node itself reports
    /// that it leads. The report is accepted even if the cached ballot is higher than the node's, because the candidate
    /// of the cached ballot may never have won its election.
    pub fn set_leader_if_unknown(&mut self, group: GroupId, node: NodeId) {
        if let Some(known) = self.group(group).filter(|known| known.leader.is_none()) {
            let updated = Descriptor { leader: Some(node), ..Descriptor::clone(known) };
            self.put(updated);
        }
    }

    /// Clears the cached leader of `group` if that leader is `node` and the cached ballot is at most `ballot`. Called
    /// when `node` reports that it no longer leads or hosts the group.
    pub fn clear_leader(&mut self, group: GroupId, node: NodeId, ballot: Ballot) {
        let trusted = |known: &&Arc<Descriptor>| known.leader == Some(node) && known.ballot <= ballot;
        if let Some(known) = self.group(group).filter(trusted) {
            let updated = Descriptor { leader: None, ..Descriptor::clone(known) };
            self.put(updated);
        }
    }

    /// Inserts or replaces a group's descriptor.
    fn put(&mut self, updated: Descriptor) {
        let updated = Arc::new(updated);
        let same_claim = self.group(updated.group).is_some_and(|known| rank(known) == rank(&updated));
        if same_claim {
            if let Some(route) = self.routes.get_mut(&updated.range.start).filter(|route| route.group == updated.group)
            {
                *route = Arc::clone(&updated);
            }
            if let Some(entry) = self.groups.get_mut(&updated.group) {
                entry.descriptor = updated;
            }
            return;
        }
        let last_used = self.groups.get(&updated.group).map_or(0, |entry| entry.last_used);
        self.remove_claim(updated.group);
        self.shadowed.insert(rank(&updated));
        self.groups.insert(updated.group, Entry { descriptor: updated, last_used });
        self.activate_shadowed();
    }

    /// Removes a group from `routes` or `shadowed`, but keeps its descriptor in `groups`.
    fn remove_claim(&mut self, group: GroupId) {
        let Some(known) = self.group(group).cloned() else { return };
        let is_active = self.routes.get(&known.range.start).is_some_and(|route| route.group == group);
        if is_active {
            self.routes.remove(&known.range.start);
        } else {
            self.shadowed.remove(&rank(&known));
        }
    }

    fn remove(&mut self, group: GroupId) -> bool {
        self.remove_claim(group);
        let Some(entry) = self.groups.remove(&group) else { return false };
        self.lru.remove(&entry.last_used);
        true
    }

    /// Moves every descriptor from `shadowed` to `routes`, unless a route of higher rank overlaps its key range.
    ///
    /// One pass in descending rank is enough. When a descriptor is visited, the outcome for all higher ranks is final.
    /// The descriptor may displace a route of lower rank, which may in turn have shadowed other descriptors. Those
    /// descriptors have an even lower rank, so they are visited later.
    fn activate_shadowed(&mut self) {
        let waiting: Vec<Rank> = self.shadowed.iter().rev().copied().collect();
        for rank_of_claim in waiting {
            let Some(claim) = self.group(rank_of_claim.1).cloned() else { continue };
            let conflicts = self.overlapping(&claim.range);
            if conflicts.iter().any(|conflict| rank(conflict) > rank_of_claim) {
                continue;
            }
            for conflict in conflicts {
                self.routes.remove(&conflict.range.start);
                self.shadowed.insert(rank(&conflict));
            }
            self.shadowed.remove(&rank_of_claim);
            self.routes.insert(claim.range.start.clone(), claim);
        }
    }

    /// Returns the active claims that overlap `range`.
    fn overlapping(&self, range: &KeyRange) -> Vec<Arc<Descriptor>> {
        let before = self.closest_before(&range.start).next().filter(|route| route.range.contains(&range.start));
        let mut found: Vec<_> = before.cloned().into_iter().collect();
        for (from, to) in range.spans() {
            let to = to.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
            let inside = self.routes.range::<Position, _>((Bound::Included(&from), to));
            found.extend(inside.map(|(_, route)| Arc::clone(route)));
        }
        // Remove a duplicate. The route that contains `range.start` was found twice if the route's own start also lies
        // in `range`. This happens if both start at the same position, or if they overlap at both ends by wrapping
        // around the ring.
        found.sort_by_key(|route| route.group);
        found.dedup_by_key(|route| route.group);
        found
    }

    /// Evicts entries until the table is within its limits. LRU eviction skips `keep`.
    fn evict(&mut self, keep: GroupId) {
        while self.shadowed.len() > MAX_SHADOWED {
            let lowest = self.shadowed.first().map(|(_, group)| *group);
            if !lowest.is_some_and(|group| self.remove(group)) {
                break;
            }
        }
        while self.groups.len() > self.limit {
            let Some(oldest) = self.lru.values().copied().find(|group| *group != keep) else { break };
            self.forget(oldest);
        }
    }
}
