//! A node speaks for several quiet groups, one of them changes hands, and every proposal to speak for the others is lost.

use crate::invariants::{Checked, require};
use crate::plan::SECOND;
use crate::run::progress;
use crate::world::World;
use scatter_core::config::Config;
use std::time::Duration;

/// Long enough for the slowest disks and ways, so that these depose nobody.
const LEASE: Duration = Duration::from_secs(1);

impl World {
    /// I56: the others keep their leader, though heartbeats are as rare as the settings allow.
    pub(super) fn lose_covers(&mut self) -> Checked {
        for host in 0..self.hosts.len() {
            self.hosts[host].config = Config {
                lease: LEASE,
                heartbeat: LEASE / 2,
                election_min: LEASE + LEASE / 20,
                election_max: LEASE + LEASE / 2,
                ..self.config(host)
            };
            self.crash(host);
            self.start(host)?;
        }
        progress(self)?;
        let Some((group, [first, second])) = self.probed_group()? else { return Ok(()) };
        let Some(quiet) = self.split_at(group, &first)? else { return Ok(()) };
        let Some(handed) = self.split_at(quiet, &second)? else { return Ok(()) };
        // A node looks for what it might cover every ten heartbeats.
        self.quietly_for(8 * SECOND)?;
        let (Some(leader), Some(next)) = (self.leader_of(quiet), self.followers_of(handed).pop()) else {
            return Ok(());
        };
        self.nemesis.uncovers = true;
        self.hand_over_to(handed, next)?;
        let is_deposed = self.quietly_until(4 * SECOND, |world| !world.leads(leader, quiet))?;
        self.nemesis.uncovers = false;
        require(56, !is_deposed, || format!("host {leader} has lost group {quiet} with a cover"))
    }
}
