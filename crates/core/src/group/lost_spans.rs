//! Relates the [lost spans](crate::store::Store::lost_spans) of a store to the replicas whose data they cover.

use super::layout::{self, Keyspace};
use super::release::references;
use super::{Piece, StoreSpan};
use crate::store::{Read, StoreError};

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
pub(crate) fn touches(span: &StoreSpan, pieces: &[Piece]) -> bool {
    let overlaps = |(start, end): StoreSpan| start < span.1 && span.0 < end;
    pieces.iter().any(|Piece { tablet, range, .. }| {
        // A deadline index is ordered by time, so all replicas that share the tablet read all of it.
        let indexes = [Keyspace::Deadlines, Keyspace::IdempotencyDeadlines]
            .map(|space| (layout::data_key(*tablet, space, &[]), layout::keyspace_end(*tablet, space)));
        let records = range.spans().into_iter().flat_map(|(from, to)| {
            [Keyspace::Values, Keyspace::Idempotency, Keyspace::Transactions]
                .map(|space| layout::positions(*tablet, space, &from, to.as_ref()))
        });
        records.chain(indexes).any(overlaps)
    })
}
