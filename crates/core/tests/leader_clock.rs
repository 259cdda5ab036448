//! Tests of the leader's timers and of log time: key expiry and step-down under load, outages and range transfers.

use crate::harness::Cluster;
use crate::harness::network::{Fate, Rule};
use crate::harness::shipped_level;
use bytes::Bytes;
use scatter_core::codec::Encode;
use scatter_core::command::{Command, Condition, Operation, Write};
use scatter_core::effects::{Refused, Reply};
use scatter_core::ops::admin::{AdminOperation, Side};
use scatter_core::ring::{Key, Position};
use scatter_core::types::{FeatureLevel, GroupId, Incarnation, ReplicaName, RequestId};
use scatter_core::{Config, Input, ReadMode};
use std::time::Duration;

fn at(byte: u8) -> Position {
    Position(Bytes::copy_from_slice(&[byte]))
}

fn bootstrap(read_mode: ReadMode) -> (Cluster, char, GroupId) {
    bootstrap_at(shipped_level(), read_mode)
}

fn bootstrap_at(feature_level: FeatureLevel, read_mode: ReadMode) -> (Cluster, char, GroupId) {
    let mut cluster = Cluster::empty();
    cluster.quiet = true;
    for letter in "ABC".chars() {
        let config = Config { read_mode, feature_level, ..crate::harness::config(letter) };
        cluster.add(letter, crate::harness::address(letter), "ABC", "ABC", config);
    }
    "ABC".chars().for_each(|letter| cluster.start(letter));
    cluster.run(1500);
    let (leader, group) = (cluster.leader().unwrap(), cluster.group());
    (cluster, leader, group)
}

/// Returns a rule that drops messages of the given type, or all messages.
fn lost(from: char, to: char, kind: Option<&str>) -> Rule {
    Rule { from, to, group: None, kind: kind.map(str::to_owned), fate: Fate::Lost }
}

fn key(name: &str) -> Key {
    Key::new(name.as_bytes().to_vec()).unwrap()
}

/// Writes a key with a TTL of 1 s.
fn put_short(cluster: &mut Cluster, node: char, group: GroupId, name: &str) {
    put_for(cluster, node, group, name, 1_000);
}

fn put_for(cluster: &mut Cluster, node: char, group: GroupId, name: &str, ttl_ms: u64) {
    let request = cluster.request("short");
    let operation =
        Operation::Put { key: key(name), value: Bytes::new(), ttl_ms: Some(ttl_ms), condition: Condition::Always };
    let command = Command { lane: None, idempotency: None, operation }.to_bytes();
    cluster.input(node, Input::Propose { request, group, command });
    cluster.run(20);
}

fn exists(cluster: &mut Cluster, node: char, group: GroupId, name: &str) -> bool {
    cluster.process(node).applier.read(group, &key(name)).unwrap().is_some()
}

/// Returns a key whose position starts with a byte of at least `min`.
fn key_from(min: u8) -> String {
    (0..).map(|index| format!("k{index}")).find(|name| key(name).position().0[0] >= min).unwrap()
}

#[test]
fn keys_expire_under_continuous_writes() {
    let (mut cluster, leader, group) = bootstrap(ReadMode::Lease);
    put_short(&mut cluster, leader, group, "short");
    let mut open: [Option<RequestId>; 2] = [None; 2];
    for ms in 0..5_000 {
        for (client, request) in open.iter_mut().enumerate() {
            if ms >= client && request.is_none_or(|request| cluster.outcomes.contains_key(&request)) {
                *request = Some(cluster.put(leader, "k", "x"));
            }
        }
        cluster.run(1);
    }
    assert!(!exists(&mut cluster, leader, group, "short"));
}

#[test]
fn keys_expire_under_quorum_reads() {
    let (mut cluster, leader, group) = bootstrap(ReadMode::Quorum);
    put_short(&mut cluster, leader, group, "short");
    for _ in 0..250 {
        cluster.read(leader, group, "k");
        cluster.run(20);
    }
    assert!(!exists(&mut cluster, leader, group, "short"));
}

