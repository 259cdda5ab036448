//! Handling of incoming datagrams.

use crate::exchange::{Compare, Element, Kind, Span, answer};
use crate::gossip::Gossip;
use crate::hint::{HostReport, LoadReport, NodeUpdate, SettingsReport, UsageReport};
use crate::identity::Identity;
use crate::nodes::{Event, Node, State};
use crate::swim::{member_of, preview};
use crate::wire::{Part, Rejected, Reply, parts, tag};
use bytes::Bytes;
use foca::Member;
use scatter_core::degradation::Probe;
use scatter_core::group::Descriptor;
use scatter_core::time::Instant;
use scatter_core::types::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of datagrams sent in reply to one datagram.
const MAX_REPLY_DATAGRAMS: usize = 8;

/// The maximum number of keys requested in one [`Part::Want`].
const MAX_WANTED_KEYS: usize = 64;

/// The parts of a datagram, grouped by type.
#[derive(Default)]
struct GroupedParts {
    packets: Vec<Bytes>,
    nodes: Vec<NodeUpdate>,
    groups: Vec<Descriptor>,
    loads: Vec<LoadReport>,
    usages: Vec<UsageReport>,
    hosts: Vec<HostReport>,
    settings: Vec<SettingsReport>,
    delay_probe: Option<Probe>,
    /// The number of further rounds of replies that are allowed. Set only if the datagram belongs to an anti-entropy
    /// exchange.
    exchange: Option<u8>,
    compares: Vec<Compare>,
    wants: Vec<(Kind, Vec<u64>)>,
    more: bool,
    suspicions: Vec<(Identity, u16)>,
}

fn group_parts(parts: Vec<Part>) -> GroupedParts {
    let mut grouped = GroupedParts::default();
    for part in parts {
        match part {
            Part::Swim(packet) => grouped.packets.push(packet),
            Part::Node(update) => grouped.nodes.push(update),
            Part::Group(descriptor) => grouped.groups.push(descriptor),
            Part::Load(report) => grouped.loads.push(report),
            Part::Usage(report) => grouped.usages.push(report),
            Part::Host(report) => grouped.hosts.push(report),
            Part::Settings(report) => grouped.settings.push(report),
            Part::DelayProbe(probe) => grouped.delay_probe = Some(probe),
            Part::Exchange(rounds) => grouped.exchange = Some(rounds),
            Part::Compare(compare) => grouped.compares.push(compare),
            Part::Want(kind, keys) => grouped.wants.push((kind, keys)),
            Part::More => grouped.more = true,
            Part::Suspicion(identity, incarnation) => grouped.suspicions.push((identity, incarnation)),
        }
    }
    grouped
}

impl Gossip {
    /// Handles an incoming datagram. `from` is the sender as identified by the transport.
    pub fn handle(&mut self, now: Instant, from: NodeId, datagram: Bytes) -> Result<(), Rejected> {
        if self.left() {
            return Ok(());
        }
        self.counters.received += 1;
        self.counters.received_bytes += datagram.len() as u64;
        self.advance(now);
        let result = self.handle_datagram(now, from, datagram);
        if result.is_err() {
            self.counters.rejected += 1;
        }
        self.drain_swim(now);
        result
    }

    fn handle_datagram(&mut self, now: Instant, from: NodeId, datagram: Bytes) -> Result<(), Rejected> {
        let grouped = group_parts(parts(datagram)?);
        for packet in &grouped.packets {
            self.handle_swim_packet(now, from, packet)?;
        }
        for (identity, incarnation) in grouped.suspicions {
            self.refute(now, from, identity, incarnation);
        }
        let rumor = grouped.exchange.is_none();
        self.apply_node_updates(now, &grouped.nodes, rumor);
        self.apply_descriptors(now, &grouped.groups, rumor);
        for report in grouped.loads {
            self.nodes.learn_load(report, now);
        }
        for report in grouped.usages {
            self.nodes.learn_usage(report);
        }
        for report in grouped.settings {
            self.nodes.learn_settings(report);
        }
        for report in grouped.hosts {
            self.nodes.learn_host(report);
        }
        if let Some(probe) = grouped.delay_probe {
            self.on_delay_probe(now, from, probe);
        }
        let Some(rounds) = grouped.exchange else { return Ok(()) };
        let Some(peer) = self.nodes.get(from).map(|node| node.identity().clone()) else { return Ok(()) };
        self.reply(now, &peer, rounds, &grouped.compares, &grouped.wants);
        if grouped.more && self.bursts > 0 {
            self.bursts -= 1;
            self.open_exchange(now, &peer);
        }
        Ok(())
    }

