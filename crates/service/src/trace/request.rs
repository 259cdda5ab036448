//! Decides whether a request is traced, and produces its `Server-Timing` header, log line and server span.

use super::export::{self, ClientSpan};
use super::id::{self, TraceParent};
use super::span::{Context, Kind, Span};
use crate::http::Body;
use http::header::{HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use parking_lot::Mutex;
use std::borrow::Cow;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The request headers that can enable tracing.
const TRACE_HEADERS: [&str; 3] = ["x-request-id", "traceparent", "scatter-trace"];

/// The header with which a client requests a timing breakdown.
const SCATTER_TRACE: HeaderName = HeaderName::from_static("scatter-trace");
const TIMINGS_VALUE: &[u8] = b"times";

/// The response header that carries the timing breakdown (W3C Server Timing).
const SERVER_TIMING: HeaderName = HeaderName::from_static("server-timing");

/// The path prefix of API routes, which excludes health checks and metrics.
const API_PREFIX: &str = "/v1/";

/// The path prefix of keys. Keys are left out of logs and spans, because they are user data and have high cardinality.
const KEY_PREFIX: &str = "/v1/kv/";

/// The maximum length of a path in logs and spans.
const MAX_PATH_CHARACTERS: usize = 100;

/// The trace state of one request.
#[derive(Debug)]
pub struct RequestTrace {
    id: HeaderValue,
    wants_timings: bool,
    /// The parent for downstream spans, or `None` if the request is not sampled.
    context: Option<Context>,
    /// `Some` if this program itself records the span that `context` identifies. The inner value is the ID of that
    /// span's parent, or `None` if the span is the root of its trace.
    own_span_parent: Option<Option<u64>>,
    method: Method,
    path: Cow<'static, str>,
    started: Instant,
    annotations: Mutex<Vec<(&'static str, Annotation)>>,
}

/// An annotation on a traced request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Annotation {
    /// The duration of a step.
    Timing(Duration),
    /// An alphanumeric attribute value.
    Attribute(String),
}

impl RequestTrace {
    /// Starts a trace if the request is sampled, has a request ID or `traceparent`, or asks for timings.
    pub(super) fn start<B>(request: &Request<B>) -> Option<Self> {
        let (headers, path) = (request.headers(), request.uri().path());
        // Sample only API requests. Health checks and metric scrapes would add noise.
        let is_sampled_locally = path.starts_with(API_PREFIX) && export::should_sample();
        // Fast path for untraced requests: one pass over the header names is faster than three lookups.
        if !is_sampled_locally && !headers.keys().any(|name| TRACE_HEADERS.contains(&name.as_str())) {
            return None;
        }
        let (given, parent) = (id::from_headers(headers), TraceParent::from_headers(headers));
        let wants_timings = headers.get(&SCATTER_TRACE).is_some_and(|value| value.as_bytes() == TIMINGS_VALUE);
        // The sampling decision in `traceparent` overrides the local one.
        let is_sampled = parent.map_or(is_sampled_locally, |parent| parent.is_sampled);
        if given.is_none() && parent.is_none() && !wants_timings && !is_sampled {
            return None;
        }
        let trace = parent.map_or_else(rand::random, |parent| parent.trace);
        let exports = is_sampled && export::is_exporting();
        let span = if exports { Some(rand::random()) } else { parent.map(|parent| parent.span) };
        Some(Self {
            id: given.cloned().unwrap_or_else(|| id::from_trace_id(trace)),
            wants_timings,
            context: span.filter(|_| is_sampled).map(|span| Context { trace, span }),
            own_span_parent: exports.then(|| parent.map(|parent| parent.span)),
            method: request.method().clone(),
            path: if path.starts_with(KEY_PREFIX) {
                Cow::Borrowed("/v1/kv/{key}")
            } else {
                Cow::Owned(path.chars().take(MAX_PATH_CHARACTERS).collect())
            },
            started: Instant::now(),
            annotations: Mutex::default(),
        })
    }

    pub(super) const fn header(&self) -> &HeaderValue {
        &self.id
    }

    /// Returns the request ID, which has 1 to 128 visible ASCII characters.
    #[must_use]
    pub fn id(&self) -> &str {
        self.id.to_str().unwrap_or_default()
    }

    /// Returns the parent for downstream spans, or `None` if the request is not sampled.
    #[must_use]
    pub const fn context(&self) -> Option<Context> {
        self.context
    }

    /// Begins a client span for a call to another program, if this program records spans for the request.
    #[must_use]
    pub fn call(&self, name: &'static str) -> Option<ClientSpan> {
        self.own_span_parent.and(self.context).map(|parent| ClientSpan::begin(parent, name))
    }

    /// Returns true if the client requested a timing breakdown.
    #[must_use]
    pub const fn wants_timings(&self) -> bool {
        self.wants_timings
    }

    /// Sets the annotation `name`, replacing any earlier value. Annotations appear in `Server-Timing` if the client
    /// requested timings. An `Annotation::Attribute` is also added to the span.
    pub fn annotate(&self, name: &'static str, note: Annotation) {
        let mut annotations = self.annotations.lock();
        annotations.retain(|(known, _)| *known != name);
        annotations.push((name, note));
    }

    /// Returns true if the request is known to have passed authorization. Other requests are logged at `debug`, so that
    /// anonymous clients cannot fill the log. The status alone does not prove authorization, because a client without
    /// credentials can pass a health check or a CORS preflight, or get a 400 reply.
    fn was_authorized(&self, status: StatusCode, reached_backend: bool) -> bool {
        let is_api_success = status.is_success() && self.path.starts_with(API_PREFIX) && self.method != Method::OPTIONS;
        is_api_success || (reached_backend && !matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN))
    }

    /// Finishes the trace: adds `Server-Timing` if requested, logs the request, and records its span.
    pub(super) fn finish(self: Arc<Self>, response: &mut Response<Body>) {
        let (duration, status) = (self.started.elapsed(), response.status());
        let annotations = std::mem::take(&mut *self.annotations.lock());
        let (method, path, micros) = (&self.method, &self.path, duration.as_micros() as u64);
        if self.wants_timings
            && let Ok(timing) = HeaderValue::try_from(timing(duration, &annotations))
        {
            response.headers_mut().insert(SERVER_TIMING, timing);
        }
        if self.wants_timings && self.was_authorized(status, !annotations.is_empty()) {
            tracing::info!(
                target: "request", request_id = %self.id(), %method, %path, status = status.as_u16(), micros,
                "answered"
            );
        } else {
            tracing::debug!(
                target: "request", request_id = %self.id(), %method, %path, status = status.as_u16(), micros,
                "answered"
            );
        }
        let (Some(parent), Some(context)) = (self.own_span_parent, self.context) else { return };
        let mut attributes = vec![
            ("http.request.method", method.to_string()),
            ("http.route", path.to_string()),
            ("scatter.request_id", self.id().to_owned()),
        ];
        attributes.extend(annotations.into_iter().filter_map(|(name, note)| match note {
            Annotation::Attribute(value) => Some((name, value)),
            Annotation::Timing(_) => None,
        }));
        export::record(Span {
            context,
            parent,
            kind: Kind::Server,
            name: format!("{method} {path}").into(),
            started: self.started,
            duration,
            is_failure: status.is_server_error() && status != http::StatusCode::INSUFFICIENT_STORAGE,
            status: Some(status.as_u16()),
            attributes,
        });
    }
}

