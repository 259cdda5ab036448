//! Routing hints: the descriptors that a node returns when a client looks for the owner of a position.

use super::{ReplicaTable, ReplicaView, ServingState};
use scatter_core::group::{Descriptor, Member};
use scatter_core::ring::Position;
use scatter_core::ring::routing::{MAX_DESCRIBED_ROUTES, around, best_hints, newest_per_group};
use scatter_core::types::GroupId;
use scatter_wire::{Refusal, ReplyBody};
use std::borrow::Cow;
use std::sync::Arc;

impl ReplicaTable {
    /// Returns the replicas whose range contains `position`, and the nearest replicas on either side.
    fn around(&self, position: &Position) -> impl Iterator<Item = &Arc<ReplicaView>> {
        let overlapping = if self.overlaps { &self.by_start[..] } else { &[] };
        let claims = overlapping.iter().filter(move |replica| replica.range.contains(position));
        claims.chain(around(&self.by_start, position, |replica| replica.range.start.clone()))
    }

    /// Returns the local replica of the group into which `group` was merged.
    fn merge_target(&self, group: GroupId) -> Option<&Arc<ReplicaView>> {
        self.by_start.iter().find(|replica| replica.absorbed.contains(&group))
    }
}

impl ServingState {
    /// Returns the descriptors of the hosted groups, their neighbours and the groups in the routing table.
    #[must_use]
    pub fn known_descriptors(&self) -> Vec<Descriptor> {
        // The driver needs the routing table's lock, so the descriptors are copied after its release.
        let routes = Vec::from_iter(self.routes.read().routes().take(MAX_DESCRIBED_ROUTES).cloned());
        let hosted = self.with_neighbours(self.groups.load().iter()).into_iter().map(Cow::Owned);
        let newest = newest_per_group(hosted.chain(routes.iter().map(|route| Cow::Borrowed(&**route))));
        self.without_former_addresses(newest.into_iter().map(Cow::into_owned).collect())
    }

    /// Returns about the length of [`Self::known_descriptors`].
    pub(crate) fn known_groups(&self) -> usize {
        self.routes.read().len().min(MAX_DESCRIBED_ROUTES).max(self.groups.load().iter().len())
    }

    /// Returns the descriptor of the local replica whose range starts at `position`, if the routing table confirms that
    /// the replica is current. A leader search asks for that position, and needs no other group.
    pub(crate) fn hint_starting_at(&self, position: &Position) -> Option<Descriptor> {
        let groups = self.groups.load();
        let own = self.hint_of(groups.owner_at(position).filter(|replica| replica.range.start == *position)?);
        let version = |it: &Descriptor| (it.group, it.range_version, it.configuration.version);
        let routes = self.routes.read();
        routes.owner(position).is_some_and(|it| version(it) == version(&own) && it.ballot <= own.ballot).then_some(own)
    }

    /// Returns the likely owners of `position`, most likely first.
    #[must_use]
    pub fn hints(&self, position: &Position) -> Vec<Descriptor> {
        let hosted = self.with_neighbours(self.groups.load().around(position));
        let routes = self.routes.read();
        let closest = routes.closest_before(position).map(|route| Descriptor::clone(route));
        self.without_former_addresses(best_hints(position, hosted, closest))
    }

    /// Returns the descriptors of `group` and its neighbours. If `group` was merged into a group that this node hosts,
    /// returns the descriptors of that group and its neighbours instead.
    #[must_use]
    pub fn hints_of(&self, group: GroupId) -> Vec<Descriptor> {
        let groups = self.groups.load();
        let mut found = self.with_neighbours(groups.group(group).or_else(|| groups.merge_target(group)).into_iter());
        found.extend(self.routes.read().group(group).map(|route| Descriptor::clone(route)));
        self.without_former_addresses(newest_per_group(found))
    }

    /// Returns the rejection that sends a client to the leader of `group`.
    pub(crate) fn not_leader(&self, group: GroupId) -> ReplyBody {
        let refusal = if self.group(group).is_some() { Refusal::NotLeader } else { Refusal::NotOwner };
        ReplyBody::Refused { refusal, retry_after_ms: 0, descriptors: self.hints_of(group), stamp: Default::default() }
    }

    /// Returns a replica's descriptor for a client. Unlike [`Self::descriptor`], it has no former address.
    pub(crate) fn hint_of(&self, replica: &ReplicaView) -> Descriptor {
        let mut descriptor = self.descriptor(replica);
        descriptor.configuration.members.iter_mut().for_each(|member| self.replace_former_address(member));
        descriptor
    }

    /// Replaces an address that would lead a client of a copied cluster to the original. A member that gossip does not
    /// know gets an empty address. Every stored address must pass through here before a client gets it.
    pub(crate) fn replace_former_address(&self, member: &mut Member) {
        if self.former_addresses.load().binary_search(&member.address).is_ok() {
            let view = self.view.load();
            let known = view.nodes.iter().find(|info| info.node == member.node);
            member.address = known.map(|info| info.peer_address.clone()).unwrap_or_default();
        }
    }

    fn without_former_addresses(&self, mut descriptors: Vec<Descriptor>) -> Vec<Descriptor> {
        let members = descriptors.iter_mut().flat_map(|descriptor| &mut descriptor.configuration.members);
        members.for_each(|member| self.replace_former_address(member));
        descriptors
    }

    /// Returns the descriptors of `groups` and their neighbours, possibly with duplicates.
    fn with_neighbours<'a>(&self, groups: impl Iterator<Item = &'a Arc<ReplicaView>>) -> Vec<Descriptor> {
        let described = groups.flat_map(|replica| {
            let own = self.descriptor(replica);
            [own, replica.links.predecessor.descriptor(), replica.links.successor.descriptor()]
        });
        described.collect()
    }
}
