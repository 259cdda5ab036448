//! Whole watches: a watcher's rounds, and the holdback behind it.

use crate::harness::disk::copy_store;
use crate::transactions::coordination::reader::{Reader, describe};
use crate::transactions::fixtures::{add, each, key, lock, put, release};
use crate::transactions::ring::Ring;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::FileFailurePersistence::WithSource;
use scatter_core::entry::EntryKind;
use scatter_core::history::Mark;
use scatter_core::ring::Key;
use scatter_core::scan::Scan;
use scatter_core::txn::{Routes, Transaction};
use scatter_core::types::{ClusterId, Version};
use scatter_core::watch::{
    Change, ChangeKind, Cursor, DeleteCause, Event, EventKind, HeldBudget, Holdback, MAX_HELD_BYTES, Next, Parts,
    SharedFeed, Start, WatchSpec,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

fn spec() -> WatchSpec {
    WatchSpec::new(Scan::all(), false).unwrap().with_whole(true)
}

struct Whole {
    reader: Reader,
    holdback: Holdback,
}

impl Whole {
    fn new(ring: &mut Ring, start: Start, max_bytes: usize) -> Self {
        let holdback = Holdback::new(spec(), &start, max_bytes, Arc::default(), 0);
        Self { holdback, reader: Reader::of(ring, spec(), start) }
    }

    fn live(ring: &mut Ring, max_bytes: usize) -> Self {
        let mut whole = Self::new(ring, Start::Now, max_bytes);
        assert_eq!(whole.read(ring), ["live"]);
        whole
    }

    fn released(&mut self) -> Vec<Arc<Event>> {
        self.reader.events.drain(..).for_each(|event| self.holdback.push(Arc::new(event)));
        std::iter::from_fn(|| self.holdback.pop()).collect()
    }

    /// Runs until all polls wait, and describes the released events.
    fn read(&mut self, ring: &mut Ring) -> Vec<String> {
        self.reader.read(ring);
        self.released().iter().map(|event| describe(event)).collect()
    }
}

/// Commits a transaction under a new version, and leaves its intents.
fn commit(ring: &mut Ring, transaction: Transaction) {
    ring.wall.0 += 1_000;
    let coordinator = ring.begin(transaction);
    ring.drive(coordinator, Ring::deliver).unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig::with_failure_persistence(WithSource("proptest-regressions")))]

    /// Each transaction adds 1 to two keys whose indexes differ by 12. The clock stands still, so versions collide.
    #[test]
    fn published_states_are_whole_and_never_go_back(steps in vec((0..16u8, 0..4usize, 1..24usize), 0..80)) {
        let (mut ring, max_bytes) = (Ring::new(&[2, 13]), [1_000, MAX_HELD_BYTES][steps.len() % 2]);
        let (all, mut locked) = ([0, 1, 2, 3, 12, 13, 14, 15], BTreeSet::new());
        ring.run(each(&all, add(1))).unwrap();
        let mut whole = Whole::new(&mut ring, Start::State, max_bytes);
        let mut events = whole.released();
        for (kind, pair, at) in steps {
            match kind {
                0 => ring.split(&key(at)),
                1 => ring.merge(ring.owner(&key(at)).unwrap()),
                2 => {
                    let cursor = Cursor::clone(&events.last().unwrap().cursor);
                    whole = Whole::new(&mut ring, Start::After(cursor), max_bytes);
                }
                3..5 => {
                    ring.resolve();
                    locked.retain(|_| ring.records().0 > 0);
                }
                5..9 if !locked.contains(&pair) => {
                    locked.insert(pair);
                    let coordinator = ring.begin(each(&[pair, pair + 12], add(1)));
                    ring.drive(coordinator, Ring::deliver).unwrap();
                }
                9 => ring.tick(20),
                _ => _ = whole.reader.step(&mut ring).unwrap(),
            }
            events.extend(whole.released());
        }
        ring.settle();
        for _ in 0..3 {
            whole.reader.read(&mut ring);
            ring.tick(200);
        }
        events.extend(whole.released());
        let (mut copy, mut published) = (BTreeMap::new(), [0; 8]);
        for event in &events {
            for change in &event.changes {
                let number: u32 = str::from_utf8(change.value().unwrap()).unwrap().parse().unwrap();
                copy.insert(change.key.clone(), number);
            }
            if matches!(event.kind, EventKind::Live | EventKind::Whole) {
                let state = all.map(|index| copy[&key(index)]);
                prop_assert_eq!(&state[..4], &state[4..]);
                prop_assert!(state.iter().zip(published).all(|(new, old)| *new >= old));
                published = state;
            }
        }
        prop_assert_eq!(published.map(|number| number.to_string()).to_vec(), ring.values(&all));
    }
}

