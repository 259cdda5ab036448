//! Scripted scenarios, which run after the random faults have ended.
//!
//! Each scenario sets up one rare situation and checks that the groups handle it in time. A scenario is skipped if its
//! setup does not succeed. In a merge or repartition, the *target* group takes over a key range from the *source*
//! group.

mod ballot_relay;
mod duplicate_write;
mod expiry;
mod full_disk;
mod hung_member;
mod late_transfer;
mod leftover_replica;
mod lock_queue;
mod lost_heartbeat_set;
mod member_reads;
mod missed_operations;
mod outdated_request;
mod setup;
mod size_estimate;
mod slow_replay;
mod snapshot_queue;
mod stuck_leader;
mod trio;
mod undelivered_decision;

use crate::history::Time;
use crate::invariants::{CheckResult, require, voters};
use crate::member_reads::Reads;
use crate::plan::{MILLISECOND, Plan, Profile, SECOND};
use crate::random::Random;
use crate::workload::key_of;
use crate::world::World;
use bytes::Bytes;
use scatter_core::group::GroupState;
use scatter_core::ops::Pending;
use scatter_core::ops::admin::{Order, Side};
use scatter_core::ring::Position;
use scatter_core::types::{GroupId, NodeId};

/// The salt of the first random stream that selects a scenario.
const SALT: u64 = 0x7e1a_1000;

/// The salt of the random stream that selects a profile's default scenario.
const DEFAULT_SALT: u64 = 0x7e1a_2000;

/// The salt of the random stream that selects scenarios with their own groups and keys.
const STAGED_SALT: u64 = 0x7e1a_3000;

/// The salt of the random stream that selects member read scenarios.
const READS_SALT: u64 = 0x7e1a_4000;

/// The duration of each phase of continuous load.
const LOAD_DURATION: Time = 8 * SECOND;

/// The time within which a group with an up-to-date majority must elect a leader and serve clients.
const PROGRESS_TIMEOUT: Time = 45 * SECOND;

/// The maximum time to wait for a group to truncate its log past an absent member.
const TRUNCATION_TIMEOUT: Time = 20 * SECOND;

/// The number of times that a group is split and merged again.
const SPLIT_MERGE_CYCLES: usize = 16;

