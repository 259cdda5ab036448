//! Long outages of single hosts. A powered-off host ignores scheduled restarts until it is powered on.

use super::Action;
use crate::invariants::CheckResult;
use crate::plan::SECOND;
use crate::world::{Event, World};

impl World {
    /// Powers a random host off for 3 to 30 s, unless another host is already off.
    pub(super) fn start_long_outage(&mut self) {
        let host = self.any_host();
        if self.nemesis.powered_off.is_empty() {
            self.power_off(host);
            let back = self.now + self.random_duration(3 * SECOND, 30 * SECOND);
            self.at(back, Event::Action(Action::PowerOn(vec![host])));
        }
    }

    /// Crashes a host and keeps it down.
    pub(crate) fn power_off(&mut self, host: usize) {
        self.nemesis.powered_off.insert(host);
        self.crash(host);
    }

    /// Starts a host that was powered off.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub(crate) fn power_on(&mut self, host: usize) -> CheckResult {
        self.nemesis.powered_off.remove(&host);
        self.start(host)
    }

    /// Returns true if the host is powered off.
    pub(crate) fn is_powered_off(&self, host: usize) -> bool {
        self.nemesis.powered_off.contains(&host)
    }
}
