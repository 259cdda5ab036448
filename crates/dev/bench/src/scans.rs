//! `scatter-bench scans`: compares scan pages with etcd's range reads, and measures the side effects of one long scan.

pub mod long;
pub mod pages;

/// Name of the generated section in the benchmarks page.
pub const SECTION: &str = "scans";
