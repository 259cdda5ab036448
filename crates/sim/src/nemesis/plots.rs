//! Multi-step faults. Each step is harmless alone, but the sequence exposes a specific class of bug.

use super::{Undo, Weakness};
use crate::history::Time;
use crate::invariants::{Checked, voters};
use crate::network::Cut;
use crate::plan::{MILLISECOND, SECOND};
use crate::random::Random;
use crate::transport::Packet;
use crate::world::{Event, World};
use scatter_core::message::PeerMessage;
use scatter_core::types::{GroupId, NodeId};

impl World {
    /// Leaves a leader with a bare majority, then disturbs one follower in that majority.
    ///
    /// The partitioned voters campaign once their lease grants expire and need only that follower's vote. The leader's
    /// lease is safe only if the follower honours its grant.
    pub(super) fn usurp(&mut self) {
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
        // The remaining followers and the leader form a bare majority.
        let lost = others.split_off(others.len().div_ceil(2));
        let Some(victim) = others.first().copied().filter(|_| !lost.is_empty()) else { return };
        let patience = u64::try_from(self.plan.config.election_max.as_nanos()).unwrap_or(SECOND);
        let lease = self.lease();
        let at = self.now + patience + self.span(lease / 4, lease * 2);
        let until = at + lease * 3;
        self.part(leader, &lost, until);
        let all = [Weakness::Restart, Weakness::RestartShorter, Weakness::FastClock];
        let weakness = *self.nemesis.random.pick(&all);
        if weakness == Weakness::FastClock {
            let (now, rate) = (self.now, self.plan.rate_ppm);
            self.hosts[leader].clock.set_rate(now, -rate);
            self.hosts[victim].clock.set_rate(now, rate);
            self.rearm(leader);
            self.rearm(victim);
        }
        self.at(at, Event::Undo(Undo::Usurp(leader, victim, weakness, until)));
    }

    /// Wipes an initial member during bootstrap. It returns as a new node and may propose a different cluster, which
    /// members with a binding must reject.
    pub(super) fn spoil(&mut self) {
        let in_birth = self.groups().is_empty()
            && self.hosts.iter().all(|host| host.disk.log.node.as_ref().is_none_or(|record| record.cluster.is_none()));
        let host = self.nemesis.random.index(self.plan.founders);
        let node = self.hosts[host].disk.log.node.as_ref().map(|record| record.node);
        if let Some(node) = node.filter(|_| in_birth) {
            self.nemesis.spoiled.push((node, self.now));
            self.wipe(host);
            self.at(self.now + MILLISECOND, Event::Undo(Undo::Start(host)));
        }
    }

    /// Returns true if the first group never had a live majority. This happens when initial members lose their disks
    /// too shortly before bootstrap completes for their peers to notice.
    #[must_use]
    pub fn is_stillborn(&self) -> bool {
        // A paused host may process messages from before the wipe much later.
        let paused = self.hosts.iter().map(|host| host.paused_until).max().unwrap_or_default();
        self.groups().into_iter().any(|group| {
            let (Some(born), Some((_, genesis))) =
                (self.observer.seen(group), self.observer.configurations(group).first())
            else {
                return false;
            };
            let founders = genesis.members.len();
            let lost = |before: Time| {
                let is_lost =
                    |(node, at): &&(NodeId, Time)| genesis.member(*node).is_some() && (*at).max(paused) < before;
                self.nemesis.spoiled.iter().filter(is_lost).count()
            };
            lost(Time::MAX) * 2 >= founders && lost(born.saturating_sub(3 * SECOND)) * 2 < founders
        })
    }

    /// Leaves undecided proposals in an old leader's log, at slots beyond those that its successor decides.
    pub(super) fn strand(&mut self) {
        let Some(group) = self.any_group() else { return };
        let Some(leader) = (0..self.hosts.len()).find(|host| self.leads(*host, group)) else { return };
        // A separate random stream leaves the rest of the seed's schedule unchanged.
        if !Random::new(self.plan.seed ^ self.now).permille(600) {
            return self.strand_leader(group, leader);
        }
        // An isolated leader proposes no configuration, and a leader with undecided entries delays the proposal. So
        // hang the other disks until the leader stops waiting for them.
        let patience = u64::try_from(self.plan.config.election_max.as_nanos()).unwrap_or(SECOND);
        let until = self.now + patience * 5 / 4;
        for other in (0..self.hosts.len()).filter(|other| *other != leader) {
            self.hosts[other].disk_hangs_until = until + SECOND;
        }
        self.at(self.now + patience / 16, Event::Undo(Undo::Order(group)));
        self.at(until, Event::Undo(Undo::Strand(group, leader)));
    }

    /// Restarts the other hosts so that they lose their queued log writes. Blocks their clients while the leader is
    /// isolated.
    pub(super) fn strand_backlog(&mut self, group: GroupId, leader: usize) {
        let patience = u64::try_from(self.plan.config.election_max.as_nanos()).unwrap_or(SECOND);
        let others = (0..self.hosts.len()).filter(|other| *other != leader);
        let clients = self.hosts.len()..self.hosts.len() + self.workload.sessions();
        let links: Vec<(usize, usize)> =
            others.clone().flat_map(|other| clients.clone().map(move |client| (client, other))).collect();
        for (client, other) in &links {
            self.network.cut(*client, *other, Cut::Drop);
        }
        self.at(self.now + patience * 5, Event::Undo(Undo::Mend(links, Cut::Drop)));
        for other in others {
            self.at(self.now, Event::Undo(Undo::Restart(other)));
        }
        self.strand_leader(group, leader);
    }