#[test]
fn transaction_is_held_until_all_its_changes_have_arrived() {
    let mut ring = Ring::new(&[5]);
    let mut whole = Whole::live(&mut ring, MAX_HELD_BYTES);
    commit(&mut ring, each(&[1, 9], put("a")));
    assert!(whole.read(&mut ring).is_empty());
    ring.resolve();
    assert_eq!(whole.read(&mut ring), ["a", "a", "whole"]);
}

#[test]
fn transaction_that_begins_during_a_round_stays_with_its_successors() {
    let mut ring = Ring::new(&[5, 9]);
    let mut whole = Whole::live(&mut ring, MAX_HELD_BYTES);
    // An unrelated intent keeps the round open in the second group, after the first group has finished it.
    ring.send(&lock(1, &[6]));
    commit(&mut ring, each(&[10], put("x")));
    assert!(whole.read(&mut ring).is_empty());
    commit(&mut ring, each(&[1, 7], put("a")));
    commit(&mut ring, each(&[7], put("b")));
    assert!(whole.read(&mut ring).is_empty());
    ring.send(&release(1, &[6]));
    ring.tick(200);
    assert_eq!(whole.read(&mut ring), ["x", "whole"]);
    ring.resolve();
    assert_eq!(whole.read(&mut ring), ["a", "b", "a", "whole"]);
}

#[test]
fn live_waits_for_a_transaction_that_the_listing_has_divided() {
    let mut ring = Ring::new(&[5]);
    let mut whole = Whole::new(&mut ring, Start::State, MAX_HELD_BYTES);
    whole.reader.step(&mut ring).unwrap();
    commit(&mut ring, each(&[1, 9], put("a")));
    assert_eq!(whole.read(&mut ring), ["reset", "a"]);
    ring.resolve();
    assert_eq!(whole.read(&mut ring), ["a", "live"]);
}

#[test]
fn watch_from_now_gets_no_rest_of_an_earlier_transaction() {
    let mut ring = Ring::new(&[5]);
    commit(&mut ring, each(&[1, 9], put("a")));
    let mut whole = Whole::new(&mut ring, Start::Now, MAX_HELD_BYTES);
    assert!(whole.read(&mut ring).is_empty());
    ring.resolve();
    assert_eq!(whole.read(&mut ring), ["live"]);
}

#[test]
fn changes_beyond_the_limit_pass_without_a_whole_state() {
    let mut ring = Ring::new(&[5]);
    let mut whole = Whole::live(&mut ring, 1);
    commit(&mut ring, each(&[1, 9], put("a")));
    assert_eq!(whole.read(&mut ring), ["a"]);
    ring.resolve();
    assert_eq!(whole.read(&mut ring), ["a", "whole"]);
}

#[test]
fn progress_does_not_confirm_a_state_that_is_not_whole() {
    let mut ring = Ring::new(&[5]);
    let mut whole = Whole::live(&mut ring, 1);
    commit(&mut ring, each(&[1, 9], put("a")));
    assert_eq!(whole.read(&mut ring), ["a"]);
    whole.holdback.push(Arc::new(Event::new(EventKind::Progress, Vec::new(), Arc::default())));
    assert!(whole.released().is_empty());
}

