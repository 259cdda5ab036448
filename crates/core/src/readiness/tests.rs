//! Readiness tests with hand-built replica statuses.

use super::*;
use crate::types::{Ballot, GroupId, NodeId, ReplicaName, Slot};
use std::time::Duration;

fn status(group: u64, role: &'static str, applied: u64, decided: u64) -> ReplicaStatus {
    ReplicaStatus {
        replica: ReplicaName { group: GroupId(group), node: NodeId(1), incarnation: Incarnation(1) },
        role,
        membership: Membership::Member,
        leader: None,
        ballot: Ballot::ZERO,
        decided: Slot(decided),
        applied: Slot(applied),
        flushed: Slot(0),
        configuration: None,
        pending: 0,
        lease: Duration::ZERO,
        rebuild: None,
    }
}

fn at(seconds: u64) -> Instant {
    Instant::default().after(Duration::from_secs(seconds))
}

#[test]
fn waits_only_for_entries_decided_at_startup() {
    let mut node = CatchUpTracker::new([GroupId(1)].into_iter());
    assert!(node.lag(&[status(1, "candidate", 3, 3)], at(100)).is_some(), "the group has no leader");
    // A stale message, queued for this node before it restarted, arrives first.
    node.record_decided(GroupId(1), Slot(2), at(100));
    assert!(node.lag(&[status(1, "follower", 3, 3)], at(100)).is_some());
    node.record_decided(GroupId(1), Slot(9), at(100));
    node.record_decided(GroupId(1), Slot(20), at(101));
    let text = node.lag(&[status(1, "follower", 3, 3)], at(101)).expect("the replica lags");
    assert!(text.contains("3 of the 9 entries"), "{text}");
    assert!(node.lag(&[status(1, "follower", 8, 8)], at(200)).is_some());
    assert_eq!(node.lag(&[status(1, "follower", 9, 9)], at(201)), None);
    // The node stays ready if it falls behind again, or if it gains a replica after startup.
    node.record_decided(GroupId(1), Slot(90), at(202));
    assert_eq!(node.lag(&[status(1, "follower", 9, 9), status(2, "joining", 0, 0)], at(202)), None);
}

#[test]
fn a_group_without_a_leader_is_left_out_after_a_while() {
    let mut node = CatchUpTracker::new([GroupId(1), GroupId(2)].into_iter());
    let both = [status(1, "leader", 5, 5), status(2, "candidate", 1, 1)];
    assert!(node.lag(&both, at(50)).is_some_and(|text| text.contains("the leaders of 1 of its groups")));
    assert!(node.lag(&both, at(54)).is_some());
    assert_eq!(node.lag(&both, at(55)), None);
}

#[test]
fn only_groups_of_which_the_node_is_a_member_count() {
    for (membership, expected) in
        [(Membership::Former, [true, true]), (Membership::Invited, [false, true]), (Membership::Member, [false, false])]
    {
        // The replica of group 2 has been removed since the node started.
        let mut node = CatchUpTracker::new((1..=2).map(GroupId));
        let replicas = [ReplicaStatus { membership, ..status(1, "follower", 1, 9) }];
        let ready = [100, 105].map(|second| unready(&mut node, &replicas, at(second)).is_none());
        assert_eq!(ready, expected, "{membership:?}");
    }
}

#[test]
fn only_a_running_rebuild_makes_the_node_unready() {
    let halted = |it| [ReplicaStatus { rebuild: Some(it), leader: Some(NodeId(2)), ..status(1, "follower", 3, 9) }];
    for impossible in [RebuildStatus::NoSpace, RebuildStatus::Blocked] {
        let mut node = CatchUpTracker::new([GroupId(1)].into_iter());
        node.record_decided(GroupId(1), Slot(9), at(1));
        assert_eq!(unready(&mut node, &halted(impossible), at(2)), None);
        assert!(unready(&mut node, &halted(RebuildStatus::Running), at(3)).is_some_and(|it| it.contains("rebuilding")));
    }
}

#[test]
fn one_leader_suffices_and_leaderless_list_is_bounded() {
    let mut node = CatchUpTracker::new(std::iter::empty());
    let mut replicas: Vec<_> = (1..=7).map(|group| status(group, "follower", 1, 1)).collect();
    assert!(unready(&mut node, &replicas, at(1)).is_some_and(|text| text.ends_with("5 and 2 more")));
    replicas[0].leader = Some(NodeId(2));
    assert_eq!(unready(&mut node, &replicas, at(1)), None);
    assert!(leaderless(&replicas[..6]).is_some_and(|text| text.ends_with('6')));
}
