//! The IP addresses from which peers that advertise a host name have connected.
//!
//! A DNS cache can return the old address of a restarted peer for as long as its TTL. The source address of the peer's
//! own connection is current, but may belong to a proxy or NAT. It is therefore only a hint: the handshake checks the
//! node id, and a failed attempt discards the hint.

use scatter_core::types::NodeId;
use std::collections::HashMap;
use std::net::SocketAddr;

/// The maximum number of peers whose source address is remembered. The table is cleared at this limit, because nothing
/// else removes the entries of peers that have left the cluster.
const MAX_SOURCES: usize = 4096;

/// Maps each peer to its advertised address and its hint. The hint combines the peer's source IP address with its
/// advertised port.
#[derive(Default)]
pub(super) struct Sources(HashMap<NodeId, (String, SocketAddr)>);

impl Sources {
    /// Records the source IP address of an accepted handshake as a hint for connecting to that peer. Returns true if
    /// the hint is new or has changed.
    pub(super) fn record(&mut self, node: NodeId, advertised: &str, from: SocketAddr) -> bool {
        let before = self.0.remove(&node).map(|(_, socket)| socket);
        let port = advertised.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        let Some(port) = port.filter(|_| advertised.parse::<SocketAddr>().is_err()) else { return false };
        self.0.retain(|_, (name, _)| name != advertised);
        if self.0.len() >= MAX_SOURCES {
            self.0.clear();
        }
        let socket = SocketAddr::new(from.ip().to_canonical(), port);
        self.0.insert(node, (advertised.to_owned(), socket));
        before != Some(socket)
    }

    /// Returns a node and the socket address at which it was last seen. The node is `to`, or, if `to` is `None`, the
    /// node that advertises `address`.
    pub(super) fn hint(&self, to: Option<NodeId>, address: &str) -> Option<(NodeId, SocketAddr)> {
        let (node, (_, socket)) = match to {
            Some(node) => self.0.get_key_value(&node)?,
            None => self.0.iter().find(|(_, (name, _))| name == address)?,
        };
        Some((*node, *socket))
    }

    /// Forgets that `node` was last seen at `socket`. Does nothing if a different address has been recorded since.
    pub(super) fn discard(&mut self, node: NodeId, socket: SocketAddr) {
        if self.0.get(&node).is_some_and(|(_, known)| *known == socket) {
            self.0.remove(&node);
        }
    }
}
