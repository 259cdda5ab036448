//! Tests of placement by latency. A zone's first letter names its site.

use super::fixture::{Fixture, member};
use super::model::Model;
use super::properties::{HOUR, QUIET, check_placed, settings, some_nodes, warm};
use crate::policy::{NodeHint, Usage};
use crate::rng::Rng;
use crate::time::Instant;
use crate::types::NodeId;
use std::collections::BTreeSet;
use std::time::Duration;

const SIX_ZONES: [&str; 6] = ["a1", "b1", "c1", "a2", "b2", "c2"];

/// Sites `a` to `c` are those of the paper. `d` and `e` are each a little further from `a` than the last.
pub(super) fn round_trip(one: &str, other: &str) -> Duration {
    Duration::from_micros(match (&one.min(other)[..1], &one.max(other)[..1]) {
        (first, second) if first == second => 200,
        ("a", "b") => 38_000,
        ("a", "c") => 79_000,
        ("a", "d") => 46_000,
        ("a", "e") => 56_000,
        _ => 82_000,
    })
}

/// Creates one node in each of `zones`. The first three are the group's members.
fn sites(zones: &[&str]) -> Fixture {
    let mut fixture = Fixture::new(zones.len() as u64)
        .only(|on| (on.proximity, on.resilience, on.zones, on.migrate) = (true, true, true, true));
    fixture.zones(zones);
    for hint in &mut fixture.nodes {
        hint.round_trips = zones.iter().map(|zone| ((*zone).to_owned(), round_trip(&hint.zone, zone))).collect();
    }
    fixture
}

/// Returns each pair of a removed and an added node that some seed proposes.
fn moves(fixture: &mut Fixture) -> Vec<(u64, u64)> {
    let changes = (0..200).filter_map(|seed| fixture.change(seed));
    changes.map(|(add, remove, _)| (remove[0], add[0])).collect::<BTreeSet<_>>().into_iter().collect()
}

fn disk(disk_space_permille: u32) -> Option<Usage> {
    Some(Usage { disk_space_permille, ..Usage::default() })
}

#[test]
fn the_fullest_follower_moves_to_a_near_node_after_damping() {
    let mut fixture = sites(&["a1", "b1", "c1", "a2", "d1"]);
    fixture.node(3).replicas += 1;
    fixture.node(4).round_trips.clear();
    assert_eq!(fixture.decide_at(Instant(1), 1), []);
    assert_eq!(fixture.change(1), Some((vec![4], vec![3], "distant_majority")));
    fixture.settings.switches.proximity = false;
    assert_eq!(moves(&mut fixture), []);
}

#[test]
fn small_or_unknown_gains_move_nothing() {
    assert_eq!(moves(&mut sites(&["a1", "d1", "c1", "b1"])), []);
    let mut fixture = sites(&["a1", "b1", "c1", "a2"]);
    // At a tenth of the distances, the gain is under 4 ms.
    fixture.nodes.iter_mut().flat_map(|hint| &mut hint.round_trips).for_each(|(_, time)| *time /= 10);
    assert_eq!(moves(&mut fixture), []);
    let mut fixture = sites(&["a1", "b1", "c1", "a2"]);
    fixture.node(3).zone.clear();
    assert_eq!(moves(&mut fixture), []);
}

#[test]
fn zone_diversity_wins() {
    let mut fixture = sites(&["a1", "b1", "c1", "a1", "c2"]);
    assert_eq!(moves(&mut fixture), [(2, 5)]);
    let mut fixture = sites(&["a1", "b1", "c1", "a1", "d1"]);
    assert_eq!(moves(&mut fixture), []);
    fixture.kill(3);
    assert_eq!(moves(&mut fixture), [(3, 5)]);
    assert_eq!(moves(&mut sites(&["a1", "a1", "b1", "c1"])), [(2, 4)]);
}

#[test]
fn new_replicas_complete_a_near_majority() {
    let mut fixture = sites(&["a1", "b1", "c1", "c1", "a2", "d1"]);
    fixture.kill(3);
    assert_eq!(moves(&mut fixture), [(3, 5)]);

    let mut fixture = sites(&["a1", "a2", "a3", "b1", "c1", "d1", "e1"]);
    (fixture.members, fixture.settings.target_size) = (vec![member(1)], 5);
    for seed in 0..20 {
        let (added, ..) = fixture.change(seed).unwrap();
        assert!(added.contains(&2) && added.contains(&3), "{added:?}");
    }
}

