//! Tests of each policy's response to a single condition.

use super::fixture::{Fixture, member};
use crate::group::{Member, Role};
use crate::policy::{
    Action, Busy, Cost, GroupLoad, Health, Measure, Outcome, Settings, SettingsError, Side, Switches, Usage,
};
use crate::rng::Rng;
use crate::time::Instant;
use crate::types::{GroupId, NodeId};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

fn at(seconds: u64) -> Instant {
    Instant(0).after(SECOND * u32::try_from(seconds).unwrap())
}

#[test]
fn healthy_group_proposes_nothing() {
    let mut fixture = Fixture::new(5);
    assert_eq!(fixture.settled(1), []);
}

#[test]
fn the_settings_are_checked() {
    assert_eq!(Settings::default().check(), Ok(()));
    let wrong = Settings { min_size: 4, ..Settings::default() };
    assert_eq!(wrong.check(), Err(SettingsError::Sizes));
    let flapping = Settings { merge_bytes: 3 << 30, ..Settings::default() };
    assert_eq!(flapping.check(), Err(SettingsError::Thresholds));
    let stuck = Settings { operations_per_node: 0, ..Settings::default() };
    assert!(matches!(stuck.check(), Err(SettingsError::Zero(_))));
}

#[test]
fn dead_member_is_replaced_only_after_timeout() {
    let mut fixture = Fixture::new(4);
    fixture.kill(3);
    assert_eq!(fixture.decide_at(at(299), 1), []);
    let proposals = fixture.decide_at(at(300), 1);
    assert_eq!(
        proposals[0].action,
        Action::ChangeMembers { add: vec![(NodeId(4), "node-4:1".to_owned())], remove: vec![NodeId(3)] }
    );
    let reason = proposals[0].reason.to_string();
    assert!(reason.contains("dead for 300 s") && reason.contains("with probability"), "{reason}");
}

#[test]
fn unknown_member_counts_as_dead_after_timeout() {
    let mut fixture = Fixture::new(4);
    fixture.nodes.remove(2);
    assert_eq!(fixture.decide_at(at(0), 1), []);
    assert_eq!(fixture.decide_at(at(299), 1), []);
    assert_eq!(fixture.change(1), Some((vec![4], vec![3], "member_lost")));
}

#[test]
fn unknown_member_blocks_optional_actions() {
    let mut fixture = Fixture::new(4);
    fixture.load.operations_per_second = 50_000;
    assert_eq!(fixture.first(1).map(|(_, reason)| reason), Some("hot"));
    fixture.nodes.remove(2);
    fixture.memory = Default::default();
    assert_eq!(fixture.decide_at(at(0), 1), []);
    assert_eq!(fixture.decide_at(at(200), 1), []);
}

#[test]
fn a_suspect_is_neither_replaced_nor_chosen() {
    let mut fixture = Fixture::new(4);
    fixture.node(3).health = Health::Suspect;
    assert_eq!(fixture.first(1), None);
    fixture.kill(2);
    assert_eq!(fixture.first(1), None, "one live voter of three is no majority");
    fixture.node(3).health = Health::Alive;
    fixture.node(4).health = Health::Suspect;
    assert_eq!(fixture.first(1), Some((Action::Nothing, "no_candidate")));
}

#[test]
fn the_replacement_comes_from_the_zone_that_was_lost() {
    let mut fixture = Fixture::new(9);
    fixture.zones(&["a", "b", "c", "a", "b", "c", "a", "b", "d"]);
    fixture.kill(3);
    for seed in 0..20 {
        assert_eq!(fixture.change(seed), Some((vec![6], vec![3], "member_lost")));
    }
    fixture.node(6).draining = true;
    assert_eq!(fixture.change(1), Some((vec![9], vec![3], "member_lost")), "falls back to an unused zone");
}

#[test]
fn without_a_replacement_a_member_leaves_only_if_that_helps() {
    let mut fixture = Fixture::new(5);
    fixture.settings.target_size = 5;
    fixture.members = (1..=5).map(member).collect();
    fixture.kill(5);
    assert_eq!(fixture.first(1), Some((Action::Nothing, "no_candidate")), "removing one dead member adds no tolerance");
    fixture.kill(4);
    assert_eq!(
        fixture.change(1),
        Some((vec![], vec![4, 5], "member_lost")),
        "removing two dead members adds tolerance"
    );
}

