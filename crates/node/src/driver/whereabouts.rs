//! Where other nodes live, as far as this one has found out.

use super::Driver;
use crate::events::Event;
use crate::hearsay::Hearsay;
use rand::seq::IteratorRandom as _;
use scatter_core::Input;
use scatter_wire::{Channel, NodeInfo, NodeState};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;

/// Addresses at which somebody is being asked who lives there.
pub(super) type Dials = Rc<RefCell<BTreeSet<String>>>;

impl Driver {
    /// Somebody else lives at an address than was thought. Settled by the loop, not inside the transport's own call.
    pub fn misdirected(&self, address: &str) {
        self.inbox.push(Event::Misdirected { address: address.to_owned() });
    }

    /// What was learned of an address holds no longer: the next hint is tried. Whoever is connected is not looked for: a name may
    /// stand for several nodes.
    pub(super) fn forget_address(&self, address: &str) {
        let Some(transport) = &self.transport else { return };
        for node in self.known.keys() {
            if transport.address(*node).as_deref() == Some(address) && !transport.is_connected(*node, Channel::Control)
            {
                transport.forget(*node);
            }
        }
    }

    /// Returns the connected peers that advertise a host name, each with its IP address instead. No node connects to
    /// a client, so clients depend on these while their DNS cache is stale.
    pub(super) fn resolved(&self, nodes: &[NodeInfo]) -> Vec<NodeInfo> {
        let resolve = |info: &NodeInfo| {
            let socket = self.transport.as_ref()?.remote_address(info.node)?;
            Some(NodeInfo { peer_address: socket.to_string(), ..info.clone() })
        };
        nodes.iter().filter(|info| info.peer_address.parse::<SocketAddr>().is_err()).filter_map(resolve).collect()
    }

    /// Asks some node that gossip says to live.
    pub(super) fn dial_anybody(&self) {
        let own = self.node.id();
        let nodes = self.hearsay.as_ref().map(Hearsay::nodes).unwrap_or_default();
        let living = nodes.into_iter().filter(|info| info.node != own && info.state == NodeState::Alive);
        if let Some(info) = living.choose(&mut rand::rng()) {
            self.dial(info.peer_address);
        }
    }

    /// Asks who lives at an address of the founders or seeds. The protocol wants that again and again until somebody answers, and
    /// finding a name may take longer than its patience: one question at a time does.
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
                Err(error) => return tracing::debug!(%error, "no node is found there"),
            };
            if !transport.is_connected(identity.node, Channel::Control) {
                transport.set_address(identity.node, address.clone());
            }
            let (node, cluster) = (identity.node, identity.cluster);
            inbox.push(Event::Input(Input::Answered { address, node, cluster }));
        });
    }
}
