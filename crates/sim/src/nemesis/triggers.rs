//! Triggered faults: starts a split, merge or repartition and injects faults when it reaches a chosen phase.
//!
//! A group operation takes only a few round trips, so random faults rarely hit between two of its steps. A trigger
//! polls the groups' applied state and fires as soon as its phase is reached.

mod scripts;

use super::Action;
use crate::history::Time;
use crate::host::Host;
use crate::invariants::{CheckResult, voters};
use crate::plan::{Fault, MICROSECOND, MILLISECOND, SECOND};
use crate::world::{Event, World};
use scatter_core::group::StateMachine;
use scatter_core::ops::Pending;
use scatter_core::ops::admin::Side;
use scatter_core::types::{GroupId, Incarnation, NodeId, RangeVersion};
use scripts::{DISASTERS, OperationKind, Phase, SCRIPTS, TriggeredFault};
use std::collections::BTreeSet;

/// The interval at which triggers check their condition.
const POLL_INTERVAL: Time = MILLISECOND;

/// The period during which messages between groups are duplicated, and the maximum delay of a duplicate.
const DUPLICATION_PERIOD: Time = 6 * SECOND;

/// A fault that waits for a group operation to reach a given phase.
#[derive(Clone, Copy, Debug)]
pub struct Trigger {
    group: GroupId,
    other: GroupId,
    version: RangeVersion,
    phase: Phase,
    fault: TriggeredFault,
    until: Time,
}

impl World {
    /// Starts a random group operation and arms triggers for it.
    pub(super) fn start_triggered_operation(&mut self) -> CheckResult {
        let groups = self.groups();
        if groups.is_empty() {
            return Ok(());
        }
        let group = *self.nemesis.random.pick(&groups);
        let Some(state) = self.observer.newest(group) else { return Ok(()) };
        let version = state.range_version;
        let sides =
            [(Side::Predecessor, state.links.predecessor.group), (Side::Successor, state.links.successor.group)];
        let (side, other) = *self.nemesis.random.pick(&sides);
        let scripts = if self.plan.faults.contains(&Fault::Disaster) { DISASTERS } else { SCRIPTS };
        let script = self.nemesis.random.permille(600).then(|| self.nemesis.random.pick(scripts));
        let kind = match script {
            _ if groups.len() < 2 => OperationKind::Split,
            Some(script) => script.kind,
            None => *self.nemesis.random.pick(&[
                OperationKind::Split,
                OperationKind::AnyTransfer,
                OperationKind::AnyTransfer,
                OperationKind::AnyTransfer,
            ]),
        };
        let faults = match script.filter(|script| script.kind == kind) {
            Some(script) => script.faults.to_vec(),
            None => self.random_faults(kind),
        };
        let until = self.now + 6 * SECOND;
        for (phase, fault) in faults {
            let trigger = Trigger { group, other, version, phase, fault, until };
            let delay =
                if phase == Phase::Requested { self.random_duration(MICROSECOND, SECOND) } else { POLL_INTERVAL };
            let delay = if matches!(fault, TriggeredFault::DuplicateMessages | TriggeredFault::SuppressFlushes) {
                0
            } else {
                delay
            };
            self.arm_trigger(delay, trigger);
        }
        match kind {
            OperationKind::Split => self.request_split_of(group),
            OperationKind::Merge => self.request_transfer_from(group, side, true),
            OperationKind::Repartition => self.request_transfer_from(group, side, false),
            OperationKind::AnyTransfer => {
                let merge = self.nemesis.random.permille(500);
                self.request_transfer_from(group, side, merge)
            }
        }
    }

    fn random_faults(&mut self, kind: OperationKind) -> Vec<(Phase, TriggeredFault)> {
        let phases = match kind {
            OperationKind::Split => &[Phase::Requested, Phase::RangeChanged][..],
            OperationKind::Merge | OperationKind::Repartition | OperationKind::AnyTransfer => {
                &[Phase::Requested, Phase::Begun, Phase::Begun, Phase::Sealed, Phase::Sealed, Phase::RangeChanged][..]
            }
        };
        let random = &mut self.nemesis.random;
        let count = random.between(1, 3);
        (0..count).map(|_| (*random.pick(phases), *random.pick(TriggeredFault::ANY))).collect()
    }

