//! Sockets of load workers, with optional TLS and bearer tokens.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::{ClientConfig, ClientConnection};

/// TLS configuration and token of a client. The default is plain HTTP without a token.
#[derive(Clone, Default, Debug)]
pub struct Credentials {
    /// TLS configuration, for HTTPS.
    pub tls: Option<Arc<ClientConfig>>,
    /// A token or JWT.
    pub token: Option<String>,
}

impl Credentials {
    /// Returns the `Authorization` header line, or an empty string if there is no token.
    pub fn header(&self) -> String {
        self.token.iter().map(|token| format!("authorization: Bearer {token}\r\n")).collect()
    }

    /// Returns the scheme of a server's URL.
    pub(crate) fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }

    /// Converts the credentials for the blocking client that sends one-off requests.
    pub(crate) fn for_probes(&self) -> scatter_testbed::http::Credentials {
        let header = self.token.as_ref().map(|token| format!("authorization: Bearer {token}"));
        scatter_testbed::http::Credentials { tls: self.tls.clone(), header }
    }

    /// Wraps `socket` in TLS if TLS is configured.
    pub fn wrap<S>(&self, socket: S, to: SocketAddr) -> io::Result<Socket<S>> {
        let tls = self.tls.clone().map(|config| ClientConnection::new(config, to.ip().into()).map(Box::new));
        Ok(Socket { socket, tls: tls.transpose().map_err(io::Error::other)? })
    }
}

/// A plain or TLS socket.
pub struct Socket<S> {
    socket: S,
    tls: Option<Box<ClientConnection>>,
}

impl<S: Read + Write> Read for Socket<S> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match &mut self.tls {
            Some(tls) => rustls::Stream::new(&mut **tls, &mut self.socket).read(into),
            None => self.socket.read(into),
        }
    }
}

impl<S: Read + Write> Write for Socket<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.tls {
            Some(tls) => rustls::Stream::new(&mut **tls, &mut self.socket).write(bytes),
            None => self.socket.write(bytes),
        }
    }

    /// Does nothing, because the next read sends any buffered TLS data.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
