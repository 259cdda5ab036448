//! Scripted scenarios, which run after the random faults have ended.
//!
//! Each scenario sets up one rare situation and checks that the groups handle it in time. A scenario is skipped if its
//! setup does not succeed. In a merge or repartition, the *target* group takes over a key range from the *source*
//! group.

mod crowd;
mod debts;
mod full;
mod hung;
mod leftover;
mod missed;
mod outage;
mod owed;
mod probes;
mod queue;
mod reads;
mod relay;
mod replay;
mod seen;
mod trio;
mod twin;
mod uncounted;
mod uncovered;
mod useless;

use crate::history::Time;
use crate::invariants::{Checked, require, voters};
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
const STREAM: u64 = 0x7e1a_1000;

/// The salt of the random stream that selects a profile's default scenario.
const OTHERS: u64 = 0x7e1a_2000;

/// The salt of the random stream that selects scenarios with their own groups and keys.
const STAGED: u64 = 0x7e1a_3000;

/// The salt of the random stream that selects member read scenarios.
const READS: u64 = 0x7e1a_4000;

/// The duration of each phase of continuous load.
const HURRY: Time = 8 * SECOND;

/// The time within which a group with an up-to-date majority must elect a leader and serve clients.
const LEADERLESS: Time = 45 * SECOND;

/// The maximum time to wait for a group to truncate its log past an absent member.
const FORGETS_WITHIN: Time = 20 * SECOND;

/// The number of times that a group is split and merged again.
const TURNS: usize = 16;

/// A scripted scenario.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Trial {
    /// Keys expire under continuous load.
    Hurry,
    /// A member goes down during a repartition, so the source stays sealed for a long time.
    Held,
    /// A repartition is requested while a member is down.
    Gone,
    /// A group is repeatedly split and merged again.
    BackAndForth,
    /// All hosts restart while one member needs a snapshot, never gets it, and keeps restarting.
    Laggard,
    /// Many replicas request a snapshot from one host under continuous load.
    Crowd,
    /// All hosts are isolated for a long time while entries are undecided.
    Outage,
    /// An admin operation carries an outdated range version.
    Seen,
    /// A group is recovered from a sole survivor that has missed its latest entries.
    Outdated,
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
    Uncovered,
    /// Both groups of a range transfer lose their majority, and the target is recovered long before the source.
    HalfRecovered,
    /// A recovered group makes more range transfers than it keeps records of.
    Forgetful,
    /// A merge restores an old state of an evicted lane, and then a duplicate write in that lane arrives.
    LateTwin,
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
    TakenTwice,
    /// A member has missed the creation of a child and of a grandchild, and gets no snapshot of the grandchild.
    Grandchild,
    /// A member sees only the Begin entries of two range transfers, and is removed from one of the groups.
    StaleBegin,
    /// A member misses a repartition, its own removal from the target, and a merge that ends the target.
    MergedGainer,
    /// A source is merged while one member retains data for an earlier target that no longer exists. That member then
    /// crashes.
    MergedDebtor,
    /// A member restarts and learns the outcome of a repartition only after a merge has ended the target.
    LateResolve,
    /// A member is removed from a group that retains data for a third group, and is then added again.
    RemovedDebtor,
    /// A source moves to unknown hosts before its acknowledgement of a decision reaches the target.
    LostLoser,
    /// A merge would end a parent group while only the leader has created its child.
    EarlyMerge,
    /// A leader's store hangs, possibly during a membership change.
    HungLeader,
    /// A leader applies its split only after the child has been merged into another group.
    LateSplit,
    /// A removed member's tombstoned replica applies a merge before its state machine is destroyed.
    BuriedGainer,
    /// A leader loses its link to a new member that its proposed configuration needs.
    SetOutOfReach,
    /// A source is merged on a host that has an empty replica of its former target. The host then crashes.
    BlankGainer,
    /// A member at its replica limit misses a split and receives no messages from the parent.
    FullMember,
    /// Removed members miss their removal and elect a leader. The new voter receives messages only from them.
    DeafFormerMembers,
    /// The replacement of a dead member is requested while another member has not applied a split.
    HungOldSet,
    /// A former leader returns with more decided entries than the new leader, whose other follower's disk hangs.
    LaggingLeader,
    /// A membership change would leave only a member whose store has hung for a long time.
    LeftToHung,
    /// A member's store hangs just as a configuration that needs it is decided. The operator then replaces the member.
    HungAtDecision,
    /// The store of a sole voter hangs just as its replacement is decided.
    HungSoleVoter,
    /// A member's store hangs just as it becomes the sole voter.
    HungSuccessor,
    /// A leader's only reachable follower needs snapshots of several groups and receives none.
    EndlessQueue,
    /// A leader's store hangs, and no reachable voter has applied more than the leader.
    HungWithoutHeir,
    /// An empty learner is connected both to the new leader and to removed members that hold their own elections.
    BallotRelay,
    /// A leader's only reachable follower gets no snapshot and relays the ballots of removed members.
    BarrenRelay,
    /// Election timeouts are long, and the first candidate cannot catch up.
    UnfedCandidate,
    /// A group splits repeatedly while only its leader applies the splits.
    ManyChildren,
    /// A membership change is requested while one member has not applied a split and another cannot write its log.
    WeakOldSet,
    /// A repartition is requested while the target's leader has a full disk.
    FullGainer,
    /// A source must acknowledge a decision while its store is always one entry behind.
    BusyLoser,
    /// A repartition's commit entry cannot hold all lanes, and then a duplicate write in the oldest lane arrives.
    LeftOutLane,
    /// All scans finish, and then several clients queue for a lock across a leader failure.
    Queue,
    /// A deposed leader exchanges only ReadIndex messages with the members that have elected its successor.
    AskAfterPromise,
    /// A leader and a learner are partitioned from the other voters, and the learner receives reads.
    LearnerAsks,
    /// Removed members miss their removal, elect a leader and receive reads, while the new voter decides writes.
    FormerMembersAsk,
    /// A leader and one follower are partitioned from the other three voters, and the follower receives reads.
    MinorityAsks,
    /// A member receives reads while its new leader cannot decide the barrier entry.
    AskBeforeBarrier,
    /// A read waits at a member that has not applied a split, while the child has already written the key.
    AskAcrossSplit,
    /// One group in a heartbeat set changes its leader while another group serves reads.
    PromiseBetweenBeats,
    /// A node has only a leftover replica of a merged group, and a voter of the merge target is down.
    OnlyLeftover,
}

