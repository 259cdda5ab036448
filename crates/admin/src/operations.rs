//! The handlers of admin operations.
//!
//! Each handler validates its request against a fresh cluster view, and then sends the operation to the responsible
//! leader or node. The operation continues if the HTTP client disconnects, and its outcome is recorded in the history.

mod checks;
mod execution;
pub(crate) mod membership;
pub(crate) mod node;
mod placement;
pub(crate) mod recover;
pub(crate) mod replica_check;
pub(crate) mod reshape;
