//! The crate's integration tests, in one program.

mod scenarios;
mod transactions;
