//! Chooses the voter that serves a linearizable read.
//!
//! The candidates depend on whether the client has a zone, and on whether the group is *hot*, which means that its
//! recent replies reported a high load.
//!
//! | client | group | candidates |
//! | --- | --- | --- |
//! | no zone | not hot | the leader |
//! | no zone | hot | all voters |
//! | zone | not hot | the leader if it is in the zone, otherwise the zone's voters |
//! | zone | hot | the zone's voters |
//!
//! The zone is ignored if it has no usable voter or if the leader serves lease reads. Every second, the router picks a
//! preferred candidate at random. Another candidate is used only if it has fewer reads in flight, counted in whole
//! batches of `BATCH` reads. A lightly loaded client therefore sends its reads to one voter, so they can share a
//! network frame. The random choice still spreads many such clients evenly over the voters.
//!
//! The router is pure: the caller supplies the time and the randomness.

use rand::RngExt;
use scatter_protocol::group::{Descriptor, Role};
use scatter_protocol::ring::routing::is_leader_sample;
use scatter_protocol::types::{GroupId, NodeId};
use scatter_wire::ReadSource;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// How long the client treats a group as hot (loaded enough to spread its reads over the voters) after the last reply
/// that reported the group as hot.
const HOT_DURATION: Duration = Duration::from_secs(2);

/// How long a follower gets no reads after a rejection or timeout.
const AVOID_DURATION: Duration = Duration::from_secs(1);

/// The unit in which the router compares the load of voters: each voter's number of reads in flight is divided by this
/// value and rounded down. A few concurrent reads therefore go to the same voter and can share a network frame. The
/// system calls for one frame cost a node far more than one read does.
const BATCH: usize = 16;

/// The maximum number of entries in each of the router's maps and sets. A collection that reaches this size is cleared.
/// This is safe because the entries are only hints, which later replies restore.
const MAX_ENTRIES: usize = 1 << 16;

/// The state from which the voter for a read is chosen.
#[derive(Default, Debug)]
pub(crate) struct ReadRouter {
    zone: Option<String>,
    zones: BTreeMap<NodeId, String>,
    /// The number of reads that were routed according to the client's zone. [`is_leader_sample`] uses this count to
    /// send an occasional read to the leader instead. To choose split points, the leader needs a sample of the keys
    /// that clients read.
    zone_reads: u32,
    /// The number of reads in flight at each node, summed over all groups. A node without reads in flight has no entry.
    open: BTreeMap<NodeId, usize>,
    /// Hot groups, and when each mark expires.
    hot: BTreeMap<GroupId, Instant>,
    /// Groups whose leader serves lease reads. Tracked only if the client has a zone.
    leased: BTreeSet<GroupId>,
    /// The nodes that temporarily get no follower reads, each with the time from which it may get them again. An entry
    /// applies to one group, or to all groups if its group is `None`.
    avoided: BTreeMap<(NodeId, Option<GroupId>), Instant>,
    /// A random number that selects the preferred voter for reads. The voter's index among the eligible voters is this
    /// number modulo their count.
    preferred: u16,
    /// The next time to remove expired entries and to pick a new `preferred`.
    sweep_at: Option<Instant>,
}

impl ReadRouter {
    /// Returns true if all reads go to leaders, because the client has no zone and no group is hot.
    pub(crate) fn is_idle(&self) -> bool {
        self.zone.is_none() && self.hot.is_empty()
    }

    /// Sets the client's zone. The empty string means none.
    pub(crate) fn set_zone(&mut self, zone: &str) {
        self.zone = (!zone.is_empty()).then(|| zone.to_owned());
    }

    /// Records a node's zone. The empty string means unknown and changes nothing.
    pub(crate) fn learn_zone(&mut self, node: NodeId, zone: &str) {
        if !zone.is_empty() && self.zones.get(&node).is_none_or(|known| known != zone) {
            insert_bounded(&mut self.zones, node, zone.to_owned());
        }
    }

    /// Returns the voter for the next read, which may be the leader, or `None` if no leader is known.
    pub(crate) fn choose(&mut self, route: &Descriptor, now: Instant, rng: &mut impl RngExt) -> Option<NodeId> {
        self.sweep(now, rng);
        let is_hot = self.hot.get(&route.group).is_some_and(|until| now < *until);
        let prefers_zone = self.zone.is_some() && !self.leased.contains(&route.group);
        if !is_hot && !prefers_zone {
            return route.leader;
        }
        let voters = route.configuration.members.iter().filter(|member| member.role == Role::Voter);
        let usable = |node: &NodeId| route.leader == Some(*node) || !self.avoids(*node, route.group, now);
        let mut candidates: SmallVec<NodeId, 8> = voters.map(|member| member.node).filter(usable).collect();
        let is_near = |node: &NodeId| self.zones.get(node) == self.zone.as_ref();
        if prefers_zone && candidates.iter().any(is_near) {
            self.zone_reads = self.zone_reads.wrapping_add(1);
            if is_leader_sample(self.zone_reads) {
                return route.leader;
            }
            candidates.retain(|node| is_near(node));
        }
        if !is_hot && route.leader.is_some_and(|leader| candidates.contains(&leader)) {
            return route.leader;
        }
        self.less_busy_of_two(&candidates, rng).or(route.leader)
    }

