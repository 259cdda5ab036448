//! Requests splits, merges and repartitions, and checks whether the ring has settled.

use crate::host::PendingRequest;
use crate::invariants::{CheckResult, voters};
use crate::nemesis::Action;
use crate::plan::{MILLISECOND, SECOND};
use crate::workload::key_of;
use crate::world::{Event, World};
use bytes::{BufMut, BytesMut};
use scatter_core::group::{Configuration, GroupState};
use scatter_core::input::Input;
use scatter_core::ops::Pending;
use scatter_core::ops::admin::{AdminOperation, Side};
use scatter_core::ring::{KeyRange, Position};
use scatter_core::types::{GroupId, NodeId, Slot};

impl World {
    /// Returns a random position at or just after a workload key in `range`, excluding the range's start.
    fn position_in(&mut self, range: &KeyRange) -> Option<Position> {
        let inside = |position: &Position| *position != range.start && range.contains(position);
        let mut positions: Vec<Position> = Vec::new();
        for key in self.workload.all_keys() {
            let position = key_of(key).position();
            let mut behind = BytesMut::from(&position.0[..]);
            behind.put_u8(0);
            positions.push(position);
            positions.push(Position(behind.freeze()));
        }
        positions.retain(inside);
        if positions.is_empty() { None } else { Some(self.nemesis_random().pick(&positions).clone()) }
    }

    /// Sends a split, merge or repartition to a group's leader. In 40 % of the cases, also schedules leader crashes.
    pub(crate) fn request_operation(&mut self, group: GroupId, operation: AdminOperation) -> CheckResult {
        let Some(host) = (0..self.hosts.len()).rfind(|host| self.leads(*host, group)) else { return Ok(()) };
        let Some(request) = self.register_request(host, PendingRequest::Admin) else { return Ok(()) };
        self.note([25, host as u64, group.0], || format!("admin request to {group}: {operation:?}"));
        if self.nemesis_random().permille(400) {
            for _ in 0..self.nemesis_random().between(1, 3) {
                let soon = self.now + self.nemesis_random().spread(MILLISECOND, 2 * SECOND);
                self.at(soon, Event::Action(Action::CrashLeader(group)));
            }
        }
        self.input(host, Input::Reshape { request, group, operation, range_version: None, source: None })
    }

    pub(crate) fn request_split(&mut self) -> CheckResult {
        let groups = self.groups();
        if groups.is_empty() {
            return Ok(());
        }
        let group = *self.nemesis_random().pick(&groups);
        self.request_split_of(group)
    }

    pub(crate) fn request_split_of(&mut self, group: GroupId) -> CheckResult {
        if self.groups().len() >= self.plan.max_groups {
            return Ok(());
        }
        let Some(range) = self.observer.newest(group).map(|state| state.range.clone()) else { return Ok(()) };
        let Some(at) = self.position_in(&range) else { return Ok(()) };
        self.request_operation(group, AdminOperation::Split { at })
    }

    pub(crate) fn request_transfer(&mut self, merge: bool) -> CheckResult {
        let groups = self.groups();
        if groups.len() < 2 {
            return self.request_split();
        }
        let group = *self.nemesis_random().pick(&groups);
        let from = if self.nemesis_random().permille(500) { Side::Successor } else { Side::Predecessor };
        self.request_transfer_from(group, from, merge)
    }

    /// Asks a group to take over all or part of the range of its neighbour on side `from`.
    pub(crate) fn request_transfer_from(&mut self, group: GroupId, from: Side, merge: bool) -> CheckResult {
        let Some(state) = self.observer.newest(group) else { return Ok(()) };
        let link = match from {
            Side::Predecessor => &state.links.predecessor,
            Side::Successor => &state.links.successor,
        };
        let Some(range) = self.observer.newest(link.group).map(|state| state.range.clone()) else { return Ok(()) };
        let boundary = if merge { None } else { self.position_in(&range) };
        if !merge && boundary.is_none() {
            return Ok(());
        }
        self.request_operation(group, AdminOperation::Transfer { from, boundary })
    }

    /// Checks invariant I20. Returns true if every client has completed a write in every group that has workload keys.
    #[must_use]
    pub fn has_progressed(&self) -> bool {
        self.groups().into_iter().filter_map(|group| self.observer.newest(group)).all(|state| {
            let mine = |key: &u32| state.range.contains(&key_of(*key).position());
            let keys: Vec<u32> = self.workload.all_keys().filter(mine).collect();
            keys.is_empty() || self.workload.has_progressed(&keys)
        })
    }

