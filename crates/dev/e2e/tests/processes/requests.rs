//! Invalid, oversized, conditional and stalled HTTP requests, at nodes and at a gateway.

use scatter_e2e::cluster::{Cluster, get_with_retries, put_with_retries};
use scatter_e2e::http::{self, Reply, Request};
use scatter_e2e::wait;
use scatter_e2e::workload::Workload;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

const MAX_VALUE_BYTES: usize = 1 << 20;
/// Size at which the test stops sending an endless body. The server must reject the body much earlier.
const ENDLESS_BYTES: usize = 1 << 30;
const MAX_ACCEPTED_BYTES: usize = 64 << 20;

fn expect_problem(reply: &Reply, status: u16, kind: &str, part: &str, case: &str) {
    let text = reply.text();
    assert_eq!(reply.status, status, "{case}: {text}");
    assert_eq!(reply.header("content-type"), Some("application/problem+json"), "{case}");
    assert_eq!(reply.json()["type"], format!("urn:scatter:problem:{kind}"), "{case}: {text}");
    assert!(text.contains(part), "the reply to {case} does not mention {part}: {text}");
}

/// Starts a gateway. Returns the HTTP addresses of all nodes and the gateway.
fn all_addresses(cluster: &mut Cluster) -> Vec<SocketAddr> {
    let mut addresses = cluster.addresses();
    addresses.push(cluster.start_gateway());
    addresses
}

#[test]
fn invalid_requests_are_rejected_without_effect() {
    let mut cluster = Cluster::start(3);
    let addresses = all_addresses(&mut cluster);
    put_with_retries(addresses[0], "bad", b"as it was");
    let (longest, long) = (format!("/v1/kv/{}", "x".repeat(4096)), format!("/v1/kv/{}", "x".repeat(4097)));
    let large = vec![7; MAX_VALUE_BYTES + 1];
    let reads = [
        ("/v1/kv/", "malformed", "at least 1 byte"),
        ("/v1/kv/%zz", "malformed", "two hexadecimal digits"),
        ("/v1/kv/half%4", "malformed", "two hexadecimal digits"),
        (&long, "malformed", "at most 4096 bytes"),
        ("/v1/kv/bad?ttl=1s", "malformed", "`ttl` is unknown"),
        ("/v1/kv/bad?consistency=perhaps", "malformed", "consistency"),
    ];
    let writes = [
        ("/v1/kv/", "", "at least 1 byte"),
        ("/v1/kv/%zz", "", "two hexadecimal digits"),
        (&long, "", "at most 4096 bytes"),
        ("/v1/kv/bad", "If-Match: 7", "If-Match"),
        ("/v1/kv/bad", "Content-Range: bytes 0-0/1", "Content-Range"),
        ("/v1/kv/bad", "If-None-Match: \"", "If-None-Match"),
        ("/v1/kv/bad?ttl=never", "", "`ttl` = `never`"),
        ("/v1/kv/bad?ttl=-1s", "", "`ttl` = `-1s`"),
        ("/v1/kv/bad?ttl=0s", "", "`ttl`"),
        ("/v1/kv/bad?colour=red", "", "`colour` is unknown"),
        ("/v1/kv/bad", "Request-Timeout: soon", "Request-Timeout"),
    ];
    for address in &addresses {
        for (path, kind, part) in reads {
            let reply = http::get(*address, path).expect("a reply");
            expect_problem(&reply, 400, kind, part, path);
        }
        for (path, header, part) in writes {
            let headers = [header];
            let headers = if header.is_empty() { &[][..] } else { &headers };
            let reply = Request::new("PUT", path).with_headers(headers).with_body(b"x").call(*address);
            let reply = reply.expect("a reply");
            expect_problem(&reply, 400, "malformed", part, &format!("{path} {header}"));
            assert!(reply.is_not_applied(), "{path} {header}: {}", reply.text());
        }
        for method in ["PATCH", "TRACE", "FROBNICATE"] {
            let reply = Request::new(method, "/v1/kv/bad").with_body(b"x").call(*address).expect("a reply");
            expect_problem(&reply, 405, "method-not-allowed", "", method);
            assert_eq!(reply.header("allow"), Some("GET, HEAD, PUT, DELETE, POST"));
        }
        let reply = http::put(*address, "bad", &large).expect("a reply");
        expect_problem(&reply, 413, "too-large", "api.maximum_value_bytes", "a large value");
        assert!(reply.is_not_applied());
        for (header, status, kind, part) in [
            ("If-Match: \"seven\"", 412, "condition-failed", "the key has the version"),
            ("Content-Encoding: gzip", 415, "unsupported-encoding", "Content-Encoding"),
            ("Expect: a-miracle", 417, "expectation-failed", "100-continue"),
        ] {
            let headers = [header];
            let reply = Request::new("PUT", "/v1/kv/bad").with_headers(&headers).with_body(b"x").call(*address);
            let reply = reply.expect("a reply");
            expect_problem(&reply, status, kind, part, header);
            assert!(reply.is_not_applied(), "{header}: {}", reply.text());
        }
        // A key and a value of exactly the maximum size are accepted.
        let reply = Request::new("PUT", &longest).with_body(&large[1..]).call(*address).expect("a reply");
        assert!(matches!(reply.status, 200 | 201), "{}", reply.text());
        assert_eq!(
            get_with_retries(*address, &longest["/v1/kv/".len()..]).map(|value| value.len()),
            Some(MAX_VALUE_BYTES)
        );
        assert_eq!(get_with_retries(*address, "bad").as_deref(), Some(&b"as it was"[..]));
    }
}

