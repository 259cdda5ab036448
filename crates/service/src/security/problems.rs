//! Detects security problems. They appear in the log, `/v1/ring`, the admin page and `scatterctl doctor`.

use super::SecurityContext;
use scatter_status::SecurityProblem;
use scatter_tls::{Mode, Port};
use std::time::SystemTime;

const UNPROTECTED: &str = "unprotected";
const CERTIFICATE: &str = "certificate";
pub(super) const FILES_NOT_TAKEN: &str = "files_not_taken";

/// Every kind of [`SecurityProblem`].
pub const SECURITY_PROBLEM_KINDS: [&str; 3] = [UNPROTECTED, CERTIFICATE, FILES_NOT_TAKEN];

/// A certificate is due for renewal when less than this fraction of its lifetime remains.
const RENEWAL_THRESHOLD: f64 = 0.25;

impl SecurityContext {
    /// Returns the current security problems.
    #[must_use]
    pub fn problems(&self) -> Vec<SecurityProblem> {
        let mut problems = Vec::new();
        let mut add = |kind: &str, text| problems.push(SecurityProblem { kind: kind.to_owned(), text });
        if let Some(text) = self.unprotected() {
            add(UNPROTECTED, text);
        }
        let expiring = || {
            let mut all = self.tls().certificates().into_iter();
            let (path, validity) = all.find(|(_, validity)| validity.left(SystemTime::now()) < RENEWAL_THRESHOLD)?;
            Some(format!("{}: it is in the last quarter of its validity period, {validity}", path.display()))
        };
        if let Some(text) = self.tls().unusable().map(|error| error.to_string()).or_else(expiring) {
            add(CERTIFICATE, format!("the certificate {text}"));
        }
        for text in self.reload_errors() {
            add(FILES_NOT_TAKEN, text);
        }
        problems
    }

    pub(super) fn reload_errors(&self) -> Vec<String> {
        let files = self.0.reload_errors.lock().clone().into_iter().flatten();
        files
            .map(|error| format!("reload failed, keeping the previous files: {error}"))
            .chain(self.auth().issuer_errors())
            .collect()
    }

    /// Describes the non-loopback ports that lack TLS or authentication, and the settings that would protect them. The
    /// TLS mode `allow` and the authentication mode `observe` count as unprotected, because they do not enforce the
    /// protection.
    pub(super) fn unprotected(&self) -> Option<String> {
        let ([http, peer], tls) = (&self.0.public_addresses, self.tls());
        let (mut open, mut lines) = (Vec::new(), Vec::new());
        let plain = |port| match (tls.mode(port), tls.plain_connections(port)) {
            (Mode::Allow, 0) => " (no plaintext connections are open)".to_owned(),
            (Mode::Allow, count) => format!(" (open plaintext connections: {count})"),
            (Mode::Off | Mode::Require, _) => String::new(),
        };
        if let Some(peer) = peer.as_ref().filter(|_| tls.mode(Port::Peer) != Mode::Require) {
            open.push(format!("anyone who can reach {peer} bypasses authorization{}", plain(Port::Peer)));
            lines.push(r#"tls.peers = "require""#);
            lines.extend((tls.mode(Port::Peer) == Mode::Off).then_some(r#"tls.authority = "authority.pem""#));
        }
        if let Some(http) = http.as_ref().filter(|_| tls.mode(Port::Http) != Mode::Require) {
            open.push(format!("{http} accepts plain HTTP{}", plain(Port::Http)));
            lines.push(r#"tls.http = "require""#);
        }
        if !open.is_empty() && tls.certificates().is_empty() {
            lines.extend([r#"tls.certificate = "PROGRAM.pem""#, r#"tls.key = "PROGRAM.key""#]);
        }
        if let Some(http) = http.as_ref().filter(|_| self.auth().mode() != scatter_auth::Mode::On) {
            open.push(format!("{http} does not enforce authentication"));
            lines.push(r#"auth.mode = "on""#);
            lines.extend(self.auth().file().is_none().then_some(r#"auth.file = "auth.toml""#));
        }
        let hint = "docs/how-to/secure.md explains how to enable them on a running cluster";
        (!open.is_empty()).then(|| format!("{}. Missing settings: {}; {hint}", open.join("; "), lines.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::super::Inner;
    use super::*;
    use std::sync::Arc;

    #[test]
    fn unprotected_port_warning_lists_missing_settings() {
        assert_eq!(SecurityContext::default().problems(), []);
        let public_addresses = ["0.0.0.0:8080", "10.0.0.1:7000"].map(|address| address.parse().ok());
        let [problem] = &SecurityContext(Arc::new(Inner { public_addresses, ..Inner::default() })).problems()[..]
        else {
            panic!("expected one problem")
        };
        assert_eq!(problem.kind, UNPROTECTED);
        for key in ["tls.peers", "tls.http", "tls.certificate", "tls.key", "tls.authority", "auth.mode", "auth.file"] {
            assert!(problem.text.contains(&format!("{key} = \"")), "{key}: {}", problem.text);
        }
    }
}
