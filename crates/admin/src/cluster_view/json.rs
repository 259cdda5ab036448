//! The JSON response types that describe groups, nodes and problems.

use crate::load::NodeLoad;
use crate::node_status::Release;
use scatter_protocol::ring::KeyRange;
use scatter_protocol::types::NodeId;
use scatter_service::security::SECURITY_PROBLEM_KINDS;
use scatter_status::{Degraded, Hot, Load, Range, ReplicaLoad};
use scatter_wire::{NodeState, PendingInfo, ReplicaInfo, ReplicaRole};
use serde::Serialize;

/// All values of a problem's `kind`.
pub const PROBLEM_KINDS: [&str; 15] = [
    "gap",
    "overlap",
    "no_majority",
    "no_leader",
    "under_replicated",
    "stuck",
    "stalled",
    "lagging",
    "unreachable",
    "no_ring",
    "incomplete",
    "foreign_seed",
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
    /// The number of voters that every group should have, if any reachable node reports it.
    pub target_size: Option<usize>,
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
    /// A human-readable description of the group's unfinished merge or repartition, if there is one.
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
    /// True if this group gains the key range that is being transferred, and false if it gives the range away.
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

/// A node's addresses, state, release, load and replicas.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[allow(missing_docs, reason = "the fields are documented as part of the admin API")]
pub struct Node {
    pub id: String,
    pub peer: String,
    pub http: String,
    pub zone: String,
    /// The node's host, or `None` if the node is unreachable or names none.
    pub host: Option<String>,
    /// One of [`NODE_STATES`]. `unreachable` means that the node did not reply to the admin server.
    pub state: &'static str,
    #[serde(flatten)]
    pub release: Release,
    /// The node's load, or `None` if the node is unreachable or does not measure load.
    #[serde(serialize_with = "crate::load::serialize")]
    pub load: Option<Load>,
    /// Set while the node is much slower than its peers. This is not a [`Problem`], because problems block rollouts.
    pub degraded: Option<Degraded>,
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
    /// The version of the group's key range, as of the last log entry that this replica has applied.
    pub range_version: u64,
    #[serde(flatten)]
    pub load: ReplicaLoad,
    /// Never serialized with the replica, because the keys depend on the user's permissions.
    #[serde(skip)]
    pub(crate) hot: Option<Hot>,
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
    /// The worst-case number of nodes that a client with an empty routing cache contacts to reach the leader of the
    /// key's group. `None` if that group is unknown.
    pub hops: Option<u32>,
}

pub(crate) fn range_json(range: &KeyRange) -> Range {
    Range { start: range.start.to_string(), end: range.end.to_string() }
}

pub(super) fn operation_json(pending: &PendingInfo) -> Operation {
    Operation {
        id: pending.operation.to_string(),
        kind: pending.kind(),
        gains: pending.gains,
        other: pending.other.to_string(),
        moving: range_json(&pending.moving),
        age_ms: pending.age_ms,
    }
}

pub(super) fn replica_json(node: NodeId, replica: &ReplicaInfo, load: Option<&NodeLoad>) -> Replica {
    let group = replica.group.to_string();
    let (load, hot) = load.and_then(|load| load.replicas.get(&group)).cloned().unwrap_or_default();
    Replica {
        load,
        hot,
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

pub(super) const fn node_state_name(state: NodeState) -> &'static str {
    match state {
        NodeState::Joining => "joining",
        NodeState::Alive => "alive",
        NodeState::Suspect => "suspect",
        NodeState::Dead => "dead",
        NodeState::Draining => "draining",
        NodeState::Drained => "drained",
    }
}
