//! A key does not expire while it is locked, and locks do not keep it alive.

use crate::harness::shipped_level;
use crate::transactions::fixtures::{add, commit, each, id, key, lock, prepare, release};
use crate::transactions::ring::{FIRST, Ring, SECOND};
use bytes::Bytes;
use scatter_core::Input;
use scatter_core::codec::Decode;
use scatter_core::effects::ApplierTask;
use scatter_core::entry::EntryKind;
use scatter_core::group::{Expiry, ExpiryList, Limits};
use scatter_core::txn::{Action, OpResult, Routes, TxnOutcome};
use scatter_core::types::{FeatureLevel, GroupId};

/// Returns a ring in which key 1 has the value 5 and a TTL of one second.
fn with_ttl() -> Ring {
    with_ttl_at(shipped_level())
}

fn with_ttl_at(level: FeatureLevel) -> Ring {
    let mut ring = Ring::with(&[5], Limits::default(), level);
    ring.run(each(&[1], Action::Add { by: 5, ttl_ms: Some(1_000) })).unwrap();
    ring
}

pub(super) fn advance(ring: &mut Ring, millis: u64) {
    for group in ring.groups() {
        ring.try_append(group, EntryKind::Noop, millis * 1_000, Bytes::new()).unwrap();
    }
}

/// Returns the body of the `Expire` entry that the leader would propose.
fn due(ring: &mut Ring, group: GroupId) -> Bytes {
    let task = ApplierTask::Expired { group, due: ring.state(group).log_time };
    let Input::Expired { list: ExpiryList { body, .. }, .. } =
        ring.applier.execute(&task, ring.now).unwrap().inputs.remove(0)
    else {
        panic!()
    };
    body
}

pub(super) fn expire(ring: &mut Ring) {
    for group in ring.groups() {
        let body = due(ring, group);
        ring.try_append(group, EntryKind::Expire, 0, body).unwrap();
    }
}

#[test]
fn locked_key_expires_after_its_release() {
    let changes: [fn(&mut Ring); 5] =
        [|_| {}, Ring::restart, |ring| ring.split(&key(1)), |ring| ring.merge(FIRST), |ring| ring.merge(SECOND)];
    for change in changes {
        let mut ring = with_ttl();
        ring.send(&prepare(1, each(&[1], Action::Get)));
        ring.send(&lock(2, &[2]));
        advance(&mut ring, 2_000);
        expire(&mut ring);
        change(&mut ring);
        expire(&mut ring);
        assert_eq!(ring.values(&[1]), ["5"]);
        assert_eq!(ring.machine(ring.owner(&key(1)).unwrap()).next_expiry(), None, "the leader would keep scanning");
        ring.send(&release(1, &[1]));
        expire(&mut ring);
        assert_eq!(ring.values(&[1]), ["-"]);
    }
}

#[test]
fn proposed_expiry_skips_a_key_that_was_locked_meanwhile() {
    let mut ring = with_ttl();
    advance(&mut ring, 1_000);
    let body = due(&mut ring, FIRST);
    ring.send(&lock(1, &[1]));
    ring.try_append(FIRST, EntryKind::Expire, 1_000_000, body).unwrap();
    ring.send(&commit(id(1), &[1], &[9]));
    ring.settle();
    assert_eq!(ring.values(&[1]), ["6"]);
    expire(&mut ring);
    assert_eq!(ring.values(&[1]), ["-"], "an add keeps the deadline");
}

#[test]
fn proposed_expiry_judges_a_rewritten_key_by_its_current_deadline() {
    for (level, write, left) in [
        (shipped_level(), add(1), "-"),
        (shipped_level(), Action::Put { value: "7".into(), ttl_ms: Some(1) }, "7"),
        (FeatureLevel::SESSIONS, add(1), "6"),
    ] {
        let mut ring = with_ttl_at(level);
        advance(&mut ring, 1_250);
        let body = due(&mut ring, FIRST);
        ring.run(each(&[1], write)).unwrap();
        ring.try_append(FIRST, EntryKind::Expire, 100_000, body).unwrap();
        assert_eq!(ring.values(&[1]), [left]);
    }
}

#[test]
fn overlapping_readers_do_not_keep_a_key_alive() {
    let (mut ring, reader) = (with_ttl(), |client| prepare(client, each(&[1], Action::Get)));
    ring.send(&reader(1));
    advance(&mut ring, 2_000);
    assert_eq!(ring.send(&reader(2)), TxnOutcome::Blocked);
    ring.send(&release(1, &[1]));
    let TxnOutcome::Prepared { vote, .. } = ring.send(&reader(2)) else { panic!() };
    assert_eq!(vote.then.results, [(0, OpResult::Got { row: None })]);
    ring.settle();
}

/// The batch spans two groups, so the first writes its keys in a `Resolve` and the second in the `Commit`.
#[test]
fn single_key_passes_an_earlier_batch_from_level_10() {
    let changes: [fn(&mut Ring); 4] = [|_| {}, Ring::restart, |ring| ring.split(&key(95)), |ring| ring.merge(SECOND)];
    for (level, passes) in [(FeatureLevel::HISTORY, true), (FeatureLevel::GROWTH, false)] {
        for change in changes {
            let mut ring = Ring::with(&[50], Limits::default(), level);
            let put = |ttl_ms| Action::Put { value: "v".into(), ttl_ms: Some(ttl_ms) };
            let all = Vec::from_iter(0..100);
            ring.run(each(&all, put(1_000))).unwrap();
            ring.settle();
            for single in [40, 90] {
                ring.run(each(&[single], put(2_000))).unwrap();
            }
            change(&mut ring);
            advance(&mut ring, 3_000);
            ring.audit();
            for single in [key(40), key(90)] {
                let group = ring.owner(&single).unwrap();
                let listed = Vec::<Expiry>::from_all(due(&mut ring, group)).unwrap();
                let place = listed.iter().position(|it| matches!(it, Expiry::Key { key, .. } if *key == single));
                assert_eq!(place.unwrap() < 4, passes, "{place:?}");
            }
            expire(&mut ring);
            ring.audit();
            assert_eq!(ring.values(&all), ["-"; 100]);
        }
    }
}

/// A client may write a row back with the TTL that it has read, and zero is not a valid TTL.
#[test]
fn remaining_ttl_is_at_least_one_as_in_a_scan() {
    let mut ring = with_ttl();
    for remaining in [400, 1] {
        advance(&mut ring, 600);
        let result = ring.run(each(&[1], Action::Get)).unwrap().results.remove(0);
        let OpResult::Got { row: Some(row) } = result else { panic!() };
        assert_eq!(row.ttl_ms, Some(remaining));
    }
}
