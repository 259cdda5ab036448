//! Reads the sizes of a replica's keys from a pinned view, in slices and on any thread.

use super::TabletMap;
use super::layout::{self, KEYSPACE_PREFIX, Keyspace, corrupt};
use super::value::ValueHeader;
use crate::ring::{HASH_BYTES, KeyRange};
use crate::store::{Read, StoreError, Visit};
use crate::time::LogTime;
use std::collections::VecDeque;

/// The size of the records that one slice reads.
pub const SLICE_BYTES: usize = 4 << 20;

/// The cost of reading a record, in addition to its size.
pub(super) const RECORD_BYTES: usize = 1 << 10;

/// One stored key.
pub(super) struct KeySize<'a> {
    pub(super) key: &'a [u8],
    /// The key's contribution to [`super::GroupState::bytes`].
    pub(super) bytes: u64,
    pub(super) modified: LogTime,
}

/// A scan in ring order.
#[derive(Debug)]
pub(crate) struct SizeScan<V> {
    view: V,
    /// The unread spans of store keys, each with its clock offset.
    spans: VecDeque<(Vec<u8>, Vec<u8>, i64)>,
}

impl<V: Read> SizeScan<V> {
    /// Prepares a scan of `tablets`, or of their part within a range that does not wrap.
    pub(crate) fn new(view: V, tablets: &TabletMap, within: Option<&KeyRange>) -> Self {
        let mut spans = layout::ring_spans(tablets, Keyspace::Values);
        if let Some(within) = within {
            for (start, end, _) in &mut spans {
                let (from, to) =
                    layout::positions(layout::tablet_of(start), Keyspace::Values, &within.start, Some(&within.end));
                (*start, *end) = (from.max(start.clone()), to.min(end.clone()));
            }
        }
        Self { view, spans: spans.into_iter().filter(|(start, end, _)| start < end).collect() }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.spans.is_empty()
    }

    /// Visits the keys of the next slice, until the visitor stops. The scan must be abandoned after an error.
    pub(super) fn read(
        &mut self,
        max_bytes: usize,
        mut visit: impl FnMut(KeySize<'_>) -> Visit,
    ) -> Result<(), StoreError> {
        let mut read = 0;
        while let Some((start, end, offset_micros)) = self.spans.front_mut() {
            let (mut next, mut result) = (None, Ok(()));
            self.view.scan(start, end, &mut |at, record| {
                let parsed = at.get(KEYSPACE_PREFIX + HASH_BYTES..).zip(ValueHeader::parse(record));
                let Some((key, (head, payload_at))) = parsed else {
                    result = Err(corrupt("a value record"));
                    return Visit::Stop;
                };
                read += RECORD_BYTES + record.len();
                let bytes = (key.len() + record.len() - payload_at) as u64;
                let size = KeySize { key, bytes, modified: head.modified.at_offset(*offset_micros) };
                if visit(size) == Visit::Continue && read < max_bytes {
                    return Visit::Continue;
                }
                next = Some([at, &[0]].concat());
                Visit::Stop
            })?;
            result?;
            if let Some(next) = next {
                *start = next;
                return Ok(());
            }
            self.spans.pop_front();
        }
        Ok(())
    }

    /// Adds the next slice to a count of keys and bytes.
    pub(crate) fn count(&mut self, max_bytes: usize, keys: &mut u64, bytes: &mut u64) -> Result<(), StoreError> {
        self.read(max_bytes, |size| {
            (*keys, *bytes) = (keys.wrapping_add(1), bytes.wrapping_add(size.bytes));
            Visit::Continue
        })
    }

    /// Skips the rest of the partition at which [`Self::read`] has just been stopped, if it is dominant. Unless that
    /// is known, the store estimates whether it has most of the tablet's remaining data. Returns true after a skip.
    pub(super) fn skip_partition(&mut self, is_known_dominant: bool) -> bool {
        let Some((start, end, _)) = self.spans.front_mut() else { return false };
        // No key of the partition has this many high bytes after its hash.
        let after = [&start[..KEYSPACE_PREFIX + HASH_BYTES], &[u8::MAX; crate::ring::MAX_KEY_BYTES + 1]].concat();
        let after = after.min(end.clone());
        let sizes = || self.view.size_between(start, &after).zip(self.view.size_between(&after, end));
        let is_dominant = is_known_dominant || sizes().is_none_or(|(own, others)| own >= others);
        if is_dominant {
            *start = after;
            self.spans.retain(|(start, end, _)| start < end);
        }
        is_dominant
    }
}
