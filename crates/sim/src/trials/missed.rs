//! Scenarios in which one member misses splits, merges or repartitions and must catch up afterwards.

use super::probes::STEP;
use super::trio::Trio;
use super::{FORGETS_WITHIN, LEADERLESS};
use crate::invariants::{Broken, Checked, require};
use crate::network::Cut;
use crate::plan::{MILLISECOND, SECOND};
use crate::run::{describe, progress};
use crate::world::World;
use scatter_core::ops::Pending;
use scatter_core::ops::admin::{Order, Side};
use scatter_core::ring::Position;
use scatter_core::types::GroupId;

impl World {
    /// Restarts all hosts without log retention, tries to merge the ring into one group, and then runs the scenario.
    pub(super) fn with_short_logs(&mut self, trial: impl FnOnce(&mut Self, &Trio) -> Checked) -> Checked {
        self.plan.config.log_retain_slots = 0;
        for host in 0..self.hosts.len() {
            self.crash(host);
            self.hosts[host].config.log_retain_slots = 0;
            self.start(host)?;
        }
        progress(self)?;
        for left in (1..self.groups().len()).rev() {
            self.calm_down()?;
            let Some(&group) = self.groups().first() else { break };
            self.order_reshape(group, Order::TakeOver { from: Side::Successor, boundary: None })?;
            self.step_to(|world| world.groups().len() <= left)?;
        }
        self.quietly_for(self.flush_span())?;
        self.with_trio(trial)
    }

    /// I62: a member that missed a split catches up with the parent, although the child is unreachable.
    pub(super) fn miss_a_child(&mut self, trio: &Trio) -> Checked {
        let Some(&heir) = self.strangers_to(&trio.hosts).first() else { return Ok(()) };
        let away = trio.hosts[2];
        self.send_away(away);
        let Some(child) = self.split_off(trio.group, &trio.keys[1])? else { return Ok(()) };
        if !self.replace(child, &[heir], &trio.hosts)? {
            return Ok(());
        }
        self.come_back_to(&[trio.group], away, &[heir])
    }

    /// I62: a member at its replica limit still gets a child that lists it, although its replica of the parent never
    /// applies the split.
    pub(super) fn miss_a_child_while_full(&mut self, trio: &Trio) -> Checked {
        let away = trio.hosts[2];
        self.send_away(away);
        let Some(child) = self.split_off(trio.group, &trio.keys[1])? else { return Ok(()) };
        self.nemesis.deaf.insert((trio.group, away));
        let most = std::mem::replace(&mut self.hosts[away].config.max_replicas, 1);
        self.come_back_to(&[child], away, &[])?;
        self.hosts[away].config.max_replicas = most;
        self.crash(away);
        Ok(())
    }

    /// I66: a member that is new to a group does not advance past that group's split while it lacks the split's child.
    pub(super) fn miss_a_grandchild(&mut self, trio: &Trio) -> Checked {
        let away = trio.hosts[2];
        self.send_away(away);
        let Some(child) = self.split_off(trio.group, &trio.keys[1])? else { return Ok(()) };
        let Some(grandchild) = self.split_off(child, &trio.keys[2])? else { return Ok(()) };
        self.quietly_until(FORGETS_WITHIN, |world| world.has_forgotten(child, away))?;
        self.quietly_for(self.flush_span())?;
        self.nemesis.untaught = Some((grandchild, away));
        self.bring_back(away)?;
        let lacks = |world: &Self| {
            let is_past =
                world.state_at(away, child).is_some_and(|state| state.children.iter().any(|it| it.0 == grandchild));
            is_past && world.state_at(away, grandchild).is_none()
        };
        let lacks = self.quietly_until(STEP, lacks)?;
        require(66, !lacks, || {
            format!("host {away} is past the split of {child} but lacks {grandchild}\n{}", describe(self))
        })
    }

