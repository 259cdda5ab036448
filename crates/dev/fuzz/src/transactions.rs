//! Fuzzes the body of `POST /v1/txn` through the API's handler.

#![no_main]

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use scatter_api::testing::MemoryBackend;
use scatter_api::{Api, ApiMetrics, ApiSettings};
use scatter_service::http::{CommonHandler, HttpSettings};
use scatter_service::{Program, Shutdown};
use std::sync::{Arc, LazyLock};
use tokio::runtime::{Builder, Runtime};

const PROGRAM: Program = Program { name: "scatter-fuzz", about: "A fuzz target.", version: "1", flags: &[] };

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().enable_time().build().expect("the runtime starts"));
static METRICS: LazyLock<ApiMetrics> =
    LazyLock::new(|| ApiMetrics::register(&prometheus::Registry::new()).expect("the registry is empty"));

libfuzzer_sys::fuzz_target!(|input: &[u8]| RUNTIME.block_on(post(input)));

async fn post(body: &[u8]) {
    let (metrics, registry) = (METRICS.clone(), prometheus::Registry::new());
    let common = CommonHandler::new(&PROGRAM, registry, Arc::new(|| Ok(())), "{}", Shutdown::new());
    let api = Api::new(MemoryBackend::new(), &ApiSettings::default(), &HttpSettings::default(), metrics, common);
    let request = http::Request::post("/v1/txn").header("content-type", "application/json");
    let request = request.body(Full::new(Bytes::copy_from_slice(body))).expect("the request is valid");
    let response = api.respond(request, scatter_auth::Auth::default().peer(None, None)).await;
    assert!(!response.status().is_server_error(), "{response:?}");
    let reply = response.into_body().collect().await.expect("the reply is complete").to_bytes();
    serde_json::from_slice::<serde_json::Value>(&reply).expect("the reply is JSON");
}
