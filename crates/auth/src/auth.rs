//! Authentication: holds the active auth file and resolves credentials to a [`Caller`].

use crate::audit::{Audit, Source};
use crate::caller::{Caller, CallerInner};
use crate::counters::Counters;
use crate::issuer::Issuer;
use crate::jwt::Verifier;
use crate::limits::{Accounts, ConnectionPermit};
use crate::policy::Policy;
use crate::prefixes::Prefixes;
use crate::rejection::{Rejection, RejectionKind};
use crate::role::Role;
use crate::settings::{AuthSettings, Mode};
use crate::time;
use crate::token;
use crate::user::{ANYONE, User};
use arc_swap::ArcSwap;
use constant_time_eq::constant_time_eq;
use parking_lot::Mutex;
use scatter_tls::{FileError, Peer, Program};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The maximum size of an `Authorization` header.
const MAX_HEADER_BYTES: usize = 16 << 10;

/// A shared handle to a program's authentication state. By default authentication is off.
#[derive(Clone)]
pub struct Auth(Arc<Inner>);

struct Inner {
    settings: AuthSettings,
    active: ArcSwap<ActivePolicy>,
    /// A counter that is incremented whenever the auth file or a JWT issuer's public keys change.
    generation: AtomicU64,
    changes: watch::Sender<()>,
    verifier: Verifier,
    /// True if, at some point since startup, this process had the public keys of every configured JWT issuer.
    had_all_keys: AtomicBool,
    /// The most recently interned `Authorization` header.
    last_header: Mutex<Option<Weak<[u8]>>>,
    accounts: Accounts,
    audit: Audit,
    rejections: [AtomicU64; RejectionKind::ALL.len()],
}

#[derive(Default)]
struct ActivePolicy {
    policy: Policy,
    /// The Unix time in seconds at which the file was loaded, or `None` without a file.
    since: Option<u64>,
    issuers: Vec<Arc<Issuer>>,
}

/// The `Authorization` headers of a request.
#[derive(Clone, Copy)]
pub enum Credentials<'a> {
    /// No header.
    None,
    /// The value of the only header.
    One(&'a [u8]),
    /// More than one header, which is invalid.
    Several,
}

/// The credential that a client presented, kept so that the client can be authenticated again.
#[derive(Clone)]
pub(crate) enum Credential {
    /// No credential is required: authentication is off, or this is a plaintext connection to the peer port.
    NotRequired,
    /// An `Authorization` header. It takes precedence over a client certificate, which may belong to a proxy.
    Header(Arc<[u8]>),
    SeveralHeaders,
    /// The names in a client certificate on the HTTP port. Empty if the client sent no certificate.
    Names(Vec<String>),
    /// A client certificate on the peer port.
    Peer(Peer),
}

impl Default for Auth {
    fn default() -> Self {
        Self::new(&AuthSettings::default(), Audit::default())
    }
}

impl std::fmt::Debug for Auth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Auth").field(&self.0.settings).finish()
    }
}

impl Auth {
    fn new(settings: &AuthSettings, audit: Audit) -> Self {
        Self(Arc::new(Inner {
            settings: settings.clone(),
            active: ArcSwap::default(),
            generation: 0.into(),
            changes: watch::Sender::default(),
            verifier: Verifier::new(),
            had_all_keys: false.into(),
            last_header: Mutex::default(),
            accounts: Accounts::new(settings.maximum_in_flight),
            audit,
            rejections: Default::default(),
        }))
    }

    /// Loads the auth file, if configured, and opens the audit log. JWTs can be verified only after
    /// [`Auth::fetch_keys`].
    pub fn load(settings: &AuthSettings) -> Result<Self, FileError> {
        let auth = Self::new(settings, Audit::open(&settings.audit_file)?);
        auth.reload()?;
        Ok(auth)
    }

    /// Reloads the auth file. Returns true if it changed. On error the previous version stays active.
    pub fn reload(&self) -> Result<bool, FileError> {
        if self.0.settings.file.as_os_str().is_empty() {
            return Ok(false);
        }
        let (policy, before) = (Policy::read(Some("auth.file"), &self.0.settings.file)?, self.0.active.load());
        if self.mode() != Mode::Off {
            policy.require_users(Some("auth.file"), &self.0.settings.file)?;
        }
        if policy.hash == before.policy.hash {
            return Ok(false);
        }
        let issuers = policy.issuers.iter().map(|(name, config)| {
            let same = before.issuers.iter().find(|known| known.name == *name && known.config == *config);
            same.cloned().unwrap_or_else(|| Arc::new(Issuer::new(name, config, &before.issuers)))
        });
        let issuers = issuers.collect();
        self.0.active.store(Arc::new(ActivePolicy { policy, since: Some(time::now()), issuers }));
        self.changed();
        Ok(true)
    }

