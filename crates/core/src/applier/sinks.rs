//! Incoming snapshots: stores their chunks, and installs each complete snapshot in place of the state machine.

use super::{Applier, ApplyOutput};
use crate::group::{BufferLimits, Chunk, SnapshotError, SnapshotSink, StateMachine};
use crate::input::Input;
use crate::ops::OperationId;
use crate::planted::{Bug, OrBug};
use crate::store::{Store, StoreError};
use crate::types::{GroupId, ReplicaName, TabletId};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of incoming snapshots that may buffer values in memory at once.
const MAX_BUFFERING_SINKS: usize = 4;

/// All incoming snapshots.
pub(super) struct Sinks<S: Store> {
    active: BTreeMap<GroupId, SnapshotSink<S>>,
    /// Snapshot chunks that were received but not stored yet, because the store is still bulk-loading earlier chunks.
    deferred: BTreeMap<GroupId, (ReplicaName, u64, Chunk)>,
    holding: BufferLimits,
    /// Groups whose snapshot is complete but not yet durably installed.
    installing: BTreeSet<GroupId>,
    /// Groups with an abandoned partial snapshot in the store.
    abandoned: BTreeSet<GroupId>,
}

impl<S: Store> Sinks<S> {
    /// Resumes the incoming snapshots that the previous process left in the store.
    pub(super) fn open(store: &S, holding: BufferLimits) -> Result<Self, StoreError> {
        let mut active = BTreeMap::new();
        for name in SnapshotSink::<S>::list(store)? {
            if let Some(sink) = SnapshotSink::resume(store.clone(), name.group)? {
                active.insert(name.group, sink);
            }
        }
        let (deferred, installing, abandoned) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
        Ok(Self { active, deferred, holding, installing, abandoned })
    }

    /// Abandons the incoming snapshot of `replica`. A snapshot for another incarnation in the same group is kept.
    pub(super) fn abandon(&mut self, replica: ReplicaName) {
        self.deferred.retain(|_, (name, ..)| *name != replica);
        if self.name(replica.group) == Some(replica) {
            self.drop_sink(replica.group);
        }
    }

    /// Abandons a group's incoming snapshot and marks its data for deletion.
    pub(super) fn drop_sink(&mut self, group: GroupId) {
        if self.active.remove(&group).is_some() {
            self.abandoned.insert(group);
        }
    }

    /// Abandons the incoming snapshots of groups that have no local replica.
    pub(super) fn abandon_orphans(&mut self, replicas: &BTreeSet<GroupId>) {
        let orphans: Vec<GroupId> = self.active.keys().filter(|group| !replicas.contains(group)).copied().collect();
        orphans.into_iter().for_each(|group| self.drop_sink(group));
    }

    /// Returns true if an abandoned snapshot still has to be deleted.
    pub(super) fn has_abandoned(&self) -> bool {
        !self.abandoned.is_empty()
    }

    /// Deletes the abandoned snapshots from the store. Safe to retry.
    pub(super) fn delete_abandoned(&mut self, store: &S) -> Result<(), StoreError> {
        while let Some(group) = self.abandoned.first().copied() {
            if let Some(sink) = SnapshotSink::resume(store.clone(), group)? {
                sink.abandon()?;
            }
            self.abandoned.remove(&group);
        }
        Ok(())
    }

    /// Removes and returns a group's sink, the writer that stores its incoming snapshot. If a failed installation has
    /// already consumed the sink, reopens the sink from the store.
    fn take(&mut self, store: &S, group: GroupId) -> Result<Option<SnapshotSink<S>>, StoreError> {
        match self.active.remove(&group) {
            Some(sink) => Ok(Some(sink)),
            None => SnapshotSink::resume(store.clone(), group),
        }
    }

    /// Returns the replica of `group` that is receiving a snapshot, if any.
    pub(super) fn name(&self, group: GroupId) -> Option<ReplicaName> {
        self.active.get(&group).map(SnapshotSink::name)
    }

    fn begin(&mut self, store: S, name: ReplicaName, tablet: TabletId) -> Result<(), StoreError> {
        // Drop the writer of the group's previous incoming snapshot first. The drop blocks until the writer has
        // finished its bulk load into the store. Only then may that snapshot's data be deleted.
        self.active.remove(&name.group);
        self.abandoned.remove(&name.group);
        self.active.insert(name.group, SnapshotSink::begin(store, name, tablet)?);
        Ok(())
    }

    /// Returns how much data a group's incoming snapshot may buffer in memory. It may buffer nothing if too many other
    /// incoming snapshots are already buffering.
    fn buffer_limits(&self, group: GroupId) -> BufferLimits {
        let others = self.active.iter().filter(|(of, sink)| **of != group && sink.is_buffering()).count();
        let max_bytes = if others < MAX_BUFFERING_SINKS { self.holding.max_bytes } else { 0 };
        BufferLimits { max_bytes, ..self.holding }
    }

