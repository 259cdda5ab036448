//! The phases and faults available to triggers, and the scripts that combine them.

use scatter_core::types::GroupId;

/// The phase of a group operation in which a trigger fires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// The operation has been requested.
    Requested,
    /// The range transfer is pending in its target group, which receives the range.
    Begun,
    /// The source group of the transfer has sealed (stopped serving) the range that moves.
    Sealed,
    /// The coordinating group's range has changed.
    RangeChanged,
    /// The coordinating group has changed its range, and has delivered all its commit or abort decisions to the other
    /// groups involved.
    Settled,
    /// The operation is pending in the target group, and different hosts lead the two groups.
    LedApart,
    /// The operation is pending in the target group, different hosts lead the two groups, and the source group has
    /// sealed (stopped serving) the range that moves.
    SealedApart,
    /// This host is the group's only voter.
    SoleVoter(GroupId, usize),
    /// This host was removed from the group and added again. Its data store has the new replica, but its durable log
    /// does not record that replica yet.
    StoredUnlogged(usize),
}

/// The fault that a trigger injects. It affects the group that coordinates the operation, unless the variant's
/// description names the neighbour (the other group in the operation).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum TriggeredFault {
    /// Crash the leader.
    CrashLeader,
    /// Crash the neighbour's leader.
    CrashOtherLeader,
    /// Crash a random follower.
    CrashFollower,
    /// Crash all hosts.
    CrashAll,
    /// Request a membership change.
    Members,
    /// Request a membership change in the neighbour.
    MembersOfOther,
    /// Request a split of the neighbour.
    SplitOther,
    /// Request a competing range transfer from one of the two groups.
    CompetingTransfer,
    /// Isolate a follower temporarily.
    IsolateFollower,
    /// Stall a follower's applier temporarily.
    StallFollower,
    /// Stall the applier of the neighbour's leader temporarily.
    StallOther,
    /// Transfer the neighbour's leadership.
    TransferOtherLeader,
    /// Duplicate the messages between groups, with a long delay.
    DuplicateMessages,
    /// Suppress store flushes temporarily, so that a crash loses all recent store writes.
    SuppressFlushes,
    /// Wipe a random host's disk.
    Wipe,
    /// Partition the two groups' leaders from each other for longer than `seal_timeout`, the time that a range transfer
    /// waits for the source group's vote.
    PartitionLeaders,
    /// Drop the neighbouring group's two-phase commit votes for longer than `seal_timeout`, so that the range transfer
    /// times out and aborts.
    DropVotes,
    /// Drop the neighbouring group's two-phase commit votes, but for less than the `seal_timeout` that would abort the
    /// range transfer.
    DropVotesBriefly,
    /// Shrink the neighbouring group to one voter, on the host that leads the coordinating group.
    ShrinkOther,
    /// Wipe the leader's disk.
    WipeLeader,
    /// Stall a follower's applier, and transfer leadership to that follower once the range has changed.
    StallNextLeader,
    /// Transfer leadership to this host.
    TransferLeaderTo(usize),
    /// Merge the source group of a repartition, with its remaining range, into its other neighbour. Then crash all
    /// hosts.
    MergeSource,
    /// Remove a follower with a slow disk, add it again, and crash it.
    RemoveAndAdd,
    /// Isolate a follower briefly, then make it the only voter.
    ShrinkToLagging,
    /// Crash a follower, then make it the only voter.
    ShrinkToCrashed,
    /// Make this host the only voter.
    ShrinkTo(usize),
    /// Wipe the disks of all past and present members except this host.
    WipeOthers(usize),
    /// Remove a host from the parent group and make it the child's only voter.
    KeepOnlyChild,
    /// Crash this host.
    Crash(usize),
    /// Crash this host, restart it with a stalled applier, and crash it again.
    CrashTwice(usize),
    /// After a split, move part of the child group's range back to the parent. Then crash all hosts while only one
    /// follower has flushed the move.
    TakeBack,
    /// Restart all hosts and stall every applier except this host's. Then wipe this host's disk.
    RestartAllThenWipe(usize),
    /// Wipe this host's disk.
    LoseDisk(usize),
    /// Destroy the group's majority permanently.
    LoseMajority,
    /// Destroy the neighbour's majority permanently.
    LoseOtherMajority,
}

impl TriggeredFault {
    pub(super) const ANY: &[Self] = &[
        Self::CrashLeader,
        Self::CrashOtherLeader,
        Self::CrashFollower,
        Self::CrashAll,
        Self::Members,
        Self::MembersOfOther,
        Self::SplitOther,
        Self::CompetingTransfer,
        Self::IsolateFollower,
        Self::StallFollower,
        Self::TransferOtherLeader,
        Self::DuplicateMessages,
        Self::Wipe,
    ];
}

