//! Program-specific routes. Each route declares a permission, which is checked before the body is read.

use super::admission::is_upload;
use super::{AuditGuard, BodyLimits, Budget, read_body, reject_content_encoding};
use crate::problem::{Kind, Problem, WriteOutcome};
use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::MethodRouter;
use axum::{Extension, Router};
use bytes::Bytes;
use http::Method;
use scatter_auth::{Caller, Permission};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::Instant;

const MAX_BODY_BYTES: usize = 1 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum size of an admin operation's path, body or response in an audit line.
const MAX_AUDITED_BYTES: usize = 8 << 10;

/// Per-request state that [`super::CommonHandler`] passes to the routes as a request extension.
#[derive(Clone)]
pub(super) struct RouteContext {
    pub(super) caller: Caller,
    pub(super) body_idle: Duration,
    pub(super) bodies: Budget,
}

/// A set of routes whose handlers share the state `S`.
///
/// Handlers receive a fully buffered body, and the [`Caller`] as an extension. Routes that need no permission always
/// receive an empty body.
pub struct Routes<S = ()>(Router<S>);

impl<S: Clone + Send + Sync + 'static> Default for Routes<S> {
    fn default() -> Self {
        let unknown = async |Extension(context): Extension<RouteContext>, uri: http::Uri| match context
            .caller
            .authorize(Permission::Authenticated)
        {
            Ok(_) => Problem::unknown_path(uri.path()),
            Err(rejection) => rejection.into(),
        };
        Self(Router::new().fallback(unknown))
    }
}

impl<S: Clone + Send + Sync + 'static> Routes<S> {
    /// Adds a route that requires the given permission.
    #[must_use]
    pub fn route(self, path: &str, permission: Permission<'static>, methods: MethodRouter<S>) -> Self {
        let wrong_method = async |Extension(caller): Extension<Caller>, method: Method| match caller
            .authorize(Permission::Authenticated)
        {
            Ok(_) => {
                Problem::new(Kind::MethodNotAllowed, format!("this path does not allow {method}; see the Allow header"))
            }
            Err(rejection) => rejection.into(),
        };
        Self(
            self.0
                .route(path, methods.fallback(wrong_method).layer(from_fn_with_state(permission, authorize_and_audit))),
        )
    }

    /// Gives the handlers their state.
    #[must_use]
    pub fn with_state(self, state: S) -> Routes {
        Routes(self.0.with_state(state))
    }
}

impl Routes {
    /// Applies `change` to every reply, including authorization errors and the 404 for unknown paths.
    #[must_use]
    pub fn map_replies(self, change: fn(Response) -> Response) -> Self {
        Self(self.0.layer(axum::middleware::map_response(move |response| std::future::ready(change(response)))))
    }

    pub(super) fn finish(self) -> Router {
        self.0
    }
}

async fn authorize_and_audit(
    State(permission): State<Permission<'static>>,
    Extension(context): Extension<RouteContext>,
    request: Request,
    next: Next,
) -> Response {
    let (RouteContext { caller, body_idle, bodies }, (mut head, mut body)) = (context, request.into_parts());
    if let Err(rejection) = caller.authorize(permission) {
        return Problem::from(rejection).into_response();
    }
    let limits = BodyLimits {
        maximum_bytes: MAX_BODY_BYTES,
        setting: None,
        idle: body_idle,
        deadline: Instant::now() + BODY_TIMEOUT,
    };
    let upload = async {
        // Do not read the body on public routes, so that unauthenticated clients cannot fill the memory.
        if permission == Permission::Public || !is_upload(&head.method) {
            return Ok((Bytes::new(), caller, None, None));
        }
        if !http_body::Body::is_end_stream(&body) {
            reject_content_encoding(&head.headers)?;
        }
        let (body, lease) = read_body(&mut body, limits, &bodies, &caller).await?;
        // The credential may have expired or been revoked during the upload.
        let caller = caller.refreshed();
        caller.precheck(permission)?;
        let permit = caller.acquire_permit()?;
        Ok::<_, Problem>((body, caller, lease, permit))
    };
    let (body, caller, _lease, _permit) = match upload.await {
        Ok(upload) => upload,
        Err(problem) => return problem.with_outcome(WriteOutcome::NotApplied).into_response(),
    };
    head.extensions.insert(caller.clone());
    let (Permission::AdminOperation(operation), &Method::POST) = (permission, &head.method) else {
        return next.run(Request::from_parts(head, body.into())).await;
    };
    let path = head.uri.path_and_query().map(|path| path.as_str().chars().take(MAX_AUDITED_BYTES).collect::<String>());
    let fields = json!({ "order": operation.name(), "path": path, "body": audited(&body) });
    let mut ended = AuditGuard::begin(&caller, "order", fields);
    let (head, body) = next.run(Request::from_parts(head, body.into())).await.into_parts();
    let Ok(body) = axum::body::to_bytes(body, usize::MAX).await else {
        return Problem::new(Kind::Internal, "the response was interrupted")
            .with_outcome(WriteOutcome::Unknown)
            .into_response();
    };
    (ended.fields["status"], ended.fields["answer"]) = (head.status.as_u16().into(), audited(&body));
    Response::from_parts(head, Body::from(body))
}

fn audited(body: &Bytes) -> Value {
    let body = &body[..body.len().min(MAX_AUDITED_BYTES)];
    serde_json::from_slice(body).unwrap_or_else(|_| String::from_utf8_lossy(body).into())
}
