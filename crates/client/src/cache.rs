//! The routing cache: the key range, members and leader of each known group.
//!
//! All entries are hints. A node rejects a request for a position that it does not own, and includes newer descriptors
//! in the rejection. [`scatter_protocol::ring::routing`] defines which of two conflicting descriptors wins.
//!
//! Reads are wait-free, because views are immutable and replaced atomically. A failover changes the leaders of many
//! groups one by one, so a change that leaves all ranges as they are neither copies the ring nor wakes all requests.

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rand::seq::IndexedRandom as _;
use scatter_protocol::group::{Descriptor, Member, Role};
use scatter_protocol::ring::{Key, Position, routing};
use scatter_protocol::types::{Ballot, GroupId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;

/// The maximum number of cached groups. Eviction first removes groups whose range overlaps another group's newer range,
/// and then random groups. An evicted group is rediscovered on demand.
pub const MAX_GROUPS: usize = routing::MAX_CLIENT_ROUTES;
/// Random eviction frees an extra `1 / EVICTION_DIVISOR` of the capacity, so that not every insertion triggers an
/// eviction.
const EVICTION_DIVISOR: usize = 16;

/// The number of channels over which the changes of single groups are announced.
const GROUP_CHANNELS: u64 = 256;

/// An immutable snapshot of the routing cache.
#[derive(Clone, Default, Debug)]
pub struct RingView {
    table: Arc<Table>,
    /// Descriptors that replace those in `table`, with the same ranges. Each change copies this map, so it is merged
    /// into the table once its size exceeds the square root of the table's.
    updates: BTreeMap<GroupId, Arc<Descriptor>>,
    /// The table's routes with `updates` applied, built on demand.
    routes: OnceLock<Vec<Arc<Descriptor>>>,
}

/// The part of a view that successive views share.
#[derive(Default, Debug)]
struct Table {
    /// A descriptor of each group, with its newest known range.
    groups: BTreeMap<GroupId, Arc<Descriptor>>,
    /// The groups whose range is not superseded by a newer descriptor, sorted by range start. The ranges are disjoint.
    routes: Vec<Arc<Descriptor>>,
}

impl RingView {
    /// Returns the cached owner of `position`.
    #[must_use]
    pub fn owner(&self, position: &Position) -> Option<&Arc<Descriptor>> {
        self.owner_at(&position.0)
    }

    /// Like [`Self::owner`], for a key.
    pub(crate) fn owner_of(&self, key: &Key) -> Option<&Arc<Descriptor>> {
        self.whole().or_else(|| self.owner_at(&key.position_bytes()))
    }

    fn owner_at(&self, position: &[u8]) -> Option<&Arc<Descriptor>> {
        self.closest_before(position).next().filter(|route| route.range.contains_bytes(position))
    }

    /// Iterates backward around the ring, from the route that starts closest before `position`.
    pub(crate) fn closest_before(&self, position: &[u8]) -> impl Iterator<Item = &Arc<Descriptor>> + use<'_> {
        let routes = &self.table.routes;
        let (before, after) = routes.split_at(routes.partition_point(|route| *route.range.start.0 <= *position));
        before.iter().rev().chain(after.iter().rev()).map(|route| self.updated(route))
    }

    /// Returns the group that owns the whole ring, if there is one. Callers can then skip hashing the key.
    #[must_use]
    pub fn whole(&self) -> Option<&Arc<Descriptor>> {
        self.table.routes.first().filter(|route| route.range.is_whole()).map(|route| self.updated(route))
    }

    /// Returns the cached descriptor of a group.
    #[must_use]
    pub fn group(&self, group: GroupId) -> Option<&Arc<Descriptor>> {
        self.updates.get(&group).or_else(|| self.table.groups.get(&group))
    }

    /// Returns all cached groups, including those that are not used for routing because their range overlaps another
    /// group's newer range.
    pub fn groups(&self) -> impl Iterator<Item = &Arc<Descriptor>> {
        self.table.groups.values().map(|known| self.updated(known))
    }

    /// Returns the groups that are used for routing, in ring order. A group is left out if its range is superseded,
    /// which means that it overlaps another group's newer range.
    #[must_use]
    pub fn routes(&self) -> &[Arc<Descriptor>] {
        self.routes.get_or_init(|| self.table.routes.iter().map(|route| Arc::clone(self.updated(route))).collect())
    }

    pub(crate) fn route_count(&self) -> usize {
        self.table.routes.len()
    }

    /// Returns the members of all cached groups. A node appears once per group.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.groups().flat_map(|descriptor| &descriptor.configuration.members)
    }

    fn updated<'a>(&'a self, known: &'a Arc<Descriptor>) -> &'a Arc<Descriptor> {
        self.updates.get(&known.group).unwrap_or(known)
    }

    /// Returns the descriptors that change if `incoming` is merged into the cached ones.
    fn merged<'a>(&self, incoming: impl IntoIterator<Item = &'a Descriptor>) -> BTreeMap<GroupId, Arc<Descriptor>> {
        let mut changed: BTreeMap<GroupId, Arc<Descriptor>> = BTreeMap::new();
        for descriptor in incoming {
            let merged = match changed.get(&descriptor.group).or_else(|| self.group(descriptor.group)) {
                Some(known) => routing::merge_descriptors(known, descriptor),
                None => Some(descriptor.clone()),
            };
            changed.extend(merged.map(|merged| (merged.group, Arc::new(merged))));
        }
        changed
    }

    /// Returns the oldest groups that are not used for routing, beyond [`routing::MAX_SHADOWED`]. Splits and merges
    /// leave such groups behind, and every change of a range copies and sorts them.
    fn surplus_superseded(&self) -> Vec<GroupId> {
        if self.table.groups.len() <= self.route_count() + routing::MAX_SHADOWED {
            return Vec::new();
        }
        let is_route =
            |known: &Descriptor| self.owner(&known.range.start).is_some_and(|owner| owner.group == known.group);
        let mut superseded: Vec<_> =
            self.groups().filter(|known| !is_route(known)).map(|known| (known.range_version, known.group)).collect();
        superseded.sort_unstable();
        superseded.iter().rev().skip(routing::MAX_SHADOWED).map(|(_, group)| *group).collect()
    }

    /// Returns a copy of the table that includes the updates.
    fn to_table(&self) -> Table {
        let groups = self.groups().map(|known| (known.group, Arc::clone(known))).collect();
        Table { groups, routes: self.routes().to_vec() }
    }
}