/// A group operation and the faults to inject during it.
pub(super) struct Script {
    pub(super) kind: OperationKind,
    pub(super) faults: &'static [(Phase, TriggeredFault)],
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OperationKind {
    Split,
    Merge,
    Repartition,
    AnyTransfer,
}

/// Fault combinations that target known races between the steps of an operation.
pub(super) const SCRIPTS: &[Script] = {
    use OperationKind::*;
    use Phase::*;
    use TriggeredFault::*;
    &[
        // A range transfer is aborted, and then a duplicate of its two-phase commit `Prepare` message arrives.
        Script { kind: Repartition, faults: &[(Requested, DuplicateMessages), (Begun, TransferOtherLeader)] },
        Script {
            kind: AnyTransfer,
            faults: &[(Requested, DuplicateMessages), (Begun, CrashLeader), (LedApart, DropVotes)],
        },
        // Two operations compete for the same group.
        Script { kind: AnyTransfer, faults: &[(Begun, CompetingTransfer)] },
        Script { kind: AnyTransfer, faults: &[(Sealed, CompetingTransfer), (Sealed, CrashLeader)] },
        Script { kind: AnyTransfer, faults: &[(Begun, SplitOther), (Begun, CrashLeader)] },
        // A membership change is requested while an operation is pending.
        Script { kind: AnyTransfer, faults: &[(Sealed, MembersOfOther), (Sealed, CrashLeader)] },
        Script { kind: AnyTransfer, faults: &[(Begun, Members), (Begun, CrashLeader)] },
        Script {
            kind: Merge,
            faults: &[
                (Begun, CrashLeader),
                (LedApart, DropVotesBriefly),
                (SealedApart, ShrinkOther),
                (RangeChanged, WipeLeader),
            ],
        },
        // The source group's vote times out.
        Script { kind: AnyTransfer, faults: &[(Begun, CrashLeader), (LedApart, PartitionLeaders)] },
        // The next leader's state machine lags.
        Script { kind: AnyTransfer, faults: &[(Requested, StallNextLeader)] },
        Script { kind: AnyTransfer, faults: &[(Begun, StallFollower), (Sealed, CrashLeader)] },
        Script { kind: AnyTransfer, faults: &[(Begun, StallFollower), (RangeChanged, CrashLeader)] },
        // The members that have the moved data leave before the lagging members have imported it.
        Script { kind: AnyTransfer, faults: &[(Begun, ShrinkToLagging)] },
        Script { kind: AnyTransfer, faults: &[(Sealed, ShrinkToLagging)] },
        Script { kind: AnyTransfer, faults: &[(RangeChanged, ShrinkToCrashed)] },
        // The imported data is not flushed yet.
        Script { kind: AnyTransfer, faults: &[(Settled, CrashAll)] },
        Script { kind: Repartition, faults: &[(RangeChanged, MergeSource)] },
        Script { kind: Repartition, faults: &[(Requested, SuppressFlushes), (RangeChanged, MergeSource)] },
        // The leaders of the source and target groups run on different hosts. The source group's leader keeps receiving
        // requests for the range that its group gave up.
        Script { kind: Repartition, faults: &[(Begun, CrashLeader), (SealedApart, StallOther)] },
        Script { kind: AnyTransfer, faults: &[(Begun, CrashLeader), (SealedApart, StallOther)] },
        // The membership changes right after a split, or a replica returns with a new incarnation.
        Script { kind: Split, faults: &[(RangeChanged, RemoveAndAdd)] },
        Script { kind: Split, faults: &[(RangeChanged, ShrinkToCrashed)] },
        Script { kind: Split, faults: &[(Requested, ShrinkToLagging)] },
        Script { kind: Split, faults: &[(RangeChanged, KeepOnlyChild)] },
        Script { kind: Split, faults: &[(Requested, SuppressFlushes), (RangeChanged, KeepOnlyChild)] },
        // After a restart, a snapshot is available before the members have replayed their own logs.
        Script { kind: Split, faults: &[(Requested, SuppressFlushes), (RangeChanged, TakeBack)] },
        // The child's first leader crashes right after the split.
        Script { kind: Split, faults: &[(RangeChanged, CrashLeader), (RangeChanged, CrashLeader)] },
        Script { kind: Split, faults: &[(RangeChanged, CrashAll)] },
    ]
};

/// Scripts that destroy a majority in the middle of an operation.
pub(super) const DISASTERS: &[Script] = {
    use OperationKind::*;
    use Phase::*;
    use TriggeredFault::*;
    &[
        Script { kind: AnyTransfer, faults: &[(Begun, LoseMajority)] },
        Script { kind: AnyTransfer, faults: &[(Sealed, LoseMajority)] },
        Script { kind: AnyTransfer, faults: &[(Sealed, LoseOtherMajority)] },
        // The target group knows that the range transfer is committed, but the source group does not.
        Script { kind: Repartition, faults: &[(RangeChanged, LoseMajority)] },
        Script { kind: Repartition, faults: &[(Begun, StallFollower), (RangeChanged, LoseMajority)] },
        Script { kind: Merge, faults: &[(RangeChanged, LoseMajority)] },
        Script { kind: AnyTransfer, faults: &[(Settled, LoseMajority)] },
        Script { kind: Split, faults: &[(RangeChanged, LoseMajority)] },
        Script { kind: Split, faults: &[(Requested, LoseMajority)] },
    ]
};
