//! Tests the framing, disconnects, stalls and admission of watches and keep-alives over real sockets.

use super::User::{Ada, Metered};
use super::{Server, User, sessions};
use scatter_api::ApiSettings;
use scatter_service::SecurityContext;
use scatter_service::http::{HttpSettings, ServerMetrics, bind, serve};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpSocket, TcpStream};

const WATCH: &str = "GET /v1/watch HTTP/1.1";

/// A generous timeout, so that slow hosts do not fail the tests.
const TIMEOUT: Duration = Duration::from_secs(60);

type Connection = BufReader<TcpStream>;

struct Port<'a>(&'a Server, SocketAddr);

impl<'a> Port<'a> {
    async fn open(server: &'a Server, http: HttpSettings) -> Self {
        let security = SecurityContext::from_parts(Default::default(), server.auth.clone());
        let listener = bind(&"127.0.0.1:0".parse().unwrap(), "http.listen").await.unwrap().with_security(security);
        let (address, metrics) = (listener.local_address(), ServerMetrics::register(&server.registry).unwrap());
        let (api, shutdown) = (server.api.clone(), server.shutdown.clone());
        tokio::spawn(async move { serve(listener, &http, metrics, api, shutdown).await });
        Self(server, address)
    }

    /// Sends a request, and returns the connection and the head of the response.
    async fn request(&self, user: User, lines: &str) -> (Connection, String) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(64 << 10).unwrap();
        let mut connection = BufReader::new(socket.connect(self.1).await.unwrap());
        let request = format!("{lines}\r\nhost: t\r\nauthorization: {}\r\n\r\n", self.0.bearers[user as usize]);
        connection.write_all(request.as_bytes()).await.unwrap();
        let head = read_until(&mut connection, "\r\n\r\n").await;
        (connection, head)
    }
}

async fn read_until(connection: &mut Connection, part: &str) -> String {
    let (mut text, deadline) = (String::new(), tokio::time::Instant::now() + TIMEOUT);
    while !text.contains(part) {
        let read = tokio::time::timeout_at(deadline, connection.read_line(&mut text)).await;
        assert_ne!(read.expect(part).expect(part), 0, "`{part}` is missing in {text}");
    }
    text
}

async fn read_rest(mut connection: Connection) -> std::io::Result<String> {
    let mut text = String::new();
    tokio::time::timeout(TIMEOUT, connection.read_to_string(&mut text)).await.unwrap().map(|_| text)
}

