//! Routing hints: the descriptors that a node returns when a client looks for the owner of a position.

use super::{Served, Serving, Table, descriptor};
use scatter_core::group::Descriptor;
use scatter_core::ring::Position;
use scatter_core::ring::routing::{around, best_hints, newest_per_group};
use scatter_core::types::GroupId;
use std::sync::Arc;

/// The most routes in the description that a new client gets.
const MOST_TOLD: usize = 4096;

impl Table {
    /// The groups that claim a position, and those that start next to it on either side.
    fn around(&self, position: &Position) -> impl Iterator<Item = &Arc<Served>> {
        let overlapping = if self.overlaps { &self.by_start[..] } else { &[] };
        let claims = overlapping.iter().filter(move |served| served.range.contains(position));
        claims.chain(around(&self.by_start, position, |served| served.range.start.clone()))
    }

    /// The group here that a group was merged into.
    fn heir(&self, group: GroupId) -> Option<&Arc<Served>> {
        self.by_start.iter().find(|served| served.absorbed.contains(&group))
    }
}

impl Serving {
    /// The descriptors of the hosted groups, of their neighbours, and of the routes.
    #[must_use]
    pub fn known_descriptors(&self) -> Vec<Descriptor> {
        let mut found = self.with_neighbours(self.groups.load().iter());
        found.extend(self.routes.read().routes().take(MOST_TOLD).map(|route| Descriptor::clone(route)));
        newest_per_group(found)
    }

    /// The groups that most likely own a position, the likeliest first.
    #[must_use]
    pub fn hints(&self, position: &Position) -> Vec<Descriptor> {
        let hosted = self.with_neighbours(self.groups.load().around(position));
        best_hints(position, hosted, self.routes.read().closest_before(position).map(|route| Descriptor::clone(route)))
    }

    /// The descriptors of a group and its neighbours, or those of the hosted group that it was merged into.
    #[must_use]
    pub fn hints_of(&self, group: GroupId) -> Vec<Descriptor> {
        let groups = self.groups.load();
        let mut found = self.with_neighbours(groups.group(group).or_else(|| groups.heir(group)).into_iter());
        found.extend(self.routes.read().group(group).map(|route| Descriptor::clone(route)));
        newest_per_group(found)
    }

    /// The descriptors of these groups and of their neighbours. A group may occur more than once.
    fn with_neighbours<'a>(&self, groups: impl Iterator<Item = &'a Arc<Served>>) -> Vec<Descriptor> {
        let leadership = self.leadership.load();
        let described = groups.flat_map(|served| {
            let own = descriptor(served, leadership.get(&served.group));
            [own, served.links.predecessor.descriptor(), served.links.successor.descriptor()]
        });
        described.collect()
    }
}
