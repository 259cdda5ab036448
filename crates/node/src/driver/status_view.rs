//! Periodically publishes the driver's state as a [`NodeView`], for status pages, readiness and metrics.

use super::{Driver, PendingRequest, Phase};
use crate::apply::{Job, TxnJob};
use crate::cluster::gossip::GossipState;
use crate::cluster::lifetimes::LifetimeReport;
use crate::serving::{NodeView, Queues};
use crate::transport::Transport;
use scatter_core::entry::DiskSpace;
use scatter_core::node::ReplicaStatus;
use scatter_core::rate::LogThrottle;
use scatter_core::readiness::{self, Membership};
use scatter_core::time::Instant;
use scatter_core::types::{FeatureLevel, GroupId};
use std::sync::Arc;
use std::time::Duration;

/// The refresh interval of the status view on a node with few replicas.
pub(super) const VIEW_INTERVAL: Duration = Duration::from_millis(250);

/// The status view's refresh interval grows by one [`VIEW_INTERVAL`] per this many local replicas. A refresh visits
/// every replica, so it costs more on a node with many replicas.
const REPLICAS_PER_INTERVAL: usize = 512;

/// The maximum refresh interval, as a multiple of [`VIEW_INTERVAL`].
const MAX_INTERVAL_FACTOR: u32 = 8;

/// The interval between scans of all replicas that events trigger grows by [`SCAN_INTERVAL_STEP`] per this many
/// replicas. A node with fewer replicas scans at once.
const REPLICAS_PER_SCAN_STEP: usize = 32;
const SCAN_INTERVAL_STEP: Duration = Duration::from_millis(8);

/// How long a problem must last before it is logged. This is longer than a normal cluster startup.
const FIRST_WARNING_DELAY: Duration = Duration::from_secs(3);

/// The interval between repeated warnings about a problem.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// How far an announced revision may be ahead of the clock: half of the hour that a group accepts.
const MAX_REVISION_LEAD_MICROS: u64 = 30 * 60 * 1_000_000;

impl Driver {
    fn queues(&self) -> Queues {
        let (log_batches, log_bytes) = self.log.waiting();
        let (peer_frames, peer_bytes) = self.transport.as_ref().map_or((0, 0), Transport::waiting);
        Queues { log_batches: log_batches + self.backlog.len(), log_bytes, peer_frames, peer_bytes }
    }

    pub(super) fn publish_view(&mut self) {
        self.serving.watchdog.event_loop.begin_step();
        self.measure(crate::host::clock::instant());
        self.refresh_far_links();
        self.measure_spare_space();
        let fenced = self.node.fenced_count();
        if std::mem::replace(&mut self.fenced, fenced) != fenced {
            self.apply.push(Job::Txn(Box::new(TxnJob::Fenced(fenced))));
        }
        let replicas = self.node.status(crate::host::clock::now());
        let problem = self.problem(&replicas);
        let nodes = self.gossip.as_ref().map(GossipState::nodes).unwrap_or_default();
        let round_trips = self.round_trips(|time| time.smoothed);
        self.record_elections(&replicas);
        let settings = self.policy_runner.runner.agreed();
        let unready = readiness::unready(&mut self.catching_up, &replicas, settings, crate::host::clock::instant());
        let unready = unready.map(|why| match self.shortage_finding() {
            Some(finding) => format!("{why}; {}", finding.text),
            None => why,
        });
        let stopping = (self.phase != Phase::Running).then(|| "the node is shutting down".to_owned());
        let view = NodeView {
            cluster: self.node.cluster(),
            unready: self.describe_hold().or(stopping).or(unready),
            refuses_newest_features: self
                .gossip
                .as_ref()
                .is_some_and(|gossip| !gossip.expects_level(crate::host::clock::instant(), FeatureLevel::HISTORY)),
            disk_findings: self.review_lineage(),
            replicas,
            lost_seeds: self.lost_seeds(&nodes),
            resolved: self.resolved_peers(&nodes),
            broken_links: self.review_links(&nodes),
            nodes,
            departed: self.gossip.as_ref().map(GossipState::departed).unwrap_or_default(),
            known_peers: self.peers.len(),
            draining: self.draining || self.is_disk_failing || self.drains_for_space(),
            problem,
            waiting: self.pending.len(),
            proposals: self.pending.values().filter(|pending| matches!(pending, PendingRequest::Write(..))).count(),
            queues: self.queues(),
            round_trips,
            stalled_voters: self.stalls.update(self.node.voters_behind(), crate::host::clock::instant()),
            lifetimes: self.update_lifetimes(),
            degraded: self.gossip.as_ref().and_then(GossipState::degraded),
            disk_full: self.disk_space() < DiskSpace::Enough && !self.is_blocked_by_io_errors(),
            leader_changes: self.leader_changes,
            log_held: self.backpressure.total(),
            far_links: self.far_links(),
            probes: self.node.probe_counts(),
            load: self.load(),
            gossip_counters: self.gossip.as_ref().map(GossipState::counters).unwrap_or_default(),
        };
        self.announce_revision(&view.replicas);
        self.publish_gossip(&view);
        self.serving.view.store(Arc::new(view));
        (self.is_view_outdated, self.view_published_at) = (false, crate::host::clock::instant());
    }

