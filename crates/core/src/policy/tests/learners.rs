//! Tests of the reuse, the promotion and the removal of learners.

use super::fixture::{Fixture, LATER};
use crate::policy::learners::MAX_DEAD_LEARNERS;
use crate::policy::{Cost, GroupLoad, Health, Outcome};
use crate::rng::Rng;
use crate::time::Instant;
use crate::types::Incarnation;
use std::time::Duration;

#[test]
fn repairs_prefer_learners_and_those_with_data_first() {
    for (nodes, expected) in
        [("VVVVX..c..", "+8 -5"), ("VVVVX.cr..", "+8 -5"), ("VVVV...c..", "+8"), ("VVV...cr..", "+8")]
    {
        for seed in 0..20 {
            let mut fixture = Fixture::short_lived(5, nodes);
            fixture.settings.demotes = seed % 2 == 0;
            // The learner's copy has used up its node's room.
            (fixture.node(8).free_disk_bytes, fixture.node(8).replicas) = (1 << 30, 10_000);
            assert_eq!(fixture.at_once(seed), expected, "{nodes}");
        }
    }
}

#[test]
fn only_small_copies_run_together() {
    for (nodes, demotes) in [("VVVxx..", true), ("VVVXX..", false), ("VVVVV..", false)] {
        for (bytes, copies) in [(1 << 20, 2), (1 << 30, 1)] {
            let mut fixture = Fixture::short_lived(5, nodes);
            (fixture.load.bytes, fixture.settings.demotes) = (bytes, demotes);
            (fixture.node(4).draining, fixture.node(5).draining) = (true, true);
            assert_eq!(fixture.at_once(1).matches('+').count(), copies, "{nodes}");
        }
    }
}

#[test]
fn a_replacement_takes_the_place_of_the_voter_from_its_zone() {
    let mut fixture = Fixture::short_lived(5, "VVVXX.r");
    fixture.settings.demotes = false;
    fixture.zones(&["a", "b", "c", "d", "e", "d", "e"]);
    assert_eq!(fixture.at_once(1), "+7 -5");
}

#[test]
fn a_returned_member_votes_again_in_any_zone() {
    let mut fixture = Fixture::short_lived(5, "VVVrx..");
    fixture.zones(&["a", "b", "c", "a", "b", "d", "e"]);
    assert_eq!(fixture.at_once(1), "+4");
}

#[test]
fn demoted_members_stay_until_the_group_is_complete() {
    for (nodes, expected) in [
        ("VVVxx", ""),
        ("VVVxx.", "+6"),
        ("VVXxx.", "+6"),
        ("VVVVXx.", "+7 -5"),
        ("VVVVSxr", ""),
        ("VVVVVxr", "-6"),
        ("VVVVVr", ""),
    ] {
        assert_eq!(Fixture::short_lived(5, nodes).at_once(1), expected, "{nodes}");
    }
}

#[test]
fn dead_learners_are_bounded_in_number_and_time() {
    let nodes = format!("VVVx{}", "x".repeat(MAX_DEAD_LEARNERS));
    assert_eq!(Fixture::short_lived(5, &nodes).at_once(1), "-4");
    assert_eq!(Fixture::short_lived(5, "VVVxx").change(1), Some((vec![], vec![4, 5], "leftover_learner")));
}

#[test]
fn a_drain_removes_a_demoted_member_but_a_shutdown_does_not() {
    for (stopping, degraded, expected) in [(false, false, "-4"), (true, false, ""), (false, true, "")] {
        let mut fixture = Fixture::short_lived(5, "VVVrx");
        (fixture.node(4).draining, fixture.node(4).stopping) = (true, stopping);
        fixture.node(4).degraded = degraded;
        assert_eq!(fixture.at_once(1), expected);
    }
}

#[test]
fn only_a_complete_group_absorbs_a_shrunken_one() {
    for (own, source, merges) in [("VVV", "VVV", true), ("VVV", "VVVxx", false), ("VVVVV", "VVVxx", true)] {
        let mut fixture = Fixture::short_lived(5, own).only(|it| it.merge = true);
        fixture.load = GroupLoad::default();
        fixture.successor = (2, Fixture::short_lived(5, source).members, fixture.load);
        assert_eq!(fixture.drawn().is_some(), merges, "{own} {source}");
    }
}

