//! Chooses the client's cluster, and keeps the client with it.
//!
//! Clusters can share a name, and an address can pass from one cluster to another. The client therefore uses one
//! cluster ID for its whole life, and rejects the nodes of any other. That ID is the first of these that applies:
//!
//! 1. The ID to which the caller pinned the client.
//! 2. The ID of the node that embeds the client.
//! 3. The ID of a strict majority of the seeds that report one. The client waits for the remaining seeds only while
//!    they could change the result, and for at most [`MAX_SEED_WAIT`] if they are near. Without a majority, it uses no
//!    cluster.

use crate::shared::{DESCRIBE_TIMEOUT, NO_FLOW};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use scatter_protocol::types::{ClusterId, NodeId};
use scatter_wire::dial::timeout::within;
use scatter_wire::{ClientBody, Pool, ReplyBody};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;

/// The time after which a poll counts a near seed as down, unless its connection attempt has failed earlier.
const MAX_SEED_WAIT: Duration = Duration::from_secs(1);

/// A node and its cluster.
pub(crate) type Report = (NodeId, ClusterId);

/// The client's cluster, and the clusters of its seeds.
#[derive(Debug)]
pub(crate) struct ClusterChoice {
    pool: Pool,
    seeds: BTreeSet<String>,
    is_pinned: bool,
    state: Mutex<State>,
    /// Locked while a poll of the seeds may still choose the cluster.
    polling: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Default, Debug)]
struct State {
    cluster: Option<ClusterId>,
    /// True if the cluster was chosen on the word of at most half of the seeds, because the others were down.
    is_provisional: bool,
    /// The node that embeds the client.
    local: Option<NodeId>,
    /// The last report of each seed.
    reports: BTreeMap<String, Report>,
}

impl State {
    /// Returns the cluster that has a strict majority even if `pending` further seeds report other clusters. Several
    /// addresses of one node count once.
    fn majority(&self, pending: usize) -> Option<ClusterId> {
        let nodes: BTreeSet<Report> = self.reports.values().copied().collect();
        let votes = |cluster: ClusterId| nodes.iter().filter(|(_, other)| *other == cluster).count();
        nodes.iter().map(|(_, cluster)| *cluster).find(|cluster| 2 * votes(*cluster) > nodes.len() + pending)
    }

    fn foreign_seeds(&self) -> BTreeMap<String, ClusterId> {
        let reports = self.reports.iter().map(|(seed, (_, cluster))| (seed.clone(), *cluster));
        let is_foreign = |cluster: ClusterId| match self.cluster {
            Some(own) => cluster != own,
            None => self.reports.values().any(|(_, other)| *other != cluster),
        };
        reports.filter(|(_, cluster)| is_foreign(*cluster)).collect()
    }

    /// Applies a change, and logs the seeds that disagree if the change affects them.
    fn change(&mut self, change: impl FnOnce(&mut Self)) {
        let before = (self.cluster, self.foreign_seeds());
        change(self);
        let foreign = self.foreign_seeds();
        if foreign.is_empty() || (self.cluster, &foreign) == (before.0, &before.1) {
            return;
        }
        let seeds = listed(&foreign);
        match self.cluster {
            Some(cluster) => tracing::warn!(%cluster, seeds, "ignoring seeds that belong to another cluster"),
            None => tracing::warn!(seeds, "the seeds belong to different clusters; waiting for a majority"),
        }
    }
}

fn listed(seeds: &BTreeMap<String, ClusterId>) -> String {
    seeds.iter().map(|(seed, cluster)| format!("{seed} in {cluster}")).collect::<Vec<_>>().join(", ")
}

impl ClusterChoice {
    pub(crate) fn new(pool: Pool, seeds: &[String], pin: Option<ClusterId>) -> Self {
        let (seeds, state) = (seeds.iter().cloned().collect(), Mutex::new(State { cluster: pin, ..State::default() }));
        Self { pool, seeds, is_pinned: pin.is_some(), state, polling: Arc::default() }
    }

