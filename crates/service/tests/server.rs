//! Tests the HTTP server over real sockets: timeouts, connection limits, invalid requests and shutdown.

use futures::{StreamExt as _, stream};
use http::{Request, Response};
use http_body_util::BodyExt as _;
use scatter_auth::{AdminOperation, Auth, AuthSettings, Caller, Mode, Permission};
use scatter_service::http::{
    Body, CommonHandler, Handler, HttpSettings, RequestBody, Routes, ServerMetrics, bind, serve,
};
use scatter_service::{Address, Program, SecurityContext, Shutdown, metrics};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

const PROGRAM: Program = Program { name: "scatter-test", about: "A test.", version: "9.8.7", flags: &[] };

/// A generous timeout, so that slow hosts do not fail the tests.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A handler with extra test routes. `/wait` blocks until the test releases it, and `/big` returns 64 MiB.
struct TestHandler {
    common: CommonHandler,
    entered: Semaphore,
    go: Semaphore,
}

impl Handler for TestHandler {
    async fn handle(&self, request: Request<RequestBody>, caller: Caller) -> Response<Body> {
        match request.uri().path() {
            "/wait" => {
                self.entered.add_permits(1);
                self.go.acquire().await.expect("open").forget();
                Response::new(Body::from("waited"))
            }
            "/big" => Response::new(Body::from(vec![b'x'; 64 << 20])),
            path @ ("/stream" | "/endless") => {
                let lines = stream::iter([std::io::Result::Ok("line\n")]).chain(stream::pending());
                let lines = lines.take(if path == "/stream" { 1 } else { 2 });
                Response::new(Body::stream(axum::body::Body::from_stream(lines)))
            }
            _ => self.common.respond(request, caller).await,
        }
    }
}

struct Server {
    address: SocketAddr,
    test: Arc<TestHandler>,
    shutdown: Shutdown,
    task: JoinHandle<()>,
}

async fn start(change: impl FnOnce(&mut HttpSettings)) -> Server {
    start_secured(SecurityContext::default(), change).await
}

async fn start_secured(security: SecurityContext, change: impl FnOnce(&mut HttpSettings)) -> Server {
    let mut settings = HttpSettings { listen: "127.0.0.1:0".parse().expect("an address"), ..HttpSettings::default() };
    change(&mut settings);
    let registry = metrics::registry();
    let server_metrics = ServerMetrics::register(&registry).expect("metrics");
    let shutdown = Shutdown::new();
    let router = Routes::default()
        .route("/echo", Permission::Authenticated, axum::routing::post(async |body: bytes::Bytes| body))
        .route("/split", Permission::AdminOperation(AdminOperation::Split), axum::routing::post(async || "done"));
    let common = CommonHandler::new(&PROGRAM, registry, Arc::new(|| Ok(())), "{}", shutdown.clone())
        .with_routes(router)
        .with_body_idle(Duration::from_millis(settings.body_idle_ms));
    let test = Arc::new(TestHandler { common, entered: Semaphore::new(0), go: Semaphore::new(0) });
    let listener = bind(&settings.listen, "http.listen").await.expect("bound").with_security(security);
    let address = listener.local_address();
    let task = tokio::spawn({
        let (test, shutdown) = (Arc::clone(&test), shutdown.clone());
        async move { serve(listener, &settings, server_metrics, test, shutdown).await }
    });
    Server { address, test, shutdown, task }
}

impl Server {
    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.expect("connected")
    }

    /// Sends `text` on a new connection and returns everything received until the server closes the connection.
    async fn send_raw(&self, text: &str) -> String {
        let mut stream = self.connect().await;
        // The server may reply and close before it has read the whole request.
        let _ = stream.write_all(text.as_bytes()).await;
        rest(&mut stream).await
    }
}

async fn rest(stream: &mut TcpStream) -> String {
    let mut all = Vec::new();
    let read = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut all));
    // Treat a connection reset like a normal close.
    let _ = read.await.expect("the server ends the connection");
    String::from_utf8_lossy(&all).into_owned()
}

