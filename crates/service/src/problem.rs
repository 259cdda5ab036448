//! Error replies in the problem details format, `application/problem+json` (RFC 9457).
//!
//! The extension members are `retryable`, `request_id`, `outcome` (for writes), `cursor` (for scans and prefix
//! deletes), `deleted` (for prefix deletes), `failed` (for transactions), `group` (for cuts), and `prefix`, `usage` and
//! `limit` (for storage quotas).

use crate::http::Body;
use crate::trace;
use http::header::{self, HeaderName, HeaderValue};
use http::{Response, StatusCode};
use scatter_auth::{Rejection, RejectionKind};
use scatter_protocol::admission::Limiter;
use serde::Serialize;
use std::borrow::Cow;
use std::time::Duration;

/// The media type of a problem.
pub const MEDIA_TYPE: &str = "application/problem+json";

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $urn:literal, $status:ident, $title:literal, $retryable:literal;)*) => {
        /// The problem type. Each type has a stable URI, an HTTP status and a title.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        pub enum Kind {
            $($(#[$doc])* $name,)*
        }

        impl Kind {
            /// All problem types.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// Returns the `type` URI, which is stable across releases.
            #[must_use]
            pub const fn uri(self) -> &'static str {
                match self { $(Self::$name => concat!("urn:scatter:problem:", $urn),)* }
            }

            /// Returns the HTTP status.
            #[must_use]
            pub const fn status(self) -> StatusCode {
                match self { $(Self::$name => StatusCode::$status,)* }
            }

            /// Returns the short summary shared by all problems of this type.
            #[must_use]
            pub const fn title(self) -> &'static str {
                match self { $(Self::$name => $title,)* }
            }

            /// Returns true if an unchanged retry of the request may succeed.
            #[must_use]
            pub const fn retryable(self) -> bool {
                match self { $(Self::$name => $retryable,)* }
            }
        }
    };
}

