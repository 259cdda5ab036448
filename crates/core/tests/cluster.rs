//! Tests of a small cluster on a reliable network: elections, writes, membership changes and admin operations.

mod holds;
mod large_promises;

use crate::harness::network::{Fate, Rule};
use crate::harness::{Cluster, address, config};
use bytes::Bytes;
use scatter_core::command::Outcome;
use scatter_core::effects::{Refused, Reply};
use scatter_core::group::{GroupState, StateMachine};
use scatter_core::message::{Envelope, Message, PeerMessage};
use scatter_core::ops::OperationId;
use scatter_core::ops::admin::{AdminOperation, Side};
use scatter_core::ops::messages::{GroupEnvelope, GroupMessage};
use scatter_core::ring::Position;
use scatter_core::store::Store;
use scatter_core::types::{GroupId, RequestId, Slot, TabletId};
use scatter_core::{Config, Input, ReadMode};
use std::time::Duration;

fn written(cluster: &Cluster, request: RequestId) -> bool {
    matches!(cluster.outcomes.get(&request), Some(Outcome::Written { .. }))
}

/// Starts the founders `B`, `C` and `D`, and loses `B` once all hold its binding, but before a cluster exists.
fn bound_founders() -> Cluster {
    let mut cluster = Cluster::bootstrap("BCD");
    cluster.run(4);
    cluster.crash('B');
    cluster.hosts.remove(&'B');
    cluster
}

#[test]
fn wiped_founder_gives_up_its_own_binding_once_the_others_complete_theirs() {
    let mut cluster = bound_founders();
    cluster.add('A', address('B'), "BCD", "", config('A'));
    cluster.start('A');
    cluster.run(20);
    let [own, theirs] = ['A', 'C'].map(|letter| cluster.process(letter).node.record().binding.clone().unwrap());
    assert_ne!(own.cluster, theirs.cluster);
    cluster.run(1_000);
    cluster.crash('A');
    cluster.start('A');
    let record = cluster.process('A').node.record();
    assert_eq!((record.cluster, &record.binding), (Some(theirs.cluster), &None));
}

#[test]
fn bound_founder_joins_no_cluster_of_a_node_outside_its_binding() {
    let mut cluster = bound_founders();
    cluster.crash('D');
    cluster.add('A', address('B'), "B", "", config('A'));
    cluster.start('A');
    cluster.run(1_000);
    assert!(cluster.process('A').node.cluster().is_some());
    let node = &cluster.process('C').node;
    assert!(node.cluster().is_none() && node.record().binding.is_some());
    assert!(node.bootstrap_problem().is_some_and(|problem| problem.contains("unfinished bootstrap")));
}

#[test]
fn three_nodes_elect_a_leader_and_decide() {
    let mut cluster = Cluster::empty();
    for letter in "ABC".chars() {
        cluster.add(letter, address(letter), "ABC", "ABC", Config { read_mode: ReadMode::Lease, ..config(letter) });
        cluster.start(letter);
    }
    cluster.quiet = true;
    cluster.run(1500);
    let leader = cluster.leader().expect("a leader is elected");
    let requests: Vec<RequestId> = (0..100).map(|index| cluster.put(leader, &format!("k{index}"), "x")).collect();
    cluster.run(20);
    assert!(requests.iter().all(|request| written(&cluster, *request)), "{:?}", cluster.replies);
    let group = cluster.group();
    let gate = cluster.process(leader).node.read_gate(group).unwrap();
    let now = cluster.clock(leader).instant;
    assert!(gate.admit(|| now).is_some(), "the lease opens the read gate");

    let other = if leader == 'A' { 'B' } else { 'A' };
    let request = cluster.transfer_leader(leader, other);
    cluster.run(50);
    assert_eq!(cluster.replies.get(&request), Some(&Reply::Done));
    assert_eq!(cluster.leader(), Some(other), "the transfer must not wait for the lease to expire");
    assert!(gate.admit(|| now).is_none());

    cluster.crash(other);
    cluster.run(1000);
    let third = cluster.leader().expect("the remaining voters elect a leader");
    assert_ne!(third, other);
    let request = cluster.put(third, "k", "y");
    cluster.run(20);
    assert!(written(&cluster, request));
}

