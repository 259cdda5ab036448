//! A transaction as its caller states it, and the limits that it must respect.

use super::{Contents, MAX_RANGE_BYTES, MAX_RANGE_GROUPS, MAX_RANGE_KEYS, MAX_RANGES, Span};
use crate::attributes::{Lifetime, MAX_META_BYTES, OnEnd};
use crate::codec::Encode;
use crate::command::{Idempotency, MAX_IDEMPOTENCY_KEY_BYTES};
use crate::ring::Key;
use crate::session::SessionId;
use crate::types::Version;
use crate::{codec_enum, codec_struct};
use bytes::Bytes;
use std::fmt;
use xxhash_rust::xxh3::xxh3_128;

/// The maximum number of conditions and operations in a transaction, counting both branches.
pub const MAX_STEPS: usize = 1_000;

/// The maximum number of [`Action::Add`] operations in a transaction. Their results are stored for deduplication.
pub const MAX_ADDS: usize = 128;

/// The maximum size of a transaction's keys and values in bytes. The values that it reads have the same limit.
pub const MAX_TRANSACTION_BYTES: usize = 4 << 20;

/// A condition on one key, or on the range that begins at it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Test {
    /// The key exists with this version.
    Version {
        /// The expected version.
        version: Version,
    },
    /// The key exists, or does not exist.
    Exists {
        /// True if the key must exist, false if it must be absent.
        exists: bool,
    },
    /// The key exists with this value.
    Value {
        /// The expected value.
        value: Bytes,
    },
    /// The value is an integer that is not below `bound`. An absent key counts as 0.
    AtLeast {
        /// The inclusive lower bound.
        bound: i64,
    },
    /// The value is an integer that is not above `bound`. An absent key counts as 0.
    AtMost {
        /// The inclusive upper bound.
        bound: i64,
    },
    /// The key has this metadata. That of an absent key or a plain value is empty.
    Meta {
        /// The expected metadata.
        meta: Bytes,
    },
    /// The keys from this one up to `end` have these contents. [`super::Seen`] creates such conditions.
    Range {
        /// The exclusive upper bound.
        end: Key,
        /// The expected contents. Each piece of a divided range has those of the whole range.
        contents: Contents,
    },
}

codec_enum!(Test {
    1 => Version { version },
    2 => Exists { exists },
    3 => Value { value },
    4 => AtLeast { bound },
    5 => AtMost { bound },
    6 => Meta { meta },
    7 => Range { end, contents },
});

impl Test {
    /// Returns the size of the value, metadata or upper bound that the condition carries.
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::Value { value } | Self::Meta { meta: value } => value.len(),
            Self::Range { end, .. } => end.bytes().len(),
            Self::Version { .. } | Self::Exists { .. } | Self::AtLeast { .. } | Self::AtMost { .. } => 0,
        }
    }

    /// Returns the span and the expected contents, if this is a condition on the range that begins at `key`.
    #[must_use]
    pub fn range(&self, key: &Key) -> Option<(Span, Contents)> {
        let Self::Range { end, contents } = self else { return None };
        Some((Span { start: key.clone(), end: end.clone() }, *contents))
    }

    pub(super) const fn meta(&self) -> Option<&Bytes> {
        if let Self::Meta { meta } = self { Some(meta) } else { None }
    }
}

/// An operation on one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Reads the key as it was before the transaction.
    Get,
    /// Sets the key.
    Put {
        /// The new value.
        value: Bytes,
        /// The time to live in milliseconds.
        ttl_ms: Option<u64>,
    },
    /// Removes the key. An absent key is not an error.
    Delete,
    /// Adds to a signed 64-bit integer that is stored as decimal text. An absent key counts as 0. Like a plain put,
    /// this removes the key's attributes.
    Add {
        /// The amount to add.
        by: i64,
        /// The time to live in milliseconds, if the key is created. An existing key keeps its deadline.
        ttl_ms: Option<u64>,
    },
    /// Sets the key, and binds it to a session. The key is deleted when the session ends, unless it is written again.
    BoundPut {
        /// The new value.
        value: Bytes,
        /// The session.
        session: SessionId,
        /// The revision of a [`crate::session::Permit`]. The coordinator fills it in.
        permit: Version,
    },
    /// Sets the key and its metadata. Unlike the other writes, it preserves the version of the key's creation.
    ExtendedPut {
        /// The new value.
        value: Bytes,
        /// The new metadata, of at most [`MAX_META_BYTES`].
        meta: Bytes,
        /// The key's time to live or session.
        lifetime: Lifetime,
    },
}

codec_enum!(Action {
    1 => Get,
    2 => Put { value, ttl_ms },
    3 => Delete,
    4 => Add { by, ttl_ms },
    5 => BoundPut { value, session, permit },
    6 => ExtendedPut { value, meta, lifetime },
});

