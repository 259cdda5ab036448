//! Tests the gateway's HTTP behaviour against fake nodes.

#[path = "../../client/tests/fake/mod.rs"]
mod fake;

use fake::{Cluster, Fault, TIMES};
use reqwest::{Client, StatusCode};
use scatter_gateway::{GatewaySettings, PROGRAM};
use scatter_protocol::codec::Encode as _;
use scatter_protocol::cut::{CutId, CutOutcome, MissingView};
use scatter_protocol::txn::{OpError, OpErrorKind, OpResult, TxnOutcome, Verdict};
use scatter_protocol::types::{NodeId, Version};
use scatter_service::configuration::{Invocation, load};
use scatter_service::{Process, Shutdown};
use scatter_wire::Refusal;
use serde_json::{Value, json};
use std::ffi::OsString;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

struct Gateway {
    cluster: Arc<Cluster>,
    http: Client,
    base: String,
    shutdown: Shutdown,
    task: JoinHandle<()>,
}

impl Gateway {
    async fn start() -> Self {
        let cluster = Cluster::start(3).await;
        let seed = cluster.address(1);
        Self::with_seed(cluster, seed).await
    }

    async fn with_seed(cluster: Arc<Cluster>, seed: String) -> Self {
        let listen = format!("{}:8080", cluster.host);
        let arguments = ["scatter-gateway", "--listen", &listen, "--seeds", &seed, "--cluster", "fake"];
        let loaded = load::<GatewaySettings>(&PROGRAM, arguments.map(OsString::from), []);
        let Ok(Invocation::Run(settings)) = loaded else { panic!("the arguments do not load") };
        let shutdown = Shutdown::new();
        let process = Process { program: PROGRAM, shutdown: shutdown.clone() };
        let task =
            tokio::spawn(async move { scatter_gateway::run(*settings, process).await.expect("the program runs") });
        let tls = scatter_tls::client::without_roots();
        let http = Client::builder().use_preconfigured_tls(tls).no_proxy().build().expect("a client");
        let gateway = Self { cluster, http, base: format!("http://{listen}"), shutdown, task };
        while gateway.http.get(gateway.url("/livez")).send().await.is_err() {
            tokio::task::yield_now().await;
        }
        gateway
    }

    fn url(&self, path: &str) -> String {
        format!("{}{path}", self.base)
    }

    async fn get(&self, path: &str) -> (StatusCode, String) {
        let response = self.http.get(self.url(path)).send().await.expect("a reply");
        (response.status(), response.text().await.expect("a body"))
    }

    async fn put(&self, path: &str, body: &'static str) -> (StatusCode, Value) {
        let request = self.http.put(self.url(path)).header("Request-Timeout", "20s").body(body);
        let response = request.send().await.expect("a reply");
        let status = response.status();
        (status, response.json().await.unwrap_or(Value::Null))
    }

    /// Sends a transaction with the content type of `curl -d`.
    async fn txn(&self, operation: Value, headers: &[(&str, &str)]) -> Value {
        let request = self.http.post(self.url("/v1/txn")).header("Content-Type", "application/x-www-form-urlencoded");
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let response = request.body(json!({ "then": [operation] }).to_string()).send().await.expect("a reply");
        response.json().await.expect("JSON")
    }

    async fn cut(&self, timeout: &str) -> Value {
        let request = self.http.post(self.url("/v1/cuts")).header("Request-Timeout", timeout);
        request.send().await.expect("a reply").json().await.expect("JSON")
    }

    async fn ready(&self) {
        while self.get("/readyz").await.0 != StatusCode::OK {
            tokio::task::yield_now().await;
        }
    }
}

