//! Tests of replica checks. The ring's node is voter 1, and the tests supply the reports of the others.

use crate::transactions::fixtures::{key, lock, plain_put};
use crate::transactions::ring::{FIRST, Ring, SECOND};
use bytes::Bytes;
use scatter_core::Input;
use scatter_core::check::{Check, CheckResult, CheckStep, is_due};
use scatter_core::command::{Command, Condition, Operation, Outcome};
use scatter_core::cut::{CutAction, CutCommand};
use scatter_core::effects::ApplierTask;
use scatter_core::entry::EntryKind;
use scatter_core::group::{Configuration, Limits, Member};
use scatter_core::ring::Position;
use scatter_core::store::map::MapStore;
use scatter_core::store::{Batch, Read, Store, Visit};
use scatter_core::time::Instant;
use scatter_core::types::{ConfigurationVersion, FeatureLevel, GroupId, NodeId, Slot};
use std::time::Duration;

fn command(step: CheckStep) -> CutCommand {
    CutCommand { at: Position::first(), action: CutAction::Check { step } }
}

fn three_voters() -> Ring {
    let mut ring = Ring::new(&[]);
    let Configuration { version, members } = ring.state(FIRST).configuration.clone();
    let members = (1..=3).map(|node| Member { node: NodeId(node), ..members[0].clone() }).collect();
    ring.append(FIRST, EntryKind::Configuration, &Configuration { version: version.next(), members });
    ring
}

fn start(ring: &mut Ring) -> Slot {
    ring.apply(FIRST, &command(CheckStep::Start));
    ring.state(FIRST).applied
}

fn report(ring: &mut Ring, slot: Slot, digests: [u128; 3]) {
    for (node, digest) in (1..).map(NodeId).zip(digests) {
        ring.apply(FIRST, &command(CheckStep::Report { group: FIRST, slot, node, digest }));
    }
}

#[test]
fn a_verdict_needs_a_majority_of_all_voters() {
    // 0 stands for a missing report, and 1 for damaged data.
    for (digests, result, diverged) in [
        (&[7, 7, 7][..], CheckResult::Agreed, &[][..]),
        (&[7, 7, 0], CheckResult::Incomplete, &[]),
        (&[7, 8, 7], CheckResult::Diverged, &[2]),
        (&[7, 1, 7], CheckResult::Diverged, &[2]),
        (&[1, 1, 7], CheckResult::Disputed, &[]),
        (&[1], CheckResult::Disputed, &[]),
        (&[7, 8, 0], CheckResult::Disputed, &[]),
        (&[7, 8, 9], CheckResult::Disputed, &[]),
        (&[7, 7, 8, 8], CheckResult::Disputed, &[]),
        (&[7, 7, 8, 0, 0], CheckResult::Disputed, &[]),
        (&[8, 8, 7, 7, 7], CheckResult::Diverged, &[1, 2]),
    ] {
        let digests = (1..).map(NodeId).zip(digests.iter().map(|it| u128::checked_sub(*it, 1))).collect();
        let check = Check { slot: Slot(1), started: Duration::ZERO, configuration: ConfigurationVersion(1), digests };
        assert_eq!((check.result(), &Vec::from_iter(check.diverged().map(|node| node.0))[..]), (result, diverged));
    }
}

#[test]
fn the_digest_covers_every_data_record_at_any_slice_size() {
    let mut ring = three_voters();
    let operation =
        Operation::Put { key: key(1), value: Bytes::new(), ttl_ms: Some(9000), condition: Condition::Always };
    ring.apply(FIRST, &Command { lane: None, idempotency: None, operation });
    ring.apply(FIRST, &plain_put(2, "value"));
    ring.send(&lock(1, &[3]));
    let digest = |slice_bytes| {
        let mut reader = ring.machine(FIRST).state_reader();
        std::iter::repeat_with(|| reader.read(slice_bytes, &mut |_, _, _| {}).map(|_| reader.report()).unwrap())
            .find_map(|report| report)
    };
    let mut keys = Vec::new();
    let mut collect = |key: &[u8], _: &[u8]| {
        keys.push(key.to_vec());
        Visit::Continue
    };
    ring.store.scan(b"T", b"U", &mut collect).unwrap();
    assert_eq!(keys.len(), 4, "two values, a deadline and an intent");
    for key in keys {
        let (before, mut batch) = (digest(1), <MapStore as Store>::Batch::default());
        assert_eq!(before, digest(1 << 20));
        batch.delete(&key);
        ring.store.write(batch).unwrap();
        assert_ne!(before, digest(1));
    }
}

