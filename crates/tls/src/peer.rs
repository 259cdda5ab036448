//! The names of programs, and the other end of a connection.

use crate::certificate::Summary;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;

/// One of Scatter's programs, as a certificate names it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Program {
    /// It votes and holds data.
    Node,
    /// It reads and writes keys.
    Gateway,
    /// It sees the ring and gives orders.
    Admin,
}

impl Program {
    /// All programs, the mightiest first.
    pub const ALL: [Self; 3] = [Self::Node, Self::Gateway, Self::Admin];

    /// The first label of its name.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Gateway => "gateway",
            Self::Admin => "admin",
        }
    }

    /// Its DNS name in a cluster. No public authority signs such a name.
    #[must_use]
    pub fn name(self, cluster: &str) -> String {
        format!("{}.{}.scatter.internal", self.label(), cluster.to_ascii_lowercase())
    }

    /// The program of this cluster that a certificate names.
    pub(crate) fn of(certificate: &CertificateDer<'_>, cluster: &str) -> Option<Self> {
        let parsed = ParsedCertificate::try_from(certificate).ok()?;
        let has = |name: ServerName<'_>| rustls::client::verify_server_name(&parsed, &name).is_ok();
        Self::ALL.into_iter().find(|program| ServerName::try_from(program.name(cluster)).is_ok_and(has))
    }
}

/// Checks that a cluster's name can stand in a certificate.
pub(crate) fn check_cluster(cluster: &str) -> Result<(), String> {
    let is_plain = cluster.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if is_plain && ServerName::try_from(Program::Node.name(cluster)).is_ok() {
        return Ok(());
    }
    Err("in a certificate a cluster's name is a DNS label: 1 to 63 letters, digits and inner hyphens".to_owned())
}

/// The holder of a certificate that was verified.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    /// The program of this cluster that it is. Nobody is one on the HTTP port.
    pub program: Option<Program>,
    /// Its DNS names, URIs and addresses.
    pub names: Vec<String>,
}

impl Peer {
    pub(crate) fn of(certificate: &CertificateDer<'_>, cluster: Option<&str>) -> Self {
        let names = Summary::of(certificate).map(|summary| summary.names).unwrap_or_default();
        Self { program: cluster.and_then(|cluster| Program::of(certificate, cluster)), names }
    }
}
