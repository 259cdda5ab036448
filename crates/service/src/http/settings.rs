//! The `[http]` section.

use super::{cors, head};
use crate::{Address, InvalidSetting};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The `[http]` section. The sample file documents each key.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs, reason = "the sample file explains each key")]
pub struct HttpSettings {
    pub listen: Address,
    /// The address advertised to other programs, or `None` to advertise `listen`. Not every program has this key.
    #[serde(default, deserialize_with = "Address::optional")]
    pub advertise: Option<Address>,
    pub maximum_connections: usize,
    pub header_read_ms: u64,
    pub maximum_head_bytes: usize,
    pub body_idle_ms: u64,
    pub keep_alive_idle_ms: u64,
    pub write_idle_ms: u64,
    pub linger_ms: u64,
    pub drain_ms: u64,
    pub hosts: Vec<String>,
    pub cors_origins: Vec<String>,
}

impl Default for HttpSettings {
    /// Returns the defaults in [`crate::COMMON_SAMPLE`].
    fn default() -> Self {
        Self {
            listen: Address::from(std::net::SocketAddr::from(([127, 0, 0, 1], 8080))),
            advertise: None,
            maximum_connections: 20_000,
            header_read_ms: 10_000,
            maximum_head_bytes: 65_536,
            body_idle_ms: 10_000,
            keep_alive_idle_ms: 75_000,
            write_idle_ms: 30_000,
            linger_ms: 0,
            drain_ms: 5_000,
            hosts: Vec::new(),
            cors_origins: Vec::new(),
        }
    }
}

/// The upper bound for all durations in this section: one day.
const MAX_MS: u64 = 86_400_000;

impl HttpSettings {
    /// Returns how long clients may still be served after SIGTERM. Use this for [`crate::Settings::drain`].
    #[must_use]
    pub const fn shutdown_timeout(&self) -> Duration {
        Duration::from_millis(self.linger_ms + self.drain_ms)
    }

    /// Validates the section. Call this from [`crate::Settings::check`].
    pub fn check(&self) -> Result<(), InvalidSetting> {
        InvalidSetting::check_range("http.maximum_connections", self.maximum_connections as u64, 1..=1_000_000)?;
        InvalidSetting::check_range("http.maximum_head_bytes", self.maximum_head_bytes as u64, 8192..=1 << 20)?;
        InvalidSetting::check_range("http.linger_ms", self.linger_ms, 0..=MAX_MS)?;
        InvalidSetting::check_range("http.drain_ms", self.drain_ms, 0..=MAX_MS)?;
        for (key, value) in [
            ("http.header_read_ms", self.header_read_ms),
            ("http.body_idle_ms", self.body_idle_ms),
            ("http.keep_alive_idle_ms", self.keep_alive_idle_ms),
            ("http.write_idle_ms", self.write_idle_ms),
        ] {
            InvalidSetting::check_range(key, value, 1..=MAX_MS)?;
        }
        if let Some(other) = self.hosts.iter().find(|host| !head::is_name(host)) {
            let problem = format!("`{other}` is not a name such as admin.example.com, without scheme and port");
            return Err(InvalidSetting { key: "http.hosts", problem });
        }
        for origin in &self.cors_origins {
            cors::check_origin(origin).map_err(|reason| InvalidSetting {
                key: "http.cors_origins",
                problem: format!("{origin:?} is not an origin such as https://app.example.com: {reason}"),
            })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_matches_defaults() {
        let sample: toml::Table = toml::from_str(crate::COMMON_SAMPLE).expect("TOML");
        let read: HttpSettings = sample["http"].clone().try_into().expect("settings");
        assert_eq!(read, HttpSettings::default());
        read.check().expect("good defaults");
    }
}
