//! Polls every discoverable node for its description.

use crate::nodes::Unreached;
use crate::shared::Shared;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use scatter_core::types::NodeId;
use scatter_wire::{Description, NodeInfo, NodeState};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of concurrent queries.
const CONCURRENCY: usize = 64;

/// The maximum number of nodes in one poll.
const MOST_NODES: usize = 10_000;

/// The result of polling all nodes.
#[derive(Clone, Default, Debug)]
pub struct Survey {
    /// The description of each node that replied.
    pub descriptions: BTreeMap<NodeId, Description>,
    /// The error for each known node that did not reply.
    pub unreached: BTreeMap<NodeId, String>,
    /// The error for each seed that did not reply and is not the address of a known node.
    pub silent_seeds: BTreeMap<String, String>,
    /// Each node as reported by the other nodes, which is the only information about unreachable nodes. If reports
    /// differ, the worst state wins, because gossip will eventually spread a failure to all nodes.
    pub hearsay: BTreeMap<NodeId, NodeInfo>,
    /// True if the poll timed out before all nodes were queried.
    pub incomplete: bool,
}

#[derive(Clone, Debug)]
enum Whom {
    Node(NodeId),
    Seed(String),
}

/// Queries the seeds and known nodes, then the nodes that their replies mention, until no new node appears.
pub(crate) async fn survey(shared: &Arc<Shared>, limit: Duration) -> Survey {
    let deadline = Instant::now() + limit;
    let mut survey = Survey::default();
    // Query seeds and group members first. Many other nodes may be gone, and each of those costs a timeout.
    let mut waiting: VecDeque<Whom> = shared.config.seeds.iter().cloned().map(Whom::Seed).collect();
    waiting.extend(shared.cache.view().members().map(|member| Whom::Node(member.node)));
    waiting.extend(shared.nodes.known().into_iter().map(Whom::Node));
    let mut asked = BTreeSet::new();
    let mut asking = FuturesUnordered::new();
    loop {
        while asking.len() < CONCURRENCY
            && let Some(whom) = waiting.pop_front()
        {
            let new = match &whom {
                Whom::Node(node) => asked.len() < MOST_NODES && asked.insert(*node),
                Whom::Seed(_) => true,
            };
            if new {
                asking.push(ask(Arc::clone(shared), whom));
            }
        }
        match tokio::time::timeout_at(deadline, asking.next()).await {
            Ok(Some((_, Ok(description)))) => {
                waiting.extend(named(&description).map(Whom::Node));
                asked.insert(description.node.node);
                survey.take(description);
            }
            Ok(Some((Whom::Node(node), Err(error)))) => {
                survey.unreached.insert(node, error.to_string());
            }
            Ok(Some((Whom::Seed(seed), Err(error)))) => {
                survey.silent_seeds.insert(seed, error.to_string());
            }
            Ok(None) => break,
            Err(_) => {
                let answered =
                    |node: &NodeId| survey.descriptions.contains_key(node) || survey.unreached.contains_key(node);
                let open = asked.iter().filter(|node| !answered(node)).copied().map(Whom::Node);
                survey.incomplete = open.chain(waiting).any(|whom| survey.misses(&whom));
                break;
            }
        }
    }
    survey.tidy(&asked);
    let silent: BTreeSet<Arc<str>> = survey.unreached.keys().flat_map(|node| shared.nodes.addresses(*node)).collect();
    survey.silent_seeds.retain(|seed, _| !silent.contains(seed.as_str()));
    if !survey.descriptions.is_empty() {
        let named: BTreeSet<NodeId> = survey.descriptions.values().flat_map(named).collect();
        survey.unreached.keys().filter(|node| !named.contains(node)).for_each(|node| shared.nodes.forget(*node));
    }
    survey
}

async fn ask(shared: Arc<Shared>, whom: Whom) -> (Whom, Result<Description, Unreached>) {
    let answer = match &whom {
        Whom::Node(node) => shared.describe_node(*node).await,
        Whom::Seed(address) => shared.describe_address(address).await,
    };
    (whom, answer)
}

/// Returns every node that a description mentions.
fn named(description: &Description) -> impl Iterator<Item = NodeId> {
    let members = description.descriptors.iter().flat_map(|descriptor| &descriptor.configuration.members);
    members.map(|member| member.node).chain(description.nodes.iter().map(|node| node.node))
}

/// Ranks node states from healthy (0) to dead (2).
const fn gravity(state: NodeState) -> u8 {
    match state {
        NodeState::Dead => 2,
        NodeState::Suspect => 1,
        NodeState::Joining | NodeState::Alive | NodeState::Draining | NodeState::Drained => 0,
    }
}

impl Survey {
    /// Returns true if the poll is incomplete without a reply from this recipient. Dead nodes are not expected to
    /// reply.
    fn misses(&self, whom: &Whom) -> bool {
        match whom {
            Whom::Node(node) => self.hearsay.get(node).is_none_or(|info| info.state != NodeState::Dead),
            Whom::Seed(_) => true,
        }
    }

    fn take(&mut self, description: Description) {
        for info in &description.nodes {
            let told = self.hearsay.entry(info.node).or_insert_with(|| info.clone());
            if gravity(info.state) > gravity(told.state) {
                *told = info.clone();
            }
        }
        self.descriptions.insert(description.node.node, description);
    }

    /// Records a timeout for unanswered queries, and removes the errors of nodes and seeds that replied to another
    /// query.
    fn tidy(&mut self, asked: &BTreeSet<NodeId>) {
        let addresses: BTreeSet<_> =
            self.descriptions.values().map(|description| description.node.peer_address.as_str()).collect();
        self.silent_seeds.retain(|seed, _| !addresses.contains(seed.as_str()));
        for node in asked {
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
    fn who_has_heard_of_a_death_is_believed_whoever_answers_first() {
        let tellers = [(1, NodeState::Suspect), (2, NodeState::Dead), (3, NodeState::Alive)];
        for first in 0..tellers.len() {
            let mut survey = Survey::default();
            for (teller, state) in tellers.iter().cycle().skip(first).take(tellers.len()) {
                survey.take(Description {
                    cluster_name: String::new(),
                    cluster: None,
                    node: info(*teller, NodeState::Alive),
                    descriptors: Vec::new(),
                    nodes: vec![info(9, *state)],
                });
            }
            assert_eq!(survey.hearsay[&NodeId(9)].state, NodeState::Dead);
        }
    }
}