    /// Fetches the keys of all issuers that are due for a refresh. Call this once a second from a single task.
    pub async fn fetch_keys(&self) {
        let active = self.0.active.load_full();
        let mut fetches = JoinSet::new();
        for issuer in active.issuers.iter().filter(|issuer| self.mode() != Mode::Off && issuer.is_due()) {
            let (auth, issuer) = (self.clone(), issuer.clone());
            fetches.spawn(async move {
                if issuer.refresh().await {
                    auth.changed();
                }
            });
        }
        while fetches.join_next().await.is_some() {}
        self.0.had_all_keys.fetch_or(active.issuers.iter().all(|issuer| issuer.has_keys()), Ordering::Relaxed);
    }

    /// The readiness check for JWT issuers. It fails from startup until the public keys of every issuer have been
    /// fetched. A gateway that restarts during an issuer's outage therefore stays unready, which stops a rolling
    /// restart before it replaces the gateways that still have the keys. Once the check has passed, it ignores issuers
    /// that are added to the auth file, because a new issuer would make all gateways unready at once.
    pub fn issuers_ready(&self) -> Result<(), String> {
        if self.mode() != Mode::On || self.0.had_all_keys.load(Ordering::Relaxed) {
            return Ok(());
        }
        match self.0.active.load().issuers.iter().find(|issuer| !issuer.has_keys()) {
            Some(issuer) => Err(issuer.unavailable().text),
            None => Ok(()),
        }
    }

    fn changed(&self) {
        self.0.generation.fetch_add(1, Ordering::Release);
        self.0.changes.send_replace(());
    }

