//! The nemesis: injects random faults and admin operations, and schedules the end of each fault.
//!
//! The nemesis stays within the protocol's fault model. A wiped, rolled-back or cloned disk counts as a lost node.
//! Except in the disaster profile, every group keeps a majority. A disk is rolled back only to before a boot that all
//! peers have recorded.

mod disaster;
mod fault_model;
mod membership;
mod operator;
mod power;
mod sequences;
pub mod steps;
mod triggers;

use crate::disk::Disk;
use crate::history::Time;
use crate::invariants::CheckResult;
use crate::network::{Cut, Quality};
use crate::plan::{Fault, MICROSECOND, MILLISECOND, Plan, SECOND};
use crate::random::Random;
use crate::transport::Packet;
use crate::world::{Event, World};
use fault_model::RequestedVoters;
use scatter_core::bootstrap::Origin;
use scatter_core::config::ReadMode;
use scatter_core::entry::Room;
use scatter_core::group::Role;
use scatter_core::input::Input;
use scatter_core::types::{ConfigurationVersion, FeatureLevel, GroupId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A scheduled action of the nemesis: the end of a fault, or the next step of a multi-step fault.
#[derive(Clone, Debug)]
pub enum Action {
    /// Restore these links.
    RestoreLinks(Vec<(usize, usize)>, Cut),
    /// Toggle a link the given number of times.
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
    /// Run unsafe recovery for the groups that lost their majority.
    Recover,
    /// Restart a fenced host with its old disk.
    RestartFenced(usize),
    /// Deliver the first host's last heartbeat set proposal to the second host again.
    RedeliverProposal(usize, usize),
    /// Make a host the leader of every group in which it votes.
    LeadAllGroups(usize),
    /// Power these hosts on again.
    PowerOn(Vec<usize>),
    /// Keep removed members powered off until all members that know of the removal have been replaced.
    ReplaceWitnesses(membership::UnawareMembers),
    /// Wipe a node's disk, unless a group still needs the node.
    WipeNode(NodeId),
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

/// Delayed packets, each with its sending host.
type Withheld = Vec<(usize, Packet)>;

/// The state of fault injection.
#[derive(Debug)]
pub struct Nemesis {
    random: Random,
    faults: Vec<Fault>,
    /// The plan's extra faults and their separate random stream.
    extra: (Vec<Fault>, Random),
    gap: Time,
    /// True once random fault injection has ended.
    pub stopped: bool,
    /// The initial members that were wiped during bootstrap, with the time. Bootstrap may then never complete.
    pub wiped_in_bootstrap: Vec<(NodeId, Time)>,
    /// The nodes that lost their disk, each with its former host.
    pub replaced: Vec<(usize, NodeId)>,
    /// The requested voter sets. Recent ones may still be decided.
    requested: Vec<RequestedVoters>,
    /// The newest boot of each node, with its nonce.
    boots: BTreeMap<NodeId, (u64, u64)>,
    /// The fault that waits for a specific step of a group operation.
    armed: Option<steps::ArmedFault>,
    /// The distinct step faults injected so far.
    pub step_faults: Vec<steps::StepFault>,
    /// The nodes whose disk was rolled back.
    rolled_back: BTreeSet<NodeId>,
    /// The boot nonces of the processes that run on a rolled-back disk.
    rolled_back_nonces: BTreeSet<u64>,
    /// The time until which messages between groups are duplicated.
    duplicate_until: Time,
    /// The time until which data stores are not flushed.
    no_flush_until: Time,
    /// The hosts whose applier is stalled after a restart, and the end of the stall.
    stall_on_start: (BTreeSet<usize>, Time),
    /// A host that still flushes its store while flushes are suppressed elsewhere.
    still_flushing: Option<usize>,
    /// The groups and nodes lost in disasters.
    lost: disaster::Losses,
    /// Drops the first group's votes on the second group's operations, until the given time.
    drop_votes: Option<(GroupId, GroupId, Time)>,
    /// Drops this host's `Accepted` messages until the given time.
    pub(crate) drop_acks_from: Option<(usize, Time)>,
    /// Drops all of a group's replica messages to this host, until the given time.
    drop_group_until: Option<(GroupId, usize, Time)>,
    /// Drops a group's entries and snapshots to this host. Other messages still arrive.
    pub(crate) drop_replication: Option<(GroupId, usize)>,
    /// For each (group, host), drops all of the group's replica messages to the host.
    pub(crate) drop_group: BTreeSet<(GroupId, usize)>,
    /// Buffers a group's replica messages to this host for later delivery.
    pub(crate) withheld: Option<(GroupId, usize, Withheld)>,
    /// Stops replication to this host after the group's next Resolve entry. The host accepts the entry but never learns
    /// that it is decided.
    pub(crate) drop_after_resolve: Option<(GroupId, usize)>,
    /// A host whose store is not flushed.
    pub(crate) unflushed: Option<usize>,
    /// Drops the `Resolved` and `Moved` replies to this group, so its decisions stay undelivered.
    pub(crate) drop_decision_acks: Option<GroupId>,
    /// True if Accepts that carry a seal are dropped.
    pub(crate) drop_seals: bool,
    /// The last heartbeat set proposal sent on each link.
    proposals: BTreeMap<(usize, usize), Packet>,
    /// The hosts that are powered off and must not be restarted.
    powered_off: BTreeSet<usize>,
    /// The membership change whose decision triggers a fault.
    armed_change: Option<membership::ArmedChange>,
    /// The last configuration of each group that was confirmed to the operator.
    confirmed: BTreeMap<GroupId, ConfigurationVersion>,
    /// Drops all snapshot chunks to this host.
    pub(crate) drop_snapshots_to: Option<usize>,
    /// Drops all catch-up entries to this host.
    pub(crate) drop_catch_up_to: Option<usize>,
    /// True if heartbeat set proposals are dropped.
    pub(crate) drop_heartbeat_sets: bool,
    /// Drops all peer messages to and from this host, except ReadIndex requests and replies.
    pub(crate) read_index_only: Option<usize>,
    /// If set, buffers the results of key counts with their hosts, to simulate slow counting.
    pub(crate) counts: Option<Vec<(usize, Input)>>,
    /// The highest feature level that all nodes have supported at the same time.
    pub(crate) common_level: FeatureLevel,
}

impl Nemesis {
    /// Creates the nemesis for a plan.
    #[must_use]
    pub fn new(plan: &Plan, random: Random) -> Self {
        Self {
            random,
            faults: plan.faults.clone(),
            extra: (plan.extra.clone(), Random::new(plan.extra_seed)),
            gap: plan.fault_gap,
            stopped: false,
            wiped_in_bootstrap: Vec::new(),
            replaced: Vec::new(),
            requested: Vec::new(),
            armed: None,
            step_faults: Vec::new(),
            boots: BTreeMap::new(),
            rolled_back: BTreeSet::new(),
            rolled_back_nonces: BTreeSet::new(),
            duplicate_until: 0,
            no_flush_until: 0,
            stall_on_start: (BTreeSet::new(), 0),
            still_flushing: None,
            lost: disaster::Losses::default(),
            drop_votes: None,
            drop_acks_from: None,
            drop_group_until: None,
            drop_replication: None,
            withheld: None,
            drop_decision_acks: None,
            drop_group: BTreeSet::new(),
            drop_after_resolve: None,
            unflushed: None,
            drop_seals: false,
            proposals: BTreeMap::new(),
            powered_off: BTreeSet::new(),
            armed_change: None,
            confirmed: BTreeMap::new(),
            drop_snapshots_to: None,
            drop_catch_up_to: None,
            drop_heartbeat_sets: false,
            read_index_only: None,
            counts: None,
            common_level: FeatureLevel::default(),
        }
    }

    /// Records the start of a process.
    pub fn started(&mut self, node: NodeId, boot: u64, nonce: u64) {
        if self.rolled_back.contains(&node) {
            self.rolled_back_nonces.insert(nonce);
        }
        let newest = self.boots.entry(node).or_insert((boot, nonce));
        if boot > newest.0 {
            *newest = (boot, nonce);
        }
    }

    /// Returns the highest boot counter of a node, with its nonce.
    #[must_use]
    pub fn newest_boot(&self, node: NodeId) -> Option<(u64, u64)> {
        self.boots.get(&node).copied()
    }

    /// Returns true if the process with this boot nonce runs on a rolled-back disk.
    #[must_use]
    pub fn is_rolled_back(&self, nonce: u64) -> bool {
        self.rolled_back_nonces.contains(&nonce)
    }
}

impl World {
    /// Returns a host's bootstrap settings.
    #[must_use]
    pub fn origin(&self, host: usize) -> Origin {
        let founders: Vec<String> = (0..self.plan.founders).map(|founder| self.hosts[founder].home.clone()).collect();
        let founds = self.plan.bootstrap && self.hosts[host].founder;
        Origin {
            address: self.hosts[host].address.clone(),
            founders: if founds { founders } else { Vec::new() },
            seeds: self.seeds(host),
        }
    }

    /// Injects a random fault and schedules the next one.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn inject_next_fault(&mut self) -> CheckResult {
        if self.nemesis.stopped || self.nemesis.faults.is_empty() {
            return Ok(());
        }
        let wait = self.nemesis.random.below(self.nemesis.gap) + self.nemesis.gap / 4;
        self.at(self.now + wait, Event::Nemesis);
        if self.nemesis.random.permille(300) && self.plan.policies.is_none() {
            self.repair()?;
        }
        let fault = {
            let nemesis = &mut self.nemesis;
            *nemesis.random.pick(&nemesis.faults)
        };
        self.note([20, fault as u64, 0], || format!("fault: {fault:?}"));
        self.inject(fault)?;
        self.inject_extra()
    }

    /// Injects an extra fault with a probability of 30 %. Extra faults draw from a separate random stream.
    fn inject_extra(&mut self) -> CheckResult {
        let (faults, random) = &mut self.nemesis.extra;
        if faults.is_empty() || !random.permille(300) {
            return Ok(());
        }
        let fault = *random.pick(faults);
        self.note([33, fault as u64, 0], || format!("extra fault: {fault:?}"));
        std::mem::swap(&mut self.nemesis.random, &mut self.nemesis.extra.1);
        let result = self.inject(fault);
        std::mem::swap(&mut self.nemesis.random, &mut self.nemesis.extra.1);
        result
    }

    /// Returns the random stream for faults.
    pub(crate) fn nemesis_random(&mut self) -> &mut Random {
        &mut self.nemesis.random
    }

    /// Returns true if the group's replica messages to `host` are currently dropped.
    pub(crate) fn drops_group_messages(&self, host: usize, group: GroupId) -> bool {
        self.nemesis.drop_group_until.is_some_and(|(of, who, until)| of == group && who == host && self.now < until)
    }

    /// Returns true if the host's `Accepted` messages are currently dropped.
    pub(crate) fn drops_acks_from(&self, host: usize) -> bool {
        self.nemesis.drop_acks_from.is_some_and(|(drop_acks_from, until)| drop_acks_from == host && self.now < until)
    }

    fn any_host(&mut self) -> usize {
        let hosts = self.hosts.len();
        // Prefer leaders, because their failures exercise more of the protocol.
        let leaders: Vec<usize> = (0..hosts).filter(|host| self.leads_any(*host)).collect();
        if !leaders.is_empty() && self.nemesis.random.permille(400) {
            return *self.nemesis.random.pick(&leaders);
        }
        self.nemesis.random.index(hosts)
    }

    fn leads_any(&self, host: usize) -> bool {
        self.groups().iter().any(|group| self.leads(host, *group))
    }

    pub(crate) fn leads(&self, host: usize, group: GroupId) -> bool {
        let now = self.hosts[host].clock.now(self.now);
        self.hosts[host].process.as_ref().is_some_and(|process| {
            process.node.status(now).iter().any(|status| status.replica.group == group && status.role == "leader")
        })
    }

    fn random_duration(&mut self, min: Time, max: Time) -> Time {
        self.nemesis.random.spread(min, max)
    }

    fn lease(&self) -> Time {
        u64::try_from(self.plan.config.lease.as_nanos()).unwrap_or(SECOND)
    }

    fn inject(&mut self, fault: Fault) -> CheckResult {
        let end = self.now + self.random_duration(50 * MILLISECOND, 6 * SECOND);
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
                    // Pause the clients: in an idle group the leader assumes that every member is up to date.
                    self.workload.paused_until = until;
                }
                // A separate random stream leaves the rest of the seed's schedule unchanged.
                if Random::new(self.plan.seed ^ self.now).permille(500) {
                    // Drop the host's acknowledgements, so that its peers do not notice the restart.
                    self.nemesis.drop_acks_from = Some((host, self.now + self.lease()));
                    return self.run_action(Action::Restart(host));
                }
                self.crash_and_start(host);
            }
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
                // A swap during bootstrap would amount to changing the list of initial members.
                let born = |host: usize| {
                    self.hosts[host].process.as_ref().is_some_and(|process| process.node.cluster().is_some())
                };
                if a != b && (0..self.hosts.len()).all(born) {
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
        // Clients can usually still reach all hosts, in particular a deposed leader.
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

    fn crash_and_start(&mut self, host: usize) {
        self.crash(host);
        if self.hosts[host].copy.is_none() && self.nemesis.random.permille(300) {
            self.hosts[host].copy = Some(self.hosts[host].disk.copy());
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
                // Leases assume that clocks keep running, so freeze the clocks only in quorum mode.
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
                    let room = if host.is_multiple_of(2) { Room::Reserve } else { Room::Removals };
                    self.hosts[host].room = room;
                    self.at(end, Event::Action(Action::RestoreDiskSpace(host)));
                    self.report_disk_space(host, room)?;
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
    fn rearm(&mut self, host: usize) {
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
        // Raise only this host's limit. Its peers may still grant shorter leases.
        config.lease_limit = config.lease_limit.max(config.lease);
        config.election_min = Duration::from_nanos(term + term / 20);
        config.election_max = Duration::from_nanos(term + term / 2);
        self.crash(host);
        let down = self.random_duration(MILLISECOND, SECOND);
        self.at(self.now + down, Event::Action(Action::Start(host)));
    }

    /// Rolls a disk back to before a boot that all peers have recorded.
    fn roll_back(&mut self) {
        let Some(host) = (0..self.hosts.len()).find(|host| self.may_roll_back(*host)) else { return };
        let Some(node) = self.hosts[host].node_id() else { return };
        self.crash(host);
        let Some(copy) = self.hosts[host].copy.take() else { return };
        let newest = self.nemesis.newest_boot(node).map_or(0, |(newest, _)| newest);
        let missed = newest.saturating_sub(copy.node().map_or(0, |record| record.boot));
        self.hosts[host].disk = Disk::restore(&copy);
        self.observer.mark_disk_lost(node);
        self.nemesis.rolled_back.insert(node);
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

    fn lose_disk_of(&mut self, host: usize) {
        let Some(node) = self.hosts[host].node_id() else { return };
        if self.hosts[host].disk.log.node.is_some() && self.may_lose(node) {
            self.wipe(host);
            let down = self.random_duration(MILLISECOND, 2 * SECOND);
            self.at(self.now + down, Event::Action(Action::Start(host)));
        }
    }

    fn any_group(&mut self) -> Option<GroupId> {
        let groups = self.groups();
        if groups.is_empty() { None } else { Some(*self.nemesis.random.pick(&groups)) }
    }

    fn swap_addresses(&mut self, a: usize, b: usize) {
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

    /// Runs a scheduled action.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn run_action(&mut self, action: Action) -> CheckResult {
        if let Action::PollTrigger(ambush) = action {
            return self.poll_trigger(ambush);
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
                self.hosts[host].room = Room::Enough;
                return self.report_disk_space(host, Room::Enough);
            }
            Action::RestoreWallClock(host) => self.hosts[host].clock.set_wall_offset(0),
            Action::InjectStepFault(victims, fault) if !self.nemesis.stopped => self.inject_step_fault(&victims, fault),
            Action::ChangeMembers(group) if !self.nemesis.stopped => return self.request_random_members_of(group),
            Action::CrashLeader(group) if !self.nemesis.stopped => {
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
            Action::Recover => return self.recover_lost(),
            Action::RestartFenced(host) => return self.restart_fenced(host),
            Action::RedeliverProposal(from, to) if !self.nemesis.stopped => self.redeliver_proposal(from, to),
            Action::LeadAllGroups(host) if !self.nemesis.stopped => return self.lead_all_groups(host),
            Action::PowerOn(hosts) => return hosts.into_iter().try_for_each(|host| self.power_on(host)),
            Action::ReplaceWitnesses(unaware) if !self.nemesis.stopped => return self.replace_witnesses(unaware),
            Action::ChangeChildMembers if !self.nemesis.stopped => return self.change_child_members(),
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
                // Healing or another swap may already have restored the address.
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
            self.hosts[host].room = Room::Enough;
            self.hosts[host].draining = false;
            let home = self.hosts[host].home.clone();
            if self.hosts[host].address != home {
                self.crash(host);
                self.hosts[host].address.clone_from(&home);
            }
            self.addresses.insert(home, host);
            self.report_disk_space(host, Room::Enough)?;
        }
        for host in 0..self.hosts.len() {
            self.start(host)?;
        }
        Ok(())
    }
}
