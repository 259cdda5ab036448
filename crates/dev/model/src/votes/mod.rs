//! A model of the vote ledger: Paxos decides one structural slot, and the disks of some voters are rolled back.
//!
//! `steps.rs` has the protocol, and `invariants.rs` what it promises. Handshakes and history marks are omitted, so the
//! ledger is the only protection.

mod check;
mod invariants;
mod mistake;
mod scenario;
mod state;
mod steps;

pub use invariants::Violation;
pub use mistake::Mistake;
pub use scenario::{LARGE, SMALL, Scenario};
