//! Certificates, tokens and logins.

mod auth;
mod certs;

pub(crate) use auth::{AuthCommand, auth, login, logout};
pub(crate) use certs::{CertsCommand, certs};
