//! Scenarios in which a repartition is committed, but its source group has not yet received or acknowledged the
//! decision.

use super::PROGRESS_TIMEOUT;
use super::setup::STEP_TIMEOUT;
use super::trio::Trio;
use crate::history::Time;
use crate::host::Work;
use crate::invariants::{CheckResult, InvariantViolation, require, voters};
use crate::plan::{MILLISECOND, SECOND};
use crate::run::describe;
use crate::world::World;
use scatter_core::ops::admin::{AdminOperation, Side};
use scatter_core::ring::Key;
use scatter_core::time::nanos;
use scatter_core::types::{GroupId, NodeId};

/// The interval between writes to the busy group.
const WRITE_INTERVAL: Time = 50 * MILLISECOND;

impl World {
    /// Checks I47 in the period after `source` has sealed a range and before it learns the transfer's decision. In this
    /// period, a live member of `target` that has the moved data cannot be removed, but a dead member can. `away` is
    /// the host that lacks the data.
    pub(super) fn remove_member_while_sealed(&mut self, target: GroupId, source: GroupId, away: usize) -> CheckResult {
        self.run_until(self.now + SECOND)?;
        let Some(configuration) = self.observer.configuration(target).cloned() else { return Ok(()) };
        let all = voters(&configuration);
        let leader = self.leader_of(target);
        let is_other = |host: &usize| *host != away && Some(*host) != leader;
        let other = all.iter().find(|node| self.directory.get(node).is_some_and(is_other)).copied();
        let (Some(other), Some(_)) = (other, leader.filter(|_| self.is_sealed(source))) else { return Ok(()) };
        let new_member = (0..self.hosts.len()).filter(|host| *host != away).filter_map(|host| self.candidate(host));
        let new_member = new_member.into_iter().find(|(node, _)| configuration.member(*node).is_none());
        if all.len() >= 5 && self.random.permille(600) {
            return self.remove_dead_member(target, other);
        }
        if all.len() < 5 && new_member.is_none() {
            return Ok(());
        }
        self.change_members(target, new_member.into_iter().collect(), vec![other])?;
        self.run_until(self.now + 3 * SECOND)?;
        let stays = self.observer.configuration(target).is_some_and(|known| voters(known).contains(&other));
        require(47, stays || !self.is_sealed(source), || {
            format!("node {other} left group {target} before group {source} received the decision")
        })
    }

    /// I34: a repartition's commit decision reaches the source group, although that group is no longer a neighbour and
    /// has replaced all its members twice.
    pub(super) fn deliver_to_moved_source(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group: source, ref hosts, ref keys } = *trio;
        let &[between, last, ..] = &self.spare_hosts(hosts)[..] else { return Ok(()) };
        let Some(target) = self.split_at(source, &keys[2])? else { return Ok(()) };
        // Create a third group. On a ring of two groups, the source would remain the target's neighbour on the other
        // side.
        let Some(_) = self.split_at(target, &keys[3])? else { return Ok(()) };
        let is_staged = self.repartition_without_ack((target, source), &keys[1])?
            && self.split_off(source, &keys[0])?.is_some()
            && self.replace_members(source, &[between], hosts)?
            && self.idle_for(self.flush_bound() + 5 * SECOND).map(|()| true)?
            && self.replace_members(source, &[last], &[between])?
            && self.has_undelivered_decision(target);
        if !is_staged {
            return Ok(());
        }
        self.power_off(between);
        self.nemesis.drop_decision_acks = None;
        let is_settled = self.idle_until(PROGRESS_TIMEOUT, |world| !world.has_undelivered_decision(target))?;
        require(34, is_settled, || format!("group {target} cannot find source group {source}\n{}", describe(self)))
    }

    /// I34: the source group of a repartition acknowledges the commit decision, although its store always lags behind
    /// its decided slot.
    pub(super) fn deliver_to_busy_source(&mut self, trio: &Trio) -> CheckResult {
        let (source, keys) = (trio.group, &trio.keys);
        let Some(target) = self.split_at(source, &keys[2])? else { return Ok(()) };
        if !self.repartition_without_ack((target, source), &keys[1])? {
            return Ok(());
        }
        let Some(host) = self.leader_of(source) else { return Ok(()) };
        let (behind, end) = (self.now + SECOND, self.now + PROGRESS_TIMEOUT);
        while self.has_undelivered_decision(target) {
            require(34, self.now < end, || format!("group {source} is too busy to acknowledge\n{}", describe(self)))?;
            self.apply_all_but_last(host, source)?;
            self.propose_put(&keys[0], 1, None)?;
            self.idle_for(WRITE_INTERVAL)?;
            self.nemesis.drop_decision_acks = self.nemesis.drop_decision_acks.filter(|_| self.now < behind);
        }
        Ok(())
    }

    /// Runs a host's applier until only the group's last batch of entries is left, then stalls the applier until this
    /// function is called again.
    fn apply_all_but_last(&mut self, host: usize, group: GroupId) -> CheckResult {
        let is_applied = |work: &&Work| matches!(work, Work::Apply(apply) if apply.group == group);
        while let Some(process) = &mut self.hosts[host].process {
            if process.work.iter().filter(is_applied).count() <= 1 {
                process.work_stalled_until = self.now + 2 * WRITE_INTERVAL;
                break;
            }
            process.work_stalled_until = self.now;
            self.run_applier(host)?;
        }
        Ok(())
    }

    /// Moves a range to `target` from its predecessor `source`, and drops the source's acknowledgements of the
    /// decision. Returns true if the source has applied the outcome.
    fn repartition_without_ack(
        &mut self,
        (target, source): (GroupId, GroupId),
        from: &Key,
    ) -> Result<bool, InvariantViolation> {
        let Some(leader) = self.leader_of(target) else { return Ok(false) };
        let boundary = from.position();
        self.nemesis.drop_decision_acks = Some(target);
        self.request_operation(
            target,
            AdminOperation::Transfer { from: Side::Predecessor, boundary: Some(boundary.clone()) },
        )?;
        let end = self.now + STEP_TIMEOUT;
        while self.server_of(&boundary) != Some(target) && self.now < end {
            self.run_until(self.now + MILLISECOND / 10)?;
        }
        // The simulator cannot drop messages between the two groups' leaders while they share a host. Crash that host
        // to force new elections.
        self.crash(leader);
        self.idle_for(3 * SECOND)?;
        self.start(leader)?;
        self.await_step(|world| world.has_no_pending(source))
    }

    fn has_undelivered_decision(&self, target: GroupId) -> bool {
        self.observer.newest(target).is_some_and(|state| !state.outbox.is_empty())
    }

    /// I47: a dead member of `target` can be removed while the source group still awaits the range transfer's decision.
    /// The dead member could not deliver that decision anyway.
    fn remove_dead_member(&mut self, target: GroupId, dead: NodeId) -> CheckResult {
        let Some(host) = self.directory.get(&dead).copied() else { return Ok(()) };
        self.power_off(host);
        let timeout = nanos(self.plan.config.change_timeout);
        let end = self.now + 4 * timeout + 10 * SECOND;
        let stays =
            |world: &Self| world.observer.configuration(target).is_some_and(|known| voters(known).contains(&dead));
        while stays(self) && self.now < end {
            self.change_members(target, Vec::new(), vec![dead])?;
            self.run_until(self.now + SECOND / 2)?;
        }
        require(47, !stays(self), || {
            format!("dead node {dead} cannot be removed from group {target} while the source is sealed")
        })?;
        self.power_on(host)
    }
}
