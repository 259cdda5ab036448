//! Finds the outgoing links that do not work, for the node's status and for the detection of degraded nodes.

use super::{Inner, Transport};
use scatter_core::types::NodeId;
use scatter_wire::handshake::HandshakeError;
use scatter_wire::path::{self, PathError};
use scatter_wire::{Channel, ConnectError, ConnectionOptions};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

/// Connection attempts are reported once they have failed for this long.
const MIN_OUTAGE: Duration = Duration::from_secs(2);

/// A failed attempt is reported for this long. A link that has nothing to send makes no further attempts.
const FAILURE_EXPIRY: Duration = Duration::from_secs(5);

/// A link is reported while two of its connections have timed out within this period.
const TIMEOUT_PERIOD: Duration = Duration::from_secs(25);

/// A link is reported once this many checks in a row have lost their large packets.
const MIN_LOSSY_CHECKS: u32 = 2;

/// The same limit for other failures. By then, the connection to a stopped peer has timed out, which resets the count.
const MIN_FAILED_CHECKS: u32 = 3;

/// The maximum number of suspect links that are checked at once.
const MAX_RECHECKS: usize = 16;

/// The recent failures of one link.
#[derive(Default)]
pub(super) struct Health {
    /// The times of the first and the last of consecutive failed attempts, and the last error.
    outage: Option<(Instant, Instant, String)>,
    /// The times at which the last two connections timed out, the older one first.
    timeouts: [Option<Instant>; 2],
    checked_at: Option<Instant>,
    /// The number of consecutive failed checks, and the last error.
    failed_checks: Option<(u32, PathError)>,
}

/// Returns true if the peer has rejected a handshake, which proves that the link works.
const fn is_answer(error: &ConnectError) -> bool {
    matches!(error, ConnectError::Handshake { error: HandshakeError::Refused(_), .. })
}

impl Health {
    /// Records a handshake in either direction.
    pub(super) fn on_handshake(&mut self) {
        self.outage = None;
    }

    pub(super) fn on_failure(&mut self, error: &ConnectError, now: Instant) {
        let since = self.outage.as_ref().map_or(now, |(since, ..)| *since);
        self.outage = (!is_answer(error)).then(|| (since, now, error.to_string()));
        if !self.loses_large_packets() {
            self.failed_checks = None;
        }
    }

    pub(super) fn on_timeout(&mut self, now: Instant) {
        self.timeouts = [self.timeouts[1], Some(now)];
        self.checked_at = None;
    }

    fn on_check(&mut self, error: Option<PathError>, now: Instant) {
        let count = self.failed_checks.as_ref().map_or(1, |(count, _)| count.saturating_add(1));
        let error = error.filter(|error| !matches!(error, PathError::Failed(error) if is_answer(error)));
        if error.is_none() || !self.loses_large_packets() {
            self.failed_checks = error.map(|error| (count, error));
        }
        self.checked_at = Some(now);
    }

    /// Only a successful check ends this state, because a restart of the peer does not repair the path.
    fn loses_large_packets(&self) -> bool {
        matches!(self.failed_checks, Some((MIN_LOSSY_CHECKS.., PathError::DropsLargePackets)))
    }

    /// Also counts repeated timeouts of both handshakes, because TLS makes both large.
    fn has_failed_path(&self) -> bool {
        self.loses_large_packets()
            || matches!(
                self.failed_checks,
                Some((MIN_FAILED_CHECKS.., PathError::Failed(ConnectError::Timeout { .. })))
            )
    }

    fn problem(&self, now: Instant) -> Option<String> {
        match (&self.outage, &self.failed_checks) {
            (Some((since, last, error)), _) if *last - *since >= MIN_OUTAGE && now - *last < FAILURE_EXPIRY => {
                Some(error.clone())
            }
            (None, Some((MIN_LOSSY_CHECKS.., error @ PathError::DropsLargePackets))) => Some(error.to_string()),
            // Certificates make every TLS handshake large, so a wrong MTU can also look like this.
            (None, Some((MIN_FAILED_CHECKS.., error))) => Some(format!("{}: {error}", path::NEW_CONNECTIONS_FAIL)),
            _ => self.timeouts[0]
                .filter(|at| now - *at < TIMEOUT_PERIOD)
                .map(|_| "connections open, but then get no answers".to_owned()),
        }
    }
}

impl Transport {
    /// Returns the peers to which this node cannot send, each with the reason. The result includes stopped peers.
    #[must_use]
    pub fn broken_links(&self) -> BTreeMap<NodeId, String> {
        let (links, now) = (self.inner.links.borrow(), Instant::now());
        links.iter().filter_map(|((node, _), link)| Some((*node, link.health.borrow().problem(now)?))).collect()
    }

    /// Returns the peers whose links keep failing their checks with large packets.
    #[must_use]
    pub fn failed_paths(&self) -> BTreeSet<NodeId> {
        let links = self.inner.links.borrow();
        links.iter().filter(|(_, link)| link.health.borrow().has_failed_path()).map(|((node, _), _)| *node).collect()
    }

