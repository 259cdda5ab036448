//! Stories in which voters die, stop, pause or restart.

use super::Five;
use crate::history::Time;
use crate::invariants::{CheckResult, require};
use crate::plan::{MILLISECOND, SECOND};
use crate::run::describe;
use crate::world::World;
use scatter_core::entry::EntryKind;
use scatter_core::policy::Settings;

impl World {
    /// I143: the second death interrupts the repair of the first, so the group survives the third.
    pub(super) fn die_in_sequence(&mut self, five: &Five) -> CheckResult {
        let mut hosts = five.hosts;
        self.random.shuffle(&mut hosts);
        self.power_off(hosts[0]);
        self.expect(143, "a copy begins", |world| !world.newcomers().is_empty())?;
        self.power_off(hosts[1]);
        self.expect_demoted(five.group, &hosts[..2])?;
        self.power_off(hosts[2]);
        self.run_until(self.now + 2 * SECOND)?;
        self.expect_repair(five.group)
    }

    /// I143: a stopping majority gives up its votes before it exits.
    pub(super) fn stop_a_majority(&mut self, five: &Five) -> CheckResult {
        let mut hosts = five.hosts;
        self.random.shuffle(&mut hosts);
        self.stop_all(&hosts[..3])?;
        self.expect_repair(five.group)
    }

    /// I143: the next leader uses the learner of its predecessor.
    pub(super) fn lose_leader_during_copy(&mut self, five: &Five) -> CheckResult {
        self.power_off(five.hosts[4]);
        self.expect(143, "a copy begins", |world| !world.newcomers().is_empty())?;
        let first = self.newcomers()[0];
        self.run_until(self.now + SECOND)?;
        self.power_off(five.hosts[0]);
        self.run_until(self.now + 5 * SECOND)?;
        self.expect_repair(five.group)?;
        let is_reused = self.voting_hosts(five.group).contains(&first) && self.newcomers().len() == 2;
        require(143, is_reused, || format!("the repair has wasted a copy\n{}", describe(self)))
    }

    /// I142: the original replicas outlast a short absence, even if their replacements are ready before they return.
    pub(super) fn restart_beside_spares(
        &mut self,
        five: &Five,
        story: fn(&mut Self, &Five) -> CheckResult,
    ) -> CheckResult {
        if self.random.permille(300) {
            return story(self, five);
        }
        let rules = self.plan.policies.clone();
        self.plan.policies.iter_mut().for_each(|rules| rules.settings.damping = Settings::default().damping);
        self.nemesis.endless_copies.clear();
        story(self, five)?;
        self.plan.policies = rules;
        // A timer that has already started keeps the long damping time.
        let end = self.now + 50 * SECOND;
        while self.now < end && !self.newcomers().is_empty() {
            self.idle_for(SECOND)?;
        }
        self.expect(36, "the replacements leave", |world| world.newcomers().is_empty())?;
        self.expect_return(five)
    }

    /// I142: paused voters get their votes back without a copy.
    pub(super) fn pause_two(&mut self, five: &Five) -> CheckResult {
        let first = self.random.index(4);
        let (hosts, end) = (&five.hosts[first..first + 2], self.now + 7 * SECOND);
        hosts.iter().for_each(|host| self.hosts[*host].paused_until = end);
        self.expect_demoted(five.group, hosts)?;
        self.run_until(end)?;
        self.expect_return(five)
    }

    /// I142: a rolling restart discards no replica.
    pub(super) fn restart_voters_in_turn(&mut self, five: &Five) -> CheckResult {
        for host in five.hosts {
            self.stop_all(&[host])?;
            self.run_for_up_to(2 * SECOND)?;
            self.expect_return(five)?;
            self.run_for_up_to(SECOND)?;
        }
        self.expect_return(five)
    }

    /// I141, I142: a restart of the whole group discards no replica, and needs no operator.
    pub(super) fn restart_together(&mut self, five: &Five) -> CheckResult {
        let mut hosts = five.hosts[self.random.index(2)..].to_vec();
        self.random.shuffle(&mut hosts);
        let gap = *self.random.pick(&[0, 300 * MILLISECOND]);
        for host in &hosts {
            self.stop(*host, None);
            self.run_for_up_to(gap)?;
        }
        self.stop_all(&hosts)?;
        self.random.shuffle(&mut hosts);
        for host in hosts {
            self.power_on(host)?;
            self.run_for_up_to(2 * SECOND)?;
        }
        self.expect_return(five)
    }

    /// I141: three voters remain. The price is that demoted members cannot stand in for two of them.
    pub(super) fn stop_below_floor(&mut self, five: &Five) -> CheckResult {
        self.demote_two(five)?;
        self.stop_all(&five.hosts[1..3])?;
        self.return_without_majority(five)
    }

    /// I2: a majority of the old voters cannot drop a demotion that may be decided. It waits for the new majority.
    pub(super) fn fail_during_demotion(&mut self, five: &Five) -> CheckResult {
        five.hosts[3..].iter().for_each(|host| self.power_off(*host));
        self.expect(143, "the third voter accepts the demotion", |world| {
            let mut entries =
                world.hosts[five.hosts[2]].disk.log.replicas.values().flat_map(|log| log.entries.values());
            entries.any(|(_, entry)| entry.kind == EntryKind::Configuration)
        })?;
        five.hosts[..2].iter().for_each(|host| self.power_off(*host));
        self.return_without_majority(five)
    }

    /// Checks that the return of the last two hosts alone decides nothing.
    fn return_without_majority(&mut self, five: &Five) -> CheckResult {
        self.run_until(self.now + SECOND)?;
        let decided = self.observer.last_decided(five.group);
        five.hosts[3..].iter().try_for_each(|host| self.power_on(*host))?;
        self.run_until(self.now + 4 * SECOND)?;
        require(2, self.observer.last_decided(five.group) == decided, || "demoted members have voted".to_owned())?;
        self.expect_return(five)
    }

    fn run_for_up_to(&mut self, span: Time) -> CheckResult {
        let end = self.now + self.random.below(span);
        self.run_until(end)
    }
}
