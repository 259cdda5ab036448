//! Evaluates a part of a transaction without changing anything, and combines the results of several parts.

use super::{Action, Branch, MAX_TRANSACTION_BYTES, Part, Step, StepKind, Test};
use crate::ring::Key;
use crate::session::SessionId;
use crate::store::StoreError;
use crate::time::LogTime;
use crate::types::Version;
use crate::{codec_enum, codec_struct};
use bytes::Bytes;

/// The maximum size of the rows that a logged command returns for one branch. Every replica computes that outcome, and
/// the deduplication table stores it. The coordinator fetches larger rows with a separate read.
pub const MAX_INLINE_BYTES: usize = 2 << 10;

/// The size that a row's metadata adds towards [`MAX_INLINE_BYTES`].
const ROW_BYTES: usize = 32;

/// The length of the longest 64-bit integer in decimal text.
const MAX_NUMBER_BYTES: usize = 20;

/// The value and metadata of an existing key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyRow {
    /// The version of the key's last write.
    pub version: Version,
    /// The group's log time at the last write.
    pub modified: LogTime,
    /// The remaining time to live in milliseconds.
    pub ttl_ms: Option<u64>,
    /// The value.
    pub value: Bytes,
}

codec_struct!(KeyRow { version, modified, ttl_ms, value });

/// The result of one operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OpResult {
    /// The result of a put.
    Put,
    /// The result of a get.
    Got {
        /// The key's row, or `None` if the key was absent.
        row: Option<KeyRow>,
    },
    /// The result of a get is not included. In a final result, this happens only when an idempotency key is replayed.
    Omitted,
    /// The result of a delete.
    Deleted {
        /// True if the key existed.
        existed: bool,
    },
    /// The result of an add.
    Added {
        /// The new value.
        number: i64,
    },
    /// The result of a put that binds its key to a session.
    Bound {
        /// True if the key did not exist before.
        created: bool,
    },
}

codec_enum!(OpResult {
    1 => Put,
    2 => Got { row },
    3 => Omitted,
    4 => Deleted { existed },
    5 => Added { number },
    6 => Bound { created },
});

impl OpResult {
    pub(crate) const fn is_read(&self) -> bool {
        matches!(self, Self::Got { .. } | Self::Omitted)
    }
}

/// The reason why an operation cannot run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpErrorKind {
    /// An add found a value that is not an integer.
    #[error("the value is not a signed 64-bit integer in decimal text")]
    NotANumber,
    /// The result of an add is out of range.
    #[error("the sum does not fit into a signed 64-bit integer")]
    Overflow,
    /// The values that the branch reads exceed [`MAX_TRANSACTION_BYTES`].
    #[error("a transaction may read at most {MAX_TRANSACTION_BYTES} bytes of values")]
    ReadsTooLarge,
    /// The group rejects the permit of a bound put. The coordinator binds the key again, so callers never see this.
    #[error("the permit to bind the key was revoked")]
    PermitRevoked,
}

codec_enum!(OpErrorKind { 1 => NotANumber, 2 => Overflow, 3 => ReadsTooLarge, 4 => PermitRevoked });

/// An operation that prevents its whole branch from running.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct OpError {
    /// The operation's index within its branch.
    pub index: u16,
    /// The reason.
    pub kind: OpErrorKind,
}

codec_struct!(OpError { index, kind });

impl OpError {
    /// Orders errors by index. A revoked permit comes first, because it makes the coordinator repeat the transaction.
    fn rank(&self) -> (bool, Self) {
        (self.kind != OpErrorKind::PermitRevoked, *self)
    }
}

/// The results that a branch would have.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct BranchVote {
    /// The first operation that cannot run.
    pub error: Option<OpError>,
    /// The size of the values that the branch reads, including omitted values.
    pub read_bytes: u64,
    /// The results by operation index, in no particular order. Puts without a session are not listed.
    pub results: Vec<(u16, OpResult)>,
}

codec_struct!(BranchVote { error, read_bytes, results });

impl BranchVote {
    /// Returns true if the branch can run, but the result of a get is missing.
    #[must_use]
    pub fn lacks_rows(&self) -> bool {
        self.error.is_none() && self.results.iter().any(|(_, result)| *result == OpResult::Omitted)
    }