/// A scripted scenario.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scenario {
    /// Keys expire under continuous load.
    ExpiryUnderLoad,
    /// A member goes down during a repartition, so the source stays sealed for a long time.
    MemberDownDuringTransfer,
    /// A repartition is requested while a member is down.
    MemberDownBeforeTransfer,
    /// A group is repeatedly split and merged again.
    RepeatedSplitAndMerge,
    /// All hosts restart while one member needs a snapshot, never gets it, and keeps restarting.
    LaggingCandidate,
    /// Many replicas request a snapshot from one host under continuous load.
    SnapshotQueue,
    /// All hosts are isolated for a long time while entries are undecided.
    Outage,
    /// An admin operation carries an outdated range version.
    OutdatedRequest,
    /// A group is recovered from a sole survivor that has missed its latest entries.
    OutdatedSurvivor,
    /// Two groups need a member with a full disk, whose log reserve suffices for only one of them.
    SharedReserve,
    /// Disks fill up unevenly while a value larger than the log reserve is being replicated.
    TooLarge,
    /// A child group shrinks and is repartitioned before its size has been counted.
    Uncounted,
    /// All hosts are isolated for a long time in the middle of a range transfer.
    LongSeal,
    /// After a long idle period, a member misses its peers' restart and a write with a time-to-live.
    DroppedTime,
    /// A heartbeat set ends and cannot be replaced, while the heartbeat interval is long.
    LostHeartbeatSet,
    /// Both groups of a range transfer lose their majority, and the target is recovered long before the source.
    HalfRecovered,
    /// A recovered group makes more range transfers than it keeps records of.
    TransfersAfterRecovery,
    /// A merge restores an old state of an evicted lane, and then a duplicate write in that lane arrives.
    LateDuplicate,
    /// A member of idle groups restarts and replays its log slowly, and the leader does not notice the restart.
    SlowReplay,
    /// A requested configuration depends on a member whose log hangs.
    HungLog,
    /// A requested configuration depends on a member that has not applied a split.
    HungStore,
    /// A split is requested for a range that only the leader has imported.
    EarlySplit,
    /// A group needs a member whose host has a large backlog for another state machine.
    Congested,
    /// A member has missed a split, and the child has moved to an unreachable host.
    LostChild,
    /// A member has missed that two groups merged each other's child, and the other original members are gone.
    CrossedChildren,
    /// A removed member has two replicas, each of which knows only that it began to merge the other.
    Leftovers,
    /// A group's only member crashes with two consecutive range transfers unflushed.
    TwoUnflushedTransfers,
    /// A member has missed the creation of a child and of a grandchild, and gets no snapshot of the grandchild.
    Grandchild,
    /// A member sees only the Begin entries of two range transfers, and is removed from one of the groups.
    StaleBegin,
    /// A member misses a repartition, its own removal from the target, and a merge that ends the target.
    MergedTarget,
    /// A source is merged while one member retains data for an earlier target that no longer exists. That member then
    /// crashes.
    MergeRetainingSource,
    /// A member restarts and learns the outcome of a repartition only after a merge has ended the target.
    LateResolve,
    /// A member is removed from a group that retains data for a third group, and is then added again.
    RemoveRetainingSource,
    /// A source moves to unknown hosts before its acknowledgement of a decision reaches the target.
    UnreachableSource,
    /// A merge would end a parent group while only the leader has created its child.
    EarlyMerge,
    /// A leader's store hangs, possibly during a membership change.
    HungLeader,
    /// A leader applies its split only after the child has been merged into another group.
    LateSplit,
    /// A removed member's tombstoned replica applies a merge before its state machine is destroyed.
    TombstonedTarget,
    /// A leader loses its link to a new member that its proposed configuration needs.
    UnreachableNewMajority,
    /// A source is merged on a host that has an empty replica of its former target. The host then crashes.
    EmptyTarget,
    /// A member at its replica limit misses a split and receives no messages from the parent.
    FullMember,
    /// Removed members miss their removal and elect a leader. The new voter receives messages only from them.
    UnawareFormerMembers,
    /// The replacement of a dead member is requested while another member has not applied a split.
    HungOldMajority,
    /// A former leader returns with more decided entries than the new leader, whose other follower's disk hangs.
    LaggingLeader,
    /// A membership change would leave only a member whose store has hung for a long time.
    ShrinkToHung,
    /// A member's store hangs just as a configuration that needs it is decided. The operator then replaces the member.
    HungAtDecision,
    /// The store of a sole voter hangs just as its replacement is decided.
    HungSoleVoter,
    /// A member's store hangs just as it becomes the sole voter.
    HungSuccessor,
    /// A leader's only reachable follower needs snapshots of several groups and receives none.
    EndlessQueue,
    /// A leader's store hangs, and no reachable voter has applied more than the leader.
    HungWithoutTransferee,
    /// An empty learner is connected both to the new leader and to removed members that hold their own elections.
    BallotRelay,
    /// A leader's only reachable follower gets no snapshot and relays the ballots of removed members.
    RelayToStuckLeader,
    /// Election timeouts are long, and the first candidate cannot catch up.
    StuckCandidate,
    /// A group splits repeatedly while only its leader applies the splits.
    ManyChildren,
    /// A membership change is requested while one member has not applied a split and another cannot write its log.
    TwoImpairedVoters,
    /// A repartition is requested while the target's leader has a full disk.
    FullTarget,
    /// A source must acknowledge a decision while its store is always one entry behind.
    BusySource,
    /// A repartition's commit entry cannot hold all lanes, and then a duplicate write in the oldest lane arrives.
    LeftOutLane,
    /// All scans finish, and then several clients queue for a lock across a leader failure.
    LockQueue,
    /// A deposed leader exchanges only ReadIndex messages with the members that have elected its successor.
    ReadAfterPromise,
    /// A leader and a learner are partitioned from the other voters, and the learner receives reads.
    ReadAtLearner,
    /// Removed members miss their removal, elect a leader and receive reads, while the new voter decides writes.
    ReadAtFormerMembers,
    /// A leader and one follower are partitioned from the other three voters, and the follower receives reads.
    ReadInMinority,
    /// A member receives reads while its new leader cannot decide the barrier entry.
    ReadBeforeBarrier,
    /// A read waits at a member that has not applied a split, while the child has already written the key.
    ReadAcrossSplit,
    /// One group in a heartbeat set changes its leader while another group serves reads.
    PromiseBetweenRounds,
    /// A node has only a leftover replica of a merged group, and a voter of the merge target is down.
    OnlyLeftover,
}

