//! Scheduled actions that end or continue a fault, and the healing of all faults.

use super::{membership, steps, stops, triggers};
use crate::history::Time;
use crate::invariants::CheckResult;
use crate::network::Cut;
use crate::plan::{MICROSECOND, MILLISECOND, SECOND};
use crate::world::{Event, World};
use scatter_core::entry::DiskSpace;
use scatter_core::group::Role;
use scatter_core::types::{GroupId, NodeId};

/// A scheduled action of the nemesis: the end of a fault, or the next step of a multi-step fault.
#[derive(Clone, Debug)]
pub enum Action {
    /// Restore these links.
    RestoreLinks(Vec<(usize, usize)>, Cut),
    /// Alternately cut and restore the network path from the first host to the second, the given number of times.
    Flap(usize, usize, u32),
    /// Restore the normal network quality.
    RestoreNetwork,
    /// Start a host's process.
    Start(usize),
    /// Restore a disk's normal speed.
    RestoreDiskSpeed(usize),
    /// Restore a disk's free space.
    RestoreDiskSpace(usize),
    /// Correct a host's wall clock.
    RestoreWallClock(usize),
    /// Swap the addresses of two hosts back.
    RestoreAddresses(usize, usize),
    /// Partition a leader (the first host) from a follower that granted it a lease, until the given time.
    CutOffGrantor(usize, usize, LeaseHazard, Time),
    /// Request a random membership change.
    ChangeMembers(GroupId),
    /// Crash the leader of a group.
    CrashLeader(GroupId),
    /// Isolate a leader so that its undecided proposals exist only on its own disk.
    IsolateWithBacklog(GroupId, usize),
    /// Request a membership change in a group that was just split off.
    ChangeChildMembers,
    /// Isolate a host until the given time.
    Isolate(usize, Time),
    /// Make a host's fsyncs very slow.
    SlowDisk(usize),
    /// Crash a process and restart it immediately.
    Restart(usize),
    /// Add a host's node back to a group, with the given number of retries.
    AddMember(GroupId, usize, u32),
    /// Crash or partition these hosts.
    InjectStepFault(Vec<usize>, steps::StepFault),
    /// Start or stop draining a host.
    Drain(usize, bool),
    /// Check whether a trigger's condition holds.
    PollTrigger(triggers::Trigger),
    /// Check whether a stopping process may exit.
    PollStop(stops::Stop),
    /// Run unsafe recovery for the groups that lost their majority.
    Recover,
    /// Restart a host with its old disk after the other nodes have fenced its node, that is, banned its ID.
    RestartFenced(usize),
    /// Deliver a duplicate of the last message in which the first host proposed a heartbeat set (the groups covered by
    /// one shared heartbeat) to the second host.
    RedeliverProposal(usize, usize),
    /// Make a host the leader of every group in which it votes.
    LeadAllGroups(usize),
    /// Power these hosts on again.
    PowerOn(Vec<usize>),
    /// Keep removed members powered off until all members that know of the removal have been replaced.
    ReplaceWitnesses(membership::UnawareMembers),
    /// Wipe a node's disk, unless a group still needs the node.
    WipeNode(NodeId),
    /// Tell a host that a node is down, if that is true and sometimes if it is not.
    ReportDown(usize, NodeId),
}

/// A reason why a follower might stop honouring a lease too early.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaseHazard {
    /// The follower restarts.
    Restart,
    /// The follower restarts with a shorter lease duration in its settings.
    RestartShorter,
    /// The follower's clock is as fast, and the leader's clock as slow, as the drift bound allows.
    FastClock,
}

