//! Multi-step faults. Each step is harmless alone, but the sequence exposes a specific class of bug.

use super::{Action, LeaseHazard};
use crate::history::Time;
use crate::invariants::{CheckResult, voters};
use crate::network::Cut;
use crate::plan::{MILLISECOND, SECOND};
use crate::transport::Packet;
use crate::world::{Event, World};
use scatter_core::message::PeerMessage;
use scatter_core::types::{GroupId, NodeId};

impl World {
    /// Partitions voters from a leader until it reaches only a bare majority, then injects a fault at one follower in
    /// that majority.
    ///
    /// The partitioned voters campaign once the leases that they granted to the leader expire. To win, they need only
    /// that follower's vote in addition to their own. The leader's lease is safe only if the follower refuses to vote
    /// until the lease that it granted has expired.
    pub(super) fn challenge_lease(&mut self) {
        let groups = self.groups();
        let led = groups.iter().filter_map(|group| {
            let leader = (0..self.hosts.len()).find(|host| self.leads(*host, *group))?;
            Some((leader, self.observer.configuration(*group)?))
        });
        let led: Vec<(usize, Vec<usize>)> = led
            .map(|(leader, configuration)| {
                let hosts = voters(configuration).into_iter().filter_map(|node| self.directory.get(&node).copied());
                (leader, hosts.filter(|host| *host != leader).collect())
            })
            .collect();
        if led.is_empty() {
            return;
        }
        let (leader, mut others) = self.nemesis.random.pick(&led).clone();
        self.nemesis.random.shuffle(&mut others);
        // The followers in `lost` will be partitioned from the leader. The followers left in `others` form a bare
        // majority with the leader.
        let lost = others.split_off(others.len().div_ceil(2));
        let Some(victim) = others.first().copied().filter(|_| !lost.is_empty()) else { return };
        let timeout = u64::try_from(self.plan.config.election_max.as_nanos()).unwrap_or(SECOND);
        let lease = self.lease();
        let at = self.now + timeout + self.random_duration(lease / 4, lease * 2);
        let until = at + lease * 3;
        self.partition(leader, &lost, until);
        let all = [LeaseHazard::Restart, LeaseHazard::RestartShorter, LeaseHazard::FastClock];
        let hazard = *self.nemesis.random.pick(&all);
        if hazard == LeaseHazard::FastClock {
            let (now, rate) = (self.now, self.plan.rate_ppm);
            self.hosts[leader].clock.set_rate(now, -rate);
            self.hosts[victim].clock.set_rate(now, rate);
            self.rearm(leader);
            self.rearm(victim);
        }
        self.at(at, Event::Action(Action::CutOffGrantor(leader, victim, hazard, until)));
    }

    /// Wipes the disk of an initial member during bootstrap. The member restarts as a new node and may propose a
    /// different cluster. Members that have durably promised to bootstrap the original cluster must reject that
    /// proposal.
    pub(super) fn wipe_in_bootstrap(&mut self) {
        let in_bootstrap = self.groups().is_empty()
            && self.hosts.iter().all(|host| host.disk.log.node.as_ref().is_none_or(|record| record.cluster.is_none()));
        let host = self.nemesis.random.index(self.plan.founders);
        let node = self.hosts[host].disk.log.node.as_ref().map(|record| record.node);
        if let Some(node) = node.filter(|_| in_bootstrap) {
            self.nemesis.wiped_in_bootstrap.push((node, self.now));
            self.wipe(host);
            self.at(self.now + MILLISECOND, Event::Action(Action::Start(host)));
        }
    }

    /// Returns true if the first group never had a live majority. This happens when initial members lose their disks
    /// just before bootstrap completes, so that their peers have no time to notice.
    #[must_use]
    pub fn never_had_majority(&self) -> bool {
        // A paused host can process a wiped node's old messages long after the wipe, so treat a wipe as happening no
        // earlier than the end of the last pause.
        let paused = self.hosts.iter().map(|host| host.paused_until).max().unwrap_or_default();
        self.groups().into_iter().any(|group| {
            let (Some(born), Some((_, genesis))) =
                (self.observer.first_seen(group), self.observer.configurations(group).first())
            else {
                return false;
            };
            let founders = genesis.members.len();
            let lost = |before: Time| {
                let is_lost =
                    |(node, at): &&(NodeId, Time)| genesis.member(*node).is_some() && (*at).max(paused) < before;
                self.nemesis.wiped_in_bootstrap.iter().filter(is_lost).count()
            };
            lost(Time::MAX) * 2 >= founders && lost(born.saturating_sub(3 * SECOND)) * 2 < founders
        })
    }

