//! `scatter-bench scans`: compares paged scans with etcd's range reads, and measures how one long scan affects memory
//! use and single-key requests.

pub mod long;
pub mod pages;
pub mod snapshots;

/// Name of the generated section in the benchmarks page.
pub const SECTION: &str = "scans";
