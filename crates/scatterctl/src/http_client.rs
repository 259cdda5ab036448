//! Sends HTTP requests with the user's credentials, and follows the rotation of their files.
//!
//! The files are read again only after a failure, because the servers may not accept a new credential yet.

use crate::address::Address;
use crate::credentials::ServerCredentials;
use crate::error::{Exit, Failure};
use crate::server::Effect;
use arc_swap::ArcSwap;
use reqwest::header::{ACCEPT_ENCODING, AUTHORIZATION, HeaderMap, HeaderValue};
use reqwest::redirect::Policy;
use reqwest::{Client, Method, Request, RequestBuilder, Response, StatusCode};
use scatter_tls::client;
use std::sync::Arc;
use std::time::Duration;

pub(crate) struct HttpClient {
    pub(crate) address: Address,
    credentials: ServerCredentials,
    connect_timeout: Option<Duration>,
    current: ArcSwap<Loaded>,
}

/// A connection pool, and the fingerprint of the credentials that it uses.
struct Loaded {
    fingerprint: u64,
    client: Client,
}

impl HttpClient {
    pub(crate) fn new(
        address: Address,
        credentials: ServerCredentials,
        connect_timeout: Option<Duration>,
    ) -> Result<Self, Failure> {
        let loaded =
            Loaded { fingerprint: credentials.fingerprint(), client: build(&address, &credentials, connect_timeout)? };
        Ok(Self { address, credentials, connect_timeout, current: ArcSwap::from_pointee(loaded) })
    }

    pub(crate) fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.current.load().client.request(method, format!("{}{path}", self.address.base))
    }

    /// Returns a copy of a request to `other` that goes to this server, without the password in the other's URL.
    pub(crate) fn adopt(&self, request: &Request, other: &Self) -> Option<Request> {
        let path = request.url().as_str().strip_prefix(&other.address.shown)?;
        let (mut copy, own) = (request.try_clone()?, self.request(Method::GET, path).build().ok()?);
        copy.url_mut().clone_from(own.url());
        copy.headers_mut().remove(AUTHORIZATION);
        copy.headers_mut().extend(own.headers().clone());
        Some(copy)
    }

    /// Sends a request. Repeats it once if it has failed without effect and the credentials have changed.
    pub(crate) async fn send(&self, request: Request, effect: Effect) -> reqwest::Result<Response> {
        let used = self.current.load_full();
        let copy = request.try_clone();
        let result = used.client.execute(request).await;
        let had_no_effect = match &result {
            Ok(response) if response.status() == StatusCode::UNAUTHORIZED => true,
            // A rejected client certificate can look like any broken connection.
            Err(error) if !error.is_timeout() => error.is_connect() || effect == Effect::Read,
            Ok(_) | Err(_) => return result,
        };
        self.reload();
        let current = self.current.load_full();
        match copy {
            Some(copy) if had_no_effect && current.fingerprint != used.fingerprint => {
                current.client.execute(copy).await
            }
            _ => result,
        }
    }

    /// Returns true if it has loaded new credentials. Invalid files are ignored, because they may be half written.
    pub(crate) fn reload(&self) -> bool {
        let Some(credentials) = self.credentials.read_again(&self.address) else { return false };
        let fingerprint = credentials.fingerprint();
        if fingerprint == self.current.load().fingerprint {
            return false;
        }
        let Ok(client) = build(&self.address, &credentials, self.connect_timeout) else { return false };
        self.current.store(Arc::new(Loaded { fingerprint, client }));
        true
    }
}

fn build(
    address: &Address,
    credentials: &ServerCredentials,
    connect_timeout: Option<Duration>,
) -> Result<Client, Failure> {
    let usage = |text: String| Failure::new(Exit::Usage, text);
    let is_tls = address.base.starts_with("https:");
    if address.base != address.shown && !is_tls && !address.is_local {
        return Err(usage(format!("passwords are sent only over https or to localhost, not to {}", address.shown)));
    }
    // Redirects are reported instead of followed, because a redirect can turn a write into a GET. Compression is
    // disabled, so that values are printed as the server sent them.
    let mut headers = HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static("identity"))]);
    if let Some(token) = &credentials.token {
        if !is_tls && !address.is_local {
            return Err(usage(format!("tokens are sent only over https or to localhost, not to {}", address.shown)));
        }
        let mut value = HeaderValue::try_from(format!("Bearer {token}")).map_err(|error| usage(error.to_string()))?;
        value.set_sensitive(true);
        headers.insert(AUTHORIZATION, value);
    }
    let identity = credentials.identity.as_ref().map(|(certificate, key)| (certificate.as_path(), key.as_path()));
    let tls =
        if is_tls { client::config(credentials.authority.as_deref(), identity)? } else { client::without_roots() };
    let http = Client::builder().tcp_nodelay(true).redirect(Policy::none()).default_headers(headers);
    let http = connect_timeout.into_iter().fold(http, reqwest::ClientBuilder::connect_timeout);
    let http = if address.is_local { http.no_proxy() } else { http }.use_preconfigured_tls(tls);
    http.build().map_err(|error| usage(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_needs_tls_or_the_local_host() {
        for (url, is_allowed) in [("u:p@localhost", true), ("a.test", true), ("u:p@a.test", false)] {
            let address = Address::parse(url).expect(url);
            assert_eq!(build(&address, &ServerCredentials::default(), None).is_ok(), is_allowed, "{url}");
        }
    }
}