    /// I62: a member catches up although two groups have merged each other's child and replaced all other members.
    pub(super) fn miss_crossed_children(&mut self, trio: &Trio) -> Checked {
        let Trio { group: first, hosts: [leader, follower, away], ref keys } = *trio;
        // Each group is adjacent to the other's child only on a ring of two groups.
        let (&[one, other, ..], 1) = (&self.strangers_to(&trio.hosts)[..], self.groups().len()) else { return Ok(()) };
        let Some(second) = self.split_at(first, &keys[2])? else { return Ok(()) };
        self.quietly_for(self.flush_span())?;
        self.send_away(away);
        let is_staged = self.split_off(first, &keys[1])?.is_some()
            && self.split_off(second, &keys[3])?.is_some()
            && self.merge_in(second, Side::Predecessor, &keys[1])?
            && self.merge_in(first, Side::Predecessor, &keys[3])?
            && self.replace(first, &[one, other], &[leader, follower])?
            && self.replace(second, &[one, other], &[leader, follower])?;
        if is_staged { self.come_back_to(&[first, second], away, &[leader, follower]) } else { Ok(()) }
    }

    /// Waits until `groups` have truncated the entries that `host` needs. Then powers `going` off and `host` on, and
    /// checks that `host` catches up (I62).
    pub(super) fn come_back_to(&mut self, groups: &[GroupId], host: usize, going: &[usize]) -> Checked {
        self.quietly_until(FORGETS_WITHIN, |world| groups.iter().all(|group| world.has_forgotten(*group, host)))?;
        self.quietly_for(self.flush_span())?;
        going.iter().for_each(|other| self.send_away(*other));
        self.bring_back(host)?;
        for &group in groups {
            let missed = self.observer.newest(group).map(|state| state.applied);
            let has_all = |world: &Self| world.state_at(host, group).map(|state| state.applied) >= missed;
            let has_all = self.quietly_until(LEADERLESS, has_all)?;
            require(62, has_all, || format!("host {host} does not catch up with group {group}\n{}", describe(self)))?;
        }
        Ok(())
    }

    /// I20: two leftover replicas are deleted, although each knows only that it began to merge the other.
    pub(super) fn miss_both_outcomes(&mut self, trio: &Trio) -> Checked {
        let Trio { group: first, hosts: [.., host], ref keys } = *trio;
        let Some(second) = self.split_at(first, &keys[1])? else { return Ok(()) };
        if !self.begin_unanswered(first, Side::Successor, None, host)? {
            return Ok(());
        }
        self.nemesis.untaught = Some((first, host));
        let is_given_up = self.step_to(|world| world.is_free(first))?;
        self.nemesis.loses_seals = false;
        self.quietly_for(2 * SECOND)?;
        if !(is_given_up && self.begin_unanswered(second, Side::Predecessor, None, host)?) {
            return Ok(());
        }
        (0..self.hosts.len()).for_each(|other| self.network.cut(other, host, Cut::Drop));
        self.nemesis.loses_seals = false;
        if self.step_to(|world| world.server_of(&keys[0].position()) == Some(second))? {
            self.replace(second, &[], &[host])?;
        }
        self.quietly_for(self.flush_span())
    }

    /// I62: a member catches up with a sealed source after being removed from the target. Each of its two replicas
    /// knows only that it began a transfer from the other.
    pub(super) fn miss_an_abort_and_a_shift(&mut self, trio: &Trio) -> Checked {
        let Trio { group: loser, hosts: [leader, follower, host], ref keys } = *trio;
        let Some(&newcomer) = self.strangers_to(&trio.hosts).first() else { return Ok(()) };
        let Some(gainer) = self.split_at(loser, &keys[2])? else { return Ok(()) };
        if !self.begin_unanswered(loser, Side::Successor, None, host)? {
            return Ok(());
        }
        self.nemesis.untaught = Some((loser, host));
        let is_given_up = self.step_to(|world| world.is_free(loser))?;
        self.nemesis.loses_seals = false;
        self.quietly_for(2 * SECOND)?;
        if !(is_given_up && self.shift_without(host, (gainer, loser), keys[1].position())?) {
            return Ok(());
        }
        // Keep the source sealed: stop replication to the member that it needs to decide the outcome, then power that
        // member off.
        let other = if self.leader_of(loser) == Some(leader) { follower } else { leader };
        self.nemesis.untaught = Some((loser, other));
        if !self.replace(gainer, &[newcomer], &[host])? {
            return Ok(());
        }
        self.send_away(other);
        // From the target, the host learns only of its removal.
        self.nemesis.untaught = Some((gainer, host));
        self.come_back_to(&[loser], host, &[])
    }

