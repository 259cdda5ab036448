//! Checks that an HTTP response comes from Scatter, and maps errors to exit codes.
//!
//! A proxy, load balancer, captive portal or unrelated server can respond in Scatter's place. The status code alone
//! therefore cannot be trusted: for example, a 404 does not prove that a key is missing.

use crate::error::{Exit, Failure};
use crate::server::{Effect, Server};
use bytes::Bytes;
use reqwest::StatusCode;
use reqwest::header::{CONTENT_ENCODING, CONTENT_TYPE, ETAG, HeaderMap, HeaderName, LOCATION, SERVER};
use serde::Deserialize;

/// The media type of error responses.
const PROBLEM: &str = "application/problem+json";

/// The prefix of every Scatter problem type.
const PROBLEM_TYPE_PREFIX: &str = "urn:scatter:problem:";

/// The `type` of the error that a Scatter server returns for an unknown URL path, without `PROBLEM_TYPE_PREFIX`.
const UNKNOWN_PATH: &str = "unknown-path";

/// The name prefix of Scatter's own response headers. Every successful response to a request for a key has such
/// headers.
const HEADER_PREFIX: &str = "scatter-";

/// A fully received HTTP response.
#[derive(Debug)]
pub(crate) struct HttpResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// The fields that `scatterctl` reads from an error body (`application/problem+json`).
#[derive(Deserialize, Default, Debug)]
#[serde(default)]
pub(crate) struct Problem {
    #[serde(rename = "type")]
    kind: String,
    title: String,
    pub(crate) status: u16,
    pub(crate) detail: String,
    outcome: Option<String>,
    group: Option<serde_json::Value>,
    pub(crate) retryable: bool,
    /// The index of a transaction's first false condition.
    pub(crate) failed: Option<u64>,
}

/// Returns true if the status and headers match a response from this kind of Scatter server.
pub(crate) fn is_from_scatter(server: Server, status: StatusCode, headers: &HeaderMap) -> bool {
    let known = headers.keys().any(|name| name.as_str().starts_with(HEADER_PREFIX));
    match (server, status) {
        (Server::Gateway, StatusCode::OK | StatusCode::CREATED) => known && version(headers).is_some(),
        (Server::Gateway, StatusCode::NO_CONTENT) => known,
        (Server::Admin, StatusCode::OK) => media_type(headers) == Some("application/json"),
        _ => !status.is_success() && media_type(headers) == Some(PROBLEM),
    }
}

/// Returns true if the status and headers match a scan page or a snapshot.
pub(crate) fn is_page(status: StatusCode, headers: &HeaderMap) -> bool {
    let is_marked = headers.contains_key("scatter-group") || version(headers).is_some();
    status == StatusCode::OK && is_marked && media_type(headers) == Some("application/json")
}

/// Returns true if the status and headers match a successful response of a route for backups.
pub(crate) fn is_backup_reply(status: StatusCode, headers: &HeaderMap) -> bool {
    match status {
        StatusCode::OK => headers.contains_key("scatter-keys"),
        StatusCode::CREATED => media_type(headers) == Some("application/json"),
        _ => status == StatusCode::NO_CONTENT,
    }
}

/// Returns true if the status and headers match a successful response of a route for sessions.
pub(crate) fn is_session_reply(status: StatusCode, headers: &HeaderMap) -> bool {
    status == StatusCode::NO_CONTENT || (status.is_success() && media_type(headers) == Some("application/json"))
}

/// Returns true if the status and headers match an uncompressed stream of server-sent events.
pub(crate) fn is_event_stream(status: StatusCode, headers: &HeaderMap) -> bool {
    status == StatusCode::OK && media_type(headers) == Some("text/event-stream") && encoding(headers).is_none()
}

/// Returns the body's `Content-Encoding`, unless it is `identity`.
pub(crate) fn encoding(headers: &HeaderMap) -> Option<&str> {
    header(headers, &CONTENT_ENCODING).filter(|encoding| !encoding.eq_ignore_ascii_case("identity"))
}

/// Parses the version from the `ETag`. Weak tags are accepted, because a proxy may weaken the tag.
pub(crate) fn version(headers: &HeaderMap) -> Option<u64> {
    header(headers, &ETAG)?.trim_start_matches("W/").trim_matches('"').parse().ok()
}

