//! A model of range conditions and moved anchors, with three keys.
//!
//! [`txn`](crate::txn) checks lanes, revisions and commit records. This model relies on its result: the first `Commit`
//! or `Abort` decides an attempt. `steps.rs` has the protocol, and `check.rs` what it promises.

mod check;
mod mistake;
mod scenario;
mod state;
mod steps;

pub use check::{Violation, Witness};
pub use mistake::Mistake;
pub use scenario::{SCENARIOS, Scenario};
