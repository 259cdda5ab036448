//! The cluster view: the state of all groups and nodes, combined from one poll of the nodes.

use crate::load::{Load, NodeLoad, ReplicaLoad};
use scatter_client::cache::{RingCache, RingView};
use scatter_client::{Key, Survey};
use scatter_core::group::{Descriptor, Role};
use scatter_core::ops::claims::Claim;
use scatter_core::ring::routing::{Search, hint_rank};
use scatter_core::ring::{KeyRange, Position};
use scatter_core::types::{GroupId, NodeId, RangeVersion, ReplicaName, Slot};
use scatter_service::guard::SECURITY_PROBLEM_KINDS;
use scatter_wire::{Description, NodeInfo, NodeState, PendingInfo, ReplicaInfo, ReplicaRole};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A group with fewer voters is reported as under-replicated if more nodes are available.
const USUAL_VOTERS: usize = 3;

/// The number of unapplied entries above which a replica is reported as lagging.
const LAGGING_SLOTS: u64 = 100_000;

/// The age above which a pending group operation is reported as stuck.
const STUCK_MS: u64 = 30_000;

/// All values of a problem's `kind`.
pub const PROBLEM_KINDS: [&str; 13] = [
    "gap",
    "overlap",
    "no_majority",
    "no_leader",
    "under_replicated",
    "stuck",
    "lagging",
    "unreachable",
    "no_ring",
    "incomplete",
    SECURITY_PROBLEM_KINDS[0],
    SECURITY_PROBLEM_KINDS[1],
    SECURITY_PROBLEM_KINDS[2],
];

/// All values of a node's `state`.
pub const NODE_STATES: [&str; 6] = ["joining", "alive", "draining", "drained", "unreachable", "dead"];

/// The response of `GET /v1/ring`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Ring {
    /// The cluster's configured name.
    pub cluster: String,
    /// The cluster ID, if any reachable node has joined the cluster.
    pub cluster_id: Option<String>,
    /// The groups, in ring order.
    pub groups: Vec<Group>,
    /// The detected problems.
    pub problems: Vec<Problem>,
}

/// A group's range, members and statistics.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[allow(missing_docs, reason = "the fields are documented as part of the admin API")]
pub struct Group {
    pub id: String,
    pub epoch: Epoch,
    pub range: Range,
    pub leader: Option<String>,
    pub members: Vec<Member>,
    pub keys: u64,
    pub bytes: u64,
    pub ops_per_second: u64,
    /// A human-readable description of the pending group operation.
    pub pending: Option<String>,
    /// The pending group operation in structured form.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation: Option<Operation>,
}

/// A pending merge or repartition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[allow(missing_docs, reason = "the fields are documented as part of the admin API")]
pub struct Operation {
    /// The operation ID, which both groups share.
    pub id: String,
    /// `merge` or `repartition`.
    pub kind: &'static str,
    /// True if this group is the target of the transfer.
    pub gains: bool,
    /// The other group in the transfer.
    pub other: String,
    pub moving: Range,
    /// The time since the leader learned of the operation, in milliseconds.
    pub age_ms: u64,
}

/// A group's configuration version and range version.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[allow(missing_docs, reason = "the fields are documented as part of the admin API")]
pub struct Epoch {
    pub configuration: u64,
    pub range: u64,
}

/// A key range with hexadecimal boundaries. Equal boundaries denote the whole ring.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields are documented as part of the admin API")]
pub struct Range {
    pub start: String,
    pub end: String,
}

/// A member of a group.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[allow(missing_docs, reason = "the fields are documented as part of the admin API")]
pub struct Member {
    pub node: String,
    /// `leader`, `follower` or `learner`.
    pub role: &'static str,
    /// True if the member's node replied to the poll.
    pub reachable: bool,
    pub address: String,
}

/// A problem detected in the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Problem {
    /// One of [`PROBLEM_KINDS`].
    pub kind: &'static str,
    /// A human-readable description.
    pub text: String,
    /// The affected group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The affected node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The Unix time in milliseconds at which the problem was first seen.
    pub since_ms: u64,
}

