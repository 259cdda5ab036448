//! Delivers messages from peers to the right replica, and replies for replicas that this node does not host.

use super::Node;
use crate::durable::MergeTarget;
use crate::effects::{Effects, Outgoing};
use crate::heartbeats::{NodeHeartbeat, NodeHeartbeatAck};
use crate::message::{Envelope, Message, PeerMessage};
use crate::network::Channel;
use crate::ops::messages::{GroupEnvelope, GroupMessage};
use crate::planted::{Bug, OrBug};
use crate::time::Now;
use crate::types::NodeId;

impl Node {
    pub(super) fn on_message(&mut self, now: Now, from: NodeId, mut message: PeerMessage, effects: &mut Effects) {
        message.upgrade();
        match message {
            PeerMessage::Bind { binding } => self.on_bind(from, binding, effects),
            PeerMessage::Bound { binding } => self.on_bound(from, &binding, effects),
            PeerMessage::Group { envelope } => self.on_group_envelope(now, from, envelope, effects),
            PeerMessage::Gone { to, into, at } if to.node == self.record.node => {
                self.on_gone(now, to, MergeTarget { into, at }, effects);
            }
            PeerMessage::Gone { .. } | PeerMessage::Gossip { .. } | PeerMessage::Ledger { .. } => {}
            PeerMessage::Progress { progress } => self.note_progress(from, progress),
            PeerMessage::HeartbeatSet { proposal, groups } => {
                self.on_heartbeat_set(now, from, proposal, groups, effects)
            }
            PeerMessage::HeartbeatSetAck { proposal, generation, without } => {
                self.on_heartbeat_set_ack(now, from, (proposal, generation), &without);
            }
            PeerMessage::NodeHeartbeat { generation, sent_at, lease_nanos, freshness_reply, except } => {
                self.on_node_heartbeat(
                    now,
                    from,
                    &NodeHeartbeat { generation, sent_at, lease_nanos, freshness_reply, except },
                    effects,
                );
            }
            PeerMessage::NodeHeartbeatAck { generation, sent_at, lease_nanos, freshness_request } => {
                self.on_node_heartbeat_ack(
                    now,
                    from,
                    &NodeHeartbeatAck { generation, sent_at, lease_nanos, freshness_request },
                    effects,
                );
            }
            PeerMessage::HeartbeatSetDropped { generation } => self.on_heartbeat_set_dropped(now, from, generation),
            PeerMessage::Replica { envelope } => {
                if envelope.from.node == from && envelope.from.group == envelope.to.group {
                    self.on_envelope(now, envelope, effects);
                }
            }
        }
    }

    /// Delivers a message between groups. A message for a merged group goes to the group that absorbed it. If this
    /// node's replica of the recipient was deleted, the node replies with the recipient's last known members.
    fn on_group_envelope(&mut self, now: Now, from: NodeId, envelope: GroupEnvelope, effects: &mut Effects) {
        let GroupEnvelope { from: group, to, message } = envelope;
        let target = self.merge_target_of(to);
        let asks = message.is_redirectable();
        if let GroupMessage::Resolve { operation, .. } = &message
            && target != to
        {
            // The addressed group has been merged into another group or replaced by a recovery. Neither can happen
            // while an operation is pending, so the group must already have learned the outcome that this `Resolve`
            // carries. Acknowledge on its behalf, because the sender may be unable to find the group that replaced it.
            let message = GroupMessage::Resolved { operation: *operation };
            let message = PeerMessage::Group { envelope: GroupEnvelope { from: to, to: group, message } };
            effects.messages.push(Outgoing { to: from, address: None, channel: Channel::Control, message });
            return;
        }
        let is_hosted = self.with_replica(now, target, effects, |replica, cx| match replica.leading() {
            Some(mut leading) => leading.on_group_message(from, (group, to), message, cx),
            None => replica.state.redirect(from, (group, to), &message, cx),
        });
        if is_hosted {
            return;
        }
        let gone = self.tombstones.get(target);
        if let Some(configuration) = gone.and_then(|gone| gone.configuration.clone()).filter(|_| asks) {
            // Reply as the group that the sender addressed, even if that group has been merged into `target`. The
            // sender tracks members by the addressed group's id.
            let message = GroupMessage::Moved { configuration };
            let message = PeerMessage::Group { envelope: GroupEnvelope { from: to, to: group, message } };
            effects.messages.push(Outgoing { to: from, address: None, channel: Channel::Control, message });
        }
    }

    fn on_envelope(&mut self, now: Now, envelope: Envelope, effects: &mut Effects) {
        let Envelope { from, to, stamp, message } = envelope;
        if to.node != self.record.node {
            return;
        }
        self.votes.is_in_use |= stamp.is_some();
        match self.replicas.get(&to.group) {
            Some(replica) if (replica.state.name == to).or_bug(Bug::IncarnationIgnored, || true) => {}
            Some(replica) if replica.state.name.incarnation < to.incarnation => {
                // The message is for a later incarnation, so the group has removed the local replica and added this
                // node again. Query the sender, so that the local replica learns of its removal.
                self.with_replica(now, to.group, effects, |replica, cx| replica.state.ask_membership_of(from, cx));
                return;
            }
            Some(_) => {
                // The message is for an earlier incarnation of the local replica, so the sender's member list is
                // outdated. Answer a membership query anyway, because the sender may be unable to reach any other
                // member.
                if let Message::AskMembership { configuration } = message {
                    self.with_replica(now, to.group, effects, |replica, cx| {
                        replica.on_ask_membership(from, configuration, cx);
                    });
                }
                return;
            }
            None => {
                self.send_gone(from, effects);
                if matches!(message, Message::AskMembership { .. }) {
                    self.send_last_membership(from, to, effects);
                    self.send_merged(from, to, effects);
                }
                let invites = matches!(message, Message::Accept { .. } | Message::PreVote { .. });
                if !invites || !self.may_host(to) {
                    return;
                }
                if !self.has_capacity_for(to) {
                    self.refuse_replica(from, to, &message, effects);
                    return;
                }
                self.invite(now, to, from, effects);
            }
        }
        self.with_replica(now, to.group, effects, |replica, cx| {
            if replica.state.admits(from, stamp, &message, cx) {
                replica.on_message(from, message, cx);
            }
        });
    }

    /// Delivers messages between two local groups, and returns true if there were any. These messages describe applied
    /// state only, so they need not wait for an fsync.
    pub(super) fn loop_back(&mut self, now: Now, effects: &mut Effects) -> bool {
        let own = self.record.node;
        let is_local = |out: &mut Outgoing| out.to == own && matches!(out.message, PeerMessage::Group { .. });
        let back: Vec<Outgoing> = effects.messages.extract_if(.., is_local).collect();
        let any = !back.is_empty();
        for outgoing in back {
            self.on_message(now, own, outgoing.message, effects);
        }
        any
    }
}
