//! Tests of the rules that keep a group's spread, and of the reasons to wait.

use super::fixture::{Fixture, member};
use crate::policy::{GroupLoad, Health, NodeHint, Obstacle, Reason, Settings, Usage};
use crate::time::Instant;
use crate::types::NodeId;
use std::time::Duration;

/// Returns a cluster with one node for each letter of `zones`. A `?` stands for the default zone.
fn in_zones(zones: &str) -> Fixture {
    let mut fixture = Fixture::new(zones.len() as u64);
    for (hint, zone) in fixture.nodes.iter_mut().zip(zones.chars()) {
        hint.zone = if zone == '?' { "default".to_owned() } else { zone.to_string() };
    }
    fixture
}

/// Returns the obstacle of the first proposal, which must exist.
fn obstacle(fixture: &mut Fixture, seconds: u64) -> Option<Obstacle> {
    match fixture.decide_at(Instant(0).after(Duration::from_secs(seconds)), 1)[0].reason {
        Reason::NoCandidate { obstacle, .. } => Some(obstacle),
        _ => None,
    }
}

#[test]
fn a_drain_waits_for_the_node_in_its_zone_and_names_the_cause() {
    let with = |change: fn(&mut NodeHint)| {
        let mut fixture = in_zones("abcabc");
        fixture.node(3).draining = true;
        change(fixture.node(6));
        obstacle(&mut fixture, 1)
    };
    let node = NodeId(6);
    assert_eq!(with(|to| to.incoming = 2), Some(Obstacle::Busy(node)));
    assert_eq!(with(|to| (to.incoming, to.free_disk_bytes) = (1, 5 << 29)), Some(Obstacle::Busy(node)));
    assert_eq!(with(|to| to.free_disk_bytes = 3 << 29), Some(Obstacle::NoRoom(node)));
    assert_eq!(with(|to| to.replicas = 10_000), Some(Obstacle::ReplicaLimit(node)));
    assert_eq!(with(|to| to.health = Health::Dead { since: Instant(0) }), Some(Obstacle::Unresponsive(node)));
    assert_eq!(with(|to| to.incoming = 1), None);
}

#[test]
fn a_whole_zone_is_drained_only_after_damping() {
    let mut fixture = in_zones("abcac");
    (fixture.node(3).draining, fixture.node(5).draining) = (true, true);
    assert_eq!(fixture.decide_at(Instant(1), 1), []);
    assert_eq!(fixture.change(1), Some((vec![4], vec![3], "draining")));
}

#[test]
fn a_partial_drain_removes_the_voter_that_it_replaces() {
    let mut fixture = in_zones("abcabc");
    (fixture.node(2).draining, fixture.node(3).draining, fixture.node(5).incoming) = (true, true, 2);
    assert_eq!(fixture.change(1), Some((vec![6], vec![3], "draining")));
}

#[test]
fn a_repair_waits_only_briefly_and_only_for_a_busy_node() {
    let mut fixture = in_zones("abcabc");
    fixture.kill(3);
    fixture.node(6).free_disk_bytes = 1;
    assert_eq!(obstacle(&mut fixture, 300), None);
    (fixture.node(6).free_disk_bytes, fixture.node(6).incoming) = (1 << 40, 2);
    assert_eq!(obstacle(&mut fixture, 599), Some(Obstacle::Busy(NodeId(6))));
    fixture.memory.started();
    assert_eq!(obstacle(&mut fixture, 750), None);
}

#[test]
fn a_failing_disk_does_not_wait_for_room_in_its_zone() {
    let mut fixture = in_zones("abcac");
    (fixture.node(3).draining, fixture.node(3).degraded, fixture.node(5).free_disk_bytes) = (true, true, 1);
    assert_eq!(obstacle(&mut fixture, 1), None);
    fixture.node(5).health = Health::Suspect;
    assert_eq!(fixture.change(1), Some((vec![4], vec![3], "draining")));
}

#[test]
fn a_repair_finds_the_only_node_of_a_zone_in_a_large_cluster() {
    let mut fixture = in_zones(&format!("abc{}c", "ab".repeat(100)));
    fixture.kill(3);
    assert!((0..20).all(|seed| fixture.change(seed) == Some((vec![204], vec![3], "member_lost"))));
}

#[test]
fn a_missing_zone_is_not_a_further_zone() {
    for (zones, moves) in [("abc?", false), ("ab?c", false), ("ab?a", true), ("abcd", true), ("???a", true)] {
        let mut fixture = in_zones(zones).only(|on| (on.migrate, on.zones) = (true, true));
        fixture.node(4).replicas = 0;
        assert_eq!(fixture.drawn().is_some(), moves, "{zones}");
    }
    let mut fixture = in_zones("abca?");
    fixture.kill(3);
    assert_eq!(fixture.change(1), Some((vec![5], vec![3], "member_lost")), "an unknown zone beats a shared one");
    let mut fixture = in_zones("?bcac");
    (fixture.node(3).draining, fixture.node(5).incoming) = (true, 2);
    assert_eq!(obstacle(&mut fixture, 1), Some(Obstacle::Busy(NodeId(5))), "node 1 may be in zone a");
}

