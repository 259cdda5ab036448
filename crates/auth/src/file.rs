//! The TOML structure of the auth file, before validation.

use serde::Deserialize;
use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::num::NonZeroU64;
use std::path::PathBuf;
use toml::Spanned;

type Texts = Vec<Spanned<String>>;

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct AuthFile {
    pub(crate) role: BTreeMap<String, Role>,
    pub(crate) who: BTreeMap<Spanned<String>, User>,
    pub(crate) issuer: BTreeMap<Spanned<String>, Issuer>,
    pub(crate) prefix: BTreeMap<Spanned<String>, Prefix>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Prefix {
    pub(crate) bytes: Option<Spanned<toml::Value>>,
    pub(crate) keys: Option<Spanned<toml::Value>>,
    pub(crate) audit: Option<bool>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Role {
    pub(crate) read: Texts,
    pub(crate) write: Texts,
    pub(crate) own: Texts,
    /// True if `read` and `write` may name keys of teams whose prefixes come from claims.
    pub(crate) guest: bool,
    pub(crate) sessions: bool,
    pub(crate) status: bool,
    pub(crate) metrics: bool,
    pub(crate) backup: bool,
    pub(crate) restore: bool,
    pub(crate) orders: Texts,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct User {
    pub(crate) roles: Texts,
    pub(crate) tokens: Texts,
    pub(crate) certificate: Option<Spanned<String>>,
    pub(crate) jwt: Option<Spanned<BTreeMap<String, serde_json::Value>>>,
    pub(crate) requests_per_second: Option<NonZeroU32>,
    pub(crate) bytes_per_second: Option<NonZeroU64>,
    pub(crate) connections: Option<NonZeroU32>,
}

#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Issuer {
    pub(crate) audience: String,
    /// The expected `iss` claim.
    pub(crate) issuer: Option<String>,
    /// The path or URL of the issuer's JWK set.
    pub(crate) keys: Option<String>,
    /// The CA certificates for verifying the server of the `keys` URL.
    pub(crate) authority: Option<PathBuf>,
    /// True if `issuer`, `keys` and `authority` are derived from the pod's service account.
    pub(crate) kubernetes: bool,
    /// The directory that holds the service account's `token` and `ca.crt`.
    pub(crate) account: Option<PathBuf>,
}
