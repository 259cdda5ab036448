//! Header validation for all routes, including protection against CSRF and DNS rebinding.
//!
//! An unsupported header that would change the meaning of the request or its body is rejected (RFC 9110, RFC 9112).

use crate::problem::{Kind, Problem};
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::uri::Authority;
use http::{Request, Version};
use std::net::IpAddr;

/// The header by which a script shows that its page has the server's origin. A browser sends such a header to another
/// origin only after a preflight, which succeeds only for `http.cors_origins`.
const SAME_ORIGIN: &str = "scatter-same-origin";

/// Validates the `Host`, `Transfer-Encoding` and `Expect` headers.
pub(super) fn check<B>(request: &Request<B>) -> Result<(), Problem> {
    let headers = request.headers();
    let is_http_11 = request.version() >= Version::HTTP_11;
    check_host(headers, is_http_11).and_then(|()| check_transfer(headers))?;
    // `Expect` must be ignored in HTTP/1.0 requests.
    if is_http_11 { check_expectations(headers) } else { Ok(()) }
}

/// Rejects cross-site writes (CSRF) and untrusted host names (DNS rebinding) in requests from browsers.
///
/// `hosts` lists extra trusted names. `allow_any_host` skips the host check where authentication protects the request.
pub(super) fn check_browser<B>(request: &Request<B>, hosts: &[String], allow_any_host: bool) -> Result<(), Problem> {
    let headers = request.headers();
    if !is_browser(headers) {
        return Ok(());
    }
    if !allow_any_host {
        check_name(headers, hosts)?;
    }
    if !request.method().is_safe() && is_cross_origin(headers) {
        let detail = "cross-origin writes are not allowed unless the origin is listed in `http.cors_origins`";
        return Err(Problem::new(Kind::Forbidden, detail));
    }
    Ok(())
}

/// Returns true if the request appears to come from a browser.
///
/// A same-origin GET over plain HTTP has neither `Origin` nor `Sec-Fetch-Site`, so the user agent is checked too. Other
/// tools may claim to be Mozilla, but they send no `Accept-Language`.
fn is_browser(headers: &HeaderMap) -> bool {
    let is_mozilla = || headers.get(header::USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"));
    // One pass over the header names is faster than three lookups.
    headers.keys().any(|name| match name.as_str() {
        "origin" | "sec-fetch-site" => true,
        "accept-language" => is_mozilla(),
        _ => false,
    })
}

/// Returns true if a browser sent the request for a page of another origin.
///
/// Browsers omit `Sec-Fetch-Site` over plain HTTP, so the fallback compares `Origin` with `Host`. `X-Forwarded-Host`
/// also counts, because a proxy may have rewritten `Host`. Behind a proxy that keeps neither, a page needs
/// [`SAME_ORIGIN`].
fn is_cross_origin(headers: &HeaderMap) -> bool {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    if let Some(site) = text("sec-fetch-site") {
        return site != "same-origin" && site != "none";
    }
    if headers.contains_key(SAME_ORIGIN) {
        return false;
    }
    let Some(origin) = text("origin") else { return false };
    let authority = origin.split_once("://").map_or(origin, |(_, authority)| authority);
    let hosts = [text("host"), text("x-forwarded-host")];
    !hosts.into_iter().flatten().any(|host| host.eq_ignore_ascii_case(authority))
}

fn check_host(headers: &HeaderMap, is_needed: bool) -> Result<(), Problem> {
    let mut hosts = headers.get_all(header::HOST).iter();
    let invalid = match (hosts.next(), hosts.next()) {
        (None, _) if is_needed => "is missing",
        (Some(_), Some(_)) => "is given twice",
        (Some(host), None) if !is_host(host) => "is not a host, or a host and a port",
        (None | Some(_), None | Some(_)) => return Ok(()),
    };
    Err(Problem::new(Kind::Malformed, format!("the header `Host` {invalid}")))
}

/// Returns true for a valid `Host` value. HTTP allows an empty value for a target without a host.
fn is_host(host: &HeaderValue) -> bool {
    let host = host.as_bytes();
    let port = host.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
    let name = host[..host.len() - port].strip_suffix(b":").unwrap_or(host);
    // Fast path for simple names, because parsing an `Authority` allocates.
    let is_plain = name.iter().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(byte));
    is_plain || (!host.contains(&b'@') && Authority::try_from(host).is_ok())
}

