//! The tablet pieces in which a [check](crate::check) has found wrong data.
//!
//! Splits and range transfers pass pieces on to other groups, so the quarantine follows the data. It ends with a
//! snapshot, which always gets a new tablet.

use super::layout::{self, undecodable, unversioned, versioned};
use super::{Piece, TabletMap};
use crate::codec::Decode;
use crate::ring::KeyRange;
use crate::store::{Batch, Read, Store, StoreError};

/// The format byte of the record.
const FORMAT: u8 = 1;
/// Beyond this number of pieces, a new verdict evicts the oldest ones. Their replicas have long been rebuilt.
const MAX_PIECES: usize = 4096;

#[derive(Default)]
pub(crate) struct Quarantine {
    pieces: Vec<Piece>,
    is_unsaved: bool,
    has_changed: bool,
}

impl Quarantine {
    pub(crate) fn load(read: &impl Read) -> Result<Self, StoreError> {
        let Some(record) = read.get(&layout::QUARANTINE_KEY)? else { return Ok(Self::default()) };
        let what = "the list of quarantined data";
        let pieces = Vec::from_all(unversioned(record, FORMAT, what)?).map_err(undecodable(what))?;
        Ok(Self { pieces, ..Self::default() })
    }

    pub(crate) fn add(&mut self, tablets: TabletMap) {
        self.pieces.drain(..self.pieces.len().saturating_sub(MAX_PIECES));
        self.pieces.extend(tablets.0);
        (self.is_unsaved, self.has_changed) = (true, true);
    }

    pub(crate) fn remove(&mut self, range: &KeyRange) {
        self.pieces = self.pieces.drain(..).flat_map(|piece| TabletMap(vec![piece]).cut(range).1.0).collect();
        (self.is_unsaved, self.has_changed) = (true, true);
    }

    /// Returns true if the pieces have changed since the last call.
    pub(crate) fn take_change(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    pub(crate) fn pieces(&self) -> &[Piece] {
        &self.pieces
    }

    pub(crate) fn overlaps(&self, tablets: &TabletMap) -> bool {
        self.pieces
            .iter()
            .any(|bad| tablets.0.iter().any(|it| it.tablet == bad.tablet && it.range.overlaps(&bad.range)))
    }

    /// Writes the pieces if they have changed. If the store fails, the next call tries again.
    pub(crate) fn save<S: Store>(&mut self, store: &S) {
        if self.is_unsaved {
            let mut batch = S::Batch::default();
            batch.put(&layout::QUARANTINE_KEY, &versioned(FORMAT, &self.pieces));
            self.is_unsaved = store.write(batch).is_err();
        }
    }
}
