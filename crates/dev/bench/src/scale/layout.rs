//! Polls the nodes' `/v1/status` and counts layout changes ("moves"), such as splits and leader changes.
//!
//! The counts are lower bounds: a change that is undone between two polls is not seen.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;

use crate::probe;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// Counts of layout changes by kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Moves {
    /// Groups that appeared.
    pub splits: u64,
    /// Groups that disappeared.
    pub merges: u64,
    /// Boundary moves between neighbouring groups.
    pub shifts: u64,
    /// Configuration changes. Moving one replica takes several.
    pub members: u64,
    /// Leader changes.
    pub leaders: u64,
}

impl Moves {
    /// Returns the sum over all kinds.
    pub fn total(self) -> u64 {
        self.splits + self.merges + self.shifts + self.members + self.leaders
    }
}

impl std::iter::Sum for Moves {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, more| Self {
            splits: sum.splits + more.splits,
            merges: sum.merges + more.merges,
            shifts: sum.shifts + more.shifts,
            members: sum.members + more.members,
            leaders: sum.leaders + more.leaders,
        })
    }
}

impl std::fmt::Display for Moves {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { splits, merges, shifts, members, leaders } = self;
        write!(out, "split {splits} merge {merges} shift {shifts} member {members} leader {leaders}")
    }
}

/// A group as one replica reports it.
#[derive(Clone, Debug)]
struct Group {
    decided: u64,
    start: String,
    configuration: u64,
    leader: Option<String>,
}

impl Group {
    /// Returns the group's ID and state, or `None` if the replica has no key range yet.
    fn parse(replica: &Value) -> Option<(String, Self)> {
        let group = Self {
            decided: replica["decided"].as_u64()?,
            start: replica["range"]["start"].as_str()?.to_owned(),
            configuration: replica["configuration"]["version"].as_u64()?,
            leader: replica["leader"].as_str().map(str::to_owned),
        };
        Some((replica["group"].as_str()?.to_owned(), group))
    }
}

/// The groups of one cluster as last seen.
#[derive(Default)]
struct Layout {
    groups: BTreeMap<String, Group>,
}

impl Layout {
    /// Returns the layout changes since the last call. `statuses` has one entry per node, which is `None` if the node
    /// did not reply.
    fn observe(&mut self, statuses: &[Option<Value>]) -> Moves {
        let replicas = statuses.iter().flatten().filter_map(|status| status["replicas"].as_array()).flatten();
        let mut reports: Vec<(String, Group)> = replicas.filter_map(Group::parse).collect();
        // Sort the most advanced replica of each group last, so that its report overwrites the others in the map.
        reports.sort_by_key(|(_, group)| (group.decided, group.leader.is_some()));
        let mut seen: BTreeMap<String, Group> = reports.into_iter().collect();
        let starts_at =
            |groups: &BTreeMap<String, Group>, start: &str| groups.values().any(|group| group.start == start);
        let mut moves = Moves::default();
        if !self.groups.is_empty() {
            moves.splits = seen.keys().filter(|id| !self.groups.contains_key(*id)).count() as u64;
        }
        for (id, old) in &self.groups {
            match seen.get(id).cloned() {
                None if statuses.iter().all(Option::is_some) => moves.merges += 1,
                Some(mut new) if new.decided >= old.decided => {
                    moves.shifts += u64::from(!starts_at(&self.groups, &new.start) && !starts_at(&seen, &old.start));
                    new.configuration = new.configuration.max(old.configuration);
                    moves.members += new.configuration - old.configuration;
                    new.leader = new.leader.or_else(|| old.leader.clone());
                    moves.leaders += u64::from(old.leader.is_some() && new.leader != old.leader);
                    seen.insert(id.clone(), new);
                }
                None | Some(_) => drop(seen.insert(id.clone(), old.clone())),
            }
        }
        self.groups = seen;
        moves
    }
}

/// Returns the status of a node, if it answers.
pub(super) fn status(node: SocketAddr) -> Option<Value> {
    let (_, body) = probe::get(node, "/v1/status", POLL_TIMEOUT).ok().filter(|(status, _)| *status == 200)?;
    serde_json::from_slice(&body).ok()
}

