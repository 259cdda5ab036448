//! A scenario in which clients queue for a lock across a leader change, and one of them disconnects.

use super::PROGRESS_TIMEOUT;
use super::trio::Trio;
use crate::invariants::{CheckResult, require};
use crate::plan::SECOND;
use crate::run::describe;
use crate::world::World;
use scatter_core::command::{Condition, Operation};
use scatter_core::ring::Key;

/// The number of clients that wait for the lock.
const LOCKERS: usize = 4;

impl World {
    /// I20: all scans and long polls that are in progress eventually finish.
    pub(super) fn finish_scans(&mut self) -> CheckResult {
        let before = self.scan_clients.done();
        let is_done = |world: &Self| world.scan_clients.done().iter().zip(&before).all(|(now, before)| now > before);
        let is_done = self.idle_until(2 * PROGRESS_TIMEOUT, is_done)?;
        require(20, is_done, || format!("a scan or a poll does not end: {:?}", self.scan_clients))
    }

    /// I69: waiting writers survive a leader change and acquire the lock in arrival order, soon after its release. A
    /// disconnected client never acquires it.
    pub(super) fn queue_for_a_lock(&mut self, trio: &Trio) -> CheckResult {
        let key = &trio.keys[0];
        let mut lockers = Vec::new();
        for _ in 0..LOCKERS {
            lockers.push(self.add_locker(key));
            self.idle_for(2 * SECOND)?;
        }
        self.power_off(trio.hosts[0]);
        let is_led = self.idle_until(PROGRESS_TIMEOUT, |world| world.key_exists(key).is_some())?;
        // Each client notices the leader's failure within one poll timeout.
        self.idle_for(9 * SECOND)?;
        let gone = lockers.remove(self.random.index(LOCKERS));
        self.abandon(gone);
        for locker in lockers.into_iter().filter(|_| is_led) {
            let before = self.holder(key);
            self.propose(key, None, Operation::Delete { key: key.clone(), condition: Condition::Always })?;
            self.idle_until(3 * SECOND, |world| world.holder(key).is_some() && world.holder(key) != before)?;
            let holder = self.holder(key);
            require(69, holder == Some(locker), || {
                format!(
                    "client {holder:?} has the lock instead of {locker}; client {gone} disconnected\n{}",
                    describe(self)
                )
            })?;
            self.idle_for(SECOND)?;
        }
        Ok(())
    }

    /// Returns the index of the client that holds the lock.
    fn holder(&self, key: &Key) -> Option<usize> {
        let group = self.server_of(&key.position())?;
        let process = self.hosts[self.leader_of(group)?].process.as_ref()?;
        process.applier.read(group, key).ok()??.value.first().map(|number| usize::from(*number))
    }
}
