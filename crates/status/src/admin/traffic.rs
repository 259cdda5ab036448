//! The recent history of the cluster's HTTP requests.

use serde::{Deserialize, Serialize};

/// The response of `GET /v1/traffic`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Traffic {
    /// The oldest sample comes first.
    pub samples: Vec<TrafficSample>,
}

/// The requests of all reporting servers since the previous sample.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct TrafficSample {
    pub at_ms: u64,
    pub requests_per_second: f64,
    pub errors_per_second: f64,
    /// `None` if there was no read or write.
    pub p99_ms: Option<f64>,
}
