//! The `[tls]` section.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The kinds of connection that a port accepts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// Plaintext only.
    #[default]
    #[serde(alias = "")]
    Off,
    /// Both plaintext and TLS.
    Allow,
    /// TLS only.
    Require,
}

/// One of a program's ports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Port {
    /// The port for the internal protocol, used by nodes, gateways and admin programs.
    Peer,
    /// The HTTP port.
    Http,
}

/// The `[tls]` section. An empty path means that the file is not configured.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs, reason = "the sample files explain each key")]
pub struct TlsSettings {
    pub peers: Mode,
    pub http: Mode,
    pub certificate: PathBuf,
    pub key: PathBuf,
    pub authority: PathBuf,
    pub revoked: PathBuf,
    pub http_certificate: PathBuf,
    pub http_key: PathBuf,
    pub http_clients: PathBuf,
}

impl TlsSettings {
    /// Returns the TLS mode of `port`.
    #[must_use]
    pub const fn mode(&self, port: Port) -> Mode {
        match port {
            Port::Peer => self.peers,
            Port::Http => self.http,
        }
    }

    /// Checks that all required paths are set, without reading any file. The error holds the setting's name and a
    /// message.
    pub fn check(&self, cluster: &str) -> Result<(), (&'static str, String)> {
        let is_set = |path: &PathBuf| !path.as_os_str().is_empty();
        let needs =
            |key, path, by: &str| if is_set(path) { Ok(()) } else { Err((key, format!("{by} needs this file"))) };
        if self.peers != Mode::Off {
            needs("tls.certificate", &self.certificate, "`tls.peers`")?;
            needs("tls.key", &self.key, "`tls.peers`")?;
            needs("tls.authority", &self.authority, "`tls.peers`")?;
            crate::peer::check_cluster(cluster).map_err(|problem| ("cluster.name", problem))?;
        }
        if is_set(&self.http_certificate) || is_set(&self.http_key) {
            needs("tls.http_key", &self.http_key, "`tls.http_certificate`")?;
            needs("tls.http_certificate", &self.http_certificate, "`tls.http_key`")?;
        } else if self.http != Mode::Off {
            needs("tls.certificate", &self.certificate, "`tls.http` without `tls.http_certificate`")?;
            needs("tls.key", &self.key, "`tls.http` without `tls.http_key`")?;
        }
        Ok(())
    }
}
