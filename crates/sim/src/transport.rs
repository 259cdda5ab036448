//! Simulated connections and packets.
//!
//! Each node dials the peers that it sends to. A connection is established once both ends have accepted the other's
//! hello. Unlike TCP, a connection may lose and duplicate packets. It may also reorder them, unless its bandwidth is
//! limited.

use crate::history::Time;
use crate::host::{BackfillMessage, Connection, Work};
use crate::invariants::{CheckResult, require};
use crate::network::Delivery;
use crate::plan::MILLISECOND;
use crate::scan_clients::{ScanReply, ScanRequest};
use crate::txn::{Request, Response};
use crate::workload::{Answer, ClientRequest};
use crate::world::{Event, World};
use scatter_core::codec::{Decode, Encode};
use scatter_core::effects::{Effects, Outgoing};
use scatter_core::input::Input;
use scatter_core::lineage::{Ledger, Progress, Seen};
use scatter_core::message::{Hello, HelloError, PeerMessage};
use scatter_core::network::{Channel, RoundTrips};
use scatter_core::ring::Position;
use scatter_core::types::{ClusterId, NodeId};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of messages queued during a handshake.
const MAX_WAITING: usize = 64;
/// The time after which an unanswered hello is resent.
const HELLO_TIMEOUT: Time = 300 * MILLISECOND;
/// One in this many messages is encoded and decoded to test the codec.
const CODEC_CHECK: u64 = 64;

/// A packet on the simulated network.
#[derive(Clone, Debug)]
pub enum Packet {
    /// The first packet of a handshake.
    Hello {
        /// The sender's identity.
        hello: Hello,
        /// The epoch of the sender's process.
        epoch: u64,
    },
    /// The reply that accepts a hello.
    Welcome {
        /// The accepting node's identity.
        hello: Hello,
        /// The node that the hello was addressed to.
        wanted: NodeId,
        /// The epoch of the accepting process.
        epoch: u64,
        /// The epoch of the dialling process.
        to_epoch: u64,
    },
    /// The reply that rejects a hello.
    Rejection {
        /// The reason for the rejection.
        error: HelloError,
        /// The node that the hello was addressed to.
        wanted: NodeId,
        /// The rejecting node's identity, if it may reveal that.
        hello: Option<Hello>,
        /// The epoch of the dialling process.
        to_epoch: u64,
    },
    /// A message on a connection.
    Peer {
        /// The sending node.
        from: NodeId,
        /// The epoch of the sending process.
        from_epoch: u64,
        /// The epoch of the receiving process.
        to_epoch: u64,
        /// The message.
        message: PeerMessage,
        /// The connection that carries the message.
        channel: Channel,
        /// The sender's progress.
        progress: Progress,
        /// The sender's ledger. A real connection sends only its changes, because it keeps the order of its messages.
        ledger: Arc<Ledger>,
    },
    /// A request for the identity of the node at an address.
    Identify {
        /// The dialled address.
        address: String,
        /// The sender's ID and address.
        by: (NodeId, String),
        /// The epoch of the sender's process.
        epoch: u64,
    },
    /// The reply to an identity request.
    Identity {
        /// The dialled address.
        address: String,
        /// The node at that address.
        node: NodeId,
        /// The node's cluster, if it has joined one.
        cluster: Option<ClusterId>,
        /// The epoch of the requesting process.
        to_epoch: u64,
    },
    /// A client's read or write.
    Request {
        /// The worker's index.
        worker: usize,
        /// The attempt's number.
        attempt: u64,
        /// The request.
        request: ClientRequest,
    },
    /// A scan client's request.
    ScanRequest {
        /// The scan client's index.
        client: usize,
        /// The attempt's number.
        attempt: u64,
        /// The request.
        request: ScanRequest,
    },
    /// The reply to a scan client.
    ScanReply {
        /// The scan client's index.
        client: usize,
        /// The attempt's number.
        attempt: u64,
        /// The reply.
        reply: ScanReply,
    },
    /// The request of a transaction client or of a resolver.
    TxnRequest {
        /// The attempt's number.
        attempt: u64,
        /// The position whose owner must serve the request.
        position: Position,
        /// The request.
        request: Request,
    },
    /// A message between two watch servers.
    Backfill(Box<BackfillMessage>),
    /// The reply to a transaction client or to a resolver.
    TxnResponse {
        /// The attempt's number.
        attempt: u64,
        /// The reply.
        response: Response,
    },
    /// The reply to a client's read or write.
    Reply {
        /// The worker's index.
        worker: usize,
        /// The attempt's number.
        attempt: u64,
        /// The reply.
        answer: Answer,
    },
}

