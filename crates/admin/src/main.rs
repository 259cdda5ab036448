//! The `scatter-admin` executable.

use std::process::ExitCode;

fn main() -> ExitCode {
    scatter_service::process::run(scatter_admin::PROGRAM, option_env!("SCATTER_COMMIT"), scatter_admin::run)
}
