//! Certificates, tokens and logins.

mod add_team;
mod auth;
mod certs;
mod token_prompt;

pub(crate) use auth::{AuthCommand, auth, login, logout};
pub(crate) use certs::{CertsCommand, certs};
