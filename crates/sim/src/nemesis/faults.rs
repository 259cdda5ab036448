//! Injects a [`Fault`]. Implements the basic network, process, disk and clock faults.

use super::Action;
use crate::disk::Disk;
use crate::history::Time;
use crate::invariants::CheckResult;
use crate::network::{Cut, Quality};
use crate::plan::{Fault, MILLISECOND, SECOND};
use crate::world::{Event, World};
use scatter_core::config::ReadMode;
use scatter_core::entry::DiskSpace;
use std::collections::BTreeSet;
use std::time::Duration;

/// The longest duration of a basic fault.
pub(super) const MAX_FAULT_TIME: Time = 6 * SECOND;

impl World {
    pub(super) fn inject(&mut self, fault: Fault) -> CheckResult {
        let end = self.now + self.random_duration(50 * MILLISECOND, MAX_FAULT_TIME);
        match fault {
            Fault::Partition | Fault::Isolate | Fault::OneWay => self.cut(fault, end),
            Fault::Flap => {
                let (from, to) = (self.any_host(), self.any_host());
                let times = self.nemesis.random.between(3, 20) as u32 * 2;
                self.at(self.now, Event::Action(Action::Flap(from, to, times)));
            }
            Fault::BadNetwork => {
                let usual = self.network.usual();
                self.network.worsen(Quality {
                    loss_permille: self.nemesis.random.between(50, 500) as u32,
                    duplicate_permille: self.nemesis.random.below(200) as u32,
                    reorder_permille: self.nemesis.random.below(800) as u32,
                    straggle_permille: self.nemesis.random.below(200) as u32,
                    max_straggle: 2 * SECOND,
                    ..usual
                });
                self.at(end, Event::Action(Action::RestoreNetwork));
            }
            Fault::Crash => {
                let host = self.any_host();
                self.crash_and_start(host);
            }
            Fault::CrashMany => {
                let mut hosts: Vec<usize> = (0..self.hosts.len()).collect();
                self.nemesis.random.shuffle(&mut hosts);
                let count = if self.nemesis.random.permille(400) {
                    hosts.len()
                } else {
                    self.nemesis.random.between(2, hosts.len() as u64) as usize
                };
                for host in hosts.into_iter().take(count) {
                    self.crash_and_start(host);
                }
            }
            Fault::SlowReplay => {
                let host = self.any_host();
                let until = self.now + self.random_duration(SECOND, 8 * SECOND);
                self.nemesis.stall_on_start = (BTreeSet::from([host]), until);
                if self.nemesis.random.permille(500) {
                    // Pause the clients so that the groups become idle. The leader of an idle group assumes that every
                    // member is up to date, which is not true of a host that is still replaying its log.
                    self.workload.paused_until = until;
                }
                if self.nemesis.random.permille(500) {
                    // Drop the host's acknowledgements, so that its peers do not notice the restart.
                    self.nemesis.drop_acks_from = Some((host, self.now + self.lease()));
                    return self.run_action(Action::Restart(host));
                }
                self.crash_and_start(host);
            }
            Fault::Reclaim => self.reclaim_voters(),
            Fault::LongOutage => self.start_long_outage(),
            Fault::Pause | Fault::Suspend | Fault::StallLoop | Fault::StallApply => self.pause(fault),
            Fault::FailCalls => {
                let host = self.any_host();
                self.hosts[host].calls_fail = true;
            }
            Fault::SlowDisk | Fault::HangDisk | Fault::FailSync | Fault::FullDisk => {
                return self.disk_fault(fault, end);
            }
            Fault::WallJump | Fault::WallYears | Fault::ClockRate => self.clock_fault(fault, end),
            Fault::LeaseDuration => self.restart_with_new_lease(),
            Fault::Upgrade => {
                let host = self.any_host();
                self.change_release(host);
            }
            Fault::Rollback => self.roll_back(),
            Fault::Wipe => self.lose_disk(),
            Fault::ChallengeLease => self.challenge_lease(),
            Fault::StaleProposals => self.leave_stale_proposals(),
            Fault::StaleHeartbeatSet => self.replay_heartbeat_set(),
            Fault::LongerLease => self.lengthen_lease(),
            Fault::WipeInBootstrap => self.wipe_in_bootstrap(),
            Fault::CrashAtStep => self.arm_step_fault(),
            Fault::Drain => {
                let host = self.any_host();
                self.hosts[host].draining = true;
                self.at(end, Event::Action(Action::Drain(host, false)));
            }
            Fault::Members => return self.request_random_members(),
            Fault::RemoveAndAdd => return self.request_removal(),
            Fault::AtMembershipDecision => return self.arm_decision_fault(),
            Fault::TransferLeader => return self.request_leader_transfer(),
            Fault::Split => return self.request_split(),
            Fault::Merge => return self.request_transfer(true),
            Fault::Repartition => return self.request_transfer(false),
            Fault::Triggered => return self.start_triggered_operation(),
            Fault::Disaster => self.disaster(),
            Fault::SwapAddresses => {
                let (a, b) = (self.any_host(), self.any_host());
                // Swap addresses only after bootstrap. An earlier swap would amount to changing the list of initial
                // members.
                let is_bootstrapped = |host: usize| {
                    self.hosts[host].process.as_ref().is_some_and(|process| process.node.cluster().is_some())
                };
                if a != b && (0..self.hosts.len()).all(is_bootstrapped) {
                    self.swap_addresses(a, b);
                    self.at(end, Event::Action(Action::RestoreAddresses(a, b)));
                }
            }
        }
        Ok(())
    }