/// Returns the released events, of which the first has overtaken a transaction.
fn overtake(ring: &mut Ring, mut whole: Whole) -> Vec<Arc<Event>> {
    commit(ring, each(&[1, 10], put("a")));
    commit(ring, each(&[6, 7], put("x")));
    assert!(whole.read(ring).is_empty());
    ring.resolve();
    whole.reader.read(ring);
    let events = whole.released();
    assert_eq!(describe(&events[0]), "x x");
    events
}

/// Applies the mark of a new leader in every group.
fn elect(ring: &mut Ring) {
    ring.wall.0 += 1_000_000;
    for group in ring.groups() {
        let mark = Mark { slot: ring.state(group).applied.next(), ..Mark::default() };
        ring.append(group, EntryKind::Mark, &mark);
    }
}

/// Resumes from the ID of a cursor, and describes the events.
fn resume(ring: &mut Ring, cursor: &Cursor) -> Vec<String> {
    let cursor = Cursor::decode(&cursor.encode(ClusterId(1), &spec()), ClusterId(1), &spec()).unwrap();
    let mut reader = Reader::new(ring, Scan::all(), Start::After(cursor));
    reader.read(ring);
    reader.events.iter().map(describe).collect()
}

#[test]
fn rollback_of_a_change_that_has_overtaken_others_resets() {
    let mut ring = Ring::new(&[5, 9]);
    ring.wall = Version(1 << 40);
    ring.run(each(&[1, 6, 10], put("old"))).unwrap();
    let (snapshot, mut whole) = (copy_store(&ring.store), Whole::new(&mut ring, Start::Now, MAX_HELD_BYTES));
    whole.reader.read(&mut ring);
    let live = whole.released().remove(0);
    let events = overtake(&mut ring, whole);
    ring.store = snapshot;
    ring.restart();
    elect(&mut ring);
    assert_eq!(resume(&mut ring, &live.cursor), ["live"]);
    for event in events {
        assert_eq!(resume(&mut ring, &event.cursor)[0], "reset");
    }
}

#[test]
fn overtaken_changes_follow_after_an_election() {
    let mut ring = Ring::new(&[5, 9]);
    let whole = Whole::live(&mut ring, MAX_HELD_BYTES);
    let early = overtake(&mut ring, whole).remove(0);
    elect(&mut ring);
    let mut events = resume(&mut ring, &early.cursor);
    events.retain(|event| event != "x");
    assert_eq!(events, ["a", "a", "live"]);
}

#[test]
fn parts_of_changes_that_overtake_others_resume_with_a_reset() {
    let mut ring = Ring::new(&[5, 9]);
    let whole = Whole::live(&mut ring, MAX_HELD_BYTES);
    let early = overtake(&mut ring, whole).remove(0);
    assert_eq!(Parts::new(&early, &early.cursor).unwrap().cursor_after(1), Some(Cursor::default()));
}

/// Returns a holdback that holds all further changes, because no round ends.
fn settling(budget: &Arc<HeldBudget>, flow: u32) -> Holdback {
    let mut holdback = Holdback::new(spec(), &Start::State, MAX_HELD_BYTES, budget.clone(), flow);
    holdback.push(Arc::new(Event::new(EventKind::Live, Vec::new(), Arc::default())));
    holdback
}

/// Returns an event of somewhat more than `count` times 4,000 bytes.
fn deletes(count: usize, cursor: Cursor) -> Arc<Event> {
    let (key, kind) = (Key::new("k".repeat(4_000)).unwrap(), ChangeKind::Deleted { cause: DeleteCause::Request });
    let change = Change { key, version: Version(1), revision: Version(1), kind };
    Arc::new(Event::new(EventKind::Changes, vec![change; count], Arc::new(cursor)))
}

/// Returns a reader of `flow` that holds `event`, or `None` if the reader has overflowed.
fn holding(budget: &Arc<HeldBudget>, flow: u32, event: Arc<Event>) -> Option<Holdback> {
    let mut holdback = settling(budget, flow);
    holdback.push(event);
    holdback.pop().is_none().then_some(holdback)
}

