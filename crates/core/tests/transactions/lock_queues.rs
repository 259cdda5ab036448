//! The order, timeouts and bounds of the leader's lock queues.

use crate::transactions::fixtures::{commit, each, id, key, lock, plain_put, prepare, release};
use crate::transactions::ring::{FIRST, Ring, SECOND};
use scatter_core::codec::Encode;
use scatter_core::command::CommandOutcome;
use scatter_core::entry::EntryKind;
use scatter_core::serving::{MAX_LOCK_WAITER_BYTES, MAX_LOCK_WAITERS, Wake};
use scatter_core::txn::{Action, MAX_LOCK_WAIT, TxnCommand};
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(1);

/// Returns a ring in which client 0 has locked the given keys.
fn locked(indexes: &[usize]) -> Ring {
    let mut ring = Ring::new(&[8]);
    ring.send(&lock(0, indexes));
    ring
}

pub(super) fn admit(ring: &mut Ring, client: u64, command: &TxnCommand) {
    ring.queues.admit(&ring.applier, FIRST, command.to_bytes(), client, WAIT, ring.now);
}

pub(super) fn park(ring: &mut Ring, client: u64, command: &impl Encode) {
    ring.queues.park(&ring.applier, FIRST, &command.to_bytes(), client, WAIT, ring.now);
}

fn park_read(ring: &mut Ring, client: u64, index: usize) {
    ring.queues.park_read(&ring.applier, FIRST, key(index), client, WAIT, ring.now);
}

/// Applies the woken commands, none of which may be blocked. Returns their clients.
pub(super) fn propose(ring: &mut Ring) -> Vec<u64> {
    let woken = ring.queues.take_woken().into_iter().map(|(group, client, wake)| {
        let Wake::Propose(command) = wake else { panic!("client {client} got {wake:?}") };
        assert!(!matches!(ring.append(group, EntryKind::Commands, &vec![command])[0], CommandOutcome::Blocked(_)));
        client
    });
    woken.collect()
}

fn after_release(ring: &mut Ring, client: u64, indexes: &[usize]) -> Vec<u64> {
    ring.send(&release(client, indexes));
    propose(ring)
}

#[track_caller]
pub(super) fn assert_empty(ring: &Ring) {
    assert_eq!((ring.queues.waiting(), ring.queues.deadline()), (0, None));
}

#[test]
fn writes_go_first_and_prepares_follow_one_by_one() {
    let mut ring = locked(&[1]);
    (1..=3).for_each(|client| admit(&mut ring, client, &lock(client, &[1])));
    park(&mut ring, 4, &plain_put(1, "7"));
    park(&mut ring, 5, &commit(id(5), &[], &[1]));
    assert_eq!(after_release(&mut ring, 0, &[1]), [4, 5, 1]);
    assert_eq!(after_release(&mut ring, 1, &[1]), [2]);
    assert_eq!(after_release(&mut ring, 2, &[1]), [3]);
    assert_empty(&ring);
}

#[test]
fn readers_proceed_together_but_do_not_overtake_a_writer() {
    let (mut ring, reader) = (locked(&[1]), |client| prepare(client, each(&[1], Action::Get)));
    for (client, command) in (1..).zip([reader(1), reader(2), lock(3, &[1]), reader(4)]) {
        admit(&mut ring, client, &command);
    }
    assert_eq!(after_release(&mut ring, 0, &[1]), [1, 2]);
    assert!(after_release(&mut ring, 1, &[1]).is_empty());
    assert_eq!(after_release(&mut ring, 2, &[1]), [3]);
    assert_eq!(after_release(&mut ring, 3, &[1]), [4]);
    assert_empty(&ring);
}

/// A `Commit` that was proposed right behind reader 1 would be blocked, and would lose key 1 to reader 3.
#[test]
fn commit_keeps_its_place_between_readers() {
    let mut ring = locked(&[3, 4]);
    admit(&mut ring, 1, &prepare(1, each(&[1, 3], Action::Get)));
    park(&mut ring, 2, &commit(id(2), &[], &[1, 2]));
    admit(&mut ring, 3, &prepare(3, each(&[1, 4], Action::Get)));
    assert_eq!(after_release(&mut ring, 0, &[3]), [1]);
    assert!(after_release(&mut ring, 0, &[4]).is_empty());
    assert_eq!(after_release(&mut ring, 1, &[1, 3]), [2, 3]);
    assert_empty(&ring);
}

#[test]
fn writer_proceeds_if_the_proposal_of_a_reader_is_lost() {
    let mut ring = Ring::new(&[]);
    admit(&mut ring, 1, &prepare(1, each(&[1], Action::Get)));
    admit(&mut ring, 2, &lock(2, &[1]));
    assert_eq!(ring.queues.take_woken().len(), 1);
    ring.tick(500);
    assert_eq!(propose(&mut ring), [2]);
}

#[test]
fn blocked_prepare_keeps_its_place() {
    let mut ring = Ring::new(&[]);
    (1..=2).for_each(|client| admit(&mut ring, client, &lock(client, &[1])));
    assert_eq!(ring.queues.take_woken().len(), 1);
    ring.send(&lock(0, &[1]));
    park(&mut ring, 1, &lock(1, &[1]));
    assert_eq!(after_release(&mut ring, 0, &[1]), [1]);
}

