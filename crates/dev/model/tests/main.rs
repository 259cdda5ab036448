//! The crate's integration tests, in one program.

mod locking;
mod marks;
mod scenarios;
mod transactions;
mod votes;
