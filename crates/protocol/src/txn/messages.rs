//! The requests of the transaction protocol, and their outcomes.

use super::{Action, Branch, Contents, MAX_STEPS, OpError, OpErrorKind, OpResult, Part, Vote};
use crate::attributes::Lifetime;
use crate::codec::{Decode, DecodeError, Encode};
use crate::command::{Idempotency, LaneUse, MAX_IDEMPOTENCY_KEY_BYTES};
use crate::planted::{Bug, OrBug};
use crate::ring::Key;
use crate::session::{SessionCommand, SessionOutcome};
use crate::types::Version;
use crate::{codec_enum, codec_struct};
use bytes::{Bytes, BytesMut};
use std::time::Duration;

/// How long a leader keeps the intents of a transaction's first attempt before it tries to abort the attempt.
pub const INTENT_TIMEOUT: Duration = Duration::from_secs(1);

/// The limit for [`Prepare::timeout_ms`], which doubles after each aborted attempt.
pub const MAX_INTENT_TIMEOUT: Duration = Duration::from_secs(16);

/// The maximum time that a request waits in a lock queue.
pub const MAX_LOCK_WAIT: Duration = Duration::from_secs(5);

/// The typical encoded sizes of a command without its steps, and of a step without its key and value.
const COMMAND_BYTES: usize = 256;
const STEP_BYTES: usize = 32;

/// The ID of one attempt of a transaction. The anchor's group deduplicates the attempt's `Commit` under this ID.
pub type TxnId = LaneUse;

/// Locks all keys and ranges of a part or none of them, and evaluates the part.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Prepare {
    /// The attempt.
    pub id: TxnId,
    /// The key whose owner decides the attempt.
    pub anchor: Key,
    /// How long the leader keeps the intents before it sends `Abort`.
    pub timeout_ms: u32,
    /// The keys to lock, with their steps.
    pub part: Part,
}

codec_struct!(Prepare { id, anchor, timeout_ms, part });

/// Decides a transaction at the anchor's group, and executes the anchor's part.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Commit {
    /// The attempt.
    pub id: TxnId,
    /// The key whose owner decides the attempt. No step of `part` follows it on the ring.
    pub anchor: Key,
    /// The user's idempotency key.
    pub idempotency: Option<Idempotency>,
    /// The steps that were not prepared.
    pub part: Part,
    /// The keys of each prepared part.
    pub prepared: Vec<Vec<Key>>,
    /// The highest revision that a `Prepare` returned.
    pub revision: Version,
    /// The combined votes of the prepared parts, without the results of gets.
    pub vote: Vote,
}

codec_struct!(Commit { id, anchor, idempotency, part, prepared, revision, vote });

/// The result of a committed transaction. Groups need it to apply their intents.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Decision {
    /// The version of all writes.
    pub version: Version,
    /// The chosen branch.
    pub branch: Branch,
}

codec_struct!(Decision { version, branch });

/// A logged command of the transaction protocol. Every command is safe to apply more than once.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TxnCommand {
    /// The first phase.
    Prepare {
        /// The request.
        prepare: Prepare,
    },
    /// The second phase.
    Commit {
        /// The request.
        commit: Commit,
    },
    /// Removes an attempt's intents from those of `keys` that the group serves.
    Resolve {
        /// The attempt.
        id: TxnId,
        /// The writes to apply, or `None` to discard the intents. Only nodes may send a decision.
        decision: Option<Decision>,
        /// The keys.
        keys: Vec<Key>,
    },
    /// Returns the attempt's commit record, or else prevents the attempt from committing. Only nodes may send this.
    Abort {
        /// The attempt.
        id: TxnId,
        /// The attempt's anchor.
        anchor: Key,
    },
    /// Removes commit records whose intents have all been resolved. Only nodes may send this.
    Forget {
        /// The anchor and attempt of each record.
        records: Vec<(Key, TxnId)>,
    },
    /// A command of the session protocol, which shares the delivery and the record storage of transactions.
    Session {
        /// The command.
        command: SessionCommand,
    },
    /// A `Prepare` of the transaction's last key, the *home*, for an attempt with another anchor. It also records that
    /// anchor under the idempotency key, so that all retries decide there.
    Claim {
        /// The request. Its part ends with the home.
        prepare: Prepare,
        /// The user's idempotency key.
        idempotency: Idempotency,
    },
}

// An encoded `Command` begins with 0 or 1, so both types can share an entry.
codec_enum!(TxnCommand {
    16 => Prepare { prepare },
    17 => Commit { commit },
    18 => Resolve { id, decision, keys },
    19 => Abort { id, anchor },
    20 => Forget { records },
    21 => Session { command },
    22 => Claim { prepare, idempotency },
});

