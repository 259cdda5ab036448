//! The answer to a caller that may not.

use std::time::Duration;

/// The ground of a refusal.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum RefusalKind {
    /// The caller has no name, or its credential is not good.
    Unauthenticated,
    /// None of its roles allows it.
    Forbidden,
    /// It is over a limit.
    Quota,
    /// Its JWT cannot be verified yet, because the issuer's keys have not been fetched.
    Unavailable,
}

impl RefusalKind {
    /// All kinds, in the order of their numbers.
    pub const ALL: [Self; 4] = [Self::Unauthenticated, Self::Forbidden, Self::Quota, Self::Unavailable];

    /// Its name in problems, metrics and the audit log.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unauthenticated => "unauthenticated",
            Self::Forbidden => "forbidden",
            Self::Quota => "quota",
            Self::Unavailable => "unavailable",
        }
    }
}

/// A refusal. Its text repeats no credential.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{text}")]
pub struct Refusal {
    /// The ground.
    pub kind: RefusalKind,
    /// A sentence for the caller.
    pub text: String,
    /// The time after which the same request may pass.
    pub retry_after: Option<Duration>,
}

impl Refusal {
    pub(crate) fn unauthenticated(text: impl Into<String>) -> Self {
        Self { kind: RefusalKind::Unauthenticated, text: text.into(), retry_after: None }
    }

    pub(crate) fn quota(text: String, retry_after: Duration) -> Self {
        Self { kind: RefusalKind::Quota, text, retry_after: Some(retry_after) }
    }
}
