//! Loom tests of the read gate under all thread interleavings. Run them with `make loom`.
//!
//! The store is modelled as one number. Readers follow the five steps in `group/read_gate.rs`. Each guarantee has one
//! test that checks it, and another that breaks a rule to show that the rule is necessary.
//!
//! A value is *revealed* once a client or another node may know it. The *floor* is the slot that must be applied before
//! a read.

#![cfg(loom)]

use loom::sync::atomic::{AtomicU64, Ordering};
use loom::thread;
use scatter_core::group::read_gate::ReadGate;
use scatter_core::time::Instant;
use scatter_core::types::Slot;
// Loom's own `Arc` aborts the process if a failed model drops it, and several of these models must fail.
use std::sync::Arc;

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
    Correct,
    /// Skips step 3 of a lease read, which checks that the applied slot has reached the read index (the floor).
    IgnoresFloor,
    /// Skips step 5 of a lease read, which checks the gate's generation to detect that the data was replaced or given
    /// away during the read.
    SkipsGenerationCheck,
    /// Uses a clock reading from before the read began.
    ReadsClockEarly,
}

struct World {
    gate: ReadGate,
    clock: AtomicU64,
    /// The stored value. It uses release and acquire ordering, the minimum that a real store provides.
    data: AtomicU64,
    /// The newest value that a client or another node may know.
    revealed: AtomicU64,
}

impl World {
    /// Returns a leader that holds a lease and has applied all entries, so that its `ReadGate` permits reads.
    fn leading() -> Arc<Self> {
        let world = Self {
            gate: ReadGate::default(),
            clock: AtomicU64::new(1),
            data: AtomicU64::new(OLD),
            revealed: AtomicU64::new(OLD),
        };
        world.gate.set_applied(Slot(OLD));
        world.gate.publish(Slot(OLD), DEADLINE);
        Arc::new(world)
    }

    fn now(&self) -> Instant {
        Instant(self.clock.load(Ordering::SeqCst))
    }

    /// Reads the value. Returns `None` if a check fails.
    fn read(&self, reader: Reader, early: Instant) -> Option<u64> {
        let permit = match reader {
            Reader::IgnoresFloor => Some(self.gate.permit()).filter(|permit| permit.is_lease_valid(self.now()))?,
            Reader::ReadsClockEarly => self.gate.admit(|| early)?,
            Reader::Correct | Reader::SkipsGenerationCheck => self.gate.admit(|| self.now())?,
        };
        let value = self.data.load(Ordering::Acquire);
        (reader == Reader::SkipsGenerationCheck || self.gate.confirms(permit)).then_some(value)
    }

    /// Checks that a read does not return data of a deleted replica. The result must also be at least as new as every
    /// value that a client or another node could have known before the read began.
    fn read_and_check(&self, reader: Reader) {
        let early = self.now();
        let revealed = self.revealed.load(Ordering::SeqCst);
        if let Some(value) = self.read(reader, early) {
            assert_ne!(value, DESTROYED, "read destroyed data");
            assert!(value >= revealed, "read an older value than was revealed");
        }
    }

    /// Applies an entry in the same order as the real applier: it writes to the store, and then publishes the applied
    /// slot.
    fn apply(&self, slot: u64) {
        self.data.store(slot, Ordering::Release);
        self.gate.set_applied(Slot(slot));
    }
}

/// Runs `body` under every interleaving with at most `preemptions` thread preemptions.
fn explore(preemptions: Option<usize>, body: impl Fn() + Send + Sync + 'static) {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = preemptions;
    model.check(body);
}

/// Races a read against the event loop, which announces a slot as decided before that slot is applied.
fn reveal(reader: Reader, floor_first: bool) {
    explore(None, move || {
        let world = World::leading();
        let other = world.clone();
        let reading = thread::spawn(move || other.read_and_check(reader));
        if floor_first {
            world.gate.raise_floor(Slot(NEW));
            world.revealed.store(NEW, Ordering::SeqCst);
        } else {
            world.revealed.store(NEW, Ordering::SeqCst);
            world.gate.raise_floor(Slot(NEW));
        }
        world.apply(NEW);
        reading.join().expect("the reader does not panic");
    });
}

#[test]
fn read_sees_revealed_value() {
    reveal(Reader::Correct, true);
}

#[test]
#[should_panic(expected = "read an older value than was revealed")]
fn late_floor_allows_stale_read() {
    reveal(Reader::Correct, false);
}