    pub(crate) fn generation(&self) -> u64 {
        self.0.generation.load(Ordering::Acquire)
    }

    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.0.changes.subscribe()
    }

    /// Returns the authentication mode of the HTTP port.
    #[must_use]
    pub fn mode(&self) -> Mode {
        self.0.settings.mode
    }

    /// Returns the hash of the active auth file and the Unix time in seconds at which it was loaded.
    #[must_use]
    pub fn file(&self) -> Option<(String, u64)> {
        let active = self.0.active.load();
        Some((active.policy.hash(), active.since?))
    }

    /// See [`Policy::earliest_token_expiry`].
    #[must_use]
    pub fn earliest_token_expiry(&self) -> Option<u64> {
        self.0.active.load().policy.earliest_token_expiry()
    }

    /// Returns an error message for each JWT issuer whose last key fetch failed. Also reports a Kubernetes issuer whose
    /// published keys lack the key that signed this pod's own token.
    #[must_use]
    pub fn issuer_errors(&self) -> Vec<String> {
        self.0.active.load().issuers.iter().filter_map(|issuer| issuer.error()).collect()
    }

    /// Returns the audit log.
    #[must_use]
    pub fn audit(&self) -> &Audit {
        &self.0.audit
    }

    /// Returns the number of HTTP requests and transaction steps of each user.
    #[must_use]
    pub fn requests_by_user(&self) -> Vec<(String, u64)> {
        self.counters().requests_by_user()
    }

    /// Like [`Self::requests_by_user`], by team: the first prefix that a user owns, or else the user's name.
    #[must_use]
    pub fn requests_by_team(&self) -> Vec<(String, u64)> {
        self.counters().requests_by_team()
    }

    /// Returns the number of refused HTTP requests for each team and reason.
    #[must_use]
    pub fn refusals_by_team(&self) -> Vec<(String, &'static str, u64)> {
        self.counters().refusals()
    }

    pub(crate) fn counters(&self) -> &Counters {
        &self.0.accounts.counters
    }

    /// Returns the `[prefix]` entries of the active auth file. They apply in every mode.
    #[must_use]
    pub fn prefixes(&self) -> Arc<Prefixes> {
        self.0.active.load().policy.prefixes.clone()
    }

    /// Returns the number of rejections of `kind`, including those that `observe` mode let through.
    #[must_use]
    pub fn rejections(&self, kind: RejectionKind) -> u64 {
        self.0.rejections[kind as usize].load(Ordering::Relaxed)
    }

    pub(crate) fn record_rejection(&self, event: &str, source: Source<'_>, rejection: &Rejection) {
        self.0.rejections[rejection.kind as usize].fetch_add(1, Ordering::Relaxed);
        self.0.audit.record_rejection(event, source, rejection);
    }

    /// Counts and audits a connection that was rejected before its first request.
    pub fn record_rejected_connection(&self, address: Option<IpAddr>, why: &str) {
        let source = Source { caller: "(connection)", team: "(unknown)", from: address };
        self.record_rejection("refused", source, &Rejection::unauthenticated(why));
    }

    /// Records in the audit log that a token was sent insecurely. The audit line names the user to whom the token
    /// belongs.
    pub fn record_exposed_token(&self, credentials: Credentials<'_>, address: Option<IpAddr>, how: &str) {
        if let Credentials::One(header) = credentials {
            let user = self.authenticate_header(header, address, &self.0.active.load()).unwrap_or_else(User::unknown);
            let source = Source { caller: &format!("{} (exposed)", user.name), team: user.team(), from: address };
            self.record_rejection("exposed", source, &Rejection::unauthenticated(how));
        }
    }

    /// Creates the authentication state for a new HTTP connection.
    #[must_use]
    pub fn connection(&self, peer: Option<&Peer>, address: Option<IpAddr>) -> ConnectionAuth {
        let names = peer.map(|peer| peer.names.clone()).unwrap_or_default();
        ConnectionAuth { auth: self.clone(), names, address, last: None, count_connection: None }
    }

    /// Authenticates a connection to the peer port, regardless of `auth.mode`. A plaintext connection gets all
    /// permissions. The only way to block such connections is to require TLS with the `tls.peers` setting.
    #[must_use]
    pub fn peer(&self, peer: Option<&Peer>, address: Option<IpAddr>) -> Caller {
        self.caller(peer.cloned().map_or(Credential::NotRequired, Credential::Peer), address)
    }

    pub(crate) fn caller(&self, credential: Credential, address: Option<IpAddr>) -> Caller {
        // Read the generation before the permissions. In the opposite order, a concurrent reload could pair the old
        // permissions with the new generation, and they would be treated as current.
        let (generation, active) = (self.generation(), self.0.active.load());
        let policy = &active.policy;
        let user = match &credential {
            Credential::NotRequired => Ok(User::with_role(ANYONE, Role::everything())),
            Credential::Header(header) => self.authenticate_header(header, address, &active),
            Credential::SeveralHeaders => Err(Rejection::unauthenticated("the header `Authorization` is given twice")),
            Credential::Names(names) => Ok(match policy.by_names(names) {
                Some(entry) => User::from_entries(&entry.name, &[entry], policy.anyone()),
                None => User::from_entries(ANYONE, &[], policy.anyone()),
            }),
            Credential::Peer(peer) => match (policy.by_names(&peer.names), peer.program) {
                (Some(entry), _) => Ok(User::from_entries(&entry.name, &[entry], policy.anyone())),
                (None, Some(program)) => Ok(User::with_role(program.label(), Role::for_program(program))),
                (None, None) => Err(Rejection::unauthenticated(format!(
                    "the certificate of {} matches no program of this cluster and no user in the auth file",
                    peer.names.first().map_or("an unnamed peer", String::as_str)
                ))),
            },
        };
        let is_node = matches!(&credential, Credential::Peer(peer) if peer.program == Some(Program::Node));
        let user = User { is_node, ..user.unwrap_or_else(User::unknown) };
        let is_http = !matches!(credential, Credential::NotRequired | Credential::Peer(_));
        let account = (is_http && user.error.is_none()).then(|| match address.filter(|_| !user.is_authenticated) {
            // Give each anonymous client address its own usage account. All anonymous clients act as the user `anyone`,
            // so with a shared account, one client could exhaust the limits for all of them.
            Some(address) => self.0.accounts.account(&format!("{ANYONE} at {address}"), user.team(), user.limits),
            None => self.0.accounts.account(user.account_name(), user.team(), user.limits),
        });
        let (user, account) = match account.transpose() {
            Ok(account) => (user, account),
            Err(rejection) => (User { name: user.name, ..User::unknown(rejection) }, None),
        };
        let is_enforced = !is_http || self.mode() == Mode::On;
        Caller(Arc::new(CallerInner {
            auth: self.clone(),
            credential,
            address,
            generation,
            user,
            account,
            is_enforced,
            prefixes: policy.prefixes.clone(),
            flow: Default::default(),
        }))
    }

    /// Interns an `Authorization` header, so that a client's connections share one copy. Each request's header is
    /// compared with the stored copy, and a single shared copy stays in the CPU cache.
    fn intern_header(&self, header: &[u8]) -> Arc<[u8]> {
        let header = &header[..header.len().min(MAX_HEADER_BYTES + 1)];
        let mut last = self.0.last_header.lock();
        let same = last.as_ref().and_then(Weak::upgrade).filter(|last| constant_time_eq(last, header));
        let kept = same.unwrap_or_else(|| header.into());
        *last = Some(Arc::downgrade(&kept));
        kept
    }

    fn authenticate_header(
        &self,
        header: &[u8],
        address: Option<IpAddr>,
        active: &ActivePolicy,
    ) -> Result<User, Rejection> {
        let policy = &active.policy;
        let token = bearer(header)
            .ok_or_else(|| Rejection::unauthenticated("the header `Authorization` is not `Bearer TOKEN`"))?;
        let (user, expires_at) = if token.iter().filter(|byte| **byte == b'.').count() == 2 {
            let jwt = self.0.verifier.verify(token, address, &active.issuers)?;
            let entries = policy.by_claims(&jwt.issuer.name, &jwt.claims);
            let user = User::from_entries(&format!("{}:{}", jwt.issuer.name, jwt.subject), &entries, policy.anyone());
            (user.with_claims(&jwt.claims, &entries), jwt.expires_at)
        } else {
            let known = policy.tokens.get(&token::hash(token)).filter(|_| token.len() >= token::MIN_LENGTH);
            let (entry, expires_at) = known.ok_or_else(|| Rejection::unauthenticated("the token is not known"))?;
            (User::from_entries(&entry.name, &[entry], policy.anyone()), *expires_at)
        };
        if time::now() >= expires_at {
            return Err(Rejection::unauthenticated(format!(
                "the token of {} expired at {}",
                user.name,
                time::format_rfc3339(expires_at)
            )));
        }
        Ok(User { expires_at: Some(expires_at), ..user })
    }
}

