//! The `scatter-gateway` binary.

use std::process::ExitCode;

/// Apart from I/O, a gateway spends most of its time on small allocations across many threads, which suit mimalloc.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Release builds ignore `SCATTER_COMMIT`, because plain `cargo` may take a stale value from `.cargo/local.toml`.
const COMMIT: Option<&str> =
    if cfg!(debug_assertions) { option_env!("SCATTER_COMMIT") } else { option_env!("SCATTER_RELEASE_COMMIT") };

fn main() -> ExitCode {
    // A gateway holds little data. Partly used huge pages would multiply its resident memory over time.
    scatter_service::process::set_huge_pages_disabled(true);
    scatter_service::process::run(scatter_gateway::PROGRAM, COMMIT, scatter_gateway::run)
}