    fn arm_trigger(&mut self, delay: Time, trigger: Trigger) {
        self.note([26, trigger.group.0, 0], || format!("{trigger:?}"));
        self.at(self.now + delay, Event::Action(Action::PollTrigger(trigger)));
    }

    /// Fires the trigger if its phase has been reached, and otherwise schedules the next poll.
    pub(super) fn poll_trigger(&mut self, trigger: Trigger) -> CheckResult {
        if self.nemesis.stopped || self.now > trigger.until {
            return Ok(());
        }
        let Trigger { group, other, version, .. } = trigger;
        let pending = |group| self.observer.newest(group).and_then(|state| state.pending.as_ref());
        let is_reached = match trigger.phase {
            Phase::Requested => true,
            Phase::Begun => matches!(pending(group), Some(Pending::Target { .. })),
            Phase::Sealed => matches!(pending(other), Some(Pending::Source { .. })),
            Phase::RangeChanged => self.observer.newest(group).is_some_and(|state| state.range_version > version),
            Phase::Settled => self.observer.newest(group).is_some_and(|state| {
                state.range_version > version && state.pending.is_none() && state.outbox.is_empty()
            }),
            Phase::LedApart => pending(group).is_some() && self.are_led_apart(group, other),
            Phase::SealedApart => {
                let sealed = matches!(pending(other), Some(Pending::Source { .. }));
                sealed && pending(group).is_some() && self.are_led_apart(group, other)
            }
            Phase::StoredUnlogged(host) => self.has_stored_unlogged(group, host),
            Phase::SoleVoter(group, host) => self.members_are(group, |hosts| hosts == [Some(host)]),
        };
        if !is_reached {
            self.at(self.now + POLL_INTERVAL, Event::Action(Action::PollTrigger(trigger)));
            return Ok(());
        }
        let repeats = matches!(
            trigger.fault,
            TriggeredFault::CompetingTransfer
                | TriggeredFault::Members
                | TriggeredFault::MembersOfOther
                | TriggeredFault::SplitOther
                | TriggeredFault::ShrinkOther
        );
        if repeats && trigger.phase != Phase::Requested {
            // Repeat the request, so that it also reaches the next leader.
            for _ in 0..3 {
                let again = self.random_duration(10 * MILLISECOND, SECOND);
                self.arm_trigger(again, Trigger { phase: Phase::Requested, ..trigger });
            }
        }
        self.fire_trigger(trigger)
    }

