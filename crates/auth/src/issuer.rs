//! An issuer of JWTs, and its keys, which are fetched beside requests.

use crate::file;
use arc_swap::ArcSwap;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey};
use parking_lot::Mutex;
use reqwest::Url;
use scatter_tls::FileError;
use serde::Deserialize;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// How often keys are fetched, and how often at most when one is missed or the last attempt failed.
const FETCH_EVERY: Duration = Duration::from_secs(300);
const FETCH_AT_MOST_EVERY: Duration = Duration::from_secs(30);

const FETCH_LIMIT: Duration = Duration::from_secs(5);
const MOST_BYTES: usize = 1 << 20;
const MOST_KEYS: usize = 64;

/// The folder in which Kubernetes puts a pod's service account.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

pub(crate) fn check(issuer: &file::Issuer) -> Result<(), &'static str> {
    let file::Issuer { audience, issuer, keys, authority, kubernetes, account } = issuer;
    if audience.is_empty() {
        return Err("an issuer needs an `audience`: else a JWT for any other service would do");
    }
    match (kubernetes, issuer, keys) {
        (true, None, None) if authority.is_none() => Ok(()),
        (false, Some(_), Some(keys)) if account.is_none() => match Url::parse(keys) {
            Ok(url) if url.scheme() != "https" && !(url.scheme() == "http" && is_here(&url)) => {
                Err("`keys` is a file or an https URL; http does for this machine alone")
            }
            Ok(_) | Err(_) => Ok(()),
        },
        _ => {
            Err("an issuer has `issuer`, `keys` and perhaps `authority`; or `kubernetes = true` and perhaps `account`")
        }
    }
}

