//! Authorization: checks each request against the user's roles and limits.

use crate::audit::Source;
use crate::auth::{Auth, Credential};
use crate::limits::{Account, BandwidthMeter, RequestPermit};
use crate::permission::{AdminOperation, Keys, Permission, RequiresPermissions};
use crate::prefixes::Prefixes;
use crate::rejection::{Rejection, RejectionKind};
use crate::role::Pattern;
use crate::settings::Mode;
use crate::time;
use crate::token;
use crate::user::{ANYONE, User, session_owner};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

/// The maximum interval between expiry checks for a stream or long poll, in case the wall clock is adjusted.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The size of the keys in an audit line above which a write continues in another line.
const MAX_AUDITED_KEY_BYTES: usize = 8 << 10;

/// An authorized request. Each one stems from [`Caller::authorize`], and the request inside is immutable.
#[derive(Clone, Debug)]
pub struct Authorized<T> {
    request: T,
    flow: u32,
    is_job: bool,
}

impl<T> Authorized<T> {
    /// Returns the request for execution.
    pub fn into_inner(self) -> T {
        self.request
    }

    /// Authorizes a step that the server takes to execute this request. Nothing is checked, so the caller must ensure
    /// that the step reveals and changes no more than this request may.
    pub const fn derive<S>(&self, step: S) -> Authorized<S> {
        Authorized { request: step, flow: self.flow, is_job: self.is_job }
    }

    /// Moves the request to its sender's second flow, where it does not wait behind the sender's other requests.
    #[must_use]
    pub fn in_second_flow(self) -> Self {
        Self { flow: !self.flow, ..self }
    }

    /// Sets whether the request is part of a job, whose large writes yield to other requests.
    #[must_use]
    pub fn in_job(self, is_job: bool) -> Self {
        Self { is_job, ..self }
    }

    /// Returns true if the request is part of a job.
    pub const fn is_job(&self) -> bool {
        self.is_job
    }

    /// Returns the [`Caller::flow`] of the request's sender.
    pub const fn flow(&self) -> u32 {
        self.flow
    }
}

impl<T> std::ops::Deref for Authorized<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.request
    }
}

/// The sender of a request, with its permissions under one version of the auth file. Clones are cheap.
#[derive(Clone)]
pub struct Caller(pub(crate) Arc<CallerInner>);

pub(crate) struct CallerInner {
    pub(crate) auth: Auth,
    pub(crate) credential: Credential,
    pub(crate) address: Option<IpAddr>,
    /// The value of `Auth::generation` when this caller was authenticated. That counter increases whenever the auth
    /// file or a JWT issuer's keys change.
    pub(crate) generation: u64,
    pub(crate) user: User,
    pub(crate) account: Option<Arc<Account>>,
    /// True if rejections are enforced. In `observe` mode they are only logged.
    pub(crate) is_enforced: bool,
    pub(crate) prefixes: Arc<Prefixes>,
    pub(crate) flow: OnceLock<u32>,
}

fn short_hash(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(token::hash(bytes).first_chunk().copied().unwrap_or_default())
}

impl std::fmt::Debug for Caller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Caller").field(&self.name()).finish()
    }
}

