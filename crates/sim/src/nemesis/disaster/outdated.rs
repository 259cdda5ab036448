//! Recovery scenarios, mostly with a sole survivor that has missed the group's latest entries.
//!
//! Clients are paused meanwhile. No acknowledged write is lost, so the history must remain linearizable. Only
//! transaction clients may keep running, and their results are then not checked.

use crate::history::Time;
use crate::host::PendingRequest;
use crate::invariants::{CheckResult, InvariantViolation, require, voters};
use crate::nemesis::Action;
use crate::plan::SECOND;
use crate::world::{Event, World};
use scatter_core::group::{GroupState, Role};
use scatter_core::input::Input;
use scatter_core::ops::MAX_TRANSFERS_IN;
use scatter_core::ops::admin::{AdminOperation, Side};
use scatter_core::ops::claims::RecoveryOrder;
use scatter_core::ring::{Key, Position};
use scatter_core::types::{GroupId, NodeId};
use std::collections::BTreeSet;

/// The timeout of each setup step. The scenario is skipped if a step times out.
const STEP_TIMEOUT: Time = 20 * SECOND;

/// The time within which recovery must complete.
const RECOVERED_WITHIN: Time = 60 * SECOND;

/// The event that the survivor has missed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum MissedEvent {
    /// The survivor missed a split, and the child group of that split is still healthy.
    Split,
    /// The survivor missed the removal of a member, and the removed node is still running.
    Removal,
    /// The survivor missed writes that only a learner and the lost voters have.
    Writes,
    /// The survivor missed nothing. The other voters are down only briefly, and the operator requests a dry run of
    /// recovery.
    Nothing,
}

/// The three voters of a group, by their role in a scenario.
#[derive(Clone, Copy, Debug)]
struct Roles {
    group: GroupId,
    leader: NodeId,
    other: NodeId,
    survivor: NodeId,
}

impl World {
    /// Checks that an outdated survivor recovers exactly the range that its group still owns.
    pub(crate) fn recover_outdated(&mut self) -> CheckResult {
        self.idle_until(STEP_TIMEOUT, |world| world.workload.is_idle() && world.is_settled())?;
        let missed =
            *self.random.pick(&[MissedEvent::Split, MissedEvent::Removal, MissedEvent::Writes, MissedEvent::Nothing]);
        let roles = self.pick_roles().filter(|_| self.is_settled() && self.nemesis.lost.groups.is_empty());
        let Some(roles) = roles else { return Ok(()) };
        self.note([34, roles.group.0, 0], || format!("the survivor of {roles:?} will miss: {missed:?}"));
        let Some(survivor) = self.host_of(roles.survivor) else { return Ok(()) };
        if missed == MissedEvent::Nothing {
            return self.dry_run_recovery(roles, survivor);
        }
        self.nemesis.drop_group_until = Some((roles.group, survivor, Time::MAX));
        let victims = match missed {
            MissedEvent::Split => self.split_and_move_child(roles)?,
            MissedEvent::Removal => self.change_a_member(roles)?,
            MissedEvent::Writes | MissedEvent::Nothing => self.write_to_a_learner(roles)?,
        };
        if let Some(victims) = victims
            && self.destroy_majority(roles, victims, missed != MissedEvent::Writes)?
        {
            self.await_recovery(roles.group)?;
        }
        self.nemesis.drop_group_until = None;
        crate::run::progress(self)
    }

    /// Destroys the majority of both groups in a repartition, and recovers the target group (which receives the range)
    /// first. Then requests a split or merge of the recovered target, and finally recovers the source group, which has
    /// sealed (stopped serving) the range.
    ///
    /// I20: the source's recovery succeeds. I57: the target remains the source's neighbour until the source is
    /// recovered.
    pub(crate) fn recover_target_first(&mut self) -> CheckResult {
        let Some(roles) = self.prepare_roles()? else { return Ok(()) };
        let Some([before, first, middle, moves, stays]) = self.unused_keys_in(roles.group) else { return Ok(()) };
        let Some(target) = self.split_at(roles.group, &first)? else { return Ok(()) };
        let Some(source) = self.split_at(target, &moves)? else { return Ok(()) };
        let roles = Roles { group: target, ..roles };
        let is_lost = self.seal_without_begin(roles, source, stays.position())?
            && self.destroy_majority(roles, vec![roles.leader, roles.other], true)?;
        (self.nemesis.drop_group_until, self.nemesis.drop_votes) = (None, None);
        if is_lost {
            self.nemesis.lost.postponed = Some(source);
            self.idle_until(STEP_TIMEOUT, |world| world.nemesis.lost.groups.keys().all(|group| *group == source))?;
            let boundary = middle.position();
            let recovered = self.server_of(&boundary).filter(|group| *group != target);
            let (key, order) = if self.random.permille(500) {
                (first, AdminOperation::Split { at: boundary.clone() })
            } else {
                (before, AdminOperation::Transfer { from: Side::Successor, boundary: None })
            };
            self.idle_for(2 * SECOND)?;
            if let Some(group) = self.server_of(&key.position()) {
                self.request_operation(group, order)?;
            }
            self.idle_for(3 * SECOND)?;
            let has_stayed = recovered.is_none() || recovered == self.server_of(&boundary);
            self.nemesis.lost.postponed = None;
            self.await_recovery(source)?;
            require(57, has_stayed, || format!("recovered group {target} is no longer next to sealed group {source}"))?;
        }
        crate::run::progress(self)
    }