    fn fire_trigger(&mut self, trigger: Trigger) -> CheckResult {
        let Trigger { group, other, fault, .. } = trigger;
        self.note([27, group.0, 0], || format!("fired: {trigger:?}"));
        let end = self.now + self.random_duration(50 * MILLISECOND, 6 * SECOND);
        match fault {
            TriggeredFault::CrashLeader => return self.run_action(Action::CrashLeader(group)),
            TriggeredFault::CrashOtherLeader => return self.run_action(Action::CrashLeader(other)),
            TriggeredFault::CrashFollower => {
                if let Some(host) = self.follower_of(group) {
                    self.crash_and_start(host);
                }
            }
            TriggeredFault::CrashAll => (0..self.hosts.len()).for_each(|host| self.crash_and_start(host)),
            TriggeredFault::Members => return self.request_random_members_of(group),
            TriggeredFault::MembersOfOther => return self.request_random_members_of(other),
            TriggeredFault::SplitOther => return self.request_split_of(other),
            TriggeredFault::CompetingTransfer => return self.request_competing_transfer(trigger),
            TriggeredFault::IsolateFollower => {
                if let Some(host) = self.follower_of(group) {
                    return self.run_action(Action::Isolate(host, end));
                }
            }
            TriggeredFault::StallFollower => {
                if let Some(host) = self.follower_of(group)
                    && let Some(process) = &mut self.hosts[host].process
                {
                    process.work_stalled_until = end;
                }
            }
            TriggeredFault::StallOther => {
                if let Some(host) = self.leader_of(other)
                    && let Some(process) = &mut self.hosts[host].process
                {
                    process.work_stalled_until = end;
                }
            }
            TriggeredFault::TransferOtherLeader => return self.transfer_leader_to_any(other),
            TriggeredFault::DuplicateMessages => self.nemesis.duplicate_until = self.now + DUPLICATION_PERIOD,
            TriggeredFault::SuppressFlushes => {
                self.nemesis.no_flush_until = self.now + DUPLICATION_PERIOD * 2;
                self.nemesis.still_flushing = None;
            }
            TriggeredFault::Wipe => return self.inject(Fault::Wipe),
            TriggeredFault::PartitionLeaders => {
                if let Some((ours, theirs)) = self.leader_of(group).zip(self.leader_of(other)) {
                    let timeout = self.seal_timeout();
                    let until = self.now + timeout + self.random_duration(timeout / 8, timeout * 2);
                    self.partition(ours, &[theirs], until);
                }
            }
            TriggeredFault::DropVotes => {
                let timeout = self.seal_timeout();
                let until = self.now + timeout + self.random_duration(timeout / 8, timeout * 2);
                self.nemesis.drop_votes = Some((other, group, until));
            }
            TriggeredFault::DropVotesBriefly => {
                let timeout = self.seal_timeout();
                let until = self.now + self.random_duration(timeout / 4, timeout * 3 / 4);
                self.nemesis.drop_votes = Some((other, group, until));
            }
            TriggeredFault::ShrinkOther => {
                if let Some(host) = self.leader_of(group) {
                    return self.shrink_to(other, host);
                }
            }
            TriggeredFault::WipeLeader => {
                if let Some(host) = self.leader_of(group) {
                    self.lose_disk_of(host);
                }
            }
            TriggeredFault::StallNextLeader => self.stall_next_leader(trigger),
            TriggeredFault::MergeSource => return self.merge_source(trigger),
            TriggeredFault::RemoveAndAdd => return self.remove_and_add(trigger),
            TriggeredFault::TransferLeaderTo(host) => return self.transfer_leader(group, host),
            TriggeredFault::ShrinkToLagging | TriggeredFault::ShrinkToCrashed => self.shrink_to_follower(trigger),
            TriggeredFault::ShrinkTo(host) => return self.shrink_to(group, host),
            TriggeredFault::WipeOthers(host) => self.wipe_others(group, host),
            TriggeredFault::KeepOnlyChild => return self.keep_only_child(trigger),
            TriggeredFault::Crash(host) => self.crash_and_start(host),
            TriggeredFault::CrashTwice(host) => self.crash_twice(trigger, host),
            TriggeredFault::TakeBack => return self.take_back(trigger),
            TriggeredFault::RestartAllThenWipe(host) => self.restart_all_then_wipe(trigger, host),
            TriggeredFault::LoseDisk(host) => self.lose_disk_of(host),
            TriggeredFault::LoseMajority => self.disaster_of(group),
            TriggeredFault::LoseOtherMajority => self.disaster_of(other),
        }
        Ok(())
    }

    fn members_are(&self, group: GroupId, are: impl FnOnce(&[Option<usize>]) -> bool) -> bool {
        let Some(configuration) = self.observer.configuration(group) else { return false };
        let hosts: Vec<_> = voters(configuration).iter().map(|node| self.directory.get(node).copied()).collect();
        are(&hosts)
    }

