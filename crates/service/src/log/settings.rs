//! The `[log]` section.

use serde::{Deserialize, Serialize};
use tracing_subscriber::filter::Directive;

/// The `[log]` section.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct LogSettings {
    /// The log filter.
    pub level: Level,
    /// The output format.
    pub format: LogFormat,
}

/// A validated log filter, such as `info` or `warn,scatter_core=debug`.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct Level(pub(super) String);

impl TryFrom<String> for Level {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        // Parse each directive separately, because `EnvFilter` would print its own warnings to standard error.
        if text.split(',').all(is_directive) { Ok(Self(text)) } else { Err(invalid(&text)) }
    }
}

/// Returns true for a valid filter directive that ends in a log level. Without this check, `EnvFilter` would treat a
/// misspelt level as a module name, and silence the logs of all other modules.
fn is_directive(part: &str) -> bool {
    let level = part.rsplit('=').next().unwrap_or(part);
    let is_level =
        ["off", "error", "warn", "info", "debug", "trace"].iter().any(|known| level.eq_ignore_ascii_case(known));
    is_level && part.parse::<Directive>().is_ok()
}

fn invalid(text: &str) -> String {
    format!(
        "`{text}` is not a log level: off, error, warn, info, debug or trace, or a list such as info,scatter_core=debug"
    )
}

impl From<Level> for String {
    fn from(level: Level) -> Self {
        level.0
    }
}

/// The format of log lines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}
