//! Scenarios in which members still answer messages while their log or state machine hangs.

use super::PROGRESS_TIMEOUT;
use super::full_disk::EXCEEDS_RESERVE;
use super::trio::Trio;
use crate::history::Time;
use crate::host::PendingRequest;
use crate::invariants::{CheckResult, require};
use crate::network::Cut;
use crate::plan::{MILLISECOND, SECOND};
use crate::run::describe;
use crate::world::World;
use scatter_core::entry::DiskSpace;
use scatter_core::input::Input;
use scatter_core::ops::MAX_CHILDREN;
use scatter_core::ops::admin::{AdminOperation, Side};
use scatter_core::ring::Position;
use scatter_core::time::nanos;
use scatter_core::types::GroupId;

/// A duration longer than any scenario, so that a hang lasts until the process crashes.
pub(super) const HANG_DURATION: Time = 3_600 * SECOND;

impl World {
    /// I59: a leader proposes no configuration whose majority needs a member with a hung log, even if that member is
    /// the leader itself.
    pub(super) fn change_with_hung_log(&mut self, trio: &Trio) -> CheckResult {
        let hung = trio.hosts[self.random.index(2)];
        self.idle_for(SECOND)?;
        self.hosts[hung].disk_hangs_until = self.now + HANG_DURATION;
        self.idle_for(self.hang_detection_time())?;
        self.change_depending_on(trio, hung)
    }

    /// I59: a leader proposes no configuration whose majority needs a member that has yet to apply a split.
    pub(super) fn change_with_hung_store(&mut self, trio: &Trio) -> CheckResult {
        let hung = trio.hosts[1];
        self.hang_store(hung);
        if self.split_off(trio.group, &trio.keys[1])?.is_some() {
            self.change_depending_on(trio, hung)?;
        }
        self.crash(hung);
        Ok(())
    }

