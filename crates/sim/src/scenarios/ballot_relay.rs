//! Scenarios in which removed members do not learn of their removal and hold their own elections. One member is
//! connected to both the removed members and the real leader. It relays the removed members' ballots, which preempt
//! that leader.

use super::PROGRESS_TIMEOUT;
use super::trio::Trio;
use crate::invariants::{CheckResult, require};
use crate::plan::SECOND;
use crate::run::describe;
use crate::world::World;
use scatter_core::time::nanos;

/// The number of election timeouts during which the group is sampled for new ballots.
const BALLOT_SAMPLES: u32 = 40;

impl World {
    /// I72: removed members cannot keep deposing the leader through a learner that does not know the new configuration.
    pub(super) fn relay_ballots(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group, hosts: [leader, ref former @ ..], .. } = *trio;
        let &[new_voter, idle, ..] = &self.spare_hosts(&trio.hosts)[..] else { return Ok(()) };
        self.leave_a_learner(trio, idle)?;
        self.change_members(group, self.candidate(new_voter).into_iter().collect(), self.nodes_on(former))?;
        if !self.await_configuration_at(new_voter)? {
            return Ok(());
        }
        // The removed members have accepted the configuration, and their acknowledgements are in flight.
        self.cut_one_way(&[leader, new_voter], former);
        let is_changed =
            |world: &Self| world.state_at(new_voter, group).is_some_and(|state| state.configuration.members.len() == 3);
        if !self.await_step(is_changed)? {
            return Ok(());
        }
        self.cut_one_way(former, &[leader, new_voter]);
        let ballot = |world: &Self| {
            world.hosts[new_voter]
                .process
                .as_ref()
                .and_then(|process| process.node.leadership(group))
                .map(|(_, ballot)| ballot)
        };
        let span = self.hosts.iter().map(|host| nanos(host.config.election_min)).min().unwrap_or(SECOND);
        let mut elections = 0;
        for _ in 0..BALLOT_SAMPLES {
            let before = ballot(self);
            self.idle_for(span)?;
            elections += u32::from(ballot(self) != before);
        }
        require(72, elections < BALLOT_SAMPLES * 3 / 4, || {
            format!("group {group} keeps holding elections\n{}", describe(self))
        })
    }

    /// I72: a leader that cannot decide entries must back off. This holds even if a higher ballot always preempts the
    /// leader before the leader notices its lack of progress.
    pub(super) fn relay_to_stuck_leader(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group, hosts: [leader, ref former @ ..], ref keys } = *trio;
        let &[new_voter, starved, ..] = &self.spare_hosts(&trio.hosts)[..] else { return Ok(()) };
        let add = [new_voter, starved].into_iter().filter_map(|host| self.candidate(host)).collect();
        self.change_members(group, add, self.nodes_on(former))?;
        if !self.await_configuration_at(new_voter)? {
            return Ok(());
        }
        let unaware = [former[0], former[1], starved];
        self.cut_one_way(&[leader, new_voter], &unaware);
        let is_changed =
            |world: &Self| world.state_at(new_voter, group).is_some_and(|state| state.configuration.members.len() == 3);
        if !self.await_step(is_changed)? {
            return Ok(());
        }
        self.cut_one_way(&unaware, &[leader, new_voter]);
        keys.iter().cycle().take(2 * keys.len()).try_for_each(|key| self.put(key, 2, None).map(drop))?;
        self.idle_for(self.flush_bound() + nanos(self.hosts[leader].config.snapshot_timeout))?;
        self.nemesis.drop_snapshots_to = Some(starved);
        self.network.heal();
        self.cut_both_ways(&[leader, new_voter], former);
        self.cut_both_ways(&[new_voter], &[leader, starved]);
        self.propose_put(&keys[1], 3, None)?;
        let applied = |world: &Self| world.state_at(leader, group).map(|state| state.applied);
        let (before, pause) = (applied(self), 2 * nanos(self.hosts[leader].config.election_max));
        let (end, mut led_at) = (self.now + 4 * PROGRESS_TIMEOUT, self.now);
        while self.now < end && self.now < led_at + pause && applied(self) == before {
            self.idle_for(SECOND / 20)?;
            if self.leads(leader, group) {
                led_at = self.now;
            }
        }
        require(72, self.now < end, || format!("host {leader} leads {group} and decides nothing\n{}", describe(self)))
    }
}
