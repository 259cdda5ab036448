//! Readiness tests with hand-built replica statuses.

use super::*;
use crate::group::{Configuration, Member, Role as MemberRole};
use crate::types::{Ballot, ConfigurationVersion, GroupId, NodeId, ReplicaName, Slot};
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
        expiry_delay: Duration::ZERO,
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
        let ready = [100, 105].map(|second| unready(&mut node, &replicas, &Settings::default(), at(second)).is_none());
        assert_eq!(ready, expected, "{membership:?}");
    }
}

#[test]
fn only_a_running_rebuild_makes_the_node_unready() {
    let halted = |it| [ReplicaStatus { rebuild: Some(it), leader: Some(NodeId(2)), ..status(1, "follower", 3, 9) }];
    for impossible in [RebuildStatus::NoSpace, RebuildStatus::Blocked] {
        let mut node = CatchUpTracker::new([GroupId(1)].into_iter());
        node.record_decided(GroupId(1), Slot(9), at(1));
        assert_eq!(unready(&mut node, &halted(impossible), &Settings::default(), at(2)), None);
        assert!(
            unready(&mut node, &halted(RebuildStatus::Running), &Settings::default(), at(3))
                .is_some_and(|it| it.contains("rebuilding"))
        );
    }
}

#[test]
fn one_leader_suffices_and_leaderless_list_is_bounded() {
    let mut node = CatchUpTracker::new(std::iter::empty());
    let mut replicas: Vec<_> = (1..=7).map(|group| status(group, "follower", 1, 1)).collect();
    assert!(
        unready(&mut node, &replicas, &Settings::default(), at(1)).is_some_and(|text| text.ends_with("5 and 2 more"))
    );
    replicas[0].leader = Some(NodeId(2));
    assert_eq!(unready(&mut node, &replicas, &Settings::default(), at(1)), None);
    assert!(leaderless(&replicas[..6]).is_some_and(|text| text.ends_with('6')));
}

fn short_lived() -> Settings {
    Settings { demotes: true, target_size: 5, ..Settings::default() }
}

/// Returns the status of node 1 in a group with a leader and this many voters.
fn member_of(group: u64, role: &'static str, voters: u64, applied: u64) -> ReplicaStatus {
    let member = |node, role| Member { node: NodeId(node), incarnation: Incarnation(1), role, address: String::new() };
    let is_learner = role == "learner";
    let learner = is_learner.then(|| member(1, MemberRole::Learner));
    let voters = (1..=voters).map(|node| member(node + u64::from(is_learner), MemberRole::Voter));
    let members = learner.into_iter().chain(voters).collect();
    let configuration = Some(Configuration { version: ConfigurationVersion(2), members });
    ReplicaStatus { leader: Some(NodeId(2)), configuration, ..status(group, role, applied, applied) }
}

/// Returns a node that has restarted with group 1, whose leader has decided slot 9.
fn restarted() -> CatchUpTracker {
    let mut node = CatchUpTracker::new([GroupId(1)].into_iter());
    node.record_decided(GroupId(1), Slot(9), at(0));
    node
}

#[test]
fn a_node_that_missed_its_demotion_and_a_split_waits_for_both_votes() {
    let mut node = restarted();
    let mut check = |replicas: &[ReplicaStatus]| unready(&mut node, replicas, &short_lived(), at(1));
    assert!(check(&[member_of(1, "follower", 5, 3)]).is_some_and(|text| text.contains("catching up")));
    let demoted = [1, 2].map(|group| member_of(group, "learner", 3, 9));
    assert!(check(&demoted).is_some_and(|text| text.contains("vote again in 2 of its groups")));
    let half = [member_of(1, "follower", 4, 10), member_of(2, "learner", 4, 10)];
    assert!(check(&half).is_some_and(|text| text.contains("vote again in 1 of its groups")));
    // The other demoted member is still down.
    assert_eq!(check(&[1, 2].map(|group| member_of(group, "follower", 4, 11))), None);
    assert_eq!(check(&demoted), None, "only a restart waits");
}

#[test]
fn the_wait_for_votes_lasts_only_while_votes_return() {
    let mut node = restarted();
    let mut is_ready = |missing: u64, second| {
        let replicas =
            (1..=3).map(|group| member_of(group, if group <= missing { "learner" } else { "follower" }, 4, 9));
        unready(&mut node, &Vec::from_iter(replicas), &short_lived(), at(second)).is_none()
    };
    // A vote that is lost and regained is no progress.
    for (missing, second) in [(3, 100), (3, 129), (2, 129), (3, 140), (2, 150), (2, 158)] {
        assert!(!is_ready(missing, second), "{missing} at {second}");
    }
    assert!(is_ready(2, 159));
    assert!(is_ready(1, 160));
}

#[test]
fn a_replaced_learner_waits_for_its_vote() {
    let replaced = member_of(1, "learner", 5, 9);
    assert!(unready(&mut restarted(), &[replaced], &short_lived(), at(1)).is_some_and(|it| it.contains("vote again")));
}

#[test]
fn a_learner_that_no_group_awaits_is_ready() {
    let mut unmanaged = short_lived();
    unmanaged.switches.resilience = false;
    let long_lived = Settings { demotes: false, ..short_lived() };
    for (voters, settings) in [(3, unmanaged), (3, long_lived)] {
        assert_eq!(unready(&mut restarted(), &[member_of(1, "learner", voters, 9)], &settings, at(1)), None);
    }
    let removed = ReplicaStatus { membership: Membership::Former, ..member_of(1, "learner", 3, 9) };
    assert_eq!(unready(&mut restarted(), &[removed], &short_lived(), at(1)), None);
}
