//! The rules by which a group applies single commands, including repeated and late ones.

use crate::transactions::fixtures::{add, commit, each, id, key, keys, lock, plain_put, prepare, put, release};
use crate::transactions::ring::{FIRST, Ring, SECOND};
use scatter_core::codec::Encode;
use scatter_core::command::{CommandOutcome, Outcome};
use scatter_core::entry::{DiskSpace, EntryKind};
use scatter_core::group::Limits;
use scatter_core::txn::{Action, TxnCommand, TxnId, TxnOutcome};
use scatter_core::types::{FeatureLevel, Version};

#[test]
fn only_shared_intents_are_compatible() {
    for (first, second) in [(Action::Get, Action::Get), (Action::Get, add(1)), (add(1), Action::Get), (add(1), add(1))]
    {
        let (mut ring, conflicts) = (Ring::new(&[]), first.writes() || second.writes());
        ring.send(&prepare(1, each(&[2], first.clone())));
        assert_eq!(ring.table(FIRST).locked_keys().contains(&key(2)), first.writes());
        assert_eq!(ring.send(&prepare(2, each(&[1, 2], second))) == TxnOutcome::Blocked, conflicts);
        assert_eq!(ring.records().0, if conflicts { 1 } else { 3 }, "a part is locked entirely or not at all");
        assert_eq!(ring.send(&commit(id(3), &[], &[0, 2])), TxnOutcome::Blocked);
        assert_eq!(ring.apply(FIRST, &plain_put(2, "x")), CommandOutcome::Blocked(plain_put(2, "x").to_bytes()));
        assert_eq!(ring.values(&[0, 1, 2]), ["-"; 3]);
    }
}

#[test]
fn late_prepare_is_not_applied_again() {
    let mut ring = Ring::new(&[5]);
    ring.send(&lock(1, &[1]));
    ring.send(&commit(id(1), &[1], &[9]));
    let TxnOutcome::Settled { decision } = ring.send(&TxnCommand::Abort { id: id(1), anchor: key(9) }) else {
        panic!()
    };
    for _ in 0..2 {
        assert!(matches!(ring.send(&lock(1, &[1])), TxnOutcome::Prepared { .. }));
        ring.send(&TxnCommand::Resolve { id: id(1), decision, keys: keys(&[1]) });
        assert_eq!(ring.values(&[1, 9]), ["1", "1"]);
    }
}

#[test]
fn abort_outlasts_its_lane() {
    let mut ring = Ring::limited(&[], Limits { max_lanes: 1, ..Limits::default() });
    let ahead = TxnId { revision: Version(500), ..id(1) };
    assert_eq!(ring.send(&TxnCommand::Abort { id: ahead, anchor: key(9) }), TxnOutcome::Settled { decision: None });
    assert_eq!(ring.send(&commit(ahead, &[1], &[9])), TxnOutcome::Aborted);
    ring.send(&commit(id(2), &[], &[0]));
    assert!(matches!(ring.send(&commit(ahead, &[1], &[9])), TxnOutcome::Stale { .. }));
    assert_eq!(ring.values(&[9]), ["-"]);
}

#[test]
fn old_lanes_expire_from_level_7_and_their_retries_are_not_applied() {
    for (level, min_lanes, revision, is_expired) in [
        (FeatureLevel::INTEGRITY, 1, 700_000_000, true),
        (FeatureLevel::INTEGRITY, 1, 500_000_000, false),
        (FeatureLevel::INTEGRITY, 2, 700_000_000, false),
        (FeatureLevel::RETENTION, 16, 700_000_000, false),
        (FeatureLevel::GROWTH, 16, 700_000_000, true),
        (FeatureLevel::GROWTH, 32, 700_000_000, false),
        (FeatureLevel::SESSIONS, 1, 700_000_000, false),
    ] {
        let mut ring = Ring::with(&[], Limits { min_lanes, ..Limits::default() }, level);
        let first = ring.send(&commit(id(1), &[], &[9]));
        ring.send(&commit(TxnId { revision: Version(revision), ..id(2) }, &[], &[0]));
        let retry = ring.send(&commit(id(1), &[], &[9]));
        assert!(if is_expired { matches!(retry, TxnOutcome::Stale { .. }) } else { retry == first }, "{retry:?}");
        assert_eq!(ring.values(&[9]), ["1"]);
    }
}

