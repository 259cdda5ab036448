//! The fault phase of the `degraded` profile: slows hosts down, and checks eviction, return and stability (I101).

mod hosts;

pub use hosts::Delays;

use crate::history::Time;
use crate::invariants::{CheckResult, require};
use crate::plan::{MILLISECOND, SECOND};
use crate::world::World;
use hosts::Cause;
use scatter_core::degradation::PROBATION;
use scatter_core::time::nanos;
use scatter_core::types::Ballot;

/// The time within which a degraded host must lose its leaderships.
const EVICTION_BOUND: Time = 30 * SECOND;

/// The time within which leaderships must be evenly spread, once no host is degraded.
const BALANCE_BOUND: Time = 60 * SECOND;

/// The extra one-way delay of a distant host.
const DISTANCE: Time = 40 * MILLISECOND;

/// The one-way delay in the queue of a full link.
const QUEUEING: Time = 20 * MILLISECOND;

impl World {
    /// Plays one story about slow hosts.
    pub(crate) fn run_degraded(&mut self) -> CheckResult {
        self.await_balance(BALANCE_BOUND)?;
        let (victim, cause) = (self.random.index(self.hosts.len()), *self.random.pick(&Cause::ALL));
        let story = self.random.below(8);
        self.note([0, story, victim as u64], || format!("degradation story {story}: {cause:?} at host {victim}"));
        match story {
            0 | 1 => self.slow_down_all(cause)?,
            2 => {
                self.network.set_distance(victim, DISTANCE);
                self.keep(EVICTION_BOUND, "distance degrades no host", |world| world.degraded_hosts().is_empty())?;
            }
            3 => self.overload_leader()?,
            4 => (0..2).try_for_each(|relapses| self.evict_and_return(victim, cause, relapses))?,
            5 => self.evict_and_return(victim, cause, 0)?,
            6 => {
                self.network.set_busy(victim, Some(self.now), QUEUEING);
                self.degrade(victim, Some(Cause::PacketLoss));
                self.keep(EVICTION_BOUND, "a full link degrades no host", |world| world.degraded_hosts().is_empty())?;
            }
            _ => {
                self.network.set_busy(victim, Some(self.now), 0);
                self.evict_and_return(victim, Cause::PacketLoss, 0)?;
            }
        }
        self.network.set_busy(victim, None, 0);
        (0..self.hosts.len()).for_each(|host| self.degrade(host, None));
        Ok(())
    }

    fn evict_and_return(&mut self, victim: usize, cause: Cause, relapses: u32) -> CheckResult {
        let is_alone = |world: &Self| world.degraded_hosts() == [victim];
        let is_evicted = |world: &Self| is_alone(world) && world.leaderships(victim) == 0;
        self.degrade(victim, Some(cause));
        self.reach(EVICTION_BOUND, "the slow host loses its leaderships", is_evicted)?;
        self.keep(5 * SECOND, "only the slow host is degraded", is_alone)?;
        let reads = self.hosts[victim].delays.reads;
        self.keep(nanos(PROBATION), "the slow host stays evicted", is_evicted)?;
        require(101, self.hosts[victim].delays.reads == reads, || format!("degraded host {victim} serves reads"))?;
        self.degrade(victim, None);
        self.keep((nanos(PROBATION) << relapses) * 2 / 3, "the probation lasts", is_evicted)?;
        self.await_balance(nanos(PROBATION) + BALANCE_BOUND)
    }

    fn slow_down_all(&mut self, cause: Cause) -> CheckResult {
        let ballots = self.ballots();
        (0..self.hosts.len()).for_each(|host| self.degrade(host, Some(cause)));
        self.keep(EVICTION_BOUND, "nothing moves between equally slow hosts", |world| {
            world.degraded_hosts().is_empty() && world.ballots() == ballots
        })
    }

    /// Saturates the disk of whichever host leads one group. The first leader cannot tell this from a slow disk.
    fn overload_leader(&mut self) -> CheckResult {
        let group = self.groups()[0];
        let first = self.leader_of(group);
        // Leader balancing stays idle, so that only evictions move the group.
        self.plan.policies.iter_mut().for_each(|rules| rules.settings.damping = 100 * PROBATION);
        for _ in 0..2 * PROBATION.as_secs() {
            for host in 0..self.hosts.len() {
                self.degrade(host, self.leads(host, group).then_some(Cause::DiskReads));
            }
            self.keep(SECOND, "a heavy workload evicts at most one leader", |world| {
                world.degraded_hosts().into_iter().all(|host| Some(host) == first)
            })?;
        }
        Ok(())
    }

    /// Waits until every host has led a group for long enough that gossip shows it.
    fn await_balance(&mut self, within: Time) -> CheckResult {
        let end = self.now + within;
        loop {
            self.reach(end.saturating_sub(self.now), "every host is healthy and leads a group", |world| {
                world.degraded_hosts().is_empty() && (0..world.hosts.len()).all(|host| world.leaderships(host) == 1)
            })?;
            let ballots = self.ballots();
            self.keep(3 * SECOND, "no healthy host is degraded", |world| world.degraded_hosts().is_empty())?;
            if self.ballots() == ballots {
                return Ok(());
            }
        }
    }

    fn reach(&mut self, within: Time, what: &str, holds: impl Fn(&Self) -> bool) -> CheckResult {
        let end = self.now + within;
        while !holds(self) {
            self.expect_that(self.now < end, what)?;
            self.run_slow_hosts()?;
        }
        Ok(())
    }

    fn keep(&mut self, span: Time, what: &str, holds: impl Fn(&Self) -> bool) -> CheckResult {
        let end = self.now + span;
        while self.now < end {
            self.run_slow_hosts()?;
            self.expect_that(holds(self), what)?;
        }
        Ok(())
    }

    fn expect_that(&self, holds: bool, what: &str) -> CheckResult {
        require(101, holds, || {
            let state = |host: usize| (self.hosts[host].delays.cause, self.degradation(host), self.leaderships(host));
            let hosts: Vec<_> = (0..self.hosts.len()).map(state).collect();
            format!("at {} s, expected that {what}; faults, verdicts and leaderships: {hosts:?}", self.now / SECOND)
        })
    }

    fn degraded_hosts(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|host| self.degradation(*host).is_some()).collect()
    }

    fn leaderships(&self, host: usize) -> usize {
        self.groups().into_iter().filter(|group| self.leads(host, *group)).count()
    }

    /// Returns the highest ballot of each group.
    fn ballots(&self) -> Vec<Option<Ballot>> {
        let promised = |group| self.hosts.iter().filter_map(move |host| host.process.as_ref()?.node.leadership(group));
        self.groups().into_iter().map(|group| promised(group).map(|(_, ballot)| ballot).max()).collect()
    }
}
