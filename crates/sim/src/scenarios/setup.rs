//! Helpers for scenario setup: waiting for conditions, and reading and writing keys that no client uses.

use crate::history::Time;
use crate::host::PendingRequest;
use crate::invariants::{CheckResult, InvariantViolation, voters};
use crate::plan::{MILLISECOND, SECOND};
use crate::workload::key_of;
use crate::world::World;
use scatter_core::codec::Encode;
use scatter_core::command::{Command, Condition, LaneUse, Operation};
use scatter_core::durable::Write;
use scatter_core::entry::EntryKind;
use scatter_core::input::Input;
use scatter_core::ops::Pending;
use scatter_core::ops::admin::{AdminOperation, Side};
use scatter_core::ring::Key;
use scatter_core::types::{GroupId, NodeId};

/// The timeout of each setup step. The scenario is skipped if a step times out.
pub(super) const STEP_TIMEOUT: Time = 10 * SECOND;

impl World {
    /// Runs with paused clients until `condition` holds. Returns false if that takes longer than `within`.
    pub(crate) fn idle_until(
        &mut self,
        within: Time,
        condition: impl Fn(&Self) -> bool,
    ) -> Result<bool, InvariantViolation> {
        let end = self.now + within;
        while !condition(self) {
            if self.now > end {
                return Ok(false);
            }
            self.workload.paused_until = self.now + 2 * SECOND;
            self.run_until(self.now + 10 * MILLISECOND)?;
        }
        Ok(true)
    }

    /// Runs with paused clients for the duration `span`.
    pub(crate) fn idle_for(&mut self, span: Time) -> CheckResult {
        self.idle_until(span, |_| false).map(drop)
    }

    /// Waits until no client request, split, merge or repartition is in progress. Returns false on timeout.
    pub(crate) fn await_idle(&mut self) -> Result<bool, InvariantViolation> {
        self.idle_until(STEP_TIMEOUT, |world| world.workload.is_idle() && world.is_settled())
    }

    /// Returns `N` adjacent keys in the group's range that no client uses. `N` must be at most 10.
    pub(crate) fn unused_keys_in<const N: usize>(&self, group: GroupId) -> Option<[Key; N]> {
        let range = &self.observer.newest(group)?.range;
        self.workload.all_keys().map(key_of).find_map(|near| {
            let keys = (0..N).filter_map(|nth| Key::new(format!("{}-{nth}", near.bytes().escape_ascii())).ok());
            keys.filter(|key| range.contains(&key.position())).collect::<Vec<Key>>().try_into().ok()
        })
    }

    /// Waits until the cluster is idle, then returns a group with at least three voters and `N` unused keys in its
    /// range.
    pub(super) fn group_with_unused_keys<const N: usize>(
        &mut self,
    ) -> Result<Option<(GroupId, [Key; N])>, InvariantViolation> {
        let is_calm = self.await_idle()?;
        let mut groups = self.groups().into_iter().filter(|group| is_calm && self.followers_of(*group).len() >= 2);
        Ok(groups.find_map(|group| Some((group, self.unused_keys_in(group)?))))
    }

    /// Returns the hosts of all voters except the leader. The list is empty if the group has no leader.
    pub(crate) fn followers_of(&self, group: GroupId) -> Vec<usize> {
        let Some(leader) = self.leader_of(group) else { return Vec::new() };
        let all = self.observer.configuration(group).map(voters).unwrap_or_default();
        all.iter().filter_map(|node| self.directory.get(node).copied()).filter(|host| *host != leader).collect()
    }

    /// Splits a group at `key`, waits for the ring to settle, and returns the child.
    pub(crate) fn split_at(&mut self, group: GroupId, key: &Key) -> Result<Option<GroupId>, InvariantViolation> {
        let at = key.position();
        self.request_operation(group, AdminOperation::Split { at: at.clone() })?;
        let child = |world: &Self| world.server_of(&at).filter(|child| *child != group && world.is_settled());
        self.idle_until(STEP_TIMEOUT, |world| child(world).is_some())?;
        self.idle_for(SECOND / 2)?;
        Ok(child(self))
    }

    /// Proposes a put with a value of size `bytes`.
    pub(super) fn propose_put(&mut self, key: &Key, bytes: usize, ttl: Option<Time>) -> CheckResult {
        let (value, ttl_ms) = (vec![b'x'; bytes].into(), ttl.map(|ttl| ttl / MILLISECOND));
        self.propose(key, None, Operation::Put { key: key.clone(), value, ttl_ms, condition: Condition::Always })
    }

    /// Proposes a put of a new key. Returns true if the key exists within a second.
    pub(super) fn put(&mut self, key: &Key, bytes: usize, ttl: Option<Time>) -> Result<bool, InvariantViolation> {
        self.propose_put(key, bytes, ttl)?;
        self.idle_until(SECOND, |world| world.key_exists(key) == Some(true))
    }