/// Selects the plan's scenario, if any, and adjusts the settings that it depends on.
pub(crate) fn draw(plan: &mut Plan) {
    let mut random = Random::new(plan.seed ^ STREAM);
    plan.trial = match plan.profile {
        Profile::Busy if plan.groups > 1 => {
            Some(*random.pick(&[Trial::Hurry, Trial::Held, Trial::Gone, Trial::BackAndForth]))
        }
        Profile::Busy => Some(Trial::Hurry),
        Profile::Snapshots if random.permille(300) => Some(Trial::Laggard),
        _ => None,
    };
    plan.trial = plan.trial.or_else(|| draw_other(plan)).or_else(|| draw_staged(plan)).or_else(|| draw_reads(plan));
    let may_miss =
        !matches!(plan.profile, Profile::Birth | Profile::Disaster | Profile::Churn) && plan.policies.is_none();
    plan.misses_one = may_miss && !plan.birth && random.permille(200);
    if plan.trial == Some(Trial::Laggard) {
        plan.config.log_retain_slots = random.spread(1, 16);
    }
    if plan.trial == Some(Trial::LeftOutLane) {
        plan.config.entry_bytes = plan.config.entry_bytes.min(twin::MOST_ENTRY_BYTES);
    }
}

fn draw_other(plan: &Plan) -> Option<Trial> {
    let mut random = Random::new(plan.seed ^ OTHERS);
    let trial = match plan.profile {
        Profile::Snapshots => Trial::Crowd,
        Profile::Partitions => Trial::Outage,
        Profile::Ring => Trial::Seen,
        Profile::Disaster => Trial::Outdated,
        _ => return None,
    };
    (plan.policies.is_none() && random.permille(300)).then_some(trial)
}

fn draw_reads(plan: &Plan) -> Option<Trial> {
    let mut random = Random::new(plan.seed ^ READS);
    let fits = plan.profile == Profile::Ring && plan.policies.is_none() && plan.reads == Reads::AtVoters;
    let trials = [
        Trial::AskAfterPromise,
        Trial::LearnerAsks,
        Trial::FormerMembersAsk,
        Trial::MinorityAsks,
        Trial::AskBeforeBarrier,
        Trial::AskAcrossSplit,
        Trial::PromiseBetweenBeats,
    ];
    (fits && random.permille(600)).then(|| *random.pick(&trials))
}

