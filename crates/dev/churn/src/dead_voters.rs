//! Measures how long dead nodes remain voters of their groups.

use scatter_testbed::ring::Ring;
use std::collections::BTreeMap;
use std::time::Instant;

/// Maximum number of remembered node deaths.
const MAX_DEATHS: usize = 1_000;

/// Tracks dead voters until their groups replace them.
#[derive(Clone, Default, Debug)]
pub(crate) struct DeadVoters {
    /// Times of the most recent deaths, by node ID.
    deaths: BTreeMap<String, Instant>,
    /// Time of death of each dead voter that its group has not replaced yet, by group ID and node ID.
    open: BTreeMap<(String, String), Instant>,
    /// Seconds from each voter's death until it was replaced or its group ceased to exist.
    pub replaced: Vec<f64>,
}

impl DeadVoters {
    /// Records the death of a node.
    pub(crate) fn record_death(&mut self, node: &str) {
        if self.deaths.len() >= MAX_DEATHS
            && let Some(oldest) = self.deaths.iter().min_by_key(|(_, at)| **at).map(|(node, _)| node.clone())
        {
            self.deaths.remove(&oldest);
        }
        self.deaths.insert(node.to_owned(), Instant::now());
    }

    /// Updates the dead voters from `ring`. The replacement times are as precise as the interval between calls.
    pub(crate) fn observe(&mut self, ring: &Ring, group_size: usize) {
        // Ignore an incomplete view of the ring, because a group that is missing from it might still exist.
        if !ring.is_complete() {
            return;
        }
        let before = std::mem::take(&mut self.open);
        for group in &ring.groups {
            // A demotion is no replacement, unless the group keeps its size.
            let was_voter = |node: &&String| {
                group.voters.len() < group_size && before.contains_key(&(group.id.clone(), (*node).clone()))
            };
            for node in group.voters.iter().chain(group.learners.iter().filter(was_voter)) {
                if let Some(at) = self.deaths.get(node) {
                    self.open.insert((group.id.clone(), node.clone()), *at);
                }
            }
        }
        let gone = before.into_iter().filter(|(member, _)| !self.open.contains_key(member));
        self.replaced.extend(gone.map(|(_, at)| at.elapsed().as_secs_f64()));
    }

    /// Returns the seconds since the death of each unreplaced voter.
    pub(crate) fn open(&self) -> impl Iterator<Item = f64> {
        self.open.values().map(|at| at.elapsed().as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use scatter_testbed::ring::Group;

    fn ring(groups: &[(&str, &[&str])]) -> Ring {
        let group = |(id, voters): &(&str, &[&str])| Group {
            id: (*id).to_owned(),
            voters: voters.iter().map(|node| (*node).to_owned()).collect(),
            ..Group::default()
        };
        Ring { groups: groups.iter().map(group).collect(), problems: Vec::new() }
    }

    #[test]
    fn dead_voter_is_tracked_until_replaced() {
        let mut dead_voters = DeadVoters::default();
        dead_voters.observe(&ring(&[("1", &["a", "b"]), ("2", &["a"])]), 2);
        dead_voters.record_death("a");
        dead_voters.observe(&ring(&[("1", &["a", "b"]), ("2", &["a"])]), 2);
        assert_eq!((dead_voters.replaced.len(), dead_voters.open().count()), (0, 2));
        dead_voters.observe(&Ring { problems: vec!["gap".into()], ..ring(&[("1", &["a", "b"])]) }, 2);
        assert_eq!(dead_voters.open().count(), 2, "an incomplete view changes nothing");
        let mut demoted = ring(&[("1", &["b"]), ("2", &["a"])]);
        demoted.groups[0].learners.push("a".to_owned());
        dead_voters.observe(&demoted, 2);
        assert_eq!(dead_voters.open().count(), 2, "a demoted voter is not replaced yet");
        dead_voters.observe(&ring(&[("1", &["c", "b"]), ("2", &["a"])]), 2);
        assert_eq!((dead_voters.replaced.len(), dead_voters.open().count()), (1, 1));
        dead_voters.observe(&ring(&[("1", &["c", "b"])]), 2);
        assert_eq!((dead_voters.replaced.len(), dead_voters.open().count()), (2, 0));
    }
}
