//! The routing cache: the key range, members and leader of each known group.
//!
//! All entries are hints. A node rejects a request for a position that it does not own, and includes newer descriptors
//! in the rejection. [`scatter_protocol::ring::routing`] defines which of two conflicting descriptors wins.
//!
//! Reads are wait-free, because views are immutable and replaced atomically.

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rand::seq::IndexedRandom as _;
use scatter_protocol::group::{Descriptor, Member, Role};
use scatter_protocol::ring::{Position, routing};
use scatter_protocol::types::{Ballot, GroupId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::watch;

/// The maximum number of cached groups. Eviction first removes groups whose range overlaps another group's newer range,
/// and then random groups. An evicted group is rediscovered on demand.
pub const MAX_GROUPS: usize = routing::MAX_CLIENT_ROUTES;
/// Random eviction frees an extra `1 / EVICTION_DIVISOR` of the capacity, so that not every insertion triggers an
/// eviction.
const EVICTION_DIVISOR: usize = 16;

/// An immutable snapshot of the routing cache.
#[derive(Clone, Default, Debug)]
pub struct RingView {
    /// The newest known descriptor of each group.
    groups: BTreeMap<GroupId, Arc<Descriptor>>,
    /// The groups whose range is not superseded by a newer descriptor, sorted by range start. The ranges are disjoint.
    routes: Vec<Arc<Descriptor>>,
}

impl RingView {
    /// Returns the cached owner of `position`.
    #[must_use]
    pub fn owner(&self, position: &Position) -> Option<&Arc<Descriptor>> {
        let after = self.routes.partition_point(|route| route.range.start <= *position);
        // Only the last range can wrap around the end of the ring.
        let route = if after == 0 { self.routes.last() } else { self.routes.get(after - 1) };
        route.filter(|route| route.range.contains(position))
    }

    /// Returns the group that owns the whole ring, if there is one. Callers can then skip hashing the key.
    #[must_use]
    pub fn whole(&self) -> Option<&Arc<Descriptor>> {
        self.routes.first().filter(|route| route.range.is_whole())
    }

    /// Returns the cached descriptor of a group.
    #[must_use]
    pub fn group(&self, group: GroupId) -> Option<&Arc<Descriptor>> {
        self.groups.get(&group)
    }

    /// Returns all cached groups, including those that are not used for routing because their range overlaps another
    /// group's newer range.
    pub fn groups(&self) -> impl Iterator<Item = &Arc<Descriptor>> {
        self.groups.values()
    }

    /// Returns the groups that are used for routing, in ring order. A group is left out if its range is superseded,
    /// which means that it overlaps another group's newer range.
    #[must_use]
    pub fn routes(&self) -> &[Arc<Descriptor>] {
        &self.routes
    }

    /// Returns the members of all cached groups. A node appears once per group.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.groups.values().flat_map(|descriptor| &descriptor.configuration.members)
    }

    /// Merges `incoming` with the cached descriptor of its group. Returns `None` if nothing would change.
    fn merged(&self, incoming: &Descriptor) -> Option<Descriptor> {
        match self.groups.get(&incoming.group) {
            Some(known) => routing::merge_descriptors(known, incoming),
            None => Some(incoming.clone()),
        }
    }

    /// Evicts the oldest groups that are not used for routing, beyond [`routing::MAX_SHADOWED`]. Splits and merges
    /// leave such groups behind, and every change of the cache copies and sorts them.
    fn evict_superseded(&mut self) {
        if self.groups.len() <= self.routes.len() + routing::MAX_SHADOWED {
            return;
        }
        let is_route =
            |known: &Descriptor| self.owner(&known.range.start).is_some_and(|owner| owner.group == known.group);
        let mut superseded: Vec<_> =
            self.groups().filter(|known| !is_route(known)).map(|known| (known.range_version, known.group)).collect();
        superseded.sort_unstable();
        for (_, group) in superseded.iter().rev().skip(routing::MAX_SHADOWED) {
            self.groups.remove(group);
        }
    }

    /// Evicts groups until at most `capacity` remain. The groups in `keep` are evicted last.
    fn evict(&mut self, capacity: usize, keep: &BTreeSet<GroupId>) {
        if self.groups.len() <= capacity {
            return;
        }
        let standing: BTreeSet<GroupId> =
            routing::active_claims(self.groups.values().cloned()).iter().map(|route| route.group).collect();
        self.groups.retain(|group, _| standing.contains(group) || keep.contains(group));
        let excess = self.groups.len().saturating_sub(capacity);
        if excess > 0 {
            let evictable: Vec<GroupId> = self.groups.keys().filter(|group| !keep.contains(group)).copied().collect();
            for group in evictable.choose_multiple(&mut rand::rng(), excess + capacity / EVICTION_DIVISOR) {
                self.groups.remove(group);
            }
        }
        while self.groups.len() > capacity {
            self.groups.pop_last();
        }
    }

    fn rebuild(&mut self) {
        self.routes = routing::active_claims(self.groups.values().cloned());
    }
}

