//! Scenarios for key expiry under load, and across an outage that lasts longer than the time-to-live.

use super::trio::Trio;
use crate::driver::status_of;
use crate::history::Time;
use crate::host::Host;
use crate::invariants::{CheckResult, require};
use crate::network::Cut;
use crate::plan::{MILLISECOND, SECOND};
use crate::workload::key_of;
use crate::world::World;
use scatter_core::durable::Write;
use scatter_core::entry::{Entry, EntryKind};
use scatter_core::ops::admin::{AdminOperation, Side};
use scatter_core::time::nanos;
use scatter_core::types::{Ballot, GroupId, Slot};
use std::collections::BTreeSet;

/// The minimum and maximum time-to-live, in milliseconds.
const TTL_RANGE_MS: (u64, u64) = (8_000, 12_000);

/// The duration of the outage. It exceeds the time-to-live of all workload keys.
const OUTAGE: Time = 32 * SECOND;

/// The time within which a group must elect a leader after the outage.
const LED_WITHIN: Time = 45 * SECOND;

/// The time within which the new leader must delete expired keys. It is shorter than any time-to-live in these
/// scenarios.
const EXPIRES_WITHIN: Time = 4 * SECOND;

/// The longest period that a group's replicated clock (log time) is allowed to count twice: two seconds, plus a margin
/// for clock rate adjustments.
const MAX_DOUBLE_COUNT_MICROS: u64 = 2_100_000;

/// The duration of each phase of continuous load.
const LOAD_DURATION: Time = 8 * SECOND;

impl World {
    /// I63: a leader proposes a large advance of log time (the replicated clock for key expiry) only in the slot right
    /// after the last decided slot. If an undecided slot came first, another leader could fill that slot with its own
    /// advance for the same period. Both entries could then be decided, and the period would count twice.
    pub(crate) fn check_advances(&self, host: usize, writes: &[Write]) -> CheckResult {
        let target = &self.hosts[host];
        let Some(process) = &target.process else { return Ok(()) };
        for write in writes {
            let Write::Accept { group, ballot, first, entries } = write else { continue };
            for (slot, entry) in (first.0..).zip(entries) {
                let micros = entry.clock.advance_micros;
                let is_long = micros > MAX_DOUBLE_COUNT_MICROS && ballot.node == process.node.id();
                // Skip entries that the leader re-proposes from an earlier ballot. They keep their original timestamp.
                if is_long && entry.clock.revision.0 == target.clock.now(self.now).wall.0 {
                    let is_next = status_of(&process.node, *group).is_none_or(|status| slot <= status.decided.0 + 1);
                    require(63, is_next, || {
                        format!("host {host} advances log time {micros} µs at {slot} of {group}, after undecided slots")
                    })?;
                }
            }
        }
        Ok(())
    }

