//! Scenarios in which one member misses splits, merges or repartitions and must catch up afterwards.

use super::setup::STEP_TIMEOUT;
use super::trio::Trio;
use super::{PROGRESS_TIMEOUT, TRUNCATION_TIMEOUT};
use crate::invariants::{CheckResult, InvariantViolation, require};
use crate::network::Cut;
use crate::plan::{MILLISECOND, SECOND};
use crate::run::{describe, progress};
use crate::world::World;
use scatter_core::ops::Pending;
use scatter_core::ops::admin::{AdminOperation, Side};
use scatter_core::ring::Position;
use scatter_core::types::GroupId;

impl World {
    /// Restarts all hosts without log retention, tries to merge the ring into one group, and then runs the scenario.
    pub(super) fn with_short_logs(&mut self, scenario: impl FnOnce(&mut Self, &Trio) -> CheckResult) -> CheckResult {
        self.plan.config.log_retain_slots = 0;
        for host in 0..self.hosts.len() {
            self.crash(host);
            self.hosts[host].config.log_retain_slots = 0;
            self.start(host)?;
        }
        progress(self)?;
        for left in (1..self.groups().len()).rev() {
            self.await_idle()?;
            let Some(&group) = self.groups().first() else { break };
            self.request_operation(group, AdminOperation::Transfer { from: Side::Successor, boundary: None })?;
            self.await_step(|world| world.groups().len() <= left)?;
        }
        self.idle_for(self.flush_bound())?;
        self.with_trio(scenario)
    }

    /// I62: a member that missed a split catches up with the parent, although the child is unreachable.
    pub(super) fn miss_a_child(&mut self, trio: &Trio) -> CheckResult {
        let Some(&successor) = self.spare_hosts(&trio.hosts).first() else { return Ok(()) };
        let away = trio.hosts[2];
        self.power_off(away);
        let Some(child) = self.split_off(trio.group, &trio.keys[1])? else { return Ok(()) };
        if !self.replace_members(child, &[successor], &trio.hosts)? {
            return Ok(());
        }
        self.check_catch_up(&[trio.group], away, &[successor])
    }

    /// I62: a node at its replica limit still creates a replica of a child group of which it is a member. The node gets
    /// no messages from the parent group, so it never applies the split.
    pub(super) fn miss_a_child_while_full(&mut self, trio: &Trio) -> CheckResult {
        let away = trio.hosts[2];
        self.power_off(away);
        let Some(child) = self.split_off(trio.group, &trio.keys[1])? else { return Ok(()) };
        self.nemesis.drop_group.insert((trio.group, away));
        let most = std::mem::replace(&mut self.hosts[away].config.max_replicas, 1);
        self.check_catch_up(&[child], away, &[])?;
        self.hosts[away].config.max_replicas = most;
        self.crash(away);
        Ok(())
    }

    /// I66: a member misses the creation of a child group and the child's own split. Its replica of the child must not
    /// advance past that split until the member also has the grandchild.
    pub(super) fn miss_a_grandchild(&mut self, trio: &Trio) -> CheckResult {
        let away = trio.hosts[2];
        self.power_off(away);
        let Some(child) = self.split_off(trio.group, &trio.keys[1])? else { return Ok(()) };
        let Some(grandchild) = self.split_off(child, &trio.keys[2])? else { return Ok(()) };
        self.idle_until(TRUNCATION_TIMEOUT, |world| world.has_truncated_past(child, away))?;
        self.idle_for(self.flush_bound())?;
        self.nemesis.drop_replication = Some((grandchild, away));
        self.power_on(away)?;
        let lacks = |world: &Self| {
            let is_past =
                world.state_at(away, child).is_some_and(|state| state.children.iter().any(|it| it.0 == grandchild));
            is_past && world.state_at(away, grandchild).is_none()
        };
        let lacks = self.idle_until(STEP_TIMEOUT, lacks)?;
        require(66, !lacks, || {
            format!("host {away} is past the split of {child} but lacks {grandchild}\n{}", describe(self))
        })
    }

