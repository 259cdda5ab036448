//! A replica's records in the store: its metadata, its apply state and, after a merge, the group that absorbed it.

use super::layout::{self, ReplicaRecord, corrupt, undecodable, unversioned, versioned};
use super::{GroupState, TabletMap};
use crate::codec::Decode;
use crate::codec_struct;
use crate::durable::MergeTarget;
use crate::ops::OperationId;
use crate::store::{Batch, Read, Store, StoreError};
use crate::time::LogTime;
use crate::types::{GroupId, ReplicaName, Slot, Version};
use bytes::Bytes;

/// The format byte of the records in this module.
const FORMAT: u8 = 2;

/// A range that this group has transferred to another group. This replica keeps the range's data until the other
/// group's replica on the same node imports it (takes it over).
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct RetainedRange {
    pub(super) operation: OperationId,
    /// The slot of the range transfer's commit entry in the target group's log.
    pub(super) committed: Slot,
    pub(super) tablets: TabletMap,
}

codec_struct!(RetainedRange { operation, committed, tablets });

/// A replica's stored metadata, which changes rarely. The [`ApplyState`] overrides the fields of `state` that change
/// with every batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ReplicaMeta {
    pub(super) name: ReplicaName,
    pub(super) tablets: TabletMap,
    /// Ranges that this group has transferred away, but whose data the target group's replica on this node has not
    /// taken over yet.
    pub(super) retained: Vec<RetainedRange>,
    /// The range transfer whose sealed range this replica has exported. A range counts as exported once the target
    /// group's replica on this node has imported it. The target group may have changed the range's data since then.
    pub(super) exported: Option<OperationId>,
    pub(super) state: GroupState,
}

codec_struct!(ReplicaMeta { name, tablets, retained, exported, state });

impl ReplicaMeta {
    pub(super) fn parse(bytes: Bytes) -> Result<Self, StoreError> {
        Self::from_all(unversioned(bytes, FORMAT, "a replica's metadata")?).map_err(undecodable("a replica's metadata"))
    }

    /// Returns all tablet pieces that the replica references, in no particular order. They include the pieces of
    /// transferred ranges that another local replica has yet to import.
    pub(super) fn pieces(&self) -> TabletMap {
        let retained = self.retained.iter().flat_map(|retained| &retained.tablets.0);
        TabletMap(self.tablets.0.iter().chain(retained).cloned().collect())
    }

    pub(super) fn record(&self) -> Bytes {
        versioned(FORMAT, self)
    }
}

/// The applied slot and the counters, which are written with every batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ApplyState {
    pub(super) applied: Slot,
    pub(super) revision: Version,
    pub(super) evicted_revision: Version,
    pub(super) log_time: LogTime,
    pub(super) keys: u64,
    pub(super) bytes: u64,
    pub(super) idempotency_records: u64,
    pub(super) fingerprint: u64,
}

codec_struct!(ApplyState {
    applied,
    revision,
    evicted_revision,
    log_time,
    keys,
    bytes,
    idempotency_records,
    fingerprint
});

impl ApplyState {
    fn parse(bytes: Bytes) -> Result<Self, StoreError> {
        Self::from_all(unversioned(bytes, FORMAT, "a replica's apply state")?)
            .map_err(undecodable("a replica's apply state"))
    }

    pub(super) fn new(state: &GroupState, idempotency_records: u64, fingerprint: u64) -> Self {
        Self {
            applied: state.applied,
            revision: state.revision,
            evicted_revision: state.evicted_revision,
            log_time: state.log_time,
            keys: state.keys,
            bytes: state.bytes,
            idempotency_records,
            fingerprint,
        }
    }

    pub(super) fn restore(&self, state: &mut GroupState) {
        state.applied = self.applied;
        state.revision = self.revision;
        state.evicted_revision = self.evicted_revision;
        state.log_time = self.log_time;
        state.keys = self.keys;
        state.bytes = self.bytes;
    }

    pub(super) fn record(&self) -> Bytes {
        versioned(FORMAT, self)
    }
}

/// Encodes the marker of a replica that was merged into another group.
pub(super) fn merge_marker(name: ReplicaName, merger: MergeTarget) -> Bytes {
    versioned(FORMAT, &(name, merger))
}

/// Returns every replica that has a merge marker in the store.
pub(crate) fn merged_replicas(store: &impl Read) -> Result<Vec<(ReplicaName, MergeTarget)>, StoreError> {
    let mut merged = Vec::new();
    layout::each_merged(store, |record| {
        let record = unversioned(Bytes::copy_from_slice(record), FORMAT, "a merge marker")?;
        merged.push(<(ReplicaName, MergeTarget)>::from_all(record).map_err(undecodable("a merge marker"))?);
        Ok(())
    })?;
    Ok(merged)
}

/// Returns true if the store has a merge marker for `group`.
pub(crate) fn has_merge_marker(store: &impl Read, group: GroupId) -> Result<bool, StoreError> {
    Ok(store.get(&layout::merge_marker(group))?.is_some())
}

/// Deletes a group's merge marker, once the replica has a tombstone.
pub(crate) fn delete_merge_marker<S: Store>(store: &S, group: GroupId) -> Result<(), StoreError> {
    let mut batch = S::Batch::default();
    batch.delete(&layout::merge_marker(group));
    store.write(batch)
}

/// Writes a replica's metadata and apply state into `batch`.
pub(super) fn put_records(batch: &mut impl Batch, meta: &ReplicaMeta, apply_state: &ApplyState) {
    batch.put(&layout::replica_record(meta.name.group, ReplicaRecord::ReplicaMeta), &meta.record());
    batch.put(&layout::replica_record(meta.name.group, ReplicaRecord::ApplyState), &apply_state.record());
}

/// Reads a replica's metadata and apply state. Returns `None` if the replica does not exist.
pub(super) fn read_records(read: &impl Read, group: GroupId) -> Result<Option<(ReplicaMeta, ApplyState)>, StoreError> {
    let Some(meta) = read.get(&layout::replica_record(group, ReplicaRecord::ReplicaMeta))? else { return Ok(None) };

    let mut meta = ReplicaMeta::parse(meta)?;
    let apply_state = read_apply_state(read, group)?.ok_or_else(|| corrupt("a replica's apply state is missing"))?;
    apply_state.restore(&mut meta.state);
    Ok(Some((meta, apply_state)))
}

/// Reads a replica's apply state. Returns `None` if the replica does not exist.
pub(super) fn read_apply_state(read: &impl Read, group: GroupId) -> Result<Option<ApplyState>, StoreError> {
    read.get(&layout::replica_record(group, ReplicaRecord::ApplyState))?.map(ApplyState::parse).transpose()
}
