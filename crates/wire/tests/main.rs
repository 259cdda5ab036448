//! The crate's integration tests, in one program.

mod connection;
mod dialling;
mod formats;
