//! The driver's interface to its peers: handshakes, incoming frames and address discovery.

use super::Driver;
use crate::events::Event;
use crate::gossip::GossipState;
use crate::transport::MAX_UNUSED_ADDRESSES;
use bytes::Bytes;
use rand::seq::IteratorRandom as _;
use scatter_core::Input;
use scatter_core::codec::Decode;
use scatter_core::message::{Hello, HelloError, PeerMessage};
use scatter_core::types::NodeId;
use scatter_wire::socket::RoundTrip;
use scatter_wire::{Channel, Identity, NodeInfo, NodeState};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

/// The addresses with a probe in flight.
pub(super) type Dials = Rc<RefCell<BTreeSet<String>>>;

impl Driver {
    /// Returns this node's current handshake identity.
    #[must_use]
    pub fn identity(&self) -> Identity {
        Identity { cluster: self.node.cluster(), ..self.identity.clone() }
    }

    /// Returns true once the boot counter is fsynced; see [`scatter_core::Node::is_recorded`].
    #[must_use]
    pub fn is_recorded(&self) -> bool {
        self.node.is_recorded()
    }

    /// Asks the core to validate a peer's handshake, and records the peer's identity.
    pub fn check_hello(&mut self, theirs: &Identity, to: Option<NodeId>) -> Result<(), HelloError> {
        let Identity { cluster, node: from, boot, nonce, ref earlier, .. } = *theirs;
        let hello = Hello { cluster, from, to, boot, nonce, earlier: earlier.clone() };
        self.node.check_hello(&hello, &mut self.effects)?;
        if !self.effects.writes.is_empty() {
            self.rearm.notify_one();
        }
        if let Some(gossip) = &mut self.gossip {
            gossip.on_handshake(crate::clock::instant(), theirs.node, &theirs.peer_address);
        }
        if let Some(transport) = &self.transport
            && self.peers.len() > MAX_UNUSED_ADDRESSES
            && !self.peers.contains_key(&theirs.node)
        {
            self.peers.retain(|node, _| transport.address(*node).is_some());
        }
        self.peers.insert(theirs.node, theirs.clone());
        Ok(())
    }

    /// Handles a peer's report that this node's disk was rolled back or cloned.
    pub fn on_rollback_detected(&mut self, by: NodeId) {
        self.step(Input::RolledBack { by });
        self.rearm.notify_one();
    }

    /// Handles a frame from a peer.
    pub fn on_frame(&mut self, from: NodeId, frame: Bytes) {
        match PeerMessage::from_all(frame) {
            Ok(PeerMessage::Gossip { datagram }) => {
                if let Some(gossip) = &mut self.gossip {
                    // Copy the datagram: gossip may retain it, which would pin the whole receive buffer.
                    gossip.on_datagram(crate::clock::instant(), from, Bytes::copy_from_slice(&datagram));
                }
            }
            Ok(message) => {
                let announced = self.catching_up.decided_slot_in(&message);
                self.step(Input::Message { from, message });
                if let Some((group, decided)) = announced
                    && self.node.leadership(group).is_some_and(|(leader, _)| leader == Some(from))
                {
                    self.catching_up.record_decided(group, decided, crate::clock::instant());
                }
            }
            Err(error) => tracing::warn!(%from, %error, "cannot decode a peer message"),
        }
    }

    /// Wakes the event loop once all frames from one socket read have been handled. The tasks of other connections that
    /// are ready run before the event loop does.
    pub fn on_batch_end(&self) {
        self.rearm.notify_one();
    }

    /// Returns true if `node` has been fenced by an unsafe recovery.
    pub fn is_fenced(&self, node: NodeId) -> bool {
        self.node.is_fenced(node)
    }

    pub(super) fn round_trips(&self, measure: fn(RoundTrip) -> Duration) -> BTreeMap<NodeId, Duration> {
        let Some(transport) = &self.transport else { return BTreeMap::new() };
        self.peers.keys().filter_map(|node| Some((*node, measure(transport.round_trip(*node)?)))).collect()
    }

    /// Reports that an unexpected node answered at `address`. The event is queued, to avoid re-entering the transport.
    pub fn on_wrong_node(&self, address: &str) {
        self.inbox.push(Event::WrongNode { address: address.to_owned() });
    }

    /// Removes the stale `address` from all disconnected peers, so that the next suggested address is tried. Connected
    /// peers keep the address, because one host name may resolve to several nodes.
    pub(super) fn forget_address(&self, address: &str) {
        let Some(transport) = &self.transport else { return };
        for node in self.peers.keys() {
            if transport.address(*node).as_deref() == Some(address) && !transport.is_connected(*node, Channel::Control)
            {
                transport.forget(*node);
            }
        }
    }

    /// Returns the connected peers that advertise a host name, with the name replaced by their IP address.
    ///
    /// Clients need these addresses while their DNS cache is stale. Unlike a node, a client cannot learn a new address
    /// from an incoming connection.
    pub(super) fn resolved_peers(&self, nodes: &[NodeInfo]) -> Vec<NodeInfo> {
        let resolve = |info: &NodeInfo| {
            let socket = self.transport.as_ref()?.remote_address(info.node)?;
            Some(NodeInfo { peer_address: socket.to_string(), ..info.clone() })
        };
        nodes.iter().filter(|info| info.peer_address.parse::<SocketAddr>().is_err()).filter_map(resolve).collect()
    }

    /// Probes a random node that gossip reports as alive.
    pub(super) fn dial_random_peer(&self) {
        let own = self.node.id();
        let nodes = self.gossip.as_ref().map(GossipState::nodes).unwrap_or_default();
        let living = nodes.into_iter().filter(|info| info.node != own && info.state == NodeState::Alive);
        if let Some(info) = living.choose(&mut rand::rng()) {
            self.dial(info.peer_address);
        }
    }

    /// Probes which node listens at the address of an initial member or seed.
    ///
    /// The core repeats this request until a node answers, and a DNS lookup may outlast the retry interval. So only one
    /// probe per address runs at a time.
    pub(super) fn dial(&self, address: String) {
        let Some(transport) = self.transport.clone() else { return };
        if !self.dials.borrow_mut().insert(address.clone()) {
            return;
        }
        let (inbox, dials) = (self.inbox.clone(), self.dials.clone());
        tokio::task::spawn_local(async move {
            let answer = transport.probe(&address).await;
            dials.borrow_mut().remove(&address);
            let identity = match answer {
                Ok(identity) => identity,
                Err(error) => return tracing::debug!(%error, "address probe failed"),
            };
            if !transport.is_connected(identity.node, Channel::Control) {
                transport.set_address(identity.node, address.clone());
            }
            let (node, cluster) = (identity.node, identity.cluster);
            inbox.push(Event::Input(Input::Discovered { address, node, cluster }));
        });
    }
}
