//! Finds voters that are behind and do not advance, whatever the cause. Their groups may stop if another voter does.

use crate::time::Instant;
use crate::types::{GroupId, NodeId, Slot};
use std::collections::BTreeMap;
use std::time::Duration;

/// A voter is stalled once it has been behind at the same slot for this long. A slow voter is not stalled.
const STALL_LIMIT: Duration = Duration::from_secs(10);

/// At most this much of the time between two updates counts. An observer that was paused must not blame its followers.
const MAX_STEP: Duration = Duration::from_secs(3);

/// A voter that makes no progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StalledVoter {
    /// The voter's node.
    pub node: NodeId,
    /// One of the groups in which the node is stalled.
    pub group: GroupId,
    /// The time for which it has not advanced there.
    pub time: Duration,
}

/// Remembers for how long each voter that is behind has been at its slot.
#[derive(Debug, Default)]
pub struct StallTracker {
    times: BTreeMap<(NodeId, GroupId, Slot), Duration>,
    updated_at: Instant,
}

impl StallTracker {
    /// Takes the result of [`crate::Node::voters_behind`], and returns each stalled node once.
    pub fn update(&mut self, behind: impl Iterator<Item = (NodeId, GroupId, Slot)>, now: Instant) -> Vec<StalledVoter> {
        let step = now.since(std::mem::replace(&mut self.updated_at, now)).min(MAX_STEP);
        self.times = behind.map(|it| (it, self.times.get(&it).map_or(Duration::ZERO, |time| *time + step))).collect();
        let all = self.times.iter().map(|(&(node, group, _), &time)| StalledVoter { node, group, time });
        let mut stalled = Vec::from_iter(all.filter(|voter| voter.time >= STALL_LIMIT));
        stalled.dedup_by_key(|voter| voter.node);
        stalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_of_the_observer_is_no_stall() {
        let mut tracker = StallTracker::default();
        for now in [Instant(0), Instant(0).after(10 * STALL_LIMIT)] {
            assert!(tracker.update([(NodeId(1), GroupId(7), Slot(5))].into_iter(), now).is_empty());
        }
    }

    #[test]
    fn only_a_voter_that_stays_behind_at_one_slot_is_stalled() {
        let mut tracker = StallTracker::default();
        for second in 0..=10 {
            // Node 1 is stuck in two groups, node 2 is slow, and node 3 was idle until the last second.
            let behind =
                [(1, 7, 5), (1, 8, 5), (2, 7, second / 9)].into_iter().chain((second == 10).then_some((3, 7, 5)));
            let behind = behind.map(|(node, group, slot)| (NodeId(node), GroupId(group), Slot(slot)));
            let expected =
                (second == 10).then_some(StalledVoter { node: NodeId(1), group: GroupId(7), time: STALL_LIMIT });
            assert_eq!(tracker.update(behind, Instant(second * 1_000_000_000)), Vec::from_iter(expected));
        }
    }
}
