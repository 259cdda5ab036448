//! Polls every discoverable node for its description.

use crate::nodes::NodeError;
use crate::shared::{DESCRIBE_TIMEOUT, Shared};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use scatter_protocol::types::NodeId;
use scatter_wire::{Description, NodeInfo, NodeState};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of concurrent queries.
const CONCURRENCY: usize = 64;

/// The maximum number of nodes in one poll.
const MAX_NODES: usize = 10_000;

/// The delay before a node that has refused to describe itself is asked again.
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(25);

/// The result of polling all nodes.
#[derive(Clone, Default, Debug)]
pub struct Survey {
    /// The description of each node that replied.
    pub descriptions: BTreeMap<NodeId, Description>,
    /// The error for each known node that did not reply.
    pub unreached: BTreeMap<NodeId, String>,
    /// The error for each seed that did not reply and is not the address of a known node.
    pub silent_seeds: BTreeMap<String, String>,
    /// The gossip entry of each node, as reported by other nodes. This is the only information about an unreachable
    /// node. If the reports differ, the least healthy state is kept, because news of a failure might not have reached
    /// all nodes yet.
    pub hearsay: BTreeMap<NodeId, NodeInfo>,
    /// True if the poll timed out, or reached its size limit, before all nodes were queried.
    pub incomplete: bool,
}

#[derive(Clone, Debug)]
enum Recipient {
    Node(NodeId),
    Seed(String),
}

/// Queries the seeds and known nodes, then the nodes that their replies mention, until no new node appears.
pub(crate) async fn survey(shared: &Arc<Shared>, limit: Duration, wait: Duration) -> Survey {
    let (deadline, wait_until) = (Instant::now() + limit, Instant::now() + wait);
    let mut survey = Survey::default();
    // Query the seeds and group members before the other known nodes. Many of those other nodes might no longer exist,
    // and each query to such a node has to time out.
    let connected = shared.nodes.known().into_iter().filter(|node| shared.nodes.open(*node).is_some());
    let connected = BTreeMap::from_iter(connected.filter_map(|node| Some((shared.nodes.address(node)?, node))));
    // A seed that is a connected node is queried only once.
    let recipient = |seed: &String| match connected.get(seed.as_str()) {
        Some(node) => Recipient::Node(*node),
        None => Recipient::Seed(seed.clone()),
    };
    let mut waiting: VecDeque<Recipient> = shared.config.seeds.iter().map(recipient).collect();
    waiting.extend(shared.cache.view().members().map(|member| Recipient::Node(member.node)));
    waiting.extend(shared.nodes.known().into_iter().map(Recipient::Node));
    let (mut queried, busy) = (BTreeSet::new(), AtomicUsize::new(0));
    let mut queries = FuturesUnordered::new();
    loop {
        while queries.len() < CONCURRENCY
            && let Some(recipient) = waiting.pop_front()
        {
            let new = match &recipient {
                Recipient::Node(node) => queried.len() < MAX_NODES && queried.insert(*node),
                Recipient::Seed(_) => true,
            };
            if new {
                queries.push(query(shared, recipient, wait_until, &busy));
            }
        }
        match tokio::time::timeout_at(deadline, queries.next()).await {
            Ok(Some((_, Ok(description)))) => {
                let unasked = BTreeSet::from_iter(mentioned_nodes(&description).filter(|node| !queried.contains(node)));
                waiting.extend(unasked.into_iter().map(Recipient::Node));
                // Live nodes go first, because the timeouts of the dead ones may use up the time limit.
                let living = description.nodes.iter().filter(|info| info.state != NodeState::Dead);
                living.for_each(|info| waiting.push_front(Recipient::Node(info.node)));
                queried.insert(description.node.node);
                survey.take(description);
            }
            Ok(Some((Recipient::Node(node), Err(error)))) => {
                survey.unreached.insert(node, error.to_string());
            }
            Ok(Some((Recipient::Seed(seed), Err(error)))) => {
                survey.silent_seeds.insert(seed, error.to_string());
            }
            Ok(None) => break,
            Err(_) => {
                let answered =
                    |node: &NodeId| survey.descriptions.contains_key(node) || survey.unreached.contains_key(node);
                waiting.retain(|recipient| !matches!(recipient, Recipient::Node(node) if queried.contains(node)));
                let open = queried.iter().filter(|node| !answered(node)).copied().map(Recipient::Node);
                survey.incomplete = open.chain(waiting).any(|recipient| survey.needs_reply_from(&recipient));
                break;
            }
        }
    }
    // A node that refuses is alive, whatever gossip says.
    survey.incomplete |= queried.len() >= MAX_NODES || busy.load(Ordering::Relaxed) > 0;
    survey.reconcile_errors(&queried);
    let silent: BTreeSet<Arc<str>> = survey.unreached.keys().flat_map(|node| shared.nodes.addresses(*node)).collect();
    survey.silent_seeds.retain(|seed, _| !silent.contains(seed.as_str()));
    if !survey.descriptions.is_empty() {
        let mentioned_nodes: BTreeSet<NodeId> = survey.descriptions.values().flat_map(mentioned_nodes).collect();
        survey
            .unreached
            .keys()
            .filter(|node| !mentioned_nodes.contains(node))
            .for_each(|node| shared.nodes.forget(*node));
    }
    survey
}

