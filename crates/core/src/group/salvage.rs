//! Lists the keys of a damaged sole voter whose stored values are certainly current.

use super::layout::{self, KEYSPACE_PREFIX, Keyspace, corrupt};
use super::value::ValueHeader;
use super::{Configuration, StateMachine, read_set};
use crate::codec::Decode;
use crate::entry::{Entry, EntryKind};
use crate::planted::{Bug, OrBug};
use crate::ring::{Key, Position};
use crate::store::{Read, Store, StoreError, Visit};
use crate::txn::KeyRow;
use bytes::Bytes;
use std::collections::BTreeSet;

impl<S: Store> StateMachine<S> {
    /// Visits the keys outside the lost spans. `unapplied` are all entries in the log after the applied slot, and all
    /// entries of the groups that they split off. The keys that they name are left out, and so are locked keys. Returns
    /// the number of stored keys that were left out for these two reasons. Fails if any key could be outdated.
    pub fn salvage(&self, unapplied: &[Entry], visit: &mut dyn FnMut(&Key, KeyRow)) -> Result<u64, StoreError> {
        let (state, tablets) = (self.state(), self.tablets());
        let stays_alone = |next: Configuration| next.voters().all(|voter| voter.node == self.name().node);
        let restructures = |Entry { kind, body, .. }: &Entry| {
            kind.moves_positions() && *kind != EntryKind::Split
                || *kind == EntryKind::Configuration && !Configuration::from_all(body.clone()).is_ok_and(stays_alone)
        };
        let obstacles = [
            (!self.is_sole_voter(), "the group has other voters"),
            (state.sealed().is_some() || unapplied.iter().any(restructures), "a change of the group is unfinished"),
            (self.is_stale(), "the records of unfinished transactions may be lost"),
        ];
        if let Some((_, obstacle)) = obstacles.iter().find(|(applies, _)| *applies) {
            return Err(StoreError::Failed((*obstacle).to_owned()));
        }
        let named = BTreeSet::from_iter(read_set(tablets, unapplied).into_iter().map(|lookup| lookup.key));
        let mut left_out = 0;
        let mut visit_record = |at: &[u8], record: &[u8]| {
            let position = &at[KEYSPACE_PREFIX..];
            let (key, piece) = Position(Bytes::copy_from_slice(position)).key().zip(tablets.find(position))?;
            let (header, payload_at) = ValueHeader::parse(record)?;
            let is_named = named.contains(at).or_bug(Bug::SalvageIgnoresLog, || false);
            if is_named || self.transactions().writer(&key).is_some() {
                left_out += 1;
            } else {
                let payload = Bytes::copy_from_slice(&record[payload_at..]);
                visit(&key, header.row(piece.location(), state.log_time, payload));
            }
            Some(())
        };
        for (start, end, _) in layout::ring_spans(tablets, Keyspace::Values) {
            // A scan's records are valid only if it succeeds, so a first pass finds the unknown damage.
            loop {
                let known = self.store().lost_spans().len();
                match self.scan_readable(&start, &end, &mut |_, _| Some(())) {
                    Err(_) if self.store().lost_spans().len() > known => {}
                    result => break result?,
                }
            }
            self.scan_readable(&start, &end, &mut visit_record)?;
        }
        Ok(left_out)
    }

    /// Visits the records from `start` to `end` outside the lost spans. `visit` returns `None` for a corrupt record.
    fn scan_readable(
        &self,
        start: &[u8],
        end: &[u8],
        visit: &mut impl FnMut(&[u8], &[u8]) -> Option<()>,
    ) -> Result<(), StoreError> {
        let (view, mut lost) = (self.store().view(), self.store().lost_spans());
        lost.push((end.to_vec(), end.to_vec()));
        lost.sort();
        let (mut next, mut is_valid) = (start, true);
        for (from, to) in &lost {
            let stop = end.min(&from[..]);
            if next < stop {
                view.scan(next, stop, &mut |at, record| {
                    is_valid &= visit(at, record).is_some();
                    Visit::Continue
                })?;
            }
            next = next.max(&to[..]);
        }
        if is_valid { Ok(()) } else { Err(corrupt("a value record")) }
    }
}
