//! The outcomes of single cut commands.

use super::{ID, at_start, coordinator};
use crate::transactions::fixtures::{commit, each, id, key, lock, plain_put, prepare, put, release};
use crate::transactions::ring::{FIRST, Ring, SECOND};
use scatter_core::codec::Encode;
use scatter_core::command::{CommandOutcome, Outcome};
use scatter_core::cut::{BackupRecord, CutAction, CutOutcome, MAX_CUT_TRANSACTIONS, MAX_FLOOR};
use scatter_core::entry::EntryKind;
use scatter_core::group::{Expiry, Limits};
use scatter_core::ring::{Key, KeyRange};
use scatter_core::txn::{Action, Transaction, TxnCommand};
use scatter_core::types::{FeatureLevel, Version};

#[test]
fn pin_fails_after_any_change_of_data_or_range() {
    fn seal(ring: &mut Ring) {
        ring.seal(FIRST, SECOND, KeyRange { start: key(4).position(), end: key(5).position() });
    }
    let is_pinned_after = |change: fn(&mut Ring)| {
        let mut ring = Ring::new(&[5]);
        ring.run(each(&[0], Action::Add { by: 1, ttl_ms: Some(1) })).unwrap();
        ring.send(&lock(1, &[1]));
        ring.send(&commit(id(1), &[1], &[2]));
        let pin = ring.hold(ID);
        ring.advance_log_time(FIRST, 5_000);
        change(&mut ring);
        let is_pinned = ring.route(&pin).unwrap() != CutOutcome::Changed;
        assert_eq!(ring.open_cuts().contains(&ID), is_pinned);
        is_pinned
    };
    assert!(!is_pinned_after(|ring| _ = ring.apply(FIRST, &plain_put(3, "x"))));
    assert!(!is_pinned_after(|ring| _ = ring.send(&lock(2, &[3]))));
    assert!(!is_pinned_after(|ring| _ = ring.send(&commit(id(2), &[], &[3]))));
    assert!(!is_pinned_after(|ring| _ = ring.send(&release(1, &[1]))));
    assert!(!is_pinned_after(|ring| _ = ring.send(&TxnCommand::Forget { records: vec![(key(2), id(1))] })));
    assert!(!is_pinned_after(|ring| {
        let version = ring.applier.read(FIRST, &key(0)).unwrap().unwrap().version;
        ring.append(FIRST, EntryKind::Expire, &vec![Expiry::Key { key: key(0), version }]);
    }));
    assert!(!is_pinned_after(|ring| ring.split(&key(3))));
    assert!(!is_pinned_after(|ring| ring.merge(FIRST)));
    assert!(!is_pinned_after(|ring| ring.merge(SECOND)));
    assert!(!is_pinned_after(seal));

    assert!(is_pinned_after(Ring::restart));
    assert!(is_pinned_after(|ring| _ = ring.cut(2).unwrap()));
    assert!(is_pinned_after(|ring| _ = ring.apply(FIRST, &plain_put(1, "blocked by the lock"))));
    assert!(is_pinned_after(|ring| {
        seal(ring);
        ring.end_transfer(FIRST, false);
    }));
}

#[test]
fn hold_reports_a_bounded_number_of_transactions() {
    let mut ring = Ring::new(&[]);
    let locks = (0..=MAX_CUT_TRANSACTIONS as u64).map(|client| {
        let then = vec![(Key::new(format!("k{client}")).unwrap(), Action::Delete)];
        prepare(client, Transaction { then, ..Transaction::default() }).to_bytes()
    });
    let mut locks: Vec<_> = locks.collect();
    let (excess, hold) = (locks.split_off(MAX_CUT_TRANSACTIONS), at_start(CutAction::Hold { id: ID, hold_ms: 1 }));
    ring.apply_batch(FIRST, Version(0), &locks);
    assert!(matches!(ring.route(&hold), Some(CutOutcome::Held { writers, .. }) if writers.len() == locks.len()));
    ring.apply_batch(FIRST, Version(0), &excess);
    assert_eq!(ring.route(&hold), Some(CutOutcome::Changed));
}

#[test]
fn command_needs_its_feature_level_and_an_entry_of_its_own() {
    let mut ring = Ring::with(&[], Limits::default(), FeatureLevel::TRANSACTIONS);
    let floor = at_start(CutAction::RaiseFloor { above: Version(100) });
    let malformed = CommandOutcome::from(Outcome::Malformed);
    assert_eq!(ring.apply(FIRST, &floor), malformed);
    ring.append(FIRST, EntryKind::FeatureLevel, &FeatureLevel::CUTS);
    assert_eq!(ring.apply(FIRST, &at_start(CutAction::RaiseFloor { above: MAX_FLOOR.next() })), malformed);
    assert_eq!(ring.append(FIRST, EntryKind::Commands, &vec![floor.to_bytes(); 2]), vec![malformed; 2]);
    assert_eq!(ring.state(FIRST).revision, Version(0));
    ring.apply(FIRST, &floor);
    assert_eq!(ring.state(FIRST).revision, Version(100));
}

#[test]
fn floor_is_durable_never_falls_and_moves_with_the_keys() {
    let mut ring = Ring::new(&[5]);
    for above in [1_000_000, 5].map(Version) {
        ring.route(&at_start(CutAction::RaiseFloor { above })).unwrap();
    }
    ring.restart();
    ring.merge(FIRST);
    ring.run(each(&[1], put("x"))).unwrap();
    assert_eq!(ring.applier.read(SECOND, &key(1)).unwrap().unwrap().version, Version(1_000_001));
}

#[test]
fn cut_version_is_the_highest_revision_or_clock() {
    let mut ring = Ring::new(&[3, 6]);
    ring.apply_batch(SECOND, Version(700), &[plain_put(4, "x").to_bytes()]);
    assert_eq!(ring.cut(1).unwrap().version, Version(700));
    let cut = Ring::new(&[]).complete(coordinator(1), |ring, call| {
        let CommandOutcome::Cut(it) = ring.apply_batch(FIRST, Version(900), &[call.command.to_bytes()]) else {
            panic!()
        };
        Some(*it)
    });
    assert_eq!(cut.unwrap().version, Version(900));
}

#[test]
fn backup_is_dated_by_the_leaders_clock() {
    let mut ring = Ring::new(&[]);
    for (age_ms, time_ms) in [(2_000, 7_000), (u64::MAX, 0)] {
        let record = at_start(CutAction::RecordBackup { age_ms, keys: 3, bytes: 4 });
        ring.apply_batch(FIRST, Version(9_000_000), &[record.to_bytes()]);
        assert_eq!(ring.applier.take_backup_record(), Some(BackupRecord { time_ms, keys: 3, bytes: 4 }));
        assert_eq!(ring.applier.take_backup_record(), None);
    }
}
