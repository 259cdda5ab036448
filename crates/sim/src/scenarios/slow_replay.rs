//! A scenario in which a restarted member starts to receive coalesced heartbeats (a heartbeat set) before the leader
//! learns that the member is replaying its log.

use crate::invariants::{CheckResult, require};
use crate::plan::SECOND;
use crate::world::World;

/// The number of attempts to set up the scenario. One attempt may not be enough: a crash does not always lose the write
/// from the store, and a leader forms heartbeat sets only periodically.
const TRIES: usize = 4;

impl World {
    /// I23: a member that is replaying its log must not overstate its freshness. If the member claims to be up to date
    /// as of some time, it must have applied every write that completed before that time.
    pub(super) fn replay_slowly(&mut self) -> CheckResult {
        let Some((parent, keys)) = self.group_with_unused_keys::<TRIES>()? else { return Ok(()) };
        let Some(group) = self.split_at(parent, &keys[0])? else { return Ok(()) };
        for key in &keys {
            let is_written = self.put(key, 1, None)?;
            let Some(host) = self.followers_of(group).pop().filter(|_| is_written) else { break };
            let written_at = self.now;
            self.idle_for(SECOND / 4)?;
            self.crash(host);
            self.start(host)?;
            let until = self.now + SECOND;
            self.nemesis.drop_acks_from = Some((host, until));
            if let Some(process) = &mut self.hosts[host].process {
                process.work_stalled_until = until;
            }
            let overclaims = self.idle_until(SECOND * 3 / 2, |world| {
                let target = &world.hosts[host];
                let Some(process) = &target.process else { return false };
                let fresh = process.node.read_gate(group).and_then(|gate| gate.fresh());
                let claims_fresh = fresh.is_some_and(|fresh| target.clock.showed(fresh) > written_at);
                claims_fresh
                    && process.applier.machine(group).is_some()
                    && matches!(process.applier.read(group, key), Ok(None))
            })?;
            require(23, !overclaims, || format!("host {host} lacks {key:?} but claims to be fresher"))?;
        }
        Ok(())
    }
}
