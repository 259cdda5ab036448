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

use super::Rule;
use super::count::half;
use super::lanes::Lanes;
use super::layout::{self, corrupt, undecodable};
use super::records::{ApplyState, ReplicaMeta, RetainedRange, merge_marker, put_records};
use super::release::release;
use super::state_machine::{ApplyResult, StateMachine};
use super::{GroupState, TabletMap};
use crate::codec::Encode;
use crate::durable::MergeTarget;
use crate::entry::Entry;
use crate::ops::transitions::RangeChange;
use crate::ops::{OperationId, Pending, RangeTransfer, SealedRange};
use crate::planted::{self, Bug, OrBug};
use crate::ring::KeyRange;
use crate::store::{Batch, Store, StoreError};
use crate::time::LogTime;
use crate::types::{GroupId, Incarnation, ReplicaName, Slot};
use xxhash_rust::xxh3::xxh3_64;

/// The other local state machines that an entry involves, and the entry's effects on them.
pub struct Colocated<'a, S: Store> {
    /// Input: the source of a range transfer into this group.
    pub source: Option<&'a mut StateMachine<S>>,
    /// Input: true if a split or recovery may create the child group's state machine, because this node has no state
    /// for that group yet.
    pub may_create_child: bool,
    /// Input, for a range transfer out of this group: the applied slot of the target replica on this node, if there is
    /// one.
    pub target: Option<Slot>,
    /// Output: the child that the entry created.
    pub created: Option<StateMachine<S>>,
    /// Output: true if the entry committed a merge, which removed the source group's state machine from the store.
    pub source_removed: bool,
}

impl<S: Store> Colocated<'_, S> {
    /// Returns a value that involves no other state machine.
    #[must_use]
    pub fn none() -> Self {
        Self { source: None, may_create_child: false, target: None, created: None, source_removed: false }
    }
}

/// The in-memory changes to make once the batch is written.
pub(super) struct TabletChange<S: Store> {
    pub(super) tablets: TabletMap,
    /// The range whose feed moves to the child or comes from the source. A recovered group starts a new feed.
    feed_range: Option<KeyRange>,
    /// The amount by which this group's log time is ahead of the source's.
    offset_micros: i64,
    retained: Option<RetainedRange>,
    created: Option<StateMachine<S>>,
    /// True if a merge removes the source.
    removes_source: bool,
    /// The range transfer whose range this state machine has just imported. From the source group's point of view, the
    /// range is now exported.
    exported: Option<OperationId>,
}

impl<S: Store> TabletChange<S> {
    pub(super) fn retained(&self) -> Option<&RetainedRange> {
        self.retained.as_ref()
    }
}

impl<S: Store> StateMachine<S> {
    /// Like [`StateMachine::apply`], for one entry that may also change other local state machines in the same batch.
    pub fn apply_colocated(
        &mut self,
        slot: Slot,
        entry: &Entry,
        colocated: &mut Colocated<'_, S>,
    ) -> Result<ApplyResult, StoreError> {
        self.apply_with(&[(slot, entry.clone())], colocated)
    }

    /// Returns the tablet pieces that may be read: the group's range, without any part that is sealed (frozen) for a
    /// range transfer.
    pub fn readable_tablets(&self) -> TabletMap {
        match self.state().pending.as_ref().and_then(Pending::sealed).or_bug(Bug::SealedRead, || None) {
            Some(sealed) => self.tablets().cut(sealed).1,
            None => self.tablets().clone(),
        }
    }

    /// Returns true if this replica can hand the range of the transfer `operation` to the target group's replica on
    /// this node. Either this replica has sealed (frozen) the range and not yet handed it over, or it has kept the
    /// range's data after the transfer committed.
    pub fn can_export(&self, operation: OperationId, seal: Slot) -> bool {
        let is_pending = self.state().pending.as_ref().is_some_and(|pending| pending.operation() == operation);
        let is_sealed = is_pending && self.pending_exported().is_none() && self.state().applied >= seal;
        let is_retained = self.retained().iter().any(|retained| retained.operation == operation);
        (is_sealed || is_retained).or_bug(Bug::ImportBeforeSeal, || true)
    }

