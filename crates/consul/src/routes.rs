//! Opens the port, checks the parameters that all routes share, and dispatches requests.

use crate::input::{self, Query};
use crate::paths;
use crate::reply::{self, Answer};
use crate::sessions::NODE_NAME;
use crate::settings::ConsulSettings;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response, Uri};
use scatter_api::adapter::{Host, RequestKind, malformed};
use scatter_auth::{Authorized, Caller, Permission};
use scatter_service::http::{Adapter, BindError, Body, Lease, Listener, RequestBody, Responding, bind};
use scatter_service::{Kind, Problem};
use serde_json::json;
use std::borrow::Cow;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// The handler of the Consul port.
pub struct Consul {
    datacenter: String,
    address: String,
    host: OnceLock<Arc<dyn Host>>,
}

/// One request in progress.
pub(crate) struct Call<'a> {
    pub(crate) host: &'a dyn Host,
    pub(crate) caller: Caller,
    pub(crate) query: Query<'a>,
    pub(crate) headers: &'a HeaderMap,
    pub(crate) deadline: Instant,
    /// The label of the request in the metrics.
    pub(crate) kind: RequestKind,
    /// The reservation for a large reply.
    pub(crate) memory: OnceLock<Lease>,
    /// True if the request renews or ends a session, or releases a lock.
    pub(crate) is_urgent: bool,
}

impl Call<'_> {
    /// Keeps the steps of an urgent request apart from the user's other load, and declares a recursive delete as a job.
    /// A node cannot tell their purpose.
    pub(crate) fn prioritized<T>(&self, step: Authorized<T>) -> Authorized<T> {
        if self.is_urgent { step.in_second_flow() } else { step.in_job(self.kind == RequestKind::DeletePrefix) }
    }

    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_millis(self.host.settings().default_timeout_ms)
    }

    /// Restarts the timeout and updates the user's permissions, after a step that may have taken long.
    pub(crate) fn refresh(&mut self) {
        (self.caller, self.deadline) = (self.caller.refreshed(), Instant::now() + self.timeout());
    }
}

impl Consul {
    /// Adds `consul.listen`, if it is set, to the ports of `listener`. Requests fail until [`Self::open`] is called.
    pub async fn bind(settings: &ConsulSettings, listener: &mut Listener) -> Result<Arc<Self>, BindError> {
        let new = |address| Arc::new(Self { datacenter: settings.datacenter.clone(), address, host: OnceLock::new() });
        let Some(address) = &settings.listen else { return Ok(new(String::new())) };
        let port = bind(address, "consul.listen").await?;
        let consul = new(port.local_address().to_string());
        tracing::info!(address = %consul.address, "serving Consul's key-value API");
        listener.add_port(port, consul.clone());
        Ok(consul)
    }

    /// Starts to serve requests from `host`.
    pub fn open(&self, host: Arc<dyn Host>) {
        self.host.get_or_init(|| host);
    }

    /// Rejects a request for data that this cluster does not have.
    fn check_scope(&self, call: &Call<'_>) -> Result<(), Problem> {
        for (parameter, header) in [("ns", "x-consul-namespace"), ("partition", "x-consul-partition")] {
            check_default(call.query.get(parameter)?)?;
            check_default(call.headers.get(header))?;
        }
        if call.query.get("dc")?.is_some_and(|name| !name.eq_ignore_ascii_case(&self.datacenter)) {
            let detail = format!("the only datacenter is `{}` (`consul.datacenter`)", self.datacenter);
            return Err(Problem::new(Kind::Unavailable, detail));
        }
        Ok(())
    }