    /// Isolates or crashes a follower, then makes it the only holder of the group's data by removing the other voters
    /// and wiping their disks.
    fn shrink_to_follower(&mut self, trigger: Trigger) {
        let Some(host) = self.follower_of(trigger.group) else { return };
        let lease = self.lease();
        let back = self.random_duration(lease / 4, lease * 4);
        if trigger.fault == TriggeredFault::ShrinkToLagging {
            let others: Vec<usize> = (0..self.hosts.len()).filter(|other| *other != host).collect();
            self.partition(host, &others, self.now + back);
            // Until 3 s after the partition heals, drop the messages that the transfer's source group sends to this
            // follower. The follower then has the target group's log, but lacks the data that the transfer moves.
            self.nemesis.drop_group_until = Some((trigger.other, host, self.now + back + 3 * SECOND));
        } else {
            self.crash(host);
            self.at(self.now + back, Event::Action(Action::Start(host)));
        }
        let until = self.now + back + 8 * SECOND;
        let trigger = Trigger { phase: Phase::Requested, fault: TriggeredFault::ShrinkTo(host), until, ..trigger };
        for again in [0, 200, 600, 1_500] {
            self.arm_trigger(back + MILLISECOND * (1 + again), trigger);
        }
        let phase = Phase::SoleVoter(trigger.group, host);
        self.arm_trigger(back, Trigger { phase, fault: TriggeredFault::WipeOthers(host), ..trigger });
    }

    /// Requests the removal of every voter except `host`.
    fn shrink_to(&mut self, group: GroupId, host: usize) -> CheckResult {
        let Some(configuration) = self.observer.configuration(group) else { return Ok(()) };
        let here = |node: &NodeId| self.directory.get(node) == Some(&host);
        let (kept, gone): (Vec<NodeId>, _) = voters(configuration).into_iter().partition(here);
        if kept.len() != 1 || gone.is_empty() {
            return Ok(());
        }
        self.change_members(group, Vec::new(), gone)
    }

    fn wipe_others(&mut self, group: GroupId, host: usize) {
        let past_members =
            self.observer.configurations(group).iter().flat_map(|(_, configuration)| &configuration.members);
        let past_members: BTreeSet<NodeId> = past_members.map(|member| member.node).collect();
        for other in (0..self.hosts.len()).filter(|other| *other != host) {
            let Some(node) = self.hosts[other].node_id() else { continue };
            if past_members.contains(&node) {
                self.lose_disk_of(other);
            }
        }
    }

    /// Stalls a follower in a range transfer's target group, before that follower applies the transfer. Arms a trigger
    /// that makes the follower the leader once the group's range has changed.
    fn stall_next_leader(&mut self, trigger: Trigger) {
        let Some(host) = self.follower_of(trigger.group) else { return };
        if let Some(process) = &mut self.hosts[host].process {
            process.work_stalled_until = trigger.until;
        }
        let trigger = Trigger { phase: Phase::RangeChanged, fault: TriggeredFault::TransferLeaderTo(host), ..trigger };
        self.arm_trigger(POLL_INTERVAL, trigger);
    }

    /// Merges the source group of a repartition into the neighbour that is not the repartition's target, and arms a
    /// trigger that crashes all hosts afterwards.
    fn merge_source(&mut self, trigger: Trigger) -> CheckResult {
        let rivals = self.neighbours_of(trigger.other, &[trigger.group, trigger.other]);
        let Some((merge_target, from)) = rivals.first().copied() else { return Ok(()) };
        let Some(version) = self.observer.newest(merge_target).map(|state| state.range_version) else { return Ok(()) };
        let until = self.now + 6 * SECOND;
        let crash = Trigger {
            group: merge_target,
            version,
            phase: Phase::Settled,
            fault: TriggeredFault::CrashAll,
            until,
            ..trigger
        };
        self.arm_trigger(POLL_INTERVAL, crash);
        self.request_transfer_from(merge_target, from, true)
    }