#[test]
fn a_small_group_grows_to_its_target_in_one_change() {
    let mut fixture = Fixture::new(5);
    fixture.members = vec![member(1)];
    fixture.settings.target_size = 3;
    let (add, remove, reason) = fixture.change(1).unwrap();
    assert_eq!((add.len(), remove.len(), reason), (2, 0, "below_target"));
    assert!(add.iter().all(|node| (2..=5).contains(node)) && add[0] != add[1]);
}

#[test]
fn placement_prefers_idle_old_nodes_with_capacity() {
    let mut fixture = Fixture::new(7);
    fixture.members.pop();
    fixture.node(3).free_disk_bytes = 1 << 30;
    fixture.node(4).incoming = 2;
    fixture.node(5).draining = true;
    fixture.node(6).replicas = 10_000;
    for seed in 0..20 {
        assert_eq!(fixture.change(seed), Some((vec![7], vec![], "below_target")));
    }
    fixture.node(6).replicas = 10;
    fixture.node(7).load_permille = 900;
    assert_eq!(fixture.change(1), Some((vec![6], vec![], "below_target")));
    *fixture.node(7) = super::fixture::hint(7);
    fixture.node(7).age = Duration::from_secs(360_000);
    for seed in 0..20 {
        assert_eq!(fixture.change(seed), Some((vec![7], vec![], "below_target")), "the older node is preferred");
    }
}

#[test]
fn a_draining_node_is_emptied_leaders_first() {
    let mut fixture = Fixture::new(4);
    fixture.node(1).draining = true;
    fixture.node(2).leaders = 1;
    assert_eq!(fixture.first(1), Some((Action::TransferLeader { to: NodeId(2) }, "leader_draining")));
    fixture.node(1).draining = false;
    fixture.node(2).draining = true;
    assert_eq!(fixture.change(1), Some((vec![4], vec![2], "draining")));
    fixture.nodes.pop();
    assert_eq!(fixture.first(1), Some((Action::Nothing, "no_candidate")), "the drain waits for a replacement");
    fixture.members.push(member(9));
    fixture.nodes.push(super::fixture::hint(9));
    assert_eq!(fixture.change(1), Some((vec![], vec![2], "draining")), "a surplus member needs no replacement");
}

#[test]
fn worst_surplus_members_are_removed_first() {
    let mut fixture = Fixture::new(5);
    fixture.members = (1..=5).map(member).collect();
    fixture.zones(&["a", "b", "b", "c", "d"]);
    fixture.node(3).replicas = 11;
    fixture.node(4).health = Health::Suspect;
    assert_eq!(fixture.change(1), Some((vec![], vec![4, 3], "surplus")));
}

#[test]
fn leftover_learner_is_removed() {
    let mut fixture = Fixture::new(4);
    fixture.members.push(member(4));
    fixture.members[3].role = Role::Learner;
    assert_eq!(fixture.change(1), Some((vec![], vec![4], "leftover_learner")));
    // The leftover learner is also removed in three other cases: it is dead, its node is draining, or the group needs a
    // repair for which no node is available.
    fixture.kill(4);
    assert_eq!(fixture.change(1), Some((vec![], vec![4], "leftover_learner")));
    *fixture.node(4) = super::fixture::hint(4);
    fixture.node(4).draining = true;
    assert_eq!(fixture.change(1), Some((vec![], vec![4], "leftover_learner")));
    fixture.kill(3);
    assert_eq!(fixture.change(1), Some((vec![], vec![4], "leftover_learner")));
    let mut proposals = fixture.settled(1).into_iter();
    assert!(
        proposals.any(|proposal| proposal.reason.name() == "member_lost" || proposal.reason.name() == "no_candidate")
    );
}

