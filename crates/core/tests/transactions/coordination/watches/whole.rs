//! Whole watches: a watcher's rounds, and the holdback behind it.

use crate::transactions::coordination::reader::{Reader, describe};
use crate::transactions::fixtures::{add, each, key, lock, put, release};
use crate::transactions::ring::Ring;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::FileFailurePersistence::WithSource;
use scatter_core::scan::Scan;
use scatter_core::txn::{Routes, Transaction};
use scatter_core::watch::{
    Cursor, Event, EventKind, Holdback, MAX_HELD_BYTES, Next, Parts, SharedFeed, Start, WatchSpec,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

struct Whole {
    reader: Reader,
    holdback: Holdback,
}

impl Whole {
    fn new(ring: &mut Ring, start: Start, max_bytes: usize) -> Self {
        let spec = WatchSpec::new(Scan::all(), false).unwrap().with_whole(true);
        Self { holdback: Holdback::new(&start, max_bytes), reader: Reader::of(ring, spec, start) }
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

#[test]
fn parts_of_changes_that_overtake_others_keep_the_cursor() {
    let mut ring = Ring::new(&[5, 9]);
    let mut whole = Whole::live(&mut ring, MAX_HELD_BYTES);
    commit(&mut ring, each(&[1, 10], put("a")));
    commit(&mut ring, each(&[6, 7], put("x")));
    assert!(whole.read(&mut ring).is_empty());
    ring.resolve();
    whole.reader.read(&mut ring);
    let early = whole.released().remove(0);
    assert_eq!(describe(&early), "x x");
    let parts = Parts::new(&early, &Cursor::default()).unwrap();
    assert_eq!(parts.cursor_after(1).as_ref(), Some(&*early.cursor));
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
    let (mut feed, mut holdback) = (SharedFeed::new(Arc::default()), Holdback::new(&Start::State, MAX_HELD_BYTES));
    holdback.push(Arc::new(Event::new(EventKind::Live, Vec::new(), Arc::default())));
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
