//! Intents and commit records follow their keys. `tests/reshaping.rs` checks the same on a lagging node.

use crate::transactions::fixtures::{commit, each, id, key, lock, prepare, release};
use crate::transactions::ring::{FIRST, Ring, SECOND};
use scatter_core::codec::Encode;
use scatter_core::command::Outcome;
use scatter_core::entry::EntryKind;
use scatter_core::group::SnapshotSink;
use scatter_core::ring::KeyRange;
use scatter_core::store::StoreError;
use scatter_core::store::map::{Fault, MapStore};
use scatter_core::txn::{Action, Routes, TxnCommand, TxnOutcome};
use scatter_core::types::TabletId;

/// Returns two groups with one committed but unresolved transaction, and three undecided ones.
fn unfinished() -> Ring {
    let mut ring = Ring::new(&[5]);
    ring.leads = false;
    ring.send(&lock(1, &[1, 3]));
    ring.send(&commit(id(1), &[1, 3], &[9]));
    ring.send(&lock(2, &[7]));
    ring.send(&prepare(4, each(&[4], Action::Get)));
    ring.send(&prepare(3, each(&[4], Action::Get)));
    ring
}

fn between(start: usize, end: usize) -> KeyRange {
    KeyRange { start: key(start).position(), end: key(end).position() }
}

/// Checks that the records are intact after `change`, with and without a restart, and that they can be resolved.
fn assert_survives(change: impl Fn(&mut Ring)) {
    for restarts in [false, true] {
        let mut ring = unfinished();
        change(&mut ring);
        if restarts {
            ring.restart();
        }
        ring.audit();
        assert_eq!(ring.records(), (5, 1));
        for (group, index) in ring.groups().into_iter().flat_map(|group| (0..10).map(move |index| (group, index))) {
            let is_locked = [1, 3, 7].contains(&index) && ring.owner(&key(index)) == Some(group);
            assert_eq!(ring.table(group).locked_keys().contains(&key(index)), is_locked, "key {index} in {group}");
        }
        assert_eq!(ring.send(&lock(5, &[4])), TxnOutcome::Blocked);
        ring.leads = true;
        ring.settle();
        assert_eq!(ring.values(&[1, 3, 7, 9]), ["1", "1", "-", "1"]);
    }
}

#[test]
fn records_survive_splits() {
    (0..=10).for_each(|at| assert_survives(|ring| ring.split(&key(at))));
}

#[test]
fn records_survive_merges() {
    assert_survives(|ring| ring.merge(FIRST));
    assert_survives(|ring| ring.merge(SECOND));
}

#[test]
fn records_survive_committed_and_aborted_repartitions() {
    for (source, target, moving) in [(FIRST, SECOND, between(3, 5)), (SECOND, FIRST, between(5, 10))] {
        for (commits, restarts) in [(false, false), (false, true), (true, false), (true, true)] {
            assert_survives(|ring| {
                ring.seal(source, target, moving.clone());
                if restarts {
                    ring.restart();
                }
                ring.end_transfer(source, commits);
            });
        }
    }
}

#[test]
fn sealed_records_cannot_change() {
    assert_survives(|ring| {
        ring.seal(SECOND, FIRST, between(5, 10));
        assert_eq!(ring.apply(SECOND, &TxnCommand::Abort { id: id(1), anchor: key(9) }), Outcome::NotOwner);
        assert_eq!(ring.send(&release(2, &[10, 7])), TxnOutcome::Resolved { remaining: vec![key(7)] });
        ring.send(&TxnCommand::Forget { records: vec![(key(10), id(8)), (key(9), id(1))] });
        ring.end_transfer(SECOND, true);
    });
}

#[test]
fn snapshot_carries_records() {
    let ring = unfinished();
    for (group, locked, chunk_bytes) in [(FIRST, 1, 1), (SECOND, 7, 1), (SECOND, 7, 1 << 20)] {
        let (original, store) = (ring.machine(group), MapStore::new());
        let mut source = original.snapshot();
        let mut sink = SnapshotSink::begin(store.clone(), original.name(), TabletId(7)).unwrap();
        while !sink.is_done() {
            sink.add(&source.chunk(sink.cursor(), chunk_bytes).unwrap().unwrap()).unwrap();
            sink = SnapshotSink::resume(store.clone(), group).unwrap().unwrap();
        }
        let copy = sink.finish().unwrap();
        assert!(copy.transactions().intents().eq(ring.table(group).intents()));
        assert!(copy.transactions().commit_records().eq(ring.table(group).commit_records()));
        assert!(copy.transactions().locked_keys().contains(&key(locked)));
        assert_eq!(copy.full_fingerprint().unwrap(), original.full_fingerprint().unwrap());
    }
}

#[test]
fn failed_batch_keeps_locks_and_can_be_retried() {
    for fault in [Fault::Writes(StoreError::NoSpace), Fault::All(StoreError::Failed("gone".into()))] {
        let (mut ring, mut reference) = (unfinished(), unfinished());
        let forget = TxnCommand::Forget { records: vec![(key(9), id(1))] };
        let batch =
            [release(2, &[7]), forget, lock(5, &[8]), commit(id(5), &[8], &[9])].map(|it| it.to_bytes()).to_vec();
        let readers = ring.table(SECOND).locked_keys().clone();
        ring.store.set_fault(fault);
        assert!(ring.try_append(SECOND, EntryKind::Commands, 0, batch.to_bytes()).is_err());
        assert!(readers.contains(&key(7)));
        ring.store.set_fault(Fault::None);
        let expected = reference.append(SECOND, EntryKind::Commands, &batch);
        assert_eq!(ring.append(SECOND, EntryKind::Commands, &batch), expected);
        assert!(!readers.contains(&key(7)) && readers.contains(&key(8)));
        let fingerprint = |ring: &Ring| ring.machine(SECOND).full_fingerprint().unwrap();
        assert_eq!(fingerprint(&ring), fingerprint(&reference));
    }
}