#[test]
fn only_an_outvoted_replica_is_quarantined() {
    let mut ring = three_voters();
    for digests in [[7, 7, 7], [7, 7, 8], [7, 8, 9]] {
        let slot = start(&mut ring);
        report(&mut ring, Slot(slot.0 - 1), [8, 7, 7]);
        report(&mut ring, slot, digests);
        report(&mut ring, slot, [8, 7, 7]);
        assert!(!ring.applier.is_quarantined(FIRST), "{digests:?}");
    }
    let slot = start(&mut ring);
    report(&mut ring, slot, [8, 7, 7]);
    assert_eq!(ring.applier.take_check_work().unwrap().verdicts.len(), 1);
    start(&mut ring);
    assert!(ring.applier.take_check_work().unwrap().digests.is_empty(), "a quarantined replica has no vote");
    let Configuration { version, members } = ring.state(FIRST).configuration.clone();
    let alone = Configuration { version: version.next(), members: members[..1].to_vec() };
    ring.append(FIRST, EntryKind::Configuration, &alone);
    assert!(!ring.applier.is_quarantined(FIRST), "the last copy serves");
}

#[test]
fn the_quarantine_follows_the_data_through_splits_merges_and_restarts() {
    let mut ring = three_voters();
    ring.split(&key(6));
    let slot = start(&mut ring);
    ring.split(&key(3));
    report(&mut ring, slot, [8, 7, 7]);
    ring.restart();
    assert_eq!([FIRST, SECOND, GroupId(3)].map(|group| ring.applier.is_quarantined(group)), [true, false, true]);
    ring.seal(GroupId(3), SECOND, ring.state(GroupId(3)).range.clone());
    ring.end_transfer(GroupId(3), true);
    assert!(ring.applier.is_quarantined(SECOND));
}

#[test]
fn a_rebuild_ends_the_snapshots_of_the_diverged_data() {
    let mut ring = three_voters();
    for index in 1..=5 {
        ring.apply(FIRST, &plain_put(index, "value"));
    }
    let replica = ring.machine(FIRST).name();
    let read = |ring: &mut Ring, snapshot, cursor, bytes| {
        let task = ApplierTask::ReadSnapshot { group: FIRST, to: replica, snapshot, cursor, bytes };
        match ring.applier.execute(&task, Instant(0)).unwrap().inputs.pop() {
            Some(Input::SnapshotRead { piece, .. }) => piece,
            other => panic!("{other:?}"),
        }
    };
    let begun = read(&mut ring, 0, None, 1);
    assert!(begun.after.is_some());
    let slot = start(&mut ring);
    report(&mut ring, slot, [8, 7, 7]);
    let chunk = ring.machine(FIRST).snapshot().chunk(None, 1 << 20).unwrap().unwrap().into_bytes();
    ring.applier
        .execute(&ApplierTask::StoreSnapshot { replica, snapshot: 1, from: replica, chunk }, Instant(0))
        .unwrap();
    assert!(!ring.applier.is_quarantined(FIRST));
    assert_eq!(read(&mut ring, begun.snapshot, begun.after, 1).snapshot, 0);
}

#[test]
fn a_store_with_unconfined_damage_keeps_a_removed_replica() {
    for is_damaged in [false, true] {
        let mut ring = three_voters();
        if is_damaged {
            ring.store.mark_unconfined();
        }
        let replica = ring.machine(FIRST).name();
        ring.applier.execute(&ApplierTask::Destroy { replica }, Instant(0)).unwrap();
        assert_eq!(ring.applier.machine(FIRST).is_some(), is_damaged);
        assert_eq!(ring.applier.is_left_behind(FIRST), is_damaged);
    }
}

#[test]
fn a_check_is_malformed_below_its_level() {
    let mut ring = Ring::with(&[], Limits::default(), FeatureLevel::SESSIONS);
    assert_eq!(ring.apply(FIRST, &command(CheckStep::Start)), Outcome::Malformed);
    assert!(ring.applier.take_check_work().is_none());
}

#[test]
fn each_group_is_due_once_per_interval_at_its_own_time() {
    let ms = Duration::from_millis;
    let due = |group, interval| Vec::from_iter((0..20).filter(|at| is_due(group, ms(interval), ms(*at), ms(at + 1))));
    assert_eq!([due(FIRST, 10), due(GroupId(u64::MAX), 10), due(FIRST, 0)], [vec![8, 18], vec![4, 14], vec![]]);
}
