//! Routing tests on rings of many groups, with current, stale and missing links.

use super::*;
use crate::group::{Configuration, Descriptor, Member, Role};
use crate::ring::KeyRange;
use crate::rng::Rng;
use crate::types::{Ballot, ConfigurationVersion, GroupId, Incarnation, NodeId, RangeVersion};
use bytes::Bytes;
use proptest::prelude::*;
use std::sync::Arc;

fn position(value: u16) -> Position {
    if value == 0 { Position::first() } else { Position(Bytes::copy_from_slice(&value.to_be_bytes())) }
}

fn descriptor(group: u64, start: u16, end: u16, range_version: u64) -> Descriptor {
    let node = NodeId(group);
    Descriptor {
        group: GroupId(group),
        configuration: Configuration {
            version: ConfigurationVersion(1),
            members: vec![Member { node, incarnation: Incarnation(1), role: Role::Voter, address: String::new() }],
        },
        range_version: RangeVersion(range_version),
        range: KeyRange { start: position(start), end: position(end) },
        leader: Some(node),
        ballot: Ballot { round: 1, node, incarnation: Incarnation(1) },
    }
}

/// Builds a ring whose ranges begin at `starts`, which are sorted and distinct. Group `i` owns range `i`.
fn ring(starts: &[u16], range_version: u64) -> Vec<Arc<Descriptor>> {
    (0..starts.len())
        .map(|i| descriptor(i as u64, starts[i], starts[(i + 1) % starts.len()], range_version))
        .map(Arc::new)
        .collect()
}

/// Refreshes all groups' far links until they converge. Returns the links and the number of rounds.
fn fill(groups: &[Arc<Descriptor>]) -> (Vec<FarLinks>, usize) {
    let mut links = vec![FarLinks::default(); groups.len()];
    let mut rounds = 0;
    loop {
        for (i, group) in groups.iter().enumerate() {
            links[i].set_successor(&group.range, Arc::clone(&groups[(i + 1) % groups.len()]));
        }
        let before: usize = links.iter().map(|links| links.links().count()).sum();
        let answers = links.clone();
        for (i, group) in groups.iter().enumerate() {
            if let Some(question) = links[i].next_query() {
                let asked = usize::try_from(question.target.group.0).unwrap();
                let answer = answers[asked].level(question.level).cloned();
                links[i].on_reply(group.group, &group.range, question.level, answer);
            }
        }
        rounds += 1;
        if links.iter().map(|links| links.links().count()).sum::<usize>() == before && rounds > MAX_LEVELS {
            return (links, rounds);
        }
    }
}

fn owner_of(groups: &[Arc<Descriptor>], position: &Position) -> usize {
    groups.iter().position(|group| group.range.contains(position)).unwrap()
}

/// Forwards a request from group to group until it reaches the owner. Returns the number of hops.
fn forward(groups: &[Arc<Descriptor>], links: &[FarLinks], from: usize, position: &Position) -> usize {
    let (mut at, mut hops) = (from, 0);
    loop {
        match links[at].next_hop(&groups[at].range, position) {
            Hop::Here => return hops,
            Hop::Forward(next) => at = usize::try_from(next.group.0).unwrap(),
            Hop::NoRoute => panic!("a group without a successor"),
        }
        hops += 1;
        assert!(hops <= groups.len(), "routing loop");
    }
}

fn starts() -> impl Strategy<Value = Vec<u16>> {
    proptest::collection::btree_set(any::<u16>(), 1..200).prop_map(|set| set.into_iter().collect())
}

#[test]
fn far_links_double_their_distance() {
    let starts: Vec<u16> = (0..100).map(|i| i * 600).collect();
    let groups = ring(&starts, 1);
    let (links, _) = fill(&groups);
    for (i, links) in links.iter().enumerate() {
        let distances: Vec<u64> = links.links().map(|link| (link.group.0 + 100 - i as u64) % 100).collect();
        assert_eq!(distances, [1, 2, 4, 8, 16, 32, 64], "group {i}");
    }
}

#[test]
fn a_group_alone_has_no_links_and_owns_everything() {
    let groups = ring(&[7], 1);
    let (links, _) = fill(&groups);
    assert_eq!(links[0].links().count(), 0);
    assert_eq!(links[0].next_hop(&groups[0].range, &position(3)), Hop::Here);
}

#[test]
fn dropped_link_is_relearned_and_successor_is_kept() {
    let starts: Vec<u16> = (0..32).map(|i| i * 2000).collect();
    let groups = ring(&starts, 1);
    let (filled, _) = fill(&groups);
    let mut links = filled[0].clone();
    links.forget(GroupId(4));
    links.forget(GroupId(1));
    assert_eq!((links.level(2), links.links().count()), (None, 4));
    for _ in 0..5 {
        let question = links.next_query().unwrap();
        let asked = usize::try_from(question.target.group.0).unwrap();
        links.on_reply(groups[0].group, &groups[0].range, question.level, filled[asked].level(question.level).cloned());
    }
    assert_eq!(links.level(2).map(|link| link.group), Some(GroupId(4)));
}