    fn cut(&mut self, fault: Fault, end: Time) {
        let hosts = self.hosts.len();
        let how = if self.nemesis.random.permille(700) { Cut::Drop } else { Cut::Hold };
        let mut side = vec![false; hosts];
        match fault {
            Fault::Isolate => {
                let victim = self.any_host();
                side[victim] = true;
            }
            _ => side.iter_mut().for_each(|side| *side = self.nemesis.random.permille(500)),
        }
        let both = fault != Fault::OneWay;
        let mut links = Vec::new();
        for from in 0..hosts {
            for to in 0..hosts {
                if side[from] != side[to] && (both || side[from]) {
                    links.push((from, to));
                }
            }
        }
        // Only a quarter of the partitions also cut off the clients. In the others, clients still reach all hosts,
        // including a deposed leader.
        if self.nemesis.random.permille(250) {
            for host in (0..hosts).filter(|host| side[*host]) {
                for client in hosts..hosts + self.workload.clients() {
                    links.extend([(client, host), (host, client)]);
                }
            }
        }
        for (from, to) in &links {
            self.network.cut(*from, *to, how);
        }
        self.at(end, Event::Action(Action::RestoreLinks(links, how)));
    }

    pub(super) fn crash_and_start(&mut self, host: usize) {
        self.crash(host);
        if self.hosts[host].copy.is_none() && self.nemesis.random.permille(300) {
            let disk = &self.hosts[host].disk;
            self.hosts[host].copy = (!disk.is_damaged()).then(|| disk.copy());
            // The image may also hold one configuration that is not yet decided.
            let groups = self.hosts[host].copy.iter().flat_map(crate::disk::DiskCopy::groups);
            let known = groups.map(|group| (group, self.observer.configurations(group).len() + 1)).collect();
            self.nemesis.imaged.insert(host, known);
        }
        let down = if self.nemesis.random.permille(300) { 0 } else { self.random_duration(MILLISECOND, 4 * SECOND) };
        self.at(self.now + down, Event::Action(Action::Start(host)));
    }

    fn pause(&mut self, fault: Fault) {
        let host = self.any_host();
        let lease = self.lease();
        let until = self.now + self.random_duration(lease / 8, lease * 8);
        match fault {
            Fault::Pause => self.hosts[host].paused_until = until,
            Fault::Suspend => {
                // Leases assume that clocks keep running, so freeze the clocks only if reads are confirmed by a quorum
                // instead of a lease.
                if self.plan.config.read_mode == ReadMode::Quorum {
                    self.hosts[host].clock.freeze(self.now, until);
                }
                self.hosts[host].paused_until = until;
            }
            _ => {
                if let Some(process) = &mut self.hosts[host].process {
                    if fault == Fault::StallLoop {
                        process.loop_stalled_until = until;
                    } else {
                        process.work_stalled_until = until;
                    }
                }
            }
        }
    }

    fn disk_fault(&mut self, fault: Fault, end: Time) -> CheckResult {
        let host = self.any_host();
        match fault {
            Fault::SlowDisk => {
                self.hosts[host].disk_slowness = self.nemesis.random.between(5, 100);
                self.at(end, Event::Action(Action::RestoreDiskSpeed(host)));
            }
            Fault::HangDisk => self.hosts[host].disk_hangs_until = end,
            Fault::FailSync => self.hosts[host].sync_fails = true,
            _ => {
                // In about a third of the cases, a majority of the disks fills up.
                let all = self.hosts.len();
                let count = if host % 3 == 2 { all / 2 + 1 } else { 1 };
                for host in (host..host + count).map(|host| host % all) {
                    // Odd-numbered hosts keep enough space for deletes.
                    let disk_space = if host.is_multiple_of(2) { DiskSpace::Reserve } else { DiskSpace::Removals };
                    self.hosts[host].disk_space = disk_space;
                    self.at(end, Event::Action(Action::RestoreDiskSpace(host)));
                    self.report_disk_space(host, disk_space)?;
                }
            }
        }
        Ok(())
    }