    fn remove_and_add(&mut self, trigger: Trigger) -> CheckResult {
        let group = trigger.group;
        let Some(host) = self.follower_of(group) else { return Ok(()) };
        let Some(node) = self.hosts[host].node_id() else { return Ok(()) };
        self.at(self.now, Event::Action(Action::SlowDisk(host)));
        let soon = self.now + self.random_duration(20 * MILLISECOND, SECOND);
        self.at(soon, Event::Action(Action::AddMember(group, host, 5)));
        let crash = soon + self.random_duration(20 * MILLISECOND, 3 * SECOND);
        self.at(crash, Event::Action(Action::Restart(host)));
        self.at(crash + SECOND, Event::Action(Action::RestoreDiskSpeed(host)));
        let phase = Phase::StoredUnlogged(host);
        self.arm_trigger(POLL_INTERVAL, Trigger { phase, fault: TriggeredFault::Crash(host), until: crash, ..trigger });
        self.change_members(group, Vec::new(), vec![node])
    }

    fn has_stored_unlogged(&self, group: GroupId, host: usize) -> bool {
        let Host { disk, process, .. } = &self.hosts[host];
        let stored = process.as_ref().and_then(|process| process.applier.machine(group)).map(StateMachine::name);
        let logged = disk.log.replicas.get(&group).map(|logged| logged.replica);
        stored.is_some_and(|name| name.incarnation > Incarnation(1)) && stored != logged
    }

    /// Returns the neighbours of `group` that are not in `except`. The `Side` says whether `group` is that neighbour's
    /// predecessor or successor.
    fn neighbours_of(&self, group: GroupId, except: &[GroupId]) -> Vec<(GroupId, Side)> {
        let Some(state) = self.observer.newest(group) else { return Vec::new() };
        let sides =
            [(state.links.predecessor.group, Side::Successor), (state.links.successor.group, Side::Predecessor)];
        sides.into_iter().filter(|(neighbour, _)| !except.contains(neighbour)).collect()
    }

    fn are_led_apart(&self, group: GroupId, other: GroupId) -> bool {
        self.leader_of(group).zip(self.leader_of(other)).is_some_and(|(ours, theirs)| ours != theirs)
    }

    fn seal_timeout(&self) -> Time {
        u64::try_from(self.plan.config.seal_timeout.as_nanos()).unwrap_or(SECOND)
    }

    /// After a split, removes a follower from the parent group, makes it the child group's only voter, and then crashes
    /// it.
    fn keep_only_child(&mut self, trigger: Trigger) -> CheckResult {
        let parent = trigger.group;
        let child = self.observer.newest(parent).and_then(|state| state.children.last()).map(|(child, _)| *child);
        let (Some(child), Some(host)) = (child, self.follower_of(parent)) else { return Ok(()) };
        let Some(node) = self.hosts[host].node_id() else { return Ok(()) };
        let until = self.now + 8 * SECOND;
        let waits = Trigger { phase: Phase::Requested, until, ..trigger };
        for again in [10, 200, 600] {
            self.arm_trigger(
                again * MILLISECOND,
                Trigger { group: child, fault: TriggeredFault::ShrinkTo(host), ..waits },
            );
        }
        let delay = self.random_duration(100 * MILLISECOND, 2 * SECOND);
        let fault =
            if self.is_flush_suppressed(host) { TriggeredFault::CrashTwice(host) } else { TriggeredFault::Crash(host) };
        self.arm_trigger(delay, Trigger { phase: Phase::Requested, fault, ..waits });
        self.change_members(parent, Vec::new(), vec![node])
    }

    fn crash_twice(&mut self, trigger: Trigger, host: usize) {
        self.nemesis.stall_on_start = (BTreeSet::from([host]), self.now + 3 * SECOND);
        self.crash_and_start(host);
        let delay = self.random_duration(SECOND / 2, 3 * SECOND);
        self.arm_trigger(delay, Trigger { phase: Phase::Requested, fault: TriggeredFault::Crash(host), ..trigger });
    }

    fn take_back(&mut self, trigger: Trigger) -> CheckResult {
        let Some(version) = self.observer.newest(trigger.group).map(|state| state.range_version) else { return Ok(()) };
        let Some(host) = self.follower_of(trigger.group) else { return Ok(()) };
        self.nemesis.still_flushing = Some(host);
        let until = self.now + 6 * SECOND;
        let fault = TriggeredFault::RestartAllThenWipe(host);
        self.arm_trigger(POLL_INTERVAL, Trigger { version, phase: Phase::Settled, fault, until, ..trigger });
        self.request_transfer_from(trigger.group, Side::Successor, false)
    }

