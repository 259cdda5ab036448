//! Usage by team and by partition.

use crate::api::Limit;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The response of `GET /v1/teams`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Teams {
    /// The fullest and then the busiest teams come first.
    pub teams: Vec<Team>,
    pub omitted: usize,
}

/// The usage, quota, requests and refusals of one team.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Team {
    pub team: String,
    /// The use of the tighter limit in thousandths, or `None` if the usage or all limits are unknown.
    #[serde(deserialize_with = "Option::deserialize")]
    pub used_permille: Option<u64>,
    pub limit: Limit,
    pub keys: Option<u64>,
    pub bytes: Option<u64>,
    pub measured_ms: Option<u64>,
    pub error: Option<String>,
    pub requests: u64,
    /// The refused requests, by reason.
    pub refusals: BTreeMap<String, u64>,
    /// The current rate of requests, or `None` if it is not known yet.
    pub requests_per_second: Option<f64>,
    /// The current rates of refusals that are not zero, by reason.
    #[serde(default)]
    pub refusals_per_second: BTreeMap<String, f64>,
}

/// The response of `GET /v1/partitions`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Partitions {
    pub partitions: Vec<Partition>,
}

/// One of the largest or fastest-growing partitions.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Partition {
    pub partition: String,
    pub keys: u64,
    pub bytes: u64,
    pub bytes_per_second: i64,
}