#[test]
fn members_move_to_distinct_zones() {
    let mut fixture = Fixture::new(5);
    fixture.zones(&["a", "a", "b", "b", "c"]);
    assert_eq!(fixture.change(1), Some((vec![5], vec![2], "zone_shared")), "the follower moves, not the leader");
    fixture.settings.switches.zones = false;
    assert_eq!(fixture.first(1), None);
    fixture.settings.switches.zones = true;
    fixture.nodes.pop();
    assert_eq!(fixture.first(1), None, "there are only two zones");
}

#[test]
fn undersized_successor_without_candidates_is_merged() {
    let mut fixture = Fixture::new(3).only(|on| on.resilience = true);
    fixture.successor.1.pop();
    assert_eq!(fixture.first(1), Some((Action::Merge { successor: GroupId(2) }, "thin_successor")));
    fixture.nodes.push(super::fixture::hint(4));
    assert_eq!(fixture.first(1), None, "node 4 can still join the successor");
}

#[test]
fn where_nodes_serve_one_group_idle_nodes_join_and_full_groups_split() {
    let mut fixture = Fixture::new(4);
    fixture.settings.max_replicas_per_node = 1;
    fixture.nodes.iter_mut().for_each(|hint| hint.replicas = 1);
    fixture.successor.1 = (11..=13).map(member).collect();
    assert_eq!(fixture.first(1), None);
    fixture.node(4).replicas = 0;
    assert_eq!(fixture.change(1), Some((vec![4], vec![], "joining_node")));
    fixture.nodes = (1..=8).map(super::fixture::hint).collect();
    fixture.nodes.iter_mut().for_each(|hint| hint.replicas = 1);
    fixture.node(8).replicas = 0;
    fixture.members = (1..=7).map(member).collect();
    assert_eq!(fixture.first(1), Some((Action::Split { by: Measure::Operations }, "at_maximum")));
    // After the split, both groups have all seven members. Each group then removes the members that the other group
    // keeps.
    fixture.node(8).replicas = 1;
    fixture.successor.1 = fixture.members.clone();
    assert_eq!(fixture.change(1), Some((vec![], vec![4, 5, 6, 7], "twin")));
    fixture.successor.1 = fixture.members[..3].to_vec();
    assert_eq!(fixture.change(1), Some((vec![], vec![1, 2, 3], "twin")));
}

#[test]
fn hot_group_splits_by_exceeded_measure() {
    let mut fixture = Fixture::new(4);
    fixture.load.operations_per_second = 20_001;
    assert_eq!(fixture.first(1), Some((Action::Split { by: Measure::Operations }, "hot")));
    fixture.load.bytes = 40 << 30;
    assert_eq!(fixture.first(1), Some((Action::Split { by: Measure::Bytes }, "hot")));
    fixture.node(2).replicas = 10_000;
    assert_eq!(fixture.first(1), None, "a member's node is at its replica limit");
    fixture.node(2).replicas = 10;
    fixture.load.keys = 1;
    assert_eq!(fixture.first(1), None, "a single key cannot be split");
}

#[test]
fn the_request_rate_splits_a_group_only_if_a_node_can_take_a_half() {
    let splits_by = |nodes, change: fn(&mut Fixture)| {
        let mut fixture = Fixture::new(nodes).only(|on| on.split = true);
        fixture.load.operations_per_second = 50_000;
        change(&mut fixture);
        fixture.first(1).map(|(action, _)| action)
    };
    let by_rate = Some(Action::Split { by: Measure::Operations });
    assert_eq!(splits_by(3, |_| ()), None);
    assert_eq!(splits_by(3, |it| it.node(1).load_permille = 900), by_rate, "a voter can lead a half");
    assert_eq!(splits_by(4, |_| ()), by_rate, "a spare node can host a half");
    assert_eq!(splits_by(4, |it| it.nodes.iter_mut().for_each(|node| node.load_permille = 900)), None);
    assert_eq!(splits_by(4, |it| it.node(4).incoming = 1), None);
    assert_eq!(splits_by(4, |it| it.node(4).free_disk_bytes = 1), None);
    assert_eq!(splits_by(4, |it| it.kill(4)), None);
    assert_eq!(splits_by(3, |it| it.idempotency_records = 1_000_000), by_rate, "the group could fill with records");
    assert_eq!(splits_by(3, |it| it.load.bytes = 5 << 30), Some(Action::Split { by: Measure::Bytes }));
}

