//! Configuration errors. Messages name the key, the value, the source of the value, and the allowed values.

use std::fmt;
use std::path::PathBuf;

/// The source of a setting's value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Origin {
    /// The built-in default.
    Default,
    /// A file, with the line number if known.
    File(PathBuf, Option<usize>),
    /// An environment variable.
    Environment(String),
    /// A command-line flag, as the user typed it.
    Flag(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => write!(f, "by default"),
            Self::File(path, Some(line)) => write!(f, "in {} line {line}", path.display()),
            Self::File(path, None) => write!(f, "in {}", path.display()),
            Self::Environment(name) => write!(f, "in the environment variable {name}"),
            Self::Flag(flag) => write!(f, "in the flag `{flag}`"),
        }
    }
}

/// A configuration error that prevents the program from starting.
#[derive(Debug, thiserror::Error)]
pub enum ConfigurationError {
    /// The command line is invalid. The string is the usage message.
    #[error("{0}")]
    Usage(String),
    /// The file cannot be read.
    #[error("cannot read the settings file {}: {source}", path.display())]
    Unreadable {
        /// The path of the file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The file is not TOML.
    #[error("the settings file {} is not valid TOML: {problem}", path.display())]
    Syntax {
        /// The path of the file.
        path: PathBuf,
        /// The parser's message, including the position.
        problem: String,
    },
    /// The key is not a known setting.
    #[error("unknown setting `{key}` = {value} {origin}; {allowed}")]
    UnknownKey {
        /// The key.
        key: String,
        /// The value as text.
        value: String,
        /// The source of the value.
        origin: Origin,
        /// A message that lists the valid keys.
        allowed: String,
    },
    /// The value is invalid for its key.
    #[error(transparent)]
    BadValue(Box<BadValue>),
    /// The built-in sample settings file, which defines all keys and defaults, is invalid. This is a bug in the
    /// program.
    #[error("the built-in sample settings are invalid: {0}")]
    Sample(String),
}

/// An invalid value of a setting.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("bad value for the setting `{key}` = {value} {origin}: {problem}{}", description_suffix(description))]
pub struct BadValue {
    /// The key.
    pub key: String,
    /// The value as text.
    pub value: String,
    /// The source of the value.
    pub origin: Origin,
    /// The reason the value is invalid.
    pub problem: String,
    /// The key's description from the sample file.
    pub description: String,
}

fn description_suffix(description: &str) -> String {
    if description.is_empty() { String::new() } else { format!(" (description: {description})") }
}

/// A validation error from [`crate::Settings::check`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InvalidSetting {
    /// The key, as `section.key`.
    pub key: &'static str,
    /// The reason the value is invalid, or the allowed values.
    pub problem: String,
}

impl InvalidSetting {
    /// Returns an error for `key` if `value` is outside `allowed`.
    pub fn check_range(key: &'static str, value: u64, allowed: std::ops::RangeInclusive<u64>) -> Result<(), Self> {
        if allowed.contains(&value) {
            return Ok(());
        }
        Err(Self { key, problem: format!("the allowed range is {} to {}", allowed.start(), allowed.end()) })
    }
}
