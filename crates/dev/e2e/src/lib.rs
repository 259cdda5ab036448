//! End-to-end test harness: clusters of real processes, an HTTP client, and a workload whose history is checked for
//! linearizability.
//!
//! The helpers poll for conditions and panic on a timeout. The timeout is long enough that only a broken system reaches
//! it.

pub mod clocks;
pub mod cluster;
pub mod cuts;
pub mod secure;
pub mod sessions;
pub mod small_disk;
pub mod volume;
pub mod watches;
pub mod workload;

pub use scatter_testbed::{http, operator, ports, process, programs, wait};

/// Reports that a test is skipped because it cannot run on this host.
///
/// # Panics
/// If `SCATTER_RUN_ALL` is set. CI sets it so that no test is skipped unnoticed.
pub fn skip(test: &str, reason: &str) {
    eprintln!("{test}: not run, because {reason}");
    assert!(std::env::var_os("SCATTER_RUN_ALL").is_none(), "{test} must not be skipped: SCATTER_RUN_ALL is set");
}
