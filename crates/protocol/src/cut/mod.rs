//! Cuts: linearizable snapshots of the whole ring or of a range. `docs/internals/cuts.md` describes the protocol.
//!
//! | job | code | runs at |
//! | --- | --- | --- |
//! | takes a cut or a mark | [`CutCoordinator`] | a gateway |
//! | sends a command to every group | [`Sweep`] | a gateway |
//! | limits a cut to a range and a user | [`CutScope`] | everywhere |
//! | pauses writes | `paxos/leader/holds.rs` | the leader |
//! | applies [`CutCommand`]s | `group/cut/apply.rs` | every replica |
//! | keeps the views | `applier/cuts.rs` | every node |
//! | reads pages | `CutView` | any node with a view |
//! | chooses the node for a page | [`PageSources`] | a gateway |

mod coordinator;
mod cursor;
mod messages;
mod scope;
mod sources;
mod sweep;

pub use coordinator::{Cut, CutCoordinator, CutKind, CutPart};
pub use cursor::CutCursor;
pub use messages::{
    BackupRecord, CutAction, CutCall, CutCommand, CutId, CutOutcome, GroupMark, MAX_CUT_TRANSACTIONS, MAX_CUT_TTL,
    MAX_CUTS, MAX_FLOOR, MAX_HOLD, MissingView, RestorePointRecord,
};
pub use scope::{
    CutScope, MAX_ACCOUNT_CUTS, MAX_RANGE_CUTS, MAX_RANGE_HOLD, MAX_RANGE_TTL, RANGE_RENEWAL, RANGE_TTL, RangeStep,
};
pub use sources::PageSources;
pub use sweep::{CutFailure, CutProtocol, Sweep};
