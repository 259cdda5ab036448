//! The `[tls]` section.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// Which connections a port takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// Plain ones.
    #[default]
    Off,
    /// Both kinds.
    Allow,
    /// TLS alone.
    Require,
}

/// One of a program's ports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Port {
    /// For nodes, gateways and admin programs.
    Peer,
    /// For HTTP.
    Http,
}

/// The `[tls]` section. An empty path names no file.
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
    /// The mode of a port.
    #[must_use]
    pub const fn mode(&self, port: Port) -> Mode {
        match port {
            Port::Peer => self.peers,
            Port::Http => self.http,
        }
    }

    /// Checks that the modes have the files they need, without reading any. The error is a setting and its fault.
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