/// Selects the plan's scenario, if any, and adjusts the settings that it depends on.
pub(crate) fn draw(plan: &mut Plan) {
    let mut random = Random::new(plan.seed ^ SALT);
    plan.scenario = match plan.profile {
        Profile::Busy if plan.groups > 1 => Some(*random.pick(&[
            Scenario::ExpiryUnderLoad,
            Scenario::MemberDownDuringTransfer,
            Scenario::MemberDownBeforeTransfer,
            Scenario::RepeatedSplitAndMerge,
        ])),
        Profile::Busy => Some(Scenario::ExpiryUnderLoad),
        Profile::Snapshots if random.permille(300) => Some(Scenario::LaggingCandidate),
        _ => None,
    };
    plan.scenario =
        plan.scenario.or_else(|| draw_default(plan)).or_else(|| draw_staged(plan)).or_else(|| draw_reads(plan));
    let may_miss =
        !matches!(plan.profile, Profile::Birth | Profile::Disaster | Profile::Churn) && plan.policies.is_none();
    plan.keeps_one_down = may_miss && !plan.bootstrap && random.permille(200);
    if plan.scenario == Some(Scenario::LaggingCandidate) {
        plan.config.log_retain_slots = random.spread(1, 16);
    }
    if plan.scenario == Some(Scenario::LeftOutLane) {
        plan.config.entry_bytes = plan.config.entry_bytes.min(duplicate_write::MAX_ENTRY_BYTES);
    }
}

fn draw_default(plan: &Plan) -> Option<Scenario> {
    let mut random = Random::new(plan.seed ^ DEFAULT_SALT);
    let scenario = match plan.profile {
        Profile::Snapshots => Scenario::SnapshotQueue,
        Profile::Partitions => Scenario::Outage,
        Profile::Ring => Scenario::OutdatedRequest,
        Profile::Disaster => Scenario::OutdatedSurvivor,
        _ => return None,
    };
    (plan.policies.is_none() && random.permille(300)).then_some(scenario)
}

fn draw_reads(plan: &Plan) -> Option<Scenario> {
    let mut random = Random::new(plan.seed ^ READS_SALT);
    let fits = plan.profile == Profile::Ring && plan.policies.is_none() && plan.reads == Reads::AtVoters;
    let scenarios = [
        Scenario::ReadAfterPromise,
        Scenario::ReadAtLearner,
        Scenario::ReadAtFormerMembers,
        Scenario::ReadInMinority,
        Scenario::ReadBeforeBarrier,
        Scenario::ReadAcrossSplit,
        Scenario::PromiseBetweenRounds,
    ];
    (fits && random.permille(600)).then(|| *random.pick(&scenarios))
}