#[test]
fn condition_must_hold_for_damping_period() {
    let mut fixture = Fixture::new(4);
    fixture.load.operations_per_second = 30_000;
    assert_eq!(fixture.decide_at(at(0), 1), []);
    assert_eq!(fixture.decide_at(at(29), 1), []);
    fixture.load.operations_per_second = 10_000;
    assert_eq!(fixture.decide_at(at(31), 1), []);
    fixture.load.operations_per_second = 30_000;
    assert_eq!(fixture.decide_at(at(40), 1), []);
    assert_eq!(fixture.decide_at(at(69), 1), []);
    assert_eq!(fixture.decide_at(at(86), 1).len(), 1);
}

#[test]
fn cold_neighbours_merge_and_others_do_not() {
    let mut fixture = Fixture::new(3);
    fixture.load = GroupLoad { keys: 10, bytes: 1 << 20, operations_per_second: 5 };
    assert_eq!(fixture.first(1), None, "the successor is not cold");
    fixture.successor.2 = fixture.load;
    assert_eq!(fixture.first(1), Some((Action::Merge { successor: GroupId(2) }, "cold")));
    fixture.settings.switches.resilience = false;
    fixture.members.truncate(2);
    assert_eq!(fixture.first(1), None, "too few members would be left");
    fixture.successor.1.truncate(2);
    assert_eq!(fixture.first(1), Some((Action::Merge { successor: GroupId(2) }, "cold")), "neither group shrinks");
    fixture.successor.0 = 1;
    assert_eq!(fixture.first(1), None, "a group alone on the ring");
}

#[test]
fn dead_member_blocks_merge() {
    let mut fixture = Fixture::new(4);
    fixture.members = (1..=3).map(member).collect();
    fixture.successor.1 = [1, 2, 4].map(member).to_vec();
    fixture.load = GroupLoad { keys: 10, bytes: 1 << 20, operations_per_second: 5 };
    fixture.successor.2 = fixture.load;
    // Put node 4 at its replica limit, so that no node can replace member 3 when it dies below.
    fixture.node(4).replicas = fixture.settings.max_replicas_per_node;
    assert_eq!(fixture.first(1), Some((Action::Merge { successor: GroupId(2) }, "cold")));
    fixture.kill(3);
    assert_eq!(fixture.first(1), Some((Action::Nothing, "no_candidate")));
}

#[test]
fn an_idle_group_takes_from_a_busy_neighbour() {
    let mut fixture = Fixture::new(3);
    fixture.load.bytes = 1 << 28;
    fixture.load.operations_per_second = 4000;
    fixture.successor.2.operations_per_second = 16_000;
    let repartition = Action::Repartition { toward: Side::Successor, by: Measure::Operations, take_permille: 375 };
    assert_eq!(fixture.first(1), Some((repartition, "unequal")));
    fixture.successor.2.operations_per_second = 15_000;
    assert_eq!(fixture.first(1), None);
}

#[test]
fn full_nodes_shed_replicas_to_new_node() {
    let mut fixture = Fixture::new(4);
    fixture.node(4).replicas = 0;
    fixture.node(4).load_permille = 0;
    fixture.node(3).replicas = 20;
    assert_eq!(fixture.change(1), Some((vec![4], vec![1], "joining_node")), "a node sheds only its own replicas");
    fixture.node(4).replicas = 8;
    assert_eq!(fixture.change(1), Some((vec![4], vec![1], "fuller")));
    fixture.node(4).replicas = 9;
    assert_eq!(fixture.first(1), None, "the move would reverse the imbalance");
}

