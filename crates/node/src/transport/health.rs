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

/// A link is reported while two of its connections have timed out within this period. A control connection that
/// follows a timeout sends a frame at once, so it times out too unless the fault is over.
const TIMEOUT_PERIOD: Duration = Duration::from_secs(25);

/// A link is reported once this many checks in a row have lost their large packets.
const MIN_LOSSY_CHECKS: u32 = 2;

/// The same limit for other failures. By then, the connection to a stopped peer has timed out, which resets the count.
const MIN_FAILED_CHECKS: u32 = 3;

/// The maximum number of suspect links that are checked at once.
const MAX_RECHECKS: usize = 16;

/// A peer's state according to gossip and group membership, independent of the link to that peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Presence {
    /// The peer is believed to run. A failed link keeps dialling, so that its repair is noticed.
    Running,
    /// The peer has stopped or is cut off. A failed link stays reported, but dials only to send.
    Silent,
    /// The peer has left the cluster. Its links are not reported.
    Gone,
}

/// Consecutive failed connection attempts.
struct Outage {
    since: Instant,
    is_reported: bool,
    last_error: String,
}

/// The recent failures of one link.
#[derive(Default)]
pub(super) struct Health {
    outage: Option<Outage>,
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
    /// Records an outgoing handshake. An incoming one proves nothing, because a firewall can block one direction.
    pub(super) fn on_handshake(&mut self) {
        self.outage = None;
    }

    pub(super) fn on_failure(&mut self, error: &ConnectError, now: Instant) {
        let since = self.outage.as_ref().map_or(now, |outage| outage.since);
        // A link that is already reported has only changed its symptom.
        let is_reported = now - since >= MIN_OUTAGE || self.problem(now).is_some();
        self.outage = (!is_answer(error)).then(|| Outage { since, is_reported, last_error: error.to_string() });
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
            (Some(Outage { is_reported: true, last_error, .. }), _) => Some(last_error.clone()),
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
    ///
    /// Call this about once per second. It keeps the failed links to running peers dialling, so that neither the start
    /// nor the end of a report depends on further traffic.
    pub fn review_links(&self, presence: impl Fn(NodeId) -> Presence) -> BTreeMap<NodeId, String> {
        let (mut broken, now) = (BTreeMap::new(), Instant::now());
        for ((node, _), link) in self.inner.links.borrow().iter() {
            let (presence, health) = (presence(*node), link.health.borrow());
            link.is_kept.set(presence != Presence::Gone);
            if presence == Presence::Running && health.outage.is_some() {
                link.keep_trying();
            }
            broken.extend(health.problem(now).filter(|_| presence != Presence::Gone).map(|text| (*node, text)));
        }
        broken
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

    fn timeout() -> ConnectError {
        ConnectError::Timeout { address: "a:1".into(), step: ConnectStep::Tcp, timeout_ms: 1 }
    }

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
        let refusal = down.to_string();
        health.on_failure(&down, now);
        health.on_check(Some(PathError::Failed(down)), now);
        assert_eq!(health.problem(now), Some(refusal), "no small packets reach a stopped peer");
        health.on_handshake();
        assert!(health.has_failed_path());
        health.on_check(None, now);
        assert!(!health.has_failed_path());
    }

    #[test]
    fn only_repeated_and_recent_timeouts_are_reported() {
        let (mut health, start) = (Health::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        health.on_timeout(at(0));
        assert_eq!(health.problem(at(3)), None);
        health.on_timeout(at(6));
        assert!(health.problem(at(7)).is_some());
        assert_eq!(health.problem(at(30)), None);
    }

    #[test]
    fn repeated_failures_are_reported_until_a_handshake_succeeds() {
        let (mut health, start) = (Health::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        health.on_failure(&timeout(), at(0));
        assert_eq!(health.problem(at(3)), None);
        health.on_failure(&timeout(), at(6));
        assert!(health.problem(at(86_400)).is_some());
        health.on_handshake();
        assert_eq!(health.problem(at(86_400)), None);
    }

    #[test]
    fn report_has_no_gap_when_the_last_connection_ends() {
        let (mut health, now) = (Health::default(), Instant::now());
        (0..MIN_FAILED_CHECKS).for_each(|_| health.on_check(Some(PathError::Failed(timeout())), now));
        health.on_failure(&timeout(), now);
        assert!(health.problem(now).is_some());
    }

    #[test]
    fn open_link_is_reported_while_new_connections_get_no_answer() {
        let refused = scatter_wire::Refused::new(scatter_wire::RefusedReason::Busy, "too many clients");
        let refusal = ConnectError::Handshake { address: "a:1".into(), error: HandshakeError::Refused(refused) };
        let (mut health, now) = (Health::default(), Instant::now());
        for answer in [None, Some(PathError::Failed(refusal))] {
            for _ in 0..MIN_FAILED_CHECKS {
                assert_eq!(health.problem(now), None);
                health.on_check(Some(PathError::Failed(timeout())), now);
            }
            assert!(health.problem(now).is_some_and(|text| text.contains("new ones fail")));
            assert!(health.has_failed_path());
            health.on_check(answer, now);
            assert_eq!(health.problem(now), None);
        }
    }
}