    /// I41: time without a leader counts towards expiry.
    pub(super) fn expire_during_outage(&mut self) -> CheckResult {
        let Some(group) = self.groups().first().copied() else { return Ok(()) };
        self.workload.ttl_range_ms = TTL_RANGE_MS;
        self.workload.continuous = true;
        self.run_until(self.now + 3 * SECOND)?;
        self.workload.continuous = false;
        let Some(leader) = self.leader_of(group) else { return Ok(()) };
        self.workload.continuous = true;
        let hosts = self.hosts.len();
        let others = (0..hosts).filter(|other| *other != leader);
        // Drop only the packets sent to the leader. The followers accept the leader's proposals, but no host learns
        // that those proposals are decided.
        others.for_each(|other| self.network.cut(other, leader, Cut::Drop));
        self.run_until(self.now + (2 * nanos(self.plan.config.heartbeat)).max(100 * MILLISECOND))?;
        self.cut_all();
        self.workload.continuous = false;
        let end = self.now + OUTAGE;
        while self.now < end {
            self.workload.paused_until = self.now + 2 * SECOND;
            self.run_until(self.now + SECOND)?;
        }
        let is_excused = Vec::from_iter((0..hosts).map(|host| self.cannot_tell_time(host, group)));
        self.network.heal();
        let end = self.now + LED_WITHIN;
        let mut leaders = BTreeSet::new();
        while self.leader_of(group).is_none() && self.now < end {
            self.watch_leaders(group, SECOND / 10, &mut leaders)?;
        }
        self.watch_leaders(group, SECOND / 10, &mut leaders)?;
        self.run_until(self.now + EXPIRES_WITHIN - SECOND / 10)?;
        let due = self.workload.take_due(self.now);
        if leaders.len() > 1 || leaders.iter().any(|(host, _)| is_excused[*host]) {
            // The outage need not count towards key expiry if the next leader fails immediately or cannot determine how
            // long ago an expiry deadline was set. See docs/reference/http-api.md.
            return Ok(());
        }
        for (key, version) in due {
            let key = key_of(key);
            if self.server_of(&key.position()) != Some(group) {
                continue;
            }
            let Some(process) = self.leader_of(group).and_then(|host| self.hosts[host].process.as_ref()) else {
                continue;
            };
            let found = process.applier.read(group, &key).ok().flatten();
            require(41, found.is_none_or(|found| found.version != version), || {
                format!("{key:?} of group {group}, version {version}, should have expired during the outage")
            })?;
        }
        Ok(())
    }

    /// Returns true if the host lacks entries that may set a key's expiry time, has entries that conflict with another
    /// host's log, or needs a snapshot.
    fn cannot_tell_time(&self, host: usize, group: GroupId) -> bool {
        let Some(own) = self.hosts[host].disk.log.replicas.get(&group) else { return true };
        let last = own.entries.keys().next_back().copied().unwrap_or(own.truncated);
        let mut logs = self.hosts.iter().filter_map(|other| other.disk.log.replicas.get(&group));
        logs.any(|log| {
            let matters = |(slot, (_, entry)): (&Slot, &(Ballot, Entry))| match own.entries.get(slot) {
                Some((_, held)) => held != entry,
                None => *slot > last && entry.may_set_deadline(),
            };
            log.truncated > last || log.entries.iter().any(matters)
        })
    }

    /// Runs for `time` and adds every host that leads the group meanwhile to `leaders`, with its ballot. A host that
    /// loses its ballot and is elected again therefore counts twice.
    fn watch_leaders(&mut self, group: GroupId, time: Time, leaders: &mut BTreeSet<(usize, Ballot)>) -> CheckResult {
        let end = self.now + time;
        while self.now < end {
            self.run_until(end.min(self.now + MILLISECOND))?;
            let ballot_of = |host: usize| Some(status_of(&self.hosts[host].process.as_ref()?.node, group)?.ballot);
            let hosts = (0..self.hosts.len()).filter(|host| self.leads(*host, group));
            leaders.extend(hosts.filter_map(|host| Some((host, ballot_of(host)?))));
        }
        Ok(())
    }

