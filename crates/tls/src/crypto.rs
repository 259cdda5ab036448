//! The cryptography provider for all rustls configurations.

use rustls::crypto::CryptoProvider;
use std::sync::Arc;

pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}