fn draw_staged(plan: &Plan) -> Option<Trial> {
    let mut random = Random::new(plan.seed ^ STAGED);
    let trials: &[Trial] = match plan.profile {
        Profile::Crashes => &[Trial::SlowReplay],
        Profile::Disks => &[Trial::SharedReserve, Trial::TooLarge, Trial::Uncounted],
        Profile::Partitions if plan.lanes_kept <= twin::MOST_LANES => &[Trial::LateTwin],
        Profile::Partitions => &[Trial::LongSeal, Trial::Uncovered],
        Profile::Disaster => &[Trial::HalfRecovered, Trial::Forgetful],
        Profile::HandOver if plan.policies.is_none() => {
            &[Trial::HungLog, Trial::HungStore, Trial::EarlySplit, Trial::Congested]
        }
        Profile::Membership if plan.policies.is_none() => {
            &[Trial::LostChild, Trial::CrossedChildren, Trial::Leftovers, Trial::TakenTwice]
        }
        _ => return None,
    };
    let trial = random.permille(500).then(|| *random.pick(trials));
    let further: &[Trial] = match plan.profile {
        Profile::Membership => &[Trial::Grandchild, Trial::StaleBegin, Trial::MergedGainer],
        Profile::HandOver => &[Trial::ManyChildren, Trial::WeakOldSet, Trial::BusyLoser],
        Profile::Partitions if plan.policies.is_none() => {
            let further = [Trial::DroppedTime, Trial::LeftOutLane];
            return trial.or_else(|| random.permille(500).then(|| *random.pick(&further)));
        }
        Profile::Disks if plan.policies.is_none() => {
            return trial.or_else(|| random.permille(200).then_some(Trial::FullGainer));
        }
        _ => return trial,
    };
    let trial = trial.or_else(|| random.permille(500).then(|| *random.pick(further)));
    let last: &[Trial] = match plan.profile {
        Profile::Membership => &[
            Trial::MergedDebtor,
            Trial::LateResolve,
            Trial::RemovedDebtor,
            Trial::LostLoser,
            Trial::BuriedGainer,
            Trial::BlankGainer,
            Trial::FullMember,
        ],
        _ => &[
            Trial::EarlyMerge,
            Trial::HungLeader,
            Trial::LateSplit,
            Trial::SetOutOfReach,
            Trial::DeafFormerMembers,
            Trial::HungOldSet,
            Trial::LaggingLeader,
            Trial::LeftToHung,
            Trial::HungAtDecision,
            Trial::HungSoleVoter,
            Trial::HungSuccessor,
            Trial::EndlessQueue,
            Trial::HungWithoutHeir,
            Trial::BallotRelay,
            Trial::BarrenRelay,
            Trial::UnfedCandidate,
        ],
    };
    trial.or_else(|| random.permille(700).then(|| *random.pick(last)))
}