#[test]
fn partitioned_leader_steps_down_despite_reads() {
    let (mut cluster, leader, group) = bootstrap(ReadMode::Lease);
    for (from, to) in [(leader, '*'), ('*', leader)] {
        cluster.network.rules.push(Rule { from, to, group: None, kind: None, fate: Fate::Lost });
    }
    for _ in 0..1_000 {
        cluster.read(leader, group, "k");
        cluster.run(20);
    }
    assert_ne!(cluster.status(leader).unwrap().role, "leader");
}

/// Returns a cluster with two groups, the node that leads both, the second group's id, and a key that `repartition`
/// does not move.
fn two_groups() -> (Cluster, char, GroupId, String) {
    let (mut cluster, leader, group) = bootstrap(ReadMode::Lease);
    cluster.reshape(leader, group, "split", AdminOperation::Split { at: at(0x80) });
    cluster.run(500);
    let source = cluster.names.group("g2").unwrap();
    (cluster, leader, source, key_from(0xd0))
}

fn repartition(cluster: &mut Cluster, leader: char) {
    let order = AdminOperation::Transfer { from: Side::Successor, boundary: Some(at(0xc0)) };
    cluster.reshape(leader, cluster.group(), "repartition", order);
}

#[test]
fn repartition_waits_for_unreachable_member() {
    let (mut cluster, leader, source, stays) = two_groups();
    cluster.crash("CBA".chars().find(|node| *node != leader).unwrap());
    cluster.run(1_000);
    repartition(&mut cluster, leader);
    put_short(&mut cluster, leader, source, &stays);
    cluster.run(30_000);
    assert!(!exists(&mut cluster, leader, source, &stays), "the key has outlived its TTL of 1 s");
    assert!(cluster.process(leader).applier.state(source).unwrap().pending.is_none(), "the source must not be sealed");
}

#[test]
fn unsealed_keys_expire_during_stuck_transfer() {
    let (mut cluster, leader, source, stays) = two_groups();
    let moves = (0..).map(|index| format!("m{index}"));
    let moves = moves.into_iter().find(|name| (0x80..0xc0).contains(&key(name).position().0[0])).unwrap();
    put_short(&mut cluster, leader, source, &moves);
    // This member is still up when the repartition starts, and crashes before it applies the entry that adds the range
    // to its group.
    let down = "CBA".chars().find(|node| *node != leader).unwrap();
    cluster.hold_apply(down, true);
    repartition(&mut cluster, leader);
    cluster.run(100);
    cluster.crash(down);
    put_short(&mut cluster, leader, source, &stays);
    cluster.run(5_000);
    assert!(
        cluster.process(leader).applier.state(source).unwrap().pending.is_some(),
        "the transfer must wait for the crashed member"
    );
    assert!(!exists(&mut cluster, leader, source, &stays), "the key has outlived its TTL of 1 s");
    cluster.hold_apply(down, false);
    cluster.start(down);
    cluster.run(5_000);
    assert!(cluster.process(leader).applier.state(source).unwrap().pending.is_none());
    let target = cluster.group();
    assert!(!exists(&mut cluster, leader, target, &moves), "the moved key must expire in the target");
}

#[test]
fn ttl_keeps_running_during_undecided_transfer() {
    let (mut cluster, leader, source, _) = two_groups();
    let moves = (0..).map(|index| format!("m{index}"));
    let moves = moves.into_iter().find(|name| (0x80..0xc0).contains(&key(name).position().0[0])).unwrap();
    put_for(&mut cluster, leader, source, &moves, 60_000);
    let pending =
        |cluster: &mut Cluster, node, group| cluster.process(node).applier.state(group).unwrap().pending.clone();
    repartition(&mut cluster, leader);
    while pending(&mut cluster, leader, source).is_none() {
        cluster.run(1);
    }
    cluster.network.rules.push(Rule { from: '*', to: '*', group: None, kind: None, fate: Fate::Lost });
    cluster.run(3_600_000);
    cluster.network.rules.clear();
    cluster.run(10_000);
    let target = cluster.group();
    let next = cluster.leader_of(target).unwrap();
    assert_eq!(pending(&mut cluster, next, source), None);
    assert!(
        cluster.process(next).applier.state(target).unwrap().range.contains(&at(0xb0)),
        "the target must own the range"
    );
    assert!(!exists(&mut cluster, next, target, &moves), "the key has outlived its TTL of 60 s");
}

