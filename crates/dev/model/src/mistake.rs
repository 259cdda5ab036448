//! Planted protocol bugs, each with the smallest scenario that exposes it.

use crate::check::Report;
use crate::invariants::Violation;
use crate::scenario::{BASE, MERGE, REPARTITION, Scenario};
use crate::state::Budget;
use clap::ValueEnum;

/// A deliberate protocol bug, used to test that the model detects violations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, ValueEnum)]
pub enum Mistake {
    /// The source group votes yes for a delayed prepare whose operation count is out of date.
    LatePrepareLocks,
    /// The coordinator's leader reports an unknown operation as aborted, even before applying its barrier.
    LaggingLeaderAborts,
    /// A node tombstones its source replica as soon as it learns that the merge has committed.
    BuriedAtDecision,
    /// A node tombstones its source replica before flushing the merge.
    BuriedBeforeFlush,
    /// The target's leader commits before the source replica on its node has applied the seal.
    CommitUnseen,
    /// A node tombstones its source replica after flushing the merge, without waiting for the other members.
    BuriedWhileOthersLag,
    /// A node with the tombstone of a merged group does not report the merge to the group's learners.
    LeftoversUntold,
    /// A node that was removed from the target group never destroys its source replica.
    LeaverUntold,
    /// A stalled target replica installs no snapshot, although peers have truncated the entries that the local source
    /// replica needs.
    StandsForEver,
    /// A replica counts towards the quorum of a membership change before importing the source's data.
    UnassembledCounts,
    /// A target replica imports from a source replica that has not applied the seal.
    CommitWithoutTail,
    /// An abort that is decided after the commit overrides the commit.
    AbortAfterCommit,
    /// A group changes its membership while an operation is pending.
    ChangeWhileLocked,
    /// A leader changes the membership before applying its whole log, which may contain a pending operation.
    ChangeBeforeApplied,
    /// The source group votes without checking the configuration version that the coordinator saw.
    PrepareIgnoresConfiguration,
    /// The source group acknowledges the abort of an unknown operation without logging the abort.
    AbortNotCounted,
    /// The source's leader keeps serving reads while the seal is decided but not yet applied.
    LoserAnswers,
    /// A removed source replica is destroyed before the local target replica has imported its data.
    ForgetsWhatParted,
    /// A source replica installs a snapshot from after the transfer before the local target replica has imported the
    /// data.
    SnapshotPastSeal,
    /// A source replica installs a snapshot that omits the sealed range before the local target replica has imported
    /// that range.
    SnapshotOfTaken,
    /// A merge commit does not remove the decisions for the merged group from the outbox.
    OutboxToTheDead,
}

/// The test case for a planted bug.
#[derive(Clone, Copy, Debug)]
pub struct BugCase {
    /// The planted bug.
    pub mistake: Mistake,
    /// The smallest scenario that exposes the bug.
    pub scenario: Scenario,
    /// The expected violation. `None` if the broken rule is only an optimization that avoids snapshots or waiting.
    pub expected: Option<Violation>,
}

impl BugCase {
    /// Searches for a shortest counterexample, or explores all states if no violation is expected.
    pub fn search(&self, threads: usize) -> Report {
        let exploration = self.scenario.with(Some(self.mistake));
        if self.expected.is_some() { exploration.shortest() } else { exploration.find(threads) }
    }
}

impl Mistake {
    /// Returns the test case for this bug.
    pub const fn planted(self) -> BugCase {
        let (budget, expected) = self.effect();
        let nodes = if budget.changes[0] + budget.changes[1] > 0 { 4 } else { 3 };
        BugCase { mistake: self, scenario: Scenario { name: "planted", nodes, budget, ..BASE }, expected }
    }

    const fn effect(self) -> (Budget, Option<Violation>) {
        let one_write = Budget { writes: [1, 0], ..MERGE };
        let change_target = Budget { changes: [1, 0], ..MERGE };
        let change_source = Budget { changes: [0, 1], ..MERGE };
        match self {
            Mistake::LatePrepareLocks | Mistake::AbortNotCounted => (REPARTITION, Some(Violation::OrphanedSeal)),
            Mistake::LaggingLeaderAborts => (Budget { elections: 1, ..REPARTITION }, Some(Violation::TwoOutcomes)),
            Mistake::BuriedAtDecision | Mistake::BuriedBeforeFlush => (MERGE, Some(Violation::Lost)),
            Mistake::CommitUnseen | Mistake::BuriedWhileOthersLag => (Budget { crashes: 1, ..one_write }, None),
            Mistake::LeftoversUntold => (change_source, Some(Violation::Stuck)),
            Mistake::LeaverUntold => (change_target, Some(Violation::Stuck)),
            Mistake::StandsForEver => (Budget { truncations: 2, ..MERGE }, Some(Violation::Stuck)),
            Mistake::UnassembledCounts | Mistake::ChangeWhileLocked => (change_target, Some(Violation::Lost)),
            Mistake::ChangeBeforeApplied => (change_source, Some(Violation::Lost)),
            Mistake::CommitWithoutTail => (one_write, Some(Violation::Lost)),
            Mistake::AbortAfterCommit => (REPARTITION, Some(Violation::RingGapOrOverlap)),
            Mistake::PrepareIgnoresConfiguration => (change_source, Some(Violation::Lost)),
            Mistake::LoserAnswers => (REPARTITION, Some(Violation::TwoLeadersServe)),
            Mistake::ForgetsWhatParted => (Budget { changes: [0, 1], ..REPARTITION }, Some(Violation::Lost)),
            Mistake::SnapshotPastSeal | Mistake::SnapshotOfTaken => {
                (Budget { writes: [0, 1], truncations: 2, ..REPARTITION }, Some(Violation::Lost))
            }
            Mistake::OutboxToTheDead => (Budget { merges: [2, 0], ..MERGE }, Some(Violation::Stuck)),
        }
    }
}
