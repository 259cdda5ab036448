//! The protocol bugs that can be planted in the model.

use clap::ValueEnum;

/// A deliberate protocol bug, used to test that the model detects violations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, ValueEnum)]
pub enum Mistake {
    /// The source group votes yes for a delayed prepare whose operation count is out of date.
    LatePrepareLocks,
    /// The coordinator's leader reports an unknown operation as aborted, even before applying its barrier.
    LaggingLeaderAborts,
    /// A node tombstones its source replica as soon as it learns that the merge has committed.
    TombstoneAtDecision,
    /// A node tombstones its source replica before flushing the merge.
    TombstoneBeforeFlush,
    /// The target's leader commits before the source replica on its node has applied the seal.
    CommitUnseen,
    /// A node tombstones its source replica after flushing the merge, without waiting for the other members.
    TombstoneWhileOthersLag,
    /// A node with the tombstone of a merged group does not report the merge to the group's learners.
    LearnersNotNotified,
    /// A node that was removed from the target group never destroys its source replica.
    RemovedNodeKeepsSource,
    /// A stalled target replica installs no snapshot, although peers have truncated the entries that the local source
    /// replica needs.
    PermanentStall,
    /// A replica counts towards the quorum of a membership change before importing the source's data.
    CountsBeforeImport,
    /// A target replica imports from a source replica that has not applied the seal.
    CommitWithoutTail,
    /// An abort that is decided after the commit overrides the commit.
    AbortAfterCommit,
    /// A group changes its membership while an operation is pending.
    ChangeWhilePending,
    /// A leader changes the membership before applying its whole log, which may contain a pending operation.
    ChangeBeforeApplied,
    /// The source group votes without checking the configuration version that the coordinator saw.
    PrepareIgnoresConfiguration,
    /// The source group acknowledges the abort of an unknown operation without logging the abort.
    AbortNotCounted,
    /// The source's leader keeps serving reads while the seal is decided but not yet applied.
    SealedSourceServes,
    /// A removed source replica is destroyed before the local target replica has imported its data.
    SourceDestroyedEarly,
    /// A source replica installs a snapshot from after the transfer before the local target replica has imported the
    /// data.
    SnapshotPastSeal,
    /// A source replica installs a snapshot that omits the sealed range before the local target replica has imported
    /// that range.
    SnapshotOfTaken,
    /// A merge commit does not remove the decisions for the merged group from the outbox.
    OutboxKeepsMergedGroup,
    /// A demotion does not wait until a majority of the remaining voters has imported the source's data.
    DemotesBeforeImport,
    /// A demoted member counts towards the quorum of its promotion before importing the source's data.
    PromotesBeforeImport,
    /// A demoted member installs no snapshot, although its peers have deleted the source group that it waits for.
    DemotedAwaitsSource,
}
