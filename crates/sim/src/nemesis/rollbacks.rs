//! The script of the `rollbacks` profile: any number of voters restart from volume snapshots, and all hosts then return
//! and meet in a random order.
//!
//! Each host leaves the group's history at a moment of its own. A host that will be rolled back does so by having its
//! snapshot taken, and works on. Any other host is powered off, partitioned or paused. Some runs roll back no disk, and
//! restart all hosts instead. Others follow the script in [`reshaping`].

mod cursors;
mod reshaping;

use crate::disk::{Disk, DiskCopy};
use crate::history::{End, Operation, Response, Time};
use crate::invariants::{CheckResult, InvariantViolation, require};
use crate::network::Cut;
use crate::plan::{MILLISECOND, SECOND};
use crate::random::Random;
use crate::run::{check_history, describe};
use crate::workload::key_of;
use crate::world::World;
use cursors::Cursor;
use scatter_core::lineage::{Hold, Lineage, Standing};
use scatter_core::ops::admin::{AdminOperation, Side};
use scatter_core::types::{GroupId, Version};
use std::collections::{BTreeMap, BTreeSet};

const SALT: u64 = 0x2011_bac5;

/// The interval at which the script checks its invariants and extends pauses.
const STEP: Time = 25 * MILLISECOND;

/// The number of moments at which hosts can leave the history.
const MOMENTS: usize = 6;

/// The time that a rollback takes. It exceeds the quorum timeout and the difference between any two wall clocks.
const DOWNTIME: Time = 4 * SECOND;

/// The time within which connected hosts elect a leader, and notice that they have diverged.
const SETTLING_TIME: Time = 6 * SECOND;

/// The way in which a host leaves the history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Exit {
    SnapshotWhileRunning,
    SnapshotWhileStopped,
    PowerOff,
    Partition,
    Pause,
}

/// The state of the script.
struct Script {
    random: Random,
    snapshots: BTreeMap<usize, DiskCopy>,
    paused: BTreeSet<usize>,
    /// The pairs of hosts that cannot reach each other, with the lower index first.
    cut: BTreeSet<(usize, usize)>,
    pauses_clients: bool,
    /// The time at which the last host left the history, once the hosts return.
    stopped_at: Option<Time>,
    cursors: Vec<Cursor>,
}

impl Script {
    fn new(seed: u64) -> Self {
        Self {
            random: Random::new(seed ^ SALT),
            snapshots: BTreeMap::new(),
            paused: BTreeSet::new(),
            cut: BTreeSet::new(),
            pauses_clients: false,
            stopped_at: None,
            cursors: Vec::new(),
        }
    }
}

impl World {
    /// Runs the profile's script. Returns the number of client operations that precede the rollback. `begin` starts a
    /// new world in the way that this one was started.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub(crate) fn run_rollbacks(&mut self, begin: fn(&mut Self) -> CheckResult) -> Result<usize, InvariantViolation> {
        let script = &mut Script::new(self.plan.seed);
        self.begin_script(script)?;
        if self.hosts.len() >= 3 && Random::new(self.plan.seed ^ !SALT).permille(300) {
            return self.lose_reshaping(script, begin).map(|()| 0);
        }
        let exits = draw_exits(&mut script.random, self.hosts.len());
        for moment in 0..MOMENTS {
            for (host, (_, exit)) in exits.iter().enumerate().filter(|(_, (at, _))| *at == moment) {
                self.leave_history(script, host, *exit)?;
            }
            self.make_history(script, moment)?;
        }
        script.pauses_clients = true;
        while !self.workload.is_idle() {
            self.pass(script, STEP)?;
        }
        check_history(self)?;
        let operations = self.workload.history.len();
        self.restore_snapshots(script, &exits)?;

