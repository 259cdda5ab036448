//! Maps backend results and failures to HTTP statuses and headers.

use crate::backend::{Consistency, Epoch, Failure, ReadReply, Reason, WriteReply};
use crate::request::Headers;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Response, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use scatter_protocol::attributes::Attributes;
use scatter_protocol::command::{Found, Outcome};
use scatter_protocol::time::LogTime;
use scatter_protocol::types::{GroupId, Version};
use scatter_service::http::{Body, short_value};
use scatter_service::{Kind, Problem, WriteOutcome};
use std::cell::RefCell;
use std::io::Write as _;
use std::time::{Duration, SystemTime};

pub(crate) const CONSISTENCY: HeaderName = HeaderName::from_static("scatter-consistency");
pub(crate) const GROUP: HeaderName = HeaderName::from_static("scatter-group");
pub(crate) const EPOCH: HeaderName = HeaderName::from_static("scatter-epoch");
pub(crate) const STALENESS: HeaderName = HeaderName::from_static("scatter-staleness");
const META: HeaderName = HeaderName::from_static("scatter-meta");
const CREATED: HeaderName = HeaderName::from_static("scatter-created");
const SESSION: HeaderName = HeaderName::from_static("scatter-session");

/// The ASCII bytes that `Scatter-Meta` escapes, so that its value is also valid as the query parameter `meta`.
const META_ESCAPES: &AsciiSet =
    &CONTROLS.add(b' ').add(b'%').add(b'&').add(b'+').add(b'#').add(b'"').add(b'<').add(b'>');

/// The maximum number of headers in a reply, including those that the server adds. Reserving space for this many
/// headers avoids reallocation.
const HEADERS: usize = 12;

/// The `Retry-After` delay if the backend suggests none.
pub(crate) const DEFAULT_RETRY_AFTER: Duration = Duration::from_secs(1);

/// The resolution of HTTP dates.
const SECOND: Duration = Duration::from_secs(1);

/// The latest time that an HTTP date can represent (the end of the year 9999), in Unix seconds.
const LAST_HTTP_DATE: u64 = 253_402_300_799;

/// Builds the response to a GET.
pub(crate) fn read(reply: ReadReply, consistency: Consistency, conditions: &Headers) -> Response<Body> {
    let mut response = match reply.found {
        None => Problem::new(Kind::KeyNotFound, "the key does not exist").response(),
        Some(found) => value(found, conditions),
    };
    add_read_headers(response.headers_mut(), consistency, reply.group, reply.epoch, reply.staleness);
    add_attribute_headers(response.headers_mut(), &reply.attributes);
    response
}

fn add_attribute_headers(headers: &mut HeaderMap, attributes: &Attributes) {
    if let Some(created) = attributes.created() {
        headers.insert(CREATED, created.0.into());
    }
    if let Some(session) = attributes.session() {
        headers.insert(SESSION, format_header(format_args!("{session}")));
    }
    if !attributes.meta().is_empty() {
        let text = percent_encode(attributes.meta(), META_ESCAPES).to_string();
        headers.insert(META, HeaderValue::try_from(text).expect("the encoding is visible ASCII"));
    }
}

/// Adds the headers for a read's consistency, group, epoch and staleness.
pub(crate) fn add_read_headers(
    headers: &mut HeaderMap,
    consistency: Consistency,
    group: GroupId,
    epoch: Epoch,
    staleness: Option<Duration>,
) {
    headers.insert(CONSISTENCY, HeaderValue::from_static(consistency.name()));
    add_group_headers(headers, group, epoch);
    if let Some(staleness) = staleness {
        // Round up, because the header is an upper bound.
        let millis = staleness.as_micros().div_ceil(1_000);
        headers.insert(STALENESS, format_header(format_args!("{millis}ms")));
    }
}

