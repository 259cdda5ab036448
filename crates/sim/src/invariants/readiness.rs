//! Checks that nodes become ready, using the real readiness rule.

use crate::history::Time;
use crate::host::Process;
use crate::invariants::{CheckResult, require};
use crate::plan::{MILLISECOND, SECOND};
use crate::run::describe;
use crate::world::World;
use scatter_core::policy::Settings;
use scatter_core::time::Now;
use scatter_core::{Effects, Input, readiness};

/// The time within which a node of an idle cluster must become ready.
const READY_WITHIN: Time = 30 * SECOND;

impl Process {
    /// Steps the core and records the decided slots that leaders announce, as the real driver does.
    pub(crate) fn step(&mut self, now: Now, input: Input, effects: &mut Effects) {
        let announced = match &input {
            Input::Message { from, message } => self.catching_up.decided_slot_in(message).zip(Some(*from)),
            _ => None,
        };
        self.node.step(now, input, effects);
        if let Some(((group, decided), from)) = announced
            && self.node.leadership(group).is_some_and(|(leader, _)| leader == Some(from))
        {
            self.catching_up.record_decided(group, decided, now.instant);
        }
    }
}

impl World {
    /// I78: in an idle cluster, every running node becomes ready.
    pub(crate) fn check_ready(&mut self, host: usize) -> CheckResult {
        let end = self.now + READY_WITHIN;
        while let Some(reason) = self.unready(host) {
            require(78, self.now < end, || format!("host {host} is not ready: {reason}\n{}", describe(self)))?;
            self.idle_for(250 * MILLISECOND)?;
        }
        Ok(())
    }

    fn unready(&mut self, host: usize) -> Option<String> {
        let now = self.hosts[host].clock.now(self.now);
        let process = self.hosts[host].process.as_mut()?;
        // The policies have stopped, so the node must not wait for a promotion.
        readiness::unready(&mut process.catching_up, &process.node.status(now), &Settings::default(), now.instant)
    }
}
