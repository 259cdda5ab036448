//! Keeps apart the sessions of tenants whose JWTs have the same subject, and who therefore share an owner.
//!
//! A session's note names its tenant. The owner does not, because a server of an earlier release would then report the
//! session as ended. A session without a tenant serves each tenant of its owner that may write all its bindings.

use crate::backend::{Backend, Failure, Reason, SessionAction, SessionReply, SessionRequest};
use bytes::Bytes;
use quick_cache::sync::Cache;
use scatter_auth::{Caller, Permission};
use scatter_protocol::session::{Lookup, MAX_NOTE_BYTES, SessionId};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Instant;

/// The maximum number of sessions whose tenant is remembered. The tenant of another session is looked up again.
const MAX_CACHED: usize = 65_536;

/// The range of the keys in which the Consul port describes its sessions. The server binds them, not the user.
const DESCRIPTIONS: (&str, &str) = ("consul-sessions/", "consul-sessions0");

/// Returns the note of a new session: the JSON object `description` with the tenant, or only the tenant as a string if
/// there is no description or no room for it.
#[must_use]
pub fn session_note(caller: &Caller, description: Option<Value>) -> Bytes {
    let tenant = caller.tenant().filter(|tenant| !tenant.is_empty());
    let described = description.map(|mut description| {
        if let Some(tenant) = tenant {
            description["tenant"] = tenant.into();
        }
        description.to_string()
    });
    let note = described.filter(|note| note.len() <= MAX_NOTE_BYTES).or_else(|| Some(json!(tenant?).to_string()));
    note.unwrap_or_default().into()
}

/// Returns the tenant in a parsed note.
pub(super) fn tenant_of(note: &Value) -> Option<&str> {
    note.as_str().or(note["tenant"].as_str())
}

/// The sessions of a backend. Clones share their cache.
#[derive(Clone)]
pub(crate) struct Sessions<B> {
    pub(super) backend: B,
    /// The tenant of each session, which never changes. It is empty if the session has none.
    tenants: Arc<Cache<SessionId, Arc<str>>>,
}

impl<B: Backend> Sessions<B> {
    pub(crate) fn new(backend: B) -> Self {
        Self { backend, tenants: Arc::new(Cache::new(MAX_CACHED)) }
    }

    /// Returns those of `ids` that another tenant has created. The backend checks the owner.
    pub(crate) async fn of_other_tenants(
        &self,
        caller: &Caller,
        ids: &[SessionId],
        deadline: Instant,
    ) -> Result<Vec<SessionId>, Failure> {
        let Some(own) = caller.tenant() else { return Ok(Vec::new()) };
        let grant = caller.authorize(Permission::Public).map_err(|_| unexpected())?.in_second_flow();
        let ask = |action| {
            let request = SessionRequest { action, owner: caller.session_owner().into(), deadline };
            Box::pin(self.backend.session(grant.derive(request)))
        };
        let (mut known, mut missing) = (Vec::new(), Vec::new());
        for &id in ids {
            match self.tenants.get(&id) {
                Some(tenant) => known.push((id, tenant)),
                None => missing.push(id),
            }
        }
        if !missing.is_empty() {
            let SessionReply::LookedUp(lookups) = ask(SessionAction::LookUp(missing.clone())).await? else {
                return Err(unexpected());
            };
            for (id, lookup) in missing.into_iter().zip(lookups) {
                match lookup {
                    Lookup::Found { details, .. } => {
                        let note = serde_json::from_slice(&details.note).unwrap_or_default();
                        let tenant = Arc::<str>::from(tenant_of(&note).unwrap_or_default());
                        self.tenants.insert(id, tenant.clone());
                        known.push((id, tenant));
                    }
                    Lookup::Unknown => known.push((id, Arc::default())),
                    Lookup::Absent => {}
                }
            }
        }
        let mut foreign = Vec::new();
        for (id, tenant) in known {
            let is_own = if *tenant == *own || !tenant.is_empty() {
                *tenant == *own
            } else if let Some(ranges) = usable_ranges(caller) {
                match ask(SessionAction::Check(id, ranges)).await {
                    Err(failure) if failure.reason == Reason::SessionNotFound => true,
                    reply => matches!(reply?, SessionReply::Checked(true)),
                }
            } else {
                true
            };
            foreign.extend((!is_own).then_some(id));
        }
        Ok(foreign)
    }

    /// Fails as for an absent session if another tenant has created `id`.
    pub(super) async fn check_tenant(&self, caller: &Caller, id: SessionId, deadline: Instant) -> Result<(), Failure> {
        if caller.tenant().is_none() || Box::pin(self.of_other_tenants(caller, &[id], deadline)).await?.is_empty() {
            return Ok(());
        }
        Err(Failure::rejected(Reason::SessionNotFound, "the session has ended or does not exist"))
    }
}

/// Returns the sorted ranges in which the caller's own sessions can have bindings, or `None` for all keys.
fn usable_ranges(caller: &Caller) -> Option<Vec<(Bytes, Bytes)>> {
    let writable = caller.writable_ranges()?.into_iter().map(|(start, end)| (start.into(), end.into()));
    let mut ranges = Vec::from_iter(writable.chain([(DESCRIPTIONS.0.into(), DESCRIPTIONS.1.into())]));
    ranges.sort_unstable();
    Some(ranges)
}

pub(super) fn unexpected() -> Failure {
    Failure::rejected(Reason::Internal, "a request about sessions got an unexpected reply")
}