/// A former leader must still be able to serve bounded-staleness reads.
#[test]
fn former_leader_keeps_staleness_bound() {
    let mut cluster = Cluster::bootstrap("ABC");
    cluster.quiet = true;
    cluster.run(1500);
    let leader = cluster.leader().unwrap();
    let request = cluster.put(leader, "k", "x");
    cluster.run(20);
    assert!(written(&cluster, request));
    "ABC".chars().filter(|letter| *letter != leader).for_each(|letter| cluster.crash(letter));
    let left = cluster.clock(leader).instant;
    cluster.run(3000);
    assert_eq!(cluster.leader(), None);
    let group = cluster.group();
    let gate = cluster.process(leader).node.read_gate(group).unwrap();
    let fresh = gate.fresh().expect("a former leader has a staleness bound");
    let lease = config(leader).lease;
    assert!(fresh.after(lease) >= left && fresh <= left.after(lease), "{fresh:?} {left:?}");
}

/// Two operators each remove a different voter, and name the same configuration version. Only the first request may
/// succeed, because the second is based on an outdated member list.
#[test]
fn change_with_stale_version_is_rejected() {
    let mut cluster = Cluster::bootstrap("ABCDE");
    cluster.quiet = true;
    cluster.run(1500);
    let (leader, group) = (cluster.leader().unwrap(), cluster.group());
    let others: Vec<char> = "ABCDE".chars().filter(|letter| *letter != leader).collect();
    let members = |cluster: &mut Cluster| cluster.process(leader).applier.state(group).unwrap().configuration.clone();
    let seen = members(&mut cluster).version;
    let order = |cluster: &mut Cluster, remove: char| {
        let request = cluster.request("membership change");
        let remove = vec![crate::harness::id(remove)];
        cluster.input(
            leader,
            Input::ChangeMembers { request, group, add: Vec::new(), remove, version: Some(seen), is_repair: false },
        );
        cluster.run(300);
        cluster.replies.get(&request).cloned()
    };
    assert_eq!(order(&mut cluster, others[0]), Some(Reply::Done));
    let second = order(&mut cluster, others[1]);
    let now = members(&mut cluster);
    let message_text = format!("their version is {}, not {seen}", now.version);
    assert!(
        matches!(&second, Some(Reply::Refused(Refused::Invalid(text))) if text.contains(&message_text)),
        "{second:?}"
    );
    assert_eq!(now.voters().count(), 4);
}

/// Returns a cluster with a truncated log, and its leader. The spare node D needs seconds to fetch a snapshot. A
/// membership change times out after 250 ms without progress.
fn with_slow_snapshot() -> (Cluster, char) {
    let mut cluster = Cluster::empty();
    for letter in "ABCD".chars() {
        let mut config = config(letter);
        (config.snapshot_chunk_bytes, config.log_retain_slots) = (256, 0);
        config.change_timeout = Duration::from_millis(250);
        cluster.add(letter, address(letter), if letter == 'D' { "" } else { "ABC" }, "ABC", config);
        cluster.start(letter);
    }
    cluster.quiet = true;
    cluster.run(1500);
    let leader = cluster.leader().unwrap();
    for index in 0..1000 {
        let request = cluster.put(leader, &format!("key-{index}"), &"x".repeat(100));
        cluster.run(5);
        assert!(written(&cluster, request));
    }
    "ABC".chars().for_each(|letter| cluster.flush(letter));
    cluster.network.extra_latency_ms = 30;
    (cluster, leader)
}

#[test]
fn change_waits_for_progressing_learner() {
    let (mut cluster, leader) = with_slow_snapshot();
    let request = cluster.change(leader, "D", "");
    cluster.run(500);
    assert_eq!(cluster.replies.get(&request), None, "the change must wait for the snapshot");
    assert_eq!(cluster.status('D').unwrap().role, "joining");
    cluster.run(15_000);
    assert_eq!(cluster.replies.get(&request), Some(&Reply::Done));
    assert_eq!(cluster.status('D').unwrap().role, "follower");
}

