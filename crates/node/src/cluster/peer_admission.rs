//! Peer admission: passes handshakes from the transport to the core, which decides whether a peer may connect.

use crate::driver::{Evidence, SharedDriver};
use crate::transport::{Gatekeeper, PeerSink, check_introduction};
use bytes::Bytes;
use scatter_core::codec::{Decode, Encode};
use scatter_core::lineage::{Ledger, Progress};
use scatter_core::message::{Hello, HelloError};
use scatter_core::types::NodeId;
use scatter_wire::{Channel, Identity, PeerHello, Refused, RefusedReason};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

/// Adapts the driver to the transport's [`Gatekeeper`] and [`PeerSink`] traits. The extension of a handshake is the
/// core's [`Hello`].
pub struct PeerAdmission {
    driver: SharedDriver,
    evidence: Rc<RefCell<Evidence>>,
}

impl PeerAdmission {
    /// Creates the adapter.
    #[must_use]
    pub fn new(driver: SharedDriver) -> Self {
        let evidence = driver.borrow().shared_evidence();
        Self { driver, evidence }
    }

    fn check_peer(&self, theirs: &Identity, to: Option<NodeId>, extension: &Bytes) -> Result<(), Refused> {
        let mut driver = self.driver.borrow_mut();
        check_introduction(&driver.identity(), theirs)?;
        let Identity { cluster, node: from, boot, nonce, ref earlier, ref peer_address, .. } = *theirs;
        let (earlier, address) = (earlier.clone(), peer_address.clone());
        let account = decode(extension).and_then(|hello| hello.account);
        let hello = Hello { cluster, from, to, boot, nonce, earlier, address, account };
        driver.admit(theirs, &hello).map_err(|error| {
            let reason = match error {
                HelloError::OtherCluster => RefusedReason::OtherCluster,
                HelloError::OtherNode => RefusedReason::OtherNode,
                HelloError::Fenced => RefusedReason::Fenced,
                // A peer that sends an account draws its own conclusions from this node's account.
                HelloError::RolledBack if hello.account.is_none() => RefusedReason::RolledBackDisk,
                HelloError::RolledBack
                | HelloError::GivenUp
                | HelloError::Unrecorded
                | HelloError::Inactive
                | HelloError::Forked => RefusedReason::Busy,
            };
            Refused::new(reason, error.to_string())
        })
    }
}

/// Decodes a handshake's extension. Later releases may append fields.
fn decode(extension: &Bytes) -> Option<Hello> {
    Hello::decode(&mut extension.clone()).ok()
}

impl Gatekeeper for PeerAdmission {
    fn identity(&self) -> Identity {
        self.driver.borrow().identity()
    }

    fn may_introduce_itself(&self) -> bool {
        self.driver.borrow().is_recorded()
    }

    fn extension(&self, to: Option<NodeId>) -> Bytes {
        self.driver.borrow().hello(to).as_ref().map(Encode::to_bytes).unwrap_or_default()
    }

    fn progress(&self) -> Option<Progress> {
        Some(self.evidence.borrow().progress)
    }

    fn ledger(&self) -> Option<Arc<Ledger>> {
        Some(self.evidence.borrow().ledger.clone())
    }

    fn check(&self, hello: &PeerHello, extension: &Bytes) -> Result<(), Refused> {
        self.check_peer(&hello.from, hello.to, extension)
    }

    fn check_answer(&self, asked: Option<NodeId>, answer: &Identity, extension: &Bytes) -> Result<(), Refused> {
        if asked.is_some_and(|asked| asked != answer.node) {
            self.driver.borrow().on_wrong_node(&answer.peer_address);
            return Err(Refused::new(RefusedReason::OtherNode, HelloError::OtherNode.to_string()));
        }
        self.check_peer(answer, Some(self.identity().node), extension)
    }

    fn refused(&self, address: &str, refused: &Refused, extension: &Bytes) {
        self.driver.borrow_mut().on_refused(address, refused.reason, decode(extension).as_ref());
    }
}

impl PeerSink for PeerAdmission {
    fn frame(&self, from: NodeId, _channel: Channel, frame: Bytes) -> bool {
        self.driver.borrow_mut().on_frame(from, frame)
    }

    fn batch_end(&self, from: NodeId) -> bool {
        let driver = self.driver.borrow();
        driver.on_batch_end();
        !driver.is_fenced(from)
    }
}
