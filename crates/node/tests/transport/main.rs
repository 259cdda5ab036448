//! Tests of the transport over real loopback sockets.

mod addresses;
mod broken_links;
mod clients;
mod handshakes;
mod liveness;
mod nodes;
mod peers;

use nodes::Node;
use scatter_core::types::NodeId;
use scatter_wire::handshake::{self, HandshakeError};
use scatter_wire::{Channel, Hello, PeerHello};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

const ALICE: NodeId = NodeId(0xa);
const BOB: NodeId = NodeId(0xb);

/// Reads until the other side closes or resets the connection.
async fn closed(stream: &mut TcpStream) -> Vec<u8> {
    let mut read = Vec::new();
    drop(stream.read_to_end(&mut read).await);
    read
}

async fn raw_peer_as(node: &Node, from: scatter_wire::Identity) -> Result<TcpStream, HandshakeError> {
    let mut stream = TcpStream::connect(node.address()).await?;
    let hello = PeerHello { from, to: Some(node.id), channel: Channel::Control };
    handshake::connect(&mut stream, &Hello::Peer { hello }).await?;
    Ok(stream)
}