fn value(found: Found, conditions: &Headers) -> Response<Body> {
    let (version, modified) = (found.version, whole_seconds(found.modified));
    // `If-Modified-Since` and `If-Unmodified-Since` are ignored, because a later write to a key can have an earlier
    // date. Dates come from the clock of the key's group, which can lag behind the clocks of other groups and jumps
    // when groups merge.
    if conditions.if_match.as_ref().is_some_and(|tags| !tags.matches_strongly(version)) {
        return condition_failed(Some(version)).response();
    }
    let is_known = conditions.if_none_match.as_ref().is_some_and(|tags| tags.matches_weakly(version));
    let mut headers = HeaderMap::with_capacity(HEADERS);
    headers.insert(header::ETAG, entity_tag(version));
    headers.insert(header::LAST_MODIFIED, last_modified(modified, SystemTime::now()));
    // Caches may store the value but must revalidate it on every use.
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    let (status, body) = if is_known {
        (StatusCode::NOT_MODIFIED, Body::empty())
    } else {
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        (StatusCode::OK, Body::from(found.value))
    };
    let mut response = Response::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}

/// Builds the response to a decided write. `is_idempotent` is true if the request had an `Idempotency-Key`.
pub(crate) fn write(reply: WriteReply, is_idempotent: bool) -> Response<Body> {
    let rejected =
        |kind, detail: &'static str| Problem::new(kind, detail).with_outcome(WriteOutcome::NotApplied).response();
    let mut response = match reply.outcome {
        Outcome::Written { version, created } => {
            let mut response = Response::new(Body::empty());
            *response.status_mut() = if created { StatusCode::CREATED } else { StatusCode::OK };
            response.headers_mut().insert(header::ETAG, entity_tag(version));
            response
        }
        Outcome::Deleted { version: _ } => no_content(),
        Outcome::NotFound => rejected(Kind::KeyNotFound, "the key does not exist"),
        Outcome::ConditionFailed { index: _, current } => {
            condition_failed(current).with_outcome(WriteOutcome::NotApplied).response()
        }
        Outcome::IdempotencyMismatch => {
            rejected(Kind::IdempotencyMismatch, "this Idempotency-Key was used for a different request to this path")
        }
        Outcome::Unknown => {
            let detail = "the write may or may not have happened; its result is not available";
            let mut problem = Problem::new(Kind::OutcomeUnknown, detail).with_outcome(WriteOutcome::Unknown);
            problem.retryable = is_idempotent;
            problem.response()
        }
        Outcome::Forgotten { .. } | Outcome::StampAhead { .. } | Outcome::NotOwner | Outcome::Malformed => {
            tracing::error!(outcome = ?reply.outcome, "the backend returned an outcome that it should have handled");
            rejected(Kind::Internal, "the write was rejected for an internal reason")
        }
        Outcome::BatchWritten { .. } => {
            tracing::error!("a single write was answered as a batch");
            let problem = Problem::new(Kind::Internal, "a single write was answered as a batch");
            problem.with_outcome(WriteOutcome::Unknown).response()
        }
    };
    // The group is unknown if no group replied before the deadline.
    if reply.group != GroupId::default() {
        add_group_headers(response.headers_mut(), reply.group, reply.epoch);
    }
    response
}

fn condition_failed(current: Option<Version>) -> Problem {
    match current {
        None => Problem::new(Kind::ConditionFailed, "the key does not exist"),
        Some(version) => Problem::new(Kind::ConditionFailed, format!("the key has the version \"{version}\""))
            .with_header(header::ETAG, entity_tag(version)),
    }
}

/// The kind of request that failed, which determines how the failure is reported.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Access {
    Read,
    Write {
        /// True if the write had an `Idempotency-Key`, which makes a retry safe after any outcome.
        is_idempotent: bool,
    },
}

