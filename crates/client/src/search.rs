//! Background discovery of leaders and routes. A search queries several nodes in parallel, and is shared by all
//! requests that need the same information.

use crate::shared::Shared;
use crate::survey::mentioned_nodes;
use crate::walk::walk;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use rand::seq::IndexedRandom as _;
use scatter_protocol::ring::Position;
use scatter_protocol::types::{Ballot, GroupId, NodeId};
use scatter_wire::{Boundary, Description, ReplicaRole};
use std::collections::HashSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// The timeout of one search. A request that still needs the result starts another search.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum interval between two rounds of queries.
const MAX_ROUND_INTERVAL: Duration = Duration::from_millis(25);

/// The number of randomly chosen nodes or seeds that are queried per round.
const SAMPLE_SIZE: usize = 8;

/// The information that a background search looks for. At most one search runs per topic.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Topic {
    /// The leader of this group.
    Group(GroupId),
    /// The groups on the ring.
    Ring,
    /// The description of this node.
    Node(NodeId),
    /// The owner of a position that no cached route covers.
    Position(Position),
    /// The current owner of a ring position. The routing cache assigns that position to the given group, but may be
    /// stale.
    Range(GroupId),
}

/// The set of running searches.
#[derive(Default, Debug)]
pub(crate) struct Searches {
    topics: Arc<Mutex<HashSet<Topic>>>,
    leaders: Arc<AtomicUsize>,
}

/// A guard that marks a search as running.
#[derive(Debug)]
pub(crate) struct SearchGuard {
    topics: Arc<Mutex<HashSet<Topic>>>,
    leaders: Arc<AtomicUsize>,
    topic: Topic,
}

