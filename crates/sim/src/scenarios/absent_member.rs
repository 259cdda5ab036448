//! Scenarios in which groups must make progress while one member is down or far behind.

use super::{PROGRESS_TIMEOUT, TRUNCATION_TIMEOUT};
use crate::invariants::{CheckResult, require, voters};
use crate::plan::{MILLISECOND, SECOND};
use crate::world::World;

impl World {
    /// Keeps the source group of a repartition sealed (not serving the moving range) by powering off a member of the
    /// target group. The source is unsealed only after every member of the target has the moved data.
    pub(super) fn keep_source_sealed(&mut self) -> CheckResult {
        let Some((target, source, side)) = self.neighbours() else { return self.expire_under_load() };
        self.request_transfer_from(target, side, false)?;
        let end = self.now + 5 * SECOND;
        while self.now < end && !self.is_sealed(source) {
            self.run_until(self.now + MILLISECOND / 10)?;
        }
        let Some(host) = self.expendable_follower(target).filter(|_| self.is_sealed(source)) else {
            return self.expire_under_load();
        };
        self.power_off(host);
        if self.nemesis_random().permille(500) {
            self.remove_member_while_sealed(target, source, host)?;
        } else {
            self.expire_under_load()?;
        }
        self.power_on(host)
    }

    /// I42: if a member of the target group was already down when a repartition began, the source group does not keep
    /// the range sealed to wait for that member.
    pub(super) fn transfer_with_member_down(&mut self) -> CheckResult {
        let Some((target, source, side)) = self.neighbours() else { return Ok(()) };
        let Some(host) = self.expendable_follower(target) else { return Ok(()) };
        self.power_off(host);
        let timeout = u64::try_from(self.plan.config.election_max.as_nanos()).unwrap_or(SECOND);
        self.run_until(self.now + 4 * timeout)?;
        if self.is_sealed(source) {
            // Skip the check, because a transfer began before the member's failure could be detected. Such a transfer
            // is allowed to wait for that member.
            return self.power_on(host);
        }
        self.request_transfer_from(target, side, false)?;
        // Even if the transfer times out waiting for the source group's vote, the source must release its seal on the
        // range within this time.
        let seal = u64::try_from(self.plan.config.seal_timeout.as_nanos()).unwrap_or(SECOND);
        self.run_until(self.now + 2 * seal + 5 * SECOND)?;
        require(42, !self.is_sealed(source), || {
            format!("group {source} stays sealed for a member of group {target} that was already down")
        })?;
        self.power_on(host)
    }

    /// I20: a group with an up-to-date majority elects a leader, even if a lagging member keeps campaigning.
    pub(super) fn elect_despite_lagging_member(&mut self) -> CheckResult {
        let mut groups = self.groups();
        groups.retain(|group| self.observer.configuration(*group).is_some_and(|known| voters(known).len() > 2));
        let Some(group) = groups.first().copied() else { return Ok(()) };
        let Some(host) = self.expendable_follower(group) else { return Ok(()) };
        self.power_off(host);
        let end = self.now + TRUNCATION_TIMEOUT;
        while self.now < end && !self.has_truncated_past(group, host) {
            self.run_until(self.now + SECOND / 2)?;
        }
        if !self.has_truncated_past(group, host) {
            return self.power_on(host);
        }
        self.nemesis.drop_snapshots_to = Some(host);
        self.power_on(host)?;
        self.run_until(self.now + SECOND)?;
        let others = (0..self.hosts.len()).filter(|other| *other != host);
        others.clone().for_each(|other| self.crash(other));
        others.clone().try_for_each(|other| self.start(other))?;
        self.workload.reset_progress();
        let end = self.now + PROGRESS_TIMEOUT;
        while !self.has_progressed() {
            if self.now > end {
                return Err(self.stuck(format!("groups have no leader while host {host} lacks a snapshot")));
            }
            self.run_until(self.now + SECOND)?;
            self.crash(host);
            self.start(host)?;
        }
        self.nemesis.drop_snapshots_to = None;
        Ok(())
    }

    /// Keeps one host down, if the plan says so and every group has a majority without it.
    ///
    /// # Errors
    /// I20: the clients make no progress. Other invariants are checked as usual.
    pub(crate) fn progress_with_one_down(&mut self) -> CheckResult {
        if !self.plan.keeps_one_down {
            return Ok(());
        }
        let count = self.hosts.len();
        let first = self.random.index(count);
        let is_expendable = |host: &usize| self.hosts[*host].node_id().is_some_and(|node| self.may_lose(node));
        let Some(host) = (first..first + count).map(|host| host % count).find(is_expendable) else { return Ok(()) };
        self.power_off(host);
        self.workload.reset_progress();
        // Allow extra time, because clients keep trying the absent host and wait for a timeout each time.
        let (pauses_end, end) = (self.now + PROGRESS_TIMEOUT, self.now + 4 * PROGRESS_TIMEOUT);
        while !self.has_progressed() {
            if self.now > end {
                let status = crate::run::describe(self);
                return Err(self.stuck(format!("clients make no progress without host {host}\n{status}")));
            }
            // After `pauses_end`, clients no longer pause between operations. A slow client might otherwise never pick
            // a key of a small group.
            self.workload.continuous = self.now > pauses_end;
            self.run_until(self.now + SECOND / 2)?;
        }
        self.workload.continuous = false;
        self.power_on(host)
    }
}
