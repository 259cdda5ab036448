//! Scenarios in which a source retains data for a target on the same host, and the target imports it late or never.

use super::LEADERLESS;
use super::probes::STEP;
use super::trio::Trio;
use crate::invariants::{Broken, Checked, require};
use crate::plan::{MILLISECOND, SECOND};
use crate::run::describe;
use crate::world::World;
use scatter_core::ops::admin::{Order, Side};
use scatter_core::ring::Key;
use scatter_core::types::GroupId;

impl World {
    /// I62, I70: a source can be merged while it retains data for a target that no longer exists. The merge also
    /// succeeds during log replay.
    pub(super) fn merge_a_debtor(&mut self, trio: &Trio) -> Checked {
        let Trio { group: loser, hosts: [.., host], ref keys } = *trio;
        let Some(&newcomer) = self.strangers_to(&trio.hosts).first() else { return Ok(()) };
        let Some(gainer) = self.split_at(loser, &keys[2])? else { return Ok(()) };
        let Some(heir) = self.split_at(gainer, &keys[3])? else { return Ok(()) };
        if !(self.run_into_debt(host, newcomer, (gainer, loser), &keys[1])?
            && self.replace(heir, &[newcomer], &[host])?)
        {
            return Ok(());
        }
        let Some(last) = self.split_off(loser, &keys[0])? else { return Ok(()) };
        self.quietly_for(self.flush_span())?;
        // A member that misses the merge delays the deletion of the old target.
        let Some(&late) = self.followers_of(heir).first() else { return Ok(()) };
        self.nemesis.deaf.insert((heir, late));
        if !self.merge_in(heir, Side::Predecessor, &keys[2])? {
            return Ok(());
        }
        self.nemesis.deaf.remove(&(gainer, host));
        self.quietly_for(5 * SECOND)?;
        self.nemesis.unflushed = Some(host);
        self.merge_and_replay(host, last, Side::Predecessor, loser)
    }

    /// I62: a source retains no data for a target that was merged into another group before the host restarted.
    pub(super) fn resolve_after_the_gainer_is_merged(&mut self, trio: &Trio) -> Checked {
        let Trio { group: loser, hosts: [.., host], ref keys } = *trio;
        let Some(gainer) = self.split_at(loser, &keys[2])? else { return Ok(()) };
        let Some(heir) = self.split_at(gainer, &keys[3])? else { return Ok(()) };
        if self.leads(host, loser) {
            return Ok(());
        }
        // The host misses the seal, so its replica of the target must catch up by snapshot.
        self.nemesis.untaught = Some((loser, host));
        if !self.shift_by_snapshot((gainer, loser), &keys[1])? {
            return Ok(());
        }
        let Some(late) = self.followers_of(heir).into_iter().find(|other| *other != host) else { return Ok(()) };
        self.nemesis.deaf.insert((heir, late));
        if !self.merge_in(heir, Side::Predecessor, &keys[2])? {
            return Ok(());
        }
        self.quietly_for(self.flush_span())?;
        self.crash(host);
        self.nemesis.untaught = None;
        self.start(host)?;
        self.quietly_for(3 * SECOND)?;
        self.merge_without_snapshot(host, heir, Side::Predecessor, loser).map(drop)
    }

    /// I62, I71: the state machine of a removed target stays because it retains data for a third group. It must not
    /// block the source's snapshot, and its replacement must not be marked as obsolete.
    pub(super) fn remove_a_debtor(&mut self, trio: &Trio) -> Checked {
        let Trio { group: loser, hosts: [leader, follower, host], ref keys } = *trio;
        let Some(&newcomer) = self.strangers_to(&trio.hosts).first() else { return Ok(()) };
        let Some(gainer) = self.split_at(loser, &keys[1])? else { return Ok(()) };
        let Some(creditor) = self.split_at(gainer, &keys[3])? else { return Ok(()) };
        // Either the target is tombstoned before the source's snapshot arrives, or it is only marked as obsolete while
        // the tombstone waits for a flush.
        let buries_first = self.random.permille(500);
        self.nemesis.unflushed = (!buries_first).then_some(host);
        if !self.run_into_debt(host, newcomer, (creditor, gainer), &keys[2])? {
            return Ok(());
        }
        self.quietly_for(self.flush_span())?;
        if !self.shift_without(host, (gainer, loser), keys[0].position())? {
            return Ok(());
        }
        // Keep the source sealed: stop replication to the member that it needs to decide the outcome.
        let other = if self.leader_of(loser) == Some(leader) { follower } else { leader };
        self.nemesis.untaught = Some((loser, other));
        if !self.replace(gainer, &[newcomer], &[host])? {
            return Ok(());
        }
        self.send_away(other);
        self.nemesis.untaught = Some((gainer, host));
        self.nemesis.starved = buries_first.then_some(host);
        self.bring_back(host)?;
        self.quietly_for(self.flush_span() + 10 * SECOND)?;
        (self.nemesis.starved, self.nemesis.unflushed) = (None, None);
        self.come_back_to(&[loser], host, &[])?;
        self.nemesis.untaught = None;
        self.quietly_for(self.flush_span() + 5 * SECOND)?;
        self.replace(gainer, &[host], &[other]).map(drop)
    }