#[test]
fn leaders_shed_replicas_for_non_leading_node() {
    let mut fixture = Fixture::new(4).only(|on| on.migrate = true);
    fixture.node(4).replicas = 9;
    fixture.node(3).replicas = 20;
    fixture.node(3).leaders = 0;
    // One leader in twenty acts, and fewer if the copy takes long. Half of the 8 extra replicas move if they are small.
    for (bytes, expected) in [(0, 190..290), (128 << 20, 30..80), (1 << 30, 4..25)] {
        fixture.load.bytes = bytes;
        let helped = (0..1000).filter(|seed| fixture.change(*seed) == Some((vec![4], vec![3], "fuller"))).count();
        assert!(expected.contains(&helped), "{helped}");
    }
}

#[test]
fn a_lost_draw_does_not_restart_the_damping() {
    let mut fixture = Fixture::new(4).only(|on| on.migrate = true);
    fixture.node(3).replicas = 20;
    fixture.node(3).leaders = 0;
    assert!((0..1000).any(|second| !fixture.decide_at(at(second), second).is_empty()));
}

#[test]
fn a_nearly_empty_follower_does_not_stop_its_leader_from_shedding() {
    let mut fixture = Fixture::new(4).only(|on| on.migrate = true);
    fixture.node(3).replicas = 1;
    fixture.node(3).leaders = 0;
    fixture.node(4).replicas = 1;
    assert_eq!(fixture.change(1), Some((vec![4], vec![1], "fuller")));
}

#[test]
fn replicas_are_not_evened_out_at_the_cost_of_uneven_load() {
    let mut fixture = Fixture::new(4).only(|on| on.migrate = true);
    fixture.node(4).replicas = 2;
    fixture.node(1).operations_per_second = 10_000;
    (fixture.node(1).load_permille, fixture.node(4).load_permille) = (500, 500);
    assert_eq!(fixture.change(1), Some((vec![4], vec![1], "fuller")));
    (fixture.node(1).load_permille, fixture.node(4).load_permille) = (800, 800);
    assert_eq!(fixture.first(1), None, "the balancer has placed the groups of busy nodes");
    fixture.load.operations_per_second = 0;
    assert_eq!(fixture.change(1), Some((vec![4], vec![1], "fuller")), "an idle group adds no load");
}

#[test]
fn bytes_are_evened_out_before_replicas() {
    let mut fixture = Fixture::new(4).only(|on| on.migrate = true);
    fixture.node(4).bytes = 9 << 30;
    assert_eq!(fixture.first(1), None);
    fixture.node(4).bytes = 4 << 30;
    assert_eq!(fixture.change(1), Some((vec![4], vec![1], "heavier")));
    fixture.load.bytes = 7 << 29;
    assert_eq!(fixture.first(1), None, "the move would reverse the imbalance");
    (fixture.node(4).bytes, fixture.node(4).replicas) = (10 << 30, 2);
    assert_eq!(fixture.first(1), None, "the node with fewer replicas would become the heavier one");
}

#[test]
fn a_filling_disk_sheds_data_and_takes_none() {
    let mut fixture = Fixture::new(4).only(|on| on.migrate = true);
    let disk = |disk_space_permille| Some(Usage { disk_space_permille, ..Usage::default() });
    (fixture.node(1).usage, fixture.node(4).usage) = (disk(650), disk(100));
    assert_eq!(fixture.first(1), None);
    fixture.node(1).usage = disk(750);
    assert_eq!(fixture.change(1), Some((vec![4], vec![1], "disk_filling")));
    (fixture.node(1).usage, fixture.node(4).usage) = (disk(100), disk(750));
    (fixture.node(4).bytes, fixture.node(4).replicas) = (1 << 30, 1);
    assert_eq!(fixture.first(1), None);
}

#[test]
fn groups_with_few_operations_do_not_merge_while_those_keep_a_node_busy() {
    let mut fixture = Fixture::new(3).only(|on| on.merge = true);
    fixture.load = GroupLoad { keys: 10, bytes: 1 << 20, operations_per_second: 50 };
    fixture.successor.2 = fixture.load;
    (fixture.node(1).load_permille, fixture.node(1).operations_per_second) = (600, 50);
    assert_eq!(fixture.first(1), None);
    fixture.node(1).operations_per_second = 5000;
    assert_eq!(fixture.first(1), Some((Action::Merge { successor: GroupId(2) }, "cold")), "other groups make the load");
    fixture.work_permille = 300;
    assert_eq!(fixture.first(1), None, "the group's few operations write large values");
}

