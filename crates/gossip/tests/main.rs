//! The crate's integration tests, in one program.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod cluster;
mod formats;
mod world;
