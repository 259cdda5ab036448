//! Asks a connected peer for the IP address of a node that is unreachable under its host name.
//!
//! Two nodes that restart within one DNS TTL, as in a rolling upgrade, resolve each other to old addresses. Neither can
//! connect, so neither learns the other's source address. A third node that is connected to both lists their current
//! addresses in its cluster description.

use super::Inner;
use rand::seq::IteratorRandom as _;
use scatter_core::types::NodeId;
use scatter_wire::{ClientBody, Connection, ConnectionOptions, ReplyBody};
use std::net::SocketAddr;
use std::time::Duration;

/// The timeout for one referral request, including connecting, within one site.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Asks a random peer for the IP address of `node`, and records that address so that the next connection attempt tries
/// it.
pub(super) async fn find(inner: &Inner, node: NodeId) {
    let address = inner.address(node);
    let Some(name) = address.filter(|address| address.parse::<SocketAddr>().is_err()) else { return };
    let chosen = {
        let links = inner.links.borrow();
        let peers = links.values().filter_map(|link| Some((link.remote_address()?, link.round_trip()?)));
        peers.choose(&mut *inner.random.borrow_mut())
    };
    let Some((peer, round_trip)) = chosen else { return };
    let timeout = super::scaled(TIMEOUT, Some(round_trip));
    if let Ok(Some(socket)) = tokio::time::timeout(timeout, ask(inner, peer, node)).await {
        inner.sources.borrow_mut().record(node, &name, socket);
    }
}

async fn ask(inner: &Inner, peer: SocketAddr, node: NodeId) -> Option<SocketAddr> {
    let options = ConnectionOptions {
        cluster_name: inner.gatekeeper.identity().cluster_name,
        dialler: inner.config.dialler.clone(),
        ..ConnectionOptions::default()
    };
    let connection = Connection::connect(&peer.to_string(), options).await.ok()?;
    let reply = connection.request(ClientBody::Describe, TIMEOUT.as_millis().try_into().ok()?, 0).await.ok()?;
    let ReplyBody::Description { description } = reply else { return None };
    description.nodes.iter().filter(|info| info.node == node).find_map(|info| info.peer_address.parse().ok())
}