    fn clock_fault(&mut self, fault: Fault, end: Time) {
        let host = self.any_host();
        let now = self.now;
        match fault {
            Fault::WallJump => {
                let micros = self.nemesis.random.below(7_200_000_000) as i64 - 3_600_000_000;
                self.hosts[host].clock.set_wall_offset(micros);
            }
            Fault::WallYears => {
                self.hosts[host].clock.set_wall_offset(75 * 365 * 86_400 * 1_000_000);
                self.at(end, Event::Action(Action::RestoreWallClock(host)));
            }
            _ => {
                let rate = self.draw_rate();
                self.hosts[host].clock.set_rate(now, rate);
                self.rearm(host);
            }
        }
    }

    /// Reschedules a host's timer after its clock rate has changed.
    pub(super) fn rearm(&mut self, host: usize) {
        let epoch = self.hosts[host].epoch;
        let now = self.now;
        if let Some(process) = &mut self.hosts[host].process {
            process.timer = Some(now);
            self.at(now, Event::Timer(host, epoch));
        }
    }

    /// Restarts a random host with a different lease duration.
    fn restart_with_new_lease(&mut self) {
        let host = self.any_host();
        let lease = self.lease();
        let config = &mut self.hosts[host].config;
        let term = self.nemesis.random.between(lease / 3, lease * 4);
        config.lease = Duration::from_nanos(term);
        // Raise `lease_limit` only on this host. The peers keep their limits, so they might grant shorter leases than
        // this host requests.
        config.lease_limit = config.lease_limit.max(config.lease);
        config.election_min = Duration::from_nanos(term + term / 20);
        config.election_max = Duration::from_nanos(term + term / 2);
        self.crash(host);
        let down = self.random_duration(MILLISECOND, SECOND);
        self.at(self.now + down, Event::Action(Action::Start(host)));
    }

    /// Restores a host's disk from an earlier image, provided that all peers have recorded a later boot of its node.
    fn roll_back(&mut self) {
        let Some(host) = (0..self.hosts.len()).find(|host| self.may_roll_back(*host)) else { return };
        let Some(node) = self.hosts[host].node_id() else { return };
        self.crash(host);
        let Some(copy) = self.hosts[host].copy.take() else { return };
        let newest = self.nemesis.newest_boot(node).map_or(0, |(newest, _)| newest);
        let missed = newest.saturating_sub(copy.node().map_or(0, |record| record.boot));
        self.hosts[host].disk = Disk::restore(&copy);
        self.observer.mark_disk_lost(node);
        self.nemesis.rolled_back.insert(node, self.nemesis.imaged.remove(&host).unwrap_or_default());
        self.nemesis.replaced.push((host, node));
        self.note([21, host as u64, node.0], || format!("the disk of host {host}, node {node}, is rolled back"));
        let up = self.now + self.random_duration(MILLISECOND, SECOND);
        self.at(up, Event::Action(Action::Start(host)));
        if missed < 4 && self.nemesis.random.permille(500) {
            // Restart the host in isolation until its boot counter exceeds the one that its peers recorded.
            let others: Vec<usize> = (0..self.hosts.len()).filter(|other| *other != host).collect();
            let quiet = up + (missed + 1) * 100 * MILLISECOND;
            self.partition(host, &others, quiet);
            for again in 1..=missed {
                self.at(up + again * 100 * MILLISECOND, Event::Action(Action::Restart(host)));
            }
        }
    }

    fn may_roll_back(&self, host: usize) -> bool {
        let Some(node) = self.hosts[host].node_id() else { return false };
        let Some((boot, nonce)) = self.nemesis.newest_boot(node) else { return false };
        let older = self.hosts[host]
            .copy
            .as_ref()
            .and_then(|copy| copy.node())
            .is_some_and(|record| record.node == node && record.boot < boot);
        let seen = self.hosts.iter().enumerate().all(|(other, target)| {
            let known = target.disk.log.peers.get(&node);
            other == host || known.is_some_and(|known| known.boot == boot && known.nonce == nonce)
        });
        older && seen && self.may_lose(node) && !self.was_alone(host, node)
    }

    /// Replaces a random host's disk with an empty one, if every group keeps its majority.
    fn lose_disk(&mut self) {
        let host = self.any_host();
        self.lose_disk_of(host);
    }

    pub(super) fn lose_disk_of(&mut self, host: usize) {
        let Some(node) = self.hosts[host].node_id() else { return };
        if self.hosts[host].disk.log.node.is_some() && self.may_lose(node) {
            self.wipe(host);
            let down = self.random_duration(MILLISECOND, 2 * SECOND);
            self.at(self.now + down, Event::Action(Action::Start(host)));
        }
    }

    pub(super) fn swap_addresses(&mut self, a: usize, b: usize) {
        self.crash(a);
        self.crash(b);
        let first = self.hosts[a].address.clone();
        let second = std::mem::replace(&mut self.hosts[b].address, first.clone());
        self.hosts[a].address.clone_from(&second);
        self.addresses.insert(first, b);
        self.addresses.insert(second, a);
        self.at(self.now + MILLISECOND, Event::Action(Action::Start(a)));
        self.at(self.now + MILLISECOND, Event::Action(Action::Start(b)));
    }
}