#[test]
fn if_match_accepts_list_of_versions() {
    let mut cluster = Cluster::start(3);
    for address in all_addresses(&mut cluster) {
        let version = put_with_retries(address, "several", b"first").version().expect("a version");
        let send = |method, tags: &str| {
            let headers = [format!("If-Match: {tags}")];
            let headers = [headers[0].as_str()];
            let request = Request::new(method, "/v1/kv/several").with_headers(&headers).with_body(b"next");
            request.call(address).expect("a reply").status
        };
        let (old, later) = (version - 1, version + 1);
        assert_eq!(send("PUT", &format!("\"{old}\", W/\"{version}\", \"{later}\"")), 412);
        assert_eq!(send("PUT", &format!("\"{old}\", \"{version}\", \"{later}\"")), 200);
        assert_eq!(get_with_retries(address, "several").as_deref(), Some(&b"next"[..]));
        assert_eq!(send("DELETE", &format!("\"{version}\", \"{old}\"")), 412);
        assert_eq!(send("DELETE", "*"), 204);
        assert_eq!(send("DELETE", "*"), 412);
        assert_eq!(send("PUT", "*"), 412);
    }
}

/// Sends a body in chunks of 64 KiB until the server replies. Returns the reply and the number of bytes sent.
fn send_endless_body(to: SocketAddr, path: &str) -> (Reply, usize) {
    let mut stream = TcpStream::connect(to).expect("connected");
    stream
        .set_read_timeout(Some(wait::TIMEOUT))
        .and(stream.set_write_timeout(Some(wait::TIMEOUT)))
        .expect("the timeouts are set");
    write!(stream, "PUT {path} HTTP/1.1\r\nHost: {to}\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n")
        .expect("sent");
    let reader = stream.try_clone().expect("a second handle");
    let answer = std::thread::spawn(move || read_reply(reader));
    let chunk = [b"10000\r\n", &vec![b'x'; 1 << 16][..], b"\r\n"].concat();
    let mut sent = 0;
    while sent < ENDLESS_BYTES && stream.write_all(&chunk).is_ok() && !answer.is_finished() {
        sent += chunk.len();
    }
    (answer.join().expect("a reader").expect("a reply before the body ends"), sent)
}

/// Reads one reply. Tolerates a connection reset after the reply.
fn read_reply(mut stream: TcpStream) -> Option<Reply> {
    let mut bytes = Vec::new();
    let mut buffer = [0; 4096];
    loop {
        match stream.read(&mut buffer) {
            Ok(0) | Err(_) => return Reply::parse(&bytes),
            Ok(read) => bytes.extend_from_slice(&buffer[..read]),
        }
        if let Some(reply) = Reply::parse(&bytes) {
            return Some(reply);
        }
    }
}

#[test]
fn endless_body_is_rejected_early() {
    let mut cluster = Cluster::start(3);
    for address in all_addresses(&mut cluster) {
        let (reply, sent) = send_endless_body(address, "/v1/kv/endless");
        expect_problem(&reply, 413, "too-large", "api.maximum_value_bytes", "an endless value");
        assert!(reply.is_not_applied());
        assert!(sent < MAX_ACCEPTED_BYTES, "the server accepted {sent} bytes");
        assert_eq!(get_with_retries(address, "endless"), None);
    }
}

#[test]
fn stalled_bodies_time_out_without_blocking_requests() {
    let cluster = Cluster::start_with(3, &[("http.body_idle_ms", "1000")]);
    let addresses = cluster.addresses();
    let workload = Workload::start(2, &addresses);
    let stalled: Vec<TcpStream> = (0..200)
        .map(|number| {
            let mut stream = TcpStream::connect(addresses[number % 3]).expect("connected");
            stream.set_read_timeout(Some(wait::TIMEOUT)).expect("the timeout is set");
            stream.write_all(b"PUT /v1/kv/stalled HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nhel").expect("sent");
            stream
        })
        .collect();
    workload.wait_progress(40);
    for stream in stalled {
        let reply = read_reply(stream).expect("a reply");
        expect_problem(&reply, 408, "body-too-slow", "", "a stalled body");
        assert!(reply.is_not_applied());
    }
    workload.finish(&addresses);
    assert_eq!(get_with_retries(addresses[0], "stalled"), None);
}
