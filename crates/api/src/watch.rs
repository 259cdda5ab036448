//! Watches (`GET /v1/watch?…`): the changes of a range of keys as server-sent events.

mod limits;
mod query;
mod render;
mod stream;

use crate::backend::{Backend, WatchRequest};
use crate::metrics::{ApiMetrics, RequestKind};
use crate::permissions::WatchedKeys;
use crate::reply::{self, Access};
use crate::request::{Headers, malformed};
use crate::settings::ApiSettings;
use futures::StreamExt as _;
use http::request::Parts;
use http::{HeaderName, HeaderValue, Response};
use limits::{WatchLimits, WatchPermit};
use query::WatchQuery;
use scatter_auth::Caller;
use scatter_protocol::scan::Scan;
use scatter_protocol::types::ClusterId;
use scatter_protocol::watch::{Abbreviation, Event, EventKind, Start, WatchSpec};
use scatter_service::http::{Body, HttpSettings, events};
use scatter_service::{Kind, Problem, Shutdown};
use std::sync::Arc;
use std::time::{Duration, Instant};
use stream::WatchStream;

/// The header by which a backup recognises a server that omits no field of a row.
const FORMAT: HeaderName = HeaderName::from_static("scatter-watch-format");

/// Answers watches through a backend.
pub struct Watches<B>(Arc<Shared<B>>);

struct Shared<B> {
    backend: B,
    settings: ApiSettings,
    limits: WatchLimits,
    metrics: Option<ApiMetrics>,
    shutdown: Shutdown,
    linger: Duration,
}

/// The constant properties of one admitted watch.
struct Watch<B> {
    shared: Arc<Shared<B>>,
    cluster: ClusterId,
    spec: WatchSpec,
    /// See [`WatchQuery::is_span`].
    is_span: bool,
    keys: WatchedKeys,
    permit: WatchPermit,
}

impl<B: Backend> Watches<B> {
    /// Creates a handler that exports no metrics.
    pub fn new(backend: B, settings: &ApiSettings, http: &HttpSettings, shutdown: Shutdown) -> Self {
        Self::with_metrics(backend, settings, http, shutdown, None)
    }

    pub(crate) fn with_metrics(
        backend: B,
        settings: &ApiSettings,
        http: &HttpSettings,
        shutdown: Shutdown,
        metrics: Option<ApiMetrics>,
    ) -> Self {
        let (limits, linger) = (WatchLimits::new(settings, metrics.as_ref()), Duration::from_millis(http.linger_ms));
        Self(Arc::new(Shared { backend, settings: settings.clone(), limits, metrics, shutdown, linger }))
    }

    /// Handles one watch request. The response is returned when the first event is ready.
    pub async fn respond(&self, head: &Parts, caller: Caller) -> Response<Body> {
        let mut response = self.start(head, caller).await.map(events::response).unwrap_or_else(|problem| {
            if let Some(metrics) = &self.0.metrics {
                metrics.record_error(RequestKind::Watch, problem.kind);
            }
            events::refusal(problem, &head.uri, &head.headers)
        });
        if response.status().is_success() {
            response.headers_mut().insert(FORMAT, HeaderValue::from_static("2"));
        }
        response
    }

    /// Counts the range of a long poll as watched. The future holds the reservation, and completes if it is revoked.
    pub(crate) fn hold_range(
        &self,
        caller: &Caller,
        scan: &Scan,
    ) -> Result<impl Future<Output = Problem> + use<B>, Problem> {
        let spec = &WatchSpec::new(scan.clone(), true).map_err(|error| malformed(error.to_string()))?;
        let range = self.0.limits.admit_range(caller, spec, self.0.backend.watched_groups(spec))?;
        Ok(async move { range.revoked().await })
    }

    async fn start(&self, head: &Parts, caller: Caller) -> Result<WatchStream<B>, Problem> {
        let Shared { backend, settings, limits, .. } = &*self.0;
        let query = WatchQuery::parse(head.uri.query(), &head.headers)?;
        let deadline = Instant::now() + Headers::parse(&head.headers)?.timeout(settings)?;
        let (spec, is_span) = (query.spec.clone(), query.is_span);
        // A span can pair permitted keys with the hash of any partition.
        let keys = if is_span { WatchedKeys::Range(Scan::all()) } else { WatchedKeys::of(spec.scan()) };
        caller.precheck(keys.permission())?;
        let failed = |failure| reply::failure(failure, Access::Read);
        let cluster = backend.cluster(deadline).await.map_err(failed)?;
        let permit = limits.admit(&caller, &spec, backend.watched_groups(&spec), head.extensions.get().copied())?;
        let mut start = query.start(cluster)?;
        if let Start::After(cursor) = &mut start
            && let Some(short) = Abbreviation::of(cursor, &spec)
        {
            *cursor = backend.expand_cursor(&short, &spec, deadline).await.map_err(failed)?;
        }
        let resumed = if let Start::After(cursor) = &start { Some(Arc::new(cursor.clone())) } else { None };
        let mut events = backend.watch(caller.authorize(WatchRequest { spec: spec.clone(), start })?);
        let watch = Arc::new(Watch { shared: Arc::clone(&self.0), cluster, spec, is_span, keys, permit });
        let first = tokio::select! {
            biased;
            problem = watch.ended(&caller) => return Err(problem),
            first = tokio::time::timeout_at(deadline.into(), events.next()) => first.ok().flatten(),
        };
        let first =
            first.ok_or_else(|| transient(Kind::Unavailable, "a group of the range has not replied in time"))?;
        let first = first.map_err(failed)?;
        if resumed.is_some() {
            watch.count_reset(&first);
        }
        Ok(WatchStream::new(watch, caller, resumed, first, events))
    }
}

impl<B> Watch<B> {
    fn count_reset(&self, event: &Event) {
        if let (EventKind::Reset, Some(metrics)) = (&event.kind, &self.shared.metrics) {
            metrics.watch_resets.increment(0);
        }
    }

    /// Waits until the server must end the watch, and returns the reason.
    async fn ended(&self, caller: &Caller) -> Problem {
        tokio::select! {
            biased;
            rejection = caller.permission_lost(self.keys.permission()) => rejection.into(),
            problem = self.permit.revoked() => problem,
            () = self.shared.shutdown.after(self.shared.linger) => {
                transient(Kind::NotReady, "the server is shutting down; resume the watch at another server")
            }
        }
    }
}

fn transient(kind: Kind, detail: impl Into<std::borrow::Cow<'static, str>>) -> Problem {
    Problem::new(kind, detail).with_retry_after(Some(reply::DEFAULT_RETRY_AFTER))
}
