//! Several wait for one lock while its group changes hands, and one of them goes.

use super::LEADERLESS;
use super::trio::Trio;
use crate::invariants::{Checked, require};
use crate::plan::SECOND;
use crate::run::describe;
use crate::world::World;
use scatter_core::command::{Condition, Operation};
use scatter_core::ring::Key;

/// How many wait.
const LOCKERS: usize = 4;

impl World {
    /// I20: every scan and every long poll that is under way comes to its end.
    pub(super) fn finish_visits(&mut self) -> Checked {
        let before = self.visitors.done();
        let is_done = |world: &Self| world.visitors.done().iter().zip(&before).all(|(now, before)| now > before);
        let is_done = self.quietly_until(2 * LEADERLESS, is_done)?;
        require(20, is_done, || format!("a scan or a poll does not end: {:?}", self.visitors))
    }

    /// I69: writers that wait outlast their leader, and have the lock in the order in which they came, soon after it is free; one that has
    /// gone never has it.
    pub(super) fn queue_for_a_lock(&mut self, trio: &Trio) -> Checked {
        let key = &trio.keys[0];
        let mut lockers = Vec::new();
        for _ in 0..LOCKERS {
            lockers.push(self.add_locker(key));
            self.quietly_for(2 * SECOND)?;
        }
        self.send_away(trio.hosts[0]);
        let is_led = self.quietly_until(LEADERLESS, |world| world.is_there(key).is_some())?;
        // Each notices within one ask that its leader is gone.
        self.quietly_for(9 * SECOND)?;
        let gone = lockers.remove(self.random.index(LOCKERS));
        self.abandon(gone);
        for locker in lockers.into_iter().filter(|_| is_led) {
            let before = self.holder(key);
            self.propose(key, None, Operation::Delete { key: key.clone(), condition: Condition::Always })?;
            self.quietly_until(3 * SECOND, |world| world.holder(key).is_some() && world.holder(key) != before)?;
            let holder = self.holder(key);
            require(69, holder == Some(locker), || {
                format!("visitor {holder:?} has the lock, not {locker}; {gone} has gone\n{}", describe(self))
            })?;
            self.quietly_for(SECOND)?;
        }
        Ok(())
    }

    /// The number that the lock holds.
    fn holder(&self, key: &Key) -> Option<usize> {
        let group = self.server_of(&key.position())?;
        let process = self.hosts[self.leader_of(group)?].process.as_ref()?;
        process.stage.read(group, key).ok()??.value.first().map(|number| usize::from(*number))
    }
}