/// Describes a response that is not from Scatter by its status, redirect target or media type, and `Server` header.
pub(crate) fn description(status: StatusCode, headers: &HeaderMap) -> String {
    let mut text = status.as_u16().to_string();
    match header(headers, &LOCATION).filter(|_| status.is_redirection()) {
        Some(place) => text.push_str(&format!(" to {place}")),
        None => text.extend(media_type(headers).map(|kind| format!(" {kind}"))),
    }
    text.extend(header(headers, &SERVER).map(|name| format!(" from {name}")));
    text
}

/// Returns the exit code for a response that is not from Scatter.
pub(crate) fn foreign_exit(status: StatusCode, effect: Effect) -> Exit {
    match (status, effect) {
        // A proxy that demands authentication has not forwarded the request.
        (StatusCode::PROXY_AUTHENTICATION_REQUIRED | StatusCode::NETWORK_AUTHENTICATION_REQUIRED, _) => {
            Exit::Unavailable
        }
        // The outcome is unknown, because a proxy could have forwarded the write to Scatter and then lost or replaced
        // Scatter's response.
        (_, Effect::Write) => Exit::Unknown,
        (
            StatusCode::TOO_MANY_REQUESTS
            | StatusCode::BAD_GATEWAY
            | StatusCode::SERVICE_UNAVAILABLE
            | StatusCode::GATEWAY_TIMEOUT,
            Effect::Read,
        ) => Exit::Unavailable,
        (_, Effect::Read) => Exit::Error,
    }
}

impl Problem {
    /// Parses an error body. Returns `None` unless it is a Scatter problem document.
    pub(crate) fn read(body: &[u8]) -> Option<Self> {
        serde_json::from_slice(body).ok().filter(|problem: &Self| problem.kind.starts_with(PROBLEM_TYPE_PREFIX))
    }

    /// Returns true if the server does not know the request's path. This suggests that the URL points to the wrong
    /// Scatter program, such as a gateway instead of the admin server.
    pub(crate) fn is_unknown_path(&self) -> bool {
        self.kind.strip_prefix(PROBLEM_TYPE_PREFIX) == Some(UNKNOWN_PATH)
    }

    /// Returns true if the request needs a feature that some nodes do not support yet.
    pub(crate) fn is_upgrade_incomplete(&self) -> bool {
        self.kind.strip_prefix(PROBLEM_TYPE_PREFIX) == Some("upgrade-incomplete")
    }

    /// Returns true if the server has shed the request.
    pub(crate) fn is_overloaded(&self) -> bool {
        self.kind.strip_prefix(PROBLEM_TYPE_PREFIX) == Some("overloaded")
    }

    /// For a failed cut: returns true if it was interrupted, or if a group had no budget for another pause.
    pub(crate) fn needs_more_time(&self) -> bool {
        matches!(
            (self.kind.strip_prefix(PROBLEM_TYPE_PREFIX), &self.group),
            (Some("cut-interrupted"), _) | (Some("overloaded"), Some(_))
        )
    }

    pub(crate) fn failure(&self, status: StatusCode, effect: Effect) -> Failure {
        let text = match (self.detail.as_str(), self.title.as_str()) {
            ("", "") => status.to_string(),
            ("", title) => title.to_owned(),
            (detail, _) => detail.to_owned(),
        };
        let unknown = match self.outcome.as_deref() {
            Some(outcome) => outcome == "unknown",
            None => effect == Effect::Write && status.is_server_error(),
        };
        let exit = match status {
            StatusCode::BAD_REQUEST => Exit::Usage,
            _ if unknown => Exit::Unknown,
            StatusCode::UNAUTHORIZED => {
                return Failure::new(
                    Exit::Denied,
                    format!("{text}; provide a token with `scatterctl login` or --token-file"),
                );
            }
            StatusCode::INSUFFICIENT_STORAGE => {
                return Failure::new(Exit::OverQuota, format!("{text}; see `scatterctl usage`"));
            }
            StatusCode::FORBIDDEN => Exit::Denied,
            StatusCode::NOT_FOUND => Exit::NotFound,
            StatusCode::PRECONDITION_FAILED => Exit::ConditionFailed,
            StatusCode::CONFLICT => Exit::Conflict,
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT => {
                Exit::Unavailable
            }
            _ => Exit::Error,
        };
        Failure::new(exit, text)
    }
}

/// Returns the `Content-Type` without its parameters.
fn media_type(headers: &HeaderMap) -> Option<&str> {
    header(headers, &CONTENT_TYPE)?.split(';').next().map(str::trim)
}