    async fn route(&self, call: &mut Call<'_>, head: &Parts, body: RequestBody) -> Answer {
        let (method, (family, rest)) = (&head.method, route_of(head.uri.path()));
        if !(family == "session" && call.caller.reaches_all_sessions()) {
            call.caller.precheck(Permission::SomeKey)?;
        }
        self.check_scope(call)?;
        if !method.is_safe() && call.headers.contains_key("idempotency-key") {
            return Err(malformed("this port takes no `Idempotency-Key`; use `cas` to make a write safe to repeat"));
        }
        let only = |allowed: &'static str| {
            if method == allowed { Ok(()) } else { Err(Problem::method_not_allowed(method, allowed)) }
        };
        match (family, &*rest) {
            ("kv", name) => {
                call.kind = method.into();
                call.is_urgent = match *method {
                    Method::PUT => call.query.has("release"),
                    Method::DELETE => call.query.has("cas"),
                    _ => false,
                };
                let path = call.resolve(method, input::text(name, "the key")?).await?;
                match *method {
                    Method::GET => call.get(&path.name).await,
                    Method::PUT => call.put(path, body).await,
                    Method::DELETE => call.delete(&path.name).await,
                    _ => Err(Problem::method_not_allowed(method, "GET, PUT, DELETE")),
                }
            }
            ("txn", "") => {
                call.kind = RequestKind::Txn;
                only("PUT")?;
                call.transaction(body).await
            }
            ("session", rest) => {
                call.kind = RequestKind::Session;
                match split(rest) {
                    ("create", "") => only("PUT").map(|()| call.create_session(body))?.await,
                    ("renew", id) => only("PUT").map(|()| call.renew_session(id))?.await,
                    ("destroy", id) => only("PUT").map(|()| call.destroy_session(id))?.await,
                    ("info", id) => only("GET").map(|()| call.describe_session(id))?.await,
                    ("list", "") => only("GET").map(|()| call.list_sessions(NODE_NAME))?.await,
                    ("node", node) => only("GET").map(|()| call.list_sessions(node))?.await,
                    _ => Err(not_offered()),
                }
            }
            ("status", "leader") => only("GET").map(|()| reply::json(json!(self.address).to_string())),
            ("status", "peers") => only("GET").map(|()| reply::json(json!([self.address]).to_string())),
            ("agent", "self") => {
                only("GET").map(|()| reply::json(call.describe_agent(&self.datacenter, &self.address)))
            }
            ("catalog", "services") => only("GET").map(|()| call.list_services())?.await,
            ("catalog", "register") => only("PUT").map(|()| call.register_node(body, &self.datacenter))?.await,
            _ => Err(not_offered()),
        }
    }
}

impl Adapter for Consul {
    fn token_header(&self) -> HeaderName {
        const { HeaderName::from_static("x-consul-token") }
    }

    fn take_token(&self, uri: &mut Uri) -> Option<HeaderValue> {
        input::take_token(uri)
    }

    fn is_keep_alive(&self, method: &Method, path: &str) -> bool {
        method == Method::PUT && matches!(route_of(path), ("session", rest) if rest.starts_with("renew/"))
    }

    fn is_long_poll(&self, uri: &Uri) -> bool {
        matches!(Query(uri.query().unwrap_or_default()).number("index"), Ok(Some(1..)))
    }

    fn refusal(&self, problem: Problem) -> Response<Body> {
        reply::error(problem)
    }

    fn handle(&self, request: Request<RequestBody>, caller: Caller) -> Responding<'_> {
        let (started, (head, body)) = (Instant::now(), request.into_parts());
        Box::pin(async move {
            let Some(host) = self.host.get().map(Arc::as_ref) else {
                return reply::error(Problem::new(Kind::NotReady, "the server is starting"));
            };
            let (query, headers) = (Query(head.uri.query().unwrap_or_default()), &head.headers);
            let (kind, memory) = (RequestKind::Other, OnceLock::new());
            let mut call = Call { host, caller, query, headers, deadline: started, kind, memory, is_urgent: false };
            call.deadline += call.timeout();
            let answer = self.route(&mut call, &head, body).await;
            let error = answer.as_ref().err().map(|problem| problem.kind);
            let mut response = answer.unwrap_or_else(reply::error);
            host.record(call.kind, error, response.status(), started);
            if let Some(memory) = call.memory.take() {
                memory.start_transfer();
                response.extensions_mut().insert(Arc::new(memory));
            }
            if headers.contains_key(header::ORIGIN) {
                let exposed = HeaderValue::from_static(reply::EXPOSED);
                response.headers_mut().insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, exposed);
            }
            response
        })
    }
}

impl std::fmt::Debug for Consul {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Consul").field(&self.address).finish()
    }
}

/// Returns the segment after `/v1/`, and the rest of the path. Only a key keeps its doubled slashes.
fn route_of(path: &str) -> (&str, Cow<'_, str>) {
    let path = path.trim_start_matches('/').strip_prefix("v1/").unwrap_or_default();
    let (family, rest) = split(path.trim_start_matches('/'));
    (family, if family == "kv" { rest.into() } else { paths::clean(rest).into() })
}

/// Splits off the first segment of a path.
fn split(path: &str) -> (&str, &str) {
    path.split_once('/').unwrap_or((path, ""))
}

/// Rejects a namespace or partition other than the default.
pub(crate) fn check_default(name: Option<impl AsRef<[u8]>>) -> Result<(), Problem> {
    let is_default = name.is_none_or(|name| matches!(name.as_ref(), b"" | b"default"));
    if is_default { Ok(()) } else { Err(malformed("the only namespace and partition is `default`")) }
}

pub(crate) fn not_offered() -> Problem {
    let detail = "Scatter serves Consul's keys, sessions and transactions, but no services, health checks or ACLs";
    Problem::new(Kind::NotImplemented, detail)
}
