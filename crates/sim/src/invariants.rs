//! The invariants that the simulator checks during a run. `docs/internals/invariants.md` describes each one under the
//! same number, such as I9.

mod demotions;
mod far_links;
mod host;
mod observer;
mod readiness;
pub mod replay;
pub mod snapshot_queue;
pub mod usage;

pub use observer::Observer;

use crate::disk::Log;
use scatter_core::command::Outcome;
use scatter_core::group::{Configuration, Role};
use scatter_core::types::{NodeId, ReplicaName, Slot};

/// A violated invariant.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("invariant I{number}: {text}")]
pub struct InvariantViolation {
    /// The invariant's number in `docs/internals/invariants.md`.
    pub number: u32,
    /// A description of the violation.
    pub text: String,
}

/// The result of an invariant check.
pub type CheckResult = Result<(), InvariantViolation>;

/// Asserts invariant `number`.
///
/// # Errors
/// Returns a violation described by `text` if `holds` is false.
pub fn require(number: u32, holds: bool, text: impl FnOnce() -> String) -> CheckResult {
    if holds { Ok(()) } else { Err(InvariantViolation { number, text: text() }) }
}

/// Returns true if a group remembers this outcome in order to deduplicate retries. Outcomes are remembered per lane. A
/// lane is a sequence of numbered writes from one client, and a client can have several lanes.
#[must_use]
pub fn is_recorded(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Written { .. }
        | Outcome::Deleted { .. }
        | Outcome::NotFound
        | Outcome::BatchWritten { .. }
        | Outcome::ConditionFailed { .. }
        | Outcome::IdempotencyMismatch => true,
        Outcome::Unknown
        | Outcome::Forgotten { .. }
        | Outcome::StampAhead { .. }
        | Outcome::NotOwner
        | Outcome::Malformed => false,
    }
}

/// Returns true if a live replica has `slot` on disk, either in its log or in the flushed part of its data store.
#[must_use]
pub fn holds(log: &Log, flushed: Slot, name: ReplicaName, slot: Slot) -> bool {
    log.replicas
        .get(&name.group)
        .filter(|replica| replica.replica == name)
        .is_some_and(|replica| slot <= replica.truncated.max(flushed) || replica.entries.contains_key(&slot))
}

/// Returns the node IDs of the voters in `configuration`.
#[must_use]
pub fn voters(configuration: &Configuration) -> Vec<NodeId> {
    configuration.members.iter().filter(|member| member.role == Role::Voter).map(|member| member.node).collect()
}
