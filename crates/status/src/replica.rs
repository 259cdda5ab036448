//! A replica's entry in a node's status.

use crate::{Check, Hot, ReplicaLoad};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The status of one replica. The fields that describe its data are null until it has any.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Replica {
    /// The group's ID.
    pub group: String,
    /// Distinguishes this replica from the node's earlier replicas of the group.
    pub incarnation: u64,
    /// `leader`, `follower`, `candidate`, `learner`, `joining`, `retired` or `merged`.
    pub role: String,
    /// The ID of the node that leads the group, if the replica knows it.
    pub leader: Option<String>,
    /// The highest ballot that the replica has promised.
    pub ballot: String,
    /// The last log slot that the replica knows to be decided.
    pub decided: u64,
    /// The last log slot that it has applied.
    pub applied: u64,
    /// The last applied slot whose effects are durable in the data store.
    pub flushed: u64,
    /// The remaining time of the leader's lease, or 0.
    pub lease_ms: u64,
    /// The group's members.
    #[serde(default, deserialize_with = "crate::or_unknown")]
    pub configuration: Option<Configuration>,
    /// The number of keys.
    pub keys: Option<u64>,
    /// The size of the keys and values.
    pub bytes: Option<u64>,
    /// The group's key range.
    pub range: Option<Range>,
    /// The version of that range.
    pub range_version: Option<u64>,
    /// The group's neighbours on the ring.
    #[serde(default, deserialize_with = "crate::or_unknown")]
    pub links: Option<Links>,
    /// The group's unfinished merge or repartition.
    #[serde(default, deserialize_with = "crate::or_unknown")]
    pub pending: Option<Pending>,
    /// The unsafe recoveries that the group's data has gone through.
    #[serde(default, deserialize_with = "crate::or_unknown")]
    pub recovered: Vec<Recovery>,
    /// The group's feature level.
    pub feature_level: Option<u16>,
    /// The latest check of the group's replicas.
    #[serde(deserialize_with = "Option::deserialize")]
    pub check: Option<Check>,
    /// The Unix time at which all voters last agreed in a check, in milliseconds.
    pub agreed_ms: Option<u64>,
    /// The last disputed check, unless a majority has agreed since.
    #[serde(deserialize_with = "Option::deserialize")]
    pub dispute: Option<Check>,
    /// True if the voters have not agreed in a check for three intervals.
    pub check_overdue: bool,
    /// True while the replica computes its digest.
    pub checking: bool,
    /// True if the replica's data is wrong or damaged, and waits for a rebuild.
    pub quarantined: bool,
    /// True if the replica has records that cannot be read.
    pub damaged: bool,
    /// The state of the replica's rebuild: `running`, `no_space` or `blocked`.
    pub rebuild: Option<String>,
    /// Set if the node leads the group, and the group is busy or has contended keys.
    #[serde(default, deserialize_with = "crate::or_unknown")]
    pub hot: Option<Hot>,
    /// The load that the replica causes.
    #[serde(flatten)]
    pub load: ReplicaLoad,
}

/// The members of a group.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Configuration {
    /// The configuration version, which grows with each change of the members.
    pub version: u64,
    /// The voters and learners.
    pub members: Vec<Member>,
}

/// A member of a group.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Member {
    /// The node's ID.
    pub node: String,
    /// `voter` or `learner`.
    pub role: String,
    /// The address of the node's peer port.
    pub peer: String,
}

/// A key range with hexadecimal boundaries. Equal boundaries denote the whole ring.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Range {
    /// The first position of the range.
    pub start: String,
    /// The first position after the range.
    pub end: String,
}

/// A group's record of its neighbours on the ring.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Links {
    /// The version of this record.
    pub version: u64,
    /// The group before this one.
    pub predecessor: Link,
    /// The group after this one.
    pub successor: Link,
}

/// A neighbour, as a group last knew it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Link {
    /// The neighbour's ID.
    pub group: String,
    /// Its key range.
    pub range: Range,
    /// The version of that range.
    pub range_version: u64,
    /// The version of its members.
    pub configuration_version: u64,
}

/// An unfinished merge or repartition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Pending {
    /// The operation's ID, which both groups share.
    pub operation: String,
    /// `merge` or `repartition`.
    pub kind: String,
    /// True if this group gains the range, and false if it gives the range away.
    pub gains: bool,
    /// The ID of the other group.
    pub other: String,
    /// The range that changes its owner.
    pub moving: Range,
    /// The time since the replica learned of the operation.
    pub age_ms: u64,
}

/// The record of an unsafe recovery.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Recovery {
    /// The ID of the group that had lost its majority.
    pub from: String,
    /// The last slot of that group that the recovery kept.
    pub at_slot: u64,
    /// The log time of the recovery.
    pub log_time_micros: u64,
    /// The IDs of the nodes that formed the new group.
    pub survivors: Vec<String>,
    /// The IDs of the nodes that were given up as lost.
    pub condemned: Vec<String>,
}