impl World {
    /// Sends a packet, unless the nemesis intercepts it. `twice` allows the network to duplicate the packet.
    pub fn send(&mut self, from: usize, to: usize, packet: Packet, twice: bool) {
        let Some(packet) = self.filter_packet(from, to, packet) else { return };
        self.watch_packet(from, to, &packet);
        let load = match &packet {
            Packet::Peer { message, channel, .. } if self.network.is_limited() => {
                Some((*channel, message.to_bytes().len() as u64))
            }
            _ => None,
        };
        match self.network.send(from, to, self.now, load) {
            Delivery::Lost => {}
            Delivery::Held => self.held.push((from, to, Box::new(packet))),
            Delivery::Arrives(at, again) => {
                if let Some(again) = again.filter(|_| twice) {
                    self.at(again, Event::Arrive { from, to, packet: Box::new(packet.clone()) });
                }
                if let Packet::Peer { message: PeerMessage::Group { .. }, .. } = &packet
                    && let Some(late) = self.duplicate_delay()
                {
                    self.at(at + late, Event::Arrive { from, to, packet: Box::new(packet.clone()) });
                }
                self.at(at, Event::Arrive { from, to, packet: Box::new(packet) });
            }
        }
    }

    /// Sends the packets that a partition has delayed, if their links have been restored.
    pub fn release_held(&mut self) {
        for (from, to, packet) in std::mem::take(&mut self.held) {
            if self.network.is_cut(from, to) {
                self.held.push((from, to, packet));
            } else {
                let at = self.network.release(self.now);
                self.at(at, Event::Arrive { from, to, packet });
            }
        }
    }

    /// Sends a message to another node, and starts a handshake first if necessary.
    pub fn send_peer(&mut self, host: usize, outgoing: Outgoing) {
        let Outgoing { to, address, channel, message } = outgoing;
        let now = self.now;
        let epoch = self.hosts[host].epoch;
        let Some(process) = &mut self.hosts[host].process else { return };
        if let Some(address) = address {
            // Replace the peer's cached address if no host uses it any more. Normally a rejected handshake reveals that
            // a node has moved, but an unused address never replies.
            let is_in_use = process.address_book.get(&to).is_some_and(|known| self.addresses.contains_key(known));
            if !is_in_use {
                process.address_book.insert(to, address);
            }
        }
        let Some(address) = process.address_book.get(&to) else { return };
        let Some(target) = self.addresses.get(address).copied() else {
            let address = address.clone();
            self.is_stray(host, &address, Some(to));
            return;
        };
        let (from, progress) = (process.node.id(), process.node.progress());
        match process.connections.get_mut(&to) {
            Some(Connection::Up { host: other, epoch: to_epoch }) if *other == target => {
                let (to_epoch, ledger) = (*to_epoch, process.node.ledger().clone());
                let packet = Packet::Peer { from, from_epoch: epoch, to_epoch, message, channel, progress, ledger };
                return self.send(host, target, packet, true);
            }
            Some(Connection::Dialling { since, waiting }) => {
                if waiting.len() < MAX_WAITING {
                    waiting.push_back((channel, message));
                }
                if now - *since < HELLO_TIMEOUT {
                    return;
                }
                *since = now;
            }
            Some(Connection::Up { .. }) | None => {
                let waiting = VecDeque::from([(channel, message)]);
                process.connections.insert(to, Connection::Dialling { since: now, waiting });
            }
        }
        let hello = process.node.hello(Some(to));
        self.send(host, target, Packet::Hello { hello, epoch }, false);
    }

