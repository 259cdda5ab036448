//! Builds responses in Consul's formats.

use crate::layout::{self, Entry};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{self, HeaderName, HeaderValue};
use http::{Response, StatusCode};
use scatter_protocol::types::Version;
use scatter_service::http::Body;
use scatter_service::{Kind, Problem, WriteOutcome};
use serde::Serialize;

pub(crate) type Answer = Result<Response<Body>, Problem>;

/// The headers of a read, which browsers hide from scripts by default.
pub(crate) const EXPOSED: &str = "X-Consul-Index, X-Consul-KnownLeader, X-Consul-LastContact";

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Row<'a> {
    lock_index: u64,
    key: &'a str,
    flags: u64,
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    session: Option<String>,
    create_index: u64,
    modify_index: u64,
}

impl<'a> Row<'a> {
    pub(crate) fn new(key: &'a str, entry: &Entry, value: Option<&[u8]>) -> Self {
        let (flags, lock_index) = entry.numbers();
        Self {
            lock_index,
            key,
            flags,
            value: value.filter(|value| !value.is_empty()).map(|value| STANDARD.encode(value)),
            session: entry.session.map(layout::uuid),
            create_index: entry.created.map_or(0, |version| version.0),
            modify_index: entry.modified.map_or(0, |version| version.0),
        }
    }
}

/// Appends an item to the text of a JSON array. An array without items has no text.
pub(crate) fn push(array: &mut Vec<u8>, item: &impl Serialize) {
    let before = if array.pop().is_some() { b',' } else { b'[' };
    array.push(before);
    serde_json::to_writer(&mut *array, item).expect("strings and numbers can be serialized");
    array.push(b']');
}

pub(crate) fn json(body: impl Into<Body>) -> Response<Body> {
    let mut response = Response::new(body.into());
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Adds the headers of a read. The index is never zero, because clients would not block on it.
pub(crate) fn indexed(mut response: Response<Body>, index: Version) -> Response<Body> {
    let headers = response.headers_mut();
    headers.insert(const { HeaderName::from_static("x-consul-index") }, index.0.max(1).into());
    headers.insert(const { HeaderName::from_static("x-consul-knownleader") }, HeaderValue::from_static("true"));
    headers.insert(const { HeaderName::from_static("x-consul-lastcontact") }, HeaderValue::from_static("0"));
    response
}

/// Builds an error in plain text. Clients retry only 500, and take 409 for a transaction that was rolled back.
pub(crate) fn error(problem: Problem) -> Response<Body> {
    let (status, lead) = match (problem.kind, problem.kind.status()) {
        _ if problem.outcome == Some(WriteOutcome::Unknown) => {
            (StatusCode::INTERNAL_SERVER_ERROR, "the outcome is unknown: ")
        }
        (Kind::Unauthenticated | Kind::Forbidden, _) => (StatusCode::FORBIDDEN, "Permission denied: "),
        (Kind::TooLarge, status) => (status, "the request or its result is too large: "),
        (Kind::NotImplemented | Kind::Quota | Kind::StorageQuota, status) => (status, ""),
        (kind, status) if kind.retryable() || status.is_server_error() => (StatusCode::INTERNAL_SERVER_ERROR, ""),
        (_, status) => (status, ""),
    };
    let mut response = problem.response().map(|_| Body::from(format!("{lead}{}", problem.detail)));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_failure_looks_like_a_rollback() {
        for kind in [Kind::Conflict, Kind::Overloaded, Kind::NotReady, Kind::StorageFull, Kind::DeadlineExceeded] {
            assert_eq!(error(Problem::new(kind, "")).status(), 500, "{kind:?}");
        }
        for &kind in Kind::ALL {
            assert_eq!(error(Problem::new(kind, "").with_outcome(WriteOutcome::Unknown)).status(), 500, "{kind:?}");
        }
    }
}
