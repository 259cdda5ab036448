//! The routes of the data API.

use crate::backend::{Backend, Consistency, Failure, ReadReply, ReadRequest, Reason, WriteReply, WriteRequest};
use crate::budget::Budget;
use crate::metrics::{ApiMetrics, Called};
use crate::reply::{self, Asked};
use crate::request::{self, Headers, Wanted, WriteKind};
use crate::scan::Scans;
use crate::settings::ApiSettings;
use crate::wait::{Seat, WaitingRoom};
use bytes::Bytes;
use http::request::Parts;
use http::{Method, Request, Response};
use http_body::Body as HttpBody;
use scatter_auth::{Caller, Need};
use scatter_core::command::{Condition, Operation, Outcome};
use scatter_core::ring::Key;
use scatter_core::types::Version;
use scatter_service::http::{Body, BodyLimits, Handler, HttpSettings, RequestBody, Site, read_body, refuse_encoded};
use scatter_service::{Problem, WriteOutcome};
use std::future::Future;
use std::time::{Duration, Instant};

/// What all keys' paths begin with.
const PREFIX: &str = "/v1/kv/";

/// The path of scans.
const KEYS: &str = "/v1/kv";

/// The methods of a key's path.
const METHODS: &str = "GET, HEAD, PUT, DELETE";

/// The data API over a backend; all other paths go to a [`Site`].
pub struct Api<B> {
    backend: B,
    settings: ApiSettings,
    body_idle: Duration,
    budget: Budget,
    scans: Scans<B>,
    waiting: WaitingRoom,
    metrics: ApiMetrics,
    site: Site,
}

impl<B: Backend> Api<B> {
    /// The data API with these limits.
    pub fn new(backend: B, settings: &ApiSettings, http: &HttpSettings, metrics: ApiMetrics, site: Site) -> Self {
        Self {
            scans: Scans::new(backend.clone(), settings),
            waiting: WaitingRoom::new(settings, http, site.shutdown().clone()),
            backend,
            settings: settings.clone(),
            body_idle: Duration::from_millis(http.body_idle_ms),
            budget: Budget::new(settings.maximum_buffered_bytes, metrics.body_bytes.clone()),
            metrics,
            site,
        }
    }

    /// Answers one request.
    pub async fn respond<T>(&self, request: Request<T>, caller: Caller) -> Response<Body>
    where
        T: HttpBody<Data = Bytes, Error: Into<axum::BoxError>> + Send + Unpin + 'static,
    {
        if !request.uri().path().starts_with(PREFIX) {
            // Boxed, because they are rare and large, and each request's future is moved into its connection. So are waits.
            if request.uri().path() == KEYS {
                return Box::pin(self.scan(request.into_parts().0, caller)).await;
            }
            return Box::pin(self.site.respond(request, caller)).await;
        }
        let started = Instant::now();
        let (head, body) = request.into_parts();
        let mut operation = Called::from(&head.method);
        let is_head = operation == Called::Head;
        let answer = match operation {
            Called::Get | Called::Head => self.read(&head, &caller, started, &mut operation).await,
            Called::Put => self.put(&head, &caller, body, started, &mut operation).await.map_err(not_applied),
            Called::Delete => self.delete(&head, &caller, started).await.map_err(not_applied),
            Called::Other | Called::Scan | Called::Wait => Err(wrong_method(&head, &caller, METHODS)),
        };
        let response = self.answered(operation, answer, started);
        if is_head { reply::without_body(response) } else { response }
    }

    async fn scan(&self, head: Parts, caller: Caller) -> Response<Body> {
        let started = Instant::now();
        let answer = match head.method {
            Method::GET => self.scans.respond(head.uri.query(), &head.headers, caller).await,
            _ => Err(wrong_method(&head, &caller, "GET")),
        };
        self.answered(Called::Scan, answer, started)
    }

