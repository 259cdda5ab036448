//! The `[auth]` section.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The authentication mode of the HTTP port.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// Every client has all permissions.
    #[default]
    #[serde(alias = "")]
    Off,
    /// A dry run: requests that would be rejected are counted and audited, but still served.
    Observe,
    /// Authentication, permissions and limits are enforced.
    On,
}

/// The `[auth]` section. An empty path means that the file is not configured.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs, reason = "the sample files explain each key")]
pub struct AuthSettings {
    pub mode: Mode,
    pub file: PathBuf,
    pub audit_file: PathBuf,
    pub maximum_in_flight: usize,
}

impl Default for AuthSettings {
    fn default() -> Self {
        Self { mode: Mode::Off, file: PathBuf::new(), audit_file: PathBuf::new(), maximum_in_flight: 8192 }
    }
}

impl AuthSettings {
    /// Validates the section without reading any file. The error holds the setting's name and a message.
    pub fn check(&self) -> Result<(), (&'static str, String)> {
        if self.mode != Mode::Off && self.file.as_os_str().is_empty() {
            return Err(("auth.file", "`auth.mode` needs this file".to_owned()));
        }
        if !(2..=1_000_000).contains(&self.maximum_in_flight) {
            return Err(("auth.maximum_in_flight", "the allowed range is 2 to 1000000".to_owned()));
        }
        Ok(())
    }
}
