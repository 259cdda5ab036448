//! Applies splits, recoveries and range transfers to a node's state machines, in one store batch.
//!
//! ```text
//! split          parent [a,c) in tablet 4    -->  parent [a,b) and child [b,c), both in tablet 4
//! recovery       lost group [a,c)            -->  child [a,c), minus the ranges that other groups own
//! transfer in    target [a,b), source [b,c)  -->  target [a,c); the source's pieces get a clock offset
//! transfer out   source [b,c)                -->  source [b,x); retains [x,c) until the local target imports it
//! ```
//!
//! No data is copied or rewritten. Only the records that assign tablet pieces to replicas change.

use super::count::half;
use super::lanes::Lanes;
use super::layout::{self, damaged, undecodable};
use super::records::{Frame, Mark, Parted, merged_record, put_records};
use super::release::release;
use super::state_machine::{Applied, Machine};
use super::{GroupState, TabletMap};
use crate::codec::Encode;
use crate::durable::Merger;
use crate::entry::Entry;
use crate::ops::transitions::Reshaped;
use crate::ops::{OperationId, Pending, Surrender, Takeover};
use crate::planted::{self, Bug, OrBug};
use crate::ring::KeyRange;
use crate::store::{Batch, Store, StoreError};
use crate::time::LogTime;
use crate::types::{GroupId, Incarnation, ReplicaName, Slot};
use xxhash_rust::xxh3::xxh3_64;

/// The other local state machines that an entry involves, and the entry's effects on them.
pub struct Beside<'a, S: Store> {
    /// Input: the source of a range transfer into this group.
    pub loser: Option<&'a mut Machine<S>>,
    /// Input: true if a child may be created, because this node has no state of it yet.
    pub bears: bool,
    /// Input: the applied slot of the local target, if any, for a range transfer out of this group.
    pub gainer: Option<Slot>,
    /// Output: the child that the entry created.
    pub born: Option<Machine<S>>,
    /// Output: true if a merge removed the source.
    pub ended: bool,
}

impl<S: Store> Beside<'_, S> {
    /// Returns a value that involves no other state machine.
    #[must_use]
    pub fn nobody() -> Self {
        Self { loser: None, bears: false, gainer: None, born: None, ended: false }
    }
}

/// The in-memory changes to make once the batch is written.
pub(super) struct Change<S: Store> {
    pub(super) tablets: TabletMap,
    parted: Option<Parted>,
    born: Option<Machine<S>>,
    /// True if a merge removes the source.
    ends: bool,
    /// The operation whose range was imported from the source.
    taken: Option<OperationId>,
}

impl<S: Store> Change<S> {
    pub(super) fn parted(&self) -> Option<&Parted> {
        self.parted.as_ref()
    }
}

impl<S: Store> Machine<S> {
    /// Like [`Machine::apply`], for one entry that may also change other local state machines in the same batch.
    pub fn apply_beside(
        &mut self,
        slot: Slot,
        entry: &Entry,
        beside: &mut Beside<'_, S>,
    ) -> Result<Applied, StoreError> {
        self.apply_with(&[(slot, entry.clone())], beside)
    }

    /// Returns the pieces that may be read: the group's range without any sealed part.
    pub fn served(&self) -> TabletMap {
        match self.state().pending.as_ref().and_then(Pending::sealed).or_bug(Bug::SealedRead, || None) {
            Some(sealed) => self.tablets().cut(sealed).1,
            None => self.tablets().clone(),
        }
    }

    /// Returns true if a local target can import the range of `operation`, because it is sealed or retained here.
    pub fn surrenders(&self, operation: OperationId, seal: Slot) -> bool {
        let is_pending = self.state().pending.as_ref().is_some_and(|pending| pending.operation() == operation);
        let is_sealed = is_pending && self.taken_now().is_none() && self.state().applied >= seal;
        let is_retained = self.parted().iter().any(|parted| parted.operation == operation);
        (is_sealed || is_retained).or_bug(Bug::AssembledBeforeSeal, || true)
    }

    /// Returns the name of this node's replica in a newly created group.
    fn sibling(&self, state: &GroupState) -> ReplicaName {
        ReplicaName { group: state.group, incarnation: Incarnation(1), ..self.name() }
    }

