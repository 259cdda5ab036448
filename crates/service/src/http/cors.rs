//! Cross-origin resource sharing (CORS) for the origins in `http.cors_origins`.

use super::{Body, head};
use crate::problem::{Kind, Problem};
use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use std::net::Ipv6Addr;

const METHODS: &str = "GET, HEAD, PUT, DELETE, POST";

/// The reply headers that browsers hide from scripts by default.
const EXPOSED: &str = "ETag, Retry-After, Allow, Accept-Encoding, WWW-Authenticate, X-Request-Id, Server-Timing, \
    Scatter-Consistency, Scatter-Staleness, Scatter-Group, Scatter-Epoch, Location, Scatter-Meta, Scatter-Created, \
    Scatter-Session, Scatter-Cursor, Scatter-End";

/// How long a browser may cache the result of a preflight.
const MAX_AGE_SECONDS: u32 = 600;

/// The CORS status of one request.
pub(super) enum Cors {
    /// `http.cors_origins` is empty.
    Off,
    /// The request has no origin, or one that is not listed.
    Unlisted,
    /// The request comes from this listed origin.
    Listed(HeaderValue),
}

impl Cors {
    pub(super) fn from_headers(headers: &HeaderMap, origins: &[String]) -> Self {
        if origins.is_empty() {
            return Self::Off;
        }
        let is_listed = |origin: &[u8]| origins.iter().any(|listed| origin.eq_ignore_ascii_case(listed.as_bytes()));
        let mut sent = headers.get_all(header::ORIGIN).iter();
        match (sent.next(), sent.next()) {
            (Some(origin), None) if is_listed(origin.as_bytes()) => Self::Listed(origin.clone()),
            _ => Self::Unlisted,
        }
    }

    /// Returns the reply to a preflight request, or `None` for other requests. Browsers send preflights without
    /// credentials.
    pub(super) fn preflight<B>(&self, request: &Request<B>) -> Option<Response<Body>> {
        let requested = request.headers();
        if request.method() != Method::OPTIONS || !requested.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD) {
            return None;
        }
        match self {
            Self::Off => None,
            Self::Unlisted => {
                Some(Problem::new(Kind::Forbidden, "the origin is not listed in `http.cors_origins`").response())
            }
            Self::Listed(_) => {
                let mut response = Response::new(Body::empty());
                *response.status_mut() = StatusCode::NO_CONTENT;
                let headers = response.headers_mut();
                headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static(METHODS));
                headers.insert(header::ACCESS_CONTROL_MAX_AGE, MAX_AGE_SECONDS.into());
                for names in requested.get_all(header::ACCESS_CONTROL_REQUEST_HEADERS) {
                    headers.append(header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
                }
                Some(response)
            }
        }
    }

    /// Adds the CORS headers to a reply. Error replies need these headers too.
    pub(super) fn add_headers(self, headers: &mut HeaderMap) {
        if !matches!(self, Self::Off) {
            headers.append(header::VARY, HeaderValue::from_static("Origin"));
        }
        if let Self::Listed(origin) = self {
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
            headers.append(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(EXPOSED));
        }
    }
}

/// Validates an entry of `http.cors_origins`. Rejects an entry that could never equal a browser's `Origin` header. Also
/// rejects wildcards and `null`, which would admit unknown sites.
pub(super) fn check_origin(origin: &str) -> Result<(), &'static str> {
    let origin = origin.to_ascii_lowercase();
    if origin.contains('*') || origin == "null" {
        return Err("wildcards and `null` would admit unknown sites, so list each origin");
    }
    let parts = origin.split_once("://").filter(|(scheme, _)| head::is_name(scheme));
    let (scheme, authority) = parts.ok_or("the scheme is missing or invalid")?;
    if authority.contains(['/', '?', '#']) {
        return Err("remove the path or the trailing slash");
    }
    let host = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
        None => authority,
        Some((_, port)) if matches!((scheme, port), ("http", "80") | ("https", "443")) => {
            return Err("remove the default port, which browsers do not send");
        }
        Some((host, port)) if port.parse::<u16>().is_ok() && !port.starts_with(['0', '+']) => host,
        Some(_) => return Err("the port is not a number from 1 to 65535"),
    };
    let ipv6 = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')?.parse::<Ipv6Addr>().ok());
    if head::is_name(host) || ipv6.is_some() { Ok(()) } else { Err("the host is not an ASCII name or an IP address") }
}

#[cfg(test)]
mod tests {
    use crate::http::HttpSettings;

    #[test]
    fn bad_origin_is_rejected_with_the_reason() {
        let check = |origin: &str| HttpSettings { cors_origins: vec![origin.into()], ..Default::default() }.check();
        for origin in ["https://App.example", "http://localhost:3000", "http://[::1]", "http://[::1]:81", "tauri://a"] {
            check(origin).expect(origin);
        }
        for (origin, reason) in [
            ("*", "list each origin"),
            ("null", "list each origin"),
            ("https://*.example", "list each origin"),
            ("", "scheme"),
            ("localhost:3000", "scheme"),
            ("https://app.example/", "trailing slash"),
            ("https://app.example:443", "default port"),
            ("https://app.example:65536", "1 to 65535"),
            ("https://", "host"),
            ("https://user@app.example", "host"),
        ] {
            let error = check(origin).expect_err(origin);
            assert!(error.key == "http.cors_origins" && error.problem.contains(reason), "{origin}: {error:?}");
        }
    }
}