    fn fail(&mut self, index: u16, kind: OpErrorKind) {
        self.error = self.error.into_iter().chain([OpError { index, kind }]).min_by_key(OpError::rank);
    }

    fn merge(&mut self, other: Self) {
        self.error = self.error.into_iter().chain(other.error).min_by_key(OpError::rank);
        self.read_bytes = self.read_bytes.saturating_add(other.read_bytes);
        self.results.extend(other.results);
        self.enforce_read_limit();
    }

    fn enforce_read_limit(&mut self) {
        if self.error.is_none() && self.read_bytes > MAX_TRANSACTION_BYTES as u64 {
            let last_get = self.results.iter().filter(|(_, result)| result.is_read()).map(|(index, _)| *index).max();
            self.fail(last_get.unwrap_or_default(), OpErrorKind::ReadsTooLarge);
        }
        if self.error.is_some() {
            self.results = Vec::new();
        }
    }

    fn without_reads(&self) -> Self {
        let results = self.results.iter().filter(|(_, result)| !result.is_read()).cloned().collect();
        Self { results, ..*self }
    }
}

/// The result of evaluating one or more parts of a transaction.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Vote {
    /// The index of the first false condition.
    pub failed: Option<u16>,
    /// The results of [`Branch::Then`]. They are incomplete if a condition is false.
    pub then: BranchVote,
    /// The results of [`Branch::Else`].
    pub otherwise: BranchVote,
}

codec_struct!(Vote { failed, then, otherwise });

impl Vote {
    /// Adds the vote of another part.
    pub fn merge(&mut self, other: Self) {
        self.failed = self.failed.into_iter().chain(other.failed).min();
        self.then.merge(other.then);
        self.otherwise.merge(other.otherwise);
    }

    /// Returns the results of a branch.
    #[must_use]
    pub fn into_branch(self, branch: Branch) -> BranchVote {
        if branch == Branch::Then { self.then } else { self.otherwise }
    }

    /// Returns true if the vote includes that of a bound put.
    pub(super) fn names_session(&self) -> bool {
        [&self.then, &self.otherwise].into_iter().any(|vote| {
            vote.error.is_some_and(|error| error.kind == OpErrorKind::PermitRevoked)
                || vote.results.iter().any(|(_, result)| matches!(result, OpResult::Bound { .. }))
        })
    }

    /// Returns only the errors of the branches.
    pub(super) fn errors(&self) -> Self {
        let errors = |vote: &BranchVote| BranchVote { error: vote.error, ..BranchVote::default() };
        Self { failed: None, then: errors(&self.then), otherwise: errors(&self.otherwise) }
    }

    /// Returns the vote without the results of gets.
    #[must_use]
    pub fn without_reads(&self) -> Self {
        Self { failed: self.failed, then: self.then.without_reads(), otherwise: self.otherwise.without_reads() }
    }
}

/// The version and value size of an existing key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyState {
    pub(crate) version: Version,
    pub(crate) value_bytes: usize,
}

/// The keys of one group at one moment.
pub(crate) trait KeySource {
    /// Returns a key's version and size. This may be much cheaper than [`Self::row`].
    fn key_state(&mut self, key: &Key) -> Result<Option<KeyState>, StoreError>;
    /// Returns the row of a key that exists.
    fn row(&mut self, key: &Key) -> Result<KeyRow, StoreError>;
    /// Returns true if a key may be bound to `session` under `permit`.
    fn accepts_permit(&self, session: SessionId, permit: Version) -> bool;
}