/// Domain suffixes that only private DNS servers resolve.
const PRIVATE_SUFFIXES: [&str; 3] = [".svc", ".cluster.local", ".internal"];

/// Rejects a host name that an attacker could own. With DNS rebinding, the attacker points such a name at this server,
/// and the browser then treats the attacker's page as same-origin.
fn check_name(headers: &HeaderMap, hosts: &[String]) -> Result<(), Problem> {
    let host = headers.get(header::HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let name = host.as_ref().map_or("", Authority::host);
    let name = name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
    let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let is_private = !name.contains('.') || PRIVATE_SUFFIXES.iter().any(|end| name.ends_with(end));
    if !name.is_empty() && (is_address || is_private || hosts.iter().any(|host| host.eq_ignore_ascii_case(&name))) {
        return Ok(());
    }
    let detail = format!("browsers may not use the host name `{name}` unless it is listed in `http.hosts`");
    Err(Problem::new(Kind::Forbidden, detail))
}

/// Returns true if `text` is non-empty and contains only characters allowed in a host name.
pub(super) fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}

/// Rejects any transfer coding other than a single `chunked`. hyper decodes nothing else, so the handler would mistake
/// encoded bytes for the body.
fn check_transfer(headers: &HeaderMap) -> Result<(), Problem> {
    let mut codings = members(headers, &header::TRANSFER_ENCODING);
    match (codings.next(), codings.next()) {
        (None, _) => Ok(()),
        (Some(coding), None) if coding.eq_ignore_ascii_case(b"chunked") => Ok(()),
        (Some(_), _) => Err(Problem::new(Kind::NotImplemented, "the only supported `Transfer-Encoding` is `chunked`")),
    }
}

fn check_expectations(headers: &HeaderMap) -> Result<(), Problem> {
    if members(headers, &header::EXPECT).all(|expected| expected.eq_ignore_ascii_case(b"100-continue")) {
        return Ok(());
    }
    Err(Problem::new(Kind::ExpectationFailed, "the only supported `Expect` value is `100-continue`"))
}

/// Rejects a body with a `Content-Encoding`. The server does not decode bodies or store their encoding, so readers
/// would misinterpret the bytes.
pub fn reject_content_encoding(headers: &HeaderMap) -> Result<(), Problem> {
    if members(headers, &header::CONTENT_ENCODING).all(|coding| coding.eq_ignore_ascii_case(b"identity")) {
        return Ok(());
    }
    let detail = "`Content-Encoding` is not supported; send the body without it";
    let identity = HeaderValue::from_static("identity");
    Err(Problem::new(Kind::UnsupportedEncoding, detail).with_header(header::ACCEPT_ENCODING, identity))
}