/// After a range transfer, the target group must not remove a member that has received the range until the source group
/// knows the transfer's outcome. Without such a member, an unsafe recovery of the target group could not report the
/// outcome to the source group.
#[test]
fn member_removal_waits_until_source_knows_outcome() {
    let (mut cluster, leader, source, _) = two_groups();
    let config = crate::harness::config('D');
    cluster.add('D', crate::harness::address('D'), "", "ABC", config);
    cluster.start('D');
    let [down, other]: [char; 2] = "CBA".chars().filter(|node| *node != leader).collect::<Vec<_>>().try_into().unwrap();
    cluster.hold_apply(down, true);
    repartition(&mut cluster, leader);
    cluster.run(100);
    cluster.crash(down);
    let target = cluster.group();
    let votes = |cluster: &mut Cluster, node| {
        let members = cluster.process(leader).applier.state(target).unwrap().configuration.clone();
        members.is_voter(ReplicaName { group: target, node: crate::harness::id(node), incarnation: Incarnation(1) })
    };
    cluster.run(1_000);
    let change = cluster.change_in(leader, target, "D", &other.to_string());
    cluster.run(2_000);
    assert!(votes(&mut cluster, other), "the member must stay while the source is sealed");
    assert!(cluster.process(leader).applier.state(source).unwrap().pending.is_some());
    cluster.hold_apply(down, false);
    cluster.start(down);
    cluster.run(5_000);
    assert!(cluster.process(leader).applier.state(source).unwrap().pending.is_none());
    assert!(!votes(&mut cluster, other), "{:?}", cluster.replies.get(&change));
}

/// A member's removal may have to wait until the source group of a range transfer learns the transfer's outcome. Writes
/// must resume during that wait. In this test, the removal first pauses writes until all earlier entries are decided.
/// Only then does the leader learn that the member has received the transferred range, and that the removal must
/// therefore wait.
#[test]
fn writes_continue_while_change_waits_for_source() {
    let (mut cluster, leader, _, _) = two_groups();
    let config = crate::harness::config('D');
    cluster.add('D', crate::harness::address('D'), "", "ABC", config);
    cluster.start('D');
    let [down, other]: [char; 2] = "CBA".chars().filter(|node| *node != leader).collect::<Vec<_>>().try_into().unwrap();
    let target = cluster.group();
    repartition(&mut cluster, leader);
    let taken = |cluster: &mut Cluster| cluster.process(leader).applier.state(target).unwrap().outbox.len() == 1;
    while !taken(&mut cluster) {
        cluster.run(1);
    }
    // One follower has the range transfer's commit entry, but its acknowledgement is delayed. The other follower
    // crashes.
    cluster.crash(down);
    let held = Rule { from: other, to: leader, group: Some(target), kind: None, fate: Fate::Held };
    cluster.network.rules.push(held);
    cluster.put(leader, "open", "x");
    cluster.run(1);
    cluster.change_in(leader, target, "", &other.to_string());
    cluster.run(5);
    cluster.network.rules.clear();
    cluster.run(1_000);
    let later = cluster.put(leader, "later", "x");
    cluster.run(1_000);
    assert!(cluster.outcomes.contains_key(&later), "writes do not wait for the change");
}

#[test]
fn repeated_merges_do_not_fragment_tablets() {
    let (mut cluster, leader, group) = bootstrap(ReadMode::Lease);
    for round in 0..60 {
        cluster.reshape(leader, group, "split", AdminOperation::Split { at: at(4 * round + 3) });
        cluster.run(1000);
        cluster.reshape(leader, group, "merge", AdminOperation::Transfer { from: Side::Successor, boundary: None });
        cluster.run(2000);
    }
    let pieces = cluster.process(leader).applier.tablets(group).unwrap().0.len();
    assert!(pieces < 10, "{pieces} pieces");
}

#[test]
fn keys_expire_across_leader_change() {
    let (mut cluster, leader, group) = bootstrap(ReadMode::Lease);
    put_for(&mut cluster, leader, group, "k", 60_000);
    cluster.run(50_000);
    cluster.crash(leader);
    cluster.run(15_000);
    let next = cluster.leader_of(group).unwrap();
    assert!(!exists(&mut cluster, next, group, "k"), "the key has outlived its TTL of 60 s");
}

