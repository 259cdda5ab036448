//! Tests of snapshot transfers that are slow or do not fit, and of the writes during a rebuild.

mod releases;
mod windows;

use crate::harness::network::{Fate, Rule};
use crate::harness::{Cluster, address, config, shipped_level};
use scatter_core::command::Outcome;
use scatter_core::effects::{ApplierTask, Refused, Reply};
use scatter_core::node::{RebuildStatus, Shortage};
use scatter_core::ops::admin::AdminOperation;
use scatter_core::ring::Key;
use scatter_core::rng::Rng;
use scatter_core::store::{Read, Visit};
use scatter_core::types::FeatureLevel;
use scatter_core::{Config, Input};

/// The approximate size of the data that [`filled`] writes.
const SIZE: u64 = 40_000;

fn key(name: &str) -> Key {
    Key::new(name.as_bytes().to_vec()).unwrap()
}

fn random(seed: u64) -> String {
    let mut rng = Rng::new(seed);
    (0..1000).map(|_| char::from(b'0' + (rng.next() % 64) as u8)).collect()
}

/// Returns a cluster in which `A` leads `B` and `C`, and `D` is spare. The group has the keys `p/10` to `p/49`.
fn filled(value: fn(u64) -> String) -> Cluster {
    filled_at(shipped_level(), 4000, value)
}

/// Returns settings with which a flush truncates nearly the whole log.
fn short_log(letter: char) -> Config {
    Config { log_memory_bytes: 0, log_retain_slots: 2, ..config(letter) }
}

fn filled_at(feature_level: FeatureLevel, snapshot_chunk_bytes: usize, value: fn(u64) -> String) -> Cluster {
    let mut cluster = Cluster::empty();
    for letter in "ABCD".chars() {
        let small = Config { feature_level, snapshot_chunk_bytes, ..short_log(letter) };
        cluster.add(letter, address(letter), if letter == 'D' { "" } else { "ABC" }, "ABC", small);
        cluster.start(letter);
    }
    cluster.run(3000);
    write(&mut cluster, 10..50, value);
    "ABC".chars().for_each(|letter| cluster.flush(letter));
    cluster.run(100);
    cluster.trace.clear();
    cluster
}

fn write(cluster: &mut Cluster, keys: std::ops::Range<u64>, value: fn(u64) -> String) {
    for number in keys {
        let put = cluster.put('A', &format!("p/{number}"), &value(number));
        cluster.run(10);
        let is_written = matches!(cluster.outcomes.get(&put), Some(Outcome::Written { .. }));
        assert!(is_written, "p/{number}: {:?}", cluster.replies.get(&put));
    }
    cluster.run(100);
}

/// Destroys a value on node `C`.
fn damage(cluster: &mut Cluster, name: &str) {
    damage_on(cluster, 'C', name);
}

fn damage_on(cluster: &mut Cluster, letter: char, name: &str) {
    let (store, mut found) = (cluster.host(letter).store.clone(), Vec::new());
    let mut visit = |stored: &[u8], _: &[u8]| {
        found.extend(stored.ends_with(&key(name).position().0).then(|| stored.to_vec()));
        Visit::Continue
    };
    // After earlier damage, the scan visits all keys and then fails.
    let _ = store.scan(b"T", b"U", &mut visit);
    let lost = found.pop().unwrap();
    store.lose((lost.clone(), [lost, vec![0]].concat()));
    for input in cluster.process(letter).applier.review_quarantines().inputs {
        cluster.input(letter, input);
    }
}

fn hold_chunks(cluster: &mut Cluster) {
    let kind = Some("SnapshotChunk".to_owned());
    cluster.network.rules.push(Rule { from: 'A', to: 'C', group: None, kind, fate: Fate::Held });
}

fn release_chunks(cluster: &mut Cluster) {
    cluster.network.release(cluster.now_ms, 'A', 'C');
}

/// Lets one round of chunks through.
fn pass_chunks(cluster: &mut Cluster) {
    release_chunks(cluster);
    hold_chunks(cluster);
    cluster.run(10);
}

fn set_spare(cluster: &mut Cluster, letter: char, bytes: u64) {
    cluster.process(letter).node.note_spare_bytes(Some(bytes));
}

fn shortages(cluster: &mut Cluster, letter: char) -> Vec<Shortage> {
    let now = cluster.clock(letter).instant;
    cluster.process(letter).node.shortages(now).collect()
}

fn rebuild(cluster: &Cluster) -> Option<RebuildStatus> {
    cluster.status('C').unwrap().rebuild
}

fn chunks_sent(cluster: &Cluster) -> usize {
    cluster.trace.iter().filter(|line| line.contains("SnapshotChunk")).count()
}