#[test]
fn table_finds_only_adjacent_routes() {
    let groups = ring(&[0, 10_000, 20_000, 30_000], 1);
    let beside = |table: &RoutingTable, index: usize| {
        let found = table.adjacent(&groups[index].range).map(|route| route.group.0);
        found.collect::<Vec<_>>()
    };
    let mut table = RoutingTable::new(10);
    assert_eq!(beside(&table, 0), []);
    groups.iter().for_each(|group| assert!(table.learn(group)));
    assert_eq!((beside(&table, 0), beside(&table, 3)), (vec![3, 1], vec![2, 0]));
    // A route that overlaps the range or leaves a gap is not adjacent.
    table.forget(GroupId(0));
    assert!(table.learn(&descriptor(7, 15_000, 25_000, 2)));
    assert_eq!((beside(&table, 0), beside(&table, 3), beside(&table, 1)), (vec![3], vec![], vec![]));
}

#[test]
fn stale_link_to_own_group_is_ignored() {
    let groups = ring(&[0, 10_000, 20_000, 30_000], 1);
    let (mut links, _) = fill(&groups);
    // Group 0 has given up the start of its range, but group 2 still replies with group 0's old descriptor.
    let own = descriptor(0, 5_000, 10_000, 2);
    links[0].on_reply(own.group, &own.range, 1, Some(Arc::clone(&groups[0])));
    assert_eq!(links[0].links().map(|link| link.group.0).collect::<Vec<_>>(), [1, 2]);
}

#[test]
fn a_thousand_groups_are_crossed_in_ten_hops() {
    let starts: Vec<u16> = (0..1000).map(|i| i * 65).collect();
    let groups = ring(&starts, 1);
    let (links, rounds) = fill(&groups);
    assert!(rounds <= MAX_LEVELS + 12, "{rounds} rounds");
    let mut rng = Rng::new(1);
    for _ in 0..2000 {
        let position = position(rng.next() as u16);
        let hops = forward(&groups, &links, (rng.next() % 1000) as usize, &position);
        assert!(hops <= 10, "{hops} hops");
    }
}

#[test]
fn table_evicts_least_recently_used() {
    let mut table = RoutingTable::new(3);
    for i in 0..3 {
        assert!(table.learn(&descriptor(i, i as u16 * 100, i as u16 * 100 + 100, 1)));
    }
    table.touch(GroupId(0));
    table.learn(&descriptor(3, 300, 400, 1));
    assert_eq!(table.len(), 3);
    assert!(table.group(GroupId(0)).is_some() && table.group(GroupId(1)).is_none());
    assert_eq!(table.owner(&position(350)).map(|route| route.group), Some(GroupId(3)));
    assert_eq!(table.owner(&position(150)), None);
    assert_eq!(table.closest_before(&position(150)).next().map(|route| route.group), Some(GroupId(0)));
}

#[test]
fn shadowed_claim_reactivates_when_conflict_is_removed() {
    let mut table = RoutingTable::new(10);
    table.learn(&descriptor(1, 0, 0, 1));
    table.learn(&descriptor(2, 100, 0, 2));
    assert_eq!(table.owner(&position(50)), None, "the parent's old claim is shadowed");
    assert_eq!(table.group(GroupId(1)).map(|known| known.group), Some(GroupId(1)), "a shadowed claim is kept");
    table.forget(GroupId(2));
    assert_eq!(table.owner(&position(150)).map(|route| route.group), Some(GroupId(1)));
    assert!(!table.learn(&descriptor(1, 0, 0, 1)), "the descriptor is already known");
}

#[test]
fn cached_leader_is_updated_by_ballot() {
    let mut table = RoutingTable::new(10);
    let received = descriptor(1, 0, 0, 1);
    table.learn(&received);
    table.clear_leader(GroupId(1), NodeId(1), Ballot::ZERO);
    assert_eq!(table.owner(&position(5)).and_then(|route| route.leader), Some(NodeId(1)));
    table.clear_leader(GroupId(1), NodeId(1), received.ballot);
    assert_eq!(table.owner(&position(5)).and_then(|route| route.leader), None);
    table.set_leader_if_unknown(GroupId(1), NodeId(9));
    assert_eq!(table.owner(&position(5)).and_then(|route| route.leader), Some(NodeId(9)));
    assert!(table.learn(&received), "the ballot's owner is preferred as the leader");
}

#[derive(Clone, Debug)]
enum Update {
    Learn { group: u64, start: u16, end: u16, range_version: u64 },
    Forget(u64),
}

