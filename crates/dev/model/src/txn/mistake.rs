//! Planted bugs of the transaction model. Each breaks one rule of the protocol.

use super::scenario::{CUT_COPY, CUT_MOVES, FAULTS, GET, LOCAL, MOVES, PARALLEL, READER, WRITER};
use super::{Scenario, Violation};

/// A planted bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Mistake {
    /// A coordinator releases its intents although a `Commit` may still succeed.
    IntentsReleasedInDoubt,
    /// A coordinator reports "not applied" although a `Commit` may still succeed.
    DoubtNotReported,
    /// A coordinator starts a new attempt after `Stale`, although a copy of its `Commit` may have succeeded.
    StaleCommitRepeated,
    /// Parts that are prepared in parallel wait for locks.
    WaitsOutOfOrder,
    /// A read-only transaction reads several groups only once.
    ReadsNotValidated,
    /// A read ignores exclusive intents.
    ReadIgnoresIntent,
    /// A `Prepare` does not lock the keys that it only reads.
    SharedIntentOmitted,
    /// A repeated `Prepare` waits for its own intents.
    OwnIntentBlocks,
    /// A `Commit` or plain write ignores intents.
    CommitIgnoresIntent,
    /// A repeated `Commit` is cut after a split, instead of getting its recorded outcome.
    CutBeforeDeduplication,
    /// A transaction's version ignores the revisions of the prepared groups.
    VersionBelowIntents,
    /// A repeated `Resolve` applies the intents of a late `Prepare`.
    LatePrepareApplied,
    /// A `Resolve` does not raise the group's revision to the transaction's version.
    ResolveKeepsRevision,
    /// An `Abort` overlooks the commit record.
    AbortIgnoresCommit,
    /// An `Abort` does not prevent a later `Commit`.
    AbortNotRecorded,
    /// An `Abort` leaves the lane's revision below the attempt's, so evicting the lane lets the `Commit` in.
    AbortKeepsRevision,
    /// A commit record is removed before all intents are resolved.
    ForgetsEarly,
    /// A leader never aborts abandoned transactions.
    IntentsNeverTimeOut,
    /// A range transfer leaves the lanes behind.
    LanesNotImported,
    /// A range transfer does not raise the target's revision.
    RevisionNotImported,
    /// A `Pin` succeeds although the pause has lapsed and the group has applied a write.
    PinIgnoresRevision,
    /// A `Pin` succeeds although the group's range has changed since the `Hold`.
    PinIgnoresRange,
    /// A coordinator sends a `Pin` before all groups have answered the `Hold`.
    PinBeforeLastHold,
    /// A coordinator waits for every group, but does not check that their ranges cover the ring.
    CoverageNotChecked,
    /// A cut ignores the intents of committed transactions.
    CutOmitsDecisions,
    /// A view uses the anchor's current commit records instead of those at its `Hold`.
    CutAsksLiveAnchor,
    /// A view applies the intent of a late `Prepare`.
    CutAppliesLateIntent,
    /// A cut reports the revision of one group instead of the highest.
    CutVersionOfOneGroup,
}

impl Mistake {
    /// Returns a small scenario that exposes the bug, and the violation at the end of its shortest counterexample.
    pub const fn planted(self) -> (Scenario, Violation) {
        match self {
            Self::IntentsReleasedInDoubt
            | Self::VersionBelowIntents
            | Self::LatePrepareApplied
            | Self::AbortIgnoresCommit
            | Self::AbortNotRecorded
            | Self::AbortKeepsRevision
            | Self::ForgetsEarly => (FAULTS, Violation::NotAtomic),
            Self::DoubtNotReported => (FAULTS, Violation::WrongReport),
            Self::OwnIntentBlocks => (FAULTS, Violation::Deadlock),
            Self::IntentsNeverTimeOut => (FAULTS, Violation::Leftover),
            Self::WaitsOutOfOrder => (PARALLEL, Violation::Deadlock),
            Self::ReadsNotValidated => (READER, Violation::WrongRead),
            Self::ReadIgnoresIntent => (GET, Violation::WrongRead),
            Self::SharedIntentOmitted | Self::CommitIgnoresIntent => (WRITER, Violation::WrongRead),
            Self::ResolveKeepsRevision => (WRITER, Violation::VersionFalls),
            Self::CutBeforeDeduplication | Self::LanesNotImported | Self::StaleCommitRepeated => {
                (LOCAL, Violation::CommittedTwice)
            }
            Self::RevisionNotImported => (MOVES, Violation::NotAtomic),
            Self::PinIgnoresRevision
            | Self::PinBeforeLastHold
            | Self::CutOmitsDecisions
            | Self::CutAsksLiveAnchor
            | Self::CutAppliesLateIntent => (CUT_COPY, Violation::WrongCut),
            Self::PinIgnoresRange | Self::CoverageNotChecked => (CUT_MOVES, Violation::IncompleteCut),
            Self::CutVersionOfOneGroup => (CUT_COPY, Violation::CutVersionTooLow),
        }
    }
}
