//! Planted bugs of the model of the vote ledger. Each breaks one rule or assumption of the protocol.

use super::scenario::{CRASH, INTACT, ONE_PAIR, RIVALS, SLOW_SYNC, TWICE, UNDONE};
use super::{Scenario, Violation};

/// A planted bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Mistake {
    /// A message carries only its sender's own record.
    NoHearsay,
    /// A node publishes its record before the fsync.
    PublishedBeforeSync,
    /// Only a vote adds a blank.
    PromiseWithoutBlank,
    /// The effect of a message becomes durable before its ledger.
    EffectBeforeLedger,
    /// A receiver merges conflicting records.
    ConflictIgnored,
    /// The vote at which a blank starts causes no conflict.
    OnlyLastVoteCompared,
    /// A node does not pass on a blank of its own that it has lost.
    OwnBlankDropped,
    /// A node accepts a lost vote of its own that lies in a blank which it has not published yet.
    UnsyncedBlankIgnored,
    /// A node that finds a conflict does not answer.
    PeerNotTold,
    /// A campaign's round only exceeds the promise that the candidate remembers.
    RoundsIgnoreClock,
    /// A campaign continues after the rollback.
    CandidateStays,
    /// A leader that has lost its majority still leads after the rollback.
    DeposedLeaderStays,
}

impl Mistake {
    /// Returns a small scenario that exposes the bug, and the violation at the end of its shortest counterexample.
    pub const fn planted(self) -> (Scenario, Violation) {
        match self {
            Self::NoHearsay | Self::PromiseWithoutBlank | Self::ConflictIgnored | Self::DeposedLeaderStays => {
                (ONE_PAIR, Violation::TwoDecisions)
            }
            Self::PublishedBeforeSync => (INTACT, Violation::HeldWithoutCause),
            Self::EffectBeforeLedger => (CRASH, Violation::TwoDecisions),
            Self::OnlyLastVoteCompared => (UNDONE, Violation::TwoDecisions),
            Self::OwnBlankDropped => (TWICE, Violation::TwoDecisions),
            Self::UnsyncedBlankIgnored => (SLOW_SYNC, Violation::TwoDecisions),
            Self::PeerNotTold => (ONE_PAIR, Violation::BothServe),
            Self::RoundsIgnoreClock | Self::CandidateStays => (RIVALS, Violation::TwoDecisions),
        }
    }
}
