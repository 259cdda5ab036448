//! Certificates, tokens and logins.

mod auth;
mod certs;
mod credentials;

pub(crate) use auth::{AuthCommand, auth, login, logout};
pub(crate) use certs::{CertsCommand, certs};
pub(crate) use credentials::{Credentials, Proof};

use crate::{Exit, Failure};

impl From<scatter_tls::FileError> for Failure {
    fn from(error: scatter_tls::FileError) -> Self {
        Self::new(Exit::Usage, error.to_string())
    }
}