    /// Leaves undecided proposals in an old leader's log, at slots beyond those that the next leader decides.
    pub(super) fn leave_stale_proposals(&mut self) {
        let Some(group) = self.any_group() else { return };
        let Some(leader) = (0..self.hosts.len()).find(|host| self.leads(*host, group)) else { return };
        if !self.nemesis.random.permille(600) {
            return self.isolate_proposer(group, leader);
        }
        // The goal is a configuration entry that only the leader has. Isolating the leader first would not work,
        // because an isolated leader proposes no configuration. Instead, hang the other hosts' disks. The leader delays
        // the proposal while earlier entries are undecided, so the hang must outlast that delay.
        let timeout = u64::try_from(self.plan.config.election_max.as_nanos()).unwrap_or(SECOND);
        let until = self.now + timeout * 5 / 4;
        for other in (0..self.hosts.len()).filter(|other| *other != leader) {
            self.hosts[other].disk_hangs_until = until + SECOND;
        }
        self.at(self.now + timeout / 16, Event::Action(Action::ChangeMembers(group)));
        self.at(until, Event::Action(Action::IsolateWithBacklog(group, leader)));
    }

    /// Restarts all hosts except `leader`, so that they lose their queued log writes. Blocks client requests to those
    /// hosts while the leader is isolated.
    pub(super) fn isolate_with_backlog(&mut self, group: GroupId, leader: usize) {
        let timeout = u64::try_from(self.plan.config.election_max.as_nanos()).unwrap_or(SECOND);
        let others = (0..self.hosts.len()).filter(|other| *other != leader);
        let clients = self.hosts.len()..self.hosts.len() + self.workload.clients();
        let links: Vec<(usize, usize)> =
            others.clone().flat_map(|other| clients.clone().map(move |client| (client, other))).collect();
        for (client, other) in &links {
            self.network.cut(*client, *other, Cut::Drop);
        }
        self.at(self.now + timeout * 5, Event::Action(Action::RestoreLinks(links, Cut::Drop)));
        for other in others {
            self.at(self.now, Event::Action(Action::Restart(other)));
        }
        self.isolate_proposer(group, leader);
    }

    fn isolate_proposer(&mut self, group: GroupId, leader: usize) {
        let others: Vec<usize> = (0..self.hosts.len()).filter(|host| *host != leader).collect();
        let timeout = u64::try_from(self.plan.config.election_max.as_nanos()).unwrap_or(SECOND);
        let until = self.now + timeout * 2 + self.random_duration(timeout / 4, timeout * 2);
        self.partition(leader, &others, until);
        let first = self.now + self.random_duration(MILLISECOND, timeout / 2);
        self.at(first, Event::Action(Action::ChangeMembers(group)));
        let second = self.now + timeout + self.random_duration(timeout / 4, timeout);
        self.at(second, Event::Action(Action::ChangeMembers(group)));
        let end = until + self.random_duration(MILLISECOND, timeout / 4);
        self.at(end, Event::Action(Action::CrashLeader(group)));
        let lagger = *self.nemesis.random.pick(&others);
        let back = until + self.random_duration(timeout, timeout * 3);
        self.at(until, Event::Action(Action::Isolate(lagger, back)));
        if self.nemesis.random.permille(600) {
            // With a slow disk, the old leader may crash before it has durably overwritten its stale entries.
            let slow = self.now + self.random_duration(MILLISECOND, timeout);
            self.at(slow, Event::Action(Action::SlowDisk(leader)));
            let crash = until + self.random_duration(10 * MILLISECOND, 2 * SECOND);
            if self.nemesis.random.permille(600) {
                self.at(crash, Event::Action(Action::Restart(leader)));
            }
            self.at(crash + SECOND, Event::Action(Action::RestoreDiskSpeed(leader)));
        }
    }

