//! The `--check` flag: a health check of a running program, for container images that have no shell or curl.

use crate::{Address, Program};
use serde::Deserialize;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::sync::mpsc;
use std::time::Duration;

/// The timeout for the whole check, including the DNS lookup.
const TIMEOUT: Duration = Duration::from_secs(5);

const MAX_RESPONSE_BYTES: u64 = 64 << 10;

/// The kind of health check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Probe {
    /// Liveness: the program responds.
    Live,
    /// Readiness: the program can serve requests.
    Ready,
}

impl Probe {
    /// The values that `--check` accepts.
    pub(crate) const NAMES: [&str; 2] = ["live", "ready"];

    pub(crate) fn from_name(name: &str) -> Option<Self> {
        [Self::Live, Self::Ready].into_iter().find(|probe| probe.name() == name)
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Live => Self::NAMES[0],
            Self::Ready => Self::NAMES[1],
        }
    }

    const fn path(self) -> &'static str {
        match self {
            Self::Live => "/livez",
            Self::Ready => "/readyz",
        }
    }
}

/// The parts of an HTTP response that a check uses.
#[derive(PartialEq, Eq, Debug)]
struct Reply {
    status: u16,
    /// The `detail` field of an `application/problem+json` body, or else the whole body, joined into one line.
    detail: String,
}

/// Probes the program that listens on `listen` (the setting `http.listen`). Both `Ok` and `Err` hold a line to print.
pub(crate) fn check(program: &Program, listen: &Address, probe: Probe) -> Result<String, String> {
    let address = listen.for_local_client();
    let (sender, receiver) = mpsc::channel();
    let target = address.clone();
    // Use a detached thread, because a DNS lookup can block past the timeout.
    std::thread::spawn(move || sender.send(send_probe(&target, probe)));
    let reply = receiver.recv_timeout(TIMEOUT).unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let (name, state) = (program.name, probe.name());
    match reply {
        Ok(Reply { status: 200, .. }) => Ok(format!("{name} at {address} is {state}")),
        Ok(Reply { status, detail }) => Err(format!("{name} at {address} is not {state}: {detail} (status {status})")),
        Err(error) => Err(format!("{name} at {address} (`http.listen`) is not {state}: {}", explain(&error))),
    }
}

fn explain(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        io::ErrorKind::TimedOut => format!("no answer within {} s", TIMEOUT.as_secs()),
        _ => error.to_string(),
    }
}

fn send_probe(address: &Address, probe: Probe) -> io::Result<Reply> {
    let found: Vec<SocketAddr> = (address.host(), address.port()).to_socket_addrs()?.collect();
    let mut stream = TcpStream::connect(&found[..])?;
    // With HTTP/1.0 the response ends when the connection closes, so there are no chunks to parse.
    write!(stream, "GET {} HTTP/1.0\r\nHost: {address}\r\n\r\n", probe.path())?;
    let mut bytes = Vec::new();
    let read = stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut bytes);
    // Ignore a read error if the bytes received so far are a valid response.
    parse(&bytes).ok_or_else(|| read.err().unwrap_or_else(|| io::Error::other("the response is not HTTP")))
}

fn parse(bytes: &[u8]) -> Option<Reply> {
    #[derive(Deserialize)]
    struct Document {
        detail: String,
    }
    let text = String::from_utf8_lossy(bytes);
    let (head, body) = text.split_once("\r\n\r\n")?;
    let status = head.strip_prefix("HTTP/")?.split(' ').nth(1)?.parse().ok()?;
    let detail = serde_json::from_str(body).map_or_else(|_| body.to_owned(), |Document { detail }| detail);
    Some(Reply { status, detail: detail.split_whitespace().collect::<Vec<_>>().join(" ") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_is_summarized_in_one_line() {
        let reply = |text: &str| parse(text.as_bytes()).map(|reply| (reply.status, reply.detail));
        let problem = "HTTP/1.0 503 Service Unavailable\r\na: b\r\n\r\n{\"status\":503,\"detail\":\"no\\nleader\"}";
        assert_eq!(reply(problem), Some((503, "no leader".to_owned())));
        assert_eq!(reply("HTTP/1.1 404 Not Found\r\n\r\n<p>\r\nno </p>"), Some((404, "<p> no </p>".to_owned())));
        for other in ["", "SSH-2.0-x\r\n", "SSH-2.0 200\r\n\r\n", "HTTP/1.1 200 OK\r\n", "HTTP/1.1\r\n\r\n"] {
            assert_eq!(reply(other), None, "{other}");
        }
    }

    #[test]
    fn parses_probe_names() {
        assert_eq!(Probe::NAMES.map(Probe::from_name), [Some(Probe::Live), Some(Probe::Ready)]);
        assert_eq!(Probe::from_name("well"), None);
    }
}