#[derive(Default)]
struct PollState {
    /// The nodes of each cluster.
    clusters: Vec<Vec<SocketAddr>>,
    groups: usize,
    unreported: Moves,
}

/// Polls the nodes' status on a separate thread, because a throttled node replies slowly. The thread exits after the
/// watcher is dropped.
pub(super) struct Watcher {
    polled: Arc<Mutex<PollState>>,
    _stop: Sender<()>,
}

impl Watcher {
    pub(super) fn start(clusters: Vec<Vec<SocketAddr>>) -> Self {
        let mut layouts: Vec<Layout> = clusters.iter().map(|_| Layout::default()).collect();
        let polled = Arc::new(Mutex::new(PollState { clusters, ..PollState::default() }));
        let (stop, stopped) = mpsc::channel();
        let shared = Arc::clone(&polled);
        let mut poll = move || {
            let clusters = shared.lock().clusters.clone();
            let observe = |(layout, nodes): (&mut Layout, Vec<SocketAddr>)| {
                layout.observe(&nodes.into_iter().map(status).collect::<Vec<_>>())
            };
            let moves = layouts.iter_mut().zip(clusters).map(observe).sum();
            let mut polled = shared.lock();
            polled.unreported = [polled.unreported, moves].into_iter().sum();
            polled.groups = layouts.iter().map(|layout| layout.groups.len()).sum();
        };
        poll();
        std::thread::spawn(move || {
            while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                poll();
            }
        });
        Self { polled, _stop: stop }
    }

    /// Updates the node addresses after the clusters have grown.
    pub(super) fn follow(&self, clusters: Vec<Vec<SocketAddr>>) {
        self.polled.lock().clusters = clusters;
    }

    /// Returns the number of groups, and the layout changes since the last call.
    pub(super) fn take(&self) -> (usize, Moves) {
        let mut polled = self.polled.lock();
        (polled.groups, std::mem::take(&mut polled.unreported))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Builds a node's status document. Each tuple describes one replica: its group, decided slot, range start,
    /// configuration version and leader.
    fn node(replicas: &[(&str, u64, &str, u64, Option<&str>)]) -> Option<Value> {
        let replicas = replicas.iter().map(|(group, decided, start, version, leader)| {
            json!({
                "group": group, "decided": decided, "range": { "start": start }, "leader": leader,
                "configuration": { "version": version },
            })
        });
        Some(json!({ "replicas": replicas.collect::<Vec<_>>() }))
    }

    #[test]
    fn each_kind_of_move_is_counted_once() {
        let (mut layout, none, a) = (Layout::default(), Moves::default(), Some("a"));
        let mut see = |replicas: &[_]| layout.observe(&[node(replicas)]);
        assert_eq!(see(&[("1", 1, "", 1, a)]), none);
        assert_eq!(see(&[("1", 2, "", 1, a), ("2", 1, "80", 1, a)]), Moves { splits: 1, ..none });
        assert_eq!(see(&[("1", 3, "", 4, a), ("2", 1, "80", 1, None)]), Moves { members: 3, ..none });
        assert_eq!(see(&[("1", 3, "", 4, a), ("2", 2, "80", 1, Some("b"))]), Moves { leaders: 1, ..none });
        assert_eq!(see(&[("1", 4, "", 4, a), ("2", 3, "90", 1, Some("b"))]), Moves { shifts: 1, ..none });
        assert_eq!(see(&[("2", 4, "", 1, Some("b"))]), Moves { merges: 1, ..none });
        assert_eq!(see(&[("2", 9, "", 1, Some("b"))]), none);
    }

    #[test]
    fn silent_nodes_and_lagging_replicas_cause_no_moves() {
        let mut layout = Layout::default();
        let current = node(&[("1", 9, "", 2, Some("b")), ("2", 1, "80", 1, Some("b"))]);
        let lagging = node(&[("1", 5, "", 1, Some("a"))]);
        layout.observe(&[current.clone(), lagging.clone()]);
        assert_eq!(layout.observe(&[None, lagging.clone()]), Moves::default());
        assert_eq!(layout.observe(&[lagging, current]), Moves::default());
        assert_eq!(layout.groups.len(), 2);
    }
}
