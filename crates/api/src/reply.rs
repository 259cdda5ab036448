//! Answers as HTTP: the one place where outcomes and failures become statuses and headers.

use crate::backend::{Consistency, Epoch, Failure, ReadReply, Reason, WriteReply};
use crate::request::Headers;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Response, StatusCode};
use scatter_core::command::{Found, Outcome};
use scatter_core::time::LogTime;
use scatter_core::types::{GroupId, Version};
use scatter_service::http::{Body, short_value};
use scatter_service::{Kind, Problem, WriteOutcome};
use std::cell::RefCell;
use std::io::Write as _;
use std::time::{Duration, SystemTime};

pub(crate) const CONSISTENCY: HeaderName = HeaderName::from_static("scatter-consistency");
pub(crate) const GROUP: HeaderName = HeaderName::from_static("scatter-group");
pub(crate) const EPOCH: HeaderName = HeaderName::from_static("scatter-epoch");
pub(crate) const STALENESS: HeaderName = HeaderName::from_static("scatter-staleness");

/// Headers of the fullest reply, so that the map is allocated once, with its content length, date and connection.
const HEADERS: usize = 12;

/// When a client should come back if the backend does not say.
const DEFAULT_RETRY_AFTER: Duration = Duration::from_secs(1);

/// What HTTP dates count in.
const SECOND: Duration = Duration::from_secs(1);

/// The latest time that an HTTP date can tell: the end of the year 9999, in seconds.
const LAST_HTTP_DATE: u64 = 253_402_300_799;

/// The reply to a GET.
pub(crate) fn read(reply: ReadReply, consistency: Consistency, conditions: &Headers) -> Response<Body> {
    let mut response = match reply.found {
        None => Problem::new(Kind::KeyNotFound, "the key has no value").response(),
        Some(found) => value(found, conditions),
    };
    read_origin(response.headers_mut(), consistency, reply.group, reply.epoch, reply.staleness);
    response
}

/// Adds who answered a read, and how fresh it is.
pub(crate) fn read_origin(
    headers: &mut HeaderMap,
    consistency: Consistency,
    group: GroupId,
    epoch: Epoch,
    staleness: Option<Duration>,
) {
    headers.insert(CONSISTENCY, HeaderValue::from_static(consistency.name()));
    origin(headers, group, epoch);
    if let Some(staleness) = staleness {
        // It is never older than that.
        let millis = staleness.as_micros().div_ceil(1_000);
        headers.insert(STALENESS, text(format_args!("{millis}ms")));
    }
}