#[test]
fn a_merge_needs_room_and_keeps_the_spread() {
    for (zones, free, merges) in [("abcc", 1 << 40, true), ("abcc", 1 << 30, false), ("abbc", 1 << 40, false)] {
        let mut fixture = in_zones(zones).only(|on| (on.merge, on.zones) = (true, true));
        fixture.load = GroupLoad { keys: 10, bytes: 1 << 20, operations_per_second: 5 };
        fixture.successor = (2, [1, 2, 4].map(member).to_vec(), fixture.load);
        fixture.node(3).free_disk_bytes = free;
        assert_eq!(fixture.first(1).is_some(), merges, "{zones}, {free}");
    }
}

#[test]
fn both_halves_of_a_split_keep_all_zones() {
    let mut fixture = in_zones("aabbcc");
    (fixture.members, fixture.settings.max_replicas_per_node) = ((1..=6).map(member).collect(), 1);
    fixture.successor.1 = fixture.members.clone();
    assert_eq!(fixture.change(1), Some((vec![], vec![1, 3, 5], "twin")));
}

#[test]
fn a_full_follower_is_relieved() {
    let mut fixture = Fixture::new(4).only(|on| on.migrate = true);
    let disk = |disk_space_permille| Some(Usage { disk_space_permille, ..Usage::default() });
    (fixture.node(3).usage, fixture.node(3).free_disk_bytes, fixture.node(4).usage) = (disk(950), 0, disk(10));
    assert_eq!((0..200).find_map(|seed| fixture.change(seed)), Some((vec![4], vec![3], "disk_filling")));
    fixture.node(3).usage = disk(300);
    assert_eq!(fixture.drawn(), None, "the node rejects writes for another reason");
}

#[test]
fn a_blocked_relief_names_the_cause() {
    fn disk(disk_space_permille: u32) -> Usage {
        Usage { disk_space_permille, ..Usage::default() }
    }
    let with = |change: fn(&mut NodeHint)| {
        let mut fixture = in_zones("abcc").only(|on| (on.migrate, on.zones) = (true, true));
        fixture.nodes.iter_mut().for_each(|hint| hint.usage = Some(disk(10)));
        (fixture.node(3).usage, fixture.node(3).free_disk_bytes) = (Some(disk(950)), 0);
        change(fixture.node(4));
        obstacle(&mut fixture, 1)
    };
    assert_eq!(with(|to| to.incoming = 1), Some(Obstacle::Busy(NodeId(4))));
    assert_eq!(with(|to| to.free_disk_bytes = 1), Some(Obstacle::NoRoom(NodeId(4))));
    assert_eq!(with(|to| to.usage = Some(disk(940))), Some(Obstacle::NoRoom(NodeId(4))));
    assert_eq!(with(|to| to.zone = "a".to_owned()), Some(Obstacle::NoNode));
}

#[test]
fn one_node_changes_no_shared_setting_for_the_worse() {
    let usual = Settings { target_size: 5, min_size: 5, ..Settings::default() };
    let mut odd = Settings { max_replicas_per_node: 1, reserved_disk_bytes: 0, ..Settings::default() };
    (odd.switches.zones, odd.switches.resilience, odd.switches.proximity) = (false, false, true);
    odd.replace_dead_after = Duration::from_millis(100);
    let mut fixture = Fixture::new(3);
    fixture.nodes.iter_mut().for_each(|hint| hint.settings = Some(usual.shared()));
    fixture.node(1).settings = Some(odd.shared());
    assert_eq!(odd.agreed(NodeId(1), &fixture.nodes), usual);
    assert_eq!(usual.agreed(NodeId(2), &fixture.nodes), usual);
    fixture.node(2).settings = Some(odd.shared());
    fixture.kill(3);
    assert_eq!(odd.agreed(NodeId(1), &fixture.nodes), odd, "all live nodes agree");
    fixture.node(2).settings = None;
    let switches = odd.agreed(NodeId(1), &fixture.nodes).switches;
    assert!(switches.zones && !switches.proximity);
}

#[test]
fn a_growing_group_never_comes_to_depend_on_one_zone() {
    let mut fixture = in_zones("abcaab");
    (fixture.settings.target_size, fixture.node(6).incoming) = (5, 2);
    assert_eq!([1, 9000].map(|seconds| obstacle(&mut fixture, seconds)), [Some(Obstacle::Busy(NodeId(6))); 2]);
    fixture.node(6).incoming = 0;
    assert!(fixture.change(1).is_some_and(|(added, ..)| added.len() == 2 && added.contains(&6)));
}

#[test]
fn a_group_that_cannot_divide_its_members_does_not_split() {
    let mut fixture = Fixture::new(8).only(|on| on.resilience = true);
    (fixture.members, fixture.settings.max_replicas_per_node) = ((1..=7).map(member).collect(), 1);
    (fixture.node(8).replicas, fixture.node(2).settings) = (0, None);
    assert_eq!(fixture.first(1), None);
}
