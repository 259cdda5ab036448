//! Finds voters that are behind and do not advance, whatever the cause. Their groups may stop if another voter does.

use crate::time::Instant;
use crate::types::{GroupId, NodeId, Slot};
use std::collections::BTreeMap;
use std::time::Duration;

/// A voter is stalled once it has been behind at the same slot for this long. A slow voter is not stalled.
const STALL_LIMIT: Duration = Duration::from_secs(10);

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

/// Remembers since when each voter that is behind has been at its slot.
#[derive(Debug, Default)]
pub struct StallTracker(BTreeMap<(NodeId, GroupId, Slot), Instant>);

impl StallTracker {
    /// Takes the result of [`crate::Node::voters_behind`], and returns each stalled node once.
    pub fn update(&mut self, behind: impl Iterator<Item = (NodeId, GroupId, Slot)>, now: Instant) -> Vec<StalledVoter> {
        self.0 = behind.map(|voter| (voter, self.0.get(&voter).copied().unwrap_or(now))).collect();
        let all = self.0.iter().map(|(&(node, group, _), since)| StalledVoter { node, group, time: now.since(*since) });
        let mut stalled = Vec::from_iter(all.filter(|voter| voter.time >= STALL_LIMIT));
        stalled.dedup_by_key(|voter| voter.node);
        stalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
