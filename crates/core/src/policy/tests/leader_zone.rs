//! Tests of the leader zone. Zone `a` is the preferred one.

use super::fixture::{Fixture, hint, member};
use super::model::Model;
use super::properties::{HOUR, QUIET, check_placed, settings, some_nodes, warm};
use super::proximity::round_trip;
use crate::policy::leader_zone::Overloads;
use crate::policy::{Action, Health, HostId, NodeHint, Settings, Usage, ZoneChoice};
use crate::rng::Rng;
use crate::time::Instant;
use crate::types::NodeId;
use proptest::prelude::*;
use std::time::Duration;

fn preferring(zone: &str) -> Settings {
    Settings { leader_zone: zone.to_owned(), ..settings() }
}

/// Creates one node in each of `zones`. The first three are the group's members, and the first one leads.
fn sites(zones: &[&str]) -> Fixture {
    let mut fixture = Fixture::new(zones.len() as u64);
    fixture.settings.leader_zone = "a".to_owned();
    fixture.zones(zones);
    fixture
}

fn transfer(to: u64, reason: &'static str) -> Option<(Action, &'static str)> {
    Some((Action::TransferLeader { to: NodeId(to) }, reason))
}

#[test]
fn leadership_enters_the_zone_after_damping_whatever_the_counts() {
    let mut fixture = sites(&["b", "a", "c"]);
    (fixture.node(2).leaders, fixture.node(3).leaders) = (9, 0);
    assert_eq!(fixture.decide_at(Instant(1), 1), []);
    assert_eq!(fixture.first(1), transfer(2, "outside_leader_zone"));
    fixture.settings.leader_zone.clear();
    assert_eq!(fixture.drawn(), transfer(3, "top_heavy"));
}

#[test]
fn an_unfit_voter_gets_no_leadership() {
    let faults: [fn(&mut Fixture); 9] = [
        |it| it.kill(2),
        |it| it.node(2).health = Health::Suspect,
        |it| it.node(2).degraded = true,
        |it| it.node(2).draining = true,
        |it| it.node(2).stopping = true,
        |it| it.node(2).free_disk_bytes = 0,
        |it| it.lagging.push(NodeId(2)),
        |it| it.node(2).load_permille = 601,
        |it| (it.node(1).load_permille, it.node(2).load_permille, it.work_permille) = (400, 300, 1000),
    ];
    for (index, fault) in faults.into_iter().enumerate() {
        let mut fixture = sites(&["b", "a", "c"]).only(|on| on.leaders = true);
        fixture.load.operations_per_second = 0;
        fault(&mut fixture);
        assert_eq!(fixture.drawn(), None, "fault {index}");
        fixture.node(3).leaders = 0;
        assert_eq!(fixture.drawn(), transfer(3, "top_heavy"), "fault {index}");
    }
}

#[test]
fn headroom_allows_for_the_work_of_a_follower_and_the_size_of_the_node() {
    let usage = |cpu_millicores| Some(Usage { cpu_millicores, work: 100, leadership_work: 25, ..Usage::default() });
    for (cpu_millicores, expected) in [(2000, transfer(2, "outside_leader_zone")), (1000, None)] {
        let mut fixture = sites(&["b", "a", "c"]);
        (fixture.node(1).load_permille, fixture.node(2).load_permille, fixture.work_permille) = (400, 300, 1000);
        (fixture.node(1).usage, fixture.node(2).usage) = (usage(2000), usage(cpu_millicores));
        assert_eq!(fixture.drawn(), expected);
    }
}

#[test]
fn counts_and_latency_keep_leadership_in_the_zone() {
    let mut fixture = sites(&["a", "b", "b"]);
    for hint in &mut fixture.nodes {
        hint.round_trips = ["a", "b"].map(|zone| (zone.to_owned(), round_trip(&hint.zone, zone))).into();
    }
    fixture.node(1).leaders = 99;
    assert_eq!(fixture.drawn(), None);
    fixture.zones(&["a", "b", "a"]);
    assert_eq!(fixture.drawn(), transfer(3, "top_heavy"));
}

#[test]
fn a_draining_leader_prefers_the_zone_but_does_not_wait_for_it() {
    for (zones, to) in [(["a", "b", "a"], 3), (["a", "b", "c"], 2)] {
        let mut fixture = sites(&zones);
        fixture.node(1).draining = true;
        assert_eq!(fixture.first(1), transfer(to, "leader_draining"));
    }
}

#[test]
fn a_group_gets_a_voter_in_the_zone_with_headroom_and_without_a_worse_spread() {
    let mut fixture = sites(&["b", "c", "d", "a"]);
    fixture.node(3).replicas += 1;
    assert_eq!(fixture.change(1), Some((vec![4], vec![3], "no_voter_in_leader_zone")));
    fixture.node(4).load_permille = 601;
    assert_eq!(fixture.drawn(), None);

    let mut fixture = sites(&["b", "c", "d", "a"]);
    for (node, host) in [(1, 1), (2, 2), (3, 3), (4, 2)] {
        fixture.node(node).host = Some(HostId(host));
    }
    assert_eq!(fixture.change(1), Some((vec![4], vec![2], "no_voter_in_leader_zone")));
}

#[test]
fn repairs_and_removals_favour_the_zone() {
    for seed in 0..20 {
        let mut fixture = sites(&["b", "c", "d", "d", "a", "e"]);
        fixture.kill(3);
        assert_eq!(fixture.change(seed), Some((vec![5], vec![3], "member_lost")));
    }
    let mut fixture = sites(&["b", "c", "d", "a"]);
    fixture.members.push(member(4));
    assert_eq!(fixture.change(1), Some((vec![], vec![3], "surplus")));
}