impl World {
    /// Runs a scheduled action.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn run_action(&mut self, action: Action) -> CheckResult {
        if let Action::PollTrigger(trigger) = action {
            return self.poll_trigger(trigger);
        }
        self.note([23, 0, 0], || format!("nemesis: {action:?}"));
        match action {
            Action::RestoreLinks(links, how) => {
                if !self.nemesis.stopped {
                    links.iter().for_each(|(from, to)| self.network.restore(*from, *to, how));
                }
                self.release_held();
            }
            Action::Flap(from, to, times) => {
                let down = times % 2 == 0;
                if down && times > 0 && !self.nemesis.stopped {
                    self.network.cut(from, to, Cut::Drop);
                } else if !down {
                    self.network.restore(from, to, Cut::Drop);
                }
                if times > 0 {
                    let next = self.now + self.random_duration(MILLISECOND, 400 * MILLISECOND);
                    self.at(next, Event::Action(Action::Flap(from, to, times - 1)));
                }
            }
            Action::RestoreNetwork => self.network.recover(),
            Action::Start(host) => return self.start(host),
            Action::RestoreDiskSpeed(host) => self.hosts[host].disk_slowness = 1,
            Action::RestoreDiskSpace(host) => {
                self.hosts[host].disk_space = DiskSpace::Enough;
                return self.report_disk_space(host, DiskSpace::Enough);
            }
            Action::RestoreWallClock(host) => self.hosts[host].clock.set_wall_offset(0),
            Action::InjectStepFault(victims, fault) if !self.nemesis.stopped => self.inject_step_fault(&victims, fault),
            Action::ChangeMembers(group) if !self.nemesis.stopped => return self.request_random_members_of(group),
            Action::CrashLeader(group) if !self.nemesis.stopped && !self.nemesis.is_paused => {
                if let Some(host) = (0..self.hosts.len()).rfind(|host| self.leads(*host, group)) {
                    self.crash_and_start(host);
                }
            }
            Action::IsolateWithBacklog(group, leader) if !self.nemesis.stopped => {
                self.isolate_with_backlog(group, leader)
            }
            Action::Restart(host) if !self.nemesis.stopped => {
                self.crash(host);
                return self.start(host);
            }
            Action::SlowDisk(host) if !self.nemesis.stopped => {
                self.hosts[host].disk_slowness = self.nemesis.random.between(20, 400);
            }
            Action::Isolate(host, until) if !self.nemesis.stopped => {
                let others: Vec<usize> = (0..self.hosts.len()).filter(|other| *other != host).collect();
                self.partition(host, &others, until);
            }
            Action::ChangeMembers(_)
            | Action::CrashLeader(_)
            | Action::IsolateWithBacklog(..)
            | Action::Restart(_)
            | Action::SlowDisk(_)
            | Action::Isolate(..) => {}
            Action::PollStop(stop) => return self.poll_stop(stop),
            Action::Recover => return self.recover_lost(),
            Action::RestartFenced(host) => return self.restart_fenced(host),
            Action::RedeliverProposal(from, to) if !self.nemesis.stopped => self.redeliver_proposal(from, to),
            Action::LeadAllGroups(host) if !self.nemesis.stopped => return self.lead_all_groups(host),
            Action::PowerOn(hosts) => return hosts.into_iter().try_for_each(|host| self.power_on(host)),
            Action::ReplaceWitnesses(unaware) if !self.nemesis.stopped => return self.replace_witnesses(unaware),
            Action::ChangeChildMembers if !self.nemesis.stopped => return self.change_child_members(),
            Action::ReportDown(host, node) => return self.report_down(host, node),
            Action::WipeNode(node) if !self.nemesis.stopped => self.wipe_node(node),
            Action::InjectStepFault(..)
            | Action::PollTrigger(_)
            | Action::RedeliverProposal(..)
            | Action::LeadAllGroups(_) => {}
            Action::ReplaceWitnesses(_) | Action::WipeNode(_) | Action::ChangeChildMembers => {}
            Action::CutOffGrantor(leader, victim, hazard, until) => {
                if !self.nemesis.stopped {
                    self.partition(leader, &[victim], until);
                    if hazard == LeaseHazard::RestartShorter {
                        self.hosts[victim].config.lease /= 8;
                    }
                    if hazard != LeaseHazard::FastClock {
                        self.crash(victim);
                        let down = self.random_duration(10 * MICROSECOND, 5 * MILLISECOND);
                        self.at(self.now + down, Event::Action(Action::Start(victim)));
                    }
                }
            }
            Action::Drain(host, draining) => self.hosts[host].draining = draining && !self.nemesis.stopped,
            Action::RestoreAddresses(a, b) => {
                // The host may already have its own address back, because all faults were healed or another address
                // swap restored it.
                if self.hosts[a].address != self.hosts[a].home {
                    self.swap_addresses(a, b);
                }
            }
            Action::AddMember(group, host, times) => {
                if times > 0 && !self.nemesis.stopped {
                    let next = self.now + self.random_duration(20 * MILLISECOND, SECOND);
                    self.at(next, Event::Action(Action::AddMember(group, host, times - 1)));
                }
                let Some((node, address)) = self.candidate(host) else { return Ok(()) };
                let votes = self.observer.configuration(group).is_some_and(|configuration| {
                    configuration.member(node).is_some_and(|member| member.role == Role::Voter)
                });
                if !votes {
                    return self.change_members(group, vec![(node, address)], Vec::new());
                }
            }
        }
        Ok(())
    }

    /// Ends all faults, starts all hosts, and stops random fault injection.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn heal(&mut self) -> CheckResult {
        self.note([24, 0, 0], || "all faults end".to_owned());
        self.nemesis.stopped = true;
        self.nemesis.drop_group_until = None;
        self.nemesis.drop_votes = None;
        self.nemesis.drop_acks_from = None;
        self.network.heal();
        self.release_held();
        self.workload.paused_until = 0;
        self.nemesis.powered_off.clear();
        self.finish_upgrade();
        for host in 0..self.hosts.len() {
            self.hosts[host].clock.resume(self.now);
            self.hosts[host].calls_fail = false;
            self.hosts[host].disk.store.fail(0, 0);
            self.hosts[host].disk_slowness = 1;
            self.hosts[host].disk_hangs_until = 0;
            self.hosts[host].sync_fails = false;
            self.hosts[host].paused_until = self.hosts[host].paused_until.min(self.now);
            self.hosts[host].disk_space = DiskSpace::Enough;
            self.hosts[host].draining = false;
            if self.is_stopping(host) {
                self.crash(host);
            }
            let home = self.hosts[host].home.clone();
            if self.hosts[host].address != home {
                self.crash(host);
                self.hosts[host].address.clone_from(&home);
            }
            self.addresses.insert(home, host);
            self.report_disk_space(host, DiskSpace::Enough)?;
        }
        for host in 0..self.hosts.len() {
            self.start(host)?;
        }
        Ok(())
    }
}
