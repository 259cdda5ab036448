//! A model of history marks: one group of three replicas runs Multi-Paxos, and some of their disks are rolled back.
//!
//! `steps.rs` has the protocol, and `invariants.rs` what it promises. The handshakes that usually detect a rollback are
//! omitted, so the marks are the only protection.

mod check;
mod invariants;
mod mistake;
mod scenario;
mod state;
mod steps;

pub use check::Report;
pub use invariants::Violation;
pub use mistake::Mistake;
pub use scenario::{LARGE, SMALL, Scenario};