    /// Returns the name of this node's replica in a newly created group.
    fn child_name(&self, state: &GroupState) -> ReplicaName {
        ReplicaName { group: state.group, incarnation: Incarnation(1), ..self.name() }
    }

    /// Adds the store writes for a range change to `batch`, and returns the in-memory changes.
    pub(super) fn reshape(
        &mut self,
        reshaped: RangeChange,
        colocated: &Colocated<'_, S>,
        batch: &mut S::Batch,
    ) -> Result<TabletChange<S>, StoreError> {
        match reshaped {
            RangeChange::Split(child) => self.create_child(*child, half(self.idempotency_records()), colocated, batch),
            RangeChange::Recovered(child) => {
                let mut change = self.create_child(*child, self.idempotency_records(), colocated, batch)?;
                self.release_rest(&mut change, batch)?;
                if !planted::on(Bug::RecoveryKeepsFeed) {
                    change.feed_range = None;
                }
                Ok(change)
            }
            RangeChange::Gained { operation, transfer, sealed_range, offset_micros } => {
                self.import_range(operation, &transfer, &sealed_range, offset_micros, colocated, batch)
            }
            RangeChange::Lost { operation, moving, committed } => {
                self.give_up_range(operation, &moving, committed, colocated, batch)
            }
        }
    }

    /// Creates the child group of a split or recovery. The child gets the tablet pieces in its range. `records` is the
    /// estimated number of idempotency records in that range.
    fn create_child(
        &mut self,
        child: GroupState,
        records: u64,
        colocated: &Colocated<'_, S>,
        batch: &mut S::Batch,
    ) -> Result<TabletChange<S>, StoreError> {
        let (inside, outside) = self.tablets().cut(&child.range);
        self.set_idempotency_records(self.idempotency_records().wrapping_sub(records));
        let (mut created, feed_range) = (None, Some(child.range.clone()));
        // A replica that joined after the split was decided is not a member of the child.
        let name = self.child_name(&child);
        if colocated.may_create_child && child.configuration.has(name) {
            let apply_state = ApplyState::new(&child, records, xxh3_64(&child.to_bytes()));
            let transactions = self.transactions().moved(self.store(), self.shared_state(), &child, &inside)?;
            let meta = ReplicaMeta { name, tablets: inside, retained: Vec::new(), exported: None, state: child };
            put_records(batch, &meta, &apply_state);
            let no_lanes = Lanes::new();
            let lanes =
                self.lanes_ref().or_bug(Bug::LanesNotSplit, || &no_lanes).copy(batch, name.group, apply_state.applied);
            let mut machine = Self::from_records(self.store().clone(), meta, &apply_state, lanes, transactions)
                .with_limits(self.limits());
            machine.set_next_expiry(self.earliest_expiry());
            created = Some(machine);
        } else {
            // Release the child's part of the data. This node either gets the child's data from a snapshot or has no
            // replica of the child.
            self.release_except(&inside, &outside, batch)?;
        }
        Ok(TabletChange {
            tablets: outside,
            feed_range,
            offset_micros: 0,
            retained: None,
            created,
            removes_source: false,
            exported: None,
        })
    }

    /// After an unsafe recovery, releases the data that the new group did not inherit because other groups own it.
    fn release_rest(&self, change: &mut TabletChange<S>, batch: &mut S::Batch) -> Result<(), StoreError> {
        let rest = std::mem::take(&mut change.tablets);
        if rest.0.is_empty() {
            return Ok(());
        }
        let own = ReplicaMeta { tablets: TabletMap::default(), ..self.meta() }.pieces();
        let created = change.created.as_ref().map(|created| (created.name().group, created.meta().pieces()));
        let created = created.iter().map(|(group, pieces)| (*group, Some(pieces)));
        let changing: Vec<_> = created.chain([(self.name().group, Some(&own))]).collect();
        release(self.store(), batch, &rest, &changing)
    }

