//! The route table and the handlers of the read-only JSON routes.

use crate::events::{self, Feed, MOST_LISTENERS};
use crate::health;
use crate::health::Health;
use crate::history::{Decision, History, now_ms};
use crate::node_orders;
use crate::orders;
use crate::page;
use crate::picture::Picture;
use crate::recover;
use crate::settings::AdminProgramSettings;
use crate::statuses::Statuses;
use axum::Extension;
use axum::extract::{Path, RawQuery, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use futures::StreamExt as _;
use http::header;
use scatter_api::{ApiSettings, Scans};
use scatter_auth::{Caller, Need, Order};
use scatter_client::{Client, Key};
use scatter_core::types::{GroupId, NodeId};
use scatter_gateway::ClientBackend;
use scatter_service::http::{Budget, Routes};
use scatter_service::problem::Kind;
use scatter_service::{Guard, Problem, Shutdown, WriteOutcome};
use serde_json::json;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Policy decisions are cached for this multiple of `admin.keep_ms`.
const POLICIES_KEPT: u32 = 4;

/// The maximum number of concurrent status requests in one poll.
pub(crate) const ASKED_AT_ONCE: usize = 16;

/// The maximum number of concurrent key scans.
const MOST_SCANS: usize = 8;

/// The memory budget for scan pages that have not been sent yet.
const UNSENT_PAGE_BYTES: usize = 16 << 20;

/// The state shared by all request handlers.
pub struct Admin {
    cluster: String,
    pub(crate) client: Client,
    scans: Scans<ClientBackend>,
    pub(crate) survey: Duration,
    pub(crate) keep: Duration,
    /// The cached health report and the time when it was built.
    pub(crate) health: Mutex<Option<(Instant, Health)>>,
    pub(crate) guard: Guard,
    pub(crate) statuses: Mutex<Statuses>,
    pub(crate) order: Duration,
    history: std::sync::Mutex<History>,
    feed: std::sync::Mutex<Feed>,
    /// One permit per open event stream.
    pub(crate) listeners: Budget,
    pub(crate) shutdown: Shutdown,
    /// Serializes drains, from the capacity check until the node is draining. Two concurrent drains could otherwise
    /// each rely on the other's node.
    pub(crate) sparing: Mutex<()>,
    /// When the nodes were last polled for policy decisions.
    policies_asked: Mutex<Option<Instant>>,
    /// The cached poll. The request that finds it expired polls while holding the lock, so concurrent requests share
    /// one poll.
    last: Mutex<Option<Look>>,
}

/// The result of one poll of all nodes.
#[derive(Clone)]
pub(crate) struct Look {
    pub(crate) picture: Arc<Picture>,
    /// The Unix time of the poll, in milliseconds.
    pub(crate) at_ms: u64,
    /// The time taken to poll the nodes and build the view.
    pub(crate) took: Duration,
    /// When the result was cached, or `None` after invalidation.
    fresh: Option<Instant>,
}

impl Admin {
    /// Creates the server state. `shutdown` closes the open event streams.
    #[must_use]
    pub fn new(client: Client, settings: &AdminProgramSettings, guard: Guard, shutdown: Shutdown) -> Self {
        Self {
            cluster: settings.cluster.name.clone(),
            scans: Scans::new(
                ClientBackend::new(client.clone()),
                &ApiSettings { maximum_scans: MOST_SCANS, ..ApiSettings::default() },
                &settings.http,
                Budget::new(UNSENT_PAGE_BYTES, "too many bytes of unsent pages are in memory"),
                shutdown.clone(),
            ),
            client,
            survey: Duration::from_millis(settings.admin.survey_ms),
            keep: Duration::from_millis(settings.admin.keep_ms),
            order: Duration::from_millis(settings.admin.order_ms),
            history: std::sync::Mutex::default(),
            feed: std::sync::Mutex::default(),
            listeners: Budget::new(MOST_LISTENERS, "too many event streams are open"),
            shutdown,
            sparing: Mutex::default(),
            health: Mutex::default(),
            guard,
            statuses: Mutex::default(),
            policies_asked: Mutex::default(),
            last: Mutex::default(),
        }
    }

    /// Locks the history. Lock poisoning is ignored, because a panic cannot leave the history inconsistent.
    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the event feed.
    pub(crate) fn feed(&self) -> MutexGuard<'_, Feed> {
        self.feed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the policy decisions of all reachable nodes to the history, unless the nodes were polled recently.
    pub(crate) async fn ask_policies(&self) {
        let mut asked = self.policies_asked.lock().await;
        if asked.is_some_and(|at| at.elapsed() <= self.keep * POLICIES_KEPT) {
            return;
        }
        let nodes: Vec<NodeId> = self.picture().await.answering().collect();
        let ask = |node| async move { (node, self.client.node_status(node, Some(self.survey)).await) };
        let mut answers = futures::stream::iter(nodes).map(ask).buffer_unordered(ASKED_AT_ONCE);
        while let Some((node, answer)) = answers.next().await {
            let told = answer.ok().and_then(|json| serde_json::from_str::<Told>(&json).ok());
            self.history().decided(node, told.map(|told| told.policy).unwrap_or_default());
        }
        *asked = Some(Instant::now());
    }

    pub(crate) async fn picture(&self) -> Arc<Picture> {
        self.look().await.picture
    }

    /// Returns the cached poll, or polls all nodes if the cache has expired.
    pub(crate) async fn look(&self) -> Look {
        let mut last = self.last.lock().await;
        if let Some(look) = &*last
            && look.fresh.is_some_and(|taken| taken.elapsed() <= self.keep)
        {
            return look.clone();
        }
        let began = Instant::now();
        let picture = Picture::new(&self.cluster, self.client.survey(self.survey).await);
        let (picture, at_ms) = (self.with_statuses(picture).await, now_ms());
        let picture = Arc::new(picture.dated(last.as_ref().map(|before| &*before.picture), at_ms));
        {
            let mut history = self.history();
            history.observe(&picture);
            self.feed().observe(&picture, &history);
        }
        let look = Look { picture, at_ms, took: began.elapsed(), fresh: Some(Instant::now()) };
        *last = Some(look.clone());
        look
    }

    /// Invalidates the cached poll. Admin operations call this before validation and after completion.
    pub(crate) async fn forget(&self) {
        if let Some(look) = &mut *self.last.lock().await {
            look.fresh = None;
        }
    }
}

/// The policy decisions in a node's status document.
#[derive(serde::Deserialize)]
struct Told {
    policy: Vec<Decision>,
}

/// Returns the routes, each with its required permission.
pub fn routes(admin: Arc<Admin>) -> Routes {
    Routes::default()
        .route("/", Need::Nothing, get(page::page))
        .route("/v1/ring", Need::Status, get(ring))
        .route("/v1/nodes", Need::Status, get(nodes))
        .route("/v1/health", Need::Status, get(health::health))
        .route("/v1/lookup", Need::Status, get(lookup))
        // The handler authorizes the requested keys, as for any other scan.
        .route("/v1/keys", Need::Nothing, get(keys))
        .route("/v1/groups/{id}", Need::Status, get(group))
        .route("/v1/operations", Need::Status, get(operations))
        .route("/v1/events", Need::Status, get(events::events))
        .route("/v1/groups/{id}/split", Need::Order(Order::Split), post(orders::split))
        .route("/v1/groups/{id}/merge", Need::Order(Order::Merge), post(orders::merge))
        .route("/v1/groups/{id}/repartition", Need::Order(Order::Repartition), post(orders::repartition))
        .route("/v1/groups/{id}/members", Need::Order(Order::Members), post(orders::members))
        .route("/v1/groups/{id}/transfer-leader", Need::Order(Order::TransferLeader), post(orders::transfer_leader))
        .route("/v1/nodes/{id}/drain", Need::Order(Order::Drain), post(node_orders::drain))
        .route("/v1/nodes/{id}/undrain", Need::Order(Order::Undrain), post(node_orders::undrain))
        .route("/v1/nodes/{id}/remove", Need::Order(Order::Remove), post(node_orders::remove))
        .route("/v1/recover", Need::Order(Order::Recover), post(recover::recover))
        .with_state(admin)
}

/// Lists a page of keys, in the same format as a gateway.
async fn keys(
    State(admin): State<Arc<Admin>>,
    RawQuery(query): RawQuery,
    Extension(caller): Extension<Caller>,
    headers: http::HeaderMap,
) -> Result<Response, Problem> {
    Ok(admin.scans.respond(query.as_deref(), &headers, caller).await?.map(axum::body::Body::new))
}

/// Builds a JSON response that must not be cached.
pub(crate) fn document(value: &impl serde::Serialize) -> Response {
    let Ok(bytes) = serde_json::to_vec(value) else {
        return Problem::new(Kind::Internal, "cannot serialize the response as JSON").into_response();
    };
    let headers = [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")];
    (headers, bytes).into_response()
}

async fn ring(State(admin): State<Arc<Admin>>, RawQuery(query): RawQuery) -> Result<Response, Problem> {
    parameters(query.as_deref(), &[])?;
    Ok(document(admin.picture().await.ring()))
}

async fn nodes(State(admin): State<Arc<Admin>>, RawQuery(query): RawQuery) -> Result<Response, Problem> {
    parameters(query.as_deref(), &[])?;
    Ok(document(&admin.picture().await.nodes()))
}

async fn operations(State(admin): State<Arc<Admin>>, RawQuery(query): RawQuery) -> Result<Response, Problem> {
    parameters(query.as_deref(), &[])?;
    // Update the history with the current policy decisions and pending group operations.
    admin.ask_policies().await;
    admin.picture().await;
    Ok(document(&json!({ "operations": admin.history().entries() })))
}

async fn lookup(State(admin): State<Arc<Admin>>, RawQuery(query): RawQuery) -> Result<Response, Problem> {
    let mut parameters = parameters(query.as_deref(), &["key"])?;
    let (_, key) = parameters.pop().ok_or_else(|| malformed("the parameter `key` is missing"))?;
    let key = Key::new(key).map_err(|error| malformed(error.to_string()))?;
    Ok(document(&admin.picture().await.lookup(&key)))
}

async fn group(
    State(admin): State<Arc<Admin>>,
    Path(id): Path<String>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    parameters(query.as_deref(), &[])?;
    let group = group_id(&id)?;
    let detail = admin.picture().await.group_detail(group).ok_or_else(|| unknown_group(group))?;
    Ok(document(&detail))
}

/// Decodes the query parameters. Rejects duplicates and names that are not in `allowed`.
pub(crate) fn parameters<'q>(query: Option<&'q str>, allowed: &[&str]) -> Result<Vec<(&'q str, Vec<u8>)>, Problem> {
    let mut found: Vec<(&str, Vec<u8>)> = Vec::new();
    for pair in query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        if !allowed.contains(&name) {
            let known = if allowed.is_empty() { "none".into() } else { allowed.join(", ") };
            return Err(malformed(format!("unknown parameter `{name}`; allowed parameters: {known}")));
        }
        if found.iter().any(|(known, _)| *known == name) {
            return Err(malformed(format!("the parameter `{name}` is given twice")));
        }
        found.push((name, decoded(value)?));
    }
    Ok(found)
}