#[test]
fn leaders_spread() {
    let mut fixture = Fixture::new(3);
    fixture.node(1).leaders = 5;
    fixture.node(2).leaders = 4;
    assert_eq!(fixture.drawn(), Some((Action::TransferLeader { to: NodeId(3) }, "top_heavy")));
    fixture.node(3).leaders = 4;
    assert_eq!(fixture.drawn(), None);
    fixture.node(3).leaders = 0;
    fixture.settings.switches.leaders = false;
    assert_eq!(fixture.drawn(), None);
}

/// A node with a full disk gives up its leaderships. It then leads the fewest groups, so it looks like the best target
/// for a leadership transfer.
#[test]
fn full_node_gets_no_leadership() {
    let mut fixture = Fixture::new(3).only(|on| on.leaders = true);
    fixture.node(1).leaders = 5;
    fixture.node(2).leaders = 5;
    fixture.node(3).leaders = 0;
    assert_eq!(fixture.drawn(), Some((Action::TransferLeader { to: NodeId(3) }, "top_heavy")));
    fixture.node(3).free_disk_bytes = 0;
    assert_eq!(fixture.drawn(), None);
    fixture.node(2).leaders = 2;
    assert_eq!(fixture.drawn(), Some((Action::TransferLeader { to: NodeId(2) }, "top_heavy")));
}

#[test]
fn leader_transfers_match_deficit() {
    let mut fixture = Fixture::new(3).only(|on| on.leaders = true);
    fixture.node(1).leaders = 9;
    fixture.node(2).leaders = 9;
    fixture.node(3).leaders = 1;
    fixture.node(3).replicas = 41;
    // Node 3 should gain four leaderships to draw level with node 1. It is a follower in forty groups, so each group's
    // leader should transfer to it with probability 1/10.
    let moved = (0..4000).filter(|seed| fixture.first(*seed).is_some()).count();
    assert!((300..500).contains(&moved), "{moved}");
}

#[test]
fn the_leader_moves_nearer_only_for_a_clear_gain() {
    let mut fixture = Fixture::new(3);
    let millis = Duration::from_millis;
    fixture.round_trips.set_between(NodeId(1), NodeId(2), millis(40));
    fixture.round_trips.set_between(NodeId(1), NodeId(3), millis(40));
    assert_eq!(fixture.first(1), None, "the round trip between nodes 2 and 3 is unknown");
    fixture.round_trips.set_between(NodeId(2), NodeId(3), millis(35));
    assert_eq!(fixture.first(1), None);
    fixture.round_trips.set_between(NodeId(2), NodeId(3), millis(2));
    assert_eq!(fixture.first(1), Some((Action::TransferLeader { to: NodeId(2) }, "nearer")));
}

/// A leader measures only its own round-trip times. For the time between two other members, it uses the round-trip
/// times that those members report for each zone.
#[test]
fn zone_reports_give_round_trips_between_followers() {
    let mut fixture = Fixture::new(3);
    let millis = Duration::from_millis;
    for node in 1..=3 {
        fixture.node(node).zone = format!("zone-{node}");
    }
    fixture.round_trips.set_between(NodeId(1), NodeId(2), millis(40));
    fixture.round_trips.set_between(NodeId(1), NodeId(3), millis(40));
    assert_eq!(fixture.first(1), None);
    // The leader learns the round-trip time between nodes 2 and 3 even if only one of them reports it.
    fixture.node(3).round_trips = vec![("zone-1".to_owned(), millis(40)), ("zone-2".to_owned(), millis(2))];
    assert_eq!(fixture.first(1), Some((Action::TransferLeader { to: NodeId(2) }, "nearer")));
    fixture.node(2).round_trips = vec![("zone-3".to_owned(), millis(76))];
    assert_eq!(fixture.first(1), None, "a mean of 39 ms is no clear gain");
    // Nodes without a zone may be anywhere, so a round-trip time reported for the empty zone name is ignored.
    fixture.node(2).zone = String::new();
    fixture.node(3).zone = String::new();
    fixture.node(2).round_trips = vec![(String::new(), millis(2))];
    fixture.node(3).round_trips.clear();
    assert_eq!(fixture.first(1), None);
}