#[test]
fn abandoned_request_frees_its_reservations() {
    let mut ring = locked(&[2]);
    admit(&mut ring, 1, &lock(1, &[1, 2]));
    admit(&mut ring, 2, &lock(2, &[1]));
    ring.queues.reject_abandoned(&ring.applier, |client| *client == 1, ring.now);
    assert!(matches!(ring.queues.take_woken()[..], [(_, 1, Wake::Rejected), (_, 2, Wake::Propose(_))]));
}

/// Client 1 reaches its second key only after younger requests have queued for that key.
#[test]
fn released_reservation_goes_to_the_oldest_waiter() {
    for oldest in [lock(1, &[1, 2]), commit(id(1), &[], &[1, 2, 3])] {
        let mut ring = locked(&[1, 2]);
        park(&mut ring, 1, &oldest);
        (2..=4).for_each(|client| admit(&mut ring, client, &lock(client, &[2])));
        assert!(after_release(&mut ring, 0, &[1]).is_empty());
        let mut order = after_release(&mut ring, 0, &[2]);
        order.extend(after_release(&mut ring, 2, &[2]));
        assert!(order.iter().take(2).any(|client| *client == 1), "{order:?}");
    }
}

#[test]
fn lock_holder_does_not_wait_for_those_who_wait_for_it() {
    let mut ring = locked(&[1]);
    admit(&mut ring, 1, &lock(1, &[1, 2]));
    admit(&mut ring, 0, &lock(0, &[1]));
    admit(&mut ring, 0, &lock(0, &[2]));
    assert_eq!(propose(&mut ring), [0, 0]);
}

#[test]
fn timeout_and_lost_proposal_free_their_reservations() {
    let mut ring = locked(&[2]);
    admit(&mut ring, 1, &lock(1, &[1, 2]));
    ring.tick(999);
    (2..=3).for_each(|client| admit(&mut ring, client, &lock(client, &[1])));
    assert_eq!(ring.queues.take_woken(), []);
    ring.tick(1);
    assert!(matches!(ring.queues.take_woken()[..], [(_, 1, Wake::Rejected), (_, 2, Wake::Propose(_))]));
    ring.tick(500);
    assert_eq!(propose(&mut ring), [3]);
    assert_empty(&ring);
}

#[test]
fn wait_is_between_zero_and_the_maximum() {
    let mut ring = locked(&[1]);
    for (client, wait) in [(1, Duration::ZERO), (2, 10 * MAX_LOCK_WAIT)] {
        ring.queues.admit(&ring.applier, FIRST, lock(client, &[1]).to_bytes(), client, wait, ring.now);
    }
    assert_eq!(ring.queues.take_woken(), [(FIRST, 1, Wake::Rejected)]);
    assert_eq!(ring.queues.deadline(), Some(ring.now.after(MAX_LOCK_WAIT)));
}

#[test]
fn read_waits_only_for_the_intent_that_it_met() {
    let mut ring = locked(&[1]);
    [1, 2, 9].into_iter().for_each(|index| park_read(&mut ring, index as u64, index));
    assert_eq!(ring.queues.take_woken(), [(FIRST, 2, Wake::Read), (FIRST, 9, Wake::Rejected)]);
    ring.append(FIRST, EntryKind::Commands, &vec![release(0, &[1]).to_bytes(), lock(5, &[1]).to_bytes()]);
    assert_eq!(ring.queues.take_woken(), [(FIRST, 1, Wake::Read)]);
    assert_empty(&ring);
}

#[test]
fn waiters_are_rejected_when_the_leader_or_range_changes() {
    let changes: [fn(&mut Ring); 3] = [
        |ring| ring.queues.on_deposed(FIRST),
        |ring| ring.split(&key(1)),
        |ring| ring.seal(FIRST, SECOND, ring.state(FIRST).range.clone()),
    ];
    for change in changes {
        let mut ring = locked(&[1]);
        park_read(&mut ring, 1, 1);
        admit(&mut ring, 2, &lock(2, &[1]));
        change(&mut ring);
        assert_eq!(ring.queues.take_woken(), [(FIRST, 1, Wake::Rejected), (FIRST, 2, Wake::Rejected)]);
        assert_empty(&ring);
    }
}

#[test]
fn full_queue_rejects_only_requests_that_would_wait() {
    let mut ring = locked(&[1]);
    let large = plain_put(1, vec![0; 1 << 20]);
    for (fitting, write) in
        [(MAX_LOCK_WAITER_BYTES / large.to_bytes().len(), large), (MAX_LOCK_WAITERS, plain_put(1, ""))]
    {
        (0..=fitting).for_each(|client| park(&mut ring, client as u64, &write));
        assert_eq!(ring.queues.take_woken(), [(FIRST, fitting as u64, Wake::Rejected)]);
        admit(&mut ring, 1, &lock(1, &[2]));
        assert_eq!(propose(&mut ring), [1]);
        ring.tick(1_000);
        assert_eq!(ring.queues.take_woken().len(), fitting);
        assert_empty(&ring);
    }
}

#[test]
fn short_keys_count_towards_the_memory_limit() {
    let mut ring = locked(&[1]);
    (0..63).for_each(|client| park(&mut ring, client, &plain_put(1, vec![0; 1 << 20])));
    let wide = lock(1, &(1..1_000).collect::<Vec<_>>());
    assert!(10 * wide.to_bytes().len() < 1 << 19);
    (0..10).for_each(|_| admit(&mut ring, 100, &wide));
    assert_eq!(ring.queues.take_woken().first(), Some(&(FIRST, 100, Wake::Rejected)));
}