#[test]
fn readers_share_a_budget_that_counts_each_event_once() {
    let (budget, event) = (Arc::new(HeldBudget::new(120_000)), || deletes(10, Cursor::default()));
    let hold = |event| holding(&budget, 0, event);
    let shared = event();
    let mut readers = Vec::from_iter((0..10).map(|_| hold(shared.clone()).unwrap()));
    readers.truncate(1);
    assert!(hold(event()).is_none());
    // A reader that overflows returns its memory, and so does one that is dropped.
    readers[0].push(event());
    assert_eq!(std::iter::from_fn(|| readers[0].pop()).count(), 2);
    (0..2).for_each(|_| assert!(hold(event()).is_some()));
}

#[test]
fn one_user_cannot_make_the_readers_of_another_overflow() {
    let (budget, event) = (Arc::new(HeldBudget::new(1_000_000)), || deletes(10, Cursor::default()));
    let fill = |flow| Vec::from_iter(std::iter::from_fn(|| holding(&budget, flow, event())));
    let alone = fill(2).len();
    let greedy = fill(1);
    assert_eq!(greedy.len(), alone);
    assert!(fill(2).len() >= alone / 2);
}

#[test]
fn event_of_many_users_counts_once_and_returns_its_memory() {
    let (budget, event) = (Arc::new(HeldBudget::new(120_000)), || deletes(10, Cursor::default()));
    for _ in 0..3 {
        let shared = event();
        let mut readers = Vec::from_iter((0..10).map(|flow| holding(&budget, flow, shared.clone()).unwrap()));
        drop(readers.remove(0));
        assert!(holding(&budget, 0, event()).is_none());
    }
}

#[test]
fn cursors_of_many_groups_do_not_overflow() {
    let start = |index: u64| Key::new(format!("p/{index:01000}")).unwrap().position();
    let pieces = (0..128).map(|index| ((start(index), Some(start(index + 1))), Cursor::uniform(Version(index))));
    let (cursor, mut holdback) = (Cursor::concatenated(&Vec::from_iter(pieces)), settling(&Arc::default(), 0));
    (0..8 * 128).for_each(|_| holdback.push(deletes(1, cursor.clone())));
    assert!(holdback.pop().is_none());
}

#[test]
fn rounds_leave_one_poll_per_group_and_do_not_postpone_progress() {
    let mut ring = Ring::new(&[5, 9]);
    let mut whole = Whole::live(&mut ring, MAX_HELD_BYTES);
    for _ in 0..99 {
        ring.tick(50);
        commit(&mut ring, each(&[1], put("a")));
        assert_eq!(whole.read(&mut ring), ["a", "whole"]);
        assert_eq!(ring.watches.polls(), 3);
    }
    ring.tick(5_050);
    assert_eq!(whole.read(&mut ring), ["progress"]);
}

#[test]
fn reader_that_joins_an_idle_feed_gets_its_last_round() {
    let mut ring = Ring::new(&[]);
    let mut shared = Whole::live(&mut ring, MAX_HELD_BYTES).reader;
    let (mut feed, mut holdback) = (SharedFeed::new(Arc::default()), settling(&Arc::default(), 0));
    commit(&mut ring, each(&[1], put("a")));
    assert_eq!(shared.read(&mut ring), ["a", "whole"]);
    // The reader's own watcher has delivered the same change, but has not finished a round.
    let change = Arc::new(shared.events[0].clone());
    holdback.push(change.clone());
    shared.events.drain(..).for_each(|event| feed.push(event));
    feed.trim(0);
    let Next::Event(round) = feed.next(&mut feed.join(&change.cursor).unwrap()) else { panic!("expected the round") };
    holdback.push(round);
    assert!(Arc::ptr_eq(&holdback.pop().unwrap(), &change));
    assert_eq!(holdback.pop().unwrap().kind, EventKind::Live);
}