#[test]
fn keys_expire_across_repeated_leader_changes() {
    let (mut cluster, first, group) = bootstrap(ReadMode::Lease);
    put_for(&mut cluster, first, group, "k", 60_000);
    for _ in 0..3 {
        cluster.run(25_000);
        let leader = cluster.leader_of(group).unwrap();
        let to = "ABC".chars().find(|node| *node != leader).unwrap();
        cluster.transfer_leader_in(leader, group, to);
    }
    cluster.run(1_000);
    let leader = cluster.leader_of(group).unwrap();
    assert!(!exists(&mut cluster, leader, group, "k"), "the key has outlived its TTL of 60 s");
}

#[test]
fn rolling_restart_does_not_extend_ttl() {
    let (mut cluster, first, group) = bootstrap(ReadMode::Quorum);
    put_for(&mut cluster, first, group, "k", 40_000);
    for node in "ABC".chars().filter(|node| *node != first).chain([first]) {
        cluster.run(7_000);
        cluster.crash(node);
        cluster.run(3_000);
        cluster.start(node);
    }
    cluster.run(9_900);
    let leader = cluster.leader_of(group).unwrap();
    assert!(exists(&mut cluster, leader, group, "k"));
    cluster.run(700);
    assert!(!exists(&mut cluster, leader, group, "k"), "the key has outlived its TTL of 40 s");
}

/// The time in the entries that follow an undecided one can count twice after a leader change.
#[test]
fn leader_pipelines_little_time() {
    let (mut cluster, leader, _) = bootstrap(ReadMode::Quorum);
    cluster.run(100);
    let before = cluster.status(leader).unwrap().decided;
    cluster.network.rules.push(lost('*', leader, Some("Accepted")));
    for pause in [120, 100, 20, 20] {
        cluster.put(leader, "k", "x");
        cluster.run(pause);
    }
    cluster.network.rules.clear();
    cluster.run(500);
    // The last two writes wait for a decision, and then share an entry.
    assert_eq!(cluster.status(leader).unwrap().decided.0 - before.0, 3);
}

#[test]
fn mass_expiry_does_not_wait_for_timer() {
    let (mut cluster, leader, group) = bootstrap(ReadMode::Lease);
    for index in 0..3_000 {
        let request = cluster.request("bulk");
        let key = key(&format!("k{index}"));
        let operation = Operation::Put { key, value: Bytes::new(), ttl_ms: Some(2_000), condition: Condition::Always };
        let command = Command { lane: None, idempotency: None, operation }.to_bytes();
        cluster.input(leader, Input::Propose { request, group, command });
    }
    cluster.run(2_370);
    let left = (0..3_000).filter(|index| exists(&mut cluster, leader, group, &format!("k{index}"))).count();
    assert_eq!(left, 0);
}

#[test]
fn keys_expire_across_full_restart() {
    let (mut cluster, leader, group) = bootstrap(ReadMode::Lease);
    put_for(&mut cluster, leader, group, "k", 600_000);
    cluster.run(500_000);
    "ABC".chars().for_each(|letter| cluster.flush(letter));
    "ABC".chars().for_each(|letter| cluster.crash(letter));
    "ABC".chars().for_each(|letter| cluster.start(letter));
    cluster.run(180_000);
    let leader = cluster.leader_of(group).unwrap();
    assert!(!exists(&mut cluster, leader, group, "k"), "the TTL is 600 s, and a restart adds at most 60 s");
}

#[test]
fn outage_counts_with_undecided_entry() {
    let (mut cluster, leader, group) = bootstrap(ReadMode::Lease);
    put_for(&mut cluster, leader, group, "k", 60_000);
    // The followers accept the next entry, but their acknowledgements are lost.
    cluster.network.rules.push(Rule { from: '*', to: leader, group: None, kind: None, fate: Fate::Lost });
    cluster.put(leader, "open", "x");
    cluster.run(20);
    cluster.network.rules.push(Rule { from: '*', to: '*', group: None, kind: None, fate: Fate::Lost });
    cluster.run(3_600_000);
    cluster.network.rules.clear();
    cluster.run(3_000);
    let next = cluster.leader_of(group).unwrap();
    assert!(!exists(&mut cluster, next, group, "k"), "the key has outlived its TTL of 60 s");
}

