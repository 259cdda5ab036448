//! The certificates and tokens of a local cluster.

use super::cluster_dir::ClusterDir;
use crate::credentials::ServerCredentials;
use crate::error::Failure;
use scatter_auth::{starter, token};
use scatter_tls::issue::{self, Authority};
use std::ffi::OsString;
use std::path::PathBuf;

const CLUSTER: &str = "scatter";

pub(super) fn security_dir(dir: &ClusterDir) -> PathBuf {
    dir.path("security")
}

/// Returns true if an earlier run has secured the cluster.
pub(super) fn was_secured(dir: &ClusterDir) -> bool {
    security_dir(dir).exists()
}

/// Creates the certificates and tokens, unless they exist from an earlier run.
pub(super) fn prepare(data: &ClusterDir) -> Result<(), Failure> {
    let dir = security_dir(data);
    if !dir.join(issue::AUTHORITY).exists() {
        let cluster = std::env::var("SCATTER_CLUSTER__NAME").unwrap_or_else(|_| CLUSTER.to_owned());
        Authority::create(&dir, &cluster)?.sign_programs(&cluster, &issue::LOCAL_HOSTS.map(str::to_owned))?;
    }
    if !dir.join(starter::FILE).exists() {
        starter::create(&dir, token::DEFAULT_LIFETIME_DAYS)?;
    }
    Ok(())
}

/// Returns the credentials of a user of the initial auth file.
pub(super) fn credentials(data: &ClusterDir, user: &str) -> ServerCredentials {
    let dir = security_dir(data);
    let token = std::fs::read_to_string(dir.join(format!("{user}.token"))).ok().map(|token| token.trim().to_owned());
    ServerCredentials { token, authority: Some(dir.join(issue::AUTHORITY)), ..ServerCredentials::default() }
}

/// Returns the settings that enable TLS and authentication for `node`, `gateway` or `admin`.
pub(super) fn settings(data: &ClusterDir, program: &str) -> Vec<(&'static str, OsString)> {
    let file = |name: &str| security_dir(data).join(name).into_os_string();
    vec![
        ("tls.peers", "require".into()),
        ("tls.http", "require".into()),
        ("tls.certificate", file(&format!("{program}.pem"))),
        ("tls.key", file(&format!("{program}.key"))),
        ("tls.authority", file(issue::AUTHORITY)),
        ("tls.revoked", file(issue::REVOKED)),
        ("auth.mode", "on".into()),
        ("auth.file", file(starter::FILE)),
    ]
}
