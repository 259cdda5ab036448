//! The start of the transaction clients, and the liveness checks and scenarios that follow the fault phase.

use super::calls::{MAX_LATENESS, Sender};
use super::clients::{Client, RIVAL_TIMEOUT, Script};
use super::generator::Job;
use crate::history::Time;
use crate::invariants::{CheckResult, InvariantViolation, require};
use crate::plan::{MILLISECOND, SECOND};
use crate::run::describe;
use crate::world::World;
use scatter_core::command::{Condition, Operation};
use scatter_core::entry::DiskSpace;
use scatter_core::ring::Key;
use scatter_core::txn::Action;
use scatter_core::types::GroupId;

/// The time within which each liveness check must succeed. It covers the longest intent timeout twice.
pub(super) const TIMEOUT: Time = 45 * SECOND;

/// The timeout that a user's request has by default.
const DEFAULT_TIMEOUT: Time = 5 * SECOND;

/// How long random operations continue after the fault phase. Pending upgrades complete during this time.
pub(super) const OVERTIME: Time = 3 * SECOND;

/// The number of clients that compete in a liveness check.
pub(super) const RIVALS: usize = 6;

impl World {
    pub(crate) fn start_txn_clients(&mut self) {
        for _ in 0..self.plan.txn.clients {
            self.add_txn_client(Script::Random(self.plan.duration + OVERTIME));
        }
    }

    /// I83: every client completes transactions while other clients keep locking the same keys.
    pub(crate) fn check_txn_progress(&mut self) -> CheckResult {
        if !self.plan.has_transactions() {
            return Ok(());
        }
        self.run_until(self.plan.duration + MAX_LATENESS.max(OVERTIME))?;
        self.finish_transactions(None)?;
        // The other profiles check fairness, which takes much of a run's time.
        if self.plan.coordination.is_some() {
            return Ok(());
        }
        self.limit_apply_jitter();
        let first = self.txn.clients.len();
        let mut key_sets = Vec::new();
        for _ in 0..RIVALS {
            // Small limits reject large transactions, and reject competing transactions in no particular order.
            let is_limited = self.has_small_limits();
            let put = Action::Put { value: "1".into(), ttl_ms: None };
            let keys = self.draw_keys(2, if is_limited { 2 } else { 5 });
            let job = Job::unconditional(keys.iter().map(|key| (key.clone(), put.clone())));
            key_sets.push(Vec::from_iter(keys));
            self.add_txn_client(if is_limited { Script::Once(job) } else { Script::Repeat(job, 0) });
        }
        let wanted = if self.has_small_limits() { 1 } else { 3 };
        let is_fair = |world: &Self| world.txn.clients[first..].iter().all(|client| client.successes >= wanted);
        let is_fair = self.idle_until(Time::from(wanted) * RIVAL_TIMEOUT, is_fair)?;
        require(83, is_fair, || format!("a client starves\n{}", describe(self)))?;
        if !self.has_small_limits() {
            self.compete_with_default_timeout(first, &key_sets)?;
        }
        self.finish_transactions(None)
    }

    /// I83: each of the clients from `first` on completes six transactions in the time of eight timeouts.
    ///
    /// A client is exempt if the lock queues alone exceed the timeout: it has needed longer even with a long timeout,
    /// and no abort has ever cost it its place. A fair queue makes a client wait only for the turns of its rivals, so
    /// the clients that share its keys must together have needed at least half as long.
    fn compete_with_default_timeout(&mut self, first: usize, key_sets: &[Vec<Key>]) -> CheckResult {
        let latencies = Vec::from_iter(self.txn.clients[first..].iter().map(|client| client.max_latency));
        let was_slow = Vec::from_iter(latencies.iter().enumerate().map(|(own, latency)| {
            let competes =
                |other: &usize| *other != own && key_sets[*other].iter().any(|it| key_sets[own].contains(it));
            let turns: Time = (0..RIVALS).filter(competes).map(|other| latencies[other]).sum();
            *latency > DEFAULT_TIMEOUT && *latency <= 2 * turns
        }));
        self.txn.rival_timeout = DEFAULT_TIMEOUT;
        self.txn.clients[first..].iter_mut().for_each(|client| client.successes = 0);
        let is_fair = |world: &Self| world.txn.clients[first..].iter().all(|client| client.successes >= 6);
        self.idle_until(8 * DEFAULT_TIMEOUT, is_fair)?;
        self.txn.rival_timeout = RIVAL_TIMEOUT;
        let mut rivals = self.txn.clients[first..].iter().zip(was_slow);
        let is_fair = rivals.all(|(client, was_slow)| client.successes >= 6 || was_slow && client.aborts == 0);
        require(83, is_fair, || format!("a client with the default timeout starves\n{}", describe(self)))
    }