    /// Deletes `key`, retrying until the key is gone. Returns false if that takes longer than `within`.
    pub(super) fn delete(&mut self, key: &Key, within: Time) -> Result<bool, InvariantViolation> {
        let end = self.now + within;
        while self.now < end {
            self.propose(key, None, Operation::Delete { key: key.clone(), condition: Condition::Always })?;
            if self.idle_until(SECOND, |world| world.key_exists(key) == Some(false))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether `key` exists at the leader of its group, or `None` if no leader serves the key.
    pub(crate) fn key_exists(&self, key: &Key) -> Option<bool> {
        let group = self.server_of(&key.position())?;
        let process = self.hosts[self.leader_of(group)?].process.as_ref()?;
        process.applier.read(group, key).ok().map(|found| found.is_some())
    }

    /// Proposes an operation at the leader that serves `key`, if there is one.
    pub(super) fn propose(&mut self, key: &Key, lane: Option<LaneUse>, operation: Operation) -> CheckResult {
        let Some(group) = self.server_of(&key.position()) else { return Ok(()) };
        let Some(host) = self.leader_of(group) else { return Ok(()) };
        let Some(request) = self.register_request(host, PendingRequest::Admin) else { return Ok(()) };
        let command = Command { lane, idempotency: None, operation }.to_bytes();
        self.input(host, Input::Propose { request, group, command })
    }

    /// Pauses the clients and waits up to 5 s for all group operations to finish.
    pub(crate) fn await_settled(&mut self) -> CheckResult {
        let end = self.now + 5 * SECOND;
        self.workload.paused_until = end;
        self.run_until(self.now + SECOND / 2)?;
        while self.now < end && !self.is_settled() {
            self.run_until(self.now + SECOND / 10)?;
        }
        Ok(())
    }

    /// Returns a group without a pending operation, its successor on the ring, and `Side::Successor`.
    pub(super) fn neighbours(&self) -> Option<(GroupId, GroupId, Side)> {
        let groups = self.groups();
        let mut states = groups.iter().filter_map(|group| self.observer.newest(*group));
        let found = states.find(|state| state.links.successor.group != state.group && state.pending.is_none())?;
        Some((found.group, found.links.successor.group, Side::Successor))
    }

    pub(super) fn is_sealed(&self, group: GroupId) -> bool {
        self.observer.newest(group).is_some_and(|state| matches!(state.pending, Some(Pending::Source { .. })))
    }

    /// Returns a host that has a follower of `group` and can be lost without any group losing its majority.
    pub(crate) fn expendable_follower(&self, group: GroupId) -> Option<usize> {
        let members = voters(self.observer.configuration(group)?);
        let hosts = members.iter().filter_map(|node| self.directory.get(node).copied());
        let mut followers = hosts.filter(|host| !self.leads(*host, group));
        followers.find(|host| self.hosts[*host].node_id().is_some_and(|node| self.may_lose(node)))
    }

    /// Returns true if all other voters have truncated entries that `host` needs to catch up.
    pub(super) fn has_truncated_past(&self, group: GroupId, host: usize) -> bool {
        let Some(configuration) = self.observer.configuration(group) else { return false };
        let known = |host: usize| self.hosts[host].disk.log.replicas.get(&group);
        let Some(lacks) = known(host).map(|replica| replica.hard.decided) else { return false };
        let lacks = lacks.max(self.hosts[host].flushed.get(&group).copied().unwrap_or_default());
        let has = |node: &NodeId| self.directory.get(node).copied().filter(|other| *other != host).and_then(known);
        voters(configuration).iter().filter_map(has).all(|replica| replica.truncated > lacks)
    }

    /// Runs with paused clients and stops within 0.1 ms after `condition` holds. Returns false on timeout.
    pub(super) fn await_exactly(&mut self, condition: impl Fn(&Self) -> bool) -> Result<bool, InvariantViolation> {
        let end = self.now + STEP_TIMEOUT;
        while !condition(self) && self.now < end {
            self.workload.paused_until = self.now + SECOND;
            self.run_until(self.now + MILLISECOND / 10)?;
        }
        Ok(condition(self))
    }

    /// Waits until a host is writing a configuration entry and has not yet acknowledged it. Returns false on timeout.
    pub(super) fn await_configuration_at(&mut self, new_member: usize) -> Result<bool, InvariantViolation> {
        let is_set = |write: &Write| match write {
            Write::Accept { entries, .. } => entries.iter().any(|entry| entry.kind == EntryKind::Configuration),
            _ => false,
        };
        self.await_exactly(|world| {
            world.hosts[new_member].disk.syncing.iter().flat_map(|(_, writes)| writes).any(is_set)
        })
    }
}
