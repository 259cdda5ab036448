//! A group is lost but for one member that has missed what became of it.
//!
//! Clients are quiet meanwhile, so nothing that they wrote is lost with the others, and all that they ever heard must hold.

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

/// How long each step may take; else there is no trial.
const STEP: Time = 20 * SECOND;

/// How long the operator may take.
const RECOVERED_WITHIN: Time = 60 * SECOND;

/// What the member has missed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Missed {
    /// A part went to a group that lives.
    Part,
    /// A member that lives has left.
    Member,
    /// Writes, which only a learner has beside those that are lost.
    Writes,
    /// Nothing: the others are away for a moment, and the operator only asks.
    Nothing,
}

/// Three members of a group.
#[derive(Clone, Copy, Debug)]
struct Three {
    group: GroupId,
    leader: NodeId,
    other: NodeId,
    survivor: NodeId,
}

impl World {
    /// The survivor goes on with what is the group's by then, and with nothing else.
    pub(crate) fn recover_outdated(&mut self) -> Checked {
        self.quietly_until(STEP, |world| world.workload.is_idle() && world.is_settled())?;
        let missed = *self.random.pick(&[Missed::Part, Missed::Member, Missed::Writes, Missed::Nothing]);
        let three = self.three_of_a_group().filter(|_| self.is_settled() && self.nemesis.lost.groups.is_empty());
        let Some(three) = three else { return Ok(()) };
        self.note([34, three.group.0, 0], || format!("{three:?} is to miss: {missed:?}"));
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

    /// I20: a sealed loser can be recovered, whatever was ordered of its gainer since that was. I57: the gainer stays next to it.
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
            require(57, has_stayed, || format!("what was group {gainer} has left the side of sealed group {loser}"))?;
        }
        crate::run::progress(self)
    }

    /// I54 for a group that remembers a takeover of the one that it was recovered from, until its own take that one's place.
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

    /// Three members of a group, on a ring where nothing is under way. A group that disasters have left fewer is filled up.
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
        // Whatever was to expire has gone by then, so that the survivor misses nothing by chance.
        self.quietly_for(5 * SECOND)?;
        Ok(self.three_of_a_group().filter(|_| self.is_settled()))
    }

    /// The survivor comes to know that the loser is sealed, and not that the gainer has begun anything. Whether it has.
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

    /// Nodes that are no members of a group.
    fn strangers(&self, group: GroupId) -> Vec<(NodeId, String)> {
        let known = self.observer.configuration(group);
        let all = (0..self.hosts.len()).filter_map(|host| self.candidate(host));
        all.filter(|(node, _)| known.is_some_and(|known| known.member(*node).is_none())).collect()
    }

    /// Orders a change of members until it has come about.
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

    /// A part becomes a group of its own, which moves away from all but one of the old members.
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

    /// Somebody takes the place of a member that lives on, and that has forgotten the group then.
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

    /// A newcomer learns, and nobody makes it a voter.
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

    /// These are lost, and the operator has the survivor go on; false if too much else would be lost. `outdates`: something decided goes with them.
    fn lose_for_good(&mut self, three: Three, victims: Vec<NodeId>, outdates: bool) -> Result<bool, Broken> {
        let victims: BTreeSet<NodeId> = victims.into_iter().collect();
        let lost = self.would_be_lost(&victims);
        let hosts: Vec<usize> = victims.iter().filter_map(|node| self.home_of(*node)).collect();
        // Of whatever else is lost it has missed nothing.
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
            return Err(self.stuck(format!("what is left of group {group} does not go on\n{status}")));
        }
        Ok(())
    }

    /// A question changes nothing: those who are away come back to their group.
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