    /// I62: a member catches up with a sealed source, although its replica of the target has not imported the range and
    /// the target no longer exists.
    pub(super) fn miss_a_shift_and_a_merge(&mut self, trio: &Trio) -> Checked {
        let Trio { group: loser, hosts: [leader, follower, host], ref keys } = *trio;
        let Some(&newcomer) = self.strangers_to(&trio.hosts).first() else { return Ok(()) };
        let Some(gainer) = self.split_at(loser, &keys[2])? else { return Ok(()) };
        let Some(heir) = self.split_at(gainer, &keys[3])? else { return Ok(()) };
        if !self.shift_without(host, (gainer, loser), keys[1].position())? {
            return Ok(());
        }
        let (lost, other) = if self.leader_of(loser) == Some(leader) { (leader, follower) } else { (follower, leader) };
        self.nemesis.unresolved = Some((loser, other));
        let is_resolved = self.replace(gainer, &[newcomer], &[host])?
            && self.step_to(|world| world.is_free(loser))?
            && self.replace(heir, &[newcomer], &[host])?;
        if !is_resolved {
            return Ok(());
        }
        // The absent member delays the deletion of the target.
        self.send_away(lost);
        self.quietly_for(5 * SECOND)?;
        if !self.merge_in(heir, Side::Predecessor, &keys[2])? {
            return Ok(());
        }
        self.nemesis.untaught = None;
        self.come_back_to(&[loser], host, &[])
    }

    /// Runs a repartition of which `host` sees only the Begin entry. Leaves `host` powered off and the source's log
    /// truncated past it. Returns true if the range moved.
    pub(super) fn shift_without(
        &mut self,
        host: usize,
        (gainer, loser): (GroupId, GroupId),
        boundary: Position,
    ) -> Result<bool, Broken> {
        if !self.begin_unanswered(gainer, Side::Predecessor, Some(boundary.clone()), host)? {
            return Ok(false);
        }
        self.quietly_for(SECOND / 10)?;
        self.send_away(host);
        self.nemesis.loses_seals = false;
        let has_moved = self.step_to(|world| world.server_of(&boundary) == Some(gainer))?;
        self.quietly_until(FORGETS_WITHIN, |world| world.has_forgotten(loser, host))?;
        Ok(has_moved)
    }

    /// Begins a range transfer and drops the proposal of its seal. Returns true once `host` has applied the Begin
    /// entry.
    pub(super) fn begin_unanswered(
        &mut self,
        gainer: GroupId,
        from: Side,
        boundary: Option<Position>,
        host: usize,
    ) -> Result<bool, Broken> {
        self.nemesis.loses_seals = true;
        self.order_reshape(gainer, Order::TakeOver { from, boundary })?;
        self.quietly_until(STEP, |world| matches!(world.pending_at(host, gainer), Some(Pending::Gains { .. })))
    }

    /// I20: a group survives a crash of its only member, which has flushed neither a merge nor the merged group's
    /// earlier repartition.
    pub(super) fn crash_after_two_takeovers(&mut self, trio: &Trio) -> Checked {
        let Trio { group: heir, hosts: [leader, follower, host], ref keys } = *trio;
        let Some(gainer) = self.split_at(heir, &keys[1])? else { return Ok(()) };
        let Some(loser) = self.split_at(gainer, &keys[2])? else { return Ok(()) };
        self.quietly_for(self.flush_span())?;
        self.nemesis.unflushed = Some(host);
        self.order_reshape(gainer, Order::TakeOver { from: Side::Successor, boundary: Some(keys[3].position()) })?;
        let end = self.now + 2 * SECOND;
        while self.now < end && self.pending_at(host, loser).is_none() {
            self.run_until(self.now + MILLISECOND / 10)?;
        }
        self.nemesis.untaught = Some((loser, host));
        if self.step_to(|world| world.is_free(loser))?
            && self.merge_in(heir, Side::Successor, &keys[1])?
            && self.replace(loser, &[], &[host])?
            && self.replace(heir, &[], &[leader, follower])?
        {
            self.quietly_for(self.flush_span())?;
            self.crash(host);
        }
        Ok(())
    }

    pub(super) fn pending_at(&self, host: usize, group: GroupId) -> Option<&Pending> {
        self.state_at(host, group)?.pending.as_ref()
    }

    pub(super) fn is_free(&self, group: GroupId) -> bool {
        self.observer.newest(group).is_some_and(|state| state.pending.is_none())
    }
}