fn draw_staged(plan: &Plan) -> Option<Scenario> {
    let mut random = Random::new(plan.seed ^ STAGED_SALT);
    let scenarios: &[Scenario] = match plan.profile {
        Profile::Crashes => &[Scenario::SlowReplay],
        Profile::Disks => &[Scenario::SharedReserve, Scenario::TooLarge, Scenario::Uncounted],
        Profile::Partitions if plan.max_lanes <= duplicate_write::MAX_LANES => &[Scenario::LateDuplicate],
        Profile::Partitions => &[Scenario::LongSeal, Scenario::LostHeartbeatSet],
        Profile::Disaster => &[Scenario::HalfRecovered, Scenario::TransfersAfterRecovery],
        Profile::HandOver if plan.policies.is_none() => {
            &[Scenario::HungLog, Scenario::HungStore, Scenario::EarlySplit, Scenario::Congested]
        }
        Profile::Membership if plan.policies.is_none() => {
            &[Scenario::LostChild, Scenario::CrossedChildren, Scenario::Leftovers, Scenario::TwoUnflushedTransfers]
        }
        _ => return None,
    };
    let scenario = random.permille(500).then(|| *random.pick(scenarios));
    let extra: &[Scenario] = match plan.profile {
        Profile::Membership => &[Scenario::Grandchild, Scenario::StaleBegin, Scenario::MergedTarget],
        Profile::HandOver => &[Scenario::ManyChildren, Scenario::TwoImpairedVoters, Scenario::BusySource],
        Profile::Partitions if plan.policies.is_none() => {
            let extra = [Scenario::DroppedTime, Scenario::LeftOutLane];
            return scenario.or_else(|| random.permille(500).then(|| *random.pick(&extra)));
        }
        Profile::Disks if plan.policies.is_none() => {
            return scenario.or_else(|| random.permille(200).then_some(Scenario::FullTarget));
        }
        _ => return scenario,
    };
    let scenario = scenario.or_else(|| random.permille(500).then(|| *random.pick(extra)));
    let last: &[Scenario] = match plan.profile {
        Profile::Membership => &[
            Scenario::MergeRetainingSource,
            Scenario::LateResolve,
            Scenario::RemoveRetainingSource,
            Scenario::UnreachableSource,
            Scenario::TombstonedTarget,
            Scenario::EmptyTarget,
            Scenario::FullMember,
        ],
        _ => &[
            Scenario::EarlyMerge,
            Scenario::HungLeader,
            Scenario::LateSplit,
            Scenario::UnreachableNewMajority,
            Scenario::UnawareFormerMembers,
            Scenario::HungOldMajority,
            Scenario::LaggingLeader,
            Scenario::ShrinkToHung,
            Scenario::HungAtDecision,
            Scenario::HungSoleVoter,
            Scenario::HungSuccessor,
            Scenario::EndlessQueue,
            Scenario::HungWithoutTransferee,
            Scenario::BallotRelay,
            Scenario::RelayToStuckLeader,
            Scenario::StuckCandidate,
        ],
    };
    scenario.or_else(|| random.permille(700).then(|| *random.pick(last)))
}

