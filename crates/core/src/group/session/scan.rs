//! Finds the bound keys of a group. They have no index, so this reads all values, one slice at a time.

use crate::group::StateMachine;
use crate::group::layout::{self, Keyspace};
use crate::group::value::ValueHeader;
use crate::ring::{Key, Position};
use crate::session::SessionId;
use crate::store::{Store, StoreError, Visit};
use crate::txn::{Action, MAX_STEPS};
use bytes::Bytes;
use std::collections::BTreeMap;

/// The size of the values after which a slice ends.
const SLICE_BYTES: usize = 1 << 20;

/// The bound keys among at most [`MAX_STEPS`] values.
#[derive(Default, Debug)]
pub(crate) struct BoundKeys {
    pub(crate) by_session: BTreeMap<SessionId, Vec<Key>>,
    /// The cursor of the next slice, if there is one. It is valid until the group's range changes.
    pub(crate) next: Option<Vec<u8>>,
}

impl<S: Store> StateMachine<S> {
    /// Reads the slice after `cursor`.
    pub(crate) fn bound_keys(&self, cursor: Option<&[u8]>) -> Result<BoundKeys, StoreError> {
        let (mut found, mut records, mut bytes) = (BoundKeys::default(), 0, 0);
        layout::walk(self.store(), self.tablets(), Keyspace::Values, cursor, &mut |position, record| {
            if let Some(id) = ValueHeader::parse(record).and_then(|(header, _)| header.extras.session)
                && let Some(key) = Position(Bytes::copy_from_slice(position)).key()
            {
                found.by_session.entry(id).or_default().push(key);
            }
            (records, bytes) = (records + 1, bytes + record.len());
            found.next = (records >= MAX_STEPS || bytes >= SLICE_BYTES).then(|| position.to_vec());
            if found.next.is_some() { Visit::Stop } else { Visit::Continue }
        })?;
        // A transaction that is resolved later can bind a key behind the cursor.
        for intent in self.transactions().intents().filter(|_| cursor.is_none()) {
            for id in intent.then.iter().chain(&intent.otherwise).filter_map(Action::session) {
                let keys = found.by_session.entry(id).or_default();
                keys.extend(Some(&intent.key).filter(|key| !keys.contains(key)).cloned());
            }
        }
        Ok(found)
    }
}