    /// Returns the client's cluster, once it is chosen.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.state.lock().cluster
    }

    /// Leaves the choice to the node that embeds the client.
    pub(crate) fn follow(&self, local: NodeId) {
        self.state.lock().local = Some(local);
    }

    /// Returns true if a node that reports `cluster` belongs to the client's cluster. Chooses that cluster first, if
    /// necessary.
    pub(crate) async fn admits(self: &Arc<Self>, (node, cluster): Report) -> bool {
        {
            let mut state = self.state.lock();
            if state.cluster.is_none() && state.local == Some(node) {
                state.change(|state| state.cluster = Some(cluster));
            }
            if state.cluster.is_some() || state.local.is_some() {
                return state.cluster == Some(cluster);
            }
        }
        self.start_poll();
        drop(self.polling.lock().await);
        self.cluster() == Some(cluster)
    }

    /// Records what answered at `address`, if that is a seed. `None` stands for no reply, or for a node without a
    /// cluster. A report outlasts that until the cluster is chosen, so that an outage cannot break a tie.
    pub(crate) fn record(&self, address: &str, report: Option<Report>) {
        if !self.seeds.contains(address) {
            return;
        }
        self.state.lock().change(|state| match report {
            Some(report) => drop(state.reports.insert(address.to_owned(), report)),
            None if state.cluster.is_some() => drop(state.reports.remove(address)),
            None => {}
        });
    }

    /// Asks all seeds for their clusters, unless a poll is running. The poll has its own task, because it can take
    /// longer than the request that needs it.
    pub(crate) fn start_poll(self: &Arc<Self>) {
        if let Ok(guard) = Arc::clone(&self.polling).try_lock_owned() {
            tokio::spawn(Arc::clone(self).poll(guard));
        }
    }

    async fn poll(self: Arc<Self>, guard: OwnedMutexGuard<()>) {
        let mut guard = Some(guard);
        let ask = async |seed: String| {
            (within(|| self.pool.total_timeout(&seed, MAX_SEED_WAIT), self.ask(&seed)).await, seed)
        };
        let mut asks: FuturesUnordered<_> = self.seeds.iter().cloned().map(ask).collect();
        while let Some((report, seed)) = asks.next().await {
            self.record(&seed, report.ok().flatten());
            let mut state = self.state.lock();
            if state.cluster.is_none() && state.local.is_none() {
                state.change(|state| state.cluster = state.majority(asks.len()));
                state.is_provisional = 2 * state.reports.len() <= self.seeds.len();
            }
            // The poll continues after the choice, to report any slower seed that disagrees.
            guard.take_if(|_| state.cluster.is_some());
        }
    }

    async fn ask(&self, seed: &str) -> Option<Report> {
        let connection = self.pool.connection(seed).await.ok()?;
        let identity = connection.identity();
        if let Some(cluster) = identity.cluster {
            return Some((identity.node, cluster));
        }
        // The node may have joined a cluster since the handshake.
        let budget_ms = u32::try_from(DESCRIBE_TIMEOUT.as_millis()).unwrap_or(u32::MAX);
        let reply = connection.request(ClientBody::Describe, budget_ms, NO_FLOW).await.ok()?;
        let ReplyBody::Description { description } = reply else { return None };
        Some((identity.node, description.cluster?))
    }

    /// See [`crate::Client::foreign_seeds`].
    pub(crate) fn foreign_seeds(&self) -> BTreeMap<String, ClusterId> {
        self.state.lock().foreign_seeds()
    }

    /// Explains why the client may be using the wrong cluster: it chose while most seeds were down, and those that have
    /// returned outvote that choice.
    pub(crate) fn doubt(&self) -> Option<String> {
        let state = self.state.lock();
        let (own, other) = (state.cluster.filter(|_| state.is_provisional)?, state.majority(0)?);
        (own != other).then(|| {
            format!(
                "this program chose cluster {own} while most seeds were down, but most seeds belong to another \
                 cluster, {other}; correct `cluster.seeds` or set `cluster.id`, and restart this program"
            )
        })
    }

    /// Explains why the client does not use the clusters that its seeds report. Returns `None` if there are none.
    pub(crate) fn refusal(&self) -> Option<String> {
        let state = self.state.lock();
        let seeds = listed(&Some(state.foreign_seeds()).filter(|seeds| !seeds.is_empty())?);
        let Some(cluster) = state.cluster else {
            return Some(format!(
                "the seeds belong to different clusters, and none has a majority: {seeds}; correct `cluster.seeds` or \
                 set `cluster.id`, and restart this program"
            ));
        };
        let remedy = if self.is_pinned { "change `cluster.id` and restart" } else { "restart" };
        Some(format!(
            "no node of cluster {cluster} responds, and these seeds belong to another cluster: {seeds}; if that \
             cluster is the intended replacement, {remedy} this program"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use scatter_wire::ConnectionOptions;

    const SEEDS: [&str; 4] = ["a:1", "b:1", "c:1", "d:1"];

    /// Returns a choice whose first seeds have reported these nodes and clusters.
    fn choice(reports: &[(u64, u128)], pin: Option<u128>) -> ClusterChoice {
        let pool = Pool::new(ConnectionOptions::default());
        let choice = ClusterChoice::new(pool, &SEEDS.map(str::to_owned), pin.map(ClusterId));
        for (seed, (node, cluster)) in SEEDS.iter().zip(reports) {
            choice.record(seed, Some((NodeId(*node), ClusterId(*cluster))));
        }
        choice
    }

    #[test]
    fn a_majority_must_hold_whatever_the_pending_seeds_report() {
        let cases: [(&[_], usize, Option<u128>); 7] = [
            (&[], 0, None),
            (&[(1, 7)], 0, Some(7)),
            (&[(1, 7)], 1, None),
            (&[(1, 7), (2, 7)], 1, Some(7)),
            (&[(1, 8), (2, 7)], 0, None),
            (&[(1, 8), (2, 7), (3, 7)], 0, Some(7)),
            (&[(1, 8), (1, 8), (2, 7)], 0, None),
        ];
        for (reports, pending, expected) in cases {
            assert_eq!(choice(reports, None).state.lock().majority(pending), expected.map(ClusterId), "{reports:?}");
        }
    }

    #[test]
    fn an_outage_does_not_break_a_tie() {
        let choice = choice(&[(1, 7), (2, 8)], None);
        choice.record("a:1", None);
        assert_eq!(choice.state.lock().majority(0), None);
        assert!(choice.refusal().is_some_and(|text| text.contains("none has a majority")));
    }

    #[test]
    fn a_foreign_seed_is_reported_while_it_answers() {
        let choice = choice(&[(1, 7), (2, 8)], Some(7));
        choice.record("no seed", Some((NodeId(3), ClusterId(8))));
        assert_eq!(choice.foreign_seeds(), [("b:1".to_owned(), ClusterId(8))].into());
        choice.record("b:1", None);
        assert_eq!(choice.refusal(), None);
    }

    #[test]
    fn returning_seeds_put_only_a_provisional_choice_in_doubt() {
        let choice = choice(&[(1, 8), (2, 7)], None);
        choice.state.lock().cluster = Some(ClusterId(8));
        for (is_provisional, third, is_in_doubt) in [(true, 8, false), (false, 7, false), (true, 7, true)] {
            choice.state.lock().is_provisional = is_provisional;
            choice.record("c:1", Some((NodeId(3), ClusterId(third))));
            assert_eq!(choice.doubt().is_some(), is_in_doubt, "{is_provisional}, {third}");
        }
    }

    #[tokio::test]
    async fn the_embedding_node_outranks_the_seeds() {
        let choice = Arc::new(choice(&[(1, 7), (2, 7), (3, 7)], None));
        choice.follow(NodeId(9));
        assert!(!choice.admits((NodeId(1), ClusterId(7))).await);
        assert!(choice.admits((NodeId(9), ClusterId(8))).await);
        assert!(!choice.admits((NodeId(1), ClusterId(7))).await);
    }
}