/// Evaluates the conditions and both branches of a part. A branch's rows beyond `max_row_bytes` are omitted.
pub(crate) fn evaluate(source: &mut impl KeySource, part: &Part, max_row_bytes: usize) -> Result<Vote, StoreError> {
    // Permit 0 means that the session is gone. Neither branch may run then.
    let is_unbound = |step: &&Step| matches!(step.action(), Some(Action::BoundPut { permit: Version(0), .. }));
    if let Some(step) = part.steps.iter().find(is_unbound) {
        let mut vote = BranchVote::default();
        vote.fail(step.index, OpErrorKind::PermitRevoked);
        return Ok(Vote { failed: None, then: vote.clone(), otherwise: vote });
    }
    let mut failed = None;
    for step in &part.steps {
        if let StepKind::If { test } = &step.kind
            && failed.is_none_or(|failed| step.index < failed)
            && !holds(source, &step.key, test)?
        {
            failed = Some(step.index);
        }
    }
    let then = match failed {
        None => evaluate_branch(source, part, Branch::Then, max_row_bytes)?,
        Some(_) => BranchVote::default(),
    };
    Ok(Vote { failed, then, otherwise: evaluate_branch(source, part, Branch::Else, max_row_bytes)? })
}

fn evaluate_branch(
    source: &mut impl KeySource,
    part: &Part,
    wanted: Branch,
    max_row_bytes: usize,
) -> Result<BranchVote, StoreError> {
    let (mut vote, mut row_bytes) = (BranchVote::default(), 0);
    for step in &part.steps {
        let StepKind::Do { branch, action } = &step.kind else { continue };
        let result = match action {
            _ if *branch != wanted => continue,
            Action::Put { .. } => continue,
            Action::BoundPut { session, permit, .. } if !source.accepts_permit(*session, *permit) => {
                vote.fail(step.index, OpErrorKind::PermitRevoked);
                continue;
            }
            Action::BoundPut { .. } => OpResult::Bound { created: source.key_state(&step.key)?.is_none() },
            Action::Delete => OpResult::Deleted { existed: source.key_state(&step.key)?.is_some() },
            Action::Add { by, .. } => match sum(source, &step.key, *by)? {
                Ok(number) => OpResult::Added { number },
                Err(kind) => {
                    vote.fail(step.index, kind);
                    continue;
                }
            },
            Action::Get => match source.key_state(&step.key)? {
                None => OpResult::Got { row: None },
                Some(state) => {
                    vote.read_bytes += state.value_bytes as u64;
                    row_bytes += state.value_bytes + ROW_BYTES;
                    let fits = row_bytes <= max_row_bytes && vote.read_bytes <= MAX_TRANSACTION_BYTES as u64;
                    if fits { OpResult::Got { row: Some(source.row(&step.key)?) } } else { OpResult::Omitted }
                }
            },
        };
        vote.results.push((step.index, result));
    }
    vote.enforce_read_limit();
    Ok(vote)
}

fn holds(source: &mut impl KeySource, key: &Key, test: &Test) -> Result<bool, StoreError> {
    Ok(match test {
        Test::Version { version } => source.key_state(key)?.is_some_and(|state| state.version == *version),
        Test::Exists { exists } => source.key_state(key)?.is_some() == *exists,
        Test::Value { value } => {
            let has_length = source.key_state(key)?.is_some_and(|state| state.value_bytes == value.len());
            has_length && source.row(key)?.value == *value
        }
        Test::AtLeast { bound } => number(source, key)?.is_some_and(|number| number >= *bound),
        Test::AtMost { bound } => number(source, key)?.is_some_and(|number| number <= *bound),
    })
}

/// Returns a key's value as an integer, 0 for an absent key, or `None` for any other text.
fn number(source: &mut impl KeySource, key: &Key) -> Result<Option<i64>, StoreError> {
    Ok(match source.key_state(key)? {
        None => Some(0),
        Some(state) if state.value_bytes > MAX_NUMBER_BYTES => None,
        Some(_) => parse_number(&source.row(key)?.value),
    })
}

/// Parses the value of a counter.
pub(crate) fn parse_number(value: &[u8]) -> Option<i64> {
    str::from_utf8(value).ok()?.parse().ok()
}

/// Returns the result of adding `by` to a key's value.
pub(crate) fn sum(source: &mut impl KeySource, key: &Key, by: i64) -> Result<Result<i64, OpErrorKind>, StoreError> {
    let current = number(source, key)?.ok_or(OpErrorKind::NotANumber);
    Ok(current.and_then(|current| current.checked_add(by).ok_or(OpErrorKind::Overflow)))
}
