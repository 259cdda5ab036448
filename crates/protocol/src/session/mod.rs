//! Sessions: leases whose keys are deleted or unbound when their owner stops renewing them.
//!
//! A session is a record at a random position of the ring. Its keys can be in any groups.
//!
//! ```text
//! client                      session's group                     key's group
//!   | Bind(keys) -------------> | stores one binding per key        |
//!   | <----------------- permit |                                   |
//!   | transaction with BoundPut(session, permit) -----------------> | checks the permit, marks the value
//!   | KeepAlive --------------> | moves the deadline                |
//!   :                           | the session ends                  |
//!                               | Revoke(keys) -------------------> | rejects its permits, deletes its values
//!                               | Unbind: removes the bindings      |
//! ```
//!
//! A binding exists before its key is written, and until no write under its permit can succeed. The cleanup therefore
//! finds every key. `group/session/` applies the commands, and `docs/internals/sessions.md` gives the proofs.

mod details;
mod id;
mod list;
mod messages;
mod permit;

pub use details::{Details, Lookup, MAX_LOOKUPS, MAX_NOTE_BYTES};
pub use id::{InvalidSessionId, SessionId};
pub use list::{ListSessions, SessionInfo, SessionPage};
pub use messages::{KeptAlive, SessionCommand, SessionLimit, SessionOutcome, SessionRef};
pub use permit::{Binding, Permit, trusted_for};

use std::time::Duration;

/// The shortest time to live of a session.
pub const MIN_TTL: Duration = Duration::from_secs(2);

/// The longest time to live of a session.
pub const MAX_TTL: Duration = Duration::from_secs(24 * 3600);

/// The maximum length of an owner's name, in bytes.
pub const MAX_OWNER_BYTES: usize = 256;

/// The maximum number of sessions in a [`SessionCommand::KeepAlive`] or a [`SessionPage`].
pub const MAX_BATCH: usize = 1_000;

/// The maximum number of sessions in a group. One named owner may have half of them.
pub const MAX_SESSIONS: usize = 65_536;

/// The maximum number of keys that are bound to one session.
pub const MAX_BINDINGS: usize = 10_000;

/// The maximum memory size of a group's bindings. One named owner may have half of it.
pub const MAX_BINDING_BYTES: usize = 64 << 20;
