//! The `[auth]` section.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The treatment of HTTP callers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// Everybody may do everything.
    #[default]
    Off,
    /// Requests are judged, refusals counted and audited, and all pass.
    Observe,
    /// Refusals hold.
    On,
}

/// The `[auth]` section. An empty path names no file.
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
    /// Checks the keys without reading a file. The error is a setting and its fault.
    pub fn check(&self) -> Result<(), (&'static str, String)> {
        if self.mode != Mode::Off && self.file.as_os_str().is_empty() {
            return Err(("auth.file", "`auth.mode` needs this file".to_owned()));
        }
        if !(2..=1_000_000).contains(&self.maximum_in_flight) {
            return Err(("auth.maximum_in_flight", "allowed is 2 to 1000000".to_owned()));
        }
        Ok(())
    }
}
