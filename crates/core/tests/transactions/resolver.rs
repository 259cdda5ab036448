//! The resolver delivers decisions, and aborts abandoned transactions.

use crate::transactions::fixtures::{commit, each, id, key, lock, prepare};
use crate::transactions::ring::{FIRST, Ring};
use scatter_core::serving::Backlog;
use scatter_core::txn::{Action, TxnCommand, TxnOutcome};
use std::time::Duration;

fn committed() -> Ring {
    let mut ring = Ring::new(&[5]);
    ring.send(&lock(1, &[1, 3]));
    ring.send(&commit(id(1), &[1, 3], &[9]));
    ring
}

/// Reports all new calls as failed, and returns their number.
fn fail_calls(ring: &mut Ring) -> usize {
    let calls = ring.resolver.take_calls();
    calls.iter().for_each(|call| ring.resolver.on_delivery(call.token.expect("a premature `Forget`"), None, ring.now));
    calls.len()
}

#[test]
fn decision_is_delivered_at_once_to_both_halves_of_a_split() {
    let mut ring = committed();
    ring.split(&key(2));
    ring.resolve();
    assert_eq!(ring.values(&[1, 3]), ["1", "1"]);
    ring.settle();
    assert_eq!(ring.resolver.backlog(), Backlog::default());
}

#[test]
fn record_stays_while_its_delivery_is_in_flight_or_fails() {
    let mut ring = committed();
    ring.tick(100);
    assert_eq!(fail_calls(&mut ring), 1);
    ring.tick(100);
    assert_eq!(fail_calls(&mut ring), 0, "a retry is delayed");
    ring.tick(400);
    assert_eq!(fail_calls(&mut ring), 1);
    let backlog =
        Backlog { intents: 2, commit_records: 1, oldest_intent: Duration::from_millis(500), ..Backlog::default() };
    assert_eq!(ring.resolver.backlog(), backlog);
    ring.settle();
    assert_eq!(ring.values(&[1, 3]), ["1", "1"]);
}

#[test]
fn lost_forget_is_repeated() {
    let mut ring = committed();
    ring.resolve();
    ring.tick(100);
    assert_eq!(ring.resolver.take_calls().len(), 1);
    ring.settle();
}

#[test]
fn abandoned_intents_are_aborted_after_their_timeout() {
    let mut ring = Ring::new(&[5]);
    ring.send(&lock(1, &[1, 3]));
    for (millis, intents) in [(100, 2), (900, 2), (100, 0)] {
        ring.tick(millis);
        ring.resolve();
        assert_eq!(ring.records(), (intents, 0));
    }
    assert_eq!(ring.send(&commit(id(1), &[1, 3], &[9])), TxnOutcome::Aborted);
    assert_eq!(ring.values(&[1, 3, 9]), ["-"; 3]);
}

#[test]
fn participant_learns_the_decision_from_its_abort() {
    let mut ring = committed();
    ring.leads = false;
    ring.restart();
    for _ in 0..2 {
        ring.tick(2_000);
        assert_eq!(ring.resolver.take_calls(), [], "a follower sends nothing");
    }
    for seconds in [1, 2] {
        ring.resolver.tick(&ring.applier, |group| group == FIRST, ring.now.after(Duration::from_secs(seconds)));
        ring.resolve();
    }
    assert_eq!(ring.values(&[1, 3]), ["1", "1"]);
}

#[test]
fn calls_are_bounded_and_retries_leave_room_for_new_decisions() {
    let mut ring = Ring::new(&[5]);
    (2..4_099).for_each(|client| _ = ring.send(&prepare(client, each(&[0], Action::Get))));
    ring.tick(100);
    ring.tick(1_000);
    assert_eq!(fail_calls(&mut ring), 4_096);
    ring.tick(500);
    ring.send(&lock(1, &[1]));
    ring.send(&commit(id(1), &[1], &[9]));
    assert_eq!(fail_calls(&mut ring), 64 + 2, "64 repeats, the job that had to wait, and the new decision");
}

#[test]
fn repeats_are_limited_by_their_calls() {
    let mut ring = Ring::new(&[100]);
    for client in 1..=3 {
        let TxnCommand::Commit { mut commit } = commit(id(client), &[], &[200]) else { unreachable!() };
        commit.prepared = (0..70).map(|index| vec![key(index)]).collect();
        ring.send(&TxnCommand::Commit { commit });
    }
    assert_eq!(fail_calls(&mut ring), 3 * 70);
    ring.tick(500);
    assert_eq!(fail_calls(&mut ring), 70);
}