impl TxnCommand {
    /// Returns true if an encoded command has this type, and false if it is a [`crate::command::Command`].
    #[must_use]
    pub fn is_encoded_in(command: &[u8]) -> bool {
        command.first().is_some_and(|tag| *tag >= 16)
    }

    /// Returns true if an encoded command is a `Resolve`, `Abort` or `Forget`, or renews or cleans up a session.
    #[must_use]
    pub fn is_finishing(command: &[u8]) -> bool {
        match command {
            [21, session @ ..] => SessionCommand::is_urgent(session),
            _ => matches!(command.first(), Some(18..=20)),
        }
    }

    /// Returns the key whose owner must apply the command. Only a malformed command has none.
    #[must_use]
    pub fn routing_key(&self) -> Option<Key> {
        let key = match self {
            Self::Prepare { prepare } | Self::Claim { prepare, .. } => prepare.part.keys().next(),
            Self::Commit { commit: Commit { anchor, .. } } | Self::Abort { anchor, .. } => Some(anchor),
            Self::Resolve { keys, .. } => keys.first(),
            Self::Forget { records } => records.first().map(|(anchor, _)| anchor),
            Self::Session { command } => return command.routing_key(),
        };
        key.cloned()
    }

    /// Returns the request of a `Prepare` or `Claim`.
    #[must_use]
    pub const fn prepare(&self) -> Option<&Prepare> {
        if let Self::Prepare { prepare } | Self::Claim { prepare, .. } = self { Some(prepare) } else { None }
    }

    /// Returns true for a `Claim`, and for a command with range conditions. They need feature level 10.
    #[must_use]
    pub fn claims_or_has_ranges(&self) -> bool {
        matches!(self, Self::Claim { .. }) || self.part().is_some_and(Part::has_ranges)
    }

    /// Returns the steps of a `Prepare`, `Claim` or `Commit`.
    #[must_use]
    pub const fn part(&self) -> Option<&Part> {
        match self {
            Self::Prepare { prepare } | Self::Claim { prepare, .. } => Some(&prepare.part),
            Self::Commit { commit } => Some(&commit.part),
            Self::Resolve { .. } | Self::Abort { .. } | Self::Forget { .. } | Self::Session { .. } => None,
        }
    }

    /// Returns true if the command respects the limits of a transaction.
    #[must_use]
    pub fn is_well_formed(&self) -> bool {
        let is_valid = |id: &TxnId| id.sequence > 0;
        let fits = |keys: usize| (1..=MAX_STEPS).contains(&keys);
        match self {
            Self::Claim { idempotency, .. } if idempotency.key.len() > MAX_IDEMPOTENCY_KEY_BYTES => false,
            Self::Prepare { prepare } | Self::Claim { prepare, .. } => {
                let Prepare { id, part, .. } = prepare;
                is_valid(id) && fits(part.steps.len()) && part.is_well_formed()
            }
            Self::Commit { commit: Commit { id, idempotency, part, prepared, vote, .. } } => {
                let results = || vote.then.results.iter().chain(&vote.otherwise.results);
                is_valid(id)
                    && idempotency.as_ref().is_none_or(|it| it.key.len() <= MAX_IDEMPOTENCY_KEY_BYTES)
                    && prepared.iter().all(|keys| !keys.is_empty())
                    && fits(part.steps.len() + prepared.iter().map(Vec::len).sum::<usize>())
                    && results().count() <= MAX_STEPS
                    && results().all(|(_, result)| !result.is_read())
                    && part.is_well_formed()
                    && !part.has_ranges()
            }
            Self::Resolve { keys, .. } => fits(keys.len()),
            Self::Abort { id, .. } => is_valid(id),
            Self::Forget { records } => fits(records.len()),
            Self::Session { command } => command.is_well_formed(),
        }
    }

    /// Returns the highest revision that the command can make a group adopt.
    #[must_use]
    pub fn highest_revision(&self) -> Version {
        match self {
            Self::Prepare { prepare } | Self::Claim { prepare, .. } => prepare.id.revision,
            Self::Abort { id, .. } => id.revision,
            Self::Commit { commit } => commit.id.revision.max(commit.revision),
            Self::Resolve { decision: Some(decision), .. } => decision.version,
            Self::Resolve { decision: None, .. } | Self::Forget { .. } => Version(0),
            Self::Session { command } => command.highest_revision(),
        }
    }

    /// Returns true if the command may run while disk space is low: it adds no values, or it finishes a transaction.
    pub fn needs_little_space(&self) -> bool {
        match self.part() {
            Some(part) => part
                .actions()
                .all(|action| matches!(action, Action::Get | Action::Delete))
                .or_bug(Bug::FullDiskRejectsDeletes, || false),
            None if let Self::Session { command } = self => command.needs_little_space(),
            None => true.or_bug(Bug::FullDiskKeepsIntents, || false),
        }
    }

