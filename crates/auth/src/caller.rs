//! The judge: a caller, and the requests that it is allowed.

use crate::auth::{Auth, Credential};
use crate::limits::{Account, Limits, Meter, Turn};
use crate::need::{Need, Needs, Order};
use crate::policy::{ANYONE, Entry};
use crate::refusal::{Refusal, RefusalKind};
use crate::role::Role;
use crate::settings::Mode;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// The longest that a stream or wait goes without a look at the clock, which may be set meanwhile.
const LOOK_EVERY: Duration = Duration::from_secs(60);

/// The holder of a credential, as the auth file has it.
#[derive(Default)]
pub(crate) struct Who {
    pub(crate) name: String,
    /// False without a good credential.
    pub(crate) is_named: bool,
    pub(crate) roles: Vec<Arc<Role>>,
    pub(crate) limits: Limits,
    /// The second at which its credential ends.
    pub(crate) until: Option<u64>,
    /// The fault of its credential. Such a caller does not count as `anyone`: it is to notice.
    pub(crate) fault: Option<Refusal>,
}

impl Who {
    pub(crate) fn of(name: &str, entries: &[&Entry], anyone: Option<&Arc<Entry>>) -> Self {
        let mut roles: Vec<Arc<Role>> = Vec::new();
        for role in entries.iter().copied().chain(anyone.map(|entry| &**entry)).flat_map(|entry| &entry.roles) {
            if !roles.iter().any(|known| Arc::ptr_eq(known, role)) {
                roles.push(role.clone());
            }
        }
        let limits = entries.iter().map(|entry| entry.limits).reduce(Limits::wider);
        let limits = limits.or(anyone.map(|entry| entry.limits)).unwrap_or_default();
        Self { name: name.to_owned(), is_named: name != ANYONE, roles, limits, until: None, fault: None }
    }

    pub(crate) fn with_role(name: &str, role: Role) -> Self {
        Self { name: name.to_owned(), is_named: true, roles: vec![Arc::new(role)], ..Self::default() }
    }

    pub(crate) fn unknown(fault: Refusal) -> Self {
        Self { name: "(unknown)".to_owned(), fault: Some(fault), ..Self::default() }
    }

    fn may(&self, need: Need<'_>) -> bool {
        match need {
            Need::Nothing => true,
            Need::Name => self.is_named,
            need => self.roles.iter().any(|role| role.allows(need)),
        }
    }

    /// It tells nothing but the request and the caller's own rules.
    pub(crate) fn refusal(&self, need: Need<'_>) -> Refusal {
        if let Some(fault) = &self.fault {
            return fault.clone();
        }
        if !self.is_named {
            return Refusal::unauthenticated(format!(
                "a caller without a name may not {need}; send `Authorization: Bearer TOKEN`"
            ));
        }
        let rules: Vec<String> = self.roles.iter().filter_map(|role| role.rule(need)).collect();
        let rules = if rules.is_empty() { "none of its roles allows the like".to_owned() } else { rules.join("; ") };
        Refusal {
            kind: RefusalKind::Forbidden,
            text: format!("{} may not {need}; {rules}", self.name),
            retry_after: None,
        }
    }
}

/// A request that its caller may make. [`Caller::allow`] alone makes one, and it cannot be changed.
#[derive(Clone, Debug)]
pub struct Allowed<T>(T);

impl<T> Allowed<T> {
    /// The request, to be carried out.
    pub fn into_inner(self) -> T {
        self.0
    }
}

impl<T> std::ops::Deref for Allowed<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

/// The sender of a request, as of one auth file. Clones are cheap.
#[derive(Clone)]
pub struct Caller(pub(crate) Arc<Identified>);

pub(crate) struct Identified {
    pub(crate) auth: Auth,
    pub(crate) credential: Credential,
    pub(crate) from: Option<IpAddr>,
    /// Of the file and the issuers' keys.
    pub(crate) generation: u64,
    pub(crate) who: Who,
    pub(crate) account: Option<Arc<Account>>,
    /// False while refusals are only observed.
    pub(crate) is_held_to_it: bool,
}

impl std::fmt::Debug for Caller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Caller").field(&self.name()).finish()
    }
}

