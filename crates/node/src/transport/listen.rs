//! Binds the listeners of the peer port.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::task::Poll;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// The length of the kernel's accept queue.
const BACKLOG: u32 = 1024;

/// Listens on each of `addresses` that belongs to this host. Fails if none does.
pub(super) fn listen(addresses: &[SocketAddr]) -> io::Result<Vec<TcpListener>> {
    let mut listeners: Vec<TcpListener> = Vec::new();
    let mut failure = io::Error::other("`peer.listen` has no address");
    for address in addresses {
        let mut address = *address;
        if address.port() == 0
            && let Some(first) = listeners.first()
        {
            address.set_port(first.local_addr()?.port());
        }
        match listen_on(address) {
            Ok(listener) => listeners.push(listener),
            // Skip this address: a host name may resolve to several addresses, of which only some exist on this host.
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => failure = explained(address, &error),
            Err(error) => return Err(explained(address, &error)),
        }
    }
    if listeners.is_empty() { Err(failure) } else { Ok(listeners) }
}

fn listen_on(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

fn explained(address: SocketAddr, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot listen on {address} (the setting `peer.listen`): {error}"))
}

/// Accepts the next connection from any of the listeners.
pub(super) async fn accept(listeners: &[TcpListener]) -> io::Result<(TcpStream, SocketAddr)> {
    poll_fn(|context| {
        for listener in listeners {
            if let Poll::Ready(accepted) = listener.poll_accept(context) {
                return Poll::Ready(accepted);
            }
        }
        Poll::Pending
    })
    .await
}
