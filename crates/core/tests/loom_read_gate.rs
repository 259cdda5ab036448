//! Loom tests of the read gate under all thread interleavings. Run them with `make loom`.
//!
//! The store is modelled as one number. Readers follow the five steps in `group/read_gate.rs`. Each guarantee has one
//! test that checks it, and another that breaks a rule to show that the rule is necessary.
//!
//! A value is *revealed* once a client or another node may know it. The *floor* is the slot that must be applied before
//! a read.

#![cfg(loom)]

use loom::sync::Arc;
use loom::sync::atomic::{AtomicU64, Ordering};
use loom::thread;
use scatter_core::group::read_gate::ReadGate;
use scatter_core::time::Instant;
use scatter_core::types::Slot;

/// The initial slot and value.
const OLD: u64 = 4;
/// The slot and value of the concurrent write.
const NEW: u64 = 5;
/// The value that represents deleted replica data.
const DESTROYED: u64 = 0;
/// The end of the first lease.
const DEADLINE: Instant = Instant(10);

/// A correct or deliberately broken reader.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reader {
    /// Follows all five steps.
    Right,
    /// Skips step 3, which checks that the floor is applied.
    IgnoresFloor,
    /// Skips step 5, which checks that the generation is unchanged.
    TrustsItsFirstGlance,
    /// Uses a clock reading from before the read began.
    LooksAtTheClockEarly,
}

struct World {
    word: ReadGate,
    clock: AtomicU64,
    /// The stored value. It uses release and acquire ordering, the minimum that a real store provides.
    data: AtomicU64,
    /// The newest value that a client or another node may know.
    revealed: AtomicU64,
}

impl World {
    /// Returns a leader that holds a lease, has applied all entries, and has an open read gate.
    fn leading() -> Arc<Self> {
        let world = Self {
            word: ReadGate::default(),
            clock: AtomicU64::new(1),
            data: AtomicU64::new(OLD),
            revealed: AtomicU64::new(OLD),
        };
        world.word.set_applied(Slot(OLD));
        world.word.publish(Slot(OLD), DEADLINE);
        Arc::new(world)
    }

    fn now(&self) -> Instant {
        Instant(self.clock.load(Ordering::SeqCst))
    }

    /// Reads the value. Returns `None` if a check fails.
    fn read(&self, reader: Reader, early: Instant) -> Option<u64> {
        let glance = match reader {
            Reader::IgnoresFloor => Some(self.word.glance()).filter(|glance| glance.holds(self.now()))?,
            Reader::LooksAtTheClockEarly => self.word.admit(|| early)?,
            Reader::Right | Reader::TrustsItsFirstGlance => self.word.admit(|| self.now())?,
        };
        let value = self.data.load(Ordering::Acquire);
        (reader == Reader::TrustsItsFirstGlance || self.word.confirms(glance)).then_some(value)
    }

    /// Checks that a read returns neither destroyed data nor a value older than one revealed before it began.
    fn read_and_check(&self, reader: Reader) {
        let early = self.now();
        let revealed = self.revealed.load(Ordering::SeqCst);
        if let Some(value) = self.read(reader, early) {
            assert_ne!(value, DESTROYED, "read destroyed data");
            assert!(value >= revealed, "read an older value than was revealed");
        }
    }

    /// Applies an entry in the applier's order: first the store, then the applied slot.
    fn apply(&self, slot: u64) {
        self.data.store(slot, Ordering::Release);
        self.word.set_applied(Slot(slot));
    }
}

/// Runs `body` under every interleaving with at most `preemptions` thread preemptions.
fn explore(preemptions: Option<usize>, body: impl Fn() + Send + Sync + 'static) {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = preemptions;
    model.check(body);
}

/// Races a read against the event loop, which reveals a slot before it is applied.
fn reveal(reader: Reader, floor_first: bool) {
    explore(None, move || {
        let world = World::leading();
        let other = world.clone();
        let reading = thread::spawn(move || other.read_and_check(reader));
        if floor_first {
            world.word.raise_floor(Slot(NEW));
            world.revealed.store(NEW, Ordering::SeqCst);
        } else {
            world.revealed.store(NEW, Ordering::SeqCst);
            world.word.raise_floor(Slot(NEW));
        }
        world.apply(NEW);
        reading.join().expect("the reader ends");
    });
}

#[test]
fn a_read_sees_what_was_revealed_before_it_began() {
    reveal(Reader::Right, true);
}

#[test]
#[should_panic(expected = "read an older value than was revealed")]
fn a_floor_raised_after_the_reveal_is_too_late() {
    reveal(Reader::Right, false);
}