/// Asks again while the node refuses, and counts it in `busy` meanwhile.
async fn query(
    shared: &Shared,
    recipient: Recipient,
    wait_until: Instant,
    busy: &AtomicUsize,
) -> (Recipient, Result<Description, NodeError>) {
    let ask = || async {
        let connection = match &recipient {
            Recipient::Node(node) => shared.connect_node(*node).await?,
            Recipient::Seed(address) => shared.connect_address(address).await?,
        };
        let timeout = DESCRIBE_TIMEOUT.max(wait_until.saturating_duration_since(Instant::now()));
        shared.describe_within(&connection, timeout).await
    };
    let mut answer = ask().await;
    while matches!(answer, Err(NodeError::Busy(_))) {
        busy.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(BUSY_RETRY_DELAY).await;
        answer = ask().await;
        busy.fetch_sub(1, Ordering::Relaxed);
    }
    (recipient, answer)
}

/// Returns every node that a description mentions.
pub(crate) fn mentioned_nodes(description: &Description) -> impl Iterator<Item = NodeId> {
    let members = description.descriptors.iter().flat_map(|descriptor| &descriptor.configuration.members);
    members.map(|member| member.node).chain(description.nodes.iter().map(|node| node.node))
}

/// Ranks node states from healthy (0) to dead (2).
const fn severity(state: NodeState) -> u8 {
    match state {
        NodeState::Dead => 2,
        NodeState::Suspect => 1,
        NodeState::Joining | NodeState::Alive | NodeState::Draining | NodeState::Drained => 0,
    }
}

impl Survey {
    /// Returns true if the poll needs a reply from `recipient` to count as complete. Dead nodes need not reply.
    fn needs_reply_from(&self, recipient: &Recipient) -> bool {
        match recipient {
            Recipient::Node(node) => self.hearsay.get(node).is_none_or(|info| info.state != NodeState::Dead),
            Recipient::Seed(_) => true,
        }
    }

    fn take(&mut self, description: Description) {
        for info in &description.nodes {
            let reported = self.hearsay.entry(info.node).or_insert_with(|| info.clone());
            if severity(info.state) > severity(reported.state) {
                *reported = info.clone();
            }
        }
        self.descriptions.insert(description.node.node, description);
    }

    /// Finalizes the poll's errors. Records a timeout for each queried node that has neither a reply nor an error. If a
    /// node was queried both by ID and as a seed, and only one query succeeded, removes the other query's error.
    fn reconcile_errors(&mut self, queried: &BTreeSet<NodeId>) {
        let addresses: BTreeSet<_> =
            self.descriptions.values().map(|description| description.node.peer_address.as_str()).collect();
        self.silent_seeds.retain(|seed, _| !addresses.contains(seed.as_str()));
        for node in queried {
            if !self.descriptions.contains_key(node) {
                self.unreached.entry(*node).or_insert_with(|| "no answer in time".into());
            }
        }
        let answered = &self.descriptions;
        self.unreached.retain(|node, _| !answered.contains_key(node));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(node: u64, state: NodeState) -> NodeInfo {
        NodeInfo {
            node: NodeId(node),
            peer_address: String::new(),
            http_address: String::new(),
            zone: String::new(),
            state,
            replicas: Vec::new(),
        }
    }

    #[test]
    fn worst_reported_state_wins_in_any_order() {
        let reporters = [(1, NodeState::Suspect), (2, NodeState::Dead), (3, NodeState::Alive)];
        for first in 0..reporters.len() {
            let mut survey = Survey::default();
            for (reporter, state) in reporters.iter().cycle().skip(first).take(reporters.len()) {
                survey.take(Description {
                    cluster_name: String::new(),
                    cluster: None,
                    node: info(*reporter, NodeState::Alive),
                    descriptors: Vec::new(),
                    nodes: vec![info(9, *state)],
                });
            }
            assert_eq!(survey.hearsay[&NodeId(9)].state, NodeState::Dead);
        }
    }
}