impl Caller {
    /// Returns the user name, as it appears in the audit log.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.user.name
    }

    /// Returns the IP address from which the client connected.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        self.0.address
    }

    /// Checks that the user has every permission that `request` requires.
    pub fn authorize<T: RequiresPermissions>(&self, request: T) -> Result<Authorized<T>, Rejection> {
        // Skip the check if authentication is off, because some requests must be decoded to list their permissions.
        if !matches!(self.0.credential, Credential::NotRequired) {
            request
                .check_permissions(|permission| self.check_permission(permission))
                .or_else(|rejection| self.reject(rejection))?;
        }
        Ok(Authorized { request, flow: self.flow(), is_job: false })
    }

    /// Checks a permission ahead of [`Caller::authorize`], to avoid reading the body of a request that will be
    /// rejected.
    pub fn precheck(&self, permission: Permission<'_>) -> Result<(), Rejection> {
        if self.0.is_enforced { self.authorize(permission).map(drop) } else { Ok(()) }
    }

    /// Returns true if a request with this permission would be allowed. Nothing is counted or audited.
    #[must_use]
    pub fn may(&self, permission: Permission<'_>) -> bool {
        matches!(self.0.credential, Credential::NotRequired) || !self.0.is_enforced || self.0.user.may(permission)
    }

    fn check_permission(&self, permission: Permission<'_>) -> Result<(), Rejection> {
        if self.0.user.may(permission) {
            return Ok(());
        }
        if let Permission::Write(key) = permission
            && self.0.is_enforced
            && self.0.user.is_authenticated
            && self.0.prefixes.is_audited(key)
        {
            self.audit_write(&[key], &json!({ "outcome": "refused", "reason": "forbidden", "version": null }));
        }
        Err(self.0.user.rejection(permission))
    }

    /// Returns true if the user may list the sessions of all users. Unlike [`Self::may`], this needs the permission in
    /// `observe` mode too.
    #[must_use]
    pub fn manages_sessions(&self) -> bool {
        self.0.user.may(Permission::Sessions)
    }

    /// Returns true if requests that are limited to the user's own sessions extend to those of others. This changes the
    /// effect of requests that are allowed anyway, so a role must grant it, and authentication must not be off.
    #[must_use]
    pub fn reaches_all_sessions(&self) -> bool {
        self.manages_sessions() && !matches!(self.0.credential, Credential::NotRequired)
    }

    /// Returns the label of the user's team in metrics, and the address of an anonymous client.
    #[must_use]
    pub fn team(&self) -> (&str, Option<IpAddr>) {
        (self.0.user.team(), self.identity().1)
    }

    /// Returns the `[prefix]` entries of the auth file. They apply to every client, in every mode.
    #[must_use]
    pub fn prefixes(&self) -> &Prefixes {
        &self.0.prefixes
    }

    /// Counts a write that the quota of `prefix` has refused.
    pub fn count_storage_refusal(&self, prefix: &str) {
        self.0.auth.counters().count_storage_refusal(self.0.user.team(), prefix);
    }

    fn source(&self) -> Source<'_> {
        Source { caller: self.name(), team: self.0.user.team(), from: self.0.address }
    }

    fn record_rejection(&self, event: &str, rejection: &Rejection) {
        self.0.auth.record_rejection(event, self.source(), rejection);
        if self.0.account.is_some() {
            self.0.auth.counters().count_rejection(self.0.user.team(), rejection.kind);
        }
    }

    /// Counts and audits a refusal that no role can lift. It also applies in `observe` mode.
    #[must_use]
    pub fn forbid(&self, text: &str) -> Rejection {
        let rejection =
            Rejection { kind: RejectionKind::Forbidden, text: text.to_owned(), retry_after: None, limiter: None };
        self.record_rejection("refused", &rejection);
        rejection
    }

    /// Counts and audits a rejection. Returns `Ok` in `observe` mode.
    pub(crate) fn reject(&self, rejection: Rejection) -> Result<(), Rejection> {
        let is_enforced = self.0.is_enforced;
        self.record_rejection(if is_enforced { "refused" } else { "would_refuse" }, &rejection);
        if is_enforced { Err(rejection) } else { Ok(()) }
    }

    /// Counts a request against the user's rate limits and acquires an in-flight permit.
    ///
    /// Set `skip_permit` for long polls, which have their own limits, and for uploads, which acquire the permit later.
    pub fn admit(&self, skip_permit: bool) -> Result<Option<RequestPermit>, Rejection> {
        let Some(account) = &self.0.account else { return Ok(None) };
        let permit = || (!skip_permit).then(|| account.acquire_request(false)).transpose();
        account.admit().and_then(|()| permit()).or_else(|rejection| self.reject(rejection).map(|()| None))
    }

    /// Waits until the user's rate limits allow a further step of an admitted request, and counts that step.
    pub async fn await_admission(&self) {
        let Some(account) = &self.0.account else { return };
        while let Some(wait) = account.admit().err().filter(|_| self.0.is_enforced).and_then(|it| it.retry_after) {
            tokio::time::sleep(wait).await;
        }
    }

    /// Counts a keep-alive against a separate `requests_per_second`, so that other requests end no session or cut.
    pub fn admit_keep_alive(&self) -> Result<(), Rejection> {
        let Some(account) = &self.0.account else { return Ok(()) };
        account.admit_keep_alive().or_else(|rejection| self.reject(rejection))
    }

    /// Returns the name of an authenticated user, or `None` for an anonymous client and if authentication is off.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        Some(self.name()).filter(|name| self.0.user.is_authenticated && *name != ANYONE)
    }

    /// Returns the tenant of a user with a JWT, which is empty if the JWT matches no entry. Tokens with one subject and
    /// different tenants share neither sessions nor a [fingerprint](Self::fingerprint).
    #[must_use]
    pub fn tenant(&self) -> Option<&str> {
        self.0.user.tenant.as_deref()
    }

    /// Returns a cryptographic hash of the user and tenant, or `None` if authentication is off. Anonymous clients count
    /// as one user.
    #[must_use]
    pub fn fingerprint(&self) -> Option<u64> {
        if matches!(self.0.credential, Credential::NotRequired) {
            return None;
        }
        let (user, tenant) = (self.user().unwrap_or_default(), self.tenant().unwrap_or_default());
        Some(short_hash(&[&(user.len() as u64).to_be_bytes()[..], user.as_bytes(), tenant.as_bytes()].concat()))
    }

    /// Returns the fingerprint of a user that this client acts for. No other client can obtain the same result.
    #[must_use]
    pub fn fingerprint_of(&self, user: u64) -> u64 {
        short_hash([self.fingerprint().unwrap_or_default(), user].map(u64::to_be_bytes).as_flattened())
    }

    /// Returns a hash of [`Self::identity`] that, unlike [`Self::flow`], is the same at all servers.
    #[must_use]
    pub fn account_id(&self) -> u64 {
        let (name, address) = self.identity();
        short_hash(format!("{} {name}", address.map(|address| address.to_string()).unwrap_or_default()).as_bytes())
    }

    /// Returns the owner of this client's sessions: the [user](Self::user), or no bytes without one. A long name is
    /// replaced by its hash.
    #[must_use]
    pub fn session_owner(&self) -> Vec<u8> {
        session_owner(self.user().unwrap_or_default())
    }

    /// Like [`Self::session_owner`], but [`ANYONE`] for a client with [`Self::anonymous_ranges`]. This suits a server
    /// that binds keys of its own to the client's sessions, which a check of those ranges would reject.
    #[must_use]
    pub fn isolated_session_owner(&self) -> Vec<u8> {
        self.anonymous_ranges().map_or_else(|| self.session_owner(), |_| ANYONE.into())
    }

    /// Returns the sorted key ranges that an anonymous client may write. Returns `None` for an authenticated user, and
    /// for a client that may write all keys.
    #[must_use]
    pub fn anonymous_ranges(&self) -> Option<Vec<(Vec<u8>, Vec<u8>)>> {
        if self.user().is_none() { self.writable_ranges() } else { None }
    }

    /// Returns the sorted key ranges that the client may write, or `None` if it may write all keys.
    #[must_use]
    pub fn writable_ranges(&self) -> Option<Vec<(Vec<u8>, Vec<u8>)>> {
        (!self.may(Permission::WriteRange(Keys::All))).then(|| {
            let mut ranges = Vec::from_iter(self.0.user.roles.iter().flat_map(|role| &role.write).map(Pattern::range));
            ranges.sort_unstable();
            ranges
        })
    }

    /// Counts further operations of an admitted request against `requests_per_second`. Only later requests can be
    /// rejected as a result, so a transaction may have more operations than the limit allows in one second.
    pub fn charge_requests(&self, count: usize) {
        if let Some(account) = &self.0.account {
            account.charge_requests(count as u64);
        }
    }

    /// Acquires the in-flight permit for an upload, once its body has arrived.
    pub fn acquire_permit(&self) -> Result<Option<RequestPermit>, Rejection> {
        self.acquire_permit_for(false)
    }

    /// Like [`Self::acquire_permit`], but a request that releases a lock or ends a session may use a reserve.
    pub fn acquire_permit_for(&self, is_release: bool) -> Result<Option<RequestPermit>, Rejection> {
        self.0
            .account
            .as_ref()
            .map(|account| account.acquire_request(is_release))
            .transpose()
            .or_else(|rejection| self.reject(rejection).map(|()| None))
    }

    /// Returns the key that identifies this client when resources are divided fairly between clients. An authenticated
    /// user is identified by name and tenant, or by the prefix that its claims give. Any other client is identified by
    /// name and IP address.
    #[must_use]
    pub fn identity(&self) -> (&str, Option<IpAddr>) {
        let user = &self.0.user;
        (user.fair_name.as_deref().unwrap_or(user.account_name()), self.0.address.filter(|_| self.user().is_none()))
    }

    /// Returns a hash of [`Self::identity`]. Admission control shares a busy cluster equally between these flows.
    #[must_use]
    pub fn flow(&self) -> u32 {
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        *self.0.flow.get_or_init(|| HASHER.hash_one(self.identity()) as u32)
    }

    /// Waits until the user is back within the bandwidth limit. Streams call this between pages.
    pub async fn throttle(&self) {
        if let Some(throttle_delay) = self.throttle_delay() {
            tokio::time::sleep(throttle_delay).await;
        }
    }

    /// Returns the time until the user is back within the bandwidth limit, or `None` if the user is within it.
    #[must_use]
    pub fn throttle_delay(&self) -> Option<Duration> {
        self.0.account.as_ref().filter(|_| self.0.is_enforced)?.throttle_delay()
    }

    /// Returns the user's bandwidth meter, if the user has a bandwidth limit.
    #[must_use]
    pub fn meter(&self) -> Option<BandwidthMeter> {
        self.0.account.as_ref()?.meter()
    }

    /// Returns true if the auth file and issuer keys are unchanged and the credential has not expired.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.0.generation == self.0.auth.generation()
            && self.0.user.expires_at.is_none_or(|expires_at| time::now() < expires_at)
    }

    /// Returns the caller with up-to-date permissions, authenticating again if necessary.
    #[must_use]
    pub fn refreshed(&self) -> Self {
        if self.is_current() { self.clone() } else { self.0.auth.caller(self.0.credential.clone(), self.0.address) }
    }

    /// Like [`Self::refreshed`], but waits while JWT verification is rate-limited: the token may still be valid.
    pub async fn renewed(&self) -> Self {
        loop {
            let renewed = self.refreshed();
            let throttled = renewed.0.user.error.as_ref().filter(|error| error.kind == RejectionKind::Quota);
            let Some(wait) = throttled.and_then(|error| error.retry_after) else { return renewed };
            tokio::time::sleep(wait).await;
        }
    }

    /// Waits until the user loses the permission, and returns the error. Streams and long polls use this to end early.
    pub async fn permission_lost(&self, permission: Permission<'_>) -> Rejection {
        let (mut caller, mut changes) = (self.clone(), self.0.auth.changes());
        loop {
            caller = caller.renewed().await;
            if let Err(rejection) = caller.precheck(permission) {
                return rejection;
            }
            let left =
                caller.0.user.expires_at.map(|expires_at| Duration::from_secs(expires_at.saturating_sub(time::now())));
            tokio::select! {
                _ = changes.changed() => {}
                () = tokio::time::sleep(left.unwrap_or_default().min(EXPIRY_CHECK_INTERVAL)), if left.is_some() => {}
            }
        }
    }

    /// Writes an audit line with the user's name, team and address.
    pub fn audit(&self, event: &str, fields: Value) {
        self.0.auth.audit().record_of(self.source(), event, fields);
    }

    /// Audits a write of `keys`, with the members of the JSON object `fields`. Many keys take several lines.
    ///
    /// A client can cause refusals without a permission and at no cost, so only a few per minute are logged.
    pub fn audit_write(&self, mut keys: &[&[u8]], fields: &Value) {
        let is_refused = fields["outcome"] == "refused";
        while !keys.is_empty() {
            let (mut texts, mut encoded, mut bytes) = (Vec::new(), Vec::new(), 0);
            while bytes < MAX_AUDITED_KEY_BYTES
                && let Some(key) = keys.split_off_first()
            {
                bytes += key.len();
                match str::from_utf8(key) {
                    Ok(text) => texts.push(text),
                    Err(_) => encoded.push(STANDARD.encode(key)),
                }
            }
            if is_refused && !self.0.auth.audit().admit_refused_write(self.source()) {
                return;
            }
            let mut line = fields.clone();
            line["keys"] = texts.into();
            if !encoded.is_empty() {
                line["keys_base64"] = encoded.into();
            }
            self.audit("write", line);
        }
    }

    /// Returns the response body for `GET /v1/auth`.
    #[must_use]
    pub fn describe(&self) -> Value {
        let CallerInner { auth, user, .. } = &*self.0;
        let passes = |permission| auth.mode() == Mode::Observe || user.may(permission);
        let orders = AdminOperation::ALL.into_iter().filter(|operation| passes(Permission::AdminOperation(*operation)));
        json!({
            "mode": auth.mode(),
            "name": user.name,
            "roles": user.roles.iter().map(|role| &role.name).collect::<Vec<_>>(),
            "orders": orders.map(AdminOperation::name).collect::<Vec<_>>(),
            "prefixes": user.describe_patterns(),
            "sessions": self.manages_sessions(),
            "until": user.expires_at.map(time::format_rfc3339),
            "file": auth.file().map(|(hash, since)| json!({ "sha256": hash, "since": time::format_rfc3339(since) })),
        })
    }
}