    /// I62: a member of two groups catches up after an absence. Meanwhile, each group has split, absorbed the other
    /// group's child, and replaced all its other members.
    pub(super) fn miss_crossed_children(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group: first, hosts: [leader, follower, away], ref keys } = *trio;
        // Each group must be adjacent to the other group's child, so the ring may contain no third group. The scenario
        // therefore starts from a single group and splits it in two.
        let (&[one, other, ..], 1) = (&self.spare_hosts(&trio.hosts)[..], self.groups().len()) else { return Ok(()) };
        let Some(second) = self.split_at(first, &keys[2])? else { return Ok(()) };
        self.idle_for(self.flush_bound())?;
        self.power_off(away);
        let is_staged = self.split_off(first, &keys[1])?.is_some()
            && self.split_off(second, &keys[3])?.is_some()
            && self.merge_in(second, Side::Predecessor, &keys[1])?
            && self.merge_in(first, Side::Predecessor, &keys[3])?
            && self.replace_members(first, &[one, other], &[leader, follower])?
            && self.replace_members(second, &[one, other], &[leader, follower])?;
        if is_staged { self.check_catch_up(&[first, second], away, &[leader, follower]) } else { Ok(()) }
    }

    /// Waits until `groups` have truncated the entries that `host` needs. Then powers off the hosts in `going`, powers
    /// on `host`, and checks that `host` catches up (I62).
    pub(super) fn check_catch_up(&mut self, groups: &[GroupId], host: usize, going: &[usize]) -> CheckResult {
        self.idle_until(TRUNCATION_TIMEOUT, |world| groups.iter().all(|group| world.has_truncated_past(*group, host)))?;
        self.idle_for(self.flush_bound())?;
        going.iter().for_each(|other| self.power_off(*other));
        self.power_on(host)?;
        for &group in groups {
            let missed = self.observer.newest(group).map(|state| state.applied);
            let has_all = |world: &Self| world.state_at(host, group).map(|state| state.applied) >= missed;
            let has_all = self.idle_until(PROGRESS_TIMEOUT, has_all)?;
            require(62, has_all, || format!("host {host} does not catch up with group {group}\n{}", describe(self)))?;
        }
        Ok(())
    }

    /// I20: a removed node deletes its leftover replicas of two groups. Each replica has seen its group begin to absorb
    /// the other group, but has not seen the outcome of that merge.
    pub(super) fn miss_both_outcomes(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group: first, hosts: [.., host], ref keys } = *trio;
        let Some(second) = self.split_at(first, &keys[1])? else { return Ok(()) };
        if !self.begin_without_seal(first, Side::Successor, None, host)? {
            return Ok(());
        }
        self.nemesis.drop_replication = Some((first, host));
        let is_aborted = self.await_step(|world| world.has_no_pending(first))?;
        self.nemesis.drop_seals = false;
        self.idle_for(2 * SECOND)?;
        if !(is_aborted && self.begin_without_seal(second, Side::Predecessor, None, host)?) {
            return Ok(());
        }
        (0..self.hosts.len()).for_each(|other| self.network.cut(other, host, Cut::Drop));
        self.nemesis.drop_seals = false;
        if self.await_step(|world| world.server_of(&keys[0].position()) == Some(second))? {
            self.replace_members(second, &[], &[host])?;
        }
        self.idle_for(self.flush_bound())
    }

    /// I62: a member that was removed from a repartition's target group catches up with the source group, in which the
    /// moving range is still sealed. Each of the member's two replicas has seen its group begin to take a range from
    /// the other group, but has not seen the outcome.
    pub(super) fn miss_abort_and_repartition(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group: source, hosts: [leader, follower, host], ref keys } = *trio;
        let Some(&new_member) = self.spare_hosts(&trio.hosts).first() else { return Ok(()) };
        let Some(target) = self.split_at(source, &keys[2])? else { return Ok(()) };
        if !self.begin_without_seal(source, Side::Successor, None, host)? {
            return Ok(());
        }
        self.nemesis.drop_replication = Some((source, host));
        let is_aborted = self.await_step(|world| world.has_no_pending(source))?;
        self.nemesis.drop_seals = false;
        self.idle_for(2 * SECOND)?;
        if !(is_aborted && self.repartition_without(host, (target, source), keys[1].position())?) {
            return Ok(());
        }
        // Keep the moving range sealed in `source`: stop replication to its only running follower, so that the group
        // cannot log the repartition's outcome. Then power that follower off.
        let other = if self.leader_of(source) == Some(leader) { follower } else { leader };
        self.nemesis.drop_replication = Some((source, other));
        if !self.replace_members(target, &[new_member], &[host])? {
            return Ok(());
        }
        self.power_off(other);
        // Drop the log replication of `target` to the host, so that the host learns only that it was removed from that
        // group.
        self.nemesis.drop_replication = Some((target, host));
        self.check_catch_up(&[source], host, &[])
    }

    /// I62: a member catches up with the source group of a repartition while the moved range is still sealed in that
    /// group. Catch-up must succeed despite two obstacles: the member never imported the range, and the target group no
    /// longer exists.
    pub(super) fn miss_repartition_and_merge(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group: source, hosts: [leader, follower, host], ref keys } = *trio;
        let Some(&new_member) = self.spare_hosts(&trio.hosts).first() else { return Ok(()) };
        let Some(target) = self.split_at(source, &keys[2])? else { return Ok(()) };
        let Some(successor) = self.split_at(target, &keys[3])? else { return Ok(()) };
        if !self.repartition_without(host, (target, source), keys[1].position())? {
            return Ok(());
        }
        let (lost, other) =
            if self.leader_of(source) == Some(leader) { (leader, follower) } else { (follower, leader) };
        self.nemesis.drop_after_resolve = Some((source, other));
        let is_resolved = self.replace_members(target, &[new_member], &[host])?
            && self.await_step(|world| world.has_no_pending(source))?
            && self.replace_members(successor, &[new_member], &[host])?;
        if !is_resolved {
            return Ok(());
        }
        // Power off one member. Its absence delays the deletion of the replicas of `target` after the following merge.
        self.power_off(lost);
        self.idle_for(5 * SECOND)?;
        if !self.merge_in(successor, Side::Predecessor, &keys[2])? {
            return Ok(());
        }
        self.nemesis.drop_replication = None;
        self.check_catch_up(&[source], host, &[])
    }

    /// Runs a repartition of which `host` sees only the Begin entry. Leaves `host` powered off, and waits until the
    /// source has truncated entries that `host` needs. Returns true if the range moved.
    pub(super) fn repartition_without(
        &mut self,
        host: usize,
        (target, source): (GroupId, GroupId),
        boundary: Position,
    ) -> Result<bool, InvariantViolation> {
        if !self.begin_without_seal(target, Side::Predecessor, Some(boundary.clone()), host)? {
            return Ok(false);
        }
        self.idle_for(SECOND / 10)?;
        self.power_off(host);
        self.nemesis.drop_seals = false;
        let has_moved = self.await_step(|world| world.server_of(&boundary) == Some(target))?;
        self.idle_until(TRUNCATION_TIMEOUT, |world| world.has_truncated_past(source, host))?;
        Ok(has_moved)
    }

    /// Begins a range transfer, and drops the source group's proposal to seal (stop serving) the range. Returns true
    /// once `host` has applied the Begin entry, which starts the transfer in `target`.
    pub(super) fn begin_without_seal(
        &mut self,
        target: GroupId,
        from: Side,
        boundary: Option<Position>,
        host: usize,
    ) -> Result<bool, InvariantViolation> {
        self.nemesis.drop_seals = true;
        self.request_operation(target, AdminOperation::Transfer { from, boundary })?;
        self.idle_until(STEP_TIMEOUT, |world| matches!(world.pending_at(host, target), Some(Pending::Target { .. })))
    }

    /// I20: the group `successor` survives when its only member crashes before flushing two range transfers. The first
    /// transfer moves a range from `source` to `target`, and the second merges `target` into `successor`.
    pub(super) fn crash_after_two_transfers(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group: successor, hosts: [leader, follower, host], ref keys } = *trio;
        let Some(target) = self.split_at(successor, &keys[1])? else { return Ok(()) };
        let Some(source) = self.split_at(target, &keys[2])? else { return Ok(()) };
        self.idle_for(self.flush_bound())?;
        self.nemesis.unflushed = Some(host);
        self.request_operation(
            target,
            AdminOperation::Transfer { from: Side::Successor, boundary: Some(keys[3].position()) },
        )?;
        let end = self.now + 2 * SECOND;
        while self.now < end && self.pending_at(host, source).is_none() {
            self.run_until(self.now + MILLISECOND / 10)?;
        }
        self.nemesis.drop_replication = Some((source, host));
        if self.await_step(|world| world.has_no_pending(source))?
            && self.merge_in(successor, Side::Successor, &keys[1])?
            && self.replace_members(source, &[], &[host])?
            && self.replace_members(successor, &[], &[leader, follower])?
        {
            self.idle_for(self.flush_bound())?;
            self.crash(host);
        }
        Ok(())
    }

    pub(super) fn pending_at(&self, host: usize, group: GroupId) -> Option<&Pending> {
        self.state_at(host, group)?.pending.as_ref()
    }

    pub(super) fn has_no_pending(&self, group: GroupId) -> bool {
        self.observer.newest(group).is_some_and(|state| state.pending.is_none())
    }
}