fn assert_current(cluster: &mut Cluster, keys: std::ops::Range<u64>) {
    assert_eq!((rebuild(cluster), cluster.status('C').unwrap().applied), (None, cluster.status('A').unwrap().applied));
    let group = cluster.group();
    for number in keys {
        let found = cluster.process('C').applier.read(group, &key(&format!("p/{number}"))).unwrap();
        assert_eq!(found.unwrap().value, random(number));
    }
}

/// Returns a cluster in which `C` is paused, and waits for the first chunk of its rebuild.
fn rebuilding() -> Cluster {
    let mut cluster = filled(random);
    hold_chunks(&mut cluster);
    damage(&mut cluster, "p/10");
    cluster.run(1000);
    assert_eq!(rebuild(&cluster), Some(RebuildStatus::Running));
    cluster
}

#[test]
fn rebuilding_replica_acknowledges_writes_and_reads_them_back() {
    let mut cluster = rebuilding();
    cluster.crash('B');
    cluster.input('C', Input::Congested { congested: true });
    write(&mut cluster, 50..90, random);
    assert_eq!(cluster.process('C').applier.stalled_bytes(), 0);
    release_chunks(&mut cluster);
    cluster.run(1000);
    assert_current(&mut cluster, 10..90);
    assert!(cluster.host('C').entries_read >= 35, "the entries stayed in memory");
}

#[test]
fn only_good_copy_gets_truncated_entries_from_a_quarantined_follower() {
    let mut cluster = filled(random);
    cluster.crash('C');
    write(&mut cluster, 50..60, random);
    let written = cluster.status('A').unwrap().applied;
    // Only `A` truncates its log, and only `A` can win an election.
    cluster.flush('A');
    cluster.run(100);
    for from in "BC".chars() {
        let kind = Some("PreVote".to_owned());
        cluster.network.rules.push(Rule { from, to: '*', group: None, kind, fate: Fate::Lost });
    }
    "AB".chars().for_each(|letter| damage_on(&mut cluster, letter, "p/10"));
    cluster.run(100);
    cluster.start('C');
    cluster.run(10_000);
    assert!(cluster.status('C').unwrap().applied >= written, "the good copy has not caught up");
    cluster.network.rules.clear();
    cluster.run(30_000);
    assert!("AB".chars().all(|letter| cluster.status(letter).unwrap().rebuild.is_none()), "the rebuilds have stalled");
    assert_current(&mut cluster, 10..60);
}

#[test]
fn quarantined_leader_hands_over_entries_that_it_cannot_decide() {
    let mut cluster = Cluster::empty();
    for letter in "ABCDE".chars() {
        cluster.add(letter, address(letter), "ABCDE", "ABCDE", short_log(letter));
        cluster.start(letter);
    }
    cluster.run(3000);
    cluster.crash('C');
    write(&mut cluster, 10..50, random);
    "AB".chars().for_each(|letter| cluster.flush(letter));
    cluster.run(100);
    // The next entry needs `C`, which needs a snapshot.
    "DE".chars().for_each(|letter| cluster.crash(letter));
    cluster.put('A', "p/50", &random(50));
    cluster.run(10);
    damage_on(&mut cluster, 'A', "p/10");
    cluster.start('C');
    // A leader without decisions steps down by itself only after more than 7 s.
    cluster.run(7000);
    assert_eq!(cluster.leader(), Some('B'));
    cluster.run(30_000);
    assert_eq!(cluster.status('A').unwrap().rebuild, None);
    assert_current(&mut cluster, 10..51);
}

#[test]
fn entries_stay_in_memory_until_they_are_durably_decided() {
    let mut cluster = rebuilding();
    cluster.hold_fsync('C', true);
    write(&mut cluster, 50..60, random);
    release_chunks(&mut cluster);
    cluster.run(200);
    assert_current(&mut cluster, 10..60);
}

#[test]
fn restart_leaves_the_backlog_on_disk_but_learns_its_configuration() {
    let mut cluster = rebuilding();
    write(&mut cluster, 50..60, random);
    cluster.change('A', "D", "");
    cluster.run(1000);
    write(&mut cluster, 60..70, random);
    cluster.run(200);
    cluster.crash('C');
    cluster.host('C').startup_bytes = 2000;
    cluster.start('C');
    let (own, leaders) = (cluster.status('C').unwrap(), cluster.status('A').unwrap());
    assert_eq!((own.decided, own.configuration), (leaders.decided, leaders.configuration));
    cluster.run(200);
    assert_current(&mut cluster, 11..70);
    assert!(cluster.host('C').entries_read >= 15, "the entries were loaded at startup");
}