impl World {
    /// Runs the plan's scenario, if it has one.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub(crate) fn try_out(&mut self) -> Checked {
        match self.plan.trial {
            None => Ok(()),
            Some(Trial::Hurry) => self.hurry(),
            Some(Trial::Held) => self.hold(),
            Some(Trial::Gone) => self.move_without(),
            Some(Trial::BackAndForth) => self.go_back_and_forth(),
            Some(Trial::Laggard) => self.lead_without(),
            Some(Trial::Crowd) => self.serve_a_crowd(),
            Some(Trial::Outage) => self.be_without_leader(),
            Some(Trial::Seen) => self.order_as_seen(),
            Some(Trial::Outdated) => self.recover_outdated(),
            Some(Trial::SharedReserve) => self.share_a_reserve(),
            Some(Trial::TooLarge) => self.remove_behind_too_much(),
            Some(Trial::Uncounted) => self.move_uncounted(),
            Some(Trial::LongSeal) => self.stay_sealed(),
            Some(Trial::DroppedTime) => self.with_trio(Self::miss_a_restart),
            Some(Trial::Uncovered) => self.lose_covers(),
            Some(Trial::HalfRecovered) => self.recover_gainer_first(),
            Some(Trial::LateTwin) => self.repeat_after_takeover(),
            Some(Trial::SlowReplay) => self.replay_slowly(),
            Some(Trial::Forgetful) => self.forget_after_recovery(),
            Some(Trial::HungLog) => self.with_trio(Self::change_with_hung_log),
            Some(Trial::HungStore) => self.with_trio(Self::change_with_hung_store),
            Some(Trial::EarlySplit) => self.with_trio(Self::split_unassembled),
            Some(Trial::Congested) => self.with_trio(Self::write_beside_congested),
            Some(Trial::LostChild) => self.with_short_logs(Self::miss_a_child),
            Some(Trial::CrossedChildren) => self.with_short_logs(Self::miss_crossed_children),
            Some(Trial::Grandchild) => self.with_short_logs(Self::miss_a_grandchild),
            Some(Trial::Queue) => self.finish_visits().and_then(|()| self.with_trio(Self::queue_for_a_lock)),
            Some(Trial::StaleBegin) => self.with_short_logs(Self::miss_an_abort_and_a_shift),
            Some(Trial::MergedGainer) => self.with_short_logs(Self::miss_a_shift_and_a_merge),
            Some(Trial::MergedDebtor) => self.with_trio(Self::merge_a_debtor),
            Some(Trial::LateResolve) => self.with_trio(Self::resolve_after_the_gainer_is_merged),
            Some(Trial::RemovedDebtor) => self.with_short_logs(Self::remove_a_debtor),
            Some(Trial::LostLoser) => self.with_trio(Self::lose_sight_of_a_loser),
            Some(Trial::EarlyMerge) => self.with_trio(Self::merge_a_parent),
            Some(Trial::HungLeader) => self.with_trio(Self::lead_with_hung_store),
            Some(Trial::LateSplit) => self.with_trio(Self::apply_a_split_late),
            Some(Trial::BuriedGainer) => self.with_trio(Self::merge_while_buried),
            Some(Trial::SetOutOfReach) => self.with_trio(Self::propose_out_of_reach),
            Some(Trial::BlankGainer) => self.with_trio(Self::merge_beside_a_blank_gainer),
            Some(Trial::FullMember) => self.with_trio(Self::miss_a_child_while_full),
            Some(Trial::DeafFormerMembers) => self.with_trio(Self::hear_former_members),
            Some(Trial::HungOldSet) => self.with_trio(Self::replace_beside_hung_store),
            Some(Trial::LaggingLeader) => self.with_trio(Self::return_to_a_lagging_leader),
            Some(Trial::LeftToHung) => self.with_trio(Self::leave_to_a_hung_store),
            Some(Trial::HungAtDecision) => self.with_trio(Self::hang_as_a_set_is_decided),
            Some(Trial::HungSoleVoter) => self.with_trio(Self::succeed_a_hung_voter),
            Some(Trial::HungSuccessor) => self.with_trio(Self::hang_as_the_leader_leaves),
            Some(Trial::UnfedCandidate) => self.with_trio(Self::stand_without_catching_up),
            Some(Trial::BallotRelay) => self.with_trio(Self::relay_ballots),
            Some(Trial::BarrenRelay) => self.with_short_logs(Self::relay_to_a_barren_leader),
            Some(Trial::HungWithoutHeir) => self.with_trio(Self::hang_without_an_heir),
            Some(Trial::EndlessQueue) => self.with_short_logs(Self::queue_without_end),
            Some(Trial::ManyChildren) => self.with_trio(Self::split_again_and_again),
            Some(Trial::WeakOldSet) => self.with_trio(Self::change_beside_two_weak),
            Some(Trial::FullGainer) => self.with_trio(Self::shift_to_a_full_leader),
            Some(Trial::BusyLoser) => self.with_trio(Self::keep_a_loser_busy),
            Some(Trial::LeftOutLane) => self.with_trio(Self::repeat_after_a_full_commit),
            Some(Trial::AskAfterPromise) => self.with_trio(Self::ask_after_a_promise),
            Some(Trial::LearnerAsks) => self.with_trio(Self::ask_as_a_learner),
            Some(Trial::FormerMembersAsk) => self.with_trio(Self::ask_among_former_members),
            Some(Trial::MinorityAsks) => self.with_trio(Self::ask_in_a_minority),
            Some(Trial::AskBeforeBarrier) => self.with_trio(Self::ask_before_the_barrier),
            Some(Trial::AskAcrossSplit) => self.with_trio(Self::ask_across_a_split),
            Some(Trial::PromiseBetweenBeats) => self.with_trio(Self::promise_between_read_beats),
            Some(Trial::OnlyLeftover) => self.with_trio(Self::return_with_a_leftover),
            Some(Trial::Leftovers) => self.with_trio(Self::miss_both_outcomes),
            Some(Trial::TakenTwice) => self.with_trio(Self::crash_after_two_takeovers),
        }
    }

    /// I41: keys expire on time under continuous load, first with reads and writes and then with reads only.
    fn hurry(&mut self) -> Checked {
        self.workload.hurries = true;
        for only_reads in [false, true] {
            // Every applied entry makes the leader check for expired keys. Without writes, only its timer does.
            self.workload.only_reads = only_reads;
            let end = self.now + HURRY;
            while self.now < end {
                self.run_until(self.now + SECOND / 4)?;
                self.check_expired()?;
            }
        }
        (self.workload.hurries, self.workload.only_reads) = (false, false);
        Ok(())
    }

    fn check_expired(&mut self) -> Checked {
        for (key, version) in self.workload.take_due(self.now) {
            let (key, position) = (key_of(key), key_of(key).position());
            // Keys in a sealed range do not expire until the transfer is decided.
            let Some(group) = self.server_of(&position) else { continue };
            let Some(host) = (0..self.hosts.len()).rfind(|host| self.leads(*host, group)) else { continue };
            let Some(process) = &self.hosts[host].process else { continue };
            let found = process.stage.read(group, &key).ok().flatten();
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
    fn hold(&mut self) -> Checked {
        let Some((gainer, loser, side)) = self.neighbours() else { return self.hurry() };
        self.order_takeover_from(gainer, side, false)?;
        let end = self.now + 5 * SECOND;
        while self.now < end && !self.is_sealed(loser) {
            self.run_until(self.now + MILLISECOND / 10)?;
        }
        let Some(host) = self.spare_host(gainer).filter(|_| self.is_sealed(loser)) else { return self.hurry() };
        self.send_away(host);
        if Random::new(self.plan.seed ^ OTHERS).permille(500) {
            self.owe(gainer, loser, host)?;
        } else {
            self.hurry()?;
        }
        self.bring_back(host)
    }

    /// I42: a source does not stay sealed for a member of the target that was down before the repartition began.
    fn move_without(&mut self) -> Checked {
        let Some((gainer, loser, side)) = self.neighbours() else { return Ok(()) };
        let Some(host) = self.spare_host(gainer) else { return Ok(()) };
        self.send_away(host);
        let patience = u64::try_from(self.plan.config.election_max.as_nanos()).unwrap_or(SECOND);
        self.run_until(self.now + 4 * patience)?;
        if self.is_sealed(loser) {
            // A transfer that began before the failure could be detected may wait for the member.
            return self.bring_back(host);
        }
        self.order_takeover_from(gainer, side, false)?;
        // Even if a vote times out, the seal must be released within this time.
        let seal = u64::try_from(self.plan.config.seal_patience.as_nanos()).unwrap_or(SECOND);
        self.run_until(self.now + 2 * seal + 5 * SECOND)?;
        require(42, !self.is_sealed(loser), || {
            format!("group {loser} stays sealed for a member of group {gainer} that was already down")
        })?;
        self.bring_back(host)
    }

    /// I43: repeated splits and merges do not fragment a group's data into ever more tablet pieces.
    fn go_back_and_forth(&mut self) -> Checked {
        let Some(group) = self.groups().first().copied() else { return Ok(()) };
        let pieces = |world: &Self| {
            let host = world.hosts.iter().rev().filter_map(|host| host.process.as_ref());
            host.filter_map(|process| process.stage.tablets(group)).map(|tablets| tablets.0.len()).max().unwrap_or(0)
        };
        let before = pieces(self);
        for _ in 0..TURNS {
            let Some(range) = self.observer.newest(group).map(|state| state.range.clone()) else { return Ok(()) };
            let mut drawn = (0..100).map(|_| Position(Bytes::copy_from_slice(&self.random.next().to_be_bytes()[..4])));
            let Some(at) = drawn.find(|at| *at != range.start && range.contains(at)) else { return Ok(()) };
            self.order_reshape(group, Order::Split { at })?;
            self.come_to_rest()?;
            self.order_reshape(group, Order::TakeOver { from: Side::Successor, boundary: None })?;
            self.come_to_rest()?;
        }
        let after = pieces(self);
        require(43, after <= before + TURNS / 3, || {
            format!("group {group} fragmented from {before} to {after} pieces, although its range is unchanged")
        })
    }

    /// Pauses the clients and waits up to 5 s for all group operations to finish.
    pub(crate) fn come_to_rest(&mut self) -> Checked {
        let end = self.now + 5 * SECOND;
        self.workload.rests_until = end;
        self.run_until(self.now + SECOND / 2)?;
        while self.now < end && !self.is_settled() {
            self.run_until(self.now + SECOND / 10)?;
        }
        Ok(())
    }

    /// I20: a group with an up-to-date majority elects a leader, even if a lagging member keeps campaigning.
    fn lead_without(&mut self) -> Checked {
        let mut groups = self.groups();
        groups.retain(|group| self.observer.configuration(*group).is_some_and(|known| voters(known).len() > 2));
        let Some(group) = groups.first().copied() else { return Ok(()) };
        let Some(host) = self.spare_host(group) else { return Ok(()) };
        self.send_away(host);
        let end = self.now + FORGETS_WITHIN;
        while self.now < end && !self.has_forgotten(group, host) {
            self.run_until(self.now + SECOND / 2)?;
        }
        if !self.has_forgotten(group, host) {
            return self.bring_back(host);
        }
        self.nemesis.starved = Some(host);
        self.bring_back(host)?;
        self.run_until(self.now + SECOND)?;
        let others = (0..self.hosts.len()).filter(|other| *other != host);
        others.clone().for_each(|other| self.crash(other));
        others.clone().try_for_each(|other| self.start(other))?;
        self.workload.reset_progress();
        let end = self.now + LEADERLESS;
        while !self.has_progressed() {
            if self.now > end {
                return Err(self.stuck(format!("groups have no leader while host {host} lacks a snapshot")));
            }
            self.run_until(self.now + SECOND)?;
            self.crash(host);
            self.start(host)?;
        }
        self.nemesis.starved = None;
        Ok(())
    }

    /// Keeps one host down, if the plan says so and every group has a majority without it.
    ///
    /// # Errors
    /// I20: the clients make no progress. Other invariants are checked as usual.
    pub(crate) fn go_on_without_one(&mut self) -> Checked {
        if !self.plan.misses_one {
            return Ok(());
        }
        let count = self.hosts.len();
        let first = self.random.index(count);
        let spared = |host: &usize| self.hosts[*host].node_id().is_some_and(|node| self.may_lose(node));
        let Some(host) = (first..first + count).map(|host| host % count).find(spared) else { return Ok(()) };
        self.send_away(host);
        self.workload.reset_progress();
        // Allow extra time, because clients keep trying the absent host and wait for a timeout each time.
        let (pauses_end, end) = (self.now + LEADERLESS, self.now + 4 * LEADERLESS);
        while !self.has_progressed() {
            if self.now > end {
                let status = crate::run::describe(self);
                return Err(self.stuck(format!("clients make no progress without host {host}\n{status}")));
            }
            // Remove the think time eventually. A slow client might otherwise never pick a key of a small group.
            self.workload.hurries = self.now > pauses_end;
            self.run_until(self.now + SECOND / 2)?;
        }
        self.workload.hurries = false;
        self.bring_back(host)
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
    fn spare_host(&self, group: GroupId) -> Option<usize> {
        let members = voters(self.observer.configuration(group)?);
        let hosts = members.iter().filter_map(|node| self.directory.get(node).copied());
        let mut followers = hosts.filter(|host| !self.leads(*host, group));
        followers.find(|host| self.hosts[*host].node_id().is_some_and(|node| self.may_lose(node)))
    }

    /// Returns true if all other voters have truncated entries that `host` needs to catch up.
    fn has_forgotten(&self, group: GroupId, host: usize) -> bool {
        let Some(configuration) = self.observer.configuration(group) else { return false };
        let known = |host: usize| self.hosts[host].disk.log.replicas.get(&group);
        let Some(lacks) = known(host).map(|replica| replica.hard.decided) else { return false };
        let lacks = lacks.max(self.hosts[host].flushed.get(&group).copied().unwrap_or_default());
        let has = |node: &NodeId| self.directory.get(node).copied().filter(|other| *other != host).and_then(known);
        voters(configuration).iter().filter_map(has).all(|replica| replica.truncated > lacks)
    }
}
