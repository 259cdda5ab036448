//! Runs gossip and the policies from the event loop, and maintains the node's routing hints.

use super::shutdown::Phase;
use super::{Driver, ExitReason};
use crate::cluster::gossip::{GossipState, LocalStatus, is_recent};
use crate::cluster::policy_runner::{GroupCommand, LocalHost};
use crate::driver::events::Event;
use crate::serving::NodeView;
use scatter_core::Input;
use scatter_core::entry::DiskSpace;
use scatter_core::message::PeerMessage;
use scatter_core::policy::{Health, NodeHint};
use scatter_core::time::{Instant, nanos};
use scatter_core::types::FeatureLevel;
use scatter_wire::{Channel, Frame};
use std::collections::BTreeSet;
use std::time::Duration;

/// The interval at which far links (routes to distant groups) are refreshed in the routing table, to prevent their
/// eviction.
const FAR_ROUTES_INTERVAL: Duration = Duration::from_secs(5);

/// A restarted short-lived node runs no policies for this long if a voter is absent. After a restart of the whole
/// cluster, it would otherwise replace the members that start a moment later, or that gossip does not list yet.
const RESTART_GRACE: Duration = Duration::from_secs(10);

impl Driver {
    /// Starts gossip once the node belongs to a cluster, runs its timers and sends its datagrams.
    pub(super) fn run_gossip(&mut self) {
        if !self.node.is_active() {
            return;
        }
        let now = crate::host::clock::instant();
        if self.gossip.is_none() && self.node.cluster().is_some() {
            let (binding, wall) = (self.node.record().binding.as_ref(), crate::host::clock::now().wall);
            // A founder can restart between the bootstrap and the first rise of the feature level.
            let is_new = binding.is_some_and(|binding| !self.was_bound || is_recent(binding.log_time, wall));
            let (level, settings) = (self.offered_level(), self.gossip_settings.clone());
            match GossipState::start(&self.identity(), level, is_new, settings, rand::random(), now) {
                Ok(mut gossip) => {
                    self.peers.values().for_each(|known| gossip.on_handshake(now, known.node, &known.peer_address));
                    self.gossip = Some(gossip);
                }
                Err(error) => self.exit_reason = Some(ExitReason::Fatal(format!("cannot start gossip: {error}"))),
            }
        }
        if let Some(gossip) = &mut self.gossip
            && gossip.deadline().is_some_and(|at| at <= now)
        {
            gossip.tick(now);
        }
        self.dial_silent_seeds(now);
        self.detect_degradation(now);
        self.send_gossip();
    }

    pub(super) fn send_gossip(&mut self) {
        let (Some(gossip), Some(transport)) = (&mut self.gossip, &self.transport) else { return };
        let mut any = false;
        for out in gossip.outgoing().into_iter().filter(|_| self.node.is_active()) {
            if self.node.lineage().may_gossip_to(&out.address) {
                transport.suggest_address(out.to, out.address.to_string());
            }
            let message = PeerMessage::Gossip { datagram: out.bytes };
            transport.queue(out.to, Channel::Control, Frame::encode(&message));
            any = true;
        }
        if any {
            transport.flush();
        }
    }

    /// Publishes this node's current status through gossip.
    pub(super) fn publish_gossip(&mut self, view: &NodeView) {
        let full = self.disk_space() < DiskSpace::Enough;
        let is_failing = self.serving.store.is_disk_failing();
        match (std::mem::replace(&mut self.is_disk_failing, is_failing), is_failing) {
            (false, true) => {
                tracing::error!("disk reads keep failing; draining this node")
            }
            (true, false) => tracing::info!("disk reads have stopped failing; this node keeps its replicas"),
            (true, true) | (false, false) => {}
        }
        let (usage, level) = (self.usage(crate::host::clock::instant()), self.offered_level());
        let lacks_space = self.drains_for_space();
        let is_slow = view.degraded.is_some() || self.serving.watchdog.is_disk_stalled();
        let round_trips = self.round_trips(|time| time.minimum);
        let Some(gossip) = &mut self.gossip else { return };
        let count = |roles: &[&str]| {
            let found = view.replicas.iter().filter(|status| roles.contains(&status.role)).count();
            u32::try_from(found).unwrap_or(u32::MAX)
        };
        let own = LocalStatus {
            // The node does not report the first phase of a shutdown, the leadership transfers, as draining. Otherwise
            // the policies would move replicas off a node that might only be restarting.
            draining: self.draining || is_failing || lacks_space || self.phase == Phase::Stopping,
            stopping: self.stop_announced_at.is_some(),
            full,
            // The drain of a degraded node does not wait for room in its zone, which unusable replicas cannot afford.
            degraded: is_failing || lacks_space || is_slow && self.policy_runner.runner.settings.switches.leaders,
            incoming: u32::try_from(self.node.incoming()).unwrap_or(u32::MAX),
            joining: count(&["joining"]),
            leaders: count(&["leader"]),
            level,
            usage,
        };
        gossip.exchange(crate::host::clock::instant(), &self.serving, own, &round_trips);
        if let Some(drift_ppm) = gossip.engine().max_drift_ppm() {
            self.node.note_clock_drift(drift_ppm);
        }
        let lowest = self.serving.groups.load().iter().map(|replica| replica.level).min();
        self.node.note_cluster_level(gossip.common_level(crate::host::clock::instant(), lowest));
    }

