//! `GET /v1/events`: streams cluster changes as server-sent events.
//!
//! Each open stream periodically refreshes the cluster view, which appends any changes to the shared event feed.

use crate::event_feed::encode;
use crate::request::parameters;
use crate::response::malformed;
use crate::state::{Admin, MAX_LISTENERS};
use axum::body::{Body, Bytes};
use axum::extract::{RawQuery, State};
use axum::response::{IntoResponse, Response};
use http::header;
use http::header::HeaderMap;
use scatter_auth::{Caller, Permission};
use scatter_protocol::admission::Limiter;
use scatter_service::http::Lease;
use scatter_service::http::events::{HEADERS, HEARTBEAT, HEARTBEAT_INTERVAL, last_event};
use scatter_service::problem::Kind;
use scatter_service::{Problem, Shutdown};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The retry delay sent to a client when the stream limit is reached.
const RECONNECT_DELAY: Duration = Duration::from_secs(5);

const EVENT_STREAM: &str = "text/event-stream";

/// The interval at which an open stream refreshes the cluster view.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The interval at which an open stream polls the nodes for policy decisions.
const POLICY_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Opens an event stream.
pub(crate) async fn events(
    State(admin): State<Arc<Admin>>,
    RawQuery(query): RawQuery,
    axum::Extension(caller): axum::Extension<Caller>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let recent = match parameters(query.as_deref(), &["recent"])?.pop() {
        None => 0,
        Some((_, value)) => {
            let count = std::str::from_utf8(&value).ok().and_then(|text| text.parse().ok());
            count.ok_or_else(|| malformed("`recent` must be a non-negative integer"))?
        }
    };
    let wanted = match headers.get("last-event-id") {
        None => None,
        Some(value) => {
            let id = value.to_str().ok().and_then(|text| text.parse::<u64>().ok().filter(|_| !text.starts_with('+')));
            Some(id.ok_or_else(|| malformed("`Last-Event-ID` must be the `id` of an event"))?)
        }
    };
    let Ok(permit) = admin.listeners.acquire_now(&caller, 1) else { return reject_stream(&headers, wanted) };
    admin.view().await;
    let last = wanted.unwrap_or_else(|| admin.feed().before_last(recent));
    let shutdown = admin.shutdown.clone();
    let listener = Listener { admin, shutdown, last, last_write: None, policies_at: Instant::now(), permit };
    let body = Body::from_stream(futures::stream::unfold(Some((listener, caller)), |open| async move {
        let (mut listener, caller) = open?;
        let id = listener.last.to_string();
        tokio::select! {
            biased;
            refusal = caller.permission_lost(Permission::Status) => {
                Some((Ok(last_event("refused", Some(&id), &refusal.into())), None))
            }
            next = listener.next() => Some(match next {
                Ok(bytes) => (Ok::<_, !>(bytes), Some((listener, caller.refreshed()))),
                Err(problem) => (Ok(last_event("closed", Some(&id), &problem)), None),
            }),
        }
    }));
    Ok((HEADERS, body).into_response())
}

/// Builds the response for a client that exceeds the stream limit. A browser gets the event `closed` instead of 503,
/// because `EventSource` reconnects after the end of a stream but not after an error.
fn reject_stream(headers: &HeaderMap, last: Option<u64>) -> Result<Response, Problem> {
    let problem = Problem::new(Kind::Overloaded, format!("the limit of {MAX_LISTENERS} event streams is reached"))
        .with_limiter(Limiter::Watches);
    let accepted = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    if accepted.flat_map(|value| value.split(',')).any(|kind| kind.trim().starts_with(EVENT_STREAM)) {
        let retry = format!("retry: {}\n", RECONNECT_DELAY.as_millis());
        let closed = last_event("closed", last.map(|id| id.to_string()).as_deref(), &problem);
        return Ok((HEADERS, [retry.as_bytes(), &closed].concat()).into_response());
    }
    Err(problem.with_retry_after(Some(RECONNECT_DELAY)))
}

/// The state of one open event stream.
struct Listener {
    admin: Arc<Admin>,
    shutdown: Shutdown,
    /// The ID of the last event sent.
    last: u64,
    /// The time of the last write, or `None` before the first write.
    last_write: Option<Instant>,
    policies_at: Instant,
    permit: Lease,
}

impl Listener {
    /// Waits for the next bytes to send. If this returns an error, the stream must close, and the error explains why.
    async fn next(&mut self) -> Result<Bytes, Problem> {
        // Write immediately, so that the client knows that the stream is open.
        if self.last_write.is_none() {
            self.last_write = Some(Instant::now());
            return Ok(Bytes::from_static(b"retry: 2000\n"));
        }
        loop {
            let (events, last) = self.admin.feed().after(self.last);
            self.last = last;
            if !events.is_empty() {
                self.last_write = Some(Instant::now());
                let text: String = events.iter().map(encode).collect();
                return Ok(text.into());
            }
            if self.last_write.is_none_or(|since| since.elapsed() >= HEARTBEAT_INTERVAL) {
                self.last_write = Some(Instant::now());
                return Ok(Bytes::from_static(HEARTBEAT));
            }
            tokio::select! {
                () = self.shutdown.requested() => {
                    return Err(Problem::new(Kind::NotReady, "the server is shutting down"));
                }
                problem = self.permit.revoked() => return Err(problem),
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
            if self.policies_at <= Instant::now() {
                self.policies_at = Instant::now() + POLICY_POLL_INTERVAL;
                self.admin.poll_policies().await;
            }
            self.admin.view().await;
        }
    }
}
