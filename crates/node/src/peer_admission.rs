//! Peer admission: passes handshakes from the transport to the core, which decides whether a peer may connect.

use crate::driver::SharedDriver;
use crate::transport::{Gatekeeper, PeerSink, check_introduction};
use bytes::Bytes;
use scatter_core::message::HelloError;
use scatter_core::types::NodeId;
use scatter_wire::{Channel, Identity, PeerHello, Refused, RefusedReason};

/// Adapts the driver to the transport's [`Gatekeeper`] and [`PeerSink`] traits.
pub struct PeerAdmission(pub SharedDriver);

impl PeerAdmission {
    fn check_peer(&self, theirs: &Identity, to: Option<NodeId>) -> Result<(), Refused> {
        let mut driver = self.0.borrow_mut();
        check_introduction(&driver.identity(), theirs)?;
        driver.check_hello(theirs, to).map_err(|error| {
            let reason = match error {
                HelloError::OtherCluster => RefusedReason::OtherCluster,
                HelloError::OtherNode => RefusedReason::OtherNode,
                HelloError::RolledBack => RefusedReason::RolledBackDisk,
                HelloError::Fenced => RefusedReason::Fenced,
                // This node has abandoned its ID or has not yet fsynced its boot counter. The peer is not at fault, and
                // can retry with another node.
                HelloError::GivenUp | HelloError::Unrecorded => RefusedReason::Busy,
            };
            Refused::new(reason, error.to_string())
        })
    }
}

impl Gatekeeper for PeerAdmission {
    fn identity(&self) -> Identity {
        self.0.borrow().identity()
    }

    fn may_introduce_itself(&self) -> bool {
        self.0.borrow().is_recorded()
    }

    fn check(&self, hello: &PeerHello) -> Result<(), Refused> {
        self.check_peer(&hello.from, hello.to)
    }

    fn check_answer(&self, asked: Option<NodeId>, answer: &Identity) -> Result<(), Refused> {
        if asked.is_some_and(|asked| asked != answer.node) {
            self.0.borrow().on_wrong_node(&answer.peer_address);
            return Err(Refused::new(RefusedReason::OtherNode, HelloError::OtherNode.to_string()));
        }
        self.check_peer(answer, None)
    }

    fn refused(&self, address: &str, refused: &Refused) {
        if refused.reason == RefusedReason::OtherNode {
            self.0.borrow().on_wrong_node(address);
        }
        if refused.reason.invalidates_node_id() {
            self.0.borrow_mut().on_rollback_detected(NodeId(0));
        }
    }
}

impl PeerSink for PeerAdmission {
    fn frame(&self, from: NodeId, _channel: Channel, frame: Bytes) {
        self.0.borrow_mut().on_frame(from, frame);
    }

    fn batch_end(&self, from: NodeId) -> bool {
        let driver = self.0.borrow();
        driver.on_batch_end();
        !driver.is_fenced(from)
    }
}