/// The response of `GET /v1/nodes`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Nodes {
    /// The nodes, sorted by ID.
    pub nodes: Vec<Node>,
}

/// A node's addresses, state, load and replicas.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[allow(missing_docs, reason = "the fields are documented as part of the admin API")]
pub struct Node {
    pub id: String,
    pub peer: String,
    pub http: String,
    pub zone: String,
    /// One of [`NODE_STATES`]. `unreachable` means that the node did not reply to the admin server.
    pub state: &'static str,
    /// The node's load, or `None` if the node is unreachable or does not measure load.
    pub load: Option<Load>,
    pub replicas: Vec<Replica>,
}

/// A replica's role, log progress and load.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[allow(missing_docs, reason = "the fields are documented as part of the admin API")]
pub struct Replica {
    pub group: String,
    pub node: String,
    pub role: &'static str,
    pub ballot: String,
    pub decided: u64,
    pub applied: u64,
    /// The version of the group's range that the replica has applied.
    pub range_version: u64,
    #[serde(flatten)]
    pub load: ReplicaLoad,
}

/// The response of `GET /v1/groups/{id}`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[allow(missing_docs, reason = "the fields are documented as part of the admin API")]
pub struct GroupDetail {
    #[serde(flatten)]
    pub group: Group,
    pub replicas: Vec<Replica>,
    pub problems: Vec<Problem>,
}

/// The response of `GET /v1/lookup`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[allow(missing_docs, reason = "the fields are documented as part of the admin API")]
pub struct Lookup {
    /// The key, percent-encoded if it is not valid UTF-8.
    pub key: String,
    /// The key prefix whose hash determines the key's place on the ring.
    pub partition: String,
    /// The key's ring position, in hexadecimal.
    pub position: String,
    /// The group that owns the key, if known.
    pub group: Option<String>,
    pub leader: Option<String>,
    pub members: Vec<Member>,
    /// The worst-case number of nodes that a client with an empty cache contacts to reach the owner's leader. `None` if
    /// the owner is unknown.
    pub hops: Option<u32>,
}

/// The state of the cluster according to one poll of all nodes.
#[derive(Clone, Debug)]
pub struct Picture {
    survey: Survey,
    /// The routing table merged from the descriptors of all nodes.
    view: Arc<RingView>,
    /// The groups to show.
    descriptors: BTreeMap<GroupId, Arc<Descriptor>>,
    /// The nodes that are members of at least one group in `descriptors`.
    members: BTreeSet<NodeId>,
    /// The replicas of each group, as a node and an index into that node's replica list.
    places: BTreeMap<GroupId, Vec<(NodeId, usize)>>,
    loads: Arc<BTreeMap<NodeId, NodeLoad>>,
    /// True if every position has a known owner, which means that `members` is complete.
    is_covered: bool,
    /// The nodes that were draining when they stopped.
    departed: BTreeSet<NodeId>,
    ring: Ring,
}

impl Picture {
    /// Builds the view from the nodes' replies and detects problems.
    #[must_use]
    pub fn new(cluster: &str, survey: Survey) -> Self {
        // Use the client's ring cache to select the newest version of each descriptor.
        let cache = RingCache::default();
        for description in survey.descriptions.values() {
            cache.learn(&description.descriptors);
        }
        let view = Arc::clone(&cache.view());
        let descriptors = shown_groups(&view, &survey);
        let cluster_id =
            survey.descriptions.values().find_map(|description| description.cluster).map(|id| id.to_string());
        let ring = Ring { cluster: cluster.to_owned(), cluster_id, groups: Vec::new(), problems: Vec::new() };
        let members = descriptors.values().flat_map(|group| &group.configuration.members);
        let members = members.map(|member| member.node).collect();
        let mut places: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (node, description) in &survey.descriptions {
            for (place, replica) in description.node.replicas.iter().enumerate() {
                places.entry(replica.group).or_default().push((*node, place));
            }
        }
        let mut picture = Self {
            survey,
            view,
            descriptors,
            members,
            places,
            loads: Arc::default(),
            is_covered: false,
            departed: BTreeSet::new(),
            ring,
        };
        picture.ring.groups = picture.in_ring_order().into_iter().map(|descriptor| picture.group(descriptor)).collect();
        let mut problems = picture.ring_problems();
        picture.is_covered = !problems.iter().any(|problem| matches!(problem.kind, "no_ring" | "gap"));
        picture.find_unreached(&mut problems);
        picture.ring.problems = problems;
        picture
    }