#[test]
fn outage_counts_with_entry_only_on_former_leader() {
    let (mut cluster, leader, group) = bootstrap(ReadMode::Lease);
    put_for(&mut cluster, leader, group, "k", 60_000);
    cluster.network.rules.push(Rule { from: '*', to: '*', group: None, kind: None, fate: Fate::Lost });
    cluster.put(leader, "open", "x");
    cluster.run(3_600_000);
    // A follower is elected with the former leader's vote.
    let [down, next]: [char; 2] = "ABC".chars().filter(|node| *node != leader).collect::<Vec<_>>().try_into().unwrap();
    cluster.crash(down);
    cluster.network.rules.clear();
    let pre_vote = Some("PreVote".to_owned());
    cluster.network.rules.push(Rule { from: leader, to: '*', group: None, kind: pre_vote, fate: Fate::Lost });
    cluster.run(5_000);
    assert_eq!(cluster.leader_of(group), Some(next));
    assert!(!exists(&mut cluster, next, group, "k"), "the key has outlived its TTL of 60 s");
}

/// An outage must count only once towards a TTL, even if two leaders each record the outage's duration in a barrier
/// (the first entry of a leader's term). The first leader after the outage cannot replicate its barrier. That barrier
/// stays in the first leader's log, at a slot after the second leader's barrier.
#[test]
fn outage_counts_once_with_two_barriers() {
    let (mut cluster, first, group) = bootstrap(ReadMode::Lease);
    put_for(&mut cluster, first, group, "k", 100_000);
    cluster.network.rules = vec![lost('*', '*', None)];
    cluster.put(first, "open", "x");
    cluster.run(60_000);
    let others = "ABC".chars().filter(|node| *node != first).map(|node| lost(node, '*', Some("PreVote")));
    cluster.network.rules = others.chain([lost(first, '*', Some("Accept"))]).collect();
    cluster.run(500);
    assert_eq!(cluster.leader_of(group), Some(first));
    cluster.network.rules = vec![lost(first, '*', None), lost('*', first, None)];
    cluster.run(2_000);
    cluster.network.rules.clear();
    cluster.run(200);
    let second = cluster.leader_of(group).unwrap();
    assert_ne!(second, first);
    cluster.transfer_leader_in(second, group, first);
    cluster.run(30_000);
    assert_eq!(cluster.leader_of(group), Some(first));
    assert!(exists(&mut cluster, first, group, "k"), "only 93 s of the 100 s TTL have passed");
    cluster.run(10_000);
    assert!(!exists(&mut cluster, first, group, "k"));
}

/// Restarted members forget how much time has passed since the last entry. A partitioned member still remembers that
/// time, and later becomes leader. It must not deduct that time from the TTL of a key written after the restart.
#[test]
fn time_lost_in_restart_does_not_shorten_new_ttl() {
    let (mut cluster, first, group) = bootstrap(ReadMode::Quorum);
    let [second, absent]: [char; 2] =
        "ABC".chars().filter(|node| *node != first).collect::<Vec<_>>().try_into().unwrap();
    cluster.run(600_000);
    cluster.network.rules = vec![lost(absent, '*', None), lost('*', absent, None)];
    for node in [first, second] {
        cluster.flush(node);
        cluster.crash(node);
        cluster.start(node);
    }
    cluster.run(2_000);
    let leader = cluster.leader_of(group).unwrap();
    put_for(&mut cluster, leader, group, "k", 30_000);
    cluster.run(200);
    cluster.crash(leader);
    cluster.network.rules = [first, second].map(|node| lost(node, '*', Some("PreVote"))).into();
    cluster.run(25_000);
    assert_eq!(cluster.leader_of(group), Some(absent));
    assert!(exists(&mut cluster, absent, group, "k"), "only 26 s of the 30 s TTL have passed");
    cluster.run(10_000);
    assert!(!exists(&mut cluster, absent, group, "k"));
}

