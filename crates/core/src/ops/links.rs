//! Link updates: each leader sends its group's range and members to both ring neighbours until they acknowledge.
//!
//! ```text
//! sender                                     neighbour
//!   | Neighbour(link) ----------------------> |  [proposes a Links entry if the link is new]
//!   | <--- NeighbourAck(link, known: false) - |
//!   | Neighbour(link) ----------------------> |  the entry is applied, or a newer link is known
//!   | <---- NeighbourAck(link, known: true) - |
//! ```
//!
//! The reply carries the neighbour's own link, which corrects an outdated link at the sender. If no reply arrives, each
//! group may know only former members of the other. The sender then also contacts adjacent groups from routing hints,
//! but changes its links only after a reply.

use super::messages::GroupMessage;
use super::transitions::is_newer;
use crate::codec::Encode;
use crate::entry::EntryKind;
use crate::group::{Configuration, GroupState, Link};
use crate::paxos::leader::Leading;
use crate::planted::{Bug, OrBug};
use crate::replica::Context;
use crate::time::Instant;
use crate::types::{ConfigurationVersion, GroupId, NodeId, RangeVersion};

/// The longest retransmission interval, as a multiple of [`crate::Config::group_resend`].
const MAX_ROUNDS: u32 = 32;

/// Once the retransmission interval reaches this multiple of `Config::group_resend`, the leader uses routing hints to
/// find the silent neighbour.
const SEEK_ROUNDS: u32 = 8;

/// A link update: the recipient, and the sender's range and configuration versions.
type LinkUpdate = (GroupId, RangeVersion, ConfigurationVersion);

/// A leader's progress in sending link updates to its neighbours. A new leader sends the updates again.
#[derive(Debug, Default)]
pub(crate) struct LinkUpdates {
    /// The link update that each neighbour must acknowledge: first the predecessor's, then the successor's. `known`
    /// holds the update that each of them last acknowledged.
    wanted: [Option<LinkUpdate>; 2],
    known: [Option<LinkUpdate>; 2],
    /// The members of this group that each neighbour has acknowledged.
    reached: [Vec<NodeId>; 2],
    resend_at: Instant,
    rounds: u32,
}

impl LinkUpdates {
    fn is_pending(&self) -> bool {
        self.wanted.iter().zip(&self.known).any(|(wanted, known)| wanted.is_some() && wanted != known)
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.is_pending().then_some(self.resend_at)
    }

    /// Returns true if a neighbour has been silent for so long that routing hints should be tried.
    pub(crate) fn seeks_neighbour(&self) -> bool {
        self.is_pending() && self.rounds >= SEEK_ROUNDS
    }

    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.is_pending() && now >= self.resend_at
    }
}

/// Returns the link updates that the predecessor and the successor need in order to know this group's current range and
/// members.
fn wanted(state: &GroupState) -> [Option<LinkUpdate>; 2] {
    let (range, configuration) = (state.range_version, state.configuration.version);
    let neighbours = [&state.links.predecessor, &state.links.successor];
    neighbours.map(|link| (link.group != state.group).then_some((link.group, range, configuration)))
}