/// Formats a `Server-Timing` value: the total duration, then the annotations. Durations are in milliseconds.
fn timing(duration: Duration, annotations: &[(&'static str, Annotation)]) -> String {
    let milliseconds = |duration: Duration| duration.as_micros() as f64 / 1000.0;
    let mut text = format!("total;dur={}", milliseconds(duration));
    for (name, note) in annotations {
        // Writing to a string cannot fail.
        let _ = match note {
            Annotation::Timing(duration) => write!(text, ", {name};dur={}", milliseconds(*duration)),
            Annotation::Attribute(value) => write!(text, ", {name};desc=\"{value}\""),
        };
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start_trace(headers: &[(&str, &str)]) -> Option<RequestTrace> {
        let request =
            headers.iter().fold(Request::get("/v1/kv/secret"), |request, (name, value)| request.header(*name, *value));
        RequestTrace::start(&request.body(()).expect("a request"))
    }

    const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn request_headers_enable_tracing() {
        assert!(start_trace(&[]).is_none());
        assert!(start_trace(&[("x-request-id", "not good")]).is_none());
        let given = start_trace(&[("x-request-id", "r-1")]).expect("traced");
        assert_eq!((given.id(), given.wants_timings(), given.context()), ("r-1", false, None));
        assert_eq!(given.path, "/v1/kv/{key}");
        let timed = start_trace(&[("scatter-trace", "times")]).expect("traced");
        assert_eq!((timed.id().len(), timed.wants_timings()), (32, true));
    }

    #[test]
    fn request_id_defaults_to_trace_id() {
        let traced = start_trace(&[("traceparent", PARENT)]).expect("traced");
        assert_eq!(traced.id(), "4bf92f3577b34da6a3ce929d0e0e4736");
        // This process exports no spans, so the client's span is the parent of downstream spans.
        let context = traced.context().expect("it is sampled");
        assert_eq!((context.span, traced.own_span_parent), (0x00f0_67aa_0ba9_02b7, None));
        let both = start_trace(&[("traceparent", PARENT), ("x-request-id", "r-1")]).expect("traced");
        assert_eq!((both.id(), both.context()), ("r-1", Some(context)));
        let unsampled = start_trace(&[("traceparent", &PARENT.replace("-01", "-00"))]).expect("traced");
        assert_eq!(unsampled.context(), None);
    }

    #[test]
    fn server_timing_uses_milliseconds() {
        let annotations =
            [("node", Annotation::Attribute("7".into())), ("queue", Annotation::Timing(Duration::from_micros(1500)))];
        let text = timing(Duration::from_millis(2), &annotations);
        assert_eq!(text, "total;dur=2, node;desc=\"7\", queue;dur=1.5");
    }
}
