//! The decisions of a node's policies.

use crate::Unknown;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A decision of the policies about a group that the node leads.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Decision {
    /// The group's ID.
    pub group: String,
    /// The Unix time of the decision, in milliseconds.
    pub at_ms: u64,
    /// `change_members`, `demote`, `transfer_leader`, `split`, `merge`, `repartition`, or `nothing` if a needed action
    /// is blocked.
    pub action: String,
    /// The parameters of the action.
    #[serde(default, deserialize_with = "crate::or_unknown")]
    #[schemars(required)]
    pub detail: Option<ActionDetail>,
    /// The reason as a name, such as `draining`.
    pub reason: String,
    /// The reason as a sentence.
    pub text: String,
    /// What blocks a repair or a drain, such as `no_node` or `busy`.
    pub obstacle: Option<String>,
    /// Null while the action runs. It then becomes `done`, or the reason for the failure.
    pub outcome: Option<String>,
}

/// The parameters of a policy's action. Each action has only its own.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ActionDetail {
    /// The IDs of the nodes that `change_members` adds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub add: Option<Vec<String>>,
    /// The IDs of the nodes that `change_members` removes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remove: Option<Vec<String>>,
    /// The IDs of the voters that `demote` turns into learners.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub demote: Option<Vec<String>>,
    /// The ID of the node that `transfer_leader` makes the leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// What `split` or `repartition` divides: `operations`, `bytes` or `sessions`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The ID of the group that `merge` absorbs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub successor: Option<String>,
    /// The neighbour in a `repartition`: `successor` or `predecessor`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub toward: Option<String>,
    /// The share of the neighbour's load that `repartition` takes, in thousandths.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub take_permille: Option<u16>,
    /// The fields of later releases.
    #[serde(flatten)]
    #[schemars(skip)]
    pub unknown: Unknown,
}
