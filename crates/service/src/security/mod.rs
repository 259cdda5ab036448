//! Loads a program's TLS and authentication files, reloads them periodically, and reports security problems.

mod metrics;
mod modes;
mod problems;
mod report;

pub use modes::{ModeSetting, UnsetModes};
pub use problems::SECURITY_PROBLEM_KINDS;
pub use report::{RequestTotals, ServerReport, TeamCounts, host_name};

use crate::http::Readiness;
use crate::{Address, InvalidSetting};
use parking_lot::Mutex;
use scatter_auth::{Auth, AuthSettings};
use scatter_tls::{FileError, Tls, TlsSettings};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The interval between reloads. Changes are detected by comparing contents, because file events and modification times
/// are unreliable for mounted secrets.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// The interval between checks for JWT issuers whose keys are due for a refresh.
const ISSUER_POLL_INTERVAL: Duration = Duration::from_secs(1);
const AUDIT_SUMMARY_INTERVAL: Duration = Duration::from_secs(60);

/// The settings that [`SecurityContext::start`] needs.
#[derive(Clone, Copy, Debug)]
pub struct SecuritySettings<'a> {
    /// The section `[tls]`.
    pub tls: &'a TlsSettings,
    /// The section `[auth]`.
    pub auth: &'a AuthSettings,
    /// The modes that are set, if only to `"off"`.
    pub explicit_modes: &'a [ModeSetting],
    /// The setting `cluster.name`.
    pub cluster: &'a str,
    /// The setting `http.listen`.
    pub http: &'a Address,
    /// The address of an [adapter](crate::http::Adapter), which is protected like `http`.
    pub adapter: Option<&'a Address>,
    /// The setting `peer.listen`, which only nodes have.
    pub peer: Option<&'a Address>,
}

impl SecuritySettings<'_> {
    /// Validates the settings without reading any file. Call this from [`crate::Settings::check`].
    pub fn check(self) -> Result<(), InvalidSetting> {
        self.tls
            .check(self.cluster)
            .and_then(|()| self.auth.check())
            .map_err(|(key, problem)| InvalidSetting { key, problem })
    }
}

/// A shared handle to a program's TLS and authentication state. By default both are off.
#[derive(Clone, Default, Debug)]
pub struct SecurityContext(Arc<Inner>);

#[derive(Default, Debug)]
struct Inner {
    tls: Tls,
    auth: Auth,
    /// The HTTP and peer listen addresses, in that order. An entry is `None` if its address is a loopback address,
    /// which other hosts cannot reach.
    public_addresses: [Option<Address>; 2],
    /// The errors from the last reload of the TLS files and the auth file, in that order.
    reload_errors: Mutex<[Option<FileError>; 2]>,
}

impl SecurityContext {
    /// Loads the TLS and auth files, logs security problems, and starts reloading periodically and on SIGHUP.
    ///
    /// Call this before listening: it fails with [`UnsetModes`] if a port beyond loopback lacks a security mode. That
    /// error and a [`FileError`] make the program exit with code 2, like an invalid setting.
    pub async fn start(settings: SecuritySettings<'_>) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        settings.check_public_ports()?;
        let tls = Tls::load(settings.tls, settings.cluster, settings.peer.is_some())?;
        let public_addresses = settings.public_addresses();
        let guard =
            Self(Arc::new(Inner { tls, auth: Auth::load(settings.auth)?, public_addresses, ..Inner::default() }));
        guard.auth().fetch_keys().await;
        guard.warn_about_readable_keys();
        for problem in guard.problems() {
            tracing::warn!(kind = problem.kind, "{}", problem.text);
        }
        if guard.tls().certificates().is_empty() && guard.auth().file().is_none() {
            return Ok(guard);
        }
        guard.auth().audit().record("files_taken", guard.active_files());
        tokio::spawn(guard.clone().reload_loop(signal(SignalKind::hangup())?));
        let auth = guard.auth().clone();
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(ISSUER_POLL_INTERVAL).await;
                let before = auth.issuer_errors();
                auth.fetch_keys().await;
                for error in auth.issuer_errors().iter().filter(|error| !before.contains(error)) {
                    tracing::warn!(kind = problems::FILES_NOT_TAKEN, "{error}");
                }
            }
        });
        let auth = guard.auth().clone();
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(AUDIT_SUMMARY_INTERVAL).await;
                auth.audit().log_summary();
            }
        });
        Ok(guard)
    }

    /// Wraps `tls` and `auth` without starting background tasks, so their files are not reloaded automatically.
    #[must_use]
    pub fn from_parts(tls: Tls, auth: Auth) -> Self {
        Self(Arc::new(Inner { tls, auth, ..Inner::default() }))
    }

    /// Returns the TLS state.
    #[must_use]
    pub fn tls(&self) -> &Tls {
        &self.0.tls
    }

    /// Returns the authentication state.
    #[must_use]
    pub fn auth(&self) -> &Auth {
        &self.0.auth
    }

    /// Wraps a readiness check so that it also fails while the program's certificate is invalid or revoked.
    #[must_use]
    pub fn readiness(&self, inner: Readiness) -> Readiness {
        let tls = self.tls().clone();
        Arc::new(move || tls.unusable().map_or_else(|| inner(), |error| Err(format!("the certificate {error}"))))
    }

    /// Like [`SecurityContext::readiness`], but the check also fails until the signing keys of every JWT issuer have
    /// been fetched. Only gateways use this check. Nodes do not, because replication and repairs must continue while an
    /// issuer is unreachable.
    #[must_use]
    pub fn gateway_readiness(&self, inner: Readiness) -> Readiness {
        let auth = self.auth().clone();
        self.readiness(Arc::new(move || auth.issuers_ready().and_then(|()| inner())))
    }

    async fn reload_loop(self, mut hangups: Signal) {
        loop {
            tokio::select! {
                () = tokio::time::sleep(RELOAD_INTERVAL) => {}
                _ = hangups.recv() => {}
            }
            let guard = self.clone();
            // Ignore a panic in the task: the panic hook has already logged it.
            drop(tokio::task::spawn_blocking(move || guard.reload()).await);
        }
    }

    fn reload(&self) {
        let (tls, auth, audit) = (self.tls().reload(), self.auth().reload(), self.auth().audit());
        let closed = tls.clone().ok().flatten();
        let errors = [tls.err(), auth.clone().err()];
        let before = std::mem::replace(&mut *self.0.reload_errors.lock(), errors.clone());
        for error in errors.iter().filter(|error| !before.contains(error)).flatten() {
            tracing::warn!("reload failed, keeping the previous files: {error}");
            audit.record("files_not_taken", json!({ "fault": error.to_string() }));
        }
        if closed.is_some() || auth == Ok(true) {
            self.warn_about_readable_keys();
            let mut fields = self.active_files();
            fields["cut_off"] = closed.unwrap_or(0).into();
            audit.record("files_taken", fields);
        }
    }

    fn active_files(&self) -> serde_json::Value {
        let certificates =
            self.tls().certificates().into_iter().map(|(path, validity)| format!("{} {validity}", path.display()));
        let auth_file = self.auth().file().map(|(hash, _)| hash);
        json!({ "certificates": certificates.collect::<Vec<_>>(), "auth_file": auth_file })
    }

    fn warn_about_readable_keys(&self) {
        for path in self.tls().open_keys() {
            tracing::warn!("the private key {0} is world-readable; run chmod o-r {0}", path.display());
        }
    }
}