impl Action {
    /// Returns a put that binds its key to `session`.
    #[must_use]
    pub const fn bound_put(value: Bytes, session: SessionId) -> Self {
        Self::BoundPut { value, session, permit: Version(0) }
    }

    /// Returns the session to which the operation binds its key.
    #[must_use]
    pub const fn session(&self) -> Option<SessionId> {
        if let Some(Lifetime::Bound { session, .. }) = self.lifetime() { Some(session) } else { None }
    }

    /// Returns the lifetime that a put of any kind gives its value.
    #[must_use]
    pub const fn lifetime(&self) -> Option<Lifetime> {
        match *self {
            Self::Put { ttl_ms, .. } => Some(Lifetime::Unbound { ttl_ms }),
            Self::BoundPut { session, permit, .. } => Some(Lifetime::Bound { session, permit, on_end: OnEnd::Delete }),
            Self::ExtendedPut { lifetime, .. } => Some(lifetime),
            Self::Get | Self::Delete | Self::Add { .. } => None,
        }
    }

    /// Returns the value of a put of any kind.
    #[must_use]
    pub const fn value(&self) -> Option<&Bytes> {
        match self {
            Self::Put { value, .. } | Self::BoundPut { value, .. } | Self::ExtendedPut { value, .. } => Some(value),
            Self::Get | Self::Delete | Self::Add { .. } => None,
        }
    }

    /// Returns the metadata of an extended put.
    #[must_use]
    pub const fn meta(&self) -> Option<&Bytes> {
        if let Self::ExtendedPut { meta, .. } = self { Some(meta) } else { None }
    }

    /// Returns true if the operation can change its key.
    #[must_use]
    pub const fn writes(&self) -> bool {
        !matches!(self, Self::Get)
    }

    /// Returns the size of the value and metadata that the action carries.
    pub fn value_bytes(&self) -> usize {
        self.value().map_or(0, Bytes::len) + self.meta().map_or(0, Bytes::len)
    }
}

/// One of a transaction's two lists of operations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Branch {
    /// The operations that run if all conditions hold.
    Then,
    /// The operations that run if a condition does not hold.
    Else,
}

codec_enum!(Branch { 1 => Then, 2 => Else });

impl Branch {
    /// Returns the branch that runs, given the index of the first false condition.
    #[must_use]
    pub const fn after(failed: Option<u16>) -> Self {
        if failed.is_none() { Self::Then } else { Self::Else }
    }
}

impl fmt::Display for Branch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Then { "then" } else { "else" })
    }
}

/// Conditions and two branches of operations. The conditions and one branch take effect at a single moment.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Transaction {
    /// The conditions.
    pub conditions: Vec<(Key, Test)>,
    /// The operations of [`Branch::Then`].
    pub then: Vec<(Key, Action)>,
    /// The operations of [`Branch::Else`].
    pub otherwise: Vec<(Key, Action)>,
}

codec_struct!(Transaction { conditions, then, otherwise });

/// The reason why a transaction cannot run.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidTransaction {
    /// The transaction names no key.
    #[error("a transaction needs at least one condition or operation")]
    Empty,
    /// The transaction exceeds [`MAX_STEPS`].
    #[error("a transaction may have at most {MAX_STEPS} conditions and operations, not {0}")]
    TooManySteps(usize),
    /// The transaction exceeds [`MAX_ADDS`].
    #[error("a transaction may have at most {MAX_ADDS} `add` operations, not {0}")]
    TooManyAdds(usize),
    /// The transaction exceeds [`MAX_TRANSACTION_BYTES`].
    #[error("a transaction may have at most {MAX_TRANSACTION_BYTES} bytes of keys and values, not {0}")]
    TooLarge(usize),
    /// A branch writes a key twice.
    #[error("{branch}[{second}] writes the same key as {branch}[{first}]; a branch may write a key only once")]
    WrittenTwice {
        /// The branch.
        branch: Branch,
        /// The index of the first write.
        first: usize,
        /// The index of the second write.
        second: usize,
    },
    /// The idempotency key exceeds [`MAX_IDEMPOTENCY_KEY_BYTES`].
    #[error("an idempotency key may have at most {MAX_IDEMPOTENCY_KEY_BYTES} bytes")]
    IdempotencyKeyTooLong,
    /// The puts name different sessions.
    #[error("a transaction may name at most one session")]
    SeveralSessions,
    /// The metadata of a put or a condition exceeds [`MAX_META_BYTES`].
    #[error("metadata may have at most {MAX_META_BYTES} bytes")]
    MetaTooLong,
    /// A range condition is not limited to one partition.
    #[error("a range in a transaction must lie in one partition: give its prefix a slash")]
    RangeOutsidePartition,
    /// The range conditions exceed a limit.
    #[error(
        "a transaction may have at most {MAX_RANGES} ranges, with {MAX_RANGE_KEYS} keys and {MAX_RANGE_BYTES} bytes of \
         values, and a range may cover at most {MAX_RANGE_GROUPS} groups; scan less, or read a snapshot"
    )]
    RangesTooLarge,
}