#[test]
#[should_panic(expected = "read an older value than was revealed")]
fn ignoring_floor_allows_stale_read() {
    reveal(Reader::IgnoresFloor, true);
}

/// Races a read against the deletion of the replica's data.
fn destroy(reader: Reader, withdraw_first: bool) {
    explore(None, move || {
        let world = World::leading();
        let other = world.clone();
        let reading = thread::spawn(move || other.read_and_check(reader));
        if withdraw_first {
            world.gate.revoke();
            world.data.store(DESTROYED, Ordering::Release);
        } else {
            world.data.store(DESTROYED, Ordering::Release);
            world.gate.revoke();
        }
        reading.join().expect("the reader does not panic");
    });
}

#[test]
fn confirmed_read_never_sees_destroyed_data() {
    destroy(Reader::Correct, true);
}

#[test]
#[should_panic(expected = "read destroyed data")]
fn skipping_generation_check_reads_destroyed_data() {
    destroy(Reader::SkipsGenerationCheck, true);
}

#[test]
#[should_panic(expected = "read destroyed data")]
fn closing_gate_late_exposes_destroyed_data() {
    destroy(Reader::Correct, false);
}

/// Races a read against this sequence: a key range moves away, is written elsewhere, and returns in a snapshot.
fn give_away_and_take_back(reader: Reader) {
    explore(None, move || {
        let world = World::leading();
        let other = world.clone();
        let reading = thread::spawn(move || other.read_and_check(reader));
        world.gate.revoke();
        world.revealed.store(NEW, Ordering::SeqCst);
        world.data.store(DESTROYED, Ordering::Release);
        world.apply(NEW);
        world.gate.publish(Slot(NEW), DEADLINE);
        reading.join().expect("the reader does not panic");
        assert_eq!(world.read(Reader::Correct, Instant(1)), Some(NEW), "the new generation admits reads");
    });
}

#[test]
fn read_never_mixes_generations() {
    give_away_and_take_back(Reader::Correct);
}

#[test]
#[should_panic(expected = "read destroyed data")]
fn skipping_generation_check_mixes_generations() {
    give_away_and_take_back(Reader::SkipsGenerationCheck);
}

/// Races a read against the end of the lease and a write by another leader.
fn lose_the_lease(reader: Reader) {
    explore(None, move || {
        let world = World::leading();
        let other = world.clone();
        let reading = thread::spawn(move || other.read_and_check(reader));
        world.clock.store(DEADLINE.0, Ordering::SeqCst);
        world.revealed.store(NEW, Ordering::SeqCst);
        reading.join().expect("the reader does not panic");
    });
}

#[test]
fn read_after_lease_expiry_is_rejected() {
    lose_the_lease(Reader::Correct);
}

#[test]
#[should_panic(expected = "read an older value than was revealed")]
fn early_clock_reading_allows_stale_read() {
    lose_the_lease(Reader::ReadsClockEarly);
}

/// While an entry is being applied, a later read must not return an older value than an earlier read.
#[test]
fn sequential_reads_are_monotonic() {
    explore(Some(4), || {
        let world = World::leading();
        let first = world.clone();
        let reading = thread::spawn(move || {
            if let Some(value) = first.read(Reader::Correct, Instant(1)) {
                first.revealed.fetch_max(value, Ordering::SeqCst);
            }
        });
        let second = world.clone();
        let reading_next = thread::spawn(move || second.read_and_check(Reader::Correct));
        // The event loop raises the read index (the floor) before it passes entries to the applier.
        world.gate.raise_floor(Slot(NEW));
        world.apply(NEW);
        world.gate.publish(Slot(NEW), DEADLINE);
        reading.join().expect("the first reader does not panic");
        reading_next.join().expect("the second reader does not panic");
    });
}

/// Two readers race with the applier, which runs on its own thread. Each reader must see a write that was announced as
/// decided before its read began.
#[test]
fn concurrent_readers_see_revealed_value() {
    explore(Some(3), || {
        let world = World::leading();
        let readers: Vec<_> = (0..2)
            .map(|_| {
                let other = world.clone();
                thread::spawn(move || other.read_and_check(Reader::Correct))
            })
            .collect();
        world.gate.raise_floor(Slot(NEW));
        let applier = world.clone();
        let applying = thread::spawn(move || applier.apply(NEW));
        world.revealed.store(NEW, Ordering::SeqCst);
        for reading in readers {
            reading.join().expect("a reader does not panic");
        }
        applying.join().expect("the applier does not panic");
    });
}