    fn less_busy_of_two(&self, candidates: &[NodeId], rng: &mut impl RngExt) -> Option<NodeId> {
        let count = candidates.len();
        if count < 2 {
            return candidates.first().copied();
        }
        let first = usize::from(self.preferred) % count;
        let second = (first + rng.random_range(1..count)) % count;
        let batches = |node: &NodeId| self.open.get(node).map_or(0, |reads| reads / BATCH);
        [candidates[first], candidates[second]].into_iter().min_by_key(batches)
    }

    /// Increments the number of reads in flight at `node`.
    pub(crate) fn open(&mut self, node: NodeId) {
        *self.open.entry(node).or_default() += 1;
    }

    /// Decrements the number of reads in flight at `node`, undoing [`Self::open`].
    pub(crate) fn close(&mut self, node: NodeId) {
        match self.open.get_mut(&node) {
            Some(count) if *count > 1 => *count -= 1,
            Some(_) | None => drop(self.open.remove(&node)),
        }
    }

    /// Records two hints from a node's reply to a read: whether the group is hot, and whether its leader serves lease
    /// reads. If the router was avoiding the node after a timeout, the node gets reads again, because the reply shows
    /// that the node was only slow.
    pub(crate) fn on_reply(&mut self, node: NodeId, group: GroupId, source: ReadSource, now: Instant) {
        self.avoided.remove(&(node, None));
        if source.is_hot() {
            insert_bounded(&mut self.hot, group, now + HOT_DURATION);
        }
        match source {
            _ if self.zone.is_none() => {}
            ReadSource::Lease | ReadSource::HotLease | ReadSource::MemberInLeaseMode => {
                if self.leased.len() >= MAX_ENTRIES {
                    self.leased.clear();
                }
                self.leased.insert(group);
            }
            ReadSource::Quorum | ReadSource::HotQuorum | ReadSource::Member => drop(self.leased.remove(&group)),
            ReadSource::Stale => {}
        }
    }

    /// Stops sending follower reads to `node` for [`AVOID_DURATION`]. After a rejection, pass the affected `group`.
    /// After a timeout, pass `None`, which applies to all groups.
    pub(crate) fn avoid(&mut self, node: NodeId, group: Option<GroupId>, now: Instant) {
        insert_bounded(&mut self.avoided, (node, group), now + AVOID_DURATION);
    }

    fn avoids(&self, node: NodeId, group: GroupId, now: Instant) -> bool {
        [None, Some(group)].iter().any(|scope| self.avoided.get(&(node, *scope)).is_some_and(|until| now < *until))
    }

    fn sweep(&mut self, now: Instant, rng: &mut impl RngExt) {
        if self.sweep_at.is_none_or(|at| at <= now) {
            self.sweep_at = Some(now + AVOID_DURATION);
            self.preferred = rng.random();
            self.hot.retain(|_, until| now < *until);
            self.avoided.retain(|_, until| now < *until);
        }
    }
}

