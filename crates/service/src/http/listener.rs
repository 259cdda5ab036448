//! Binds the listening sockets of an HTTP server.

use super::Adapter;
use super::overload::DEFAULT_RESERVED_FILES;
use crate::Address;
use crate::security::SecurityContext;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// The length of the kernel's accept queue.
const BACKLOG: u32 = 4096;

/// A failure to bind a listen address.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address} (the setting `{setting}`): {}", explain(source))]
pub struct BindError {
    /// The address that could not be bound.
    pub address: Address,
    /// The name of the setting that holds the address.
    pub setting: &'static str,
    /// The I/O error.
    pub source: io::Error,
}

fn explain(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => "the address is in use by another process".to_owned(),
        io::ErrorKind::AddrNotAvailable => "this host does not have that address".to_owned(),
        io::ErrorKind::PermissionDenied => "permission denied; ports below 1024 need a privilege".to_owned(),
        _ => error.to_string(),
    }
}

/// A socket, with the adapter that serves it in place of the server's handler.
pub(super) type Routed<S> = (S, Option<Arc<dyn Adapter>>);

/// The bound sockets of an HTTP server.
#[derive(Debug)]
pub struct Listener {
    /// One socket for each local address that the configured host name resolves to. Never empty.
    pub(super) listeners: Vec<Routed<TcpListener>>,
    /// The address of the first socket.
    pub(super) local: SocketAddr,
    pub(super) reserved_files: u64,
    pub(super) security: SecurityContext,
}

impl Listener {
    /// Returns the bound address, with the actual port if port 0 was requested.
    #[must_use]
    pub const fn local_address(&self) -> SocketAddr {
        self.local
    }

    /// Reserves `files` file descriptors (default 256) for uses other than HTTP connections. The connection limit is
    /// lowered to fit the remaining descriptors.
    #[must_use]
    pub const fn with_reserved_files(mut self, files: u64) -> Self {
        self.reserved_files = files;
        self
    }

    /// Sets the TLS and authentication state. By default both are off.
    #[must_use]
    pub fn with_security(self, security: SecurityContext) -> Self {
        Self { security, ..self }
    }

    /// Adds the sockets of `other`, whose requests go to `adapter`.
    pub fn add_port(&mut self, other: Self, adapter: Arc<dyn Adapter>) {
        self.listeners.extend(other.listeners.into_iter().map(|(socket, _)| (socket, Some(Arc::clone(&adapter)))));
    }
}

/// Binds every local address that `address` resolves to. `setting` names the setting in error messages.
///
/// Binding is separate from serving so that a program detects a port conflict before it starts anything else.
pub async fn bind(address: &Address, setting: &'static str) -> Result<Listener, BindError> {
    let invalid = |source| BindError { address: address.clone(), setting, source };
    let mut failure = io::Error::from(io::ErrorKind::AddrNotAvailable);
    let mut listeners = Vec::new();
    let mut local: Option<SocketAddr> = None;
    for mut socket_address in address.resolve().await.map_err(invalid)? {
        // If the OS chose the port of the first socket, use that port for the other sockets too.
        socket_address.set_port(local.map_or(socket_address.port(), |first| first.port()));
        match listen(socket_address) {
            Ok(listener) => {
                local = Some(local.unwrap_or(listener.local_addr().map_err(invalid)?));
                listeners.push((listener, None));
            }
            Err(error) => failure = error,
        }
    }
    let Some(local) = local else { return Err(invalid(failure)) };
    // `AddrNotAvailable` is expected: a name may also resolve to addresses of other hosts.
    if failure.kind() != io::ErrorKind::AddrNotAvailable {
        tracing::warn!(%address, error = %failure, "cannot listen on some addresses of `{setting}`");
    }
    Ok(Listener { listeners, local, reserved_files: DEFAULT_RESERVED_FILES, security: SecurityContext::default() })
}

/// Accepts the next connection from any of the listeners. They take turns, so that a busy port starves no other.
pub(super) async fn next(listeners: &mut [Routed<TcpListener>]) -> io::Result<Routed<TcpStream>> {
    listeners.rotate_left(1);
    poll_fn(|context| {
        let mut accepted = listeners
            .iter()
            .map(|(listener, adapter)| listener.poll_accept(context).map_ok(|(stream, _)| (stream, adapter.clone())));
        accepted.find(Poll::is_ready).unwrap_or(Poll::Pending)
    })
    .await
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // Allows a restart while old connections are in TIME_WAIT. Binding still fails if another listener has the port.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}
