//! Asks a connected peer for the IP address of a node whose host name does not lead to it.
//!
//! Two nodes that restart within one DNS TTL, as in a rolling upgrade, both resolve each other to old addresses, so
//! neither gets a source address from the other. A third node is connected to both, and its description lists them.

use super::Inner;
use rand::seq::IteratorRandom as _;
use scatter_core::types::NodeId;
use scatter_wire::{ClientBody, Connection, ConnectionOptions, ReplyBody};
use std::net::SocketAddr;
use std::time::Duration;

/// The time limit for one question, including the connection.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Records a random peer's address for `node` as the hint for the next connection attempt.
pub(super) async fn find(inner: &Inner, node: NodeId) {
    let address = inner.addresses.borrow().get(&node).cloned();
    let Some(name) = address.filter(|address| address.parse::<SocketAddr>().is_err()) else { return };
    if let Ok(Some(socket)) = tokio::time::timeout(TIMEOUT, ask(inner, node)).await {
        inner.sources.borrow_mut().record(node, &name, socket);
    }
}

async fn ask(inner: &Inner, node: NodeId) -> Option<SocketAddr> {
    let peer = {
        let links = inner.links.borrow();
        links.values().filter_map(|link| link.remote_address()).choose(&mut *inner.random.borrow_mut())?
    };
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
