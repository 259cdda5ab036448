//! Scenarios in which a leader is connected to a majority but cannot make progress.

use super::PROGRESS_TIMEOUT;
use super::hung_member::HANG_DURATION;
use super::trio::Trio;
use crate::invariants::{CheckResult, require};
use crate::network::Cut;
use crate::plan::SECOND;
use crate::run::describe;
use crate::world::World;
use scatter_core::entry::DiskSpace;
use scatter_core::time::nanos;
use std::time::Duration;

/// The largest snapshot chunk size that the scenario fills with data.
const MAX_CHUNK_BYTES: usize = 8 << 10;

impl World {
    /// I72: a group replaces a leader whose store hangs, even during a membership change.
    pub(super) fn lead_with_hung_store(&mut self, trio: &Trio) -> CheckResult {
        let (group, leader) = (trio.group, trio.hosts[0]);
        self.hang_store(leader);
        self.propose_put(&trio.keys[1], 2, None)?;
        if self.random.permille(500) {
            let new_member = self.spare_hosts(&trio.hosts).first().and_then(|host| self.candidate(*host));
            self.change_members(group, new_member.into_iter().collect(), Vec::new())?;
        }
        let proceeds = self.delete(&trio.keys[0], PROGRESS_TIMEOUT)?;
        require(72, proceeds, || format!("group {group} waits for the store of host {leader}\n{}", describe(self)))?;
        self.crash(leader);
        Ok(())
    }

