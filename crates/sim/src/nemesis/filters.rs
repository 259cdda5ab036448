//! Message filters, with which faults and scenarios drop or delay specific protocol messages.

use crate::member_reads::is_read_index_message;
use crate::transport::Packet;
use crate::world::World;
use scatter_core::entry::EntryKind;
use scatter_core::message::{Envelope, Message, PeerMessage};
use scatter_core::ops::messages::GroupMessage;
use scatter_core::types::GroupId;

impl World {
    /// Applies the active filters to an outgoing packet. Returns `None` if the packet is dropped or withheld.
    pub(crate) fn filter_packet(&mut self, from: usize, to: usize, packet: Packet) -> Option<Packet> {
        let Packet::Peer { message, .. } = &packet else { return Some(packet) };
        let is_dropped = match message {
            PeerMessage::Replica { envelope } => {
                if let Some((group, host, packets)) = &mut self.nemesis.withheld
                    && (*group, *host) == (envelope.from.group, to)
                {
                    packets.push((from, packet));
                    return None;
                }
                self.drops_replica_message(from, to, envelope)
            }
            PeerMessage::Group { envelope } => match envelope.message {
                GroupMessage::Voted { .. } => self.drops_votes(envelope.from, envelope.to),
                GroupMessage::Resolved { .. } | GroupMessage::Moved { .. } => {
                    self.nemesis.drop_decision_acks == Some(envelope.to)
                }
                _ => false,
            },
            PeerMessage::HeartbeatSet { .. } => self.nemesis.drop_heartbeat_sets,
            _ => false,
        };
        let is_restricted = self.nemesis.read_index_only.is_some_and(|host| host == from || host == to);
        (!is_dropped && (!is_restricted || is_read_index_message(message))).then_some(packet)
    }

    fn drops_replica_message(&mut self, from: usize, to: usize, envelope: &Envelope) -> bool {
        let receiver = (envelope.from.group, to);
        if self.drops_group_messages(to, envelope.from.group) || self.nemesis.drop_group.contains(&receiver) {
            return true;
        }
        let drops_replication = self.nemesis.drop_replication == Some(receiver);
        match &envelope.message {
            Message::Accept { .. } | Message::Decided { .. } | Message::SnapshotChunk { .. } if drops_replication => {
                true
            }
            Message::Accept { entries, .. } => {
                let carries = |kind| entries.iter().any(|entry| entry.kind == kind);
                if self.nemesis.drop_after_resolve == Some(receiver) && carries(EntryKind::TransferResolve) {
                    self.nemesis.drop_replication = self.nemesis.drop_after_resolve.take();
                }
                self.nemesis.drop_seals && carries(EntryKind::TransferPrepare)
            }
            Message::Accepted { .. } | Message::QuarantinedAccepted { .. } => self.drops_acks_from(from),
            Message::Decided { .. } => self.nemesis.drop_catch_up_to == Some(to),
            Message::SnapshotChunk { .. } => {
                self.nemesis.drop_snapshots_to == Some(to) || self.nemesis.endless_copies.contains(&to)
            }
            _ => false,
        }
    }

    /// Returns true if the messages that the group's replicas send to `host` are currently dropped.
    fn drops_group_messages(&self, host: usize, group: GroupId) -> bool {
        self.nemesis.drop_group_until.is_some_and(|(of, who, until)| of == group && who == host && self.now < until)
    }

    /// Returns true if the host's `Accepted` messages are currently dropped.
    fn drops_acks_from(&self, host: usize) -> bool {
        self.nemesis.drop_acks_from.is_some_and(|(drop_acks_from, until)| drop_acks_from == host && self.now < until)
    }

    /// Returns true if the two-phase commit votes sent from group `from` to group `to` are currently dropped.
    fn drops_votes(&self, from: GroupId, to: GroupId) -> bool {
        self.nemesis
            .drop_votes
            .is_some_and(|(sender, receiver, until)| sender == from && receiver == to && self.now < until)
    }
}
