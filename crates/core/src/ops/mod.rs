//! Group operations: split, range transfer (merge and repartition), and unsafe recovery.
//!
//! A split is one log entry. A range transfer is a two-phase commit between two neighbours:
//!
//! ```text
//! target group (coordinator)                 source group (participant)
//!   [TransferBegin]
//!     | ------------- Prepare ----------------> [TransferPrepare: seals the range]
//!     | <------------ Voted yes --------------- |
//!   [TransferDecide: imports the range]
//!     | ------------- Resolve ----------------> [TransferResolve: drops the range; a merge needs no entry]
//! ```
//!
//! Brackets mark log entries, which are validated when they are applied. Messages may be lost or duplicated.
//! `docs/internals/merge-and-repartition.md` gives the safety argument.
//!
//! `entries.rs` defines the entry bodies and the replicated records. [`transitions`] applies the entries. [`admin`],
//! [`coordinator`], [`participant`], [`links`], [`neighbour_probes`] and [`recovery`] run at the leader.

pub mod admin;
pub mod claims;
pub mod coordinator;
mod entries;
mod held;
pub mod links;
pub mod messages;
pub mod neighbour_probes;
pub mod participant;
pub mod recovery;
mod sending;
pub mod transitions;

pub use entries::*;

#[cfg(test)]
mod tests;
