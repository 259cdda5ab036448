//! The read gate: lets threads outside the event loop serve linearizable reads without a lock.
//!
//! Each replica's gate holds a *generation*, a *lease deadline*, a *floor* (the read index) and the *applied* slot. A
//! lease read takes five steps:
//!
//! 1. Load the generation and the deadline.
//! 2. Read the clock, and check that the deadline has not passed.
//! 3. Check that the applied slot has reached the floor.
//! 4. Check that the tablet map is still current, pin a view of the store, and read from the view.
//! 5. Check that the generation is unchanged.
//!
//! If a check fails, the read goes through the event loop instead.
//!
//! The result is linearizable even if the reader pauses between any two steps. At step 2, the lease ensures that no
//! other leader has decided anything. The event loop raises the floor *before* any message or reply reveals a slot as
//! decided, so the view contains every such slot. The generation is incremented before the replica replaces its data or
//! gives up its range, so step 5 detects both.
//!
//! The reader may have fetched the tablet map long before step 1, so step 4 checks it again. A lease read waits for the
//! leader's barrier (its first entry) to be applied, and a new map is always published before then. A read without a
//! lease does not wait for a barrier. It is instead rejected while the data is *moving*: from before the data is
//! replaced until the new map is published.

use crate::planted::{Bug, OrBug};
use crate::time::Instant;
use crate::types::Slot;

#[cfg(loom)]
use loom::sync::atomic::{AtomicU64, Ordering};
#[cfg(not(loom))]
use std::sync::atomic::{AtomicU64, Ordering};

/// The generation and lease deadline that a reader loaded in step 1.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadPermit {
    generation: u64,
    deadline: Instant,
}

impl ReadPermit {
    /// Returns true if the lease is still valid (step 2 in the module documentation). `now` must be a clock reading
    /// taken after the request began.
    #[must_use]
    pub fn is_lease_valid(&self, now: Instant) -> bool {
        (now < self.deadline).or_bug(Bug::ReadWithoutLease, || self.deadline != Instant(0))
    }

    /// Returns the remaining duration of the lease.
    #[must_use]
    pub fn remaining(&self, now: Instant) -> std::time::Duration {
        self.deadline.since(now)
    }
}

/// A replica's read gate, which tells any number of reader threads whether they may read. The event loop publishes the
/// lease and the floor (the read index). The applier publishes the applied slot, and closes the gate while it moves,
/// replaces or deletes the replica's data.
#[derive(Debug)]
pub struct ReadGate {
    generation: AtomicU64,
    deadline: AtomicU64,
    floor: AtomicU64,
    applied: AtomicU64,
    fresh: AtomicU64,
    moving: AtomicU64,
}

impl Default for ReadGate {
    fn default() -> Self {
        Self {
            generation: AtomicU64::new(0),
            deadline: AtomicU64::new(0),
            floor: AtomicU64::new(u64::MAX),
            applied: AtomicU64::new(0),
            fresh: AtomicU64::new(0),
            moving: AtomicU64::new(0),
        }
    }
}

impl ReadGate {
    /// Returns a gate that rejects every read, as a placeholder until a replica's real gate is known. An open
    /// placeholder would be unsafe: the applier closes only the real gate before it replaces data, so readers of the
    /// placeholder would not notice the replacement.
    #[must_use]
    pub fn closed() -> Self {
        let gate = Self::default();
        gate.begin_move();
        gate
    }

    /// Loads the generation and the lease deadline (step 1).
    #[must_use]
    pub fn permit(&self) -> ReadPermit {
        let generation = self.generation.load(Ordering::SeqCst);
        ReadPermit { generation, deadline: Instant(self.deadline.load(Ordering::SeqCst)) }
    }

    /// Returns true if the applied slot has reached the floor, which is the read index (step 3 of a lease read).
    #[must_use]
    pub fn has_applied_floor(&self) -> bool {
        let floor = self.floor.load(Ordering::SeqCst);
        self.applied.load(Ordering::SeqCst) >= floor
    }

    /// Returns true if the gate has not been revoked since it issued `permit`, so the read's result may be returned
    /// (step 5 of a lease read).
    #[must_use]
    pub fn confirms(&self, permit: ReadPermit) -> bool {
        (self.generation.load(Ordering::SeqCst) == permit.generation).or_bug(Bug::GenerationNotChecked, || true)
    }

    /// Returns a permit if the lease is valid and the read index is applied (steps 1 to 3 of a lease read).
    #[must_use]
    pub fn admit(&self, clock: impl FnOnce() -> Instant) -> Option<ReadPermit> {
        let permit = self.permit();
        (permit.deadline != Instant(0) && permit.is_lease_valid(clock()) && self.has_applied_floor()).then_some(permit)
    }

    /// Revokes the lease. New lease reads are rejected, and reads in progress fail their final check in `confirms`.
    pub fn revoke(&self) {
        self.deadline.store(0, Ordering::SeqCst);
        self.generation.fetch_add(1, Ordering::SeqCst);
    }

    /// Rejects all reads until [`ReadGate::end_move`]. The applier calls this before it replaces or deletes data.
    pub fn begin_move(&self) {
        self.moving.store(1, Ordering::SeqCst);
        self.revoke();
    }

    /// Allows reads again, after the I/O layer has published the new tablet map.
    pub fn end_move(&self) {
        self.moving.store(0, Ordering::SeqCst);
    }

    /// Returns a permit for a read that needs no lease. Returns `None` while the replica's data is being moved,
    /// replaced or deleted.
    #[must_use]
    pub fn permit_without_lease(&self) -> Option<ReadPermit> {
        let permit = self.permit();
        (self.moving.load(Ordering::SeqCst) == 0).then_some(permit)
    }

    /// Allows lease reads until `deadline`, once the read index `floor` is applied. `floor` must be stored first, so
    /// that a reader that sees the new deadline also sees the new floor.
    pub fn publish(&self, floor: Slot, deadline: Instant) {
        self.floor.store(floor.0, Ordering::SeqCst);
        self.deadline.store(deadline.0, Ordering::SeqCst);
    }

    /// Returns true if every admitted lease read sees all slots up to `slot`.
    #[must_use]
    pub fn covers(&self, slot: Slot) -> bool {
        self.deadline.load(Ordering::SeqCst) == 0 || self.floor.load(Ordering::SeqCst) >= slot.0
    }

    /// Returns true if no lease is published.
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        self.deadline.load(Ordering::SeqCst) == 0
    }

    /// Raises the read index of lease reads to `floor`. The event loop calls this before any message or reply reveals
    /// that the slots up to `floor` are decided.
    pub fn raise_floor(&self, floor: Slot) {
        self.floor.store(floor.0, Ordering::SeqCst);
    }

    /// Returns a time T on the local boot clock such that a new view of the store contains every write that any leader
    /// acknowledged before T. Returns `None` until such a time is first confirmed. See [`crate::paxos`].
    #[must_use]
    pub fn fresh(&self) -> Option<Instant> {
        Some(Instant(self.fresh.load(Ordering::SeqCst))).filter(|at| *at != Instant(0))
    }

    /// Records that every write acknowledged before `at` is applied. The event loop calls this.
    pub fn set_fresh(&self, at: Instant) {
        self.fresh.fetch_max(at.0, Ordering::SeqCst);
    }

    /// Records that new views contain all slots up to `slot`. The applier calls this after writing to the store.
    pub fn set_applied(&self, slot: Slot) {
        self.applied.store(slot.0, Ordering::SeqCst);
    }
}
