//! The records of unfinished transactions. Each is stored at the position of a key, so it follows that key through
//! splits, range transfers and snapshots.

use crate::codec::{Decode, Encode};
use crate::group::layout::{self, Keyspace, undecodable, unversioned};
use crate::planted::{Bug, OrBug};
use crate::ring::Key;
use crate::store::StoreError;
use crate::txn::{Action, Branch, Decision, TxnId};
use crate::types::{TabletId, Version};
use crate::{codec_enum, codec_struct};
use bytes::{Bytes, BytesMut};

/// The format byte of a record.
const FORMAT: u8 = 1;

/// The approximate memory size of a record, excluding its keys and values.
const RECORD_BYTES: usize = 512;

/// The approximate memory size of a key in a commit record, excluding its bytes.
const KEY_BYTES: usize = 64;

/// A lock on one key, with the writes that the transaction may make to it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Intent {
    /// The locked key.
    pub key: Key,
    /// The attempt that holds the lock.
    pub id: TxnId,
    /// The key whose owner decides the attempt.
    pub anchor: Key,
    /// The group's revision when the intent was created.
    pub revision: Version,
    /// How long the leader keeps the intent before it sends `Abort`.
    pub timeout_ms: u32,
    /// The write in the `then` branch.
    pub then: Option<Action>,
    /// The write in the `else` branch.
    pub otherwise: Option<Action>,
}

codec_struct!(Intent { key, id, anchor, revision, timeout_ms, then, otherwise });

impl Intent {
    /// Returns true if the transaction may write the key. Other intents are shared locks.
    #[must_use]
    pub const fn is_exclusive(&self) -> bool {
        self.then.is_some() || self.otherwise.is_some()
    }

    /// Returns the write in `branch`.
    pub(in crate::group) fn write(&self, branch: Branch) -> Option<&Action> {
        if branch == Branch::Then { self.then.as_ref() } else { self.otherwise.as_ref() }
    }

    /// Returns the write that `decision` has committed.
    pub(in crate::group) fn committed_write(&self, decision: Decision) -> Option<&Action> {
        // If the intent's revision is not below the decision's version, a late duplicate of the `Prepare` created it.
        // The original is already resolved.
        let is_original = (self.revision < decision.version).or_bug(Bug::LatePrepareApplied, || true);
        self.write(decision.branch).filter(|_| is_original)
    }

    pub(super) fn weight(&self) -> usize {
        let values: usize = self.then.iter().chain(&self.otherwise).map(Action::value_bytes).sum();
        RECORD_BYTES + self.key.bytes().len() + self.anchor.bytes().len() + values
    }
}

/// The proof that an attempt has committed. It exists until all of the attempt's intents are resolved.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CommitRecord {
    /// The key at whose position the record is stored.
    pub anchor: Key,
    /// The attempt.
    pub id: TxnId,
    /// The version and the branch.
    pub decision: Decision,
    /// The keys of each prepared part.
    pub prepared: Vec<Vec<Key>>,
}

codec_struct!(CommitRecord { anchor, id, decision, prepared });

impl CommitRecord {
    pub(super) fn weight(&self) -> usize {
        let keys = self.prepared.iter().flatten().chain([&self.anchor]);
        RECORD_BYTES + keys.map(|key| KEY_BYTES + key.bytes().len()).sum::<usize>()
    }
}

/// A record in [`Keyspace::Transactions`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(in crate::group) enum TxnRecord {
    Intent { intent: Intent },
    Commit { record: CommitRecord },
}

codec_enum!(TxnRecord { 1 => Intent { intent }, 2 => Commit { record } });

impl TxnRecord {
    pub(in crate::group) fn parse(bytes: Bytes) -> Result<Self, StoreError> {
        let what = "a transaction record";
        Self::from_all(unversioned(bytes, FORMAT, what)?).map_err(undecodable(what))
    }

    pub(super) fn stored(&self) -> Bytes {
        let weight = match self {
            Self::Intent { intent } => intent.weight(),
            Self::Commit { record } => record.weight(),
        };
        // The fixed fields are much smaller in their encoding than in memory.
        let mut out = BytesMut::with_capacity(weight - RECORD_BYTES / 4 * 3);
        FORMAT.encode(&mut out);
        self.encode(&mut out);
        out.freeze()
    }

    /// Returns the key at whose position the record is stored.
    pub(in crate::group) const fn key(&self) -> &Key {
        match self {
            Self::Intent { intent } => &intent.key,
            Self::Commit { record } => &record.anchor,
        }
    }

    pub(in crate::group) fn store_key(&self, tablet: TabletId) -> Bytes {
        let (kind, id) = match self {
            Self::Intent { intent } => (1, &intent.id),
            Self::Commit { record } => (2, &record.id),
        };
        let mut at = Vec::with_capacity(80 + self.key().bytes().len());
        layout::begin(&mut at, tablet, Keyspace::Transactions);
        layout::put_ordered(&self.key().position().0, &mut at);
        at.push(kind);
        let mut at = BytesMut::from(Bytes::from(at));
        id.encode(&mut at);
        at.freeze()
    }
}