impl Leading<'_> {
    /// Returns true if both neighbours have acknowledged this group's current range and members. A neighbour that is
    /// the source of a pending range transfer acknowledges them only after it has learned that transfer's outcome.
    fn is_known_to_neighbours(&self, state: &GroupState) -> bool {
        let known = &self.leader.operations.link_updates.known;
        wanted(state).iter().zip(known).all(|(wanted, known)| wanted.is_none() || wanted == known)
    }

    /// Returns the reason why a recovered group must not split or be merged yet. A neighbour may have sealed a range
    /// for a transfer to the lost group, and may still need that transfer's outcome. Only the recovered group, which
    /// replaces the lost group, can supply the outcome. The recovered group must therefore stay next to both neighbours
    /// until each has acknowledged its link.
    pub(crate) fn awaited_by_neighbour(&self, state: &GroupState) -> Option<&'static str> {
        let awaited = !state.recovered.is_empty() && !self.is_known_to_neighbours(state);
        awaited.then_some("the group was recovered, and a neighbour has not confirmed yet")
    }

    /// Returns true if each neighbour knows at least one member of `next`, and so could still reach the group.
    pub(crate) fn is_reachable_with(&self, next: &Configuration) -> bool {
        let updates = &self.leader.operations.link_updates;
        updates
            .wanted
            .iter()
            .zip(&updates.reached)
            .all(|(wanted, reached)| wanted.is_none() || reached.iter().any(|node| next.member(*node).is_some()))
    }

    /// Sends the current link to the neighbours that have not acknowledged it, with exponential backoff.
    pub(crate) fn send_link_updates(&mut self, state: &GroupState, cx: &mut Context<'_>) {
        let now = cx.now.instant;
        let neighbours = [&state.links.predecessor, &state.links.successor];
        let wanted = wanted(state);
        let updates = &mut self.leader.operations.link_updates;
        if updates.wanted != wanted {
            updates.wanted = wanted;
            updates.rounds = 0;
            updates.resend_at = now;
        }
        if !updates.is_due(now) {
            return;
        }
        updates.rounds = (updates.rounds * 2).clamp(1, MAX_ROUNDS);
        updates.resend_at = now.after(cx.config.group_resend * updates.rounds);
        let known = updates.known;
        let same = wanted[0] == wanted[1];
        for (index, link) in neighbours.into_iter().enumerate() {
            let twice = same && index == 1;
            if wanted[index].is_some() && wanted[index] != known[index] && !twice {
                self.send_to_group(link, &GroupMessage::Neighbour { link: state.link() }, cx);
            }
        }
    }

    /// Sends this group's range and members to possible neighbours. `links` comes from routing hints; a group in it is
    /// contacted only if its hint would replace the stored predecessor or successor link.
    pub(crate) fn on_routing_hints(&mut self, links: &[Link], cx: &mut Context<'_>) {
        self.add_source_hints(links);
        let Some(state) = self
            .state
            .report
            .as_ref()
            .map(|report| &report.state)
            .filter(|_| self.leader.operations.link_updates.seeks_neighbour())
        else {
            return;
        };
        let own = GroupMessage::Neighbour { link: state.link() };
        for link in links.iter().filter(|link| state.is_link_update(link, false) || state.is_link_update(link, true)) {
            self.send_to_group(link, &own, cx);
        }
    }

    /// Handles another group's link update.
    pub(crate) fn on_neighbour(&mut self, node: NodeId, link: Link, cx: &mut Context<'_>) {
        let Some(state) = self.state.report.as_ref().map(|report| report.state.clone()) else { return };
        let ends = state.pending.as_ref().is_some_and(|pending| pending.sealed().is_some());
        let news = state.is_link_update(&link, false) || state.is_link_update(&link, true);
        let sides = [&state.links.predecessor, &state.links.successor];
        let adjacent = link.range.start == state.range.end || link.range.end == state.range.start;
        // If an adjacent link would not change this group's state, then that link or a newer one is already stored.
        let old = sides.iter().any(|known| known.group == link.group && !is_newer(&link, known));
        let known = (!ends && !news && (adjacent || old)).or_bug(Bug::LinkAckedUnapplied, || true);
        if news && !ends {
            self.propose_link(link.clone());
            self.hold_request((node, (link.group, state.group), GroupMessage::Neighbour { link: link.clone() }));
        }
        self.inspect_if_aligned(&state, &link, cx);
        let (group, own) = (link.group, state.link());
        self.state.send_to_node(node, None, group, GroupMessage::NeighbourAck { of: link, known, link: own }, cx);
    }

    /// Handles a neighbour's reply to a link update.
    pub(crate) fn on_neighbour_ack(&mut self, of: &Link, known: bool, link: Link) {
        let Some(state) = self.state.report.as_ref().map(|report| report.state.clone()) else { return };
        let current = state.link();
        if known && *of == current {
            let update = (link.group, current.range_version, current.configuration_version);
            let updates = &mut self.leader.operations.link_updates;
            for side in 0..updates.known.len() {
                if updates.wanted[side] == Some(update) {
                    updates.known[side] = Some(update);
                    updates.reached[side] = current.members.iter().map(|member| member.node).collect();
                }
            }
        }
        if state.is_link_update(&link, false) || state.is_link_update(&link, true) {
            self.propose_link(link);
        }
    }

    fn propose_link(&mut self, link: Link) {
        if self.is_in_flight(EntryKind::Links) {
            return;
        }
        self.leader.queue_internal(EntryKind::Links, vec![link].to_bytes());
    }
}
