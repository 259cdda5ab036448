//! The simulated network: latency, fault rules and handshake state.

use super::render;
use scatter_core::codec::Encode;
use scatter_core::entry::DiskSpace;
use scatter_core::lineage::Ledger;
use scatter_core::message::{Ack, Message, PeerMessage};
use scatter_core::ops::messages::GroupMessage;
use scatter_core::types::{Ballot, ConfigurationVersion, GroupId, Slot};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// A message in flight.
pub(crate) struct Flight {
    due_ms: u64,
    pub(crate) from: char,
    pub(crate) to: char,
    pub(crate) message: PeerMessage,
    /// The ledger that the sender had at the time of sending.
    pub(crate) ledger: Arc<Ledger>,
}

/// A sender, a receiver and a group.
type Route = (char, char, GroupId);

/// The effect of a rule on a message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    Lost,
    Held,
    /// The message is delivered, and a copy is held back.
    Duplicated,
    /// A snapshot chunk is delivered with one bit flipped.
    Corrupted,
}

/// A fault for matching messages. `*` matches every node.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Rule {
    pub(crate) from: char,
    pub(crate) to: char,
    /// The destination group; `None` matches all groups.
    pub(crate) group: Option<GroupId>,
    /// The message type; `None` matches all types.
    pub(crate) kind: Option<String>,
    pub(crate) fate: Fate,
}

impl Rule {
    fn on(&self, from: char, to: char) -> bool {
        [(self.from, from), (self.to, to)].iter().all(|(rule, node)| *rule == '*' || rule == node)
    }
}

/// The result of sending a message.
pub(crate) struct SendResult {
    /// The suffix of the message's trace line, such as " (lost)".
    pub(crate) fate: &'static str,
    /// True if the message should appear in the trace.
    pub(crate) is_traced: bool,
}

#[derive(Default)]
pub(crate) struct Network {
    flights: VecDeque<Flight>,
    held: Vec<Flight>,
    pub(crate) rules: Vec<Rule>,
    /// The nodes that send [legacy forms](to_legacy_form), like release 0.5.0 between two connections.
    pub(crate) legacy_senders: BTreeSet<char>,
    /// True if messages travel without their sender's ledger. Its fsyncs would add a line to each step of a trace.
    pub(crate) omits_ledgers: bool,
    /// The latency in addition to the default of 1 ms.
    pub(crate) extra_latency_ms: u64,
    connected: BTreeSet<(char, char, (u64, u64))>,
    /// True if the trace includes repeated messages, such as unchanged heartbeats.
    pub(crate) trace_all: bool,
    /// The last `Accept` for each sender, receiver and group, used to leave repeated messages out of the trace. `acks`
    /// does the same for `Accepted`.
    heartbeats: BTreeMap<Route, (Ballot, Slot)>,
    acks: BTreeMap<Route, (Ballot, Slot, DiskSpace)>,
    /// The configuration version in the last `Moved` redirect for each sender, receiver and group.
    redirects: BTreeMap<Route, ConfigurationVersion>,
    /// The sets of coalesced heartbeats that have already appeared in the trace.
    node_heartbeats: BTreeSet<(char, char, u64)>,
}

/// The maximum size of one message.
const FRAME_BYTES: usize = 32 << 20;

impl Network {
    pub(crate) fn send(
        &mut self,
        now_ms: u64,
        from: char,
        to: char,
        message: PeerMessage,
        ledger: Arc<Ledger>,
    ) -> SendResult {
        if message.to_bytes().len() > FRAME_BYTES {
            return SendResult { fate: " (larger than a frame: lost)", is_traced: true };
        }
        let is_traced = self.has_changed(from, to, &message) || self.trace_all;
        let kind = render::kind(&message);
        let group = render::destination(&message);
        let applies = |rule: &&Rule| {
            let kinds = rule.kind.as_ref().is_none_or(|wanted| wanted == kind);
            rule.on(from, to) && kinds && (rule.group.is_none() || rule.group == group)
        };
        let rule = self.rules.iter().find(applies).cloned();
        let mut flight = Flight { due_ms: now_ms + 1 + self.extra_latency_ms, from, to, message, ledger };
        let fate = match rule.map(|rule| rule.fate) {
            Some(Fate::Held) => {
                self.held.push(flight);
                " (held)"
            }
            Some(Fate::Duplicated) => {
                self.held.push(Flight { message: flight.message.clone(), ledger: flight.ledger.clone(), ..flight });
                self.flights.push_back(flight);
                " (a copy held)"
            }
            Some(Fate::Lost) => " (lost)",
            Some(Fate::Corrupted) => {
                corrupt(&mut flight.message);
                self.flights.push_back(flight);
                " (corrupted)"
            }
            None => {
                self.flights.push_back(flight);
                ""
            }
        };
        SendResult { fate, is_traced }
    }

