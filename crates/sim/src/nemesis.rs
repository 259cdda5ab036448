//! The nemesis: injects random faults and admin operations, and schedules the end of each fault.
//!
//! The nemesis stays within the protocol's fault model. A wiped, rolled-back or cloned disk counts as a lost node.
//! Except in the disaster profile, every group keeps a majority. A disk is rolled back only to before a boot that all
//! peers have recorded.

mod absence;
mod ambush;
mod changes;
mod disaster;
mod losses;
mod operator;
mod plots;
pub mod steps;

use crate::disk::Disk;
use crate::history::Time;
use crate::invariants::Checked;
use crate::network::{Cut, Quality};
use crate::plan::{Fault, MICROSECOND, MILLISECOND, Plan, SECOND};
use crate::random::Random;
use crate::transport::Packet;
use crate::world::{Event, World};
use losses::Ordered;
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
pub enum Undo {
    /// Restore these links.
    Mend(Vec<(usize, usize)>, Cut),
    /// Toggle a link the given number of times.
    Flap(usize, usize, u32),
    /// Restore the normal network quality.
    Network,
    /// Start a host's process.
    Start(usize),
    /// Restore a disk's normal speed.
    Disk(usize),
    /// Restore a disk's free space.
    Space(usize),
    /// Correct a host's wall clock.
    Wall(usize),
    /// Swap the addresses of two hosts back.
    Addresses(usize, usize),
    /// Partition a leader (the first host) from a follower that granted it a lease, until the given time.
    Usurp(usize, usize, Weakness, Time),
    /// Request a random membership change.
    Order(GroupId),
    /// Crash the leader of a group.
    Unseat(GroupId),
    /// Isolate a leader so that its undecided proposals exist only on its own disk.
    Strand(GroupId, usize),
    /// Request a membership change in a group that was just split off.
    Rebirth,
    /// Isolate a host until the given time.
    Part(usize, Time),
    /// Make a host's fsyncs very slow.
    Slow(usize),
    /// Crash a process and restart it immediately.
    Restart(usize),
    /// Add a host's node back to a group, with the given number of retries.
    Add(GroupId, usize, u32),
    /// Crash or partition these hosts.
    Strike(Vec<usize>, steps::Blow),
    /// Start or stop draining a host.
    Drain(usize, bool),
    /// Check whether a trigger's condition holds.
    Ambush(ambush::Ambush),
    /// Run unsafe recovery for the groups that lost their majority.
    Recover,
    /// Restart a fenced host with its old disk.
    ComeBack(usize),
    /// Deliver the first host's last heartbeat set proposal to the second host again.
    Rehear(usize, usize),
    /// Make a host the leader of every group in which it votes.
    Crown(usize),
    /// Power these hosts on again.
    BringBack(Vec<usize>),
    /// Keep removed members powered off until all members that know of the removal have been replaced.
    Exile(changes::Exile),
    /// Wipe a node's disk, unless a group still needs the node.
    Destroy(NodeId),
}

