//! The records of unfinished transactions and of sessions. Each is stored at the position of a key, so it follows that
//! key through splits, range transfers and snapshots.

use crate::codec::{Decode, Encode};
use crate::group::layout::{self, Keyspace, undecodable, unversioned};
use crate::group::session::{BindingRecord, SessionRecord};
use crate::group::tablets::shifted;
use crate::planted::{Bug, OrBug};
use crate::ring::Key;
use crate::session::{Details, SessionId};
use crate::store::StoreError;
use crate::txn::{Action, Branch, Decision, Span, TxnId};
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

/// A shared lock on a span. The attempt also has an [`Intent`] on the span's start, and both end together.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SpanLock {
    /// The locked keys. One group serves all of them.
    pub span: Span,
    /// The attempt that holds the lock.
    pub id: TxnId,
    /// True if a new boundary has divided the lock, so that another one begins at the span's end.
    pub continues: bool,
}

codec_struct!(SpanLock { span, id, continues });

impl SpanLock {
    pub(super) fn weight(&self) -> usize {
        RECORD_BYTES + self.span.start.bytes().len() + self.span.end.bytes().len()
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
    Session { session: SessionRecord },
    Binding { binding: BindingRecord },
    Details { id: SessionId, details: Details },
    Span { lock: SpanLock },
}

codec_enum!(TxnRecord {
    1 => Intent { intent },
    2 => Commit { record },
    3 => Session { session },
    4 => Binding { binding },
    5 => Details { id, details },
    6 => Span { lock },
});

impl TxnRecord {
    pub(in crate::group) fn parse(bytes: Bytes) -> Result<Self, StoreError> {
        let what = "a transaction record";
        Self::from_all(unversioned(bytes, FORMAT, what)?).map_err(undecodable(what))
    }

    /// Copies a stored record to `out`, with the deadline of a session shifted by `offset_micros`.
    pub(in crate::group) fn shift(stored: &[u8], offset_micros: i64, out: &mut Vec<u8>) {
        out.clear();
        if let Ok(Self::Session { mut session }) = Self::parse(Bytes::copy_from_slice(stored)) {
            session.deadline = shifted(session.deadline, offset_micros);
            out.extend_from_slice(&Self::Session { session }.stored());
        } else {
            out.extend_from_slice(stored);
        }
    }

    pub(in crate::group) fn stored(&self) -> Bytes {
        let weight = match self {
            Self::Intent { intent } => intent.weight(),
            Self::Commit { record } => record.weight(),
            Self::Span { lock } => lock.weight(),
            Self::Session { .. } | Self::Binding { .. } | Self::Details { .. } => RECORD_BYTES,
        };
        // The fixed fields are much smaller in their encoding than in memory.
        let mut out = BytesMut::with_capacity(weight - RECORD_BYTES / 4 * 3);
        FORMAT.encode(&mut out);
        self.encode(&mut out);
        out.freeze()
    }

    /// Returns the key at whose position the record is stored.
    pub(in crate::group) fn key(&self) -> Key {
        match self {
            Self::Intent { intent } => intent.key.clone(),
            Self::Commit { record } => record.anchor.clone(),
            Self::Session { session } => session.id.key(),
            Self::Binding { binding } => binding.id.key(),
            Self::Details { id, .. } => id.key(),
            Self::Span { lock } => lock.span.start.clone(),
        }
    }

    pub(in crate::group) fn store_key(&self, tablet: TabletId) -> Bytes {
        let position = self.key().position();
        let mut at = Vec::with_capacity(72 + position.0.len());
        layout::begin(&mut at, tablet, Keyspace::Transactions);
        layout::put_ordered(&position.0, &mut at);
        let mut at = BytesMut::from(Bytes::from(at));
        match self {
            Self::Intent { intent } => (1u8, intent.id).encode(&mut at),
            Self::Commit { record } => (2u8, record.id).encode(&mut at),
            // A session sorts before its bindings and details, so it is loaded first.
            Self::Session { .. } => 3u8.encode(&mut at),
            Self::Binding { binding } => (4u8, binding.key.clone()).encode(&mut at),
            Self::Details { .. } => 5u8.encode(&mut at),
            Self::Span { lock } => (6u8, lock.id).encode(&mut at),
        }
        at.freeze()
    }
}