    /// Returns true if the host's replica, left over from a removal or merge, can never learn that it may delete its
    /// data. Either the members that could inform the replica have lost their disks, or the replica waits for replies
    /// from a majority that no longer exists.
    fn is_stranded(&self, host: usize, group: GroupId) -> bool {
        let was_replaced = |node: NodeId| self.nemesis.replaced.iter().any(|(_, replaced)| *replaced == node);
        let tells = |log: &crate::disk::Log| {
            let mut gone = log.tombstones.iter().filter(|gone| gone.replica.group == group);
            // A tombstone is a host's record of a deleted replica. Another host can tell the leftover replica that
            // deletion is safe only if that host's tombstone records a merge or a configuration. The tombstone of a
            // member that was excluded from a recovery records neither.
            gone.any(|gone| gone.merged.is_some() || gone.configuration.is_some())
        };
        let others = self.hosts.iter().enumerate().filter(|(other, _)| *other != host);
        let once = self.observer.configurations(group).iter().flat_map(|(_, configuration)| &configuration.members);
        let mut lost = once.filter(|member| was_replaced(member.node));
        lost.next().is_some() && !others.into_iter().any(|(_, other)| tells(&other.disk.log))
            || self.awaits_lost_majority(host, group, was_replaced)
    }

    /// Returns true if a removed (retired) replica will wait forever for permission to delete its data. This is the
    /// case if the voters that it asks have lost too many disks to form a majority, and none of them knows that the
    /// group was merged.
    fn awaits_lost_majority(&self, host: usize, group: GroupId, was_replaced: impl Fn(NodeId) -> bool) -> bool {
        let target = &self.hosts[host];
        let now = target.clock.now(self.now);
        let statuses = target.process.iter().flat_map(|process| process.node.status(now));
        let retired = statuses.filter(|status| status.replica.group == group && status.role == "retired");
        let mut asked = retired.filter_map(|status| status.configuration);
        asked.any(|configuration| {
            let voters = voters(&configuration);
            let silent = voters.iter().filter(|node| was_replaced(**node)).count();
            let knows = |log: &crate::disk::Log| {
                let asked = log.node.as_ref().is_some_and(|record| voters.contains(&record.node));
                let mut gone = log.tombstones.iter().filter(|gone| gone.replica.group == group);
                asked && gone.any(|gone| gone.merged.is_some())
            };
            voters.len() - silent < configuration.majority() && !self.hosts.iter().any(|other| knows(&other.disk.log))
        })
    }

    /// Returns the groups that have an outdated link. A link is a group's record of a neighbour's range and members.
    #[must_use]
    pub fn groups_with_stale_links(&self) -> Vec<GroupId> {
        let groups = self.groups();
        let states: Vec<&GroupState> = groups.iter().filter_map(|group| self.observer.newest(*group)).collect();
        let linked = |state: &&&GroupState| {
            let after = states.iter().find(|other| other.range.start == state.range.end);
            let before = states.iter().find(|other| other.range.end == state.range.start);
            let known = |link: &scatter_core::group::Link, actual: Option<&&GroupState>| {
                actual.is_some_and(|actual| actual.group == state.group || *link == actual.link())
            };
            known(&state.links.successor, after) && known(&state.links.predecessor, before)
        };
        states.iter().filter(|state| !linked(state)).map(|state| state.group).collect()
    }

    /// Returns true if the host still has a replica that was removed from the group. An invited replica that never
    /// became a member is exempt, because it cannot know whether it will still be added.
    fn is_former_member(&self, host: usize, group: GroupId) -> bool {
        let Some(own) = self.hosts[host].disk.log.replicas.get(&group).map(|log| log.replica) else { return false };
        let known = self.observer.configurations(group);
        let has = |(_, known): &(Slot, Configuration)| known.has(own);
        known.iter().any(has) && !known.last().is_some_and(has)
    }

    /// Checks invariant I34. Returns true if every group's record of its neighbours is current, and none of the
    /// following remains: a pending operation, an undelivered decision on a range transfer, or a leftover replica.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let groups = self.groups();
        let states: Vec<&GroupState> = groups.iter().filter_map(|group| self.observer.newest(*group)).collect();
        let at_rest = states.iter().all(|state| state.pending.is_none() && state.outbox.is_empty());
        let linked = self.groups_with_stale_links().is_empty();
        let is_tombstoned = self.hosts.iter().enumerate().all(|(host, target)| {
            let Some(process) = &target.process else { return true };
            let marks = process.applier.applied_slots();
            let mut held = process.node.groups().chain(marks.into_iter().map(|(group, _)| group));
            held.all(|group| {
                let serves = groups.contains(&group) && !self.is_former_member(host, group);
                serves || self.is_stranded(host, group)
            })
        });
        at_rest && linked && is_tombstoned
    }

    /// Returns the group that owns `position`, unless that group has sealed the position. A group seals (stops serving)
    /// a key range during a range transfer.
    pub(crate) fn server_of(&self, position: &Position) -> Option<GroupId> {
        let serves = |state: &&GroupState| {
            let sealed = state.pending.as_ref().and_then(Pending::sealed);
            state.range.contains(position) && !sealed.is_some_and(|sealed| sealed.contains(position))
        };
        let groups = self.groups();
        let mut states = groups.iter().filter_map(|group| self.observer.newest(*group));
        states.find(serves).map(|state| state.group)
    }
}
