//! The public keys of a JWK set (RFC 7517).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::Algorithm::{self, ES256, ES384, EdDSA, PS256, PS384, PS512, RS256, RS384, RS512};
use jsonwebtoken::DecodingKey;
use serde_json::Value;

/// The maximum number of keys loaded from one set.
const MAX_KEYS: usize = 64;

pub(crate) const ALGORITHMS: &str = "RS256/384/512, PS256/384/512, ES256, ES384, EdDSA or Ed25519";

/// Parses the value of an `alg` member.
pub(crate) fn algorithm(name: &str) -> Option<Algorithm> {
    // `Ed25519` is the newer name for `EdDSA` on this curve (RFC 9864).
    if name == "Ed25519" { Some(EdDSA) } else { name.parse().ok() }
}

/// Returns the signature keys of a JWK set, and skips other keys. Fails if there is no signature key.
pub(crate) fn parse_set(bytes: &[u8]) -> Result<Vec<Key>, String> {
    let set: Value = serde_json::from_slice(bytes).unwrap_or_default();
    let keys = set["keys"].as_array().ok_or("the document is not a JWK set; set `keys` to the issuer's `jwks_uri`")?;
    let keys: Vec<_> = keys.iter().filter_map(Key::parse).take(MAX_KEYS).collect();
    if keys.is_empty() {
        return Err(format!("the set has no public key for signatures with {ALGORITHMS}"));
    }
    Ok(keys)
}

/// An issuer's public key. The allowed signature algorithms are derived from the key, so a JWT cannot choose a
/// different one.
pub(crate) struct Key {
    jwk: Value,
    pub(crate) decoding: DecodingKey,
    pub(crate) algorithms: Vec<Algorithm>,
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.jwk == other.jwk
    }
}

impl Key {
    pub(crate) fn id(&self) -> Option<&str> {
        self.jwk["kid"].as_str()
    }

    fn parse(jwk: &Value) -> Option<Self> {
        let point = |length| {
            DecodingKey::from_ec_components(&coordinate(&jwk["x"], length)?, &coordinate(&jwk["y"], length)?).ok()
        };
        let (decoding, mut algorithms) = match (jwk["kty"].as_str()?, jwk["crv"].as_str()) {
            ("RSA", _) => (
                DecodingKey::from_rsa_raw_components(&integer(&jwk["n"])?, &integer(&jwk["e"])?),
                vec![RS256, RS384, RS512, PS256, PS384, PS512],
            ),
            ("EC", Some("P-256")) => (point(32)?, vec![ES256]),
            ("EC", Some("P-384")) => (point(48)?, vec![ES384]),
            ("OKP", Some("Ed25519")) => (DecodingKey::from_ed_der(&bytes(&jwk["x"])?), vec![EdDSA]),
            // Skip other key types. A symmetric key would be unsafe, because anyone could read it from the published
            // set and sign tokens with it.
            _ => return None,
        };
        algorithms.retain(|&allowed| jwk["alg"].is_null() || jwk["alg"].as_str().and_then(algorithm) == Some(allowed));
        (is_for_signatures(jwk) && !algorithms.is_empty()).then(|| Self { jwk: jwk.clone(), decoding, algorithms })
    }
}

fn is_for_signatures(jwk: &Value) -> bool {
    // Accept a public key whose `key_ops` is empty or lists `sign`, although it should list `verify`. Some issuers copy
    // `sign` from the private key, and others write an empty list to mean "unset".
    let allows = |all: &Vec<Value>| all.is_empty() || all.iter().any(|name| name == "verify" || name == "sign");
    (jwk["use"].is_null() || jwk["use"] == "sig")
        && (jwk["key_ops"].is_null() || jwk["key_ops"].as_array().is_some_and(allows))
}

/// Decodes base64url, and tolerates padding and the standard alphabet.
fn bytes(member: &Value) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(member.as_str()?.trim_end_matches('=').replace('+', "-").replace('/', "_")).ok()
}

/// Decodes a big-endian integer and strips leading zeros. Java's `BigInteger` adds a zero as a sign byte.
fn integer(member: &Value) -> Option<Vec<u8>> {
    Some(bytes(member)?.into_iter().skip_while(|byte| *byte == 0).collect())
}

/// Returns a curve coordinate padded to exactly `length` bytes, in base64url.
fn coordinate(member: &Value, length: usize) -> Option<String> {
    let digits = integer(member)?;
    Some(URL_SAFE_NO_PAD.encode([vec![0; length.checked_sub(digits.len())?], digits].concat()))
}