pub(crate) fn header<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Option<&'h str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.parse().expect("a name"), value.parse().expect("a value"))).collect()
    }

    #[test]
    fn recognises_scatter_responses_by_headers() {
        let (etag, group) = (("etag", "\"7\""), ("scatter-group", "1"));
        let (json, problem) = (("content-type", "application/json"), ("content-type", PROBLEM));
        for (server, status, pairs, expected) in [
            (Server::Gateway, 200, &[etag, group][..], true),
            (Server::Gateway, 200, &[("etag", "W/\"7\""), group], true),
            (Server::Gateway, 201, &[etag, ("scatter-consistency", "any")], true),
            (Server::Gateway, 204, &[group], true),
            (Server::Gateway, 404, &[problem], true),
            (Server::Gateway, 200, &[], false),
            (Server::Gateway, 200, &[etag], false),
            (Server::Gateway, 200, &[("etag", "\"65f0-2a\""), group], false),
            (Server::Gateway, 204, &[], false),
            (Server::Gateway, 202, &[etag, group], false),
            (Server::Gateway, 404, &[("content-type", "text/html")], false),
            (Server::Gateway, 302, &[("location", "/")], false),
            (Server::Admin, 200, &[("content-type", "application/json; charset=utf-8")], true),
            (Server::Admin, 409, &[problem], true),
            (Server::Admin, 200, &[("content-type", "text/html")], false),
            (Server::Admin, 204, &[], false),
            (Server::Admin, 500, &[json], false),
        ] {
            let status = StatusCode::from_u16(status).expect("a status");
            assert_eq!(is_from_scatter(server, status, &headers(pairs)), expected, "{status} {pairs:?}");
        }
    }

    #[test]
    fn describes_foreign_responses() {
        for (status, pairs, expected) in [
            (404, &[("content-type", "text/html; charset=utf-8"), ("server", "nginx")][..], "404 text/html from nginx"),
            (302, &[("location", "http://b/login"), ("content-type", "text/html")], "302 to http://b/login"),
            (200, &[], "200"),
        ] {
            let status = StatusCode::from_u16(status).expect("a status");
            assert_eq!(description(status, &headers(pairs)), expected);
        }
    }

    #[test]
    fn foreign_response_makes_write_unknown_unless_not_forwarded() {
        for (status, write, read) in [
            (200, Exit::Unknown, Exit::Error),
            (302, Exit::Unknown, Exit::Error),
            (404, Exit::Unknown, Exit::Error),
            (407, Exit::Unavailable, Exit::Unavailable),
            (511, Exit::Unavailable, Exit::Unavailable),
            (502, Exit::Unknown, Exit::Unavailable),
        ] {
            let status = StatusCode::from_u16(status).expect("a status");
            let exits = (foreign_exit(status, Effect::Write), foreign_exit(status, Effect::Read));
            assert_eq!(exits, (write, read), "{status}");
        }
    }

    #[test]
    fn maps_problems_to_exit_codes() {
        let problem = |outcome: Option<&str>| Problem {
            detail: "D".into(),
            outcome: outcome.map(str::to_owned),
            ..Problem::default()
        };
        let (plain, unknown, not_applied) = (problem(None), problem(Some("unknown")), problem(Some("not_applied")));
        for (status, problem, effect, expected) in [
            (404, &plain, Effect::Read, Exit::NotFound),
            (412, &not_applied, Effect::Write, Exit::ConditionFailed),
            (504, &unknown, Effect::Write, Exit::Unknown),
            (504, &not_applied, Effect::Write, Exit::Unavailable),
            (503, &not_applied, Effect::Write, Exit::Unavailable),
            (503, &plain, Effect::Read, Exit::Unavailable),
            (500, &plain, Effect::Write, Exit::Unknown),
            (413, &not_applied, Effect::Write, Exit::Error),
            (409, &not_applied, Effect::Write, Exit::Conflict),
            (400, &plain, Effect::Read, Exit::Usage),
        ] {
            let status = StatusCode::from_u16(status).expect("a status");
            let failure = problem.failure(status, effect);
            assert_eq!((failure.exit, failure.text.as_str()), (expected, "D"), "{status}");
        }
        let titled = Problem { title: "T".into(), ..Problem::default() };
        assert_eq!(titled.failure(StatusCode::NOT_FOUND, Effect::Read).text, "T");
        assert!(Problem::read(br#"{"type":"urn:scatter:problem:key-not-found"}"#).is_some());
        assert!(Problem::read(br#"{"type":"about:blank","title":"Not Found"}"#).is_none());
        assert!(Problem::read(b"not json").is_none());
    }
}
