//! Coverage checks, which ensure that the invariants do not hold vacuously.

use crate::invariants::is_quiescent;
use crate::ledger::{Commit, Ledger, PendingOperation};
use crate::sets::{Data, NODES};
use crate::state::{Entry, GroupId, Kind, Operation, Outcome, Slot, State};

/// A situation that a scenario must reach in at least one state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Witness {
    /// A merge is committed.
    MergeCommits,
    /// A repartition is committed.
    RepartitionCommits,
    /// An operation is aborted.
    Aborts,
    /// An operation is aborted after the source group voted yes.
    AbortsAfterVote,
    /// A merge has completed, and all source replicas are tombstoned.
    Tombstoned,
    /// A replica of the target group cannot apply a range transfer's commit entry, because the source group's data is
    /// not available yet.
    Stalls,
    /// A stalled target replica needs a snapshot to obtain the transferred data.
    NeedsSnapshot,
    /// A replica of the source group keeps transferred data, so that the target group's replica on the same node can
    /// import it.
    RetainsData,
    /// Two operations are committed.
    CommitsTwice,
    /// A group commits an operation after aborting an earlier operation.
    CommitsAfterAbort,
    /// A log contains a range transfer's `Prepare` entry that had no effect when applied.
    LatePrepare,
    /// Both groups coordinate an operation at the same time.
    BothBegin,
    /// A membership change follows a commit.
    ChangesAfterCommit,
    /// A commit follows a membership change.
    CommitsAfterChange,
    /// A removed replica has been destroyed.
    DestroysRemoved,
    /// A replica of the source group cannot install a snapshot or be destroyed yet, because the target group still
    /// needs to import the transferred data from that replica.
    WaitsForImport,
    /// A log was truncated.
    Truncates,
    /// A demoted member of the target group needs a snapshot to obtain the transferred data.
    DemotedNeedsSnapshot,
    /// A member is demoted after a commit, and then promoted.
    PromotesAfterCommit,
}

impl Witness {
    /// Returns this witness's bit in a set of witnesses.
    pub const fn bit(self) -> u32 {
        1 << self as u32
    }

    /// True if this situation occurs in `state`.
    pub fn is_seen(self, ledger: &Ledger, state: &State) -> bool {
        let committed = |kind| commits(ledger).any(|commit| commit.begin.kind == kind);
        let outcomes = || operations(ledger).filter_map(|operation| Some((operation, ledger.outcome(operation)?)));
        let mut aborts = outcomes().filter(|(_, outcome)| *outcome == Outcome::Abort);
        let everywhere = || GroupId::BOTH.into_iter().flat_map(|group| (0..NODES).map(move |node| (group, node)));
        match self {
            Witness::MergeCommits => committed(Kind::Merge),
            Witness::RepartitionCommits => committed(Kind::Repartition),
            Witness::Aborts => aborts.next().is_some(),
            Witness::AbortsAfterVote => aborts.any(|(operation, _)| ledger.vote(operation).is_some()),
            Witness::Tombstoned => committed(Kind::Merge) && is_quiescent(ledger, state),
            Witness::Stalls => everywhere().any(|(group, node)| ledger.stalled_at(&state.nodes, group, node).is_some()),
            Witness::NeedsSnapshot | Witness::DemotedNeedsSnapshot => everywhere().any(|(group, node)| {
                (self == Witness::NeedsSnapshot || ledger.is_demoted(group, node))
                    && ledger.stalled_at(&state.nodes, group, node).is_some()
                    && (0..NODES).any(|from| ledger.can_install_snapshot(&state.nodes, group, node, from))
            }),
            Witness::RetainsData => {
                everywhere().any(|(group, node)| state.replica(group, node).store.retained != Data::NONE)
            }
            Witness::CommitsTwice => commits(ledger).count() > 1,
            Witness::CommitsAfterAbort => commits(ledger).any(|commit| {
                outcomes().any(|(operation, outcome)| {
                    outcome == Outcome::Abort
                        && operation.coordinator == commit.operation.coordinator
                        && operation.begin < commit.operation.begin
                })
            }),
            Witness::LatePrepare => is_late(ledger),
            Witness::BothBegin => GroupId::BOTH
                .into_iter()
                .all(|group| matches!(ledger.decided(group).pending, Some(PendingOperation::Coordinates(_)))),
            Witness::ChangesAfterCommit => commits(ledger).any(|commit| {
                let target = commit.operation.coordinator;
                changed_between(ledger, target, commit.decided, ledger.len(target))
                    || ledger
                        .resolved(&commit)
                        .is_some_and(|slot| changed_between(ledger, target.other(), slot, ledger.len(target.other())))
            }),
            Witness::CommitsAfterChange => commits(ledger).any(|commit| {
                let target = commit.operation.coordinator;
                changed_between(ledger, target, 0, commit.decided)
                    || changed_between(ledger, target.other(), 0, commit.seal)
            }),
            Witness::PromotesAfterCommit => commits(ledger).any(|commit| {
                let target = commit.operation.coordinator;
                let (then, now) = (ledger.machine(target, commit.decided), ledger.decided(target));
                then.members == now.members && then.configuration < now.configuration
            }),
            Witness::DestroysRemoved => everywhere()
                .any(|(group, node)| ledger.was_removed(group, node) && !state.replica(group, node).is_live()),
            Witness::WaitsForImport => everywhere().any(|(group, node)| ledger.is_held_back(&state.nodes, group, node)),
            Witness::Truncates => everywhere().any(|(group, node)| state.replica(group, node).log_start > 0),
        }
    }
}

fn commits(ledger: &Ledger) -> impl Iterator<Item = Commit> + '_ {
    GroupId::BOTH.into_iter().flat_map(|group| ledger.commits(group))
}

fn operations(ledger: &Ledger) -> impl Iterator<Item = Operation> + '_ {
    GroupId::BOTH.into_iter().flat_map(|group| ledger.began(group))
}

fn is_late(ledger: &Ledger) -> bool {
    GroupId::BOTH.into_iter().any(|group| {
        (0..ledger.len(group)).any(|slot| {
            matches!(ledger.entry(group, slot), Entry::Prepare(_))
                && ledger.machine(group, slot).count == ledger.machine(group, slot + 1).count
        })
    })
}

fn changed_between(ledger: &Ledger, group: GroupId, from: Slot, upto: Slot) -> bool {
    ledger.machine(group, from).configuration != ledger.machine(group, upto).configuration
}
