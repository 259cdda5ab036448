//! The driver's interface to its peers: handshakes, incoming frames and address discovery.

use super::Driver;
use crate::events::Event;
use crate::gossip::GossipState;
use rand::seq::IteratorRandom as _;
use scatter_core::Input;
use scatter_wire::{Channel, NodeInfo, NodeState};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;

/// The addresses with a probe in flight.
pub(super) type Dials = Rc<RefCell<BTreeSet<String>>>;

impl Driver {
    /// Reports that an unexpected node answered at `address`. The event is queued, to avoid re-entering the transport.
    pub fn on_wrong_node(&self, address: &str) {
        self.inbox.push(Event::WrongNode { address: address.to_owned() });
    }

    /// Forgets a stale address, so that the next hint is tried. Connected nodes keep the address, because one host name
    /// may resolve to several nodes.
    pub(super) fn forget_address(&self, address: &str) {
        let Some(transport) = &self.transport else { return };
        for node in self.peers.keys() {
            if transport.address(*node).as_deref() == Some(address) && !transport.is_connected(*node, Channel::Control)
            {
                transport.forget(*node);
            }
        }
    }

    /// Returns the connected peers that advertise a host name, with the name replaced by their IP address. Clients need
    /// these addresses while their DNS cache is stale, because nodes never connect to clients.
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
            inbox.push(Event::Input(Input::Answered { address, node, cluster }));
        });
    }
}
