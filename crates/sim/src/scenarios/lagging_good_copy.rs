//! Scenarios in which the only good copy of a group needs the log of a quarantined voter.

use super::setup::STEP_TIMEOUT;
use super::trio::Trio;
use crate::invariants::{CheckResult, InvariantViolation};
use crate::plan::SECOND;
use crate::world::World;
use scatter_core::store::Store;
use scatter_core::types::Slot;

impl World {
    /// I122: a quarantined voter keeps its log when its store is flushed, so the good copy catches up.
    pub(super) fn flush_after_quarantine(&mut self, trio: &Trio) -> CheckResult {
        if self.leave_good_copy_behind(trio)? && self.quarantine_majority(trio)? {
            self.nemesis.unflushed = None;
            self.idle_for(self.flush_bound())?;
        }
        self.return_good_copy(trio)
    }

    /// The voter crashes with its store ahead of its log, and must truncate the log. I122 excuses the loss.
    pub(super) fn crash_after_quarantine(&mut self, trio: &Trio) -> CheckResult {
        let keeper = trio.hosts[1];
        if self.leave_good_copy_behind(trio)? {
            // The voter acknowledges an entry, but never persists that the entry is decided.
            let last = self.last_logged(trio);
            self.propose_put(&trio.keys[0], 1, None)?;
            self.await_exactly(|world| world.last_logged(trio) > last)?;
            self.hosts[keeper].disk_hangs_until = self.now + 2 * STEP_TIMEOUT;
            self.idle_for(SECOND)?;
            if self.quarantine_majority(trio)? {
                let disk = &mut self.hosts[keeper].disk;
                disk.store.flush().expect("no store fails after the faults");
                disk.syncing.clear();
            }
            self.crash(keeper);
            self.start(keeper)?;
        }
        self.return_good_copy(trio)
    }

    /// Stops the third voter, and lets the leader truncate entries that this voter lacks. The second voter keeps
    /// them, because its store is not flushed. Returns false if the setup fails.
    fn leave_good_copy_behind(&mut self, trio: &Trio) -> Result<bool, InvariantViolation> {
        let [leader, keeper, good] = trio.hosts;
        if self.groups().len() > 1 {
            return Ok(false);
        }
        self.nemesis.unflushed = Some(keeper);
        self.idle_for(self.flush_bound())?;
        self.power_off(good);
        let decided = self.observer.last_decided(trio.group);
        for key in &trio.keys {
            self.propose_put(key, 1, None)?;
            self.idle_for(SECOND / 5)?;
        }
        self.idle_until(self.flush_bound(), |world| {
            world.hosts[leader].disk.log.replicas.get(&trio.group).is_some_and(|log| log.truncated > decided)
        })
    }

    /// Damages the two running voters. Returns true once both are quarantined.
    fn quarantine_majority(&mut self, trio: &Trio) -> Result<bool, InvariantViolation> {
        trio.hosts[..2].iter().for_each(|host| self.damage_records(*host));
        self.await_step(|world| {
            let mut processes = trio.hosts[..2].iter().map(|host| world.hosts[*host].process.as_ref());
            processes.all(|process| process.is_some_and(|process| process.applier.is_quarantined(trio.group)))
        })
    }

    fn return_good_copy(&mut self, trio: &Trio) -> CheckResult {
        self.nemesis.unflushed = None;
        self.power_on(trio.hosts[2])?;
        self.check_rebuilds()
    }

    /// Returns the last slot in the durable log of the second voter.
    fn last_logged(&self, trio: &Trio) -> Option<Slot> {
        self.hosts[trio.hosts[1]].disk.log.replicas.get(&trio.group)?.entries.keys().last().copied()
    }
}
