//! A rollback that loses splits, merges, repartitions and removals.
//!
//! The lost history runs in a second world, which has run the same seed up to the moment of the snapshots. The disks of
//! its witnesses then move into the first world. That world's observer has never seen the lost history, so it reports
//! any effect of it on another node.

use super::{DOWNTIME, SETTLING_TIME, Script};
use crate::disk::Disk;
use crate::invariants::{CheckResult, InvariantViolation, require};
use crate::plan::SECOND;
use crate::run::{describe, progress};
use crate::world::World;
use scatter_core::group::GroupState;

/// The number of seconds that the ring has to settle before the snapshots.
const MAX_SETTLING_SECONDS: usize = 30;

impl World {
    /// Runs the script. `begin` starts a new world in the way that this one was started.
    pub(super) fn lose_reshaping(&mut self, script: &mut Script, begin: fn(&mut Self) -> CheckResult) -> CheckResult {
        let (mut twin, mut twin_script) = (Self::new(self.plan.clone(), false), Script::new(self.plan.seed));
        begin(&mut twin)?;
        twin.begin_script(&mut twin_script)?;
        if !(self.split_and_settle(script)? && twin.split_and_settle(&mut twin_script)?) {
            script.pauses_clients = false;
            return Ok(());
        }
        let mut hosts = Vec::from_iter(0..self.hosts.len());
        script.random.shuffle(&mut hosts);
        let (majority, witnesses) = hosts.split_at(hosts.len() / 2 + 1);
        // The other hosts of the majority are rolled back.
        let absent = &majority[..script.random.index(witnesses.len() + 1)];
        twin.random = script.random.fork();
        twin.reshape_without(&mut twin_script, absent, majority[0])?;

        hosts.iter().for_each(|host| self.power_off(*host));
        self.pass(script, twin.now - self.now + DOWNTIME)?;
        (script.stopped_at, script.pauses_clients) = (Some(self.now), false);
        majority.iter().try_for_each(|host| self.power_on(*host))?;
        self.pass(script, SETTLING_TIME)?;
        progress(self)?;

        // Without a leader, the new history has the least to refute the witnesses with.
        let pausing = script.random.permille(500).then(|| *script.random.pick(majority));
        pausing.into_iter().for_each(|host| self.power_off(host));
        self.pass(script, 2 * SECOND)?;
        let reshaped = Vec::from_iter(witnesses.iter().copied().filter(|host| twin.is_ahead_of(*host, self)));
        for host in &reshaped {
            self.note([61, *host as u64, 11], || format!("host {host} gets its disk of the lost history"));
            let disk = Disk::restore(&twin.hosts[*host].disk.copy());
            (self.hosts[*host].disk, self.hosts[*host].replay) = (disk, Default::default());
            self.observer.mark_lost_host(*host, true);
        }
        for host in witnesses.iter().copied().chain(pausing) {
            self.power_on(host)?;
            let span = script.random.below(SETTLING_TIME);
            self.pass(script, span)?;
        }
        self.pass(script, SETTLING_TIME)?;
        for host in majority {
            require(148, self.is_active(*host), || format!("host {host} is held\n{}", describe(self)))?;
        }
        for host in reshaped {
            require(152, self.is_held_for_good(host), || format!("witness {host} is not held\n{}", describe(self)))?;
            self.txn.counts.count("witnesses of lost reshaping", 1);
            self.wipe(host);
            self.observer.mark_lost_host(host, false);
            self.start(host)?;
        }
        progress(self)
    }

    /// Creates a few groups, and pauses the clients. Returns true if no operation is under way.
    fn split_and_settle(&mut self, script: &mut Script) -> Result<bool, InvariantViolation> {
        for _ in 0..2 {
            let group = *script.random.pick(&self.groups());
            self.split_at_any_key(script, group)?;
            self.pass(script, 4 * SECOND)?;
        }
        script.pauses_clients = true;
        for _ in 0..MAX_SETTLING_SECONDS {
            self.pass(script, SECOND)?;
            if self.workload.is_idle() && self.is_settled() && self.hosts.iter().all(|host| host.process.is_some()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Changes the ring while some hosts are absent. Only one host may be removed, so the witnesses get no majority.
    fn reshape_without(&mut self, script: &mut Script, absent: &[usize], removable: usize) -> CheckResult {
        absent.iter().for_each(|host| self.power_off(*host));
        script.pauses_clients = false;
        self.pass(script, 3 * SECOND)?;
        let removed = self.hosts[removable].node_id();
        for _ in 0..=script.random.below(3) {
            let group = *script.random.pick(&self.groups());
            match script.random.below(5) {
                0 => self.split_at_any_key(script, group)?,
                1 => self.change_members(group, Vec::new(), Vec::from_iter(removed))?,
                kind => self.request_transfer(kind > 2)?,
            }
            self.pass(script, 3 * SECOND)?;
        }
        Ok(())
    }

    /// Returns true if the host has applied a change of ranges or members that `other` has not decided.
    fn is_ahead_of(&self, host: usize, other: &Self) -> bool {
        let Some(process) = &self.hosts[host].process else { return false };
        let shape = |state: &GroupState| (state.range_version, state.configuration.version);
        process.node.groups().filter_map(|group| process.applier.machine(group)).any(|machine| {
            let state = machine.state();
            let is_durable = self.hosts[host].disk.log.replicas.contains_key(&state.group);
            is_durable && other.observer.newest(state.group).is_none_or(|known| shape(known) < shape(state))
        })
    }
}
