//! A scenario in which many replicas request a snapshot from one host at once.

use crate::history::Time;
use crate::invariants::{CheckResult, voters};
use crate::plan::SECOND;
use crate::world::World;
use scatter_core::types::{GroupId, Slot};

/// The number of workload keys, chosen so that snapshots have many chunks.
const KEYS: u32 = 60;

/// The number of slots that logs retain.
const RETAINED_SLOTS: u64 = 4;
const CHUNK_BYTES: usize = 64;

/// The time within which all snapshots must be installed.
const SERVED_WITHIN: Time = 45 * SECOND;

impl World {
    /// I20: every replica gets its snapshot despite continuous load. I51: the snapshots are served in request order.
    pub(super) fn serve_many_snapshots(&mut self) -> CheckResult {
        self.workload.grow_keys(KEYS);
        self.limit_apply_jitter();
        self.workload.continuous = true;
        let served = self.queue_snapshots();
        self.workload.continuous = false;
        served
    }

    fn queue_snapshots(&mut self) -> CheckResult {
        for host in 0..self.hosts.len() {
            let config = &mut self.hosts[host].config;
            (config.log_retain_slots, config.snapshot_chunk_bytes) = (RETAINED_SLOTS, CHUNK_BYTES);
            self.crash(host);
            self.start(host)?;
        }
        for _ in 0..2 * self.plan.max_groups {
            self.run_until(self.now + SECOND)?;
            self.request_split()?;
        }
        let mut groups = self.groups();
        let Some(host) = groups.first().and_then(|group| self.expendable_follower(*group)) else { return Ok(()) };
        let node = self.hosts[host].node_id();
        groups.retain(|group| {
            let all = self.observer.configuration(*group).map(voters).unwrap_or_default();
            node.is_some_and(|node| all.contains(&node))
        });
        let Some(source) = (0..self.hosts.len()).find(|other| *other != host && self.is_in_all(*other, &groups)) else {
            return Ok(());
        };
        self.power_off(host);
        let end = self.now + 20 * SECOND;
        while self.now < end && !groups.iter().all(|group| self.has_truncated_past(*group, host)) {
            for group in &groups {
                if !self.leads(source, *group) {
                    self.transfer_leader(*group, source)?;
                }
            }
            self.run_until(self.now + SECOND)?;
        }
        self.power_on(host)?;
        let end = self.now + SERVED_WITHIN;
        while let Some(group) = groups.iter().find(|group| self.is_behind(**group, host, source)) {
            if self.now > end {
                let status = crate::run::describe(self);
                return Err(self.stuck(format!("host {host} gets no snapshot of group {group}\n{status}")));
            }
            self.run_until(self.now + SECOND / 4)?;
        }
        Ok(())
    }

    fn is_in_all(&self, host: usize, groups: &[GroupId]) -> bool {
        groups.iter().all(|group| self.hosts[host].disk.log.replicas.contains_key(group))
    }

    /// Returns true if `host` needs entries that `source` has truncated.
    fn is_behind(&self, group: GroupId, host: usize, source: usize) -> bool {
        let applied = self.hosts[host].process.as_ref().and_then(|process| process.applier.state(group));
        let applied = applied.map_or(Slot(0), |state| state.applied);
        let log = self.hosts[source].disk.log.replicas.get(&group);
        log.is_some_and(|log| log.truncated > applied)
    }
}