#[test]
fn change_times_out_on_stalled_learner() {
    let (mut cluster, leader) = with_slow_snapshot();
    let request = cluster.change(leader, "D", "");
    cluster.run(300);
    assert_eq!(cluster.replies.get(&request), None);
    // D still replies, but stops storing snapshot chunks.
    cluster.hold_apply('D', true);
    cluster.run(600);
    let given_up =
        |reply: &Reply| matches!(reply, Reply::Refused(Refused::GivenUp(text)) if text.contains("stay learners"));
    assert!(cluster.replies.get(&request).is_some_and(given_up), "{:?}", cluster.replies.get(&request));
}

/// If a group is asked for the outcome of a range transfer of which it has no record, it reports the transfer as
/// aborted. A leader without a lease must first confirm its leadership, because a newer leader may know the transfer.
#[test]
fn unknown_operation_is_reported_aborted_after_quorum_check() {
    let mut cluster = Cluster::bootstrap("ABC");
    cluster.quiet = true;
    cluster.run(1500);
    let leader = cluster.leader().unwrap();
    let (own, requester) = (cluster.group(), GroupId(77));
    let operation = OperationId { coordinator: own, slot: Slot(2) };
    let other = if leader == 'A' { 'B' } else { 'A' };
    let answers = |cluster: &mut Cluster| {
        let envelope = GroupEnvelope { from: requester, to: own, message: GroupMessage::QueryOutcome { operation } };
        let input = Input::Message { from: crate::harness::id(other), message: PeerMessage::Group { envelope } };
        cluster.quiet = false;
        cluster.input(leader, input);
        cluster.run(20);
        std::mem::take(&mut cluster.trace).join("\n")
    };
    assert!(!answers(&mut cluster).contains("OutcomeReply"));
    let message_text = answers(&mut cluster);
    assert!(message_text.contains("OutcomeReply") && message_text.contains("aborted"), "{message_text}");
    // Without a majority, the leader cannot confirm its leadership and must not reply.
    "ABC".chars().filter(|letter| *letter != leader).for_each(|letter| cluster.crash(letter));
    for _ in 0..3 {
        assert!(!answers(&mut cluster).contains("OutcomeReply"));
    }
}

/// Gives a stopped node's replica an empty tablet and wrong estimates of its key and byte counts.
fn set_wrong_estimates(cluster: &mut Cluster, letter: char, group: GroupId) {
    let store = &cluster.host(letter).store;
    let machine = StateMachine::open(store.clone(), group).unwrap().unwrap();
    let (name, state) = (machine.name(), machine.state().clone());
    machine.destroy().unwrap();
    let state = GroupState { has_exact_counts: false, keys: 700, bytes: 3, ..state };
    StateMachine::create(store.clone(), name, state, TabletId(9)).unwrap();
    store.flush().unwrap();
}

#[test]
fn leader_corrects_estimated_counters() {
    let mut cluster = Cluster::bootstrap("ABC");
    cluster.quiet = true;
    cluster.run(1500);
    let leader = cluster.leader().expect("a leader is elected");
    let group = cluster.group();
    cluster.put(leader, "k", "x");
    cluster.run(100);
    let letters = ['A', 'B', 'C'];
    letters.iter().for_each(|letter| cluster.flush(*letter));
    cluster.run(100);
    for letter in letters {
        cluster.crash(letter);
        set_wrong_estimates(&mut cluster, letter, group);
    }
    for letter in letters {
        cluster.start(letter);
    }
    cluster.run(1200);
    let leader = cluster.leader().expect("a leader is elected after the restart");
    let requests: Vec<RequestId> = (0..100).map(|index| cluster.put(leader, &format!("k{index}"), "x")).collect();
    cluster.run(200);
    assert!(requests.iter().all(|request| written(&cluster, *request)));
    for letter in letters {
        let state = cluster.process(letter).applier.state(group).unwrap().clone();
        assert_eq!((state.has_exact_counts, state.keys), (true, 100), "at {letter}");
        cluster.process(letter).applier.machine(group).unwrap().full_fingerprint().unwrap();
    }
}

