//! The liveness checks and scenarios of watches, which follow the fault phase.

use crate::invariants::{CheckResult, require};
use crate::plan::SECOND;
use crate::txn::delayed_calls::put;
use crate::txn::generator::Job;
use crate::workload::key_of;
use crate::world::World;
use scatter_core::ops::admin::{AdminOperation, Side};
use scatter_core::ring::Key;
use scatter_core::scan::Scan;
use scatter_core::time::nanos;
use scatter_core::txn::Action;
use scatter_core::watch::MIN_RETENTION;

impl World {
    /// Lets all readers catch up, and ends them.
    pub(in crate::txn) fn finish_watches(&mut self) -> CheckResult {
        self.await_mirrors()?;
        while let Some(user) = self.txn.watches.users.pop() {
            self.disconnect(user);
        }
        Ok(())
    }

    /// I95: a leader change, a split, a repartition, a merge and a rolling restart reset neither a connected nor an
    /// absent reader.
    pub(crate) fn watch_steadily(&mut self) -> CheckResult {
        // A restarted replica records all changes at first, even without a subscription.
        self.idle_for((self.txn.watches.history_lost_at + nanos(MIN_RETENTION) + 6 * SECOND).saturating_sub(self.now))?;
        let Some([first, second]) = self.neighbouring_keys(true)? else { return Ok(()) };
        let Some(group) = self.server_of(&first.position()) else { return Ok(()) };
        let write = Job::unconditional([put(&first), put(&second)]);
        let transfer = |boundary| AdminOperation::Transfer { from: Side::Successor, boundary };
        let split = AdminOperation::Split { at: first.position() };
        for operation in [None, Some(split), Some(transfer(Some(second.position()))), Some(transfer(None))] {
            self.expect_no_reset(&Scan::all(), |world| {
                world.run_job(write.clone())?;
                match (operation, world.expendable_follower(group)) {
                    (Some(operation), _) => world.request_operation(group, operation)?,
                    (None, Some(follower)) => world.transfer_leader(group, follower)?,
                    (None, None) => {}
                }
                world.await_settled()?;
                world.run_job(write.clone())
            })?;
        }
        self.expect_no_reset(&Scan::all(), |world| world.restart_in_turn(&write))
    }

    /// Restarts each host as soon as the previous one has its history again, unless a group has only one voter.
    fn restart_in_turn(&mut self, write: &Job) -> CheckResult {
        for host in 0..self.hosts.len() {
            let has_peers = |group| self.observer.configuration(group).is_some_and(|it| it.voters().count() > 1);
            if self.hosts[host].process.is_none() || !self.groups().into_iter().all(has_peers) {
                continue;
            }
            let lost_at = self.txn.watches.history_lost_at;
            self.run_job(write.clone())?;
            self.crash(host);
            self.start(host)?;
            let started_at = self.now;
            self.await_settled()?;
            self.expect_soon(95, "a restarted host does not get its history", |world| world.has_watch_history(host))?;
            self.txn.counts.count("watched restarts", 1);
            // This restart excuses no reset, but a snapshot does. Unlike a clean stop, the crash can make a leader
            // truncate entries that its followers have not learned.
            if self.txn.watches.history_lost_at <= started_at {
                self.txn.watches.history_lost_at = lost_at;
            }
        }
        Ok(())
    }

    /// I95: the reader of a quiet key resumes after a busy key of the same group has overflowed the history.
    /// I92: the reader of a busy key misses nothing, although another group has merged the shortened history.
    pub(crate) fn watch_quiet_range(&mut self) -> CheckResult {
        if let Some([quiet, busy]) = self.neighbouring_keys(true)? {
            self.watch(Scan::key(&busy))?;
            self.expect_no_reset(&Scan::key(&quiet), |world| world.overflow_history(&busy))?;
        }
        let Some([other, busy]) = self.neighbouring_keys(false)? else { return Ok(()) };
        let Some(target) = self.server_of(&other.position()) else { return Ok(()) };
        let reader = self.watch(Scan::key(&busy))?;
        self.await_mirrors()?;
        self.disconnect(reader);
        self.overflow_history(&busy)?;
        self.request_transfer_from(target, Side::Successor, true)?;
        self.await_settled()?;
        self.finish_watches()
    }

    /// I96: mirrors equal the stored data after an unsafe recovery has lost changes that they had received.
    pub(crate) fn watch_recovery(&mut self) -> CheckResult {
        for scan in self.draw_keys(3, 3).iter().map(Scan::key).chain([Scan::all(), Scan::all()]) {
            self.watch(scan)?;
        }
        self.recover_during_transactions()?;
        self.finish_watches()
    }

    /// Keeps every other reader away from a recovery that loses entries, so that it returns after new writes.
    pub(in crate::txn) fn disconnect_during_recovery(&mut self) {
        if self.txn.oracle.is_suspended && self.awaits_recovery() {
            self.txn.watches.users.clone().into_iter().step_by(2).for_each(|user| self.disconnect(user));
        }
    }

    fn overflow_history(&mut self, key: &Key) -> CheckResult {
        let value = vec![b'x'; self.plan.coordination.map_or(0, |plan| plan.watch_limits.history_bytes / 4)].into();
        let write = Job::unconditional([(key.clone(), Action::Put { value, ttl_ms: None })]);
        (0..6).try_for_each(|_| self.run_job(write.clone()))
    }

    /// Runs `action` while one reader of `scan` is connected and another is not.
    fn expect_no_reset(&mut self, scan: &Scan, action: impl FnOnce(&mut Self) -> CheckResult) -> CheckResult {
        let (since, readers) = (self.now, [self.watch(scan.clone())?, self.watch(scan.clone())?]);
        self.await_mirrors()?;
        // A cursor advances only with an event. Reconnecting yields one after all members have subscribed.
        self.idle_for(SECOND)?;
        readers.into_iter().for_each(|reader| self.disconnect(reader));
        self.await_mirrors()?;
        let resets = |world: &Self| readers.map(|reader| world.txn.watches.readers[reader].mirror.resets);
        let before = resets(self);
        self.disconnect(readers[0]);
        action(self)?;
        self.finish_watches()?;
        let is_excused = self.txn.watches.history_lost_at >= since;
        require(95, is_excused || resets(self) == before, || format!("one of the readers {readers:?} is reset"))
    }

    /// Resumes all readers. I96: each becomes live, and its mirror reaches the stored data.
    fn await_mirrors(&mut self) -> CheckResult {
        let users = self.txn.watches.users.clone();
        users.iter().try_for_each(|user| self.resume(*user))?;
        let keys: Vec<Key> = self.workload.all_keys().map(key_of).chain(self.txn.keys.clone()).collect();
        users.into_iter().try_for_each(|user| {
            self.expect_soon(96, &format!("Reader({user}) does not reach the stored data"), |world| {
                let reader = &world.txn.watches.readers[user];
                let agrees = |key: &Key| {
                    let group = world.server_of(&key.position())?;
                    let found = world.hosts[world.leader_of(group)?].process.as_ref()?.applier.read(group, key).ok()?;
                    Some(reader.agrees(&world.txn.oracle, key, found.map(|found| found.version)))
                };
                let mut watched = keys.iter().filter(|key| reader.mirror.spec.scan().contains(key));
                reader.is_live && watched.all(|key| agrees(key) == Some(true))
            })
        })
    }
}
