//! The steps of a read outside the event loop. [`crate::group::read_gate`] explains why they are linearizable.
//!
//! A node takes the steps without interruption, and the simulator pauses between them. The caller reads the store
//! itself, so keys, scan pages and the parts of transactions all take the same steps.

use crate::group::read_gate::{ReadGate, ReadPermit};
use crate::group::txn::LockedKeys;
use crate::planted::{Bug, OrBug};
use crate::ring::Key;
use crate::time::Instant;
use crate::types::GroupId;
use std::time::Duration;

/// The replicas that a node has published to its readers.
pub trait ReplicaLookup {
    /// A handle of one replica.
    type Replica;

    /// Returns the replica of `group`.
    fn replica_of(&self, group: GroupId) -> Option<Self::Replica>;

    /// Returns the replica whose range contains `key`.
    fn owner_of(&self, key: &Key) -> Option<Self::Replica>;

    /// Returns the replica at which `key` is read. A confirmed read stays with its group even if the key has moved,
    /// because one group's read index does not cover the writes of another.
    fn replica_for(&self, key: &Key, confirmed_by: Option<GroupId>) -> Option<Self::Replica> {
        match confirmed_by.or_bug(Bug::ReadIndexServesOtherGroup, || None) {
            Some(group) => self.replica_of(group),
            None => self.owner_of(key),
        }
    }
}

/// A reader's view of one replica, which may be outdated.
pub trait ReadContext {
    /// Returns the replica's read gate.
    fn gate(&self) -> &ReadGate;

    /// Returns the keys that transactions have locked for writing.
    fn locked_keys(&self) -> &LockedKeys;

    /// Returns true if the view's tablet map is still the published one.
    fn is_current(&self) -> bool;

    /// Reads the boot clock.
    fn now(&self) -> Instant;
}

/// The reason why a replica may serve a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadBasis {
    /// The leader holds a lease, which the read checks.
    Lease,
    /// The leader was confirmed after the read arrived, and the replica has applied the read index.
    Confirmed,
    /// The client accepts stale data up to this age, or of any age if `None`.
    Stale(Option<Duration>),
}

/// The reason why a read must go to the event loop, the applier or another node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadRejection {
    /// The read's basis does not hold, or the replica's data has moved.
    NotPermitted,
    /// A transaction has locked the key.
    Locked,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    CheckLease,
    CheckFloor,
    CheckView,
    ReadStore,
}

/// One read at one replica. The caller takes steps until the read [is ready](Self::is_ready), reads the store, and
/// returns the result only if [`Self::finish`] succeeds.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaRead {
    basis: ReadBasis,
    permit: ReadPermit,
    fresh: Option<Instant>,
    next: Step,
}

impl ReplicaRead {
    /// Takes the first step, which loads a permit from the gate.
    #[inline]
    pub fn begin(basis: ReadBasis, gate: &ReadGate) -> Result<Self, ReadRejection> {
        if basis == ReadBasis::Lease {
            return Ok(Self { basis, permit: gate.permit(), fresh: None, next: Step::CheckLease });
        }
        let permit = gate.permit_without_lease().ok_or(ReadRejection::NotPermitted)?;
        let fresh = if basis == ReadBasis::Confirmed { None } else { gate.fresh() };
        Ok(Self { basis, permit, fresh, next: Step::CheckView })
    }

    /// Begins a lease read, and checks the lease and the floor at once. Returns `None` if a ReadIndex round is needed.
    pub fn with_lease(gate: &ReadGate, clock: impl FnOnce() -> Instant) -> Option<Self> {
        gate.admit(clock).map(|permit| Self { basis: ReadBasis::Lease, permit, fresh: None, next: Step::CheckView })
    }

    /// Takes the next step. `key` is checked for a lock. It is `None` for a read that has already waited for the lock,
    /// and for pages and parts, which check their locks when they pin the store.
    #[inline]
    pub fn step(mut self, replica: &impl ReadContext, key: Option<&Key>) -> Result<Self, ReadRejection> {
        self.next = match self.next {
            Step::CheckLease => {
                // A replica that has no lease saves the clock reading.
                let has_lease = !self.permit.remaining(Instant(0)).is_zero();
                permit_if(has_lease && self.permit.is_lease_valid(replica.now()))?;
                Step::CheckFloor
            }
            Step::CheckFloor => {
                permit_if(replica.gate().has_applied_floor())?;
                Step::CheckView
            }
            Step::CheckView => {
                permit_if(replica.is_current().or_bug(Bug::TabletsNotChecked, || true))?;
                if key.is_some_and(|key| replica.locked_keys().contains(key)) {
                    self.pass_lock()?;
                }
                Step::ReadStore
            }
            Step::ReadStore => Step::ReadStore,
        };
        Ok(self)
    }

    /// Takes all remaining steps that precede the read of the store.
    #[inline]
    pub fn prepare(mut self, replica: &impl ReadContext, key: Option<&Key>) -> Result<Self, ReadRejection> {
        while !self.is_ready() {
            self = self.step(replica, key)?;
        }
        Ok(self)
    }

    /// Returns true if the caller may read the store.
    #[must_use]
    pub const fn is_ready(&self) -> bool {
        matches!(self.next, Step::ReadStore)
    }

    /// Returns the time up to which a stale read sees all acknowledged writes, if that time is known.
    #[must_use]
    pub const fn fresh(&self) -> Option<Instant> {
        self.fresh
    }

    /// Returns an upper bound on the result's staleness, or `None` if it is unknown. Fails if the client demands less.
    pub fn staleness(&self, clock: impl FnOnce() -> Instant) -> Result<Option<Duration>, ReadRejection> {
        let ReadBasis::Stale(max_age) = self.basis else { return Ok(Some(Duration::ZERO)) };
        let age = self.fresh.map(|at| clock().since(at));
        permit_if(max_age.is_none_or(|max_age| age.is_some_and(|age| age <= max_age)))?;
        Ok(age)
    }

    /// Takes the last step, which checks that the data has not moved during the read. Returns the [`Self::staleness`].
    pub fn finish(self, gate: &ReadGate, clock: impl FnOnce() -> Instant) -> Result<Option<Duration>, ReadRejection> {
        permit_if(gate.confirms(self.permit))?;
        self.staleness(clock)
    }

    /// The staleness of a locked key is unknown, because its transaction may have committed at any time. Only a read
    /// without a bound can therefore continue.
    fn pass_lock(&mut self) -> Result<(), ReadRejection> {
        match self.basis {
            ReadBasis::Lease | ReadBasis::Confirmed => Err(ReadRejection::Locked),
            ReadBasis::Stale(Some(_)) => Err(ReadRejection::Locked).or_bug(Bug::BoundedReadIgnoresIntent, || Ok(())),
            ReadBasis::Stale(None) => {
                self.fresh = None;
                Ok(())
            }
        }
    }
}

const fn permit_if(condition: bool) -> Result<(), ReadRejection> {
    if condition { Ok(()) } else { Err(ReadRejection::NotPermitted) }
}