/// A leader records the duration of an outage in its barrier (the first entry of its term). An earlier leader's
/// configuration entry then replaces the barrier in that slot. The write that followed the barrier stays in the log,
/// and the outage must not shorten that write's TTL. Only a group without marks adopts such a write.
#[test]
fn replaced_barrier_does_not_shorten_new_ttl() {
    let (mut cluster, first, group) = bootstrap_at(FeatureLevel::GROWTH, ReadMode::Quorum);
    let without = |node, more: &[Rule]| [&[lost(node, '*', None), lost('*', node, None)], more].concat();
    let [second, third]: [char; 2] =
        "ABC".chars().filter(|node| *node != first).collect::<Vec<_>>().try_into().unwrap();
    cluster.add('D', crate::harness::address('D'), "", "ABC", crate::harness::config('D'));
    cluster.start('D');
    cluster.run(1_000);
    cluster.network.rules = vec![lost('*', '*', None)];
    cluster.change_in(first, group, "D", "");
    cluster.run(60_000);
    let elect = |cluster: &mut Cluster, node| {
        let is_elected = (0..3_000).any(|_| {
            cluster.run(1);
            cluster.leader_of(group) == Some(node)
        });
        assert!(is_elected, "{node}");
    };
    cluster.network.rules = without(first, &[lost(third, '*', Some("PreVote")), lost(second, '*', Some("Accept"))]);
    elect(&mut cluster, second);
    put_for(&mut cluster, second, group, "k", 30_000);
    cluster.network.rules = without(second, &[lost(third, '*', Some("PreVote")), lost(third, '*', Some("Accepted"))]);
    elect(&mut cluster, first);
    cluster.network.rules = without(third, &[lost(second, '*', Some("PreVote"))]);
    cluster.run(5_000);
    assert!(exists(&mut cluster, first, group, "k"), "only 7 s of the 30 s TTL have passed");
}

/// Restarts all nodes after an outage, and returns the new leader.
fn outage(cluster: &mut Cluster, millis: u64) -> char {
    "ABC".chars().for_each(|letter| cluster.flush(letter));
    "ABC".chars().for_each(|letter| cluster.crash(letter));
    cluster.run(millis);
    "ABC".chars().for_each(|letter| cluster.start(letter));
    cluster.run(3_000);
    cluster.leader().unwrap()
}

/// Returns by how many microseconds the log time of a new entry is behind the wall clock.
fn lag(cluster: &mut Cluster, group: GroupId) -> i64 {
    let leader = cluster.leader_of(group).unwrap();
    let wall = cluster.clock(leader).wall.0;
    cluster.put_in(leader, group, "probe", "x");
    cluster.run(20);
    wall.cast_signed() - cluster.process(leader).applier.state(group).unwrap().log_time.0.cast_signed()
}

#[test]
fn log_time_makes_up_for_an_outage_only_without_deadlines() {
    let (mut cluster, _, group) = bootstrap(ReadMode::Quorum);
    let leader = outage(&mut cluster, 10_000);
    put_for(&mut cluster, leader, group, "k", 20_000);
    let before = lag(&mut cluster, group);
    cluster.run(19_000);
    assert_eq!(lag(&mut cluster, group), before);
    cluster.run(21_000);
    assert!(lag(&mut cluster, group) < before - 900_000);
}

#[test]
fn date_is_right_after_an_outage_and_survives_a_merge() {
    let (mut cluster, leader, group) = bootstrap(ReadMode::Quorum);
    cluster.reshape(leader, group, "split", AdminOperation::Split { at: at(0x80) });
    // The groups lose different amounts of time, because only one of them has a recent entry.
    cluster.run(5_000);
    lag(&mut cluster, group);
    outage(&mut cluster, 20_000);
    let (child, name) = (cluster.names.group("g2").unwrap(), key_from(0x80));
    let leader = cluster.leader_of(child).unwrap();
    cluster.put_in(leader, child, &name, "x");
    cluster.run(1);
    let wall = cluster.clock(leader).wall.0;
    cluster.run(100);
    let date = |cluster: &mut Cluster, group| {
        cluster.process(leader).applier.read(group, &key(&name)).unwrap().unwrap().modified.0
    };
    assert_eq!(date(&mut cluster, child), wall);
    let merge = AdminOperation::Transfer { from: Side::Successor, boundary: None };
    cluster.reshape(cluster.leader_of(group).unwrap(), group, "merge", merge);
    cluster.run(2_000);
    assert_eq!(date(&mut cluster, group), wall);
}