/// Checks the range conditions of a transaction or a part.
pub(super) fn check_ranges(ranges: impl Iterator<Item = (Span, Contents)>) -> Result<(), InvalidTransaction> {
    let (mut count, mut keys) = (0, 0);
    for (span, contents) in ranges {
        if !span.is_valid() {
            return Err(InvalidTransaction::RangeOutsidePartition);
        }
        (count, keys) = (count + 1, keys + u64::from(contents.keys));
    }
    if count > MAX_RANGES || keys > MAX_RANGE_KEYS { Err(InvalidTransaction::RangesTooLarge) } else { Ok(()) }
}

impl Transaction {
    /// Returns the last key or start of a range in ring order. Its group has the record of the idempotency key.
    #[doc(hidden)]
    #[must_use]
    pub fn anchor(&self) -> Option<&Key> {
        let actions = self.then.iter().chain(&self.otherwise).map(|(key, _)| key);
        self.conditions.iter().map(|(key, _)| key).chain(actions).max_by(|a, b| a.ring_cmp(b))
    }

    /// Returns the operations of a branch.
    #[must_use]
    pub fn branch(&self, branch: Branch) -> &[(Key, Action)] {
        if branch == Branch::Then { &self.then } else { &self.otherwise }
    }

    /// Returns the number of conditions and operations.
    #[must_use]
    pub fn steps(&self) -> usize {
        self.conditions.len() + self.then.len() + self.otherwise.len()
    }

    /// Returns the total size of the keys and values.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let tested = self.conditions.iter().map(|(key, test)| key.bytes().len() + test.value_bytes());
        tested.chain(self.operations().map(|(key, action)| key.bytes().len() + action.value_bytes())).sum()
    }

    /// Returns true if neither branch writes.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.operations().all(|(_, action)| !action.writes())
    }

    /// Returns the session to which the transaction binds keys.
    #[must_use]
    pub fn session(&self) -> Option<SessionId> {
        self.operations().find_map(|(_, action)| action.session())
    }

    /// Checks the limits, and that no branch writes a key twice.
    pub fn validate(&self) -> Result<(), InvalidTransaction> {
        check_ranges(self.conditions.iter().filter_map(|(key, test)| test.range(key)))?;
        let adds = self.operations().filter(|(_, action)| matches!(action, Action::Add { .. })).count();
        let mut sessions = self.operations().filter_map(|(_, action)| action.session());
        let has_several_sessions = sessions.next().is_some_and(|first| sessions.any(|other| other != first));
        let tested = self.conditions.iter().filter_map(|(_, test)| test.meta());
        let mut metas = tested.chain(self.operations().filter_map(|(_, action)| action.meta()));
        match (self.steps(), self.bytes()) {
            (0, _) => Err(InvalidTransaction::Empty),
            (steps, _) if steps > MAX_STEPS => Err(InvalidTransaction::TooManySteps(steps)),
            (_, bytes) if bytes > MAX_TRANSACTION_BYTES => Err(InvalidTransaction::TooLarge(bytes)),
            _ if has_several_sessions => Err(InvalidTransaction::SeveralSessions),
            _ if metas.any(|meta| meta.len() > MAX_META_BYTES) => Err(InvalidTransaction::MetaTooLong),
            _ if adds > MAX_ADDS => Err(InvalidTransaction::TooManyAdds(adds)),
            _ => [Branch::Then, Branch::Else].into_iter().try_for_each(|branch| self.check_single_writes(branch)),
        }
    }

    /// Combines a user's idempotency key with the digest of this transaction.
    pub fn idempotency(&self, key: Bytes) -> Result<Idempotency, InvalidTransaction> {
        if key.len() > MAX_IDEMPOTENCY_KEY_BYTES {
            return Err(InvalidTransaction::IdempotencyKeyTooLong);
        }
        Ok(Idempotency { key, method: b'T', digest: xxh3_128(&self.to_bytes()) })
    }

    fn operations(&self) -> impl Iterator<Item = &(Key, Action)> {
        self.then.iter().chain(&self.otherwise)
    }

    fn check_single_writes(&self, branch: Branch) -> Result<(), InvalidTransaction> {
        let writes = self.branch(branch).iter().enumerate().filter(|(_, (_, action))| action.writes());
        let mut keys: Vec<(&Key, usize)> = writes.map(|(index, (key, _))| (key, index)).collect();
        keys.sort_unstable();
        match keys.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            Some(pair) => Err(InvalidTransaction::WrittenTwice { branch, first: pair[0].1, second: pair[1].1 }),
            None => Ok(()),
        }
    }
}
