//! Recovery scenarios, mostly with a sole survivor that has missed the group's latest entries.
//!
//! Clients are paused meanwhile. No acknowledged write is lost, so the history must remain linearizable.

use crate::history::Time;
use crate::host::Asked;
use crate::invariants::{Broken, Checked, require, voters};
use crate::nemesis::Undo;
use crate::plan::SECOND;
use crate::world::{Event, World};
use scatter_core::group::{GroupState, Role};
use scatter_core::input::Input;
use scatter_core::ops::MAX_GAINED;
use scatter_core::ops::admin::{Order, Side};
use scatter_core::ops::claims::RecoveryOrder;
use scatter_core::ring::{Key, Position};
use scatter_core::types::{GroupId, NodeId};
use std::collections::BTreeSet;

/// The timeout of each setup step. The scenario is skipped if a step times out.
const STEP: Time = 20 * SECOND;

/// The time within which recovery must complete.
const RECOVERED_WITHIN: Time = 60 * SECOND;

/// The event that the survivor has missed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Missed {
    /// A split whose child group is still healthy.
    Part,
    /// The removal of a member that is still running.
    Member,
    /// Writes that only a learner and the lost voters have.
    Writes,
    /// Nothing. The other voters are down only briefly, and the operator requests a dry run.
    Nothing,
}

/// The three voters of a group, by their role in a scenario.
#[derive(Clone, Copy, Debug)]
struct Three {
    group: GroupId,
    leader: NodeId,
    other: NodeId,
    survivor: NodeId,
}

impl World {
    /// Checks that an outdated survivor recovers exactly the range that its group still owns.
    pub(crate) fn recover_outdated(&mut self) -> Checked {
        self.quietly_until(STEP, |world| world.workload.is_idle() && world.is_settled())?;
        let missed = *self.random.pick(&[Missed::Part, Missed::Member, Missed::Writes, Missed::Nothing]);
        let three = self.three_of_a_group().filter(|_| self.is_settled() && self.nemesis.lost.groups.is_empty());
        let Some(three) = three else { return Ok(()) };
        self.note([34, three.group.0, 0], || format!("the survivor of {three:?} will miss: {missed:?}"));
        let Some(survivor) = self.home_of(three.survivor) else { return Ok(()) };
        if missed == Missed::Nothing {
            return self.only_ask(three, survivor);
        }
        self.nemesis.deprived = Some((three.group, survivor, Time::MAX));
        let victims = match missed {
            Missed::Part => self.move_a_part(three)?,
            Missed::Member => self.change_a_member(three)?,
            Missed::Writes | Missed::Nothing => self.write_to_a_learner(three)?,
        };
        if let Some(victims) = victims
            && self.lose_for_good(three, victims, missed != Missed::Writes)?
        {
            self.see_recovered(three.group)?;
        }
        self.nemesis.deprived = None;
        crate::run::progress(self)
    }

    /// I20: a sealed source group can be recovered, whatever was requested of its target after the target's recovery.
    /// I57: the target remains the source's neighbour until then.
    pub(crate) fn recover_gainer_first(&mut self) -> Checked {
        let Some(three) = self.gather_three()? else { return Ok(()) };
        let Some([before, first, middle, moves, stays]) = self.probes_in(three.group) else { return Ok(()) };
        let Some(gainer) = self.split_at(three.group, &first)? else { return Ok(()) };
        let Some(loser) = self.split_at(gainer, &moves)? else { return Ok(()) };
        let three = Three { group: gainer, ..three };
        let is_lost = self.seal_unheard(three, loser, stays.position())?
            && self.lose_for_good(three, vec![three.leader, three.other], true)?;
        (self.nemesis.deprived, self.nemesis.silenced) = (None, None);
        if is_lost {
            self.nemesis.lost.postponed = Some(loser);
            self.quietly_until(STEP, |world| world.nemesis.lost.groups.keys().all(|group| *group == loser))?;
            let boundary = middle.position();
            let recovered = self.server_of(&boundary).filter(|group| *group != gainer);
            let (key, order) = if self.random.permille(500) {
                (first, Order::Split { at: boundary.clone() })
            } else {
                (before, Order::TakeOver { from: Side::Successor, boundary: None })
            };
            self.quietly_for(2 * SECOND)?;
            if let Some(group) = self.server_of(&key.position()) {
                self.order_reshape(group, order)?;
            }
            self.quietly_for(3 * SECOND)?;
            let has_stayed = recovered.is_none() || recovered == self.server_of(&boundary);
            self.nemesis.lost.postponed = None;
            self.see_recovered(loser)?;
            require(57, has_stayed, || format!("recovered group {gainer} is no longer next to sealed group {loser}"))?;
        }
        crate::run::progress(self)
    }

