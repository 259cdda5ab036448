//! Lists the keys of one state machine for a [salvage](crate::salvage).

use super::layout::{self, KEYSPACE_PREFIX, Keyspace, corrupt};
use super::value::ValueHeader;
use super::{StateMachine, read_set};
use crate::entry::Entry;
use crate::ring::{Key, Position};
use crate::salvage::Finding;
use crate::store::{Store, StoreError, Visit, check_lost};
use crate::types::Slot;
use bytes::Bytes;
use scatter_protocol::chain::is_backed_up;
use std::collections::BTreeSet;

impl<S: Store> StateMachine<S> {
    /// Returns the served keys that `entries` may read or write, each with a flag that is true if its record is lost.
    pub(crate) fn named_keys(&self, entries: &[(Slot, Entry)]) -> impl Iterator<Item = (Key, bool)> + use<S> {
        let lost = self.store().lost_spans();
        let lookups = read_set(&self.readable_tablets(), entries.iter().map(|(_, entry)| entry)).into_iter();
        let values = lookups.map(|lookup| lookup.key).filter(|at| at[KEYSPACE_PREFIX - 1] == Keyspace::Values as u8);
        values.filter_map(move |at| Some((key_at(&at)?, check_lost(&lost, &at, &at, true).is_err())))
    }

    /// Returns true if the range that is sealed for a transfer has not reached a target on this node.
    pub(crate) fn withholds_range(&self) -> bool {
        self.state().sealed().is_some() && self.pending_exported().is_none()
    }

    /// Reports the served keys other than `unknown`, and the lost spans between them, in ring order.
    pub(crate) fn salvage(&self, unknown: &BTreeSet<Key>, visit: &mut dyn FnMut(Finding)) -> Result<(), StoreError> {
        if self.is_stale() {
            return Err(StoreError::Damaged);
        }
        let (tablets, group, mut lost) = (self.readable_tablets(), self.name().group, self.store().lost_spans());
        lost.sort();
        // The last readable key, and whether a lost span follows it.
        let (mut previous, mut is_in_gap) = (None, false);
        let mut visit_record = |at: &[u8], record: &[u8], follows_gap: bool| {
            let (key, piece) = key_at(at).zip(tablets.find(&at[KEYSPACE_PREFIX..]))?;
            let (header, payload_at) = ValueHeader::parse(record)?;
            let after = previous.replace(key.clone());
            if follows_gap {
                visit(Finding::Lost { group, after, before: Some(key.clone()) });
            }
            if unknown.contains(&key) {
                return Some(());
            }
            if is_backed_up(header.extras.session.map(|_| header.extras.on_end)) {
                let payload = Bytes::copy_from_slice(&record[payload_at..]);
                let mut row = header.row(piece.location(), self.state().log_time, payload);
                row.ttl_ms = row.ttl_ms.or(header.extras.on_end.ttl_ms());
                visit(Finding::Current(key, row));
            } else {
                visit(Finding::Bound(key));
            }
            Some(())
        };
        for (mut next, end, _) in layout::ring_spans(&tablets, Keyspace::Values) {
            let inside = Vec::from_iter(lost.iter().filter(|(from, to)| *from < end && next < *to));
            for gap in inside.into_iter().map(Some).chain([None]) {
                let mut is_valid = true;
                self.store().scan(&next, gap.map_or(&end, |(from, _)| from), &mut |at, record| {
                    is_valid = visit_record(at, record, std::mem::take(&mut is_in_gap)).is_some();
                    if is_valid { Visit::Continue } else { Visit::Stop }
                })?;
                if !is_valid {
                    return Err(corrupt("a value record"));
                }
                if let Some((_, to)) = gap {
                    (next, is_in_gap) = (next.max(to.clone()), true);
                }
            }
        }
        if is_in_gap {
            visit(Finding::Lost { group, after: previous, before: None });
        }
        Ok(())
    }
}

fn key_at(store_key: &[u8]) -> Option<Key> {
    Position(Bytes::copy_from_slice(&store_key[KEYSPACE_PREFIX..])).key()
}