    fn has_changed(&mut self, from: char, to: char, message: &PeerMessage) -> bool {
        let envelope = match message {
            PeerMessage::Replica { envelope } => envelope,
            PeerMessage::Group { envelope } => {
                let GroupMessage::Moved { configuration } = &envelope.message else { return true };
                let before = self.redirects.insert((from, to, envelope.from), configuration.version);
                return before != Some(configuration.version);
            }
            PeerMessage::Bind { .. }
            | PeerMessage::Bound { .. }
            | PeerMessage::Gone { .. }
            | PeerMessage::HeartbeatSet { .. }
            | PeerMessage::HeartbeatSetAck { .. }
            | PeerMessage::HeartbeatSetDropped { .. }
            | PeerMessage::Progress { .. }
            | PeerMessage::Ledger { .. }
            | PeerMessage::Gossip { .. } => return true,
            PeerMessage::NodeHeartbeat { generation, .. } | PeerMessage::NodeHeartbeatAck { generation, .. } => {
                return self.node_heartbeats.insert((from, to, *generation));
            }
        };
        let route = (from, to, envelope.to.group);
        match &envelope.message {
            Message::Accept { ballot, entries, decided, .. } => {
                let before = self.heartbeats.insert(route, (*ballot, *decided));
                !entries.is_empty() || before != Some((*ballot, *decided))
            }
            Message::Accepted { ack, disk_space, .. } | Message::QuarantinedAccepted { ack, disk_space, .. } => {
                let Ack { ballot, through, resend_from, .. } = ack;
                let before = self.acks.insert(route, (*ballot, *through, *disk_space));
                resend_from.is_some() || before != Some((*ballot, *through, *disk_space))
            }
            _ => true,
        }
    }

    /// Returns true unless a rule affects all messages from `from` to `to`.
    pub(crate) fn passes(&self, from: char, to: char) -> bool {
        !self.rules.iter().any(|rule| rule.on(from, to) && rule.kind.is_none() && rule.group.is_none())
    }

    /// Removes and returns the messages that are due for delivery.
    pub(crate) fn due(&mut self, now_ms: u64) -> Vec<Flight> {
        let mut due = Vec::new();
        while self.flights.front().is_some_and(|flight| flight.due_ms <= now_ms) {
            due.extend(self.flights.pop_front());
        }
        due
    }

    /// Stops holding messages from `from` to `to`, and sends the held messages.
    pub(crate) fn release(&mut self, now_ms: u64, from: char, to: char) -> Vec<PeerMessage> {
        self.rules.retain(|rule| !(rule.fate == Fate::Held && rule.from == from && rule.to == to));
        let pair = Rule { from, to, group: None, kind: None, fate: Fate::Held };
        let (released, kept) = std::mem::take(&mut self.held).into_iter().partition(|it| pair.on(it.from, it.to));
        self.held = kept;
        let mut messages = Vec::new();
        for flight in Vec::<Flight>::into_iter(released) {
            messages.push(flight.message.clone());
            self.flights.push_back(Flight { due_ms: now_ms + 1, ..flight });
        }
        messages
    }

    /// Forgets the last messages to and from a crashed node, so that its next messages are not left out of the trace as
    /// repeats.
    pub(crate) fn forget(&mut self, letter: char) {
        self.heartbeats.retain(|(from, to, _), _| *from != letter && *to != letter);
        self.acks.retain(|(from, to, _), _| *from != letter && *to != letter);
        self.redirects.retain(|(from, to, _), _| *from != letter && *to != letter);
    }

    pub(crate) fn connected(&self, from: char, to: char, boots: (u64, u64)) -> bool {
        self.connected.contains(&(from, to, boots))
    }

    pub(crate) fn handshake(&mut self, from: char, to: char, boots: (u64, u64)) {
        self.connected.insert((from, to, boots));
        self.connected.insert((to, from, (boots.1, boots.0)));
    }
}

/// Flips a bit in the middle of a snapshot chunk.
fn corrupt(message: &mut PeerMessage) {
    if let PeerMessage::Replica { envelope } = message
        && let Message::SnapshotChunk { piece, .. } = &mut envelope.message
        && !piece.chunk.is_empty()
    {
        let mut bytes = piece.chunk.to_vec();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 4;
        piece.chunk = bytes.into();
    }
}

/// Converts a message as release 0.5.0 does.
pub(crate) fn to_legacy_form(message: &mut PeerMessage) {
    let PeerMessage::Replica { envelope } = message else { return };
    envelope.message = match envelope.message {
        Message::QuarantinedAccepted { ack, boot, disk_space } => {
            Message::Accepted { ack, freshness_request: boot << 44, disk_space }
        }
        Message::SnapshotDeclined { snapshot, needed_bytes } => Message::SnapshotPull {
            snapshot: snapshot.unwrap_or(u64::MAX),
            cursor: Some([&[0][..], &needed_bytes.to_be_bytes()].concat().into()),
        },
        _ => return,
    };
}