    /// Returns the other hosts with their nodes.
    fn peers_of(&self, host: usize) -> Vec<(usize, NodeId)> {
        let others = (0..self.hosts.len()).filter(|other| *other != host);
        others.filter_map(|other| Some((other, self.hosts[other].node_id()?))).collect()
    }

    /// Tells a host's core and gossip the round trips that its transport would measure.
    pub(crate) fn report_round_trips(&mut self, host: usize) {
        let measured =
            self.peers_of(host).into_iter().map(|(other, node)| (node, self.network.round_trip(host, other)));
        let round_trips = RoundTrips::new(measured, Duration::ZERO);
        let Some(process) = &mut self.hosts[host].process else { return };
        if let Some(gossip) = &mut process.gossip {
            gossip.note_round_trips(round_trips.clone());
        }
        process.node.note_round_trips(round_trips);
    }

    /// Tells a host's core the progress of its transfers. Without a limit on bandwidth, no transfer takes any time.
    pub(crate) fn report_traffic(&mut self, host: usize) {
        let (now, clock) = (self.now, self.hosts[host].clock.instant(self.now));
        let peers = if self.network.is_limited() { self.peers_of(host) } else { Vec::new() };
        let traffic = peers.into_iter().map(|(other, node)| (node, self.network.traffic(host, other, now, clock)));
        let traffic = traffic.collect();
        if let Some(process) = &mut self.hosts[host].process {
            process.node.note_traffic(clock, traffic);
        }
    }

    /// Requests the identity of the node at `address`.
    pub fn dial(&mut self, host: usize, address: String) {
        if !self.is_active(host) {
            return self.schedule_probe(host, address);
        }
        let Some(target) = self.addresses.get(&address).copied() else {
            self.is_stray(host, &address, None);
            return;
        };
        let epoch = self.hosts[host].epoch;
        let Some(process) = &self.hosts[host].process else { return };
        let by = (process.node.id(), self.hosts[host].address.clone());
        self.send(host, target, Packet::Identify { address, by, epoch }, false);
    }