/// Holds the current [`RingView`] and notifies subscribers of changes.
#[derive(Debug)]
pub struct RingCache {
    view: ArcSwap<RingView>,
    /// Serialises writers. Readers do not take this lock.
    writer: Mutex<()>,
    changes: watch::Sender<u64>,
    /// The maximum number of cached groups.
    capacity: usize,
}

impl Default for RingCache {
    fn default() -> Self {
        let (view, writer) = (ArcSwap::default(), Mutex::new(()));
        Self { view, writer, changes: watch::Sender::new(0), capacity: MAX_GROUPS }
    }
}

impl RingCache {
    /// Returns the current view. Hold the guard only briefly.
    pub fn view(&self) -> arc_swap::Guard<Arc<RingView>> {
        self.view.load()
    }

    /// Merges descriptors into the cache. Returns true if anything changed.
    pub fn learn<'a>(&self, incoming: impl IntoIterator<Item = &'a Descriptor> + Clone) -> bool {
        let view = self.view.load();
        if incoming.clone().into_iter().all(|descriptor| view.merged(descriptor).is_none()) {
            return false;
        }
        drop(view);
        let mut keep = BTreeSet::new();
        self.change(|view| {
            view.evict_superseded();
            for descriptor in incoming {
                if let Some(merged) = view.merged(descriptor) {
                    keep.insert(merged.group);
                    view.groups.insert(merged.group, Arc::new(merged));
                }
            }
            view.evict(self.capacity, &keep);
        });
        true
    }

    /// Records a node's own report that it leads `group`, unless a leader is already cached. Ballots are not compared,
    /// because the cached ballot may belong to a candidate that never won.
    pub fn leader_says(&self, group: GroupId, node: NodeId) {
        let leaderless = |view: &RingView| view.group(group).is_some_and(|known| known.leader.is_none());
        if !leaderless(&self.view.load()) {
            return;
        }
        self.change(|view| {
            if leaderless(view)
                && let Some(known) = view.groups.get_mut(&group)
            {
                Arc::make_mut(known).leader = Some(node);
            }
        });
    }

    /// Clears the cached leader of `group` if it is `node` with a ballot of at most `ballot`. Called when the node
    /// denies leading the group or no longer hosts it.
    pub fn distrust_leader(&self, group: GroupId, node: NodeId, ballot: Ballot) {
        let trusted = |view: &RingView| {
            view.group(group).is_some_and(|known| known.leader == Some(node) && known.ballot <= ballot)
        };
        if !trusted(&self.view.load()) {
            return;
        }
        self.change(|view| {
            if trusted(view)
                && let Some(known) = view.groups.get_mut(&group)
            {
                Arc::make_mut(known).leader = None;
            }
        });
    }

    /// Evicts the cached leaderless groups that hide `led`, a group that has a leader. A group hides `led` if their
    /// ranges overlap and the cache routes requests to that group instead. Groups in `known_to_leader`, the descriptors
    /// that the leader of `led` reported, are kept.
    ///
    /// This is needed after an unsafe recovery. A permanently lost group can have a higher range version than its
    /// replacement, if the recovery did not know that version. The cache would then keep routing to the lost group. A
    /// live group that is evicted by mistake is rediscovered.
    pub(crate) fn evict_shadowing_routes(&self, led: GroupId, known_to_leader: &[Descriptor]) {
        let view = Arc::clone(&self.view.load());
        let is_hidden =
            |led: &&Arc<Descriptor>| view.owner(&led.range.start).is_none_or(|owner| owner.group != led.group);
        let Some(led) = view.groups.get(&led).filter(is_hidden) else { return };
        for route in view.routes.iter().filter(|route| route.leader.is_none() && route.range.overlaps(&led.range)) {
            if known_to_leader.iter().all(|known| known.group != route.group) {
                self.forget(route.group);
            }
        }
    }

    /// Removes a group from the cache.
    pub fn forget(&self, group: GroupId) {
        if self.view.load().group(group).is_some() {
            self.change(|view| {
                view.groups.remove(&group);
            });
        }
    }

    /// Subscribes to all changes after this call.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    fn change(&self, change: impl FnOnce(&mut RingView)) {
        let _writer = self.writer.lock();
        let mut view = RingView::clone(&self.view.load());
        change(&mut view);
        view.rebuild();
        self.view.store(Arc::new(view));
        self.changes.send_modify(|version| *version += 1);
    }
}

