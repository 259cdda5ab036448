//! Long outages of single hosts. A powered-off host ignores scheduled restarts until it is powered on.

use super::Undo;
use crate::invariants::Checked;
use crate::plan::SECOND;
use crate::world::{Event, World};

impl World {
    /// Powers a random host off for 3 to 30 s, unless another host is already off.
    pub(super) fn absence(&mut self) {
        let host = self.any_host();
        if self.nemesis.away.is_empty() {
            self.send_away(host);
            let back = self.now + self.span(3 * SECOND, 30 * SECOND);
            self.at(back, Event::Undo(Undo::BringBack(vec![host])));
        }
    }

    /// Crashes a host and keeps it down.
    pub(crate) fn send_away(&mut self, host: usize) {
        self.nemesis.away.insert(host);
        self.crash(host);
    }

    /// Starts a host that was powered off.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub(crate) fn bring_back(&mut self, host: usize) -> Checked {
        self.nemesis.away.remove(&host);
        self.start(host)
    }

    /// Returns true if the host is powered off.
    pub(crate) fn is_away(&self, host: usize) -> bool {
        self.nemesis.away.contains(&host)
    }
}