    /// Adds problems that were detected elsewhere.
    #[must_use]
    pub fn with_problems(mut self, problems: Vec<Problem>) -> Self {
        self.ring.problems.extend(problems);
        self
    }

    /// Adds the load that the nodes reported.
    pub(crate) fn with_loads(self, loads: Arc<BTreeMap<NodeId, NodeLoad>>) -> Self {
        Self { loads, ..self }
    }

    /// Adds the nodes that were draining when they stopped.
    pub(crate) fn with_departed(self, departed: BTreeSet<NodeId>) -> Self {
        Self { departed, ..self }
    }

    /// Sets `since_ms` of each problem. A problem that also exists in the previous view keeps its original time.
    #[must_use]
    pub fn dated(mut self, before: Option<&Self>, now_ms: u64) -> Self {
        let name = |problem: &Problem| (problem.kind, problem.group.clone(), problem.node.clone());
        let before = before.into_iter().flat_map(|before| &before.ring.problems);
        let known: BTreeMap<_, _> = before.map(|problem| (name(problem), problem.since_ms)).collect();
        for problem in &mut self.ring.problems {
            problem.since_ms = known.get(&name(problem)).copied().unwrap_or(now_ms);
        }
        self
    }

    /// Returns the response of `GET /v1/ring`.
    #[must_use]
    pub const fn ring(&self) -> &Ring {
        &self.ring
    }

    /// Returns the merged routing table.
    #[must_use]
    pub const fn view(&self) -> &Arc<RingView> {
        &self.view
    }

    /// Returns the descriptor of a current group.
    #[must_use]
    pub fn descriptor(&self, group: GroupId) -> Option<&Arc<Descriptor>> {
        self.descriptors.get(&group)
    }

    /// Returns the descriptor of a current group, or of a superseded group that still has a replica.
    #[must_use]
    pub fn left_of(&self, group: GroupId) -> Option<&Arc<Descriptor>> {
        let left = self.replicas(group).any(|(_, replica)| replica.role != ReplicaRole::Merged);
        self.descriptor(group).or_else(|| self.view.group(group).filter(|_| left))
    }

    /// Returns a node's peer address.
    #[must_use]
    pub fn peer_address(&self, node: NodeId) -> Option<String> {
        self.info(node).map(|info| info.peer_address.clone()).filter(|address| !address.is_empty()).or_else(|| {
            let members = self.descriptors.values().filter_map(|descriptor| descriptor.configuration.member(node));
            members.map(|member| member.address.clone()).next()
        })
    }

    /// Returns the descriptors of all current groups.
    pub fn descriptors(&self) -> impl Iterator<Item = &Arc<Descriptor>> {
        self.descriptors.values()
    }

    /// Returns the IDs of all known nodes.
    #[must_use]
    pub fn node_ids(&self) -> BTreeSet<NodeId> {
        let mut ids: BTreeSet<NodeId> = self.survey.descriptions.keys().copied().collect();
        ids.extend(self.survey.unreached.keys());
        ids.extend(self.survey.hearsay.keys());
        ids
    }

    /// Returns the state that a node reported, or its gossip state if it did not reply. An unreachable node is
    /// `Suspect` if gossip considers it alive or does not know it.
    #[must_use]
    pub fn state(&self, node: NodeId) -> Option<NodeState> {
        let own = self.survey.descriptions.get(&node).map(|description| description.node.state);
        let heard = || self.survey.hearsay.get(&node).map(|info| info.state);
        let not_alive = |state| if state == NodeState::Alive { NodeState::Suspect } else { state };
        own.or_else(|| heard().map(not_alive)).or_else(|| self.survey.unreached.get(&node).map(|_| NodeState::Suspect))
    }

