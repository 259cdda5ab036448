//! Tests of the rule that no policy lowers a group's fault tolerance.

use super::fixture::{Fixture, member};
use crate::policy::{Action, GroupLoad, Health};
use crate::time::Instant;
use crate::types::NodeId;
use proptest::prelude::*;
use std::time::Duration;

fn at(seconds: u64) -> Instant {
    Instant(0).after(Duration::from_secs(seconds))
}

/// Returns a group of `size` voters in a cluster of `nodes` nodes, in which dead voters are replaced at once.
fn group(nodes: u64, size: u64, target_size: usize) -> Fixture {
    let mut fixture = Fixture::new(nodes);
    fixture.members = (1..=size).map(member).collect();
    fixture.settings.target_size = target_size;
    fixture.settings.replace_dead_after = Duration::from_millis(100);
    fixture
}

fn removed(fixture: &mut Fixture, now: Instant) -> Vec<NodeId> {
    match fixture.decide_at(now, 1).into_iter().next().map(|proposal| proposal.action) {
        Some(Action::ChangeMembers { remove, .. }) => remove,
        _ => Vec::new(),
    }
}

#[test]
fn a_repair_removes_one_dead_voter_per_replacement() {
    let mut fixture = group(6, 5, 5);
    fixture.kill(4);
    fixture.kill(5);
    assert_eq!(fixture.change(1), Some((vec![6], vec![4], "member_lost")));
}

#[test]
fn a_group_shrinks_only_after_a_long_and_unbroken_absence() {
    let mut fixture = group(5, 5, 5);
    fixture.kill(4);
    fixture.kill(5);
    assert_eq!(removed(&mut fixture, at(1)), []);
    assert_eq!(removed(&mut fixture, at(900)), []);
    fixture.node(5).health = Health::Alive;
    assert_eq!(removed(&mut fixture, at(1400)), [], "four of five voters tolerate as much as four of four");
    fixture.kill(5);
    assert_eq!(removed(&mut fixture, at(1500)), []);
    assert_eq!(removed(&mut fixture, at(2900)), [NodeId(4), NodeId(5)]);
}

#[test]
fn a_shrinking_group_keeps_the_dead_voters_whose_removal_gains_nothing() {
    let mut fixture = group(7, 7, 7);
    (5..=7).for_each(|node| fixture.kill(node));
    assert_eq!(fixture.change(1), Some((vec![], vec![5, 6], "member_lost")));
}

#[test]
fn a_drain_waits_while_the_remaining_voters_lack_a_member() {
    let mut fixture = group(5, 5, 3);
    fixture.node(3).health = Health::Suspect;
    fixture.node(4).draining = true;
    fixture.node(5).draining = true;
    assert_eq!(fixture.decide_at(at(1), 1)[0].reason.name(), "lowers_tolerance");
    fixture.node(3).health = Health::Alive;
    assert_eq!(removed(&mut fixture, at(2)), [NodeId(4), NodeId(5)]);
}

#[test]
fn a_merge_moves_no_range_to_fewer_voters() {
    let mut fixture = group(5, 3, 5).only(|on| on.merge = true);
    fixture.load = GroupLoad { keys: 10, bytes: 1 << 20, operations_per_second: 5 };
    fixture.successor = (2, (1..=5).map(member).collect(), fixture.load);
    assert_eq!(fixture.first(1), None);
    fixture.members = fixture.successor.1.clone();
    assert_eq!(fixture.first(1).map(|(_, reason)| reason), Some("cold"));
}

proptest! {
    /// Tolerance is counted twice: with the nodes that are alive now, and after all dead nodes have returned.
    #[test]
    fn no_proposal_lowers_fault_tolerance(
        size in 1..=7_u64, target in 3..=7_usize, seed in any::<u64>(), is_late in any::<bool>(),
        nodes in proptest::collection::vec((0..8_u8, 0..3_u8, 5..30_u32), 7..10),
        spare in 0..3_u64,
    ) {
        let mut fixture = group((size + spare).min(nodes.len() as u64), size, target);
        for (hint, (state, zone, replicas)) in fixture.nodes.iter_mut().zip(nodes) {
            (hint.zone, hint.replicas, hint.draining) = (format!("zone-{zone}"), replicas, state == 3);
            hint.health = match state {
                _ if hint.node == NodeId(1) => Health::Alive,
                0 | 1 => Health::Dead { since: Instant(0) },
                2 => Health::Suspect,
                _ => Health::Alive,
            };
        }
        let hints = fixture.nodes.clone();
        let is_alive = |node: &&NodeId| hints.iter().any(|hint| hint.node == **node && hint.health == Health::Alive);
        let tolerance = |voters: &[NodeId]| voters.iter().filter(is_alive).count().checked_sub(voters.len() / 2 + 1);
        let before: Vec<NodeId> = (1..=size).map(NodeId).collect();
        let early = fixture.decide_at(at(1), seed);
        for proposal in early.into_iter().chain(fixture.decide_at(at(if is_late { 5000 } else { 800 }), seed)) {
            let Action::ChangeMembers { add, remove } = &proposal.action else { continue };
            let staying = before.iter().copied().filter(|node| !remove.contains(node));
            let after: Vec<NodeId> = staying.chain(add.iter().map(|(node, _)| *node)).collect();
            prop_assert!(tolerance(&after) >= tolerance(&before).min(Some((target - 1) / 2)), "{:?}", proposal);
            let is_justified = is_late && tolerance(&after) > tolerance(&before);
            prop_assert!(after.len() >= before.len().min(target) || is_justified, "{:?}", proposal);
        }
    }
}