#[test]
#[should_panic(expected = "read an older value than was revealed")]
fn a_reader_that_ignores_the_floor_misses_what_was_revealed() {
    reveal(Reader::IgnoresFloor, true);
}

/// Races a read against the deletion of the replica's data.
fn destroy(reader: Reader, withdraw_first: bool) {
    explore(None, move || {
        let world = World::leading();
        let other = world.clone();
        let reading = thread::spawn(move || other.read_and_check(reader));
        if withdraw_first {
            world.word.withdraw();
            world.data.store(DESTROYED, Ordering::Release);
        } else {
            world.data.store(DESTROYED, Ordering::Release);
            world.word.withdraw();
        }
        reading.join().expect("the reader ends");
    });
}

#[test]
fn a_confirmed_read_saw_no_destroyed_data() {
    destroy(Reader::Right, true);
}

#[test]
#[should_panic(expected = "read destroyed data")]
fn without_the_second_look_at_the_generation_destroyed_data_is_read() {
    destroy(Reader::TrustsItsFirstGlance, true);
}

#[test]
#[should_panic(expected = "read destroyed data")]
fn data_destroyed_before_the_word_is_withdrawn_is_read() {
    destroy(Reader::Right, false);
}

/// Races a read against a key range that moves away, is written elsewhere, and returns in a snapshot.
fn give_away_and_take_back(reader: Reader) {
    explore(None, move || {
        let world = World::leading();
        let other = world.clone();
        let reading = thread::spawn(move || other.read_and_check(reader));
        world.word.withdraw();
        world.revealed.store(NEW, Ordering::SeqCst);
        world.data.store(DESTROYED, Ordering::Release);
        world.apply(NEW);
        world.word.publish(Slot(NEW), DEADLINE);
        reading.join().expect("the reader ends");
        assert_eq!(world.read(Reader::Right, Instant(1)), Some(NEW), "the new generation lets readers through");
    });
}

#[test]
fn a_new_generation_is_never_mixed_with_the_old() {
    give_away_and_take_back(Reader::Right);
}

#[test]
#[should_panic(expected = "read destroyed data")]
fn without_the_second_look_at_the_generation_a_new_one_is_mixed_with_the_old() {
    give_away_and_take_back(Reader::TrustsItsFirstGlance);
}

/// Races a read against the end of the lease and a write by another leader.
fn lose_the_lease(reader: Reader) {
    explore(None, move || {
        let world = World::leading();
        let other = world.clone();
        let reading = thread::spawn(move || other.read_and_check(reader));
        world.clock.store(DEADLINE.0, Ordering::SeqCst);
        world.revealed.store(NEW, Ordering::SeqCst);
        reading.join().expect("the reader ends");
    });
}

#[test]
fn a_read_that_began_after_the_lease_ended_is_refused() {
    lose_the_lease(Reader::Right);
}

#[test]
#[should_panic(expected = "read an older value than was revealed")]
fn a_clock_read_before_the_read_began_proves_nothing() {
    lose_the_lease(Reader::LooksAtTheClockEarly);
}

/// While an entry is being applied, a later read must not return an older value than an earlier read.
#[test]
fn reads_one_after_the_other_never_go_back() {
    explore(Some(4), || {
        let world = World::leading();
        let first = world.clone();
        let reading = thread::spawn(move || {
            if let Some(value) = first.read(Reader::Right, Instant(1)) {
                first.revealed.fetch_max(value, Ordering::SeqCst);
            }
        });
        let second = world.clone();
        let reading_next = thread::spawn(move || second.read_and_check(Reader::Right));
        // The event loop raises the floor before it passes entries to the applier.
        world.word.raise_floor(Slot(NEW));
        world.apply(NEW);
        world.word.publish(Slot(NEW), DEADLINE);
        reading.join().expect("the first reader ends");
        reading_next.join().expect("the second reader ends");
    });
}

/// Two readers must both see the revealed value while the applier runs on its own thread.
#[test]
fn two_readers_beside_loop_and_apply_stage() {
    explore(Some(3), || {
        let world = World::leading();
        let readers: Vec<_> = (0..2)
            .map(|_| {
                let other = world.clone();
                thread::spawn(move || other.read_and_check(Reader::Right))
            })
            .collect();
        world.word.raise_floor(Slot(NEW));
        let stage = world.clone();
        let applying = thread::spawn(move || stage.apply(NEW));
        world.revealed.store(NEW, Ordering::SeqCst);
        for reading in readers {
            reading.join().expect("a reader ends");
        }
        applying.join().expect("the stage ends");
    });
}
