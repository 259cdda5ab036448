//! A scenario that makes all clocks exact, and then compares TTLs and dates with true time to the millisecond.
//!
//! The grace period hides one small error from a check of early expiry, but such errors add up. This scenario therefore
//! checks the remaining TTL after each event.

use super::trio::Trio;
use crate::clock::EPOCH_MICROS;
use crate::history::Time;
use crate::invariants::{CheckResult, InvariantViolation, require};
use crate::plan::{MICROSECOND, MILLISECOND, SECOND};
use crate::world::World;
use scatter_core::group::read_page;
use scatter_core::ops::admin::Side;
use scatter_core::ring::Key;
use scatter_core::scan::{PageLimits, Scan};
use scatter_core::store::Store as _;
use scatter_core::types::{FeatureLevel, GroupId, Version};

/// The TTL of the watched keys, which outlasts the scenario.
const TTL: Time = 3_600 * SECOND;

/// A key as its leader has it. All times are true times.
#[derive(Clone, Copy, Debug)]
struct Reading {
    version: Version,
    modified: Time,
    /// The time at which the TTL ends if log time keeps pace from the last applied entry on.
    ends: Time,
    level: FeatureLevel,
}

/// A key with the TTL [`TTL`].
struct Watched {
    key: Key,
    sent: Time,
    written: Reading,
}

impl World {
    /// I63: no event shortens a TTL. I15: a write's date is right, and stays so.
    pub(super) fn keep_true_time(&mut self, trio: &Trio) -> CheckResult {
        self.plan.rate_ppm = 0;
        for host in &mut self.hosts {
            host.clock.set_rate(self.now, 0);
            host.clock.set_wall_offset(0);
        }
        let (&Trio { group, hosts, .. }, [stays, left, moves, right]) = (trio, &trio.keys);
        // With a deadline on each side of the split, neither group makes up for lost time.
        if self.write_watched(moves)?.is_none() {
            return Ok(());
        }
        for _ in 0..4 {
            // Time that an earlier event has lost would hide a gain.
            let Some(watched) = self.write_watched(stays)? else { return Ok(()) };
            let mut watched = vec![watched];
            match self.random.below(3) {
                0 => self.restart_after_outage(&hosts)?,
                1 => self.revive_entry(group, &hosts, left)?,
                _ => {
                    let Some(child) = self.split_at(group, moves)? else { return Ok(()) };
                    if self.random.permille(500) {
                        self.rewrite(left, None)?;
                        self.restart_after_outage(&hosts)?;
                    } else if let Some(follower) = self.followers_of(child).pop() {
                        self.move_leadership(child, follower)?;
                    }
                    watched.extend(self.write_watched(moves)?);
                    if !self.merge_in(group, Side::Successor, moves)? {
                        return Ok(());
                    }
                }
            }
            // Log time may be ahead for a moment, and only a new entry shows where it stands.
            self.idle_for(4 * SECOND)?;
            if self.rewrite(right, None)?.is_some() {
                watched.iter().try_for_each(|watched| self.check_watched(watched))?;
            }
        }
        Ok(())
    }

    fn check_watched(&self, Watched { key, sent, written }: &Watched) -> CheckResult {
        let Some(now) = self.reading(key).filter(|now| now.version == written.version) else { return Ok(()) };
        require(63, now.ends + MICROSECOND >= sent + TTL, || {
            format!("{key:?} would expire {} ns early", sent + TTL - now.ends)
        })?;
        require(15, written.level < FeatureLevel::HISTORY || now.modified == written.modified, || {
            format!("the date of {key:?} has moved from {} to {}", written.modified, now.modified)
        })
    }

    fn write_watched(&mut self, key: &Key) -> Result<Option<Watched>, InvariantViolation> {
        let (sent, level) = (self.now, self.reading(key).map(|before| before.level));
        let Some(written) = self.rewrite(key, Some(TTL))? else { return Ok(None) };
        // The level may have risen since the write. The former clocks may have put log time ahead, but not behind.
        let written = Reading { level: level.unwrap_or(FeatureLevel::FIRST), ..written };
        require(15, written.level < FeatureLevel::HISTORY || written.modified + MICROSECOND >= sent, || {
            format!("{key:?} is dated {} ns before its write", sent - written.modified)
        })?;
        Ok(Some(Watched { key: key.clone(), sent, written }))
    }

    /// Writes an existing key. Returns `None` if that takes longer than a second.
    fn rewrite(&mut self, key: &Key, ttl: Option<Time>) -> Result<Option<Reading>, InvariantViolation> {
        let Some(before) = self.reading(key) else { return Ok(None) };
        self.propose_put(key, 1, ttl)?;
        let after = |world: &Self| world.reading(key).filter(|after| after.version > before.version);
        self.idle_until(SECOND, |world| after(world).is_some())?;
        Ok(after(self))
    }

    fn reading(&self, key: &Key) -> Option<Reading> {
        let group = self.server_of(&key.position())?;
        let host = &self.hosts[self.leader_of(group)?];
        let applier = &host.process.as_ref()?.applier;
        let (state, tablets) = (applier.state(group)?, applier.readable_tablets(group)?);
        let scan = Scan::key(key);
        let page =
            read_page(&host.disk.store.view(), &tablets, &scan, PageLimits::default(), state.log_time).ok()??;
        let row = page.rows.iter().next()?;
        let (_, last) = host.disk.log.replicas.get(&group)?.entries.get(&state.applied)?;
        let true_time = |micros: u64| micros.saturating_sub(EPOCH_MICROS) * MICROSECOND;
        let ends = true_time(last.clock.revision.0) + row.ttl_ms.unwrap_or(0) * MILLISECOND;
        Some(Reading { version: row.version, modified: true_time(row.modified.0), ends, level: state.feature_level })
    }

    fn restart_after_outage(&mut self, hosts: &[usize]) -> CheckResult {
        hosts.iter().for_each(|host| self.crash(*host));
        self.idle_for(3 * SECOND)?;
        hosts.iter().try_for_each(|host| self.power_on(*host))?;
        self.await_step(|world| world.groups().iter().all(|group| world.leader_of(*group).is_some())).map(drop)
    }

    /// A leader that cannot send proposes three entries. The next leader replaces two of them with entries that cover
    /// the time of all three. The former leader then leads again, and without marks adopts its last entry.
    fn revive_entry(&mut self, group: GroupId, hosts: &[usize], key: &Key) -> CheckResult {
        self.idle_for(SECOND)?;
        let Some(leader) = self.leader_of(group) else { return Ok(()) };
        let others = Vec::from_iter(hosts.iter().copied().filter(|host| *host != leader));
        self.cut_one_way(&[leader], &others);
        for pause in [10, self.random.between(20, 150)] {
            self.propose_put(key, 1, None)?;
            self.idle_for(pause * MILLISECOND)?;
        }
        self.propose_put(key, 1, None)?;
        self.await_step(|world| others.iter().any(|host| world.leads(*host, group)))?;
        self.network.heal();
        self.idle_for(SECOND)?;
        self.move_leadership(group, leader)
    }

    fn move_leadership(&mut self, group: GroupId, to: usize) -> CheckResult {
        let (Some(leader), Some(node)) = (self.leader_of(group), self.hosts[to].node_id()) else { return Ok(()) };
        self.submit_leader_transfer(leader, group, node)?;
        self.await_step(|world| world.leads(to, group)).map(drop)
    }
}
