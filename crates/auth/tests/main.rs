//! The crate's integration tests, in one program.

mod file;
mod jwts;
mod prefixes;
