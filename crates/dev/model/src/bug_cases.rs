//! The smallest scenario that exposes each planted bug, and the expected violation.

use crate::check::Report;
use crate::invariants::Violation;
use crate::mistake::Mistake;
use crate::scenario::{BASE, MERGE, REPARTITION, Scenario};
use crate::state::Budget;

/// The test case for a planted bug.
#[derive(Clone, Copy, Debug)]
pub struct BugCase {
    /// The planted bug.
    pub mistake: Mistake,
    /// The smallest scenario that exposes the bug.
    pub scenario: Scenario,
    /// The expected violation. `None` if the planted bug breaks only an optimization, that is, a rule that avoids
    /// snapshots or waiting.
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
        let demotes =
            matches!(self, Mistake::DemotesBeforeImport | Mistake::PromotesBeforeImport | Mistake::DemotedAwaitsSource);
        let nodes = if !demotes && budget.changes[0] + budget.changes[1] > 0 { 4 } else { 3 };
        BugCase { mistake: self, scenario: Scenario { name: "planted", nodes, budget, demotes, ..BASE }, expected }
    }

    const fn effect(self) -> (Budget, Option<Violation>) {
        let one_write = Budget { writes: [1, 0], ..MERGE };
        let change_target = Budget { changes: [1, 0], ..MERGE };
        let change_source = Budget { changes: [0, 1], ..MERGE };
        match self {
            Mistake::LatePrepareLocks | Mistake::AbortNotCounted => (REPARTITION, Some(Violation::OrphanedSeal)),
            Mistake::LaggingLeaderAborts => (Budget { elections: 1, ..REPARTITION }, Some(Violation::TwoOutcomes)),
            Mistake::TombstoneAtDecision | Mistake::TombstoneBeforeFlush => (MERGE, Some(Violation::Lost)),
            Mistake::CommitUnseen | Mistake::TombstoneWhileOthersLag => (Budget { crashes: 1, ..one_write }, None),
            Mistake::LearnersNotNotified => (change_source, Some(Violation::Stuck)),
            Mistake::RemovedNodeKeepsSource | Mistake::DemotedAwaitsSource => (change_target, Some(Violation::Stuck)),
            Mistake::PermanentStall => (Budget { truncations: 2, ..MERGE }, Some(Violation::Stuck)),
            Mistake::CountsBeforeImport | Mistake::DemotesBeforeImport | Mistake::ChangeWhilePending => {
                (change_target, Some(Violation::Lost))
            }
            Mistake::PromotesBeforeImport => (Budget { changes: [2, 0], ..MERGE }, Some(Violation::Lost)),
            Mistake::ChangeBeforeApplied => (change_source, Some(Violation::Lost)),
            Mistake::CommitWithoutTail => (one_write, Some(Violation::Lost)),
            Mistake::AbortAfterCommit => (REPARTITION, Some(Violation::RingGapOrOverlap)),
            Mistake::PrepareIgnoresConfiguration => (change_source, Some(Violation::Lost)),
            Mistake::SealedSourceServes => (REPARTITION, Some(Violation::TwoLeadersServe)),
            Mistake::SourceDestroyedEarly => (Budget { changes: [0, 1], ..REPARTITION }, Some(Violation::Lost)),
            Mistake::SnapshotPastSeal | Mistake::SnapshotOfTaken => {
                (Budget { writes: [0, 1], truncations: 2, ..REPARTITION }, Some(Violation::Lost))
            }
            Mistake::OutboxKeepsMergedGroup => (Budget { merges: [2, 0], ..MERGE }, Some(Violation::Stuck)),
        }
    }
}
