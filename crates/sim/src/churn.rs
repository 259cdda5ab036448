//! Churn: each host fails permanently after a random lifetime and is replaced by a host with an empty disk.

use crate::history::Time;
use crate::invariants::CheckResult;
use crate::nemesis::Action;
use crate::plan::{MILLISECOND, Plan, Profile, SECOND};
use crate::policies::PolicyPlan;
use crate::random::Random;
use crate::world::{Event, World};

/// The salt of this module's random stream.
const SALT: u64 = 0xc4a2_15c4_a215;

/// The distribution of host lifetimes. It is log-normal, roughly like that of real nodes: most lifetimes are short and
/// a few are very long.
#[derive(Clone, Copy, Debug)]
pub struct Lifetimes {
    /// The median lifetime.
    pub median: Time,
    /// The standard deviation of the lifetime's logarithm, in thousandths.
    pub deviation_permille: u64,
    /// The maximum delay before a replacement host starts.
    pub absence: Time,
}

impl Lifetimes {
    fn draw(random: &mut Random) -> Self {
        Self {
            median: random.spread(5 * SECOND, 60 * SECOND),
            deviation_permille: random.between(600, 1_600),
            absence: random.spread(500 * MILLISECOND, 6 * SECOND),
        }
    }

    /// Draws the lifetime of one host.
    fn lifetime(&self, random: &mut Random) -> Time {
        // The sum of twelve uniform draws approximates a normal distribution.
        let normal = (0..12).map(|_| random.below(1 << 20) as f64 / (1 << 20) as f64).sum::<f64>() - 6.0;
        let factor = (normal * self.deviation_permille as f64 / 1_000.0).exp();
        (self.median as f64 * factor) as Time + 100 * MILLISECOND
    }
}

/// Randomly gives `plan` many hosts and groups, and randomly enables the automatic policies, as far as the plan's fault
/// profile allows.
pub(crate) fn draw(plan: &mut Plan) {
    let mut random = Random::new(plan.seed ^ SALT ^ 1);
    match plan.profile {
        Profile::Churn => {
            draw_ring(plan, &mut random);
            plan.policies = random.permille(900).then(|| PolicyPlan::draw(&mut random, plan));
        }
        Profile::Ring | Profile::Everything if random.permille(100) => {
            plan.policies = Some(PolicyPlan::draw(&mut random, plan));
        }
        _ => {}
    }
    if plan.profile == Profile::Ring {
        widen(plan);
    }
}

/// With a probability of about 3 %, enlarges `plan` to between 30 and 60 hosts, without churn. An enlarged plan usually
/// also enables the automatic policies, because otherwise only admin operations would move groups to the extra hosts.
fn widen(plan: &mut Plan) {
    let mut random = Random::new(plan.seed ^ SALT ^ 2);
    if !random.permille(33) {
        return;
    }
    plan.hosts = random.between(30, 60) as usize;
    plan.max_groups = random.between(7, 30) as usize;
    plan.keys = random.between(8, 16) as u32 + plan.max_groups as u32;
    if random.permille(700) && plan.policies.is_none() {
        plan.policies = Some(PolicyPlan::draw(&mut random, plan));
    }
    slow_down(plan);
}

fn draw_ring(plan: &mut Plan, random: &mut Random) {
    plan.hosts = match random.below(100) {
        0..72 => random.between(5, 9),
        72..92 => random.between(10, 16),
        92..98 => random.between(17, 30),
        _ => random.between(31, 60),
    } as usize;
    plan.max_groups = (plan.hosts * random.between(1, 3) as usize / 2).clamp(4, 30);
    plan.keys = random.between(8, 16) as u32 + plan.max_groups as u32;
    plan.think_time = random.spread(20 * MILLISECOND, 200 * MILLISECOND);
    plan.client_timeout = plan.client_timeout.max(SECOND);
    plan.duration = random.between(15, 45) * SECOND;
    plan.fault_gap = random.spread(600 * MILLISECOND, 4 * SECOND);
    plan.lifetimes = Some(Lifetimes::draw(random));
    slow_down(plan);
}

/// Increases the heartbeat interval and the timeouts as the number of hosts grows, to limit the number of simulated
/// messages.
fn slow_down(plan: &mut Plan) {
    let heartbeat = plan.config.heartbeat * (1 + plan.hosts as u32 / 12);
    plan.config.lease = plan.config.lease.max(heartbeat * 4);
    plan.config.election_min = plan.config.lease + plan.config.lease / 20;
    plan.config.election_max = plan.config.lease + plan.config.lease / 2;
    plan.config.heartbeat = heartbeat;
    plan.config.membership_timeout = plan.config.lease * 3;
}