async fn until(condition: impl Fn() -> bool) {
    let deadline = std::time::Instant::now() + TIMEOUT;
    while !condition() {
        assert!(std::time::Instant::now() < deadline);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn chunks(mut body: &str) -> Vec<&str> {
    let mut all = Vec::new();
    while body != "0\r\n\r\n" {
        let (size, rest) = body.split_once("\r\n").unwrap();
        let (chunk, rest) = rest.split_at(usize::from_str_radix(size, 16).unwrap());
        all.push(chunk);
        body = rest.strip_prefix("\r\n").unwrap();
    }
    all
}

#[tokio::test]
async fn ready_events_share_a_chunk_and_shutdown_ends_the_stream_cleanly() {
    let server = Server::new(ApiSettings::default());
    server.publish_put("one");
    server.publish_put("two");
    let http = HttpSettings { cors_origins: vec!["http://app".into()], ..HttpSettings::default() };
    let port = Port::open(&server, http).await;
    let (chunked, head) = port.request(Ada, &format!("{WATCH}\r\norigin: http://app")).await;
    for part in ["transfer-encoding: chunked", "x-accel-buffering: no", "no-transform", "allow-origin: http://app"] {
        assert!(head.contains(part), "{head}");
    }
    let (plain, head) = port.request(Ada, "GET /v1/watch HTTP/1.0\r\nconnection: close").await;
    assert!(!head.contains("chunked"), "{head}");
    until(|| server.metric("scatter_watch_events_total") == 6).await;
    server.shutdown.request();
    let (chunked, plain) = (read_rest(chunked).await.unwrap(), read_rest(plain).await.unwrap());
    let chunks = chunks(&chunked);
    let closed = chunks.last().unwrap();
    assert_eq!(chunks[0].matches("event: ").count(), 3);
    assert!(closed.starts_with("event: closed\n") && closed.contains("not-ready"), "{closed}");
    assert!(plain.starts_with(chunks[0]) && plain.ends_with(closed), "{plain}");
}

#[tokio::test]
async fn watchers_leave_connections_free_and_release_them_on_disconnect() {
    let server = Server::new(ApiSettings::default());
    let port = Port::open(&server, HttpSettings { maximum_connections: 3, ..HttpSettings::default() }).await;
    let mut watchers = [port.request(Ada, WATCH).await.0, port.request(Ada, WATCH).await.0];
    let (refused, head) = port.request(Ada, "GET /v1/watch HTTP/1.0").await;
    assert!(head.contains(" 503 ") && read_rest(refused).await.unwrap().contains("three quarters"));
    // After a half-close, writes still succeed. Only a server that reads can notice it.
    watchers[0].shutdown().await.unwrap();
    until(|| server.metric("scatter_watchers") == 1 && server.memory.open_watches() == 1).await;
}

#[tokio::test]
async fn stalled_readers_hold_one_shared_event_and_continue_later() {
    let server = Server::new(ApiSettings::default());
    let port = Port::open(&server, HttpSettings { write_idle_ms: 1, ..HttpSettings::default() }).await;
    let readers = [port.request(Ada, WATCH).await.0, port.request(Ada, WATCH).await.0];
    until(|| server.metric("scatter_watch_events_total") == 2).await;
    (0..3).for_each(|_| server.publish_put(&"x".repeat(1 << 20)));
    server.publish_put("the end");
    until(|| server.memory.open_watches() == 0).await;
    assert_eq!(server.metric("scatter_reply_body_bytes") >> 20, 1);
    for mut reader in readers {
        assert_eq!(read_until(&mut reader, "the end").await.matches("event: changes").count(), 4);
    }
    assert_eq!(server.metric("scatter_reply_body_bytes"), 0);
}

#[tokio::test]
async fn stalled_reader_is_disconnected_at_the_memory_limit() {
    let server = Server::new(ApiSettings { maximum_buffered_bytes: 3 << 20, ..ApiSettings::default() });
    let port = Port::open(&server, HttpSettings::default()).await;
    let (first, mut second) = (port.request(Ada, WATCH).await.0, port.request(Ada, WATCH).await.0);
    server.publish_put(&"x".repeat(1 << 20));
    read_until(&mut second, "xxxxxxxx").await;
    until(|| server.metric("scatter_reply_body_bytes") > 0).await;
    server.publish_put(&"y".repeat(1 << 20));
    until(|| server.metric("scatter_watchers") == 1).await;
    assert!(read_rest(first).await.is_err());
    read_until(&mut second, "yyyyyyyy").await;
}

#[tokio::test]
async fn bandwidth_limit_spares_sessions_and_cuts_and_closes_resuming_watches() {
    let server = Server::new(ApiSettings::default());
    let (id, port) = (sessions::create(&server, Metered).await, Port::open(&server, HttpSettings::default()).await);
    for (method, status) in [("GET", " 200 "), ("GET", " 429 "), ("PUT", " 200 ")] {
        let (_, head) = port.request(Metered, &format!("{method} /v1/sessions/{id} HTTP/1.1")).await;
        assert!(head.contains(status), "{method}: {head}");
    }
    let cut = server.send(Metered, "POST /v1/cuts").await.headers()["location"].to_str().unwrap().to_owned();
    for (method, status) in [("GET", " 429 "), ("PUT", " 204 "), ("DELETE", " 204 ")] {
        let (_, head) = port.request(Metered, &format!("{method} {cut} HTTP/1.1")).await;
        assert!(head.contains(status), "{method}: {head}");
    }
    let (mut resumed, head) = port.request(Metered, &format!("{WATCH}\r\nlast-event-id: x")).await;
    assert!(head.contains(" 200 "), "{head}");
    assert!(read_until(&mut resumed, "bytes_per_second").await.starts_with("event: closed\nid: x\n"));
}
