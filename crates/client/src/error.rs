//! The client's error types.

use crate::client::SHED_RETRY_AFTER;
use scatter_protocol::admission::Limiter;
use scatter_protocol::types::{GroupId, Version};
use scatter_wire::FORBIDDEN;
use std::time::Duration;

/// The cause of a failure, according to the last attempt.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Reason {
    /// No node has replied yet, or no node knows the group that owns the key.
    #[error("no known group owns the key")]
    NoOwner,
    /// No leader was found for the group.
    #[error("the group has no leader at the moment")]
    NoLeader,
    /// The group's members could not be reached.
    #[error("no connection: {0}")]
    Unreachable(String),
    /// The client or the node has too many requests in flight to serve this one in time.
    #[error("too many requests are in flight{}", .limiter.suffix())]
    Overloaded {
        /// The limiter that has refused the request.
        limiter: Limiter,
        /// The suggested delay before a retry.
        retry_after: Duration,
    },
    /// The key's range is temporarily sealed (not served) while a group operation, such as a merge, is in progress,
    /// or an unfinished transaction has locked the key.
    #[error("the key's range is temporarily sealed by a group operation, or a transaction has locked the key")]
    Sealed {
        /// The limiter that has refused the request, if too many requests wait for the key.
        limiter: Option<Limiter>,
        /// The suggested delay before a retry.
        retry_after: Duration,
    },
    /// A majority of the group has no free disk space for writes.
    #[error("there is no disk space for writes")]
    DiskFull,
    /// The node cannot serve the request.
    #[error("the node is unavailable: {0}")]
    Unavailable(String),
    /// The request timed out while an attempt was in flight.
    #[error("the request timed out")]
    Deadline,
    /// The request is invalid.
    #[error("malformed: {0}")]
    Malformed(String),
    /// The client's certificate does not permit the request.
    #[error("forbidden: {0}")]
    Forbidden(String),
    /// The request exceeds a size limit.
    #[error("the request is over the limit of {limit} bytes")]
    TooLarge {
        /// The limit in bytes.
        limit: u64,
    },
    /// An admin operation conflicts with the state of the group.
    #[error("{0}")]
    Conflict(String),
    /// The group was merged into another group.
    #[error("the group was merged into group {heir}")]
    Gone {
        /// The group that now owns the range.
        heir: GroupId,
    },
    /// The group or the node cannot determine the outcome of an earlier attempt.
    #[error("the group cannot determine the outcome of an earlier attempt")]
    Forgotten,
}

impl Reason {
    pub(crate) const fn overloaded(limiter: Limiter) -> Self {
        Self::Overloaded { limiter, retry_after: SHED_RETRY_AFTER }
    }

    pub(crate) const fn sealed(retry_after: Duration) -> Self {
        Self::Sealed { limiter: None, retry_after }
    }

    /// Converts the text of a `Refusal::Malformed`, which the wire protocol also uses for a lack of permission.
    pub(crate) fn malformed_or_forbidden(text: &str) -> Self {
        text.strip_prefix(FORBIDDEN).map_or_else(|| Self::Malformed(text.into()), |text| Self::Forbidden(text.into()))
    }

    /// Returns the limiter that has refused the request.
    #[must_use]
    pub const fn limiter(&self) -> Option<Limiter> {
        match self {
            Self::Overloaded { limiter, .. } => Some(*limiter),
            Self::Sealed { limiter, .. } => *limiter,
            _ => None,
        }
    }

    /// Returns the node's message if this is [`Reason::Forbidden`].
    #[must_use]
    pub fn forbidden(&self) -> Option<&str> {
        if let Self::Forbidden(text) = self { Some(text) } else { None }
    }

    /// Returns true if the same request may succeed later.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        !matches!(
            self,
            Self::Malformed(_) | Self::Forbidden(_) | Self::TooLarge { .. } | Self::Conflict(_) | Self::Gone { .. }
        )
    }
}

/// A read failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the read failed: {reason}")]
pub struct ReadError {
    /// The cause of the failure.
    pub reason: Reason,
}

/// A write failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WriteError {
    /// A condition does not hold; nothing changed.
    #[error("a condition does not hold")]
    ConditionFailed {
        /// The index of the failed condition in a batch, or 0 for a single write.
        index: u32,
        /// The key's current version, or `None` if the key does not exist.
        current: Option<Version>,
    },
    /// The idempotency key was already used for a different request; nothing changed.
    #[error("the idempotency key was used for another request")]
    IdempotencyMismatch,
    /// Every attempt was definitely rejected, so the write was not applied and never will be.
    #[error("the write was not applied: {reason}")]
    NotApplied {
        /// The cause of the failure.
        reason: Reason,
    },
    /// The write may have been applied, or may be applied later.
    #[error("it is not known whether the write was applied: {reason}")]
    Unknown {
        /// The cause of the failure.
        reason: Reason,
    },
}

/// The client could not start or could not discover the cluster.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration is invalid.
    #[error("{0}")]
    Settings(&'static str),
    /// No seed returned a route before the timeout.
    #[error("no seed reported a group within {waited:?}: {last}")]
    NoRing {
        /// The timeout that elapsed.
        waited: Duration,
        /// The error message of the last attempt.
        last: String,
    },
}

/// An admin operation failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AdminError {
    /// The operation was not executed. However, if a membership change was aborted, the nodes that it was adding can
    /// remain in the group as learners.
    #[error("{reason}")]
    Refused {
        /// The cause of the failure.
        reason: Reason,
    },
    /// The operation was sent, and its outcome is unknown.
    #[error("it is not known whether the admin operation was executed: {reason}")]
    Unknown {
        /// The cause of the failure.
        reason: Reason,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_names_its_limiter() {
        for &limiter in Limiter::ALL {
            let reason = Reason::overloaded(limiter);
            assert_eq!(reason.limiter(), Some(limiter));
            assert!(reason.to_string().ends_with(limiter.suffix()), "{reason}");
        }
    }
}