    /// Handles a SWIM packet.
    fn handle_swim_packet(&mut self, now: Instant, from: NodeId, packet: &Bytes) -> Result<(), Rejected> {
        let preview = preview(packet)?;
        if preview.src.node != from {
            return Err(Rejected::OtherSender);
        }
        // A node that was declared down ignores SWIM packets until it rejoins. Two nodes that consider each other down
        // would otherwise exchange "you are down" replies in a tight loop.
        if self.is_dead() {
            return Ok(());
        }
        let reported = preview.members.iter().map(|member| member.id());
        self.skip_reported_generations(now, reported.clone());
        let unknown: BTreeSet<NodeId> = std::iter::once(&preview.src)
            .chain(reported)
            .map(|identity| identity.node)
            .filter(|node| self.nodes.get(*node).is_none())
            .collect();
        let mut packet = packet.clone();
        if !self.reserve_nodes(unknown.len()) {
            self.counters.refused_nodes += 1;
            if unknown.contains(&from) {
                return Ok(());
            }
            // Drop the piggybacked updates but keep the header, which shows that the sender is alive.
            packet.truncate(preview.header_bytes);
        }
        self.swim.touch(preview.members.iter().map(|member| member.id().node));
        let unchanged = |node: &Node| node.state() == State::Alive && *node.identity() == preview.src;
        if !self.nodes.get(from).is_some_and(unchanged) {
            self.swim.touch([from]);
        }
        let rejoined = self.counters.rejoined;
        let result = self.swim.handle(now, &packet);
        self.drain_swim(now);
        if self.counters.rejoined != rejoined {
            // This node has rejoined with a new identity. Announce that identity directly to the peer that reported
            // this node as down.
            self.swim.announce(now, preview.src);
        }
        result
    }

    /// Handles a peer's message that it suspects this node of having failed. Refutes the suspicion if the message names
    /// this node's current identity.
    fn refute(&mut self, now: Instant, from: NodeId, identity: Identity, incarnation: u16) {
        let Some(sender) = self.nodes.get(from).map(|node| node.identity().clone()) else { return };
        if identity == *self.identity() && !self.is_dead() {
            self.swim.refute(now, identity, incarnation);
            self.swim.announce(now, sender);
        }
    }

