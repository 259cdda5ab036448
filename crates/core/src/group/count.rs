//! Recounts a group's keys and bytes after a range change has turned its counters into estimates.
//!
//! ```text
//!  leader                     its state machine                 every replica
//!  estimates?   -- Count ---> pins a view at slot 40
//!                             counts a slice
//!           <-- Counted ----
//!           -- Count ------>  counts a slice  ...
//!           <-- Counted ----  difference = exact count - counters at slot 40
//!  proposes Correct(difference) ------------------------------> adds it; the counters are exact
//! ```
//!
//! Counting the keys in each half of a split needs a full scan, which is too slow for applying an entry. Both halves
//! therefore continue with estimates. Every write changes the true count and the counter equally, so the difference
//! found at one slot holds at all later slots. A range change invalidates the difference, so the `Correct` entry
//! carries the range version and is ignored if that version has changed.
//!
//! An estimate that was too low can become negative. Counters therefore wrap, and [`non_negative`] maps negative values
//! to 0.

use super::TabletMap;
use super::apply::ApplyContext;
use super::kv;
use super::layout::{self, Keyspace, corrupt};
use super::state::GroupState;
use super::state_machine::StateMachine;
use super::value::ValueHeader;
use crate::codec::Decode;
use crate::codec_struct;
use crate::ring::Position;
use crate::store::{Read, Store, StoreError, Visit};
use crate::types::RangeVersion;
use bytes::Bytes;

/// The body of a `Correct` entry: the differences to add to the counters, with wrapping arithmetic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Correction {
    /// The version of the range that was counted.
    pub range_version: RangeVersion,
    /// The difference in the number of keys.
    pub keys: u64,
    /// The difference in the bytes of keys and values.
    pub bytes: u64,
    /// The difference in the number of idempotency records.
    pub idempotency_records: u64,
}

codec_struct!(Correction { range_version, keys, bytes, idempotency_records });

/// Returns a counter's value for display and for limits. A negative estimate counts as zero.
#[must_use]
pub const fn non_negative(counter: u64) -> u64 {
    if counter > u64::MAX / 2 { 0 } else { counter }
}

/// Halves a counter as a signed number, so that a negative estimate does not become a huge positive value.
#[must_use]
pub const fn half(counter: u64) -> u64 {
    (counter.cast_signed() / 2).cast_unsigned()
}

impl GroupState {
    /// Returns the number of user keys, which may be an estimate.
    #[must_use]
    pub const fn estimated_keys(&self) -> u64 {
        non_negative(self.keys)
    }

    /// Returns the size of the user keys and values in bytes, which may be an estimate.
    #[must_use]
    pub const fn estimated_bytes(&self) -> u64 {
        non_negative(self.bytes)
    }
}

impl<S: Store> ApplyContext<'_, S> {
    /// Applies a `Correct` entry, unless the counters are already exact or the range has changed.
    pub(super) fn correct(&mut self, body: Bytes) {
        let Ok(correction) = Correction::from_all(body) else { return };
        if self.state.has_exact_counts || correction.range_version != self.state.range_version {
            return;
        }
        self.save_state();
        self.state.keys = self.state.keys.wrapping_add(correction.keys);
        self.state.bytes = self.state.bytes.wrapping_add(correction.bytes);
        *self.idempotency_records = self.idempotency_records.wrapping_add(correction.idempotency_records);
        self.state.has_exact_counts = true;
    }
}

/// A recount of the keys, bytes and idempotency records in a group's range. It scans a point-in-time view of the store
/// in several steps.
#[derive(Debug)]
pub struct Recount<V: Read> {
    view: V,
    tablets: TabletMap,
    /// The totals counted so far, minus the group's counters at the start of the recount.
    difference: Correction,
    section: Keyspace,
    cursor: Option<Vec<u8>>,
}

impl<S: Store> StateMachine<S> {
    /// Starts a recount on a point-in-time view of the current state.
    pub fn start_recount(&self) -> Recount<S::View> {
        let state = self.state();
        let difference = Correction {
            range_version: state.range_version,
            keys: state.keys.wrapping_neg(),
            bytes: state.bytes.wrapping_neg(),
            idempotency_records: self.idempotency_records().wrapping_neg(),
        };
        Recount {
            view: self.store().view(),
            tablets: self.tablets().clone(),
            difference,
            section: Keyspace::Values,
            cursor: None,
        }
    }
}

impl<V: Read> Recount<V> {
    /// Returns the version of the range being counted.
    pub fn range_version(&self) -> RangeVersion {
        self.difference.range_version
    }

    /// Counts the next slice, up to `max_records` records or `max_bytes` bytes. Returns the correction after the last
    /// slice. An error leaves the recount unchanged.
    pub fn advance(&mut self, max_records: usize, max_bytes: usize) -> Result<Option<Correction>, StoreError> {
        let mut difference = self.difference;
        let mut cursor = self.cursor.clone();
        let (mut records, mut bytes, mut is_corrupt) = (0, 0, false);
        let section = self.section;
        layout::walk(&self.view, &self.tablets, section, self.cursor.as_deref(), &mut |suffix, value| {
            if records >= max_records || bytes >= max_bytes {
                return Visit::Stop;
            }
            records += 1;
            bytes += value.len();
            is_corrupt |= add(&mut difference, section, suffix, value).is_none();
            let at = cursor.get_or_insert_default();
            at.clear();
            at.extend_from_slice(suffix);
            Visit::Continue
        })?;
        if is_corrupt {
            return Err(corrupt("a record read during a recount"));
        }
        self.difference = difference;
        if records >= max_records || bytes >= max_bytes {
            self.cursor = cursor;
            return Ok(None);
        }
        if section == Keyspace::Idempotency {
            return Ok(Some(difference));
        }
        (self.section, self.cursor) = (Keyspace::Idempotency, None);
        Ok(None)
    }
}

/// Adds a record to the count. Returns `None` if the record is corrupt.
fn add(counted: &mut Correction, section: Keyspace, suffix: &[u8], value: &[u8]) -> Option<()> {
    if section == Keyspace::Idempotency {
        counted.idempotency_records = counted.idempotency_records.wrapping_add(1);
        return Some(());
    }
    let key = Position(Bytes::copy_from_slice(suffix)).key()?;
    let (_, payload_at) = ValueHeader::parse(value)?;
    counted.keys = counted.keys.wrapping_add(1);
    counted.bytes = counted.bytes.wrapping_add(kv::entry_bytes(&key, value.len() - payload_at));
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn negative_estimate_stays_negative_when_halved() {
        assert_eq!((half(7), non_negative(half(7))), (3, 3));
        let below = 0u64.wrapping_sub(10);
        assert_eq!(non_negative(half(below)), 0);
        assert_eq!(half(below).wrapping_add(5), 0);
    }
}