    /// Counts a request, and makes a reply of its problem.
    fn answered(&self, called: Called, answer: Result<Response<Body>, Problem>, started: Instant) -> Response<Body> {
        let response = answer.unwrap_or_else(|problem| {
            self.metrics.refused(called, problem.kind);
            problem.response()
        });
        self.metrics.answered(called, response.status().as_u16(), started.elapsed());
        response
    }

    /// A read that waits is counted apart, under what `called` is afterwards: it is meant to take long.
    async fn read(
        &self,
        head: &Parts,
        caller: &Caller,
        started: Instant,
        called: &mut Called,
    ) -> Result<Response<Body>, Problem> {
        let (key, query) = addressed(head);
        let key = request::key(key)?;
        let (mut consistency, wait) = request::read_query(query)?;
        let headers = Headers::read(&head.headers)?;
        let deadline = started + headers.timeout(&self.settings)?;
        let answer = if let Some(wait) = wait {
            // Only the leader knows that nothing has changed.
            (*called, consistency) = (Called::Wait, Consistency::Linearizable);
            Box::pin(self.read_when(key, caller, &headers, wait, started)).await?
        } else {
            let answer = self.backend.read(caller.allow(ReadRequest { key, consistency, deadline })?).await;
            answer.map_err(|failure| reply::failure(failure, Asked::Read))?
        };
        self.metrics.reads.raise(answer.path as usize);
        Ok(reply::read(answer, consistency, &headers))
    }

    async fn read_when(
        &self,
        key: Key,
        caller: &Caller,
        headers: &Headers,
        wait: Duration,
        started: Instant,
    ) -> Result<ReadReply, Problem> {
        let need = Need::Read(key.bytes());
        caller.foresee(need)?;
        let seat = self.waiting.seat(wait, headers, started, 0)?;
        let request = ReadRequest { key: key.clone(), consistency: Consistency::Linearizable, deadline: seat.deadline };
        let request = caller.allow(request)?;
        let answer = tokio::select! {
            biased;
            refusal = caller.loses(need) => return Err(refusal.into()),
            answer = self.backend.read_when(request, |version| headers.hold_for(version), seat.until) => answer,
            () = self.waiting.closes() => Err(Failure::refused(Reason::Draining, "the program is about to end")),
        };
        answer.map_err(|failure| reply::failure(failure, Asked::Read))
    }

    async fn put<T>(
        &self,
        head: &Parts,
        caller: &Caller,
        mut body: T,
        started: Instant,
        called: &mut Called,
    ) -> Result<Response<Body>, Problem>
    where
        T: HttpBody<Data = Bytes> + Unpin,
    {
        let (key, query) = addressed(head);
        let key = request::key(key)?;
        caller.foresee(Need::Write(key.bytes()))?;
        let (ttl_ms, wait) = request::put_query(query)?;
        let headers = Headers::read(&head.headers)?;
        let deadline = started + headers.timeout(&self.settings)?;
        let Wanted { condition, others } = headers.condition(WriteKind::Put)?;
        refuse_encoded(&head.headers)?;
        let limits = BodyLimits {
            maximum_bytes: self.settings.maximum_value_bytes,
            setting: Some("api.maximum_value_bytes"),
            idle: self.body_idle,
            deadline: deadline.into(),
        };
        let mut taken = self.budget.open();
        let value = read_body(&mut body, limits, |bytes| taken.take(bytes)).await?;
        let idempotency = headers.idempotency_key.clone();
        let idempotency =
            idempotency.map(|id| request::idempotency(id, WriteKind::Put, &key, &condition, ttl_ms, &value));
        let (bytes, awaited) = (value.len(), wait.map(|wait| (wait, key.clone())));
        let request =
            WriteRequest { operation: Operation::Put { key, value, ttl_ms, condition }, idempotency, deadline };
        let response = match awaited {
            None => self.write(caller, request, others).await,
            Some(_) if !others.is_empty() => {
                Err(request::malformed("with `wait`, `If-Match` takes one version or `*`"))
            }
            Some((wait, key)) => {
                *called = Called::Wait;
                let seat = self.waiting.seat(wait, &headers, started, bytes)?;
                Box::pin(self.write_when(caller, &key, request, seat)).await
            }
        };
        drop(taken);
        response
    }