    /// Returns the number of writes with a TTL, in both branches.
    #[must_use]
    pub fn keys_with_ttl(&self) -> usize {
        let has_ttl = |action: &&Action| {
            matches!(action, Action::Add { ttl_ms: Some(_), .. })
                || matches!(action.lifetime(), Some(Lifetime::Unbound { ttl_ms: Some(_) }))
        };
        self.part().map_or(0, |part| part.actions().filter(has_ttl).count())
    }

    /// Returns true if the command may write data that expires.
    pub fn may_set_deadline(&self) -> bool {
        match self {
            Self::Commit { commit } => commit.idempotency.is_some() || self.keys_with_ttl() > 0,
            Self::Claim { .. } => true,
            Self::Resolve { decision, .. } => decision.is_some(),
            Self::Session { command } => {
                matches!(
                    command,
                    SessionCommand::Create { .. } | SessionCommand::Open { .. } | SessionCommand::KeepAlive { .. }
                )
            }
            Self::Prepare { .. } | Self::Abort { .. } | Self::Forget { .. } => false,
        }
    }

    /// Returns true if the command may unbind the key of an ended session, which can start the key's time to live.
    pub const fn may_end_binding(&self) -> bool {
        self.prepare().is_some()
            || matches!(self, Self::Session { command: SessionCommand::Revoke { has_ended: true, .. } })
    }

    /// Returns the keys whose values the command may change. A `Prepare` deletes or unbinds overdue keys.
    pub fn into_changed_keys(self) -> Vec<Key> {
        match self {
            Self::Resolve { keys, .. } => keys.or_bug(Bug::ResolveSkipsWaiters, Vec::new),
            Self::Session { command: SessionCommand::Revoke { keys, .. } } => {
                keys.or_bug(Bug::CleanupSkipsWaiters, Vec::new)
            }
            other => other.part().into_iter().flat_map(Part::keys).cloned().collect(),
        }
    }
}

/// The reason for a [`ReadPart`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadPurpose {
    /// A read-only transaction reads the part without taking locks.
    Optimistic,
    /// A read-only transaction checks that the part is unchanged. The outcome has only a digest.
    Validate,
    /// The transaction has prepared the part, and fetches its ranges' contents or the rows that did not fit into the
    /// vote. Locks are ignored.
    Prepared,
}

codec_enum!(ReadPurpose { 1 => Optimistic, 2 => Validate, 3 => Prepared });

/// A linearizable read that evaluates a part. It is not logged.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadPart {
    /// The key whose owner serves the read: the part's first key, if it has any.
    pub key: Key,
    /// The steps to evaluate. An empty part only checks that the group is available and supports transactions.
    pub part: Part,
    /// The reason for the read.
    pub purpose: ReadPurpose,
}

codec_struct!(ReadPart { key, part, purpose });

/// A request to the leader of a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TxnRequest {
    /// A command for the log.
    Command {
        /// An encoded [`TxnCommand`].
        command: Bytes,
        /// How long the command may wait at the leader for locked keys.
        wait_ms: u32,
    },
    /// A read.
    Read {
        /// The read.
        read: ReadPart,
    },
}

codec_enum!(TxnRequest { 1 => Command { command, wait_ms }, 2 => Read { read } });

/// An instruction to the I/O layer: send a request to the leader of the group that owns `key`. The I/O layer follows
/// redirects and repeats the identical request until it has a [`TxnOutcome`] or gives up.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Call {
    /// The token under which the result must be reported, or `None` if the result is not needed.
    pub token: Option<u64>,
    /// The routing key.
    pub key: Key,
    /// The request.
    pub request: TxnRequest,
    /// How long to wait before sending.
    pub delay: Duration,
}

impl Call {
    /// Creates a call that sends a command. Panics if the command names no key.
    pub fn command(token: Option<u64>, command: &TxnCommand, wait: Duration) -> Self {
        let key = command.routing_key().expect("the command names a key");
        let steps = command.part().into_iter().flat_map(|part| &part.steps);
        let mut encoded =
            BytesMut::with_capacity(COMMAND_BYTES + steps.map(|it| STEP_BYTES + it.bytes()).sum::<usize>());
        command.encode(&mut encoded);
        let wait_ms = u32::try_from(wait.as_micros().div_ceil(1_000)).unwrap_or(u32::MAX);
        Self { token, key, request: TxnRequest::Command { command: encoded.freeze(), wait_ms }, delay: Duration::ZERO }
    }
}

/// The decision of the anchor's group, as the coordinator receives it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Verdict {
    /// The version of all writes.
    pub version: Version,
    /// The index of the first false condition.
    pub failed: Option<u16>,
    /// The operation that prevented the chosen branch from running. If this is set, nothing was written.
    pub error: Option<OpError>,
    /// True if this is the verdict of an earlier transaction with the same idempotency key.
    pub replayed: bool,
    /// The encoded [`super::BranchVote::results`] of the chosen branch, without the gets of prepared parts. They stay
    /// encoded to keep the deduplication table small.
    pub results: Bytes,
}