    /// Isolates a leader's host, then redelivers an old message in which that host proposed a heartbeat set. Such a
    /// proposal asks a peer to let one message carry the heartbeats of several groups.
    pub(super) fn replay_heartbeat_set(&mut self) {
        let told: Vec<(usize, usize)> =
            self.nemesis.proposals.keys().copied().filter(|(sender, _)| self.leads_any(*sender)).collect();
        if told.is_empty() {
            return;
        }
        let (sender, receiver) = *self.nemesis.random.pick(&told);
        let others: Vec<usize> = (0..self.hosts.len()).filter(|host| *host != sender && *host != receiver).collect();
        // Redeliver after the leases have expired and new leaders are elected, but before the old leader steps down.
        let lease = self.lease();
        let heard = self.now + self.random_duration(lease * 9 / 5, lease * 14 / 5);
        self.partition(sender, &others, heard + lease * 3);
        self.partition(sender, &[receiver], heard);
        self.at(heard, Event::Action(Action::RedeliverProposal(sender, receiver)));
    }

    pub(super) fn redeliver_proposal(&mut self, from: usize, to: usize) {
        if let Some(packet) = self.nemesis.proposals.get(&(from, to)).cloned() {
            self.note([33, from as u64, to as u64], || format!("host {to} gets a duplicate from {from}: {packet:?}"));
            self.at(self.now, Event::Arrive { from, to, packet: Box::new(packet) });
        }
    }

    /// Lets the nemesis inspect an outgoing packet.
    pub(crate) fn watch_packet(&mut self, from: usize, to: usize, packet: &Packet) {
        match packet {
            Packet::Peer { message: PeerMessage::HeartbeatSet { .. }, .. } => {
                self.nemesis.proposals.insert((from, to), packet.clone());
            }
            Packet::Peer { message: PeerMessage::Replica { envelope }, .. } => self.watch_change(from, envelope),
            _ => {}
        }
    }

    /// Restarts a host with a longer lease duration than its peers have granted so far, then makes that host a leader.
    pub(super) fn lengthen_lease(&mut self) {
        let host = self.any_host();
        let usual = self.plan.config.lease;
        let config = &mut self.hosts[host].config;
        // Start from at least the normal lease. Election timeouts derived from a shortened lease would make a leader
        // step down between heartbeats.
        config.lease = (config.lease.max(usual) * 3 / 2).min(config.lease_limit.max(usual));
        config.election_min = config.lease + config.lease / 20;
        config.election_max = config.lease + config.lease / 2;
        self.crash(host);
        let back = self.now + self.random_duration(MILLISECOND, 100 * MILLISECOND);
        self.at(back, Event::Action(Action::Start(host)));
        let leads_at = back + self.lease() * 2 + self.random_duration(MILLISECOND, SECOND);
        self.at(leads_at, Event::Action(Action::LeadAllGroups(host)));
    }

    pub(super) fn lead_all_groups(&mut self, host: usize) -> CheckResult {
        let Some(node) = self.hosts[host].node_id() else { return Ok(()) };
        let until = self.now + 2 * SECOND;
        for other in (0..self.hosts.len()).filter(|other| *other != host) {
            self.hosts[other].disk_slowness = self.nemesis.random.between(20, 200);
            self.at(until, Event::Action(Action::RestoreDiskSpeed(other)));
        }
        for group in self.groups() {
            let votes = self.observer.configuration(group).is_some_and(|known| voters(known).contains(&node));
            if votes && !self.leads(host, group) {
                self.transfer_leader(group, host)?;
            }
        }
        Ok(())
    }

    /// Cuts the links between `host` and `others` in both directions until the given time.
    pub(super) fn partition(&mut self, host: usize, others: &[usize], until: Time) {
        let links: Vec<(usize, usize)> = others.iter().flat_map(|other| [(host, *other), (*other, host)]).collect();
        for (from, to) in &links {
            self.network.cut(*from, *to, Cut::Drop);
        }
        self.at(until, Event::Action(Action::RestoreLinks(links, Cut::Drop)));
    }
}