/// Converts a backend failure into an error reply.
pub(crate) fn failure(failure: Failure, access: Access) -> Problem {
    let is_unknown = access != Access::Read && failure.outcome == WriteOutcome::Unknown;
    let kind = match failure.reason {
        Reason::Malformed => Kind::Malformed,
        Reason::Forbidden => Kind::Forbidden,
        Reason::SessionNotFound => Kind::SessionNotFound,
        Reason::Conflict => Kind::Conflict,
        Reason::AddFailed => Kind::AddFailed,
        Reason::IdempotencyMismatch => Kind::IdempotencyMismatch,
        Reason::UpgradeIncomplete => Kind::UpgradeIncomplete,
        Reason::TooLarge => Kind::TooLarge,
        Reason::Misdirected => Kind::Misdirected,
        Reason::Quota => Kind::Quota,
        Reason::CutLost => Kind::CutLost,
        Reason::CutInterrupted => Kind::CutInterrupted,
        Reason::TooManyCuts => Kind::TooManyCuts,
        Reason::Internal => Kind::Internal,
        Reason::Unavailable => Kind::Unavailable,
        Reason::Overloaded => Kind::Overloaded,
        Reason::StorageFull => Kind::StorageFull,
        Reason::Draining => Kind::NotReady,
        Reason::Deadline if is_unknown => Kind::OutcomeUnknown,
        Reason::Deadline => Kind::DeadlineExceeded,
    };
    let waits = matches!(kind.status(), StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS);
    let retry_after = failure.retry_after.or(waits.then_some(DEFAULT_RETRY_AFTER));
    let mut problem = Problem::new(kind, failure.detail).with_limiter(failure.limiter).with_retry_after(retry_after);
    problem.group = failure.group.map(|group| group.to_string().into());
    if let Access::Write { is_idempotent } = access {
        problem.outcome = Some(failure.outcome);
        // A write that may have been applied is retryable only if it has an idempotency key.
        if is_unknown {
            problem.retryable = is_idempotent && (kind.retryable() || kind == Kind::OutcomeUnknown);
        }
    }
    problem
}

/// Sets the outcome of a failed write to `NotApplied`, unless the error already has an outcome. An error lacks an
/// outcome only if the write never reached the backend.
pub(crate) fn not_applied(mut problem: Problem) -> Problem {
    problem.outcome.get_or_insert(WriteOutcome::NotApplied);
    problem
}

/// Builds a 200 response with a JSON body that must not be cached.
pub(crate) fn json(body: Vec<u8>) -> Response<Body> {
    let mut response = Response::new(Body::from(body));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Builds the 201 response for a new resource at `path`.
pub(crate) fn created(document: &serde_json::Value, path: String) -> Response<Body> {
    let mut response = json(format!("{document}\n").into_bytes());
    *response.status_mut() = StatusCode::CREATED;
    if let Ok(location) = HeaderValue::try_from(path) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    response
}

pub(crate) fn no_content() -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

/// Turns a GET response into a HEAD response.
pub(crate) fn without_body(response: Response<Body>) -> Response<Body> {
    let (mut head, body) = response.into_parts();
    if head.status != StatusCode::NOT_MODIFIED
        && let Some(length) = http_body::Body::size_hint(&body).exact()
    {
        head.headers.insert(header::CONTENT_LENGTH, HeaderValue::from(length));
    }
    Response::from_parts(head, Body::empty())
}

/// Adds the `Scatter-Group` and `Scatter-Epoch` headers.
fn add_group_headers(headers: &mut HeaderMap, group: GroupId, epoch: Epoch) {
    const SLOTS: usize = 64;
    type Cached = (GroupId, Epoch, HeaderValue, HeaderValue);
    thread_local! {
        /// A cache of the header values of recent groups, indexed by the low bits of their random IDs.
        static RECENT: RefCell<[Option<Cached>; SLOTS]> = const { RefCell::new([const { None }; SLOTS]) };
    }
    let (group, epoch) = RECENT.with_borrow_mut(|recent| match &mut recent[group.0 as usize % SLOTS] {
        Some((known, at, group_text, epoch_text)) if *known == group && *at == epoch => {
            (group_text.clone(), epoch_text.clone())
        }
        last => {
            let group_text = format_header(format_args!("{group}"));
            let epoch_text = format_header(format_args!("{}.{}", epoch.configuration, epoch.range));
            *last = Some((group, epoch, group_text.clone(), epoch_text.clone()));
            (group_text, epoch_text)
        }
    });
    headers.insert(GROUP, group);
    headers.insert(EPOCH, epoch);
}

pub(crate) fn entity_tag(version: Version) -> HeaderValue {
    format_header(format_args!("\"{version}\""))
}

pub(crate) fn whole_seconds(time: LogTime) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(seconds(time))
}