fn bearer(header: &[u8]) -> Option<&[u8]> {
    let (scheme, token) = header.split_at_checked("Bearer ".len()).filter(|_| header.len() <= MAX_HEADER_BYTES)?;
    let token = token.trim_ascii();
    (scheme.eq_ignore_ascii_case(b"Bearer ") && token.iter().all(u8::is_ascii_graphic)).then_some(token)
}

/// The authentication state of one HTTP connection. It caches the user of the most recent request, and counts the
/// connection against that user's connection limit. The user can change between requests, for example behind a proxy.
pub struct ConnectionAuth {
    auth: Auth,
    names: Vec<String>,
    address: Option<IpAddr>,
    last: Option<Caller>,
    count_connection: Option<ConnectionPermit>,
}

impl ConnectionAuth {
    /// Returns the client's IP address.
    #[must_use]
    pub const fn address(&self) -> Option<IpAddr> {
        self.address
    }

    /// Authenticates a request. Reuses the cached result if the credentials are unchanged and still valid.
    pub fn caller(&mut self, credentials: Credentials<'_>) -> Caller {
        let is_same = |last: &&Caller| match (&last.0.credential, credentials) {
            (Credential::NotRequired, _) | (Credential::Names(_), Credentials::None) => {
                last.0.user.error.is_none() && last.is_current()
            }
            (Credential::Header(known), Credentials::One(header)) => {
                let is_equal = constant_time_eq(known, header);
                is_equal && last.0.user.error.is_none() && last.is_current()
            }
            _ => false,
        };
        if let Some(last) = self.last.as_ref().filter(is_same) {
            return last.clone();
        }
        let credential = match credentials {
            _ if self.auth.mode() == Mode::Off => Credential::NotRequired,
            Credentials::None => Credential::Names(self.names.clone()),
            Credentials::One(header) => Credential::Header(self.auth.intern_header(header)),
            Credentials::Several => Credential::SeveralHeaders,
        };
        self.last.insert(self.auth.caller(credential, self.address)).clone()
    }

    /// Counts this connection against the user's connection limit. On error the connection must be closed.
    pub fn count_connection(&mut self, caller: &Caller) -> Result<(), Rejection> {
        let Some(account) = &caller.0.account else { return Ok(()) };
        if !self.count_connection.as_ref().is_some_and(|permit| permit.belongs_to(account)) {
            self.count_connection = None;
            self.count_connection =
                account.acquire_connection().map(Some).or_else(|rejection| caller.reject(rejection).map(|()| None))?;
        }
        Ok(())
    }
}
