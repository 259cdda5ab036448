//! Runs gossip and the policies from the event loop, and maintains the node's routing hints.

use super::shutdown::Phase;
use super::{Driver, ExitReason, PendingRequest};
use crate::events::Event;
use crate::gossip::{GossipState, LocalStatus};
use crate::policy_runner::{GroupCommand, LocalHost};
use crate::serving::NodeView;
use scatter_core::Input;
use scatter_core::entry::Room;
use scatter_core::message::PeerMessage;
use scatter_core::node::ReplicaStatus;
use scatter_core::policy::{Health, POLL_INTERVAL};
use scatter_core::readiness;
use scatter_core::time::Instant;
use scatter_wire::{Channel, Frame};
use std::sync::Arc;
use std::time::Duration;

/// The refresh interval of the status view on a node with few replicas.
pub(super) const VIEW_INTERVAL: Duration = Duration::from_millis(250);

/// The interval grows by [`VIEW_INTERVAL`] per this many replicas, because the view lists every replica.
const REPLICAS_PER_INTERVAL: usize = 512;

/// The maximum refresh interval, as a multiple of [`VIEW_INTERVAL`].
const MAX_INTERVAL_FACTOR: u32 = 8;

/// The interval at which far links are refreshed in the routing table, to prevent their eviction.
const FAR_ROUTES_INTERVAL: Duration = Duration::from_secs(5);

/// How long a problem must last before it is logged. This is longer than a normal cluster startup.
const FIRST_WARNING_DELAY: Duration = Duration::from_secs(3);

/// The interval between repeated warnings about a problem.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