    /// True if gossip knows the node and has not declared it dead. The node may still be unreachable from the admin
    /// server.
    #[must_use]
    pub fn is_heard(&self, node: NodeId) -> bool {
        self.survey.hearsay.get(&node).is_some_and(|info| info.state != NodeState::Dead)
    }

    /// True if any polled node has a gossip entry for `node`. Gossip entries do not survive restarts.
    #[must_use]
    pub fn has_word_of(&self, node: NodeId) -> bool {
        self.survey.hearsay.contains_key(&node)
    }

    /// True if the poll timed out before all nodes were contacted.
    #[must_use]
    pub const fn is_incomplete(&self) -> bool {
        self.survey.incomplete
    }

    /// True if the node did not reply, and gossip considers it dead or does not know it.
    #[must_use]
    pub fn is_gone(&self, node: NodeId) -> bool {
        !self.survey.descriptions.contains_key(&node) && !self.is_heard(node)
    }

    /// Returns the node that reports itself as the group's leader.
    #[must_use]
    pub fn leader_of(&self, group: GroupId) -> Option<NodeId> {
        self.leader(group).map(|(node, _)| node)
    }

    /// Returns an explanation if the group has no leader and too few reachable voters to elect a leader.
    #[must_use]
    pub fn out_of_action(&self, descriptor: &Descriptor) -> Option<String> {
        let group = descriptor.group;
        let (answering, voters) = self.answering_voters(descriptor);
        let lost = answering < descriptor.configuration.majority() && self.leader(group).is_none();
        lost.then(|| {
            format!("only {answering} of {voters} voters of group {group} are reachable, and it has no leader")
        })
    }

    /// Returns the number of reachable voters and the total number of voters.
    fn answering_voters(&self, descriptor: &Descriptor) -> (usize, usize) {
        let answers = |node| self.survey.descriptions.contains_key(&node);
        let voters = || descriptor.configuration.voters();
        (voters().filter(|member| answers(member.node)).count(), voters().count())
    }

    /// Returns the nodes that replied to the poll.
    pub fn answering(&self) -> impl Iterator<Item = NodeId> {
        self.survey.descriptions.keys().copied()
    }

    /// Returns the last slot that the node's replica knows to be decided. Returns `None` if the node is unreachable or
    /// has no data of the group.
    #[must_use]
    pub fn known_decided(&self, node: NodeId, group: GroupId) -> Option<Slot> {
        let mut replicas = self.replicas(group);
        replicas.find(|(host, replica)| *host == node && replica.applied > Slot(0)).map(|(_, replica)| replica.decided)
    }

    /// Returns the replica with the highest decided slot among the voters and learners that have data.
    #[must_use]
    pub fn most_decided(&self, group: GroupId) -> Option<(ReplicaName, Slot)> {
        let holds = self
            .replicas(group)
            .filter(|(_, replica)| replica.applied > Slot(0) && replica.role != ReplicaRole::Merged);
        let (node, replica) = holds.max_by_key(|(_, replica)| replica.decided)?;
        Some((ReplicaName { group, node, incarnation: replica.incarnation }, replica.decided))
    }