/// Converts a timestamp from a group's replicated clock to Unix seconds. The result is capped at the latest time that
/// an HTTP date can represent.
pub(crate) fn seconds(time: LogTime) -> u64 {
    (time.0 / 1_000_000).min(LAST_HTTP_DATE)
}

/// Returns the `Last-Modified` value, capped at one second before `now`.
///
/// HTTP dates have a resolution of one second. Without the cap, a second write in the current second would get the same
/// date, and a cache that compares dates would miss that write. The cap also keeps the value from exceeding the `Date`
/// header when the group's clock is ahead of this server's clock.
fn last_modified(modified: SystemTime, now: SystemTime) -> HeaderValue {
    let reported = modified.min(now.checked_sub(SECOND).unwrap_or(now)).max(SystemTime::UNIX_EPOCH);
    format_header(format_args!("{}", httpdate::HttpDate::from(reported)))
}

/// The buffer size for formatted header values, about twice the length of the longest value (a date).
const TEXT_BYTES: usize = 64;

/// Formats a short ASCII header value.
fn format_header(arguments: std::fmt::Arguments<'_>) -> HeaderValue {
    let mut buffer = [0; TEXT_BYTES];
    let mut rest = &mut buffer[..];
    // The write cannot fail, because all callers' values fit in the buffer.
    let _ = rest.write_fmt(arguments);
    let length = TEXT_BYTES - rest.len();
    short_value(&buffer[..length])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_modified_is_at_least_one_second_old() {
        let at = |millis: u64| SystemTime::UNIX_EPOCH + Duration::from_millis(millis);
        for (modified, now, reported) in [
            (5000, 9999, "Thu, 01 Jan 1970 00:00:05 GMT"),
            (5000, 6000, "Thu, 01 Jan 1970 00:00:05 GMT"),
            (5000, 5999, "Thu, 01 Jan 1970 00:00:04 GMT"),
            // The group's clock is ahead of the server's clock.
            (9000, 5000, "Thu, 01 Jan 1970 00:00:04 GMT"),
            (9000, 0, "Thu, 01 Jan 1970 00:00:00 GMT"),
        ] {
            assert_eq!(last_modified(at(modified), at(now)), reported, "{modified} at {now}");
        }
    }

    #[test]
    fn reads_ignore_date_preconditions() {
        let found = Found { version: Version(7), modified: LogTime(5_900_000), value: "x".into() };
        let status = |pairs: &[(&'static str, &str)]| {
            let pairs = pairs
                .iter()
                .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_str(value).expect("a header")));
            let headers = Headers::parse(&pairs.collect()).expect("headers");
            value(found.clone(), &headers).status().as_u16()
        };
        let (earlier, later) = ("Thu, 01 Jan 1970 00:00:01 GMT", "Thu, 01 Jan 1970 00:00:09 GMT");
        for (headers, expected) in [
            (&[("if-modified-since", later)][..], 200),
            (&[("if-unmodified-since", earlier)], 200),
            (&[("if-modified-since", earlier), ("if-none-match", "\"7\"")], 304),
            (&[("if-modified-since", later), ("if-none-match", "\"6\"")], 200),
            (&[("if-unmodified-since", later), ("if-match", "\"6\"")], 412),
        ] {
            assert_eq!(status(headers), expected, "{headers:?}");
        }
    }
}