/// The two running voters hold large undecided entries. An election succeeds only if all those entries fit into one
/// `Promise` message.
#[test]
fn undecided_entries_fit_one_promise() {
    let mut cluster = Cluster::bootstrap("ABC");
    cluster.quiet = true;
    cluster.run(1500);
    let leader = cluster.leader().unwrap();
    let others: Vec<char> = "ABC".chars().filter(|letter| *letter != leader).collect();
    cluster.crash(others[1]);
    cluster.hold_fsync(leader, true);
    for index in 0..4 {
        cluster.put(leader, &format!("large-{index}"), &"x".repeat(12 << 20));
    }
    cluster.run(30);
    // The leader fsyncs the entries, and crashes before it announces a decision.
    cluster.hold_fsync(leader, false);
    cluster.run(2);
    cluster.crash(leader);
    cluster.start(leader);
    cluster.run(10_000);
    assert!(cluster.leader().is_some(), "a connected majority must elect a leader");
}

/// A membership change must time out even if the new leader never applies the first entry of its term (the barrier). In
/// this test no entry is applied, because the stores of all nodes hang.
#[test]
fn change_times_out_before_barrier() {
    let mut cluster = Cluster::bootstrap("ABC");
    cluster.quiet = true;
    cluster.run(1500);
    let former = cluster.leader().unwrap();
    "ABC".chars().for_each(|letter| cluster.hold_apply(letter, true));
    cluster.crash(former);
    cluster.run(2000);
    let leader = cluster.leader().unwrap();
    // Restart the former leader so that the new leader keeps leading. A leader with a hung store steps down if a
    // voter is unreachable.
    cluster.start(former);
    let request = cluster.change_in(leader, cluster.group(), "", &former.to_string());
    cluster.run(1000);
    assert_eq!(cluster.replies.get(&request), None);
    cluster.run(31_000);
    let reply = cluster.replies.get(&request);
    assert!(matches!(reply, Some(Reply::Refused(Refused::GivenUp(_)))), "{reply:?}");
}

#[test]
fn split_with_stale_range_version_is_rejected() {
    let mut cluster = Cluster::bootstrap("ABC");
    cluster.quiet = true;
    cluster.run(1500);
    let (leader, group) = (cluster.leader().unwrap(), cluster.group());
    let seen = cluster.process(leader).applier.state(group).unwrap().range_version;
    let operation = |cluster: &mut Cluster, at: u8| {
        let request = cluster.request("split");
        let operation = AdminOperation::Split { at: Position(Bytes::copy_from_slice(&[at])) };
        cluster.input(leader, Input::Reshape { request, group, operation, range_version: Some(seen), source: None });
        cluster.run(300);
        cluster.replies.get(&request).cloned()
    };
    assert!(matches!(operation(&mut cluster, 0x80), Some(Reply::GroupCreated { .. })));
    assert!(matches!(operation(&mut cluster, 0x40), Some(Reply::Refused(Refused::Invalid(_)))));
}

#[test]
fn merge_checks_expected_neighbour() {
    let mut cluster = Cluster::bootstrap("ABC");
    cluster.quiet = true;
    cluster.run(1500);
    let (leader, group) = (cluster.leader().unwrap(), cluster.group());
    cluster.reshape(leader, group, "split", AdminOperation::Split { at: Position(Bytes::from_static(&[0x80])) });
    cluster.run(300);
    let source = cluster.names.group("g2").unwrap();
    let version = cluster.process(leader).applier.state(source).unwrap().range_version;
    let merge = |cluster: &mut Cluster, source| {
        let request = cluster.request("merge");
        let operation = AdminOperation::Transfer { from: Side::Successor, boundary: None };
        cluster.input(leader, Input::Reshape { request, group, operation, range_version: None, source: Some(source) });
        cluster.run(3000);
        cluster.replies.get(&request).cloned()
    };
    for another in [(GroupId(77), version), (source, version.next())] {
        let refused = merge(&mut cluster, another);
        assert!(matches!(refused, Some(Reply::Refused(Refused::Invalid(_)))), "{refused:?}");
    }
    assert_eq!(merge(&mut cluster, (source, version)), Some(Reply::Done));
}

