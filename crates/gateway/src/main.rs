//! The `scatter-gateway` binary.

use std::ffi::{c_int, c_long};
use std::process::ExitCode;

/// Apart from I/O, a gateway spends most of its time on small allocations across many threads, which suit mimalloc.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Release builds ignore `SCATTER_COMMIT`, because plain `cargo` may take a stale value from `.cargo/local.toml`.
const COMMIT: Option<&str> =
    if cfg!(debug_assertions) { option_env!("SCATTER_COMMIT") } else { option_env!("SCATTER_RELEASE_COMMIT") };

/// The IDs of two options of mimalloc. The node's `allocator.rs` explains them, and its test checks them.
const PURGE_MULTIPLIER: c_int = 24;
const ALLOW_THP: c_int = 43;

// SAFETY: the signature matches mimalloc.h. The function takes only integers and ignores unknown options.
unsafe extern "C" {
    safe fn mi_option_set(option: c_int, value: c_long);
}

fn main() -> ExitCode {
    // A gateway holds little data. Partly used huge pages would multiply its resident memory over time.
    scatter_service::process::set_huge_pages_disabled(true);
    // By default, mimalloc would return freed memory to the OS only after 4 s, and only in whole huge pages.
    mi_option_set(PURGE_MULTIPLIER, 1);
    mi_option_set(ALLOW_THP, 1);
    scatter_service::process::run(scatter_gateway::PROGRAM, COMMIT, scatter_gateway::run)
}