/// Sends `text` and reads until the reply contains `end`. The connection stays open.
async fn exchange(stream: &mut TcpStream, text: &str, end: &str) -> String {
    stream.write_all(text.as_bytes()).await.expect("sent");
    let mut all = Vec::new();
    let mut buffer = [0; 4096];
    while !String::from_utf8_lossy(&all).contains(end) {
        let read = tokio::time::timeout(TIMEOUT, stream.read(&mut buffer)).await.expect("a reply").expect("read");
        assert!(read > 0, "closed after {}", String::from_utf8_lossy(&all));
        all.extend_from_slice(&buffer[..read]);
    }
    String::from_utf8(all).expect("text")
}

const LIVE: &str = "GET /livez HTTP/1.1\r\nhost: t\r\n\r\n";

#[tokio::test]
async fn every_program_has_the_common_routes() {
    let server = start(|_| {}).await;
    let get = async |path: &str| {
        server.send_raw(&format!("GET {path} HTTP/1.1\r\nhost: t\r\nconnection: close\r\n\r\n")).await
    };
    assert!(get("/livez").await.ends_with("\r\n\r\nok\n"));
    assert!(get("/readyz").await.starts_with("HTTP/1.1 200 "));
    assert!(get("/version").await.ends_with(r#"{"name":"scatter-test","version":"9.8.7","commit":"unknown"}"#));
    let metrics = get("/metrics").await;
    for name in ["scatter_http_connections 1", "process_resident_memory_bytes", "process_cpu_seconds_total"] {
        assert!(metrics.contains(name), "`{name}` is missing in {metrics}");
    }
    let unknown = get("/nothing").await;
    assert!(unknown.starts_with("HTTP/1.1 404 ") && unknown.contains("urn:scatter:problem:unknown-path"), "{unknown}");
    let head = server.send_raw("HEAD /livez HTTP/1.1\r\nhost: t\r\nconnection: close\r\n\r\n").await;
    assert!(head.contains("content-length: 3\r\n") && head.ends_with("\r\n\r\n"), "{head}");
    let invalid =
        server.send_raw("POST /livez HTTP/1.1\r\nhost: t\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").await;
    assert!(invalid.starts_with("HTTP/1.1 405 ") && invalid.contains("allow: GET, HEAD\r\n"), "{invalid}");
    let invalid = get("/echo").await;
    assert!(invalid.starts_with("HTTP/1.1 405 ") && invalid.contains("allow: POST\r\n"), "{invalid}");
    let echo = "POST /echo HTTP/1.1\r\nhost: t\r\nconnection: close\r\ncontent-length: 5\r\n\r\nhello";
    assert!(server.send_raw(echo).await.ends_with("hello"));
}

#[tokio::test]
async fn every_reply_has_the_id_of_its_request() {
    let server = start(|_| {}).await;
    let send_request = async |line: &str, headers: &str| {
        server.send_raw(&format!("{line} HTTP/1.1\r\nconnection: close\r\ncontent-length: 0\r\n{headers}\r\n")).await
    };
    let own = "host: t\r\nx-request-id: r-1\r\n";
    for line in ["GET /livez", "HEAD /livez", "GET /version", "POST /echo", "GET /nothing", "POST /livez", "GET /echo"]
    {
        let reply = send_request(line, own).await;
        assert!(reply.contains("\r\nx-request-id: r-1\r\n"), "{line}: {reply}");
        let is_problem = reply.contains("application/problem+json");
        assert_eq!(reply.contains("\"request_id\":\"r-1\""), is_problem, "{line}: {reply}");
    }
    let rejected = send_request("GET /livez", "x-request-id: r-2\r\n").await;
    assert!(rejected.starts_with("HTTP/1.1 400 ") && rejected.contains("\"request_id\":\"r-2\""), "{rejected}");
    let made = send_request("GET /nothing", "host: t\r\nx-request-id: not good\r\n").await;
    let (_, id) = made.split_once("x-request-id: ").expect("an id");
    assert!(made.contains(&format!("\"request_id\":\"{}\"", &id[..32])), "{made}");
}

#[tokio::test]
async fn rejects_malformed_and_oversized_requests() {
    let server = start(|settings| settings.maximum_head_bytes = 8192).await;
    assert!(server.send_raw("garbage\r\n\r\n").await.starts_with("HTTP/1.1 400 "));
    let long = format!("GET /livez HTTP/1.1\r\nhost: t\r\nx: {}\r\n\r\n", "x".repeat(10_000));
    assert!(server.send_raw(&long).await.starts_with("HTTP/1.1 431 "));
}

#[tokio::test]
async fn pipelined_requests_are_answered_in_order() {
    let server = start(|_| {}).await;
    let mut stream = server.connect().await;
    let three = format!("{LIVE}GET /version HTTP/1.1\r\nhost: t\r\n\r\nGET /nothing HTTP/1.1\r\nhost: t\r\n\r\n");
    let replies = exchange(&mut stream, &three, "unknown-path").await;
    let (live, version) = (replies.find("ok\n").expect("first"), replies.find("9.8.7").expect("second"));
    assert!(live < version);
}

#[tokio::test]
async fn trickling_headers_time_out() {
    let server = start(|settings| settings.header_read_ms = 200).await;
    assert_eq!(server.send_raw("GET /livez HTTP/1.1\r\nhost").await, "");
    let mut stream = server.connect().await;
    let drip = async {
        while stream.write_all(b"x").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, drip).await.expect("the server ends the connection");
}

#[tokio::test]
async fn idle_connection_is_closed() {
    let server = start(|settings| settings.keep_alive_idle_ms = 200).await;
    let mut stream = server.connect().await;
    exchange(&mut stream, LIVE, "ok\n").await;
    assert_eq!(rest(&mut stream).await, "");
    assert_eq!(rest(&mut server.connect().await).await, "", "an unused connection is closed too");
}

#[tokio::test]
async fn request_longer_than_the_idle_limit_is_not_idle() {
    let server = start(|settings| settings.keep_alive_idle_ms = 100).await;
    let mut stream = server.connect().await;
    stream.write_all(b"GET /wait HTTP/1.1\r\nhost: t\r\n\r\n").await.expect("sent");
    // A newer idle connection times out while the first connection's request is still running.
    server.test.entered.acquire().await.expect("open").forget();
    let mut other = server.connect().await;
    exchange(&mut other, LIVE, "ok\n").await;
    assert_eq!(rest(&mut other).await, "");
    server.test.go.add_permits(1);
    assert!(exchange(&mut stream, "", "waited").await.starts_with("HTTP/1.1 200 "));
}

const WAIT: &str = "GET /wait HTTP/1.1\r\nhost: t\r\n\r\n";

#[tokio::test]
async fn disconnect_cancels_the_request() {
    let server = start(|_| {}).await;
    let put = "PUT /wait HTTP/1.1\r\nhost: t\r\ncontent-length: 2\r\n\r\nab";
    for (request, pipelined) in [(WAIT, ""), (put, ""), (WAIT, "\r\n"), (put, LIVE)] {
        let mut stream = server.connect().await;
        exchange(&mut stream, LIVE, "ok\n").await;
        stream.write_all(request.as_bytes()).await.expect("sent");
        server.test.entered.acquire().await.expect("open").forget();
        stream.write_all(pipelined.as_bytes()).await.expect("sent");
        stream.shutdown().await.expect("closed");
        assert_eq!(rest(&mut stream).await, "");
    }
}

#[tokio::test]
async fn pipelined_requests_wait_for_a_slow_request() {
    let server = start(|_| {}).await;
    // 1,000 pipelined requests exceed the server's read-ahead limit.
    for count in [1, 1000] {
        let mut stream = server.connect().await;
        stream.write_all(WAIT.as_bytes()).await.expect("sent");
        server.test.entered.acquire().await.expect("open").forget();
        let pipelined = LIVE.repeat(count) + "GET /version HTTP/1.1\r\nhost: t\r\nconnection: close\r\n\r\n";
        stream.write_all(pipelined.as_bytes()).await.expect("sent");
        exchange(&mut server.connect().await, LIVE, "ok\n").await;
        server.test.go.add_permits(1);
        let all = rest(&mut stream).await;
        assert_eq!(all.split_once("waited").expect("the first").1.matches("\r\n\r\nok\n").count(), count);
        assert!(all.ends_with(r#""9.8.7","commit":"unknown"}"#));
    }
}

#[tokio::test]
async fn truncated_body_gets_400() {
    let server = start(|_| {}).await;
    let mut stream = server.connect().await;
    stream.write_all(b"POST /echo HTTP/1.1\r\nhost: t\r\ncontent-length: 10\r\n\r\nab").await.expect("sent");
    stream.shutdown().await.expect("closed");
    let answer = rest(&mut stream).await;
    assert!(answer.starts_with("HTTP/1.1 400 "), "{answer}");
}

#[tokio::test]
async fn unread_reply_times_out() {
    let server = start(|settings| settings.write_idle_ms = 200).await;
    let mut stream = server.connect().await;
    stream.write_all(b"GET /big HTTP/1.1\r\nhost: t\r\n\r\n").await.expect("sent");
    let closed = async {
        // Poll the metric, because reading from the connection would unblock the server's write.
        while !server
            .send_raw("GET /metrics HTTP/1.1\r\nhost: t\r\nconnection: close\r\n\r\n")
            .await
            .contains("scatter_http_connections_ended_total{reason=\"write_timeout\"} 1")
        {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, closed).await.expect("the server ends the connection");
    assert!(rest(&mut stream).await.len() < 64 << 20);
}

#[tokio::test]
async fn full_server_evicts_the_longest_idle_connection() {
    let server = start(|settings| settings.maximum_connections = 2).await;
    let mut first = server.connect().await;
    exchange(&mut first, LIVE, "ok\n").await;
    let mut busy = server.connect().await;
    busy.write_all(b"GET /wait HTTP/1.1\r\nhost: t\r\n\r\n").await.expect("sent");
    server.test.entered.acquire().await.expect("open").forget();
    let mut third = server.connect().await;
    exchange(&mut third, "GET /wait HTTP/1.1\r\nhost: t\r\n\r\n", "").await;
    server.test.entered.acquire().await.expect("open").forget();
    assert_eq!(rest(&mut first).await, "", "the idle one is closed");
    // The rejected client receives the 503 even though it sends a large body.
    let rejected = server
        .send_raw(&format!("PUT /x HTTP/1.1\r\nhost: t\r\ncontent-length: 100000\r\n\r\n{}", "x".repeat(100_000)))
        .await;
    assert!(rejected.starts_with("HTTP/1.1 503 ") && rejected.contains("http.maximum_connections"), "{rejected}");
    let (head, body) = rejected.split_once("\r\n\r\n").expect("head and body");
    assert!(head.contains(&format!("content-length: {}", body.len())), "{rejected}");
    serde_json::from_str::<serde_json::Value>(body).expect("JSON");
    server.test.go.add_permits(2);
    exchange(&mut busy, "", "waited").await;
    exchange(&mut third, "", "waited").await;
}

#[tokio::test]
async fn drain_serves_only_in_flight_requests() {
    let server = start(|_| {}).await;
    let mut idle = server.connect().await;
    exchange(&mut idle, LIVE, "ok\n").await;
    let mut busy = server.connect().await;
    busy.write_all(b"GET /wait HTTP/1.1\r\nhost: t\r\n\r\n").await.expect("sent");
    server.test.entered.acquire().await.expect("open").forget();
    server.shutdown.request();
    assert_eq!(rest(&mut idle).await, "");
    assert!(TcpStream::connect(server.address).await.is_err(), "the listener is closed");
    assert!(!server.task.is_finished(), "a request is still in flight");
    server.test.go.add_permits(1);
    let reply = rest(&mut busy).await;
    assert!(reply.contains("connection: close\r\n") && reply.ends_with("waited"), "{reply}");
    tokio::time::timeout(TIMEOUT, server.task).await.expect("drained").expect("no panic");
}

#[tokio::test]
async fn drain_times_out() {
    let server = start(|settings| settings.drain_ms = 100).await;
    let mut busy = server.connect().await;
    busy.write_all(b"GET /wait HTTP/1.1\r\nhost: t\r\n\r\n").await.expect("sent");
    server.test.entered.acquire().await.expect("open").forget();
    server.shutdown.request();
    tokio::time::timeout(TIMEOUT, server.task).await.expect("drained").expect("no panic");
    assert_eq!(rest(&mut busy).await, "");
}

#[tokio::test]
async fn bind_error_names_the_address_and_setting() {
    let server = start(|_| {}).await;
    let address = Address::from(server.address);
    let error = bind(&address, "http.listen").await.expect_err("in use").to_string();
    for part in [address.to_string().as_str(), "http.listen", "in use by another process"] {
        assert!(error.contains(part), "`{part}` is missing in: {error}");
    }
    let error =
        bind(&"192.0.2.1:1".parse().expect("an address"), "http.listen").await.expect_err("not a local address");
    assert!(error.to_string().contains("does not have that address"), "{error}");
}

#[tokio::test]
async fn sends_100_continue_only_for_acceptable_bodies() {
    let server = start(|_| {}).await;
    let mut stream = server.connect().await;
    let head = "POST /echo HTTP/1.1\r\nhost: t\r\nexpect: 100-continue\r\ncontent-length: 5\r\n\r\n";
    let first = exchange(&mut stream, head, "\r\n\r\n").await;
    assert!(first.starts_with("HTTP/1.1 100 "), "{first}");
    assert!(exchange(&mut stream, "hello", "hello").await.starts_with("HTTP/1.1 200 "));
    let large =
        format!("POST /echo HTTP/1.1\r\nhost: t\r\nexpect: 100-continue\r\ncontent-length: {}\r\n\r\n", 2 << 20);
    let rejected = server.send_raw(&large).await;
    assert!(rejected.starts_with("HTTP/1.1 413 "), "expected 413 without 100 Continue: {rejected}");
    assert!(rejected.contains("\r\nconnection: close\r\n"), "{rejected}");
}

#[tokio::test]
async fn unread_body_closes_the_connection() {
    let server = start(|settings| settings.body_idle_ms = 100).await;
    for (request, status) in [
        ("POST /echo HTTP/1.1\r\nhost: t\r\ncontent-length: 5\r\n\r\nhel", 408),
        ("POST /echo HTTP/1.1\r\nhost: t\r\ncontent-encoding: gzip\r\ncontent-length: 5\r\n\r\nhell", 415),
        ("POST /livez HTTP/1.1\r\nhost: t\r\ncontent-length: 100000\r\n\r\nhello", 405),
        ("POST /echo HTTP/1.1\r\nhost: t\r\ntransfer-encoding: gzip, chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n", 501),
    ] {
        let reply = server.send_raw(request).await;
        assert!(reply.starts_with(&format!("HTTP/1.1 {status} ")), "{request}: {reply}");
        assert!(reply.contains("\r\nconnection: close\r\n"), "{request}: {reply}");
    }
    let mut stream = server.connect().await;
    let echo = "POST /echo HTTP/1.1\r\nhost: t\r\ntransfer-encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n";
    assert!(!exchange(&mut stream, echo, "hello").await.contains("connection: close"), "this body was fully read");
    exchange(&mut stream, LIVE, "ok\n").await;
}

#[tokio::test]
async fn small_unread_body_keeps_the_connection() {
    let server = start(|_| {}).await;
    let mut stream = server.connect().await;
    for (request, end) in [
        ("POST /echo HTTP/1.1\r\nhost: t\r\ncontent-encoding: gzip\r\ncontent-length: 5\r\n\r\nhello", "}"),
        ("DELETE /livez HTTP/1.1\r\nhost: t\r\ncontent-length: 5\r\n\r\nhello", "}"),
        ("GET /livez HTTP/1.1\r\nhost: t\r\ntransfer-encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n", "ok\n"),
        (LIVE, "ok\n"),
    ] {
        let reply = exchange(&mut stream, request, end).await;
        assert!(!reply.contains("connection: close"), "{request}: {reply}");
    }
}

#[tokio::test]
async fn drain_delivers_the_reply_to_an_uploading_client() {
    let server = start(|_| {}).await;
    let mut stream = server.connect().await;
    let length = 3 << 20;
    let head = format!("PUT /wait HTTP/1.1\r\nhost: t\r\ncontent-length: {length}\r\n\r\n");
    stream.write_all(head.as_bytes()).await.expect("sent");
    server.test.entered.acquire().await.expect("open").forget();
    server.shutdown.request();
    server.test.go.add_permits(1);
    stream.readable().await.expect("an answer");
    // The body exceeds the kernel's buffers, so this write succeeds only if the server keeps reading.
    stream.write_all(&vec![b'x'; length]).await.expect("the server keeps reading");
    let reply = rest(&mut stream).await;
    assert!(reply.starts_with("HTTP/1.1 200 ") && reply.ends_with("waited"), "{reply}");
}

#[tokio::test]
async fn request_without_a_host_is_rejected() {
    let server = start(|_| {}).await;
    for head in ["GET /livez HTTP/1.1\r\n", "GET /livez HTTP/1.1\r\nhost: a\r\nhost: b\r\n"] {
        let reply = server.send_raw(&format!("{head}connection: close\r\n\r\n")).await;
        assert!(reply.starts_with("HTTP/1.1 400 ") && reply.contains("`Host`"), "{reply}");
    }
    assert!(server.send_raw("GET /livez HTTP/1.0\r\n\r\n").await.ends_with("ok\n"));
}

#[tokio::test]
async fn problem_converts_to_an_axum_response() {
    let problem = scatter_service::Problem::new(scatter_service::Kind::NotFound, "no such group");
    let response = axum::response::IntoResponse::into_response(problem);
    assert_eq!(response.status(), 404);
    let body = response.into_body().collect().await.expect("a body").to_bytes();
    assert!(String::from_utf8_lossy(&body).contains("no such group"));
}

#[tokio::test]
async fn header_size_limit_is_exact() {
    let server = start(|settings| settings.maximum_head_bytes = 10_000).await;
    let head = "GET /livez HTTP/1.1\r\nhost: t\r\nconnection: close\r\ncookie: ";
    for (bytes, status) in [(10_000, "200"), (10_001, "431")] {
        let reply = server.send_raw(&format!("{head}{}\r\n\r\n", "x".repeat(bytes - head.len() - 4))).await;
        assert_eq!(&reply[9..12], status);
    }
}

#[tokio::test]
async fn truncated_stream_over_http_1_0_ends_with_a_reset() {
    let server = start(|settings| settings.drain_ms = 0).await;
    let (mut whole, mut cut) = (server.connect().await, server.connect().await);
    exchange(&mut whole, "GET /stream HTTP/1.0\r\n\r\n", "line\n").await;
    exchange(&mut cut, "GET /endless HTTP/1.0\r\n\r\n", "line\n").await;
    server.shutdown.request();
    assert_eq!(cut.read(&mut [0]).await.map_err(|error| error.kind()), Err(std::io::ErrorKind::ConnectionReset));
    assert_eq!(whole.read(&mut [0]).await.expect("a normal close"), 0);
}

#[tokio::test]
async fn full_server_evicts_a_stalled_connection() {
    let server = start(|settings| {
        (settings.maximum_connections, settings.body_idle_ms, settings.write_idle_ms) = (1, 1, 600_000);
    })
    .await;
    let mut unread = server.connect().await;
    exchange(&mut unread, "GET /big HTTP/1.1\r\nhost: t\r\n\r\n", "xxx").await;
    let served = async {
        while !server.send_raw("GET /version HTTP/1.0\r\n\r\n").await.contains("9.8.7") {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, served).await.expect("the stalled connection is evicted");
}

/// Returns an auth setup that lets anonymous clients run one split at a time and nothing else.
fn split_only_auth(file: &tempfile::NamedTempFile) -> SecurityContext {
    std::fs::write(file, "[role.a]\norders = [\"split\"]\n[who.anyone]\nroles = [\"a\"]").expect("written");
    let settings =
        AuthSettings { mode: Mode::On, file: file.path().into(), maximum_in_flight: 2, ..Default::default() };
    SecurityContext::from_parts(scatter_tls::Tls::default(), Auth::load(&settings).expect("a valid file"))
}

#[tokio::test]
async fn upload_holds_no_permit_and_is_reauthorized() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let security = split_only_auth(&file);
    let server = start_secured(security.clone(), |settings| settings.body_idle_ms = 60_000).await;
    let mut slow = server.connect().await;
    let head = "POST /split HTTP/1.1\r\nhost: t\r\nexpect: 100-continue\r\ncontent-length: 2\r\n\r\n";
    exchange(&mut slow, head, "\r\n\r\n").await;
    assert!(server.send_raw("POST /split HTTP/1.0\r\n\r\n").await.ends_with("done"));
    std::fs::write(&file, "[who.other]").expect("written");
    security.auth().reload().expect("a valid file");
    assert!(exchange(&mut slow, "{}", "\r\n\r\n").await.starts_with("HTTP/1.1 401 "));
}

#[tokio::test]
async fn cors_admits_only_listed_origins_and_keeps_authentication() {
    const APP: &str = "https://app.example";
    const PREFLIGHT: &str = "access-control-request-method: POST\r\naccess-control-request-headers: if-match\r\n";
    let file = tempfile::NamedTempFile::new().expect("a file");
    let on = start_secured(split_only_auth(&file), |settings| settings.cors_origins = vec![APP.into()]).await;
    let off = start(|_| {}).await;
    for (is_on, origin, line, more, status, part) in [
        (true, APP, "OPTIONS /version", PREFLIGHT, "204", "access-control-allow-headers: if-match"),
        (true, APP, "POST /split", "", "200", "access-control-expose-headers: ETag"),
        (true, APP, "GET /version", "", "401", "WWW-Authenticate"),
        (true, APP, "GET /version?token=x", "", "400", "X-Request-Id"),
        (true, "https://app.example.org", "OPTIONS /split", PREFLIGHT, "403", "http.cors_origins"),
        (true, "http://app.example", "POST /split", "authorization: Bearer x\r\n", "403", "http.cors_origins"),
        (true, "null", "GET /version", "", "403", "http.hosts"),
        (false, APP, "OPTIONS /split", PREFLIGHT, "403", "http.hosts"),
        (false, APP, "GET /livez", "", "200", "ok"),
    ] {
        let head = format!("host: db.example\r\norigin: {origin}\r\nsec-fetch-site: cross-site\r\n{more}");
        let reply = if is_on { &on } else { &off }.send_raw(&format!("{line} HTTP/1.0\r\n{head}\r\n")).await;
        assert!(&reply[9..12] == status && reply.contains(part), "{line} from {origin}: {reply}");
        let allowed = reply.lines().find_map(|line| line.strip_prefix("access-control-allow-origin: "));
        assert_eq!((allowed, reply.contains("vary: Origin")), ((is_on && origin == APP).then_some(APP), is_on));
    }
}