#[test]
fn snapshot_replaces_an_unreadable_backlog() {
    let mut cluster = rebuilding();
    write(&mut cluster, 50..60, random);
    cluster.host('C').is_log_unreadable = true;
    release_chunks(&mut cluster);
    cluster.run(1000);
    assert!(cluster.status('C').unwrap().applied < cluster.status('A').unwrap().applied);
    cluster.run(10_000);
    assert_current(&mut cluster, 10..60);
}

#[test]
fn replica_neither_leads_nor_counts_as_rebuilt_before_its_backlog_is_applied() {
    let mut cluster = rebuilding();
    write(&mut cluster, 50..60, random);
    cluster.host('C').is_log_hung = true;
    release_chunks(&mut cluster);
    cluster.run(1000);
    let group = cluster.group();
    assert!(!cluster.process('C').applier.is_quarantined(group));
    assert_eq!(rebuild(&cluster), Some(RebuildStatus::Running));
    cluster.transfer_leader('A', 'C');
    cluster.run(2000);
    assert!(matches!(cluster.leader(), Some('A' | 'B')));
}

#[test]
fn interrupted_copy_is_not_charged_twice() {
    let mut cluster = rebuilding();
    set_spare(&mut cluster, 'C', SIZE * 5 / 4);
    (0..3).for_each(|_| pass_chunks(&mut cluster));
    set_spare(&mut cluster, 'C', SIZE * 3 / 4);
    assert_eq!(rebuild(&cluster), Some(RebuildStatus::Running));
    cluster.crash('A');
    cluster.start('A');
    release_chunks(&mut cluster);
    cluster.run(20_000);
    assert_eq!(rebuild(&cluster), None);
}

#[test]
fn backlog_leaves_the_space_of_its_copy() {
    for (spare, is_accepted) in [(SIZE * 5 / 4, false), (SIZE * 4, true)] {
        let mut cluster = filled(random);
        cluster.crash('C');
        cluster.host('C').config.log_retain_bytes = 1000;
        cluster.start('C');
        set_spare(&mut cluster, 'C', spare);
        hold_chunks(&mut cluster);
        damage(&mut cluster, "p/10");
        cluster.run(2000);
        pass_chunks(&mut cluster);
        write(&mut cluster, 50..80, random);
        assert_eq!(cluster.status('C').unwrap().decided == cluster.status('A').unwrap().decided, is_accepted);
    }
}

#[test]
fn slow_leader_finishes_its_copy() {
    let mut cluster = rebuilding();
    for _ in 0..16 {
        cluster.run(15_000);
        assert_ne!(rebuild(&cluster), Some(RebuildStatus::Blocked));
        pass_chunks(&mut cluster);
    }
    assert_current(&mut cluster, 10..50);
}

#[test]
fn rebuild_without_chunks_is_blocked() {
    let mut cluster = rebuilding();
    cluster.run(21_000);
    assert_eq!(rebuild(&cluster), Some(RebuildStatus::Blocked));
}

#[test]
fn repeated_requests_are_neither_queued_nor_pinned_again() {
    let mut cluster = filled(random);
    let (group, to, now) = (cluster.group(), cluster.status('C').unwrap().replica, cluster.clock('A').instant);
    let applier = &mut cluster.process('A').applier;
    let mut request = |snapshot, cursor| {
        let task = ApplierTask::ReadSnapshot { group, to, snapshot, cursor, bytes: 4000 };
        applier.prepare_chunk_read(&task, now).unwrap()
    };
    let piece = |input: Input| match input {
        Input::SnapshotRead { piece, .. } => piece,
        other => panic!("{other:?}"),
    };
    let queued = request(0, None);
    assert!(!queued.is_duplicate() && request(0, None).is_duplicate() && request(0, None).is_duplicate());
    let first = piece(queued.read().unwrap());
    drop(queued);
    let again = request(0, None);
    assert!(!again.is_duplicate(), "the reply may have been lost");
    assert_eq!(piece(again.read().unwrap()), first);
    let second = request(first.snapshot, first.after.clone());
    assert!(!second.is_duplicate() && request(first.snapshot, first.after).is_duplicate());
    assert_ne!(piece(request(0, None).read().unwrap()).snapshot, first.snapshot, "a new transfer gets new data");
}

#[test]
fn change_fails_at_once_if_the_learner_has_no_space() {
    let mut cluster = filled(random);
    set_spare(&mut cluster, 'D', SIZE / 2);
    let change = cluster.change('A', "D", "C");
    cluster.run(500);
    let reply = cluster.replies.get(&change);
    assert!(matches!(reply, Some(Reply::Refused(Refused::GivenUp(why))) if why.contains("no disk space")), "{reply:?}");
    assert!(matches!(shortages(&mut cluster, 'D')[..], [Shortage { must_move: false, .. }]));
    set_spare(&mut cluster, 'D', SIZE * 5 / 4);
    let change = cluster.change('A', "D", "C");
    cluster.run(10_000);
    assert_eq!(cluster.replies.get(&change), Some(&Reply::Done));
}

