//! Checks that each leader's far links become correct once the groups and their ranges stop changing. Far links are
//! routing shortcuts to the groups 1, 2, 4, ... places ahead on the ring.

use crate::history::Time;
use crate::plan::Plan;
use crate::world::World;
use scatter_core::group::GroupState;
use scatter_core::ring::Position;
use scatter_core::ring::routing::{FarLinks, Hop, MAX_LEVELS};
use scatter_core::time::nanos;
use scatter_core::types::GroupId;
use std::collections::BTreeMap;

/// The number of routing link levels that a leader knows even when links to distant groups are disabled. Level `i`
/// points to the group `2^i` places ahead on the ring.
const NEAR_LEVELS: usize = 2;

impl Plan {
    /// Returns the time within which the far links (routing shortcuts across the ring) must become correct after the
    /// ring stops changing.
    ///
    /// With `n` link levels, correcting each level may take `n` probe intervals. The bound doubles the total to allow
    /// for lost replies, and adds slack for detecting merged groups.
    pub(crate) fn far_link_timeout(&self) -> Time {
        let levels = u64::from(self.max_groups.max(2).ilog2()) + 4;
        2 * levels * levels * nanos(self.config.probe_interval)
    }
}

impl World {
    /// Returns the far links (routing shortcuts to other groups on the ring) of each group's leader.
    fn far_links(&self) -> BTreeMap<GroupId, &FarLinks> {
        let groups = self.groups();
        let led = groups.iter().filter_map(|group| {
            let leader = (0..self.hosts.len()).find(|host| self.leads(*host, *group))?;
            Some((*group, self.hosts[leader].process.as_ref()?.node.far_links(*group)?))
        });
        led.collect()
    }

    /// I37: describes the first incorrect far link, if any. Level `i` must name the group `2^i` places ahead with its
    /// current range. Every lookup must finish in a logarithmic number of hops.
    #[must_use]
    pub fn far_link_error(&self) -> Option<String> {
        let links = self.far_links();
        let mut ring: Vec<&GroupState> =
            self.groups().iter().filter_map(|group| self.observer.newest(*group)).collect();
        ring.sort_by_key(|state| &state.range.start);
        let states: BTreeMap<GroupId, &GroupState> = ring.iter().map(|state| (state.group, *state)).collect();
        for (index, state) in ring.iter().enumerate() {
            let group = state.group;
            let Some(links) = links.get(&group) else { return Some(format!("group {group} has no leader")) };
            for level in 0..MAX_LEVELS {
                let ahead = 1 << level;
                let expected = (ahead < ring.len()).then(|| ring[(index + ahead) % ring.len()]);
                let expected = expected.filter(|_| level < NEAR_LEVELS || self.plan.far_links);
                let known = links.level(level).map(|link| (link.group, &link.range));
                if known != expected.map(|state| (state.group, &state.range)) {
                    return Some(format!("group {group} has the wrong far link {known:?} at level {level}"));
                }
            }
        }
        let max_hops = ring.len().max(1).ilog2() as usize + 1;
        let lookups = ring.iter().flat_map(|from| ring.iter().map(|to| (from.group, &to.range.start)));
        let mut lost = lookups
            .filter(|(from, goal)| self.plan.far_links && !reaches_owner(&states, &links, *from, goal, max_hops));
        lost.next().map(|(from, goal)| format!("the lookup from {from} to {goal:?} takes too many hops"))
    }
}

/// Returns true if a lookup that starts at group `from` reaches the owner of `goal` within `max_hops`.
fn reaches_owner(
    states: &BTreeMap<GroupId, &GroupState>,
    links: &BTreeMap<GroupId, &FarLinks>,
    from: GroupId,
    goal: &Position,
    max_hops: usize,
) -> bool {
    let mut at = from;
    for _ in 0..=max_hops {
        let (Some(state), Some(links)) = (states.get(&at), links.get(&at)) else { return false };
        match links.next_hop(&state.range, goal) {
            Hop::Here => return true,
            Hop::Forward(link) => at = link.group,
            Hop::NoRoute => return false,
        }
    }
    false
}
