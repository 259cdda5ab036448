//! The result of a replica check.

use crate::Unknown;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A comparison of a group's replicas. The results `quarantined` and `damaged` come with no other field than `group`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Check {
    /// The group's ID.
    pub group: String,
    /// `agreed`, `incomplete`, `diverged` or `disputed`. `failed_checks` also has `quarantined` and `damaged`.
    pub result: String,
    /// The log slot at which the replicas are compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slot: Option<u64>,
    /// The Unix time at which the check started, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_ms: Option<u64>,
    /// The digest of each voter, by node ID. It is null until the voter reports it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub digests: Option<BTreeMap<String, Option<String>>>,
    /// The IDs of the nodes that differ from the majority.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub diverged: Option<Vec<String>>,
    /// The fields of later releases.
    #[serde(flatten)]
    #[schemars(skip)]
    pub unknown: Unknown,
}

impl Check {
    /// Returns a result that has no details.
    #[must_use]
    pub fn without_details(group: &str, result: &str) -> Self {
        Self { group: group.to_owned(), result: result.to_owned(), ..Self::default() }
    }
}
