//! Scenarios in which a member relays ballots between the leader and removed members that hold their own elections.

use super::LEADERLESS;
use super::trio::Trio;
use crate::invariants::{Checked, require};
use crate::plan::SECOND;
use crate::run::describe;
use crate::world::World;
use scatter_core::time::nanos;

/// The number of election timeouts during which the group is sampled for new ballots.
const RELAY_LOOKS: u32 = 40;

impl World {
    /// I72: removed members cannot keep deposing the leader through a learner that does not know the new configuration.
    pub(super) fn relay_ballots(&mut self, trio: &Trio) -> Checked {
        let Trio { group, hosts: [leader, ref former @ ..], .. } = *trio;
        let &[heir, idle, ..] = &self.strangers_to(&trio.hosts)[..] else { return Ok(()) };
        self.leave_a_learner(trio, idle)?;
        self.change_members(group, self.candidate(heir).into_iter().collect(), self.nodes_on(former))?;
        if !self.await_set_at(heir)? {
            return Ok(());
        }
        // The removed members have accepted the configuration, and their acknowledgements are in flight.
        self.silence(&[leader, heir], former);
        let is_changed =
            |world: &Self| world.state_at(heir, group).is_some_and(|state| state.configuration.members.len() == 3);
        if !self.step_to(is_changed)? {
            return Ok(());
        }
        self.silence(former, &[leader, heir]);
        let ballot = |world: &Self| {
            world.hosts[heir]
                .process
                .as_ref()
                .and_then(|process| process.node.leadership(group))
                .map(|(_, ballot)| ballot)
        };
        let span = self.hosts.iter().map(|host| nanos(host.config.election_min)).min().unwrap_or(SECOND);
        let mut elections = 0;
        for _ in 0..RELAY_LOOKS {
            let before = ballot(self);
            self.quietly_for(span)?;
            elections += u32::from(ballot(self) != before);
        }
        require(72, elections < RELAY_LOOKS * 3 / 4, || {
            format!("group {group} keeps holding elections\n{}", describe(self))
        })
    }

    /// I72: a leader that decides nothing backs off, even if each of its ballots is preempted before it detects the
    /// lack of progress.
    pub(super) fn relay_to_a_barren_leader(&mut self, trio: &Trio) -> Checked {
        let Trio { group, hosts: [leader, ref former @ ..], ref keys } = *trio;
        let &[heir, starved, ..] = &self.strangers_to(&trio.hosts)[..] else { return Ok(()) };
        let add = [heir, starved].into_iter().filter_map(|host| self.candidate(host)).collect();
        self.change_members(group, add, self.nodes_on(former))?;
        if !self.await_set_at(heir)? {
            return Ok(());
        }
        let unaware = [former[0], former[1], starved];
        self.silence(&[leader, heir], &unaware);
        let is_changed =
            |world: &Self| world.state_at(heir, group).is_some_and(|state| state.configuration.members.len() == 3);
        if !self.step_to(is_changed)? {
            return Ok(());
        }
        self.silence(&unaware, &[leader, heir]);
        keys.iter().cycle().take(2 * keys.len()).try_for_each(|key| self.put(key, 2, None).map(drop))?;
        self.quietly_for(self.flush_span() + nanos(self.hosts[leader].config.snapshot_patience))?;
        self.nemesis.starved = Some(starved);
        self.network.heal();
        self.sever(&[leader, heir], former);
        self.sever(&[heir], &[leader, starved]);
        self.propose_put(&keys[1], 3, None)?;
        let applied = |world: &Self| world.state_at(leader, group).map(|state| state.applied);
        let (before, pause) = (applied(self), 2 * nanos(self.hosts[leader].config.election_max));
        let (end, mut led_at) = (self.now + 4 * LEADERLESS, self.now);
        while self.now < end && self.now < led_at + pause && applied(self) == before {
            self.quietly_for(SECOND / 20)?;
            if self.leads(leader, group) {
                led_at = self.now;
            }
        }
        require(72, self.now < end, || format!("host {leader} leads {group} and decides nothing\n{}", describe(self)))
    }
}
