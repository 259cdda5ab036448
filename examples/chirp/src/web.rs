//! The page and the HTTP API.
//!
//! Another site cannot make a browser write here. Every write needs PUT, DELETE or the `Idempotency-Key` header, which
//! browsers send across sites only if the server allows it by CORS.

use crate::error::Result;
use crate::live;
use crate::name::Name;
use crate::store::Store;
use axum::Router;
use axum::extract::{DefaultBodyLimit, Path, Query, Request, State};
use axum::http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderMap, StatusCode, uri::Authority};
use axum::middleware::{self, Next};
use axum::response::sse::{KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, put};
use futures::StreamExt as _;
use serde::Serialize;
use serde_json::json;
use std::collections::HashMap;
use std::net::IpAddr;

const MAX_BODY_BYTES: usize = 4096;
const POLICY: &str = "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

type Parameters = Query<HashMap<String, String>>;

pub(crate) fn router(store: Store) -> Router {
    let file = |kind: &'static str, text: &'static str| get(([(CONTENT_TYPE, kind)], text));
    Router::new()
        .route("/", file("text/html", include_str!("../page/index.html")))
        .route("/chirp.css", file("text/css", include_str!("../page/chirp.css")))
        .route("/chirp.js", file("text/javascript", include_str!("../page/chirp.js")))
        .route("/chirp.svg", file("image/svg+xml", include_str!("../page/chirp.svg")))
        .route("/users", get(search))
        .route("/users/{user}", get(profile).put(sign_up))
        .route("/users/{user}/posts", get(posts).post(post))
        .route("/users/{user}/follows/{author}", put(follow).delete(unfollow))
        .route("/users/{user}/timeline", get(timeline))
        .route("/users/{user}/events", get(events))
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(middleware::from_fn(protect))
        .with_state(store)
}

async fn sign_up(store: State<Store>, user: Path<Name>) -> Result<Response> {
    Ok(reply(json!({ "created": store.sign_up(&user).await? })))
}

async fn search(store: State<Store>, query: Parameters) -> Result<Response> {
    store.search(query.get("prefix").map_or("", String::as_str)).await.map(reply)
}

async fn profile(store: State<Store>, user: Path<Name>) -> Result<Response> {
    let ((), follows, followers) =
        tokio::try_join!(store.require(&user), store.follows(&user), store.followers(&user))?;
    Ok(reply(json!({ "followers": followers, "follows": follows })))
}

async fn post(store: State<Store>, user: Path<Name>, headers: HeaderMap, text: String) -> Result<Response> {
    let id = headers.get("idempotency-key").and_then(|id| id.to_str().ok()).unwrap_or_default();
    Ok(reply(json!({ "number": store.post(&user, id, &text).await? })))
}

async fn posts(store: State<Store>, user: Path<Name>) -> Result<Response> {
    store.require(&user).await?;
    store.latest_posts(&user).await.map(reply)
}

async fn follow(store: State<Store>, Path((user, author)): Path<(Name, Name)>) -> Result<()> {
    store.follow(&user, &author).await
}

async fn unfollow(store: State<Store>, Path((user, author)): Path<(Name, Name)>) -> Result<()> {
    store.unfollow(&user, &author).await
}

async fn timeline(store: State<Store>, user: Path<Name>) -> Result<Response> {
    store.require(&user).await?;
    let (posts, _) = store.timeline(store.authors(&user).await?).await?;
    Ok(reply(posts))
}

async fn events(State(store): State<Store>, Path(user): Path<Name>, query: Parameters) -> Result<Response> {
    store.require(&user).await?;
    let events = live::events(store, user, query.get("after").map_or("", String::as_str))?;
    Ok(Sse::new(events.map(Result::Ok)).keep_alive(KeepAlive::default()).into_response())
}

fn reply(body: impl Serialize) -> Response {
    ([(CONTENT_TYPE, "application/json")], format!("{}\n", json!(body))).into_response()
}

/// Adds security headers. Rejects host names, because another site could point its own name at Chirp (DNS rebinding).
async fn protect(request: Request, next: Next) -> Response {
    let is_direct = |host: &str| host == "localhost" || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let authority = request.headers().get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    if !authority.is_some_and(|authority| is_direct(authority.host())) {
        return (StatusCode::FORBIDDEN, "open Chirp by its IP address, or as localhost\n").into_response();
    }
    ([(CONTENT_SECURITY_POLICY, POLICY), (X_CONTENT_TYPE_OPTIONS, "nosniff")], next.run(request).await).into_response()
}