    /// Returns the level that this node gossips. To the leaders of every release, a node that holds the level looks
    /// like a node of an older release.
    fn offered_level(&self) -> FeatureLevel {
        self.node.config().feature_level.min(self.node.config().max_feature_level)
    }

    /// Runs the policies for the groups that this node leads, if a run is due.
    pub(super) fn run_policies(&mut self) {
        let now = crate::host::clock::instant();
        if now < self.next_policy_run || self.phase > Phase::Running || !self.node.is_active() {
            return;
        }
        self.next_policy_run = now.after(self.policy_runner.poll_interval);
        self.suggest_neighbours();
        let round_trips = self.round_trips(|time| time.minimum);
        let Some(gossip) = &self.gossip else { return };
        let mut hints = gossip.node_hints(self.policy_runner.capacity());
        let avoided = Vec::from_iter(gossip.peers_to_avoid());
        for hint in &mut hints {
            // A draining node gets no work anyway, and the flag would make its drain urgent.
            hint.degraded |= !hint.draining && avoided.contains(&hint.node);
        }
        // A node that an unsafe recovery has fenced (permanently excluded) counts as dead for all groups, even if
        // gossip reports it alive.
        for hint in hints.iter_mut().filter(|hint| self.node.is_fenced(hint.node)) {
            hint.health = Health::Dead { since: Instant(0) };
        }
        if self.policy_runner.trusts_refusals {
            let has_restarted = self.identity.boot > 1 && gossip.uptime(now) < RESTART_GRACE;
            self.mark_refusing_nodes(now, &mut hints);
            if has_restarted && self.misses_voter(&hints) {
                return;
            }
        }
        let Some(gossip) = &self.gossip else { return };
        let host = LocalHost { now, node: &self.node, serving: &self.serving, gossip };
        for command in self.policy_runner.poll(&host, hints, &round_trips) {
            self.spawn_policy_command(command);
        }
        for group in self.policy_runner.runner.take_interruptions() {
            self.step(Input::InterruptChange { group });
        }
    }

    /// Returns true if a voter of a local group is not known to be alive. Dead learners are normal under churn.
    fn misses_voter(&self, hints: &[NodeHint]) -> bool {
        let alive = BTreeSet::from_iter(hints.iter().filter(|hint| hint.health == Health::Alive).map(|hint| hint.node));
        self.node.voters().any(|voter| !alive.contains(&voter))
    }

    /// Marks the nodes whose hosts refuse connections as dead, so that no membership change waits for them.
    ///
    /// This evidence arrives within two round trips of a process's exit. It is not gossiped, because a firewall or a
    /// stale address may affect this node alone.
    fn mark_refusing_nodes(&mut self, now: Instant, hints: &mut [NodeHint]) {
        let Some(transport) = self.transport.clone() else { return };
        for hint in hints {
            let Some(refused_for) = transport.refused_for(hint.node) else { continue };
            if !matches!(hint.health, Health::Dead { since } if now.since(since) >= refused_for) {
                hint.health = Health::Dead { since: Instant(now.0.saturating_sub(nanos(refused_for))) };
            }
        }
        let members = self.node.members().map(|(member, _)| member.node);
        let dead = members.filter(|node| transport.refused_for(*node).is_some());
        for node in dead.collect::<BTreeSet<_>>() {
            self.step(Input::PeerDown { node });
        }
    }

    /// Gives routing hints from gossip to each local leader that is failing to reach another group. That group is
    /// either a neighbour on the ring, or the group that gives up a range in a merge or repartition.
    fn suggest_neighbours(&mut self) {
        for group in self.node.seeking_neighbours().collect::<Vec<_>>() {
            let links = self.serving.with_routes(|routes| self.node.hints(group, routes));
            if !links.is_empty() {
                self.step(Input::RoutingHints { group, links });
            }
        }
    }

    /// Executes a policy command in a separate task.
    fn spawn_policy_command(&self, command: GroupCommand) {
        let (serving, inbox) = (self.serving.clone(), self.inbox.clone());
        tokio::task::spawn_local(async move {
            let group = command.group;
            let (outcome, text) = crate::cluster::policy_runner::execute(&serving, &inbox, command).await;
            inbox.push(Event::PolicyFinished { group, outcome, text });
        });
    }

    /// Enables far links (routing links to distant groups) once gossip's group table is half full. Also refreshes these
    /// links in the routing table, so that they are not evicted.
    pub(super) fn refresh_far_links(&mut self) {
        let far = self.gossip.as_ref().is_some_and(GossipState::is_half_full);
        self.node.seek_far_links(far);
        let now = crate::host::clock::instant();
        if far && now >= self.far_routes_at {
            self.far_routes_at = now.after(FAR_ROUTES_INTERVAL);
            for links in self.node.groups().filter_map(|group| self.node.far_links(group)) {
                self.serving.keep_routes(links.links());
            }
        }
    }
}
