//! Serves the routes common to all programs (health, metrics, version) and dispatches to program-specific routes.

use super::routes::RouteContext;
use super::{Body, Budget, Handler, Lease, RequestBody, Routes, SMALL_REPLY_BYTES};
use crate::Program;
use crate::Shutdown;
use crate::problem::{Kind, Problem};
use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Method, Request, Response};
use prometheus::{Registry, TextEncoder};
use scatter_auth::{Caller, Permission};
use scatter_protocol::admission::Limiter;
use serde::Serialize;
use std::sync::Arc;
use std::time::Duration;
use tower::ServiceExt as _;

/// A readiness check that returns the reason if the program cannot serve. It runs on a runtime thread and must not
/// block.
pub type Readiness = Arc<dyn Fn() -> Result<(), String> + Send + Sync>;

type RouteFn = fn(&CommonHandler, &Caller) -> Response<Body>;

/// The methods that the common routes allow.
const READ_METHODS: &str = "GET, HEAD";

/// The size of each of the two memory budgets: one for large request bodies and one for large replies.
const BUFFERED_BYTES: usize = 64 << 20;

/// The handler for the common routes and the program's own [`Routes`].
pub struct CommonHandler {
    registry: Registry,
    readiness: Readiness,
    shutdown: Shutdown,
    version: Bytes,
    openapi: Bytes,
    body_idle: Duration,
    bodies: Budget,
    replies: Budget,
    router: axum::Router,
}

#[derive(Serialize)]
struct Version {
    name: &'static str,
    version: &'static str,
    commit: &'static str,
}

impl CommonHandler {
    /// Creates a handler with only the common routes. `openapi` is the OpenAPI document as JSON.
    #[must_use]
    pub fn new(
        program: &Program,
        registry: Registry,
        readiness: Readiness,
        openapi: impl Into<Bytes>,
        shutdown: Shutdown,
    ) -> Self {
        let version = Version { name: program.name, version: program.version, commit: crate::commit() };
        Self {
            registry,
            readiness,
            shutdown,
            // Serializing strings cannot fail.
            version: serde_json::to_vec(&version).unwrap_or_default().into(),
            openapi: openapi.into(),
            body_idle: Duration::from_secs(10),
            bodies: Budget::new(Limiter::BodyMemory, BUFFERED_BYTES, "too many bytes of request bodies are in memory"),
            replies: Budget::new(
                Limiter::ReplyMemory,
                BUFFERED_BYTES,
                "too many bytes of unsent replies are in memory",
            ),
            router: Routes::default().finish(),
        }
    }

    /// Sets the program-specific routes.
    #[must_use]
    pub fn with_routes(self, routes: Routes) -> Self {
        Self { router: routes.finish(), ..self }
    }

    /// Sets how long a client may pause while sending a request body. The limit applies to the program-specific routes.
    #[must_use]
    pub const fn with_body_idle(mut self, idle: Duration) -> Self {
        self.body_idle = idle;
        self
    }

    /// Returns the program's shutdown signal.
    #[must_use]
    pub const fn shutdown(&self) -> &Shutdown {
        &self.shutdown
    }

    /// Answers one request.
    pub async fn respond<B>(&self, mut request: Request<B>, caller: Caller) -> Response<Body>
    where
        B: http_body::Body<Data = Bytes, Error: Into<axum::BoxError>> + Send + 'static,
    {
        let method = request.method().clone();
        let mut response = match Self::common(request.uri().path()) {
            Some((permission, answer)) => match (caller.authorize(permission), request.method()) {
                (Err(rejection), _) => Problem::from(rejection).response(),
                (Ok(_), &Method::GET | &Method::HEAD) => answer(self, &caller),
                (Ok(_), method) => Problem::method_not_allowed(method, READ_METHODS).response(),
            },
            None => {
                let context =
                    RouteContext { caller: caller.clone(), body_idle: self.body_idle, bodies: self.bodies.clone() };
                request.extensions_mut().insert(context);
                let Ok(response) = self.router.clone().oneshot(request).await;
                response.map(Body::stream)
            }
        };
        if method == Method::HEAD {
            without_body(&mut response);
        } else if method == Method::GET
            && let Err(problem) = self.charge(&mut response, &caller)
        {
            return problem.response();
        }
        response
    }

    /// Charges a large reply to the memory budget for replies. Does nothing if the handler has already charged a budget
    /// of its own and attached that reservation (`Lease`) to the response.
    fn charge(&self, response: &mut Response<Body>, caller: &Caller) -> Result<(), Problem> {
        let bytes = usize::try_from(http_body::Body::size_hint(response.body()).lower()).unwrap_or(usize::MAX);
        if bytes > SMALL_REPLY_BYTES && response.extensions().get::<Arc<Lease>>().is_none() {
            let lease = self.replies.acquire_now(caller, bytes)?;
            lease.start_transfer();
            response.extensions_mut().insert(Arc::new(lease));
        }
        Ok(())
    }

    fn common(path: &str) -> Option<(Permission<'static>, RouteFn)> {
        match path {
            "/livez" => Some((Permission::Public, |_, _| text("ok\n"))),
            "/readyz" => Some((Permission::Public, |common, _| common.ready())),
            "/metrics" => Some((Permission::Metrics, |common, _| common.metrics())),
            "/version" => Some((Permission::Authenticated, |common, _| json(common.version.clone()))),
            "/openapi.json" => Some((Permission::Authenticated, |common, _| json(common.openapi.clone()))),
            "/v1/auth" => Some((Permission::Authenticated, |_, caller| json(caller.describe().to_string().into()))),
            _ => None,
        }
    }

    fn ready(&self) -> Response<Body> {
        if self.shutdown.is_requested() {
            return Problem::new(Kind::NotReady, "the server is shutting down").response();
        }
        match (self.readiness)() {
            Ok(()) => text("ok\n"),
            Err(reason) => Problem::new(Kind::NotReady, reason).response(),
        }
    }

    fn metrics(&self) -> Response<Body> {
        match TextEncoder::new().encode_to_string(&self.registry.gather()) {
            Ok(metrics) => with_type(Body::from(metrics), prometheus::TEXT_FORMAT),
            Err(error) => Problem::new(Kind::Internal, error.to_string()).response(),
        }
    }
}

impl Handler for CommonHandler {
    fn handle(&self, request: Request<RequestBody>, caller: Caller) -> impl Future<Output = Response<Body>> + Send {
        self.respond(request, caller)
    }
}

fn text(text: &'static str) -> Response<Body> {
    with_type(Body::from(text), "text/plain; charset=utf-8")
}

fn json(document: Bytes) -> Response<Body> {
    with_type(Body::from(document), "application/json")
}

fn with_type(body: Body, media_type: &'static str) -> Response<Body> {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Turns a GET response into a HEAD response: drops the body and keeps its `Content-Length`.
fn without_body(response: &mut Response<Body>) {
    if let Some(length) = http_body::Body::size_hint(response.body()).exact() {
        response.headers_mut().entry(header::CONTENT_LENGTH).or_insert(HeaderValue::from(length));
    }
    *response.body_mut() = Body::empty();
}
