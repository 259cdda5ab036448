//! The checks that decide whether a peer handshake is accepted.

use bytes::Bytes;
use scatter_core::lineage::{Ledger, Progress};
use scatter_core::types::NodeId;
use scatter_wire::{Identity, PeerHello, Refused, RefusedReason};
use std::sync::Arc;

/// Accepts or rejects peer handshakes. It is called on the transport's thread.
pub trait Gatekeeper {
    /// Returns this node's current identity.
    fn identity(&self) -> Identity;

    /// Returns true if this node may send its identity to peers. Its boot counter must be durable first.
    fn may_introduce_itself(&self) -> bool {
        true
    }

    /// Returns the bytes to append to a hello or a reply for the node `to`.
    fn extension(&self, _to: Option<NodeId>) -> Bytes {
        Bytes::new()
    }

    /// Returns this node's progress. Control connections send each change together with their next frames.
    fn progress(&self) -> Option<Progress> {
        None
    }

    /// Returns this node's ledger. Every connection sends its changes before any frame that may depend on them.
    fn ledger(&self) -> Option<Arc<Ledger>> {
        None
    }

    /// Validates an incoming handshake and records the peer's boot counter. The transport rejects a handshake that was
    /// meant for another node, whatever the result.
    fn check(&self, hello: &PeerHello, extension: &Bytes) -> Result<(), Refused>;

    /// Validates the reply to an outgoing handshake. `asked` is the expected node, or `None` to accept any node.
    fn check_answer(&self, asked: Option<NodeId>, answer: &Identity, extension: &Bytes) -> Result<(), Refused>;

    /// Called when the node at `address` has rejected this node.
    fn refused(&self, address: &str, refused: &Refused, extension: &Bytes);
}

/// Rejects a node with a different cluster name or cluster ID.
///
/// If either node has no cluster ID yet, only the names must match. This lets new nodes join.
pub fn check_introduction(ours: &Identity, theirs: &Identity) -> Result<(), Refused> {
    if ours.cluster_name != theirs.cluster_name {
        let text = format!("the cluster here is named \"{}\", not \"{}\"", ours.cluster_name, theirs.cluster_name);
        return Err(Refused::new(RefusedReason::OtherCluster, text));
    }
    match (ours.cluster, theirs.cluster) {
        (Some(here), Some(there)) if here != there => {
            let text = format!("the cluster here is {here}, not {there}");
            Err(Refused::new(RefusedReason::OtherCluster, text))
        }
        _ => Ok(()),
    }
}

/// Rejects a connection that was meant for a node other than `here`. `None` matches any node.
pub fn check_target(asked: Option<NodeId>, here: NodeId) -> Result<(), Refused> {
    match asked {
        Some(asked) if asked != here => {
            Err(Refused::new(RefusedReason::OtherNode, format!("the node here is {here}, not {asked}")))
        }
        Some(_) | None => Ok(()),
    }
}