    /// Adds the store writes for a range change to `batch`, and returns the in-memory changes.
    pub(super) fn reshape(
        &mut self,
        reshaped: Reshaped,
        beside: &Beside<'_, S>,
        batch: &mut S::Batch,
    ) -> Result<Change<S>, StoreError> {
        match reshaped {
            Reshaped::Born(child) => self.bear(*child, half(self.idempotency_records()), beside, batch),
            Reshaped::Recovered(child) => {
                let mut change = self.bear(*child, self.idempotency_records(), beside, batch)?;
                self.release_rest(&mut change, batch)?;
                Ok(change)
            }
            Reshaped::Gained { operation, takeover, surrender, offset_micros } => {
                self.gain(operation, &takeover, &surrender, offset_micros, beside, batch)
            }
            Reshaped::Lost { operation, moving, committed } => self.lose(operation, &moving, committed, beside, batch),
        }
    }

    /// Creates the child group of a split or recovery. The child gets the pieces in its range, and `records` as its
    /// estimated number of idempotency records.
    fn bear(
        &mut self,
        child: GroupState,
        records: u64,
        beside: &Beside<'_, S>,
        batch: &mut S::Batch,
    ) -> Result<Change<S>, StoreError> {
        let (inside, outside) = self.tablets().cut(&child.range);
        self.set_idempotency_records(self.idempotency_records().wrapping_sub(records));
        let mut born = None;
        // A replica that joined after the split was decided is not a member of the child.
        let name = self.sibling(&child);
        if beside.bears && child.configuration.has(name) {
            let mark = Mark::new(&child, records, xxh3_64(&child.to_bytes()));
            let frame = Frame { name, tablets: inside, parted: Vec::new(), taken: None, state: child };
            put_records(batch, &frame, &mark);
            let no_lanes = Lanes::new();
            let lanes = self.lanes_ref().or_bug(Bug::LanesNotSplit, || &no_lanes).copy(batch, name.group, mark.applied);
            let mut machine = Self::assembled(self.store().clone(), frame, &mark, lanes).with_limits(self.limits());
            machine.set_next_expiry(self.earliest_expiry());
            born = Some(machine);
        } else {
            // The child gets its data from a snapshot, or has no replica on this node.
            self.release_but(&inside, &outside, batch)?;
        }
        Ok(Change { tablets: outside, parted: None, born, ends: false, taken: None })
    }

    /// Releases the pieces that a recovery does not pass to the child, because other groups own their ranges.
    fn release_rest(&self, change: &mut Change<S>, batch: &mut S::Batch) -> Result<(), StoreError> {
        let rest = std::mem::take(&mut change.tablets);
        if rest.0.is_empty() {
            return Ok(());
        }
        let own = Frame { tablets: TabletMap::default(), ..self.frame() }.pieces();
        let born = change.born.as_ref().map(|born| (born.name().group, born.frame().pieces()));
        let born = born.iter().map(|(group, pieces)| (*group, Some(pieces)));
        let changing: Vec<_> = born.chain([(self.name().group, Some(&own))]).collect();
        release(self.store(), batch, &rest, &changing)
    }

    fn gain(
        &mut self,
        operation: OperationId,
        takeover: &Takeover,
        surrender: &Surrender,
        offset_micros: i64,
        beside: &Beside<'_, S>,
        batch: &mut S::Batch,
    ) -> Result<Change<S>, StoreError> {
        let loser = beside.loser.as_deref().ok_or_else(|| damaged("a range transfer has no local source"))?;
        let parted = loser.parted().iter().find(|parted| parted.operation == operation).cloned();
        let pieces = match &parted {
            Some(parted) => parted.tablets.clone(),
            None => loser.tablets().cut(&takeover.moving).0,
        };
        let tablets = self.tablets().clone().join(pieces.shifted(offset_micros));
        let lanes = if takeover.merge { loser.lanes_ref().encode_all() } else { surrender.lanes.clone() };
        if !planted::on(Bug::LanesNotGained) {
            let limits = self.limits();
            let keeps_stamps = self.state().is_corrected();
            let forgotten = self.lanes_mut().gain(lanes, keeps_stamps, &limits);
            let forgotten = forgotten.map_err(undecodable("lanes of a range transfer"))?;
            self.raise_forgotten(forgotten);
        }
        self.set_idempotency_records(self.idempotency_records().wrapping_add(surrender.idempotency_records));
        let theirs = match &parted {
            // The source no longer tracks the deadlines in a retained range, so search from the beginning.
            Some(_) => Some(LogTime(0)),
            None => loser.earliest_expiry().map(|next| LogTime(next.0.saturating_add_signed(offset_micros))),
        };
        self.set_next_expiry(self.next_expiry().into_iter().chain(theirs).min());
        if takeover.merge {
            let (start, end) = layout::replica_span(takeover.loser);
            batch.delete_range(&start, &end);
            let kept = Frame { tablets: tablets.clone(), ..self.frame() }.pieces();
            let changing = [(self.name().group, Some(&kept)), (takeover.loser, None)];
            release(self.store(), batch, &loser.frame().pieces(), &changing)?;
            let merger = Merger { into: operation.coordinator, at: self.state().applied };
            batch.put(&layout::merged_record(takeover.loser), &merged_record(loser.name(), merger));
        } else {
            let mut frame = loser.frame();
            // A retained range belongs to an older operation. Importing it must not overwrite the marker of the pending
            // operation, whose range another local target may have imported already.
            if parted.is_none() {
                frame.taken = Some(operation);
            }
            frame.parted.retain(|parted| parted.operation != operation);
            batch.put(&layout::replica_record(takeover.loser, layout::ReplicaRecord::Frame), &frame.record());
        }
        Ok(Change { tablets, parted: None, born: None, ends: takeover.merge, taken: Some(operation) })
    }