impl Table {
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
            for group in evictable.sample(&mut rand::rng(), excess + capacity / EVICTION_DIVISOR) {
                self.groups.remove(group);
            }
        }
        while self.groups.len() > capacity {
            self.groups.pop_last();
        }
    }

    fn into_view(self) -> RingView {
        RingView { table: Arc::new(self), ..RingView::default() }
    }
}

/// Holds the current [`RingView`] and notifies subscribers of changes.
#[derive(Debug)]
pub struct RingCache {
    view: ArcSwap<RingView>,
    /// Serialises writers. Readers do not take this lock.
    writer: Mutex<()>,
    changes: watch::Sender<u64>,
    /// See [`Self::changes_of`].
    group_changes: Vec<watch::Sender<()>>,
    /// The maximum number of cached groups.
    capacity: usize,
}

impl Default for RingCache {
    fn default() -> Self {
        let (view, writer) = (ArcSwap::default(), Mutex::new(()));
        let group_changes = (0..GROUP_CHANNELS).map(|_| watch::Sender::new(())).collect();
        Self { view, writer, changes: watch::Sender::new(0), group_changes, capacity: MAX_GROUPS }
    }
}

impl RingCache {
    /// Returns the current view. Hold the guard only briefly.
    pub fn view(&self) -> arc_swap::Guard<Arc<RingView>> {
        self.view.load()
    }

