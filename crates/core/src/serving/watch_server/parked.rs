//! An index of the polls that wait in one group. It finds the polls of a changed key without visiting the others.

use crate::ring::{HASH_BYTES, Position};
use crate::scan::Scan;
use crate::types::Version;
use bytes::Bytes;
use std::collections::BTreeMap;

/// The waiting polls of one group.
#[derive(Default, Debug)]
pub(super) struct ParkedPolls {
    /// The revision through which no change concerned any of the polls.
    pub(super) quiet_through: Version,
    /// Each poll's keys by the offset and length of their [`common_prefix`], that prefix, and the poll's number.
    by_prefix: BTreeMap<(usize, usize), BTreeMap<Bytes, BTreeMap<u64, Scan>>>,
}

impl ParkedPolls {
    pub(super) fn is_empty(&self) -> bool {
        self.by_prefix.is_empty()
    }

    pub(super) fn insert(&mut self, number: u64, scan: Scan) {
        let (offset, prefix) = common_prefix(&scan);
        self.by_prefix.entry((offset, prefix.len())).or_default().entry(prefix).or_default().insert(number, scan);
    }

    pub(super) fn remove(&mut self, number: u64, scan: &Scan) {
        let (offset, prefix) = common_prefix(scan);
        let Some(prefixes) = self.by_prefix.get_mut(&(offset, prefix.len())) else { return };
        let Some(polls) = prefixes.get_mut(&prefix) else { return };
        polls.remove(&number);
        if polls.is_empty() {
            prefixes.remove(&prefix);
        }
        if prefixes.is_empty() {
            self.by_prefix.remove(&(offset, prefix.len()));
        }
    }

    /// Returns the numbers of all polls.
    pub(super) fn numbers(&self) -> Vec<u64> {
        self.by_prefix.values().flat_map(BTreeMap::values).flat_map(BTreeMap::keys).copied().collect()
    }

    /// Removes the polls that cover `position`, and adds their numbers to `woken`.
    pub(super) fn take_covering(&mut self, position: &Position, woken: &mut Vec<u64>) {
        for (&(offset, length), prefixes) in &mut self.by_prefix {
            if let Some(polls) = position.0.get(offset..offset + length).and_then(|prefix| prefixes.get_mut(prefix)) {
                woken.extend(polls.extract_if(.., |_, scan| scan.covers(position)).map(|(number, _)| number));
            }
        }
    }
}

/// Returns bytes that all positions of a scan have, and their offset: a prefix of the key, or else of the position.
fn common_prefix(scan: &Scan) -> (usize, Bytes) {
    if !scan.filter().is_empty() {
        return (HASH_BYTES, scan.filter().clone());
    }
    let (from, to) = scan.span();
    (0, from.0.slice(..to.map_or(0, |to| from.0.iter().zip(&to.0).take_while(|(a, b)| a == b).count())))
}
