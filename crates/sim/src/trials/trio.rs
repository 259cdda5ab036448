//! A scenario fixture: a group of three voters, and setup steps that report whether they succeeded.

use super::probes::STEP;
use crate::history::Time;
use crate::invariants::{Broken, Checked, voters};
use crate::network::Cut;
use crate::plan::SECOND;
use crate::run::progress;
use crate::world::World;
use scatter_core::group::GroupState;
use scatter_core::ops::admin::{Order, Side};
use scatter_core::ring::Key;
use scatter_core::types::{GroupId, NodeId};

/// A group of three voters at the start of a scenario.
pub(super) struct Trio {
    pub(super) group: GroupId,
    /// The voters' hosts, with the leader first.
    pub(super) hosts: [usize; 3],
    /// Existing keys of the group that no client uses, in ring order.
    pub(super) keys: [Key; 4],
}

impl World {
    /// Runs a scenario on a group of three voters. Afterwards, ends its faults and checks that clients make progress
    /// (I20).
    pub(super) fn with_trio(&mut self, trial: impl FnOnce(&mut Self, &Trio) -> Checked) -> Checked {
        self.grow_to_three()?;
        let Some((group, keys)) = self.probed_group()? else { return Ok(()) };
        let followers = self.followers_of(group);
        let mut is_set = followers.len() == 2 || self.replace(group, &[], &followers[2..])?;
        for key in &keys {
            is_set = is_set && self.put(key, 1, None)?;
        }
        if is_set
            && self.calm_down()?
            && let (Some(leader), &[second, third]) = (self.leader_of(group), &self.followers_of(group)[..])
        {
            trial(self, &Trio { group, hosts: [leader, second, third], keys })?;
        }
        (self.nemesis.untaught, self.nemesis.unflushed, self.nemesis.loses_seals) = (None, None, false);
        (self.nemesis.unresolved, self.nemesis.starved, self.nemesis.unanswered) = (None, None, None);
        self.nemesis.deaf.clear();
        self.nemesis.withheld = None;
        self.network.heal();
        (0..self.hosts.len()).try_for_each(|host| self.bring_back(host))?;
        progress(self)
    }

    /// Grows the first group to three voters, because membership changes may have shrunk every group.
    fn grow_to_three(&mut self) -> Checked {
        self.calm_down()?;
        let Some(&group) = self.groups().first() else { return Ok(()) };
        let mut members = self.followers_of(group);
        members.extend(self.leader_of(group));
        let mut come = self.strangers_to(&members);
        come.truncate(3_usize.saturating_sub(members.len()));
        if come.is_empty() { Ok(()) } else { self.replace(group, &come, &[]).map(drop) }
    }

    /// Returns the hosts outside `members` that can join a group.
    pub(super) fn strangers_to(&self, members: &[usize]) -> Vec<usize> {
        (0..self.hosts.len()).filter(|host| !members.contains(host) && self.candidate(*host).is_some()).collect()
    }

    /// Returns the node IDs of `hosts`.
    pub(super) fn nodes_on(&self, hosts: &[usize]) -> Vec<NodeId> {
        hosts.iter().filter_map(|host| self.hosts[*host].node_id()).collect()
    }

    /// Changes the members of a group. Returns true if the change is decided in time.
    pub(super) fn replace(&mut self, group: GroupId, come: &[usize], go: &[usize]) -> Result<bool, Broken> {
        let add = come.iter().filter_map(|host| self.candidate(*host)).collect();
        let (come, go) = (self.nodes_on(come), self.nodes_on(go));
        self.change_members(group, add, go.clone())?;
        self.step_to(|world| {
            let all = world.observer.configuration(group).map(voters).unwrap_or_default();
            come.iter().all(|node| all.contains(node)) && !go.iter().any(|node| all.contains(node))
        })
    }

    /// Splits a group at `key` and returns the child, without waiting for every member.
    pub(super) fn split_off(&mut self, group: GroupId, key: &Key) -> Result<Option<GroupId>, Broken> {
        let at = key.position();
        self.order_reshape(group, Order::Split { at: at.clone() })?;
        let child = |world: &Self| world.server_of(&at).filter(|child| *child != group);
        self.step_to(|world| child(world).is_some())?;
        Ok(child(self))
    }

    /// Merges the neighbour that owns `key` into `target`, without waiting for every member. Returns true on success.
    pub(super) fn merge_in(&mut self, gainer: GroupId, from: Side, key: &Key) -> Result<bool, Broken> {
        self.order_reshape(gainer, Order::TakeOver { from, boundary: None })?;
        self.step_to(|world| world.server_of(&key.position()) == Some(gainer))
    }

    /// Drops all packets from the first set of hosts to the second.
    pub(super) fn silence(&mut self, these: &[usize], those: &[usize]) {
        these.iter().for_each(|from| those.iter().for_each(|to| self.network.cut(*from, *to, Cut::Drop)));
    }

    /// Drops all packets between two sets of hosts, in both directions.
    pub(super) fn sever(&mut self, these: &[usize], those: &[usize]) {
        self.silence(these, those);
        self.silence(those, these);
    }

    /// Waits until `condition` holds, and one more second for the change to propagate. Returns false on timeout.
    pub(super) fn step_to(&mut self, is_so: impl Fn(&Self) -> bool) -> Result<bool, Broken> {
        let came_about = self.quietly_until(STEP, is_so)?;
        self.quietly_for(SECOND)?;
        Ok(came_about)
    }

    /// Returns the group's applied state on `host`.
    pub(super) fn state_at(&self, host: usize, group: GroupId) -> Option<&GroupState> {
        Some(self.hosts[host].process.as_ref()?.stage.machine(group)?.state())
    }

    /// Returns a duration within which every store is flushed.
    pub(super) fn flush_span(&self) -> Time {
        self.plan.speed.flush_every * 3 / 2 + SECOND
    }
}