/// A reason why a follower might stop honouring a lease too early.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Weakness {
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
    further: (Vec<Fault>, Random),
    gap: Time,
    /// True once random fault injection has ended.
    pub stopped: bool,
    /// The initial members that were wiped during bootstrap, with the time. Bootstrap may then never complete.
    pub spoiled: Vec<(NodeId, Time)>,
    /// The nodes that lost their disk, each with its former host.
    pub replaced: Vec<(usize, NodeId)>,
    /// The requested voter sets. Recent ones may still be decided.
    ordered: Vec<Ordered>,
    /// The newest boot of each node, with its nonce.
    boots: BTreeMap<NodeId, (u64, u64)>,
    /// The fault that waits for a specific step of a group operation.
    armed: Option<steps::Armed>,
    /// The distinct step faults injected so far.
    pub struck: Vec<steps::Blow>,
    /// The nodes whose disk was rolled back.
    tampered: BTreeSet<NodeId>,
    /// The boot nonces of the processes that run on a rolled-back disk.
    impostors: BTreeSet<u64>,
    /// The time until which messages between groups are duplicated.
    echoes_until: Time,
    /// The time until which data stores are not flushed.
    forgetful_until: Time,
    /// The hosts whose applier is stalled after a restart, and the end of the stall.
    stunned: (BTreeSet<usize>, Time),
    /// A host that still flushes its store while flushes are suppressed elsewhere.
    remembers: Option<usize>,
    /// The groups and nodes lost in disasters.
    lost: disaster::Lost,
    /// Drops the first group's votes on the second group's operations, until the given time.
    silenced: Option<(GroupId, GroupId, Time)>,
    /// Drops this host's `Accepted` messages until the given time.
    pub(crate) hushed: Option<(usize, Time)>,
    /// Drops all of a group's replica messages to this host, until the given time.
    deprived: Option<(GroupId, usize, Time)>,
    /// Drops a group's entries and snapshots to this host. Other messages still arrive.
    pub(crate) untaught: Option<(GroupId, usize)>,
    /// For each (group, host), drops all of the group's replica messages to the host.
    pub(crate) deaf: BTreeSet<(GroupId, usize)>,
    /// Buffers a group's replica messages to this host for later delivery.
    pub(crate) withheld: Option<(GroupId, usize, Withheld)>,
    /// Stops replication to this host after the group's next Resolve entry. The host accepts the entry but never learns
    /// that it is decided.
    pub(crate) unresolved: Option<(GroupId, usize)>,
    /// A host whose store is not flushed.
    pub(crate) unflushed: Option<usize>,
    /// Drops the `Resolved` and `Moved` replies to this group, so its decisions stay undelivered.
    pub(crate) unanswered: Option<GroupId>,
    /// True if Accepts that carry a seal are dropped.
    pub(crate) loses_seals: bool,
    /// The last heartbeat set proposal sent on each link.
    proposals: BTreeMap<(usize, usize), Packet>,
    /// The hosts that are powered off and must not be restarted.
    away: BTreeSet<usize>,
    /// The membership change whose decision triggers a fault.
    expected: Option<changes::Expected>,
    /// The last configuration of each group that was confirmed to the operator.
    told: BTreeMap<GroupId, ConfigurationVersion>,
    has_filled: bool,
    /// Drops all snapshot chunks to this host.
    pub(crate) starved: Option<usize>,
    /// Drops all catch-up entries to this host.
    pub(crate) unfed: Option<usize>,
    /// True if heartbeat set proposals are dropped.
    pub(crate) uncovers: bool,
    /// Drops all peer messages to and from this host, except ReadIndex requests and replies.
    pub(crate) asks_only: Option<usize>,
    /// If set, buffers the results of key counts with their hosts, to simulate slow counting.
    pub(crate) counts: Option<Vec<(usize, Input)>>,
    /// The highest feature level that all nodes have supported at the same time.
    pub(crate) level_told: FeatureLevel,
}

impl Nemesis {
    /// Creates the nemesis for a plan.
    #[must_use]
    pub fn new(plan: &Plan, random: Random) -> Self {
        Self {
            random,
            faults: plan.faults.clone(),
            further: (plan.further.clone(), Random::new(plan.further_seed)),
            gap: plan.fault_gap,
            stopped: false,
            spoiled: Vec::new(),
            replaced: Vec::new(),
            ordered: Vec::new(),
            armed: None,
            struck: Vec::new(),
            boots: BTreeMap::new(),
            tampered: BTreeSet::new(),
            impostors: BTreeSet::new(),
            echoes_until: 0,
            forgetful_until: 0,
            stunned: (BTreeSet::new(), 0),
            remembers: None,
            lost: disaster::Lost::default(),
            silenced: None,
            hushed: None,
            deprived: None,
            untaught: None,
            withheld: None,
            unanswered: None,
            deaf: BTreeSet::new(),
            unresolved: None,
            unflushed: None,
            loses_seals: false,
            proposals: BTreeMap::new(),
            away: BTreeSet::new(),
            expected: None,
            told: BTreeMap::new(),
            has_filled: false,
            starved: None,
            unfed: None,
            uncovers: false,
            asks_only: None,
            counts: None,
            level_told: FeatureLevel::default(),
        }
    }

