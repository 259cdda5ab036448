//! The responses that describe groups, nodes and problems.

use crate::{Degraded, Hot, Load, Range, ReplicaLoad};
use serde::{Deserialize, Serialize, Serializer};

/// The response of `GET /v1/ring`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Ring {
    /// The cluster's configured name.
    pub cluster: String,
    /// The cluster ID, if any reachable node has joined the cluster.
    pub cluster_id: Option<String>,
    /// The number of voters that every group should have, if any reachable node reports it.
    #[serde(deserialize_with = "Option::deserialize")]
    pub target_size: Option<usize>,
    /// The groups, in ring order.
    pub groups: Vec<Group>,
    /// The detected problems.
    pub problems: Vec<Problem>,
}

/// A group's range, members and statistics.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Group {
    pub id: String,
    pub epoch: Epoch,
    pub range: Range,
    #[serde(deserialize_with = "Option::deserialize")]
    pub leader: Option<String>,
    pub members: Vec<Member>,
    pub keys: u64,
    pub bytes: u64,
    pub ops_per_second: u64,
    /// A human-readable description of the group's unfinished merge or repartition, if there is one.
    #[serde(deserialize_with = "Option::deserialize")]
    pub pending: Option<String>,
    /// The pending group operation in structured form.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation: Option<Operation>,
}

impl Group {
    /// Returns the members other than learners.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.is_voter())
    }
}

/// A pending merge or repartition.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Operation {
    /// The operation ID, which both groups share.
    pub id: String,
    /// `merge` or `repartition`.
    pub kind: String,
    /// True if this group gains the key range that is being transferred, and false if it gives the range away.
    pub gains: bool,
    /// The other group in the transfer.
    pub other: String,
    pub moving: Range,
    /// The time since the leader learned of the operation, in milliseconds.
    pub age_ms: u64,
}

/// A group's configuration version and range version.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Epoch {
    pub configuration: u64,
    pub range: u64,
}

/// A member of a group.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Member {
    pub node: String,
    /// `leader`, `follower` or `learner`.
    pub role: String,
    /// True if the member's node replied to the poll.
    pub reachable: bool,
    pub address: String,
}

impl Member {
    /// Returns false for a learner.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.role != "learner"
    }
}

/// A problem detected in the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Problem {
    /// For example `no_majority` or `unreachable`.
    pub kind: String,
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
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Nodes {
    /// The nodes, sorted by ID.
    pub nodes: Vec<Node>,
}

/// A node's addresses, state, release, load and replicas.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Node {
    pub id: String,
    pub peer: String,
    pub http: String,
    pub zone: String,
    /// The node's host, or `None` if the node is unreachable or names none.
    pub host: Option<String>,
    /// `joining`, `alive`, `draining`, `drained`, `dead`, or `unreachable` if it did not reply to the admin server.
    pub state: String,
    /// The node's release, or `None` if it has not sent its status.
    pub version: Option<String>,
    pub commit: Option<String>,
    /// The node's load, or `None` if the node has not sent its status.
    #[serde(serialize_with = "without_null_balancing", deserialize_with = "Option::deserialize")]
    pub load: Option<Load>,
    /// Set while the node is much slower than its peers. This is not a [`Problem`], because problems block rollouts.
    #[serde(deserialize_with = "Option::deserialize")]
    pub degraded: Option<Degraded>,
    pub replicas: Vec<Replica>,
}

impl Node {
    /// Returns true if the node has replied to the admin server.
    #[must_use]
    pub fn is_reachable(&self) -> bool {
        !matches!(self.state.as_str(), "dead" | "unreachable")
    }
}

/// `GET /v1/nodes` omits `balancing` where a node's status has null.
fn without_null_balancing<S: Serializer>(load: &Option<Load>, serializer: S) -> Result<S::Ok, S::Error> {
    let mut load = serde_json::json!(load);
    if let Some(fields) = load.as_object_mut() {
        fields.retain(|name, value| name != "balancing" || !value.is_null());
    }
    load.serialize(serializer)
}

/// A replica's role, log progress and load.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Replica {
    pub group: String,
    pub node: String,
    pub role: String,
    pub ballot: String,
    pub decided: u64,
    pub applied: u64,
    /// The version of the group's key range, as of the last log entry that this replica has applied.
    pub range_version: u64,
    #[serde(flatten)]
    pub load: ReplicaLoad,
}

/// The response of `GET /v1/groups/{id}`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct GroupDetail {
    #[serde(flatten)]
    pub group: Group,
    pub replicas: Vec<Replica>,
    pub problems: Vec<Problem>,
    /// Set if the group is busy or has contended keys. It lists only the keys that the user may read.
    pub hot: Option<Hot>,
}

/// The response of `GET /v1/lookup`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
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
