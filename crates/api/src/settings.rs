//! The `[api]` section.

use scatter_service::InvalidSetting;
use serde::{Deserialize, Serialize};

/// The `[api]` section with its defaults and comments, for the sample files of programs that serve the data API.
pub const API_SAMPLE: &str = include_str!("../api.toml");

/// The upper bound for [`ApiSettings::maximum_value_bytes`]. A value with its key and metadata must fit comfortably in
/// one log entry.
const MAX_VALUE_BYTES: u64 = 8 << 20;

/// The `[api]` section. [`API_SAMPLE`] documents each key.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs, reason = "the sample explains each key")]
pub struct ApiSettings {
    pub maximum_value_bytes: usize,
    pub maximum_buffered_bytes: usize,
    pub default_timeout_ms: u64,
    pub maximum_timeout_ms: u64,
    pub maximum_wait_ms: u64,
    pub maximum_waiting_requests: usize,
    pub maximum_scans: usize,
    pub maximum_watchers: usize,
    pub maximum_watchers_per_user: usize,
    pub maximum_watched_ranges: usize,
}

impl Default for ApiSettings {
    /// Returns the defaults in [`API_SAMPLE`].
    fn default() -> Self {
        Self {
            maximum_value_bytes: 1 << 20,
            maximum_buffered_bytes: 128 << 20,
            default_timeout_ms: 5000,
            maximum_timeout_ms: 60_000,
            maximum_wait_ms: 600_000,
            maximum_waiting_requests: 10_000,
            maximum_scans: 128,
            maximum_watchers: 12_000,
            maximum_watchers_per_user: 10_000,
            maximum_watched_ranges: 10_000,
        }
    }
}

impl ApiSettings {
    /// Validates the section. Call this from `Settings::check`.
    pub fn check(&self) -> Result<(), InvalidSetting> {
        let within = InvalidSetting::check_range;
        within("api.maximum_value_bytes", self.maximum_value_bytes as u64, 1..=MAX_VALUE_BYTES)?;
        within(
            "api.maximum_buffered_bytes",
            self.maximum_buffered_bytes as u64,
            self.maximum_value_bytes as u64..=u64::MAX,
        )?;
        within("api.maximum_timeout_ms", self.maximum_timeout_ms, 1..=3_600_000)?;
        within("api.maximum_wait_ms", self.maximum_wait_ms, 1..=3_600_000)?;
        within("api.maximum_waiting_requests", self.maximum_waiting_requests as u64, 1..=16_384)?;
        within("api.maximum_scans", self.maximum_scans as u64, 1..=4096)?;
        within("api.maximum_watchers", self.maximum_watchers as u64, 1..=1_000_000)?;
        within("api.maximum_watchers_per_user", self.maximum_watchers_per_user as u64, 1..=1_000_000)?;
        within("api.maximum_watched_ranges", self.maximum_watched_ranges as u64, 1..=16_384)?;
        within("api.default_timeout_ms", self.default_timeout_ms, 1..=self.maximum_timeout_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_matches_defaults() {
        let sample: toml::Table = toml::from_str(API_SAMPLE).expect("TOML");
        let read: ApiSettings = sample["api"].clone().try_into().expect("settings");
        assert_eq!(read, ApiSettings::default());
        read.check().expect("good defaults");
    }

    #[test]
    fn bounds_are_checked() {
        let good = ApiSettings::default;
        for (key, bad) in [
            ("api.maximum_value_bytes", ApiSettings { maximum_value_bytes: 0, ..good() }),
            ("api.maximum_value_bytes", ApiSettings { maximum_value_bytes: 9 << 20, ..good() }),
            ("api.maximum_buffered_bytes", ApiSettings { maximum_buffered_bytes: 1, ..good() }),
            ("api.default_timeout_ms", ApiSettings { default_timeout_ms: 60_001, ..good() }),
            ("api.maximum_timeout_ms", ApiSettings { maximum_timeout_ms: 0, ..good() }),
        ] {
            assert_eq!(bad.check().expect_err(key).key, key);
        }
    }
}