    /// I41: the time from sealing (freezing) a range until its transfer is decided counts exactly once towards the
    /// expiry of the moved keys.
    pub(super) fn expire_while_sealed(&mut self) -> CheckResult {
        let Some((target, [short, long, stays])) = self.group_with_unused_keys()? else { return Ok(()) };
        let Some(source) = self.split_at(target, &short)? else { return Ok(()) };
        let kept_until = self.now + OUTAGE * 3 / 2;
        if !(self.put(&short, 1, Some(OUTAGE / 2))? && self.put(&long, 1, Some(OUTAGE * 7 / 4))?) {
            return Ok(());
        }
        let boundary = self.random.permille(500).then(|| stays.position());
        self.request_operation(target, AdminOperation::Transfer { from: Side::Successor, boundary })?;
        let seals = |world: &Self| {
            let logs = world.hosts.iter().filter_map(|host| host.disk.log.replicas.get(&source));
            logs.flat_map(|log| log.entries.values()).any(|(_, entry)| entry.kind == EntryKind::TransferPrepare)
        };
        let end = self.now + SECOND;
        while self.now < end && !seals(self) {
            self.run_until(self.now + MILLISECOND / 10)?;
        }
        self.cut_all();
        self.idle_for(OUTAGE)?;
        let has_decision = |host: &Host| {
            let last = host.disk.log.replicas.get(&target).and_then(|log| log.entries.values().next_back());
            last.is_some_and(|(_, entry)| entry.kind == EntryKind::TransferDecide)
        };
        let decided = Vec::from_iter(self.hosts.iter().map(has_decision));
        self.network.heal();
        self.idle_until(LED_WITHIN, |world| world.is_settled() && world.key_exists(&short).is_some())?;
        self.idle_for(EXPIRES_WITHIN)?;
        // A leader that lacked the entry with the range transfer's decision cannot know when that decision was made.
        // See docs/internals/consensus.md.
        let lacked = decided.contains(&true) && self.leader_of(target).is_some_and(|host| !decided[host]);
        require(41, lacked || self.key_exists(&short) != Some(true), || {
            format!("{short:?} should have expired while it was sealed")
        })?;
        let is_early = self.now < kept_until && self.key_exists(&long) == Some(false);
        require(41, !is_early, || format!("{long:?} expired too early"))
    }

    /// I41: an idle period before a key was written must not make the key expire early. Two members restart and lose
    /// track of the idle period. The third member misses both the restart and the write, and then the leader crashes.
    pub(super) fn miss_a_restart(&mut self, trio: &Trio) -> CheckResult {
        let (&Trio { group, hosts: [first, second, absent], .. }, key) = (trio, &trio.keys[0]);
        self.idle_for(OUTAGE)?;
        self.cut_both_ways(&[absent], &[first, second]);
        for host in [first, second] {
            self.crash(host);
            self.start(host)?;
        }
        self.await_step(|world| world.key_exists(key).is_some())?;
        let Some(leader) = self.leader_of(group) else { return Ok(()) };
        let kept_until = self.now + OUTAGE / 2;
        self.put(key, 1, Some(OUTAGE * 3 / 4))?;
        self.idle_for(SECOND / 2)?;
        self.network.heal();
        self.crash(leader);
        self.await_step(|world| world.leader_of(group).is_some())?;
        self.idle_for(EXPIRES_WITHIN)?;
        let is_early = self.now < kept_until && self.key_exists(key) == Some(false);
        require(41, !is_early, || format!("{key:?} expired too early"))
    }

    pub(crate) fn cut_all(&mut self) {
        let hosts = self.hosts.len();
        for from in 0..hosts {
            (0..hosts).filter(|to| *to != from).for_each(|to| self.network.cut(from, to, Cut::Drop));
        }
    }

    /// I41: keys expire on time under continuous load, first with reads and writes and then with reads only.
    pub(super) fn expire_under_load(&mut self) -> CheckResult {
        self.workload.continuous = true;
        for only_reads in [false, true] {
            // Every applied entry makes the leader check for expired keys. Without writes, only the leader's timer
            // triggers that check.
            self.workload.only_reads = only_reads;
            let end = self.now + LOAD_DURATION;
            while self.now < end {
                self.run_until(self.now + SECOND / 4)?;
                self.check_expired()?;
            }
        }
        (self.workload.continuous, self.workload.only_reads) = (false, false);
        Ok(())
    }

    fn check_expired(&mut self) -> CheckResult {
        for (key, version) in self.workload.take_due(self.now) {
            let (key, position) = (key_of(key), key_of(key).position());
            // Keys in a sealed range do not expire until the transfer is decided.
            let Some(group) = self.server_of(&position) else { continue };
            let Some(host) = (0..self.hosts.len()).rfind(|host| self.leads(*host, group)) else { continue };
            let Some(process) = &self.hosts[host].process else { continue };
            let found = process.applier.read(group, &key).ok().flatten();
            require(41, found.is_none_or(|found| found.version != version), || {
                format!("{key:?} of group {group}, version {version}, should have expired long ago")
            })?;
        }
        Ok(())
    }
}
