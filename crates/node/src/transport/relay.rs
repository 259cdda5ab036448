//! Connects a client to a peer that the client cannot reach itself.
//!
//! The relay copies raw bytes. The client and the peer perform their own handshake, so the peer checks the client's
//! certificate, and the client gains none of this node's permissions.

use super::{Inner, busy};
use scatter_core::types::NodeId;
use scatter_tls::Stream;
use scatter_wire::{Channel, Refused, RefusedReason, socket};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;

/// The maximum number of connections that a node relays.
pub(super) const MAX_RELAYS: usize = 256;

/// An accepted request to relay a connection.
pub(super) struct Relay {
    to: SocketAddr,
    connect_timeout: Duration,
    dead_after: Duration,
    _permit: OwnedSemaphorePermit,
}

impl Relay {
    /// Accepts a request if this node is connected to `node`. A client can therefore reach only verified peer ports.
    pub(super) fn accept(inner: &Inner, node: NodeId) -> Result<Self, Refused> {
        let link = inner.links.borrow().get(&(node, Channel::Control)).cloned();
        let unknown = || Refused::new(RefusedReason::OtherNode, format!("this node is not connected to node {node}"));
        let to = link.as_ref().and_then(|link| link.remote_address()).ok_or_else(unknown)?;
        let connect_timeout = super::scaled(inner.config.connect_timeout, link.and_then(|link| link.round_trip()));
        let permit = inner.relays.clone().try_acquire_owned().map_err(|_| busy(MAX_RELAYS))?;
        Ok(Self { to, connect_timeout, dead_after: inner.config.dead_after, _permit: permit })
    }

    /// Copies bytes until either side closes its connection.
    pub(super) async fn serve(self, client: Stream) -> io::Result<()> {
        let mut client = client.into_socket();
        let mut peer = tokio::time::timeout(self.connect_timeout, TcpStream::connect(self.to)).await??;
        socket::configure(&peer, self.dead_after)?;
        let ((mut from_client, mut to_client), (mut from_peer, mut to_peer)) = (client.split(), peer.split());
        tokio::select! {
            copied = tokio::io::copy(&mut from_client, &mut to_peer) => copied.map(drop),
            copied = tokio::io::copy(&mut from_peer, &mut to_client) => copied.map(drop),
        }
    }
}
