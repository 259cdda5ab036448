//! Parses the compact form of a signed JWT (RFC 7515). The `jsonwebtoken` crate is used only to check the signature,
//! because its own parser rejects the algorithm name `Ed25519`.

use crate::jwk::Key;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::Algorithm;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

#[derive(Deserialize)]
pub(crate) struct Header {
    pub(crate) alg: String,
    pub(crate) kid: Option<String>,
    crit: Option<Vec<String>>,
    b64: Option<bool>,
}

/// A JWT that is parsed but not verified.
pub(crate) struct Jws<'a> {
    pub(crate) header: Header,
    pub(crate) claims: Map<String, Value>,
    message: &'a str,
    signature: &'a str,
}

impl<'a> Jws<'a> {
    /// Parses a JWT. Returns `None` if it is malformed or requires an unsupported header extension.
    pub(crate) fn parse(jwt: &'a [u8]) -> Option<Self> {
        let (message, signature) = std::str::from_utf8(jwt).ok()?.rsplit_once('.')?;
        let (header, claims) = message.split_once('.')?;
        let header: Header = decode(header)?;
        // The only supported header extension is `b64: true` (RFC 7797). It says that the payload is base64url-encoded,
        // which is the default anyway.
        let is_supported = match &header.crit {
            Some(critical) => critical == &["b64"] && header.b64 == Some(true),
            None => header.b64 != Some(false),
        };
        is_supported.then_some(Self { header, claims: decode(claims)?, message, signature })
    }

    pub(crate) fn issuer(&self) -> Option<&str> {
        self.claims.get("iss")?.as_str()
    }

    /// Returns all keys that match the JWT's `kid`. If the set has just one key, a JWT without a `kid` also matches it.
    pub(crate) fn candidates<'k>(&self, keys: &'k [Key]) -> Vec<&'k Key> {
        let id = self.header.kid.as_deref();
        keys.iter().filter(|key| key.id() == id || (id.is_none() && keys.len() == 1)).collect()
    }

    pub(crate) fn is_signed_by(&self, key: &Key, algorithm: Algorithm) -> bool {
        jsonwebtoken::crypto::verify(self.signature, self.message.as_bytes(), &key.decoding, algorithm).unwrap_or(false)
    }
}

fn decode<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}