    /// Returns the range claims that the recovery of `group` must take into account.
    ///
    /// `range` and `known` are the group's range and range version according to the surviving replica. The claims
    /// include the group's own newer range, if any, and every other group that overlaps `range` or `beside`. `beside`
    /// holds the ranges of all replicas on the survivor's node, because `group` may turn out to have taken these ranges
    /// over.
    ///
    /// # Errors
    /// Returns the ID of a group that must be recovered first. Such a group owned part of `range` more recently, has no
    /// majority without the `lost` nodes, and still has data.
    pub fn owned_since(
        &self,
        group: GroupId,
        (range, known): (&KeyRange, RangeVersion),
        beside: &[KeyRange],
        lost: &[NodeId],
    ) -> Result<Vec<Claim>, GroupId> {
        let own = self.view.group(group).filter(|newest| newest.range_version > known);
        let mut claims: Vec<Claim> = own.map(|newest| Claim::of(newest.link(), true)).into_iter().collect();
        // Skip a group whose range `group` has since taken over completely.
        let was_taken = |other: &Descriptor| {
            own.is_some_and(|own| own.range_version > other.range_version && own.range.encloses(&other.range))
        };
        for other in self.view.groups().filter(|other| other.group != group && !was_taken(other)) {
            let counts = |node: &NodeId| {
                let hosts = || self.hosts(*node, other.group);
                !lost.contains(node) && !self.is_gone(*node) && hosts().unwrap_or(true)
            };
            let voters = || other.configuration.voters().map(|member| member.node);
            let lives = voters().filter(counts).count() >= other.configuration.majority();
            let meets = other.range.overlaps(range);
            if meets || beside.iter().any(|beside| other.range.overlaps(beside)) {
                claims.push(Claim::of(other.link(), lives));
            }
            // Require surviving data with a newer range version. Otherwise two groups could each wait for the other's
            // recovery.
            let has_data = || {
                let had_later = |replica: &ReplicaInfo| replica.applied > Slot(0) && replica.range_version > known;
                self.replicas(other.group)
                    .any(|(host, replica)| had_later(replica) && voters().any(|node| node == host))
            };
            if !lives && meets && other.range_version >= known && has_data() {
                return Err(other.group);
            }
        }
        Ok(claims)
    }

    /// Returns whether the node hosts a replica of `group`, or `None` if the node is unreachable.
    #[must_use]
    pub fn hosts(&self, node: NodeId, group: GroupId) -> Option<bool> {
        let replicas = &self.survey.descriptions.get(&node)?.node.replicas;
        Some(replicas.iter().any(|replica| replica.group == group && replica.role != ReplicaRole::Merged))
    }

    /// Returns the number of replicas on a node, or 0 if the node is unreachable.
    #[must_use]
    pub fn replica_count(&self, node: NodeId) -> usize {
        self.survey.descriptions.get(&node).map_or(0, |description| description.node.replicas.len())
    }

    /// Returns all nodes that have not left the cluster.
    #[must_use]
    pub fn nodes(&self) -> Nodes {
        let shown = self.node_ids().into_iter().filter(|id| !self.has_left(*id));
        Nodes { nodes: shown.map(|id| self.node(id)).collect() }
    }

    /// True if the node no longer matters and was drained, was replaced at its address, or is unknown to gossip.
    fn has_left(&self, node: NodeId) -> bool {
        let has_successor = |info: &NodeInfo| {
            self.survey.descriptions.values().any(|other| other.node.peer_address == info.peer_address)
        };
        !self.is_missed(node)
            && (self.departed.contains(&node) || self.survey.hearsay.get(&node).is_none_or(has_successor))
    }

    /// True if the node may be alive or may still be needed.
    ///
    /// Gossip forgets dead nodes when all nodes restart, but stale descriptors still name them. Such a node matters
    /// only while the ring has a gap, because the node may belong to the missing group.
    fn is_missed(&self, node: NodeId) -> bool {
        self.is_member(node) || !self.is_gone(node) || !(self.has_word_of(node) || self.is_covered)
    }

    fn is_member(&self, node: NodeId) -> bool {
        self.members.contains(&node)
    }

    /// Returns a group with its replicas and problems.
    #[must_use]
    pub fn group_detail(&self, group: GroupId) -> Option<GroupDetail> {
        let descriptor = self.descriptor(group)?;
        let id = group.to_string();
        let problems = self.ring.problems.iter().filter(|problem| problem.group.as_ref() == Some(&id));
        Some(GroupDetail {
            group: self.group(descriptor),
            replicas: self.replicas(group).map(|(node, replica)| shown(node, replica, self.loads.get(&node))).collect(),
            problems: problems.cloned().collect(),
        })
    }

    /// Returns the position and owner of a key.
    #[must_use]
    pub fn lookup(&self, key: &Key) -> Lookup {
        let position = key.position();
        let owner = self.view.owner(&position);
        let group = owner.map(|descriptor| self.group(descriptor));
        Lookup {
            key: readable(key.bytes()),
            partition: readable(key.partition()),
            position: position.to_string(),
            hops: owner.map(|descriptor| self.hops(descriptor, &position)),
            leader: group.as_ref().and_then(|group| group.leader.clone()),
            members: group.as_ref().map(|group| group.members.clone()).unwrap_or_default(),
            group: group.map(|group| group.id),
        }
    }

