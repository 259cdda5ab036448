//! TLS configuration and error messages for HTTPS clients.

use crate::crypto::provider;
use crate::explain;
use crate::files::{File, FileError};
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, InvalidMessage, RootCertStore};
use std::error::Error;
use std::path::Path;
use std::sync::Arc;

/// Builds a client configuration that trusts the roots in `authority`, or the system roots by default. `identity` holds
/// the paths of an optional client certificate and its key.
pub fn config(authority: Option<&Path>, identity: Option<(&Path, &Path)>) -> Result<ClientConfig, FileError> {
    let roots = match authority {
        Some(path) => File::read(None, path)?.roots()?,
        None => {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            roots
        }
    };
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let builder = builder.expect("the provider has the default versions").with_root_certificates(roots);
    let Some((certificate, key)) = identity else { return Ok(builder.with_no_client_auth()) };
    let identity = File::read(None, certificate)?.with_key(&File::read(None, key)?)?;
    Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))))
}

/// Builds a configuration that trusts no server. Clients that use only plain HTTP can thus skip loading the system
/// roots.
#[must_use]
pub fn without_roots() -> ClientConfig {
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    builder
        .expect("the provider has the default versions")
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth()
}

/// Describes the root cause of a failed request, with a suggested fix for TLS errors. `roots` names the source of the
/// trusted roots.
#[must_use]
pub fn cause(error: &(dyn Error + 'static), roots: &str) -> String {
    if let Some(error) = explain::find(error) {
        return explain::connection(error, roots);
    }
    let cause = std::iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error).to_string();
    // Match on the message, because the TLS and HTTP libraries report the following errors only as text.
    match cause.as_str() {
        "tls handshake eof" => {
            "the other side closed the connection during the TLS handshake; check that the port serves HTTPS"
        }
        // These errors can hide a TLS alert, because hyper discards an alert that arrives before the request is sent.
        "connection was not ready" | "connection closed" | "channel closed" => {
            "the other side closed the connection before the request, for example because it rejects the client \
             certificate; see its log"
        }
        other if other.contains("close_notify") => "the other side closed the connection unexpectedly; see its log",
        other => other,
    }
    .to_owned()
}

/// Returns true if the server is not trusted or does not speak TLS. A retry cannot fix either error.
#[must_use]
pub fn is_mismatch(error: &(dyn Error + 'static)) -> bool {
    matches!(
        explain::find(error),
        Some(rustls::Error::InvalidCertificate(_) | rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType))
    )
}