#[test]
fn compressible_copy_needs_less_space() {
    let mut cluster = filled(|_| "x".repeat(1000));
    set_spare(&mut cluster, 'D', SIZE / 2);
    let change = cluster.change('A', "D", "C");
    cluster.run(2000);
    assert_eq!(cluster.replies.get(&change), Some(&Reply::Done));
}

#[test]
fn lagging_voter_without_space_waits_and_then_makes_a_trial() {
    let mut cluster = filled(random);
    cluster.crash('C');
    write(&mut cluster, 50..60, random);
    cluster.flush('A');
    cluster.run(100);
    cluster.start('C');
    set_spare(&mut cluster, 'C', SIZE / 2);
    cluster.run(5000);
    assert!(matches!(shortages(&mut cluster, 'C')[..], [Shortage { must_move: false, .. }]));
    cluster.trace.clear();
    cluster.run(45_000);
    assert_eq!(chunks_sent(&cluster), 0);
    assert!(matches!(shortages(&mut cluster, 'C')[..], [Shortage { must_move: false, .. }]), "it is only an estimate");
    // The spare space never runs out, so the estimate was too high.
    cluster.run(15_000);
    assert_current(&mut cluster, 10..60);
    assert!(chunks_sent(&cluster) > 10 && shortages(&mut cluster, 'C').is_empty());
}

#[test]
fn rebuild_without_space_keeps_the_good_copies_and_can_move() {
    let mut cluster = filled(random);
    set_spare(&mut cluster, 'C', 0);
    damage(&mut cluster, "p/10");
    cluster.run(10_000);
    assert_eq!(rebuild(&cluster), Some(RebuildStatus::NoSpace));
    write(&mut cluster, 50..60, random);
    cluster.flush('C');
    cluster.run(100);
    assert!(cluster.host('C').disk.recovered().replicas[0].entries.len() <= 2, "the log must not grow");
    let shrink = cluster.change('A', "", "AB");
    cluster.run(32_000);
    assert!(matches!(cluster.replies.get(&shrink), Some(Reply::Refused(_))), "{:?}", cluster.replies.get(&shrink));
    assert!(matches!(shortages(&mut cluster, 'C')[..], [Shortage { must_move: true, .. }]));
    let change = cluster.change('A', "D", "C");
    cluster.run(5000);
    assert_eq!(cluster.replies.get(&change), Some(&Reply::Done));
    assert!(shortages(&mut cluster, 'C').iter().all(|shortage| !shortage.must_move));
}

#[test]
fn copy_that_runs_out_of_space_is_deleted_and_waits_for_more() {
    let mut cluster = rebuilding();
    let records = cluster.host('C').store.len();
    set_spare(&mut cluster, 'C', SIZE * 5 / 4);
    pass_chunks(&mut cluster);
    assert!(cluster.host('C').store.len() > records);
    set_spare(&mut cluster, 'C', 0);
    release_chunks(&mut cluster);
    cluster.run(100);
    assert_eq!(cluster.host('C').store.len(), records);
    set_spare(&mut cluster, 'C', SIZE * 5 / 4);
    cluster.run(20_000);
    assert_eq!(rebuild(&cluster), Some(RebuildStatus::NoSpace));
    set_spare(&mut cluster, 'C', SIZE * 2);
    cluster.run(3000);
    assert_current(&mut cluster, 10..50);
}

#[test]
fn copies_that_do_not_fit_together_take_turns() {
    let mut cluster = filled(random);
    cluster.reshape('A', cluster.group(), "split", AdminOperation::Split { at: key("p/30").position() });
    cluster.run(5000);
    set_spare(&mut cluster, 'C', SIZE * 3 / 4);
    hold_chunks(&mut cluster);
    damage(&mut cluster, "p/10");
    damage(&mut cluster, "p/40");
    cluster.run(1000);
    for _ in 0..3 {
        pass_chunks(&mut cluster);
        cluster.run(12_000);
        let found = shortages(&mut cluster, 'C');
        assert!(matches!(found[..], [Shortage { must_move: false, .. }]), "{found:?}");
    }
    release_chunks(&mut cluster);
    cluster.run(5000);
    assert_eq!(Vec::from_iter(cluster.statuses('C').iter().map(|status| status.rebuild)), [None, None]);
}
