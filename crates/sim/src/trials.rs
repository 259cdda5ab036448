//! Trials: nothing fails any more but one thing that is taken away on purpose, and the groups must do without it in
//! time.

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

/// Sets the stream of what is drawn here apart.
const STREAM: u64 = 0x7e1a_1000;

/// Sets the draw of trials apart that other weather has.
const OTHERS: u64 = 0x7e1a_2000;

/// Sets the draw of trials apart that make their own groups and keys.
const STAGED: u64 = 0x7e1a_3000;

/// Separates the draw of the trials of member reads.
const READS: u64 = 0x7e1a_4000;

/// For how long clients do not pause.
const HURRY: Time = 8 * SECOND;

/// How long groups may be without a leader although a majority has everything: clients find it within their patience.
const LEADERLESS: Time = 45 * SECOND;

/// How long a group is waited for until its log does not reach back to a member that is away.
const FORGETS_WITHIN: Time = 20 * SECOND;

/// How often a group parts with something and takes it back.
const TURNS: usize = 16;

/// What is tried.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Trial {
    /// Clients do not pause.
    Hurry,
    /// The same, while a member has gone in the middle of a takeover, whose loser has something sealed for as long.
    Held,
    /// A member has gone before a boundary is to move.
    Gone,
    /// A group is split and made whole again, time after time.
    BackAndForth,
    /// A member was away for longer than the log reaches back, and starts again and again without ever getting a snapshot, when
    /// everybody else loses power.
    Laggard,
    /// Many replicas want a snapshot of one host at once, while clients do not pause.
    Crowd,
    /// Nobody hears anybody for long, and something was left undecided.
    Outage,
    /// Orders are given by what somebody saw before the ring changed.
    Seen,
    /// A group is lost but for a member that has missed what became of it.
    Outdated,
    /// Two groups are to rest on a member whose reserve holds what it lacks of one of them only.
    SharedReserve,
    /// Disks fill up, not all alike, while a value is under way that no reserve holds.
    TooLarge,
    /// A boundary moves before a group that has shrunk since its split is counted.
    Uncounted,
    /// Nobody hears anybody for long, in the middle of a takeover.
    LongSeal,
    /// A member misses that the others start anew after a long rest, and a key that is written then for a while.
    DroppedTime,
    /// A cover ends and no other is agreed, where heartbeats are rare.
    Uncovered,
    /// Both sides of a takeover are lost, and the gainer is recovered long before the loser.
    HalfRecovered,
    /// A recovered group takes over more often than it remembers.
    Forgetful,
    /// A takeover brings back a lane that was forgotten, and then a write of it comes once more.
    LateTwin,
    /// A member of quiet groups starts anew, is slow to apply again what it had, and is taken for its former self.
    SlowReplay,
    /// A set of members is ordered that needs one whose log is not written.
    HungLog,
    /// A set of members is ordered that needs one that has not applied a split.
    HungStore,
    /// A group is to split off what its leader alone has assembled.
    EarlySplit,
    /// A group needs a member on whose host much waits for another machine.
    Congested,
    /// A member has missed a split, whose child has moved out of reach.
    LostChild,
    /// A member has missed that two groups merged each other's child, and all who saw it are gone.
    CrossedChildren,
    /// A removed member knows of two groups only that each began to merge the other.
    Leftovers,
    /// A group's only member crashes with two takeovers in a row in memory.
    TakenTwice,
    /// A member has missed a group's birth and its split, and gets no copy of the child.
    Grandchild,
    /// A member knows of two takeovers only that they began, and is removed from one of the groups.
    StaleBegin,
    /// A member misses a shift, and that the gainer replaces it and is merged away.
    MergedGainer,
    /// A loser is merged while a member keeps a part of it for a gainer that was merged away, and that member crashes.
    MergedDebtor,
    /// A member starts anew, and hears the outcome of a shift only after the gainer was merged away.
    LateResolve,
    /// A member is removed from a gainer that keeps a part for a third group, and is taken in again.
    RemovedDebtor,
    /// A loser moves out of reach before its acknowledgement of the outcome has arrived.
    LostLoser,
    /// A group is to be merged away, whose child its leader alone holds.
    EarlyMerge,
    /// A leader's store hangs, perhaps while members are to change.
    HungLeader,
    /// A leader applies its split only when the child has been merged away.
    LateSplit,
    /// A removed member's gainer is buried, and merges its loser before its machine is destroyed.
    BuriedGainer,
    /// A leader loses its link to a newcomer that the set which it has just proposed needs.
    SetOutOfReach,
    /// A loser is merged beside a blank replica of its former gainer, and the member crashes.
    BlankGainer,
    /// A member that takes no more replicas misses a split, and hears nothing of the parent.
    FullMember,
    /// Removed members that have not heard of it elect each other, and the new set hears them alone.
    DeafFormerMembers,
    /// A dead member is to be replaced, while another has not applied a split.
    HungOldSet,
    /// A former leader returns with more than its successor knows, whose other follower's disk hangs.
    LaggingLeader,
    /// A group is to be left to a member whose store has hung for long.
    LeftToHung,
    /// A store hangs just as a set that needs it is decided, and its member is to be replaced.
    HungAtDecision,
    /// The store of a sole voter hangs as its successor is decided.
    HungSoleVoter,
    /// A store hangs just as the group is left to it.
    HungSuccessor,
    /// The only follower of a leader needs snapshots of several groups, and none reaches it.
    EndlessQueue,
    /// The store of a leader hangs, and it hears no voter that has applied more.
    HungWithoutHeir,
    /// A learner without state hears both the new leader and former members that lead each other.
    BallotRelay,
    /// The only follower of a leader gets no snapshot, and brings it the ballots of former members.
    BarrenRelay,
    /// Elections are slow, and the first to stand cannot catch up.
    UnfedCandidate,
    /// A group splits again and again, while its leader alone applies that.
    ManyChildren,
    /// Members are to change, while one has not applied a split and another answers but cannot write.
    WeakOldSet,
    /// A boundary is to move while the gainer's leader has a full disk.
    FullGainer,
    /// A loser is to acknowledge an outcome, and its store is always an entry behind.
    BusyLoser,
    /// A boundary's commit cannot carry all lanes, and a write of the oldest comes once more.
    LeftOutLane,
    /// Scans come to their end, and several wait for a lock while its leader is lost.
    Queue,
    /// A deposed leader exchanges only asks and vouches with the members that have elected another.
    AskAfterPromise,
    /// A leader is cut off together with a learner, which gets reads.
    LearnerAsks,
    /// Removed members that missed the decision elect each other and get reads, while the new member decides writes.
    FormerMembersAsk,
    /// The leader of five is cut off together with a follower, which gets reads.
    MinorityAsks,
    /// A member gets reads while its new leader cannot decide the barrier.
    AskBeforeBarrier,
    /// A read waits at a member that has yet to apply a split, and the child has written the key.
    AskAcrossSplit,
    /// A covered group changes hands while another has reads.
    PromiseBetweenBeats,
    /// A node holds only a removed replica of a group that was merged away while a voter is dead.
    OnlyLeftover,
}

