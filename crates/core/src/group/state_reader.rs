//! Reads all of a replica's replicated state from a pinned view, in a form that is independent of its tablets.
//!
//! Nodes of different releases compare the digest. Any change to it therefore needs a new feature level.

use super::lanes::Lanes;
use super::layout::{self, KEYSPACE_PREFIX, Keyspace, corrupt};
use super::tablets::Location;
use super::{GroupState, StateMachine, TabletMap, expiry};
use crate::check::{CheckStep, UNREADABLE};
use crate::codec::Encode;
use crate::cut::{CutAction, CutCommand};
use crate::planted::{Bug, OrBug};
use crate::store::{Read, Store, StoreError, Visit};
use crate::types::{GroupId, NodeId, Slot};
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128_with_seed};

/// Gets the kind, the key and the value of each record.
pub type RecordVisitor<'a> = &'a mut dyn FnMut(&str, &[u8], &[u8]);

#[derive(Clone, Copy)]
enum Section {
    Header,
    Records(Keyspace),
    Index(Keyspace, Location),
}

/// Reads one replica's state at one slot in slices, on any thread.
pub struct StateReader<V> {
    view: V,
    node: NodeId,
    state: GroupState,
    idempotency_records: u64,
    tablets: TabletMap,
    /// The unread sections with their names, the next one last.
    sections: Vec<(&'static str, Section)>,
    /// The key suffix of the last record that was read in the current section.
    cursor: Option<Vec<u8>>,
    /// The sum of the records' hashes. The order of index entries depends on the tablets, so it must not matter.
    digest: u128,
}

impl<S: Store> StateMachine<S> {
    /// Pins the current state. A sealed range is left out, because its next owner may already have changed it.
    pub fn state_reader(&self) -> StateReader<S::View> {
        let tablets = self.readable_tablets().or_bug(Bug::DigestIncludesSealedRange, || self.tablets().clone());
        let mut sections = Vec::new();
        for location in tablets.locations() {
            sections.push(("deadline", Section::Index(Keyspace::Deadlines, location)));
            sections.push(("deadline", Section::Index(Keyspace::QueuedDeadlines, location)));
            sections.push(("idempotency-deadline", Section::Index(Keyspace::IdempotencyDeadlines, location)));
        }
        sections.extend([
            ("transaction", Section::Records(Keyspace::Transactions)),
            ("idempotency", Section::Records(Keyspace::Idempotency)),
            ("value", Section::Records(Keyspace::Values)),
            ("group", Section::Header),
        ]);
        let (view, node, state) = (self.store().view(), self.name().node, self.state().clone());
        let idempotency_records = self.idempotency_records();
        StateReader { view, node, state, idempotency_records, tablets, sections, cursor: None, digest: 0 }
    }
}

impl<V: Read> StateReader<V> {
    /// Returns the group and the slot of the state.
    pub fn id(&self) -> (GroupId, Slot) {
        (self.state.group, self.state.applied)
    }

    /// Returns the command that publishes the digest, once all records have been read.
    pub fn report(&self) -> Option<CutCommand> {
        let (group, slot) = self.id();
        let step = CheckStep::Report { group, slot, node: self.node, digest: self.digest };
        let at = self.state.served().map_or_else(|| self.state.range.start.clone(), |served| served.start);
        self.sections.is_empty().then_some(CutCommand { at, action: CutAction::Check { step } })
    }

    /// Ends the reading after the store has reported corruption.
    pub fn mark_unreadable(&mut self) {
        self.sections.clear();
        self.digest = UNREADABLE;
    }

    /// Reads the next slice of about `max_bytes`, and returns its size. After an error, the call may be repeated.
    pub fn read(&mut self, max_bytes: usize, visit: RecordVisitor<'_>) -> Result<usize, StoreError> {
        let Some(&(kind, section)) = self.sections.last() else { return Ok(0) };
        let (mut digest, mut bytes, mut stopped_at) = (self.digest, 0, None);
        let seed = xxh3_64_with_seed(kind.as_bytes(), 0);
        let mut add = |key: &[u8], value: &[u8]| {
            digest = digest.wrapping_add(xxh3_128_with_seed(value, xxh3_64_with_seed(key, seed)));
            visit(kind, key, value);
        };
        let mut count = |suffix: &[u8], value: &[u8]| {
            bytes += suffix.len() + value.len();
            stopped_at = (bytes >= max_bytes).then(|| suffix.to_vec());
            if stopped_at.is_some() { Visit::Stop } else { Visit::Continue }
        };
        match section {
            Section::Header => {
                add(b"state", &self.state.to_bytes());
                add(b"idempotency-records", &self.idempotency_records.to_bytes());
                Lanes::load(&self.view, self.state.group)?.iter().for_each(|lane| add(b"lane", &lane.to_bytes()));
            }
            Section::Records(space) => {
                layout::walk(&self.view, &self.tablets, space, self.cursor.as_deref(), &mut |suffix, value| {
                    add(suffix, value);
                    count(suffix, value)
                })?;
            }
            Section::Index(space, location) => {
                let after = self.cursor.as_deref().map_or_else(Vec::new, |cursor| [cursor, &[0]].concat());
                let (start, mut result) = (layout::data_key(location.tablet, space, &after), Ok(()));
                self.view.scan(&start, &layout::keyspace_end(location.tablet, space), &mut |key, value| {
                    let suffix = &key[KEYSPACE_PREFIX..];
                    let Some(expiry::IndexEntry { stored, position, expiry, .. }) = expiry::IndexEntry::parse(key)
                    else {
                        result = Err(corrupt("an entry of a deadline index cannot be decoded"));
                        return Visit::Stop;
                    };
                    // Other replicas can share the tablet, and so its index.
                    let is_own = self.tablets.find(&position.0).is_some_and(|piece| piece.location() == location);
                    if is_own.or_bug(Bug::DigestIncludesForeignDeadlines, || true) {
                        add(&expiry.to_bytes(), &location.group_time(stored).0.to_be_bytes());
                    }
                    count(suffix, value)
                })?;
                result?;
            }
        }
        if stopped_at.is_none() {
            self.sections.pop();
        }
        (self.digest, self.cursor) = (digest, stopped_at);
        Ok(bytes)
    }
}