#[test]
fn a_replaced_member_has_the_damping_time_to_return() {
    for (nodes, soon, later) in [("VVVVX.", "+6", "+6 -5"), ("VVVVXV", "demote 5", "demote 5"), ("VVVVxV", "", "-5")] {
        let mut fixture = Fixture::short_lived(5, nodes);
        assert_eq!(fixture.at_once(1), later, "{nodes}");
        fixture.node(5).health = Health::Dead { since: Instant(LATER.0 - 2_000_000_000) };
        assert_eq!(fixture.at_once(1), soon, "{nodes}");
    }
}

#[test]
fn a_replaced_member_may_return_while_the_settings_of_a_voter_are_unknown() {
    let mut fixture = Fixture::short_lived(5, "VVVVX.");
    fixture.node(5).health = Health::Dead { since: Instant(LATER.0 - 2_000_000_000) };
    fixture.node(2).settings = None;
    assert_eq!(fixture.at_once(1), "+6");
}

/// Returns a group in which the nodes from 6 on have joined later.
pub(super) fn with_replacements(nodes: &str) -> Fixture {
    let mut fixture = Fixture::short_lived(5, nodes);
    fixture.members.iter_mut().skip(5).for_each(|member| member.incarnation = Incarnation(member.node.0));
    fixture
}

#[test]
fn a_returned_member_votes_again_and_its_replacement_leaves() {
    for (nodes, add, remove, reason) in [
        ("VVVVrV", vec![5], vec![], "member_returned"),
        ("VVVVrVVV", vec![5], vec![8], "member_returned"),
        ("VVVVVV", vec![], vec![6], "surplus"),
        ("VVVVVr", vec![], vec![6], "leftover_learner"),
    ] {
        let mut fixture = with_replacements(nodes);
        fixture.node(2).replicas = 100;
        assert_eq!(fixture.change(1), Some((add, remove, reason)), "{nodes}");
    }
}

#[test]
fn a_returned_member_does_not_make_its_group_depend_on_a_zone() {
    let mut fixture = with_replacements("VVVVrV");
    fixture.zones(&["a", "b", "b", "c", "c", "c"]);
    assert_eq!(fixture.at_once(1), "+5 -6");
}

#[test]
fn the_newest_member_votes_again_if_its_group_depends_on_a_zone() {
    for (nodes, zones, expected) in [("VVVVVVr", "aabbbcc", "+7"), ("VVVVVr", "bbbcca", "+6"), ("VVVVVr", "aabbcc", "")]
    {
        let mut fixture = with_replacements(nodes);
        fixture.zones(&Vec::from_iter((0..zones.len()).map(|index| &zones[index..=index])));
        assert_eq!(fixture.at_once(1), expected, "{zones}");
    }
}

#[test]
fn a_leader_with_a_low_target_keeps_learners_until_it_knows_the_settings() {
    let mut fixture = Fixture::short_lived(3, "VVVxx");
    assert_eq!(fixture.at_once(1), "-4 -5");
    fixture.node(2).settings = None;
    assert_eq!(fixture.at_once(1), "");
}

#[test]
fn a_returned_member_needs_no_budget_and_is_not_retried_forever() {
    let (mut busy, mut failing) = (with_replacements("VVVVrV"), with_replacements("VVVVrV"));
    (0..4).for_each(|_| busy.budget.take(&busy.settings, LATER, Cost::Operation));
    assert_eq!(busy.at_once(1), "+5");
    for expected in ["+5", "+5", ""] {
        failing.memory.ended(Outcome::Failed, &failing.settings, Instant(0), &mut Rng::new(1));
        assert_eq!(failing.at_once(1), expected);
    }
}

#[test]
fn a_faulty_learner_is_the_last_resort() {
    for (nodes, expected) in [("VVVVc.", "+6"), ("VVVc.", "+5"), ("VVVVc", "+5")] {
        for seed in 0..20 {
            let mut fixture = Fixture::short_lived(5, nodes);
            let faulty = fixture.replication.learners.remove(0);
            fixture.node(faulty.0).age *= 2;
            assert_eq!(fixture.at_once(seed), expected, "{nodes}");
        }
    }
}

#[test]
fn a_dead_voter_replaces_no_draining_one() {
    let mut fixture = Fixture::short_lived(3, "VVVX.");
    fixture.node(4).health = Health::Dead { since: Instant(LATER.0 - 2_000_000_000) };
    fixture.memory.demotion_failed(Duration::ZERO, &fixture.settings, LATER);
    fixture.node(2).draining = true;
    assert_eq!(fixture.at_once(1), "+5 -2");
}