#[test]
fn lanes_age_by_the_clock_while_the_revision_leads_it() {
    for (wall, is_expired) in [(500_000_000, false), (1_400_000_000, true)] {
        let mut ring = Ring::limited(&[], Limits { min_lanes: 1, ..Limits::default() });
        let first = ring.send(&commit(id(1), &[], &[9]));
        ring.wall = Version(wall);
        ring.send(&commit(TxnId { revision: Version(2_000_000_000), ..id(2) }, &[], &[0]));
        let retry = ring.send(&commit(id(1), &[], &[9]));
        assert!(if is_expired { matches!(retry, TxnOutcome::Stale { .. }) } else { retry == first }, "{retry:?}");
    }
}

#[test]
fn repeated_commit_keeps_its_outcome_when_ranges_change() {
    let mut ring = Ring::new(&[]);
    let decided = ring.send(&commit(id(1), &[], &[1, 9]));
    ring.split(&key(5));
    assert_eq!(ring.send(&commit(id(1), &[], &[1, 9])), decided);
    assert_eq!(ring.send(&commit(id(2), &[], &[1, 9])), TxnOutcome::Cut { at: 1 });
    ring.merge(SECOND);
    assert_eq!(ring.send(&commit(id(2), &[], &[1, 9])), TxnOutcome::Cut { at: 1 });
    assert_eq!(ring.values(&[1, 9]), ["1", "1"]);
}

#[test]
fn add_sees_the_writes_of_its_batch() {
    let mut ring = Ring::new(&[]);
    ring.apply(FIRST, &plain_put(1, "10"));
    let adds = |client| commit(id(client), &[], &[1]).to_bytes();
    ring.append(FIRST, EntryKind::Commands, &vec![adds(1), plain_put(1, "40").to_bytes(), adds(2), adds(3)]);
    assert_eq!(ring.values(&[1]), ["42"]);
}

#[test]
fn full_group_still_finishes_transactions() {
    let limits = Limits { max_transaction_bytes: 1, ..Limits::default() };
    let mut ring = Ring::limited(&[], limits);
    ring.send(&lock(1, &[1]));
    assert_eq!(ring.send(&lock(2, &[2])), TxnOutcome::Full);
    assert!(matches!(ring.send(&lock(1, &[1])), TxnOutcome::Prepared { .. }));
    ring.send(&commit(id(1), &[1], &[9]));
    ring.resolve();
    ring.send(&lock(2, &[2]));
    assert_eq!(ring.send(&commit(id(2), &[2], &[9])), TxnOutcome::Full);
    ring.send(&commit(id(3), &[], &[3]));
    ring.send(&TxnCommand::Forget { records: vec![(key(9), id(1))] });
    ring.send(&commit(id(2), &[2], &[9]));
    ring.settle();
    assert_eq!(ring.values(&[1, 2, 3, 9]), ["1", "1", "1", "2"]);
}

#[test]
fn malformed_and_early_commands_change_nothing() {
    let mut ring = Ring::with(&[], Limits::default(), FeatureLevel::MEMBER_READS);
    assert_eq!(ring.apply(FIRST, &lock(1, &[1])), Outcome::Malformed);
    ring.append(FIRST, EntryKind::FeatureLevel, &FeatureLevel::TRANSACTIONS);
    let revision = ring.state(FIRST).revision;
    let TxnCommand::Prepare { prepare: mut unsorted } = lock(1, &[1, 2]) else { panic!() };
    unsorted.part.steps.reverse();
    for command in [
        TxnCommand::Prepare { prepare: unsorted },
        lock(1, &[]),
        lock(1, &[1, 1]),
        release(1, &[1; 1_001]),
        commit(TxnId { sequence: 0, ..id(1) }, &[], &[1]),
        commit(TxnId { revision: Version(u64::MAX), ..id(1) }, &[0], &[1]),
    ] {
        assert_eq!(ring.apply(FIRST, &command), Outcome::Malformed, "{command:?}");
    }
    assert_eq!((ring.records(), ring.state(FIRST).revision), ((0, 0), revision));
}

#[test]
fn low_disk_admits_only_commands_that_add_no_values() {
    let admits = |command: TxnCommand| DiskSpace::Removals.admits_command(&command.to_bytes());
    assert!(admits(release(1, &[1])) && admits(TxnCommand::Abort { id: id(1), anchor: key(9) }));
    assert!(admits(prepare(1, each(&[1], Action::Delete))));
    assert!(!admits(prepare(1, each(&[1], put("x")))) && !admits(commit(id(1), &[], &[1])));
}
