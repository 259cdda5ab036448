//! What answers HTTP from the first moment on: a node that replays a long log, or looks for its place among the founders, is alive
//! and says what it waits for.

use axum::http::{Method, Request, Response};
use parking_lot::Mutex;
use scatter_api::{Api, Backend};
use scatter_auth::Caller;
use scatter_service::http::{Body, Handler, Readiness, RequestBody, Site};
use scatter_service::{Kind, Problem, WriteOutcome};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// When to come back to a node that has not begun.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// What a node that starts waits for, in words.
#[derive(Clone, Debug)]
pub(crate) struct Waits(Arc<Mutex<String>>);

impl Waits {
    /// It waits for this first.
    pub(crate) fn new(what: &str) -> Self {
        Self(Arc::new(Mutex::new(what.to_owned())))
    }

    /// It waits for something else.
    pub(crate) fn tell(&self, what: &str) {
        what.clone_into(&mut self.0.lock());
        scatter_service::notify::waits(what);
    }

    /// For a site that says so.
    pub(crate) fn readiness(&self) -> Readiness {
        let waits = self.clone();
        Arc::new(move || Err(waits.0.lock().clone()))
    }
}

/// The routes that every program has, until the node's own are there.
pub(crate) struct Front<B> {
    starting: Site,
    waits: Waits,
    api: OnceLock<Api<B>>,
}

impl<B: Backend> Front<B> {
    /// Answers with `starting` first.
    pub(crate) fn new(starting: Site, waits: Waits) -> Self {
        Self { starting, waits, api: OnceLock::new() }
    }

    /// Answers with `api` from here on.
    pub(crate) fn open(&self, api: Api<B>) {
        // Opened once: a second one would change nothing.
        drop(self.api.set(api));
    }
}

impl<B: Backend> Handler for Front<B> {
    async fn handle(&self, request: Request<RequestBody>, caller: Caller) -> Response<Body> {
        if let Some(api) = self.api.get() {
            return api.respond(request, caller).await;
        }
        if !request.uri().path().starts_with("/v1/") {
            return Box::pin(self.starting.respond(request, caller)).await;
        }
        // It says no more than `/readyz` does to all.
        let mut problem = Problem::new(Kind::NotReady, self.waits.0.lock().clone()).with_retry_after(Some(RETRY_AFTER));
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            problem = problem.with_outcome(WriteOutcome::NotApplied);
        }
        problem.response()
    }
}
