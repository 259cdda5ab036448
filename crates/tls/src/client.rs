//! The TLS of a program that asks an HTTPS server.

use crate::files::{File, FileError};
use crate::provider;
use rustls::{ClientConfig, RootCertStore};
use std::path::Path;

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
    let (chain, key) = (File::read(None, certificate)?.certificates()?, File::read(None, key)?);
    builder.with_client_auth_cert(chain, key.key()?).map_err(|error| key.fault(error))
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
