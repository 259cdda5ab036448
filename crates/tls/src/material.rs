//! Validates the configured certificates, keys and revocation lists, and builds rustls configurations from them.

use crate::certificate::{Summary, Validity};
use crate::crypto::provider;
use crate::files::{File, FileError};
use crate::peer::Program;
use crate::revocation::Revocations;
use crate::settings::{Mode, TlsSettings};
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, ServerConfig};
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

/// The contents of the files that the enabled TLS modes need. The files are not read atomically as a set.
#[derive(Clone, PartialEq, Eq, Default)]
pub(crate) struct Files {
    /// The certificate, key and CA file for peer connections.
    peers: Option<[File; 3]>,
    /// The certificate and key for the HTTP port.
    http: Option<[File; 2]>,
    http_clients: Option<File>,
    revoked: Option<File>,
}

impl Files {
    pub(crate) fn read(settings: &TlsSettings) -> Result<Self, FileError> {
        let read = |setting, path: &Path| File::read(Some(setting), path);
        let if_named = |setting, path: &Path| (!path.as_os_str().is_empty()).then(|| read(setting, path)).transpose();
        let own =
            || Ok::<_, FileError>([read("tls.certificate", &settings.certificate)?, read("tls.key", &settings.key)?]);
        let mut files = Self::default();
        if settings.peers != Mode::Off {
            let [certificate, key] = own()?;
            files.peers = Some([certificate, key, read("tls.authority", &settings.authority)?]);
        }
        if settings.http != Mode::Off {
            files.http = Some(match if_named("tls.http_certificate", &settings.http_certificate)? {
                Some(certificate) => [certificate, read("tls.http_key", &settings.http_key)?],
                None => own()?,
            });
            files.http_clients = if_named("tls.http_clients", &settings.http_clients)?;
        }
        if files.peers.is_some() || files.http_clients.is_some() {
            files.revoked = if_named("tls.revoked", &settings.revoked)?;
        }
        Ok(files)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &File> {
        self.peers.iter().map(|files| &files[1]).chain(self.http.iter().map(|files| &files[1]))
    }
}

/// The role of the remote end of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Side {
    /// A node that this program connected to.
    Node,
    /// A client of the peer port.
    PeerClient,
    /// A client of the HTTP port.
    HttpClient,
}

impl Side {
    /// Returns the name of the setting whose roots verify the remote certificate.
    pub(crate) const fn roots(self) -> &'static str {
        match self {
            Self::Node | Self::PeerClient => "`tls.authority`",
            Self::HttpClient => "`tls.http_clients`",
        }
    }
}

/// A certificate that this program presents.
#[derive(Clone)]
pub(crate) struct OwnCertificate {
    pub(crate) file: File,
    pub(crate) validity: Validity,
    pub(crate) is_revoked: bool,
}

impl OwnCertificate {
    /// Builds the error for a certificate that is outside its validity period at `now`.
    pub(crate) fn out_of_date(&self, now: SystemTime) -> FileError {
        self.file.error(format!("it is {}; renew it, or correct the clock", self.validity.beside(now)))
    }
}

pub(crate) struct Peers {
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) client: Arc<ClientConfig>,
    pub(crate) node: ServerName<'static>,
    nodes: Arc<dyn ServerCertVerifier>,
    clients: Arc<dyn ClientCertVerifier>,
}

/// The rustls configurations and verifiers built from one set of files.
#[derive(Default)]
pub(crate) struct Material {
    pub(crate) files: Files,
    pub(crate) peers: Option<Peers>,
    pub(crate) http: Option<Arc<ServerConfig>>,
    http_clients: Option<Arc<dyn ClientCertVerifier>>,
    pub(crate) own: Vec<OwnCertificate>,
}