    /// Returns the maximum number of nodes that a lookup contacts, over all possible starting nodes.
    fn hops(&self, owner: &Descriptor, position: &Position) -> u32 {
        let leader = self.leader(owner.group).map(|(node, _)| node);
        self.survey.descriptions.keys().map(|start| self.hops_from(*start, leader, position)).max().unwrap_or(0)
    }

    fn hops_from(&self, start: NodeId, leader: Option<NodeId>, position: &Position) -> u32 {
        let (mut hops, mut node, mut search) = (1, start, Search::new(position.clone()));
        while Some(node) != leader {
            let Some(told) = self.survey.descriptions.get(&node) else { break };
            // Skip the starting node, because `search` does not know that it was already contacted.
            let Some(next) = std::iter::from_fn(|| pointed_to(told, &mut search)).find(|next| *next != start) else {
                break;
            };
            node = next;
            hops += 1;
        }
        hops
    }

    fn in_ring_order(&self) -> Vec<&Arc<Descriptor>> {
        let mut descriptors: Vec<_> = self.descriptors.values().collect();
        descriptors.sort_by(|a, b| a.range.start.cmp(&b.range.start).then(a.group.cmp(&b.group)));
        descriptors
    }

    fn replicas(&self, group: GroupId) -> impl Iterator<Item = (NodeId, &ReplicaInfo)> {
        let places = self.places.get(&group).into_iter().flatten();
        places.map(|(node, place)| (*node, &self.survey.descriptions[node].node.replicas[*place]))
    }

    /// Returns the leader's replica. If several replicas claim leadership, the highest ballot wins.
    fn leader(&self, group: GroupId) -> Option<(NodeId, &ReplicaInfo)> {
        let leaders = self.replicas(group).filter(|(_, replica)| replica.role == ReplicaRole::Leader);
        leaders.max_by_key(|(_, replica)| replica.ballot)
    }

    fn group(&self, descriptor: &Descriptor) -> Group {
        let leader = self.leader(descriptor.group);
        // Without a leader, take the statistics from the replica with the highest applied slot.
        let figures = leader.or_else(|| self.replicas(descriptor.group).max_by_key(|(_, replica)| replica.applied));
        let figures = figures.map(|(_, replica)| replica);
        let leader = leader.map(|(node, _)| node);
        let member = |member: &scatter_core::group::Member| Member {
            node: member.node.to_string(),
            role: match member.role {
                Role::Learner => "learner",
                Role::Voter if leader == Some(member.node) => "leader",
                Role::Voter => "follower",
            },
            reachable: self.survey.descriptions.contains_key(&member.node),
            address: member.address.clone(),
        };
        Group {
            id: descriptor.group.to_string(),
            epoch: Epoch { configuration: descriptor.configuration.version.0, range: descriptor.range_version.0 },
            range: shown_range(&descriptor.range),
            leader: leader.map(|node| node.to_string()),
            members: descriptor.configuration.members.iter().map(member).collect(),
            keys: figures.map_or(0, |replica| replica.keys),
            bytes: figures.map_or(0, |replica| replica.bytes),
            ops_per_second: figures.map_or(0, |replica| replica.operations_per_second),
            pending: figures.and_then(|replica| replica.pending.as_ref()).map(ToString::to_string),
            operation: figures.and_then(|replica| replica.pending.as_ref()).map(shown_operation),
        }
    }

    fn info(&self, node: NodeId) -> Option<&NodeInfo> {
        let own = self.survey.descriptions.get(&node).map(|description| &description.node);
        own.or_else(|| self.survey.hearsay.get(&node))
    }

