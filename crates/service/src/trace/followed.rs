//! A request that is followed: why it is, what is learned of it, and what is said in the end.

use super::id::{self, Parent};
use super::spans::{self, Call, Context, Kind, Span};
use crate::http::Body;
use http::header::{HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use parking_lot::Mutex;
use std::borrow::Cow;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The headers that say something of following.
const TELLING: [&str; 3] = ["x-request-id", "traceparent", "scatter-trace"];

/// The header by which a client asks where the time of its request went, and what it says.
const ASK: HeaderName = HeaderName::from_static("scatter-trace");
const ASK_TIMES: &[u8] = b"times";

/// The header that tells it (W3C Server Timing).
const TIMING: HeaderName = HeaderName::from_static("server-timing");

/// What the paths begin with that are no program's common ones.
const API: &str = "/v1/";

/// What the paths of all keys begin with. Keys are the users' own, and too many to be told apart.
const KEYS: &str = "/v1/kv/";

/// The most characters of a path in logs and spans.
const MOST_PATH: usize = 100;

/// A request that is followed.
#[derive(Debug)]
pub struct Followed {
    id: HeaderValue,
    asks_times: bool,
    /// The span that those of others belong under.
    context: Option<Context>,
    /// Whether the span of that id is this program's, and what it belongs under.
    own: Option<Option<u64>>,
    method: Method,
    path: Cow<'static, str>,
    begun: Instant,
    notes: Mutex<Vec<(&'static str, Note)>>,
}

/// One thing that is learned of a request on its way.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Note {
    /// A step took so long.
    Took(Duration),
    /// Something that is so, in letters and digits.
    Is(String),
}

impl Followed {
    /// The request, if it is to be followed: its client gave an id or asks for times, or it was chosen for the trace.
    pub(super) fn of<B>(request: &Request<B>) -> Option<Self> {
        let (headers, path) = (request.headers(), request.uri().path());
        // Probes and whoever collects metrics come too often to tell anything.
        let is_drawn = path.starts_with(API) && spans::draw();
        // Most say nothing of it, and one look at each name costs less than a search for each header.
        if !is_drawn && !headers.keys().any(|name| TELLING.contains(&name.as_str())) {
            return None;
        }
        let (given, parent) = (id::given(headers), Parent::of(headers));
        let asks_times = headers.get(&ASK).is_some_and(|asked| asked.as_bytes() == ASK_TIMES);
        // Who sends a parent has decided already.
        let is_sampled = parent.map_or(is_drawn, |parent| parent.is_sampled);
        if given.is_none() && parent.is_none() && !asks_times && !is_sampled {
            return None;
        }
        let trace = parent.map_or_else(rand::random, |parent| parent.trace);
        let collects = is_sampled && spans::is_collecting();
        let span = if collects { Some(rand::random()) } else { parent.map(|parent| parent.span) };
        Some(Self {
            id: given.cloned().unwrap_or_else(|| id::of_trace(trace)),
            asks_times,
            context: span.filter(|_| is_sampled).map(|span| Context { trace, span }),
            own: collects.then(|| parent.map(|parent| parent.span)),
            method: request.method().clone(),
            path: if path.starts_with(KEYS) {
                Cow::Borrowed("/v1/kv/{key}")
            } else {
                Cow::Owned(path.chars().take(MOST_PATH).collect())
            },
            begun: Instant::now(),
            notes: Mutex::default(),
        })
    }

    pub(super) const fn header(&self) -> &HeaderValue {
        &self.id
    }

    /// Its id: 1 to 128 visible characters of ASCII.
    #[must_use]
    pub fn id(&self) -> &str {
        self.id.to_str().unwrap_or_default()
    }

    /// The span that others are to put theirs under, if there are to be any.
    #[must_use]
    pub const fn context(&self) -> Option<Context> {
        self.context
    }

    /// Begins a client span for a call to another program, if this program records spans for the request.
    #[must_use]
    pub fn call(&self, name: &'static str) -> Option<Call> {
        self.own.and(self.context).map(|parent| Call::begin(parent, name))
    }

    /// Whether its client wants to know where the time goes.
    #[must_use]
    pub const fn asks_times(&self) -> bool {
        self.asks_times
    }

    /// Adds something that was learned, in place of what was noted under that name before. Its client hears it if it asked for times, and so does whoever collects spans.
    pub fn note(&self, name: &'static str, note: Note) {
        let mut notes = self.notes.lock();
        notes.retain(|(known, _)| *known != name);
        notes.push((name, note));
    }

    /// Whether the request is known to have passed authorization. Others are logged at `debug`, so that strangers
    /// cannot fill the log. The status alone does not show it: probes, preflights and a 400 need no credential.
    fn was_authorized(&self, status: StatusCode, reached_backend: bool) -> bool {
        let is_api_success = status.is_success() && self.path.starts_with(API) && self.method != Method::OPTIONS;
        is_api_success || (reached_backend && !matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN))
    }

    /// The request is answered.
    pub(super) fn end(self: Arc<Self>, response: &mut Response<Body>) {
        let (took, status) = (self.begun.elapsed(), response.status());
        let notes = std::mem::take(&mut *self.notes.lock());
        let (method, path, micros) = (&self.method, &self.path, took.as_micros() as u64);
        if self.asks_times
            && let Ok(timing) = HeaderValue::try_from(timing(took, &notes))
        {
            response.headers_mut().insert(TIMING, timing);
        }
        if self.asks_times && self.was_authorized(status, !notes.is_empty()) {
            tracing::info!(target: "request", request_id = %self.id(), %method, %path, status = status.as_u16(), micros, "answered");
        } else {
            tracing::debug!(target: "request", request_id = %self.id(), %method, %path, status = status.as_u16(), micros, "answered");
        }
        let (Some(parent), Some(context)) = (self.own, self.context) else { return };
        let mut attributes = vec![
            ("http.request.method", method.to_string()),
            ("http.route", path.to_string()),
            ("scatter.request_id", self.id().to_owned()),
        ];
        attributes.extend(notes.into_iter().filter_map(|(name, note)| match note {
            Note::Is(what) => Some((name, what)),
            Note::Took(_) => None,
        }));
        spans::record(Span {
            context,
            parent,
            kind: Kind::Asked,
            name: format!("{method} {path}").into(),
            begun: self.begun,
            took,
            is_failure: status.is_server_error(),
            status: Some(status.as_u16()),
            attributes,
        });
    }
}

