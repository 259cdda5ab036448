//! Faults that follow a plot: several steps, each harmless, that together are what a mistake would need.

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
    /// Those whom the leader loses stand for election once their grants have ended; the restarted one is the vote they lack,
    /// and only its wait protects the leader's lease.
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
        // A majority with the leader in it.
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

    /// The founder comes back as another node, which may propose another cluster: whoever is bound must not follow.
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

    /// Whether the cluster never had a majority, since founders lost their disks so shortly before it was born that nobody could
    /// know.
    #[must_use]
    pub fn is_stillborn(&self) -> bool {
        // Somebody who was paused may have heard late of what was said before.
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

    /// What the first leader proposed stays in its log, undecided, behind what its successor decides.
    pub(super) fn strand(&mut self) {
        let Some(group) = self.any_group() else { return };
        let Some(leader) = (0..self.hosts.len()).find(|host| self.leads(*host, group)) else { return };
        // Drawn apart, so that whatever else a seed brings stays as it is.
        if !Random::new(self.plan.seed ^ self.now).permille(600) {
            return self.strand_leader(group, leader);
        }
        // A leader that hears nobody proposes no set of members, nor does one at once that has something undecided. So the disks of the
        // others stand still, until it does not wait for them any more.
        let patience = u64::try_from(self.plan.config.election_max.as_nanos()).unwrap_or(SECOND);
        let until = self.now + patience * 5 / 4;
        for other in (0..self.hosts.len()).filter(|other| *other != leader) {
            self.hosts[other].disk_hangs_until = until + SECOND;
        }
        self.at(self.now + patience / 16, Event::Undo(Undo::Order(group)));
        self.at(until, Event::Undo(Undo::Strand(group, leader)));
    }

    /// The others lose what is not on their disks, and hear no clients while the leader is away.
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
            // What it hears then takes its time to replace what its disk holds, and a crash may come before.
            let slow = self.now + self.span(MILLISECOND, patience);
            self.at(slow, Event::Undo(Undo::Slow(leader)));
            let crash = until + self.span(10 * MILLISECOND, 2 * SECOND);
            if self.nemesis.random.permille(600) {
                self.at(crash, Event::Undo(Undo::Restart(leader)));
            }
            self.at(crash + SECOND, Event::Undo(Undo::Disk(leader)));
        }
    }

    /// A host hears what another proposed to speak for, before it was cut off.
    pub(super) fn mishear(&mut self) {
        let told: Vec<(usize, usize)> =
            self.nemesis.proposals.keys().copied().filter(|(speaker, _)| self.leads_any(*speaker)).collect();
        if told.is_empty() {
            return;
        }
        let (speaker, hearer) = *self.nemesis.random.pick(&told);
        let others: Vec<usize> = (0..self.hosts.len()).filter(|host| *host != speaker && *host != hearer).collect();
        // Others lead once its grants have ended, and before it gives up for want of a majority.
        let lease = self.lease();
        let heard = self.now + self.span(lease * 9 / 5, lease * 14 / 5);
        self.part(speaker, &others, heard + lease * 3);
        self.part(speaker, &[hearer], heard);
        self.at(heard, Event::Undo(Undo::Rehear(speaker, hearer)));
    }

    pub(super) fn rehear(&mut self, from: usize, to: usize) {
        if let Some(packet) = self.nemesis.proposals.get(&(from, to)).cloned() {
            self.note([33, from as u64, to as u64], || format!("host {to} hears host {from} once more: {packet:?}"));
            self.at(self.now, Event::Arrive { from, to, packet: Box::new(packet) });
        }
    }

    /// A packet leaves.
    pub(crate) fn overhear(&mut self, from: usize, to: usize, packet: &Packet) {
        match packet {
            Packet::Peer { message: PeerMessage::Cover { .. }, .. } => {
                self.nemesis.proposals.insert((from, to), packet.clone());
            }
            Packet::Peer { message: PeerMessage::Replica { envelope }, .. } => self.watch_change(from, envelope),
            _ => {}
        }
    }

    /// A host starts anew with a lease that no other host has granted yet.
    pub(super) fn lengthen(&mut self) {
        let host = self.any_host();
        let usual = self.plan.config.lease;
        let config = &mut self.hosts[host].config;
        // A lease that was made short before is no measure for an election: a leader would depose itself between heartbeats.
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

    /// A host and some others hear nothing from each other until a time.
    pub(super) fn part(&mut self, host: usize, others: &[usize], until: Time) {
        let links: Vec<(usize, usize)> = others.iter().flat_map(|other| [(host, *other), (*other, host)]).collect();
        for (from, to) in &links {
            self.network.cut(*from, *to, Cut::Drop);
        }
        self.at(until, Event::Undo(Undo::Mend(links, Cut::Drop)));
    }
}
