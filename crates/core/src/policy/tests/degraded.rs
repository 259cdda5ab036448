//! Tests that the policies avoid degraded nodes, unless a repair has no alternative.

use super::fixture::Fixture;
use crate::policy::Action;
use crate::time::Instant;
use crate::types::NodeId;

#[test]
fn a_repair_uses_a_degraded_node_only_as_a_last_resort() {
    for (nodes, added) in [(5, 5), (4, 4)] {
        let mut fixture = Fixture::new(nodes);
        fixture.kill(3);
        fixture.node(4).degraded = true;
        for seed in 0..20 {
            assert_eq!(fixture.change(seed), Some((vec![added], vec![3], "member_lost")));
        }
    }
}

#[test]
fn a_drain_uses_a_degraded_leader_only_as_a_last_resort() {
    let mut fixture = Fixture::new(3);
    fixture.node(1).draining = true;
    for (degraded, to) in [(2, 3), (3, 2)] {
        fixture.node(degraded).degraded = true;
        assert_eq!(fixture.first(1), Some((Action::TransferLeader { to: NodeId(to) }, "leader_draining")));
    }
}

#[test]
fn a_node_gets_replicas_and_leaderships_only_while_it_is_healthy() {
    for (node, reason) in [(3, "top_heavy"), (4, "joining_node")] {
        let mut fixture = Fixture::new(node);
        let hint = fixture.node(node);
        (hint.leaders, hint.replicas, hint.degraded) = (0, 0, true);
        fixture.load.operations_per_second = 0;
        assert_eq!(fixture.drawn(), None);
        fixture.node(node).degraded = false;
        assert_eq!(fixture.drawn().map(|(_, reason)| reason), Some(reason));
    }
}

#[test]
fn a_repair_prefers_a_degraded_node_to_a_second_member_in_one_zone() {
    let mut fixture = Fixture::new(5);
    fixture.zones(&["a", "b", "c", "c", "a"]);
    fixture.kill(3);
    fixture.node(4).degraded = true;
    let first = fixture.decide_at(Instant(0).after(fixture.settings.replace_dead_after), 1).remove(0).action;
    assert!(matches!(first, Action::ChangeMembers { add, .. } if add[0].0 == NodeId(4)));
    assert_eq!(fixture.change(1), Some((vec![5], vec![3], "member_lost")), "the copy has not succeeded for long");
}
