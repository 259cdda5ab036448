//! The client's error types.

use crate::client::SHED_RETRY_AFTER;
use scatter_protocol::admission::Limiter;
use scatter_protocol::types::{GroupId, Version};
use std::time::Duration;

const NANOS_PER_MILLI: u32 = 1_000_000;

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
    /// The client or the node has too many requests in flight to serve this one in time. The message names the
    /// limiter.
    #[error("too many requests are in flight{}", limiter_of(*.retry_after).map_or("", Limiter::suffix))]
    Overloaded {
        /// The suggested delay before a retry.
        retry_after: Duration,
    },
    /// The key's range is temporarily sealed (not served) while a group operation, such as a merge, is in progress,
    /// or an unfinished transaction has locked the key.
    #[error("the key's range is temporarily sealed by a group operation, or a transaction has locked the key")]
    Sealed {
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
    /// The request is invalid or not permitted. See [`Reason::forbidden`].
    #[error("malformed: {0}")]
    Malformed(String),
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
        Self::Overloaded { retry_after: delay_from(limiter, SHED_RETRY_AFTER) }
    }

    /// Returns the limiter that has refused the request. This method is not part of the stable interface.
    #[doc(hidden)]
    #[must_use]
    pub fn limiter(&self) -> Option<Limiter> {
        match self {
            Self::Overloaded { retry_after } | Self::Sealed { retry_after } => limiter_of(*retry_after),
            _ => None,
        }
    }

    /// Returns true if the same request may succeed later.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        !matches!(self, Self::Malformed(_) | Self::TooLarge { .. } | Self::Conflict(_) | Self::Gone { .. })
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

impl Reason {
    /// Returns the node's message if the client's certificate does not permit the request. Such errors are reported as
    /// [`Reason::Malformed`].
    #[must_use]
    pub fn forbidden(&self) -> Option<&str> {
        if let Self::Malformed(text) = self { text.strip_prefix(scatter_wire::FORBIDDEN) } else { None }
    }
}

/// Rounds a delay to milliseconds, and stores the limiter in its nanoseconds. A further field in [`Reason`] would break
/// programs that match on it, and the limiter has to travel with the error, which several requests may share.
pub(crate) const fn delay_from(limiter: Limiter, delay: Duration) -> Duration {
    Duration::new(delay.as_secs(), delay.subsec_millis() * NANOS_PER_MILLI + limiter as u32 + 1)
}

fn limiter_of(delay: Duration) -> Option<Limiter> {
    Limiter::ALL.get((delay.subsec_nanos() % NANOS_PER_MILLI).checked_sub(1)? as usize).copied()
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
        assert_eq!(Reason::Overloaded { retry_after: SHED_RETRY_AFTER }.limiter(), None);
    }
}
