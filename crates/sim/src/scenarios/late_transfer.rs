//! Scenarios in which a host imports the data of a repartition late or never. The host's replica of the source group
//! retains the moved data until the same host's replica of the target group has imported that data.

use super::PROGRESS_TIMEOUT;
use super::setup::STEP_TIMEOUT;
use super::trio::Trio;
use crate::invariants::{CheckResult, InvariantViolation, require};
use crate::plan::{MILLISECOND, SECOND};
use crate::run::describe;
use crate::world::World;
use scatter_core::ops::admin::{AdminOperation, Side};
use scatter_core::ring::Key;
use scatter_core::types::GroupId;

impl World {
    /// I62, I70: a group that still retains data for the target of an earlier repartition can be merged if that target
    /// no longer exists. The merge also succeeds during log replay.
    pub(super) fn merge_retaining_source(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group: source, hosts: [.., host], ref keys } = *trio;
        let Some(&new_member) = self.spare_hosts(&trio.hosts).first() else { return Ok(()) };
        let Some(target) = self.split_at(source, &keys[2])? else { return Ok(()) };
        let Some(successor) = self.split_at(target, &keys[3])? else { return Ok(()) };
        if !(self.make_source_retain_data(host, new_member, (target, source), &keys[1])?
            && self.replace_members(successor, &[new_member], &[host])?)
        {
            return Ok(());
        }
        let Some(last) = self.split_off(source, &keys[0])? else { return Ok(()) };
        self.idle_for(self.flush_bound())?;
        // Make one follower of `successor` miss the merge of `target` into `successor`. This delays the deletion of the
        // replicas of `target`.
        let Some(&late) = self.followers_of(successor).first() else { return Ok(()) };
        self.nemesis.drop_group.insert((successor, late));
        if !self.merge_in(successor, Side::Predecessor, &keys[2])? {
            return Ok(());
        }
        self.nemesis.drop_group.remove(&(target, host));
        self.idle_for(5 * SECOND)?;
        self.nemesis.unflushed = Some(host);
        self.merge_and_replay(host, last, Side::Predecessor, source)
    }

    /// I62: a host restarts and learns a repartition's outcome only after the repartition's target group was merged
    /// into another group. Its replica of the source group must not retain the moved data for that target.
    pub(super) fn resolve_after_target_is_merged(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group: source, hosts: [.., host], ref keys } = *trio;
        let Some(target) = self.split_at(source, &keys[2])? else { return Ok(()) };
        let Some(successor) = self.split_at(target, &keys[3])? else { return Ok(()) };
        if self.leads(host, source) {
            return Ok(());
        }
        // The host misses the seal entry, with which `source` stops serving the range. The host's replica of `target`
        // therefore cannot import the range locally, and must catch up by snapshot.
        self.nemesis.drop_replication = Some((source, host));
        if !self.repartition_by_snapshot((target, source), &keys[1])? {
            return Ok(());
        }
        let Some(late) = self.followers_of(successor).into_iter().find(|other| *other != host) else { return Ok(()) };
        self.nemesis.drop_group.insert((successor, late));
        if !self.merge_in(successor, Side::Predecessor, &keys[2])? {
            return Ok(());
        }
        self.idle_for(self.flush_bound())?;
        self.crash(host);
        self.nemesis.drop_replication = None;
        self.start(host)?;
        self.idle_for(3 * SECOND)?;
        self.merge_without_snapshot(host, successor, Side::Predecessor, source).map(drop)
    }

    /// I62, I71: a host is removed from `target` during a repartition from `source`. The host keeps its state machine
    /// of `target`, which retains data from an earlier repartition to `third`. That state machine must not block a
    /// snapshot of `source`. The removed replica is marked as obsolete, which means that it will import no more ranges.
    /// When the host rejoins `target`, its new state machine must not inherit that mark.
    pub(super) fn remove_retaining_source(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group: source, hosts: [leader, follower, host], ref keys } = *trio;
        let Some(&new_member) = self.spare_hosts(&trio.hosts).first() else { return Ok(()) };
        let Some(target) = self.split_at(source, &keys[1])? else { return Ok(()) };
        let Some(third) = self.split_at(target, &keys[3])? else { return Ok(()) };
        // Test one of two orders of events. In the first, the host writes the tombstone that deletes its replica of
        // `target` before the snapshot of `source` arrives. In the second, the tombstone still waits for a store flush
        // when the snapshot arrives, and the applier knows only that the replica will import no more ranges.
        let tombstones_first = self.random.permille(500);
        self.nemesis.unflushed = (!tombstones_first).then_some(host);
        if !self.make_source_retain_data(host, new_member, (third, target), &keys[2])? {
            return Ok(());
        }
        self.idle_for(self.flush_bound())?;
        if !self.repartition_without(host, (target, source), keys[0].position())? {
            return Ok(());
        }
        // Keep the moving range sealed in `source`: stop replication to its only running follower, so that the group
        // cannot log the repartition's outcome.
        let other = if self.leader_of(source) == Some(leader) { follower } else { leader };
        self.nemesis.drop_replication = Some((source, other));
        if !self.replace_members(target, &[new_member], &[host])? {
            return Ok(());
        }
        self.power_off(other);
        self.nemesis.drop_replication = Some((target, host));
        self.nemesis.drop_snapshots_to = tombstones_first.then_some(host);
        self.power_on(host)?;
        self.idle_for(self.flush_bound() + 10 * SECOND)?;
        (self.nemesis.drop_snapshots_to, self.nemesis.unflushed) = (None, None);
        self.check_catch_up(&[source], host, &[])?;
        self.nemesis.drop_replication = None;
        self.idle_for(self.flush_bound() + 5 * SECOND)?;
        self.replace_members(target, &[host], &[other]).map(drop)
    }

    /// I70: log replay after a crash must not stall at a merge that the host had already applied.
    ///
    /// A range first moves from `source` to `target`. The host's replica of `target` is an empty learner, so the host
    /// does not retain the moved data for that replica. `source` is then merged into `successor`, and the host crashes.
    /// After the restart, the host could mistake the empty replica for the child of a split that has not been replayed
    /// yet. Such a child would still need the data.
    pub(super) fn merge_with_empty_target(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group: successor, hosts: [.., host], ref keys } = *trio;
        let Some(source) = self.split_at(successor, &keys[0])? else { return Ok(()) };
        let Some(target) = self.split_at(source, &keys[2])? else { return Ok(()) };
        self.idle_for(self.flush_bound())?;
        self.nemesis.drop_replication = Some((source, host));
        if !(self.repartition_by_snapshot((target, source), &keys[1])? && self.replace_members(target, &[], &[host])?) {
            return Ok(());
        }
        self.idle_for(self.flush_bound() + 5 * SECOND)?;
        (self.nemesis.drop_snapshots_to, self.nemesis.unflushed) = (Some(host), Some(host));
        self.change_members(target, self.candidate(host).into_iter().collect(), Vec::new())?;
        self.idle_for(SECOND)?;
        self.nemesis.drop_replication = None;
        self.merge_and_replay(host, successor, Side::Successor, source)
    }

    /// I66: a crash must not make a host lose the child group of a split that the host's store has not flushed. Before
    /// the crash, the host merges the child's parent into a replica that is already marked as deleted (tombstoned).
    pub(super) fn merge_into_tombstoned_target(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group: target, hosts: [.., host], ref keys } = *trio;
        let Some(&new_member) = self.spare_hosts(&trio.hosts).first() else { return Ok(()) };
        let Some(source) = self.split_at(target, &keys[1])? else { return Ok(()) };
        self.idle_for(self.flush_bound())?;
        (self.nemesis.unflushed, self.nemesis.drop_snapshots_to) = (Some(host), Some(host));
        let Some(child) = self.split_at(source, &keys[2])? else { return Ok(()) };
        self.nemesis.withheld = Some((source, host, Vec::new()));
        if self.state_at(host, child).is_none() || !self.merge_in(target, Side::Successor, &keys[1])? {
            return Ok(());
        }
        self.change_members(target, self.candidate(new_member).into_iter().collect(), self.nodes_on(&[host]))?;
        let end = self.now + 2 * STEP_TIMEOUT;
        while self.now < end && self.hosts[host].live.contains_key(&target) {
            self.run_until(self.now + MILLISECOND / 10)?;
        }
        // Delay the fsync of the record that deletes the host's replica of `target`. The replica's state machine exists
        // until that fsync, and can still apply the merge.
        self.hosts[host].disk_hangs_until = self.now + SECOND / 2;
        for (from, packet) in self.nemesis.withheld.take().into_iter().flat_map(|(.., packets)| packets) {
            self.send(from, host, packet, false);
        }
        self.idle_for(2 * SECOND)?;
        self.crash(host);
        self.start(host)?;
        let has_child = self.idle_until(STEP_TIMEOUT, |world| world.state_at(host, child).is_some())?;
        require(66, has_child, || format!("host {host} lost child group {child} in a crash\n{}", describe(self)))
    }

    /// Moves a range from `source` to `target`, and then replaces `host` with `new_member` in `target`. Meanwhile, all
    /// messages to `host` for the group `target` are dropped. Returns true if the host's replica of `source` still
    /// keeps the moved data.
    fn make_source_retain_data(
        &mut self,
        host: usize,
        new_member: usize,
        (target, source): (GroupId, GroupId),
        from: &Key,
    ) -> Result<bool, InvariantViolation> {
        self.nemesis.drop_group.insert((target, host));
        self.request_operation(
            target,
            AdminOperation::Transfer { from: Side::Predecessor, boundary: Some(from.position()) },
        )?;
        let keeps = |world: &Self| {
            let machine = world.hosts[host].process.as_ref().and_then(|process| process.applier.machine(source));
            machine.is_some_and(|machine| machine.retained_for().contains(&target))
        };
        Ok(self.await_step(|world| world.server_of(&from.position()) == Some(target))?
            && self.replace_members(target, &[new_member], &[host])?
            && self.await_step(keeps)?)
    }

    /// Moves a range to `target` from its predecessor `source`, allowing time for a member to catch up by snapshot.
    /// Returns true if `source` has applied the repartition's outcome.
    fn repartition_by_snapshot(
        &mut self,
        (target, source): (GroupId, GroupId),
        from: &Key,
    ) -> Result<bool, InvariantViolation> {
        let boundary = from.position();
        self.request_operation(
            target,
            AdminOperation::Transfer { from: Side::Predecessor, boundary: Some(boundary.clone()) },
        )?;
        let has_moved = |world: &Self| world.server_of(&boundary) == Some(target) && world.has_no_pending(source);
        let has_moved = self.idle_until(PROGRESS_TIMEOUT, has_moved)?;
        self.idle_for(SECOND)?;
        Ok(has_moved)
    }

    fn merge_and_replay(&mut self, host: usize, target: GroupId, from: Side, source: GroupId) -> CheckResult {
        if self.merge_without_snapshot(host, target, from, source)? {
            self.crash(host);
            self.start(host)?;
        }
        self.idle_for(2 * SECOND)
    }

    /// I62: a host with an up-to-date replica of the absorbed group applies a merge from local data, without a
    /// snapshot. Returns true if the merge took place.
    fn merge_without_snapshot(
        &mut self,
        host: usize,
        target: GroupId,
        from: Side,
        source: GroupId,
    ) -> Result<bool, InvariantViolation> {
        let is_caught_up = |world: &Self, group| {
            world.state_at(host, group).map(|state| state.applied) >= world.observer.newest(group).map(|it| it.applied)
        };
        if !self.await_step(|world| is_caught_up(world, target) && is_caught_up(world, source))? {
            return Ok(false);
        }
        self.nemesis.drop_snapshots_to = Some(host);
        self.request_operation(target, AdminOperation::Transfer { from, boundary: None })?;
        if !self.await_step(|world| !world.observer.live_groups().contains(&source))? {
            return Ok(false);
        }
        let is_stalled = |world: &Self| {
            let is_sealed = world.pending_at(host, source).is_some();
            is_sealed && world.pending_at(host, target).is_some()
        };
        let proceeds = self.idle_until(PROGRESS_TIMEOUT, |world| !is_stalled(world))?;
        require(62, proceeds, || format!("host {host} does not merge {source} into {target}\n{}", describe(self)))?;
        Ok(true)
    }
}
