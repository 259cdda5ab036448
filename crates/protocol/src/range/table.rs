//! The rows of a snapshot in progress.

use super::ROW_OVERHEAD_BYTES;
use crate::attributes::Attributes;
use crate::ring::{HASH_BYTES, Position};
use crate::scan::{Row, Rows, RowsBuilder};
use crate::types::Version;
use crate::watch::{Batch, Change, ChangeKind};
use std::collections::BTreeMap;

/// A row that owns its bytes, so that it does not pin a whole reply in memory.
#[derive(Debug)]
struct Entry {
    /// The row without its key and value.
    header: Row<'static>,
    value: Option<Box<[u8]>>,
    attributes: Attributes,
}

#[derive(Default, Debug)]
pub(super) struct Table {
    entries: BTreeMap<Position, Entry>,
    pub(super) bytes: usize,
}

impl Table {
    /// Applies the wanted changes. Returns the revision of the last one.
    pub(super) fn apply(&mut self, batch: &Batch, is_wanted: impl Fn(&Change) -> bool) -> Option<Version> {
        let mut last = None;
        for (at, change) in batch.changes.iter().enumerate().filter(|(_, it)| is_wanted(it)) {
            let weight = |Entry { value, attributes, .. }: &Entry| {
                let value = value.as_deref().unwrap_or_default();
                ROW_OVERHEAD_BYTES + change.key.bytes().len() + value.len() + attributes.meta().len()
            };
            let replaced = match change.kind {
                ChangeKind::Put { ref value, bytes, modified, ttl_ms } => {
                    let header = Row { key: &[], version: change.version, modified, bytes, ttl_ms, value: None };
                    // A snapshot has the rows of a scan, which lack `on_end`.
                    let attributes = batch.attributes(at).clone().with_on_end(None);
                    let entry = Entry { header, value: value.as_deref().map(Box::from), attributes };
                    self.bytes += weight(&entry);
                    self.entries.insert(change.key.position(), entry)
                }
                ChangeKind::Deleted { .. } => self.entries.remove(&change.key.position()),
            };
            self.bytes -= replaced.as_ref().map_or(0, weight);
            last = Some(change.revision);
        }
        last
    }

    pub(super) fn into_rows(self, keys_only: bool) -> Rows {
        let mut rows = RowsBuilder::new(keys_only);
        for (position, Entry { header, value, attributes }) in self.entries {
            rows.push_row(Row { key: &position.0[HASH_BYTES..], value: value.as_deref(), ..header }, &attributes);
        }
        rows.finish()
    }
}