impl Drop for SearchGuard {
    fn drop(&mut self) {
        self.topics.lock().remove(&self.topic);
        if matches!(self.topic, Topic::Group(_)) {
            self.leaders.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Searches {
    /// Returns true if any leader search is running. Takes no lock.
    pub(crate) fn has_leader_search(&self) -> bool {
        self.leaders.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn begin_describe(&self, node: NodeId) -> Option<SearchGuard> {
        self.begin(Topic::Node(node))
    }

    fn begin(&self, topic: Topic) -> Option<SearchGuard> {
        if !self.topics.lock().insert(topic.clone()) {
            return None;
        }
        if matches!(topic, Topic::Group(_)) {
            self.leaders.fetch_add(1, Ordering::Relaxed);
        }
        Some(SearchGuard { topics: Arc::clone(&self.topics), leaders: Arc::clone(&self.leaders), topic })
    }
}

/// A cached leader that timed out or denied being the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Suspect {
    pub(crate) node: NodeId,
    pub(crate) ballot: Ballot,
}

impl Shared {
    /// Starts a search for a group's leader, unless one is running.
    pub(crate) fn search_leader(self: &Arc<Self>, group: GroupId, suspect: Option<Suspect>) {
        self.begin_search(Topic::Group(group), suspect);
    }

    /// Starts a search for the ring's groups, unless one is running.
    pub(crate) fn search_ring(self: &Arc<Self>) {
        self.begin_search(Topic::Ring, None);
    }

    /// Starts a ring walk, which queries one group after another until it finds the owner of `position`. If no route is
    /// cached yet, starts a search for any of the ring's groups instead.
    ///
    /// All positions within one cached group's range share a walk. Otherwise every request to a group that has moved or
    /// lost its leader would start its own walk, and these walks would overload the nodes just when they are busiest.
    pub(crate) fn search_owner(self: &Arc<Self>, position: &Position) {
        let known = !self.cache.view().routes().is_empty();
        let Some(goal) = Boundary::new(position.clone()).filter(|_| known) else { return self.search_ring() };
        let owner = self.cache.view().owner(position).map(|route| route.group);
        let topic = owner.map_or_else(|| Topic::Position(position.clone()), Topic::Range);
        let Some(guard) = self.searches.begin(topic) else { return };
        self.metrics.walks.add();
        let shared = Arc::clone(self);
        tokio::spawn(async move {
            let _guard = guard;
            walk(&shared, &goal).await;
        });
    }

    /// Clears the cached leader and starts a leader search for every group that an unresponsive node leads.
    fn distrust_node(self: &Arc<Self>, node: NodeId) {
        let view = Arc::clone(&self.cache.view());
        for route in view.routes().iter().filter(|route| route.leader == Some(node)) {
            self.cache.distrust_leader(route.group, node, route.ballot);
            self.search_leader(route.group, Some(Suspect { node, ballot: route.ballot }));
        }
    }

    /// Forgets the `candidates` that neither a cached route nor any of the `descriptions` names. Under churn,
    /// dead nodes would otherwise crowd the live ones out of the samples that searches query.
    ///
    /// A node that is reported dead stays known. It may only be partitioned, which an unsafe recovery must find out.
    fn forget_departed(&self, candidates: Vec<NodeId>, descriptions: &[&Description]) {
        if descriptions.is_empty() {
            return;
        }
        let view = self.cache.view();
        let members = view.routes().iter().flat_map(|route| &route.configuration.members).map(|member| member.node);
        let named: HashSet<NodeId> = descriptions.iter().copied().flat_map(mentioned_nodes).chain(members).collect();
        candidates.into_iter().filter(|node| !named.contains(node)).for_each(|node| self.nodes.forget(node));
    }

    fn begin_search(self: &Arc<Self>, topic: Topic, suspect: Option<Suspect>) {
        let Some(guard) = self.searches.begin(topic.clone()) else { return };
        self.metrics.searches.add();
        let search = Search { shared: Arc::clone(self), topic, suspect, is_done: false };
        tokio::spawn(async move {
            let _guard = guard;
            search.run().await;
        });
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum Recipient {
    Node(NodeId),
    Address(Arc<str>),
}

struct Search {
    shared: Arc<Shared>,
    topic: Topic,
    suspect: Option<Suspect>,
    is_done: bool,
}

impl Search {
    async fn run(mut self) {
        let end = Instant::now() + SEARCH_TIMEOUT;
        // The search queries nodes in rounds, and starts the next round without waiting for slow replies. A node that
        // has not answered its previous query is not queried again.
        let mut queries: FuturesUnordered<BoxFuture<'static, (Recipient, Option<Description>)>> =
            FuturesUnordered::new();
        let mut outstanding = HashSet::new();
        for round in 0.. {
            for recipient in self.recipients(round) {
                if outstanding.insert(recipient.clone()) {
                    queries.push(Box::pin(query(Arc::clone(&self.shared), recipient)));
                }
            }
            let pause = Duration::from_millis(5 << u32::min(round, 4)).min(MAX_ROUND_INTERVAL);
            let round_ends = Instant::now() + pause;
            while let Ok(answer) = tokio::time::timeout_at(round_ends, queries.next()).await {
                let Some((recipient, description)) = answer else {
                    // All nodes have replied. Wait for the end of the round to avoid a busy loop.
                    tokio::time::sleep_until(round_ends).await;
                    break;
                };
                outstanding.remove(&recipient);
                if let Some(description) = description {
                    self.on_description(&description);
                }
                if self.is_done || self.found_leader() {
                    return;
                }
            }
            if Instant::now() >= end {
                return;
            }
        }
    }

    fn recipients(&self, round: u32) -> Vec<Recipient> {
        let shared = &self.shared;
        let mut recipient: Vec<Recipient> = Vec::new();
        if let Topic::Group(group) = self.topic
            && let Some(known) = shared.cache.view().group(group)
        {
            recipient.extend(known.configuration.members.iter().map(|member| Recipient::Node(member.node)));
        }
        // Also query a sample of all known nodes and seeds, in case the group's cached members know no leader or have
        // all been replaced.
        if recipient.is_empty() || round >= 4 {
            recipient.extend(sample(&shared.nodes.known()).into_iter().map(Recipient::Node));
            let seeds: Vec<Arc<str>> = shared.config.seeds.iter().map(|seed| Arc::from(seed.as_str())).collect();
            recipient.extend(sample(&seeds).into_iter().map(Recipient::Address));
        }
        recipient
    }

    /// Marks the search as done if a node's reply, `description`, has the information that the search looks for. The
    /// caller has already added the reply to the routing cache.
    fn on_description(&mut self, description: &Description) {
        match self.topic {
            Topic::Group(group) => {
                // `suspect` is the cached leader whose apparent failure started this search. If that node reports that
                // it still leads the group, it was only slow, and the search can stop.
                let leads = |role| matches!(role, ReplicaRole::Leader);
                let replica = description.node.replicas.iter().find(|replica| replica.group == group);
                self.is_done |= self.suspect.is_some_and(|suspect| suspect.node == description.node.node)
                    && replica.is_some_and(|replica| leads(replica.role));
            }
            Topic::Ring => self.is_done |= !description.descriptors.is_empty(),
            Topic::Node(_) | Topic::Position(_) | Topic::Range(_) => self.is_done = true,
        }
    }

    fn found_leader(&self) -> bool {
        let Topic::Group(group) = self.topic else { return false };
        let view = self.shared.cache.view();
        view.group(group).is_some_and(|known| {
            known.leader.is_some_and(|node| self.suspect != Some(Suspect { node, ballot: known.ballot }))
        })
    }
}

async fn query(shared: Arc<Shared>, recipient: Recipient) -> (Recipient, Option<Description>) {
    let answer = match &recipient {
        Recipient::Node(node) => shared.describe_node(*node).await,
        Recipient::Address(address) => shared.describe_address(address).await,
    };
    if let Err(error) = &answer {
        tracing::debug!(whom = ?recipient, %error, "describe request failed");
    }
    (recipient, answer.ok())
}

fn sample<T: Clone>(from: &[T]) -> Vec<T> {
    from.choose_multiple(&mut rand::rng(), SAMPLE_SIZE).cloned().collect()
}

/// The interval between refreshes of the routing cache grows by `ClientConfig::refresh` for every `GROUPS_PER_INTERVAL`
/// groups. Refreshes cost more on a large ring, because every reply lists all known groups.
const GROUPS_PER_INTERVAL: usize = 256;

/// The number of nodes unknown to gossip above which a refresh forgets them without querying them first. Nodes can die
/// faster than the refreshes sample them.
const MAX_UNLISTED_NODES: usize = 256;

/// The maximum factor by which the refresh interval grows.
const MAX_INTERVAL_FACTOR: u32 = 8;

/// The interval at which the seeds are asked for their clusters, so that a seed which disagrees is reported.
const SEED_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Periodically queries a few nodes to keep connections open and routes fresh. Returns when the client is dropped.
pub(crate) async fn refresh_periodically(client: Weak<Shared>, interval: Duration) {
    let mut polled_at = Instant::now();
    loop {
        let groups = {
            let Some(shared) = client.upgrade() else { return };
            if polled_at.elapsed() >= SEED_POLL_INTERVAL {
                polled_at = Instant::now();
                shared.nodes.choice.start_poll();
            }
            shared.nodes.release_closed();
            if shared.cache.view().routes().is_empty() {
                shared.search_ring();
            } else {
                let known = shared.nodes.known();
                let nodes = sample(&known);
                let asks = nodes.into_iter().map(|node| query(Arc::clone(&shared), Recipient::Node(node)));
                let answers = futures::future::join_all(asks).await;
                if answers.iter().all(|(_, answer)| answer.is_none()) {
                    shared.search_ring();
                }
                let descriptions = Vec::from_iter(answers.iter().filter_map(|(_, answer)| answer.as_ref()));
                let mut silent = Vec::new();
                for answer in &answers {
                    if let (Recipient::Node(node), None) = *answer {
                        shared.distrust_node(node);
                        silent.push(node);
                    }
                }
                let listed = descriptions.iter().map(|description| description.nodes.len()).max().unwrap_or(0);
                let candidates = if known.len() > listed + MAX_UNLISTED_NODES { known } else { silent };
                shared.forget_departed(candidates, &descriptions);
            }
            shared.cache.view().routes().len()
        };
        let delay = interval
            * u32::try_from(1 + groups / GROUPS_PER_INTERVAL).unwrap_or(MAX_INTERVAL_FACTOR).min(MAX_INTERVAL_FACTOR);
        tokio::time::sleep(delay.mul_f64(rand::random_range(0.75..1.25))).await;
    }
}