fn is_here(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

/// A public key. It says which algorithms go with it; a JWT does not.
pub(crate) struct Key {
    pub(crate) jwk: Jwk,
    pub(crate) decoding: DecodingKey,
    pub(crate) algorithms: Vec<Algorithm>,
}

impl Key {
    fn of(jwk: serde_json::Value) -> Option<Self> {
        use Algorithm::{ES256, ES384, EdDSA, PS256, PS384, PS512, RS256, RS384, RS512};
        let named = jwk.get("alg").map(|name| serde_json::from_value::<Algorithm>(name.clone())).transpose().ok()?;
        let jwk: Jwk = serde_json::from_value(jwk).ok()?;
        let mut algorithms = match &jwk.algorithm {
            AlgorithmParameters::RSA(_) => vec![RS256, RS384, RS512, PS256, PS384, PS512],
            AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => vec![ES256],
            AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P384 => vec![ES384],
            AlgorithmParameters::OctetKeyPair(key) if key.curve == EllipticCurve::Ed25519 => vec![EdDSA],
            // A shared secret in a public set is none.
            _ => return None,
        };
        algorithms.retain(|algorithm| named.is_none_or(|named| named == *algorithm));
        let signs = jwk.common.public_key_use.as_ref().is_none_or(|purpose| *purpose == PublicKeyUse::Signature);
        let decoding = DecodingKey::from_jwk(&jwk).ok().filter(|_| signs && !algorithms.is_empty())?;
        Some(Self { jwk, decoding, algorithms })
    }
}

/// The result of the last good fetch.
#[derive(Default)]
pub(crate) struct Known {
    /// The claim `iss`; `None` before the first.
    pub(crate) issuer: Option<String>,
    pub(crate) keys: Vec<Key>,
}

pub(crate) struct Issuer {
    pub(crate) name: String,
    pub(crate) written: file::Issuer,
    pub(crate) known: ArcSwap<Known>,
    /// A JWT has named a key that is not known.
    pub(crate) is_missed: AtomicBool,
    /// The last attempt, and its fault.
    attempt: Mutex<Option<(Instant, Option<String>)>>,
}

impl Issuer {
    /// Until its first fetch it has the keys of an earlier entry for the same issuer.
    pub(crate) fn new(name: &str, written: &file::Issuer, earlier: &[Arc<Self>]) -> Self {
        let same = earlier.iter().find(|earlier| earlier.written.issuer == written.issuer);
        let known = ArcSwap::new(same.map(|same| same.known.load_full()).unwrap_or_default());
        let (name, written) = (name.to_owned(), written.clone());
        Self { name, written, known, is_missed: false.into(), attempt: Mutex::default() }
    }

    pub(crate) fn fault(&self) -> Option<String> {
        let fault = self.attempt.lock().as_ref()?.1.clone()?;
        Some(format!("the keys of `[issuer.{}]` were not fetched: {fault}", self.name))
    }

    /// Fetches the keys if that is due. True if they have changed; if it fails the old ones stay.
    pub(crate) async fn refresh(&self) -> bool {
        let is_due = |(at, fault): &(Instant, Option<String>)| {
            let is_wanted = fault.is_some() || self.is_missed.load(Ordering::Relaxed);
            at.elapsed() >= if is_wanted { FETCH_AT_MOST_EVERY } else { FETCH_EVERY }
        };
        if !self.attempt.lock().as_ref().is_none_or(is_due) {
            return false;
        }
        self.is_missed.store(false, Ordering::Relaxed);
        let fetched = self.fetch().await;
        *self.attempt.lock() = Some((Instant::now(), fetched.as_ref().err().cloned()));
        let (Ok(new), old) = (fetched, self.known.load()) else { return false };
        let differs =
            old.issuer != new.issuer || !old.keys.iter().map(|key| &key.jwk).eq(new.keys.iter().map(|key| &key.jwk));
        if differs {
            self.known.store(Arc::new(new));
        }
        differs
    }

    async fn fetch(&self) -> Result<Known, String> {
        #[derive(Deserialize)]
        struct Set {
            keys: Vec<serde_json::Value>,
        }
        let (issuer, bytes) = match (&self.written.issuer, &self.written.keys) {
            (Some(issuer), Some(keys)) => match Url::parse(keys) {
                Ok(url) => (issuer.clone(), get(url, self.written.authority.clone(), None).await?),
                Err(_) => (issuer.clone(), read(keys.into()).await?),
            },
            _ => from_kubernetes(self.written.account.as_deref().unwrap_or(Path::new(ACCOUNT))).await?,
        };
        let set: Set = serde_json::from_slice(&bytes).map_err(|_| "they are no JWK set")?;
        let keys: Vec<Key> = set.keys.into_iter().filter_map(Key::of).take(MOST_KEYS).collect();
        if keys.is_empty() {
            return Err("the set has no public key for signatures".to_owned());
        }
        Ok(Known { issuer: Some(issuer), keys })
    }
}

async fn read(path: PathBuf) -> Result<Vec<u8>, String> {
    let read = tokio::task::spawn_blocking(move || FileError::read(None, &path).map_err(|error| error.to_string()));
    read.await.map_err(|error| error.to_string())?
}

/// The pod's own token names the issuer, and lets it ask the API server.
async fn from_kubernetes(account: &Path) -> Result<(String, Vec<u8>), String> {
    #[derive(Deserialize)]
    struct Claims {
        iss: String,
    }
    let token = read(account.join("token")).await?;
    let token = std::str::from_utf8(token.trim_ascii()).unwrap_or_default();
    let own =
        jsonwebtoken::dangerous::insecure_decode_claims::<Claims>(token).map_err(|_| "the pod's token is no JWT")?;
    let variable = |name| std::env::var(name).map_err(|_| format!("${name} is not set, as it is in a pod"));
    let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?);
    let host = if host.contains(':') { format!("[{host}]") } else { host };
    let url = Url::parse(&format!("https://{host}:{port}/openid/v1/jwks")).map_err(|error| error.to_string())?;
    Ok((own.iss, get(url, Some(account.join("ca.crt")), Some(token)).await?))
}

async fn get(url: Url, authority: Option<PathBuf>, token: Option<&str>) -> Result<Vec<u8>, String> {
    let failed = |error: reqwest::Error| {
        let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
        causes.last().map(ToString::to_string).unwrap_or_default()
    };
    let tls = tokio::task::spawn_blocking(move || scatter_tls::client::config(authority.as_deref(), None)).await;
    let tls = tls.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    let client = reqwest::Client::builder().use_preconfigured_tls(tls).redirect(reqwest::redirect::Policy::none());
    let client = if token.is_some() || is_here(&url) { client.no_proxy() } else { client };
    let request = client.timeout(FETCH_LIMIT).build().map_err(failed)?.get(url);
    let request = if let Some(token) = token { request.bearer_auth(token) } else { request };
    let mut response = request.send().await.map_err(failed)?;
    if !response.status().is_success() {
        return Err(format!("the answer is {}", response.status()));
    }
    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(failed)? {
        bytes.extend_from_slice(&chunk);
        if bytes.len() > MOST_BYTES {
            return Err("the answer is over 1 MiB".to_owned());
        }
    }
    Ok(bytes)
}