impl Caller {
    /// Its name in the audit log.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.who.name
    }

    /// Judges a request.
    pub fn allow<T: Needs>(&self, request: T) -> Result<Allowed<T>, Refusal> {
        // Its role is `everything`, and some requests have to be decoded to tell their needs.
        if !matches!(self.0.credential, Credential::Unasked) {
            request.needs(|need| self.judge(need)).or_else(|refusal| self.refuse(refusal))?;
        }
        Ok(Allowed(request))
    }

    /// Refuses ahead of [`Caller::allow`], before a body is read for a request that will not pass.
    pub fn foresee(&self, need: Need<'_>) -> Result<(), Refusal> {
        if self.0.is_held_to_it { self.allow(need).map(drop) } else { Ok(()) }
    }

    fn judge(&self, need: Need<'_>) -> Result<(), Refusal> {
        if self.0.who.may(need) { Ok(()) } else { Err(self.0.who.refusal(need)) }
    }

    /// Counts and audits a refusal, and lets it pass where it is only observed.
    pub(crate) fn refuse(&self, refusal: Refusal) -> Result<(), Refusal> {
        let holds = self.0.is_held_to_it;
        self.0.auth.refused(if holds { "refused" } else { "would_refuse" }, self.name(), self.0.from, &refusal);
        if holds { Err(refusal) } else { Ok(()) }
    }

    /// Counts a request against its limits. One that waits for a key takes no turn: it has bounds of its own.
    pub fn admit(&self, waits: bool) -> Result<Option<Turn>, Refusal> {
        let Some(account) = &self.0.account else { return Ok(None) };
        let turn = || (!waits).then(|| account.turn()).transpose();
        account.admit().and_then(|()| turn()).or_else(|refusal| self.refuse(refusal).map(|()| None))
    }

    /// Takes the turn of an upload that was admitted without one, once its body has arrived.
    pub fn turn(&self) -> Result<Option<Turn>, Refusal> {
        self.0.account.as_ref().map(Account::turn).transpose().or_else(|refusal| self.refuse(refusal).map(|()| None))
    }

    /// Distinguishes clients for fair sharing: users by name, all others by address.
    #[must_use]
    pub fn identity(&self) -> (&str, Option<IpAddr>) {
        (self.name(), self.0.from.filter(|_| !self.0.who.is_named || self.name() == ANYONE))
    }

    /// Waits until it is no longer over its limit on bytes: between the pages of a stream.
    pub async fn pace(&self) {
        if let Some(debt) = self.0.account.as_ref().filter(|_| self.0.is_held_to_it).and_then(|account| account.debt())
        {
            tokio::time::sleep(debt).await;
        }
    }

    /// The meter of its bytes, if it has a limit on them.
    #[must_use]
    pub fn meter(&self) -> Option<Meter> {
        self.0.account.as_ref()?.meter()
    }

    /// Whether the file, the keys and its credential are as they were.
    pub(crate) fn is_current(&self) -> bool {
        self.0.generation == self.0.auth.generation() && self.0.who.until.is_none_or(|until| crate::now() < until)
    }

    /// The same caller as it stands at this moment.
    #[must_use]
    pub fn renewed(&self) -> Self {
        if self.is_current() { self.clone() } else { self.0.auth.caller(self.0.credential.clone(), self.0.from) }
    }

    /// Resolves once a request that was allowed is no longer: for streams and waits.
    pub async fn loses(&self, need: Need<'_>) -> Refusal {
        let (mut caller, mut changes) = (self.clone(), self.0.auth.changes());
        loop {
            let renewed = caller.renewed();
            // Its JWT could not be verified at the moment, which says nothing about it.
            let throttled = renewed.0.who.fault.as_ref().filter(|fault| fault.kind == RefusalKind::Quota);
            if let Some(wait) = throttled.and_then(|fault| fault.retry_after) {
                tokio::time::sleep(wait).await;
                continue;
            }
            caller = renewed;
            if let Err(refusal) = caller.foresee(need) {
                return refusal;
            }
            let left = caller.0.who.until.map(|until| Duration::from_secs(until.saturating_sub(crate::now())));
            tokio::select! {
                _ = changes.changed() => {}
                () = tokio::time::sleep(left.unwrap_or_default().min(LOOK_EVERY)), if left.is_some() => {}
            }
        }
    }

    /// Writes a line about it to the audit log, unless callers have no names.
    pub fn audit(&self, event: &str, mut facts: Value) {
        if self.0.auth.is_audited() {
            (facts["caller"], facts["from"]) = (self.name().into(), json!(self.0.from));
            self.0.auth.audit().tell(event, facts);
        }
    }

    /// The answer to `GET /v1/auth`.
    #[must_use]
    pub fn describe(&self) -> Value {
        let Identified { auth, who, .. } = &*self.0;
        let passes = |need| auth.mode() == Mode::Observe || who.may(need);
        let orders = Order::ALL.into_iter().filter(|order| passes(Need::Order(*order)));
        json!({
            "mode": auth.mode(),
            "name": who.name,
            "roles": who.roles.iter().map(|role| &role.name).collect::<Vec<_>>(),
            "orders": orders.map(Order::name).collect::<Vec<_>>(),
            "until": who.until.map(crate::moment),
            "file": auth.file().map(|(hash, since)| json!({ "sha256": hash, "since": crate::moment(since) })),
        })
    }
}