    /// Checks I54 for a recovered group that inherits a range transfer record. The group makes transfers of its own
    /// until that record is evicted.
    pub(crate) fn forget_after_recovery(&mut self) -> Checked {
        let Some(three) = self.gather_three()? else { return Ok(()) };
        let Some([key]) = self.probes_in(three.group) else { return Ok(()) };
        self.part_and_take_back(&key)?;
        self.quietly_for(2 * SECOND)?;
        if self.is_settled() && self.lose_for_good(three, vec![three.leader, three.other], false)? {
            self.see_recovered(three.group)?;
            self.calm_down()?;
            (0..MAX_GAINED).try_for_each(|_| self.part_and_take_back(&key))?;
        }
        crate::run::progress(self)
    }

    fn part_and_take_back(&mut self, key: &Key) -> Checked {
        let Some(group) = self.server_of(&key.position()) else { return Ok(()) };
        if self.split_at(group, key)?.is_some() {
            self.order_reshape(group, Order::TakeOver { from: Side::Successor, boundary: None })?;
        }
        self.come_to_rest()
    }

    /// Waits for the ring to settle and returns a group with three voters. Grows a smaller group if necessary.
    fn gather_three(&mut self) -> Result<Option<Three>, Broken> {
        if !(self.calm_down()? && self.nemesis.lost.groups.is_empty()) {
            return Ok(None);
        }
        if let (None, Some(group)) = (self.three_of_a_group(), self.any_group()) {
            let size = self.observer.configuration(group).map_or(0, |known| known.voters().count());
            let add: Vec<_> = self.strangers(group).into_iter().take(3_usize.saturating_sub(size)).collect();
            if add.is_empty() || !self.see_members_changed(group, &add, &[])? {
                return Ok(None);
            }
        }
        // Wait for pending keys to expire, so that the survivor does not accidentally miss an expiry.
        self.quietly_for(5 * SECOND)?;
        Ok(self.three_of_a_group().filter(|_| self.is_settled()))
    }

    /// Starts a repartition in which the survivor sees the source's seal but not the target's Begin entry. Returns true
    /// on success.
    fn seal_unheard(&mut self, three: Three, loser: GroupId, boundary: Position) -> Result<bool, Broken> {
        let Some(survivor) = self.home_of(three.survivor) else { return Ok(false) };
        self.nemesis.deprived = Some((three.group, survivor, Time::MAX));
        self.nemesis.silenced = Some((loser, three.group, Time::MAX));
        self.order_reshape(three.group, Order::TakeOver { from: Side::Successor, boundary: Some(boundary) })?;
        let is_held = |state: Option<&GroupState>| state.is_some_and(|state| state.pending.is_some());
        let is_sealed = |world: &Self| {
            is_held(world.hosts[survivor].process.as_ref().and_then(|process| process.stage.state(loser)))
        };
        Ok(self.quietly_until(SECOND / 2, is_sealed)? && is_held(self.observer.newest(three.group)))
    }

    fn three_of_a_group(&mut self) -> Option<Three> {
        let groups = self.groups();
        let all_live = |group: &GroupId| {
            let all = self.observer.configuration(*group).map(voters).unwrap_or_default();
            all.len() == 3 && all.iter().all(|node| self.home_of(*node).is_some())
        };
        let groups: Vec<GroupId> = groups.into_iter().filter(all_live).collect();
        if groups.is_empty() {
            return None;
        }
        let group = *self.random.pick(&groups);
        let leader = self.leader_of(group).and_then(|host| self.hosts[host].node_id())?;
        let all = self.observer.configuration(group).map(voters)?;
        let others: Vec<NodeId> = all.into_iter().filter(|node| *node != leader).collect();
        let [other, survivor] = others.try_into().ok()?;
        Some(Three { group, leader, other, survivor })
    }

    /// Returns the available nodes that are not members of `group`.
    fn strangers(&self, group: GroupId) -> Vec<(NodeId, String)> {
        let known = self.observer.configuration(group);
        let all = (0..self.hosts.len()).filter_map(|host| self.candidate(host));
        all.filter(|(node, _)| known.is_some_and(|known| known.member(*node).is_none())).collect()
    }

