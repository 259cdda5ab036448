//! The verification of JWTs, and the memory of those that passed.

use crate::issuer::{Issuer, Known};
use crate::refusal::Refusal;
use crate::token::{self, Hash};
use governor::{DefaultDirectRateLimiter, Quota, RateLimiter};
use jsonwebtoken::Validation;
use jsonwebtoken::errors::ErrorKind;
use serde_json::{Map, Value};
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The most JWTs that are remembered.
const MOST_REMEMBERED: usize = 16_384;

/// The most signatures that are checked in a second: a tenth of a processor with RSA.
const SIGNATURES_PER_SECOND: NonZeroU32 = NonZeroU32::new(2000).expect("not zero");

/// The most JWTs from one address that may fail that check in a second, so that forgeries do not use it up; and the most addresses remembered.
const FAILURES_PER_SECOND: u32 = 50;
const MOST_ADDRESSES: usize = 4096;

/// The longest life, in seconds: nothing revokes a JWT.
const LONGEST_LIFE: u64 = 86_400;

/// Seconds by which the issuer's clock may be ahead.
const LEEWAY: u64 = 60;

/// A JWT whose signature is good.
pub(crate) struct Verified {
    pub(crate) issuer: Arc<Issuer>,
    /// It holds only as long as these are the issuer's keys.
    by: Arc<Known>,
    pub(crate) subject: String,
    pub(crate) claims: Map<String, Value>,
    pub(crate) until: u64,
}

pub(crate) struct Verifier {
    passed: quick_cache::sync::Cache<Hash, Arc<Verified>>,
    signatures: DefaultDirectRateLimiter,
    /// A second, and the failures in it.
    failures: quick_cache::sync::Cache<Option<IpAddr>, (u64, u32)>,
}

fn refused(fault: &str) -> Refusal {
    Refusal::unauthenticated(format!("the JWT {fault}"))
}

impl Verifier {
    pub(crate) fn new() -> Self {
        let signatures = RateLimiter::direct(Quota::per_second(SIGNATURES_PER_SECOND));
        Self {
            passed: quick_cache::sync::Cache::new(MOST_REMEMBERED),
            signatures,
            failures: quick_cache::sync::Cache::new(MOST_ADDRESSES),
        }
    }

    pub(crate) fn verify(
        &self,
        jwt: &[u8],
        from: Option<IpAddr>,
        issuers: &[Arc<Issuer>],
    ) -> Result<Arc<Verified>, Refusal> {
        let hash = token::hash(jwt);
        let holds = |known: &Arc<Verified>| {
            issuers.iter().any(|issuer| Arc::ptr_eq(issuer, &known.issuer))
                && Arc::ptr_eq(&known.by, &known.issuer.known.load())
        };
        if let Some(known) = self.passed.get(&hash).filter(holds) {
            return Ok(known);
        }
        let unverified = jsonwebtoken::dangerous::insecure_decode::<Map<String, Value>>(jwt);
        let unverified = unverified.map_err(|_| refused("is malformed, or not signed"))?;
        let named = unverified.claims.get("iss").and_then(Value::as_str);
        let mut refusal = refused("has no `iss` whose keys are known");
        for issuer in issuers.iter().filter(|issuer| named.is_some() && issuer.known.load().issuer.as_deref() == named)
        {
            match self.verify_by(jwt, from, unverified.header.kid.as_deref(), issuer) {
                Ok(verified) => {
                    self.passed.insert(hash, verified.clone());
                    return Ok(verified);
                }
                Err(other) => refusal = other,
            }
        }
        Err(refusal)
    }

    fn verify_by(
        &self,
        jwt: &[u8],
        from: Option<IpAddr>,
        id: Option<&str>,
        issuer: &Arc<Issuer>,
    ) -> Result<Arc<Verified>, Refusal> {
        let by = issuer.known.load_full();
        let is_only = id.is_none() && by.keys.len() == 1;
        let Some(key) = by.keys.iter().find(|key| is_only || key.jwk.common.key_id.as_deref() == id) else {
            issuer.is_missed.store(true, Ordering::Relaxed);
            return Err(refused("names a key that is not known; the issuer's keys are fetched anew within 30 s"));
        };
        let now = crate::now();
        let failures = self.failures.get(&from).filter(|(second, _)| *second == now).map_or(0, |(_, count)| count);
        if failures >= FAILURES_PER_SECOND || self.signatures.check().is_err() {
            return Err(Refusal::quota(
                "too many new JWTs are verified at the moment".to_owned(),
                Duration::from_secs(1),
            ));
        }
        let mut validation = Validation::default();
        (validation.algorithms, validation.validate_nbf, validation.leeway) = (key.algorithms.clone(), true, LEEWAY);
        // The library compares `iss` and `aud` only where they are present.
        validation.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);
        validation.set_audience(&[&issuer.written.audience]);
        validation.set_issuer(by.issuer.as_slice());
        let decoded = jsonwebtoken::decode::<Map<String, Value>>(jwt, &key.decoding, &validation);
        let decoded = decoded.inspect_err(|_| self.failures.insert(from, (now, failures + 1)));
        let claims = decoded.map_err(|error| refused(&fault(error.kind())))?.claims;
        let seconds = |name| claims.get(name).and_then(Value::as_f64).map(|seconds| seconds as u64);
        let (Some(until), Some(subject)) = (seconds("exp"), claims.get("sub").and_then(Value::as_str)) else {
            return Err(refused("needs a number as `exp`, and a text as `sub`"));
        };
        let latest = now + LEEWAY;
        if until.saturating_sub(seconds("iat").unwrap_or(latest).min(latest)) > LONGEST_LIFE {
            return Err(refused("lives for more than a day"));
        }
        Ok(Arc::new(Verified { issuer: issuer.clone(), subject: subject.to_owned(), by, claims, until }))
    }
}

/// The library's own messages may quote the JWT.
fn fault(kind: &ErrorKind) -> String {
    let clock = || format!("this machine's clock says {}", crate::moment(crate::now()));
    match kind {
        ErrorKind::ExpiredSignature => format!("has expired; {}", clock()),
        ErrorKind::ImmatureSignature => format!("is not valid yet; {}", clock()),
        ErrorKind::InvalidAudience => "is for another audience".to_owned(),
        ErrorKind::MissingRequiredClaim(name) | ErrorKind::InvalidClaimFormat(name) => format!("has no good `{name}`"),
        ErrorKind::InvalidAlgorithm => "names another algorithm than that of its key".to_owned(),
        _ => "is not signed by its issuer, or malformed".to_owned(),
    }
}