fn insert_bounded<K: Ord, V>(table: &mut BTreeMap<K, V>, key: K, value: V) {
    if table.len() >= MAX_ENTRIES {
        table.clear();
    }
    table.insert(key, value);
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng as _;
    use rand::rngs::SmallRng;
    use scatter_protocol::group::{Configuration, Member};
    use scatter_protocol::ring::KeyRange;
    use scatter_protocol::types::{Ballot, ConfigurationVersion, Incarnation, RangeVersion};

    const GROUP: GroupId = GroupId(7);

    /// Returns a group with node 1 as leader, nodes 2 to 4 as followers and node 5 as learner.
    fn route() -> Descriptor {
        let member = |node| Member {
            node: NodeId(node),
            incarnation: Incarnation(1),
            role: if node == 5 { Role::Learner } else { Role::Voter },
            address: String::new(),
        };
        Descriptor {
            group: GROUP,
            configuration: Configuration { version: ConfigurationVersion(1), members: (1..=5).map(member).collect() },
            range_version: RangeVersion(1),
            range: KeyRange::whole(),
            leader: Some(NodeId(1)),
            ballot: Ballot::ZERO,
        }
    }

    fn in_zone(zone: &str) -> ReadRouter {
        let mut router = ReadRouter::default();
        router.set_zone(zone);
        for (node, zone) in (1..).zip(["a", "a", "b", "b", "c"]) {
            router.learn_zone(NodeId(node), zone);
        }
        router
    }

    /// Routes many reads, picking a new random preferred voter for each, and returns the distinct nodes chosen. A
    /// client with a zone sends one read in 128 to the leader for load sampling. The loop stops before the first such
    /// read, which would add the leader to the result.
    fn chosen(router: &mut ReadRouter, now: Instant) -> Vec<u64> {
        let mut rng = SmallRng::seed_from_u64(1);
        router.zone_reads = 0;
        let nodes = (1..).take_while(|number| !is_leader_sample(*number));
        let nodes = nodes.map(|_| {
            router.sweep_at = None;
            router.choose(&route(), now, &mut rng).expect("a leader is known").0
        });
        nodes.collect::<BTreeSet<_>>().into_iter().collect()
    }

    #[test]
    fn reads_spread_over_voters_only_while_the_hot_mark_lasts() {
        let (mut router, now) = (in_zone(""), Instant::now());
        router.on_reply(NodeId(1), GroupId(8), ReadSource::HotQuorum, now);
        assert_eq!(chosen(&mut router, now), [1]);
        router.on_reply(NodeId(1), GROUP, ReadSource::HotQuorum, now);
        assert_eq!(chosen(&mut router, now), [1, 2, 3, 4]);
        let renewed = now + HOT_DURATION / 2;
        router.on_reply(NodeId(1), GROUP, ReadSource::HotLease, renewed);
        router.on_reply(NodeId(1), GROUP, ReadSource::Member, now + HOT_DURATION);
        assert_eq!(chosen(&mut router, now + HOT_DURATION), [1, 2, 3, 4]);
        assert_eq!(chosen(&mut router, renewed + HOT_DURATION), [1]);
        assert!(router.is_idle());
    }

    #[test]
    fn the_busiest_voter_gets_no_read() {
        let (mut router, now) = (in_zone(""), Instant::now());
        router.on_reply(NodeId(1), GROUP, ReadSource::HotQuorum, now);
        (0..=BATCH).for_each(|_| router.open(NodeId(3)));
        router.close(NodeId(3));
        assert_eq!(chosen(&mut router, now), [1, 2, 4]);
        router.close(NodeId(3));
        assert_eq!(chosen(&mut router, now), [1, 2, 3, 4]);
    }

    #[test]
    fn a_few_open_reads_share_one_voter_and_many_spread_evenly() {
        let (mut router, now, mut rng) = (in_zone(""), Instant::now(), SmallRng::seed_from_u64(1));
        router.on_reply(NodeId(1), GROUP, ReadSource::HotQuorum, now);
        for open in 1..=1000 {
            let node = router.choose(&route(), now, &mut rng).expect("a voter");
            router.open(node);
            assert_eq!(router.open.len() == 1, open <= BATCH);
        }
        assert!(router.open.values().all(|reads| reads.abs_diff(250) <= 2 * BATCH), "{:?}", router.open);
    }

    #[test]
    fn a_zone_limits_the_candidates_if_it_has_a_voter() {
        let now = Instant::now();
        let cases: [(_, &[u64], &[u64]); 3] =
            [("a", &[1], &[1, 2]), ("b", &[3, 4], &[3, 4]), ("c", &[1], &[1, 2, 3, 4])];
        for (zone, cold, hot) in cases {
            let mut router = in_zone(zone);
            assert_eq!(chosen(&mut router, now), cold, "zone {zone}");
            router.on_reply(NodeId(1), GROUP, ReadSource::HotQuorum, now);
            assert_eq!(chosen(&mut router, now), hot, "zone {zone}");
        }
    }

    #[test]
    fn the_leader_gets_a_sample_of_another_zones_reads() {
        let (mut router, mut rng) = (in_zone("b"), SmallRng::seed_from_u64(1));
        let reads = (0..3 * 128).map(|_| router.choose(&route(), Instant::now(), &mut rng));
        assert_eq!(reads.filter(|node| *node == Some(NodeId(1))).count(), 3);
    }

    #[test]
    fn a_leader_with_a_lease_is_preferred_to_the_zone() {
        let (mut router, now) = (in_zone("b"), Instant::now());
        router.on_reply(NodeId(1), GROUP, ReadSource::MemberInLeaseMode, now);
        assert_eq!(chosen(&mut router, now), [1]);
        router.on_reply(NodeId(1), GROUP, ReadSource::Quorum, now);
        assert_eq!(chosen(&mut router, now), [3, 4]);
    }

    #[test]
    fn a_failed_member_is_avoided_for_a_second() {
        let (mut router, now) = (in_zone("b"), Instant::now());
        router.avoid(NodeId(3), Some(GroupId(8)), now);
        assert_eq!(chosen(&mut router, now), [3, 4], "the rejection came from another group");
        router.avoid(NodeId(3), Some(GROUP), now);
        assert_eq!(chosen(&mut router, now), [4]);
        router.avoid(NodeId(4), None, now);
        router.avoid(NodeId(1), None, now);
        assert_eq!(chosen(&mut router, now), [1], "the leader is never avoided");
        assert_eq!(chosen(&mut router, now + AVOID_DURATION), [3, 4]);
    }

    #[test]
    fn a_reply_ends_the_avoidance_after_a_timeout_but_not_after_a_refusal() {
        let (mut router, now) = (in_zone("b"), Instant::now());
        router.avoid(NodeId(3), Some(GROUP), now);
        router.avoid(NodeId(4), None, now);
        router.on_reply(NodeId(3), GROUP, ReadSource::Member, now);
        router.on_reply(NodeId(4), GROUP, ReadSource::Member, now);
        assert_eq!(chosen(&mut router, now), [4]);
    }
}