    /// Recovers a group that has a record of an earlier merge. Then splits and merges the recovered group until it
    /// evicts that record. I54: a group evicts its records of past range transfers oldest first.
    pub(crate) fn transfer_after_recovery(&mut self) -> CheckResult {
        let Some(roles) = self.prepare_roles()? else { return Ok(()) };
        let Some([key]) = self.unused_keys_in(roles.group) else { return Ok(()) };
        self.split_and_merge(&key)?;
        self.idle_for(2 * SECOND)?;
        if self.is_settled() && self.destroy_majority(roles, vec![roles.leader, roles.other], false)? {
            self.await_recovery(roles.group)?;
            self.await_idle()?;
            (0..MAX_TRANSFERS_IN).try_for_each(|_| self.split_and_merge(&key))?;
        }
        crate::run::progress(self)
    }

    /// I82: recovery from a survivor that has missed commands of transactions leaves no intents or commit records.
    pub(crate) fn recover_during_transactions(&mut self) -> CheckResult {
        let Some(roles) = self.prepare_roles()? else { return Ok(()) };
        let Some(survivor) = self.host_of(roles.survivor) else { return Ok(()) };
        let locks = self.lock_before_loss(roles.group)?;
        self.start_unchecked_txn_clients(self.now + 2 * SECOND);
        let before = self.random.below(2 * SECOND);
        self.idle_for(before)?;
        self.nemesis.drop_group_until = Some((roles.group, survivor, Time::MAX));
        // Other groups may lose their majority too. Let them become idle, so that the survivor has all their entries.
        self.idle_for(2 * SECOND)?;
        self.finish_transactions(Some(survivor))?;
        let locks = locks.map(|locks| self.change_locks_during_loss(locks)).transpose()?;
        self.idle_for(4 * SECOND)?;
        if self.destroy_majority(roles, vec![roles.leader, roles.other], true)? {
            self.await_recovery(roles.group)?;
        }
        self.nemesis.drop_group_until = None;
        crate::run::progress(self)?;
        locks.map_or(Ok(()), |locks| self.check_locks_after_recovery(&locks))?;
        self.finish_transactions(None)
    }

    fn split_and_merge(&mut self, key: &Key) -> CheckResult {
        let Some(group) = self.server_of(&key.position()) else { return Ok(()) };
        if self.split_at(group, key)?.is_some() {
            self.request_operation(group, AdminOperation::Transfer { from: Side::Successor, boundary: None })?;
        }
        self.await_settled()
    }

    /// Waits for the ring to settle and returns a group with three voters. Grows a smaller group if necessary.
    fn prepare_roles(&mut self) -> Result<Option<Roles>, InvariantViolation> {
        if !(self.await_idle()? && self.nemesis.lost.groups.is_empty()) {
            return Ok(None);
        }
        if let (None, Some(group)) = (self.pick_roles(), self.any_group()) {
            let size = self.observer.configuration(group).map_or(0, |known| known.voters().count());
            let add: Vec<_> = self.non_members(group).into_iter().take(3_usize.saturating_sub(size)).collect();
            if add.is_empty() || !self.change_members_and_wait(group, &add, &[])? {
                return Ok(None);
            }
        }
        // Wait until the keys that have a time-to-live have expired. Otherwise the survivor could accidentally miss a
        // log entry that expires such a key.
        self.idle_for(5 * SECOND)?;
        Ok(self.pick_roles().filter(|_| self.is_settled()))
    }

