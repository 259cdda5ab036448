//! The error type of the benchmarks.

/// An error that ends a benchmark. It is only printed, never matched on.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;
