//! A group's side of the [session protocol](crate::session): its sessions, and its keys that are bound to sessions.

mod apply;
mod bound_keys;
pub(crate) mod grace;
mod scan;
mod table;

pub(super) use bound_keys::MAX_REWRITTEN_BYTES;
pub use table::{BindingRecord, Session, SessionRecord, SessionTable};