    /// Gives this node a newer identity if a peer reports one with this node's ID and boot counter but a higher `bump`
    /// counter. Peers would otherwise ignore this node as outdated. Such a report can only come from a corrupt message,
    /// because only this process increments `bump` during this boot.
    fn skip_reported_generations<'a>(&mut self, now: Instant, reported: impl Iterator<Item = &'a Identity>) {
        let own = self.identity();
        let rivals = reported.filter(|other| other.node == own.node && other.boot == own.boot && other.bump > own.bump);
        if let Some(highest) = rivals.map(|other| other.bump).max().and_then(|bump| bump.checked_add(1)) {
            let later = Identity { bump: highest, ..own.clone() };
            self.start_generation(now, later);
        }
    }

    /// Applies node updates from a rumour or an exchange.
    fn apply_node_updates(&mut self, now: Instant, received: &[NodeUpdate], rumor: bool) {
        let mut members: Vec<Member<Identity>> = Vec::new();
        let mut ages = BTreeMap::new();
        self.skip_reported_generations(now, received.iter().map(|update| &update.identity));
        for update in received {
            let node = update.identity.node;
            let down = update.down_ms.is_some();
            let changes = match self.nodes.get(node) {
                None => {
                    let has_capacity = self.reserve_nodes(1 + members.len());
                    self.counters.refused_nodes += u64::from(!has_capacity);
                    has_capacity
                }
                // Ignore updates about this node, unless they declare its current generation down.
                Some(known) if node == self.identity().node => down && update.identity == *known.identity(),
                Some(known) => update.changes(known),
            };
            if changes {
                members.push(member_of(update.identity.clone(), update.incarnation, down));
                ages.insert(node, Duration::from_millis(update.down_ms.unwrap_or(0)));
            }
        }
        if !members.is_empty() {
            self.swim.touch(ages.keys().copied());
            self.swim.apply(now, members);
            self.sync_members(now, &ages);
        }
        for update in received {
            let Some(published) = &update.published else { continue };
            let node = update.identity.node;
            if self.nodes.learn_profile(node, published) {
                self.push_event(Event::Profile { node });
                if rumor {
                    self.add_rumor(now, Kind::Node, node.0);
                }
            } else if rumor {
                self.count_duplicate(Kind::Node, node.0);
            }
        }
    }

    fn apply_descriptors(&mut self, now: Instant, received: &[Descriptor], rumor: bool) {
        for descriptor in received {
            let key = descriptor.group.0;
            if self.groups.learn(descriptor) {
                if rumor {
                    self.add_rumor(now, Kind::Group, key);
                }
            } else if rumor && self.groups.has(descriptor) {
                self.count_duplicate(Kind::Group, key);
            }
        }
    }

    /// Counts a received duplicate of a rumour as if this node had sent it once. Other nodes are already spreading the
    /// rumour, so this node can stop sooner.
    fn count_duplicate(&mut self, kind: Kind, key: u64) {
        let max_transmissions = self.settings.transmissions(self.swim.active() + 1);
        self.rumors.count_transmission((kind, key), max_transmissions);
    }

    /// Replies to a datagram of an anti-entropy exchange. The reply starts with digests, key lists and requests for
    /// entries, because they are small. The table entries that the peer lacks come last.
    fn reply(&mut self, now: Instant, peer: &Identity, rounds: u8, compares: &[Compare], wants: &[(Kind, Vec<u64>)]) {
        let left = rounds.min(crate::exchange::MAX_ROUNDS).checked_sub(1);
        let mut reply = Reply::new(left.unwrap_or(0), self.settings.datagram_bytes, MAX_REPLY_DATAGRAMS);
        let mut items: Vec<(Kind, u64)> = Vec::new();
        for compare in compares {
            if self.matches_group_digest(compare) {
                continue;
            }
            let kind = compare.span().kind;
            let answer = answer(compare, &self.elements(compare.span(), now));
            items.extend(answer.push.into_iter().map(|key| (kind, key)));
            if left.is_none() {
                continue;
            }
            for compare in &answer.compares {
                reply.push(tag::COMPARE, compare);
            }
            for keys in answer.want.chunks(MAX_WANTED_KEYS) {
                reply.push(tag::WANT, &(kind, keys.to_vec()));
            }
        }
        items.extend(wants.iter().flat_map(|(kind, keys)| keys.iter().map(|key| (*kind, *key))));
        for (kind, key) in items {
            let Some(item) = self.item(now, kind, key) else { continue };
            reply.push(item.tag(), &item);
            if reply.is_truncated() {
                break;
            }
        }
        for datagram in reply.finish() {
            self.enqueue(peer.node, Arc::clone(&peer.address), datagram);
        }
    }

    /// True if `compare` matches the cached digest of the whole group table. This avoids a table scan in the common
    /// case.
    fn matches_group_digest(&mut self, compare: &Compare) -> bool {
        match compare {
            Compare::Digest { span, digest } => *span == Span::whole(Kind::Group) && *digest == self.groups.digest(),
            Compare::List { .. } => false,
        }
    }

    fn elements(&self, span: Span, now: Instant) -> Vec<Element> {
        match span.kind {
            Kind::Node => self.nodes.elements(span, self.down_gossip_window(), now),
            Kind::Group => self.groups.elements(span),
        }
    }
}

impl NodeUpdate {
    /// True if this update would change the SWIM state of the `known` node.
    fn changes(&self, known: &Node) -> bool {
        if self.identity != *known.identity() {
            return self.identity.is_later(known.identity());
        }
        known.state() != State::Down && (self.down_ms.is_some() || self.incarnation > known.incarnation())
    }
}
