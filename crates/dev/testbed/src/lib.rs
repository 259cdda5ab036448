//! Conditions for benchmarks and tests: distant [`sites`], a slow [`disk`], packet [`loss`], and the [`social`] graph
//! of Chirp's users.

use std::io;
use std::process::Command;

pub mod disk;
pub mod loss;
mod namespace;
pub mod sites;
pub mod social;

/// Runs a command that must succeed. An error includes the command and its standard error.
pub fn run(command: &mut Command) -> io::Result<()> {
    let output = command.output().map_err(|error| io::Error::new(error.kind(), format!("{command:?}: {error}")))?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim())))
}