    /// Requests a membership change up to ten times. Returns true once it is decided.
    fn see_members_changed(
        &mut self,
        group: GroupId,
        add: &[(NodeId, String)],
        remove: &[NodeId],
    ) -> Result<bool, Broken> {
        let is_done = |world: &Self| {
            let all = world.observer.configuration(group).map(voters).unwrap_or_default();
            add.iter().all(|(node, _)| all.contains(node)) && !remove.iter().any(|node| all.contains(node))
        };
        for _ in 0..10 {
            self.change_members(group, add.to_vec(), remove.to_vec())?;
            if self.quietly_until(2 * SECOND, is_done)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Splits the group and replaces two of the child's three voters. Returns the nodes to destroy.
    fn move_a_part(&mut self, three: Three) -> Result<Option<Vec<NodeId>>, Broken> {
        let Three { group, leader, other, survivor } = three;
        let (before, mut add) = (self.groups(), self.strangers(group));
        add.truncate(2);
        if add.len() < 2 {
            return Ok(None);
        }
        self.order_split_of(group)?;
        let child = |world: &Self| world.groups().into_iter().find(|group| !before.contains(group));
        self.quietly_until(STEP, |world| child(world).is_some())?;
        let Some(child) = child(self) else { return Ok(None) };
        let has_moved = self.see_members_changed(child, &add, &[other, survivor])?;
        Ok(has_moved.then(|| vec![leader, other]))
    }

    /// Replaces a running member and waits until it has deleted its replica. Returns the nodes to destroy.
    fn change_a_member(&mut self, three: Three) -> Result<Option<Vec<NodeId>>, Broken> {
        let Three { group, leader, other, .. } = three;
        let Some(newcomer) = self.strangers(group).into_iter().next() else { return Ok(None) };
        let node = newcomer.0;
        if !self.see_members_changed(group, &[newcomer], &[other])? {
            return Ok(None);
        }
        let Some(host) = self.home_of(other) else { return Ok(None) };
        let has_left = |world: &Self| !world.hosts[host].disk.log.replicas.contains_key(&group);
        Ok(self.quietly_until(STEP, has_left)?.then(|| vec![leader, node]))
    }

    /// Adds a learner that is never promoted, and lets clients write. Returns the nodes to destroy.
    fn write_to_a_learner(&mut self, three: Three) -> Result<Option<Vec<NodeId>>, Broken> {
        let Three { group, leader, other, .. } = three;
        let Some((node, address)) = self.strangers(group).into_iter().next() else { return Ok(None) };
        self.change_members(group, vec![(node, address)], Vec::new())?;
        let learns = |world: &Self| {
            let member = world.observer.configuration(group).and_then(|known| known.member(node));
            member.is_some_and(|member| member.role == Role::Learner)
        };
        if !self.quietly_until(2 * SECOND, learns)? {
            return Ok(None);
        }
        if let Some(host) = self.home_of(leader) {
            self.crash(host);
            self.start(host)?;
        }
        self.workload.rests_until = 0;
        self.run_until(self.now + 6 * SECOND)?;
        let Some(host) = self.home_of(node) else { return Ok(None) };
        let has_all = |world: &Self| {
            let log = world.hosts[host].disk.log.replicas.get(&group);
            let marked = log.is_some_and(|log| log.hard.decided >= world.observer.last_decided(group));
            marked && world.workload.is_idle()
        };
        let is_ready = self.quietly_until(STEP, has_all)? && learns(self);
        Ok(is_ready.then(|| vec![leader, other]))
    }

    /// Wipes `victims` and schedules recovery. Returns false without doing so unless the survivor would be the only
    /// voter left in every lost group. `outdates` is true if decided entries are lost with the victims.
    fn lose_for_good(&mut self, three: Three, victims: Vec<NodeId>, outdates: bool) -> Result<bool, Broken> {
        let victims: BTreeSet<NodeId> = victims.into_iter().collect();
        let lost = self.would_be_lost(&victims);
        let hosts: Vec<usize> = victims.iter().filter_map(|node| self.home_of(*node)).collect();
        // The survivor is up to date in all other groups that lose their majority.
        let is_left = lost.values().all(|left| left[..] == [three.survivor]);
        if !lost.contains_key(&three.group) || !is_left || hosts.len() < victims.len() {
            return Ok(false);
        }
        self.note([31, three.group.0, victims.len() as u64], || format!("{victims:?} are lost, and so are {lost:?}"));
        if outdates {
            self.observer.outdates(three.group);
        }
        self.nemesis.lost.condemned.extend(&victims);
        self.lose(lost);
        hosts.iter().for_each(|host| self.wipe(*host));
        hosts.iter().try_for_each(|host| self.start(*host))?;
        self.nemesis.deprived = None;
        self.at(self.now + SECOND, Event::Undo(Undo::Recover));
        Ok(true)
    }

    fn see_recovered(&mut self, group: GroupId) -> Checked {
        let is_recovered = |world: &Self| world.nemesis.lost.groups.is_empty();
        if !self.quietly_until(RECOVERED_WITHIN, is_recovered)? {
            let status = crate::run::describe(self);
            return Err(self.stuck(format!("the survivors of group {group} do not recover\n{status}")));
        }
        Ok(())
    }

    /// Checks that a dry run of recovery changes nothing: the absent voters can rejoin their group.
    fn only_ask(&mut self, three: Three, survivor: usize) -> Checked {
        let away = [three.leader, three.other];
        let hosts: Vec<usize> = away.iter().filter_map(|node| self.home_of(*node)).collect();
        hosts.iter().for_each(|host| self.send_away(*host));
        self.quietly_until(3 * SECOND, |_| false)?;
        let Some(request) = self.ask(survivor, Asked::Order) else { return Ok(()) };
        let order =
            RecoveryOrder { asks_for: Some(away.to_vec()), ..self.recovery_of(three.group, vec![three.survivor]) };
        self.input(survivor, Input::Recover { request, group: three.group, order })?;
        self.quietly_until(2 * SECOND, |_| false)?;
        hosts.iter().try_for_each(|host| self.bring_back(*host))?;
        crate::run::progress(self)
    }
}