    fn import_range(
        &mut self,
        operation: OperationId,
        transfer: &RangeTransfer,
        sealed_range: &SealedRange,
        offset_micros: i64,
        colocated: &Colocated<'_, S>,
        batch: &mut S::Batch,
    ) -> Result<TabletChange<S>, StoreError> {
        let source = colocated.source.as_deref().ok_or_else(|| corrupt("a range transfer has no local source"))?;
        let retained = source.retained().iter().find(|retained| retained.operation == operation).cloned();
        let pieces = match &retained {
            Some(retained) => retained.tablets.clone(),
            None => source.tablets().cut(&transfer.moving).0,
        };
        let tablets = self.tablets().clone().join(pieces.shifted(offset_micros));
        let lanes = if transfer.merge { source.lanes_ref().encode_all() } else { sealed_range.lanes.clone() };
        if !planted::on(Bug::LanesNotImported) {
            let limits = self.limits();
            let keep_max_revision = self.state().follows(Rule::MergedLanesKeepRevision);
            let forgotten = self.lanes_mut().merge(lanes, keep_max_revision, &limits);
            let forgotten = forgotten.map_err(undecodable("lanes of a range transfer"))?;
            self.raise_evicted_revision(forgotten);
        }
        self.set_idempotency_records(self.idempotency_records().wrapping_add(sealed_range.idempotency_records));
        let theirs = match &retained {
            // The source group has already given up this range and no longer tracks its deadlines. The earliest
            // deadline is therefore unknown, and the next expiry scan must start at time zero.
            Some(_) => Some(LogTime(0)),
            None => source.earliest_expiry().map(|next| LogTime(next.0.saturating_add_signed(offset_micros))),
        };
        self.set_next_expiry(self.next_indexed_expiry().into_iter().chain(theirs).min());
        if transfer.merge {
            let (start, end) = layout::replica_span(transfer.source);
            batch.delete_range(&start, &end);
            let kept = ReplicaMeta { tablets: tablets.clone(), ..self.meta() }.pieces();
            let changing = [(self.name().group, Some(&kept)), (transfer.source, None)];
            release(self.store(), batch, &source.meta().pieces(), &changing)?;
            let merger = MergeTarget { into: operation.coordinator, at: self.state().applied };
            batch.put(&layout::merge_marker(transfer.source), &merge_marker(source.name(), merger));
        } else {
            let mut meta = source.meta();
            // `exported` records that this node has imported the range of the source's pending transfer. A retained
            // range belongs to an older transfer, so its import must leave `exported` unchanged: another target group
            // on this node may already have set the field for the pending transfer.
            if retained.is_none() {
                meta.exported = Some(operation);
            }
            meta.retained.retain(|retained| retained.operation != operation);
            batch.put(&layout::replica_record(transfer.source, layout::ReplicaRecord::ReplicaMeta), &meta.record());
        }
        Ok(TabletChange {
            tablets,
            feed_range: Some(transfer.moving.clone()),
            offset_micros,
            retained: None,
            created: None,
            removes_source: transfer.merge,
            exported: Some(operation),
        })
    }

    /// Drops the data of the `released` tablet pieces, unless it is still referenced. This state machine still
    /// references the `kept` pieces, and the transferred ranges that it keeps for other local replicas to import.
    fn release_except(&self, released: &TabletMap, kept: &TabletMap, batch: &mut S::Batch) -> Result<(), StoreError> {
        let meta = ReplicaMeta { tablets: kept.clone(), ..self.meta() };
        release(self.store(), batch, released, &[(self.name().group, Some(&meta.pieces()))])
    }

