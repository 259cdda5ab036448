//! Deliberate protocol bugs, each switched on alone by the simulator to show that it would be caught.
//!
//! Without the cargo feature `planted` every switch is the constant `false` and costs nothing.

macro_rules! bugs {
    ($($(#[$doc:meta])* $bug:ident => $name:literal,)*) => {
        /// One deliberate bug.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Bug {
            $($(#[$doc])* $bug,)*
        }

        impl Bug {
            /// All of them.
            pub const ALL: &[Self] = &[$(Self::$bug,)*];

            /// The name that reports print.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$bug => $name,)*
                }
            }

            /// Whether it is a bug of operations of groups on the ring, which are listed last.
            #[must_use]
            pub const fn is_between_groups(self) -> bool {
                self as usize >= Self::UnalignedTakeover as usize
            }
        }
    };
}

bugs! {
    /// A promise leaves before the disk holds it.
    PromiseBeforeSync => "promise-before-sync",
    /// An acceptance is told before the disk holds it.
    AcceptBeforeSync => "accept-before-sync",
    /// The leader counts its own acceptance before its disk holds it.
    OwnVoteBeforeSync => "own-vote-before-sync",
    /// A candidate sends prepares before its own promise is on disk, and so may use a ballot twice.
    PrepareBeforeSync => "prepare-before-sync",
    /// One vote fewer than a majority decides.
    SmallerQuorum => "smaller-quorum",
    /// One promise fewer than a majority elects.
    SmallerPrepareQuorum => "smaller-prepare-quorum",
    /// The leader reads without looking at its lease.
    ReadWithoutLease => "read-without-lease",
    /// A quorum read does not wait for its heartbeat round.
    ReadWithoutRound => "read-without-round",
    /// A lease is told of as soon as the disk knows of an earlier, shorter one.
    LongerLeaseToldEarly => "longer-lease-told-early",
    /// A restarted replica does not wait out the leases it granted.
    NoRestartWait => "no-restart-wait",
    /// The restart wait uses the term of today's settings instead of the longest ever granted.
    RestartWaitOfTodaysTerm => "restart-wait-of-todays-term",
    /// The leader does not cut its lease by the drift bound.
    LeaseNotCut => "lease-not-cut-by-drift",
    /// A follower promises another ballot while its grant runs.
    GrantIgnored => "grant-ignored",
    /// The leader counts its lease from when the answer came instead of when it asked.
    LeaseFromAnswer => "lease-counted-from-the-answer",
    /// Reads start before an entry of the leader's own ballot is applied.
    NoBarrier => "no-barrier",
    /// Grants of learners count towards the lease.
    LearnerGrantCounts => "learner-grant-counts",
    /// Acknowledgements of learners count towards deciding.
    LearnerVoteCounts => "learner-vote-counts",
    /// The tombstone of a removed replica is not written.
    TombstoneForgotten => "tombstone-forgotten",
    /// Lanes are left out of snapshots.
    LanesNotInSnapshot => "lanes-not-in-the-snapshot",
    /// Lanes are not checkpointed with the applied mark.
    LanesNotCheckpointed => "lanes-not-checkpointed",
    /// The log is truncated up to what is applied instead of what is flushed.
    TruncatedTooFar => "truncated-too-far",
    /// Entries are read back from the disk beyond its decided mark, where it may hold what was accepted before.
    LogReadPastMark => "log-read-past-the-mark",
    /// After a restart the log is trusted between its decided mark and what the store had applied.
    UnsureLogKept => "unsure-log-kept",
    /// A snapshot's applied mark becomes visible before its data is complete.
    SnapshotNotAtomic => "snapshot-not-atomic",
    /// A follower takes the leader's decided mark for slots it accepted in another ballot.
    DecidedFromAnotherBallot => "decided-from-another-ballot",
    /// A candidate counts promises of an earlier ballot of its own.
    StalePromise => "stale-promise-counted",
    /// A client is answered before its command is applied (when it is decided by the leader alone).
    ReplyBeforeDecided => "reply-before-decided",
    /// A candidate chooses the value of the lowest reported ballot.
    LowestBallotChosen => "lowest-ballot-chosen",
    /// A candidate fills every undecided slot with nothing.
    AdoptsNothing => "adopts-nothing",
    /// A candidate proposes past an adopted configuration with the old set's promises (hazard 1).
    ProposesPastAdoptedConfiguration => "proposes-past-adopted-configuration",
    /// A candidate adopts a configuration that does not follow the one in force. Leaders of the release f889bf5 left such sets
    /// behind, so with this bug all leaders do.
    AdoptsStaleConfiguration => "adopts-stale-configuration",
    /// A configuration is decided by the old majority alone (hazard 2).
    OldMajorityDecidesConfiguration => "old-majority-decides-configuration",
    /// A leader proposes past an undecided configuration.
    WindowOfTwo => "window-of-two",
    /// A removed replica forgets at once (hazard 2).
    RemovedForgetsAtOnce => "removed-forgets-at-once",
    /// Replies and decided marks leave before the floor is raised (hazard 3).
    FloorNotRaised => "floor-not-raised",
    /// The read word is not withdrawn before a structural entry (hazard 12).
    WordNotWithdrawn => "word-not-withdrawn",
    /// A reader does not check the generation again after reading (hazard 12).
    GenerationNotChecked => "generation-not-checked",
    /// A reader does not look again where the data lies once it was let through (hazard 12).
    TabletsNotChecked => "tablets-not-checked",
    /// A grantor passes over grants newer than the ticket's stamp, and the old leader goes on renewing (hazard 8).
    HandOverRenewed => "hand-over-renewed",
    /// Evicting a lane does not raise the forgotten stamp (hazard 9).
    LaneEvictedSilently => "lane-evicted-silently",
    /// Two operations of one entry share a version (hazard 10).
    SharedVersion => "shared-version",
    /// Log time jumps to the leader's wall clock (hazard 11).
    LogTimeJumps => "log-time-jumps",
    /// A message for another incarnation is answered (hazard 14).
    IncarnationIgnored => "incarnation-ignored",
    /// A boot counter that fell is not refused (hazard 18).
    RollbackNotRefused => "rollback-not-refused",
    /// A rolled-back disk that was started often enough passes for a later boot (hazard 18).
    LineageNotChecked => "lineage-not-checked",
    /// A founder rebinds to a later binding (hazard 17).
    FounderRebinds => "founder-rebinds",
    /// A founder tells of its binding before it is on disk (hazard 17).
    BoundBeforeSync => "bound-before-sync",
    /// A first group is born before all founders are bound (hazard 17).
    BornBeforeAllBound => "born-before-all-bound",
    /// A client says *not applied* after a clean refusal although an earlier attempt is open (hazard 19).
    NotAppliedAfterTimeout => "not-applied-after-timeout",
    /// A hello meant for another node is answered (hazard 20).
    TargetNotChecked => "target-not-checked",
    /// Idempotency keys are not scoped by path (hazard 22).
    IdempotencyNotScoped => "idempotency-not-scoped",
    /// A lane answers a lower sequence as if it were new.
    LowerSequenceApplied => "lower-sequence-applied",
    /// An expiry entry is not checked against the key's version.
    ExpiryUnchecked => "expiry-unchecked",
    /// Time that a restarted leader has lost is counted by a member that missed its entries, behind them.
    DroppedTimeCounted => "dropped-time-counted",
    /// A value with a deadline is recalled as if it had none.
    RecalledWithoutDeadline => "recalled-without-deadline",
    /// A candidate that lags proposes without catching up first.
    CandidateSkipsCatchUp => "candidate-skips-catch-up",
    /// An acceptor that knows a later configuration promises all the same.
    StaleConfigurationPromised => "stale-configuration-promised",
    /// What a full disk takes all the same is written without a right to the reserve.
    FullDiskUnpressed => "full-disk-unpressed",
    /// A log that finds itself full with what it was given before is left to wait for room.
    FullDiskHeldUp => "full-disk-held-up",
    /// A leader vouches for what it knows decided although its lease has ended.
    VouchedWithoutLease => "vouched-without-lease",
    /// A follower counts its age from when the leader's word arrived instead of when it asked.
    FreshFromArrival => "fresh-from-arrival",
    /// A lease is told of although another replica of the node is still having its length written.
    LeaseToldUnsynced => "lease-told-unsynced",
    /// A proposal of a cover that comes twice makes two sets of one name.
    CoverNamedByProposal => "cover-named-by-proposal",
    /// A leader that adopted a change of members asks for leases, of members that may have granted one to its successor.
    LeaseOfAdopted => "lease-of-adopted",
    /// A lease that is longer than its listener grants is acknowledged all the same.
    LeaseToldUngranted => "lease-told-ungranted",
    /// A process that started anew passes for as young as its former self.
    FreshBeforeReplay => "fresh-before-replay",
    /// A removed replica is told so on the strength of what no disk holds.
    RemovalToldUnsynced => "removal-told-unsynced",
    /// A change of members is called done before a majority of the new set knows of it for good.
    ChangeDoneUntold => "change-done-untold",
    /// Who lacks a snapshot is promised to, and keeps the others from leading while it copies.
    LaggardElected => "laggard-elected",
    /// Candidates wait no longer than for quick disks and short ways.
    PatienceFixed => "patience-fixed",
    /// A leader that adopted a change of members does not ask whether its group has gone on without it, nor does it step down.
    AdoptedAsksNobody => "adopted-asks-nobody",
    /// What is due goes only while nothing else is under way: never, if clients do not pause.
    ExpiryAwaitsRest => "expiry-awaits-rest",
    /// Each round that readers ask for puts off what a leader does by the clock.
    RoundsPutOffClock => "rounds-put-off-clock",
    /// A replica takes in the state of a group that uses more than its program understands.
    TooNewTakenIn => "too-new-taken-in",
    /// What an order had come to before the store failed is not told.
    DoneLostWithError => "done-lost-with-error",
    /// A tablet's number is given out again once nobody refers to it, though what was dropped under it may still be there.
    TabletNumberReused => "tablet-number-reused",
    /// Whoever asks for a snapshot takes the place of somebody who still reads one.
    SnapshotLosesPlace => "snapshot-loses-place",
    /// A place to read a snapshot goes to whoever asks next, however long others have waited.
    SnapshotsOvertaken => "snapshots-overtaken",
    /// The log is cut behind a snapshot that somebody still fetches.
    LogCutBehindSnapshot => "log-cut-behind-snapshot",
    /// A log whose disk runs short keeps nothing for those that were away for a moment.
    ShortKeepsNothing => "short-keeps-nothing",
    /// Time without a leader does not count if that left something undecided.
    OutageNotCounted => "outage-not-counted",
    /// A set of members is proposed behind something undecided.
    SetBehindUndecided => "set-behind-undecided",
    /// A hand-over is called done before the other one leads.
    HandOverToldEarly => "hand-over-told-early",
    /// A set is proposed to full members that could take what they lack if nothing else filled their reserves.
    ReserveEstimated => "reserve-estimated",
    /// A member that is too full to be pressed does not count among those who refuse what others wait behind.
    FullestNotCounted => "fullest-not-counted",
    /// An answered beat spares a group's own heartbeats for longer than its followers wait.
    CoverSparesTooLong => "cover-spares-too-long",
    /// A leader goes on although a snapshot tells it that somebody else has decided more.
    OvertakenLeads => "overtaken-leads",
    /// A member whose disk hangs counts for the next set, since it answers.
    HungMemberCounts => "hung-member-counts",
    /// A leader counts itself for the next set, though its own disk hangs.
    HungLeaderCounts => "hung-leader-counts",
    /// An entry tells of much time behind something undecided, where it may be left over and count twice.
    TimeToldBehind => "time-told-behind",
    /// The next page of a scan in reverse is asked of whoever owns the cursor, not what lies before it.
    ReverseAsksCursorsOwner => "reverse-asks-cursors-owner",
    /// An arc around the ring's end lists both its parts whenever a scan comes to one.
    ArcListedWhole => "arc-listed-whole",
    /// A page goes on in its tablet beyond what the group serves.
    PagePassesGroupEnd => "page-passes-group-end",
    /// A leader looks at a key and notes who waits for it a moment later.
    NotedAfterLook => "noted-after-look",
    /// A write that waits is made when its turn comes, though its client is gone.
    ParkedWriteApplied => "parked-write-applied",
    /// A leader's "not yet" is the last word of a read that waits.
    UnchangedUnread => "unchanged-unread",
    /// A key that expires wakes nobody.
    ExpiryWakesNobody => "expiry-wakes-nobody",
    /// Whoever asks again goes to the end of the line.
    TicketForgotten => "ticket-forgotten",
    /// A leader that is deposed keeps those who wait.
    DeposedKeepsWaiters => "deposed-keeps-waiters",
    /// A member read joins an ask that was sent before the read arrived.
    ReadJoinsSentAsk => "read-joins-sent-ask",
    /// A member's ask confirms the leader for reads that arrived after the ask was sent.
    AskConfirmsOtherReads => "ask-confirms-other-reads",
    /// Every process numbers its asks from one, so it accepts a vouch meant for an earlier process.
    AskNumbersRepeat => "ask-numbers-repeat",
    /// A new leader vouches before its barrier is decided.
    VouchBeforeBarrier => "vouch-before-barrier",
    /// A leader vouches on the word of the asker alone, however many voters there are.
    VouchWithoutMajority => "vouch-without-majority",
    /// A learner asks, and counts towards the majority.
    LearnerAskCounts => "learner-ask-counts",
    /// A member keeps asking a leader after it has promised a higher ballot.
    AskAfterPromise => "ask-after-promise",
    /// A leader that adopted a change of members vouches on a majority of the old members.
    VouchUnderAdopted => "vouch-under-adopted",
    /// A member takes the vouched slot as decided for entries of another ballot.
    VouchDecidesOtherBallot => "vouch-decides-other-ballot",
    /// A member reads before it has applied the vouched slot.
    MemberReadUnapplied => "member-read-unapplied",
    /// A member asks although the group's feature level does not allow it.
    AskBelowLevel => "ask-below-level",
    /// A member reads a key that has moved from the key's new group, on the vouch of the old one.
    VouchServesOtherGroup => "vouch-serves-other-group",
    /// A replica that can no longer serve member reads drops the waiting ones without a reply.
    MemberReadsDropped => "member-reads-dropped",
    /// The answer to a read beat counts for every group of the cover.
    ReadBeatConfirmsAll => "read-beat-confirms-all",
    /// A read beat is answered without a check although a replica has promised another ballot since the last one.
    ReadBeatIgnoresPromise => "read-beat-ignores-promise",
    /// A group takes over from one with other members, led elsewhere.
    UnalignedTakeover => "unaligned-takeover",
    /// A Prepare is not checked against what has become of the range (hazard 4).
    VersionNotChecked => "version-not-checked",
    /// A Prepare that comes after its operation was aborted locks (hazard 23).
    LatePrepareLocks => "late-prepare-locks",
    /// A group begins, or votes yes on, an operation while another holds it.
    TwoPendingOperations => "two-pending-operations",
    /// Members change while an operation holds the group.
    ConfigurationWhileLocked => "configuration-while-locked",
    /// The loser hears of an abort that is not decided, while a commit may be.
    AbortToldBeforeDecided => "abort-told-before-decided",
    /// A gainer's versions go on from its own last one, whatever the loser had given.
    StampNotGained => "stamp-not-gained",
    /// A node that holds the tombstone of a merged group tells nobody where the group went.
    GoneUntold => "gone-untold",
    /// A later leader does not take over what an earlier one owed.
    OutboxNotInherited => "outbox-not-inherited",
    /// A leader that finds a commit decided before it tells of an abort.
    DecisionLostAtLeaderChange => "decision-lost-at-leader-change",
    /// A loser that asks hears of an abort although the commit is decided.
    AbortAfterCommit => "abort-after-commit",
    /// A merged group is buried before every member has assembled it (hazard 6).
    BuriedAtOnce => "buried-at-once",
    /// A leader that lags takes the lack of a record for an abort (hazard 7).
    NoRecordIsAbort => "no-record-is-abort",
    /// A member that has not assembled a merge counts for a change of members.
    UnassembledCounts => "unassembled-counts",
    /// Readers are let through while a split or a seal is under way (hazards 3, 12).
    WordShownWhileMoving => "word-shown-while-moving",
    /// Readers are let through while a seal is under way, and then alone.
    WordShownWhileSealing => "word-shown-while-sealing",
    /// What is said to a group that was merged away is not passed on to whoever has what it had.
    HeirUnknown => "heir-unknown",
    /// A removal waits for a neighbour to know who stays, however long that takes (hazard 23).
    RemovalWaitsForEver => "removal-waits-for-ever",
    /// A replica of the parent goes before the store holds the child (hazard 2).
    ParentForgottenUnflushed => "parent-forgotten-unflushed",
    /// The leader of a child's first ballot leads it again after a restart.
    FirstBallotLedAgain => "first-ballot-led-again",
    /// A snapshot takes the place of what machines beside have yet to be made of again after a restart.
    FetchesBeforeReplay => "fetches-before-replay",
    /// A replica that is to be born again writes a lower decided mark than its disk has.
    DecidedMarkFalls => "decided-mark-falls",
    /// A removed replica forgets its log before it has replayed after a restart what is decided of it.
    ForgottenUnreplayed => "forgotten-unreplayed",
    /// Entries come to what they did before they were corrected ([`crate::types::FeatureLevel::CORRECTED`]).
    AppliedAsBefore => "applied-as-before",
    /// The commit of a boundary's move carries all lanes of the loser, which may fit no reserve.
    CommitWithAllLanes => "commit-with-all-lanes",
    /// Nothing of a group expires while a part of it is sealed.
    SealStopsExpiry => "seal-stops-expiry",
    /// A boundary begins to move although a member of the gainer does not answer: the loser is held until it does.
    MovesWhileSilent => "moves-while-silent",
    /// A group goes on writing what it has sealed (hazard 4).
    SealIgnored => "seal-ignored",
    /// Sealed positions go on being read (hazard 4).
    SealedRead => "sealed-read",
    /// The child of a split begins without the lanes of its parent.
    LanesNotSplit => "lanes-not-split",
    /// A gainer takes over data without the lanes that wrote it.
    LanesNotGained => "lanes-not-gained",
    /// A gainer takes over what the loser beside it has, without waiting for the seal (hazard 6).
    AssembledBeforeSeal => "assembled-before-seal",
    /// A split overwrites the replica of its child that came here before it (hazard 5).
    ChildOverwritten => "child-overwritten",
    /// A member counts as assembled, lets go of the loser beside it, and marks neither on disk as decided, though a crash could
    /// take that back (hazards 2, 6). Each alone is made good by the others.
    AssembledInMemory => "assembled-in-memory",
    /// A loser's snapshot holds what the gainer has made of what was sealed.
    TakenInSnapshot => "taken-in-snapshot",
    /// A machine ends although a gainer beside it has yet to take over what it parted, and in memory alone (hazards 2, 6).
    EndedOwing => "ended-owing",
    /// A snapshot is stored before the log on disk knows whose it is.
    SnapshotBeforeCreated => "snapshot-before-created",
    /// A link update is acknowledged without being applied (hazard 16).
    LinkAcknowledgedUnread => "link-acknowledged-unread",
    /// A recovery takes an operation of which it has not heard how it ended for aborted (hazard 21).
    RecoveryPresumesAbort => "recovery-presumes-abort",
    /// A recovery goes by what one survivor knows, and asks no other.
    RecoveryAsksNobody => "recovery-asks-nobody",
    /// Whoever was condemned by a recovery is listened to when it comes back.
    CondemnedHeard => "condemned-heard",
    /// A replica that knows nobody who knows its group asks nobody but the seeds.
    SeedsAskedAlone => "seeds-asked-alone",
    /// A replica that has yet to replay how its group was born takes one member's word that it is removed.
    UnbornRetires => "unborn-retires",
    /// A recovery goes without members that nobody was told not to listen to.
    RecoversUncondemned => "recovers-uncondemned",
    /// A leader's operations keep their deadline while they stand still, which no tick then moves.
    DeadlineAtStandstill => "deadline-at-standstill",
    /// A level of the far links that is filled stays as it is, however the ring changes.
    FarLinkKept => "far-link-kept",
    /// Members that hold what was taken over go before the neighbour has heard that it was.
    LeavesUntold => "leaves-untold",
    /// They stay for the neighbour's sake though they are dead.
    DeadHoldMembers => "dead-hold-members",
    /// An order is carried out although the range is not the one that was seen.
    RangeSeenIgnored => "range-seen-ignored",
    /// A takeover is carried out although the neighbour's range is not the one that was seen.
    NeighbourSeenIgnored => "neighbour-seen-ignored",
    /// A write of a lane that is known is never taken for forgotten, though a takeover may have brought back an earlier state of it.
    KnownLaneTrusted => "known-lane-trusted",
    /// An estimate below zero is halved as a huge number when a boundary moves.
    HalvedAsHuge => "halved-as-huge",
    /// Clocks of two groups that are a moment apart count as two, so pieces of a tablet never become one again.
    OffsetsExact => "offsets-exact",
    /// A recovered group tells what it has forgotten in slots of the group that it was recovered from.
    ForgetsInOldSlots => "forgets-in-old-slots",
    /// A recovered group splits before its neighbours know it.
    RecoveredSplitsUnknown => "recovered-splits-unknown",
    /// A recovered group is merged away before its neighbours know it.
    RecoveredEndsUnknown => "recovered-ends-unknown",
    /// Deadlines of what moves are shifted as if no time had passed since the seal.
    ClockOfSeal => "clock-of-seal",
    /// A recovery takes what living groups own by a later word than the survivors'.
    ClaimsIgnored => "claims-ignored",
    /// A recovery takes members for lost that the group had done without before.
    SparedForgotten => "spared-forgotten",
    /// A recovery does not fetch what only others than the survivors know decided.
    AheadIgnored => "ahead-ignored",
    /// Whether a recovery would be taken is asked, and it begins.
    AskedIsOrdered => "asked-is-ordered",
    /// A set is proposed that needs a member which has not assembled what the group has.
    SetNeedsUnassembled => "set-needs-unassembled",
    /// A group splits before a majority has assembled what it took over.
    SplitBeforeAssembled => "split-before-assembled",
    /// What piles up behind one machine brakes all replicas of its node.
    CongestionBrakesAll => "congestion-brakes-all",
    /// A parent's snapshot waits for a child that has gone on without this node.
    LostChildAwaited => "lost-child-awaited",
    /// Nobody answers for a merged group of which no replica is left, until all have assembled it.
    MergedChildUntold => "merged-child-untold",
    /// Two left-over replicas stay for each other, if each has begun to take over from the other.
    LeftoversKeepEachOther => "leftovers-keep-each-other",
    /// A loser goes once its gainer is merged away, though the heir is in memory alone.
    MergedGainerNeedsNothing => "merged-gainer-needs-nothing",
    /// A member from birth that never had its group's state takes a snapshot from behind a split, without the child.
    BlankSkipsChild => "blank-skips-child",
    /// A member tells that it has applied a split before its disk knows that the split is decided.
    SplitToldUnsynced => "split-told-unsynced",
    /// A group forgets its oldest child before a majority has applied that split.
    ChildForgottenEarly => "child-forgotten-early",
    /// A loser's snapshot waits for a gainer beside it that the others have dismissed.
    DismissedGainerAwaited => "dismissed-gainer-awaited",
    /// A loser's snapshot waits for a gainer beside it whose group was merged away.
    MergedGainerAwaited => "merged-gainer-awaited",
    /// A loser's snapshot waits for a gainer beside it that is buried, and whose machine stays for what it owes.
    BuriedGainerAwaited => "buried-gainer-awaited",
    /// A gainer counts as spent because its former self did.
    SpentInherited => "spent-inherited",
    /// A loser is not merged while it keeps a part for a gainer that is spent.
    SpentGainerOwed => "spent-gainer-owed",
    /// After a restart a gainer that was merged away counts as one that is still to be born.
    MergedIsUnborn => "merged-is-unborn",
    /// A merge counts before it is durable, though its replay may find the loser in debt.
    EndingUnflushed => "ending-unflushed",
    /// An outcome is told only to the nodes that were known of its loser, and to those whom these name.
    LoserNotSought => "loser-not-sought",
    /// A group agrees to be merged away before a majority has applied its last split.
    MergedBeforeChild => "merged-before-child",
    /// A gainer that stood still merges its loser in memory alone, though it may have been buried meanwhile.
    LateMergeUnflushed => "late-merge-unflushed",
    /// A split counts as done only while its child is the neighbour.
    SplitJudgedByLink => "split-judged-by-link",
    /// A leader stays though its machine has applied nothing for long.
    HungMachineLeads => "hung-machine-leads",
    /// A leader stays as long as a majority answers, though it decides nothing.
    FruitlessLeads => "fruitless-leads",
    /// A leader that decides nothing stays for a member that is behind, though that comes no nearer.
    IdleLaggardAwaited => "idle-laggard-awaited",
    /// A node with as many replicas as it takes refuses a child whose birth it has missed.
    FullNodeRefusesChild => "full-node-refuses-child",
    /// Members follow a new leader that has missed a change of members which they know.
    OutdatedLeaderFollowed => "outdated-leader-followed",
    /// A set of members is proposed that the present one cannot decide, for most of that has not assembled.
    UnassembledSetDecides => "unassembled-set-decides",
    /// A leader stays while a set that it has proposed is accepted by members that have not assembled.
    UnassembledKeepsLeader => "unassembled-keeps-leader",
    /// A member that has started anew takes a leader that knows less for one that has missed a change of members.
    LaggingLeaderIgnored => "lagging-leader-ignored",
    /// A leader that cannot reach the set which it has proposed stays if disks are full.
    FullKeepsSetUndecided => "full-keeps-set-undecided",
    /// A change of members that is decided waits for ever until a majority has applied it.
    TellsForEver => "tells-for-ever",
    /// A set is proposed that needs a member whose machine has applied nothing for long.
    HungStoreCounts => "hung-store-counts",
    /// The store of a member that had nothing to apply is taken to work.
    IdleStoreCounts => "idle-store-counts",
    /// A voter that waits for a place among the readers of snapshots keeps a leader in office that decides nothing.
    WaitingKeepsLeader => "waiting-keeps-leader",
    /// A leader that is outbid stands again at once, though it has decided nothing since the last time.
    BarrenStandsAgain => "barren-stands-again",
    /// A leader whose machine hangs gives way only to a voter that it hears.
    HungLeaderNeedsHeir => "hung-leader-needs-heir",
    /// A leader stands again whenever anybody has promised a higher ballot, however often.
    EachRefusalDeposes => "each-refusal-deposes",
    /// A candidate that cannot catch up stands again at once.
    LaggardStandsOn => "laggard-stands-on",
    /// A replica does not catch up with an asker that knows of a later set.
    SuccessorUntold => "successor-untold",
    /// An order that removed the leader waits for ever until a majority has applied it.
    RetiredAwaitsForEver => "retired-awaits-for-ever",
    /// Present members that have assembled count for a set, whether or not they can write.
    PresentSetUnasked => "present-set-unasked",
    /// A leader whose own disk is full begins to move a boundary.
    FullLeaderShifts => "full-leader-shifts",
    /// A loser acknowledges an outcome only at a moment when it has applied all that is decided.
    BusyLoserSilent => "busy-loser-silent",
    /// Lanes that a commit leaves out do not count as forgotten.
    LeftOutUnforgotten => "left-out-unforgotten",
}

/// Plants a bug in a value or a condition.
pub trait OrBug: Sized {
    /// Returns `self`, the correct value. Returns `wrong()` only while the simulator has enabled `bug`.
    #[inline(always)]
    #[must_use]
    fn or_bug(self, bug: Bug, wrong: impl FnOnce() -> Self) -> Self {
        if on(bug) { wrong() } else { self }
    }
}

impl<T> OrBug for T {}

#[cfg(feature = "planted")]
mod switch {
    use super::Bug;
    use std::cell::Cell;

    thread_local! {
        static ON: Cell<Option<Bug>> = const { Cell::new(None) };
    }

    /// Switches one bug on for this thread, or all off.
    pub fn plant(bug: Option<Bug>) {
        ON.set(bug);
    }

    /// Whether this bug is on.
    #[must_use]
    pub fn on(bug: Bug) -> bool {
        ON.get() == Some(bug)
    }
}

#[cfg(feature = "planted")]
pub use switch::{on, plant};

/// Whether this bug is on: never, without the feature.
#[cfg(not(feature = "planted"))]
#[inline(always)]
#[must_use]
pub const fn on(_bug: Bug) -> bool {
    false
}
