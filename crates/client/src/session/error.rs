//! The errors of sessions and locks.

use crate::attempts::Certainty;
use crate::client::SHED_RETRY_AFTER;
use crate::error::Reason;
use crate::txn::TxnError;
use crate::work::{Failure, unexpected_reply};
use scatter_protocol::session::{SessionLimit, SessionOutcome};

/// A request about a session or a lock failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// The session has ended or was lost, never existed, or has a different owner.
    #[error("the session has ended or does not exist")]
    NotFound,
    /// The request exceeds a limit on sessions or on their keys.
    #[error("{0}")]
    Limit(SessionLimit),
    /// The cluster has nodes of a release without sessions or the put's options, or has only just finished its upgrade.
    #[error("such requests are unavailable until all nodes run a release that supports them")]
    Unsupported,
    /// The lock's key was deleted or overwritten before this request.
    #[error("the lock is no longer held")]
    LockLost,
    /// The request is invalid, or a group rejected it or could not be reached.
    #[error("the request was not applied: {reason}")]
    NotApplied {
        /// The cause of the failure.
        reason: Reason,
    },
    /// The request may have been applied, or may be applied later.
    #[error("it is not known whether the request was applied: {reason}")]
    Unknown {
        /// The cause of the failure.
        reason: Reason,
    },
}

impl SessionError {
    pub(super) const fn refused(reason: Reason) -> Self {
        Self::NotApplied { reason }
    }

    pub(super) fn malformed(text: impl ToString) -> Self {
        Self::refused(Reason::Malformed(text.to_string()))
    }

    /// Converts an outcome other than the success of its command.
    pub(super) fn of_outcome(outcome: &SessionOutcome) -> Self {
        match outcome {
            SessionOutcome::NotFound => Self::NotFound,
            SessionOutcome::Limited { limit } => Self::Limit(*limit),
            _ => unexpected_reply(Certainty::Unknown).into(),
        }
    }

    /// Converts the error of a transaction that consists of one bound put.
    pub(super) fn of_put(error: TxnError) -> Self {
        match error {
            TxnError::SessionNotFound => Self::NotFound,
            TxnError::SessionLimit(limit) => Self::Limit(limit),
            TxnError::Unsupported => Self::Unsupported,
            TxnError::Conflict => Self::refused(Reason::sealed(SHED_RETRY_AFTER)),
            TxnError::NotApplied { reason } => Self::NotApplied { reason },
            TxnError::Unknown { reason } => Self::Unknown { reason },
            TxnError::Invalid(_) | TxnError::Operation { .. } | TxnError::IdempotencyMismatch => Self::malformed(error),
        }
    }

    /// Returns true if the cause is an outage or overload.
    pub(super) const fn is_transient(&self) -> bool {
        matches!(self, Self::NotApplied { reason } | Self::Unknown { reason } if reason.is_retryable())
    }
}

impl From<Failure> for SessionError {
    fn from(Failure { certainty, reason }: Failure) -> Self {
        match certainty {
            Certainty::NotApplied => Self::NotApplied { reason },
            Certainty::Unknown => Self::Unknown { reason },
        }
    }
}
