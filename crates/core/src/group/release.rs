//! Garbage collection of tablet data that no local replica references.
//!
//! Replicas may share a tablet, each owning different positions. An unreferenced tablet is dropped whole. In a tablet
//! that is still used, only the unreferenced spans are dropped. Their deadline index entries stay, because the index is
//! ordered by time; [`super::expiry`] deletes them later.
//!
//! Unreferenced data is never referenced again, because references only pass between replicas and tablet IDs are never
//! reused. The data is therefore dropped permanently ([`Batch::drop_range`]), and the store reclaims its space lazily.

use super::layout::{self, Keyspace};
use super::records::ReplicaMeta;
use super::snapshot;
use super::tablet_ids::highest_tablet;
use super::tablets::{Piece, TabletMap};
use crate::ring::{KeyRange, Position};
use crate::store::{Batch, Read, Store, StoreError};
use crate::types::{GroupId, TabletId};
use bytes::Bytes;

/// The positions `from..to`, where `None` is the end of the ring.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Span {
    from: Position,
    to: Option<Position>,
}

/// Data that may be dropped.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Unused {
    /// A whole tablet.
    Tablet(TabletId),
    /// Some positions of a tablet that is still in use.
    Part(TabletId, Span),
}

/// A half-open span `[start, end)` of store keys.
pub type StoreSpan = (Vec<u8>, Vec<u8>);

impl Unused {
    /// Returns the spans of store keys that hold this data.
    fn stored(&self) -> Vec<StoreSpan> {
        match self {
            Self::Tablet(tablet) => vec![layout::tablet_span(*tablet)],
            Self::Part(tablet, span) => [Keyspace::Values, Keyspace::Idempotency, Keyspace::Transactions]
                .map(|space| layout::positions(*tablet, space, &span.from, span.to.as_ref()))
                .to_vec(),
        }
    }
}

impl Span {
    /// Returns the parts of this span that are outside `other`.
    fn without(self, other: &Self) -> Vec<Self> {
        let ends_before = |end: &Option<Position>, at: &Position| end.as_ref().is_some_and(|end| end <= at);
        if ends_before(&self.to, &other.from) || ends_before(&other.to, &self.from) {
            return vec![self];
        }
        let mut parts = Vec::with_capacity(2);
        if self.from < other.from {
            parts.push(Self { from: self.from, to: Some(other.from.clone()) });
        }
        if let Some(end) = &other.to
            && !ends_before(&self.to, end)
        {
            parts.push(Self { from: end.clone(), to: self.to });
        }
        parts
    }
}

fn spans_of<'a>(pieces: &'a [Piece], tablet: TabletId) -> impl Iterator<Item = Span> + 'a {
    let pieces = pieces.iter().filter(move |piece| piece.tablet == tablet);
    pieces.flat_map(|piece| piece.range.spans()).map(|(from, to)| Span { from, to })
}

/// Returns the parts of the `released` pieces that no piece in `used` references.
fn unused(released: &[Piece], used: &[Piece]) -> Vec<Unused> {
    let mut unused = Vec::new();
    let mut tablets: Vec<TabletId> = released.iter().map(|piece| piece.tablet).collect();
    tablets.sort_unstable();
    tablets.dedup();
    for tablet in tablets {
        if used.iter().all(|piece| piece.tablet != tablet) {
            unused.push(Unused::Tablet(tablet));
            continue;
        }
        let mut left: Vec<Span> = spans_of(released, tablet).collect();
        for other in spans_of(used, tablet) {
            left = left.into_iter().flat_map(|span| span.without(&other)).collect();
        }
        unused.extend(left.into_iter().map(|span| Unused::Part(tablet, span)));
    }
    unused
}