#[test]
fn leader_spreading_respects_latency() {
    let mut fixture = Fixture::new(3);
    fixture.node(1).leaders = 30;
    let millis = Duration::from_millis;
    fixture.round_trips.set_between(NodeId(1), NodeId(2), millis(2));
    fixture.round_trips.set_between(NodeId(1), NodeId(3), millis(40));
    fixture.round_trips.set_between(NodeId(2), NodeId(3), millis(40));
    assert_eq!(fixture.drawn(), Some((Action::TransferLeader { to: NodeId(2) }, "top_heavy")));
    fixture.node(2).leaders = 29;
    assert_eq!(fixture.drawn(), None);
    fixture.settings.switches.latency = false;
    assert_eq!(fixture.drawn(), Some((Action::TransferLeader { to: NodeId(3) }, "top_heavy")));
}

#[test]
fn a_busy_group_proposes_nothing() {
    for busy in [Busy::PendingOperation, Busy::Aligning, Busy::ChangingMembers, Busy::TransferringLeadership] {
        let mut fixture = Fixture::new(4);
        fixture.node(2).draining = true;
        fixture.load.bytes = 1 << 40;
        fixture.busy = Some(busy);
        assert_eq!(fixture.settled(1), []);
    }
}

#[test]
fn dead_member_is_replaced_during_alignment() {
    for (busy, wanted) in [
        (Busy::PendingOperation, 0),
        (Busy::Aligning, 1),
        (Busy::ChangingMembers, 0),
        (Busy::TransferringLeadership, 0),
    ] {
        let mut fixture = Fixture::new(4);
        fixture.kill(3);
        fixture.busy = Some(busy);
        assert_eq!(fixture.settled(1).len(), wanted, "{busy:?}");
    }
}

#[test]
fn everything_can_be_switched_off() {
    let mut fixture = Fixture::new(6);
    fixture.settings.switches = Switches::OFF;
    fixture.kill(3);
    fixture.node(2).draining = true;
    fixture.node(1).leaders = 50;
    fixture.node(4).replicas = 0;
    fixture.load.bytes = 1 << 40;
    assert_eq!(fixture.settled(1), []);
}

#[test]
fn split_for_sessions_ignores_cool_down() {
    let mut fixture = Fixture::new(3);
    fixture.memory.ended(Outcome::Done, &fixture.settings, at(1000), &mut Rng::new(1));
    fixture.session_permille = 251;
    assert_eq!(fixture.decide_at(at(1001), 1)[0].reason.name(), "hot");
}

#[test]
fn repairs_ignore_cool_down() {
    let mut fixture = Fixture::new(4);
    let settings = fixture.settings.clone();
    fixture.load.bytes = 8 << 30;
    fixture.decide_at(at(0), 1);
    fixture.memory.ended(Outcome::Done, &settings, at(1000), &mut Rng::new(1));
    assert_eq!(fixture.decide_at(at(1059), 1), []);
    assert_eq!(fixture.decide_at(at(1060), 1).len(), 1);
    fixture.kill(3);
    fixture.memory.ended(Outcome::Done, &settings, at(2000), &mut Rng::new(1));
    assert_eq!(fixture.decide_at(at(2001), 1)[0].reason.name(), "member_lost");
}

#[test]
fn failures_back_off_exponentially() {
    let mut fixture = Fixture::new(4);
    let settings = fixture.settings.clone();
    fixture.kill(3);
    let mut waits = Vec::new();
    for round in 1..=10 {
        let start = round * 1000;
        fixture.memory.ended(Outcome::Failed, &settings, at(start), &mut Rng::new(round));
        waits.push((0..1000).find(|wait| fixture.memory.may_try(at(start + wait))).unwrap());
    }
    assert!(waits[0] <= 5 && waits[9] > 140 && waits[9] <= 300, "{waits:?}");
    fixture.memory.ended(Outcome::Done, &settings, at(20_000), &mut Rng::new(1));
    assert!(fixture.memory.may_try(at(20_000)));
}

