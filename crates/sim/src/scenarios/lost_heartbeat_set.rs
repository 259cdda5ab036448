//! A scenario in which one group leaves a heartbeat set, and every proposal of a new set is lost. A heartbeat set
//! consists of the groups that share one heartbeat message between two nodes.

use crate::invariants::{CheckResult, require};
use crate::plan::SECOND;
use crate::run::progress;
use crate::world::World;
use scatter_core::config::Config;
use std::time::Duration;

/// A lease long enough that the slowest disks and networks cause no election.
const LEASE: Duration = Duration::from_secs(1);

impl World {
    /// I56: when one group leaves a set of groups that share heartbeat messages, the remaining groups keep their
    /// leader, even with the longest heartbeat interval that the settings allow.
    pub(super) fn lose_heartbeat_sets(&mut self) -> CheckResult {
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
        let Some((group, [first, second])) = self.group_with_unused_keys()? else { return Ok(()) };
        let Some(quiet) = self.split_at(group, &first)? else { return Ok(()) };
        let Some(handed) = self.split_at(quiet, &second)? else { return Ok(()) };
        // Wait until the nodes have put their idle groups into heartbeat sets. Each node tries to do so once every ten
        // heartbeats.
        self.idle_for(8 * SECOND)?;
        let (Some(leader), Some(next)) = (self.leader_of(quiet), self.followers_of(handed).pop()) else {
            return Ok(());
        };
        self.nemesis.drop_heartbeat_sets = true;
        self.transfer_leader(handed, next)?;
        let is_deposed = self.idle_until(4 * SECOND, |world| !world.leads(leader, quiet))?;
        self.nemesis.drop_heartbeat_sets = false;
        require(56, !is_deposed, || format!("host {leader} lost leadership of {quiet} when its heartbeat set ended"))
    }
}