    /// Records the start of a process.
    pub fn started(&mut self, node: NodeId, boot: u64, nonce: u64) {
        if self.tampered.contains(&node) {
            self.impostors.insert(nonce);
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
    pub fn is_impostor(&self, nonce: u64) -> bool {
        self.impostors.contains(&nonce)
    }
}

impl World {
    /// Returns a host's bootstrap settings.
    #[must_use]
    pub fn origin(&self, host: usize) -> Origin {
        let founders: Vec<String> = (0..self.plan.founders).map(|founder| self.hosts[founder].home.clone()).collect();
        let founds = self.plan.birth && self.hosts[host].founder;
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
    pub fn nemesis_acts(&mut self) -> Checked {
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
        self.befall(fault)?;
        self.befall_further()
    }

    /// Injects an extra fault with a probability of 30 %. Extra faults draw from a separate random stream.
    fn befall_further(&mut self) -> Checked {
        let (faults, random) = &mut self.nemesis.further;
        if faults.is_empty() || !random.permille(300) {
            return Ok(());
        }
        let fault = *random.pick(faults);
        self.note([33, fault as u64, 0], || format!("extra fault: {fault:?}"));
        std::mem::swap(&mut self.nemesis.random, &mut self.nemesis.further.1);
        let befallen = self.befall(fault);
        std::mem::swap(&mut self.nemesis.random, &mut self.nemesis.further.1);
        befallen
    }

    /// Returns the random stream for faults.
    pub(crate) fn nemesis_random(&mut self) -> &mut Random {
        &mut self.nemesis.random
    }

    /// Returns true if the group's replica messages to `host` are currently dropped.
    pub(crate) fn is_deprived(&self, host: usize, group: GroupId) -> bool {
        self.nemesis.deprived.is_some_and(|(of, who, until)| of == group && who == host && self.now < until)
    }

    /// Returns true if the host's `Accepted` messages are currently dropped.
    pub(crate) fn is_hushed(&self, host: usize) -> bool {
        self.nemesis.hushed.is_some_and(|(hushed, until)| hushed == host && self.now < until)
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

    fn span(&mut self, least: Time, most: Time) -> Time {
        self.nemesis.random.spread(least, most)
    }

    fn lease(&self) -> Time {
        u64::try_from(self.plan.config.lease.as_nanos()).unwrap_or(SECOND)
    }

    fn befall(&mut self, fault: Fault) -> Checked {
        let end = self.now + self.span(50 * MILLISECOND, 6 * SECOND);
        match fault {
            Fault::Halves | Fault::Isolate | Fault::OneWay => self.cut(fault, end),
            Fault::Flap => {
                let (from, to) = (self.any_host(), self.any_host());
                let times = self.nemesis.random.between(3, 20) as u32 * 2;
                self.at(self.now, Event::Undo(Undo::Flap(from, to, times)));
            }
            Fault::BadNetwork => {
                let usual = self.network.usual();
                self.network.worsen(Quality {
                    loss_permille: self.nemesis.random.between(50, 500) as u32,
                    double_permille: self.nemesis.random.below(200) as u32,
                    reorder_permille: self.nemesis.random.below(800) as u32,
                    straggle_permille: self.nemesis.random.below(200) as u32,
                    straggle_most: 2 * SECOND,
                    ..usual
                });
                self.at(end, Event::Undo(Undo::Network));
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
            Fault::Replay => {
                let host = self.any_host();
                let until = self.now + self.span(SECOND, 8 * SECOND);
                self.nemesis.stunned = (BTreeSet::from([host]), until);
                if self.nemesis.random.permille(500) {
                    // Pause the clients: in an idle group the leader assumes that every member is up to date.
                    self.workload.rests_until = until;
                }
                // A separate random stream leaves the rest of the seed's schedule unchanged.
                if Random::new(self.plan.seed ^ self.now).permille(500) {
                    // Drop the host's acknowledgements, so that its peers do not notice the restart.
                    self.nemesis.hushed = Some((host, self.now + self.lease()));
                    return self.undo(Undo::Restart(host));
                }
                self.crash_and_start(host);
            }
            Fault::Absence => self.absence(),
            Fault::Pause | Fault::Suspend | Fault::StallLoop | Fault::StallApply => self.pause(fault),
            Fault::FailCalls => {
                let host = self.any_host();
                self.hosts[host].calls_fail = true;
            }
            Fault::SlowDisk | Fault::HangDisk | Fault::FailSync | Fault::FullDisk => {
                return self.disk_fault(fault, end);
            }
            Fault::WallJump | Fault::WallYears | Fault::Rate => self.clock_fault(fault, end),
            Fault::LeaseTerm => self.resettle(),
            Fault::Upgrade => {
                let host = self.any_host();
                self.change_release(host);
            }
            Fault::Rollback => self.roll_back(),
            Fault::Wipe => self.lose_disk(),
            Fault::Usurp => self.usurp(),
            Fault::Strand => self.strand(),
            Fault::Mishear => self.mishear(),
            Fault::Lengthen => self.lengthen(),
            Fault::Spoil => self.spoil(),
            Fault::CrashAtStep => self.arm(),
            Fault::Drain => {
                let host = self.any_host();
                self.hosts[host].draining = true;
                self.at(end, Event::Undo(Undo::Drain(host, false)));
            }
            Fault::Members => return self.order_members(),
            Fault::RemoveAndAdd => return self.order_removal(),
            Fault::Turn => return self.order_turn(),
            Fault::HandOver => return self.order_hand_over(),
            Fault::Split => return self.order_split(),
            Fault::Merge => return self.order_takeover(true),
            Fault::Repartition => return self.order_takeover(false),
            Fault::Ambush => return self.ambush(),
            Fault::Disaster => self.disaster(),
            Fault::SwapAddresses => {
                let (a, b) = (self.any_host(), self.any_host());
                // A swap during bootstrap would amount to changing the list of initial members.
                let born = |host: usize| {
                    self.hosts[host].process.as_ref().is_some_and(|process| process.node.cluster().is_some())
                };
                if a != b && (0..self.hosts.len()).all(born) {
                    self.swap_addresses(a, b);
                    self.at(end, Event::Undo(Undo::Addresses(a, b)));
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
                for client in hosts..hosts + self.workload.sessions() {
                    links.extend([(client, host), (host, client)]);
                }
            }
        }
        for (from, to) in &links {
            self.network.cut(*from, *to, how);
        }
        self.at(end, Event::Undo(Undo::Mend(links, how)));
    }

    fn crash_and_start(&mut self, host: usize) {
        self.crash(host);
        if self.hosts[host].copy.is_none() && self.nemesis.random.permille(300) {
            self.hosts[host].copy = Some(self.hosts[host].disk.copy());
        }
        let down = if self.nemesis.random.permille(300) { 0 } else { self.span(MILLISECOND, 4 * SECOND) };
        self.at(self.now + down, Event::Undo(Undo::Start(host)));
    }

    fn pause(&mut self, fault: Fault) {
        let host = self.any_host();
        let lease = self.lease();
        let until = self.now + self.span(lease / 8, lease * 8);
        match fault {
            Fault::Pause => self.hosts[host].paused_until = until,
            Fault::Suspend => {
                // Leases assume that clocks keep running, so freeze the clocks only in quorum mode.
                if self.plan.config.read_mode == ReadMode::Quorum {
                    self.hosts[host].clock.hold(self.now, until);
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

    fn disk_fault(&mut self, fault: Fault, end: Time) -> Checked {
        let host = self.any_host();
        match fault {
            Fault::SlowDisk => {
                self.hosts[host].disk_slowness = self.nemesis.random.between(5, 100);
                self.at(end, Event::Undo(Undo::Disk(host)));
            }
            Fault::HangDisk => self.hosts[host].disk_hangs_until = end,
            Fault::FailSync => self.hosts[host].sync_fails = true,
            _ => {
                self.nemesis.has_filled = true;
                // In about a third of the cases, a majority of the disks fills up.
                let all = self.hosts.len();
                let count = if host % 3 == 2 { all / 2 + 1 } else { 1 };
                for host in (host..host + count).map(|host| host % all) {
                    // Odd-numbered hosts keep enough space for deletes.
                    let room = if host.is_multiple_of(2) { Room::Reserve } else { Room::Removals };
                    self.hosts[host].room = room;
                    self.at(end, Event::Undo(Undo::Space(host)));
                    self.tell_room(host, room)?;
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
                self.at(end, Event::Undo(Undo::Wall(host)));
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
    fn resettle(&mut self) {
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
        let down = self.span(MILLISECOND, SECOND);
        self.at(self.now + down, Event::Undo(Undo::Start(host)));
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
        self.observer.condemn(node);
        self.nemesis.tampered.insert(node);
        self.nemesis.replaced.push((host, node));
        self.note([21, host as u64, node.0], || format!("the disk of host {host}, node {node}, is rolled back"));
        let up = self.now + self.span(MILLISECOND, SECOND);
        self.at(up, Event::Undo(Undo::Start(host)));
        if missed < 4 && self.nemesis.random.permille(500) {
            // Restart the host in isolation until its boot counter exceeds the one that its peers recorded.
            let others: Vec<usize> = (0..self.hosts.len()).filter(|other| *other != host).collect();
            let quiet = up + (missed + 1) * 100 * MILLISECOND;
            self.part(host, &others, quiet);
            for again in 1..=missed {
                self.at(up + again * 100 * MILLISECOND, Event::Undo(Undo::Restart(host)));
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
            let down = self.span(MILLISECOND, 2 * SECOND);
            self.at(self.now + down, Event::Undo(Undo::Start(host)));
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
        self.at(self.now + MILLISECOND, Event::Undo(Undo::Start(a)));
        self.at(self.now + MILLISECOND, Event::Undo(Undo::Start(b)));
    }

    /// Runs a scheduled action.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn undo(&mut self, undo: Undo) -> Checked {
        if let Undo::Ambush(ambush) = undo {
            return self.look_out(ambush);
        }
        self.note([23, 0, 0], || format!("nemesis: {undo:?}"));
        match undo {
            Undo::Mend(links, how) => {
                if !self.nemesis.stopped {
                    links.iter().for_each(|(from, to)| self.network.mend(*from, *to, how));
                }
                self.release_held();
            }
            Undo::Flap(from, to, times) => {
                let down = times % 2 == 0;
                if down && times > 0 && !self.nemesis.stopped {
                    self.network.cut(from, to, Cut::Drop);
                } else if !down {
                    self.network.mend(from, to, Cut::Drop);
                }
                if times > 0 {
                    let next = self.now + self.span(MILLISECOND, 400 * MILLISECOND);
                    self.at(next, Event::Undo(Undo::Flap(from, to, times - 1)));
                }
            }
            Undo::Network => self.network.recover(),
            Undo::Start(host) => return self.start(host),
            Undo::Disk(host) => self.hosts[host].disk_slowness = 1,
            Undo::Space(host) => {
                self.hosts[host].room = Room::Enough;
                return self.tell_room(host, Room::Enough);
            }
            Undo::Wall(host) => self.hosts[host].clock.set_wall_offset(0),
            Undo::Strike(victims, blow) if !self.nemesis.stopped => self.strike(&victims, blow),
            Undo::Order(group) if !self.nemesis.stopped => return self.order_members_of(group),
            Undo::Unseat(group) if !self.nemesis.stopped => {
                if let Some(host) = (0..self.hosts.len()).rfind(|host| self.leads(*host, group)) {
                    self.crash_and_start(host);
                }
            }
            Undo::Strand(group, leader) if !self.nemesis.stopped => self.strand_backlog(group, leader),
            Undo::Restart(host) if !self.nemesis.stopped => {
                self.crash(host);
                return self.start(host);
            }
            Undo::Slow(host) if !self.nemesis.stopped => {
                self.hosts[host].disk_slowness = self.nemesis.random.between(20, 400);
            }
            Undo::Part(host, until) if !self.nemesis.stopped => {
                let others: Vec<usize> = (0..self.hosts.len()).filter(|other| *other != host).collect();
                self.part(host, &others, until);
            }
            Undo::Order(_) | Undo::Unseat(_) | Undo::Strand(..) | Undo::Restart(_) | Undo::Slow(_) | Undo::Part(..) => {
            }
            Undo::Recover => return self.recover_lost(),
            Undo::ComeBack(host) => return self.come_back(host),
            Undo::Rehear(from, to) if !self.nemesis.stopped => self.rehear(from, to),
            Undo::Crown(host) if !self.nemesis.stopped => return self.crown(host),
            Undo::BringBack(hosts) => return hosts.into_iter().try_for_each(|host| self.bring_back(host)),
            Undo::Exile(exile) if !self.nemesis.stopped => return self.exile(exile),
            Undo::Rebirth if !self.nemesis.stopped => return self.order_rebirth(),
            Undo::Destroy(node) if !self.nemesis.stopped => self.destroy(node),
            Undo::Strike(..) | Undo::Ambush(_) | Undo::Rehear(..) | Undo::Crown(_) => {}
            Undo::Exile(_) | Undo::Destroy(_) | Undo::Rebirth => {}
            Undo::Usurp(leader, victim, weakness, until) => {
                if !self.nemesis.stopped {
                    self.part(leader, &[victim], until);
                    if weakness == Weakness::RestartShorter {
                        self.hosts[victim].config.lease /= 8;
                    }
                    if weakness != Weakness::FastClock {
                        self.crash(victim);
                        let down = self.span(10 * MICROSECOND, 5 * MILLISECOND);
                        self.at(self.now + down, Event::Undo(Undo::Start(victim)));
                    }
                }
            }
            Undo::Drain(host, draining) => self.hosts[host].draining = draining && !self.nemesis.stopped,
            Undo::Addresses(a, b) => {
                // Healing or another swap may already have restored the address.
                if self.hosts[a].address != self.hosts[a].home {
                    self.swap_addresses(a, b);
                }
            }
            Undo::Add(group, host, times) => {
                if times > 0 && !self.nemesis.stopped {
                    let next = self.now + self.span(20 * MILLISECOND, SECOND);
                    self.at(next, Event::Undo(Undo::Add(group, host, times - 1)));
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
    pub fn heal(&mut self) -> Checked {
        self.note([24, 0, 0], || "all faults end".to_owned());
        self.nemesis.stopped = true;
        self.nemesis.deprived = None;
        self.nemesis.silenced = None;
        self.nemesis.hushed = None;
        self.network.heal();
        self.release_held();
        self.workload.rests_until = 0;
        self.nemesis.away.clear();
        self.finish_upgrade();
        for host in 0..self.hosts.len() {
            self.hosts[host].clock.go_on(self.now);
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
            self.tell_room(host, Room::Enough)?;
        }
        for host in 0..self.hosts.len() {
            self.start(host)?;
        }
        Ok(())
    }
}