    fn node(&self, id: NodeId) -> Node {
        let answered = self.survey.descriptions.get(&id);
        let (info, load) = (self.info(id), self.loads.get(&id));
        Node {
            id: id.to_string(),
            peer: self.peer_address(id).unwrap_or_default(),
            http: info.map(|info| info.http_address.clone()).unwrap_or_default(),
            zone: info.map(|info| info.zone.clone()).unwrap_or_default(),
            state: match (answered, self.state(id)) {
                (None, Some(NodeState::Dead)) => "dead",
                (None, _) => "unreachable",
                (Some(description), _) => state(description.node.state),
            },
            load: load.map(|load| load.node.clone()),
            replicas: answered
                .map(|description| description.node.replicas.iter().map(|replica| shown(id, replica, load)).collect())
                .unwrap_or_default(),
        }
    }

    fn ring_problems(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        if self.descriptors.is_empty() {
            problems.push(problem("no_ring", "no reachable node knows any group".into()));
        }
        self.find_holes(&mut problems);
        for descriptor in self.in_ring_order() {
            self.find_group_problems(descriptor, &mut problems);
        }
        problems
    }

    fn find_unreached(&self, problems: &mut Vec<Problem>) {
        for (node, why) in self.survey.unreached.iter().filter(|(node, _)| self.is_missed(**node)) {
            let text = format!("node {node} is unreachable: {why}");
            problems.push(Problem { node: Some(node.to_string()), ..problem("unreachable", text) });
        }
        for (seed, why) in &self.survey.silent_seeds {
            let why = why.strip_prefix(&format!("{seed}: ")).unwrap_or(why);
            problems.push(problem("unreachable", format!("seed {seed} is unreachable: {why}")));
        }
        if self.survey.incomplete {
            problems.push(problem("incomplete", "the poll timed out before all nodes were contacted".into()));
        }
    }

    /// Detects gaps and overlaps between adjacent key ranges.
    fn find_holes(&self, problems: &mut Vec<Problem>) {
        let order = self.in_ring_order();
        for (index, descriptor) in order.iter().enumerate() {
            let next = order[(index + 1) % order.len()];
            let range = &descriptor.range;
            let alone = order.len() == 1;
            if (alone && range.is_whole()) || (!alone && !range.is_whole() && range.end == next.range.start) {
                continue;
            }
            if !alone && range.contains(&next.range.start) {
                // During a range transfer both groups may briefly claim the range. This is safe because the source has
                // sealed it.
                if self.is_held(descriptor.group) || self.is_held(next.group) {
                    continue;
                }
                let text = format!(
                    "groups {} and {} both claim the positions from {}",
                    descriptor.group,
                    next.group,
                    boundary(&next.range.start)
                );
                problems.push(Problem { group: Some(descriptor.group.to_string()), ..problem("overlap", text) });
            } else {
                let (from, to) = (boundary(&range.end), boundary(&next.range.start));
                problems.push(problem("gap", format!("no known group owns the positions from {from} to {to}")));
            }
        }
    }

    /// Returns the group's pending operation as reported by the leader, or else by any other replica.
    fn pending(&self, group: GroupId) -> Option<&PendingInfo> {
        let leader = self.leader(group).map(|(_, replica)| replica);
        let mut replicas = leader.into_iter().chain(self.replicas(group).map(|(_, replica)| replica));
        replicas.find_map(|replica| replica.pending.as_ref())
    }

    fn is_held(&self, group: GroupId) -> bool {
        self.pending(group).is_some()
    }

    fn find_group_problems(&self, descriptor: &Descriptor, problems: &mut Vec<Problem>) {
        let group = descriptor.group;
        let mut add = |kind, text| problems.push(Problem { group: Some(group.to_string()), ..problem(kind, text) });
        let (answering, voters) = self.answering_voters(descriptor);
        if answering < descriptor.configuration.majority() {
            let text = format!("group {group} is unavailable: only {answering} of {voters} voters are reachable");
            add("no_majority", text);
        } else if answering < voters {
            add("under_replicated", format!("{answering} of {voters} voters of group {group} are reachable"));
        } else if voters < USUAL_VOTERS && self.survey.descriptions.len() > voters {
            add("under_replicated", format!("group {group} has only {voters} voters, but more nodes are available"));
        }
        if self.leader(group).is_none() {
            add("no_leader", format!("group {group} has no leader"));
        }
        if let Some(pending) = self.pending(group).filter(|pending| pending.age_ms > STUCK_MS) {
            add(
                "stuck",
                format!("group {group} has had a pending operation for {} s: {pending}", pending.age_ms / 1000),
            );
        }
        let furthest = self.replicas(group).map(|(_, replica)| replica.decided.0).max().unwrap_or(0);
        for (node, replica) in self.replicas(group) {
            let behind = furthest.saturating_sub(replica.applied.0);
            if behind > LAGGING_SLOTS && descriptor.configuration.member(node).is_some() {
                add("lagging", format!("node {node} is {behind} entries behind in group {group}"));
            }
        }
    }
}

