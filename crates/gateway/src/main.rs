//! The `scatter-gateway` binary.

use std::process::ExitCode;

/// Apart from I/O, a gateway spends most of its time on small allocations across many threads, which suit mimalloc.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Release builds ignore `SCATTER_COMMIT`, because plain `cargo` may take a stale value from `.cargo/local.toml`.
const COMMIT: Option<&str> =
    if cfg!(debug_assertions) { option_env!("SCATTER_COMMIT") } else { option_env!("SCATTER_RELEASE_COMMIT") };

// SAFETY: the signature matches mimalloc.h, and the function takes only an integer.
unsafe extern "C" {
    safe fn mi_good_size(size: usize) -> usize;
}

/// Warns if mimalloc was built without the flags in `.cargo/config.toml`. The node's `allocator.rs` explains the sizes.
fn warn_of_large_pages() {
    if mi_good_size(132 << 10) == 160 << 10 {
        tracing::warn!("this build retains memory with large values; build with CFLAGS=-DMI_ENABLE_LARGE_PAGES=0");
    }
}

fn main() -> ExitCode {
    // A gateway holds little data. Partly used huge pages would multiply its resident memory over time.
    scatter_service::process::set_huge_pages_disabled(true);
    scatter_service::process::run(scatter_gateway::PROGRAM, COMMIT, |settings, process| {
        warn_of_large_pages();
        scatter_gateway::run(settings, process)
    })
}
