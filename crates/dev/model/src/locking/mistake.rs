//! Planted bugs of the model of range conditions and moved anchors. Each breaks one rule of the protocol.

use super::scenario::{RETRY, RIVALS, RMDIR_CREATE, RMDIR_PUT};
use super::{Scenario, Violation};

/// A planted bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Mistake {
    /// A plain put ignores span intents.
    PutIgnoresSpans,
    /// A new boundary does not divide a span intent.
    RecordUndivided,
    /// The coordinator scans a span before it prepares the span.
    ScanBeforePrepare,
    /// The home's `Prepare` does not claim the idempotency key.
    NoClaim,
    /// A `Commit` at the home ignores the pointer.
    CommitIgnoresPointer,
    /// A `Commit` at a moved anchor waits without a bound.
    WaitUnbounded,
}

impl Mistake {
    /// Returns a small scenario that exposes the bug, and the violation at the end of its shortest counterexample.
    pub const fn planted(self) -> (Scenario, Violation) {
        match self {
            Self::PutIgnoresSpans | Self::RecordUndivided => (RMDIR_PUT, Violation::WrongBranch),
            Self::ScanBeforePrepare => (RMDIR_CREATE, Violation::WrongBranch),
            Self::NoClaim | Self::CommitIgnoresPointer => (RETRY, Violation::CommittedTwice),
            Self::WaitUnbounded => (RIVALS, Violation::Stuck),
        }
    }
}