#[test]
fn budget_reserves_half_for_repairs() {
    let mut fixture = Fixture::new(4);
    let settings = fixture.settings.clone();
    fixture.load.bytes = 8 << 30;
    fixture.decide_at(at(0), 1);
    for _ in 0..4 {
        fixture.budget.take(&settings, at(5000), Cost::Operation);
    }
    assert_eq!(fixture.decide_at(at(5001), 1), []);
    fixture.kill(3);
    assert_eq!(fixture.decide_at(at(5001), 1)[0].reason.name(), "member_lost");
    for _ in 0..4 {
        fixture.budget.take(&settings, at(5001), Cost::Operation);
    }
    assert_eq!(fixture.decide_at(at(5002), 1), []);
    assert_eq!(fixture.decide_at(at(5012), 1)[0].reason.name(), "member_lost");
}

#[test]
fn repairs_ignore_long_backoff() {
    let mut fixture = Fixture::new(4);
    let settings = fixture.settings.clone();
    for round in 0..8 {
        fixture.memory.ended(Outcome::Failed, &settings, at(1000), &mut Rng::new(round));
    }
    fixture.kill(3);
    assert_eq!(fixture.decide_at(at(1010), 1)[0].reason.name(), "member_lost");
}

#[test]
fn leadership_does_not_cycle() {
    let mut fixture = Fixture::new(5).only(|on| (on.leaders, on.latency) = (true, true));
    fixture.settings.target_size = 5;
    fixture.members = (1..=5).map(member).collect();
    // The nodes lie on a line, with distances in milliseconds. If node 3 became the leader, the latency policy would
    // move leadership on to node 2 and then back to node 1.
    let places = [10_i64, 0, 22, -8, 37];
    for (one, here) in (1..).zip(places) {
        for (other, there) in (1..).zip(places) {
            let round_trip = Duration::from_millis(here.abs_diff(there));
            fixture.round_trips.set_between(NodeId(one), NodeId(other), round_trip);
        }
    }
    fixture.node(3).leaders = 0;
    assert_eq!(fixture.drawn(), None);
}

#[test]
fn group_with_many_sessions_splits_and_its_halves_do_not_merge() {
    let mut fixture = Fixture::new(3);
    (fixture.load, fixture.successor.2, fixture.session_permille) = (GroupLoad::default(), GroupLoad::default(), 251);
    assert_eq!(fixture.first(1), Some((Action::Split { by: Measure::Sessions }, "hot")));
    fixture.session_permille = 110;
    assert_eq!(fixture.first(1), None);
    fixture.session_permille = 10;
    assert_eq!(fixture.first(1), Some((Action::Merge { successor: GroupId(2) }, "cold")));
}

#[test]
fn an_interrupted_move_is_finished_only_if_it_helps() {
    let reason = |change: fn(&mut Fixture)| {
        let mut fixture = Fixture::new(6);
        fixture.members.extend((4..=6).map(|node| Member { role: Role::Learner, ..member(node) }));
        for (hint, work) in fixture.nodes.iter_mut().zip([900, 900, 900, 300, 300, 300]) {
            (hint.load_permille, hint.usage) = (work, Some(Usage { work: work.into(), ..Usage::default() }));
        }
        change(&mut fixture);
        fixture.decide_at(at(1000), 1)[0].reason.name()
    };
    assert_eq!(reason(|_| ()), "busier");
    let obstacles: [fn(&mut Fixture); 6] = [
        |fixture| fixture.kill(5),
        |fixture| fixture.node(1).load_permille = 100,
        |fixture| fixture.node(4).usage = fixture.node(1).usage,
        |fixture| fixture.zones(&["a", "b", "c", "a", "a", "b"]),
        |fixture| fixture.settings.switches.migrate = false,
        |fixture| fixture.memory.ended(Outcome::Failed, &fixture.settings, at(0), &mut Rng::new(1)),
    ];
    assert_eq!(obstacles.map(reason), ["leftover_learner"; 6]);
}