/// The notes as `Server-Timing` has them, in milliseconds, the whole first.
fn timing(took: Duration, notes: &[(&'static str, Note)]) -> String {
    let milliseconds = |took: Duration| took.as_micros() as f64 / 1000.0;
    let mut text = format!("total;dur={}", milliseconds(took));
    for (name, note) in notes {
        // A string takes whatever is written to it.
        let _ = match note {
            Note::Took(took) => write!(text, ", {name};dur={}", milliseconds(*took)),
            Note::Is(what) => write!(text, ", {name};desc=\"{what}\""),
        };
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn followed(headers: &[(&str, &str)]) -> Option<Followed> {
        let request =
            headers.iter().fold(Request::get("/v1/kv/secret"), |request, (name, value)| request.header(*name, *value));
        Followed::of(&request.body(()).expect("a request"))
    }

    const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn a_request_is_followed_if_its_client_says_so() {
        assert!(followed(&[]).is_none());
        assert!(followed(&[("x-request-id", "not good")]).is_none());
        let given = followed(&[("x-request-id", "r-1")]).expect("followed");
        assert_eq!((given.id(), given.asks_times(), given.context()), ("r-1", false, None));
        assert_eq!(given.path, "/v1/kv/{key}");
        let asking = followed(&[("scatter-trace", "times")]).expect("followed");
        assert_eq!((asking.id().len(), asking.asks_times()), (32, true));
    }

    #[test]
    fn the_id_of_a_trace_is_that_of_the_request_if_there_is_no_other() {
        let traced = followed(&[("traceparent", PARENT)]).expect("followed");
        assert_eq!(traced.id(), "4bf92f3577b34da6a3ce929d0e0e4736");
        // Nobody collects here, so that what follows belongs under the client's own span.
        let context = traced.context().expect("it is sampled");
        assert_eq!((context.span, traced.own), (0x00f0_67aa_0ba9_02b7, None));
        let both = followed(&[("traceparent", PARENT), ("x-request-id", "r-1")]).expect("followed");
        assert_eq!((both.id(), both.context()), ("r-1", Some(context)));
        let unsampled = followed(&[("traceparent", &PARENT.replace("-01", "-00"))]).expect("followed");
        assert_eq!(unsampled.context(), None);
    }

    #[test]
    fn times_are_told_in_milliseconds() {
        let notes = [("node", Note::Is("7".into())), ("queue", Note::Took(Duration::from_micros(1500)))];
        let text = timing(Duration::from_millis(2), &notes);
        assert_eq!(text, "total;dur=2, node;desc=\"7\", queue;dur=1.5");
    }
}
