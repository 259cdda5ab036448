//! Transactions: the items of [`scatter_protocol::txn`], and the evaluation of a [`Part`] against a group's keys.

pub use scatter_protocol::txn::*;

use crate::attributes::Lifetime;
use crate::ring::Key;
use crate::session::SessionId;
use crate::store::StoreError;
use crate::types::Version;

/// The size that a row's header adds towards [`MAX_INLINE_BYTES`].
const ROW_BYTES: usize = 32;

/// The length of the longest 64-bit integer in decimal text.
const MAX_NUMBER_BYTES: usize = 20;

/// The version and sizes of an existing key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyState {
    pub(crate) version: Version,
    value_bytes: usize,
    meta_bytes: usize,
}

impl KeyState {
    pub(crate) const fn new(version: Version, payload_bytes: usize, meta_bytes: usize) -> Self {
        Self { version, value_bytes: payload_bytes - meta_bytes, meta_bytes }
    }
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
    let is_unbound = |step: &&Step| {
        matches!(step.action().and_then(Action::lifetime), Some(Lifetime::Bound { permit: Version(0), .. }))
    };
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
            Action::BoundPut { session, permit, .. }
            | Action::ExtendedPut { lifetime: Lifetime::Bound { session, permit, .. }, .. }
                if !source.accepts_permit(*session, *permit) =>
            {
                vote.fail(step.index, OpErrorKind::PermitRevoked);
                continue;
            }
            Action::BoundPut { .. } | Action::ExtendedPut { .. } => {
                OpResult::Bound { created: source.key_state(&step.key)?.is_none() }
            }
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
                    vote.read_bytes += (state.value_bytes + state.meta_bytes) as u64;
                    row_bytes += state.value_bytes + state.meta_bytes + ROW_BYTES;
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
        Test::Meta { meta } => {
            let has_length = source.key_state(key)?.map_or(0, |state| state.meta_bytes) == meta.len();
            has_length && (meta.is_empty() || source.row(key)?.attributes.meta() == meta)
        }
        // The coordinator compares the contents, because a range can have pieces in several groups.
        Test::Range { .. } => true,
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
