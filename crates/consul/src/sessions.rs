//! The routes under `/v1/session`. A Consul session is a native session with a description that is bound to it.

use crate::blocking::Target;
use crate::input;
use crate::layout;
use crate::plan::Terms;
use crate::reply::{self, Answer};
use crate::routes::{Call, check_default};
use bytes::Bytes;
use http::StatusCode;
use scatter_api::adapter::{RequestKind, malformed};
use scatter_api::{RangeRequest, SessionAction, SessionReply, SessionRequest};
use scatter_auth::{Authorized, Permission};
use scatter_protocol::attributes::{Lifetime, OnEnd};
use scatter_protocol::scan::{Rows, Scan};
use scatter_protocol::session::{MAX_TTL, MIN_TTL, SessionId};
use scatter_protocol::txn::Action;
use scatter_protocol::types::Version;
use scatter_service::http::{RequestBody, SMALL_REQUEST_BYTES};
use scatter_service::{Kind, Problem};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::Duration;

/// The node of all sessions. All servers report this name, because a client may use any of them.
pub(crate) const NODE_NAME: &str = "scatter";

const DEFAULT_LOCK_DELAY: Duration = Duration::from_secs(15);
const MAX_LOCK_DELAY_MS: u64 = 60_000;

/// The body of `create`.
#[derive(Default, Deserialize)]
struct Creation {
    name: Option<String>,
    node: Option<String>,
    ttl: Option<String>,
    behavior: Option<String>,
    lockdelay: Option<Value>,
    checks: Option<Vec<String>>,
    nodechecks: Option<Vec<String>>,
    servicechecks: Option<Vec<IgnoredAny>>,
    namespace: Option<String>,
}

/// The stored properties of a session.
#[derive(Serialize, Deserialize)]
pub(crate) struct Description {
    owner: Vec<u8>,
    name: String,
    ttl: String,
    deletes: bool,
    lock_delay_ns: u64,
    #[serde(skip)]
    index: u64,
}

impl Creation {
    /// Returns the description and the native TTL. Clients rely on a session lasting twice its TTL.
    fn check(self, owner: Vec<u8>) -> Result<(Description, Duration), Problem> {
        check_default(self.namespace)?;
        if self.node.is_some_and(|node| !node.is_empty() && node != NODE_NAME) {
            return Err(malformed(format!("the only `Node` is `{NODE_NAME}`")));
        }
        let mut checks = self.checks.iter().chain(&self.nodechecks).flatten();
        if checks.any(|check| check != "serfHealth") || self.servicechecks.is_some_and(|checks| !checks.is_empty()) {
            return Err(malformed("a session cannot depend on health checks, because Scatter runs none"));
        }
        let ttl = self.ttl.unwrap_or_default();
        let lifetime = if ttl.is_empty() { Duration::ZERO } else { input::duration(&ttl, "TTL")? };
        if !(MIN_TTL / 2..=MAX_TTL).contains(&lifetime) {
            return Err(malformed("a session needs a `TTL` of 1s to 24h, because nothing else detects a dead owner"));
        }
        let deletes = match self.behavior.as_deref() {
            None | Some("" | "release") => false,
            Some("delete") => true,
            Some(_) => return Err(malformed("`Behavior` must be `release` or `delete`")),
        };
        let delay = match self.lockdelay.as_ref().map(|delay| (delay.as_u64(), delay.as_str())) {
            None => DEFAULT_LOCK_DELAY,
            Some((Some(seconds @ ..1000), _)) => Duration::from_secs(seconds),
            Some((Some(nanos), _)) => Duration::from_nanos(nanos),
            Some((None, text)) => input::duration(text.unwrap_or_default(), "LockDelay")?,
        };
        let (name, lock_delay_ns) = (self.name.unwrap_or_default(), delay.as_nanos() as u64);
        Ok((Description { owner, name, ttl, deletes, lock_delay_ns, index: 0 }, MAX_TTL.min(2 * lifetime)))
    }
}