    /// I83: overlapping shared locks neither keep a key from expiring nor starve a writer.
    pub(crate) fn overlap_shared_locks(&mut self) -> CheckResult {
        let Some([shared, anchor]) = self.keys_of_two_groups()? else { return Ok(()) };
        let put = |ttl_ms| {
            Job::Write(Operation::Put { key: shared.clone(), value: "1".into(), ttl_ms, condition: Condition::Always })
        };
        for _ in 0..RIVALS {
            let job = self.shared_lock_job(&shared, &anchor);
            self.add_txn_client(Script::Repeat(job, 200 * MILLISECOND));
        }
        self.idle_for(SECOND)?;
        self.run_script(83, "shared locks starve a put", Script::Once(put(Some(500))))?;
        self.expect_soon(83, "shared locks keep a key alive", |world| !world.txn.oracle.rows().contains_key(&shared))?;
        let job = Job::unconditional([(shared, Action::Delete), (anchor, Action::Delete)]);
        self.run_script(83, "shared locks starve a transaction", Script::Once(job))?;
        self.finish_transactions(None)
    }

    /// I82: while all disks are low on space, an abandoned transaction is aborted and a deleting transaction succeeds.
    pub(crate) fn abandon_on_full_disks(&mut self) -> CheckResult {
        let Some(keys) = self.keys_of_two_groups()? else { return Ok(()) };
        let job = Job::unconditional(keys.map(|key| (key, Action::Delete)));
        self.run_script(83, "a transaction cannot lock its keys", Script::Abandon(job.clone()))?;
        (0..self.hosts.len()).try_for_each(|host| self.set_disk_space(host, DiskSpace::Removals))?;
        self.run_script(82, "full disks block a transaction that only deletes", Script::Once(job))?;
        self.finish_transactions(None)?;
        (0..self.hosts.len()).try_for_each(|host| self.set_disk_space(host, DiskSpace::Enough))
    }

    /// I83: transactions complete although their connections break while they wait for a lock.
    pub(crate) fn disconnect_lock_waiters(&mut self) -> CheckResult {
        if !self.plan.has_transactions() || self.txn.oracle.is_suspended {
            return Ok(());
        }
        let Some(keys) = self.keys_of_two_groups()? else { return Ok(()) };
        self.limit_apply_jitter();
        let job = Job::unconditional(keys.map(|key| (key, Action::Delete)));
        self.run_script(83, "a transaction cannot lock its keys", Script::Abandon(job.clone()))?;
        let clients = [(); 3].map(|()| self.add_txn_client(Script::Once(job.clone())));
        self.idle_for(SECOND / 2)?;
        for process in self.hosts.iter_mut().filter_map(|host| host.process.as_mut()) {
            self.txn.counts.count("abandoned lock waits", process.services.locks.waiting());
            process.txn.open.values_mut().for_each(|request| request.is_abandoned = true);
        }
        self.run_script(83, "abandoned requests block a lock queue", Script::Once(job))?;
        self.expect_soon(83, "a transaction does not survive a broken connection", |world| {
            clients.iter().all(|client| world.txn.clients[*client].successes > 0)
        })?;
        self.finish_transactions(None)
    }

    /// Starts clients that run until `until`. Unsafe recovery may leave their transactions partly applied.
    pub(crate) fn start_unchecked_txn_clients(&mut self, until: Time) {
        self.txn.oracle.is_suspended = true;
        for _ in 0..RIVALS {
            let keys = self.draw_keys(2, 4);
            self.add_txn_client(Script::Random(until));
            self.add_txn_client(Script::Abandon(Job::unconditional(keys.into_iter().map(|key| (key, Action::Delete)))));
        }
    }

