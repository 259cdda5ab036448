//! The TLS of a program that asks an HTTPS server.

use crate::files::{File, FileError};
use crate::{explain, provider};
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, InvalidMessage, RootCertStore};
use std::error::Error;
use std::path::Path;
use std::sync::Arc;

/// Trusts the roots in `authority`, or without it those of the system, and shows the certificate and key of `identity` if asked.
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

/// Trusts nobody: for a client that is to speak plain HTTP alone, and need not read the system's roots.
#[must_use]
pub fn without_roots() -> ClientConfig {
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    builder
        .expect("the provider has the default versions")
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth()
}

/// The root cause of a failed request, with the remedy if TLS failed. `roots` names the source of the trusted roots.
#[must_use]
pub fn cause(error: &(dyn Error + 'static), roots: &str) -> String {
    if let Some(error) = explain::find(error) {
        return explain::connection(error, roots);
    }
    let cause = std::iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error).to_string();
    // The libraries report these conditions as text only.
    match cause.as_str() {
        "tls handshake eof" => {
            "the other side closed the connection during the TLS handshake; check that the port serves HTTPS"
        }
        // hyper discards a TLS alert that arrives before it has sent the request.
        "connection was not ready" | "connection closed" | "channel closed" => {
            "the other side closed the connection before the request, for example because it rejects the client \
             certificate; see its log"
        }
        other if other.contains("close_notify") => "the other side closed the connection unexpectedly; see its log",
        other => other,
    }
    .to_owned()
}

/// Whether a request failed because the server is not trusted or does not speak TLS, so that a retry cannot help.
#[must_use]
pub fn is_mismatch(error: &(dyn Error + 'static)) -> bool {
    matches!(
        explain::find(error),
        Some(rustls::Error::InvalidCertificate(_) | rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType))
    )
}