/// Some plans have a trial.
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
    /// The plan's trial, if it has one.
    ///
    /// # Errors
    /// The invariant that does not hold meanwhile.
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

    /// I41: what is due goes in time, although clients read and write without a pause, and then only read.
    fn hurry(&mut self) -> Checked {
        self.workload.hurries = true;
        for only_reads in [false, true] {
            // Whatever is applied makes a leader look for what is due; without writes its clock alone does.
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
            // What is sealed expires for nobody until that is decided.
            let Some(group) = self.server_of(&position) else { continue };
            let Some(host) = (0..self.hosts.len()).rfind(|host| self.leads(*host, group)) else { continue };
            let Some(process) = &self.hosts[host].process else { continue };
            let found = process.stage.read(group, &key).ok().flatten();
            require(41, found.is_none_or(|found| found.version != version), || {
                format!("{key:?} of group {group}, written as {version}, is long due and still there")
            })?;
        }
        Ok(())
    }

    /// The group that owns a position, and has not sealed it.
    pub(crate) fn server_of(&self, position: &Position) -> Option<GroupId> {
        let serves = |state: &&GroupState| {
            let sealed = state.pending.as_ref().and_then(Pending::sealed);
            state.range.contains(position) && !sealed.is_some_and(|sealed| sealed.contains(position))
        };
        let groups = self.groups();
        let mut states = groups.iter().filter_map(|group| self.observer.newest(*group));
        states.find(serves).map(|state| state.group)
    }

    /// The loser of a boundary hears that it may go on only when every member of the gainer has what moved.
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

    /// I42: no group is held for a member of another that was gone before.
    fn move_without(&mut self) -> Checked {
        let Some((gainer, loser, side)) = self.neighbours() else { return Ok(()) };
        let Some(host) = self.spare_host(gainer) else { return Ok(()) };
        self.send_away(host);
        let patience = u64::try_from(self.plan.config.election_max.as_nanos()).unwrap_or(SECOND);
        self.run_until(self.now + 4 * patience)?;
        if self.is_sealed(loser) {
            // What began before anybody could miss the member waits for it.
            return self.bring_back(host);
        }
        self.order_takeover_from(gainer, side, false)?;
        // A vote that does not come in time is no reason to be held for longer than this.
        let seal = u64::try_from(self.plan.config.seal_patience.as_nanos()).unwrap_or(SECOND);
        self.run_until(self.now + 2 * seal + 5 * SECOND)?;
        require(42, !self.is_sealed(loser), || {
            format!("group {loser} is held for a member of group {gainer} that has been gone for long")
        })?;
        self.bring_back(host)
    }

    /// I43: a group's data does not lie in more and more pieces, however often it parts with some and takes them back.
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
            format!(
                "the data of group {group} lay in {before} pieces and lies in {after}, though it has lost and gained nothing"
            )
        })
    }

    /// Waits until no operation is under way, but not for ever. Clients are quiet meanwhile.
    pub(crate) fn come_to_rest(&mut self) -> Checked {
        let end = self.now + 5 * SECOND;
        self.workload.rests_until = end;
        self.run_until(self.now + SECOND / 2)?;
        while self.now < end && !self.is_settled() {
            self.run_until(self.now + SECOND / 10)?;
        }
        Ok(())
    }

    /// I20: a group whose majority has everything is led, whoever else stands.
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
                return Err(self.stuck(format!("groups are not led while host {host} lacks a snapshot")));
            }
            self.run_until(self.now + SECOND)?;
            self.crash(host);
            self.start(host)?;
        }
        self.nemesis.starved = None;
        Ok(())
    }

    /// I20: clients go on although one host stays away, if every group can do without it.
    ///
    /// # Errors
    /// They do not, or another invariant does not hold meanwhile.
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
        // Clients ask whoever stays away again and again, each time until they lose patience.
        let (pauses_end, end) = (self.now + LEADERLESS, self.now + 4 * LEADERLESS);
        while !self.has_progressed() {
            if self.now > end {
                let status = crate::run::describe(self);
                return Err(self.stuck(format!("clients do not go on without host {host}\n{status}")));
            }
            // Some pause for so long that chance alone would keep them from a small group.
            self.workload.hurries = self.now > pauses_end;
            self.run_until(self.now + SECOND / 2)?;
        }
        self.workload.hurries = false;
        self.bring_back(host)
    }

    /// Two groups side by side, and on which side the first has the second.
    fn neighbours(&self) -> Option<(GroupId, GroupId, Side)> {
        let groups = self.groups();
        let mut states = groups.iter().filter_map(|group| self.observer.newest(*group));
        let found = states.find(|state| state.links.successor.group != state.group && state.pending.is_none())?;
        Some((found.group, found.links.successor.group, Side::Successor))
    }

    fn is_sealed(&self, group: GroupId) -> bool {
        self.observer.newest(group).is_some_and(|state| matches!(state.pending, Some(Pending::Loses { .. })))
    }

    /// A host that a group can do without for a while, and all other groups.
    fn spare_host(&self, group: GroupId) -> Option<usize> {
        let members = voters(self.observer.configuration(group)?);
        let hosts = members.iter().filter_map(|node| self.directory.get(node).copied());
        let mut followers = hosts.filter(|host| !self.leads(*host, group));
        followers.find(|host| self.hosts[*host].node_id().is_some_and(|node| self.may_lose(node)))
    }

    /// Whether every other member has let go of what a host would need from their logs.
    fn has_forgotten(&self, group: GroupId, host: usize) -> bool {
        let Some(configuration) = self.observer.configuration(group) else { return false };
        let known = |host: usize| self.hosts[host].disk.log.replicas.get(&group);
        let Some(lacks) = known(host).map(|replica| replica.hard.decided) else { return false };
        let lacks = lacks.max(self.hosts[host].flushed.get(&group).copied().unwrap_or_default());
        let has = |node: &NodeId| self.directory.get(node).copied().filter(|other| *other != host).and_then(known);
        voters(configuration).iter().filter_map(has).all(|replica| replica.truncated > lacks)
    }
}