kinds! {
    /// The key, a parameter, a header or the body is invalid.
    Malformed = "malformed", BAD_REQUEST, "The request is malformed", false;
    /// The credentials are missing or invalid.
    Unauthenticated = "unauthenticated", UNAUTHORIZED, "Authentication is required", false;
    /// The user's roles do not allow the request, or the request's origin or host name is not allowed.
    Forbidden = "forbidden", FORBIDDEN, "The request is not allowed", false;
    /// No route matches the path.
    UnknownPath = "unknown-path", NOT_FOUND, "There is nothing at this path", false;
    /// The key does not exist.
    KeyNotFound = "key-not-found", NOT_FOUND, "The key does not exist", false;
    /// The session has ended, never existed, or belongs to another user.
    SessionNotFound = "session-not-found", NOT_FOUND, "The session does not exist", false;
    /// The group or node named in the path does not exist.
    NotFound = "not-found", NOT_FOUND, "The resource does not exist", false;
    /// The route does not support the method. The `Allow` header lists the supported methods.
    MethodNotAllowed = "method-not-allowed", METHOD_NOT_ALLOWED, "The method is not allowed", false;
    /// Reading the request body timed out.
    BodyTooSlow = "body-too-slow", REQUEST_TIMEOUT, "The request body timed out", true;
    /// The request conflicts with the current state or with another operation in progress.
    Conflict = "conflict", CONFLICT, "The request conflicts with the current state", true;
    /// An add found a value that is not an integer, or its sum is out of range.
    AddFailed = "add-failed", CONFLICT, "The amount cannot be added to the value", false;
    /// A part of the cut no longer exists on any node.
    CutLost = "cut-lost", GONE, "The cut no longer exists", false;
    /// `If-Match`, `If-None-Match` or a condition of a transaction does not hold.
    ConditionFailed = "condition-failed", PRECONDITION_FAILED, "A precondition failed", false;
    /// The request body exceeds a size limit. The reply's `detail` field names that limit.
    TooLarge = "too-large", PAYLOAD_TOO_LARGE, "The request body is too large", false;
    /// The body has a `Content-Encoding`.
    UnsupportedEncoding = "unsupported-encoding", UNSUPPORTED_MEDIA_TYPE,
        "The content encoding is not supported", false;
    /// `Expect` has a value other than `100-continue`.
    ExpectationFailed = "expectation-failed", EXPECTATION_FAILED, "The Expect header is not supported", false;
    /// This node does not own the key, and forwarding is disabled.
    Misdirected = "misdirected", MISDIRECTED_REQUEST, "Another node owns the key", true;
    /// The idempotency key was used for another request.
    IdempotencyMismatch = "idempotency-mismatch", UNPROCESSABLE_ENTITY,
        "The idempotency key was used for another request", false;
    /// The client has exceeded a rate or concurrency limit.
    Quota = "quota", TOO_MANY_REQUESTS, "A quota is exceeded", true;
    /// The limit on open cuts is reached.
    TooManyCuts = "too-many-cuts", TOO_MANY_REQUESTS, "Too many cuts are open", true;
    /// The server hit a bug or corrupt data.
    Internal = "internal", INTERNAL_SERVER_ERROR, "The server failed", false;
    /// `Transfer-Encoding` has a value other than `chunked`.
    NotImplemented = "not-implemented", NOT_IMPLEMENTED, "The request uses an unsupported feature", false;
    /// The request cannot be served now, for example because the group has no leader or quorum, or the key range is
    /// being transferred.
    Unavailable = "unavailable", SERVICE_UNAVAILABLE, "The request cannot be served at the moment", true;
    /// No attempt to take a cut paused all groups at the same time.
    CutInterrupted = "cut-interrupted", SERVICE_UNAVAILABLE, "The cut was interrupted", true;
    /// Too many requests are in flight.
    Overloaded = "overloaded", SERVICE_UNAVAILABLE, "The server is overloaded", true;
    /// Too few replicas have disk space for the write. Reads and deletes still work.
    StorageFull = "storage-full", SERVICE_UNAVAILABLE, "There is no space left for writes", true;
    /// The program cannot serve yet, or is shutting down.
    NotReady = "not-ready", SERVICE_UNAVAILABLE, "The program is not ready", true;
    /// The request needs a feature that not all nodes support yet.
    UpgradeIncomplete = "upgrade-incomplete", SERVICE_UNAVAILABLE, "Not all nodes support the request yet", true;
    /// The request timed out.
    DeadlineExceeded = "deadline-exceeded", GATEWAY_TIMEOUT, "The request timed out", true;
    /// The write or admin operation may or may not have been applied.
    OutcomeUnknown = "outcome-unknown", GATEWAY_TIMEOUT, "The outcome of the request is unknown", false;
    /// A prefix has reached its storage quota. This is no failure of the server.
    StorageQuota = "storage-quota", INSUFFICIENT_STORAGE, "The storage quota is exceeded", false;
}

/// The effect of a write that returned an error.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum WriteOutcome {
    /// The write was not applied and never will be.
    NotApplied,
    /// The write may have been applied, or may still be applied later.
    Unknown,
}

/// An error reply.
#[derive(Clone, PartialEq, Debug)]
pub struct Problem {
    /// The problem type.
    pub kind: Kind,
    /// A human-readable explanation of this occurrence.
    pub detail: Cow<'static, str>,
    /// True if a retry may succeed. Defaults to [`Kind::retryable`].
    pub retryable: bool,
    /// The effect of a failed write.
    pub outcome: Option<WriteOutcome>,
    /// The progress of a failed scan or prefix delete. It is boxed to keep the futures of other requests small.
    pub progress: Option<Box<Progress>>,
    /// The index of a transaction's first false condition.
    pub failed: Option<u16>,
    /// The ID of the group that made a request to all groups fail.
    pub group: Option<Box<str>>,
    /// A JSON object with further members of the document.
    pub members: Option<Box<serde_json::Value>>,
    /// The delay to send in the `Retry-After` header.
    pub retry_after: Option<Duration>,
    /// The limiter that has refused the request.
    pub limiter: Option<Limiter>,
    /// Further headers, such as `Allow` or the current `ETag`.
    pub headers: Vec<(HeaderName, HeaderValue)>,
}