    fn give_up_range(
        &mut self,
        operation: OperationId,
        moving: &KeyRange,
        committed: Slot,
        colocated: &Colocated<'_, S>,
        batch: &mut S::Batch,
    ) -> Result<TabletChange<S>, StoreError> {
        let (inside, outside) = self.tablets().cut(moving);
        self.set_idempotency_records(self.idempotency_records().wrapping_sub(half(self.idempotency_records())));
        // Retain the tablet pieces if the target replica on this node has yet to import them. A target replica that is
        // created later gets the data from its snapshot.
        let lags = colocated.target.is_some_and(|applied| applied < committed) && self.exported() != Some(operation);
        if !lags {
            self.release_except(&inside, &outside, batch)?;
        }
        let retained = lags.then_some(RetainedRange { operation, committed, tablets: inside });
        Ok(TabletChange {
            tablets: outside,
            feed_range: None,
            offset_micros: 0,
            retained,
            created: None,
            removes_source: false,
            exported: None,
        })
    }

    /// Returns the target groups for which this replica still keeps the data of a committed range transfer, so that
    /// they can import that data.
    #[must_use]
    pub fn retained_for(&self) -> Vec<GroupId> {
        self.retained().iter().map(|retained| retained.operation.coordinator).collect()
    }

    /// Returns true if this replica keeps a transferred range that the target group's replica on this node has yet to
    /// import. `applied` returns the applied slot of a group's local replica.
    pub(crate) fn has_unimported_range(&self, applied: impl Fn(GroupId) -> Option<Slot>) -> bool {
        self.retained()
            .iter()
            .any(|retained| applied(retained.operation.coordinator).is_some_and(|applied| applied < retained.committed))
    }

    /// Releases the transferred ranges that this replica kept for the group `target`, if `target` no longer needs to
    /// import them. `applied` is the applied slot of this node's replica of `target`, or `None` if there is no such
    /// replica.
    pub(crate) fn discard_retained(&mut self, target: GroupId, applied: Option<Slot>) -> Result<(), StoreError> {
        let needed = |retained: &RetainedRange| {
            retained.operation.coordinator != target || applied.is_some_and(|applied| applied < retained.committed)
        };
        if self.retained().iter().all(needed) {
            return Ok(());
        }
        let mut meta = self.meta();
        let released = meta.pieces();
        meta.retained.retain(needed);
        let kept = meta.pieces();
        let mut batch = S::Batch::default();
        release(self.store(), &mut batch, &released, &[(self.name().group, Some(&kept))])?;
        batch.put(&layout::replica_record(self.name().group, layout::ReplicaRecord::ReplicaMeta), &meta.record());
        self.store().write(batch)?;
        self.filter_retained(needed);
        Ok(())
    }

    /// Makes the in-memory changes after the batch has been written.
    pub(super) fn finish_reshape(&mut self, change: TabletChange<S>, colocated: &mut Colocated<'_, S>) {
        let fronts = std::mem::take(&mut self.idempotency_fronts);
        self.set_tablets(change.tablets);
        self.push_retained(change.retained);
        colocated.source_removed = change.removes_source;
        if let (Some(operation), Some(source)) = (change.exported, colocated.source.as_deref_mut()) {
            let was_retained = source.retained().iter().any(|retained| retained.operation == operation);
            if !was_retained {
                source.set_exported(operation);
            }
            source.filter_retained(|retained| retained.operation != operation);
        }
        colocated.created = change.created;
        if change.exported.is_none() {
            // The bounds hold for any part of the range. Finding them again could pass millions of deleted entries.
            for machine in colocated.created.iter_mut().chain([&mut *self]) {
                let kept = machine.tablets().locations().filter_map(|at| Some((at, *fronts.get(&at)?))).collect();
                machine.idempotency_fronts = kept;
            }
        }
        let (revision, level) = (self.state().revision, self.state().feature_level);
        match (change.feed_range.or_bug(Bug::FeedNotMoved, || None), &mut colocated.created, &mut colocated.source) {
            (Some(range), Some(child), _) => child.feed = self.feed.split_off(&range),
            (Some(range), None, Some(source)) => {
                self.feed.import(&mut source.feed, &range, revision, level, change.offset_micros)
            }
            (Some(_) | None, ..) => {}
        }
    }
}
