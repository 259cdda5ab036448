//! The errors of transactions.

use crate::error::Reason;
use scatter_protocol::session::SessionLimit;
use scatter_protocol::txn::{Branch, InvalidTransaction, OpErrorKind};

/// A transaction failed. Nothing was or will be written, except after [`TxnError::Unknown`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TxnError {
    /// The transaction exceeds a limit, or writes a key twice.
    #[error(transparent)]
    Invalid(#[from] InvalidTransaction),
    /// An operation of the chosen branch cannot run.
    #[error("{branch}[{index}]: {kind}")]
    Operation {
        /// The chosen branch.
        branch: Branch,
        /// The operation's index within the branch.
        index: usize,
        /// The reason.
        kind: OpErrorKind,
    },
    /// The idempotency key was already used for a different transaction.
    #[error("the idempotency key was used for another request")]
    IdempotencyMismatch,
    /// The transaction conflicted with other transactions until its timeout. A retry may succeed.
    #[error("the transaction conflicted with other transactions until its timeout")]
    Conflict,
    /// The session of a bound put has ended, never existed, or has a different owner.
    #[error("the session has ended or does not exist")]
    SessionNotFound,
    /// Binding the keys to the session would exceed a limit.
    #[error("{0}")]
    SessionLimit(SessionLimit),
    /// The cluster has nodes of a release without transactions, or without a feature that this one uses, or has only
    /// just finished its upgrade.
    #[error("such transactions are unavailable until all nodes run a release that supports them")]
    Unsupported,
    /// A group could not be reached, or rejected a request.
    #[error("the transaction was not applied: {reason}")]
    NotApplied {
        /// The cause of the failure.
        reason: Reason,
    },
    /// The whole transaction may have been applied, or may be applied later.
    #[error("it is not known whether the transaction was applied: {reason}")]
    Unknown {
        /// The cause of the failure.
        reason: Reason,
    },
}