    fn must_wait(&self, group: GroupId, chunk: &Chunk) -> bool {
        self.active.get(&group).is_some_and(|sink| sink.must_wait(chunk, self.buffer_limits(group)))
    }

    fn next_deferred(&self) -> Option<GroupId> {
        let mut deferred = self.deferred.iter();
        deferred.find(|(group, (_, _, chunk))| !self.must_wait(**group, chunk)).map(|(group, _)| *group)
    }
}

impl<S: Store> Applier<S> {
    /// Iterates over the incoming snapshots, each with its [progress](SnapshotSink::copied_bytes).
    pub fn copies(&self) -> impl Iterator<Item = (GroupId, (u64, u64))> {
        self.sinks.active.iter().filter_map(|(group, sink)| Some((*group, sink.copied_bytes()?)))
    }

    /// Returns true if a deferred chunk can be stored now, for example because a bulk load has finished.
    #[must_use]
    pub fn has_deferred(&self) -> bool {
        self.sinks.next_deferred().is_some()
    }

    /// Stores one deferred chunk, if any is ready. After an error the caller must retry.
    pub fn store_deferred(&mut self) -> Result<ApplyOutput, StoreError> {
        let Some(group) = self.pending_follow_up.or_else(|| self.sinks.next_deferred()) else {
            return Ok(ApplyOutput::default());
        };
        self.run_with_follow_up(|applier, output| {
            if let Some((name, snapshot, chunk)) = applier.sinks.deferred.get(&group).cloned() {
                applier.store_chunk(name, snapshot, &chunk, output)?;
                applier.sinks.deferred.remove(&group);
            }
            Ok(group)
        })
    }

    /// Returns the group and snapshot ID of the chunk that [`Self::store_deferred`] stores next.
    #[must_use]
    pub fn next_deferred(&self) -> Option<(GroupId, u64)> {
        let group = self.sinks.next_deferred()?;
        self.sinks.deferred.get(&group).map(|(_, snapshot, _)| (group, *snapshot))
    }

    /// Abandons an incoming snapshot after the store has failed to write one of its chunks.
    ///
    /// A decided entry is retried until the store accepts it, but a chunk is not. Retrying would block the applier, and
    /// with it any queued task that cancels the snapshot. Abandoning the snapshot also frees disk space that other
    /// groups need.
    ///
    /// Returns `None` and keeps the snapshot if all of its chunks are stored, or if the error occurred only in the work
    /// that follows storing the chunk.
    pub fn abandon_snapshot(&mut self, group: GroupId, snapshot: u64) -> Option<ApplyOutput> {
        if self.pending_follow_up.is_some() || self.sinks.installing.contains(&group) {
            return None;
        }
        self.sinks.deferred.remove(&group);
        self.sinks.drop_sink(group);
        // If the deletion fails, the next task retries it.
        let _ = self.sinks.delete_abandoned(&self.store);
        let mut output = std::mem::take(&mut self.unfinished);
        output.inputs.push(rejected_chunk(group, snapshot));
        Some(output)
    }

    pub(super) fn store_snapshot(
        &mut self,
        name: ReplicaName,
        snapshot: u64,
        chunk: &Bytes,
        output: &mut ApplyOutput,
    ) -> Result<GroupId, StoreError> {
        match Chunk::from_bytes(chunk) {
            Ok(chunk) => self.store_chunk(name, snapshot, &chunk, output)?,
            Err(_) => output.inputs.push(rejected_chunk(name.group, snapshot)),
        }
        Ok(name.group)
    }

    fn store_chunk(
        &mut self,
        name: ReplicaName,
        snapshot: u64,
        chunk: &Chunk,
        output: &mut ApplyOutput,
    ) -> Result<(), StoreError> {
        let group = name.group;
        if !self.sinks.installing.contains(&group) {
            let input = self.add_chunk(name, snapshot, chunk)?;
            if !self.sinks.installing.contains(&group) {
                output.inputs.extend(input);
                return Ok(());
            }
        }
        if !self.install_snapshot(group, output)? {
            output.inputs.push(rejected_chunk(group, snapshot));
        }
        Ok(())
    }

