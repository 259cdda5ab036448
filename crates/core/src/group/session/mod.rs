//! A group's side of the [session protocol](crate::session): its sessions, and its keys that are bound to sessions.

mod apply;
mod bound_keys;
pub(crate) mod grace;
mod scan;
mod table;

pub use table::{BindingRecord, Session, SessionRecord, SessionTable};