    fn restart_all_then_wipe(&mut self, trigger: Trigger, host: usize) {
        let others = (0..self.hosts.len()).filter(|other| *other != host).collect();
        let end = self.now + 7 * SECOND;
        self.nemesis.stall_on_start = (others, end);
        for each in 0..self.hosts.len() {
            self.at(self.now + SECOND, Event::Action(Action::Restart(each)));
        }
        let phase = Phase::Requested;
        let until = end + SECOND;
        let wipe = Trigger { phase, fault: TriggeredFault::LoseDisk(host), until, ..trigger };
        self.arm_trigger(end - self.now - SECOND / 4, wipe);
    }

    /// Returns the time until which the applier of a starting host is stalled.
    pub(crate) fn stalled_on_start_until(&self, host: usize) -> Time {
        let (stall_on_start, until) = &self.nemesis.stall_on_start;
        if stall_on_start.contains(&host) && !self.nemesis.stopped { *until } else { 0 }
    }

    /// Returns the host of a random voter that is not the leader.
    fn follower_of(&mut self, group: GroupId) -> Option<usize> {
        let all = voters(self.observer.configuration(group)?);
        let hosts = all.into_iter().filter_map(|node| self.directory.get(&node).copied());
        let followers: Vec<usize> = hosts.filter(|host| !self.leads(*host, group)).collect();
        if followers.is_empty() { None } else { Some(*self.nemesis.random.pick(&followers)) }
    }

    fn transfer_leader_to_any(&mut self, group: GroupId) -> CheckResult {
        let Some(configuration) = self.observer.configuration(group) else { return Ok(()) };
        let all = voters(configuration);
        let Some(host) = self.leader_of(group) else { return Ok(()) };
        let others: Vec<_> = all.into_iter().filter(|node| self.directory.get(node) != Some(&host)).collect();
        if others.is_empty() {
            return Ok(());
        }
        let to = *self.nemesis.random.pick(&others);
        let to = self.directory.get(&to).copied();
        to.map_or(Ok(()), |to| self.transfer_leader(group, to))
    }

    pub(crate) fn transfer_leader(&mut self, group: GroupId, to: usize) -> CheckResult {
        let (Some(host), Some(to)) = (self.leader_of(group), self.hosts[to].node_id()) else { return Ok(()) };
        self.submit_leader_transfer(host, group, to)
    }

    /// Requests a range transfer that competes with the trigger's operation.
    fn request_competing_transfer(&mut self, trigger: Trigger) -> CheckResult {
        let Trigger { group, other, .. } = trigger;
        let mut rivals = Vec::new();
        for victim in [other, group] {
            rivals.extend(self.neighbours_of(victim, &[group, victim]));
        }
        if rivals.is_empty() {
            return Ok(());
        }
        let (rival, from) = *self.nemesis.random.pick(&rivals);
        let merge = self.nemesis.random.permille(500);
        self.request_transfer_from(rival, from, merge)
    }

    /// Returns the delay of a duplicate, if messages between groups are currently duplicated.
    pub(crate) fn duplicate_delay(&mut self) -> Option<Time> {
        let is_active = self.nemesis.duplicate_until > self.now && !self.nemesis.stopped;
        is_active.then(|| 5 * MILLISECOND + self.nemesis.random.below(DUPLICATION_PERIOD))
    }

    /// Returns true if the host's store flushes are suppressed. A crash then loses all unflushed writes.
    pub(crate) fn is_flush_suppressed(&self, host: usize) -> bool {
        let forgets = self.nemesis.no_flush_until > self.now && !self.nemesis.stopped;
        forgets && self.nemesis.still_flushing != Some(host) || self.nemesis.unflushed == Some(host)
    }
}