/// Percent-decodes a parameter value. `+` is decoded as a space, as in HTML forms.
fn decoded(value: &str) -> Result<Vec<u8>, Problem> {
    let wrong = || malformed("`%` must be followed by two hexadecimal digits");
    let mut bytes = Vec::with_capacity(value.len());
    let mut rest = value.bytes();
    while let Some(byte) = rest.next() {
        bytes.push(match byte {
            b'+' => b' ',
            b'%' => {
                let mut digit = || rest.next().and_then(|digit| char::from(digit).to_digit(16)).ok_or_else(wrong);
                let value = digit()? * 16 + digit()?;
                u8::try_from(value).map_err(|_| wrong())?
            }
            byte => byte,
        });
    }
    Ok(bytes)
}

pub(crate) fn group_id(text: &str) -> Result<GroupId, Problem> {
    hexadecimal(text).map(GroupId).ok_or_else(|| malformed("a group ID must have 1 to 16 hexadecimal digits"))
}

pub(crate) fn node_id(text: &str) -> Result<NodeId, Problem> {
    hexadecimal(text).map(NodeId).ok_or_else(|| malformed("a node ID must have 1 to 16 hexadecimal digits"))
}

/// Parses a hexadecimal ID. Unlike `u64::from_str_radix`, this rejects a leading `+`.
fn hexadecimal(text: &str) -> Option<u64> {
    let digits = (1..=16).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    if digits { u64::from_str_radix(text, 16).ok() } else { None }
}

pub(crate) fn malformed(detail: impl Into<std::borrow::Cow<'static, str>>) -> Problem {
    Problem::new(Kind::Malformed, detail)
}

/// Builds a 409 error for an operation that may succeed later.
pub(crate) fn conflict_for_now(detail: impl Into<std::borrow::Cow<'static, str>>) -> Problem {
    Problem::new(Kind::Conflict, detail).with_outcome(WriteOutcome::NotApplied)
}

/// Builds a 409 error for an operation that should not be retried.
pub(crate) fn conflict(detail: impl Into<std::borrow::Cow<'static, str>>) -> Problem {
    Problem { retryable: false, ..conflict_for_now(detail) }
}

pub(crate) fn unknown_group(group: GroupId) -> Problem {
    Problem::new(Kind::NotFound, format!("unknown group {group}"))
}