/// Selects the groups to show: the current range owners, and any other group that has a leader. A superseded group with
/// a leader indicates a delayed descriptor or a real overlap. Stale descriptors of merged groups are omitted.
fn shown_groups(view: &RingView, survey: &Survey) -> BTreeMap<GroupId, Arc<Descriptor>> {
    let replicas = survey.descriptions.values().flat_map(|description| &description.node.replicas);
    let led: BTreeSet<GroupId> =
        replicas.filter(|replica| replica.role == ReplicaRole::Leader).map(|replica| replica.group).collect();
    let others = view.groups().filter(|descriptor| led.contains(&descriptor.group));
    view.routes().iter().chain(others).map(|descriptor| (descriptor.group, Arc::clone(descriptor))).collect()
}

/// Returns the node that `search` would contact next, given the descriptors of one node.
fn pointed_to(told: &Description, search: &mut Search) -> Option<NodeId> {
    let mut descriptors: Vec<&Descriptor> = told.descriptors.iter().collect();
    descriptors.sort_by_key(|descriptor| std::cmp::Reverse(hint_rank(search.position(), descriptor)));
    search.ask(descriptors)
}

fn shown_operation(pending: &PendingInfo) -> Operation {
    Operation {
        id: pending.operation.to_string(),
        kind: pending.kind(),
        gains: pending.gains,
        other: pending.other.to_string(),
        moving: shown_range(&pending.moving),
        age_ms: pending.age_ms,
    }
}

fn problem(kind: &'static str, text: String) -> Problem {
    debug_assert!(PROBLEM_KINDS.contains(&kind), "{kind} must be in PROBLEM_KINDS to appear in the metrics");
    Problem { kind, text, group: None, node: None, since_ms: 0 }
}

fn boundary(position: &Position) -> String {
    if *position == Position::first() { "the start of the ring".into() } else { position.to_string() }
}

pub(crate) fn shown_range(range: &KeyRange) -> Range {
    Range { start: range.start.to_string(), end: range.end.to_string() }
}

fn shown(node: NodeId, replica: &ReplicaInfo, load: Option<&NodeLoad>) -> Replica {
    let group = replica.group.to_string();
    Replica {
        load: load.and_then(|load| load.replicas.get(&group)).cloned().unwrap_or_default(),
        group,
        node: node.to_string(),
        role: match replica.role {
            ReplicaRole::Leader => "leader",
            ReplicaRole::Follower => "follower",
            ReplicaRole::Learner => "learner",
            ReplicaRole::Joining => "joining",
            ReplicaRole::Merged => "merged",
        },
        range_version: replica.range_version.0,
        ballot: replica.ballot.to_string(),
        decided: replica.decided.0,
        applied: replica.applied.0,
    }
}

const fn state(state: NodeState) -> &'static str {
    match state {
        NodeState::Joining => "joining",
        NodeState::Alive => "alive",
        NodeState::Suspect => "suspect",
        NodeState::Dead => "dead",
        NodeState::Draining => "draining",
        NodeState::Drained => "drained",
    }
}

/// Returns valid UTF-8 unchanged. Otherwise percent-encodes `%`, control characters and all non-ASCII bytes.
fn readable(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.to_owned(),
        Err(_) => bytes
            .iter()
            .map(|byte| match byte {
                b'%' | 0..=0x1f | 0x7f.. => format!("%{byte:02X}"),
                _ => char::from(*byte).to_string(),
            })
            .collect(),
    }
}

#[cfg(test)]
mod tests;
