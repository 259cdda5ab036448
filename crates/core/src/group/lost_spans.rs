//! Relates the [lost spans](crate::store::Store::lost_spans) of a store to the replicas whose data they cover.

use super::layout::{self, KEYSPACE_PREFIX, Keyspace};
use super::read_set::of_command;
use super::release::references;
use super::{GroupState, Piece, StoreSpan, TabletMap};
use crate::store::{Read, StoreError, check_lost};
use bytes::Bytes;

/// Returns true if `span` lies within the tablets. Other keys hold the metadata that says which replicas exist.
#[must_use]
pub fn is_tablet_data(span: &StoreSpan) -> bool {
    span.0[..] >= [layout::TABLET][..]
}

/// Returns true if a replica or an incoming snapshot in the store has data in `span`.
pub fn is_referenced(read: &impl Read, span: &StoreSpan) -> Result<bool, StoreError> {
    Ok(touches(span, &references(read, &|_| false)?))
}

/// Returns true if the owner of `pieces` may read a key in `span`.
#[must_use]
pub fn touches(span: &StoreSpan, pieces: &[Piece]) -> bool {
    let overlaps = |(start, end): StoreSpan| start < span.1 && span.0 < end;
    pieces.iter().any(|Piece { tablet, range, .. }| {
        // A deadline index is ordered by time, so all replicas that share the tablet read all of it.
        let indexes = Keyspace::INDEXES
            .map(|space| (layout::data_key(*tablet, space, &[]), layout::keyspace_end(*tablet, space)));
        let records = range.spans().into_iter().flat_map(|(from, to)| {
            [Keyspace::Values, Keyspace::Idempotency, Keyspace::Transactions]
                .map(|space| layout::positions(*tablet, space, &from, to.as_ref()))
        });
        records.chain(indexes).any(overlaps)
    })
}

/// Returns true if applying an encoded command may need a record in one of the `lost` spans.
#[must_use]
pub fn needs_lost_record(lost: &[StoreSpan], tablets: &TabletMap, command: &Bytes) -> bool {
    // A new idempotency record evicts the oldest one, which is found in an index.
    of_command(tablets, command).iter().any(|lookup| {
        check_lost(lost, &lookup.key, &lookup.key, true).is_err()
            || lookup.key[KEYSPACE_PREFIX - 1] == Keyspace::Idempotency as u8
                && has_lost_idempotency_index(lost, tablets)
    })
}

/// Returns true if one of the `lost` spans covers a part of a deadline index of idempotency records.
pub(super) fn has_lost_idempotency_index(lost: &[StoreSpan], tablets: &TabletMap) -> bool {
    tablets.0.iter().any(|Piece { tablet, .. }| {
        let space = Keyspace::IdempotencyDeadlines;
        check_lost(lost, &layout::data_key(*tablet, space, &[]), &layout::keyspace_end(*tablet, space), false).is_err()
    })
}

impl GroupState {
    /// Returns true if only one replica applies the next entry, so that its result need not agree with another's.
    pub(crate) fn has_one_member(&self) -> bool {
        self.configuration.members.len() == 1
    }
}
