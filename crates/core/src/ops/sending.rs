//! Sends messages to other groups, whose leader and current members may be unknown.

use super::messages::{GroupEnvelope, GroupMessage};
use crate::effects::Outgoing;
use crate::group::{Configuration, Link};
use crate::message::PeerMessage;
use crate::network::Channel;
use crate::paxos::leader::Leading;
use crate::replica::{Context, ReplicaState};
use crate::types::{GroupId, NodeId};

/// The maximum number of other groups for which a leader remembers a configuration learned from a redirect.
const MAX_MOVED: usize = 16;

impl Leading<'_> {
    /// Sends a message to every known member of another group.
    pub(crate) fn send_to_group(&self, to: &Link, message: &GroupMessage, cx: &mut Context<'_>) {
        self.send_to_group_as(self.state.name.group, to, message, cx);
    }

    /// Sends a message to every known member of another group, on behalf of the group `from`.
    pub(super) fn send_to_group_as(&self, from: GroupId, to: &Link, message: &GroupMessage, cx: &mut Context<'_>) {
        let moved = self.leader.operations.moved.get(&to.group);
        let moved = moved.filter(|moved| moved.version > to.configuration_version);
        let later = moved.into_iter().flat_map(|moved| &moved.members);
        let links = self.state.report.as_ref().map(|report| &report.state.links);
        let links = links.into_iter().flat_map(|links| [&links.predecessor, &links.successor]);
        let links =
            links.filter(|link| link.group == to.group && link.configuration_version > to.configuration_version);
        let later = later
            .chain(links.flat_map(|link| &link.members))
            .filter(|later| to.members.iter().all(|member| member.node != later.node));
        for member in to.members.iter().chain(later) {
            let address = Some(member.address.clone());
            self.state.send_as(from, (member.node, address), to.group, message.clone(), cx);
        }
    }

    /// Records another group's configuration from a redirect, if it is newer.
    pub(crate) fn on_moved(&mut self, group: GroupId, configuration: Configuration) {
        let moved = &mut self.leader.operations.moved;
        if moved.len() >= MAX_MOVED && !moved.contains_key(&group) {
            moved.pop_first();
        }
        let known = moved.entry(group).or_insert_with(|| configuration.clone());
        if known.version < configuration.version {
            *known = configuration;
        }
    }
}

impl ReplicaState {
    /// Sends a message to another group's replica on one node.
    pub(crate) fn send_to_node(
        &self,
        node: NodeId,
        address: Option<String>,
        to: GroupId,
        message: GroupMessage,
        cx: &mut Context<'_>,
    ) {
        self.send_as(self.name.group, (node, address), to, message, cx);
    }

    /// Sends a message on behalf of `from`, which is this group or a group that it has replaced.
    pub(crate) fn send_as(
        &self,
        from: GroupId,
        (node, address): (NodeId, Option<String>),
        to: GroupId,
        message: GroupMessage,
        cx: &mut Context<'_>,
    ) {
        let message = PeerMessage::Group { envelope: GroupEnvelope { from, to, message } };
        cx.effects.messages.push(Outgoing { to: node, address, channel: Channel::Control, message });
    }
}