    /// I70: a merge can be replayed although the source retained no data for an empty replica of its former target.
    /// After the crash, that replica looks like a child that has yet to be created.
    pub(super) fn merge_beside_a_blank_gainer(&mut self, trio: &Trio) -> Checked {
        let Trio { group: heir, hosts: [.., host], ref keys } = *trio;
        let Some(loser) = self.split_at(heir, &keys[0])? else { return Ok(()) };
        let Some(gainer) = self.split_at(loser, &keys[2])? else { return Ok(()) };
        self.quietly_for(self.flush_span())?;
        self.nemesis.untaught = Some((loser, host));
        if !(self.shift_by_snapshot((gainer, loser), &keys[1])? && self.replace(gainer, &[], &[host])?) {
            return Ok(());
        }
        self.quietly_for(self.flush_span() + 5 * SECOND)?;
        (self.nemesis.starved, self.nemesis.unflushed) = (Some(host), Some(host));
        self.change_members(gainer, self.candidate(host).into_iter().collect(), Vec::new())?;
        self.quietly_for(SECOND)?;
        self.nemesis.untaught = None;
        self.merge_and_replay(host, heir, Side::Successor, loser)
    }

    /// I66: a child survives a crash after its parent was merged locally into an already tombstoned target.
    pub(super) fn merge_while_buried(&mut self, trio: &Trio) -> Checked {
        let Trio { group: gainer, hosts: [.., host], ref keys } = *trio;
        let Some(&newcomer) = self.strangers_to(&trio.hosts).first() else { return Ok(()) };
        let Some(loser) = self.split_at(gainer, &keys[1])? else { return Ok(()) };
        self.quietly_for(self.flush_span())?;
        (self.nemesis.unflushed, self.nemesis.starved) = (Some(host), Some(host));
        let Some(child) = self.split_at(loser, &keys[2])? else { return Ok(()) };
        self.nemesis.withheld = Some((loser, host, Vec::new()));
        if self.state_at(host, child).is_none() || !self.merge_in(gainer, Side::Successor, &keys[1])? {
            return Ok(());
        }
        self.change_members(gainer, self.candidate(newcomer).into_iter().collect(), self.nodes_on(&[host]))?;
        let end = self.now + 2 * STEP;
        while self.now < end && self.hosts[host].live.contains_key(&gainer) {
            self.run_until(self.now + MILLISECOND / 10)?;
        }
        // The state machine is destroyed only once the tombstone is durable.
        self.hosts[host].disk_hangs_until = self.now + SECOND / 2;
        for (from, packet) in self.nemesis.withheld.take().into_iter().flat_map(|(.., packets)| packets) {
            self.send(from, host, packet, false);
        }
        self.quietly_for(2 * SECOND)?;
        self.crash(host);
        self.start(host)?;
        let has_child = self.quietly_until(STEP, |world| world.state_at(host, child).is_some())?;
        require(66, has_child, || format!("host {host} lost child group {child} in a crash\n{}", describe(self)))
    }

    /// Moves a range to the target and replaces `host` in the target, while `host` receives none of the target's
    /// messages. Returns true if the source on `host` retains the moved data.
    fn run_into_debt(
        &mut self,
        host: usize,
        newcomer: usize,
        (gainer, loser): (GroupId, GroupId),
        from: &Key,
    ) -> Result<bool, Broken> {
        self.nemesis.deaf.insert((gainer, host));
        self.order_reshape(gainer, Order::TakeOver { from: Side::Predecessor, boundary: Some(from.position()) })?;
        let keeps = |world: &Self| {
            let machine = world.hosts[host].process.as_ref().and_then(|process| process.stage.machine(loser));
            machine.is_some_and(|machine| machine.parted_for().contains(&gainer))
        };
        Ok(self.step_to(|world| world.server_of(&from.position()) == Some(gainer))?
            && self.replace(gainer, &[newcomer], &[host])?
            && self.step_to(keeps)?)
    }

    /// Moves a range to the target from its predecessor, allowing time for a member's snapshot. Returns true if the
    /// source has applied the outcome.
    fn shift_by_snapshot(&mut self, (gainer, loser): (GroupId, GroupId), from: &Key) -> Result<bool, Broken> {
        let boundary = from.position();
        self.order_reshape(gainer, Order::TakeOver { from: Side::Predecessor, boundary: Some(boundary.clone()) })?;
        let has_moved = |world: &Self| world.server_of(&boundary) == Some(gainer) && world.is_free(loser);
        let has_moved = self.quietly_until(LEADERLESS, has_moved)?;
        self.quietly_for(SECOND)?;
        Ok(has_moved)
    }

    fn merge_and_replay(&mut self, host: usize, gainer: GroupId, from: Side, loser: GroupId) -> Checked {
        if self.merge_without_snapshot(host, gainer, from, loser)? {
            self.crash(host);
            self.start(host)?;
        }
        self.quietly_for(2 * SECOND)
    }

    /// I62: a host with an up-to-date source applies a merge from local data, without a snapshot. Returns true if the
    /// merge took place.
    fn merge_without_snapshot(
        &mut self,
        host: usize,
        gainer: GroupId,
        from: Side,
        loser: GroupId,
    ) -> Result<bool, Broken> {
        let is_level = |world: &Self, group| {
            world.state_at(host, group).map(|state| state.applied) >= world.observer.newest(group).map(|it| it.applied)
        };
        if !self.step_to(|world| is_level(world, gainer) && is_level(world, loser))? {
            return Ok(false);
        }
        self.nemesis.starved = Some(host);
        self.order_reshape(gainer, Order::TakeOver { from, boundary: None })?;
        if !self.step_to(|world| !world.observer.living().contains(&loser))? {
            return Ok(false);
        }
        let stands = |world: &Self| {
            let is_sealed = world.pending_at(host, loser).is_some();
            is_sealed && world.pending_at(host, gainer).is_some()
        };
        let goes_on = self.quietly_until(LEADERLESS, |world| !stands(world))?;
        require(62, goes_on, || format!("host {host} does not merge {loser} into {gainer}\n{}", describe(self)))?;
        Ok(true)
    }
}
