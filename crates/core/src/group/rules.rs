//! The rules of the state machine that the feature levels up to [`FeatureLevel::FLOOR`] have introduced.
//!
//! No leader of this release serves clients below the floor, but a log can hold entries from before it. Every replica
//! must apply such an entry as the release that wrote it did. These rules are therefore part of the stored format, and
//! none may be removed or moved to another level.

use super::GroupState;
use crate::cut::CutAction;
use crate::planted::{Bug, OrBug};
use crate::session::SessionCommand;
use crate::txn::{Part, TxnCommand};
use crate::types::FeatureLevel;

/// A rule that a group follows from some feature level on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rule {
    /// A write is `Forgotten` if its revision is as old as an evicted lane, even if the group knows the write's lane.
    KnownLanesMayBeOutdated,
    /// Merging two copies of a lane keeps the higher revision.
    MergedLanesKeepRevision,
    /// A negative estimate of a size is halved as a signed number.
    SignedEstimates,
    /// `transfers_pruned_through` covers only the group's own operations.
    PrunesOwnTransfers,
    /// A write evicts at most one idempotency record while their number is an estimate.
    EstimatesEvictOneRecord,
    /// A range transfer treats two log times as equal if they differ only slightly.
    RoundedClockOffsets,
    /// The group can have records of transactions.
    TransactionRecords,
    /// An unsafe recovery skips versions if the revision is ahead of the clock.
    RecoverySkipsVersions,
    /// An unsafe recovery moves the revision ahead of the clock.
    RecoveryPassesClock,
    /// Clients cannot use the lane that holds the revocations of permits.
    RevocationLaneReserved,
    /// An outage postpones the deadlines of sessions.
    OutagesExtendSessions,
    /// `Unbind` reports the state of its session.
    UnbindReportsSession,
    /// A logged read reports the attributes of its key.
    OutcomesHaveAttributes,
    /// A listed key expires although it was written since, if its deadline has still passed.
    RewrittenKeysExpire,
    /// Old lanes expire.
    LanesExpire,
    /// Young idempotency records are not evicted, and a group that is full of them refuses new keys.
    YoungRecordsStay,
    /// A transaction that only puts one key shares the idempotency records of plain puts.
    PutsShareRecords,
    /// The wall clock dates a write if log time is far ahead of it.
    WallClockLimitsDates,
    /// Only a sixteenth of [`super::Limits::min_lanes`] never expire.
    FewLanesStay,
    /// An `Expire` entry can evict surplus idempotency records.
    SurplusExpires,
}

impl Rule {
    /// Returns true if a group at `level` follows the rule.
    pub(crate) fn holds_at(self, level: FeatureLevel) -> bool {
        match self {
            Self::KnownLanesMayBeOutdated
            | Self::MergedLanesKeepRevision
            | Self::SignedEstimates
            | Self::PrunesOwnTransfers
            | Self::EstimatesEvictOneRecord
            | Self::RoundedClockOffsets => {
                (level >= FeatureLevel::APPLY_FIXES).or_bug(Bug::LevelFixesIgnored, || false)
            }
            Self::TransactionRecords => level >= FeatureLevel::TRANSACTIONS,
            Self::RecoverySkipsVersions => level >= FeatureLevel::CUTS,
            Self::RecoveryPassesClock | Self::RevocationLaneReserved => level >= FeatureLevel::SESSIONS,
            Self::OutagesExtendSessions
            | Self::UnbindReportsSession
            | Self::OutcomesHaveAttributes
            | Self::RewrittenKeysExpire
            | Self::LanesExpire => level >= FeatureLevel::INTEGRITY,
            Self::YoungRecordsStay | Self::PutsShareRecords | Self::WallClockLimitsDates => {
                level >= FeatureLevel::RETENTION
            }
            Self::FewLanesStay | Self::SurplusExpires => level >= FeatureLevel::GROWTH,
        }
    }
}

impl GroupState {
    /// Returns true if the group follows `rule`.
    pub(crate) fn follows(&self, rule: Rule) -> bool {
        rule.holds_at(self.feature_level)
    }

    /// Returns false if the command is malformed at the group's level, because the release of that level cannot decode
    /// it.
    pub(super) fn knows_txn_command(&self, command: &TxnCommand) -> bool {
        let needed = level_of_txn(command);
        let bug = if needed < FeatureLevel::SESSIONS { Bug::TransactionBelowLevel } else { Bug::SessionBelowLevel };
        (self.feature_level >= needed).or_bug(bug, || true)
    }

    /// Like [`Self::knows_txn_command`], for the action of a cut command.
    pub(crate) fn knows_cut_action(&self, action: &CutAction) -> bool {
        (self.feature_level >= level_of_cut(action)).or_bug(Bug::CutBelowLevel, || true)
    }
}

fn level_of_txn(command: &TxnCommand) -> FeatureLevel {
    let of_part = command.part().map_or(FeatureLevel::TRANSACTIONS, level_of_part);
    match command {
        _ if command.claims_or_has_ranges() => FeatureLevel::HISTORY,
        TxnCommand::Session { command: SessionCommand::Open { .. } } => FeatureLevel::RETENTION,
        TxnCommand::Session { .. } => FeatureLevel::SESSIONS,
        TxnCommand::Commit { commit } if commit.vote.names_session() => of_part.max(FeatureLevel::SESSIONS),
        _ => of_part,
    }
}

fn level_of_part(part: &Part) -> FeatureLevel {
    if part.steps.iter().any(|step| step.meta().is_some()) {
        FeatureLevel::INTEGRITY
    } else if part.actions().any(|action| action.session().is_some()) {
        FeatureLevel::SESSIONS
    } else {
        FeatureLevel::TRANSACTIONS
    }
}

const fn level_of_cut(action: &CutAction) -> FeatureLevel {
    match action {
        CutAction::CheckContinuity { .. } | CutAction::PinAlone { .. } | CutAction::InRange { .. } => {
            FeatureLevel::HISTORY
        }
        CutAction::ProbeMark { .. }
        | CutAction::Mark { .. }
        | CutAction::Pause { .. }
        | CutAction::Resume { .. }
        | CutAction::RecordRestorePoint { .. } => FeatureLevel::RETENTION,
        CutAction::Check { .. } | CutAction::RaiseRevision { .. } => FeatureLevel::INTEGRITY,
        _ => FeatureLevel::CUTS,
    }
}