    fn record_elections(&self, replicas: &[ReplicaStatus]) {
        let contenders = replicas.iter().filter(|status| matches!(status.role, "candidate" | "leader"));
        contenders.for_each(|status| self.record_campaign(status.replica.group));
        let leaderless = replicas.iter().filter(|it| it.membership == Membership::Member && it.leader.is_none());
        self.serving
            .elections
            .lock()
            .update(crate::host::clock::instant(), leaderless.map(|status| status.replica.group));
    }

    /// Records the local replica's campaign in `group`, or its victory.
    pub(super) fn record_campaign(&self, group: GroupId) {
        if let Some(ballot) = self.node.campaign(group) {
            self.serving.elections.lock().on_campaign(crate::host::clock::instant(), group, ballot);
        } else if let Some((Some(leader), ballot)) = self.node.leadership(group)
            && leader == self.node.id()
        {
            self.serving.elections.lock().on_leading(group, ballot);
        }
    }

    /// Returns the minimum interval between two scans of all replicas. It is proportional to their cost, so that scans
    /// take a bounded share of the time while hundreds of leaders change.
    pub(super) fn scan_interval(&self) -> Duration {
        SCAN_INTERVAL_STEP * u32::try_from(self.leadership.len() / REPLICAS_PER_SCAN_STEP).unwrap_or(u32::MAX)
    }

    /// Returns the time at which a view with outdated leaders is replaced.
    pub(super) fn view_deadline(&self) -> Option<Instant> {
        self.is_view_outdated.then(|| self.view_published_at.after(self.scan_interval()))
    }

    /// Tells the clients the highest revision of the local replicas that other groups would also accept in a write.
    fn announce_revision(&self, replicas: &[ReplicaStatus]) {
        let limit = crate::host::clock::now().wall.0.saturating_add(MAX_REVISION_LEAD_MICROS);
        let revisions = replicas.iter().filter_map(|it| Some(self.serving.group(it.replica.group)?.revision()));
        if let (Some(transport), Some(revision)) = (&self.transport, revisions.filter(|it| it.0 < limit).max()) {
            transport.announce_revision(revision);
        }
    }

    fn update_lifetimes(&mut self) -> Option<LifetimeReport> {
        let (gossip, policy) = (self.gossip.as_mut()?.engine(), &mut self.policy_runner.runner.settings);
        let report =
            self.lifetimes.update(crate::host::clock::instant(), gossip, &self.serving, &self.gossip_settings, policy);
        policy.median_lifetime = report.median().unwrap_or(scatter_core::policy::Settings::default().median_lifetime);
        Some(report)
    }

    pub(super) fn view_interval(&self) -> Duration {
        let late = 1 + self.serving.view.load().replicas.len() / REPLICAS_PER_INTERVAL;
        VIEW_INTERVAL * u32::try_from(late).unwrap_or(MAX_INTERVAL_FACTOR).min(MAX_INTERVAL_FACTOR)
    }

    /// Returns a description of the problem if the node belongs to no cluster, cannot reach its cluster, or hosts
    /// groups without a leader. Logs the problem if it persists.
    fn problem(&mut self, replicas: &[ReplicaStatus]) -> Option<String> {
        let problem = self.node.bootstrap_problem().map(str::to_owned);
        let problem = self.describe_hold().or(problem).or_else(|| self.node.founding_objection());
        let awaited = describe_awaited(&self.node.bootstrap_awaits(), &self.node.seeds_awaited());
        let left_out =
            self.node.is_left_out().then(|| describe_unlisted(&self.identity.peer_address, awaited.as_deref()));
        let problem = problem.or(left_out).or(awaited);
        let problem = problem.or_else(|| readiness::leaderless(replicas));
        if let Some(problem) = &problem {
            let now = std::time::Instant::now();
            let delayed = || LogThrottle::new(WARNING_INTERVAL).delayed((), now + FIRST_WARNING_DELAY);
            if self.problem_log.get_or_insert_with(delayed).admit((), now) {
                tracing::warn!("{problem}");
            }
        } else {
            self.problem_log = None;
        }
        problem
    }

    fn far_links(&self) -> usize {
        self.node.groups().filter_map(|group| Some(self.node.far_links(group)?.links().count())).sum()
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

/// Returns the warning for a node that is not listed in `cluster.founders`.
fn describe_unlisted(own: &str, awaited: Option<&str>) -> String {
    let rest = awaited.map_or_else(String::new, |awaited| format!("; {awaited}"));
    format!("`cluster.founders` does not list this node ({own}), so it will only join an existing cluster{rest}")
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
}
