//! The round-trip times between zones, combined from the gossip hints of all nodes.

use super::Settings;
use super::nodes::{Health, NodeHint};
use crate::paxos::quorum::majority_of;
use std::collections::BTreeMap;
use std::time::Duration;

/// The shortest round trip that any live node reports for each pair of zones. All leaders thus use the same values, an
/// overloaded node does not distort them, and a new node needs no measurements of its own.
#[derive(Clone, Debug)]
pub(super) struct Distances(BTreeMap<String, BTreeMap<String, Duration>>);

impl Distances {
    pub(super) fn new(hints: &[NodeHint]) -> Self {
        let mut table: BTreeMap<String, BTreeMap<String, Duration>> = BTreeMap::new();
        for hint in hints.iter().filter(|hint| hint.health == Health::Alive && !hint.zone.is_empty()) {
            let row = table.entry(hint.zone.clone()).or_default();
            for (zone, round_trip) in &hint.round_trips {
                if row.get(zone).is_none_or(|known| round_trip < known) {
                    row.insert(zone.clone(), *round_trip);
                }
            }
        }
        Self(table)
    }

    /// Returns the zones that have a live node.
    pub(super) fn zones(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    fn between(&self, one: &str, other: &str) -> Option<Duration> {
        [(one, other), (other, one)].into_iter().filter_map(|(from, to)| self.0.get(from)?.get(to).copied()).min()
    }

    /// Returns the round trip from the best placed member to a majority, given each member's zone. A group that is
    /// still growing is judged by the majority of `target_size`. Returns `None` if any round trip is unknown.
    /// A member in the leader zone counts as the best placed one.
    pub(super) fn to_majority(&self, members: &[&str], settings: &Settings) -> Option<Duration> {
        let majority = majority_of(members.len().max(settings.target_size)).min(members.len());
        let from = |leader: usize| {
            let to = |member: usize| match member == leader {
                true => Some(Duration::ZERO),
                false => self.between(members[leader], members[member]),
            };
            let mut round_trips: Vec<Duration> = (0..members.len()).map(to).collect::<Option<_>>()?;
            round_trips.sort_unstable();
            Some(round_trips[majority - 1])
        };
        match members.iter().position(|zone| settings.is_leader_zone(zone)) {
            Some(leader) => from(leader),
            // `None` sorts before all durations.
            None => (0..members.len()).map(from).min()?,
        }
    }
}