    async fn write_when(
        &self,
        caller: &Caller,
        key: &Key,
        request: WriteRequest,
        seat: Seat<'_>,
    ) -> Result<Response<Body>, Problem> {
        let is_repeatable = request.idempotency.is_some();
        let request = caller.allow(WriteRequest { deadline: seat.deadline, ..request })?;
        let mut lost = None;
        let stop = async {
            tokio::select! {
                () = self.waiting.closes() => {}
                refusal = caller.loses(Need::Write(key.bytes())) => lost = Some(refusal),
            }
        };
        match (self.backend.write_when(request, seat.until, stop).await, lost) {
            (Err(failure), Some(refusal)) if failure.outcome == WriteOutcome::NotApplied => Err(refusal.into()),
            (answer, _) => written(answer, is_repeatable),
        }
    }

    async fn delete(&self, head: &Parts, caller: &Caller, started: Instant) -> Result<Response<Body>, Problem> {
        let (key, query) = addressed(head);
        let key = request::key(key)?;
        request::no_parameters(query)?;
        let headers = Headers::read(&head.headers)?;
        let deadline = started + headers.timeout(&self.settings)?;
        let Wanted { condition, others } = headers.condition(WriteKind::Delete)?;
        let idempotency = headers
            .idempotency_key
            .map(|id| request::idempotency(id, WriteKind::Delete, &key, &condition, None, &Bytes::new()));
        let operation = Operation::Delete { key, condition };
        self.write(caller, WriteRequest { operation, idempotency, deadline }, others).await
    }

    /// Carries out a write. If the key turns out to have one of the other versions that will do, that is the condition
    /// of the next attempt.
    async fn write(
        &self,
        caller: &Caller,
        mut request: WriteRequest,
        mut others: Vec<Version>,
    ) -> Result<Response<Body>, Problem> {
        let is_repeatable = request.idempotency.is_some();
        while !others.is_empty() {
            let answer = self.backend.write(caller.allow(request.clone())?).await;
            let is_current = |version: &Version| matches!(&answer, Ok(WriteReply { outcome: Outcome::ConditionFailed { current, .. }, .. }) if *current == Some(*version));
            let Some(at) = others.iter().position(is_current) else { return written(answer, is_repeatable) };
            if let Operation::Put { condition, .. } | Operation::Delete { condition, .. } = &mut request.operation {
                *condition = Condition::VersionIs { version: others.remove(at) };
            }
        }
        written(self.backend.write(caller.allow(request)?).await, is_repeatable)
    }
}

impl<B: Backend> Handler for Api<B> {
    fn handle(&self, request: Request<RequestBody>, caller: Caller) -> impl Future<Output = Response<Body>> + Send {
        self.respond(request, caller)
    }
}

fn wrong_method(head: &Parts, caller: &Caller, allowed: &'static str) -> Problem {
    caller.allow(Need::Name).map_or_else(Problem::from, |_| Problem::method_not_allowed(&head.method, allowed))
}

fn addressed(head: &Parts) -> (&str, Option<&str>) {
    request::addressed(head.uri.path().get(PREFIX.len()..).unwrap_or_default(), head.uri.query())
}

fn written(answer: Result<WriteReply, Failure>, is_repeatable: bool) -> Result<Response<Body>, Problem> {
    match answer {
        Ok(answer) => Ok(reply::write(answer, is_repeatable)),
        Err(failure) => Err(reply::failure(failure, Asked::Write { is_repeatable })),
    }
}

/// A write that never reached the backend was not applied.
fn not_applied(mut problem: Problem) -> Problem {
    problem.outcome.get_or_insert(WriteOutcome::NotApplied);
    problem
}