/// Returns the members of a group that may receive a request: voters first, then learners.
pub fn candidates(descriptor: &Descriptor) -> impl Iterator<Item = &Member> {
    let members = &descriptor.configuration.members;
    let voters = members.iter().filter(|member| member.role == Role::Voter);
    voters.chain(members.iter().filter(|member| member.role == Role::Learner))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use proptest::prelude::*;
    use scatter_protocol::group::Configuration;
    use scatter_protocol::ring::KeyRange;
    use scatter_protocol::types::{ConfigurationVersion, Incarnation, RangeVersion};

    fn position(byte: u8) -> Position {
        if byte == 0 { Position::first() } else { Position(Bytes::copy_from_slice(&[byte])) }
    }

    fn descriptor(group: u64, range: (u8, u8), range_version: u64) -> Descriptor {
        let member = |node| Member {
            node: NodeId(node),
            incarnation: Incarnation(1),
            role: Role::Voter,
            address: format!("127.0.0.1:{node}"),
        };
        Descriptor {
            group: GroupId(group),
            configuration: Configuration {
                version: ConfigurationVersion(1),
                members: vec![member(1), member(2), member(3)],
            },
            range_version: RangeVersion(range_version),
            range: KeyRange { start: position(range.0), end: position(range.1) },
            leader: Some(NodeId(1)),
            ballot: ballot(1),
        }
    }

    fn ballot(round: u64) -> Ballot {
        Ballot { round, node: NodeId(1), incarnation: Incarnation(1) }
    }

    fn owner(cache: &RingCache, byte: u8) -> Option<u64> {
        cache.view().owner(&position(byte)).map(|route| route.group.0)
    }

    #[test]
    fn one_group_owns_the_whole_ring() {
        let cache = RingCache::default();
        assert_eq!(owner(&cache, 9), None);
        assert!(cache.learn(&[descriptor(1, (0, 0), 1)]));
        assert!(cache.view().whole().is_some());
        assert_eq!((owner(&cache, 0), owner(&cache, 255)), (Some(1), Some(1)));
    }

    #[test]
    fn evicts_leaderless_route_that_shadows_live_group() {
        let cache = RingCache::default();
        let (led, lost) = (descriptor(1, (0, 0), 1_001), descriptor(2, (50, 100), 1_002));
        cache.learn([&lost, &led]);
        cache.evict_shadowing_routes(led.group, &[]);
        assert_eq!(owner(&cache, 50), Some(2), "a group with a leader is kept");
        cache.distrust_leader(lost.group, NodeId(1), lost.ballot);
        cache.evict_shadowing_routes(led.group, std::slice::from_ref(&lost));
        assert_eq!(owner(&cache, 50), Some(2), "a group that the leader knows is kept");
        cache.evict_shadowing_routes(led.group, &[]);
        assert_eq!((owner(&cache, 0), owner(&cache, 50)), (Some(1), Some(1)));
    }

    #[test]
    fn ranges_wrap_and_gaps_have_no_owner() {
        let cache = RingCache::default();
        cache.learn(&[descriptor(1, (200, 50), 1), descriptor(2, (50, 100), 1)]);
        assert_eq!(owner(&cache, 250), Some(1));
        assert_eq!(owner(&cache, 0), Some(1));
        assert_eq!(owner(&cache, 49), Some(1));
        assert_eq!(owner(&cache, 50), Some(2));
        assert_eq!(owner(&cache, 100), None);
        assert_eq!(owner(&cache, 199), None);
        assert!(cache.view().whole().is_none());
    }

    #[test]
    fn stale_parent_does_not_override_split() {
        let cache = RingCache::default();
        let whole = descriptor(1, (0, 0), 1);
        cache.learn(std::slice::from_ref(&whole));
        cache.learn(&[descriptor(2, (100, 0), 2)]);
        assert_eq!(owner(&cache, 150), Some(2));
        assert_eq!(owner(&cache, 50), None, "the parent's old range is superseded");
        cache.learn(&[descriptor(1, (0, 100), 2)]);
        assert_eq!(owner(&cache, 50), Some(1));
        assert!(!cache.learn(&[whole]), "an older range is ignored");
        assert_eq!(owner(&cache, 150), Some(2));
    }

    #[test]
    fn merges_each_field_by_its_own_version() {
        let cache = RingCache::default();
        cache.learn(&[descriptor(1, (0, 0), 5)]);
        let mut incoming = descriptor(1, (0, 100), 4);
        incoming.configuration.version = ConfigurationVersion(2);
        incoming.configuration.members.pop();
        incoming.leader = Some(NodeId(2));
        incoming.ballot = ballot(3);
        assert!(cache.learn(&[incoming]));
        let view = cache.view();
        let known = view.group(GroupId(1)).expect("the group is known");
        assert_eq!(known.range_version, RangeVersion(5));
        assert!(known.range.is_whole());
        assert_eq!(known.configuration.members.len(), 2);
        assert_eq!((known.leader, known.ballot), (Some(NodeId(2)), ballot(3)));
    }

    #[test]
    fn ignores_lower_ballot_and_clears_distrusted_leader() {
        let cache = RingCache::default();
        let mut incoming = descriptor(1, (0, 0), 1);
        incoming.ballot = ballot(4);
        cache.learn(std::slice::from_ref(&incoming));
        let mut older = incoming.clone();
        older.ballot = ballot(3);
        older.leader = Some(NodeId(3));
        assert!(!cache.learn(&[older]));

        cache.distrust_leader(GroupId(1), NodeId(1), ballot(3));
        assert_eq!(cache.view().group(GroupId(1)).and_then(|known| known.leader), Some(NodeId(1)));
        cache.distrust_leader(GroupId(1), NodeId(1), ballot(4));
        assert_eq!(cache.view().group(GroupId(1)).and_then(|known| known.leader), None);
        assert!(cache.learn(&[incoming]), "a descriptor with the same ballot restores the leader");
    }

    #[test]
    fn failed_candidate_does_not_hide_leader() {
        let cache = RingCache::default();
        let leader = |cache: &RingCache| cache.view().group(GroupId(1)).and_then(|known| known.leader);
        cache.learn(&[descriptor(1, (0, 0), 1)]);
        // This descriptor comes from a follower that promised a higher ballot to node 2. Node 2 did not win that
        // election.
        let mut promised = descriptor(1, (0, 0), 1);
        promised.ballot = Ballot { node: NodeId(2), ..ballot(7) };
        promised.leader = None;
        cache.learn(std::slice::from_ref(&promised));
        assert_eq!(leader(&cache), None);
        assert!(!cache.learn(&[descriptor(1, (0, 0), 1)]), "a descriptor with a lower ballot is ignored");
        cache.leader_says(GroupId(1), NodeId(1));
        assert_eq!(leader(&cache), Some(NodeId(1)));
        assert!(!cache.learn(std::slice::from_ref(&promised)), "a repeated descriptor changes nothing");
        // Node 2 wins the election after all.
        cache.learn(&[Descriptor { leader: Some(NodeId(2)), ..promised }]);
        assert_eq!(leader(&cache), Some(NodeId(2)));
        cache.leader_says(GroupId(1), NodeId(1));
        assert_eq!(leader(&cache), Some(NodeId(2)), "a deposed leader's report is ignored");
    }

    #[test]
    fn keeps_only_the_newest_superseded_groups() {
        let (cache, last) = (RingCache::default(), routing::MAX_SHADOWED as u64 + 50);
        cache.learn(&[descriptor(1, (0, 100), 1)]);
        for group in 2..=last {
            cache.learn(&[descriptor(group, (100, 0), group)]);
        }
        let kept: Vec<u64> = cache.view().groups().map(|known| known.group.0).collect();
        assert_eq!(kept, Vec::from_iter([1].into_iter().chain(49..=last)));
        assert_eq!((owner(&cache, 9), owner(&cache, 200)), (Some(1), Some(last)));
    }

    #[test]
    fn full_cache_accepts_new_groups() {
        let cache = RingCache { capacity: 32, ..RingCache::default() };
        // Repeated splits fill the cache.
        for byte in 0..32_u8 {
            cache.learn(&[descriptor(u64::from(byte) + 1, (byte * 2, 0), u64::from(byte) + 1)]);
            cache.learn(&[descriptor(u64::from(byte) + 1, (byte * 2, byte * 2 + 2), u64::from(byte) + 2)]);
        }
        cache.learn(&[descriptor(100, (64, 0), 40)]);
        assert!(cache.view().groups().count() <= 32);
        assert_eq!(owner(&cache, 200), Some(100), "the newest group is kept");
        // Each new group owns the whole ring and supersedes all earlier groups.
        cache.learn(&[descriptor(101, (0, 0), 50)]);
        for group in 200..300 {
            cache.learn(&[descriptor(group, (0, 0), 50 + group)]);
            assert_eq!(owner(&cache, 9), Some(group));
            assert!(cache.view().groups().count() <= 32);
        }
        let many: Vec<Descriptor> =
            (0..100).map(|byte| descriptor(1000 + u64::from(byte), (byte, byte + 1), 900)).collect();
        cache.learn(&many);
        assert_eq!(cache.view().groups().count(), 32, "the limit also applies to a single update");
    }

    #[tokio::test]
    async fn notifies_subscribers_of_changes() {
        let cache = RingCache::default();
        let mut changes = cache.changes();
        assert!(!changes.has_changed().expect("the sender is alive"));
        cache.learn(&[descriptor(1, (0, 0), 1)]);
        changes.changed().await.expect("the sender is alive");
        cache.learn(&[descriptor(1, (0, 0), 1)]);
        assert!(!changes.has_changed().expect("the sender is alive"), "a repeated descriptor does not notify");
        cache.forget(GroupId(1));
        assert!(changes.has_changed().expect("the sender is alive"));
        assert_eq!(owner(&cache, 3), None);
    }

    proptest! {
        #[test]
        fn routes_are_disjoint_and_include_newest_range(
            incoming in prop::collection::vec((1_u64..6, 0_u8..8, 0_u8..8, 1_u64..5), 1..12),
        ) {
            let cache = RingCache::default();
            for (group, start, end, version) in incoming {
                cache.learn(&[descriptor(group, (start, end), version)]);
            }
            let view = cache.view();
            let newest = view.groups.values().map(|known| known.range_version).max();
            for byte in 0..9 {
                let claimed = view.routes.iter().filter(|route| route.range.contains(&position(byte)));
                let claims: Vec<_> = claimed.map(|route| route.group.0).collect();
                prop_assert!(claims.len() <= 1);
                prop_assert_eq!(claims.first().copied(), owner(&cache, byte));
            }
            prop_assert!(view.routes.iter().any(|route| Some(route.range_version) == newest));
        }
    }
}
