//! The `scatter-admin` executable.

use std::process::ExitCode;

/// Release builds ignore `SCATTER_COMMIT`, because plain `cargo` may take a stale value from `.cargo/local.toml`.
const COMMIT: Option<&str> =
    if cfg!(debug_assertions) { option_env!("SCATTER_COMMIT") } else { option_env!("SCATTER_RELEASE_COMMIT") };

fn main() -> ExitCode {
    scatter_service::process::run(scatter_admin::PROGRAM, COMMIT, scatter_admin::run)
}
