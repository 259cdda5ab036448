//! JSON responses, and error responses in the `application/problem+json` format.

use axum::response::{IntoResponse, Response};
use http::header;
use scatter_client::{AdminError, Reason};
use scatter_protocol::types::{GroupId, NodeId};
use scatter_service::problem::Kind;
use scatter_service::{Problem, WriteOutcome};
use std::time::Duration;

/// The `Retry-After` delay for an operation that is temporarily unavailable.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Builds a JSON response that must not be cached.
pub(crate) fn json_response(value: &impl serde::Serialize) -> Response {
    let Ok(bytes) = serde_json::to_vec(value) else {
        return Problem::new(Kind::Internal, "cannot serialize the response as JSON").into_response();
    };
    let headers = [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")];
    (headers, bytes).into_response()
}

pub(crate) fn malformed(detail: impl Into<std::borrow::Cow<'static, str>>) -> Problem {
    Problem::new(Kind::Malformed, detail)
}

/// Builds a 409 error for an operation that may succeed later.
pub(crate) fn retryable_conflict(detail: impl Into<std::borrow::Cow<'static, str>>) -> Problem {
    Problem::new(Kind::Conflict, detail).with_outcome(WriteOutcome::NotApplied)
}

/// Builds a 409 error for an operation that should not be retried.
pub(crate) fn conflict(detail: impl Into<std::borrow::Cow<'static, str>>) -> Problem {
    Problem { retryable: false, ..retryable_conflict(detail) }
}

pub(crate) fn unknown_group(group: GroupId) -> Problem {
    Problem::new(Kind::NotFound, format!("unknown group {group}"))
}

pub(crate) fn unknown_node(node: NodeId) -> Problem {
    Problem::new(Kind::NotFound, format!("unknown node {node}"))
}

/// Builds a retryable 503 error for an operation that was not applied.
pub(crate) fn unavailable(why: String) -> Problem {
    let problem = Problem::new(Kind::Unavailable, why).with_outcome(WriteOutcome::NotApplied);
    problem.with_retry_after(Some(RETRY_AFTER))
}

pub(crate) fn to_problem(error: AdminError, dry_run: bool) -> Problem {
    let error = match error {
        // A dry run changes nothing, so its outcome is known even without a reply.
        AdminError::Unknown { reason } if dry_run => AdminError::Refused { reason },
        error => error,
    };
    let mut text = error.to_string();
    if dry_run {
        text.push_str("; this was a dry run, so nothing was changed");
    }
    match error {
        AdminError::Unknown { .. } => {
            let text = format!("{text}; check /v1/ring for the outcome");
            Problem::new(Kind::OutcomeUnknown, text).with_outcome(WriteOutcome::Unknown)
        }
        AdminError::Refused { reason: Reason::NoOwner } => {
            conflict("the group no longer exists, or no contacted node hosts it; check /v1/ring")
        }
        AdminError::Refused { reason: Reason::Gone { .. } } => conflict(text),
        AdminError::Refused { reason } => {
            let kind = match reason {
                Reason::Conflict(_) | Reason::Gone { .. } => Kind::Conflict,
                Reason::Forbidden(_) => Kind::Forbidden,
                Reason::Malformed(_) => Kind::Malformed,
                Reason::TooLarge { .. } => Kind::TooLarge,
                Reason::Deadline => Kind::DeadlineExceeded,
                Reason::Overloaded { .. } => Kind::Overloaded,
                Reason::DiskFull => Kind::StorageFull,
                Reason::NoOwner
                | Reason::NoLeader
                | Reason::Unreachable(_)
                | Reason::Sealed { .. }
                | Reason::Unavailable(_)
                | Reason::Forgotten => Kind::Unavailable,
            };
            let retry_after = (kind.status() == http::StatusCode::SERVICE_UNAVAILABLE).then_some(RETRY_AFTER);
            Problem::new(kind, text).with_outcome(WriteOutcome::NotApplied).with_retry_after(retry_after)
        }
    }
}