impl World {
    /// Schedules the permanent failure of every host, if the plan simulates churn by giving hosts limited lifetimes.
    pub(crate) fn schedule_host_failures(&mut self) {
        for host in 0..self.hosts.len() {
            self.schedule_host_failure(host, self.now);
        }
    }

    fn schedule_host_failure(&mut self, host: usize, from: Time) {
        let Some(lifetimes) = self.plan.lifetimes else { return };
        let end = from + lifetimes.lifetime(self.nemesis_random());
        self.hosts[host].generation += 1;
        let generation = self.hosts[host].generation;
        self.at(end, Event::HostFails(host, generation));
        // A quarter of the hosts start draining shortly before they fail.
        if self.nemesis_random().permille(250) {
            let warned = end.saturating_sub(self.nemesis_random().spread(SECOND, 8 * SECOND)).max(from);
            self.at(warned, Event::Action(Action::Drain(host, true)));
        }
    }

    /// Fails a host permanently and schedules its replacement. Postpones the failure if a group would lose its
    /// majority.
    pub(crate) fn fail_host(&mut self, host: usize, generation: u64) -> CheckResult {
        let Some(lifetimes) = self.plan.lifetimes else { return Ok(()) };
        if self.nemesis.stopped || self.hosts[host].generation != generation {
            return Ok(());
        }
        let Some(node) = self.hosts[host].disk.log.node.as_ref().map(|record| record.node) else { return Ok(()) };
        if !self.may_lose(node) {
            let later = self.now + self.nemesis_random().spread(200 * MILLISECOND, 2 * SECOND);
            self.at(later, Event::HostFails(host, generation));
            return Ok(());
        }
        self.note([26, host as u64, node.0], || format!("host {host}, node {node}, fails permanently"));
        self.wipe(host);
        self.assign_new_address(host);
        let absence = self.nemesis_random().spread(10 * MILLISECOND, lifetimes.absence);
        self.at(self.now + absence, Event::Action(Action::Start(host)));
        self.schedule_host_failure(host, self.now + absence);
        Ok(())
    }

    /// Gives a replacement host a new address, three times out of four.
    fn assign_new_address(&mut self, host: usize) {
        self.hosts[host].draining = false;
        if self.hosts[host].address != self.hosts[host].home || self.nemesis_random().permille(250) {
            return;
        }
        let home = format!("host-{host}-{}:7000", self.hosts[host].generation);
        self.addresses.remove(&self.hosts[host].home);
        self.addresses.insert(home.clone(), host);
        self.hosts[host].address.clone_from(&home);
        self.hosts[host].home = home;
    }

    /// Returns the seed addresses that a starting node contacts to find the cluster.
    ///
    /// The list normally has the initial members and all other cluster members. The initial members alone would not be
    /// enough, because all of them may have lost their disks. Under churn the list has up to four current members, as
    /// an operator would configure.
    pub(crate) fn seeds(&self, host: usize) -> Vec<String> {
        let all = 0..self.hosts.len();
        let seeds: Vec<usize> = if self.plan.lifetimes.is_some() {
            all.filter(|host| self.is_in_cluster(*host)).take(4).collect()
        } else if self.plan.seed.is_multiple_of(2) && self.is_in_cluster(host) {
            // Simulates an outdated seed list.
            vec![(host + 1) % self.hosts.len()]
        } else {
            all.filter(|host| *host < self.plan.founders || self.is_in_cluster(*host)).collect()
        };
        seeds.into_iter().map(|host| self.hosts[host].home.clone()).collect()
    }

    fn is_in_cluster(&self, host: usize) -> bool {
        self.hosts[host].disk.log.node.as_ref().is_some_and(|node| node.cluster.is_some())
    }

    /// Connects `host` to a random cluster member. This simulates the way a real node connects to peers that it learns
    /// of through gossip.
    pub(crate) fn dial_random_member(&mut self, host: usize) {
        let known: Vec<usize> =
            (0..self.hosts.len()).filter(|other| *other != host && self.is_in_cluster(*other)).collect();
        if !known.is_empty() {
            let address = self.hosts[*self.random.pick(&known)].address.clone();
            self.dial(host, address);
        }
    }
}
