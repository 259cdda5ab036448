//! Routing hints: the descriptors that a node returns when a client looks for the owner of a position.

use super::{Served, Serving, Table, descriptor};
use scatter_core::group::Descriptor;
use scatter_core::ring::Position;
use scatter_core::types::GroupId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most descriptors that an answer about one position carries.
const MOST_HINTS: usize = 8;

/// The most descriptors that a client which knows nothing is told.
const MOST_TOLD: usize = 4096;

/// How many groups on each side of a position are looked at for hints about it.
const HINTS_ASIDE: usize = 2;

impl Table {
    /// The groups that claim a position, and those that start next to it on either side.
    fn around(&self, position: &Position) -> impl Iterator<Item = &Arc<Served>> {
        let count = self.by_start.len();
        let after = self.by_start.partition_point(|served| served.range.start <= *position);
        let aside = (2 * HINTS_ASIDE).min(count);
        let nearest =
            (0..aside).map(move |step| &self.by_start[(after + count + step - HINTS_ASIDE.min(count)) % count]);
        let overlaps = self.overlaps;
        let claims = self.by_start.iter().filter(move |served| overlaps && served.range.contains(position));
        claims.chain(nearest)
    }

    /// The group here that a group was merged into.
    fn heir(&self, group: GroupId) -> Option<&Arc<Served>> {
        self.by_start.iter().find(|served| served.absorbed.contains(&group))
    }
}

impl Serving {
    /// What this node knows of the groups it has replicas of, of their neighbours, and of others.
    #[must_use]
    pub fn known_descriptors(&self) -> Vec<Descriptor> {
        let mut found = self.gathered(self.groups.load().iter());
        for route in self.routes.read().routes().take(MOST_TOLD) {
            keep_newer(&mut found, Descriptor::clone(route));
        }
        found.into_values().collect()
    }

    /// The few groups, here or next to one here, that most likely own a position, the likeliest first. A walk along the
    /// ring ends with these alone: the successor of the group that starts closest before the position is nearer to it.
    #[must_use]
    pub fn hints(&self, position: &Position) -> Vec<Descriptor> {
        let mut found = self.gathered(self.groups.load().around(position));
        for route in self.routes.read().closest_before(position).take(HINTS_ASIDE) {
            keep_newer(&mut found, Descriptor::clone(route));
        }
        let mut hints: Vec<Descriptor> = found.into_values().collect();
        // Of several claims the latest stands; of the rest, whoever starts closest before the position.
        let rank = |hint: &Descriptor| {
            let claim = hint.range.contains(position).then_some(hint.range_version);
            (claim, hint.range.start <= *position, hint.range.start.clone())
        };
        hints.sort_by_cached_key(|hint| std::cmp::Reverse(rank(hint)));
        hints.truncate(MOST_HINTS);
        hints
    }

    /// What became of a group: itself and its neighbours, or those of the group here that it was merged into.
    #[must_use]
    pub fn hints_of(&self, group: GroupId) -> Vec<Descriptor> {
        let groups = self.groups.load();
        let mut found = self.gathered(groups.group(group).or_else(|| groups.heir(group)).into_iter());
        if let Some(route) = self.routes.read().group(group) {
            keep_newer(&mut found, Descriptor::clone(route));
        }
        found.into_values().collect()
    }

    /// The descriptors of these groups and of their neighbours, of each group the newest.
    fn gathered<'a>(&self, groups: impl Iterator<Item = &'a Arc<Served>>) -> BTreeMap<GroupId, Descriptor> {
        let leadership = self.leadership.load();
        let mut found: BTreeMap<GroupId, Descriptor> = BTreeMap::new();
        for served in groups {
            keep_newer(&mut found, descriptor(served, leadership.get(&served.group)));
            keep_newer(&mut found, served.links.predecessor.descriptor());
            keep_newer(&mut found, served.links.successor.descriptor());
        }
        found
    }
}

/// Adds a descriptor, unless what is there tells more.
fn keep_newer(found: &mut BTreeMap<GroupId, Descriptor>, heard: Descriptor) {
    let rank = |known: &Descriptor| (known.range_version, known.configuration.version, known.leader.is_some());
    if found.get(&heard.group).is_none_or(|known| rank(known) < rank(&heard)) {
        found.insert(heard.group, heard);
    }
}