impl Material {
    /// Validates `files` and builds the configurations. A node's certificate must have the DNS name
    /// `node.CLUSTER.scatter.internal`. The caller must check the validity periods of the program's own certificates.
    pub(crate) fn new(files: Files, cluster: &str, is_node: bool) -> Result<Self, FileError> {
        let mut material = Self { files: files.clone(), ..Self::default() };
        let revoked = &files.revoked.as_ref().map(Revocations::read).transpose()?.unwrap_or_default();
        if let Some([certificate, key, authority]) = &files.peers {
            let (identity, mut own) = identity(certificate, key)?;
            if is_node && Program::from_certificate(&identity.cert[0], cluster) != Some(Program::Node) {
                return Err(certificate.error(format!(
                    "it lacks the DNS name {}; reissue it with that subjectAltName, or check `cluster.name`",
                    Program::Node.name(cluster)
                )));
            }
            let peers = peers(identity.clone(), authority, revoked, cluster)?;
            let at = SystemTime::now().min(own.validity.until).max(own.validity.from);
            let sides = [Side::PeerClient].into_iter().chain(is_node.then_some(Side::Node));
            material.peers = Some(peers);
            for side in sides {
                match material.verify(side, &identity.cert, at) {
                    Ok(()) => {}
                    Err(rustls::Error::InvalidCertificate(CertificateError::Revoked)) => own.is_revoked = true,
                    Err(error) => return Err(certificate.rejected(&error, &authority.path.display().to_string())),
                }
            }
            material.own.push(own);
        }
        if let Some([certificate, key]) = &files.http {
            let (identity, own) = identity(certificate, key)?;
            material.http_clients = files.http_clients.as_ref().map(|file| clients(file, revoked, true)).transpose()?;
            let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
            let verifier = material.http_clients.clone().unwrap_or_else(WebPkiClientVerifier::no_client_auth);
            let mut config = builder
                .expect("the provider has the default versions")
                .with_client_cert_verifier(verifier)
                .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
            config.alpn_protocols = vec![b"http/1.1".to_vec()];
            if material.http_clients.is_some() {
                forbid_resumption(&mut config);
            }
            material.http = Some(Arc::new(config));
            if material.own.iter().all(|known| known.file != own.file) {
                material.own.push(own);
            }
        }
        Ok(material)
    }

    /// Verifies a certificate chain as of the time `at`.
    pub(crate) fn verify(&self, side: Side, chain: &[CertificateDer<'_>], at: SystemTime) -> Result<(), rustls::Error> {
        let at = UnixTime::since_unix_epoch(at.duration_since(UNIX_EPOCH).unwrap_or_default());
        let (leaf, intermediates) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        match (side, &self.peers, &self.http_clients) {
            (Side::Node, Some(peers), _) => {
                peers.nodes.verify_server_cert(leaf, intermediates, &peers.node, &[], at).map(drop)
            }
            (Side::PeerClient, Some(Peers { clients, .. }), _) | (Side::HttpClient, _, Some(clients)) => {
                clients.verify_client_cert(leaf, intermediates, at).map(drop)
            }
            _ => Err(CertificateError::UnknownIssuer.into()),
        }
    }
}

fn identity(certificate: &File, key: &File) -> Result<(Arc<CertifiedKey>, OwnCertificate), FileError> {
    let identity = certificate.with_key(key)?;
    let summary = Summary::from_der(&identity.cert[0]).ok_or_else(|| certificate.malformed())?;
    Ok((
        Arc::new(identity),
        OwnCertificate { file: certificate.clone(), validity: summary.validity, is_revoked: false },
    ))
}

/// Builds a verifier for client certificates. The verifier accepts a CA without a revocation list, and keeps using an
/// expired list. Forgetting to publish or renew a list therefore cannot cause an outage.
fn clients(roots: &File, revoked: &Revocations, is_optional: bool) -> Result<Arc<dyn ClientCertVerifier>, FileError> {
    let builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots.roots()?), provider());
    let builder = builder.with_crls(revoked.lists.clone()).allow_unknown_revocation_status();
    let builder = if is_optional { builder.allow_unauthenticated() } else { builder };
    let verifier = revoked.wrap(builder.build().expect("the roots and lists are validated"));
    Ok(verifier)
}

fn peers(identity: Arc<CertifiedKey>, roots: &File, revoked: &Revocations, cluster: &str) -> Result<Peers, FileError> {
    let clients = clients(roots, revoked, false)?;
    let nodes = WebPkiServerVerifier::builder_with_provider(Arc::new(roots.roots()?), provider());
    let nodes = nodes.with_crls(revoked.lists.clone()).allow_unknown_revocation_status().build();
    let nodes = revoked.wrap(nodes.expect("the roots and lists are validated"));
    let identity = Arc::new(SingleCertAndKey::from(identity));
    let mut server = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .expect("the provider has TLS 1.3")
        .with_client_cert_verifier(clients.clone())
        .with_cert_resolver(identity.clone());
    forbid_resumption(&mut server);
    let mut client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .expect("the provider has TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(nodes.clone())
        .with_client_cert_resolver(identity);
    client.resumption = Resumption::disabled();
    let node = ServerName::try_from(Program::Node.name(cluster))
        .map_err(|_| roots.error("the cluster name is not a DNS label; use letters, digits and inner hyphens"))?;
    Ok(Peers { server: Arc::new(server), client: Arc::new(client), node, nodes, clients })
}

/// Disables session resumption. A resumed session presents no certificate, so a ticket would still work after the
/// certificate expired or was revoked.
fn forbid_resumption(config: &mut ServerConfig) {
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
}