#[test]
fn only_relief_moves_the_last_voter_out_of_the_zone() {
    let mut fixture = sites(&["a", "b", "c", "d"]);
    fixture.node(1).replicas = 99;
    assert_eq!(fixture.drawn(), None);
    let disk = |disk_space_permille| Some(Usage { disk_space_permille, ..Usage::default() });
    (fixture.node(1).usage, fixture.node(4).usage) = (disk(900), disk(100));
    assert_eq!(fixture.change(1), Some((vec![4], vec![1], "disk_filling")));
}

#[test]
fn all_nodes_with_the_setting_derive_the_same_zone() {
    // Nodes 1 to 4 are in the zones a, a, b and c. A dash is an empty setting, and a capital a dead node.
    for (chosen, expected) in [
        ("aaaa", "a"),
        ("aaa-", ""),
        ("-aaa", ""),
        ("aabc", ""),
        ("abaa", ""),
        ("xxxx", ""),
        ("aaab", "a"),
        ("aaBa", "a"),
        ("AAaa", ""),
    ] {
        let own = |letter: char| preferring(letter.to_lowercase().to_string().trim_matches('-'));
        let hints = (1..).zip(["a", "a", "b", "c"]).zip(chosen.chars()).map(|((node, zone), letter)| NodeHint {
            zone: zone.to_owned(),
            leader_zone: Some(own(letter).zone_choice(zone)),
            health: if letter.is_uppercase() { Health::Dead { since: Instant(0) } } else { Health::Alive },
            ..hint(node)
        });
        // Nothing is known yet about node 5.
        let hints: Vec<NodeHint> = hints.chain([hint(5)]).collect();
        for (node, letter) in (1..).zip(chosen.chars()) {
            assert_eq!(own(letter).agreed(NodeId(node), &hints).leader_zone, expected, "{chosen} at node {node}");
        }
    }
    let mut settings = preferring("a");
    assert_eq!(settings.zone_choice(" A"), ZoneChoice::Own);
    settings.switches.leaders = false;
    assert_eq!(settings.zone_choice("a"), ZoneChoice::Unset);
}

#[test]
fn the_pause_after_an_overload_doubles_until_it_is_forgotten() {
    let usage = Some(Usage { unsettled: true, ..Usage::default() });
    let shedding = [NodeHint { zone: "a".to_owned(), load_permille: 800, usage, ..hint(1) }];
    let (mut overloads, settings, mut now) = (Overloads::default(), preferring("a"), Instant(0));
    for (calm, expected) in [1, 2, 4, 8, 16, 32, 64, 64].map(|minutes| (0, minutes)).into_iter().chain([(2, 1)]) {
        now = now.after(HOUR * calm);
        let (mut minutes, mut hints) = (0, &shedding[..]);
        while !overloads.observe(now, &settings, hints).is_empty() {
            (now, minutes, hints) = (now.after(Duration::from_secs(60)), minutes + 1, &[]);
        }
        assert_eq!(minutes, expected);
    }
}

/// Returns a cluster with `per_zone` nodes in each zone, and with randomly placed groups.
fn cluster(zones: &[&str], per_zone: usize, groups: usize, seed: u64) -> Model {
    let zones: Vec<String> = zones.repeat(per_zone).into_iter().map(str::to_owned).collect();
    let (mut model, mut rng) = (Model::new(&zones, preferring(&zones[0]), seed), Rng::new(seed));
    model.round_trip = Some(round_trip);
    for _ in 0..groups {
        model.add_group(some_nodes(&mut rng, zones.len() as u64, 3), warm());
    }
    model
}

/// Checks that all moves end. Returns the leader counts of the live nodes in the leader zone.
fn converge(model: &mut Model) -> Vec<u32> {
    assert!(model.settle(QUIET, HOUR * 4), "unstable: {:?}", &model.history[model.history.len() - 20..]);
    check_placed(model).unwrap();
    let inside = model.nodes.iter().filter(|(_, node)| node.is_usable() && node.zone == model.settings.leader_zone);
    inside.map(|(node, _)| model.leaders(*node)).collect()
}

#[test]
fn leaders_leave_a_lost_zone_and_return_with_one_transfer_each() {
    let mut model = cluster(&["c", "a", "b"], 2, 12, 1);
    assert_eq!(converge(&mut model), [6, 6]);
    model.settings.replace_dead_after = HOUR * 24;
    let set_zone = |model: &mut Model, dead_since| {
        model.nodes.values_mut().filter(|node| node.zone == "c").for_each(|node| node.dead_since = dead_since);
    };
    let now = model.now;
    set_zone(&mut model, Some(now));
    assert!(model.settle(QUIET, HOUR));
    set_zone(&mut model, None);
    model.history.clear();
    assert_eq!(converge(&mut model), [6, 6]);
    assert_eq!(Vec::from_iter(model.history.iter().map(|(.., reason)| *reason)), ["outside_leader_zone"; 12]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 16, ..ProptestConfig::default() })]

    #[test]
    fn all_policies_converge_with_even_leaders_in_the_zone(
        zones in 2..6_usize, per_zone in 2..4_usize, groups in 1..14_usize, proximity: bool, seed: u64,
    ) {
        let mut model = cluster(&["c1", "a1", "b1", "a2", "c2"][..zones], per_zone, groups, seed);
        model.settings.switches.proximity = proximity;
        let counts = converge(&mut model);
        prop_assert_eq!(counts.iter().sum::<u32>() as usize, groups);
        prop_assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 2, "{:?}", counts);
    }
}
