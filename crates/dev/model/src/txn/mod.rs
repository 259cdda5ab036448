//! A model of the transaction protocol: three keys, up to three clients, and groups that apply a command in one step.
//!
//! `groups.rs` follows the core's `group/txn/apply.rs`, and `clients.rs` follows its `txn/coordinator.rs`. Each state
//! also holds the result of running the committed transactions one at a time, against which `invariants.rs` checks it.
//! In some scenarios, `cut.rs` takes a cut concurrently with the transactions.

mod actions;
mod check;
mod clients;
mod cut;
mod groups;
mod invariants;
mod mistake;
mod scenario;
pub(crate) mod state;

pub use check::Report;
pub use invariants::{Violation, Witness};
pub use mistake::Mistake;
pub use scenario::{LARGE, SMALL, Scenario};
