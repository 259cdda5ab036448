//! Tests of the admin page and the OpenAPI document.

use crate::harness::{Admin, GROUP};
use reqwest::StatusCode;

#[tokio::test]
async fn page_is_self_contained_with_strict_csp() {
    let admin = Admin::start().await;
    let mut nonces = Vec::new();
    for _ in 0..2 {
        let response = admin.http.get(&admin.base).send().await.expect("a reply");
        assert_eq!(response.status(), StatusCode::OK);
        let header = |name: &str| response.headers()[name].to_str().expect("text").to_owned();
        assert_eq!(header("content-type"), "text/html; charset=utf-8");
        assert_eq!(header("x-content-type-options"), "nosniff");
        assert_eq!(header("x-frame-options"), "DENY");
        let policy = header("content-security-policy");
        assert!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
        let nonce =
            policy.split("'nonce-").nth(1).and_then(|rest| rest.split('\'').next()).expect("a nonce").to_owned();
        let page = response.text().await.expect("text");
        assert_eq!(page.matches(&format!("nonce=\"{nonce}\"")).count(), 2);
        assert!(!page.contains("@NONCE@") && !page.contains(".js@") && !page.contains(".css@"), "a part is missing");
        assert!(page.len() <= 108 * 1024, "the page has {} bytes", page.len());
        // `url(#id)` refers to an element within the page.
        let reaching = page.replace("url(#", "");
        for outside in ["src=\"http", "href=\"http", "@import", "url("] {
            assert!(!reaching.contains(outside), "the page loads an external resource: {outside}");
        }
        nonces.push(nonce);
    }
    assert_ne!(nonces[0], nonces[1]);
    let json = admin.http.get(format!("{}/v1/ring", admin.base)).send().await.expect("a reply");
    assert_eq!(json.headers()["x-content-type-options"], "nosniff");
    assert_eq!(json.headers()["cache-control"], "no-store");
}

#[tokio::test]
async fn openapi_lists_the_served_paths() {
    let admin = Admin::start().await;
    let (_, document) = admin.get("/openapi.json").await;
    let paths = document["paths"].as_object().expect("paths");
    for path in [
        "/",
        "/v1/ring",
        "/v1/nodes",
        "/v1/health",
        "/v1/teams",
        "/v1/traffic",
        "/v1/lookup",
        "/v1/watch",
        "/v1/groups/{id}",
        "/v1/groups/{id}/members",
        "/v1/groups/{id}/transfer-leader",
        "/v1/groups/{id}/split",
        "/v1/groups/{id}/merge",
        "/v1/groups/{id}/check",
        "/v1/groups/{id}/digests",
        "/v1/groups/{id}/repartition",
        "/v1/nodes/{id}/drain",
        "/v1/nodes/{id}/undrain",
        "/v1/nodes/{id}/remove",
        "/v1/operations",
        "/v1/events",
        "/livez",
        "/readyz",
        "/metrics",
        "/version",
    ] {
        assert!(paths.contains_key(path), "{path} is missing");
        let real = path.replace("{id}", GROUP);
        let status = admin.http.get(format!("{}{real}", admin.base)).send().await.expect("a reply").status();
        assert_ne!(status, StatusCode::NOT_FOUND, "{path} is documented and not served");
    }
}
