//! The connection of a load worker, and the way in which it proves itself.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::{ClientConfig, ClientConnection};

/// The way in which requests are sent. The default is plain, without a token.
#[derive(Clone, Default, Debug)]
pub struct Proof {
    /// For HTTPS.
    pub tls: Option<Arc<ClientConfig>>,
    /// A token or JWT.
    pub token: Option<String>,
}

impl Proof {
    /// Its line of a request's head, if it has one.
    pub fn header(&self) -> String {
        self.token.iter().map(|token| format!("authorization: Bearer {token}\r\n")).collect()
    }

    /// Puts TLS over a socket, if it asks for that.
    pub fn over<S>(&self, socket: S, to: SocketAddr) -> io::Result<Socket<S>> {
        let tls = self.tls.clone().map(|config| ClientConnection::new(config, to.ip().into()).map(Box::new));
        Ok(Socket { socket, tls: tls.transpose().map_err(io::Error::other)? })
    }
}

/// A socket, plain or not.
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

    /// A read sends what is left.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