fn value(found: Found, conditions: &Headers) -> Response<Body> {
    let (version, modified) = (found.version, whole_seconds(found.modified));
    // Conditions on time are ignored: a group's clock may lag behind others and jumps at a merger, so a later write may have
    // an earlier date.
    if conditions.if_match.as_ref().is_some_and(|tags| !tags.matches_strongly(version)) {
        return condition_failed(Some(version)).response();
    }
    let is_known = conditions.if_none_match.as_ref().is_some_and(|tags| tags.matches_weakly(version));
    let mut headers = HeaderMap::with_capacity(HEADERS);
    headers.insert(header::ETAG, entity_tag(version));
    headers.insert(header::LAST_MODIFIED, last_modified(modified, SystemTime::now()));
    // A cache may keep the value but must ask each time whether it still is the one.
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

/// The reply to a write that was decided. `is_repeatable` tells that it came with an `Idempotency-Key`.
pub(crate) fn write(reply: WriteReply, is_repeatable: bool) -> Response<Body> {
    let refused =
        |kind, detail: &'static str| Problem::new(kind, detail).with_outcome(WriteOutcome::NotApplied).response();
    let mut response = match reply.outcome {
        Outcome::Written { version, created } => {
            let mut response = Response::new(Body::empty());
            *response.status_mut() = if created { StatusCode::CREATED } else { StatusCode::OK };
            response.headers_mut().insert(header::ETAG, entity_tag(version));
            response
        }
        Outcome::Deleted { version: _ } => {
            let mut response = Response::new(Body::empty());
            *response.status_mut() = StatusCode::NO_CONTENT;
            response
        }
        Outcome::NotFound => refused(Kind::KeyNotFound, "the key has no value"),
        Outcome::ConditionFailed { index: _, current } => {
            condition_failed(current).with_outcome(WriteOutcome::NotApplied).response()
        }
        Outcome::IdempotencyMismatch => {
            refused(Kind::IdempotencyMismatch, "another request to this path came with this Idempotency-Key before")
        }
        Outcome::Unknown => {
            let detail = "the write may or may not have happened; the system no longer remembers";
            let mut problem = Problem::new(Kind::OutcomeUnknown, detail).with_outcome(WriteOutcome::Unknown);
            problem.retryable = is_repeatable;
            problem.response()
        }
        Outcome::Forgotten { .. } | Outcome::StampAhead { .. } | Outcome::NotOwner | Outcome::Malformed => {
            tracing::error!(outcome = ?reply.outcome, "the backend let through an outcome that is its own to deal with");
            refused(Kind::Internal, "the write was refused for a reason that clients do not know")
        }
        Outcome::BatchWritten { .. } => {
            tracing::error!("a single write was answered as a batch");
            let problem = Problem::new(Kind::Internal, "a single write was answered as a batch");
            problem.with_outcome(WriteOutcome::Unknown).response()
        }
    };
    // If nobody answered in time, nobody knows which group would have.
    if reply.group != GroupId::default() {
        origin(response.headers_mut(), reply.group, reply.epoch);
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

/// What a failure means for the kind of request that met it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Asked {
    /// A read.
    Read,
    /// A write.
    Write {
        /// It came with an `Idempotency-Key`, so sending it again is safe whatever became of it.
        is_repeatable: bool,
    },
}

/// The problem of a request without an answer.
pub(crate) fn failure(failure: Failure, asked: Asked) -> Problem {
    let is_unknown = asked != Asked::Read && failure.outcome == WriteOutcome::Unknown;
    let kind = match failure.reason {
        Reason::Malformed => Kind::Malformed,
        Reason::Forbidden => Kind::Forbidden,
        Reason::Conflict => Kind::Conflict,
        Reason::TooLarge => Kind::TooLarge,
        Reason::Misdirected => Kind::Misdirected,
        Reason::Quota => Kind::Quota,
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
    let mut problem = Problem::new(kind, failure.detail).with_retry_after(retry_after);
    if let Asked::Write { is_repeatable } = asked {
        problem.outcome = Some(failure.outcome);
        // Sending a write again that may have happened is for the client to decide, unless the repeat is harmless.
        if is_unknown {
            problem.retryable = is_repeatable && (kind.retryable() || kind == Kind::OutcomeUnknown);
        }
    }
    problem
}

/// The same head without the body, for HEAD.
pub(crate) fn without_body(response: Response<Body>) -> Response<Body> {
    let (mut head, body) = response.into_parts();
    if head.status != StatusCode::NOT_MODIFIED
        && let Some(length) = http_body::Body::size_hint(&body).exact()
    {
        head.headers.insert(header::CONTENT_LENGTH, HeaderValue::from(length));
    }
    Response::from_parts(head, Body::empty())
}

/// Adds who answered.
fn origin(headers: &mut HeaderMap, group: GroupId, epoch: Epoch) {
    thread_local! {
        /// The last origin's headers: replies in a row mostly come from the same group.
        static LAST: RefCell<Option<(GroupId, Epoch, HeaderValue, HeaderValue)>> = const { RefCell::new(None) };
    }
    let (group, epoch) = LAST.with_borrow_mut(|last| match last {
        Some((known, at, group_text, epoch_text)) if *known == group && *at == epoch => {
            (group_text.clone(), epoch_text.clone())
        }
        _ => {
            let group_text = text(format_args!("{group}"));
            let epoch_text = text(format_args!("{}.{}", epoch.configuration, epoch.range));
            *last = Some((group, epoch, group_text.clone(), epoch_text.clone()));
            (group_text, epoch_text)
        }
    });
    headers.insert(GROUP, group);
    headers.insert(EPOCH, epoch);
}

fn entity_tag(version: Version) -> HeaderValue {
    text(format_args!("\"{version}\""))
}

pub(crate) fn whole_seconds(time: LogTime) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(seconds(time))
}

/// The same as a number.
pub(crate) fn seconds(time: LogTime) -> u64 {
    (time.0 / 1_000_000).min(LAST_HTTP_DATE)
}

/// When a value was written, as clients are told.
///
/// A value of this very second may be followed by another one before it is over, and a cache on the way may compare their
/// dates. So the second before is told. Then it is never after the reply's own date either, whatever the group's clock
/// says.
fn last_modified(modified: SystemTime, now: SystemTime) -> HeaderValue {
    let told = modified.min(now.checked_sub(SECOND).unwrap_or(now)).max(SystemTime::UNIX_EPOCH);
    text(format_args!("{}", httpdate::HttpDate::from(told)))
}

/// The longest text of [`text`], in bytes: twice what the longest, a date, has.
const TEXT_BYTES: usize = 64;

/// A short header value of ASCII.
fn text(arguments: std::fmt::Arguments<'_>) -> HeaderValue {
    let mut buffer = [0; TEXT_BYTES];
    let mut rest = &mut buffer[..];
    // Digits, letters and quotes that fit are always good in a header.
    let _ = rest.write_fmt(arguments);
    let length = TEXT_BYTES - rest.len();
    short_value(&buffer[..length])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_told_to_be_a_second_old_at_least() {
        let at = |millis: u64| SystemTime::UNIX_EPOCH + Duration::from_millis(millis);
        for (modified, now, told) in [
            (5000, 9999, "Thu, 01 Jan 1970 00:00:05 GMT"),
            (5000, 6000, "Thu, 01 Jan 1970 00:00:05 GMT"),
            (5000, 5999, "Thu, 01 Jan 1970 00:00:04 GMT"),
            // The group's clock is ahead of this one.
            (9000, 5000, "Thu, 01 Jan 1970 00:00:04 GMT"),
            (9000, 0, "Thu, 01 Jan 1970 00:00:00 GMT"),
        ] {
            assert_eq!(last_modified(at(modified), at(now)), told, "{modified} at {now}");
        }
    }

    #[test]
    fn only_versions_tell_whether_a_value_has_changed() {
        let found = Found { version: Version(7), modified: LogTime(5_900_000), value: "x".into() };
        let status = |pairs: &[(&'static str, &str)]| {
            let pairs = pairs
                .iter()
                .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_str(value).expect("a header")));
            let headers = Headers::read(&pairs.collect()).expect("headers");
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