    /// Delivers a packet.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn arrive(&mut self, from: usize, to: usize, packet: Box<Packet>) -> CheckResult {
        if to >= self.hosts.len() {
            return self.arrive_at_client(*packet);
        }
        let paused = self.hosts[to].paused_until;
        if self.hosts[to].process.is_some() && paused > self.now {
            self.at(paused, Event::Arrive { from, to, packet });
            return Ok(());
        }
        if !self.hosts[to].is_online() {
            self.disconnected(from, to, &packet);
            return Ok(());
        }
        match *packet {
            Packet::Hello { hello, epoch } => self.on_hello(from, to, &hello, epoch),
            Packet::Welcome { hello, wanted, epoch, to_epoch } => {
                self.on_welcome(from, to, &hello, wanted, epoch, to_epoch)
            }
            Packet::Rejection { error, wanted, hello, to_epoch } => {
                self.on_rejection(to, error, wanted, hello, to_epoch)
            }
            Packet::Peer { from: node, from_epoch, to_epoch, ref message, progress, ref ledger, .. } => {
                let process = self.hosts[to].process.as_ref();
                let fenced = process.is_some_and(|process| process.node.is_fenced(node));
                if self.hosts[to].epoch != to_epoch || fenced || !self.admit_ledger(to, (node, from_epoch), ledger)? {
                    self.disconnected(from, to, &packet);
                    return Ok(());
                }
                if let Some(process) = &mut self.hosts[to].process {
                    process.node.note_progress(node, progress);
                }
                self.check_codec(message)?;
                if let PeerMessage::Gossip { datagram } = message {
                    self.on_gossip_datagram(to, node, datagram.clone());
                    return Ok(());
                }
                self.input(to, Input::Message { from: node, message: message.clone() })
            }
            Packet::Identify { address, by, epoch } => {
                // Ignore the request if the process that sent it has since crashed. A crashed process could not
                // complete a real connection, and its address may be outdated.
                if self.hosts[from].epoch == epoch
                    && let Some(process) = &mut self.hosts[to].process
                {
                    process.address_book.insert(by.0, by.1);
                    let (node, cluster) = (process.node.id(), process.node.cluster());
                    self.send(to, from, Packet::Identity { address, node, cluster, to_epoch: epoch }, false);
                }
                Ok(())
            }
            Packet::Identity { address, node, cluster, to_epoch } => {
                if self.hosts[to].epoch == to_epoch {
                    if let Some(process) = &mut self.hosts[to].process {
                        process.address_book.insert(node, address.clone());
                    }
                    self.add_gossip_peer(to, node, &address);
                    return self.input(to, Input::Discovered { address, node, cluster });
                }
                Ok(())
            }
            Packet::Request { worker, attempt, request } => self.client_request(to, worker, attempt, request),
            Packet::ScanRequest { client, attempt, request } => self.on_scan_request(to, (client, attempt), request),
            Packet::TxnRequest { attempt, position, request } => {
                self.on_txn_request(from, to, attempt, &position, request)
            }
            Packet::TxnResponse { attempt, response } => self.on_txn_response(attempt, response),
            Packet::Backfill(message) => {
                self.queue_work(to, Work::Backfill(from, message));
                Ok(())
            }
            Packet::Reply { .. } | Packet::ScanReply { .. } => Ok(()),
        }
    }

    /// Closes the sender's connection to a process that is gone, like a TCP reset.
    fn disconnected(&mut self, from: usize, to: usize, packet: &Packet) {
        let from_epoch = match packet {
            Packet::Peer { from_epoch, .. } => *from_epoch,
            Packet::Hello { epoch, .. } => *epoch,
            _ => return,
        };
        if self.hosts[from].epoch == from_epoch
            && let Some(process) = &mut self.hosts[from].process
        {
            process.connections.retain(|_, connection| match connection {
                Connection::Up { host, .. } => *host != to,
                Connection::Dialling { .. } => true,
            });
        }
    }

    fn on_hello(&mut self, from: usize, to: usize, hello: &Hello, from_epoch: u64) -> CheckResult {
        let epoch = self.hosts[to].epoch;
        let mut effects = Effects::default();
        // This host detects a rollback of the sender's disk by comparing the hello with its record of the sender's last
        // boot. Detection works only if that boot happened before the rollback.
        let seen = self.hosts[to].disk.log.peers.get(&hello.from).map(|peer| peer.nonce);
        let Some(process) = &mut self.hosts[to].process else { return Ok(()) };
        let own = process.node.id();
        let had_seen =
            process.node.has_seen(hello.from) && seen.is_some_and(|nonce| !self.nemesis.is_rolled_back(nonce));
        // A connection cannot outlive both of its processes, although a simulated packet can.
        let is_older = |seen: &Seen| !seen.is_live && seen.record.boot > hello.boot;
        let is_orphan = self.hosts[from].epoch != from_epoch
            && self.hello_of(to, Some(hello.from)).is_some_and(|own| own.seen().is_some_and(is_older));
        let received = if is_orphan {
            Some((Err(HelloError::Inactive), None))
        } else {
            self.receive_hello(to, hello, &mut effects)
        };
        let Some((known, reply)) = received else { return Ok(()) };
        let wanted = hello.to.unwrap_or(own);
        self.flush_and_execute(to, effects)?;
        let reply = match (known, reply) {
            (Ok(()), Some(welcome)) => {
                require(17, wanted == own, || format!("host {to} accepts a hello meant for node {wanted}"))?;
                self.check_not_rolled_back(to, hello, had_seen)?;
                let Some(process) = &mut self.hosts[to].process else { return Ok(()) };
                process.address_book.insert(hello.from, hello.address.clone());
                self.add_gossip_peer(to, hello.from, &hello.address);
                Packet::Welcome { hello: welcome, wanted, epoch, to_epoch: from_epoch }
            }
            (known, hello) => {
                let error = known.err().unwrap_or(HelloError::Unrecorded);
                Packet::Rejection { error, wanted, hello, to_epoch: from_epoch }
            }
        };
        self.note([1, to as u64, hello.from.0], || format!("host {to} receives {hello:?}: {known:?}"));
        self.send(to, from, reply, false);
        Ok(())
    }

    /// I17: no node accepts a hello from a process on a rolled-back disk. Nodes whose own disk was lost or rolled back
    /// are exempt, because they have lost the record of the sender's later boot, which would reveal the rollback.
    fn check_not_rolled_back(&mut self, host: usize, hello: &Hello, had_seen: bool) -> CheckResult {
        let process = self.hosts[host].process.as_ref();
        let forgetful = process.is_some_and(|process| self.nemesis.is_rolled_back(process.node.hello(None).nonce));
        // A node that a group needs resumes openly, as a restored node.
        let has_resumed = hello.account.as_ref().is_some_and(|it| it.progress.is_restored || it.restored_in > 0)
            && self.may_seem_needed(hello.from);
        let forged = had_seen && !forgetful && !has_resumed && self.nemesis.is_rolled_back(hello.nonce);
        require(17, !forged, || format!("host {host} accepts {hello:?} from a rolled-back disk"))
    }

    fn on_welcome(
        &mut self,
        from: usize,
        to: usize,
        hello: &Hello,
        wanted: NodeId,
        epoch: u64,
        to_epoch: u64,
    ) -> CheckResult {
        if self.hosts[to].epoch != to_epoch {
            return Ok(());
        }
        let mut effects = Effects::default();
        let is_connected = self.receive_reply(to, Ok(()), Some(hello), &mut effects);
        self.flush_and_execute(to, effects)?;
        if !is_connected || hello.from != wanted {
            self.close(to, wanted);
            return Ok(());
        }
        let Some(process) = &mut self.hosts[to].process else { return Ok(()) };
        let (own, progress, ledger) = (process.node.id(), process.node.progress(), process.node.ledger().clone());
        let waiting = match process.connections.insert(wanted, Connection::Up { host: from, epoch }) {
            Some(Connection::Dialling { waiting, .. }) => waiting,
            Some(Connection::Up { .. }) | None => VecDeque::new(),
        };
        for (channel, message) in waiting {
            let (from_epoch, ledger) = (to_epoch, ledger.clone());
            let packet = Packet::Peer { from: own, from_epoch, to_epoch: epoch, message, channel, progress, ledger };
            self.send(to, from, packet, true);
        }
        Ok(())
    }

    fn on_rejection(
        &mut self,
        to: usize,
        error: HelloError,
        wanted: NodeId,
        hello: Option<Hello>,
        to_epoch: u64,
    ) -> CheckResult {
        if self.hosts[to].epoch != to_epoch {
            return Ok(());
        }
        self.close(to, wanted);
        if let (HelloError::OtherNode, Some(process)) = (error, &mut self.hosts[to].process) {
            // The node has moved. Use the address that comes with the next outgoing message.
            process.address_book.remove(&wanted);
        }
        let mut effects = Effects::default();
        self.receive_reply(to, Err(error), hello.as_ref(), &mut effects);
        if effects.is_empty() && self.is_active(to) { Ok(()) } else { self.flush_and_execute(to, effects) }
    }

    fn close(&mut self, host: usize, node: NodeId) {
        if let Some(process) = &mut self.hosts[host].process {
            process.connections.remove(&node);
        }
    }

    /// Checks that a message is unchanged after encoding and decoding. Only a random sample of messages is checked.
    fn check_codec(&mut self, message: &PeerMessage) -> CheckResult {
        if !self.random.next().is_multiple_of(CODEC_CHECK) {
            return Ok(());
        }
        let again = PeerMessage::from_all(message.to_bytes());
        require(22, again.as_ref() == Ok(message), || format!("{message:?} decodes as {again:?}"))
    }

    fn arrive_at_client(&mut self, packet: Packet) -> CheckResult {
        match packet {
            Packet::Reply { worker, attempt, answer } => self.client_reply(worker, attempt, answer),
            Packet::TxnResponse { attempt, response } => self.on_txn_response(attempt, response),
            Packet::ScanReply { client, attempt, reply } => self.on_scan_reply(client, attempt, reply),
            _ => Ok(()),
        }
    }
}