        // The hosts that left first are the most likely to begin a new history.
        let mut order = Vec::from_iter(0..self.hosts.len());
        script.random.shuffle(&mut order);
        if script.random.permille(700) {
            order.sort_by_key(|host| exits[*host].0);
        }
        self.return_in_order(script, &order)?;
        self.resolve_holds(script)?;
        Ok(operations)
    }

    fn begin_script(&mut self, script: &mut Script) -> CheckResult {
        self.observer.expect_rollback();
        // A rollback also loses the records of idempotency keys.
        self.workload.end_idempotent_writes();
        self.nemesis.has_slow_probes = script.random.permille(500);
        self.pass(script, 3 * SECOND)
    }

    fn leave_history(&mut self, script: &mut Script, host: usize, exit: Exit) -> CheckResult {
        self.note([61, host as u64, exit as u64], || format!("host {host} leaves the history: {exit:?}"));
        match exit {
            Exit::SnapshotWhileRunning => drop(script.snapshots.insert(host, self.hosts[host].disk.copy())),
            Exit::SnapshotWhileStopped => {
                self.crash(host);
                script.snapshots.insert(host, self.hosts[host].disk.copy());
                self.start(host)?;
            }
            Exit::PowerOff => self.power_off(host),
            Exit::Partition => self.cut_off(script, host),
            Exit::Pause => drop(script.paused.insert(host)),
        }
        Ok(())
    }

    /// Lets the clients write until the next moment, possibly with elections or a split.
    fn make_history(&mut self, script: &mut Script, moment: usize) -> CheckResult {
        for group in self.groups() {
            if moment == MOMENTS / 2 && script.random.permille(400) {
                self.split_at_any_key(script, group)?;
            } else if script.random.permille(400) {
                self.transfer_leader(group, script.random.index(self.hosts.len()))?;
            }
        }
        let span = script.random.spread(10 * MILLISECOND, 3 * SECOND);
        self.pass(script, span)?;
        script.cursors.extend(self.current_cursors(false));
        Ok(())
    }

    fn split_at_any_key(&mut self, script: &mut Script, group: GroupId) -> CheckResult {
        let positions = self.workload.all_keys().map(|key| key_of(key).position());
        let inside = Vec::from_iter(positions.filter(|at| self.server_of(at) == Some(group)));
        if inside.is_empty() {
            return Ok(());
        }
        self.request_operation(group, AdminOperation::Split { at: script.random.pick(&inside).clone() })
    }

    /// Lets the remaining hosts leave, and restores the snapshots.
    fn restore_snapshots(&mut self, script: &mut Script, exits: &[(usize, Exit)]) -> CheckResult {
        let is_clean = script.snapshots.is_empty();
        script.cursors.extend(self.current_cursors(is_clean));
        for (host, (moment, exit)) in exits.iter().enumerate() {
            if script.snapshots.contains_key(&host) {
                self.power_off(host);
            } else if *moment == MOMENTS {
                self.leave_history(script, host, *exit)?;
            }
            self.cut_off(script, host);
        }
        self.pass(script, DOWNTIME)?;
        script.stopped_at = Some(self.now);
        for (host, snapshot) in &script.snapshots {
            self.note([61, *host as u64, 9], || format!("host {host} is rolled back"));
            snapshot.node().into_iter().for_each(|record| self.read_messages.forget_requests(record.node));
            (self.hosts[*host].disk, self.hosts[*host].replay) = (Disk::restore(snapshot), Default::default());
        }
        if !is_clean {
            self.observer.on_rollback();
            if script.random.permille(500) {
                self.hosts.iter_mut().for_each(|host| host.disk.lineage = Lineage::default());
            }
        }
        script.pauses_clients = false;
        Ok(())
    }

    /// Brings the hosts back one by one, and connects each to the earlier ones, again one by one.
    fn return_in_order(&mut self, script: &mut Script, order: &[usize]) -> CheckResult {
        for (index, host) in order.iter().copied().enumerate() {
            self.note([61, host as u64, 10], || format!("host {host} returns"));
            script.paused.remove(&host);
            self.power_on(host)?;
            let mut earlier = order[..index].to_vec();
            script.random.shuffle(&mut earlier);
            for other in earlier {
                script.cut.remove(&(host.min(other), host.max(other)));
                self.network.restore(host, other, Cut::Drop);
                self.network.restore(other, host, Cut::Drop);
                let span = if script.random.permille(500) { 0 } else { script.random.below(2 * SECOND) };
                self.pass(script, span)?;
            }
            if index == order.len() / 2 && script.random.permille(800) {
                self.pass(script, SETTLING_TIME)?;
            }
        }
        self.pass(script, SETTLING_TIME)
    }

    /// Acts as the manual tells operators to, and moves the ranges under the cursors.
    ///
    /// # Errors
    /// I147: a diverged replica's node is not held.
    fn resolve_holds(&mut self, script: &mut Script) -> CheckResult {
        let hosts = 0..self.hosts.len();
        // A rolled-back node does not resume while a witness runs the process that saw its later state, nor by itself
        // if it has lost a structural vote.
        if hosts.clone().any(|host| self.hold_of(host).is_some_and(|hold| !hold.is_final())) {
            for host in hosts.clone() {
                let has_lost_vote = matches!(self.hold_of(host), Some(Hold::LostVote { .. }));
                if has_lost_vote || !script.snapshots.contains_key(&host) {
                    self.crash(host);
                    if has_lost_vote {
                        self.txn.counts.count("revived nodes", 1);
                        self.hosts[host].disk.lineage.revive();
                    }
                    self.start(host)?;
                }
            }
            self.pass(script, SETTLING_TIME)?;
        }
        for host in hosts {
            let diverged = self.groups().into_iter().find(|group| self.observer.has_diverged(host, *group));
            require(147, diverged.is_none() || !self.is_active(host), || {
                format!("host {host} has diverged in {diverged:?}, but is not held\n{}", describe(self))
            })?;
            if self.is_held_for_good(host) {
                self.txn.counts.count("held witnesses", 1);
                self.wipe(host);
                self.start(host)?;
            }
        }
        crate::run::progress(self)?;
        self.txn.counts.count("forks", usize::from(self.observer.has_forked()));
        for merges in [false, true] {
            let group = *script.random.pick(&self.groups());
            if merges {
                self.request_operation(group, AdminOperation::Transfer { from: Side::Successor, boundary: None })?;
            } else {
                self.split_at_any_key(script, group)?;
            }
            self.pass(script, 2 * SECOND)?;
        }
        self.pass(script, SECOND)
    }

    fn cut_off(&mut self, script: &mut Script, host: usize) {
        for other in (0..self.hosts.len()).filter(|other| *other != host) {
            if script.cut.insert((host.min(other), host.max(other))) {
                self.network.cut(host, other, Cut::Drop);
                self.network.cut(other, host, Cut::Drop);
            }
        }
    }

    /// Runs for `span`, and checks the profile's invariants meanwhile.
    fn pass(&mut self, script: &mut Script, span: Time) -> CheckResult {
        let end = self.now + span;
        while self.now < end {
            let next = end.min(self.now + STEP);
            script.paused.iter().for_each(|host| self.hosts[*host].paused_until = next + 1);
            if script.pauses_clients {
                self.workload.paused_until = next + 1;
            }
            self.run_until(next)?;
            if let Some(stopped_at) = script.stopped_at {
                (0..self.hosts.len()).try_for_each(|host| self.check_branch(host, stopped_at))?;
                self.resume_cursors(&mut script.cursors, stopped_at)?;
            }
        }
        Ok(())
    }

    /// I147: a diverged replica never counts as up to date. I148: a node with writes of the new history is not held for
    /// good, unless it is a witness in another group.
    fn check_branch(&self, host: usize, stopped_at: Time) -> CheckResult {
        let groups = || self.hosts[host].process.iter().flat_map(|process| process.node.groups());
        // A witness can follow the new history in one group before another group shows that it has diverged.
        let is_spared = !self.is_held_for_good(host) || groups().any(|group| self.observer.has_diverged(host, group));
        for group in groups() {
            require(147, !self.observer.has_diverged(host, group) || !self.is_fresh(host, group, stopped_at), || {
                format!("host {host} serves the lost history of group {group}")
            })?;
            require(148, is_spared || !self.observer.has_new_write(host, group), || {
                format!("host {host} has new writes of group {group}, but is held: {:?}", self.hold_of(host))
            })?;
        }
        Ok(())
    }

    /// Returns true if a replica claims to have every write that was acknowledged until some time after `since`.
    fn is_fresh(&self, host: usize, group: GroupId, since: Time) -> bool {
        let fresh = self.hosts[host].process.as_ref().and_then(|process| process.read_gates.get(&group)?.fresh());
        fresh.is_some_and(|fresh| self.hosts[host].clock.freshness_time(fresh) > since)
    }

    fn hold_of(&self, host: usize) -> Option<Hold> {
        match self.hosts[host].process.as_ref()?.node.standing() {
            Standing::Held { hold } => Some(hold),
            Standing::Starting | Standing::Active => None,
        }
    }

    fn is_held_for_good(&self, host: usize) -> bool {
        self.hold_of(host).is_some_and(Hold::is_final)
    }

    /// Prepares the history for the linearizability check, if a group has forked. Of the first `operations`, which were
    /// checked before the rollback, only the writes that the new history may contain remain.
    pub(crate) fn discard_lost_operations(&mut self, operations: usize) {
        if !self.observer.has_forked() {
            return;
        }
        // An entry that the lost history had replaced can give a write another outcome in the new one.
        for record in self.observer.repeated_writes().filter_map(|write| self.workload.records.get(write)) {
            self.workload.history[*record].end = End::Unknown;
        }
        let lost = BTreeSet::from_iter(self.observer.lost_writes());
        let is_lost = |key, version| lost.contains(&(key_of(key), Version(version)));
        let survives = |operation: &Operation| {
            let version = match &operation.end {
                End::Answered(_, Response::Written { version, .. } | Response::Deleted { version }) => Some(version),
                End::Answered(_, Response::BatchWritten { versions }) => versions.first(),
                End::Answered(_, Response::Value { .. } | Response::Absent | Response::ConditionFailed { .. }) => None,
                End::Unknown | End::NotApplied => return true,
            };
            version.is_some_and(|version| !operation.request.keys().into_iter().any(|key| is_lost(key, *version)))
        };
        self.workload.history.extract_if(..operations, |operation| !survives(operation)).for_each(drop);
        self.workload.stale.retain(|(key, version, _)| !is_lost(*key, *version));
        self.applied_puts.retain(|(key, version, _)| !is_lost(*key, *version));
    }
}

/// Draws the moment and the way in which each host leaves the history. The moment `MOMENTS` is that of the rollback.
fn draw_exits(random: &mut Random, hosts: usize) -> Vec<(usize, Exit)> {
    let disks = *random.pick(&[0, 1, 1, 1, hosts / 2 + 1, hosts / 2 + 1, hosts, hosts]);
    if disks == 0 {
        return vec![(MOMENTS, Exit::PowerOff); hosts];
    }
    let common = random.permille(500).then(|| random.index(MOMENTS - 1));
    let draw = |index: usize| {
        let early = common.unwrap_or_else(|| random.index(MOMENTS));
        if index < disks {
            return (early, *random.pick(&[Exit::SnapshotWhileRunning, Exit::SnapshotWhileStopped]));
        }
        // A new history needs a majority that lacks some writes, and the lost one needs a majority that stays.
        let moment = if index <= hosts / 2 { early } else { MOMENTS - random.index(2) };
        (moment, *random.pick(&[Exit::PowerOff, Exit::PowerOff, Exit::Partition, Exit::Pause]))
    };
    let mut exits = Vec::from_iter((0..hosts).map(draw));
    random.shuffle(&mut exits);
    exits
}