    /// Sets the few peers that this node compares itself with. They are checked in every round while any link is
    /// suspect, so that all nodes learn the extent of a fault at about the same time.
    pub fn set_compared_peers(&self, peers: Vec<NodeId>) {
        *self.inner.compared_peers.borrow_mut() = peers;
    }
}

/// Chooses the peers of one round from `peers`, which start with the longest unchecked and are marked if suspect.
fn due_checks(peers: &[(NodeId, bool)], compared: &[NodeId]) -> BTreeSet<NodeId> {
    let select = |suspect: bool| peers.iter().filter(move |(_, it)| *it == suspect).map(|(node, _)| *node);
    let mut due = BTreeSet::from_iter(select(true).take(MAX_RECHECKS));
    if !due.is_empty() {
        due.extend(compared);
    }
    due.extend(select(false).next());
    due
}

/// Tests the connected peers with large packets.
pub(super) async fn check_paths(inner: Rc<Inner>) {
    let mut rounds = tokio::time::interval(inner.config.dead_after / 2);
    rounds.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    rounds.reset();
    loop {
        rounds.tick().await;
        let mut links = Vec::from_iter(inner.links.borrow().iter().filter_map(|((node, channel), link)| {
            Some((*node, Rc::clone(link), link.remote_address().filter(|_| *channel == Channel::Control)?))
        }));
        links.sort_by_key(|(_, link, _)| link.health.borrow().checked_at);
        let peers = links.iter().map(|(node, link, _)| (*node, link.health.borrow().failed_checks.is_some()));
        let due = due_checks(&Vec::from_iter(peers), &inner.compared_peers.borrow());
        links.retain(|(node, ..)| due.contains(node));
        let (cluster_name, dialler) = (inner.gatekeeper.identity().cluster_name, inner.config.dialler.clone());
        let options = &ConnectionOptions { cluster_name, dialler, ..ConnectionOptions::default() };
        let limit = 2 * inner.config.connect_timeout;
        let checks = links.iter().map(|(_, link, address)| async move {
            let result = path::check(&address.to_string(), options, limit).await;
            link.health.borrow_mut().on_check(result.err(), Instant::now());
        });
        futures::future::join_all(checks).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use scatter_wire::connection::ConnectStep;

    #[test]
    fn one_suspect_link_extends_the_round_to_the_compared_peers() {
        for (suspects, expected) in [(0, 1), (1, 4), (100, MAX_RECHECKS + 2)] {
            let peers = Vec::from_iter((0..100).map(|node| (NodeId(node), node < suspects)));
            assert_eq!(due_checks(&peers, &[NodeId(70), NodeId(80)]).len(), expected);
        }
    }

    #[test]
    fn loss_of_large_packets_outlasts_a_restart_of_the_peer() {
        let (mut health, now) = (Health::default(), Instant::now());
        for _ in 0..MIN_LOSSY_CHECKS {
            assert!(!health.has_failed_path());
            health.on_check(Some(PathError::DropsLargePackets), now);
        }
        let down = ConnectError::Io { address: "a:1".into(), error: std::io::ErrorKind::ConnectionRefused.into() };
        health.on_failure(&down, now);
        health.on_check(Some(PathError::Failed(down)), now);
        assert_eq!(health.problem(now), None, "no small packets reach a stopped peer");
        health.on_handshake();
        assert!(health.has_failed_path());
        health.on_check(None, now);
        assert!(!health.has_failed_path());
    }

    #[test]
    fn only_repeated_and_recent_failures_are_reported() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let failures: [fn(&mut Health, Instant); 2] = [Health::on_timeout, |health, now| {
            health.on_failure(
                &ConnectError::Timeout { address: "a:1".into(), step: ConnectStep::Tcp, timeout_ms: 1 },
                now,
            );
        }];
        for fail in failures {
            let mut health = Health::default();
            fail(&mut health, at(0));
            assert_eq!(health.problem(at(3)), None);
            fail(&mut health, at(6));
            assert!(health.problem(at(7)).is_some());
            assert_eq!(health.problem(at(30)), None);
        }
    }

    #[test]
    fn open_link_is_reported_while_new_connections_get_no_answer() {
        let refused = scatter_wire::Refused::new(scatter_wire::RefusedReason::Busy, "too many clients");
        let refusal = ConnectError::Handshake { address: "a:1".into(), error: HandshakeError::Refused(refused) };
        let (mut health, now) = (Health::default(), Instant::now());
        for answer in [None, Some(PathError::Failed(refusal))] {
            for _ in 0..MIN_FAILED_CHECKS {
                assert_eq!(health.problem(now), None);
                let timeout = ConnectError::Timeout { address: "a:1".into(), step: ConnectStep::Tcp, timeout_ms: 1 };
                health.on_check(Some(PathError::Failed(timeout)), now);
            }
            assert!(health.problem(now).is_some_and(|text| text.contains("new ones fail")));
            assert!(health.has_failed_path());
            health.on_check(answer, now);
            assert_eq!(health.problem(now), None);
        }
    }
}