codec_struct!(Verdict { version, failed, error, replayed, results });

impl Verdict {
    /// Returns true if the transaction failed because its permit was revoked.
    pub fn is_permit_revoked(&self) -> bool {
        self.error.is_some_and(|error| error.kind == OpErrorKind::PermitRevoked)
    }

    /// Decodes the results.
    pub fn decode_results(&self) -> Result<Vec<(u16, OpResult)>, DecodeError> {
        Vec::from_all(self.results.clone())
    }
}

/// The outcome of a [`TxnRequest`]. A *recorded* outcome of a `Commit` is final for its attempt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TxnOutcome {
    /// A `Prepare` has locked its keys.
    Prepared {
        /// A revision that is at least that of every intent and every locked key.
        revision: Version,
        /// The part's vote.
        vote: Box<Vote>,
    },
    /// A read has evaluated its part.
    Read {
        /// The group's revision.
        revision: Version,
        /// A digest that changes whenever a key of the part changes.
        digest: u128,
        /// The part's vote.
        vote: Box<Vote>,
    },
    /// A `Commit` has decided the transaction. Recorded.
    Decided {
        /// The decision.
        verdict: Verdict,
    },
    /// The part must be cut in two, because the group does not serve all of its keys. Nothing changed. Recorded.
    ///
    /// A `Commit` whose rows exceed [`super::MAX_INLINE_BYTES`] is cut after its last step, so that all are prepared.
    Cut {
        /// The number of steps in the first half.
        at: u16,
    },
    /// An `Abort` preceded the `Commit`. Recorded.
    Aborted,
    /// The idempotency key was used for a different request. Recorded.
    IdempotencyMismatch,
    /// The group rejects the revision in the attempt's ID. This `Commit` changed nothing, but an earlier send of it may
    /// have taken effect.
    Stale {
        /// A revision that the group would accept.
        revision: Version,
    },
    /// The group no longer knows the outcome of the `Commit`.
    Unknown,
    /// Another transaction has locked a key. Nothing changed.
    Blocked,
    /// The group has reached its limit on intents or commit records. Nothing changed.
    Full,
    /// The group's feature level does not allow transactions yet. Nothing changed.
    Unsupported,
    /// A `Resolve` or `Forget` was applied.
    Resolved {
        /// The keys of a `Resolve` that the group does not serve, and the starts of the rests of divided ranges.
        remaining: Vec<Key>,
    },
    /// An `Abort` was applied.
    Settled {
        /// The decision in the commit record. Without one, any remaining intents of the attempt must be discarded.
        decision: Option<Decision>,
    },
    /// A session command was applied.
    Session {
        /// The command's outcome.
        outcome: SessionOutcome,
    },
    /// A read has evaluated a part with range conditions.
    Scanned {
        /// The contents of each range, by the index of its condition. Counting stops above the expected number of keys.
        ranges: Vec<(u16, Contents)>,
        /// The part's vote, in which the range conditions hold.
        vote: Box<Vote>,
    },
    /// The ranges of a read hold more than [`super::MAX_RANGE_BYTES`].
    RangesTooLarge,
    /// Like `Cut`, for a part with range conditions.
    Divide {
        /// The first key of the part, or within its ranges, that the group does not serve.
        at: Key,
    },
    /// The idempotency key belongs to another anchor. Nothing changed. Recorded.
    Anchored {
        /// The anchor that the next attempt must use.
        anchor: Key,
    },
}

// The tags do not overlap with those of `Outcome`, so `CommandOutcome` needs no tag of its own.
codec_enum!(TxnOutcome {
    32 => Prepared { revision, vote },
    33 => Read { revision, digest, vote },
    34 => Decided { verdict },
    35 => Cut { at },
    36 => Aborted,
    37 => IdempotencyMismatch,
    38 => Stale { revision },
    39 => Unknown,
    40 => Blocked,
    41 => Full,
    42 => Unsupported,
    43 => Resolved { remaining },
    44 => Settled { decision },
    45 => Session { outcome },
    46 => Scanned { ranges, vote },
    47 => RangesTooLarge,
    48 => Divide { at },
    49 => Anchored { anchor },
});

impl TxnOutcome {
    /// The first wire version whose clients can decode [`Self::Anchored`].
    pub const ANCHORED_SINCE: u16 = 12;

    /// Returns true if an encoded outcome has this type, and false if it is a [`crate::command::Outcome`].
    pub(crate) fn is_encoded_in(outcome: &[u8]) -> bool {
        outcome.first().is_some_and(|tag| *tag >= 32)
    }
}