    /// I72: a leader whose store hangs steps down, even if its only reachable follower is not ahead of it in applying
    /// entries.
    pub(super) fn hang_without_transferee(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group, hosts: [leader, follower, unheard], ref keys } = *trio;
        self.cut_both_ways(&[leader], &[unheard]);
        [leader, follower].into_iter().for_each(|host| self.hang_store(host));
        self.propose_put(&keys[1], 2, None)?;
        let proceeds = self.delete(&keys[0], 4 * PROGRESS_TIMEOUT)?;
        require(72, proceeds, || format!("group {group} waits for the store of host {leader}\n{}", describe(self)))?;
        [leader, follower].into_iter().for_each(|host| self.crash(host));
        Ok(())
    }

    /// I72: a leader steps down if its only reachable follower waits indefinitely for a snapshot. The scenario drops
    /// all snapshot chunks, so the follower abandons its transfers, and its new requests queue behind those transfers.
    pub(super) fn block_follower_snapshots(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group, hosts: [leader, other, starved], ref keys } = *trio;
        let mut groups = vec![group];
        for key in keys[1..].iter().rev() {
            groups.extend(self.split_at(group, key)?);
        }
        self.power_off(starved);
        let pieces = 2 * self.hosts[leader].config.snapshot_chunk_bytes.min(MAX_CHUNK_BYTES);
        keys.iter().try_for_each(|key| self.propose_put(key, pieces, None))?;
        self.idle_for(self.flush_bound())?;
        self.nemesis.drop_snapshots_to = Some(starved);
        self.power_on(starved)?;
        self.idle_for(SECOND)?;
        self.cut_both_ways(&[leader], &[other]);
        keys.iter().try_for_each(|key| self.propose_put(key, 3, None))?;
        let applied = |world: &Self, group| world.state_at(leader, group).map(|state| state.applied);
        let mut stuck: Vec<_> = groups.into_iter().map(|group| (group, applied(self, group))).collect();
        let end = self.now + 4 * PROGRESS_TIMEOUT;
        while !stuck.is_empty() && self.now < end {
            self.idle_for(SECOND / 10)?;
            stuck.retain(|(group, before)| self.leads(leader, *group) && applied(self, *group) == *before);
        }
        require(72, stuck.is_empty(), || {
            format!("host {leader} leads {stuck:?} and decides nothing\n{}", describe(self))
        })
    }

    /// I72: a leader steps down if it cannot reach a majority of its proposed configuration, but another member can.
    pub(super) fn propose_out_of_reach(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group, hosts: [leader, follower, third], ref keys } = *trio;
        let Some(&new_member) = self.spare_hosts(&trio.hosts).first() else { return Ok(()) };
        if let Some(&idle) = self.spare_hosts(&trio.hosts).get(1) {
            self.leave_a_learner(trio, idle)?;
        }
        // The third member cannot help: it is down, or it accepts entries but has not applied the split.
        if self.random.permille(500) {
            self.power_off(third);
        } else {
            self.hang_store(third);
            self.split_off(group, &keys[1])?;
        }
        self.change_members(group, self.candidate(new_member).into_iter().collect(), Vec::new())?;
        if !self.await_configuration_at(new_member)? {
            self.crash(third);
            return Ok(());
        }
        self.network.cut(new_member, leader, Cut::Drop);
        self.network.cut(leader, new_member, Cut::Drop);
        if self.is_powered_off(third) && self.random.permille(500) {
            self.set_disk_space(follower, DiskSpace::Removals)?;
        }
        let proceeds = self.delete(&keys[0], 4 * PROGRESS_TIMEOUT)?;
        self.set_disk_space(follower, DiskSpace::Enough)?;
        require(72, proceeds, || format!("group {group} waits for a link of host {leader}\n{}", describe(self)))?;
        self.crash(third);
        Ok(())
    }

    /// I72: a new voter takes the lead, although removed members have missed their removal and elected their own
    /// leader.
    pub(super) fn lead_despite_former_members(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group, hosts: [leader, ref former @ ..], .. } = *trio;
        let Some(&new_voter) = self.spare_hosts(&trio.hosts).first() else { return Ok(()) };
        self.change_members(group, self.candidate(new_voter).into_iter().collect(), self.nodes_on(&trio.hosts))?;
        if !self.await_configuration_at(new_voter)? {
            return Ok(());
        }
        for (from, to) in former.iter().flat_map(|host| [(leader, *host), (new_voter, *host)]) {
            self.network.cut(from, to, Cut::Drop);
        }
        let is_alone =
            |world: &Self| world.state_at(new_voter, group).is_some_and(|state| state.configuration.members.len() == 1);
        if !self.await_step(is_alone)? {
            return Ok(());
        }
        self.power_off(leader);
        self.idle_for(PROGRESS_TIMEOUT)?;
        let leads = self.idle_until(5 * SECOND, |world| world.leads(new_voter, group))?;
        require(72, leads, || format!("group {group} follows its former members\n{}", describe(self)))
    }

    /// Adds a learner that answers messages but never receives a snapshot.
    pub(super) fn leave_a_learner(&mut self, trio: &Trio, idle: usize) -> CheckResult {
        self.nemesis.drop_snapshots_to = Some(idle);
        self.change_members(trio.group, self.candidate(idle).into_iter().collect(), Vec::new())?;
        self.idle_for(nanos(self.hosts[trio.hosts[0]].config.change_timeout) + 2 * SECOND)
    }

    /// I72: a returning member follows the leader even if that leader knows of fewer decided slots than the member
    /// does. In this scenario, the leader needs the member for a majority.
    pub(super) fn return_to_a_lagging_leader(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group, hosts: [former, one, other], ref keys } = *trio;
        let applied = |world: &Self| world.state_at(former, group).map(|state| state.applied);
        let before = applied(self);
        self.propose_put(&keys[1], 2, None)?;
        self.await_exactly(|world| !world.hosts[one].disk.syncing.is_empty())?;
        // The followers must not learn that the write is decided.
        [one, other].into_iter().for_each(|host| self.network.cut(former, host, Cut::Drop));
        self.await_exactly(|world| applied(world) > before)?;
        let store = self.hosts[former].disk.store.clone();
        require(21, store.flush_through(store.written()).is_ok(), || format!("host {former} cannot flush"))?;
        self.power_off(former);
        self.network.heal();
        self.await_exactly(|world| world.leader_of(group).is_some())?;
        let Some(leader) = self.leader_of(group) else { return Ok(()) };
        let hung = if leader == one { other } else { one };
        self.hosts[hung].disk_hangs_until = self.now + HANG_DURATION;
        self.power_on(former)?;
        // Keep the timeout short. A leader that makes no progress eventually steps down, which would hide the member's
        // failure to follow it.
        let proceeds = self.delete(&keys[0], 5 * SECOND)?;
        require(72, proceeds, || format!("host {former} does not follow host {leader}\n{}", describe(self)))?;
        self.crash(hung);
        Ok(())
    }

    /// I72: a candidate that cannot catch up does not stop other members from campaigning, even if their election
    /// timeouts are longer than its own.
    pub(super) fn campaign_without_catching_up(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group, hosts: [_, _, laggard], ref keys } = *trio;
        self.crash(laggard);
        self.propose_put(&keys[1], 2, None)?;
        self.idle_for(SECOND)?;
        let usual = trio.hosts.map(|host| (self.hosts[host].config.election_min, self.hosts[host].config.election_max));
        self.nemesis.drop_catch_up_to = Some(laggard);
        let slow = trio.hosts.map(|host| Duration::from_secs(if host == laggard { 4 } else { 6 }));
        self.restart_with_timeouts(trio, slow.map(|timeout| (timeout, timeout)))?;
        let proceeds = self.delete(&keys[0], 4 * PROGRESS_TIMEOUT)?;
        require(72, proceeds, || {
            format!("group {group} waits for its candidate on host {laggard}\n{}", describe(self))
        })?;
        self.nemesis.drop_catch_up_to = None;
        self.restart_with_timeouts(trio, usual)
    }

    fn restart_with_timeouts(&mut self, trio: &Trio, timeouts: [(Duration, Duration); 3]) -> CheckResult {
        trio.hosts.into_iter().for_each(|host| self.crash(host));
        trio.hosts.into_iter().zip(timeouts).try_for_each(|(host, timeouts)| {
            (self.hosts[host].config.election_min, self.hosts[host].config.election_max) = timeouts;
            self.start(host)
        })
    }
}
