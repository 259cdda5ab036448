//! Serves the static files of the gateway's page for keys, and sets the security headers of pages.

use super::Routes;
use crate::problem::{Kind, Problem};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::get;
use http::header::{self, HeaderName, HeaderValue};
use scatter_auth::Permission;

/// The path of the page for keys.
const PAGE_PATH: &str = "/ui";

/// The page runs only its own scripts, talks only to its own server, submits no form and never parses text as HTML.
const PAGE_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
    trusted-types 'none'";

const SECURITY_HEADERS: [(HeaderName, HeaderValue); 5] = [
    (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    (header::X_FRAME_OPTIONS, HeaderValue::from_static("DENY")),
    (header::REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
    (HeaderName::from_static("cross-origin-opener-policy"), HeaderValue::from_static("same-origin")),
    (HeaderName::from_static("cross-origin-resource-policy"), HeaderValue::from_static("same-origin")),
];

/// Adds headers that prevent MIME sniffing, framing and cross-origin use of a response.
#[must_use]
pub fn add_security_headers(mut response: Response) -> Response {
    for (name, value) in SECURITY_HEADERS {
        response.headers_mut().insert(name, value);
    }
    response
        .headers_mut()
        .entry(header::CONTENT_SECURITY_POLICY)
        .or_insert(HeaderValue::from_static("default-src 'none'; frame-ancestors 'none'"));
    response
}

/// Returns true for the paths of the admin page and of the page for keys. Their files contain no data.
pub(super) fn is_page(path: &str) -> bool {
    path == "/" || path.strip_prefix(PAGE_PATH).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl Routes {
    /// Serves `index` at `/ui/`, and each style sheet and script of `files` below it, to anyone.
    #[must_use]
    pub fn page(self, index: &'static str, files: impl IntoIterator<Item = (&'static str, &'static str)>) -> Self {
        // The location is relative, so that it keeps the path prefix of a proxy.
        let routes = self.route(PAGE_PATH, Permission::Public, get(async || Redirect::temporary("ui/")));
        std::iter::once(("", index)).chain(files).fold(routes, |routes, (name, text)| {
            routes.route(&format!("{PAGE_PATH}/{name}"), Permission::Public, get(async move || file(name, text)))
        })
    }

    /// Tells visitors of `/ui` that `setting` has turned the page off.
    #[must_use]
    pub fn without_page(self, setting: &'static str) -> Self {
        let refuse = get(async move || {
            Problem::new(Kind::UnknownPath, format!("the page for keys is turned off at this server (`{setting}`)"))
        });
        self.route(PAGE_PATH, Permission::Public, refuse.clone()).route(
            &format!("{PAGE_PATH}/"),
            Permission::Public,
            refuse,
        )
    }
}

fn file(name: &str, text: &'static str) -> Response {
    let media_type = match name.rsplit_once('.') {
        None => "text/html; charset=utf-8",
        Some((_, "css")) => "text/css; charset=utf-8",
        Some(_) => "text/javascript; charset=utf-8",
    };
    // A cached file could meet the other files of a newer release.
    let headers = [
        (header::CONTENT_TYPE, media_type),
        (header::CACHE_CONTROL, "no-store"),
        (header::CONTENT_SECURITY_POLICY, PAGE_POLICY),
    ];
    add_security_headers((headers, text).into_response())
}