impl Driver {
    /// Starts gossip once the node belongs to a cluster, runs its timers and sends its datagrams.
    pub(super) fn run_gossip(&mut self) {
        let now = crate::clock::instant();
        if self.gossip.is_none() && self.node.cluster().is_some() {
            match GossipState::start(&self.identity(), self.gossip_settings.clone(), rand::random(), now) {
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
        self.send_gossip();
    }

    pub(super) fn send_gossip(&mut self) {
        let (Some(gossip), Some(transport)) = (&mut self.gossip, &self.transport) else { return };
        let mut any = false;
        for out in gossip.outgoing() {
            transport.suggest_address(out.to, out.address.to_string());
            let message = PeerMessage::Gossip { datagram: out.bytes };
            transport.queue(out.to, Channel::Control, Frame::encode(&message));
            any = true;
        }
        if any {
            transport.flush();
        }
    }

    /// Publishes this node's current status through gossip.
    fn publish_gossip(&mut self, view: &NodeView) {
        let full = self.disk_space() < Room::Enough;
        let is_failing = self.serving.store.is_disk_failing();
        match (std::mem::replace(&mut self.is_disk_failing, is_failing), is_failing) {
            (false, true) => {
                tracing::error!("disk reads keep failing; draining this node")
            }
            (true, false) => tracing::info!("disk reads have stopped failing; this node keeps its replicas"),
            (true, true) | (false, false) => {}
        }
        let usage = self.usage(crate::clock::instant());
        let Some(gossip) = &mut self.gossip else { return };
        let count = |roles: &[&str]| {
            let found = view.replicas.iter().filter(|status| roles.contains(&status.role)).count();
            u32::try_from(found).unwrap_or(u32::MAX)
        };
        let own = LocalStatus {
            // The leadership transfer phase does not count as draining, because a restart must not move replicas.
            draining: self.draining || is_failing || self.phase == Phase::Stopping,
            full,
            incoming: u32::try_from(self.node.incoming()).unwrap_or(u32::MAX),
            joining: count(&["joining"]),
            leaders: count(&["leader"]),
            level: self.node.config().feature_level,
            usage,
        };
        gossip.exchange(crate::clock::instant(), &self.serving, own, &view.round_trips);
    }

    /// Runs the policies for the groups that this node leads, if a run is due.
    pub(super) fn run_policies(&mut self) {
        let now = crate::clock::instant();
        if now < self.next_policy_run || self.phase > Phase::Running {
            return;
        }
        self.next_policy_run = now.after(POLL_INTERVAL);
        self.suggest_neighbours();
        let round_trips = self.round_trips();
        let Some(gossip) = &mut self.gossip else { return };
        self.node.note_cluster_level(gossip.common_level(now));
        let mut hints = gossip.node_hints(self.policy_runner.capacity());
        // A fenced node counts as dead for all groups, even if gossip reports it alive.
        for hint in hints.iter_mut().filter(|hint| self.node.is_condemned(hint.node)) {
            hint.health = Health::Dead { since: Instant(0) };
        }
        let host = LocalHost { now, node: &self.node, serving: &self.serving, gossip };
        for command in self.policy_runner.poll(&host, hints, &round_trips) {
            self.spawn_policy_command(command);
        }
    }

    /// Gives routing hints from gossip to local leaders that cannot reach a neighbour or the source group of a
    /// transfer.
    fn suggest_neighbours(&mut self) {
        for group in self.node.seeking_neighbours().collect::<Vec<_>>() {
            let links = self.serving.with_routes(|routes| self.node.hints(group, routes));
            if !links.is_empty() {
                self.step(Input::Found { group, links });
            }
        }
    }

    /// Executes a policy command in a separate task.
    fn spawn_policy_command(&self, command: GroupCommand) {
        let (serving, inbox) = (self.serving.clone(), self.inbox.clone());
        tokio::task::spawn_local(async move {
            let group = command.group;
            let (outcome, text) = crate::policy_runner::execute(&serving, &inbox, command).await;
            inbox.push(Event::PolicyFinished { group, outcome, text });
        });
    }

    /// Enables far links on a large ring and keeps them in the routing table.
    fn refresh_far_links(&mut self) {
        let far = self.gossip.as_ref().is_some_and(GossipState::is_half_full);
        self.node.seek_far_links(far);
        let now = crate::clock::instant();
        if far && now >= self.far_routes_at {
            self.far_routes_at = now.after(FAR_ROUTES_INTERVAL);
            for links in self.node.groups().filter_map(|group| self.node.far_links(group)) {
                self.serving.keep_routes(links.links());
            }
        }
    }

    fn far_links(&self) -> usize {
        self.node.groups().filter_map(|group| Some(self.node.far_links(group)?.links().count())).sum()
    }

    pub(super) fn view_interval(&self) -> Duration {
        let late = 1 + self.serving.view.load().replicas.len() / REPLICAS_PER_INTERVAL;
        VIEW_INTERVAL * u32::try_from(late).unwrap_or(MAX_INTERVAL_FACTOR).min(MAX_INTERVAL_FACTOR)
    }

    /// Returns a description if the node has no cluster, cannot reach it, or has leaderless groups. Logs the problem if
    /// it persists.
    fn problem(&mut self, replicas: &[ReplicaStatus]) -> Option<String> {
        let problem = self.node.birth_problem().map(str::to_owned);
        let awaited = describe_awaited(&self.node.birth_awaits(), &self.node.seeds_awaited());
        let left_out =
            self.node.is_left_out().then(|| describe_unlisted(&self.identity.peer_address, awaited.as_deref()));
        let problem = problem.or(left_out).or(awaited);
        let problem = problem.or_else(|| readiness::leaderless(replicas));
        if self.warning_timer.is_due(problem.is_some(), crate::clock::instant())
            && let Some(problem) = &problem
        {
            tracing::warn!("{problem}");
        }
        problem
    }

    pub(super) fn publish_view(&mut self) {
        self.measure(crate::clock::instant());
        self.refresh_far_links();
        let replicas = self.node.status(crate::clock::now());
        let problem = self.problem(&replicas);
        let nodes = self.gossip.as_ref().map(GossipState::nodes).unwrap_or_default();
        let view = NodeView {
            cluster: self.node.cluster(),
            unready: readiness::unready(&mut self.catching_up, &replicas, crate::clock::instant()),
            replicas,
            resolved: self.resolved_peers(&nodes),
            nodes,
            departed: self.gossip.as_ref().map(GossipState::departed).unwrap_or_default(),
            known_peers: self.peers.len(),
            draining: self.draining || self.is_disk_failing,
            problem,
            waiting: self.pending.len(),
            proposals: self.pending.values().filter(|pending| matches!(pending, PendingRequest::Write(..))).count(),
            queues: self.queues(),
            round_trips: self.round_trips(),
            disk_full: self.disk_space() < Room::Enough,
            leader_changes: self.leader_changes,
            log_held: self.backpressure.total(),
            far_links: self.far_links(),
            probes: self.node.looked(),
            load: self.load(),
            gossip_counters: self.gossip.as_ref().map(GossipState::counters).unwrap_or_default(),
        };
        self.publish_gossip(&view);
        self.serving.view.store(Arc::new(view));
    }
}

/// Describes which addresses a bootstrapping or joining node is waiting for.
fn describe_awaited(founders: &[String], seeds: &[String]) -> Option<String> {
    let (waits, addresses) = if founders.is_empty() {
        ("the node is waiting for one of its seeds to join the cluster; no reply yet at", seeds)
    } else {
        ("cluster bootstrap is waiting for all initial members and seeds; no reply yet at", founders)
    };
    (!addresses.is_empty()).then(|| format!("{waits} {}", addresses.join(", ")))
}

/// Describes the problem that `cluster.founders` does not list this node.
fn describe_unlisted(own: &str, awaited: Option<&str>) -> String {
    let rest = awaited.map_or_else(String::new, |awaited| format!("; {awaited}"));
    format!("`cluster.founders` does not list this node ({own}), so it will only join an existing cluster{rest}")
}

/// Delays the first warning about a problem and rate-limits later warnings.
#[derive(Debug, Default)]
pub(super) struct WarningTimer {
    /// The time of the next warning, or `None` while there is no problem.
    due: Option<Instant>,
}

impl WarningTimer {
    /// Returns true if a warning should be logged now.
    fn is_due(&mut self, has_problem: bool, now: Instant) -> bool {
        if !has_problem {
            self.due = None;
            return false;
        }
        let due = *self.due.get_or_insert(now.after(FIRST_WARNING_DELAY));
        let is_due = due <= now;
        if is_due {
            self.due = Some(now.after(WARNING_INTERVAL));
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_initial_members_are_reported_before_seeds() {
        let (none, some) = ([], ["a:1".to_owned(), "b:2".to_owned()]);
        assert_eq!(describe_awaited(&none, &none), None);
        assert!(
            describe_awaited(&none, &some).is_some_and(|text| text.contains("seeds") && text.ends_with("at a:1, b:2"))
        );
        assert!(describe_awaited(&some, &some).is_some_and(|text| text.contains("bootstrap")));
        let text = describe_unlisted("c:3", describe_awaited(&none, &some).as_deref());
        assert!(text.contains("`cluster.founders`") && text.contains("c:3") && text.ends_with("a:1, b:2"), "{text}");
    }

    #[test]
    fn persistent_problem_is_logged_periodically() {
        let mut warning_timer = WarningTimer::default();
        let begun = Instant::default();
        let mut logged =
            |has_problem, seconds| warning_timer.is_due(has_problem, begun.after(Duration::from_secs(seconds)));
        let logged_at: Vec<u64> = (0..100).filter(|second| logged(true, *second)).collect();
        assert_eq!(logged_at, [3, 33, 63, 93]);
        assert!(!logged(false, 100) && !logged(true, 101), "the delay restarts");
        assert!(logged(true, 104));
    }
}