/// A transfer rounds a small offset to zero. The target must then lag as much as the source did, whoever leads it.
#[test]
fn target_withholds_the_time_that_a_merge_rounds_off() {
    for changes_leader in [false, true] {
        let (mut cluster, leader, group) = bootstrap(ReadMode::Quorum);
        let name = key_from(0x80);
        put_for(&mut cluster, leader, group, &name, 600_000);
        cluster.reshape(leader, group, "split", AdminOperation::Split { at: at(0x80) });
        cluster.run(2_000);
        lag(&mut cluster, group);
        let child = cluster.names.group("g2").unwrap();
        // The child's next leader cannot count the time for which the last entry took to arrive.
        let next = "ABC".chars().find(|node| *node != leader).unwrap();
        cluster.network.rules = vec![Rule { from: leader, to: next, group: Some(child), kind: None, fate: Fate::Held }];
        put_for(&mut cluster, leader, child, &name, 600_000);
        cluster.run(150);
        cluster.network.release(cluster.now_ms, leader, next);
        cluster.run(100);
        cluster.transfer_leader_in(leader, child, next);
        cluster.run(1_000);
        let source_lag = lag(&mut cluster, child);
        assert!((100_000..230_000).contains(&(source_lag - lag(&mut cluster, group))), "{source_lag}");
        cluster.reshape(leader, group, "merge", AdminOperation::Transfer { from: Side::Successor, boundary: None });
        assert!((0..1_000).any(|_| {
            cluster.run(1);
            cluster.process(leader).applier.state(group).unwrap().range.is_whole()
        }));
        if changes_leader {
            cluster.transfer_leader_in(leader, group, next);
        }
        cluster.run(1_000);
        assert_eq!(cluster.leader_of(group), Some(if changes_leader { next } else { leader }));
        let extra = lag(&mut cluster, group) - source_lag;
        assert!((0..50_000).contains(&extra), "{extra}");
    }
}

/// A leader cannot send three entries. The last outlasts the next leader, whose two entries cover the same time.
/// Only a group without marks adopts such an entry.
#[test]
fn revived_entries_do_not_put_log_time_ahead() {
    let (mut cluster, first, group) = bootstrap_at(FeatureLevel::GROWTH, ReadMode::Quorum);
    put_for(&mut cluster, first, group, "k", 600_000);
    let before = lag(&mut cluster, group);
    for round in 0..3 {
        let revived = format!("revived{round}");
        cluster.run(1_000);
        cluster.network.rules = vec![lost(first, '*', None)];
        for pause in [1, 150] {
            cluster.put(first, "replaced", "x");
            cluster.run(pause);
        }
        cluster.put(first, &revived, "x");
        cluster.run(2_000);
        cluster.network.rules.clear();
        cluster.run(500);
        cluster.transfer_leader_in(cluster.leader_of(group).unwrap(), group, first);
        cluster.run(1_000);
        assert!(exists(&mut cluster, first, group, &revived));
        assert!(lag(&mut cluster, group) >= before, "round {round}");
    }
}

#[test]
fn wrong_wall_clock_of_a_former_leader_does_not_move_a_deadline() {
    let (mut cluster, first, group) = bootstrap(ReadMode::Quorum);
    put_for(&mut cluster, first, group, "k", 600_000);
    let before = lag(&mut cluster, group);
    cluster.host(first).wall_skew_micros = 3_600_000_000;
    lag(&mut cluster, group);
    let next = "ABC".chars().find(|node| *node != first).unwrap();
    cluster.transfer_leader_in(first, group, next);
    cluster.run(1_000);
    assert_eq!(cluster.leader_of(group), Some(next));
    let lost = lag(&mut cluster, group) - before;
    assert!((0..10_000).contains(&lost), "{lost}");
}

/// Proposes a batch of long keys with these TTLs. About 260 such keys fill a list of expired items.
fn propose_batch(cluster: &mut Cluster, name: &str, ttls_ms: impl IntoIterator<Item = Option<u64>>) -> RequestId {
    let put = |(index, ttl_ms)| Write::Put { key: key(&format!("{name}/{index:04000}")), value: Bytes::new(), ttl_ms };
    let writes = ttls_ms.into_iter().enumerate().map(put).collect();
    let operation = Operation::Batch { conditions: Vec::new(), writes };
    let (request, command) = (cluster.request("batch"), Command { lane: None, idempotency: None, operation });
    let (leader, group) = (cluster.leader().unwrap(), cluster.group());
    cluster.input(leader, Input::Propose { request, group, command: command.to_bytes() });
    request
}

