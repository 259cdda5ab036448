//! Cuts: linearizable snapshots of the whole ring, for backups. `docs/internals/cuts.md` describes the protocol.
//!
//! | job | code | runs at |
//! | --- | --- | --- |
//! | takes a cut or a mark | [`CutCoordinator`] | a gateway |
//! | sends a command to every group | [`Sweep`] | a gateway |
//! | pauses writes | `paxos/leader/holds.rs` | the leader |
//! | applies [`CutCommand`]s | `group/cut/apply.rs` | every replica |
//! | keeps the views | `applier/cuts.rs` | every node |
//! | reads pages | `CutView` | any node with a view |
//! | chooses the node for a page | [`PageSources`] | a gateway |

mod coordinator;
mod cursor;
mod messages;
mod sources;
mod sweep;

pub use coordinator::{Cut, CutCoordinator, CutKind, CutPart};
pub use cursor::CutCursor;
pub use messages::{
    BackupRecord, CutAction, CutCall, CutCommand, CutId, CutOutcome, GroupMark, MAX_CUT_TRANSACTIONS, MAX_CUT_TTL,
    MAX_CUTS, MAX_FLOOR, MAX_HOLD, MissingView, RestorePointRecord,
};
pub use sources::PageSources;
pub use sweep::{CutFailure, CutProtocol, Sweep};