/// The point at which a scan or prefix delete stopped.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Progress {
    cursor: String,
    deleted: Option<u64>,
}

#[derive(Serialize)]
struct Document<'a> {
    r#type: &'static str,
    title: &'static str,
    status: u16,
    detail: &'a str,
    retryable: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<WriteOutcome>,
    #[serde(skip_serializing_if = "Option::is_none")]
    failed: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    request_id: Option<&'a str>,
    #[serde(flatten)]
    members: Option<&'a serde_json::Value>,
}

impl Problem {
    /// Creates a problem with the defaults of `kind`.
    pub fn new(kind: Kind, detail: impl Into<Cow<'static, str>>) -> Self {
        Self {
            kind,
            detail: detail.into(),
            retryable: kind.retryable(),
            outcome: None,
            progress: None,
            failed: None,
            group: None,
            members: None,
            retry_after: None,
            limiter: None,
            headers: Vec::new(),
        }
    }

    /// Returns a 405 problem with an `Allow` header.
    #[must_use]
    pub fn method_not_allowed(method: &http::Method, allow: &'static str) -> Self {
        Self::new(Kind::MethodNotAllowed, format!("this path allows {allow}, not {method}"))
            .with_header(header::ALLOW, HeaderValue::from_static(allow))
    }

    /// Returns a 404 problem for a path that matches no route.
    #[must_use]
    pub fn unknown_path(path: &str) -> Self {
        Self::new(
            Kind::UnknownPath,
            format!("there is nothing at {}; /openapi.json describes the API", shortened(path)),
        )
    }

    /// Sets the outcome of the failed write.
    #[must_use]
    pub const fn with_outcome(mut self, outcome: WriteOutcome) -> Self {
        self.outcome = Some(outcome);
        self
    }

    /// Sets the cursor from which the scan can resume.
    #[must_use]
    pub fn with_cursor(mut self, cursor: String) -> Self {
        self.progress = Some(Box::new(Progress { cursor, deleted: None }));
        self
    }

    /// Sets the number of keys that a prefix delete has removed, and the cursor from which it can resume.
    #[must_use]
    pub fn with_deleted(mut self, deleted: u64, cursor: String) -> Self {
        self.progress = Some(Box::new(Progress { cursor, deleted: Some(deleted) }));
        self
    }

    /// Adds the members of a JSON object to the document.
    #[must_use]
    pub fn with_members(mut self, members: serde_json::Value) -> Self {
        self.members = Some(Box::new(members));
        self
    }

    /// Sets the `Retry-After` delay.
    #[must_use]
    pub const fn with_retry_after(mut self, retry_after: Option<Duration>) -> Self {
        self.retry_after = retry_after;
        self
    }

    /// Names the limiter that has refused the request, in the detail and for the server's metrics.
    #[must_use]
    pub fn with_limiter(mut self, limiter: impl Into<Option<Limiter>>) -> Self {
        self.limiter = limiter.into();
        // The messages of the client library already have the name.
        if let Some(suffix) = self.limiter.map(Limiter::suffix).filter(|suffix| !self.detail.contains(suffix)) {
            self.detail.to_mut().push_str(suffix);
        }
        self
    }

