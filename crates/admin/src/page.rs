//! Serves the admin page as one self-contained HTML document.

use crate::state::Admin;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::header::{self, HeaderValue};
use std::sync::{Arc, LazyLock};

/// Embeds files from the `page` directory, each paired with its placeholder line in `index.html`.
macro_rules! parts {
    ($($name:literal),+) => { [$((concat!("@", $name, "@\n"), include_str!(concat!("page/", $name)))),+] };
}

/// The assembled page. Each response replaces `@NONCE@` with a new Content Security Policy nonce.
static PAGE: LazyLock<String> = LazyLock::new(|| {
    let parts = parts![
        "style.css",
        "elements.js",
        "model.js",
        "descriptions.js",
        "problems.js",
        "ring.js",
        "load.js",
        "traffic.js",
        "teams.js",
        "tables.js",
        "timeline.js",
        "operations.js",
        "panel.js",
        "login.js",
        "events.js",
        "main.js"
    ];
    let document = include_str!("page/index.html").to_owned();
    let document = parts.into_iter().fold(document, |document, (line, text)| document.replace(line, text));
    // Strip comment lines and needless whitespace to reduce the page size.
    let is_comment = |line: &str| line.starts_with("// ") || (line.starts_with("/*") && line.ends_with("*/"));
    let lines = document.lines().map(str::trim_start).filter(|line| !line.is_empty() && !is_comment(line));
    let page = lines.collect::<Vec<_>>().join("\n");
    ["{", "(", "[", ";", ","].iter().fold(page, |page, end| page.replace(&format!("{end}\n"), end))
});

/// Serves the page. The page itself contains no cluster data, so it needs no authentication.
pub(crate) async fn page(State(admin): State<Arc<Admin>>) -> Response {
    let nonce = format!("{:032x}", rand::random::<u128>());
    let policy = format!(
        "default-src 'none'; style-src 'nonce-{nonce}'; script-src 'nonce-{nonce}'; connect-src 'self'; img-src data:; \
         base-uri 'none'; form-action 'self'; frame-ancestors 'none'"
    );
    let mut response = PAGE.replace("@NONCE@", &nonce).replace("@UI_URL@", &admin.ui_url).into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // The conversion cannot fail, because the policy contains only printable ASCII.
    if let Ok(policy) = HeaderValue::from_str(&policy) {
        headers.insert(header::CONTENT_SECURITY_POLICY, policy);
    }
    response
}