impl World {
    /// Runs the plan's scenario, if it has one.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub(crate) fn run_scenario(&mut self) -> CheckResult {
        match self.plan.scenario {
            None => Ok(()),
            Some(Scenario::ExpiryUnderLoad) => self.expire_under_load(),
            Some(Scenario::MemberDownDuringTransfer) => self.keep_source_sealed(),
            Some(Scenario::MemberDownBeforeTransfer) => self.transfer_with_member_down(),
            Some(Scenario::RepeatedSplitAndMerge) => self.split_and_merge_repeatedly(),
            Some(Scenario::LaggingCandidate) => self.elect_despite_lagging_member(),
            Some(Scenario::SnapshotQueue) => self.serve_many_snapshots(),
            Some(Scenario::Outage) => self.expire_during_outage(),
            Some(Scenario::OutdatedRequest) => self.send_outdated_request(),
            Some(Scenario::OutdatedSurvivor) => self.recover_outdated(),
            Some(Scenario::SharedReserve) => self.share_a_reserve(),
            Some(Scenario::TooLarge) => self.delete_after_oversized_put(),
            Some(Scenario::Uncounted) => self.move_uncounted(),
            Some(Scenario::LongSeal) => self.expire_while_sealed(),
            Some(Scenario::DroppedTime) => self.with_trio(Self::miss_a_restart),
            Some(Scenario::LostHeartbeatSet) => self.lose_heartbeat_sets(),
            Some(Scenario::HalfRecovered) => self.recover_target_first(),
            Some(Scenario::LateDuplicate) => self.duplicate_after_merge(),
            Some(Scenario::SlowReplay) => self.replay_slowly(),
            Some(Scenario::TransfersAfterRecovery) => self.transfer_after_recovery(),
            Some(Scenario::HungLog) => self.with_trio(Self::change_with_hung_log),
            Some(Scenario::HungStore) => self.with_trio(Self::change_with_hung_store),
            Some(Scenario::EarlySplit) => self.with_trio(Self::split_before_import),
            Some(Scenario::Congested) => self.with_trio(Self::write_on_congested_host),
            Some(Scenario::LostChild) => self.with_short_logs(Self::miss_a_child),
            Some(Scenario::CrossedChildren) => self.with_short_logs(Self::miss_crossed_children),
            Some(Scenario::Grandchild) => self.with_short_logs(Self::miss_a_grandchild),
            Some(Scenario::LockQueue) => self.finish_scans().and_then(|()| self.with_trio(Self::queue_for_a_lock)),
            Some(Scenario::StaleBegin) => self.with_short_logs(Self::miss_abort_and_repartition),
            Some(Scenario::MergedTarget) => self.with_short_logs(Self::miss_repartition_and_merge),
            Some(Scenario::MergeRetainingSource) => self.with_trio(Self::merge_retaining_source),
            Some(Scenario::LateResolve) => self.with_trio(Self::resolve_after_target_is_merged),
            Some(Scenario::RemoveRetainingSource) => self.with_short_logs(Self::remove_retaining_source),
            Some(Scenario::UnreachableSource) => self.with_trio(Self::deliver_to_moved_source),
            Some(Scenario::EarlyMerge) => self.with_trio(Self::merge_a_parent),
            Some(Scenario::HungLeader) => self.with_trio(Self::lead_with_hung_store),
            Some(Scenario::LateSplit) => self.with_trio(Self::apply_a_split_late),
            Some(Scenario::TombstonedTarget) => self.with_trio(Self::merge_into_tombstoned_target),
            Some(Scenario::UnreachableNewMajority) => self.with_trio(Self::propose_out_of_reach),
            Some(Scenario::EmptyTarget) => self.with_trio(Self::merge_with_empty_target),
            Some(Scenario::FullMember) => self.with_trio(Self::miss_a_child_while_full),
            Some(Scenario::UnawareFormerMembers) => self.with_trio(Self::lead_despite_former_members),
            Some(Scenario::HungOldMajority) => self.with_trio(Self::replace_with_hung_store),
            Some(Scenario::LaggingLeader) => self.with_trio(Self::return_to_a_lagging_leader),
            Some(Scenario::ShrinkToHung) => self.with_trio(Self::shrink_to_hung_store),
            Some(Scenario::HungAtDecision) => self.with_trio(Self::hang_at_decision),
            Some(Scenario::HungSoleVoter) => self.with_trio(Self::succeed_a_hung_voter),
            Some(Scenario::HungSuccessor) => self.with_trio(Self::hang_as_the_leader_leaves),
            Some(Scenario::StuckCandidate) => self.with_trio(Self::campaign_without_catching_up),
            Some(Scenario::BallotRelay) => self.with_trio(Self::relay_ballots),
            Some(Scenario::RelayToStuckLeader) => self.with_short_logs(Self::relay_to_stuck_leader),
            Some(Scenario::HungWithoutTransferee) => self.with_trio(Self::hang_without_transferee),
            Some(Scenario::EndlessQueue) => self.with_short_logs(Self::block_follower_snapshots),
            Some(Scenario::ManyChildren) => self.with_trio(Self::split_repeatedly),
            Some(Scenario::TwoImpairedVoters) => self.with_trio(Self::change_with_two_impaired),
            Some(Scenario::FullTarget) => self.with_trio(Self::repartition_with_full_leader),
            Some(Scenario::BusySource) => self.with_trio(Self::deliver_to_busy_source),
            Some(Scenario::LeftOutLane) => self.with_trio(Self::duplicate_after_full_commit),
            Some(Scenario::ReadAfterPromise) => self.with_trio(Self::read_after_promise),
            Some(Scenario::ReadAtLearner) => self.with_trio(Self::read_at_learner),
            Some(Scenario::ReadAtFormerMembers) => self.with_trio(Self::read_at_former_members),
            Some(Scenario::ReadInMinority) => self.with_trio(Self::read_in_minority),
            Some(Scenario::ReadBeforeBarrier) => self.with_trio(Self::read_before_barrier),
            Some(Scenario::ReadAcrossSplit) => self.with_trio(Self::read_across_split),
            Some(Scenario::PromiseBetweenRounds) => self.with_trio(Self::promise_between_rounds),
            Some(Scenario::OnlyLeftover) => self.with_trio(Self::return_with_a_leftover),
            Some(Scenario::Leftovers) => self.with_trio(Self::miss_both_outcomes),
            Some(Scenario::TwoUnflushedTransfers) => self.with_trio(Self::crash_after_two_transfers),
        }
    }

    /// I41: keys expire on time under continuous load, first with reads and writes and then with reads only.
    fn expire_under_load(&mut self) -> CheckResult {
        self.workload.continuous = true;
        for only_reads in [false, true] {
            // Every applied entry makes the leader check for expired keys. Without writes, only its timer does.
            self.workload.only_reads = only_reads;
            let end = self.now + LOAD_DURATION;
            while self.now < end {
                self.run_until(self.now + SECOND / 4)?;
                self.check_expired()?;
            }
        }
        (self.workload.continuous, self.workload.only_reads) = (false, false);
        Ok(())
    }

    fn check_expired(&mut self) -> CheckResult {
        for (key, version) in self.workload.take_due(self.now) {
            let (key, position) = (key_of(key), key_of(key).position());
            // Keys in a sealed range do not expire until the transfer is decided.
            let Some(group) = self.server_of(&position) else { continue };
            let Some(host) = (0..self.hosts.len()).rfind(|host| self.leads(*host, group)) else { continue };
            let Some(process) = &self.hosts[host].process else { continue };
            let found = process.applier.read(group, &key).ok().flatten();
            require(41, found.is_none_or(|found| found.version != version), || {
                format!("{key:?} of group {group}, version {version}, should have expired long ago")
            })?;
        }
        Ok(())
    }

    /// Returns the group that owns `position` and has not sealed it.
    pub(crate) fn server_of(&self, position: &Position) -> Option<GroupId> {
        let serves = |state: &&GroupState| {
            let sealed = state.pending.as_ref().and_then(Pending::sealed);
            state.range.contains(position) && !sealed.is_some_and(|sealed| sealed.contains(position))
        };
        let groups = self.groups();
        let mut states = groups.iter().filter_map(|group| self.observer.newest(*group));
        states.find(serves).map(|state| state.group)
    }

    /// Keeps a source sealed by powering off a member of the target. The source is unsealed only after every member of
    /// the target has the moved data.
    fn keep_source_sealed(&mut self) -> CheckResult {
        let Some((target, source, side)) = self.neighbours() else { return self.expire_under_load() };
        self.request_transfer_from(target, side, false)?;
        let end = self.now + 5 * SECOND;
        while self.now < end && !self.is_sealed(source) {
            self.run_until(self.now + MILLISECOND / 10)?;
        }
        let Some(host) = self.expendable_follower(target).filter(|_| self.is_sealed(source)) else {
            return self.expire_under_load();
        };
        self.power_off(host);
        if Random::new(self.plan.seed ^ DEFAULT_SALT).permille(500) {
            self.remove_member_while_sealed(target, source, host)?;
        } else {
            self.expire_under_load()?;
        }
        self.power_on(host)
    }

    /// I42: a source does not stay sealed for a member of the target that was down before the repartition began.
    fn transfer_with_member_down(&mut self) -> CheckResult {
        let Some((target, source, side)) = self.neighbours() else { return Ok(()) };
        let Some(host) = self.expendable_follower(target) else { return Ok(()) };
        self.power_off(host);
        let timeout = u64::try_from(self.plan.config.election_max.as_nanos()).unwrap_or(SECOND);
        self.run_until(self.now + 4 * timeout)?;
        if self.is_sealed(source) {
            // A transfer that began before the failure could be detected may wait for the member.
            return self.power_on(host);
        }
        self.request_transfer_from(target, side, false)?;
        // Even if a vote times out, the seal must be released within this time.
        let seal = u64::try_from(self.plan.config.seal_patience.as_nanos()).unwrap_or(SECOND);
        self.run_until(self.now + 2 * seal + 5 * SECOND)?;
        require(42, !self.is_sealed(source), || {
            format!("group {source} stays sealed for a member of group {target} that was already down")
        })?;
        self.power_on(host)
    }

    /// I43: repeated splits and merges do not fragment a group's data into ever more tablet pieces.
    fn split_and_merge_repeatedly(&mut self) -> CheckResult {
        let Some(group) = self.groups().first().copied() else { return Ok(()) };
        let pieces = |world: &Self| {
            let host = world.hosts.iter().rev().filter_map(|host| host.process.as_ref());
            host.filter_map(|process| process.applier.tablets(group)).map(|tablets| tablets.0.len()).max().unwrap_or(0)
        };
        let before = pieces(self);
        for _ in 0..SPLIT_MERGE_CYCLES {
            let Some(range) = self.observer.newest(group).map(|state| state.range.clone()) else { return Ok(()) };
            let mut drawn = (0..100).map(|_| Position(Bytes::copy_from_slice(&self.random.next().to_be_bytes()[..4])));
            let Some(at) = drawn.find(|at| *at != range.start && range.contains(at)) else { return Ok(()) };
            self.request_operation(group, Order::Split { at })?;
            self.await_settled()?;
            self.request_operation(group, Order::TakeOver { from: Side::Successor, boundary: None })?;
            self.await_settled()?;
        }
        let after = pieces(self);
        require(43, after <= before + SPLIT_MERGE_CYCLES / 3, || {
            format!("group {group} fragmented from {before} to {after} pieces, although its range is unchanged")
        })
    }

    /// Pauses the clients and waits up to 5 s for all group operations to finish.
    pub(crate) fn await_settled(&mut self) -> CheckResult {
        let end = self.now + 5 * SECOND;
        self.workload.paused_until = end;
        self.run_until(self.now + SECOND / 2)?;
        while self.now < end && !self.is_settled() {
            self.run_until(self.now + SECOND / 10)?;
        }
        Ok(())
    }

    /// I20: a group with an up-to-date majority elects a leader, even if a lagging member keeps campaigning.
    fn elect_despite_lagging_member(&mut self) -> CheckResult {
        let mut groups = self.groups();
        groups.retain(|group| self.observer.configuration(*group).is_some_and(|known| voters(known).len() > 2));
        let Some(group) = groups.first().copied() else { return Ok(()) };
        let Some(host) = self.expendable_follower(group) else { return Ok(()) };
        self.power_off(host);
        let end = self.now + TRUNCATION_TIMEOUT;
        while self.now < end && !self.has_truncated_past(group, host) {
            self.run_until(self.now + SECOND / 2)?;
        }
        if !self.has_truncated_past(group, host) {
            return self.power_on(host);
        }
        self.nemesis.drop_snapshots_to = Some(host);
        self.power_on(host)?;
        self.run_until(self.now + SECOND)?;
        let others = (0..self.hosts.len()).filter(|other| *other != host);
        others.clone().for_each(|other| self.crash(other));
        others.clone().try_for_each(|other| self.start(other))?;
        self.workload.reset_progress();
        let end = self.now + PROGRESS_TIMEOUT;
        while !self.has_progressed() {
            if self.now > end {
                return Err(self.stuck(format!("groups have no leader while host {host} lacks a snapshot")));
            }
            self.run_until(self.now + SECOND)?;
            self.crash(host);
            self.start(host)?;
        }
        self.nemesis.drop_snapshots_to = None;
        Ok(())
    }

    /// Keeps one host down, if the plan says so and every group has a majority without it.
    ///
    /// # Errors
    /// I20: the clients make no progress. Other invariants are checked as usual.
    pub(crate) fn progress_with_one_down(&mut self) -> CheckResult {
        if !self.plan.keeps_one_down {
            return Ok(());
        }
        let count = self.hosts.len();
        let first = self.random.index(count);
        let spared = |host: &usize| self.hosts[*host].node_id().is_some_and(|node| self.may_lose(node));
        let Some(host) = (first..first + count).map(|host| host % count).find(spared) else { return Ok(()) };
        self.power_off(host);
        self.workload.reset_progress();
        // Allow extra time, because clients keep trying the absent host and wait for a timeout each time.
        let (pauses_end, end) = (self.now + PROGRESS_TIMEOUT, self.now + 4 * PROGRESS_TIMEOUT);
        while !self.has_progressed() {
            if self.now > end {
                let status = crate::run::describe(self);
                return Err(self.stuck(format!("clients make no progress without host {host}\n{status}")));
            }
            // Remove the think time eventually. A slow client might otherwise never pick a key of a small group.
            self.workload.continuous = self.now > pauses_end;
            self.run_until(self.now + SECOND / 2)?;
        }
        self.workload.continuous = false;
        self.power_on(host)
    }

    /// Returns two adjacent groups, and the side of the first on which the second is.
    fn neighbours(&self) -> Option<(GroupId, GroupId, Side)> {
        let groups = self.groups();
        let mut states = groups.iter().filter_map(|group| self.observer.newest(*group));
        let found = states.find(|state| state.links.successor.group != state.group && state.pending.is_none())?;
        Some((found.group, found.links.successor.group, Side::Successor))
    }

    fn is_sealed(&self, group: GroupId) -> bool {
        self.observer.newest(group).is_some_and(|state| matches!(state.pending, Some(Pending::Loses { .. })))
    }

    /// Returns the host of a follower of `group` whose loss leaves every group a majority.
    fn expendable_follower(&self, group: GroupId) -> Option<usize> {
        let members = voters(self.observer.configuration(group)?);
        let hosts = members.iter().filter_map(|node| self.directory.get(node).copied());
        let mut followers = hosts.filter(|host| !self.leads(*host, group));
        followers.find(|host| self.hosts[*host].node_id().is_some_and(|node| self.may_lose(node)))
    }

    /// Returns true if all other voters have truncated entries that `host` needs to catch up.
    fn has_truncated_past(&self, group: GroupId, host: usize) -> bool {
        let Some(configuration) = self.observer.configuration(group) else { return false };
        let known = |host: usize| self.hosts[host].disk.log.replicas.get(&group);
        let Some(lacks) = known(host).map(|replica| replica.hard.decided) else { return false };
        let lacks = lacks.max(self.hosts[host].flushed.get(&group).copied().unwrap_or_default());
        let has = |node: &NodeId| self.directory.get(node).copied().filter(|other| *other != host).and_then(known);
        voters(configuration).iter().filter_map(has).all(|replica| replica.truncated > lacks)
    }
}
