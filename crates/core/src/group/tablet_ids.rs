//! Persists the highest allocated tablet ID, so that no ID is reused after a restart.

use super::layout::{self, undecodable, unversioned, versioned};
use super::records::ReplicaMeta;
use super::snapshot::incoming_tablet;
use crate::codec::Decode;
use crate::planted::{Bug, OrBug};
use crate::store::{Batch, Read, StoreError};
use crate::types::TabletId;
use bytes::Bytes;

/// The format byte of the record.
const FORMAT: u8 = 2;

/// Records the allocation of a tablet ID. Must be part of the first batch that references the tablet.
pub(super) fn put_highest_tablet(batch: &mut impl Batch, tablet: TabletId) {
    batch.put(&layout::highest_tablet_key(), &versioned(FORMAT, &tablet));
}

/// Returns the highest tablet ID ever allocated. The node allocates new IDs above it.
pub fn highest_tablet(read: &impl Read) -> Result<TabletId, StoreError> {
    let what = "the highest tablet ID";
    let mut highest = match read.get(&layout::highest_tablet_key())?.or_bug(Bug::TabletNumberReused, || None) {
        Some(record) => TabletId::from_all(unversioned(record, FORMAT, what)?).map_err(undecodable(what))?,
        None => TabletId(0),
    };
    layout::each_replica(read, |_, record| {
        let meta = ReplicaMeta::parse(Bytes::copy_from_slice(record))?;
        highest = meta.pieces().0.iter().map(|piece| piece.tablet).fold(highest, TabletId::max);
        Ok(())
    })?;
    layout::each_incoming(read, |_, record| {
        highest = highest.max(incoming_tablet(record)?);
        Ok(())
    })?;
    Ok(highest)
}