/// Runs one round trip of 90 ms, in which the leader can decide one list of expired items.
fn slow_round_trip(cluster: &mut Cluster, leader: char) {
    let kind = Some("Accepted".to_owned());
    cluster.network.rules = vec![Rule { from: '*', to: leader, group: None, kind, fate: Fate::Held }];
    cluster.run(89);
    "ABC".chars().for_each(|from| drop(cluster.network.release(cluster.now_ms, from, leader)));
    cluster.run(1);
    cluster.network.rules.clear();
}

/// In each round trip, a writer offers more than twice as many keys as fit into a list of expired items.
#[test]
fn expiry_keeps_up_at_the_cost_of_batches_with_a_ttl() {
    let (mut cluster, leader, group) = bootstrap(ReadMode::Quorum);
    let (mut batches, mut others, mut longest) = (Vec::new(), Vec::new(), Duration::ZERO);
    // The round trips stay slow until the backlog is gone.
    for round in 0..30 {
        if round < 14 {
            batches.extend((0..6).map(|at| propose_batch(&mut cluster, &format!("{round}/{at}"), [Some(1); 100])));
            others.push(propose_batch(&mut cluster, &format!("{round}/lease"), [Some(60_000)]));
            others.push(propose_batch(&mut cluster, "lasting", [None; 20]));
        }
        slow_round_trip(&mut cluster, leader);
        longest = longest.max(cluster.status(leader).unwrap().expiry_delay);
    }
    "ABC".chars().for_each(|from| drop(cluster.network.release(cluster.now_ms, from, leader)));
    cluster.run(1_000);
    assert!((250..1_000).contains(&longest.as_millis()), "{longest:?}");
    let is_refused = |request: &RequestId| cluster.replies.get(request) == Some(&Reply::Refused(Refused::Overloaded));
    assert!(batches.iter().any(is_refused));
    assert!(others.iter().all(|request| cluster.outcomes.contains_key(request)));
    assert_eq!(cluster.process(leader).applier.state(group).unwrap().keys, 20 + 14);
    assert_eq!(cluster.status(leader).unwrap().expiry_delay, Duration::ZERO);
    let later = propose_batch(&mut cluster, "later", [Some(1); 100]);
    cluster.run(20);
    assert!(cluster.outcomes.contains_key(&later));
}

/// A writer spreads 3,000 keys over time, so that nothing slows it down, and they all fall due within 50 ms. Another
/// client's key is due just after them.
#[test]
fn backlog_does_not_delay_the_expiry_of_other_keys() {
    // The other key differs in the size of its command, or only in its TTL.
    for (batch_keys, due_after_ms) in [(100, 3_000), (10, 3_000), (1, 10_000)] {
        let (mut cluster, leader, group) = bootstrap(ReadMode::Quorum);
        let due_ms = cluster.now_ms + due_after_ms;
        for written in (0..3_000).step_by(batch_keys) {
            let ttl_ms = due_ms - cluster.now_ms;
            let ttls_ms = (written..written + batch_keys).map(|index| Some(ttl_ms - index as u64 % 50));
            propose_batch(&mut cluster, &written.to_string(), ttls_ms);
            if written % 100 == 0 {
                cluster.run(50);
            }
        }
        cluster.run(due_ms - 950 - cluster.now_ms);
        put_short(&mut cluster, leader, group, "lease");
        cluster.run(1_000);
        let stored = |cluster: &mut Cluster| cluster.process(leader).applier.state(group).unwrap().keys;
        assert_eq!(stored(&mut cluster), 3_001);
        (0..6).for_each(|_| slow_round_trip(&mut cluster, leader));
        assert!(stored(&mut cluster) > 1_000, "the backlog remains");
        assert!(!exists(&mut cluster, leader, group, "lease"), "beside batches of {batch_keys}");
        "ABC".chars().for_each(|from| drop(cluster.network.release(cluster.now_ms, from, leader)));
        cluster.run(1_000);
        assert_eq!(stored(&mut cluster), 0);
    }
}