/// Returns all pieces that replicas and incoming snapshots in the store reference. Skips the replicas of the groups for
/// which `except` returns true.
pub(super) fn references(read: &impl Read, except: &dyn Fn(GroupId) -> bool) -> Result<Vec<Piece>, StoreError> {
    let mut pieces = Vec::new();
    layout::each_replica(read, |group, record| {
        if !except(group) {
            pieces.extend(ReplicaMeta::parse(Bytes::copy_from_slice(record))?.pieces().0);
        }
        Ok(())
    })?;
    layout::each_incoming(read, |_, record| {
        let tablet = snapshot::incoming_tablet(record)?;
        pieces.extend(TabletMap::single(KeyRange::whole(), tablet).0);
        Ok(())
    })?;
    Ok(pieces)
}

/// Drops the parts of `released` that are no longer referenced. `changing` lists the groups whose metadata `batch` also
/// changes. Each group is paired with the tablet pieces that it references after the batch, or with `None` if the batch
/// deletes its replica.
pub(super) fn release<S: Store>(
    store: &S,
    batch: &mut S::Batch,
    released: &TabletMap,
    changing: &[(GroupId, Option<&TabletMap>)],
) -> Result<(), StoreError> {
    let mut used = references(store, &|group| changing.iter().any(|(changed, _)| *changed == group))?;
    used.extend(changing.iter().filter_map(|(_, tablets)| *tablets).flat_map(|tablets| tablets.0.iter().cloned()));
    for (start, end) in unused(&released.0, &used).iter().flat_map(Unused::stored) {
        batch.drop_range(&start, &end);
    }
    Ok(())
}

/// Returns the unreferenced key spans of all tablets ever allocated. These spans were dropped, but may still occupy
/// disk space after a restart.
pub fn unused_spans(read: &impl Read) -> Result<Vec<StoreSpan>, StoreError> {
    let used = references(read, &|_| false)?;
    let mut tablets: Vec<TabletId> = used.iter().map(|piece| piece.tablet).collect();
    tablets.sort_unstable();
    tablets.dedup();
    let end = highest_tablet(read)?.next();
    let mut spans = Vec::new();
    let mut next = TabletId(0);
    for tablet in tablets {
        spans.push(layout::tablets_between(next, tablet));
        let whole = TabletMap::single(KeyRange::whole(), tablet);
        spans.extend(unused(&whole.0, &used).iter().flat_map(Unused::stored));
        next = tablet.next();
    }
    spans.push(layout::tablets_between(next, end));
    spans.retain(|(start, end)| start < end);
    Ok(spans)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn position(index: u8) -> Position {
        if index == 0 { Position::first() } else { Position(Bytes::copy_from_slice(&[index])) }
    }

    fn piece() -> impl Strategy<Value = Piece> {
        (0..10u8, 0..10u8, 0..3u64).prop_map(|(start, end, tablet)| Piece {
            range: KeyRange { start: position(start), end: position(end) },
            tablet: TabletId(tablet),
            offset_micros: 0,
        })
    }

    fn pieces() -> impl Strategy<Value = Vec<Piece>> {
        proptest::collection::vec(piece(), 0..5)
    }

    fn has(pieces: &[Piece], tablet: TabletId, position: &Position) -> bool {
        pieces.iter().any(|piece| piece.tablet == tablet && piece.range.contains(position))
    }

    proptest! {
        #[test]
        fn only_released_and_unreferenced_data_is_dropped(released in pieces(), used in pieces()) {
            let gone = unused(&released, &used);
            for tablet in (0..3).map(TabletId) {
                let in_use = used.iter().any(|piece| piece.tablet == tablet);
                let was_there = released.iter().any(|piece| piece.tablet == tablet);
                prop_assert_eq!(gone.contains(&Unused::Tablet(tablet)), was_there && !in_use);
                for at in (0..12).map(position) {
                    let removed = gone.iter().any(|unused| match unused {
                        Unused::Tablet(_) => false,
                        Unused::Part(of, Span { from, to }) => {
                            *of == tablet && *from <= at && to.as_ref().is_none_or(|to| at < *to)
                        }
                    });
                    let expected = in_use && has(&released, tablet, &at) && !has(&used, tablet, &at);
                    prop_assert_eq!(removed, expected);
                }
            }
        }
    }
}