    /// Merges descriptors into the cache. Returns true if anything changed.
    pub fn learn<'a>(&self, incoming: impl IntoIterator<Item = &'a Descriptor> + Clone) -> bool {
        self.update(|view| view.merged(incoming.clone()))
    }

    /// Records a node's own report that it leads `group`, unless a leader is already cached. Ballots are not compared,
    /// because the cached ballot may belong to a candidate that never won.
    pub fn leader_says(&self, group: GroupId, node: NodeId) {
        self.update(|view| with_leader(view.group(group).filter(|known| known.leader.is_none()), Some(node)));
    }

    /// Clears the cached leader of `group` if it is `node` with a ballot of at most `ballot`. Called when the node
    /// denies leading the group or no longer hosts it.
    pub fn distrust_leader(&self, group: GroupId, node: NodeId, ballot: Ballot) {
        let is_trusted = |known: &&Arc<Descriptor>| known.leader == Some(node) && known.ballot <= ballot;
        self.update(|view| with_leader(view.group(group).filter(is_trusted), None));
    }

    /// Clears the cached leader of every route that one of `nodes` leads.
    pub(crate) fn distrust_nodes(&self, nodes: &[NodeId]) {
        let is_led = |known: &&Arc<Descriptor>| known.leader.is_some_and(|leader| nodes.contains(&leader));
        self.update(|view| with_leader(view.routes().iter().filter(is_led), None));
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
        let Some(led) = view.group(led).filter(is_hidden) else { return };
        for route in view.routes().iter().filter(|route| route.leader.is_none() && route.range.overlaps(&led.range)) {
            if known_to_leader.iter().all(|known| known.group != route.group) {
                self.forget(route.group);
            }
        }
    }

    /// Removes a group from the cache.
    pub fn forget(&self, group: GroupId) {
        if self.view.load().group(group).is_some() {
            let _writer = self.writer.lock();
            let mut table = self.view.load().to_table();
            table.groups.remove(&group);
            self.replace_table(table);
        }
    }

    /// Subscribes to all changes after this call.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Subscribes to the changes of `group` and of any range. The changes of a few other groups are reported too.
    pub(crate) fn changes_of(&self, group: GroupId) -> watch::Receiver<()> {
        self.channel(group).subscribe()
    }

    fn channel(&self, group: GroupId) -> &watch::Sender<()> {
        &self.group_changes[(group.0 % GROUP_CHANNELS) as usize]
    }

    /// Stores the descriptors that `changed` derives from the current view. Returns false if there are none.
    fn update(&self, changed: impl Fn(&RingView) -> BTreeMap<GroupId, Arc<Descriptor>>) -> bool {
        let before = self.view.load_full();
        let first_try = changed(&before);
        if first_try.is_empty() {
            return false;
        }
        let _writer = self.writer.lock();
        let view = self.view.load_full();
        let changed = if Arc::ptr_eq(&before, &view) { first_try } else { changed(&view) };
        let groups: BTreeSet<GroupId> = changed.keys().copied().collect();
        if changed.values().all(|new| view.group(new.group).is_some_and(|old| old.range_version == new.range_version)) {
            let mut updates = view.updates.clone();
            updates.extend(changed);
            let view = RingView { table: Arc::clone(&view.table), updates, routes: OnceLock::new() };
            let is_full = view.updates.len() > view.table.groups.len().isqrt();
            self.publish(if is_full { view.to_table().into_view() } else { view });
            groups.iter().for_each(|group| self.channel(*group).send_replace(()));
        } else {
            let mut table = view.to_table();
            view.surplus_superseded().iter().for_each(|group| drop(table.groups.remove(group)));
            table.groups.extend(changed);
            table.evict(self.capacity, &groups);
            self.replace_table(table);
        }
        true
    }

    /// Publishes a table whose ranges have changed. The caller must hold the writers' lock.
    fn replace_table(&self, mut table: Table) {
        table.routes = routing::active_claims(table.groups.values().cloned());
        self.publish(table.into_view());
        self.group_changes.iter().for_each(|channel| channel.send_replace(()));
    }

    fn publish(&self, view: RingView) {
        self.view.store(Arc::new(view));
        self.changes.send_modify(|version| *version += 1);
    }
}

/// Returns copies of `descriptors` that name `leader`.
fn with_leader<'a>(
    descriptors: impl IntoIterator<Item = &'a Arc<Descriptor>>,
    leader: Option<NodeId>,
) -> BTreeMap<GroupId, Arc<Descriptor>> {
    let copy = |known: &Arc<Descriptor>| (known.group, Arc::new(Descriptor { leader, ..Descriptor::clone(known) }));
    descriptors.into_iter().map(copy).collect()
}

/// Returns the members of a group that may receive a request: voters first, then learners.
pub fn candidates(descriptor: &Descriptor) -> impl Iterator<Item = &Member> {
    let members = &descriptor.configuration.members;
    let voters = members.iter().filter(|member| member.role == Role::Voter);
    voters.chain(members.iter().filter(|member| member.role == Role::Learner))
}

#[cfg(test)]
mod tests;
