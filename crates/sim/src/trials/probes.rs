//! What trials set their stage with: keys that no client knows, and groups cut between them.

use crate::history::Time;
use crate::host::Asked;
use crate::invariants::{Broken, Checked, voters};
use crate::plan::{MILLISECOND, SECOND};
use crate::workload::key_of;
use crate::world::World;
use scatter_core::codec::Encode;
use scatter_core::command::{Command, Condition, LaneUse, Operation};
use scatter_core::input::Input;
use scatter_core::ops::admin::Order;
use scatter_core::ring::Key;
use scatter_core::types::GroupId;

/// How long each step may take; else there is no trial.
pub(super) const STEP: Time = 10 * SECOND;

impl World {
    /// Clients rest until something is so. Whether it came to be.
    pub(crate) fn quietly_until(&mut self, within: Time, is_so: impl Fn(&Self) -> bool) -> Result<bool, Broken> {
        let end = self.now + within;
        while !is_so(self) {
            if self.now > end {
                return Ok(false);
            }
            self.workload.rests_until = self.now + 2 * SECOND;
            self.run_until(self.now + 10 * MILLISECOND)?;
        }
        Ok(true)
    }

    /// Clients rest for so long.
    pub(crate) fn quietly_for(&mut self, span: Time) -> Checked {
        self.quietly_until(span, |_| false).map(drop)
    }

    /// Waits until nothing is under way. Whether it came to that.
    pub(crate) fn calm_down(&mut self) -> Result<bool, Broken> {
        self.quietly_until(STEP, |world| world.workload.is_idle() && world.is_settled())
    }

    /// Keys of a group that no client uses, one right behind the other on the ring. Ten at most.
    pub(crate) fn probes_in<const N: usize>(&self, group: GroupId) -> Option<[Key; N]> {
        let range = &self.observer.newest(group)?.range;
        self.workload.all_keys().map(key_of).find_map(|near| {
            let keys = (0..N).filter_map(|nth| Key::new(format!("{}-{nth}", near.bytes().escape_ascii())).ok());
            keys.filter(|key| range.contains(&key.position())).collect::<Vec<Key>>().try_into().ok()
        })
    }

    /// A group of at least three with such keys, once nothing is under way.
    pub(super) fn probed_group<const N: usize>(&mut self) -> Result<Option<(GroupId, [Key; N])>, Broken> {
        let is_calm = self.calm_down()?;
        let mut groups = self.groups().into_iter().filter(|group| is_calm && self.followers_of(*group).len() >= 2);
        Ok(groups.find_map(|group| Some((group, self.probes_in(group)?))))
    }

    /// The hosts of the voters that follow; none if nobody leads.
    pub(super) fn followers_of(&self, group: GroupId) -> Vec<usize> {
        let Some(leader) = self.leader_of(group) else { return Vec::new() };
        let all = self.observer.configuration(group).map(voters).unwrap_or_default();
        all.iter().filter_map(|node| self.directory.get(node).copied()).filter(|host| *host != leader).collect()
    }

    /// Splits a group. The child, which begins with this key, once the ring is at rest again.
    pub(crate) fn split_at(&mut self, group: GroupId, key: &Key) -> Result<Option<GroupId>, Broken> {
        let at = key.position();
        self.order_reshape(group, Order::Split { at: at.clone() })?;
        let child = |world: &Self| world.server_of(&at).filter(|child| *child != group && world.is_settled());
        self.quietly_until(STEP, |world| child(world).is_some())?;
        self.quietly_for(SECOND / 2)?;
        Ok(child(self))
    }

    /// Asks for a value of so many bytes to be written.
    pub(super) fn propose_put(&mut self, key: &Key, bytes: usize, ttl: Option<Time>) -> Checked {
        let (value, ttl_ms) = (vec![b'x'; bytes].into(), ttl.map(|ttl| ttl / MILLISECOND));
        self.propose(key, None, Operation::Put { key: key.clone(), value, ttl_ms, condition: Condition::Always })
    }

    /// The same for a new key, and waits for it. Whether it was written.
    pub(super) fn put(&mut self, key: &Key, bytes: usize, ttl: Option<Time>) -> Result<bool, Broken> {
        self.propose_put(key, bytes, ttl)?;
        self.quietly_until(SECOND, |world| world.is_there(key) == Some(true))
    }

    /// Asks again and again for a key to be removed. Whether it was in time.
    pub(super) fn remove(&mut self, key: &Key, within: Time) -> Result<bool, Broken> {
        let end = self.now + within;
        while self.now < end {
            self.propose(key, None, Operation::Delete { key: key.clone(), condition: Condition::Always })?;
            if self.quietly_until(SECOND, |world| world.is_there(key) == Some(false))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the leader of the group that serves a key has it; unknown without one.
    pub(super) fn is_there(&self, key: &Key) -> Option<bool> {
        let group = self.server_of(&key.position())?;
        let process = self.hosts[self.leader_of(group)?].process.as_ref()?;
        process.stage.read(group, key).ok().map(|found| found.is_some())
    }

    /// Asks the leader of the group that serves a key, if there is one.
    pub(super) fn propose(&mut self, key: &Key, lane: Option<LaneUse>, operation: Operation) -> Checked {
        let Some(group) = self.server_of(&key.position()) else { return Ok(()) };
        let Some(host) = self.leader_of(group) else { return Ok(()) };
        let Some(request) = self.ask(host, Asked::Order) else { return Ok(()) };
        let command = Command { lane, idempotency: None, operation }.to_bytes();
        self.input(host, Input::Propose { request, group, command })
    }
}
