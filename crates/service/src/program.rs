//! A program's name, version, commit and command-line flags.

use std::sync::OnceLock;

/// Set by [`crate::process::run`]. The commit is not compiled into a library, so that a new commit rebuilds none.
pub(crate) static COMMIT: OnceLock<&'static str> = OnceLock::new();

/// Returns the Git commit from which the running program was built, or `unknown`.
#[must_use]
pub fn commit() -> &'static str {
    COMMIT.get().copied().unwrap_or("unknown")
}

/// Program metadata for `--help`, `--version` and `/version`.
#[derive(Clone, Copy, Debug)]
pub struct Program {
    /// The binary's name.
    pub name: &'static str,
    /// A one-sentence description.
    pub about: &'static str,
    /// Usually `env!("CARGO_PKG_VERSION")`.
    pub version: &'static str,
    /// Shorthand flags for common settings, as an alternative to `--set`.
    pub flags: &'static [Flag],
}

/// A flag that sets one key.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// The flag without its dashes.
    pub name: &'static str,
    /// The key that the flag sets, as `section.key`.
    pub key: &'static str,
    /// One line for `--help`.
    pub help: &'static str,
}