    /// Releases the `released` pieces. The state machine keeps the `kept` pieces and its retained ranges.
    fn release_but(&self, given_up: &TabletMap, kept: &TabletMap, batch: &mut S::Batch) -> Result<(), StoreError> {
        let frame = Frame { tablets: kept.clone(), ..self.frame() };
        release(self.store(), batch, given_up, &[(self.name().group, Some(&frame.pieces()))])
    }

    fn lose(
        &mut self,
        operation: OperationId,
        moving: &KeyRange,
        committed: Slot,
        beside: &Beside<'_, S>,
        batch: &mut S::Batch,
    ) -> Result<Change<S>, StoreError> {
        let (inside, outside) = self.tablets().cut(moving);
        self.set_idempotency_records(self.idempotency_records().wrapping_sub(half(self.idempotency_records())));
        // Retain the pieces for a lagging local target. A target that arrives as a snapshot does not need them.
        let lags = beside.gainer.is_some_and(|applied| applied < committed) && self.taken() != Some(operation);
        if !lags {
            self.release_but(&inside, &outside, batch)?;
        }
        let parted = lags.then_some(Parted { operation, committed, tablets: inside });
        Ok(Change { tablets: outside, parted, born: None, ends: false, taken: None })
    }

    /// Returns the target groups for which a range is retained.
    #[must_use]
    pub fn parted_for(&self) -> Vec<GroupId> {
        self.parted().iter().map(|parted| parted.operation.coordinator).collect()
    }

    /// Returns true if a local target has yet to import a retained range. `applied` gives each target's applied slot.
    pub(crate) fn owes(&self, applied: impl Fn(GroupId) -> Option<Slot>) -> bool {
        self.parted()
            .iter()
            .any(|parted| applied(parted.operation.coordinator).is_some_and(|applied| applied < parted.committed))
    }

    /// Releases the ranges retained for `target` that it no longer needs, after it was removed or installed a snapshot.
    pub(crate) fn discard_parted(&mut self, gainer: GroupId, applied: Option<Slot>) -> Result<(), StoreError> {
        let needed = |parted: &Parted| {
            parted.operation.coordinator != gainer || applied.is_some_and(|applied| applied < parted.committed)
        };
        if self.parted().iter().all(needed) {
            return Ok(());
        }
        let mut frame = self.frame();
        let given_up = frame.pieces();
        frame.parted.retain(needed);
        let kept = frame.pieces();
        let mut batch = S::Batch::default();
        release(self.store(), &mut batch, &given_up, &[(self.name().group, Some(&kept))])?;
        batch.put(&layout::replica_record(self.name().group, layout::ReplicaRecord::Frame), &frame.record());
        self.store().write(batch)?;
        self.keep_parted(needed);
        Ok(())
    }

    /// Makes the in-memory changes after the batch has been written.
    pub(super) fn reshaped(&mut self, change: Change<S>, beside: &mut Beside<'_, S>) {
        self.moved_to(change.tablets);
        self.push_parted(change.parted);
        beside.ended = change.ends;
        if let (Some(operation), Some(loser)) = (change.taken, beside.loser.as_deref_mut()) {
            let was_parted = loser.parted().iter().any(|parted| parted.operation == operation);
            if !was_parted {
                loser.set_taken(operation);
            }
            loser.keep_parted(|parted| parted.operation != operation);
        }
        beside.born = change.born;
    }
}
