//! Blocking one-off HTTP requests, for readiness checks, status and metrics.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use scatter_testbed::http::Request;

use crate::error::BoxError;

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends a GET on a new connection. Returns the status and the body.
pub fn get(endpoint: SocketAddr, path: &str, timeout: Duration) -> io::Result<(u16, Vec<u8>)> {
    send(endpoint, "GET", path, "", timeout)
}

/// Sends a POST on a new connection. Returns the status and the body.
pub fn post(endpoint: SocketAddr, path: &str, body: &str, timeout: Duration) -> io::Result<(u16, Vec<u8>)> {
    send(endpoint, "POST", path, body, timeout)
}

/// Sends a PUT on a new connection. Returns the status and the body.
pub fn put(endpoint: SocketAddr, path: &str, body: &str, timeout: Duration) -> io::Result<(u16, Vec<u8>)> {
    send(endpoint, "PUT", path, body, timeout)
}

/// Sends a request on a new connection. Returns the status and the body.
pub(crate) fn send(
    endpoint: SocketAddr,
    method: &str,
    path: &str,
    body: &str,
    timeout: Duration,
) -> io::Result<(u16, Vec<u8>)> {
    let headers: &[&str] = if body.is_empty() { &[] } else { &["Content-Type: application/json"] };
    let reply = Request { timeout, headers, body: body.as_bytes(), ..Request::new(method, path) }.call(endpoint)?;
    Ok((reply.status, reply.body))
}

/// Fetches a node's `/v1/status`.
pub(crate) fn status(endpoint: SocketAddr) -> Result<serde_json::Value, BoxError> {
    let (status, body) = get(endpoint, "/v1/status", PROBE_TIMEOUT)?;
    let document = serde_json::from_slice(&body).ok().filter(|_| status == 200);
    document.ok_or_else(|| BoxError::from(format!("{endpoint} returned no valid status document: HTTP {status}")))
}

/// Fetches the value of one series from `/metrics`. `name` includes any labels.
pub(crate) fn metric(endpoint: SocketAddr, name: &str) -> Result<f64, BoxError> {
    let (_, body) = get(endpoint, "/metrics", PROBE_TIMEOUT)?;
    let text = String::from_utf8_lossy(&body);
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok());
    value.ok_or_else(|| BoxError::from(format!("{endpoint} has no metric {name}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::net::TcpListener;

    fn get_with_response(response: &'static [u8]) -> io::Result<(u16, Vec<u8>)> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut request = [0; 1024];
            let count = stream.read(&mut request).unwrap();
            stream.write_all(response).unwrap();
            String::from_utf8_lossy(&request[..count]).into_owned()
        });
        let result = get(address, "/readyz", Duration::from_secs(5));
        assert!(server.join().unwrap().starts_with("GET /readyz HTTP/1.1\r\n"));
        result
    }

    #[test]
    fn get_returns_status_and_body() {
        assert_eq!(
            get_with_response(b"HTTP/1.1 503 No\r\ncontent-length: 2\r\n\r\nno").unwrap(),
            (503, b"no".to_vec())
        );
    }

    #[test]
    fn truncated_and_malformed_responses_are_errors() {
        for response in [b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nno".as_slice(), b"HTTP/1.1 200", b"\xff\xff\n\n"]
        {
            assert!(get_with_response(response).is_err());
        }
    }
}