    /// I59: a leader proposes no configuration if the current voters can form a majority only with a member that has
    /// yet to apply a split.
    pub(super) fn replace_with_hung_store(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group, hosts: [_, hung, away], ref keys } = *trio;
        let Some(&new_member) = self.spare_hosts(&trio.hosts).first() else { return Ok(()) };
        self.hang_store(hung);
        let is_split = self.split_off(group, &keys[1])?.is_some();
        self.power_off(away);
        self.idle_for(5 * SECOND)?;
        if is_split && !self.replace_members(group, &[new_member], &[away])? {
            let proceeds = self.delete(&keys[0], PROGRESS_TIMEOUT)?;
            require(59, proceeds, || format!("group {group} waits for the store of host {hung}\n{}", describe(self)))?;
        }
        self.crash(hung);
        Ok(())
    }

    /// I59: a leader proposes no configuration that the current voters cannot decide. Here one voter has not applied a
    /// split and another cannot write its log.
    pub(super) fn change_with_two_impaired(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group, hosts: [leader, hung, third], ref keys } = *trio;
        let Some(&new_member) = self.spare_hosts(&trio.hosts).first() else { return Ok(()) };
        self.hang_store(hung);
        let weak = *self.random.pick(&[leader, third, third]);
        if self.split_off(group, &keys[1])?.is_some() {
            if weak == third && self.random.permille(500) {
                self.set_disk_space(weak, DiskSpace::Reserve)?;
                self.propose_put(&keys[0], EXCEEDS_RESERVE, None)?;
            } else {
                self.hosts[weak].disk_hangs_until = self.now + HANG_DURATION;
            }
            self.idle_for(self.hang_detection_time())?;
            self.replace_members(group, &[new_member], &[])?;
            let proceeds = self.delete(&keys[0], 2 * PROGRESS_TIMEOUT)?;
            require(59, proceeds, || format!("group {group} waits for host {hung} or {weak}\n{}", describe(self)))?;
            self.set_disk_space(weak, DiskSpace::Enough)?;
        }
        self.crash(hung);
        self.crash(weak);
        Ok(())
    }

    /// Returns a duration that is long enough for any leader to detect a hung disk. The detection time depends on the
    /// leader's own election timeout.
    fn hang_detection_time(&self) -> Time {
        5 * nanos(self.hosts.iter().map(|host| host.config.election_max).max().unwrap_or_default())
    }

    /// I59: even in an idle group, a leader proposes no configuration whose majority needs a member with a store that
    /// has hung for a long time.
    pub(super) fn shrink_to_hung_store(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group, hosts: [leader, follower, hung], ref keys } = *trio;
        self.hang_store(hung);
        if self.random.permille(500) {
            self.propose_put(&keys[1], 2, None)?;
        }
        self.idle_for(PROGRESS_TIMEOUT)?;
        let is_left = self.replace_members(group, &[], &[leader, follower])?;
        self.crash(hung);
        require(59, !is_left, || format!("the only voter of group {group} is host {hung}, whose store hangs"))
    }

    /// I59: a member whose store hangs can be replaced, even if the hang keeps an earlier membership change from being
    /// confirmed.
    pub(super) fn hang_at_decision(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group, hosts: [leader, follower, hung], .. } = *trio;
        let Some(&new_member) = self.spare_hosts(&trio.hosts).first() else { return Ok(()) };
        self.hang_store(hung);
        if self.replace_members(group, &[], &[follower])? {
            self.idle_for(3 * nanos(self.hosts[leader].config.change_timeout))?;
            let is_replaced = self.replace_members(group, &[new_member], &[hung])?
                || self.replace_members(group, &[new_member], &[hung])?;
            require(59, is_replaced, || format!("group {group} cannot replace host {hung}\n{}", describe(self)))?;
        }
        self.crash(hung);
        Ok(())
    }

    /// I72: a node that replaces a group's only voter takes over despite two faults. The old voter's store hangs, and
    /// the network drops the old voter's announcement that the membership change is decided.
    pub(super) fn succeed_a_hung_voter(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group, hosts: [leader, ref followers @ ..], ref keys } = *trio;
        let Some(&successor) = self.spare_hosts(&trio.hosts).first() else { return Ok(()) };
        if !self.replace_members(group, &[], followers)? {
            return Ok(());
        }
        self.change_members(group, self.candidate(successor).into_iter().collect(), self.nodes_on(&[leader]))?;
        if !self.await_configuration_at(successor)? {
            return Ok(());
        }
        self.hang_store(leader);
        self.network.cut(leader, successor, Cut::Drop);
        self.idle_for(SECOND)?;
        self.network.heal();
        if self.has_retired(leader, group) {
            let proceeds = self.delete(&keys[0], 2 * PROGRESS_TIMEOUT)?;
            require(72, proceeds, || format!("host {successor} never learns that it is a voter\n{}", describe(self)))?;
        }
        self.crash(leader);
        Ok(())
    }

    /// I59: a request that removes the leader gets a reply, although the remaining voter's store hangs.
    pub(super) fn hang_as_the_leader_leaves(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group, hosts: [leader, follower, hung], .. } = *trio;
        self.change_members(group, Vec::new(), self.nodes_on(&[leader, follower]))?;
        if !self.await_configuration_at(hung)? {
            return Ok(());
        }
        self.hang_store(hung);
        self.idle_for(3 * nanos(self.hosts[leader].config.change_timeout))?;
        let mut pending = self.hosts[leader].process.iter().flat_map(|process| process.requests.values());
        let waits = pending.any(|pending| matches!(pending, PendingRequest::Members { .. }));
        self.crash(hung);
        require(59, !waits, || format!("the request that removed host {leader} from group {group} gets no reply"))
    }

    fn has_retired(&self, host: usize, group: GroupId) -> bool {
        let target = &self.hosts[host];
        let mut statuses = target.process.iter().flat_map(|process| process.node.status(target.clock.now(self.now)));
        statuses.any(|status| status.replica.group == group && status.role == "retired")
    }

    /// I50: a successful split is not reported as rejected, even if the leader applies the split together with a later
    /// entry that shows that the child was merged.
    pub(super) fn apply_a_split_late(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group, hosts: [leader, other, _], ref keys } = *trio;
        let Some(target) = self.split_at(group, &keys[2])? else { return Ok(()) };
        self.transfer_leader(target, other)?;
        if !self.await_step(|world| world.leads(other, target) && world.leads(leader, group))? {
            return Ok(());
        }
        let Some(process) = &mut self.hosts[leader].process else { return Ok(()) };
        let resumes = self.now + 4 * SECOND;
        process.work_stalled_until = resumes;
        let at = keys[1].position();
        let Some(request) = self.register_request(leader, PendingRequest::Split { group, at: at.clone() }) else {
            return Ok(());
        };
        let operation = AdminOperation::Split { at: at.clone() };
        self.input(leader, Input::Reshape { request, group, operation, range_version: None, source: None })?;
        self.await_step(|world| world.server_of(&at).is_some_and(|child| child != group))?;
        self.merge_in(target, Side::Predecessor, &keys[1])?;
        // Stall the event loop so that it sees both applied entries in one burst.
        self.run_until(self.now.max(resumes - MILLISECOND))?;
        if let Some(process) = &mut self.hosts[leader].process {
            process.loop_stalled_until = resumes + SECOND / 10;
        }
        self.idle_for(SECOND)
    }

    fn change_depending_on(&mut self, trio: &Trio, hung: usize) -> CheckResult {
        let group = trio.group;
        self.change_members(group, Vec::new(), self.nodes_on(&trio.hosts[2..]))?;
        self.idle_for(2 * SECOND)?;
        self.power_off(hung);
        let proceeds = self.delete(&trio.keys[0], PROGRESS_TIMEOUT)?;
        require(59, proceeds, || format!("group {group} depends on hung host {hung}\n{}", describe(self)))
    }

    /// I60: a range received in a merge cannot be split off again while only the leader has taken over its data.
    pub(super) fn split_before_import(&mut self, trio: &Trio) -> CheckResult {
        let (group, key, followers) = (trio.group, &trio.keys[1], &trio.hosts[1..]);
        if self.split_at(group, key)?.is_none() {
            return Ok(());
        }
        followers.iter().for_each(|host| self.hang_store(*host));
        let is_split = self.merge_in(group, Side::Successor, key)? && self.split_off(group, key)?.is_some();
        followers.iter().for_each(|host| self.crash(*host));
        require(60, !is_split, || format!("group {group} splits off a range that only its leader has imported"))
    }

    /// I66: after a split, the parent group is not merged into another group as long as only the leader's node has
    /// created a replica of the child.
    pub(super) fn merge_a_parent(&mut self, trio: &Trio) -> CheckResult {
        let (group, keys, followers) = (trio.group, &trio.keys, &trio.hosts[1..]);
        let Some(parent) = self.split_at(group, &keys[1])? else { return Ok(()) };
        followers.iter().for_each(|host| self.hang_store(*host));
        let is_merged =
            self.split_off(parent, &keys[2])?.is_some() && self.merge_in(group, Side::Successor, &keys[1])?;
        followers.iter().for_each(|host| self.crash(*host));
        require(66, !is_merged, || format!("group {parent} is merged while only its leader has created its child"))
    }

    /// I66: a group keeps its record of a child as long as only the leader's node has created a replica of that child.
    pub(super) fn split_repeatedly(&mut self, trio: &Trio) -> CheckResult {
        let (group, followers) = (trio.group, &trio.hosts[1..]);
        let mut splits = 0;
        // Each split position is just after the first key and below the previous position.
        for last in (0..=MAX_CHILDREN as u8).rev() {
            followers.iter().for_each(|host| self.hang_store(*host));
            let at = Position([&trio.keys[0].position().0[..], &[last]].concat().into());
            self.request_operation(group, AdminOperation::Split { at: at.clone() })?;
            let is_split = |world: &Self| world.observer.newest(group).is_some_and(|state| state.range.end == at);
            if !self.idle_until(SECOND, is_split)? {
                break;
            }
            splits += 1;
        }
        followers.iter().for_each(|host| self.crash(*host));
        require(66, splits <= MAX_CHILDREN, || {
            format!("group {group} drops the record of a child that only its leader has created")
        })
    }

    /// I61: the backlog of one stalled state machine does not block writes to the other replicas on its host.
    pub(super) fn write_on_congested_host(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group, hosts: [_, congested, away], ref keys } = *trio;
        let Some(other) = self.split_at(group, &keys[2])? else { return Ok(()) };
        let Some(source) = self.split_at(group, &keys[1])? else { return Ok(()) };
        self.nemesis.drop_replication = Some((source, congested));
        self.nemesis.drop_snapshots_to = Some(congested);
        if self.merge_in(group, Side::Successor, &keys[1])? && self.delete(&keys[2], PROGRESS_TIMEOUT)? {
            self.input(congested, Input::Congested { congested: true })?;
            self.power_off(away);
            let end = self.now + PROGRESS_TIMEOUT;
            while !self.put(&keys[2], 1, None)? {
                require(61, self.now < end, || format!("group {other} is throttled by the backlog of group {group}"))?;
            }
        }
        self.nemesis.drop_snapshots_to = None;
        self.input(congested, Input::Congested { congested: false })
    }

    pub(super) fn hang_store(&mut self, host: usize) {
        if let Some(process) = &mut self.hosts[host].process {
            process.work_stalled_until = self.now + HANG_DURATION;
        }
    }
}