/// Only the latest snapshot sent to a member may prevent log truncation. If older snapshots did so too, the log would
/// grow without limit while that member keeps restarting its download.
#[test]
fn only_latest_snapshot_pins_log() {
    let (mut cluster, leader) = with_slow_snapshot();
    cluster.network.extra_latency_ms = 0;
    let other = "ABC".chars().find(|letter| *letter != leader).unwrap();
    let name = |cluster: &Cluster, letter| cluster.status(letter).unwrap().replica;
    let (from, to) = (name(&cluster, other), name(&cluster, leader));
    let pull = |cluster: &mut Cluster, snapshot| {
        let message = Message::SnapshotPull { snapshot, cursor: None };
        let message = PeerMessage::Replica { envelope: Envelope { from, to, stamp: None, message } };
        cluster.input(leader, Input::Message { from: from.node, message });
        cluster.run(20);
        cluster.status(leader).unwrap().applied
    };
    let kept_from = |cluster: &mut Cluster| {
        let put = cluster.put(leader, "more", "x");
        cluster.run(20);
        assert!(written(cluster, put));
        cluster.flush(leader);
        cluster.run(20);
        cluster.host(leader).disk.recovered().replicas[0].truncated
    };
    let first = pull(&mut cluster, 0);
    assert_eq!(kept_from(&mut cluster), first);
    let pause = cluster.host(leader).config.snapshot_timeout.as_millis() as u64 * 3 / 5;
    cluster.run(pause);
    pull(&mut cluster, 0);
    assert_eq!(kept_from(&mut cluster), first, "a repeated request gets the same snapshot while that is recent");
    cluster.run(pause);
    let second = pull(&mut cluster, 0);
    assert!(second > first);
    assert_eq!(kept_from(&mut cluster), second);
    // Snapshot 7 does not exist, so a request for it does not prevent log truncation.
    pull(&mut cluster, 7);
    assert!(kept_from(&mut cluster) > second);
}

#[test]
fn only_a_confirmed_leader_reports_a_transfer_to_itself_as_done() {
    let mut cluster = Cluster::bootstrap("ABC");
    cluster.quiet = true;
    cluster.run(1500);
    let leader = cluster.leader().unwrap();
    let request = cluster.transfer_leader(leader, leader);
    cluster.run(20);
    assert_eq!(cluster.replies.get(&request), Some(&Reply::Done));

    // The leader learns nothing of the next election.
    cluster.pause(leader, true);
    cluster.network.rules.push(Rule { from: '*', to: leader, group: None, kind: None, fate: Fate::Lost });
    cluster.run(1500);
    cluster.pause(leader, false);
    let request = cluster.transfer_leader(leader, leader);
    cluster.run(3000);
    assert_ne!(cluster.leader().unwrap(), leader);
    let reply = cluster.replies.get(&request);
    assert!(matches!(reply, Some(Reply::Refused(Refused::NotLeader { .. }))), "{reply:?}");
}

#[test]
fn leader_transfer_to_dead_member_fails() {
    let mut cluster = Cluster::bootstrap("ABC");
    cluster.quiet = true;
    cluster.run(1500);
    let leader = cluster.leader().unwrap();
    let dead = "ABC".chars().find(|letter| *letter != leader).unwrap();
    cluster.crash(dead);
    cluster.run(1000);
    let request = cluster.transfer_leader(leader, dead);
    cluster.run(3000);
    let given_up = |reply: &Reply| matches!(reply, Reply::Refused(Refused::GivenUp(_)));
    assert!(cluster.replies.get(&request).is_some_and(given_up), "{:?}", cluster.replies.get(&request));
    assert_eq!(cluster.leader(), Some(leader));
}
