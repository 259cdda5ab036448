//! The crate's integration tests, in one program.

mod marks;
mod scenarios;
mod transactions;
mod votes;