    /// Stops the clients. I82: all intents, commit records and keys with a time-to-live then disappear, except on
    /// the `lagging` host.
    pub(crate) fn finish_transactions(&mut self, lagging: Option<usize>) -> CheckResult {
        self.stop_txn_clients();
        self.expect_soon(82, "transactions stay unfinished", |world| {
            let is_idle =
                world.txn.calls.values().all(|call| {
                    matches!(call.sender, Sender::Reader(_) | Sender::RangeClient(_) | Sender::RangeWatch(..))
                }) && world.txn.clients.iter().all(Client::is_idle);
            is_idle
                && world
                    .members()
                    .into_iter()
                    .all(|(host, group)| Some(host) == lagging || world.is_at_rest(host, group))
        })?;
        self.expect_soon(82, "a key never expires", |world| {
            let mut rows = world.txn.keys.iter().filter_map(|key| world.txn.oracle.rows().get(key));
            world.txn.oracle.is_suspended || rows.all(|row| row.ttl_ms.is_none())
        })
    }

    /// I81, I82: at the end of a run, every member stores the reference's data and no transaction records.
    pub(crate) fn check_final_transactions(&mut self) -> CheckResult {
        // An abandoned `Prepare` can be between its lock queue and the log while everything else is at rest.
        if self.plan.has_transactions() && !self.members().into_iter().all(|(host, it)| self.is_at_rest(host, it)) {
            self.finish_transactions(None)?;
            crate::run::converge(self)?;
        }
        for (host, group) in if self.plan.has_transactions() { self.members() } else { Vec::new() } {
            require(82, self.is_at_rest(host, group), || format!("host {host} keeps transactions of group {group}"))?;
            self.compare_with_reference(host, group)?;
        }
        Ok(())
    }

    /// Returns the host and group of every current member.
    pub(crate) fn members(&self) -> Vec<(usize, GroupId)> {
        let members_of = |group| {
            let members = self.observer.configuration(group).into_iter().flat_map(|it| &it.members);
            members.filter_map(move |member| Some((*self.directory.get(&member.node)?, group)))
        };
        self.groups().into_iter().flat_map(members_of).collect()
    }

    fn is_at_rest(&self, host: usize, group: GroupId) -> bool {
        self.hosts[host].process.as_ref().is_some_and(|process| {
            // The table leaves out the records of a sealed range.
            let machine = process.applier.machine(group);
            process.services.locks.waiting() == 0
                && machine.is_none_or(|it| it.transactions().is_empty() && it.state().sealed().is_none())
        })
    }

    /// Simulated nodes have no backpressure, so clients without think time would swamp a slow applier.
    pub(crate) fn limit_apply_jitter(&mut self) {
        self.plan.speed.apply_jitter = self.plan.speed.apply_jitter.min(MILLISECOND);
    }

    fn has_small_limits(&self) -> bool {
        self.plan.txn.max_intent_bytes.is_some() || self.has_few_lanes()
    }

    pub(super) fn has_few_lanes(&self) -> bool {
        self.plan.max_lanes < 100
    }

    /// Returns keys of two groups in ring order, unless the run has small limits.
    fn keys_of_two_groups(&mut self) -> Result<Option<[Key; 2]>, InvariantViolation> {
        if self.has_small_limits() { Ok(None) } else { self.neighbouring_keys(false) }
    }

    /// Waits for the ring to settle, and returns two consecutive keys of one group or of two groups.
    pub(super) fn neighbouring_keys(&mut self, share_group: bool) -> Result<Option<[Key; 2]>, InvariantViolation> {
        let is_ready = self.await_idle()?;
        let owner = |key: &Key| self.server_of(&key.position());
        let pair =
            self.txn.keys.windows(2).find(|pair| is_ready && (owner(&pair[0]) == owner(&pair[1])) == share_group);
        Ok(pair.map(|pair| [pair[0].clone(), pair[1].clone()]))
    }

    pub(super) fn run_script(&mut self, invariant: u32, problem: &str, script: Script) -> CheckResult {
        let client = self.add_txn_client(script);
        self.expect_soon(invariant, problem, |world| world.txn.clients[client].successes > 0)
    }

    pub(super) fn expect_soon(
        &mut self,
        invariant: u32,
        problem: &str,
        condition: impl Fn(&Self) -> bool,
    ) -> CheckResult {
        let holds = self.idle_until(TIMEOUT, condition)?;
        require(invariant, holds, || format!("{problem}\n{}", describe(self)))
    }
}
