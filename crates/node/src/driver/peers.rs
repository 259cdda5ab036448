//! The driver's interface to its peers: handshakes, incoming frames and address discovery.

use super::Driver;
use crate::cluster::gossip::GossipState;
use crate::driver::events::Event;
use crate::transport::{MAX_UNUSED_ADDRESSES, Presence};
use bytes::Bytes;
use rand::seq::IteratorRandom as _;
use scatter_core::codec::Decode;
use scatter_core::lineage::{Ledger, Progress, Standing};
use scatter_core::message::{Hello, HelloError, PeerMessage};
use scatter_core::time::Instant;
use scatter_core::types::{ClusterId, NodeId};
use scatter_core::{Input, Node};
use scatter_wire::{Channel, Identity, NodeInfo, NodeState, RefusedReason};
use std::cell::{LazyCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The interval between handshakes with a seed at whose address no live node is known. It is well below
/// [`crate::startup::boot::FOUNDER_LISTEN_TIME`].
const SILENT_SEED_INTERVAL: Duration = Duration::from_millis(400);

/// The time that a starting node has to reach a seed, before it reports its seeds as lost.
const SEED_GRACE: Duration = Duration::from_secs(5);

/// The addresses with a probe in flight.
pub(super) type Dials = Rc<RefCell<BTreeSet<String>>>;

/// A copy of what the core tells its peers. The transport needs it while the driver is borrowed.
pub struct Evidence {
    /// The core's progress.
    pub progress: Progress,
    /// The core's ledger.
    pub ledger: Arc<Ledger>,
}

impl Evidence {
    pub(super) fn of(node: &Node) -> Self {
        Self { progress: node.progress(), ledger: node.ledger().clone() }
    }
}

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

    /// Returns the core's handshake message for `to`, once the boot counter is fsynced.
    #[must_use]
    pub fn hello(&self, to: Option<NodeId>) -> Option<Hello> {
        self.is_recorded().then(|| self.node.hello(to))
    }

    /// Returns a cell that always holds this node's evidence.
    #[must_use]
    pub fn shared_evidence(&self) -> Rc<RefCell<Evidence>> {
        self.evidence.clone()
    }

    pub(super) fn share_evidence(&self) {
        self.evidence.replace(Evidence::of(&self.node));
    }

    fn check_hello(&mut self, hello: &Hello) -> Result<(), HelloError> {
        self.rearm.notify_one();
        // A node cannot have moved while its process still holds a connection at the old address. The sender is a copy
        // that could not reach its original, unless that connection turns out to be dead.
        let is_second = |known: &Identity| known.nonce != hello.nonce && known.peer_address != hello.address;
        let is_connected = self.transport.as_ref().is_some_and(|it| it.is_connected(hello.from, Channel::Control));
        if hello.standing() == Standing::Active && is_connected && self.peers.get(&hello.from).is_some_and(is_second) {
            return Err(HelloError::Forked);
        }
        self.node.check_hello(crate::host::clock::now(), hello, &mut self.effects)
    }

    /// Asks the core to validate a peer's handshake, and records the peer's identity.
    pub fn admit(&mut self, theirs: &Identity, hello: &Hello) -> Result<(), HelloError> {
        self.check_hello(hello)?;
        if theirs.node == self.node.id() {
            return Ok(());
        }
        self.serving.former_addresses.store(self.node.lineage().former_addresses().to_vec().into());
        if let Some(gossip) = &mut self.gossip {
            gossip.on_handshake(crate::host::clock::instant(), theirs.node, &theirs.peer_address);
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

    /// Handles the rejection of this node's handshake by the node at `address`, which may have added its own `hello`.
    pub fn on_refused(&mut self, address: &str, reason: RefusedReason, hello: Option<&Hello>) {
        self.rearm.notify_one();
        match (reason, hello) {
            (RefusedReason::OtherNode, _) => self.on_wrong_node(address),
            (RefusedReason::Fenced, _) => self.node.on_rejected_as_fenced(hello, &mut self.effects),
            (RefusedReason::RolledBackDisk | RefusedReason::ClonedDisk, _) => {
                self.node.on_rejected_as_rolled_back(crate::host::clock::now(), address, &mut self.effects);
            }
            // The connection has failed in any case.
            (RefusedReason::Busy, Some(hello)) => _ = self.check_hello(hello),
            _ => {}
        }
    }

    /// Handles a frame from a peer. Returns false if the connection must close.
    pub fn on_frame(&mut self, from: NodeId, frame: Bytes) -> bool {
        match PeerMessage::from_all(frame) {
            Ok(PeerMessage::Ledger { changes }) => {
                let is_admitted = self.node.admit_ledger(crate::host::clock::now(), from, changes, &mut self.effects);
                // Gossip sends its datagrams without waiting for the event loop.
                self.share_evidence();
                return is_admitted;
            }
            Ok(PeerMessage::Gossip { datagram }) => {
                if let Some(gossip) = self.gossip.as_mut().filter(|_| self.node.is_active()) {
                    // Copy the datagram: gossip may retain it, which would pin the whole receive buffer.
                    gossip.on_datagram(crate::host::clock::instant(), from, Bytes::copy_from_slice(&datagram));
                }
            }
            Ok(PeerMessage::Progress { progress }) => self.node.note_progress(from, progress),
            Ok(message) => {
                let announced = self.catching_up.decided_slot_in(&message);
                self.step(Input::Message { from, message });
                if let Some((group, decided)) = announced
                    && self.node.leadership(group).is_some_and(|(leader, _)| leader == Some(from))
                {
                    self.catching_up.record_decided(group, decided, crate::host::clock::instant());
                }
            }
            Err(error) => tracing::warn!(%from, %error, "cannot decode a peer message"),
        }
        true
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

    /// Returns the broken links. A peer is gone once it is in no local group, and gossip has forgotten it or has seen
    /// it stop during a drain. Any other dead peer may run behind a partition.
    pub(super) fn review_links(&self, nodes: &[NodeInfo]) -> BTreeMap<NodeId, String> {
        let Some(transport) = &self.transport else { return BTreeMap::new() };
        let Some(gossip) = &self.gossip else { return transport.review_links(|_| Presence::Silent) };
        let (states, departed) = (BTreeMap::from_iter(nodes.iter().map(|it| (it.node, it.state))), gossip.departed());
        // Followers send nothing to each other, but they need these links as soon as their leader stops.
        let is_running = |node: &NodeId| states.get(node).is_some_and(|state| *state != NodeState::Dead);
        let voters = BTreeSet::from_iter(self.node.voters().filter(|node| *node != self.node.id()));
        voters.into_iter().filter(is_running).for_each(|node| transport.open(node));
        let members = LazyCell::new(|| BTreeSet::from_iter(self.node.members().map(|(member, _)| member.node)));
        transport.review_links(|node| match states.get(&node) {
            Some(state) if *state != NodeState::Dead => Presence::Running,
            Some(_) if !departed.contains(&node) => Presence::Silent,
            _ if members.contains(&node) => Presence::Silent,
            _ => Presence::Gone,
        })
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

    /// Probes the founders and seeds at whose addresses no live node is known. A founder that has lost its disk learns
    /// from these probes that its cluster still exists, even after its groups have replaced it.
    pub(super) fn dial_silent_seeds(&mut self, now: Instant) {
        let Some(gossip) = self.gossip.as_ref().filter(|_| now >= self.next_seed_dial) else { return };
        let nodes = gossip.nodes();
        self.next_seed_dial = now.after(SILENT_SEED_INTERVAL);
        let is_alive = |id: &NodeId| nodes.iter().any(|info| info.node == *id && info.state != NodeState::Dead);
        for address in self.node.seeds().into_iter().filter(|it| !self.seed_nodes.get(it).is_some_and(is_alive)) {
            self.dial(address);
        }
    }

    /// Returns all founders and seeds if some of the other `nodes` are alive, but none at these addresses.
    pub(super) fn lost_seeds(&self, nodes: &[NodeInfo]) -> Vec<String> {
        let living = || nodes.iter().filter(|info| info.node != self.node.id() && info.state != NodeState::Dead);
        let is_lost =
            self.gossip.as_ref().is_some_and(|gossip| gossip.uptime(crate::host::clock::instant()) >= SEED_GRACE)
                && living().next().is_some()
                && !living().any(|info| self.seed_nodes.values().any(|seed| *seed == info.node));
        if is_lost { Vec::from_iter(self.node.seeds()) } else { Vec::new() }
    }

    /// Records the result of a probe: the node that answered at `address` and its cluster, if the handshake succeeded.
    pub(super) fn on_dial_ended(&mut self, address: String, found: Option<(NodeId, Option<ClusterId>)>) {
        self.node.on_dial_ended(&address);
        let Some((node, cluster)) = found else { return };
        if self.node.seeds().contains(&address) {
            self.seed_nodes.insert(address.clone(), node);
        }
        self.step(Input::Discovered { address, node, cluster });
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
            let identity = answer.inspect_err(|error| tracing::debug!(%error, "address probe failed")).ok();
            if let Some(identity) = identity.as_ref().filter(|it| !transport.is_connected(it.node, Channel::Control)) {
                transport.set_address(identity.node, address.clone());
            }
            inbox.push(Event::DialEnded { address, found: identity.map(|it| (it.node, it.cluster)) });
        });
    }
}