    /// Adds a chunk to an incoming snapshot. If the chunk is the last one, marks the snapshot for installation. Returns
    /// the `Input` that reports the result to the node, or `None` if the chunk was the last or was deferred.
    fn add_chunk(&mut self, name: ReplicaName, snapshot: u64, chunk: &Chunk) -> Result<Option<Input>, StoreError> {
        let group = name.group;
        if chunk.header.is_some() {
            let tablet = self.allocate_tablet();
            self.sinks.begin(self.store.clone(), name, tablet)?;
        }
        let holding = self.sinks.buffer_limits(group);
        if self.sinks.must_wait(group, chunk) {
            // Keep the chunk and store it later. The node gets no confirmation until then, which slows down the
            // snapshot download without blocking the applier's other work.
            self.sinks.deferred.insert(group, (name, snapshot, chunk.clone()));
            return Ok(None);
        }
        let rejected = rejected_chunk(group, snapshot);
        let Some(sink) = self.sinks.active.get_mut(&group) else { return Ok(Some(rejected)) };
        let added = sink.add_buffered(chunk, holding);
        let omitted_operation = sink.omitted_operation().filter(|operation| self.awaits_import(*operation));
        if let Some(operation) = omitted_operation {
            self.sinks.drop_sink(group);
            let awaits = Some(operation.coordinator);
            return Ok(Some(Input::SnapshotStored { group, snapshot, cursor: None, awaits }));
        }
        match added {
            Ok(is_last) if !is_last.or_bug(Bug::SnapshotNotAtomic, || true) => {
                let cursor = Some(chunk.after.clone());
                Ok(Some(Input::SnapshotStored { group, snapshot, cursor, awaits: None }))
            }
            Ok(_) => {
                self.sinks.installing.insert(group);
                Ok(None)
            }
            Err(SnapshotError::Store(error)) => Err(error),
            Err(
                SnapshotError::Chunk(_)
                | SnapshotError::WrongSnapshot
                | SnapshotError::OutOfOrder
                | SnapshotError::Incomplete
                | SnapshotError::Mismatch
                | SnapshotError::Stale(_),
            ) => Ok(Some(rejected)),
        }
    }

    /// Installs a complete snapshot in place of the group's state machine. Returns false if the snapshot is invalid or
    /// stale. A retry after an error resumes from the state in the store.
    fn install_snapshot(&mut self, group: GroupId, output: &mut ApplyOutput) -> Result<bool, StoreError> {
        // Stop reader threads from serving this group before the snapshot replaces the group's old data.
        self.begin_move(group);
        if let Some(sink) = self.sinks.take(&self.store, group)? {
            let is_rebuild = self.is_quarantined(group);
            match sink.install(is_rebuild.or_bug(Bug::RebuildNeedsLaterSlot, || false)) {
                Ok(machine) => {
                    if is_rebuild {
                        // These views show the replaced data, and only the quarantine has kept them from being read.
                        self.sources.forget(group);
                        self.counts.forget(group);
                    }
                    if self.machines.get(&group).is_some_and(|former| former.name() == machine.name()) {
                        self.quarantines.on_replaced(group);
                    } else {
                        self.quarantines.forget(group);
                    }
                    self.awaiting_creation.remove(&group);
                    self.machines.insert(group, machine.with_limits(self.limits.clone()));
                }
                Err(SnapshotError::Store(error)) if error != StoreError::Damaged => return Err(error),
                Err(_) => {
                    self.sinks.installing.remove(&group);
                    self.sinks.abandoned.insert(group);
                    // The snapshot was not installed, so reads must resume on the existing data. The group's read gate,
                    // which blocks reader threads, is reopened when the group is listed in `moved`.
                    output.moved.push(group);
                    return Ok(false);
                }
            }
        }
        let targets = self.machines.get(&group).map(StateMachine::retained_for).unwrap_or_default();
        targets.into_iter().chain([group]).try_for_each(|target| self.discard_retained(target))?;
        // The snapshot must be durable before the log entries that it replaces are truncated.
        self.store.flush()?;
        self.sinks.installing.remove(&group);
        self.cuts.on_installed(group, |other| self.machines.contains_key(other));
        self.report_installed(group, output);
        Ok(true)
    }

    /// Returns true if the target group of the range transfer `operation` has a replica on this node that has yet to
    /// import the range's data.
    ///
    /// Until that import, the source group's replica must not install a snapshot that omits the range. Doing so would
    /// delete this node's copy of the data. If the same happened on every node that still has a copy, the data would be
    /// lost.
    fn awaits_import(&self, operation: OperationId) -> bool {
        self.state(operation.coordinator).is_some_and(|target| {
            let is_pending = target.pending.as_ref().is_some_and(|pending| pending.operation() == operation);
            (target.applied < operation.slot || is_pending) && !self.needs_no_imports(operation.coordinator)
        })
    }
}

/// Returns the input that reports a rejected chunk.
fn rejected_chunk(group: GroupId, snapshot: u64) -> Input {
    Input::SnapshotStored { group, snapshot, cursor: None, awaits: None }
}