    /// Adds a response header.
    #[must_use]
    pub fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }

    /// Returns the JSON body. It includes the request ID if the current task is handling a request.
    #[must_use]
    pub fn document(&self) -> Vec<u8> {
        trace::with_id(|id| self.document_of(Some(id))).unwrap_or_else(|| self.document_of(None))
    }

    fn document_of(&self, request_id: Option<&str>) -> Vec<u8> {
        let document = Document {
            r#type: self.kind.uri(),
            title: self.kind.title(),
            status: self.kind.status().as_u16(),
            detail: &self.detail,
            retryable: self.retryable,
            outcome: self.outcome,
            failed: self.failed,
            group: self.group.as_deref(),
            deleted: self.progress.as_ref().and_then(|progress| progress.deleted),
            cursor: self.progress.as_ref().map(|progress| &*progress.cursor),
            request_id,
            members: self.members.as_deref(),
        };
        // Serializing strings, numbers and booleans cannot fail.
        serde_json::to_vec(&document).unwrap_or_default()
    }

    /// Builds the HTTP response.
    #[must_use]
    pub fn response(&self) -> Response<Body> {
        let mut response = Response::new(Body::from(self.document()));
        *response.status_mut() = self.kind.status();
        if let Some(limiter) = self.limiter {
            response.extensions_mut().insert(limiter);
        }
        if self.kind == Kind::Overloaded {
            response.extensions_mut().insert(crate::http::Shed);
        }
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if let Some(wait) = self.retry_after {
            // `Retry-After` takes whole seconds, so round up. The result is between one second and one hour.
            headers
                .insert(header::RETRY_AFTER, HeaderValue::from(wait.as_millis().div_ceil(1000).clamp(1, 3600) as u64));
        }
        for (name, value) in &self.headers {
            headers.insert(name, value.clone());
        }
        response
    }
}

impl From<Rejection> for Problem {
    fn from(rejection: Rejection) -> Self {
        let problem = match rejection.kind {
            RejectionKind::Unauthenticated => Self::new(Kind::Unauthenticated, rejection.text)
                .with_header(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"scatter\"")),
            RejectionKind::Forbidden => Self::new(Kind::Forbidden, rejection.text),
            RejectionKind::Quota => Self::new(Kind::Quota, rejection.text).with_limiter(rejection.limiter),
            RejectionKind::Unavailable => Self::new(Kind::Unavailable, rejection.text),
        };
        problem.with_outcome(WriteOutcome::NotApplied).with_retry_after(rejection.retry_after)
    }
}

/// Allows `axum` handlers to return a `Problem`.
impl axum::response::IntoResponse for Problem {
    fn into_response(self) -> axum::response::Response {
        self.response().map(axum::body::Body::new)
    }
}

/// Truncates `text` for use in an error message.
fn shortened(text: &str) -> Cow<'_, str> {
    const MAX_CHARACTERS: usize = 100;
    match text.char_indices().nth(MAX_CHARACTERS) {
        None => Cow::Borrowed(text),
        Some((end, _)) => Cow::Owned(format!("{}…", &text[..end])),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt as _;

    #[test]
    fn types_are_distinct() {
        let mut seen = std::collections::BTreeSet::new();
        for kind in Kind::ALL {
            assert!(seen.insert(kind.uri()), "{} twice", kind.uri());
            assert!(kind.status().is_client_error() || kind.status().is_server_error());
        }
    }

    #[tokio::test]
    async fn response_follows_rfc_9457() {
        let problem = Problem::new(Kind::Overloaded, "too much")
            .with_outcome(WriteOutcome::NotApplied)
            .with_retry_after(Some(Duration::from_millis(1001)));
        let response = problem.response();
        assert_eq!(response.status(), 503);
        assert_eq!(response.headers()["content-type"], "application/problem+json");
        assert_eq!(response.headers()["retry-after"], "2");
        let body = response.into_body().collect().await.expect("a body").to_bytes();
        let document: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
        assert_eq!(
            document,
            serde_json::json!({
                "type": "urn:scatter:problem:overloaded", "title": "The server is overloaded", "status": 503,
                "detail": "too much", "retryable": true, "outcome": "not_applied",
            })
        );
    }
}