impl Description {
    fn parse(value: &[u8], version: Version) -> Option<Self> {
        Some(Self { index: version.0, ..serde_json::from_slice(value).ok()? })
    }

    /// A delay of 1 ms counts as none. Clients send it in place of zero, and a marker would last 250 ms longer.
    pub(crate) fn terms(&self) -> Terms {
        let delay_ms = Some(self.lock_delay_ns.div_ceil(1_000_000).min(MAX_LOCK_DELAY_MS)).filter(|ms| *ms > 1);
        Terms { on_end: if self.deletes { OnEnd::Delete } else { OnEnd::Keep }, delay_ms }
    }

    fn render(&self, id: SessionId) -> Value {
        json!({
            "ID": layout::uuid(id), "Name": self.name, "Node": NODE_NAME, "TTL": self.ttl,
            "Behavior": if self.deletes { "delete" } else { "release" }, "LockDelay": self.lock_delay_ns,
            "NodeChecks": [], "ServiceChecks": null, "CreateIndex": self.index, "ModifyIndex": self.index,
        })
    }
}

/// Parses the ID of `renew` or `info`. Clients expect text that is no UUID to name an unknown session.
fn id_in_path(text: &str) -> Result<SessionId, Problem> {
    const NEVER_CREATED: SessionId = SessionId { nonce: 0, created: Version(0) };
    layout::session_id(text).or_else(|problem| if text.is_empty() { Err(problem) } else { Ok(NEVER_CREATED) })
}

