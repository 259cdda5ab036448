//! Identifies the remote end of a connection from the names in its certificate.

use crate::certificate::Summary;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;

/// The kind of Scatter program that a certificate identifies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Program {
    /// A node, which takes part in consensus and stores data.
    Node,
    /// A gateway, which reads and writes keys.
    Gateway,
    /// The admin program, which reads the cluster's status and runs admin operations.
    Admin,
}

impl Program {
    /// All programs, most privileged first.
    pub const ALL: [Self; 3] = [Self::Node, Self::Gateway, Self::Admin];

    /// Returns the first label of the program's DNS name.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Gateway => "gateway",
            Self::Admin => "admin",
        }
    }

    /// Returns the DNS name that identifies the program in `cluster`. The name ends in `.internal`, so no public CA
    /// issues a certificate for it.
    #[must_use]
    pub fn name(self, cluster: &str) -> String {
        format!("{}.{}.scatter.internal", self.label(), cluster.to_ascii_lowercase())
    }

    /// Returns the kind of program (node, gateway or admin) that the certificate's DNS names identify in `cluster`, if
    /// any.
    pub(crate) fn from_certificate(certificate: &CertificateDer<'_>, cluster: &str) -> Option<Self> {
        let parsed = ParsedCertificate::try_from(certificate).ok()?;
        let has = |name: ServerName<'_>| rustls::client::verify_server_name(&parsed, &name).is_ok();
        Self::ALL.into_iter().find(|program| ServerName::try_from(program.name(cluster)).is_ok_and(has))
    }
}

/// Checks that the cluster name is a valid DNS label, as certificates require.
pub(crate) fn check_cluster(cluster: &str) -> Result<(), String> {
    let is_plain = cluster.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if is_plain && ServerName::try_from(Program::Node.name(cluster)).is_ok() {
        return Ok(());
    }
    Err("with TLS, the cluster name must be a DNS label: 1 to 63 letters, digits and inner hyphens".to_owned())
}

/// The identity in a verified certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    /// The kind of program (node, gateway or admin) that the certificate identifies in this cluster. Always `None` on
    /// the HTTP port.
    pub program: Option<Program>,
    /// The certificate's DNS names, URIs and IP addresses.
    pub names: Vec<String>,
}

impl Peer {
    pub(crate) fn from_certificate(certificate: &CertificateDer<'_>, cluster: Option<&str>) -> Self {
        let names = Summary::from_der(certificate).map(|summary| summary.names).unwrap_or_default();
        Self { program: cluster.and_then(|cluster| Program::from_certificate(certificate, cluster)), names }
    }
}
