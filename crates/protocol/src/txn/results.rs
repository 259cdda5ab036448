//! The results of a coordinator's calls, and of its whole transaction.

use super::{Branch, OpError, OpResult, TxnOutcome};
use crate::session::SessionLimit;
use crate::types::Version;

/// The result of a [`Call`](super::Call).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delivery {
    /// The outcome, or `None` if the I/O layer gave up.
    pub outcome: Option<TxnOutcome>,
    /// True if the request may have had an unreported effect: one of its sends got neither this outcome nor a definite
    /// rejection.
    pub in_doubt: bool,
}

/// The result of a transaction that ran one of its branches.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TxnResult {
    /// The index of the first false condition, or `None` if [`Branch::Then`] ran.
    pub failed: Option<u16>,
    /// The version of all writes, or `None` if the branch has no writing operation.
    pub version: Option<Version>,
    /// One result for each operation of the branch.
    pub results: Vec<OpResult>,
    /// True if this is the result of an earlier transaction with the same idempotency key.
    pub replayed: bool,
}

/// The reason why a transaction has no result. Nothing was or will be written, except after [`TxnFailure::Unknown`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TxnFailure {
    /// An operation of the chosen branch cannot run.
    Operation(Branch, OpError),
    /// The idempotency key was used for a different transaction.
    IdempotencyMismatch,
    /// Other transactions kept a key locked for most of the timeout.
    Conflict,
    /// A group stayed at its limit on intents or commit records.
    Full,
    /// The session of a bound put has ended, has never existed, or belongs to another user.
    SessionNotFound,
    /// Binding the keys would exceed a limit.
    SessionLimit(SessionLimit),
    /// A range covers too many groups, or the ranges hold too many bytes.
    RangesTooLarge,
    /// A group does not support a feature of the transaction yet.
    Unsupported,
    /// The I/O layer gave up on the last reported call, or the reply made no sense.
    Undelivered,
    /// The transaction may have been applied, or may be applied later. It is atomic in either case.
    Unknown,
}