#[tokio::test]
async fn serves_writes_and_reads() {
    let gateway = Gateway::start().await;
    assert_eq!(gateway.put("/v1/kv/a%2Fb", "one").await.0, StatusCode::CREATED);
    assert_eq!(gateway.put("/v1/kv/a%2Fb", "two").await.0, StatusCode::OK);
    let response = gateway.http.get(gateway.url("/v1/kv/a%2Fb")).send().await.expect("a reply");
    assert_eq!(response.status(), StatusCode::OK);
    assert_eq!(response.headers()["scatter-group"], "0000000000000abc");
    assert_eq!(response.headers()["scatter-consistency"], "linearizable");
    assert_eq!(response.bytes().await.expect("a body"), "two");
    let stale = gateway.http.get(gateway.url("/v1/kv/a%2Fb?consistency=any")).send().await.expect("a reply");
    assert!(stale.headers().contains_key("scatter-staleness"));
    let deleted = gateway.http.delete(gateway.url("/v1/kv/a%2Fb")).send().await.expect("a reply");
    assert_eq!(deleted.status(), StatusCode::NO_CONTENT);
    assert_eq!(gateway.get("/v1/kv/a%2Fb").await.0, StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn failed_condition_returns_412() {
    let gateway = Gateway::start().await;
    gateway.put("/v1/kv/a", "one").await;
    let request = gateway.http.put(gateway.url("/v1/kv/a")).header("If-None-Match", "*").body("two");
    assert_eq!(request.send().await.expect("a reply").status(), StatusCode::PRECONDITION_FAILED);
}

#[tokio::test]
async fn errors_report_write_outcome() {
    let gateway = Gateway::start().await;
    gateway.cluster.inject(Fault::Reject(Refusal::DiskFull));
    let (status, problem) = gateway.put("/v1/kv/a", "one").await;
    assert_eq!((status, &problem["outcome"]), (StatusCode::SERVICE_UNAVAILABLE, &"not_applied".into()));
    gateway.cluster.inject(Fault::ApplyThenDisconnect);
    gateway.cluster.inject(Fault::Reject(Refusal::DiskFull));
    let (status, problem) = gateway.put("/v1/kv/a", "one").await;
    assert_eq!((status, &problem["outcome"]), (StatusCode::GATEWAY_TIMEOUT, &"unknown".into()), "{problem}");
    assert!(problem["detail"].to_string().contains("disk"), "{problem}");

    gateway.cluster.freeze(1, true);
    let request = gateway.http.put(gateway.url("/v1/kv/a")).header("Request-Timeout", "200ms").body("one");
    let response = request.send().await.expect("a reply");
    assert_eq!(response.status(), StatusCode::GATEWAY_TIMEOUT);
    let problem: Value = response.json().await.expect("a problem");
    assert_eq!((&problem["outcome"], &problem["retryable"]), (&"unknown".into(), &false.into()));
    assert_eq!(problem["type"], "urn:scatter:problem:outcome-unknown");
    let read = gateway.http.get(gateway.url("/v1/kv/a")).header("Request-Timeout", "200ms");
    let problem: Value = read.send().await.expect("a reply").json().await.expect("a problem");
    assert_eq!(problem["type"], "urn:scatter:problem:deadline-exceeded");
}

#[tokio::test]
async fn propagates_trace_and_reports_timings() {
    let gateway = Gateway::start().await;
    let ask = async |headers: &[(&str, &str)]| {
        let request = gateway.http.put(gateway.url("/v1/kv/a")).body("one");
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        request.send().await.expect("a reply")
    };
    let plain = ask(&[]).await;
    assert!(plain.headers().contains_key("x-request-id") && !plain.headers().contains_key("server-timing"));
    assert!(gateway.cluster.traces.lock().is_empty(), "untraced requests carry no trace context");
    let named = ask(&[("X-Request-Id", "r-1")]).await;
    assert!(named.headers()["x-request-id"] == "r-1" && !named.headers().contains_key("server-timing"));
    let timed = ask(&[("X-Request-Id", "r-2"), ("Scatter-Trace", "times")]).await;
    let timing = timed.headers()["server-timing"].to_str().expect("text").to_owned();
    for part in
        ["total;dur=", "attempts;desc=\"1\"", "node;desc=\"0000000000000001\"", "group;desc=\"0000000000000abc\""]
    {
        assert!(timing.contains(part), "{part}: {timing}");
    }
    for (step, took) in TIMES.steps() {
        assert!(timing.contains(&format!("{step};dur={}", took.as_micros() as f64 / 1000.0)), "{timing}");
    }
    let received: Vec<_> =
        gateway.cluster.traces.lock().iter().map(|trace| (trace.id.to_string(), trace.times)).collect();
    assert_eq!(received, [("r-1".to_owned(), false), ("r-2".to_owned(), true)]);
}

#[tokio::test]
async fn lost_reply_is_retried_transparently() {
    let gateway = Gateway::start().await;
    gateway.cluster.inject(Fault::ApplyThenDisconnect);
    assert_eq!(gateway.put("/v1/kv/a", "one").await.0, StatusCode::CREATED);
    assert_eq!(gateway.cluster.group.lock().applied.len(), 1);
}

#[tokio::test]
async fn ready_once_a_leader_is_known() {
    let cluster = Cluster::start(3).await;
    cluster.depose();
    let address = cluster.kill(1).await;
    let gateway = Gateway::with_seed(cluster, address.clone()).await;
    assert_eq!(gateway.get("/livez").await.0, StatusCode::OK);
    let (status, problem) = gateway.get("/readyz").await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    assert!(problem.contains("seed"), "{problem}");
    gateway.cluster.run_node(NodeId(1), &address).await;
    while !gateway.get("/readyz").await.1.contains("leader") {
        tokio::task::yield_now().await;
    }
    gateway.cluster.elect(2);
    gateway.ready().await;
}

#[tokio::test]
async fn exports_client_metrics() {
    let gateway = Gateway::start().await;
    gateway.ready().await;
    gateway.put("/v1/kv/a", "one").await;
    let (_, metrics) = gateway.get("/metrics").await;
    for line in [
        "scatter_client_writes_total 1",
        "scatter_client_in_flight 0",
        "scatter_client_known_groups 1",
        "scatter_client_shed_total 0",
        "scatter_client_retries_total 0",
        "scatter_client_redirects_total 0",
        "scatter_client_cache_hits_total",
    ] {
        assert!(metrics.contains(line), "`{line}` is missing in:\n{metrics}");
    }
}

#[tokio::test]
async fn stops_on_shutdown_request() {
    let gateway = Gateway::start().await;
    gateway.shutdown.request();
    tokio::time::timeout(Duration::from_secs(20), gateway.task).await.expect("in time").expect("no panic");
}

fn add() -> Value {
    json!({ "op": "add", "key": "n", "by": 1 })
}

fn decided(error: Option<OpErrorKind>) -> TxnOutcome {
    let error = error.map(|kind| OpError { index: 0, kind });
    let results = vec![(0_u16, OpResult::Added { number: 42 })].to_bytes();
    TxnOutcome::Decided { verdict: Verdict { version: Version(7), failed: None, error, replayed: false, results } }
}

#[tokio::test]
async fn form_runs_a_traced_transaction_unless_it_comes_from_another_site() {
    let gateway = Gateway::start().await;
    gateway.cluster.group.lock().txn_outcomes.push_back(Some(decided(None)));
    for header in [("Origin", "https://other.example"), ("Origin", "null"), ("Sec-Fetch-Site", "cross-site")] {
        assert_eq!(gateway.txn(add(), &[header]).await["status"], 403);
        let request = gateway.http.post(gateway.url("/v1/kv/n?add=1")).header(header.0, header.1);
        assert_eq!(request.send().await.expect("a reply").status(), StatusCode::FORBIDDEN);
    }
    let reply = gateway.txn(add(), &[("X-Request-Id", "r-1"), ("Request-Timeout", "20s")]).await;
    assert_eq!(reply, json!({ "succeeded": true, "version": 7, "results": [{ "number": 42 }] }));
    assert_eq!(gateway.cluster.traces.lock()[0].id.to_string(), "r-1");
}

#[tokio::test]
async fn transaction_errors_report_type_and_outcome() {
    let gateway = Gateway::start().await;
    let check = |problem: Value, name: &str, outcome: &str, retryable: bool| {
        assert_eq!(problem["type"], format!("urn:scatter:problem:{name}"), "{problem}");
        assert!(problem["outcome"] == outcome && problem["retryable"] == retryable, "{problem}");
    };
    for (reply, name, outcome, retryable) in [
        (TxnOutcome::Unsupported, "upgrade-incomplete", "not_applied", true),
        (TxnOutcome::IdempotencyMismatch, "idempotency-mismatch", "not_applied", false),
        (decided(Some(OpErrorKind::NotANumber)), "add-failed", "not_applied", false),
        (decided(Some(OpErrorKind::Overflow)), "add-failed", "not_applied", false),
        (decided(Some(OpErrorKind::ReadsTooLarge)), "too-large", "not_applied", false),
        (TxnOutcome::Unknown, "outcome-unknown", "unknown", false),
    ] {
        gateway.cluster.group.lock().txn_outcomes.push_back(Some(reply));
        check(gateway.txn(add(), &[("Request-Timeout", "20s")]).await, name, outcome, retryable);
    }
    gateway.cluster.group.lock().txn_outcomes.push_back(Some(TxnOutcome::Unknown));
    let headers = [("Request-Timeout", "20s"), ("Idempotency-Key", "i")];
    check(gateway.txn(add(), &headers).await, "outcome-unknown", "unknown", true);
    gateway.cluster.freeze(1, true);
    let read = gateway.txn(json!({ "op": "get", "key": "n" }), &[("Request-Timeout", "200ms")]);
    check(read.await, "unavailable", "not_applied", true);
}

#[tokio::test]
async fn cut_is_read_until_it_is_lost() {
    let gateway = Gateway::start().await;
    let cut = gateway.cut("20s").await;
    assert_eq!(cut["cluster"], fake::CLUSTER.to_string());
    let [id, cursor] = [&cut["id"], &cut["parts"][0]["cursor"]].map(|text| text.as_str().expect("text"));
    let path = format!("/v1/cuts/{id}?cursor={cursor}");
    let request = gateway.http.get(gateway.url(&path)).header("Accept", "application/x-ndjson");
    let page = request.send().await.expect("a reply");
    assert!(page.headers().contains_key("content-length"));
    assert_eq!(page.json::<Value>().await.expect("one line")["value"], "value");
    gateway.cluster.cuts.lock().missing.extend((1..=3).map(|node| (NodeId(node), MissingView::Gone)));
    assert_eq!(gateway.get(&path).await.0, StatusCode::GONE);
}

#[tokio::test]
async fn failed_cut_reports_its_cause() {
    let gateway = Gateway::start().await;
    let (cuts, group) = (&gateway.cluster.cuts, fake::GROUP.to_string());
    let expect = async |timeout, kind: &str, detail: &str| {
        let problem = gateway.cut(timeout).await;
        assert_eq!(problem["type"], format!("urn:scatter:problem:{kind}"), "{problem}");
        assert!(problem["detail"].as_str().expect("text").contains(detail), "{problem}");
        problem["group"].clone()
    };
    let open = CutId { request: 7, attempt: 0 };
    cuts.lock().pins.extend([CutOutcome::TooManyCuts { open: vec![open] }, CutOutcome::Unsupported]);
    cuts.lock().pins.extend(vec![CutOutcome::Changed; 5]);
    expect("20s", "too-many-cuts", &open.to_string()).await;
    expect("20s", "upgrade-incomplete", "all nodes").await;
    expect("20s", "cut-interrupted", "longer `hold`").await;
    cuts.lock().refusal = Some(Refusal::DiskFull);
    assert_eq!(expect("20s", "storage-full", "disk space").await, group);
    cuts.lock().refusal = Some(Refusal::Overloaded);
    assert_eq!(expect("2s", "overloaded", "budget for pauses").await, group);
    gateway.cluster.freeze(1, true);
    assert_eq!(expect("200ms", "unavailable", &group).await, group);
}

#[tokio::test]
async fn idempotency_limit_is_a_retryable_overload() {
    let gateway = Gateway::start().await;
    gateway.cluster.inject(Fault::Reject(Refusal::IdempotencyFull));
    let put = || gateway.http.put(gateway.url("/v1/kv/a")).header("Idempotency-Key", "once").send();
    let response = put().await.expect("a reply");
    assert!(response.headers().contains_key("retry-after"));
    let problem: Value = response.json().await.expect("a problem");
    assert_eq!(problem["type"], "urn:scatter:problem:overloaded");
    assert_eq!((&problem["outcome"], &problem["retryable"]), (&"not_applied".into(), &true.into()));
    assert!(problem["detail"].as_str().expect("text").contains("idempotency keys"), "{problem}");
    assert!(put().await.expect("a reply").status().is_success());
}