impl Call<'_> {
    fn owner(&self) -> Vec<u8> {
        self.caller.isolated_session_owner()
    }

    fn authorize_session(&self, action: SessionAction) -> Result<Authorized<SessionRequest>, Problem> {
        let owner = self.caller.isolated_session_owner().into();
        Ok(self.caller.authorize(SessionRequest { action, owner, deadline: self.deadline })?)
    }

    /// Runs a native operation. Returns false if the user has no such session.
    async fn try_session(&self, action: SessionAction) -> Result<bool, Problem> {
        self.finds_session(self.authorize_session(action)?).await
    }

    async fn finds_session(&self, request: Authorized<SessionRequest>) -> Result<bool, Problem> {
        match self.host.session(self.prioritized(request)).await {
            Err(problem) if problem.kind == Kind::SessionNotFound => Ok(false),
            reply => reply.map(|_| true),
        }
    }

    async fn any_description(&self, id: SessionId) -> Result<Option<Description>, Problem> {
        let entry = self.read(&self.caller.authorize(Permission::AnyWrite)?, &layout::description(id)).await?;
        let bound = entry.filter(|entry| entry.session == Some(id));
        Ok(bound.and_then(|entry| Description::parse(&entry.value?, entry.modified?)))
    }

    /// Returns the terms of any user's session, if it is alive.
    pub(crate) async fn terms_of_holder(&self, id: SessionId) -> Result<Option<Terms>, Problem> {
        let Some(description) = self.any_description(id).await? else { return Ok(None) };
        let (own, terms) = (self.authorize_session(SessionAction::Inspect(id))?, description.terms());
        let request = own.derive(SessionRequest { owner: description.owner.into(), ..SessionRequest::clone(&own) });
        Ok(self.finds_session(request).await?.then_some(terms))
    }

    /// Reads a description, and rejects that of another user.
    async fn description(&self, id: SessionId) -> Result<Option<Description>, Problem> {
        let description = self.any_description(id).await?;
        if description.as_ref().is_some_and(|description| description.owner != self.owner()) {
            return Err(self.caller.forbid("the session belongs to another user").into());
        }
        Ok(description)
    }

    /// Returns the description of a session that has not ended. The description alone can outlast the session.
    pub(crate) async fn live_session(&self, id: SessionId) -> Result<Option<Description>, Problem> {
        let Some(description) = self.description(id).await? else { return Ok(None) };
        Ok(self.try_session(SessionAction::Inspect(id)).await?.then_some(description))
    }

    pub(crate) async fn create_session(&mut self, body: RequestBody) -> Answer {
        self.caller.precheck(Permission::AnyWrite)?;
        let (text, _) = self.upload(body, SMALL_REQUEST_BYTES, None).await?;
        let _permit = self.caller.acquire_permit()?;
        let creation = if text.is_empty() { Creation::default() } else { input::json(text)? };
        let (description, ttl) = creation.check(self.owner())?;
        let request = self.authorize_session(SessionAction::Create { ttl })?;
        let SessionReply::Alive { id, .. } = self.host.session(request.clone()).await? else {
            return Err(Problem::new(Kind::Internal, "the new session has no ID"));
        };
        let lifetime = Lifetime::Bound { session: id, permit: Version(0), on_end: OnEnd::Delete };
        let put = Action::ExtendedPut { value: json!(description).to_string().into(), meta: Bytes::new(), lifetime };
        if let Err(problem) = self.transact(&request, Vec::new(), vec![(layout::description(id), put)]).await {
            // If this fails too, the session expires unused.
            drop(self.try_session(SessionAction::End(id)).await);
            return Err(Problem::new(Kind::Unavailable, format!("cannot store the session: {}", problem.detail)));
        }
        Ok(reply::json(json!({ "ID": layout::uuid(id) }).to_string()))
    }

    /// Renews first, so that an outage of the description's group ends no session. Takes no in-flight permit.
    pub(crate) async fn renew_session(&mut self, id: &str) -> Answer {
        (self.kind, self.is_urgent) = (RequestKind::KeepAlive, true);
        let id = id_in_path(id)?;
        let is_alive = self.try_session(SessionAction::KeepAlive(id)).await?;
        match self.description(id).await? {
            Some(description) if is_alive => Ok(reply::json(json!([description.render(id)]).to_string())),
            _ => Err(Problem::new(Kind::SessionNotFound, "the session has ended or never existed")),
        }
    }

    pub(crate) async fn destroy_session(&self, id: &str) -> Answer {
        let (id, _permit) = (layout::session_id(id)?, self.caller.acquire_permit()?);
        if !self.try_session(SessionAction::End(id)).await? {
            // Another user's session looks absent, but is still alive.
            self.description(id).await?;
        }
        Ok(reply::json("true"))
    }

    pub(crate) async fn describe_session(&mut self, id: &str) -> Answer {
        let id = id_in_path(id)?;
        let scan = Scan::key(&layout::description(id));
        let ready = self.block(Target::Range(&scan), Permission::AnyWrite).await?;
        let request = RangeRequest { scan, keys_only: true, deadline: self.deadline };
        let index = self.host.range_index(ready.grant.derive(request), &self.caller).await?;
        let found = Value::from_iter(self.live_session(id).await?.map(|description| description.render(id)));
        Ok(reply::indexed(reply::json(found.to_string()), ready.index(index)))
    }

    /// Lists the user's own sessions, with the permissions of the native listing.
    pub(crate) async fn list_sessions(&mut self, node: &str) -> Answer {
        self.authorize_session(SessionAction::List { from: None, limit: 1 })?;
        let (scan, owner) = (layout::descriptions(), self.owner());
        let ready = self.block(Target::Range(&scan), Permission::AnyWrite).await?;
        let append = |body: &mut Vec<u8>, rows: &Rows| {
            let own = rows.with_attributes().filter_map(|(row, attributes)| {
                let (description, id) = (Description::parse(row.value?, row.version)?, attributes.session()?);
                (description.owner == owner && node == NODE_NAME).then(|| description.render(id))
            });
            own.for_each(|session| reply::push(body, &session));
            None
        };
        let render = || async {
            let (body, index) = Box::pin(self.pages(&scan, false, &ready, &append)).await?;
            self.respond(StatusCode::OK, if body.is_empty() { b"[]".into() } else { body }, index)
        };
        self.with_memory(render).await
    }
}