    fn strand_leader(&mut self, group: GroupId, leader: usize) {
        let others: Vec<usize> = (0..self.hosts.len()).filter(|host| *host != leader).collect();
        let patience = u64::try_from(self.plan.config.election_max.as_nanos()).unwrap_or(SECOND);
        let until = self.now + patience * 2 + self.span(patience / 4, patience * 2);
        self.part(leader, &others, until);
        let first = self.now + self.span(MILLISECOND, patience / 2);
        self.at(first, Event::Undo(Undo::Order(group)));
        let second = self.now + patience + self.span(patience / 4, patience);
        self.at(second, Event::Undo(Undo::Order(group)));
        let end = until + self.span(MILLISECOND, patience / 4);
        self.at(end, Event::Undo(Undo::Unseat(group)));
        let lagger = *self.nemesis.random.pick(&others);
        let back = until + self.span(patience, patience * 3);
        self.at(until, Event::Undo(Undo::Part(lagger, back)));
        if self.nemesis.random.permille(600) {
            // A slow disk delays overwriting the old leader's stale entries, so a crash may come first.
            let slow = self.now + self.span(MILLISECOND, patience);
            self.at(slow, Event::Undo(Undo::Slow(leader)));
            let crash = until + self.span(10 * MILLISECOND, 2 * SECOND);
            if self.nemesis.random.permille(600) {
                self.at(crash, Event::Undo(Undo::Restart(leader)));
            }
            self.at(crash + SECOND, Event::Undo(Undo::Disk(leader)));
        }
    }

    /// Isolates a leader's host, then redelivers one of its old heartbeat set proposals.
    pub(super) fn mishear(&mut self) {
        let told: Vec<(usize, usize)> =
            self.nemesis.proposals.keys().copied().filter(|(speaker, _)| self.leads_any(*speaker)).collect();
        if told.is_empty() {
            return;
        }
        let (speaker, hearer) = *self.nemesis.random.pick(&told);
        let others: Vec<usize> = (0..self.hosts.len()).filter(|host| *host != speaker && *host != hearer).collect();
        // Redeliver after the leases have expired and new leaders are elected, but before the old leader steps down.
        let lease = self.lease();
        let heard = self.now + self.span(lease * 9 / 5, lease * 14 / 5);
        self.part(speaker, &others, heard + lease * 3);
        self.part(speaker, &[hearer], heard);
        self.at(heard, Event::Undo(Undo::Rehear(speaker, hearer)));
    }

    pub(super) fn rehear(&mut self, from: usize, to: usize) {
        if let Some(packet) = self.nemesis.proposals.get(&(from, to)).cloned() {
            self.note([33, from as u64, to as u64], || format!("host {to} gets a duplicate from {from}: {packet:?}"));
            self.at(self.now, Event::Arrive { from, to, packet: Box::new(packet) });
        }
    }

    /// Lets the nemesis inspect an outgoing packet.
    pub(crate) fn overhear(&mut self, from: usize, to: usize, packet: &Packet) {
        match packet {
            Packet::Peer { message: PeerMessage::Cover { .. }, .. } => {
                self.nemesis.proposals.insert((from, to), packet.clone());
            }
            Packet::Peer { message: PeerMessage::Replica { envelope }, .. } => self.watch_change(from, envelope),
            _ => {}
        }
    }

    /// Restarts a host with a longer lease than its peers have granted so far, then makes it a leader.
    pub(super) fn lengthen(&mut self) {
        let host = self.any_host();
        let usual = self.plan.config.lease;
        let config = &mut self.hosts[host].config;
        // Start from at least the normal lease. Election timeouts derived from a shortened lease would make a leader
        // step down between heartbeats.
        config.lease = (config.lease.max(usual) * 3 / 2).min(config.lease_limit.max(usual));
        config.election_min = config.lease + config.lease / 20;
        config.election_max = config.lease + config.lease / 2;
        self.crash(host);
        let back = self.now + self.span(MILLISECOND, 100 * MILLISECOND);
        self.at(back, Event::Undo(Undo::Start(host)));
        let crowned = back + self.lease() * 2 + self.span(MILLISECOND, SECOND);
        self.at(crowned, Event::Undo(Undo::Crown(host)));
    }

    pub(super) fn crown(&mut self, host: usize) -> Checked {
        let Some(node) = self.hosts[host].node_id() else { return Ok(()) };
        let until = self.now + 2 * SECOND;
        for other in (0..self.hosts.len()).filter(|other| *other != host) {
            self.hosts[other].disk_slowness = self.nemesis.random.between(20, 200);
            self.at(until, Event::Undo(Undo::Disk(other)));
        }
        for group in self.groups() {
            let votes = self.observer.configuration(group).is_some_and(|known| voters(known).contains(&node));
            if votes && !self.leads(host, group) {
                self.hand_over_to(group, host)?;
            }
        }
        Ok(())
    }

    /// Cuts the links between `host` and `others` in both directions until the given time.
    pub(super) fn part(&mut self, host: usize, others: &[usize], until: Time) {
        let links: Vec<(usize, usize)> = others.iter().flat_map(|other| [(host, *other), (*other, host)]).collect();
        for (from, to) in &links {
            self.network.cut(*from, *to, Cut::Drop);
        }
        self.at(until, Event::Undo(Undo::Mend(links, Cut::Drop)));
    }
}
