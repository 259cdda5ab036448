//! Tests of placement on hosts that run several nodes.

use super::fixture::{Fixture, member};
use super::model::Model;
use super::properties::{HOUR, QUIET, check_placed, settings, some_nodes, warm};
use crate::policy::{Damping, HostId};
use crate::rng::Rng;
use crate::time::Instant;
use proptest::prelude::*;
use std::collections::BTreeSet;

/// Returns a cluster in one zone, with one node for each letter of `hosts`.
fn on_hosts(hosts: &str) -> Fixture {
    let mut fixture = Fixture::new(hosts.len() as u64);
    for (hint, host) in fixture.nodes.iter_mut().zip(hosts.chars()) {
        (hint.zone, hint.host) = ("default".to_owned(), HostId::of(&host.to_string()));
    }
    fixture
}

#[test]
fn host_ids_are_stable() {
    assert_eq!([HostId::of(""), HostId::of("a")], [None, Some(HostId(0xaf63_dc4c_8601_ec8c))]);
}

#[test]
fn a_replacement_avoids_the_hosts_of_the_other_voters() {
    let mut fixture = on_hosts("xyzxyz");
    fixture.kill(3);
    for seed in 0..20 {
        assert_eq!(fixture.change(seed), Some((vec![6], vec![3], "member_lost")));
    }
    fixture.kill(6);
    assert_eq!(fixture.change(1).map(|(_, removed, _)| removed), Some(vec![3]), "a shared host beats a missing voter");
}

#[test]
fn voters_move_to_distinct_hosts() {
    let mut fixture = on_hosts("xxyyz");
    assert_eq!(fixture.change(1), Some((vec![5], vec![2], "host_shared")));
    fixture.nodes.pop();
    assert_eq!(fixture.first(1), None, "there are only two hosts");
    assert_eq!(on_hosts("xxxxx").first(1), None);
}

#[test]
fn zones_rank_above_hosts() {
    let mut fixture = on_hosts("xyzxw");
    fixture.zones(&["a", "b", "c", "d", "a"]);
    fixture.kill(3);
    assert_eq!(fixture.change(1), Some((vec![4], vec![3], "member_lost")));
}

#[test]
fn a_shared_host_is_left_although_a_fuller_zone_cannot_improve() {
    let mut fixture = on_hosts("stuxxy");
    fixture.zones(&["a", "a", "a", "b", "b", "b"]);
    (fixture.members, fixture.settings.target_size) = ((1..=5).map(member).collect(), 5);
    assert_eq!(fixture.change(1), Some((vec![6], vec![5], "host_shared")));
}

#[test]
fn a_surplus_voter_leaves_the_shared_host() {
    let mut fixture = on_hosts("xxyz");
    fixture.members.push(member(4));
    assert_eq!(fixture.change(1), Some((vec![], vec![2], "surplus")));
}

#[test]
fn optional_changes_wait_for_the_host_of_every_voter() {
    let mut joining = on_hosts("xyzx").only(|switches| (switches.migrate, switches.zones) = (true, true));
    (joining.node(4).replicas, joining.node(4).bytes) = (0, 0);
    let mut surplus = on_hosts("xyzz");
    surplus.members.push(member(4));
    for (mut fixture, reason) in [(joining, "joining_node"), (surplus, "surplus"), (on_hosts("xxyz"), "host_shared")] {
        assert_eq!(fixture.drawn().map(|(_, reason)| reason), Some(reason));
        fixture.unreported = Some(3);
        assert_eq!(fixture.drawn(), None, "{reason}");
    }
}

#[test]
fn a_merge_waits_for_the_host_of_a_shared_voter() {
    for (hosts, unreported, merges) in [("xyzw", None, true), ("xyxw", None, false), ("xyxw", Some(3), false)] {
        let mut fixture = on_hosts(hosts).only(|switches| (switches.merge, switches.zones) = (true, true));
        (fixture.load.bytes, fixture.load.operations_per_second) = (1 << 20, 0);
        fixture.successor = (2, (2..=4).map(member).collect(), fixture.load);
        fixture.unreported = unreported;
        assert_eq!(fixture.first(1).is_some_and(|(_, reason)| reason == "cold"), merges, "{hosts} {unreported:?}");
    }
}

#[test]
fn an_unknown_host_delays_a_drain_but_no_replacement() {
    let now = Instant(1 << 50);
    let mut fixture = on_hosts("xyzw");
    fixture.node(2).draining = true;
    assert!(fixture.decide_at(now, 1)[0].action.is_actionable());
    fixture.unreported = Some(3);
    assert!(fixture.decide_at(now, 1).is_empty());
    assert_eq!(fixture.change(1), Some((vec![4], vec![2], "draining")));
    fixture.kill(2);
    fixture.memory = Damping::default();
    assert!(fixture.decide_at(now, 1)[0].action.is_actionable());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    #[test]
    fn voters_converge_on_distinct_hosts(
        nodes in 3..10_u64, hosts in 1..6_u64, zones in 1..3_u64, groups in 1..10_usize, seed in any::<u64>(),
    ) {
        let names: Vec<_> = (0..nodes).map(|node| format!("zone-{}", node % hosts % zones)).collect();
        let (mut model, mut rng) = (Model::new(&names, settings(), seed), Rng::new(seed));
        for (id, node) in &mut model.nodes {
            node.host = Some(HostId((id.0 - 1) % hosts));
        }
        for _ in 0..groups {
            model.add_group(some_nodes(&mut rng, nodes, 3), warm());
        }
        prop_assert!(model.settle(QUIET, HOUR * 8), "unstable: {:?}", &model.history[model.history.len() - 20..]);
        check_placed(&model)?;
        for group in &model.ring {
            let spread: BTreeSet<_> = group.members.iter().map(|node| model.nodes[node].host).collect();
            prop_assert_eq!(spread.len() as u64, hosts.min(3), "{:?}", group);
        }
    }
}