#[test]
fn no_replica_moves_to_a_node_that_would_shed_it() {
    let strains: [fn(&mut NodeHint); 2] = [|hint| hint.load_permille = 550, |hint| hint.usage = disk(700)];
    for strain in strains {
        let mut fixture = sites(&["a1", "b1", "c1", "a2"]);
        fixture.work_permille = 1000;
        fixture.node(1).usage = disk(100);
        assert_ne!(moves(&mut fixture), []);
        strain(fixture.node(4));
        assert_eq!(moves(&mut fixture), []);
    }
}

#[test]
fn equally_full_disks_do_not_block_a_move() {
    let mut fixture = sites(&["a1", "b1", "c1", "a2"]);
    fixture.nodes.iter_mut().for_each(|hint| hint.usage = disk(800));
    assert_eq!(moves(&mut fixture), [(2, 4)]);
}

#[test]
fn counts_and_bytes_move_only_the_distant_replica() {
    let lacks: [fn(&mut NodeHint); 2] = [|hint| hint.replicas = 1, |hint| hint.bytes = 0];
    for lack in lacks {
        let mut fixture = sites(&["a1", "a2", "b1", "c1"]);
        lack(fixture.node(4));
        assert_eq!(moves(&mut fixture), [(3, 4)]);
    }
}

#[test]
fn a_filling_disk_wins() {
    let mut fixture = sites(&["a1", "a2", "b1", "c1"]);
    (fixture.node(1).usage, fixture.node(4).usage) = (disk(900), disk(100));
    assert_eq!(moves(&mut fixture), [(1, 4)]);
}

#[test]
fn small_steps_do_not_add_up_to_a_distant_majority() {
    for (zones, expected) in [(["b1", "a1", "c1", "d1", "e1"], true), (["d1", "a1", "c1", "e1", "b1"], false)] {
        let mut fixture = sites(&zones);
        fixture.node(4).replicas = 1;
        assert_eq!(moves(&mut fixture).contains(&(1, 4)), expected, "{zones:?}");
    }
}

/// Returns a cluster with two nodes in each zone, and with randomly placed groups.
fn cluster(zones: &[&str], groups: usize, seed: u64) -> Model {
    let zones: Vec<String> = zones.repeat(2).into_iter().map(str::to_owned).collect();
    let (mut model, mut rng) = (Model::new(&zones, settings(), seed), Rng::new(seed));
    model.settings.switches.proximity = true;
    model.round_trip = Some(round_trip);
    for _ in 0..groups {
        model.add_group(some_nodes(&mut rng, zones.len() as u64, 3), warm());
    }
    model
}

/// Checks that all moves end, with a majority at each leader's site. Returns the replica counts of the live nodes.
fn converge(model: &mut Model) -> Vec<u32> {
    assert!(model.settle(QUIET, HOUR * 4), "unstable: {:?}", &model.history[model.history.len() - 20..]);
    check_placed(model).unwrap();
    let site = |node: &NodeId| &model.nodes[node].zone[..1];
    for group in &model.ring {
        assert_eq!(group.members.iter().filter(|node| site(node) == site(&group.leader)).count(), 2, "{group:?}");
    }
    model.nodes.keys().filter(|node| model.is_alive(**node)).map(|node| model.replicas(*node)).collect()
}

fn assert_even(counts: &[u32]) {
    assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 2, "{counts:?}");
}

#[test]
fn three_sites_converge_with_at_most_one_move_per_group() {
    for seed in 0..8 {
        let mut model = cluster(&SIX_ZONES, 12, seed);
        assert_even(&converge(&mut model));
        let moved = model.history.iter().filter(|(.., reason)| *reason == "distant_majority");
        let groups: Vec<u64> = moved.map(|(_, group, ..)| *group).collect();
        assert_eq!(groups.len(), BTreeSet::from_iter(&groups).len(), "{groups:?}");
        model.nodes.get_mut(&NodeId(1)).unwrap().dead_since = Some(model.now);
        converge(&mut model);
    }
}

#[test]
fn a_new_site_gets_its_share_of_replicas() {
    for seed in 0..4 {
        let mut model = cluster(&["a1", "a2", "b1", "b2"], 24, seed);
        converge(&mut model);
        for zone in ["c1", "c2", "c1", "c2"] {
            model.join(zone);
        }
        assert_even(&converge(&mut model));
    }
}

#[test]
fn the_only_near_zones_keep_all_majorities() {
    for seed in 0..4 {
        let counts = converge(&mut cluster(&["a1", "a2", "b1", "c1", "d1"], 12, seed));
        assert_eq!(counts, [6, 6, 2, 2, 2].repeat(2));
    }
}