/// Returns the non-empty items of a comma-separated header, across all its lines.
fn members<'h>(headers: &'h HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'h [u8]> {
    let lines = headers.get_all(name).iter();
    let members = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b',')).map(<[u8]>::trim_ascii);
    members.filter(|member| !member.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(version: Version, headers: &[(&str, &str)]) -> u16 {
        let mut request = Request::put("/").version(version);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(()).expect("a request");
        let checked = check(&request).and_then(|()| check_browser(&request, &["admin.example.com".to_owned()], false));
        checked.map_or_else(|problem| problem.kind.status().as_u16(), |()| 200)
    }

    #[test]
    fn requires_one_valid_host_header() {
        for host in ["t", "t:80", "127.0.0.1:7100", "[::1]:7100", "a_b.example", ""] {
            assert_eq!(status(Version::HTTP_11, &[("host", host)]), 200, "{host}");
        }
        for host in ["a b", "u@t", "t/x", "t:80:80"] {
            assert_eq!(status(Version::HTTP_11, &[("host", host)]), 400, "{host}");
        }
        assert_eq!(status(Version::HTTP_11, &[("host", "t"), ("host", "t")]), 400);
        assert_eq!(status(Version::HTTP_10, &[("host", "t"), ("host", "t")]), 400);
        assert_eq!(status(Version::HTTP_11, &[]), 400);
        assert_eq!(status(Version::HTTP_10, &[]), 200);
    }

    #[test]
    fn rejects_dns_rebinding_and_cross_origin_writes() {
        let browsers = [("sec-fetch-site", "same-origin"), ("sec-fetch-site", "none")];
        for host in
            ["127.0.0.1:8081", "[::1]:8081", "localhost:8081", "node-1", "scatter.prod.svc", "a.svc.cluster.local:80"]
        {
            assert!(
                browsers.iter().all(|header| status(Version::HTTP_11, &[("host", host), *header]) == 200),
                "{host}"
            );
        }
        for host in ["Admin.example.com:8081", "admin.example.com.", "db.internal"] {
            assert!(
                browsers.iter().all(|header| status(Version::HTTP_11, &[("host", host), *header]) == 200),
                "{host}"
            );
        }
        for host in
            ["site.example:8081", "127.0.0.1.site.example", "admin.example.com.site.example", "x.svc.example", ""]
        {
            assert!(
                browsers.iter().all(|header| status(Version::HTTP_11, &[("host", host), *header]) == 403),
                "{host}"
            );
            assert_eq!(status(Version::HTTP_11, &[("host", host)]), 200, "no browser: {host}");
        }
        assert_eq!(status(Version::HTTP_10, &[browsers[0]]), 403);
        let (host, agent) = (("host", "site.example"), ("user-agent", "Mozilla/5.0"));
        assert_eq!(status(Version::HTTP_11, &[host, agent, ("accept-language", "en")]), 403);
        assert_eq!(status(Version::HTTP_11, &[host, agent]), 200);
        assert_eq!(status(Version::HTTP_11, &[("host", "t"), ("origin", "http://site.example")]), 403);
        assert_eq!(status(Version::HTTP_11, &[("host", "t"), ("origin", "http://t")]), 200);
    }

    #[test]
    fn the_same_origin_header_replaces_only_the_comparison_with_host() {
        let (host, origin, proof) = (("host", "127.0.0.1:8080"), ("origin", "http://kv.internal"), (SAME_ORIGIN, "1"));
        assert_eq!(status(Version::HTTP_11, &[host, origin]), 403);
        assert_eq!(status(Version::HTTP_11, &[host, origin, proof]), 200);
        assert_eq!(status(Version::HTTP_11, &[host, origin, proof, ("sec-fetch-site", "cross-site")]), 403);
        assert_eq!(status(Version::HTTP_11, &[("host", "site.example"), origin, proof]), 403);
    }

    #[test]
    fn rejects_unsupported_codings_and_expectations() {
        for (name, value, expected) in [
            ("transfer-encoding", "chunked", 200),
            ("transfer-encoding", "Chunked", 200),
            ("transfer-encoding", "gzip, chunked", 501),
            ("transfer-encoding", "chunked, chunked", 501),
            ("expect", "100-Continue", 200),
            ("expect", "", 200),
            ("expect", "200-ok", 417),
            ("expect", "100-continue, more", 417),
        ] {
            assert_eq!(status(Version::HTTP_11, &[("host", "t"), (name, value)]), expected, "{name}: {value}");
        }
        assert_eq!(status(Version::HTTP_10, &[("expect", "200-ok")]), 200);
    }

    #[test]
    fn encoded_bodies_are_rejected() {
        let rejected = |value| {
            let value = HeaderValue::from_static(value);
            reject_content_encoding(&HeaderMap::from_iter([(header::CONTENT_ENCODING, value)])).err()
        };
        for value in ["", "identity", "Identity, identity"] {
            assert_eq!(rejected(value), None, "{value}");
        }
        for value in ["gzip", "identity, br", "aws-chunked"] {
            let problem = rejected(value).expect(value);
            assert_eq!(problem.response().headers()["accept-encoding"], "identity");
            assert_eq!(problem.kind.status(), 415);
        }
    }
}