fn update() -> impl Strategy<Value = Update> {
    prop_oneof![
        6 => (0..12_u64, 0..16_u16, 0..16_u16, 1..9_u64)
            .prop_map(|(group, start, end, range_version)| Update::Learn { group, start, end, range_version }),
        1 => (0..12_u64).prop_map(Update::Forget),
    ]
}

proptest! {
    #[test]
    fn table_matches_active_claims(updates in proptest::collection::vec(update(), 0..60)) {
        let mut table = RoutingTable::new(100);
        for update in updates {
            match update {
                Update::Learn { group, start, end, range_version } => {
                    table.learn(&descriptor(group, start, end, range_version));
                }
                Update::Forget(group) => table.forget(GroupId(group)),
            }
            let expected = active_claims(table.groups().cloned());
            prop_assert_eq!(table.routes().cloned().collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn the_table_stays_within_its_limit(updates in proptest::collection::vec(update(), 0..60), limit in 1..6_usize) {
        let mut table = RoutingTable::new(limit);
        for update in updates {
            match update {
                Update::Learn { group, start, end, range_version } => {
                    let is_newer = table.learn(&descriptor(group, start, end, range_version));
                    prop_assert!(!is_newer || table.group(GroupId(group)).is_some());
                }
                Update::Forget(group) => table.forget(GroupId(group)),
            }
            prop_assert!(table.len() <= limit);
            prop_assert_eq!(table.routes().cloned().collect::<Vec<_>>(), active_claims(table.groups().cloned()));
        }
    }

    #[test]
    fn fresh_links_lead_to_the_owner_in_few_hops(starts in starts(), goal in any::<u16>(), from in any::<usize>()) {
        let groups = ring(&starts, 1);
        let (links, _) = fill(&groups);
        let goal = position(goal);
        let hops = forward(&groups, &links, from % groups.len(), &goal);
        prop_assert!(hops <= groups.len().next_power_of_two().ilog2() as usize + 1, "{} hops", hops);
    }

    #[test]
    fn missing_links_cost_hops_and_nothing_else(starts in starts(), goal in any::<u16>(), gone in any::<u64>()) {
        let groups = ring(&starts, 1);
        let (mut links, _) = fill(&groups);
        let mut rng = Rng::new(gone);
        for links in &mut links {
            for group in 0..groups.len() as u64 {
                if rng.next().is_multiple_of(2) {
                    links.forget(GroupId(group));
                }
            }
        }
        forward(&groups, &links, 0, &position(goal));
    }

    /// All range boundaries have changed. The client's routes and the far links describe the old ring, with outdated
    /// ranges and some groups that no longer exist. Both rings are small enough that a search stays within
    /// `MAX_CANDIDATES` and `MAX_HOPS`.
    #[test]
    fn a_search_ends_at_the_owner_whatever_the_hints_say(
        old in starts(), new in starts(), goal in any::<u16>(), seed in any::<u64>(),
    ) {
        let stale = ring(&old[..old.len().min(MAX_CANDIDATES - 1)], 1);
        let (stale_links, _) = fill(&stale);
        let groups = ring(&new[..new.len().min(MAX_HOPS - MAX_CANDIDATES)], 2);
        let goal = position(goal);
        let mut rng = Rng::new(seed);
        let first = &groups[(rng.next() % groups.len() as u64) as usize];
        let mut routes = table(stale.iter().filter(|_| rng.next().is_multiple_of(4)).chain([first]));
        let mut search = Search::new(goal.clone());
        let found = loop {
            let node = ask(&mut search, &routes).expect("the search continues until the owner is found");
            let index = usize::try_from(node.0).unwrap();
            let Some(group) = groups.get(index) else { continue };
            if group.range.contains(&goal) {
                break group.group;
            }
            let far = table(stale_links.get(index).into_iter().flat_map(FarLinks::links));
            let hosted = [group, &groups[(index + 1) % groups.len()]].map(Arc::clone);
            for hint in best_hints(&goal, hosted, far.closest_before(&goal).cloned()) {
                routes.learn(&hint);
            }
        };
        prop_assert_eq!(found, groups[owner_of(&groups, &goal)].group);
    }
}

fn table<'a>(known: impl IntoIterator<Item = &'a Arc<Descriptor>>) -> RoutingTable {
    let mut table = RoutingTable::new(MAX_CLIENT_ROUTES);
    for descriptor in known {
        table.learn(descriptor);
    }
    table
}

fn ask(search: &mut Search, routes: &RoutingTable) -> Option<NodeId> {
    let closest = routes.closest_before(&search.position().clone()).cloned().collect::<Vec<_>>();
    search.next_node(closest.iter().map(Arc::as_ref))
}

/// Runs a search for `goal` in which no node answers, and returns the nodes that were asked.
fn asked_without_replies(known: impl IntoIterator<Item = Descriptor>, goal: u16) -> Vec<u64> {
    let routes = table(&known.into_iter().map(Arc::new).collect::<Vec<_>>());
    let mut search = Search::new(position(goal));
    std::iter::from_fn(|| ask(&mut search, &routes)).map(|node| node.0).collect()
}

fn with_members(mut group: Descriptor, leader: Option<u64>, members: &[(u64, Role)]) -> Descriptor {
    let member = |(node, role): &(u64, Role)| Member {
        node: NodeId(*node),
        incarnation: Incarnation(1),
        role: *role,
        address: String::new(),
    };
    group.configuration.members = members.iter().map(member).collect();
    Descriptor { leader: leader.map(NodeId), ..group }
}

#[test]
fn a_search_asks_leader_voters_learners_then_earlier_groups_and_no_node_twice() {
    let members = [(1, Role::Learner), (2, Role::Voter), (3, Role::Voter)];
    let closest = with_members(descriptor(1, 30, 50, 1), Some(3), &members);
    let earlier = with_members(descriptor(2, 10, 20, 1), None, &[(2, Role::Voter), (4, Role::Voter)]);
    assert_eq!(asked_without_replies([closest, earlier, descriptor(5, 80, 0, 1)], 60), [3, 2, 1, 4, 5]);
}

#[test]
fn a_search_is_bounded_in_candidates_and_in_hops() {
    let many = (0..100).map(|group| descriptor(group.into(), group, group + 1, 1));
    assert_eq!(asked_without_replies(many, 500).len(), MAX_CANDIDATES);
    let members: Vec<_> = (0..100).map(|node| (node, Role::Voter)).collect();
    assert_eq!(asked_without_replies([with_members(descriptor(1, 0, 10, 1), None, &members)], 500).len(), MAX_HOPS);
}

#[test]
fn only_an_answer_that_names_the_leader_of_the_owner_resolves_a_search() {
    let (search, owner, other) = (Search::new(position(15)), descriptor(1, 10, 20, 1), descriptor(2, 0, 10, 1));
    let answer = [other.clone(), Descriptor { leader: None, ..owner.clone() }];
    assert!(!search.is_resolved_by(&answer, &owner));
    assert!(!search.is_resolved_by(&answer, &other));
    assert!(search.is_resolved_by(&[other, owner.clone()], &owner));
}

fn hinted(goal: u16, hosted: Vec<Descriptor>, routes: Vec<Descriptor>) -> Vec<u64> {
    best_hints(&position(goal), hosted, routes).iter().map(|hint| hint.group.0).collect()
}

#[test]
fn hints_rank_newest_claim_first_then_by_distance() {
    // Group 2 was merged into group 1, but this node's replica of group 2 does not know that yet. Group 1 must rank
    // first, although group 2's range starts nearer to the position.
    let hosted =
        vec![descriptor(2, 40, 60, 1), descriptor(4, 60, 10, 1), descriptor(1, 20, 60, 2), descriptor(3, 10, 20, 1)];
    assert_eq!(hinted(50, hosted, Vec::new()), [1, 2, 3, 4]);
}

#[test]
fn hints_are_bounded_and_take_the_closest_routes_only() {
    let groups = |ids: std::ops::Range<u16>| ids.rev().map(|id| descriptor(id.into(), id, id + 1, 1)).collect();
    assert_eq!(hinted(500, groups(0..20), groups(30..40)), [39, 38, 19, 18, 17, 16, 15, 14]);
}

#[test]
fn the_newest_descriptor_of_a_group_is_kept() {
    let (old, new) = (descriptor(1, 0, 50, 1), descriptor(1, 0, 20, 2));
    let leaderless = Descriptor { leader: None, ..new.clone() };
    assert_eq!(newest_per_group([&old, &leaderless]), [&leaderless]);
    assert_eq!(newest_per_group([&leaderless, &new, &leaderless, &old]), [&new]);
}

#[test]
fn groups_around_a_position_wrap_at_the_ends_of_the_ring() {
    let near = |starts: &[u16], goal| -> Vec<u16> {
        around(starts, &position(goal), |start| position(*start)).into_iter().copied().collect()
    };
    assert_eq!(near(&[10, 20, 30, 40, 50], 30), [20, 30, 40, 50]);
    assert_eq!(near(&[10, 20, 30, 40, 50], 5), [40, 50, 10, 20]);
    assert_eq!(near(&[10], 5), [10]);
    assert!(near(&[], 5).is_empty());
}

#[test]
fn the_leader_sample_reaches_every_key_of_a_cycle() {
    let sampled: Vec<u32> = (1..=128_000).filter(|number| is_leader_sample(*number)).collect();
    assert!(sampled.len().abs_diff(1000) < 5);
    for key in 0..16 {
        assert!(sampled.iter().filter(|number| *number % 16 == key).count() > 40, "key {key}");
    }
}