    /// Starts a repartition from `source` to `roles.group`. The survivor applies the seal entry, which makes `source`
    /// stop serving the range. However, the survivor misses the `Begin` entry that starts the transfer in
    /// `roles.group`. Returns true on success.
    fn seal_without_begin(
        &mut self,
        roles: Roles,
        source: GroupId,
        boundary: Position,
    ) -> Result<bool, InvariantViolation> {
        let Some(survivor) = self.host_of(roles.survivor) else { return Ok(false) };
        self.nemesis.drop_group_until = Some((roles.group, survivor, Time::MAX));
        self.nemesis.drop_votes = Some((source, roles.group, Time::MAX));
        self.request_operation(
            roles.group,
            AdminOperation::Transfer { from: Side::Successor, boundary: Some(boundary) },
        )?;
        let is_held = |state: Option<&GroupState>| state.is_some_and(|state| state.pending.is_some());
        let is_sealed = |world: &Self| {
            is_held(world.hosts[survivor].process.as_ref().and_then(|process| process.applier.state(source)))
        };
        Ok(self.idle_until(SECOND / 2, is_sealed)? && is_held(self.observer.newest(roles.group)))
    }

    fn pick_roles(&mut self) -> Option<Roles> {
        let groups = self.groups();
        let all_live = |group: &GroupId| {
            let all = self.observer.configuration(*group).map(voters).unwrap_or_default();
            all.len() == 3 && all.iter().all(|node| self.host_of(*node).is_some())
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
        Some(Roles { group, leader, other, survivor })
    }

    /// Returns the available nodes that are not members of `group`.
    fn non_members(&self, group: GroupId) -> Vec<(NodeId, String)> {
        let known = self.observer.configuration(group);
        let all = (0..self.hosts.len()).filter_map(|host| self.candidate(host));
        all.filter(|(node, _)| known.is_some_and(|known| known.member(*node).is_none())).collect()
    }

    /// Requests a membership change up to ten times. Returns true once it is decided.
    fn change_members_and_wait(
        &mut self,
        group: GroupId,
        add: &[(NodeId, String)],
        remove: &[NodeId],
    ) -> Result<bool, InvariantViolation> {
        let is_done = |world: &Self| {
            let all = world.observer.configuration(group).map(voters).unwrap_or_default();
            add.iter().all(|(node, _)| all.contains(node)) && !remove.iter().any(|node| all.contains(node))
        };
        for _ in 0..10 {
            self.change_members(group, add.to_vec(), remove.to_vec())?;
            if self.idle_until(2 * SECOND, is_done)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Splits the group and replaces two of the child's three voters. Returns the nodes to destroy.
    fn split_and_move_child(&mut self, roles: Roles) -> Result<Option<Vec<NodeId>>, InvariantViolation> {
        let Roles { group, leader, other, survivor } = roles;
        let (before, mut add) = (self.groups(), self.non_members(group));
        add.truncate(2);
        if add.len() < 2 {
            return Ok(None);
        }
        self.request_split_of(group)?;
        let child = |world: &Self| world.groups().into_iter().find(|group| !before.contains(group));
        self.idle_until(STEP_TIMEOUT, |world| child(world).is_some())?;
        let Some(child) = child(self) else { return Ok(None) };
        let has_moved = self.change_members_and_wait(child, &add, &[other, survivor])?;
        Ok(has_moved.then(|| vec![leader, other]))
    }

    /// Replaces a running member and waits until it has deleted its replica. Returns the nodes to destroy.
    fn change_a_member(&mut self, roles: Roles) -> Result<Option<Vec<NodeId>>, InvariantViolation> {
        let Roles { group, leader, other, .. } = roles;
        let Some(new_member) = self.non_members(group).into_iter().next() else { return Ok(None) };
        let node = new_member.0;
        if !self.change_members_and_wait(group, &[new_member], &[other])? {
            return Ok(None);
        }
        let Some(host) = self.host_of(other) else { return Ok(None) };
        let has_left = |world: &Self| !world.hosts[host].disk.log.replicas.contains_key(&group);
        Ok(self.idle_until(STEP_TIMEOUT, has_left)?.then(|| vec![leader, node]))
    }

    /// Adds a learner that is never promoted, and lets clients write. Returns the nodes to destroy.
    fn write_to_a_learner(&mut self, roles: Roles) -> Result<Option<Vec<NodeId>>, InvariantViolation> {
        let Roles { group, leader, other, .. } = roles;
        let Some((node, address)) = self.non_members(group).into_iter().next() else { return Ok(None) };
        self.change_members(group, vec![(node, address)], Vec::new())?;
        let learns = |world: &Self| {
            let member = world.observer.configuration(group).and_then(|known| known.member(node));
            member.is_some_and(|member| member.role == Role::Learner)
        };
        if !self.idle_until(2 * SECOND, learns)? {
            return Ok(None);
        }
        if let Some(host) = self.host_of(leader) {
            self.crash(host);
            self.start(host)?;
        }
        self.workload.paused_until = 0;
        self.run_until(self.now + 6 * SECOND)?;
        let Some(host) = self.host_of(node) else { return Ok(None) };
        let has_all = |world: &Self| {
            let log = world.hosts[host].disk.log.replicas.get(&group);
            let marked = log.is_some_and(|log| log.hard.decided >= world.observer.last_decided(group));
            marked && world.workload.is_idle()
        };
        let is_ready = self.idle_until(STEP_TIMEOUT, has_all)? && learns(self);
        Ok(is_ready.then(|| vec![leader, other]))
    }

    /// Wipes `victims`, schedules recovery and returns true, provided that `roles.survivor` would be the only voter
    /// left in every group that loses its majority. Otherwise does nothing and returns false. `outdates` is true if
    /// wiping the victims destroys decided entries that the survivor lacks.
    fn destroy_majority(
        &mut self,
        roles: Roles,
        victims: Vec<NodeId>,
        outdates: bool,
    ) -> Result<bool, InvariantViolation> {
        let victims: BTreeSet<NodeId> = victims.into_iter().collect();
        let lost = self.would_be_lost(&victims);
        let hosts: Vec<usize> = victims.iter().filter_map(|node| self.host_of(*node)).collect();
        // Groups other than `roles.group` can lose their majority too, but the survivor is up to date in those groups.
        let is_left = lost.values().all(|left| left[..] == [roles.survivor]);
        if !lost.contains_key(&roles.group) || !is_left || hosts.len() < victims.len() {
            return Ok(false);
        }
        self.note([31, roles.group.0, victims.len() as u64], || format!("{victims:?} are lost, and so are {lost:?}"));
        if outdates {
            self.observer.mark_outdated(roles.group);
        }
        self.nemesis.lost.fenced.extend(&victims);
        self.lose(lost);
        hosts.iter().for_each(|host| self.wipe(*host));
        hosts.iter().try_for_each(|host| self.start(*host))?;
        self.nemesis.drop_group_until = None;
        self.at(self.now + SECOND, Event::Action(Action::Recover));
        Ok(true)
    }

    /// Wipes `hosts`, and waits until the other members have recovered the group. They may lack its last entries.
    pub(crate) fn recover_without(&mut self, group: GroupId, hosts: &[usize]) -> CheckResult {
        self.observer.mark_outdated(group);
        hosts.iter().for_each(|host| self.wipe(*host));
        hosts.iter().try_for_each(|host| self.start(*host))?;
        self.recover_lost()?;
        self.await_recovery(group)
    }

    /// Returns true if a group has lost its majority and is not recovered yet.
    pub(crate) fn awaits_recovery(&self) -> bool {
        !self.nemesis.lost.groups.is_empty()
    }

    fn await_recovery(&mut self, group: GroupId) -> CheckResult {
        let is_recovered = |world: &Self| world.nemesis.lost.groups.is_empty();
        if !self.idle_until(RECOVERED_WITHIN, is_recovered)? {
            let status = crate::run::describe(self);
            return Err(self.stuck(format!("the survivors of group {group} do not recover\n{status}")));
        }
        Ok(())
    }

    /// Checks that a dry run of recovery changes nothing: the absent voters can rejoin their group.
    fn dry_run_recovery(&mut self, roles: Roles, survivor: usize) -> CheckResult {
        let away = [roles.leader, roles.other];
        let hosts: Vec<usize> = away.iter().filter_map(|node| self.host_of(*node)).collect();
        hosts.iter().for_each(|host| self.power_off(*host));
        self.idle_until(3 * SECOND, |_| false)?;
        let Some(request) = self.register_request(survivor, PendingRequest::Admin) else { return Ok(()) };
        let order =
            RecoveryOrder { asks_for: Some(away.to_vec()), ..self.recovery_of(roles.group, vec![roles.survivor]) };
        self.input(survivor, Input::Recover { request, group: roles.group, order })?;
        self.idle_until(2 * SECOND, |_| false)?;
        hosts.iter().try_for_each(|host| self.power_on(*host))?;
        crate::run::progress(self)
    }
}
